/** Owns the terminal's modes while `shoal top` runs, and restores them however the process ends or stops. */
import { IS_WINDOWS } from "../../client-os.ts";

const ENTER_ALTERNATE_SCREEN = "\u001b[?1049h\u001b[?25l";
const LEAVE_ALTERNATE_SCREEN = "\u001b[?1049l";
const RESET_STYLE_AND_CURSOR = "\u001b[0m\u001b[?25h";
const EXIT_SIGNALS = ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT"] as const;

export type Terminal = {
  /** Shows the lines on the alternate screen. Does nothing while that screen is not in use. */
  draw(lines: readonly string[]): void;
  /** A log or shell uses the normal screen, so that the terminal's scrollback works. */
  useScreen(screen: "alternate" | "normal"): void;
  /** Stops the process as Ctrl-Z does in other programs, and returns when it continues. */
  suspend(): void;
  close(): void;
};

/** `onInvalid` is called when the screen must be drawn again. */
export function openTerminal(onInvalid: () => void): Terminal {
  const { stdin, stdout } = process;
  let wanted: "alternate" | "normal" = "alternate";
  let isAlternate = false;
  let isClosed = false;
  let drawn: readonly string[] = [];

  const switchScreen = (toAlternate: boolean) => {
    if (toAlternate !== isAlternate)
      stdout.write(toAlternate ? ENTER_ALTERNATE_SCREEN : LEAVE_ALTERNATE_SCREEN);
    if (!toAlternate) stdout.write(RESET_STYLE_AND_CURSOR);
    isAlternate = toAlternate;
    drawn = [];
  };
  const acquire = () => {
    // While the process was stopped, the user's shell may have reset the mode that the runtime believes to be set.
    stdin.setRawMode(false);
    stdin.setRawMode(true);
    switchScreen(wanted === "alternate");
  };
  const release = () => {
    switchScreen(false);
    stdin.setRawMode(false);
  };
  const invalidate = () => {
    drawn = [];
    onInvalid();
  };
  const onContinue = () => {
    acquire();
    onInvalid();
  };
  const stopProcess = (pid: number) => {
    if (IS_WINDOWS || isClosed) return;
    release();
    process.off("SIGTSTP", onStop);
    process.kill(pid, "SIGTSTP");
    process.on("SIGTSTP", onStop);
    // Without job control the kernel discards the signal, and no SIGCONT follows.
    onContinue();
  };
  const onStop = () => stopProcess(process.pid);
  const onExitSignal = (signal: NodeJS.Signals) => {
    close();
    process.kill(process.pid, signal);
  };
  const close = () => {
    if (isClosed) return;
    isClosed = true;
    for (const signal of EXIT_SIGNALS) process.off(signal, onExitSignal);
    process.off("SIGTSTP", onStop).off("SIGCONT", onContinue).off("exit", close);
    stdout.off("resize", invalidate);
    release();
    stdin.pause();
  };

  // Writing and changing modes fail once the terminal has hung up. SIGHUP or the end of input then ends the program.
  for (const stream of [stdin, stdout]) stream.on("error", () => undefined);
  for (const signal of EXIT_SIGNALS) process.on(signal, onExitSignal);
  if (!IS_WINDOWS) process.on("SIGTSTP", onStop).on("SIGCONT", onContinue);
  process.on("exit", close);
  stdout.on("resize", invalidate);
  acquire();

  return {
    draw: (lines) => {
      if (!isAlternate) return;
      const changes = lines.map((line, index) =>
        line === drawn[index] ? "" : `\u001b[${index + 1};1H\u001b[2K${line}`,
      );
      drawn = lines;
      stdout.write(changes.join(""));
    },
    useScreen: (screen) => {
      wanted = screen;
      if (!isClosed) switchScreen(screen === "alternate");
    },
    // Signal the whole process group, as the terminal would. The user's shell also waits for a wrapper script.
    suspend: () => stopProcess(0),
    close,
  };
}
