/** Divides a Swarm into groups, each of which moves in one step. No I/O. */
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { TASK_ID_LABEL } from "../../platform/host/engine-labels.ts";
import type { DockerContainer, DockerService } from "./docker-objects.ts";
import type { Group, SavedService } from "./records.ts";
import { runningCount, slotPlaces } from "./slots.ts";
import { attachmentsOf, type ClusterObjects, type Survey } from "./survey.ts";

const PREDEFINED_NETWORKS: ReadonlySet<string> = new Set(["host", "bridge", "none"]);
const SERVICE_ID_LABEL = "com.docker.swarm.service.id";

export function memberOf({ Name, Labels }: { Name: string; Labels?: Labels | null }): string {
  return Labels?.[STACK_LABEL] || Name;
}

export function titleOf({ Members }: Pick<Group, "Members">): string {
  return Members.join(", ");
}

/** Returns the cluster and the service of a task's container, or undefined for a standalone container. */
export function ownerOf({ Labels }: DockerContainer) {
  const serviceId = Labels?.[SERVICE_ID_LABEL];
  if (serviceId === undefined) return undefined;
  return { serviceId, cluster: Labels?.[TASK_ID_LABEL] === undefined ? "Swarm" : "shoal" } as const;
}

export function containerName({ Names }: DockerContainer): string {
  return Names[0]?.slice(1) ?? "";
}

/** Returns the volume mounts that have a name. A name may be a template. */
export function namedMounts({ TaskTemplate }: ServiceSpec): { Source: string; Target: string }[] {
  const mounts = (TaskTemplate.ContainerSpec?.Mounts ?? []) as Record<string, string>[];
  return mounts.flatMap(({ Type, Source, Target = "" }) =>
    Type === "volume" && Source ? [{ Source, Target }] : [],
  );
}

/** Returns the service's spec with the names of its networks instead of their IDs. */
export function portableSpec(service: DockerService, { networks }: ClusterObjects): ServiceSpec {
  const { Networks: _legacy, ...spec } = service.Spec;
  const Networks = attachmentsOf(service).map((attachment) => ({
    ...attachment,
    Target: networks.find(({ Id }) => Id === attachment.Target)?.Name ?? attachment.Target,
  }));
  return Networks.length === 0
    ? spec
    : { ...spec, TaskTemplate: { ...spec.TaskTemplate, Networks } };
}

export function networkNames({ TaskTemplate }: ServiceSpec): string[] {
  const names = (TaskTemplate.Networks ?? []).map(({ Target }) => Target);
  return names.filter((name) => !PREDEFINED_NETWORKS.has(name));
}

/** Lists the running containers of each service of one cluster, by service ID. */
export function containersByService({ hosts }: Survey, cluster: "Swarm" | "shoal") {
  const containers = hosts.flatMap((host) => host.containers);
  return Map.groupBy(
    containers.filter((container) => ownerOf(container)?.cluster === cluster),
    (container) => ownerOf(container)?.serviceId,
  );
}

/** Returns a service's named volumes. Its running containers show what the templates among them expand to. */
export function volumeNames(spec: ServiceSpec, containers: readonly DockerContainer[] = []) {
  const mounts = namedMounts(spec);
  const expanded = containers
    .flatMap(({ Mounts }) => Mounts ?? [])
    .filter(({ Destination }) => mounts.some(({ Target }) => Target === Destination))
    .flatMap(({ Name }) => Name ?? []);
  return [...new Set([...mounts.map(({ Source }) => Source), ...expanded])];
}

/**
 * Services reach each other only within one cluster, and a volume must never be mounted by both. Members that share a
 * network or a volume therefore form one group. The groups are sorted by name.
 */
