/**
 * The messages in which the leader sends a node its assignments: tasks, secrets, settings and network state.
 *
 * The leader first sends a `complete` set and then `incremental` changes, numbered by `generation`. If a node misses a
 * message, it reopens its session and reports its version of the network state. The leader then sends the items that
 * the node lacks.
 */
import type { NetworkId, NodeId, ServiceId, TaskId } from "../ids.ts";
import type { Balancing, PublishPolicy } from "../objects/balancing.ts";
import type { ImageCleanup } from "../objects/image-cleanup.ts";
import type { NodeIngressSettings, Route } from "../objects/ingress.ts";
import type { Network } from "../objects/network.ts";
import type { NodeEncryption, NodeRole } from "../objects/node.ts";
import type { Revocation } from "../objects/revocation.ts";
import type { Config, Secret } from "../objects/secret.ts";
import type { StandbyPlan } from "../objects/standby.ts";
import type { ContainerSpec, Task } from "../objects/task.ts";
import type { GuardedDirectories } from "../objects/directory-mark.ts";

/**
 * The details of a node that other nodes need in order to send it overlay traffic. Each node also receives its own
 * entry.
 */
export type Peer = {
  nodeId: NodeId;
  hostname: string;
  /** The node's index, from 1 to 65535. */
  index: number;
  /** The underlay IPv4 address for VXLAN traffic. */
  dataPathAddr: string;
  /** The node's own IP address in the overlay mesh, without a prefix length. */
  meshAddress: string;
  /** The node's reported IPv4 addresses other than `dataPathAddr`, and its IPv6 addresses. */
  addresses4?: string[];
  addresses6?: string[];
  /**
   * The public address of the NAT that the node is behind. It is empty if there is no NAT, and absent if that is
   * unknown.
   */
  behind?: string;
  /** True if the node's NAT tunnel uses the Noise handshake. Absent if the node or the leader is older. */
  hasNoiseTunnel?: true;
  /** The node's advertised address, if it differs from `dataPathAddr`. */
  publicAddr?: string;
  /** True if none of the node's interfaces has `publicAddr`. */
  isMapped?: true;
  /** The node's key state for encrypted overlay networks. Absent while the cluster has no encrypted network. */
  encryption?: NodeEncryption;
  /** The value of the node's `shoal.site` label, which names a location whose nodes share a WAN link. */
  site?: string;
  /** True if the node is down. The other nodes' subsets of a large service then cover its share of the tasks. */
  isDown?: true;
  /** True if the node sends slow heartbeats to save traffic, so that its peers rarely probe it. */
  isMetered?: true;
};

/** The information about a service that every node's load balancer and DNS server need. */
export type ServiceEntry = {
  serviceId: ServiceId;
  name: string;
  mode: "vip" | "dnsrr";
  /** The service's virtual IP on each network. `address6` is set if the network has IPv6. */
  virtualIps: { networkId: NetworkId; address: string; address6?: string }[];
  /** The service's published ports in ingress mode. Host-mode ports are not included. */
  ports: {
    protocol: "tcp" | "udp" | "sctp";
    targetPort: number;
    publishedPort: number;
    /**
     * Which nodes accept connections on this port, and whether tasks see the client's address. The default is
     * `preserve`.
     */
    publish?: PublishPolicy;
  }[];
  /** The service's load-balancing options. Absent if new connections are spread evenly over all ready tasks. */
  balancing?: Balancing;
  /** Network aliases of the service, by network. */
  aliases: { networkId: NetworkId; names: string[] }[];
  /** The name of the service's stack. DNS lookups from the service's tasks try names within this stack first. */
  stack?: string;
  /** True for a stateful service. DNS then also resolves `<name>-<slot>`, for the service's name and for each alias. */
  isStateful?: true;
  /** The HTTP routes that the service holds. Absent if it has none. */
  routes?: Route[];
  /** True for an entry that is no service, and only holds the places of routes with rules in proxies of 0.3.0. */
  isClosed?: true;
  /** See `ServiceRouting.skipped`. */
  skipped?: Record<string, string[]>;
  /**
   * Present exactly for a large service (../objects/subset.ts): the smallest number of its tasks that a node balances
   * over. The service's endpoints are then unnamed.
   */
  subset?: number;
  /**
   * The hostnames that the service's tasks may have, with `*` for the parts that differ between tasks. If the service
   * is large, DNS looks up matching names at the managers.
   */
  hostnames?: string[];
};

