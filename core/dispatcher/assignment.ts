/**
 * The assignment messages, which tell a node everything it needs to know. The dispatcher sends a `complete` set and
 * then `incremental` differences, numbered by `generation`. A node that misses a generation reopens its session,
 * reports its position in the shared table, and receives the items it lacks.
 */
import type { NetworkId, NodeId, ServiceId, TaskId } from "../ids.ts";
import type { Balancing, PublishPolicy } from "../objects/balancing.ts";
import type { Network } from "../objects/network.ts";
import type { NodeEncryption, NodeRole } from "../objects/node.ts";
import type { Config, Secret } from "../objects/secret.ts";
import type { Task } from "../objects/task.ts";

/** A node as the mesh sees it. Each node also receives its own entry. */
export type Peer = {
  nodeId: NodeId;
  hostname: string;
  /** The node's index, from 1 to 65535. */
  index: number;
  /** The underlay IPv4 address for VXLAN traffic. */
  dataPathAddr: string;
  /** The node's address in the mesh, without a prefix length. */
  meshAddress: string;
  /** The node's reported IPv4 addresses other than `dataPathAddr`, and its IPv6 addresses. */
  addresses4?: string[];
  addresses6?: string[];
  /** The NAT that the node is behind. It is empty if there is none, and absent if unknown. */
  behind?: string;
  /** Absent while there is no encrypted network. */
  encryption?: NodeEncryption;
  /** The node's site (SITE_LABEL): a location whose nodes share a WAN link. */
  site?: string;
};

/** The information about a service that every node's load balancer and DNS server need. */
export type ServiceEntry = {
  serviceId: ServiceId;
  name: string;
  mode: "vip" | "dnsrr";
  /** `address6` is set if the network has IPv6. */
  virtualIps: { networkId: NetworkId; address: string; address6?: string }[];
  /** Ingress-mode ports only. */
  ports: {
    protocol: "tcp" | "udp" | "sctp";
    targetPort: number;
    publishedPort: number;
    /** The publish policy. The default is `preserve`. */
    publish?: PublishPolicy;
  }[];
  /** Set if new connections are not simply spread evenly over all ready tasks. */
  balancing?: Balancing;
  /** Network aliases of the service, by network. */
  aliases: { networkId: NetworkId; names: string[] }[];
  /** The service's stack. Its tasks resolve names within the stack first. */
  stack?: string;
  /** `<name>-<slot>` resolves, for the service's name and for each alias. */
  isStateful?: true;
};

/**
 * A task's addresses on overlay networks. The entry is sent from ASSIGNED onwards, so that routes exist before the
 * first packet, and is removed when the addresses are released.
 */
export type EndpointEntry = {
  taskId: TaskId;
  /** Empty for a standalone container. */
  serviceId: ServiceId;
  /** `<service>.<slot>.<task id>`: also the container's name. */
  name: string;
  nodeId: NodeId;
  /** `address6` is set if the network has IPv6. */
  addresses: { networkId: NetworkId; address: string; address6?: string }[];
  /** For standalone containers on a local-scope network: that network, which must be kept on the node. */
  localNetworkId?: NetworkId;
  /** Additional DNS names: a standalone container's aliases, or a stateful task's slot name. */
  aliases?: string[];
  /** The container's short ID and hostname. They resolve while the endpoint is ready or awaits its ports. */
  hostnames?: string[];
  /** True while the task is running (and so healthy) and not being stopped. It then gets traffic and DNS records. */
  isReady: boolean;
  /** Not ready only because it does not listen yet: DNS lists it, load balancers do not. */
  isAwaitingPorts?: true;
  /** The task is stopping, or is waiting to start, so its slot's DNS names do not resolve to it. */
  isOutOfSlot?: true;
};

/** The cluster and node settings that a node's agent needs. */
export type NodeSettings = {
  nodeId: NodeId;
  clusterId: string;
  /** The role that the node's certificate should carry. */
  role: NodeRole;
  /** RPC addresses of the managers, `host:port`, for reconnecting. */
  managers: { nodeId: NodeId; addr: string }[];
  /** The root CA certificates to trust. */
  caCertificatePem: string;
  /**
   * During a root rotation: the public key (base64 SPKI) of the root that should have signed the node's certificate.
   */
  issuerPublicKey?: string;
  heartbeatPeriodMs: number;
  dataPathPort: number;
  hostname: string;
};

/** The assignment key of the overlay encryption keys. They are listed oldest first, and decrypted only for sending. */
export const MESH_KEYS_KEY = "mesh-keys/cluster";
export type MeshKeys = { keys: { id: string; secret: string }[] };

/** A task as it is sent to its node. */
export type AssignedTask = Task & {
  /** The task will be removed once its traffic has drained, so its node must not restart it. */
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
  /** The message's sequence number within the session, starting at 1. */
  generation: number;
  put: AssignmentItem[];
  /** The keys of the removed items. It is always empty for `complete`. */
  removed: string[];
  /** The node must send `assignments-applied` once it has applied this message. */
  isAckWanted?: true;
  /** The message contains only the node's own items. Shared items are sent separately, as `SharedUpdate`s. */
  isOwn?: true;
  /** The keys of secrets and configs that the node already has, and that a complete set therefore omits from `put`. */
  kept?: string[];
};

/** The assignments that a node has cached from its previous session. It reports them when it opens the next one. */
export type CachedAssignments = {
  /** The node's position in the shared table (`Mark` in recent.ts). */
  mark: string;
  /** The cached secrets and configs, named by `payloadName`. */
  payloads: string[];
};

/** Returns a versioned name for a secret or config. Other items are too small to be worth caching, and have none. */
export function payloadName({ key, kind, body }: AssignmentItem): string | undefined {
  return kind === "secret" || kind === "config" ? `${key}@${body.version}` : undefined;
}

/**
 * An update of the shared table, encoded once for all nodes. Each update counts as a generation of the session. A
 * session starts with the updates that bring the node to the leader's mark, followed by the node's own complete set.
 */
export type SharedUpdate = {
  /** The mark (see recent.ts) to which the update applies. If it is absent, the update contains the whole table. */
  from?: string;
  to: string;
  put: AssignmentItem[];
  removed: string[];
  isAckWanted?: true;
};
