/**
 * Splits the actions from the leader's control loops into Raft proposals of bounded size and number, so that one large
 * action cannot block the others.
 *
 * 1. Small actions go first, in order. Any that do not fit are produced again by the next run.
 * 2. Large actions, such as the tasks of a service with a 1 MB spec, follow in one proposal each.
 * 3. An action too large for a log entry is skipped and reported. An oversized task is replaced by a rejected task, so
 *    that the user sees the reason in `docker service ps`.
 * 4. Each group of joint updates forms one proposal in mode `all`, where its first stands, unless that is too large.
 */
import { newId } from "../ids.ts";
import { encodeProposal, PROPOSAL_BYTES_MAX } from "./proposal.ts";
import type { Random } from "../random.ts";
import type { Draft, Proposal, StoreAction } from "./action.ts";

const ACTIONS_PER_PROPOSAL_MAX = 200;
/** The size limit for a proposal that contains several actions. */
const BATCH_BYTES_MAX = 1024 * 1024;
const PROPOSALS_MAX = 64;
/**
 * The maximum total size of the Raft proposals from one run of the leader's control loops. It is half of Raft's
 * UNCOMMITTED_BYTES_MAX. The other half is left for changes that users request.
 */
const PLAN_BYTES_MAX = 16 * 1024 * 1024;
/** An action of about this many characters or more counts as large. */
const LARGE_ACTION_LENGTH = 64 * 1024;
/**
 * The maximum number of large actions that are proposed at a time. Each gets its own proposal, which counts towards
 * PROPOSALS_MAX.
 */
const LARGE_ACTIONS_MAX = 8;
const IMAGE_LENGTH_MAX = 1_024;

export type SplitPlan = {
  proposals: { id: string; data: Uint8Array }[];
  /** The actions that are too large for a log entry, each named as `<table> <id>`. */
  oversized: { objectName: string; bytes: number }[];
};

const groupOf = (action?: StoreAction) => (action?.type === "update" ? action.joint : undefined);

/**
 * Splits the actions from one run of the control loops into Raft proposals of bounded size, following the rules at the
 * top of this file.
 */
export function splitPlan(
  actions: readonly StoreAction[],
  atMs: number,
  random: Random,
): SplitPlan {
  const result: SplitPlan = { proposals: [], oversized: [] };
  const small: StoreAction[] = [];
  const large: StoreAction[] = [];
  const encode = (batch: StoreAction[], mode: Proposal["mode"] = "each") => {
    const id = newId(random);
    return { id, data: encodeProposal({ id, atMs, mode, actions: batch }) };
  };
  const joints = new Map(
    [...Map.groupBy(actions.filter(groupOf), groupOf)]
      .map(([group, members]) => [group, { members, whole: encode(members, "all") }] as const)
      .filter(([, { whole }]) => whole.data.length <= PROPOSAL_BYTES_MAX),
  );
  for (const action of actions) {
    if (small.length >= ACTIONS_PER_PROPOSAL_MAX * PROPOSALS_MAX) break;
    const joint = joints.get(groupOf(action));
    if (joint) {
      if (action === joint.members[0]) small.push(action);
    } else if (!isLarge(action)) small.push(action);
    else if (large.length < LARGE_ACTIONS_MAX) large.push(action);
  }
  let bytes = 0;
  const take = (proposal: SplitPlan["proposals"][number]) => {
    bytes += proposal.data.length;
    result.proposals.push(proposal);
  };

  const smallMax = PROPOSALS_MAX - large.length;
  let position = 0;
  let count = ACTIONS_PER_PROPOSAL_MAX;
  while (position < small.length && result.proposals.length < smallMax && bytes < PLAN_BYTES_MAX) {
    const joint = joints.get(groupOf(small[position]));
    if (joint) {
      take(joint.whole);
      position += 1;
      continue;
    }
    const next = small.slice(position, position + count);
    const end = next.findIndex((action) => joints.has(groupOf(action)));
    const batch = end < 0 ? next : next.slice(0, end);
    const proposal = encode(batch);
    if (proposal.data.length > BATCH_BYTES_MAX && batch.length > 1) {
      count = Math.ceil(batch.length / 2);
      continue;
    }
    take(proposal);
    position += batch.length;
  }
  for (const action of large) {
    if (bytes >= PLAN_BYTES_MAX) break;
    const proposal = encode([action]);
    const size = proposal.data.length;
    if (size <= PROPOSAL_BYTES_MAX) {
      take(proposal);
      continue;
    }
    result.oversized.push({ objectName: nameOf(action), bytes: size });
    if (action.type !== "create" || action.table !== "task") continue;
    const err = `Cannot store the task: its size of ${size} bytes exceeds the limit of ${PROPOSAL_BYTES_MAX}; make the service's spec smaller, for example by moving data into configs`;
    take(encode([{ type: "create", table: "task", object: rejectedTask(action.object, err) }]));
  }
  return result;
}

/** Returns a rejected copy of the task, with its spec, labels, networks and ports stripped. */
function rejectedTask(draft: Draft<"task">, err: string): Draft<"task"> {
  const { networks: _networks, ports: _ports, ...task } = draft;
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

/** Estimates whether the value exceeds LARGE_ACTION_LENGTH, stopping as soon as it does. */
function isLarge(value: unknown): boolean {
  let remaining = LARGE_ACTION_LENGTH;
  const measure = (item: unknown): void => {
    if (typeof item === "string") remaining -= item.length;
    if (typeof item !== "object" || item === null) return;
    // Not `Object.entries`, which allocates for every field of every action.
    for (const key in item) {
      remaining -= key.length + 1;
      if (remaining > 0) measure((item as Record<string, unknown>)[key]);
      if (remaining <= 0) return;
    }
  };
  measure(value);
  return remaining <= 0;
}