/**
 * A task's addresses on overlay networks. Nodes receive this entry as soon as the task is assigned, so that routes
 * exist before the task sends its first packet. The entry is removed when the addresses are released.
 */
export type EndpointEntry = {
  taskId: TaskId;
  /** The ID of the task's service, or an empty string for a standalone container. */
  serviceId: ServiceId;
  /** The name of the task and its container: `<service>.<slot>.<task id>`. */
  name: string;
  nodeId: NodeId;
  /** The task's address on each overlay network. `address6` is set if the network has IPv6. */
  addresses: { networkId: NetworkId; address: string; address6?: string }[];
  /**
   * The ID of a node-local network, such as macvlan, that the node must not remove. Set only if this entry represents
   * the standalone containers on that network.
   */
  localNetworkId?: NetworkId;
  /** Additional DNS names: a standalone container's aliases, or a stateful task's slot name. */
  aliases?: string[];
  /** The container's short ID and hostname. DNS resolves them while `isReady` or `isAwaitingPorts` is true. */
  hostnames?: string[];
  /** True while the task is running (and so healthy) and not being stopped. It then gets traffic and DNS records. */
  isReady: boolean;
  /**
   * True if the task is not ready only because it is not listening on its ports yet. DNS already lists such a task, but
   * load balancers send it no traffic.
   */
  isAwaitingPorts?: true;
  /**
   * True if the task is stopping or is waiting to start. The DNS names of its slot (`<service>-<slot>`) then do not
   * resolve to this task.
   */
  isOutOfSlot?: true;
  /**
   * True for a task of a large service. `taskId` is then `unnamedId` of its first address, `name` is empty, and there
   * are no aliases or hostnames. The RPC `find-endpoints` returns the full entry. When an address is reused, the same
   * key can pass to another task, node or service without being removed in between.
   */
  isUnnamed?: true;
};

/** Returns the `taskId` of the unnamed endpoint that has this first address. Its key is `endpoint/<that ID>`. */
export function unnamedId(first: { networkId: NetworkId; address: string }): string {
  return `${first.address}@${first.networkId}`;
}

/** A search for tasks of large services, by a lower-case DNS name without a network suffix, or by an IP address. */
export type EndpointQuery = { name: string } | { address: string };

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
  /** True if the cluster's size has lengthened the period. The session then needs no keepalives between heartbeats. */
  isHeartbeatScaled?: true;
  dataPathPort: number;
  hostname: string;
  /** Present if the node's labels enable the removal of unused images. */
  imageCleanup?: ImageCleanup;
  /** The volumes that the node keeps from being pruned. */
  guardedVolumes?: string[];
  /** True while the records may lack some of those, as for a host that has just joined again. */
  keepsHolders?: true;
  /** The revoked API certificates. Absent if none was ever revoked. */
  revocations?: Revocation[];
  /** Present while HTTP ingress is enabled. */
  ingress?: NodeIngressSettings;
};

/**
 * The key of the assignment item that carries the encryption keys for overlay networks. The keys are listed oldest
 * first. They are stored encrypted, and the leader decrypts them only when it sends the item.
 */
export const MESH_KEYS_KEY = "mesh-keys/cluster";
export type MeshKeys = { keys: { id: string; secret: string }[] };

/** The image of a service that mounts one of a task's volumes at `target`. */
export type VolumeFiller = Pick<ContainerSpec, "Image" | "PullOptions" | "EngineOptions"> & {
  volume: string;
  target: string;
  serviceName: string;
  /** True for a directory of the project, which Compose would not fill. */
  isDirectory?: true;
};

