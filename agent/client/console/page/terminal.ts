/** A terminal in a page, loaded when the first shell is opened: it is larger than all the rest. */
import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";

/** How many lines can be scrolled back to. */
const LINES_KEPT = 5_000;

allowStyles();

/** Opens a shell in the container. `onEnd` is told why it has ended. Gives the way to close it. */
export function openTerminal(
  place: HTMLElement,
  container: string,
  onEnd: (reason: string) => void,
): () => void {
  const colour = (name: string) => getComputedStyle(place).getPropertyValue(name).trim();
  const [ground, text] = ["--ground", "--text"].map((name) => pickColour(colour(name), place));
  const terminal = new Terminal({
    cursorBlink: true,
    fontFamily: "ui-monospace, monospace",
    fontSize: 14,
    scrollback: LINES_KEPT,
    screenReaderMode: true,
    theme: {
      background: ground ?? "#000000",
      foreground: text ?? "#ffffff",
      cursor: text ?? "#ffffff",
    },
  });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(place);

  const address = new URL(`shell/${container}`, location.href);
  address.protocol = "ws:";
  address.hash = "";
  const socket = new WebSocket(address);
  socket.binaryType = "arraybuffer";
  /** Typed before there was a connection. */
  const early: Uint8Array<ArrayBuffer>[] = [];
  const type = (bytes: Uint8Array<ArrayBuffer>) => {
    if (socket.readyState === WebSocket.CONNECTING) early.push(bytes);
    else if (socket.readyState === WebSocket.OPEN) socket.send(bytes);
  };
  const tellSize = () => {
    if (socket.readyState === WebSocket.OPEN) socket.send(`${terminal.rows}x${terminal.cols}`);
  };
  const encoder = new TextEncoder();
  terminal.onData((text) => type(encoder.encode(text)));
  terminal.onBinary((text) => type(Uint8Array.from(text, (char) => char.charCodeAt(0))));
  terminal.onResize(tellSize);
  socket.addEventListener("open", () => {
    tellSize();
    for (const bytes of early) socket.send(bytes);
  });
  socket.addEventListener("message", ({ data }: MessageEvent<ArrayBuffer>) =>
    terminal.write(new Uint8Array(data)),
  );
  socket.addEventListener("close", ({ reason }) => onEnd(reason || "The connection has ended"));
  const sizes = new ResizeObserver(() => fit.fit());
  sizes.observe(place);
  terminal.focus();
  return () => {
    sizes.disconnect();
    socket.close();
    terminal.dispose();
  };
}

/** What a colour of the page is in this scheme: the terminal reads no light-dark(). */
function pickColour(value: string, place: HTMLElement): string {
  const probe = document.createElement("span");
  probe.style.color = value;
  place.append(probe);
  const { color } = getComputedStyle(probe);
  probe.remove();
  const parts = color.match(/\d+/g)?.slice(0, 3) ?? [];
  return `#${parts.map((part) => Number(part).toString(16).padStart(2, "0")).join("")}`;
}

/** The terminal makes styles of its own; the page's policy takes them by this word alone. */
function allowStyles(): void {
  const nonce = document.documentElement.dataset["styleNonce"] ?? "";
  const create = document.createElement.bind(document);
  document.createElement = (tag: string, options?: ElementCreationOptions) => {
    const element = create(tag, options);
    if (element instanceof HTMLStyleElement) element.nonce = nonce;
    return element;
  };
}
