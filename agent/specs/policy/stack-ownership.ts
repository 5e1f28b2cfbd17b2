/**
 * Checks that a user who is restricted to certain stacks changes and uses only the objects of those stacks. No I/O.
 *
 * Services, networks, secrets and configs belong to the stack named in their stack label. Volumes are not cluster
 * objects: a volume belongs to the stacks whose services mount it, and each node also checks the stack label of its
 * local volume (../../runtime/reconciler/volume-owner.ts). An object's name never grants access, but a name can be
 * refused because it has another stack's prefix.
 */
import { bundleOf } from "../../../core/objects/project-files.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import { retainedSpecsOf, type ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import type { TaskSpec } from "../../../core/objects/task.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { configIdsOf, networkIdsOf, secretIdsOf } from "../../../core/store/claims.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { isInStackScope } from "../access.ts";
import { findHostPrivilege, volumesOf } from "../validate/host-privileges.ts";

export type Scope = {
  view: ClusterView;
  stacks: readonly string[];
  /** All changes in the same request. A service may refer to objects that this request also creates. */
  actions: readonly StoreAction[];
};

/**
 * Returns an error message if a new object's name starts with the name of another user's stack. Such a name could
 * collide with that stack's objects. If several stack names match, the longest wins: `shop_eu_web` is reserved for
 * `shop_eu`, not `shop`.
 */
export function reservedNameProblem({ view, stacks }: Scope, name: string): string | undefined {
  const [longest] = [...stackNames(view), ...stacks]
    .filter((stack) => name.toLowerCase().startsWith(`${stack.toLowerCase()}_`))
    .toSorted((a, b) => b.length - a.length);
  if (longest === undefined || stacks.includes(longest)) return undefined;
  return `the name ${name} is reserved for another stack; choose a different name`;
}

/**
 * Returns the names of all stacks, including those deployed with `docker stack deploy`, which exist only as labels on
 * their objects.
 */
function stackNames(view: ClusterView): Set<string> {
  const objects = [...view.services(), ...view.networks(), ...view.secrets(), ...view.configs()];
  return new Set([
    ...view.stacks().map(({ spec }) => spec.Name),
    ...objects.flatMap(({ spec }) => spec.Labels?.[STACK_LABEL] ?? []),
  ]);
}

/**
 * Returns an error message if the service uses an object outside the user's stacks. `currentSpec` is given only for a
 * rollback, and the objects that it already uses are allowed.
 */
export function foreignUseProblem(
  scope: Scope,
  spec: ServiceSpec,
  currentSpec?: ServiceSpec,
): string | undefined {
  const { view, stacks, actions } = scope;
  const currentIds = new Set(currentSpec ? referencesOf(currentSpec).map(({ id }) => id) : []);
  for (const { kind, id } of referencesOf(spec)) {
    if (currentIds.has(id)) continue;
    const createAction = actions.find(
      (action) => action.type === "create" && action.object.id === id,
    );
    const used = (createAction?.type === "create" ? createAction.object : view[kind](id)) as
      | { spec: { Name: string; Labels?: Labels } }
      | undefined;
    const stack = used?.spec.Labels?.[STACK_LABEL];
    // Networks that belong to no stack are shared.
    if (isInStackScope(stack, stacks) || (kind === "network" && stack === undefined)) continue;
    return `the service uses ${kind} ${used?.spec.Name ?? id}, which is not in your stacks`;
  }
  return dependencyProblem(scope, spec, currentSpec) ?? volumeProblem(scope, spec, currentSpec);
}

function referencesOf(spec: ServiceSpec) {
  return [
    ...networkIdsOf(spec).map((id) => ({ kind: "network" as const, id })),
    ...secretIdsOf(spec.TaskTemplate).map((id) => ({ kind: "secret" as const, id })),
    ...configIdsOf(spec.TaskTemplate).map((id) => ({ kind: "config" as const, id })),
  ];
}

/**
 * Returns an error message if the service depends on a service outside the user's stacks. This is forbidden because a
 * task that waits for a dependency shows that dependency's state and errors in its status.
 */
function dependencyProblem(scope: Scope, spec: ServiceSpec, currentSpec?: ServiceSpec) {
  const { view, stacks } = scope;
  const current = currentSpec ?? view.serviceByName(spec.Name)?.spec;
  const currentDependencies = dependenciesOf(current?.Labels).map(({ serviceName }) => serviceName);
  const foreign = dependenciesOf(spec.Labels).find(({ serviceName }) => {
    if (currentDependencies.includes(serviceName)) return false;
    const other = view.serviceByName(serviceName);
    return other
      ? !isInStackScope(other.spec.Labels?.[STACK_LABEL], stacks)
      : reservedNameProblem(scope, serviceName) !== undefined;
  });
  return (
    foreign && `the service depends on service ${foreign.serviceName}, which is not in your stacks`
  );
}

