/**
 * Decides whether a non-admin user may make a change to the cluster state. The decision depends on what the change does
 * rather than on the API route, because the same route can scale a service or mount the host's files into it. Every
 * change passes through this module, so no handler can skip the check. No I/O.
 */
import { ClusterError } from "../../../core/errors.ts";
import { backupHostPrivilege } from "../../../core/objects/backup-labels.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import {
  convergedVersionOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { TaskSpec } from "../../../core/objects/task.ts";
import type { StoreAction, TableName } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { findHostPrivilege } from "../validate/host-privileges.ts";
import { withEnumDefaults } from "../render/render.ts";
import { diffFields, type FieldChange } from "../stacks/diff.ts";
import {
  type Access,
  type Caller,
  isAtLeast,
  isInStackScope,
  roleDeniedMessage,
  scopeDeniedMessage,
} from "../access.ts";
import { PHASE_LABEL } from "./import-labels.ts";
import { foreignUseProblem, reservedNameProblem, type Scope } from "./stack-ownership.ts";
import { foreignImageProblem } from "./image-ownership.ts";

/** The spec fields that are lists whose order does not matter. The Docker CLI re-sorts some of them on every update. */
const UNORDERED: ReadonlySet<string> = new Set([
  "Mounts",
  "Ulimits",
  "Secrets",
  "Configs",
  "Ports",
  "Networks",
  "CapabilityAdd",
  "CapabilityDrop",
  "Constraints",
]);
const ADMIN_TABLES: ReadonlySet<TableName> = new Set(["cluster", "destination"]);
const ACTION_VERBS: Record<StoreAction["type"], string> = {
  create: "creating",
  update: "updating",
  remove: "removing",
  "task-status": "updating",
};

/** Spec fields that only scale or restart a service, which the operator role may change. */
const OPERATOR_FIELDS =
  /^(?:Mode\.(?:Replicated\.Replicas|ReplicatedJob\.(?:MaxConcurrent|TotalCompletions))|TaskTemplate\.(?:ForceUpdate|ContainerSpec\.PullOptions(?:\..*)?))$/;

/** The fields that all cluster objects share. */
type ClusterObject = { spec?: { Name?: string; Labels?: Labels } };
type Step = {
  type: StoreAction["type"];
  table: TableName;
  name: string;
  before: ClusterObject | undefined;
  after: ClusterObject | undefined;
  /** The existing service and its new spec. Present only if this change creates or updates a service. */
  service?: { before?: Service; spec: ServiceSpec };
  /** The earlier spec that the orchestrator may give to tasks as a result of this change, in a rollback or a canary. */
  fallback?: ServiceSpec | undefined;
  /** True if the change only stops or starts slots, which is comparable to scaling. */
  isSlotStop?: boolean;
};

/** These records follow a change of their service or stack, which is checked. */
const isBookkeeping = (action: StoreAction) =>
  action.type === "update" &&
  action.table === "cluster" &&
  ["hostDirectories", "removedSteps"].includes(Object.keys(action.set).join()) &&
  !action.unset;

/**
 * Checks that the caller may make these changes.
 * @throws {ClusterError} with code `forbidden` if a change needs a higher role, or affects an object outside the
 * caller's stacks.
 */
