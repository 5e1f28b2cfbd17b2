/**
 * Holds back the heartbeats of a large cluster for a moment, so that many are passed on together. Writing to a socket
 * or waking a thread costs much more than a heartbeat itself.
 */

/** A small fraction of the shortest heartbeat timeout. It also bounds the size of a batch. */
const DELAY_MS = 25;

export type HeartbeatBatch = {
  /** Calls `send` soon, in the same tick as the other waiting heartbeats. */
  add(send: () => void): void;
  /** Sends the waiting heartbeats now. */
  flush(): void;
};

/** Creates an empty batch. Its timer runs only while heartbeats are waiting. */
export function createHeartbeatBatch(): HeartbeatBatch {
  const waiting: (() => void)[] = [];
  let timer: Timer | undefined;
  const flush = () => {
    clearTimeout(timer);
    timer = undefined;
    for (const send of waiting.splice(0)) send();
  };
  return {
    add: (send) => {
      waiting.push(send);
      timer ??= setTimeout(flush, DELAY_MS);
    },
    flush,
  };
}
