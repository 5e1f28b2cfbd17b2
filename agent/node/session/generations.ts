/**
 * The order of what one session tells a node: it begins with a complete set, then every generation follows its
 * predecessor, and one that the leader has sent must come. Where something is missing the session is to end, since the
 * next one begins anew.
 */
import type { AssignmentsMessage, SharedUpdate } from "../../../core/dispatcher/assignment.ts";
import type { HeldSet } from "./assignment-cache.ts";

const LOST_AFTER_MS = 60_000;

export type Generations = {
  /** A message of the session's own. */
  take(message: AssignmentsMessage): void;
  /** A step of what all nodes have. */
  step(step: Uint8Array): void;
  /** The leader's word of the last generation that it has sent. */
  sent(generation: number): void;
};

/** `deliver` takes what the node's parts are to be told, in order; `onGap` why the session has to end. */
export function followGenerations(options: {
  holding: HeldSet;
  unpack(step: Uint8Array): SharedUpdate | undefined;
  deliver(message: AssignmentsMessage, generation: number): void;
  onGap(reason: string): void;
}): Generations {
  const { holding, deliver, onGap } = options;
  let generation = 0;
  /** Since when this node is where it is, although the leader has sent more. */
  let behind: { generation: number; sinceMs: number } | undefined;
  return {
    take: (message) => {
      if (message.generation <= generation) return;
      const isFirst = generation === 0 && !message.isOwn;
      if (message.generation !== generation + 1 || (isFirst && message.type !== "complete")) {
        onGap(`generation ${message.generation} (${message.type}) came after ${generation}`);
        return;
      }
      generation = message.generation;
      deliver(holding.take(message), generation);
    },
    step: (step) => {
      const update = options.unpack(step);
      if (!update) {
        onGap("what changed cannot be read");
        return;
      }
      const message = holding.step(update, generation + 1);
      if (message === "gap") {
        onGap("what changed was told to others, not to this node");
        return;
      }
      generation += 1;
      if (message) deliver(message, generation);
    },
    // What was sent may still be under way: a large set, a slow line. But something of it must come.
    sent: (last) => {
      if (generation >= last) behind = undefined;
      else if (behind?.generation !== generation)
        behind = { generation, sinceMs: performance.now() };
      else if (performance.now() - behind.sinceMs >= LOST_AFTER_MS) {
        onGap(`generation ${generation + 1} did not come in ${LOST_AFTER_MS} ms`);
      }
    },
  };
}