export function findGroups(survey: Survey): Group[] {
  const { swarm } = survey;
  const tasks = Map.groupBy(swarm.tasks, ({ ServiceID }) => ServiceID);
  const containers = containersByService(survey, "Swarm");
  const activeNodes = new Set(
    swarm.nodes.filter(({ Spec }) => Spec.Availability === "active").map(({ ID }) => ID),
  );
  const sets = createDisjointSets();
  const services = swarm.services.map((service) => {
    const Spec = portableSpec(service, swarm);
    const own = tasks.get(service.ID) ?? [];
    // A global service gets no new task on a paused node.
    const expected = own.filter(({ NodeID = "" }) => !Spec.Mode.Global || activeNodes.has(NodeID));
    const saved: SavedService = {
      ID: service.ID,
      Spec,
      Ports: service.Endpoint?.Ports ?? [],
      Nodes: slotPlaces(Spec, own).nodes,
      Running: runningCount(Spec, expected),
    };
    const member = memberOf(Spec);
    const volumes = volumeNames(Spec, containers.get(service.ID));
    for (const name of networkNames(Spec)) sets.join(`member ${member}`, `network ${name}`);
    // A template with the service's name is a different volume for each service.
    for (const name of volumes.filter((one) => !/\.(?:Service|Task)\.(?:Name|ID)/.test(one)))
      sets.join(`member ${member}`, `volume ${name}`);
    return { saved, member, volumes };
  });
  const used = new Set(services.flatMap(({ saved }) => networkNames(saved.Spec)));
  const networks = swarm.networks
    .filter(({ Name }) => !PREDEFINED_NETWORKS.has(Name))
    .map((network) => {
      const isMember = !used.has(network.Name) || network.Labels?.[STACK_LABEL];
      const members = isMember ? [memberOf(network)] : [];
      for (const member of members) sets.join(`member ${member}`, `network ${network.Name}`);
      return { network, members };
    });

  const groups = new Map<string, Group>();
  const groupOf = (key: string) =>
    groups.getOrInsert(sets.find(key), { Members: [], Services: [], Networks: [], Volumes: [] });
  for (const { saved, member, volumes } of services) {
    const group = groupOf(`member ${member}`);
    group.Members.push(member);
    group.Services.push(saved);
    group.Volumes.push(...volumes);
  }
  for (const { network, members } of networks) {
    const group = groupOf(`network ${network.Name}`);
    group.Members.push(...members);
    group.Networks.push(network);
  }
  return [...groups.values()]
    .map(({ Members, Services, Networks, Volumes }) => ({
      Members: [...new Set(Members)].sort(),
      Services: Services.toSorted((a, b) => a.Spec.Name.localeCompare(b.Spec.Name)),
      Networks: Networks.toSorted((a, b) => a.Name.localeCompare(b.Name)),
      Volumes: [...new Set(Volumes)].sort(),
    }))
    .sort((a, b) => titleOf(a).localeCompare(titleOf(b)));
}

function createDisjointSets() {
  const parents = new Map<string, string>();
  const find = (key: string): string => {
    let root = key;
    for (let next = parents.get(root); next !== undefined; next = parents.get(root)) root = next;
    if (root !== key) parents.set(key, root);
    return root;
  };
  const join = (a: string, b: string) => {
    const [rootA, rootB] = [find(a), find(b)];
    if (rootA !== rootB) parents.set(rootA, rootB);
  };
  return { find, join };
}

/** Names the networks and volumes that several members use, to explain why they move together. */
export function sharedResources({ Services, Networks }: Group): string[] {
  const users = new Map<string, Set<string>>();
  const note = (resource: string, member: string) =>
    users.getOrInsert(resource, new Set()).add(member);
  for (const { Spec } of Services) {
    for (const name of networkNames(Spec)) note(`network ${name}`, memberOf(Spec));
    for (const name of volumeNames(Spec)) note(`volume ${name}`, memberOf(Spec));
  }
  for (const network of Networks) {
    if (network.Labels?.[STACK_LABEL]) note(`network ${network.Name}`, memberOf(network));
  }
  return [...users].filter(([, members]) => members.size > 1).map(([resource]) => resource);
}

/** Returns the names of the secrets or configs that a service mounts. */
export function dataNames({ TaskTemplate }: ServiceSpec, kind: "Secret" | "Config"): string[] {
  const references = TaskTemplate.ContainerSpec?.[`${kind}s`] ?? [];
  return references.map((reference) => String(reference[`${kind}Name`]));
}

/** Returns the spec with the IDs that its secrets and configs have in `objects`. Without them, the IDs are removed. */
export function withDataIds(spec: ServiceSpec, objects?: ClusterObjects): ServiceSpec {
  const container = { ...spec.TaskTemplate.ContainerSpec };
  for (const kind of ["Secret", "Config"] as const) {
    const list = objects?.[kind === "Secret" ? "secrets" : "configs"];
    const references = container[`${kind}s`]?.map((reference) => ({
      ...reference,
      [`${kind}ID`]: list?.find(({ Spec }) => Spec.Name === reference[`${kind}Name`])?.ID ?? "",
    }));
    if (references) container[`${kind}s`] = references;
  }
  return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec: container } };
}
