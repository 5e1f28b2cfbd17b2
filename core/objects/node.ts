import { STATUS_TEXTS } from "../frozen.ts";
import type { NodeId, UnixMs } from "../ids.ts";
import type { EngineOutage } from "./engine-outage.ts";
import type { Labels, ObjectMeta } from "./object-meta.ts";
import type { ShutdownPhase } from "./host-shutdown.ts";

export type NodeRole = "worker" | "manager";
export type NodeAvailability = "active" | "pause" | "drain";
/**
 * A node's state, and its effect on the node's tasks:
 *
 * - `ready`: the node is connected, or lost its connection only a moment ago. Its tasks get traffic.
 * - `unknown`: the node has just joined, its agent is restarting, or its Docker Engine is down. Its tasks get traffic
 *   and are not replaced.
 * - `disconnected`: the node is unreachable, but not marked down yet (dispatcher/absence.ts). Its tasks get no traffic
 *   and are not replaced.
 * - `down`: the node is considered lost until it returns. Its tasks are replaced on other nodes, but not stopped.
 *
 * A node whose host is shutting down is first `unknown` and then `disconnected` (host-shutdown.ts).
 */
export type NodeState = "unknown" | "down" | "ready" | "disconnected";

/**
 * The node label that names the node's site, which is a location whose nodes share a WAN link. Nodes in the same site
 * fetch images from each other instead of each pulling them over that link
 * (agent/features/images/site-cache/DESIGN.md).
 */
export const SITE_LABEL = "shoal.site";

/** NodeSpec in the Docker API's shape. `Role` is the desired role; `NodeObject.role` is the actual one. */
export type NodeSpec = {
  Name?: string;
  Labels: Labels;
  Role: NodeRole;
  Availability: NodeAvailability;
};

/** NodeDescription in the Docker API's shape, reported by the node itself. */
export type NodeDescription = {
  Hostname: string;
  Platform: { Architecture: string; OS: string };
  Resources: { NanoCPUs: number; MemoryBytes: number; GenericResources?: unknown[] };
  Engine: {
    EngineVersion: string;
    Labels?: Labels;
    Plugins?: { Type: string; Name: string }[];
  };
  TLSInfo?: { TrustRoot: string; CertIssuerSubject: string; CertIssuerPublicKey: string };
  /** The node's IPv4 and IPv6 addresses, if it has any. Not in the Docker API. */
  addresses4?: string[];
  addresses6?: string[];
  /**
   * Set by the leader: the public address of the NAT that the node is behind. It is empty if there is no NAT, and
   * absent if that is unknown. Not in the Docker API.
   */
  behind?: string;
  /**
   * True if the node is behind a NAT that forwards incoming traffic to it. The user declares this by passing the NAT's
   * address to --advertise-addr. The leader sets this field.
   */
  isLetThrough?: boolean;
  /**
   * Set by the leader if the node's feature level is at least NOISE_TUNNEL_LEVEL. It is stored although the level is
   * too: an older leader omits it, so the node object changes, and its peer entry is resent, when the leader's version
   * changes.
   */
  hasNoiseTunnel?: boolean;
  /** Set by the leader: the node's advertised address, if it differs from its data path address. */
  publicAddr?: string;
  /**
   * True if the node reports that none of its interfaces has `publicAddr`. `addresses4` cannot show this, because it
   * omits some interfaces and has a maximum length.
   */
  isMapped?: boolean;
  /**
   * The kinds of store object that the node's version supports (KNOWN_KINDS). Only kinds added after version 0.1.0 are
   * listed. Not in the Docker API.
   */
  knows?: string[];
  /**
   * A message that describes a firewall problem on the host and how to fix it. Set if the firewall blocks traffic from
   * other nodes. It is shown as the node's status message.
   */
  firewall?: string;
  /**
   * Why the node cannot configure its overlay networks and published ports. Without `isStalled`, only a part is affected,
   * such as IPv6, or the containers on `deletedBridges`. Not in the Docker API.
   */
  meshProblem?: { text: string; isStalled: boolean; deletedBridges?: string[] };
  /** The peers that the node needs, and that do not respond through their tunnels. Not in the Docker API. */
  brokenTunnels?: BrokenTunnel[];
  /** Why the node cannot enforce leases, with the remedy. Not in the Docker API. */
  fenceProblem?: string;
  /**
   * Present while the node's Docker Engine is down. The other fields then hold the last known values. Not in the Docker
   * API.
   */
  engineOutage?: EngineOutage;
  /** Present from the start of a host shutdown until the host is back. Not in the Docker API. */
  shutdown?: ShutdownPhase;
  /**
   * A message that says which labels, plugins or resources were left out, usually because the description was too
   * large (node-description.ts). Not in the Docker API.
   */
  cut?: string;
};
/** `port` is the UDP port that carries the tunnel. It is absent for that of encrypted networks, which uses ESP. */
export type BrokenTunnel = { nodeId: NodeId; port?: number };
export const BROKEN_TUNNELS_MAX = 32;
export const DELETED_BRIDGES_MAX = 256;
/**
 * The kinds of store object that were added after version 0.1.0. Do not create such an object until all managers
 * support its kind. Otherwise the managers' states would diverge.
 */
