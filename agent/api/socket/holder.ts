/**
 * The "holder" is a shell process that keeps a listening socket open after the agent exits. It then runs the socket
 * proxy (keeper.ts) until no container needs the socket, and restarts the proxy if it crashes. The holder also keeps
 * the shoal binary open, so that the proxy can still start after a failed upgrade or an uninstall.
 */
import { type Holder, spawnHolder } from "../../platform/host/socket-holder.ts";
import type { FileId } from "./file-id.ts";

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
  return spawnHolder({
    script: HOLD,
    fd: () => listenerFd,
    name: `socket-${file.replace(":", "-")}`,
    description: "Keeps shoal's socket open for containers that mount it",
    names: [host?.taken ?? "", host?.marker ?? "", host?.saved ?? ""],
    command: ["keep-socket", "--file", file, ...args],
    isImmediate: host !== undefined,
  });
}
