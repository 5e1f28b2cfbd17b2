/** Makes the agent's socket survive the agent: adds a second hard link and starts the holder process. */
import type { Logger } from "../host/logger.ts";
import { sharedSocketOf } from "../reconciler/api-socket.ts";
import { fileIdOf, linkReplacing } from "./file-id.ts";
import { type Holder, startHolder } from "./holder.ts";

/** Delay before the holder is restarted, so that a holder that cannot start does not cause a busy loop. */
const RESTART_MS = 5_000;

/**
 * Keeps the socket at `path`, whose listener is `fd`, working for as long as a container has it mounted. Call `release`
 * when this process stops serving it.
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
    log.warn({ why: String(why) }, "The socket holder process exited; restarting it");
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
