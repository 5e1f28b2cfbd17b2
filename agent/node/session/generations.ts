/**
 * Checks the order of a session's assignments: a complete set first, then consecutive generations, including every one
 * that the leader reports as sent. A gap ends the session, and the next session resynchronizes.
 */
import type { AssignmentsMessage, SharedUpdate } from "../../../core/dispatcher/assignment.ts";
import type { AssignmentCache } from "./assignment-cache.ts";

const LOST_AFTER_MS = 60_000;

export type Generations = {
  /** Processes a message addressed to this node. */
  take(message: AssignmentsMessage): void;
  /** Processes an encoded update shared by all nodes. */
  step(step: Uint8Array): void;
  /** Records the last generation that the leader has sent, from a heartbeat response. */
  sent(generation: number): void;
};

/** Passes assignments in order to `deliver`, and calls `onGap` with a reason if the session must end. */
export function followGenerations(options: {
  holding: AssignmentCache;
  unpack(step: Uint8Array): SharedUpdate | undefined;
  deliver(message: AssignmentsMessage, generation: number): void;
  onGap(reason: string): void;
}): Generations {
  const { holding, deliver, onGap } = options;
  let generation = 0;
  /** The generation at which this node has been lagging behind the leader, and since when. */
  let behind: { generation: number; sinceMs: number } | undefined;
  return {
    take: (message) => {
      if (message.generation <= generation) return;
      const isFirst = generation === 0 && !message.isOwn;
      if (message.generation !== generation + 1 || (isFirst && message.type !== "complete")) {
        onGap(
          `assignment messages arrived out of order: generation ${message.generation} (${message.type}) came after ${generation}`,
        );
        return;
      }
      generation = message.generation;
      deliver(holding.take(message), generation);
    },
    step: (step) => {
      const update = options.unpack(step);
      if (!update) {
        onGap("a cluster-wide assignment update from the leader could not be decoded");
        return;
      }
      const message = holding.step(update, generation + 1);
      if (message === "gap") {
        onGap("a cluster-wide assignment update from the leader was missed");
        return;
      }
      generation += 1;
      if (message) deliver(message, generation);
    },
    // A large set may still be in flight on a slow link, so fail only if there is no progress at all.
    sent: (last) => {
      if (generation >= last) behind = undefined;
      else if (behind?.generation !== generation)
        behind = { generation, sinceMs: performance.now() };
      else if (performance.now() - behind.sinceMs >= LOST_AFTER_MS) {
        onGap(
          `the leader sent assignment message ${generation + 1}, but it did not arrive within ${LOST_AFTER_MS} ms`,
        );
      }
    },
  };
}
