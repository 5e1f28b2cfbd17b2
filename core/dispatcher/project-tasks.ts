/** Tells a node what it needs to run a task of `shoal deploy` as Docker Compose would. */
import { IMAGE_VOLUME_LABEL, localVolumeMounts, type Mount } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import { replicasOf, type Service } from "../objects/service.ts";
import { isInProject, PROJECT_PATH_LABEL, STACK_LABEL, type StackModel } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { nodeFit } from "../placement/node-fit.ts";
import { nodeLevel, PROJECT_FILES_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import type { AssignedTask, VolumeFiller } from "./assignment.ts";

const FILLERS_MAX = 16;

type User = { service: Service; target: string; isDirectory: boolean };
const indexes = new WeakMap<readonly Service[], Map<string, User[]>>();

/** Returns the mounts that copy from an image, by volume, in the order in which their services start. */
function indexUsers(services: readonly Service[]): Map<string, User[]> {
  const byName = new Map(services.map((it) => [it.spec.Name, it]));
  const index = new Map<string, User[]>();
  const seen = new Set<Service>();
  const visit = (service: Service | undefined) => {
    if (!service || seen.has(service)) return;
    seen.add(service);
    const { spec } = service;
    for (const { serviceName } of dependenciesOf(spec.Labels)) visit(byName.get(serviceName));
    const whole = localVolumeMounts(spec.TaskTemplate).filter(
      ({ name, subpath }) => !subpath && !name.includes("{{"),
    );
    const mounts: Mount[] = spec.TaskTemplate.ContainerSpec.Mounts ?? [];
    for (const { Type, Source = "", Target: target = "", VolumeOptions } of mounts)
      if (
        Type !== "tmpfs" &&
        !VolumeOptions?.NoCopy &&
        replicasOf(spec) !== 0 &&
        whole.some((it) => it.name === Source)
      )
        index.getOrInsert(Source, []).push({
          service,
          target,
          isDirectory: PROJECT_PATH_LABEL in (VolumeOptions?.Labels ?? {}),
        });
  };
  for (const name of [...byName.keys()].sort()) visit(byName.get(name));
  return index;
}

/** Returns any other task unchanged. The facts are not stored, so registry credentials stay only in their service. */
export function withProjectFacts(view: ClusterView, task: AssignedTask): AssignedTask {
  const stack = task.serviceLabels[STACK_LABEL];
  if (stack === undefined || isTaskDead(task.status.state)) return task;
  const [node, service] = [view.node(task.nodeId ?? ""), view.service(task.serviceId)];
  if (!node || !service || nodeLevel(node) < PROJECT_FILES_LEVEL) return task;
  const { model } = view.stackByName(stack)?.revisions.at(-1) ?? {};
  if (!model?.keepsReplicas) return task;
  const volumeFillers = fillersOf(view, task, node);
  const externalVolumes = unknownExternals(view, task, model);
  const { ContainerSpec } = task.spec;
  // The image's check is meant for its server, and would kill a migration halfway.
  const hasNoCheck = task.jobIteration !== undefined && !ContainerSpec.Healthcheck;
  const unchecked = { ...ContainerSpec, Healthcheck: { Test: ["NONE"] } };
  return {
    ...task,
    limitsLog: true,
    ...(hasNoCheck && { spec: { ...task.spec, ContainerSpec: unchecked } }),
    ...(volumeFillers.length > 0 && { volumeFillers }),
    ...(externalVolumes.length > 0 && { externalVolumes }),
    ...(replicasOf(service.spec) === 1 && { ownNames: unsharedAliases(task, model) }),
  };
}

/** Adds the name of Compose's first container, which users copy from `docker ps` into their settings. */
export function withContainerName(
  view: ClusterView,
  { Name, Labels }: Service["spec"],
  aliases: string[],
): string[] {
  const stack = Labels?.[STACK_LABEL];
  const key = aliases.find((it) => Name === `${stack}_${it}`);
  return key !== undefined && isInProject(view, Labels)
    ? [...aliases, `${stack}-${key}-1`]
    : aliases;
}

const aliasUsers = new WeakMap<StackModel, Map<string, Set<string>>>();

/** Services that have the same alias find each other through it. */
function unsharedAliases({ networks = [], serviceName }: Task, model: StackModel): string[] {
  const users = aliasUsers.getOrInsertComputed(model, ({ services }) => {
    const found = new Map<string, Set<string>>();
    for (const { Name, TaskTemplate } of services)
      for (const alias of TaskTemplate.Networks?.flatMap((it) => it.Aliases ?? []) ?? [])
        found.getOrInsert(alias, new Set()).add(Name);
    return found;
  });
  return [...new Set(networks.flatMap(({ aliases }) => aliases))].filter(
    (alias) => users.get(alias)?.size === 1 && users.get(alias)?.has(serviceName),
  );
}

/** Nodes report only local volumes, so the task's node has the last word. A failover keeps Swarm's behaviour. */
function unknownExternals(view: ClusterView, task: Task, model: StackModel) {
  const { serviceName } = task.runsAs ?? task;
  const mounts: Mount[] = task.spec.ContainerSpec.Mounts ?? [];
  // Another command may have added the mount.
  const isDeclared = (name: string) =>
    model.services
      .find((it) => it.Name === serviceName)
      ?.TaskTemplate.ContainerSpec.Mounts?.some((it: Mount) => it.Source === name);
  return mounts.flatMap(({ Type, Source = "", VolumeOptions }) => {
    const { Labels = {} } = VolumeOptions ?? {};
    const isOwn = STACK_LABEL in Labels || IMAGE_VOLUME_LABEL in Labels || Source.includes("{{");
    const isExternal = Type === "volume" && Source !== "" && !isOwn;
    return isExternal && view.volumesByName(Source).length === 0 && isDeclared(Source)
      ? Source
      : [];
  });
}

/** Compose creates all containers before it starts one, so a new volume is filled from the images of all its users. */
function fillersOf(view: ClusterView, task: Task, node: NodeObject): VolumeFiller[] {
  const { spec, serviceId, serviceLabels, nodeId } = task;
  const stack = serviceLabels[STACK_LABEL];
  const names = localVolumeMounts(spec).map(({ name }) => name);
  if (names.length === 0) return [];
  const index = indexes.getOrInsertComputed(view.services(), indexUsers);
  return [...new Set(names)].flatMap((volume): VolumeFiller[] => {
    // A failover must not depend on the images of other services.
    if (view.volumesByName(volume).some((it) => it.nodeId !== nodeId)) return [];
    const users = (index.get(volume) ?? []).filter(
      ({ service }) =>
        service.spec.Labels?.[STACK_LABEL] === stack && nodeFit(service, node) !== "barred",
    );
    if (users.every(({ service }) => service.id === serviceId)) return [];
    return users.slice(0, FILLERS_MAX).map(({ service, target, isDirectory }) => {
      const { Image, PullOptions, EngineOptions } = service.spec.TaskTemplate.ContainerSpec;
      const { PullPolicy } = EngineOptions ?? {};
      return {
        volume,
        target,
        serviceName: service.spec.Name,
        Image,
        ...(isDirectory && { isDirectory }),
        ...(PullOptions && { PullOptions }),
        ...(PullPolicy && { EngineOptions: { PullPolicy } }),
      };
    });
  });
}
