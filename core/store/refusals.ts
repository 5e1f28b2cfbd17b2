/**
 * The validation rules for writing and removing objects. Each rule only reads the store and returns a rejection, in
 * Docker's wording where Docker has one. apply.ts decides how a rejection affects the proposal. Sources of the
 * messages: SwarmKit manager/controlapi and manager/state/store; moby libnetwork ipams.
 */
import { unreachable } from "../assert.ts";
import type { ErrorCode } from "../errors.ts";
import { isTaskDead, TASK_STATE_ORDER, type Task, type TaskStatus } from "../objects/task.ts";
import { nounFor } from "../text.ts";
import type { TableName, Tables } from "./action.ts";
import { cidrsOverlap } from "../ipv4.ts";
import { cidrs6Overlap } from "./cidr6.ts";
import { claimsOf, hasSameClaims, referencesOf } from "./claims.ts";
import type { ObjectKey, RowStore } from "./rows.ts";

export type Refusal = { code: ErrorCode; message: string; details?: Record<string, unknown> };

export function notFound(table: TableName, id: string): Refusal {
  return { code: "not-found", message: `${table} ${id} not found` };
}

/**
 * Rejects a write if `ifVersion` is given and differs from the stored `version`. Do not reword the error message,
 * because the Docker CLI matches its text.
 */
export function refuseVersion(version: number, ifVersion: number | undefined): Refusal | undefined {
  if (ifVersion === undefined || ifVersion === version) return undefined;
  return {
    code: "version-conflict",
    message: "update out of sequence",
    details: { version, ifVersion },
  };
}

/** Validates replacing `before` with `next`, or creating `next` if `before` is undefined. */
export function refuseWrite<T extends TableName>(
  rows: RowStore,
  table: T,
  next: Tables[T],
  before: Tables[T] | undefined,
): Refusal | undefined {
  return (
    // `table` determines the object's type, but TypeScript cannot narrow through a generic parameter.
    (table === "task" ? refuseTask(rows, next as Task, before as Task | undefined) : undefined) ??
    refuseVolume(table, next) ??
    (hasSameClaims(table, next, before)
      ? undefined
      : (refuseMissingReferences(rows, table, next, before) ?? refuseClaims(rows, table, next))) ??
    refuseSubnets(rows, table, next)
  );
}

/**
 * Rejects a reported task status in these cases:
 * - It moves the task to an earlier state.
 * - It moves the task out of a terminal state.
 * - It has the same state as the stored status, but an older timestamp.
 */
export function refuseStatus(task: Task, status: TaskStatus): Refusal | undefined {
  const from = TASK_STATE_ORDER[task.status.state];
  const to = TASK_STATE_ORDER[status.state];
  if (!Object.hasOwn(TASK_STATE_ORDER, status.state)) {
    return invalid(`Unknown task state "${status.state}"`);
  }
  const isDead = isTaskDead(task.status.state);
  if ((to > from && !isDead) || (to === from && status.atMs >= task.status.atMs)) return undefined;
  const message =
    to === from
      ? `Cannot update task ${task.id}: a newer report of "${status.state}" is known`
      : `Cannot move task ${task.id} from "${task.status.state}" ${to > from ? "on" : "back"} to "${status.state}"`;
  return { code: "failed-precondition", message };
}

function refuseTask(rows: RowStore, next: Task, before: Task | undefined): Refusal | undefined {
  if (!Object.hasOwn(TASK_STATE_ORDER, next.status.state)) {
    return invalid(`Unknown task state "${next.status.state}"`);
  }
  if (!DESIRED_STATES.has(next.desiredState)) {
    return invalid(`Unknown desired state "${next.desiredState}" of task ${next.id}`);
  }
  // The node ID is stored in a column of state.db that accepts only strings.
  if (next.nodeId !== undefined && typeof next.nodeId !== "string") {
    return invalid(`Node of task ${next.id} is not a text`);
  }
  if (!before) {
    if (rows.get("service", next.serviceId)) return undefined;
    return { code: "not-found", message: `service ${next.serviceId} not found` };
  }
  // Compare only the states, not the timestamps. A manager may update the status to say why a task is waiting, and its
  // clock may be behind the stored timestamp.
  if (TASK_STATE_ORDER[next.status.state] < TASK_STATE_ORDER[before.status.state]) {
    return refuseStatus(before, next.status);
  }
  if (TASK_STATE_ORDER[next.desiredState] < TASK_STATE_ORDER[before.desiredState]) {
    return {
      code: "failed-precondition",
      message: `Cannot move desired state of task ${next.id} back from "${before.desiredState}" to "${next.desiredState}"`,
    };
  }
  if (before.nodeId !== undefined && before.nodeId !== next.nodeId) {
    return {
      code: "failed-precondition",
      message: `Cannot move task ${next.id} from node ${before.nodeId}: a task keeps its node`,
    };
  }
  if (before.serviceId !== next.serviceId) {
    return { code: "failed-precondition", message: `Cannot change the service of task ${next.id}` };
  }
  return undefined;
}

