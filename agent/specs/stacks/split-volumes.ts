/** Warns if services that share a volume, a host directory or the host network may not run on the same node. */
import { isOnHostNetwork } from "../../../core/placement/backends.ts";
import { matchesConstraints } from "../../../core/placement/constraint.ts";
import { databaseSourcesOf, innerPathsOf } from "../../../core/objects/data-paths.ts";
import { hostDirectoryMounts, writableMountsOf } from "../../../core/objects/local-data.ts";
import { isJob, replicasOf, type Service } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import {
  connectingMounts,
  findConnected,
  followsWriter,
  isOnEachNode,
  isSingle,
  ownNodeMounts,
} from "../../../core/placement/connected-volumes.ts";
import {
  imageNameOf,
  isActive,
  servicesOfStack,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { holderName } from "../../../core/placement/data-notice.ts";
import { type DataPlaces, findDataPlaces } from "../../../core/placement/data-places.ts";
import { type NodeInfo, observeNodes } from "../../../core/placement/node-info.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import { commonNodes } from "../../../core/scheduler/connected.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { listText } from "../../../core/text.ts";
import { nextTaskOf, programOf } from "../../../core/volumes/task-volumes.ts";

const NAMES_SHOWN_MAX = 5;
const HELP = "(see shoal help volumes)";

/** `view` has the stack's services as the deployment leaves them. */
export function splitVolumeWarnings(view: ClusterView, stack: string, isProject = false): string[] {
  const connectedTo = findConnected(view);
  const seen = new Set<string>();
  const places = findDataPlaces(view);
  let infos: NodeInfo[] | undefined;
  const allNodes = () => (infos ??= [...observeNodes(view, 0, () => false).values()]);
  const ofVolumes = servicesOfStack(view, stack).flatMap((first) => {
    if (seen.has(first.id)) return [];
    if (isOnEachNode(first.spec))
      return commonNodes(view, [first], allNodes()).length > 1
        ? globalWarnings(view, stack, first)
        : [];
    // Other stacks may be none of this user's business.
    const others = connectedTo(first).filter(({ spec }) => spec.Labels?.[STACK_LABEL] === stack);
    const group = [first, ...others].filter(({ spec }) => replicasOf(spec) !== 0);
    for (const { id } of group) seen.add(id);
    if (group.length <= 1) return [];
    return groupWarnings(view, group, { infos: allNodes(), places, isProject });
  });
  return [
    ...ofVolumes,
    ...secondServerWarnings(view, stack),
    ...directoryWarnings(view, stack, allNodes),
    ...localhostWarnings(view, stack, allNodes),
    ...externalWarnings(view, stack, allNodes),
  ];
}

/** A database's lock file does not stop a server in another container, and a copied block looks like sharing. */
function secondServerWarnings(view: ClusterView, stack: string): string[] {
  const servers = servicesOfStack(view, stack).flatMap(({ spec }) => {
    const { TaskTemplate: task } = spec;
    const [source] = isActive(spec) ? databaseSourcesOf(task) : [];
    const places = writableMountsOf(task).flatMap((it) => (it.source === source ? it.target : []));
    const isServer = /postgres|mysql|mariadb|mongo|\/data\/db/.test(
      [imageNameOf(spec), ...places].join(),
    );
    if (source === undefined || source.includes("{{") || !isServer) return [];
    const parts = writtenBy(spec).filter((it) => `${it}/`.startsWith(`${source}/`));
    const paths = innerPathsOf({ spec: task }, source);
    const key = [programOf(task), parts, paths].join();
    return { key, source, name: spec.Name, constraints: task.Placement?.Constraints ?? [] };
  });
  return [...Map.groupBy(servers, ({ key }) => key).values()].flatMap(([first, second]) =>
    first &&
    second &&
    view.nodes().some((it) => matchesConstraints([...first.constraints, ...second.constraints], it))
      ? `services ${first.name} and ${second.name} run the same program on the data directory in ${first.source}, which corrupts a database: give each a volume of its own`
      : [],
  );
}

/** A single replica goes to the data. It names no node or service, which may be another stack's. */
function externalWarnings(view: ClusterView, stack: string, allNodes: () => NodeInfo[]): string[] {
  return servicesOfStack(view, stack).flatMap((service) => {
    const { spec } = service;
    if (isSingle(spec) || replicasOf(spec) === 0) return [];
    return ownNodeMounts(spec).flatMap(({ name }) => {
      const holderIds = view
        .volumesByName(name)
        .flatMap((it) => (it.stack === stack || it.hasDevice ? [] : it.nodeId));
      const isMissing =
        holderIds.length > 0 &&
        commonNodes(view, [service], allNodes()).some(({ node }) => !holderIds.includes(node.id));
      return isMissing
        ? `service ${spec.Name} has several replicas, and those on a node without volume ${name} get an empty one: constrain it to the nodes that have the data ${HELP}`
        : [];
    });
  });
}

function localhostWarnings(view: ClusterView, stack: string, allNodes: () => NodeInfo[]): string[] {
  const services = servicesOfStack(view, stack)
    .filter(({ spec }) => !isOnEachNode(spec))
    .filter(({ spec }) => replicasOf(spec) !== 0 && isOnHostNetwork(view, spec.TaskTemplate));
  if (services.length <= 1) return [];
  const nodes = new Set(services.flatMap((it) => commonNodes(view, [it], allNodes())));
  const names = listText(services.map(({ spec }) => spec.Name).sort(), NAMES_SHOWN_MAX);
  return nodes.size > 1
    ? [
        `services ${names} use the host network, but can start on different nodes, where they do not reach each other as localhost: constrain them to one node`,
      ]
    : [];
}

/** The scheduler does not keep such services together, because the directory may be shared storage. */
function directoryWarnings(view: ClusterView, stack: string, allNodes: () => NodeInfo[]): string[] {
  const mounts = servicesOfStack(view, stack)
    .filter(({ spec }) => !isOnEachNode(spec))
    .flatMap((service) =>
      hostDirectoryMounts(service.spec.TaskTemplate).map((it) => ({ ...it, service })),
    );
  return [...Map.groupBy(mounts, ({ name }) => name)].flatMap(([path, group]) => {
    const services = [...new Set(group.map(({ service }) => service))];
    if (!group.some(({ isWritable }) => isWritable))
      return services.flatMap((it) =>
        createsDirectory(it.spec, path) && commonNodes(view, [it], allNodes()).length > 1
          ? `service ${it.spec.Name} can start on any of several nodes, and gets an empty directory on those that lack ${path}: add a placement constraint, or put the files in the project`
          : [],
      );
    if (services.length <= 1) return [];
    const nodes = new Set(services.flatMap((it) => commonNodes(view, [it], allNodes())));
    const names = listText(services.map(({ spec }) => spec.Name).sort(), NAMES_SHOWN_MAX);
    return nodes.size > 1
      ? `services ${names} share the host directory ${path}, but can start on different nodes, where they do not see each other's files: constrain them to one node, or use a named volume ${HELP}`
      : [];
  });
}

/** Without that option, the task fails on such a node. Every host has the system's own directories. */
function createsDirectory({ TaskTemplate }: Service["spec"], path: string): boolean {
  type Bind = { Source?: string; BindOptions?: { CreateMountpoint?: boolean } };
  const mounts: Bind[] = TaskTemplate.ContainerSpec.Mounts ?? [];
  return (
    !/^\/($|(etc\/ssl|lib|usr|var\/lib\/docker|var\/log)(\/|$))/.test(path) &&
    mounts.some((it) => it.Source === path && it.BindOptions?.CreateMountpoint)
  );
}

function globalWarnings(view: ClusterView, stack: string, { spec }: Service): string[] {
  return ownNodeMounts(spec).flatMap(({ name, isWritable }) => {
    const other = servicesOfStack(view, stack).find((it) =>
      connectingMounts(it.spec).some((to) => to.name === name && (to.isWritable || isWritable)),
    );
    return other
      ? `service ${spec.Name} runs on several nodes, and shares volume ${name} with ${other.spec.Name} only on that service's node: constrain both to one node ${HELP}`
      : [];
  });
}

function groupWarnings(
  view: ClusterView,
  group: readonly Service[],
  {
    infos,
    places,
    isProject,
  }: { infos: readonly NodeInfo[]; places: DataPlaces; isProject: boolean },
): string[] {
  const names = listText(group.map(({ spec }) => spec.Name).sort(), NAMES_SHOWN_MAX);
  const each = group.flatMap((service) =>
    isSingle(service.spec)
      ? scatteredData(view, places, service, group)
      : commonNodes(view, [service], infos).length > 1 &&
          !(isProject && isWithWriter(view, places, service, group))
        ? spreadReplicas(service, group)
        : [],
  );
  const hasNode = (services: readonly Service[]) => commonNodes(view, services, infos).length > 0;
  // A service that suits no node stays pending, and says so itself.
  if (hasNode(group) || !group.every((it) => hasNode([it]))) return each;
  return [
    `services ${names} share volumes, but no node meets the placement constraints of all of them, so some will get a separate, empty copy ${HELP}`,
    ...each,
  ];
}

const otherWriter = (group: readonly Service[], id: string, name: string) =>
  group.find(
    (it) =>
      it.id !== id && connectingMounts(it.spec).some((to) => to.name === name && to.isWritable),
  );

/** A replica that has run on another node returns to its copy there. */
function isWithWriter(
  view: ClusterView,
  places: DataPlaces,
  service: Service,
  group: readonly Service[],
): boolean {
  if (!followsWriter(service, group)) return false;
  const live = view.tasksByService(service.id).filter(shouldRun);
  const nodeIds = [
    ...live.flatMap(({ nodeId }) => nodeId ?? []),
    ...group.flatMap((it) =>
      Array.from({ length: replicasOf(it.spec) ?? 1 }, (_, index) =>
        places.own(nextTaskOf(it, index + 1)).map(({ nodeId }) => nodeId),
      ).flat(),
    ),
  ];
  return new Set(nodeIds).size <= 1;
}

function spreadReplicas({ id, spec }: Service, group: readonly Service[]): string[] {
  return connectingMounts(spec).flatMap(({ name }) => {
    const writer = otherWriter(group, id, name);
    return writer
      ? `service ${spec.Name}: replicas on another node than ${writer.spec.Name} do not see its data in volume ${name}: constrain both to one node ${HELP}`
      : [];
  });
}

function scatteredData(
  view: ClusterView,
  places: DataPlaces,
  service: Service,
  group: readonly Service[],
): string[] {
  const found = places.of(nextTaskOf(service, 1)).filter(({ kind }) => kind !== "left");
  const byVolume = connectingMounts(service.spec).flatMap(({ name }) => {
    const copies = found.filter((it) => it.name === name);
    const hasWriter = otherWriter(group, service.id, name) !== undefined;
    const shared = copies.filter(({ kind }) => hasWriter && kind === "shared");
    return shared.length > 0 ? [shared] : copies.length > 0 ? [copies] : [];
  });
  // A job follows the others' data.
  const own = isJob(service.spec) ? undefined : found.find(({ kind }) => kind === "own");
  const hasAll = ({ nodeId }: { nodeId: string }) =>
    byVolume.every((copies) => copies.some((it) => it.nodeId === nodeId));
  if (byVolume.length === 0 || (own ? hasAll(own) : byVolume.flat().some(hasAll))) return [];
  const where = byVolume.flatMap(([it]) => (it ? `${it.name} on ${holderName(view, it)}` : []));
  // A move never overwrites a copy, and only the user knows which one matters.
  const fix =
    own && byVolume.every(([it]) => it?.name === own.name)
      ? `its own copy is on ${holderName(view, own)}. Follow "shoal alerts" if that names this volume, or else take the services on the copy that you do not need to the other with shoal slots move`
      : "bring them together with shoal volume move";
  return [
    `service ${service.spec.Name} cannot see all the data that it shares with other services, which use ${listText(where, NAMES_SHOWN_MAX)}: ${fix} ${HELP}`,
  ];
}
