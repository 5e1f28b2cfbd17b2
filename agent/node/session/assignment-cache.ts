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
  type SharedUpdate,
} from "../../../core/dispatcher/assignment.ts";
import { PAYLOADS_MAX } from "../../../net/rpc/schemas.ts";

export type AssignmentCache = {
  /**
   * Call when a new session starts. Returns the `session-open` parameters that tell the leader which assignments this
   * node already has.
   */
  begin(): { held?: CachedAssignments };
  /**
   * Applies an update to the assignments that all nodes share. Returns the message to pass to the worker threads;
   * undefined if the update is buffered until the node's own assignments arrive; or "gap" if an earlier update is
   * missing.
   */
  step(update: SharedUpdate, generation: number): AssignmentsMessage | "gap" | undefined;
  /**
   * Applies an assignment message that is addressed to this node alone, and returns the message to pass to the worker
   * threads.
   */
  take(message: AssignmentsMessage): AssignmentsMessage;
};

type Change = Pick<AssignmentsMessage, "put" | "removed">;
/**
 * The merged updates to the cluster-wide assignments that arrive while a session is opening. `isWhole` is true if they
 * replace all earlier cluster-wide assignments, and `mark` is the version that they lead to.
 */
type Opening = Change & { isWhole: boolean; mark: string | undefined };

/** Creates an empty cache. */
export function createAssignmentCache(): AssignmentCache {
  /** The version of the cluster-wide assignments that was last passed to the worker threads. */
  let mark: string | undefined;
  /**
   * The keys of the items assigned to this node alone. For secrets and configs, the value is a versioned name
   * (`payloadName`), which tells the leader not to resend them.
   */
  let own = new Map<string, string | undefined>();
  /**
   * Updates to the cluster-wide assignments, buffered at the start of a session until the node's own assignments
   * arrive.
   */
  let opening: Opening | undefined;

  const noteOwn = ({ put, removed }: Change) => {
    for (const key of removed) own.delete(key);
    for (const item of put) own.set(item.key, payloadName(item));
  };

  return {
    begin: () => {
      opening = { put: [], removed: [], isWhole: false, mark };
      if (mark === undefined) return {};
      const payloads = [...own.values()].filter((name) => name !== undefined);
      return { held: { mark, payloads: payloads.slice(0, PAYLOADS_MAX) } };
    },
    step: (update, generation) => {
      const { from, to, put, removed } = update;
      if (from !== undefined && from !== (opening ?? { mark }).mark) return "gap";
      if (opening) {
        const isWhole = from === undefined;
        const change = isWhole ? { put, removed } : mergeChanges(opening, update);
        opening = { ...change, isWhole: isWhole || opening.isWhole, mark: to };
        return undefined;
      }
      mark = to;
      const ack = update.isAckWanted ? { isAckWanted: true as const } : {};
      return { type: "incremental", generation, put, removed, ...ack };
    },
    take: (message) => {
      const before = opening;
      if (!message.isOwn) {
        // A version 0.1.0 manager does not separate cluster-wide assignments from the node's own, and sends both in
        // this message. Nothing can be cached in that case.
        if (message.type === "complete") {
          mark = undefined;
          opening = undefined;
          own = new Map();
        }
        return message;
      }
      if (message.type === "incremental" || !before) {
        noteOwn(message);
        return message;
      }
      opening = undefined;
      mark = before.mark;
      const { kept = [], ...told } = message;
      const left = new Set([...kept, ...message.put.map(({ key }) => key)]);
      const gone = [...own.keys()].filter((key) => !left.has(key));
      noteOwn({ put: message.put, removed: gone });
      const put = [...before.put, ...message.put];
      if (before.isWhole) return { ...told, put };
      return { ...told, type: "incremental", put, removed: [...before.removed, ...gone] };
    },
  };
}

/** Merges two consecutive assignment changes into one. */
function mergeChanges(first: Change, { put, removed }: Change): Change {
  const items = new Map(first.put.map((item) => [item.key, item]));
  const gone = new Set(first.removed);
  for (const key of removed) {
    items.delete(key);
    gone.add(key);
  }
  for (const item of put) {
    items.set(item.key, item);
    gone.delete(item.key);
  }
  return { put: [...items.values()], removed: [...gone] };
}
