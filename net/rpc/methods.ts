/**
 * The inter-node RPC: methods, the role each needs, and their shapes. One port (2377/tcp), mutual
 * TLS; msgpack frames. `any` means that no client certificate is needed (join). A removed node's
 * certificate is refused by the handler that checks membership.
 */
import type { Farewell } from "../../core/dispatcher/absence.ts";
import type { AssignmentsMessage, Held } from "../../core/dispatcher/assignment.ts";
import type { NodeId, RaftIndex, TaskId, UnixMs } from "../../core/ids.ts";
import type { AttachmentNames } from "../../core/objects/attachment.ts";
import type { Network } from "../../core/objects/network.ts";
import type {
  NodeAvailability,
  NodeDescription,
  NodeEncryption,
  NodeRole,
  ShownCertificate,
} from "../../core/objects/node.ts";
import type { TaskStatus } from "../../core/objects/task.ts";
import type { NamedManagers, RaftStatus } from "../../core/threads/protocol.ts";

export type ManagerAddress = { nodeId: NodeId; addr: string };

/** A task whose log is wanted. `tail` and `since` are its own, so that a lost stream can go on. */
export type LogTask = {
  id: string;
  /** What the engine of its node knows its container by. */
  container: string;
  isTty: boolean;
  /** Lines before now; absent: all. */
  tail?: number;
  /** Unix seconds with a fraction, as the engine takes them. */
  since?: string;
};
/** One node's part of a log stream (agent/logs/DESIGN.md). */
export type LogOpen = {
  nodeId: NodeId;
  tasks: LogTask[];
  stdout: boolean;
  stderr: boolean;
  follow: boolean;
  /** Whether lines have the attributes of the log driver. */
  details: boolean;
  /** Bytes that may be sent before the first grant. */
  windowBytes: number;
};
/** `taskCount`: how many of the tasks named so far were served. `reason`: why some was not. */
export type LogEnd = { taskCount: number; reason?: string };

/** A node as the manager knows it by its certificate through which it speaks. */
export type RelayedPeer = {
  nodeId: NodeId;
  clusterId: string;
  role: NodeRole;
  certificate?: ShownCertificate;
  address: string;
};

/** A line that a manager waits for, at its own address, under this token. */
export type LineOpen = { nodeId: NodeId; managerId: NodeId; addr: string; token: string };

/**
 * Where a layer is from, and with whose credentials (as in X-Registry-Auth): the asked host gets it by its own engine's
 * settings for that registry.
 */
export type LayerSource = { registry: string; repository: string; auth?: string };
/** `isWaiting`: nothing has come yet, for the host has other layers to get first. */
export type LayerPart = { bytes: Uint8Array; isWaiting?: boolean };

/** One thing that `shoal net doctor` looked at (agent/doctor/DESIGN.md). */
export type NetFinding = {
  /** Which check: mesh, tunnel, managers, … */
  check: string;
  severity: "ok" | "warning" | "error";
  /** What was looked at. */
  about: string;
  seen: string;
  /** What to do; absent where nothing is wrong. */
  fix?: string;
  /** How many targets of the check it stands for. */
  count: number;
};
/** What one node found, with what the leader compares between nodes. */
export type NetNodeReport = {
  findings: NetFinding[];
  /** The node's clock when it was asked and when it answered. */
  receivedAtMs: number;
  answeredAtMs: number;
  /** The MTU of the device that carries the data path address. */
  underlayMtu?: number;
  underlayPrefixLength?: number;
};
/** Open connections to a published port that came to one node, and are answered by one task. */
export type PortConnections = {
  port: number;
  protocol: "tcp" | "udp" | "sctp";
  taskId: TaskId;
  count: number;
};
/** `problem`: why the node does not say. */
export type NodeConnections = { nodeId: NodeId; ports: PortConnections[]; problem?: string };

/**
 * What a host, or a task's container, uses. `cpus`: 0.5 is half of one processor. What the kernel does not tell is
 * absent, and so is the limit of a container that may have all of its host's memory.
 */
export type Use = {
  cpus: number;
  memoryBytes: number;
  memoryLimitBytes?: number;
  /** Read and written. */
  diskBytesPerS?: number;
  /** Received and sent. */
  networkBytesPerS?: number;
};
export type TaskUse = { taskId: TaskId } & Use;
/** `space`: of the disk that the engine's data are on. */
export type HostUse = Use & { space?: { sizeBytes: number; freeBytes: number } };
/** The average of the two minutes before `atMs`. */
export type UsePoint = { atMs: UnixMs } & Omit<Use, "memoryLimitBytes">;
/**
 * What one node tells of itself (agent/usage). `past`: where it was asked for, the last hours of the host or a task.
 */