export function authorizeActions(
  view: ClusterView,
  actions: readonly StoreAction[],
  caller: Caller,
): void {
  const scope = caller.stacks && { view, actions, stacks: caller.stacks };
  const requested = actions.filter((action) => !isBookkeeping(action));
  for (const step of requested.map((action) => stepOf(view, action))) {
    const { type, table, name, service } = step;
    const kind = step.isSlotStop ? "scale" : service ? classifyUpdate(service) : "change";
    const action = `${kind === "rollback" ? "rolling back" : ACTION_VERBS[type]} ${table} ${name}`;
    const requireRole = (needed: Access, detail = "") => {
      if (isAtLeast(caller.access, needed)) return;
      throw new ClusterError("forbidden", roleDeniedMessage(caller, `${action}${detail}`, needed));
    };
    if (kind !== "change" || table === "silence") requireRole("run");
    else requireRole(ADMIN_TABLES.has(table) || type === "task-status" ? "all" : "steer");
    // An admin's "shoal import" creates the services that a record describes.
    if ([step.before, step.after].some((one) => one?.spec?.Labels?.[PHASE_LABEL] !== undefined)) {
      requireRole("all", ", which is a record of shoal import,");
    }
    const requireScope = (problem: string | undefined, detail = "") => {
      if (problem === undefined) return;
      throw new ClusterError(
        "forbidden",
        scopeDeniedMessage(caller, `cannot ${type} ${table} ${name}${detail}: ${problem}`),
      );
    };
    const checkSpec = (spec: ServiceSpec, current: ServiceSpec | undefined, detail = "") => {
      requireScope(scope && foreignUseProblem(scope, spec, current), detail);
      requireScope(scope && foreignImageProblem(view, scope.stacks, spec, service?.before), detail);
      const hostPrivilege = addedHostPrivilege(view, spec, current);
      if (hostPrivilege) requireRole("all", `${detail} with host access (${hostPrivilege})`);
    };
    requireScope(scope && ownerProblem(scope, step));
    if (!service || kind === "scale") continue;
    // For a rollback, check only the settings that differ from the current spec, which has already been authorized.
    checkSpec(service.spec, kind === "rollback" ? service.before?.spec : undefined);
    // Otherwise a deliberately failing update would restore access that an admin has removed.
    if (step.fallback && kind === "change") {
      checkSpec(
        step.fallback,
        service.before?.spec,
        " so that it can fall back to an earlier version",
      );
    }
  }
}

/** Returns the host access that `spec` has and `current` lacks, if any. */
function addedHostPrivilege(
  view: ClusterView,
  { TaskTemplate, Labels }: ServiceSpec,
  current: ServiceSpec | undefined,
): string | undefined {
  const added = current ? addedSettings(current.TaskTemplate, TaskTemplate) : TaskTemplate;
  const directory = backupHostPrivilege(Labels);
  return (
    findHostPrivilege(view, added) ??
    (directory === backupHostPrivilege(current?.Labels) ? undefined : directory)
  );
}

function stepOf(view: ClusterView, action: StoreAction): Step {
  if (action.type === "create") {
    const { type, table, object } = action;
    const after = "stack" in object ? inStack(object) : (object as ClusterObject);
    const service = action.table === "service" ? { service: { spec: action.object.spec } } : {};
    return {
      type,
      table,
      name: after.spec?.Name ?? object.id,
      before: undefined,
      after,
      ...service,
    };
  }
  const { type, id } = action;
  const table = type === "task-status" ? "task" : action.table;
  const before = isOfService(action)
    ? view.service(view.task(id)?.serviceId ?? "")
    : objectOf(view, table, id);
  const name = before?.spec?.Name ?? id;
  const step = { type, table, name, before, after: before };
  if (type !== "update") return step;
  const after: ClusterObject | undefined =
    "spec" in action.set ? (action.set as ClusterObject) : before;
  const existing = action.table === "service" ? view.service(id) : undefined;
  if (action.table !== "service" || !existing) return { ...step, after };
  const service = { before: existing, spec: action.set.spec ?? existing.spec };
  const mayFallBack =
    action.set.canary !== undefined ||
    (action.set.lastConverged !== undefined &&
      service.spec.UpdateConfig?.FailureAction === "rollback");
  const fallback = mayFallBack
    ? convergedVersionOf({ ...existing, ...action.set })?.spec
    : undefined;
  return { ...step, after, service, fallback, isSlotStop: onlyStopsSlots(existing, action.set) };
}

/** Stopping a task so that it is replaced, probing it or deciding about its data counts as a change to its service. */
function isOfService(action: StoreAction): boolean {
  if (action.type !== "update" || action.table !== "task") return false;
  const set = { desiredState: "shutdown", isSuspended: true };
  return (
    Bun.deepEquals(action.set, set) ||
    ["acceptedLosses", "probeId"].includes(Object.keys(action.set).join())
  );
}

function onlyStopsSlots(before: Service, { slots, ...others }: Partial<Service>): boolean {
  const pins = (records: Service["slots"] = {}) =>
    Object.entries(records).map(([slot, record]) => ({ ...record, slot, isStopped: false }));
  if (!slots || Object.keys(others).length > 0) return false;
  return Bun.deepEquals(pins(before.slots), pins(slots));
}

