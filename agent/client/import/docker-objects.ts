/** The Docker API's objects, as far as an import reads them. Swarm and shoal return the same shapes. */
import type { NodeDescription, NodeSpec } from "../../../core/objects/node.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { SecretSpec } from "../../../core/objects/secret.ts";
import type { PortConfig, ServiceSpec } from "../../../core/objects/service.ts";
import type { TaskState } from "../../../core/objects/task.ts";

type Meta = { ID: string; Version: { Index: number } };

export type DockerNode = Meta & {
  Spec: NodeSpec;
  Description: NodeDescription;
  Status: { State: string; Addr?: string };
};

export type DockerService = Meta & {
  /** Old clients list the networks outside the task template. */
  Spec: ServiceSpec & { Networks?: ServiceSpec["TaskTemplate"]["Networks"] };
  PreviousSpec?: ServiceSpec;
  Endpoint?: { Ports?: PortConfig[] };
  UpdateStatus?: { State?: string };
};

export type DockerTask = {
  ID: string;
  ServiceID: string;
  NodeID?: string;
  Slot?: number;
  DesiredState: TaskState;
  Status: {
    Timestamp: string;
    State: TaskState;
    Err?: string;
    ContainerStatus?: { ContainerID?: string };
  };
};

/** A secret or config. */
export type DockerData = Meta & { Spec: SecretSpec & { Driver?: { Name?: string } } };

export type DockerNetwork = {
  Id: string;
  Name: string;
  Scope: string;
  Driver: string;
  Ingress?: boolean;
  Internal?: boolean;
  Attachable?: boolean;
  EnableIPv4?: boolean;
  EnableIPv6?: boolean;
  ConfigFrom?: { Network?: string };
  IPAM?: { Driver?: string; Options?: Labels | null; Config?: { Subnet?: string }[] | null };
  Options?: Labels | null;
  Labels?: Labels | null;
};

export type DockerContainer = {
  Names: string[];
  Labels?: Labels | null;
  Mounts?: { Type: string; Name?: string; Destination: string }[] | null;
  NetworkSettings?: { Networks?: Record<string, unknown> | null };
};

export type ClusterSettings = {
  TaskDefaults?: { LogDriver?: { Name?: string } };
  EncryptionConfig?: { AutoLockManagers?: boolean };
};

export type EngineInfo = {
  Swarm: {
    NodeID: string;
    LocalNodeState: string;
    ControlAvailable: boolean;
    Cluster?: { ID: string; Spec: ClusterSettings };
  };
};