export type UseHere = { host?: HostUse; tasks: TaskUse[]; past?: UsePoint[] };
/** `problem`: why the node does not say. */
export type NodeUse = { nodeId: NodeId; problem?: string } & UseHere;

/** What a manager says of itself. */
export type ManagerStatus = {
  version: string;
  /** The file system of its data directory. */
  disk?: { state: "ok" | "low" | "critical"; freeBytes: number };
  certificateEndMs?: UnixMs;
  /** Of the last backup that was made of it. */
  backedUpAtMs?: UnixMs;
  /** While it serves the API to other machines. */
  apiCertificateEndMs?: UnixMs;
  /** As in `docker info`. */
  error?: string;
};

export type NetReport = {
  /** `node`: the asked node alone, for the reason in `note`. */
  scope: "cluster" | "node";
  note?: string;
  /** Findings about the cluster as a whole. */
  cluster: NetFinding[];
  nodes: { nodeId: NodeId; hostname: string; findings: NetFinding[] }[];
  checks: number;
  warnings: number;
  errors: number;
};

/** Request/response methods. */
export type RpcMethods = {
  /** A first certificate against a join token. The answer comes once the node object is committed. */
  "issue-certificate": {
    role: "any";
    params: {
      csrPem: string;
      token: string;
      availability: NodeAvailability;
      hostname: string;
      dataPathAddr: string;
    };
    result: {
      nodeId: NodeId;
      clusterId: string;
      role: NodeRole;
      certificatePem: string;
      caCertificatePem: string;
      managers: ManagerAddress[];
    };
  };
  /**
   * Manager → a host that joins as one, over the connection of its join: from now on it listens at `addr`, and says the
   * word to whoever calls (agent/manager/probe-joiner.ts). One of the first release does not know the method.
   */
  "join-listen": {
    role: "manager";
    params: Record<string, never>;
    /** `dialsFrom`: as in `session-open`. */
    result: { addr: string; word: string; dialsFrom?: string };
  };
  /** Between hosts that are to be one cluster and share a secret, by which both are sealed. */
  form: { role: "any"; params: { sealed: Uint8Array }; result: { sealed: Uint8Array } };
  /** A new certificate for the caller, with the role its node object has. */
  "renew-certificate": {
    role: "worker";
    params: { csrPem: string };
    result: { role: NodeRole; certificatePem: string; caCertificatePem: string };
  };
  /** Answers not-leader with details `{ leader?: ManagerAddress }` on a follower. */
  "session-open": {
    role: "worker";
    params: {
      description: NodeDescription;
      dataPathAddr: string;
      /** Absent: it has nothing, or is of the first release. */
      held?: Held;
      /** It takes an answer with `isQuiet`, and heartbeats' answers without what it knows. */
      mayBeQuiet?: boolean;
      /** The address of its end of the connection, as its host has it. */
      dialsFrom?: string;
      /** Where managers would reach it as one of them, `host:port`. */
      advertiseAddr?: string;
      /** It may speak with the leader through another manager. */
      mayBeRelayed?: boolean;
    };
    result: {
      sessionId: string;
      /** The manager that was asked brings it to the leader, and is to be asked again when the session ends. */
      isRelayed?: boolean;
      /** Both ends go by the tick of the heartbeat's period (connection.ts). */
      isQuiet?: boolean;
      heartbeatPeriodMs: number;
      managers: ManagerAddress[];
      named?: NamedManagers;
      /** The cluster's feature level (core/store/levels.ts); absent from the first release. */
      level?: number;
    };
  };
  /** The caller brings sessions of nodes to this leader from now on, over this connection (relay.ts). */
  "relay-begin": { role: "manager"; params: Record<string, never>; result: Record<string, never> };
  /** Opens the session of a node that speaks through the caller, by what the node has said and shown there. */
  "relay-open": {
    role: "manager";
    params: {
      /** A number of the caller's, of this connection only. */
      id: number;
      peer: RelayedPeer;
      /** By the node's hello. */
      level: number;
      aheadMs?: number;
      open: RpcMethods["session-open"]["params"];
    };
    result: RpcMethods["session-open"]["result"];
  };
  /** The digest of this manager's state after the entry at `index`, which asked for it; waits for it. */
  "state-digest": {
    role: "manager";
    params: { index: number };
    result: { digest: string };
  };
  /** The leader has found that this manager's state after that entry is not the others'. */
  "state-differs": {
    role: "manager";
    params: { index: number; digest: string };
    result: Record<string, never>;
  };
  heartbeat: {
    role: "worker";
    params: { sessionId: string };
    /**
     * `named`: who takes part in consensus; absent from the first release, as is `generation`: the last one sent.
     * No managers: they are as this session was told last.
     */
    result: { managers: ManagerAddress[]; named?: NamedManagers; generation?: number };
  };
  /**
   * `hasToldAll`: with these the node has told of every task, as it is since the session began. Absent: the node is of
   * an older version, which does so with its first report.
   */
  "report-status": {
    role: "worker";
    params: {
      sessionId: string;
      statuses: { taskId: string; status: TaskStatus }[];
      hasToldAll?: boolean;
    };
    result: Record<string, never>;
  };
  /**
   * The caller's agent is being stopped on purpose, and its session with it. A leader of an older version does not know
   * the word: to it the node falls silent. `isUpgrade`: it restarts as another program, which may take longer.
   */
  farewell: {
    role: "worker";
    params: { farewell: Exclude<Farewell, "upgrades">; isUpgrade?: boolean };
    result: Record<string, never>;
  };
  /**
   * An address for a container that a user puts on an attachable network of the caller's node; `network`
   * is a name or an id. Held until `detach`. Without address and gateway the engine chooses them. A
   * manager of an older version gives another address than the wanted one.
   */
  attach: {
    role: "worker";
    params: { network: string; name: string; aliases: string[]; address?: string };
    /** `address6` where the network has IPv6. */
    result: {
      id: string;
      networkName: string;
      address: string;
      address6?: string;
      gateway: string;
      /** The network's id; absent from a manager of an older version. */
      networkId?: string;
      /** Present for a network of a local driver: the configuration that the caller's node must have. */
      configFrom?: string;
    };
  };
  /**
   * The network of this id, name or beginning of an id; none when the cluster has no such one. A manager of an
   * older version does not know the word.
   */
  "find-network": { role: "worker"; params: { ref: string }; result: { network?: Network } };
  /** Updates the names of the caller's attachments; other IDs are ignored. Managers up to 0.2.0 lack the method. */
  "attachment-names": {
    role: "worker";
    params: { attachments: AttachmentNames[] };
    result: Record<string, never>;
  };
  /** No container of the caller has these addresses any more; ids that are not its own are ignored. */
  detach: { role: "worker"; params: { ids: string[] }; result: Record<string, never> };
  /** What the caller says of encrypted networks: whether it can, and what the others send to it by. */
  "mesh-state": {
    role: "worker";
    params: { encryption: NodeEncryption };
    result: Record<string, never>;
  };
  /** The caller leaves: its node is marked down at once (a manager is removed from raft first). */
  "node-leave": { role: "worker"; params: { force: boolean }; result: Record<string, never> };
  /**
   * Forwarded write: answered once committed; the caller learns the outcome when it applies the
   * entry itself. `data` is encodeProposal's. `term`: in which the caller knows the callee to lead; in
   * another one it is refused (not-leader), and nothing was appended.
   */
  propose: {
    role: "manager";
    params: { data: Uint8Array; term?: number };
    result: { index: RaftIndex };
  };
  /** The caller, certified as manager, becomes a learner and then a voter. */
  "raft-join": {
    role: "manager";
    params: { addr: string };
    result: { members: RaftStatus["members"] };
  };
  /**
   * The caller's log is lost: it is taken out of raft, so that it may come back with an empty one
   * (raft-join). Refused when the others would have no majority.
   */
  "raft-leave": { role: "manager"; params: Record<string, never>; result: Record<string, never> };
  /** The keys by which secrets are sealed at rest, of any manager that has them. `key`: base64. */
  "data-keys": {
    role: "manager";
    params: Record<string, never>;
    result: { keys: { id: string; createdAtMs: number; key: string }[] };
  };
  /** Raft status as the leader sees it. */
  "cluster-status": {
    role: "manager";
    params: Record<string, never>;
    result: { status: RaftStatus };
  };
  /** How the asked manager is. One of an older version does not know the word. */
  "manager-status": { role: "manager"; params: Record<string, never>; result: ManagerStatus };
  /** The leader has every node, or the named one, look at its network. Changes nothing. */
  "net-doctor": { role: "manager"; params: { node?: string }; result: { report: NetReport } };
  /** The leader has every node count the open connections to published ports. */
  "net-connections": {
    role: "manager";
    params: Record<string, never>;
    result: { nodes: NodeConnections[] };
  };
  /** Manager → agent on the session's connection; likewise. */
  "net-count": {
    role: "manager";
    params: Record<string, never>;
    result: { ports: PortConnections[] };
  };
  /** Manager → agent on the session's connection. The answer is of a node, so the asker checks its shape. */
  "net-check": {
    role: "manager";
    params: Record<string, never>;
    result: { report: NetNodeReport };
  };
  /**
   * The leader has every node, or the named one, say what is used there. `past`: also the last hours of a task, or of
   * the `host`.
   */
  use: {
    role: "manager";
    params: { nodeId?: NodeId; past?: string };
    result: { nodes: NodeUse[] };
  };
  /** Manager → agent on the session's connection; likewise. The answer is of a node, so the asker checks its shape. */
  "use-here": { role: "manager"; params: { past?: string }; result: { use: UseHere } };
  /**
   * Manager → leader → agent on the session's connection: `nodeId` dials the manager that asks (stream/dial.ts), and
   * serves calls of its tasks' containers there (agent/api/DESIGN.md). Answered once it has dialled.
   */
  "line-open": { role: "manager"; params: LineOpen; result: Record<string, never> };
  /**
   * Between hosts of a site (agent/images/DESIGN.md): the next bytes of an image's layer, which the asked one gets from
   * the registry if it does not have them. None where none came for some seconds.
   */
  "layer-part": {
    role: "worker";
    params: { digest: string; size: number; at: number; source: LayerSource };
    result: LayerPart;
  };
};
export type RpcMethod = keyof RpcMethods;

