/** Builds surveys of three hosts. Host `h1` has the IDs `swarm1` and `shoal1`, and manages both clusters. */
import type {
  DockerData,
  DockerNetwork,
  DockerNode,
  DockerService,
  DockerTask,
} from "../../../../agent/client/import/docker-objects.ts";
import type { Group, ImportRecord, Phase } from "../../../../agent/client/import/records.ts";
import type { ClusterObjects, Host, Survey } from "../../../../agent/client/import/survey.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import type { TaskState } from "../../../../core/objects/task.ts";

const Version = { Index: 1 };

function node(cluster: string, number: number): DockerNode {
  return {
    ID: `${cluster}${number}`,
    Version,
    Spec: { Labels: {}, Role: number === 1 ? "manager" : "worker", Availability: "active" },
    Description: {
      Hostname: `h${number}`,
      Platform: { Architecture: "x86_64", OS: "linux" },
      Resources: { NanoCPUs: 0, MemoryBytes: 0 },
      Engine: { EngineVersion: "28.0.0" },
    },
    Status: { State: "ready", Addr: `192.168.1.${number}` },
  };
}

export type Fixture = Survey & { hosts: [Required<Host>, Required<Host>, Required<Host>] };

export function surveyOf(swarm: Partial<ClusterObjects>, shoal: Partial<ClusterObjects> = {}) {
  const hosts = [1, 2, 3].map((number) => ({
    id: `shoal${number}`,
    name: `h${number}`,
    node: node("shoal", number),
    swarmNode: node("swarm", number),
    containers: [],
    networks: [],
    volumes: [],
  }));
  const empty = { settings: {}, services: [], tasks: [], networks: [], secrets: [], configs: [] };
  return {
    hosts,
    swarm: { ...empty, nodes: hosts.map(({ swarmNode }) => swarmNode), ...swarm },
    shoal: { ...empty, nodes: hosts.map((host) => host.node), ...shoal },
    records: [],
  } as unknown as Fixture;
}

type ServiceOptions = {
  networks?: string[];
  volumes?: string[];
  secrets?: string[];
  constraints?: string[];
  replicas?: number;
  spec?: Partial<ServiceSpec>;
};

/** The part of the name before an underscore is the stack. The ID equals the name. */
export function service(Name: string, options: ServiceOptions = {}): DockerService {
  const { networks = [], volumes = [], secrets = [], constraints = [], replicas = 1 } = options;
  const Spec: ServiceSpec = {
    Name,
    Labels: Name.includes("_") ? { [STACK_LABEL]: Name.replace(/_.*/, "") } : {},
    Mode: { Replicated: { Replicas: replicas } },
    TaskTemplate: {
      ContainerSpec: {
        Image: "app:1",
        Mounts: volumes.map((Source, index) => ({ Type: "volume", Source, Target: `/v${index}` })),
        Secrets: secrets.map((SecretName) => ({ SecretName, SecretID: SecretName })),
      },
      Networks: networks.map((name) => ({ Target: `id-${name}` })),
      Placement: { Constraints: constraints },
    },
    ...options.spec,
  };
  return { ID: Name, Version, Spec };
}

let taskCount = 0;

/** Later calls give later timestamps. */
export function task(
  ServiceID: string,
  Slot: number,
  NodeID: string,
  State: TaskState = "running",
): DockerTask {
  taskCount += 1;
  const hasContainer = State !== "rejected" && State !== "pending";
  return {
    ID: `task${taskCount}`,
    ServiceID,
    Slot,
    NodeID,
    DesiredState: ["running", "pending", "ready"].includes(State) ? "running" : "shutdown",
    Status: {
      State,
      Timestamp: new Date(taskCount * 1_000).toISOString(),
      ContainerStatus: { ContainerID: hasContainer ? "c" : "" },
    },
  };
}

export function network(Name: string, set: Partial<DockerNetwork> = {}): DockerNetwork {
  return { Id: `id-${Name}`, Name, Scope: "swarm", Driver: "overlay", ...set };
}

export function data(Name: string, set: Partial<DockerData["Spec"]> = {}): DockerData {
  return { ID: Name, Version, Spec: { Name, ...set } };
}

export function recordOf(group: Group, phase: Phase): ImportRecord {
  return { config: data("record"), phase, group, places: {} };
}
