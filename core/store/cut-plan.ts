/**
 * Splits the actions from the leader's control loops into Raft proposals of bounded size and number, so that one large
 * action cannot block the others.
 *
 * 1. Small actions go first, in order. Any that do not fit are produced again by the next run.
 * 2. Large actions, such as the tasks of a service with a 1 MB spec, follow in one proposal each.
 * 3. An action too large for a log entry is skipped and reported. An oversized task is replaced by a rejected task, so
 *    that the user sees the reason in `docker service ps`.
 */
import { newId } from "../ids.ts";
import { encodeProposal, PROPOSAL_BYTES_MAX } from "./proposal.ts";
import type { Random } from "../random.ts";
import type { Draft, StoreAction } from "./action.ts";

const ACTIONS_PER_PROPOSAL_MAX = 200;
/** The size limit for a proposal that contains several actions. */
const SHARED_BYTES_MAX = 1024 * 1024;
const PROPOSALS_MAX = 64;
/**
 * The maximum total size of the Raft proposals from one run of the leader's control loops. It is half of Raft's
 * UNCOMMITTED_BYTES_MAX. The other half is left for changes that users request.
 */
const PLAN_BYTES_MAX = 16 * 1024 * 1024;
/** An action of about this many characters or more counts as large. */
const BIG_LENGTH = 64 * 1024;
/**
 * The maximum number of large actions proposed at a time. This many of the PROPOSALS_MAX proposals are reserved for
 * them.
 */
const BIG_MAX = 8;
const IMAGE_LENGTH_MAX = 1_024;

export type SplitPlan = {
  proposals: { id: string; data: Uint8Array }[];
  /** The actions that are too large for a log entry, each named as `<table> <id>`. */
  oversized: { what: string; bytes: number }[];
};

/**
 * Splits the actions from one run of the control loops into Raft proposals of bounded size, following the rules at the
 * top of this file.
 */
export function splitPlan(
  actions: readonly StoreAction[],
  atMs: number,
  random: Random,
): SplitPlan {
  const cut: SplitPlan = { proposals: [], oversized: [] };
  const small: StoreAction[] = [];
  const big: StoreAction[] = [];
  for (const action of actions) {
    if (small.length >= ACTIONS_PER_PROPOSAL_MAX * PROPOSALS_MAX) break;
    if (!isBig(action)) small.push(action);
    else if (big.length < BIG_MAX) big.push(action);
  }
  const encode = (part: StoreAction[]) => {
    const id = newId(random);
    return { id, data: encodeProposal({ id, atMs, mode: "each", actions: part }) };
  };
  let bytes = 0;
  const take = (proposal: SplitPlan["proposals"][number]) => {
    bytes += proposal.data.length;
    cut.proposals.push(proposal);
  };

  const smallMax = PROPOSALS_MAX - big.length;
  let position = 0;
  let count = ACTIONS_PER_PROPOSAL_MAX;
  while (position < small.length && cut.proposals.length < smallMax && bytes < PLAN_BYTES_MAX) {
    const part = small.slice(position, position + count);
    const proposal = encode(part);
    if (proposal.data.length > SHARED_BYTES_MAX && part.length > 1) {
      count = Math.ceil(part.length / 2);
      continue;
    }
    take(proposal);
    position += part.length;
  }
  for (const action of big) {
    if (bytes >= PLAN_BYTES_MAX) break;
    const proposal = encode([action]);
    const size = proposal.data.length;
    if (size <= PROPOSAL_BYTES_MAX) {
      take(proposal);
      continue;
    }
    cut.oversized.push({ what: nameOf(action), bytes: size });
    if (action.type !== "create" || action.table !== "task") continue;
    const err = `Cannot store the task: its size of ${size} bytes exceeds the limit of ${PROPOSAL_BYTES_MAX}; make the service's spec smaller, for example by moving data into configs`;
    take(encode([{ type: "create", table: "task", object: rejectedTask(action.object, err) }]));
  }
  return cut;
}

/** Returns a rejected copy of the task, with its spec and labels stripped. */
function rejectedTask(task: Draft<"task">, err: string): Draft<"task"> {
  const { Image } = task.spec.ContainerSpec;
  return {
    ...task,
    serviceLabels: {},
    spec: { ContainerSpec: { Image: Image.slice(0, IMAGE_LENGTH_MAX) } },
    status: { state: "rejected", atMs: task.status.atMs, message: "rejected", err },
  };
}

function nameOf(action: StoreAction): string {
  if (action.type === "task-status") return `task ${action.id}`;
  return `${action.table} ${action.type === "create" ? action.object.id : action.id}`;
}

/** Estimates whether the value exceeds BIG_LENGTH, stopping as soon as it does. */
function isBig(value: unknown): boolean {
  let left = BIG_LENGTH;
  const weigh = (one: unknown): void => {
    if (typeof one === "string") left -= one.length;
    if (typeof one !== "object" || one === null) return;
    for (const [key, field] of Object.entries(one)) {
      left -= key.length + 1;
      if (left > 0) weigh(field);
      if (left <= 0) return;
    }
  };
  weigh(value);
  return left <= 0;
}