/** One-way messages, in order per connection. */
export type RpcNotes = {
  /** Consensus bytes, between managers. */
  raft: { role: "manager"; body: { data: Uint8Array } };
  /** Manager → agent on the session's connection. */
  assignments: { role: "manager"; body: { sessionId: string; message: AssignmentsMessage } };
  /** Likewise: a step of what all nodes have (core/leader/worker-update.ts), the same bytes for each of them. */
  shared: { role: "manager"; body: { step: Uint8Array } };
  /** Agent → manager: this node balances by what it was sent up to this generation. */
  "assignments-applied": { role: "worker"; body: { sessionId: string; generation: number } };
  /**
   * Node → node, while no manager is in reach: the tasks of the sender that serve (agent/node/offline/peer-health.ts).
   */
  serving: { role: "worker"; body: { taskIds: string[]; awaitingIds?: string[] } };
  /** Manager → leader: what the node of that id says, a whole message. */
  "relay-up": { role: "manager"; body: { id: number; message: Uint8Array } };
  /** Likewise, what may wait for all else. */
  "relay-up-bulk": { role: "manager"; body: { id: number; message: Uint8Array } };
  /** Leader → manager: the same for each of these nodes. */
  "relay-down": { role: "manager"; body: { ids: number[]; message: Uint8Array } };
  /** Likewise, what may wait for all else. */
  "relay-down-bulk": { role: "manager"; body: { ids: number[]; message: Uint8Array } };
  /** Both ways: the node of that id speaks no more, or is not to. */
  "relay-end": { role: "manager"; body: { id: number; reason: string } };
  /** Leader → manager: how often that node and the manager are to say that they live. */
  "relay-tick": { role: "manager"; body: { id: number; tickMs: number } };
  /** Manager → leader, several times a second: while it does not come, the silence of its nodes says nothing. */
  "relay-alive": { role: "manager"; body: Record<string, never> };
  /** Manager → agent: open a new session. */
  "session-end": { role: "manager"; body: { sessionId: string; reason: string } };
  /** API node → leader → agent. `stream` is a number of the opener's, of this connection only. */
  "logs-open": { role: "manager"; body: { stream: number; open: LogOpen } };
  /** Further tasks of the same node. */
  "logs-more": { role: "manager"; body: { stream: number; tasks: LogTask[] } };
  /** The reader has taken so many bytes. */
  "logs-grant": { role: "manager"; body: { stream: number; bytes: number } };
  "logs-close": { role: "manager"; body: { stream: number } };
  /** Agent → leader → API node: whole records (agent/logs/record.ts). */
  "logs-data": { role: "worker"; body: { stream: number; data: Uint8Array } };
  /** The last of its stream. */
  "logs-end": { role: "worker"; body: { stream: number } & LogEnd };
};
export type RpcNote = keyof RpcNotes;