function objectOf(view: ClusterView, table: TableName, id: string): ClusterObject | undefined {
  if (table === "service" || table === "network" || table === "secret" || table === "config") {
    return view[table](id);
  }
  if (table === "volume" || table === "operation" || table === "image" || table === "silence") {
    const object = view[table](id);
    return object && inStack(object);
  }
  return table === "stack" || table === "node" ? view[table](id) : undefined;
}

/** Gives an object without a spec, such as a volume, the stack label by which other objects are checked. */
function inStack({ stack }: { stack?: string }): ClusterObject {
  return { spec: { Labels: stack === undefined ? {} : { [STACK_LABEL]: stack } } };
}

/**
 * Classifies a service update: `scale` only scales or restarts the service, `rollback` restores its previous spec, and
 * `change` is anything else. The operator role may do the first two.
 */
function classifyUpdate({
  before,
  spec,
}: NonNullable<Step["service"]>): "scale" | "rollback" | "change" {
  if (!before || before.spec === spec) return "change";
  if (changesOf(before.spec, spec).every(({ path }) => OPERATOR_FIELDS.test(path))) return "scale";
  const { previousSpec } = before;
  return previousSpec && changesOf(previousSpec, spec).length === 0 ? "rollback" : "change";
}

/**
 * Returns the fields that differ between two specs. Both are normalized first, because clients send a spec back with
 * defaults filled in and lists reordered.
 */
function changesOf(from: ServiceSpec, to: ServiceSpec): FieldChange[] {
  return diffFields(normalized(withEnumDefaults(from)), normalized(withEnumDefaults(to)));
}

/** Sorts keys and unordered lists, and drops the `false` and `null` fields that Go clients omit. */
function normalized(value: unknown, field = ""): unknown {
  if (Array.isArray(value)) {
    const items = value.map((item) => normalized(item));
    if (!UNORDERED.has(field)) return items;
    return items.toSorted((a, b) => (JSON.stringify(a) < JSON.stringify(b) ? -1 : 1));
  }
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(
    Object.entries(value)
      .filter(([, item]) => item !== false && item !== null)
      .toSorted(([a], [b]) => (a < b ? -1 : 1))
      .map(([key, item]) => [key, normalized(item, key)]),
  );
}

/** Returns a task spec that contains only the settings that `to` adds or changes relative to `from`. */
function addedSettings(from: TaskSpec, to: TaskSpec): TaskSpec {
  const isSame = (a: unknown, b: unknown, field = "") =>
    Bun.deepEquals(normalized(a, field), normalized(b, field));
  const changedFields = <T extends object>(old: T | undefined, next: T | undefined) =>
    Object.fromEntries(
      Object.entries(next ?? {}).filter(
        ([key, value]) => !isSame(old?.[key as keyof T], value, key),
      ),
    );
  const addedItems = <T>(old: readonly T[] = [], next: readonly T[] = []) =>
    next.filter((item) => !old.some((other) => isSame(other, item)));
  const [old, next] = [from.ContainerSpec, to.ContainerSpec];
  return {
    ...changedFields(from, to),
    Networks: addedItems(from.Networks, to.Networks),
    ContainerSpec: {
      ...changedFields(old, next),
      Image: next.Image,
      Mounts: addedItems(old.Mounts, next.Mounts),
      Privileges: changedFields(old.Privileges, next.Privileges),
      EngineOptions: changedFields(old.EngineOptions, next.EngineOptions),
    },
  };
}

/**
 * Returns an error message if the object does not belong to one of the user's stacks. The object is checked both before
 * and after the change.
 */
function ownerProblem(scope: Scope, { table, name, before, after }: Step): string | undefined {
  const { stacks } = scope;
  if (table === "node" || !after) return "this operation is unavailable to stack-scoped users";
  if (before && !isInStackScope(stackOf(table, before), stacks))
    return `the ${table} is not in your stacks`;
  if (!isInStackScope(stackOf(table, after), stacks)) {
    return `the ${table}'s label ${STACK_LABEL} must name one of your stacks`;
  }
  const hasOwnName = !["stack", "volume", "operation", "image", "silence"].includes(table);
  return before || !hasOwnName ? undefined : reservedNameProblem(scope, name);
}

function stackOf(table: TableName, { spec }: ClusterObject): string | undefined {
  return table === "stack" ? spec?.Name : spec?.Labels?.[STACK_LABEL];
}
