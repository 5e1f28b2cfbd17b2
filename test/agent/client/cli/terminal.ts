/** Runs a command on a real pseudo-terminal, and reads its screen through tmux. */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

const WAIT_MS = 30_000;

export function openTerminal(command: string[], size = { columns: 100, rows: 30 }) {
  const dir = mkdtempSync(join(tmpdir(), "terminal-"));
  const tmux = (...args: string[]) => {
    const env = { ...process.env, LC_ALL: "C.UTF-8", HOME: dir };
    const result = Bun.spawnSync(
      ["tmux", "-u", "-f", "/dev/null", "-S", join(dir, "tmux"), ...args],
      { env },
    );
    if (!result.success) throw new Error(`tmux ${args[0]} failed: ${result.stderr.toString()}`);
    return result.stdout.toString();
  };
  const sizeArgs = ({ columns, rows }: typeof size) => ["-x", String(columns), "-y", String(rows)];
  tmux("new-session", "-d", ...sizeArgs(size), ...command);
  /** Returns the lines of the screen and its scrollback. */
  const lines = () => tmux("capture-pane", "-p", "-S", "-").trimEnd().split("\n");
  return {
    lines,
    /** Types keys, which have tmux's names, such as `Enter` and `C-c`. */
    press: (...keys: string[]) => void tmux("send-keys", ...keys),
    type: (text: string) => void tmux("send-keys", "-l", text),
    resize: (next: typeof size) => void tmux("resize-window", ...sizeArgs(next)),
    isCursorVisible: () => tmux("display-message", "-p", "#{cursor_flag}").trim() === "1",
    async waitFor(text: string): Promise<string[]> {
      const deadlineMs = performance.now() + WAIT_MS;
      for (;;) {
        const screen = lines();
        if (screen.join("\n").includes(text)) return screen;
        if (performance.now() > deadlineMs)
          throw new Error(`"${text}" is not on the screen:\n${screen.join("\n")}`);
        await Bun.sleep(50);
      }
    },
    [Symbol.dispose]() {
      tmux("kill-server");
      rmSync(dir, { recursive: true, force: true });
    },
  };
}
