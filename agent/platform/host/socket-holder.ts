/**
 * Starts a script that keeps a socket open after this process has exited, and can then run a command of shoal with it.
 * A shell is used because every host has one and it needs only 0.3 MB.
 */
import { closeSync, existsSync, openSync } from "node:fs";
import { ownCommand } from "./own-command.ts";

/** The socket's file descriptor in the script and its command. */
export const HELD_FD = 3;
const PROGRAM_FD = 4;

export type Holder = {
  /** Writes a line to the script's standard input. */
  tell(line: string): void;
  /** Signals that this process has stopped serving the socket, so that the script can take over. */
  release(): void;
  /**
   * Resolves with the exit code of the shell process that holds the socket open. Rejects if that process failed and
   * could not be restarted.
   */
  ended: Promise<number>;
};

type Script = {
  script: string;
  /** Returns the socket's descriptor, or undefined once this process has closed it. */
  fd(): number | undefined;
  /** With `description`, names the systemd scope. */
  name: string;
  description: string;
  /** The script's first arguments. The command line of shoal with the arguments `command` follows them. */
  names?: string[];
  command: string[];
  /** The script does not wait for this process. */
  isImmediate?: boolean;
};

export function spawnHolder(options: Script): Holder {
  const { names = [], isImmediate } = options;
  const [program = process.execPath, ...own] = ownCommand(...options.command);
  const programFd = openSync(program, "r");
  // The child normally inherits this process's log output. It does not when a user runs `shoal host-socket` in a
  // terminal, because the child would keep the terminal open after the command exits.
  const log = isImmediate && process.env["JOURNAL_STREAM"] === undefined ? "ignore" : "inherit";
  const spawn = (within: readonly string[]) => {
    const fd = options.fd();
    if (fd === undefined) throw new Error("the socket is closed");
    const title = `shoal-${options.name.split("-")[0]}`;
    const command = [...within, "sh", "-c", 'eval "$HOLD"', title, ...names];
    const child = Bun.spawn([...command, `/proc/self/fd/${PROGRAM_FD}`, ...own], {
      stdio: [isImmediate ? "ignore" : "pipe", log, log, fd, programFd],
      env: { ...process.env, HOLD: options.script },
      // Use a separate process group, so that signals to the agent's group, such as Ctrl-C, do not reach the child.
      detached: true,
    });
    child.unref();
    return child;
  };
  let holder: ReturnType<typeof spawn>;
  try {
    holder = spawn(ownScope(options));
  } catch (error) {
    closeSync(programFd);
    throw error;
  }
  const ended = holder.exited
    .then((code) => {
      if (code === 0) return code;
      holder = spawn([]);
      return holder.exited;
    })
    .finally(() => closeSync(programFd));
  // Some callers ignore the result, so avoid an unhandled rejection.
  ended.catch(() => undefined);
  /** Ignores errors, because the script may have been killed or released. */
  const useInput = (use: (input: Bun.FileSink) => unknown) =>
    void Promise.try(() => typeof holder.stdin === "object" && use(holder.stdin)).catch(() => {});
  return {
    tell: (line) => useInput((input) => Promise.all([input.write(`${line}\n`), input.flush()])),
    release: () => useInput((input) => input.end()),
    ended,
  };
}

/**
 * Returns a command prefix that runs a process in its own systemd scope, or an empty list without systemd. If the
 * process stayed in the agent's unit, systemd would warn about it at each restart and kill it with the unit.
 */
function ownScope({ name, description }: Script): string[] {
  if (!existsSync("/run/systemd/system") || Bun.which("systemd-run") === null) return [];
  const unit = [`--unit=shoal-${name}`, `--description=${description}`];
  return ["systemd-run", "--scope", "--quiet", "--collect", ...unit];
}
