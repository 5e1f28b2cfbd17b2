/**
 * Decides whether a limited user may make a change. The decision depends on the change's effect, because the same route
 * can scale a service or mount the host's files into it. Every proposal passes through here, so no handler can skip the
 * check. Pure.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { Service, ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { TaskSpec } from "../../../core/objects/task.ts";
import type { StoreAction, TableName } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { findHostPrivilege } from "../../specs/validate/host-privileges.ts";
import { withEnumDefaults } from "../../specs/render/render.ts";
import { diffFields, type FieldChange } from "../../stacks/diff.ts";
import {
  type Access,
  type Caller,
  isAtLeast,
  isInStackScope,
  roleDeniedMessage,
  scopeDeniedMessage,
} from "../../specs/access.ts";
import { foreignUseProblem, reservedNameProblem, type Scope } from "./stack-ownership.ts";

/** Lists whose order has no meaning. The Docker CLI sorts some of them on every update. */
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
type Named = { spec?: { Name?: string; Labels?: Labels } };
type Step = {
  type: StoreAction["type"];
  table: TableName;
  name: string;
  before: Named | undefined;
  after: Named | undefined;
  /** Set if the step creates or updates a service. */
  service?: { before?: Service; spec: ServiceSpec };
};

/** @throws {ClusterError} forbidden if an action needs a higher role or leaves the caller's stacks. */
export function authorizeActions(
  view: ClusterView,
  actions: readonly StoreAction[],
  caller: Caller,
): void {
  const scope = caller.stacks && { view, actions, stacks: caller.stacks };
  for (const step of actions.map((action) => stepOf(view, action))) {
    const { type, table, name, service } = step;
    const kind = service ? kindOf(service) : "change";
    const action = `${kind === "rollback" ? "rolling back" : ACTION_VERBS[type]} ${table} ${name}`;
    const requireRole = (needed: Access, detail = "") => {
      if (isAtLeast(caller.access, needed)) return;
      throw new ClusterError("forbidden", roleDeniedMessage(caller, `${action}${detail}`, needed));
    };
    if (kind !== "change") requireRole("run");
    else requireRole(table === "cluster" || type === "task-status" ? "all" : "steer");
    // A rollback is checked only for the settings that it restores. The current spec has already been authorized.
    const kept = kind === "rollback" ? service?.before?.spec : undefined;
    const checked = kind === "scale" ? undefined : service?.spec;
    const problem =
      scope && (ownerProblem(scope, step) ?? (checked && foreignUseProblem(scope, checked, kept)));
    if (problem !== undefined) {
      throw new ClusterError(
        "forbidden",
        scopeDeniedMessage(caller, `cannot ${type} ${table} ${name}: ${problem}`),
      );
    }
    const reach =
      checked &&
      findHostPrivilege(
        view,
        kept ? addedTo(kept.TaskTemplate, checked.TaskTemplate) : checked.TaskTemplate,
      );
    if (reach) requireRole("all", ` with host access (${reach})`);
  }
}

function stepOf(view: ClusterView, action: StoreAction): Step {
  if (action.type === "create") {
    const { type, table, object } = action;
    const after: Named = object as Named;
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
  const before = objectOf(view, table, id);
  const name = before?.spec?.Name ?? id;
  const step = { type, table, name, before, after: before };
  if (type !== "update") return step;
  const after: Named | undefined = "spec" in action.set ? (action.set as Named) : before;
  const known = action.table === "service" ? view.service(id) : undefined;
  if (action.table !== "service" || !known) return { ...step, after };
  return { ...step, after, service: { before: known, spec: action.set.spec ?? known.spec } };
}

function objectOf(view: ClusterView, table: TableName, id: string): Named | undefined {
  if (table === "service" || table === "network" || table === "secret" || table === "config") {
    return view[table](id);
  }
  return table === "stack" || table === "node" ? view[table](id) : undefined;
}

/**
 * Classifies a service update. `scale` includes restarts, and `rollback` restores the previous spec. Operators may do
 * both.
 */
function kindOf({ before, spec }: NonNullable<Step["service"]>): "scale" | "rollback" | "change" {
  if (!before || before.spec === spec) return "change";
  if (changesOf(before.spec, spec).every(({ path }) => OPERATOR_FIELDS.test(path))) return "scale";
  const { previousSpec } = before;
  return previousSpec && changesOf(previousSpec, spec).length === 0 ? "rollback" : "change";
}

/** Diffs normalized specs, because clients send a spec back with defaults filled in and lists reordered. */
function changesOf(from: ServiceSpec, to: ServiceSpec): FieldChange[] {
  return diffFields(normalized(withEnumDefaults(from)), normalized(withEnumDefaults(to)));
}

/** Sorts keys and unordered lists, and drops the `false` and `null` fields that Go clients omit. */
function normalized(value: unknown, field = ""): unknown {
  if (Array.isArray(value)) {
    const items = value.map((item) => normalized(item));
    if (!UNORDERED.has(field)) return items;
    return items.toSorted((one, other) => (JSON.stringify(one) < JSON.stringify(other) ? -1 : 1));
  }
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(
    Object.entries(value)
      .filter(([, one]) => one !== false && one !== null)
      .toSorted(([one], [other]) => (one < other ? -1 : 1))
      .map(([key, one]) => [key, normalized(one, key)]),
  );
}

/** Returns `to` reduced to the settings that `from` does not have. */
function addedTo(from: TaskSpec, to: TaskSpec): TaskSpec {
  const isSame = (one: unknown, other: unknown, field = "") =>
    Bun.deepEquals(normalized(one, field), normalized(other, field));
  const fields = <T extends object>(old: T | undefined, next: T | undefined) =>
    Object.fromEntries(
      Object.entries(next ?? {}).filter(
        ([key, value]) => !isSame(old?.[key as keyof T], value, key),
      ),
    );
  const items = <T>(old: readonly T[] = [], next: readonly T[] = []) =>
    next.filter((item) => !old.some((other) => isSame(other, item)));
  const [old, next] = [from.ContainerSpec, to.ContainerSpec];
  return {
    ...fields(from, to),
    Networks: items(from.Networks, to.Networks),
    ContainerSpec: {
      ...fields(old, next),
      Image: next.Image,
      Mounts: items(old.Mounts, next.Mounts),
      Privileges: fields(old.Privileges, next.Privileges),
      EngineOptions: fields(old.EngineOptions, next.EngineOptions),
    },
  };
}

/** Returns why the object itself is outside the scope, before or after the change. */
function ownerProblem(scope: Scope, { table, name, before, after }: Step): string | undefined {
  const { stacks } = scope;
  if (table === "node" || !after) return "this operation is unavailable to stack-scoped users";
  if (before && !isInStackScope(stackOf(table, before), stacks))
    return `the ${table} is not in your stacks`;
  if (!isInStackScope(stackOf(table, after), stacks)) {
    return `the ${table}'s label ${STACK_LABEL} must name one of your stacks`;
  }
  return before || table === "stack" ? undefined : reservedNameProblem(scope, name);
}

function stackOf(table: TableName, { spec }: Named): string | undefined {
  return table === "stack" ? spec?.Name : spec?.Labels?.[STACK_LABEL];
}
