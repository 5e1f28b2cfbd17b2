/**
 * Keeps the agent's socket usable for containers after the agent exits. It adds a second hard link to the socket, and
 * starts a shell process that holds the socket open (holder.ts).
 */
import type { Logger } from "../../platform/host/logger.ts";
import { sharedSocketOf } from "../../runtime/reconciler/api-socket.ts";
import { fileIdOf, linkReplacing } from "./file-id.ts";
import type { Holder } from "../../platform/host/socket-holder.ts";
import { startHolder } from "./holder.ts";

/**
 * The delay before restarting the shell process that holds the socket open, so that repeated failures do not cause a
 * busy loop.
 */
const RESTART_MS = 5_000;

/**
 * Keeps the socket at `path` working for as long as a container has it mounted, even after the agent exits. `fd` is the
 * listening socket. Call `release` when this process stops serving the socket.
 */
export function outliveAgent(
  { path, fd, engine }: { path: string; fd: number; engine: string },
  log: Logger,
): { release(): void } {
  const file = fileIdOf(path) ?? "";
  linkReplacing(path, sharedSocketOf(path));
  let holder: Holder | undefined;
  let isReleased = false;
  const start = () => {
    if (isReleased) return;
    try {
      const args = ["--agent", path, "--engine", engine];
      holder = startHolder({ listenerFd: fd, file, args });
      void holder.ended.then(restart, restart);
    } catch (error) {
      restart(error);
    }
  };
  const restart = (why: unknown) => {
    if (isReleased) return;
    log.warn(
      { why: String(why) },
      "Restarting a helper process that exited. It keeps shoal's API socket open while the agent is down",
    );
    setTimeout(start, RESTART_MS);
  };
  start();
  return {
    release: () => {
      isReleased = true;
      holder?.release();
    },
  };
}