/** A volume's name is stored in a column of state.db that accepts only strings. */
function refuseVolume(table: TableName, next: Tables[TableName]): Refusal | undefined {
  if (table !== "volume" || ("name" in next && typeof next.name === "string")) return undefined;
  return invalid(`The name of volume ${next.id} is not a string`);
}

const DESIRED_STATES: ReadonlySet<string> = new Set([
  "ready",
  "running",
  "complete",
  "shutdown",
  "remove",
] satisfies Task["desiredState"][]);

function refuseMissingReferences<T extends TableName>(
  rows: RowStore,
  table: T,
  next: Tables[T],
  before: Tables[T] | undefined,
): Refusal | undefined {
  if (table !== "service" && table !== "task") return undefined;
  // Check only the references that this write adds. Existing references are valid, because a referenced object cannot
  // be removed.
  const existing = before ? new Set(referencesOf(table, before)) : undefined;
  for (const target of referencesOf(table, next)) {
    if (existing?.has(target)) continue;
    const [kind, id] = splitKey(target);
    if (rows.get(kind, id)) continue;
    if (kind === "network") return { code: "not-found", message: `network ${id} not found` };
    return { code: "invalid-argument", message: `${kind} not found: ${id}` };
  }
  return undefined;
}

function refuseClaims<T extends TableName>(
  rows: RowStore,
  table: T,
  next: Tables[T],
): Refusal | undefined {
  const self = `${table}/${next.id}`;
  const claims = claimsOf(table, next);
  for (const claim of claims.exclusive) {
    const holder = rows.exclusiveHolder(claim);
    if (holder !== undefined && holder !== self) return claimRefusal(rows, claim, holder, next);
    const sharer = rows.sharedHolders(claim).find((key) => key !== self);
    if (sharer !== undefined) return claimRefusal(rows, claim, sharer, next, "shared");
  }
  for (const claim of claims.shared) {
    const holder = rows.exclusiveHolder(claim);
    if (holder !== undefined && holder !== self) return claimRefusal(rows, claim, holder, next);
  }
  return undefined;
}

function claimRefusal(
  rows: RowStore,
  claim: string,
  holder: ObjectKey,
  next: Tables[TableName],
  mode: "exclusive" | "shared" = "exclusive",
): Refusal {
  const [holderTable, holderId] = splitKey(holder);
  const [kind = "", first = "", second = ""] = claim.split("/");
  const details = { holder: holderId };
  switch (kind) {
    case "name": {
      // The uniqueness key holds the name in lower case, so take the original spelling for the message from the spec.
      const name = "spec" in next && "Name" in next.spec ? next.spec.Name : second;
      const message =
        first === "network"
          ? `network with name ${name} already exists`
          : `name conflicts with an existing object: ${first} ${name} already exists`;
      return { code: "name-conflict", message, details };
    }
    case "certificate":
      return { code: "name-conflict", message: `certificate ${second} already exists`, details };
    case "port": {
      const name = rows.service(holderId)?.spec.Name ?? holderId;
      const portKind = mode === "shared" ? "a host-published port" : "an ingress port";
      return {
        code: "invalid-argument",
        message: `port '${second}' is already in use by service '${name}' (${holderId}) as ${portKind}`,
        details,
      };
    }
    case "lock":
      return {
        code: "in-use",
        message: `another operation is in progress (${rows.operation(holderId)?.title}): wait for it, or cancel it with "shoal operation cancel ${holderId}"`,
        details,
      };
    case "ingress":
      return {
        code: "name-conflict",
        message: `ingress network (${holderId}) is already present`,
        details,
      };
    case "address":
      return {
        code: "failed-precondition",
        message: `Cannot use address ${second} of network ${first}: ${holderTable} ${holderId} holds it`,
        details,
      };
    default:
      return {
        code: "failed-precondition",
        message: `Cannot use ${claim}: ${holderTable} ${holderId} holds it`,
        details,
      };
  }
}

