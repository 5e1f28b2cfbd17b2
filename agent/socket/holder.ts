/**
 * The holder is a shell process that keeps a listening socket open after the agent exits. It waits for that exit and
 * then runs the keeper (keeper.ts) until no container needs the socket. It also holds the shoal binary open, so that
 * the keeper survives a failed upgrade or an uninstall.
 *
 * A shell is used because every host has one and it needs only 0.3 MB.
 */
import { closeSync, existsSync, openSync } from "node:fs";
import { ownCommand } from "../host/own-command.ts";
import type { FileId } from "./file-id.ts";

/** The listening socket's file descriptor, in holder and keeper. */
export const LISTENER_FD = 3;
const PROGRAM_FD = 4;
/** With more processes, the command line would be too long, so the keeper checks the mounts itself. */
const PROCESSES_MAX = 20_000;

// Standard input closes when the agent exits. For the host's docker.sock, $1, $2 and $3 are its path, the keeper's
// socket and the engine's socket. The remaining arguments are the keeper's command.
const HOLD = `
read -r _
taken=$1 marker=$2 saved=$3
shift 3
is_mounted() {
  set -- /proc/[0-9]*
  [ $# -gt ${PROCESSES_MAX} ] || cat /proc/[0-9]*/mountinfo 2>/dev/null | grep -q '\\.sock'
}
[ -n "$taken" ] || is_mounted || exit 0
until "$@"; do
  if [ -n "$taken" ] && [ "$taken" -ef "$marker" ]; then mv -f "$saved" "$taken"; fi
  sleep 1
done
`;

export type HostNames = { taken: string; marker: string; saved: string };

export type Holder = {
  /** Lets the keeper start, because this process has stopped serving the socket. */
  release(): void;
  /** Resolves when the holder exits. Rejects if it could not be restarted. */
  ended: Promise<number>;
};

export type HolderOptions = {
  /** The listening socket. This process can keep using it. */
  listenerFd: number;
  /** The socket's file (file-id.ts). */
  file: FileId;
  /** Arguments for the keeper, in addition to `--file`. */
  args: readonly string[];
  /** Set for the host's docker.sock, whose keeper starts immediately. */
  host?: HostNames;
};

export function startHolder({ listenerFd, file, args, host }: HolderOptions): Holder {
  const [program = process.execPath, ...own] = ownCommand("keep-socket", "--file", file, ...args);
  const programFd = openSync(program, "r");
  // Share the agent's log, but do not hold on to the terminal of an interactive command after it exits.
  const log = host && process.env["JOURNAL_STREAM"] === undefined ? "ignore" : "inherit";
  const names = [host?.taken ?? "", host?.marker ?? "", host?.saved ?? ""];
  const spawn = (within: readonly string[]) => {
    const command = [...within, "sh", "-c", 'eval "$HOLD"', "shoal-socket", ...names];
    const child = Bun.spawn([...command, `/proc/self/fd/${PROGRAM_FD}`, ...own], {
      stdio: [host ? "ignore" : "pipe", log, log, listenerFd, programFd],
      env: { ...process.env, HOLD },
      // Keep signals to the agent's process group, such as Ctrl-C, away from the holder.
      detached: true,
    });
    child.unref();
    return child;
  };
  let holder: ReturnType<typeof spawn>;
  try {
    holder = spawn(ownScope(file));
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
  return {
    release: () => {
      if (typeof holder.stdin === "object") void holder.stdin.end();
    },
    ended,
  };
}

/**
 * Returns a prefix that runs the holder in its own systemd scope. Inside the agent's unit, systemd would warn about it
 * at each restart and kill it with the unit.
 */
function ownScope(file: FileId): string[] {
  if (!existsSync("/run/systemd/system") || Bun.which("systemd-run") === null) return [];
  const name = `--unit=shoal-socket-${file.replace(":", "-")}`;
  const description = "--description=Keeps shoal's socket open for containers that mount it";
  return ["systemd-run", "--scope", "--quiet", "--collect", name, description];
}
