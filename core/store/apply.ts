/**
 * The replicated state machine, which applies committed proposals to the state.
 *
 * 1. It never throws on bad input. An exception would stop every replica at the same entry, permanently.
 * 2. It is deterministic, and reads only the rows, the proposal and the index.
 * 3. Mode `all` applies all actions or none. Mode `each` skips the actions that are rejected.
 * 4. An object's version is the index of its last change. Its timestamps come from the proposer.
 * 5. Outcomes, including their message texts, must equal those of released versions. Do not reword the messages here or
 *    in refusals.ts.
 *
 * See refusals.ts for validation, claims.ts for uniqueness and references, and sqlite-store.ts for persistence.
 */
import { mountSourcesOf } from "../objects/mount-sources.ts";
import type { ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { AssertionError, unreachable } from "../assert.ts";
import type { RaftIndex } from "../ids.ts";
import { OWN_LEVEL } from "./levels.ts";
import type { Task, TaskStatus } from "../objects/task.ts";
import { decodeProposal } from "./proposal.ts";
import type {
  Change,
  CreateAction,
  Outcome,
  Proposal,
  RemoveAction,
  StoreAction,
  TableName,
  Tables,
  TaskStatusAction,
  UpdateAction,
} from "./action.ts";
import {
  invalid,
  notFound,
  type Refusal,
  refuseRemoval,
  refuseStatus,
  refuseVersion,
  refuseWrite,
} from "./refusals.ts";
import type { RowStore } from "./rows.ts";
import { mergeDirectories } from "../objects/directory-mark.ts";

/** Top-level fields that every object of a table has: an update may set but not unset them. */
const REQUIRED_FIELDS: { [T in TableName]: readonly string[] } = {
  cluster: [
    "spec",
    "rootCa",
    "joinTokens",
    "addressPools",
    "subnetSize",
    "meshPool",
    "dataPathPort",
  ],
  node: ["spec", "status", "role", "index", "meshAddress", "dataPathAddr"],
  network: ["spec"],
  service: ["spec", "specVersion"],
  task: [
    "serviceId",
    "serviceName",
    "serviceLabels",
    "slot",
    "nodeId",
    "spec",
    "specVersion",
    "desiredState",
    "status",
  ],
  secret: ["spec"],
  config: ["spec"],
  attachment: ["nodeId", "networkId", "address", "name", "aliases"],
  stack: ["spec", "revisions"],
  volume: ["nodeId", "name", "hostname", "users"],
  operation: ["details", "title", "state", "message", "locks", "fenced"],
  image: ["tags", "repository", "isKept", "architecture", "config", "layers", "copies", "usedAtMs"],
  certificate: ["source", "name", "names"],
  destination: ["name", "type", "sealedEndpoint", "settings", "ledger"],
  silence: ["endsAtMs"],
};
const METADATA_FIELDS: ReadonlySet<string> = new Set([
  "id",
  "version",
  "createdAtMs",
  "updatedAtMs",
]);

export type ApplyResult = { outcome: Outcome; changes: Change[] };

/**
 * Applies a committed Raft entry and advances the applied index. An empty entry only advances the index.
 *
 * An entry may raise the cluster's feature level above the level that this binary supports (`ownLevel`). Such an entry
 * is not applied, and `neededLevel` is returned instead. The caller must then stop, because this binary is too old to
 * compute the same state as the other managers.
 */
export function applyEntry(
  rows: RowStore,
  entry: { index: RaftIndex; data: Uint8Array },
  ownLevel = OWN_LEVEL,
): {
  proposalId?: string;
  outcome?: Outcome;
  changes: Change[];
  neededLevel?: number;
  isCheck?: boolean;
} {
  if (entry.data.length === 0) {
    rows.setIndex(entry.index);
    return { changes: [] };
  }
  let proposal: Proposal;
  try {
    proposal = decodeProposal(entry.data);
  } catch {
    rows.setIndex(entry.index);
    // The entry is not valid JSON. Every replica has the same bytes, so all of them reject it.
    return {
      outcome: refused(entry.index, invalid("Cannot decode the proposal: not JSON")),
      changes: [],
    };
  }
  const problem = proposalProblem(proposal);
  const neededLevel = problem ? 0 : levelOf(proposal);
  if (neededLevel > ownLevel) return { changes: [], neededLevel };
  rows.setIndex(entry.index);
  if (problem) {
    return { outcome: refused(entry.index, invalid(problem)), changes: [] };
  }
  const isCheck = proposal.isCheck === true;
  return { proposalId: proposal.id, isCheck, ...apply(rows, proposal, entry.index) };
}

/** Applies a well-formed proposal as the entry at `index`, following the rules at the top of this file. */
export function apply(rows: RowStore, proposal: Proposal, index: RaftIndex): ApplyResult {
  const changes: Change[] = [];
  const undo: (() => void)[] = [];
  let droppedCount = 0;
  for (const action of proposal.actions) {
    const { atMs, by } = proposal;
    const refusal = applyAction(rows, action, { index, atMs, by, changes, undo });
    if (!refusal) continue;
    if (proposal.mode === "all") {
      for (const step of undo.reverse()) step();
      return { outcome: refused(index, refusal), changes: [] };
    }
    droppedCount += 1;
  }
  return { outcome: { type: "applied", index, droppedCount }, changes };
}

/** Validates the shape of a decoded proposal. Returns the problem, or undefined if the proposal can be applied. */
function proposalProblem(proposal: Partial<Proposal> | null): string | undefined {
  if (typeof proposal !== "object" || proposal === null) return "A proposal is an object";
  if (typeof proposal.id !== "string") return "A proposal has a text as id";
  if (!Number.isFinite(proposal.atMs)) return "A proposal has a time";
  if (proposal.mode !== "all" && proposal.mode !== "each")
    return "A proposal's mode is all or each";
  if (!Array.isArray(proposal.actions)) return "A proposal has a list of actions";
  return undefined;
}

type ClusterAction = { table?: string; object?: { level?: unknown }; set?: { level?: unknown } };

/** Returns the cluster feature level that a well-formed proposal sets, or 0 if it sets none. */
function levelOf(proposal: Proposal): number {
  let level = 0;
  // The actions are not validated yet. applyAction rejects malformed ones later.
  for (const action of proposal.actions as (ClusterAction | null)[]) {
    if (action?.table !== "cluster") continue;
    const { level: requested } = action.object ?? action.set ?? {};
    if (typeof requested === "number") level = Math.max(level, requested);
  }
  return level;
}

type Context = {
  index: RaftIndex;
  atMs: number;
  by: string | undefined;
  changes: Change[];
  undo: (() => void)[];
};

function applyAction(rows: RowStore, action: StoreAction, context: Context): Refusal | undefined {
  try {
    const problem = actionProblem(action);
    if (problem) return invalid(problem);
    switch (action.type) {
      case "create":
        return refuseWriters(rows, action, context) ?? applyCreate(rows, action, context);
      case "update":
        return refuseWriters(rows, action, context) ?? applyUpdate(rows, action, context);
      case "remove":
        return applyRemove(rows, action, context);
      case "task-status":
        return applyTaskStatus(rows, action, context);
      default:
        return unreachable(action);
    }
  } catch (error) {
    // A failed assertion is a bug and must crash the thread. Any other error means that the object is malformed.
    // Rejecting the action keeps the managers consistent, because each of them gets the same error before it changes
    // any state (see RowStore.put).
    if (error instanceof AssertionError) throw error;
    return invalid(`Cannot read the action's object: ${String(error)}`);
  }
}

function actionProblem(action: Partial<StoreAction> | null): string | undefined {
  if (typeof action !== "object" || action === null) return "An action is an object";
  const { type } = action;
  if (type !== "create" && type !== "update" && type !== "remove" && type !== "task-status") {
    return `Unknown action "${String(type)}"`;
  }
  const hasTable = "table" in action && Object.hasOwn(REQUIRED_FIELDS, action.table ?? "");
  if (type !== "task-status" && !hasTable) return `Action "${type}" names no table`;
  const target: unknown =
    action.type === "create" ? action.object : "id" in action ? action : undefined;
  if (typeof target !== "object" || target === null || !("id" in target)) {
    return `Action "${type}" names no object`;
  }
  if (typeof target.id !== "string" || target.id === "") return `Action "${type}" has no id`;
  return undefined;
}

function refuseWriters(
  rows: RowStore,
  { ifWriters }: CreateAction | UpdateAction,
  { index }: Context,
): Refusal | undefined {
  if (!ifWriters) return undefined;
  const { version, sources, stack } = ifWriters;
  const isRelated = ({ Labels, TaskTemplate }: ServiceSpec) =>
    (stack !== undefined && Labels?.[STACK_LABEL] === stack) ||
    mountSourcesOf(TaskTemplate).some((it) => sources.includes(it));
  const later = rows
    .services()
    .find(
      ({ specVersion, spec }) => specVersion > version && specVersion !== index && isRelated(spec),
    );
  return later && refuseVersion(later.specVersion, version);
}

function applyCreate(rows: RowStore, action: CreateAction, context: Context): Refusal | undefined {
  const { table, object } = action;
  if (rows.get(table, object.id)) {
    return { code: "name-conflict", message: `${table} ${object.id} already exists` };
  }
  const filled = {
    ...object,
    version: context.index,
    createdAtMs: context.atMs,
    updatedAtMs: context.atMs,
    ...(table === "service" ? { specVersion: context.index } : {}),
  };
  // The cast is safe: `filled` is a complete object of `table`, but TypeScript cannot correlate the two union types.
  return write(rows, table, filled as Tables[TableName], "create", context);
}

function applyUpdate(rows: RowStore, action: UpdateAction, context: Context): Refusal | undefined {
  const { table, id, set } = action;
  const before = rows.get(table, id);
  if (!before) return notFound(table, id);
  const conflict = refuseVersion(before.version, action.ifVersion);
  if (conflict) return conflict;
  const reservedField = Object.keys(set).find((field) => METADATA_FIELDS.has(field));
  if (reservedField !== undefined)
    return invalid(`Cannot set field "${reservedField}" of ${table} ${id}`);
  const next: Record<string, unknown> = { ...before, ...set };
  for (const field of action.unset ?? []) {
    if (METADATA_FIELDS.has(field) || REQUIRED_FIELDS[table].includes(field)) {
      return invalid(`Cannot unset field "${field}" of ${table} ${id}`);
    }
    delete next[field];
  }
  next["version"] = context.index;
  next["updatedAtMs"] = context.atMs;
  if (table === "service" && "specVersion" in before) {
    const isNewSpec = "spec" in set && action.isSameSpec !== true;
    next["specVersion"] = isNewSpec ? context.index : before.specVersion;
  }
  // The cast is safe, because `next` is a copy of the stored object in which some fields were replaced with values of
  // the right type.
  return write(rows, table, next as Tables[TableName], "update", context);
}

function applyRemove(rows: RowStore, action: RemoveAction, context: Context): Refusal | undefined {
  const { table, id } = action;
  const before = rows.get(table, id);
  if (!before) return notFound(table, id);
  const refusal = refuseVersion(before.version, action.ifVersion) ?? refuseRemoval(rows, table, id);
  if (refusal) return refusal;
  rows.delete(table, id);
  context.undo.push(() => rows.put(table, before));
  context.changes.push(change("remove", table, before, context));
  return undefined;
}

function applyTaskStatus(
  rows: RowStore,
  action: TaskStatusAction,
  context: Context,
): Refusal | undefined {
  const task = rows.task(action.id);
  if (!task) return notFound("task", action.id);
  if (task.nodeId !== action.nodeId) {
    return { code: "forbidden", message: `Task ${task.id} is not on node ${action.nodeId}` };
  }
  const refusal = refuseStatus(task, action.status);
  if (refusal) return refusal;
  const next: Task = {
    ...task,
    status: mergeStatus(task.status, action.status),
    version: context.index,
    updatedAtMs: context.atMs,
  };
  return write(rows, "task", next, "update", context);
}

/**
 * Merges a reported task status into the stored status. Two fields are kept if the report lacks them, because the task
 * history shows them:
 * - `container`, which the node may already have removed.
 * - `err`, which holds a manager's reason for stopping the task.
 */
export function mergeStatus(before: TaskStatus, next: TaskStatus): TaskStatus {
  const merged = { ...next };
  if (before.container && !next.container) merged.container = before.container;
  if (before.err && !next.err && next.state === "shutdown") merged.err = before.err;
  if (before.directories)
    merged.directories = mergeDirectories(before.directories, next.directories);
  return merged;
}

function write<T extends TableName>(
  rows: RowStore,
  table: T,
  next: Tables[T],
  kind: "create" | "update",
  context: Context,
): Refusal | undefined {
  const before = rows.get(table, next.id);
  const refusal = refuseWrite(rows, table, next, before);
  if (refusal) return refusal;
  rows.put(table, next);
  context.undo.push(() => (before ? rows.put(table, before) : rows.delete(table, next.id)));
  context.changes.push(change(kind, table, next, context));
  return undefined;
}

function change(
  kind: Change["kind"],
  table: TableName,
  object: Tables[TableName],
  { index, by }: Context,
): Change {
  const author = by === undefined ? {} : { by };
  // The cast is safe: every caller passes an object that belongs to `table`.
  return { index, kind, table, id: object.id, object, ...author } as Change;
}

function refused(index: RaftIndex, refusal: Refusal): Outcome {
  return { type: "refused", index, ...refusal };
}
