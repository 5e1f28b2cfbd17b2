/**
 * The "holder" is a shell process that keeps a listening socket open after the agent exits. It then runs the socket
 * proxy (keeper.ts) until no container needs the socket, and restarts the proxy if it crashes. The holder also keeps
 * the shoal binary open, so that the proxy can still start after a failed upgrade or an uninstall.
 *
 * A shell is used because every host has one and it needs only 0.3 MB.
 */
import { closeSync, existsSync, openSync } from "node:fs";
import { ownCommand } from "../../platform/host/own-command.ts";
import type { FileId } from "./file-id.ts";

/**
 * The file descriptor number of the listening socket in the child processes: the holder shell and the socket proxy
 * (keeper.ts).
 */
export const LISTENER_FD = 3;
const PROGRAM_FD = 4;
/**
 * The maximum number of host processes for which the shell script checks mounts. With more, its `cat /proc/…/mountinfo`
 * command line would be too long, so the socket proxy does the check instead.
 */
const PROCESSES_MAX = 20_000;

// This script waits for the agent to exit, which closes the script's standard input. It then runs the socket proxy.
// - $1: the path of the host's docker.sock.
// - $2: the proxy's socket.
// - $3: the engine's renamed socket.
// - The remaining arguments: the proxy's command.
// $1 to $3 are empty unless the proxy serves the host's docker.sock.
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
  /** Signals that this process has stopped serving the socket, so that the socket proxy can start. */
  release(): void;
  /**
   * Resolves with the exit code of the shell process that holds the socket open. Rejects if that process failed and
   * could not be restarted.
   */
  ended: Promise<number>;
};

export type HolderOptions = {
  /** The file descriptor of the listening socket. The calling process can keep using it. */
  listenerFd: number;
  /** The device and inode of the socket file. */
  file: FileId;
  /** Arguments for `shoal keep-socket`, in addition to `--file`. */
  args: readonly string[];
  /**
   * The socket paths, if the proxy is to serve the host's docker.sock. The proxy then starts immediately, without
   * waiting for the agent to exit.
   */
  host?: HostNames;
};

export function startHolder({ listenerFd, file, args, host }: HolderOptions): Holder {
  const [program = process.execPath, ...own] = ownCommand("keep-socket", "--file", file, ...args);
  const programFd = openSync(program, "r");
  // The child normally inherits this process's log output. It does not when a user runs `shoal host-socket` in a
  // terminal, because the child would keep the terminal open after the command exits.
  const log = host && process.env["JOURNAL_STREAM"] === undefined ? "ignore" : "inherit";
  const names = [host?.taken ?? "", host?.marker ?? "", host?.saved ?? ""];
  const spawn = (within: readonly string[]) => {
    const command = [...within, "sh", "-c", 'eval "$HOLD"', "shoal-socket", ...names];
    const child = Bun.spawn([...command, `/proc/self/fd/${PROGRAM_FD}`, ...own], {
      stdio: [host ? "ignore" : "pipe", log, log, listenerFd, programFd],
      env: { ...process.env, HOLD },
      // Use a separate process group, so that signals to the agent's group, such as Ctrl-C, do not reach the child.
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
 * Returns a command prefix that runs a process in its own systemd scope, or an empty list without systemd. If the
 * process stayed in the agent's unit, systemd would warn about it at each restart and kill it with the unit.
 */
function ownScope(file: FileId): string[] {
  if (!existsSync("/run/systemd/system") || Bun.which("systemd-run") === null) return [];
  const name = `--unit=shoal-socket-${file.replace(":", "-")}`;
  const description = "--description=Keeps shoal's socket open for containers that mount it";
  return ["systemd-run", "--scope", "--quiet", "--collect", name, description];
}