function refuseSubnets<T extends TableName>(
  rows: RowStore,
  table: T,
  next: Tables[T],
): Refusal | undefined {
  if (table !== "network" && table !== "cluster") return undefined;
  const overlap = (subnet: string, other: string, owner: string): Refusal | undefined =>
    cidrsOverlap(subnet, other) || cidrs6Overlap(subnet, other)
      ? {
          code: "failed-precondition",
          message: `invalid pool request: Pool overlaps with other one on this address space: ${subnet} and ${other} of ${owner}`,
        }
      : undefined;
  if ("meshPool" in next) {
    for (const network of rows.networks()) {
      const refusal =
        network.subnet && overlap(next.meshPool, network.subnet, `network ${network.id}`);
      if (refusal) return refusal;
    }
    return undefined;
  }
  if (!("subnet" in next) || !next.subnet) return undefined;
  const { subnet6 } = next;
  const meshPool = rows.cluster()?.meshPool;
  const refusal = meshPool ? overlap(next.subnet, meshPool, "the mesh pool") : undefined;
  if (refusal) return refusal;
  for (const network of rows.networks()) {
    if (network.id === next.id || !network.subnet) continue;
    const owner = `network ${network.id}`;
    const refusal =
      overlap(next.subnet, network.subnet, owner) ??
      (subnet6 && network.subnet6 ? overlap(subnet6, network.subnet6, owner) : undefined);
    if (refusal) return refusal;
  }
  return undefined;
}

/** Rejects the removal of an object that is still in use. */
export function refuseRemoval(rows: RowStore, table: TableName, id: string): Refusal | undefined {
  switch (table) {
    case "cluster":
      return { code: "failed-precondition", message: "Cannot remove the cluster object" };
    case "node":
    case "service":
    case "task":
    case "attachment":
    case "stack":
    case "volume":
    case "operation":
    case "image":
    case "certificate":
    case "destination":
    case "silence":
      // A service can be removed while it still has tasks. The orchestrator then stops and removes them.
      return undefined;
    case "network":
      return refuseNetworkRemoval(rows, id);
    case "secret":
    case "config": {
      const users = rows.referrers(`${table}/${id}`).map((key) => {
        const serviceId = splitKey(key)[1];
        return rows.service(serviceId)?.spec.Name ?? serviceId;
      });
      if (users.length === 0) return undefined;
      const name = rows.get(table, id)?.spec.Name ?? id;
      const services = nounFor(users.length, "service");
      return {
        code: "in-use",
        message: `${table} '${name}' is in use by the following ${services}: ${users.sort().join(", ")}`,
      };
    }
    default:
      return unreachable(table);
  }
}

function refuseNetworkRemoval(rows: RowStore, id: string): Refusal | undefined {
  if (rows.network(id)?.spec.Ingress) {
    const user = rows
      .services()
      .find((service) =>
        claimsOf("service", service).exclusive.some((claim) => claim.startsWith("port/")),
      );
    if (user) {
      return {
        code: "in-use",
        message: `ingress network cannot be removed because service ${user.id} depends on it`,
      };
    }
  }
  // Ignore tasks whose service has been removed, because they are about to be stopped. Otherwise they would block
  // `stack rm`, which removes services and networks together.
  const user = rows.referrers(`network/${id}`).find((key) => !isOrphanedTask(rows, key));
  if (user === undefined) return undefined;
  // "service/…" sorts before "task/…", so the message names a service first, as Docker Swarm does.
  const [table, userId] = splitKey(user);
  const attached = table === "attachment" ? rows.attachment(userId) : undefined;
  if (attached) {
    return {
      code: "in-use",
      message: `network ${id} is in use by container ${attached.name} of node ${attached.nodeId}`,
    };
  }
  return { code: "in-use", message: `network ${id} is in use by ${table} ${userId}` };
}

function isOrphanedTask(rows: RowStore, key: ObjectKey): boolean {
  const [table, id] = splitKey(key);
  const task = table === "task" ? rows.task(id) : undefined;
  return task !== undefined && !rows.service(task.serviceId);
}

export function invalid(message: string): Refusal {
  return { code: "invalid-argument", message };
}

function splitKey(key: ObjectKey): [TableName, string] {
  const slash = key.indexOf("/");
  // The cast is safe: claims.ts and memory-rows.ts build every key from a table name.
  return [key.slice(0, slash) as TableName, key.slice(slash + 1)];
}