/** A task as it is sent to its node. */
export type AssignedTask = Task & {
  /** True if the task will be removed once its traffic has drained. Its node must then not restart it. */
  isLeaving?: true;
  /**
   * How long the node may wait for the task's open connections to close before stopping it. It is sent together with
   * the stop request, after the task was removed from the load balancers. Older nodes ignore it, and older leaders do
   * not send it.
   */
  connectionDrainMs?: number;
  /** Present for a cron job's standby task. */
  standby?: StandbyPlan;
  /** True if the node must not repeat this cron job's task offline: it has standby tasks, or its volume is unusable. */
  hasStandby?: true;
  /** The images from which the node fills a volume that is new, in order. */
  volumeFillers?: VolumeFiller[];
  /** The host directories that the node checks before it starts the task. */
  guardedDirectories?: GuardedDirectories;
  /** The volumes that the node must not create. */
  externalVolumes?: string[];
  /** The aliases that lead the task to its own address, which works before it is healthy. */
  ownNames?: string[];
  /** True if the node limits the task's log, unless the task or the engine has a policy. */
  limitsLog?: true;
  /**
   * Present while the task is ending, if its service has since become stateful or got volumes at these paths. The node
   * gives the task's anonymous volumes there a name, because the task that takes them over may be long in coming.
   */
  keptPaths?: string[];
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
/** One item of a node's assignments. `key` has the form `<kind>/<id>` and is unique among the node's items. */
export type AssignmentItem = {
  [K in AssignmentKind]: { key: string; kind: K; body: AssignmentBodies[K] };
}[AssignmentKind];

export type AssignmentsMessage = {
  type: "complete" | "incremental";
  /** The message's sequence number within the session, starting at 1. */
  generation: number;
  put: AssignmentItem[];
  /** The keys of the removed items. The list is always empty in a `complete` message. */
  removed: string[];
  /** True if the node must reply with `assignments-applied` once it has applied this message. */
  isAckWanted?: true;
  /**
   * True if the message contains only items specific to this node. The items common to all nodes (peers, networks,
   * services, endpoints) are then sent separately, as `SharedUpdate` messages.
   */
  isOwn?: true;
  /** The keys of the secrets and configs that the node already has cached. A full update omits them from `put`. */
  kept?: string[];
};

/** The assignments that a node has cached from its previous session. It reports them when it opens the next one. */
export type CachedAssignments = {
  /**
   * The version of the cluster-wide items (peers, networks, services, endpoints) that the node last received. It is a
   * Raft log position; see `Mark` in recent.ts.
   */
  mark: string;
  /** The secrets and configs that the node has cached, each as `<key>@<version>` (see `payloadName`). */
  payloads: string[];
};

/**
 * Returns `<key>@<version>` for a secret or config, which identifies it in a node's cache. Returns undefined for other
 * kinds of item, which are too small to be worth caching.
 */
export function payloadName({ key, kind, body }: AssignmentItem): string | undefined {
  return kind === "secret" || kind === "config" ? `${key}@${body.version}` : undefined;
}

/**
 * An update of the cluster-wide items (peers, networks, services, endpoints). It is encoded once and sent to every
 * node. Each update increments the session's message counter (`generation`). A new session first receives these
 * updates, and then all items specific to its node.
 */
export type SharedUpdate = {
  /**
   * The version of the cluster's network state that this update builds on, as a Raft log position (recent.ts). If it is
   * absent, the update contains the whole state.
   */
  from?: string;
  to: string;
  put: AssignmentItem[];
  removed: string[];
  /** The changes to the endpoints of large services. Only nodes of COMPACT_UPDATES_LEVEL or higher receive them. */
  unnamed?: UnnamedColumns;
  isAckWanted?: true;
};

/** Unnamed endpoints in columns (unnamed-endpoints.ts). Each column lists the values of all groups in order. */
export type UnnamedColumns<Column = Uint32Array> = {
  groups: UnnamedGroup[];
  /** The gaps between first addresses. */
  first: Column;
  /** For each further address, how much its gap differs from that of the first. */
  others: Column;
  /** The peers' indexes. */
  nodes: Column;
  states: Column;
};

export type UnnamedGroup = {
  /** Absent if the group's endpoints are removed. */
  serviceId?: ServiceId;
  /** Present if the endpoints are on a node that is not a peer. */
  nodeId?: NodeId;
  /** `offset6` is the difference between an endpoint's IPv6 and IPv4 address, in decimal. */
  networks: { networkId: NetworkId; offset6?: string }[];
  count: number;
};