type VolumeMount = { name: string; stack: string | undefined; key: string };

function volumeMountsOf({ ContainerSpec: { Mounts = [] } }: TaskSpec): VolumeMount[] {
  type Mount = {
    Type?: string;
    Source?: string;
    ReadOnly?: boolean;
    VolumeOptions?: { Labels?: Labels; Subpath?: string };
  };
  return (Mounts as Mount[]).flatMap((mount) => {
    const { Type, Source: name, ReadOnly, VolumeOptions } = mount;
    if (Type !== "volume" || !name) return [];
    const stack = VolumeOptions?.Labels?.[STACK_LABEL];
    // The node writes a bundle to the whole volume, however it is mounted.
    const access = bundleOf(mount) ? [] : [ReadOnly === true, VolumeOptions?.Subpath ?? ""];
    const key = JSON.stringify([name, stack, ...access]);
    return [{ name, stack, key }];
  });
}

function volumeProblem(
  scope: Scope,
  spec: ServiceSpec,
  currentSpec?: ServiceSpec,
): string | undefined {
  const { view, stacks } = scope;
  const mounts = volumeMountsOf(spec.TaskTemplate);
  if (mounts.length === 0) return undefined;
  // Collect the mounts that are allowed without further checks:
  // - Mounts that one of the user's services already has. These were checked earlier or added by an administrator.
  //   Volume names with templates are excluded, because they can expand differently in another service.
  // - For a rollback, every mount of the current spec.
  const allowedMounts = new Set([
    ...view
      .services()
      .filter((service) => isInStackScope(service.spec.Labels?.[STACK_LABEL], stacks))
      .filter((service) => findHostPrivilege(view, service.spec.TaskTemplate) === undefined)
      .flatMap((service) => volumeMountsOf(service.spec.TaskTemplate))
      .filter(({ name }) => !name.includes("{{"))
      .map(({ key }) => key),
    ...(currentSpec ? volumeMountsOf(currentSpec.TaskTemplate).map(({ key }) => key) : []),
  ]);
  for (const mount of mounts) {
    const problem = allowedMounts.has(mount.key) ? undefined : newVolumeProblem(scope, mount);
    if (problem !== undefined) return problem;
  }
  return undefined;
}

function newVolumeProblem(scope: Scope, { name, stack }: VolumeMount): string | undefined {
  const { view, stacks } = scope;
  const literalPrefix = literalPrefixOf(name);
  const isTemplate = literalPrefix !== name;
  const isForeign = foreignVolumes(scope).some(
    (other) => other === name || (isTemplate && other.startsWith(literalPrefix)),
  );
  if (isForeign) return `volume ${name} is used by a service outside your stacks`;
  const mayExpandInto = (other: string) =>
    isTemplate && !stacks.includes(other) && `${other}_`.startsWith(literalPrefix);
  if (reservedNameProblem(scope, literalPrefix) || [...stackNames(view)].some(mayExpandInto)) {
    return `the volume name ${name} is reserved for another stack; choose a different name`;
  }
  // Require the mount to carry the label of one of the user's stacks. A volume outlives its stack, and the node uses
  // this label to detect an existing volume that belongs to another stack.
  if (stack === undefined || !stacks.includes(stack)) {
    return `volume ${name} is not labelled as yours; declare it in the stack file without "external", or add volume-label=${STACK_LABEL}=${stacks[0]} to the mount`;
  }
  // Require the stack's name as a prefix. Otherwise the user could mount a manually created volume, which has no stack
  // label to protect it.
  return literalPrefix.startsWith(`${stack}_`)
    ? undefined
    : `a new volume of stack ${stack} needs a name that starts with ${stack}_, not ${name}`;
}

/** Returns the part of a volume name before its first template expression. */
function literalPrefixOf(name: string): string {
  return name.split("{{")[0] ?? "";
}

/** Returns the volumes that services outside the user's stacks mount, or would mount after a rollback. */
function foreignVolumes({ view, stacks }: Scope): string[] {
  const isForeign = (labels?: Labels) => !isInStackScope(labels?.[STACK_LABEL], stacks);
  const specs = [
    ...view.services().flatMap(retainedSpecsOf),
    ...view.stacks().flatMap(({ revisions }) => revisions.flatMap(({ model }) => model.services)),
  ];
  return [
    ...specs.filter(({ Labels }) => isForeign(Labels)).map(({ TaskTemplate }) => TaskTemplate),
    ...view.tasks().flatMap((task) => (isForeign(task.serviceLabels) ? [task.spec] : [])),
  ].flatMap(volumesOf);
}
