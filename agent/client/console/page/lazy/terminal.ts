/**
 * The browser's terminal emulator. It is larger than the rest of the console, so it is loaded only when a shell is
 * opened.
 */
import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";

const LINES_KEPT = 5_000;

allowStyles();

/** Opens a shell in the container and returns a function that closes it. `onEnd` receives the reason it ended. */
export function openTerminal(
  parent: HTMLElement,
  container: string,
  onEnd: (reason: string) => void,
): () => void {
  const colour = (name: string) => getComputedStyle(parent).getPropertyValue(name).trim();
  const [ground, text] = ["--ground", "--text"].map((name) => pickColour(colour(name), parent));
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
  terminal.open(parent);

  const address = new URL(`shell/${container}`, location.href);
  address.protocol = "ws:";
  address.hash = "";
  const socket = new WebSocket(address);
  socket.binaryType = "arraybuffer";
  /** Input typed before the WebSocket was open. */
  const pendingInput: Uint8Array<ArrayBuffer>[] = [];
  const sendInput = (bytes: Uint8Array<ArrayBuffer>) => {
    if (socket.readyState === WebSocket.CONNECTING) pendingInput.push(bytes);
    else if (socket.readyState === WebSocket.OPEN) socket.send(bytes);
  };
  const sendSize = () => {
    if (socket.readyState === WebSocket.OPEN) socket.send(`${terminal.rows}x${terminal.cols}`);
  };
  const encoder = new TextEncoder();
  terminal.onData((text) => sendInput(encoder.encode(text)));
  terminal.onBinary((text) => sendInput(Uint8Array.from(text, (char) => char.charCodeAt(0))));
  terminal.onResize(sendSize);
  socket.addEventListener("open", () => {
    sendSize();
    for (const bytes of pendingInput) socket.send(bytes);
  });
  socket.addEventListener("message", ({ data }: MessageEvent<ArrayBuffer>) =>
    terminal.write(new Uint8Array(data)),
  );
  socket.addEventListener("close", ({ reason }) => onEnd(reason || "The connection closed"));
  const sizes = new ResizeObserver(() => fit.fit());
  sizes.observe(parent);
  terminal.focus();
  return () => {
    sizes.disconnect();
    socket.close();
    terminal.dispose();
  };
}

/** Resolves a CSS colour for the current colour scheme, because xterm.js does not support light-dark(). */
function pickColour(value: string, parent: HTMLElement): string {
  const probe = document.createElement("span");
  probe.style.color = value;
  parent.append(probe);
  const { color } = getComputedStyle(probe);
  probe.remove();
  const parts = color.match(/\d+/g)?.slice(0, 3) ?? [];
  return `#${parts.map((part) => Number(part).toString(16).padStart(2, "0")).join("")}`;
}

/** Adds the Content-Security-Policy nonce to the style elements that xterm.js creates. */
function allowStyles(): void {
  const nonce = document.documentElement.dataset["styleNonce"] ?? "";
  const create = document.createElement.bind(document);
  document.createElement = (tag: string, options?: ElementCreationOptions) => {
    const element = create(tag, options);
    if (element instanceof HTMLStyleElement) element.nonce = nonce;
    return element;
  };
}
