/**
 * What a node was told over its sessions, as far as it matters for the next one: where it is in what all nodes have,
 * and which items are its own. Of a session's beginning it makes one message, as the node's parts expect it: the
 * complete set, or, when the leader goes on from where the last session ended, the difference. Secrets and configs that
 * it has are not sent again then.
 */
import {
  type AssignmentsMessage,
  type Held,
  payloadName,
  type SharedUpdate,
} from "../../../core/dispatcher/assignment.ts";
import { PAYLOADS_MAX } from "../../../net/rpc/schemas.ts";

export type HeldSet = {
  /** A session is asked for; gives what to say of it. */
  begin(): { held?: Held };
  /**
   * A step of what all nodes have. Gives what the node's parts are to be told; nothing before the own part is there;
   * `gap` when it does not follow what is held.
   */
  step(update: SharedUpdate, generation: number): AssignmentsMessage | "gap" | undefined;
  /** A message of the session's own; gives what the node's parts are to be told. */
  take(message: AssignmentsMessage): AssignmentsMessage;
};

type Change = Pick<AssignmentsMessage, "put" | "removed">;
/** What a session's beginning has told so far. `isWhole`: it begins with the whole table. `mark`: where it leads to. */
type Opening = Change & { isWhole: boolean; mark: string | undefined };

/** Of a node that was told nothing yet. */
export function createHeldSet(): HeldSet {
  /** Of what the node's parts were told. */
  let mark: string | undefined;
  /** Its own items by key, with the names of their contents (`payloadName`), if they are large. */
  let own = new Map<string, string | undefined>();
  /** The steps of a session that has not told the own part yet, as one. */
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
        const change = isWhole ? { put, removed } : joined(opening, update);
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
        // Of a manager of the first release: all of it is in these messages.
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

/** Both changes as one. */
function joined(first: Change, { put, removed }: Change): Change {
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
