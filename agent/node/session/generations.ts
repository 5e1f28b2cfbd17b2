/**
 * Checks that assignment messages from the leader arrive in order and without loss. Each message has a sequence number
 * (generation). The first message must contain all assignments. The session is closed if a number is skipped, or if the
 * leader reports a message that never arrives. The next session then resynchronizes.
 */
import type { AssignmentsMessage, NodeSettings } from "../../../core/dispatcher/assignment.ts";
import { unpackMessage, type unpackUpdate } from "../../../core/leader/worker-update.ts";
import { assignmentsMessage } from "../../../net/rpc/schemas.ts";
import type { AssignmentCache } from "./assignment-cache.ts";

const LOST_AFTER_MS = 60_000;

export type Generations = {
  /** Processes a message addressed to this node. */
  take(message: AssignmentsMessage): void;
  /** Like `take`, for an encoded message. */
  takePacked(packed: Uint8Array): void;
  /** Processes an encoded assignment update that the leader broadcast to all nodes. */
  step(step: Uint8Array): void;
  /**
   * Records the sequence number of the last assignment message that the leader has sent, as reported in a heartbeat
   * response.
   */
  sent(generation: number): void;
};

/**
 * Passes assignment messages to `deliver` in order. If a message is lost, calls `onGap` with a reason, and the session
 * must end.
 */
export function followGenerations(options: {
  cache: AssignmentCache;
  unpack: typeof unpackUpdate;
  /** Called before `deliver` for a message that contains the node's settings. */
  onSettings?(settings: NodeSettings): void;
  deliver(message: AssignmentsMessage, generation: number): void;
  onGap(reason: string): void;
}): Generations {
  const { cache, deliver, onGap } = options;
  let generation = 0;
  /**
   * Set while messages from the leader are outstanding. `generation` is the last sequence number received, and
   * `sinceMs` is when the wait for the next message began.
   */
  let waitingSince: { generation: number; sinceMs: number } | undefined;
  const take = (message: AssignmentsMessage) => {
    if (message.generation <= generation) return;
    const isFirst = generation === 0 && !message.isOwn;
    if (message.generation !== generation + 1 || (isFirst && message.type !== "complete")) {
      onGap(
        `assignment messages arrived out of order: generation ${message.generation} (${message.type}) came after ${generation}`,
      );
      return;
    }
    generation = message.generation;
    for (const { kind, body } of message.put) if (kind === "settings") options.onSettings?.(body);
    deliver(cache.take(message), generation);
  };
  return {
    take,
    takePacked: (packed) => {
      const parsed = assignmentsMessage.safeParse(unpackMessage(packed));
      if (parsed.success) take(parsed.data);
      else onGap("failed to decode this node's assignments from the leader");
    },
    step: (step) => {
      const update = options.unpack(step, cache.peerIds());
      if (!update) {
        onGap("failed to decode a cluster update from the leader");
        return;
      }
      const message = cache.step(update, generation + 1);
      if (message === "gap") {
        onGap("missed a cluster update from the leader");
        return;
      }
      generation += 1;
      if (message) deliver(message, generation);
    },
    // A large message may still be in flight on a slow link, so end the session only if nothing at all arrives for
    // LOST_AFTER_MS.
    sent: (last) => {
      if (generation >= last) waitingSince = undefined;
      else if (waitingSince?.generation !== generation)
        waitingSince = { generation, sinceMs: performance.now() };
      else if (performance.now() - waitingSince.sinceMs >= LOST_AFTER_MS) {
        onGap(
          `the leader sent update ${generation + 1}, but it did not arrive within ${LOST_AFTER_MS} ms`,
        );
      }
    },
  };
}
