/**
 * What one node must have. The dispatcher computes the whole set from a view, keeps what it sent, and sends the
 * difference: first `complete`, then `incremental`, counted by `generation`. A node that misses a generation opens
 * its session again, says what it holds of the part that all nodes have, and gets what it lacks.
 */
import type { NetworkId, NodeId, ServiceId, TaskId } from "../ids.ts";
import type { Balancing, PublishPolicy } from "../objects/balancing.ts";
import type { Network } from "../objects/network.ts";
import type { NodeEncryption, NodeRole } from "../objects/node.ts";
import type { Config, Secret } from "../objects/secret.ts";
import type { Task } from "../objects/task.ts";

/** Another node as the mesh needs it. The node itself is among them. */
export type Peer = {
  nodeId: NodeId;
  hostname: string;
  /** 1..65535. */
  index: number;
  /** Underlay IPv4 for VXLAN. */
  dataPathAddr: string;
  /** /32 without prefix length. */
  meshAddress: string;
  /** Addresses by which it speaks beside `dataPathAddr`, and in IPv6, as far as it has told. */
  addresses4?: string[];
  addresses6?: string[];
  /** As in its description: empty in the open, absent where it is not known. */
  behind?: string;
  /** Absent while there is no encrypted network. */
  encryption?: NodeEncryption;
  /** The place that it shares a line with others at (SITE_LABEL). */
  site?: string;
};

/** A service as every node's mesh and DNS need it. */
export type ServiceEntry = {
  serviceId: ServiceId;
  name: string;
  mode: "vip" | "dnsrr";
  /** `address6` where the network has IPv6. */
  virtualIps: { networkId: NetworkId; address: string; address6?: string }[];
  /** Ingress-mode ports only. */
  ports: {
    protocol: "tcp" | "udp" | "sctp";
    targetPort: number;
    publishedPort: number;
    /** Absent: `preserve`. */
    publish?: PublishPolicy;
  }[];
  /** How new connections are spread, where not evenly over all ready tasks. */
  balancing?: Balancing;
  /** Network aliases of the service, by network. */
  aliases: { networkId: NetworkId; names: string[] }[];
  /** The service's stack, whose names its tasks find first. */
  stack?: string;
  /** `<name>-<slot>` resolves, for the service's name and for each alias. */
  isStateful?: true;
};

/**
 * A task's leg on the overlay networks. Sent from ASSIGNED on (routes exist before the first packet)
 * until the task's addresses are free again.
 */
export type EndpointEntry = {
  taskId: TaskId;
  /** Empty for a user's container. */
  serviceId: ServiceId;
  /** `<service>.<slot>.<task id>`: also the container's name. */
  name: string;
  nodeId: NodeId;
  /** `address6` where the network has IPv6. */
  addresses: { networkId: NetworkId; address: string; address6?: string }[];
  /** Present for users' containers: the network of a local driver that they keep on this node. */
  localNetworkId?: NetworkId;
  /**
   * Its other names: of a user's container (core/objects/attachment.ts, whose id is `taskId`), or of a
   * stateful service's task (objects/stateful.ts).
   */
  aliases?: string[];
  /** The container's short ID and hostname. They resolve while the endpoint is ready or awaits its ports. */
  hostnames?: string[];
  /** True while RUNNING (so healthy) and wanted: it gets new connections and DNS answers. */
  isReady: boolean;
  /** Not ready only because it does not listen yet: DNS lists it, load balancers do not. */
  isAwaitingPorts?: true;
  /** The task is stopping, or held back for a later start: it does not have its slot's names. */
  isOutOfSlot?: true;
};

/** Facts about the cluster and the node itself that its agent needs. */
export type NodeSettings = {
  nodeId: NodeId;
  clusterId: string;
  /** The role that the node's certificate should carry. */
  role: NodeRole;
  /** RPC addresses of the managers, `host:port`, for reconnecting. */
  managers: { nodeId: NodeId; addr: string }[];
  /** The roots to trust. */
  caCertificatePem: string;
  /** The root that should have signed the node's certificate, while roots change: base64 of its key's SPKI. */
  issuerPublicKey?: string;
  heartbeatPeriodMs: number;
  dataPathPort: number;
  hostname: string;
};

/** The keys of encrypted networks, the newest last; in clear on the way to a node only. */
export const MESH_KEYS_KEY = "mesh-keys/cluster";
export type MeshKeys = { keys: { id: string; secret: string }[] };

/** A task as its node is told of it. */
export type AssignedTask = Task & {
  /** It goes for good as soon as no node sends to it any more: its node does not start it again. */
  isLeaving?: true;
  /**
   * Sent with the request to stop a withdrawn task: the longest wait for its open connections. Older nodes ignore it,
   * and older leaders do not send it.
   */
  connectionDrainMs?: number;
};

export type AssignmentBodies = {
  settings: NodeSettings;
  task: AssignedTask;
  network: Network;
  secret: Secret;
  config: Config;
  peer: Peer;
  service: ServiceEntry;
  endpoint: EndpointEntry;
  "mesh-keys": MeshKeys;
};
export type AssignmentKind = keyof AssignmentBodies;
/** `key` is `<kind>/<id>` and unique in a node's set. */
export type AssignmentItem = {
  [K in AssignmentKind]: { key: string; kind: K; body: AssignmentBodies[K] };
}[AssignmentKind];

export type AssignmentsMessage = {
  type: "complete" | "incremental";
  /** Counts from 1 (the complete set) within a session. */
  generation: number;
  put: AssignmentItem[];
  /** Keys; always empty for `complete`. */
  removed: string[];
  /** The leader waits for the word (`assignments-applied`) that the node's tables hold this. */
  isAckWanted?: true;
  /** The message is about the node's own part only; what all nodes have comes as `SharedUpdate`s. */
  isOwn?: true;
  /** Keys of secrets and configs that the node has already: a complete set leaves them out of `put`. */
  kept?: string[];
};

/** What a node has of its last session, as it says when it opens the next one. */
export type Held = {
  /** How far it has what all nodes have (`Mark` of recent.ts). */
  mark: string;
  /** Secrets and configs, as `payloadName` has them. */
  payloads: string[];
};

/** Names the contents of a secret or config; undefined for other items, which are small. */
export function payloadName({ key, kind, body }: AssignmentItem): string | undefined {
  return kind === "secret" || kind === "config" ? `${key}@${body.version}` : undefined;
}

/**
 * A step of the part that all nodes have, the same bytes for each. It counts as a generation of the session. A
 * session begins with those that lead to the leader's mark, then has the node's own complete set.
 */
export type SharedUpdate = {
  /** The mark that the step leads from (`Mark` of recent.ts); absent: it is the whole table. */
  from?: string;
  to: string;
  put: AssignmentItem[];
  removed: string[];
  isAckWanted?: true;
};
