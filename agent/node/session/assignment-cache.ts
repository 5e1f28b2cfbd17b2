/**
 * Remembers which assignments the node has already received, so that a new session with the leader needs to send only
 * the difference. Assignments are of two kinds: a versioned table shared by all nodes, and the node's own items, such
 * as its tasks and secrets.
 *
 * The first messages of a session are merged into one: the complete set, or the difference from the previous session.
 * Secrets and configs that the node already has are not sent again.
 */
import {
  type AssignmentsMessage,
  type CachedAssignments,
  payloadName,
} from "../../../core/dispatcher/assignment.ts";
import type { PeerIds } from "../../../core/dispatcher/unnamed-endpoints.ts";
import type { UnpackedUpdate } from "../../../core/leader/worker-update.ts";
import { PAYLOADS_MAX } from "../../../net/rpc/limits.ts";

export type AssignmentCache = {
  /**
   * Call when a new session starts. Returns the `session-open` parameters that tell the leader which assignments this
   * node already has.
   */
  begin(): { held?: CachedAssignments };
  /** Returns the peers of the version that the next update builds on, which are needed to decode it. */
  peerIds(): PeerIds;
  /**
   * Applies an update to the cluster-wide assignments, which are the same for all nodes. Returns one of:
   * - the message to pass to the worker threads
   * - undefined, if the update is buffered until this node's own assignments arrive
   * - "gap", if an earlier update is missing
   */
  step(unpacked: UnpackedUpdate, generation: number): AssignmentsMessage | "gap" | undefined;
  /**
   * Applies an update that the leader sent to this node only, such as a change to its tasks. Returns the message to
   * pass on to the worker threads.
   */
  take(message: AssignmentsMessage): AssignmentsMessage;
};

type Change = Pick<AssignmentsMessage, "put" | "removed">;
/**
 * Updates to the state that all nodes receive, merged into one while a session with the leader is opening.
 * `isFullState` is true if the result replaces the whole state. `mark` is the state's version after these updates.
 */
type Opening = Change & { isFullState: boolean; mark: string | undefined; peerIds: PeerIds };

/** Creates an empty cache. */
export function createAssignmentCache(): AssignmentCache {
  /** The version of the state that all nodes receive from the leader, as last passed to the worker threads. */
  let mark: string | undefined;
  let peerIds: PeerIds = new Map();
  /**
   * The keys of the assignments that are specific to this node. For a secret or config, the value is its versioned name
   * (`payloadName`). The node reports these names so that the leader does not resend the data.
   */
  let nodeItems = new Map<string, string | undefined>();
  /**
   * Updates to the cluster-wide assignments, buffered at the start of a session until the node's own assignments
   * arrive.
   */
  let opening: Opening | undefined;

  const recordNodeItems = ({ put, removed }: Change) => {
    for (const key of removed) nodeItems.delete(key);
    for (const item of put) nodeItems.set(item.key, payloadName(item));
  };

  return {
    begin: () => {
      opening = { put: [], removed: [], isFullState: false, mark, peerIds };
      if (mark === undefined) return {};
      const payloads = [...nodeItems.values()].filter((name) => name !== undefined);
      return { held: { mark, payloads: payloads.slice(0, PAYLOADS_MAX) } };
    },
    peerIds: () => opening?.peerIds ?? peerIds,
    step: ({ update, peerIds: peerIdsAfter }, generation) => {
      const { from, to, put, removed } = update;
      if (from !== undefined && from !== (opening ?? { mark }).mark) return "gap";
      if (opening) {
        const isFullState = from === undefined;
        const change = isFullState ? { put, removed } : mergeChanges(opening, update);
        opening = {
          ...change,
          isFullState: isFullState || opening.isFullState,
          mark: to,
          peerIds: peerIdsAfter,
        };
        return undefined;
      }
      mark = to;
      peerIds = peerIdsAfter;
      const ack = update.isAckWanted ? { isAckWanted: true as const } : {};
      return { type: "incremental", generation, put, removed, ...ack };
    },
    take: (message) => {
      const buffered = opening;
      if (!message.isOwn) {
        // Cache nothing for a version 0.1.0 manager. It sends the cluster-wide assignments and the node's own
        // assignments together in this message.
        if (message.type === "complete") {
          mark = undefined;
          opening = undefined;
          nodeItems = new Map();
        }
        return message;
      }
      if (message.type === "incremental" || !buffered) {
        recordNodeItems(message);
        return message;
      }
      opening = undefined;
      ({ mark, peerIds } = buffered);
      const { kept = [], ...fields } = message;
      const remainingKeys = new Set([...kept, ...message.put.map(({ key }) => key)]);
      const removedKeys = [...nodeItems.keys()].filter((key) => !remainingKeys.has(key));
      recordNodeItems({ put: message.put, removed: removedKeys });
      const put = [...buffered.put, ...message.put];
      if (buffered.isFullState) return { ...fields, put };
      return {
        ...fields,
        type: "incremental",
        put,
        removed: [...buffered.removed, ...removedKeys],
      };
    },
  };
}

/** Merges two consecutive assignment changes into one. */
function mergeChanges(first: Change, { put, removed }: Change): Change {
  if (first.put.length + first.removed.length === 0) return { put, removed };
  const items = new Map(first.put.map((item) => [item.key, item]));
  const removedKeys = new Set(first.removed);
  for (const key of removed) {
    items.delete(key);
    removedKeys.add(key);
  }
  for (const item of put) {
    items.set(item.key, item);
    removedKeys.delete(item.key);
  }
  return { put: [...items.values()], removed: [...removedKeys] };
}