export const KNOWN_KINDS = ["stack"] as const;
/** The maximum number of IPv4 addresses, and of IPv6 addresses, that a node reports. */
export const ADDRESSES_MAX = 16;

/** Identifies a certificate by the SHA-256 of its public key (`key`, base64) and the start of its validity (`atMs`). */
export type PresentedCertificate = { key: string; atMs: UnixMs };

/** A node's reported state for encrypted networks. See net/mesh/DESIGN.md. */
export type NodeEncryption = {
  /** The reason why the node cannot encrypt, with a remedy. It is absent if the node can. */
  lack?: string;
  /** The random values from which the node derives its sending keys, oldest first. Peers accept all of them. */
  generations: string[];
  /** The IDs of the cluster keys with which the node can decrypt. */
  keyIds: string[];
};

/** The highest node index that can be encoded in a netfilter packet mark. In a mark, the index 0 means "no node". */
export const MARKED_INDEX_MAX = 4_095;
/** The highest node index. The default pool for the nodes' mesh addresses, a /16, would not allow more nodes either. */
export const NODE_INDEX_MAX = 65_535;

/**
 * Reports whether the node's index is small enough to be encoded in a netfilter packet mark. Peers use the mark to
 * route replies back through the node that accepted a connection. A node with a higher index must use SNAT instead, so
 * tasks on other nodes see its address instead of the client's.
 */
export function isMarked({ index }: Pick<NodeObject, "index">): boolean {
  return index <= MARKED_INDEX_MAX;
}

export type NodeObject = ObjectMeta & {
  spec: NodeSpec;
  /** The details that the node reports about itself. Absent until the node first connects to the leader. */
  description?: NodeDescription;
  status: {
    state: NodeState;
    message: string;
    /** The remote address of the node's session, without the port. */
    addr: string;
  };
  /**
   * The node's actual role, as stated in its certificate. It changes to `spec.Role` once a promotion or demotion takes
   * effect.
   */
  role: NodeRole;
  /** The `host:port` at which other nodes reach this manager's RPC server. Present while the node is a Raft member. */
  managerAddr?: string;
  /**
   * The ID of the new key for encrypting secrets (`cluster.dataKeys.nextId`). A manager sets it during a key rotation,
   * once it has stored that key on disk. Absent on workers.
   */
  dataKeyId?: string;
  /**
   * The node's permanent, unique index, starting at 1. The overlay network derives the node's netfilter packet marks
   * and return routes from it.
   */
  index: number;
  /** The node's own IP address in the overlay mesh, allocated from `cluster.meshPool`, without a prefix length. */
  meshAddress: string;
  /** The host's IPv4 address that sends and receives VXLAN traffic. */
  dataPathAddr: string;
  /** The latest certificate that the node presented in a session (core/ca/last-certificate.ts), if one is recorded. */
  certificate?: PresentedCertificate;
  /**
   * The highest feature level (protocol version) that the node's binary supported when it last connected
   * (core/store/levels.ts). The default is FIRST_LEVEL.
   */
  level?: number;
  /**
   * The node's key state for encrypted networks. Absent until the node has reported it, and for older versions that
   * cannot encrypt.
   */
  encryption?: NodeEncryption;
  /** Whether the node's last report listed all of its volumes. Absent until its first report. */
  volumeReport?: "complete" | "truncated";
  /** True if the node has reported a pool, in which it can keep standby copies (core/standby/DESIGN.md). */
  hasPool?: true;
  /** Since when the records of its volumes may be older than their markers. Its next full report clears this. */
  unreportedSinceMs?: UnixMs;
  /** When the only manager has started. The node's next full report, which may show an outdated state, clears this. */
  uncheckedSinceMs?: UnixMs;
  /** True while it is stopping tasks that an outdated state lacks. They may write to shared storage. */
  hasUnknownWriters?: true;
  /** The ID of the node's Docker Engine, from its first volume report. It identifies the host if it joins again. */
  engineId?: string;
};

/** Reports whether the node's tasks may receive traffic. */
export function mayServe(node: NodeObject | undefined): boolean {
  return node?.status.state === "ready" || node?.status.state === "unknown";
}

/** Reports whether the node accepts new tasks. */
export const isSchedulable = (node: NodeObject | undefined) =>
  node?.status.state === "ready" && node.spec.Availability === "active";

/** A node whose state is unknown, or that is only disconnected, does not count. */
export const isDownOrRemoved = (node: NodeObject | undefined) =>
  node === undefined || node.status.state === "down";

/** The status message of a node after `docker swarm leave`. Source: SwarmKit. */
export const NODE_LEFT_MESSAGE = STATUS_TEXTS.nodeLeft;

/** Reports whether the node has left the cluster. It then has no certificate or containers, but is still listed. */
export function hasLeft({ status }: Pick<NodeObject, "status">): boolean {
  return status.state === "down" && status.message === NODE_LEFT_MESSAGE;
}
