/**
 * Remembers the node's position in the shared assignments and which assignments are its own, so that a new session can
 * resume. It merges a session's opening messages into one: the complete set, or the difference from the previous
 * session. Secrets and configs that the node already has are not sent again.
 */
import {
  type AssignmentsMessage,
  type CachedAssignments,
  payloadName,
  type SharedUpdate,
} from "../../../core/dispatcher/assignment.ts";
import { PAYLOADS_MAX } from "../../../net/rpc/schemas.ts";

export type AssignmentCache = {
  /** Starts a new session, and returns the resume parameters for `session-open`. */
  begin(): { held?: CachedAssignments };
  /**
   * Applies a shared update. Returns the message for the local components, undefined while the node's own assignments
   * have not arrived, or `gap` if the update does not follow the current position.
   */
  step(update: SharedUpdate, generation: number): AssignmentsMessage | "gap" | undefined;
  /** Applies a message addressed to this node, and returns the message for the local components. */
  take(message: AssignmentsMessage): AssignmentsMessage;
};

type Change = Pick<AssignmentsMessage, "put" | "removed">;
/**
 * The shared updates received while a session opens. `isWhole` means that they start with the full table, and `mark` is
 * the resulting position.
 */
type Opening = Change & { isWhole: boolean; mark: string | undefined };

/** Creates an empty cache. */
export function createAssignmentCache(): AssignmentCache {
  /** The position in the shared updates that the local components have received. */
  let mark: string | undefined;
  /** The node's own items by key, with the `payloadName` of large contents. */
  let own = new Map<string, string | undefined>();
  /** Shared updates buffered until the node's own assignments arrive. */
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
        // A manager of version 0.1.0 sends everything in these messages, without shared updates.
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

/** Merges two consecutive changes. */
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
