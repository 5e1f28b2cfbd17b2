import { STATUS_TEXTS } from "../frozen.ts";
import type { UnixMs } from "../ids.ts";
import type { EngineOutage } from "./engine-outage.ts";
import type { Labels, ObjectMeta } from "./object-meta.ts";

export type NodeRole = "worker" | "manager";
export type NodeAvailability = "active" | "pause" | "drain";
/**
 * | state | the node | its tasks |
 * |---|---|---|
 * | `ready` | has a session, or has been silent for a moment only | serve |
 * | `unknown` | has just joined, has said that its agent restarts, or its engine is down | serve, and wait |
 * | `disconnected` | is silent, and not given up yet (core/dispatcher/absence.ts) | get no requests, and wait |
 * | `down` | is given up until it returns | are made elsewhere; those that it still has are not stopped for that |
 */
export type NodeState = "unknown" | "down" | "ready" | "disconnected";

/**
 * The label of nodes that are at one place, behind one line: what one of them gets from a registry the others have from
 * it (agent/images/DESIGN.md). Its value is the place's name.
 */
export const SITE_LABEL = "shoal.site";

/** NodeSpec in the Docker API's shape. `Role` is the wish; `NodeObject.role` what is so. */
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
  /** Addresses by which it speaks, by family; the Docker API does not have them. Absent for none. */
  addresses4?: string[];
  addresses6?: string[];
  /**
   * By the leader: the address by which it is seen, where that is not the one that it dials from: it is behind address
   * translation then. Empty where it is the same; absent where that is not known. Not in the Docker API.
   */
  behind?: string;
  /** By the leader: what comes to that address is let through to it, as its user says by --advertise-addr. */
  isLetThrough?: boolean;
  /** Kinds of objects that its version knows beside those of the first one (KNOWN_KINDS); not in the Docker API. */
  knows?: string[];
  /** Why its containers are not reached from other nodes, and what to set; in the Docker API it is the node's message. */
  firewall?: string;
  /** Present while its engine is down; the other fields are then the last known values. Not in the Docker API. */
  engineOutage?: EngineOutage;
  /** What of the lists above was left out for its size (node-description.ts); not in the Docker API. */
  cut?: string;
};
/**
 * Kinds of objects that came after the first version. One that some manager does not know must not be proposed: that
 * one would refuse it, the others not.
 */
export const KNOWN_KINDS = ["stack"] as const;
/** How many addresses a node tells of each family. */
export const ADDRESSES_MAX = 16;

/** `key`: of its public key, SHA-256 in base64. `atMs`: when its life begins. */
export type ShownCertificate = { key: string; atMs: UnixMs };

/** What a node says of encrypted networks. Source: net/mesh/DESIGN.md. */
export type NodeEncryption = {
  /** Why it cannot encrypt, with what to do; absent when it can. */
  lack?: string;
  /** Random numbers that its sending keys are made of, the newest last; others receive by all of them. */
  generations: string[];
  /** Keys of the cluster by which it can receive. */
  keyIds: string[];
};

/** The last index that the marks of packets have bits for (net/mesh/plan/names.ts); 0 there means "no node". */
export const MARKED_INDEX_MAX = 4_095;
/** The last index of all; more nodes than that have no address in the default mesh pool either. */
export const NODE_INDEX_MAX = 65_535;

/**
 * False for a node beyond the marks: its peers have no mark by which answers go back to it, so it shows its own address
 * to tasks elsewhere in place of a client's.
 */
export function isMarked({ index }: Pick<NodeObject, "index">): boolean {
  return index <= MARKED_INDEX_MAX;
}

export type NodeObject = ObjectMeta & {
  spec: NodeSpec;
  /** Absent until the node's first session. */
  description?: NodeDescription;
  status: {
    state: NodeState;
    message: string /** Address seen on its session, no port. */;
    addr: string;
  };
  /** The role that the CA certifies; follows `spec.Role` (promotion, demotion). */
  role: NodeRole;
  /** Where peers reach this manager's RPC, `host:port`. Present while it is a raft member. */
  managerAddr?: string;
  /** Managers: the data key that is to seal next, once it is on this one's disk (cluster.dataKeys.nextId). */
  dataKeyId?: string;
  /** From 1 on, for life: marks and return routes of the mesh are made of it (`isMarked`). Unique, not reused soon. */
  index: number;
  /** The node's /32 in the mesh pool, no prefix length. */
  meshAddress: string;
  /** Underlay IPv4 address that carries VXLAN. */
  dataPathAddr: string;
  /** The last one that it has shown in a session (core/ca/last-certificate.ts); absent: not known yet. */
  certificate?: ShownCertificate;
  /** What its program understands (core/store/levels.ts), by its last session; absent: the first level. */
  level?: number;
  /** Absent until it has said so (and of nodes of an older shoal, which cannot encrypt). */
  encryption?: NodeEncryption;
};

/** Whether what runs on the node is to be asked: it is heard, or was until a moment ago. */
export function mayServe(node: NodeObject | undefined): boolean {
  return node?.status.state === "ready" || node?.status.state === "unknown";
}

/** Source: SwarmKit, the status of a node after `docker swarm leave`. */
export const NODE_LEFT_MESSAGE = STATUS_TEXTS.nodeLeft;

/** Whether the node has left: it has no certificate and no containers any more, only its entry in the list is left. */
export function hasLeft({ status }: Pick<NodeObject, "status">): boolean {
  return status.state === "down" && status.message === NODE_LEFT_MESSAGE;
}
