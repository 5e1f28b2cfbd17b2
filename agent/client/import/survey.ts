/** Reads Swarm, shoal and every host's engine. It changes nothing. */
import { ClusterError } from "../../../core/errors.ts";
import { READER_LABEL } from "../../specs/policy/import-labels.ts";
import type { ApiClient } from "../api-client.ts";
import {
  type Caller,
  engineCaller,
  failoverCaller,
  filterQuery,
  mapLimited,
  shoalCaller,
} from "./calls.ts";
import type {
  ClusterSettings,
  DockerContainer,
  DockerData,
  DockerNetwork,
  DockerNode,
  DockerService,
  DockerTask,
  EngineInfo,
} from "./docker-objects.ts";
import { type ImportRecord, isRecord, parseRecord } from "./records.ts";

/** A shoal node, with the state of its engine. */
export type Host = {
  id: string;
  name: string;
  node: DockerNode;
  /** The Swarm node that the engine itself reports to be. */
  swarmNode?: DockerNode;
  /** Why the engine could not be read. The other fields are then empty. */
  problem?: string;
  membership?: EngineInfo["Swarm"];
  /** The running containers. */
  containers: DockerContainer[];
  networks: DockerNetwork[];
  volumes: string[];
};

export type ClusterObjects = {
  settings: ClusterSettings;
  nodes: DockerNode[];
  services: DockerService[];
  tasks: DockerTask[];
  networks: DockerNetwork[];
  secrets: DockerData[];
  configs: DockerData[];
};

export type Survey = {
  hosts: Host[];
  swarm: ClusterObjects;
  shoal: ClusterObjects;
  records: ImportRecord[];
};

/** A survey with the means to change both clusters. */
export type Session = Survey & {
  api: ApiClient;
  callSwarm: Caller;
  callShoal: Caller;
  /** A shoal node whose engine is a Swarm manager. */
  managerId: string;
};

/** @throws {ClusterError} if no Swarm manager is a reachable shoal node. */
export async function openSession(api: ApiClient, knownHosts?: Host[]): Promise<Session> {
  const hosts = knownHosts ?? (await readHosts(api));
  const managers = swarmManagers(hosts);
  const callSwarm = failoverCaller(managers.map((host) => engineCaller(api, host)));
  const callShoal = shoalCaller(api);
  const [swarm, shoal] = await Promise.all([
    readSwarm(callSwarm, managers[0].membership?.Cluster?.Spec ?? {}),
    callShoal<{ Spec: ClusterSettings }>("/swarm").then(({ Spec }) => readObjects(callShoal, Spec)),
  ]);
  const swarmNodes = new Map(swarm.nodes.map((node) => [node.ID, node]));
  return {
    api,
    callSwarm,
    callShoal,
    managerId: managers[0].id,
    hosts: hosts.map((host) => {
      const swarmNode = swarmNodes.get(host.membership?.NodeID ?? "");
      return swarmNode ? { ...host, swarmNode } : host;
    }),
    swarm,
    shoal: { ...shoal, configs: shoal.configs.filter((config) => !isRecord(config)) },
    records: shoal.configs.filter(isRecord).map(parseRecord),
  };
}

export async function readHosts(api: ApiClient): Promise<Host[]> {
  const nodes = await shoalCaller(api)<DockerNode[]>("/nodes");
  const hosts = await mapLimited(nodes, async (node): Promise<Host> => {
    const host = { id: node.ID, name: nodeName(node), node };
    const call = engineCaller(api, host);
    try {
      const { Swarm: membership } = await call<EngineInfo>("/info");
      const { Volumes } = await call<{ Volumes: { Name: string }[] | null }>("/volumes");
      return {
        ...host,
        membership,
        containers: await call("/containers/json"),
        networks: await call("/networks"),
        volumes: (Volumes ?? []).map(({ Name }) => Name),
      };
    } catch (error) {
      const isOfHost =
        error instanceof ClusterError && ["unavailable", "docker"].includes(error.code);
      if (!isOfHost) throw error;
      return { ...host, problem: error.message, containers: [], networks: [], volumes: [] };
    }
  });
  return hosts.toSorted((a, b) => a.name.localeCompare(b.name));
}

export function nodeName({ ID, Description }: DockerNode): string {
  return Description?.Hostname || ID;
}

function swarmManagers(hosts: readonly Host[]): [Host, ...Host[]] {
  const [first, ...others] = hosts.filter(({ membership }) => membership?.Cluster?.ID);
  if (!first) {
    const states = hosts.map(({ name, problem, membership }) => {
      const state = membership?.LocalNodeState;
      const role = membership?.ControlAvailable ? "manager without a quorum" : "worker";
      if (state === "inactive") return `${name} is not in a Swarm`;
      return (
        problem ?? `${name} is ${state === "active" ? `a Swarm ${role}` : `${state} in Swarm`}`
      );
    });
    throw new ClusterError(
      "failed-precondition",
      `Cannot read Docker Swarm, because no shoal node is a working Swarm manager (${states.slice(0, 5).join("; ")}). Join the Swarm's hosts to this cluster: see shoal help migration`,
    );
  }
  const stranger = others.find(
    ({ membership }) => membership?.Cluster?.ID !== first.membership?.Cluster?.ID,
  );
  if (!stranger) return [first, ...others];
  throw new ClusterError(
    "failed-precondition",
    `${first.name} and ${stranger.name} manage different Swarms: import one Swarm at a time, and join the other hosts afterwards`,
  );
}

async function readObjects(call: Caller, settings: ClusterSettings): Promise<ClusterObjects> {
  const [nodes, services, tasks, networks, secrets, configs] = await Promise.all([
    call<DockerNode[]>("/nodes"),
    call<DockerService[]>("/services"),
    call<DockerTask[]>("/tasks"),
    call<DockerNetwork[]>("/networks"),
    call<DockerData[]>("/secrets"),
    call<DockerData[]>("/configs"),
  ]);
  const own = networks.filter(({ Scope, Ingress }) => Scope === "swarm" && !Ingress);
  const objects = { settings, nodes, services, tasks, networks: own, secrets, configs };
  // Both clusters hide their instances of the networks `host` and `bridge` from the list.
  const unlisted = new Set(services.flatMap(attachmentsOf).map(({ Target }) => Target));
  for (const { Id } of own) unlisted.delete(Id);
  for (const id of unlisted) own.push(await call(`/networks/${id}?scope=swarm`));
  return objects;
}

async function readSwarm(call: Caller, settings: ClusterSettings): Promise<ClusterObjects> {
  const objects = await readObjects(call, settings);
  // Swarm lists plugin services only on request.
  const plugins = await call<DockerService[]>(`/services?${filterQuery({ runtime: ["plugin"] })}`);
  const byId = new Map([...objects.services, ...plugins].map((service) => [service.ID, service]));
  const services = [...byId.values()].filter(({ Spec }) => !Spec.Labels?.[READER_LABEL]);
  return { ...objects, services };
}

export function attachmentsOf({ Spec }: Pick<DockerService, "Spec">) {
  return (Spec.TaskTemplate.Networks?.length ? Spec.TaskTemplate.Networks : Spec.Networks) ?? [];
}
