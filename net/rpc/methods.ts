/**
 * Declares every RPC between nodes: its name, the role that may call it, and its schema. The TypeScript types are
 * derived from these declarations. Released versions use the names and fields, so never change them.
 */
import type { StandbyStatus } from "../../core/objects/standby-status.ts";
import { z } from "zod";
import type { EndpointEntry } from "../../core/dispatcher/assignment.ts";
import type { NodeId, RaftIndex } from "../../core/ids.ts";
import type { LeaseVerdict } from "../../core/leases/request.ts";
import { LEASE_MS_MAX } from "../../core/objects/lease.ts";
import type { ReportResult } from "../../core/objects/volume-report.ts";
import type { Network } from "../../core/objects/network.ts";
import type { NodeRole } from "../../core/objects/node.ts";
import type { ManagerList, RaftStatus } from "../../core/threads/protocol.ts";
import { certificateRequest, type CertificateUpdate } from "./certificate-schemas.ts";
import {
  type MethodDeclaration,
  type MethodTypes,
  type NoteDeclaration,
  RAFT_ROLE,
  returns,
} from "./declare.ts";
import { blobDigests, clusterImageId, imageChunkRequest, localImages } from "./image-schemas.ts";
import { type FanOutMethods, type QueryMethods, queryMethodDeclarations } from "./node-queries.ts";
import type {
  LayerPart,
  ManagerAddress,
  ManagerStatus,
  NetReport,
  RegistryPause,
} from "./payloads.ts";
import {
  ATTACHMENT_NAMES_MAX,
  DETACH_MAX,
  BOOTSTRAP_BYTES_MAX,
  LAYER_DIGEST,
  LOG_TASKS_MAX,
  SWARM_SUBNETS_MAX,
  PARAMS_BYTES_MAX,
} from "./limits.ts";
import {
  assignmentsMessage,
  attachmentNames,
  bytes,
  count,
  encryption,
  layerSource,
  logEnd,
  logOpen,
  logTask,
  nothing,
  pem,
  registryPause,
  relayedPeer,
  sessionOpen,
  shortText,
  streamRequest,
  taskStatus,
  text,
} from "./schemas.ts";
import { volumeReport } from "./volume-schemas.ts";
import type { ShutdownProgress } from "../../core/objects/host-shutdown.ts";
import type { ClusterImage } from "../../core/objects/image.ts";

export type * from "./payloads.ts";

/** The maximum number of aliases of one container on one network. */
const ALIASES_MAX = 100;
/** The maximum number of task statuses in one report. The agent sends smaller batches. */
const STATUSES_MAX = 1_000;
/** The maximum number of ready tasks that one node may report to its peers. */
const SERVING_MAX = 10_000;

type SessionOpened = {
  sessionId: string;
  /**
   * True if the called manager is not the leader but relays the session to it. When the session ends, the node
   * reconnects to the same manager.
   */
  isRelayed?: boolean;
  /**
   * True if both ends derive the keepalive interval from the heartbeat period, which reduces idle traffic
   * (keepalive.ts).
   */
  isQuiet?: boolean;
  heartbeatPeriodMs: number;
  managers: ManagerAddress[];
  named?: ManagerList;
  /**
   * The cluster's feature level, a number that identifies which features are enabled (core/store/levels.ts). Managers
   * on version 0.1.0 omit it.
   */
  level?: number;
};

/**
 * The RPC methods that API route handlers call on the leader with `callLeader`. The compiler requires a handler for
 * each in agent/node/manager-methods.ts.
 */
const MANAGER_METHODS = {
  /**
   * Returns the called manager's version, disk state and certificate expiry. Managers on version 0.1.0 do not have this
   * method.
   */
  "manager-status": { role: "manager", params: nothing, result: returns<ManagerStatus>() },
  /** Returns the state of the standby copies, which only the leader knows. It needs feature level 4. */
  standbys: { role: "manager", params: nothing, result: returns<{ standbys: StandbyStatus[] }>() },
} satisfies Record<string, MethodDeclaration & { role: "manager" }>;

/** Methods of the cluster protocol. Each handler lives with the component that owns the state. */
const PROTOCOL_METHODS = {
  /** Exchanges a join token for the node's first certificate. Responds once the node object is committed. */
  "issue-certificate": {
    role: "any",
    params: z.object({
      csrPem: pem,
      token: shortText,
      availability: z.enum(["active", "pause", "drain"]),
      hostname: shortText,
      dataPathAddr: shortText,
      /** Present if the host's engine is in a Docker Swarm. Managers before 0.3.0 ignore it. */
      swarm: z
        .object({
          dataPathPort: z.number().int(),
          subnets: z.array(shortText).max(SWARM_SUBNETS_MAX),
        })
        .optional(),
    }),
    result: returns<{
      nodeId: NodeId;
      clusterId: string;
      role: NodeRole;
      certificatePem: string;
      caCertificatePem: string;
      managers: ManagerAddress[];
    }>(),
  },
  /**
   * Asks a host that is joining as a manager to open a test listener. The calling manager then connects to it to verify
   * that the host is reachable (agent/manager/probe-joiner.ts). In the result, `addr` is the listener's address, and
   * `word` is a nonce that the host sends on each test connection. Version 0.1.0 lacks this method.
   */
  "join-listen": {
    role: "manager",
    params: nothing,
    result: returns<{ addr: string; word: string; dialsFrom?: string }>(),
  },
  /**
   * Carries a message between hosts that are automatically forming a new cluster. The request and the response are
   * encrypted with the hosts' shared secret.
   */
  form: {
    role: "any",
    params: z.object({ sealed: bytes.refine((sealed) => sealed.length <= BOOTSTRAP_BYTES_MAX) }),
    result: returns<{ sealed: Uint8Array }>(),
  },
  /**
   * Issues a new certificate to the calling node, with the role that the cluster state currently records for that node.
   */
  "renew-certificate": {
    role: "worker",
    params: z.object({ csrPem: pem }),
    result: returns<{ role: NodeRole; certificatePem: string; caCertificatePem: string }>(),
  },
  /**
   * Opens the calling node's session with the leader. Any other manager responds with a `not-leader` error, whose
   * details are `{ leader?: ManagerAddress }`.
   */
  "session-open": { role: "worker", params: sessionOpen, result: returns<SessionOpened>() },
  /** Announces that the calling manager will relay node sessions over this connection (relay.ts). */
  "relay-begin": { role: "manager", params: nothing, result: returns() },
  /**
   * Opens a session with the leader on behalf of a node that is connected to the calling manager, which then relays the
   * node's messages.
   */
  "relay-open": {
    role: "manager",
    params: z.object({
      /** A number, chosen by the relaying manager, that identifies the node in later messages on this connection. */
      id: count,
      peer: relayedPeer,
      /**
       * The node's supported feature level and its clock offset, both from the `hello` message that it sent to the
       * relaying manager.
       */
      level: count,
      aheadMs: z.number().exactOptional(),
      open: sessionOpen,
    }),
    result: returns<SessionOpened>(),
  },
  /**
   * Returns the hash of this manager's replicated state, so that managers can compare their states. `index` is the Raft
   * entry that requested the check. The call waits until that entry is applied, and returns the hash as of that entry.
   */
  "state-digest": {
    role: "manager",
    params: z.object({ index: count }),
    result: returns<{ digest: string }>(),
  },
  /** Informs a manager that its replicated state at Raft index `index` differs from the state of the other managers. */
  "state-differs": {
    role: "manager",
    params: z.object({ index: count, digest: shortText }),
    result: returns(),
  },
  heartbeat: {
    role: "worker",
    params: z.object({ sessionId: shortText }),
    // The result has these fields:
    // - `managers`: the managers' addresses, or an empty list if they are unchanged.
    // - `named`: the IDs of the Raft members.
    // - `generation`: the sequence number of the last assignment update sent to the node.
    // Managers on version 0.1.0 omit `named` and `generation`.
    result: returns<{ managers: ManagerAddress[]; named?: ManagerList; generation?: number }>(),
  },
  "report-status": {
    role: "worker",
    params: z.object({
      sessionId: shortText,
      statuses: z.array(z.object({ taskId: shortText, status: taskStatus })).max(STATUSES_MAX),
      /**
       * True once the node has reported the status of all its tasks since the session opened. Older nodes omit this
       * field, because they send all statuses in one report.
       */
      hasToldAll: z.boolean().exactOptional(),
    }),
    result: returns(),
    // If a report exceeds this limit, it is rejected and the node retries with smaller batches.
    paramsBytesMax: 4 * PARAMS_BYTES_MAX,
  },
  /**
   * Announces a planned agent shutdown or restart. A leader on version 0.1.0 does not have this method and only notices
   * the missed heartbeats.
   */
  farewell: {
    role: "worker",
    params: z.object({
      farewell: z.enum(["restarts", "shuts-down"]),
      /** True if the agent restarts with a new binary, which can take longer than a plain restart. */
      isUpgrade: z.boolean().exactOptional(),
    }),
    result: returns(),
  },
  /** Polled by a node whose host is shutting down. Leaders of versions 0.1.0 and 0.2.0 do not have this method. */
  "shutdown-progress": { role: "worker", params: nothing, result: returns<ShutdownProgress>() },
  /**
   * Allocates an address on an attachable network for a standalone container on the calling node. The address is held
   * until `detach` releases it. If the result has no address and gateway, the Docker Engine chooses them. Older
   * managers ignore the `address` parameter.
   */
  attach: {
    role: "worker",
    params: z.object({
      /** The network's name or ID. */
      network: shortText,
      name: shortText,
      aliases: z.array(shortText).max(ALIASES_MAX),
      address: shortText.exactOptional(),
      /**
       * The container already has `address`, so its attachment is kept and gets the new aliases. Leaders up to version
       * 0.3.0 ignore this, and report that the address is in use.
       */
      isHeld: z.boolean().exactOptional(),
    }),
    result: returns<{
      id: string;
      networkName: string;
      address: string;
      /** The container's IPv6 address. Present if the network has IPv6. */
      address6?: string;
      gateway: string;
      /** The network's ID. Older managers omit it. */
      networkId?: string;
      /** For a network with a local driver: the config-only network that the caller's node must have. */
      configFrom?: string;
    }>(),
  },
  /**
   * Returns the full entries of the unnamed endpoints that have this address or name: a task name, short container ID,
   * hostname or slot name. The result covers all networks, and has at most 64 entries per service. Only the leader
   * responds. Leaders up to version 0.2.0 lack the method, and send no unnamed endpoints.
   */
  "find-endpoints": {
    role: "worker",
    params: z.union([z.object({ name: shortText }), z.object({ address: shortText })]),
    result: returns<{ endpoints: EndpointEntry[] }>(),
  },
  /** Looks up a network by ID, ID prefix or name. Older managers lack the method. */
  "find-network": {
    role: "worker",
    params: z.object({ ref: shortText }),
    result: returns<{ network?: Network }>(),
  },
  /**
   * Updates the DNS names of standalone containers on the calling node that are attached to overlay networks. IDs of
   * other nodes' attachments are ignored. Managers up to version 0.2.0 do not have this method.
   */
  "attachment-names": {
    role: "worker",
    params: z.object({ attachments: z.array(attachmentNames).max(ATTACHMENT_NAMES_MAX) }),
    result: returns(),
  },
  /**
   * Releases the overlay addresses that `attach` allocated for the calling node's standalone containers. IDs of other
   * nodes' attachments are ignored.
   */
  detach: {
    role: "worker",
    params: z.object({ ids: z.array(shortText).max(DETACH_MAX) }),
    result: returns(),
  },
  /** Reports whether the caller supports encrypted networks, and which keys other nodes may use to send to it. */
  "mesh-state": { role: "worker", params: z.object({ encryption }), result: returns() },
  /** Confirms that the caller enforces these leases, and renews them (core/leases/DESIGN.md). */
  "renew-leases": {
    role: "worker",
    params: z.object({ leases: z.array(z.object({ taskId: shortText, id: count })).max(10_000) }),
    result: returns<{ verdicts: LeaseVerdict[] }>(),
  },
  /** Asks the node of a standby copy for a lease, while neither reaches a leader. `id` names the copy. */
  "standby-lease": {
    role: "worker",
    params: z.object({ id: shortText, leaseMs: z.number().positive().max(LEASE_MS_MAX) }),
    result: returns<{ isGranted: boolean }>(),
  },
  /** Reports the calling node's named volumes. Managers up to version 0.2.0 do not have this method. */
  "report-volumes": {
    role: "worker",
    params: volumeReport,
    result: returns<ReportResult>(),
    paramsBytesMax: 4 * PARAMS_BYTES_MAX,
  },
  /**
   * Returns the IDs of those of the caller's images that no service, rollback or backup needs. Managers up to version
   * 0.2.0 do not have this method. `loadableIds`, since 0.4.0, are those of them that the cluster stores.
   */
  "unneeded-images": {
    role: "worker",
    params: localImages,
    result: returns<{ ids: string[]; loadableIds?: string[] }>(),
  },
  /** Returns those of the caller's blobs of cluster images that it can delete (agent/features/images/store/DESIGN.md). */
  "unneeded-blobs": {
    role: "worker",
    params: blobDigests,
    result: returns<{ digests: string[] }>(),
  },
  /** Waits for the next change of the ingress certificates. Only a node with a proxy task may call it. */
  "proxy-certificates": {
    role: "worker",
    params: certificateRequest,
    result: returns<CertificateUpdate>(),
  },
  /** Returns the record of a cluster image. Every manager of feature level 3 responds, also without a quorum. */
  "image-record": {
    role: "worker",
    params: clusterImageId,
    result: returns<{ image: ClusterImage }>(),
  },
  /** Returns at most `length` bytes of one of the image's blobs. Call it on a connection that carries no session. */
  "image-chunk": {
    role: "worker",
    params: imageChunkRequest,
    result: returns<{ bytes: Uint8Array; isCompressed: boolean }>(),
  },
  /** Marks the caller's node down at once because it is leaving. A manager is first removed from Raft. */
  "node-leave": { role: "worker", params: z.object({ force: z.boolean() }), result: returns() },
  /**
   * Forwards a write to the leader and responds once Raft has committed it. The write's outcome is not in the response:
   * the caller learns it when it applies that log entry itself.
   */
  propose: {
    role: "manager",
    params: z.object({
      /** The write to commit, serialized by `encodeProposal`. */
      data: bytes,
      /**
       * The Raft term in which the caller believes the called manager is leader. If the current term differs, the call
       * fails and nothing is appended.
       */
      term: count.exactOptional(),
    }),
    result: returns<{ index: RaftIndex }>(),
  },
  /** Adds the calling manager to Raft, first as a learner and then as a voter. */
  "raft-join": {
    role: "manager",
    params: z.object({ addr: shortText }),
    result: returns<{ members: RaftStatus["members"] }>(),
  },
  /**
   * Removes a manager from the Raft group after it has lost its log, so that it can rejoin with an empty log. Fails if
   * the remaining managers would have no quorum.
   */
  "raft-leave": { role: "manager", params: nothing, result: returns() },
  /** Returns the base64-encoded keys that encrypt secrets at rest. Any manager that has the keys serves it. */
  "data-keys": {
    role: "manager",
    params: nothing,
    result: returns<{ keys: { id: string; createdAtMs: number; key: string }[] }>(),
  },
  /** Returns the Raft status as the leader sees it. */
  "cluster-status": {
    role: "manager",
    params: z.object({
      /** Asks the leader to confirm its leadership with a majority first. Versions before 0.3.0 ignore it. */
      isLinearizable: z.boolean().exactOptional(),
    }),
    result: returns<{ status: RaftStatus }>(),
  },
  /**
   * Runs `shoal net doctor`: the leader runs the network checks (`net-check`) on all nodes, or only on `node`, and
   * compares their reports.
   */
  "net-doctor": {
    role: "manager",
    params: z.object({ node: shortText.exactOptional() }),
    result: returns<{ report: NetReport }>(),
  },
  /**
   * Asks node `nodeId` to open a stream to the calling manager and serve `protocol` on it (net/stream/DESIGN.md). The
   * request goes through the leader, and the response is sent once the node has connected. Releases up to 0.2.0 lack
   * this method.
   */
  "stream-open": {
    role: "manager",
    params: streamRequest.extend({ protocol: shortText }),
    result: returns(),
  },
  /** The older form of `stream-open`, for nodes on version 0.2.0. The stream's protocol is always "http". */
  "line-open": { role: "manager", params: streamRequest, result: returns() },
  /**
   * Returns the next chunk of an image layer to another node with the same `shoal.site` label
   * (agent/features/images/site-cache/DESIGN.md). The called node downloads the layer from the registry if necessary,
   * and returns an empty chunk if no data arrives within a few seconds.
   */
  "layer-part": {
    role: "worker",
    params: z.object({
      digest: z.string().regex(LAYER_DIGEST),
      size: count,
      at: count,
      source: layerSource,
    }),
    result: returns<LayerPart>(),
  },
  /**
   * Reports a registry's rate limit to another node of the site, if `pause` is set, and returns the pause that this
   * node knows for the quota (agent/features/images/site-cache/site-rate-limits.ts).
   */
  "registry-pause": {
    role: "worker",
    params: z.object({ quota: shortText, pause: registryPause.exactOptional() }),
    result: returns<{ pause?: RegistryPause }>(),
  },
} satisfies Record<string, MethodDeclaration>;

const relayedUp = z.object({ id: count, message: bytes });
const relayedDown = z.object({ ids: z.array(count), message: bytes });
const logTasks = z.array(logTask).max(LOG_TASKS_MAX);

/**
 * Declares the notes, which are one-way RPC messages without a response. They are delivered in order on each
 * connection.
 */
const NOTE_TABLE = {
  /** An encoded Raft message between managers. */
  raft: { role: RAFT_ROLE, body: z.object({ data: bytes }) },
  /** Sent by the leader to one node: the data that only this node needs, such as its tasks. */
  assignments: {
    role: "manager",
    body: z.object({ sessionId: shortText, message: assignmentsMessage }),
    isBulk: true,
  },
  /** Like `assignments`, but encoded (core/leader/worker-update.ts). Nodes up to version 0.2.0 do not know it. */
  "packed-assignments": {
    role: "manager",
    body: z.object({ sessionId: shortText, packed: bytes }),
    isBulk: true,
  },
  /**
   * Leader to node: an update to the data that is identical for all nodes, such as services and task endpoints
   * (core/leader/worker-update.ts).
   */
  shared: { role: "manager", body: z.object({ step: bytes }), isBulk: true },
  /**
   * Node to leader: the node's load balancer has applied all assignment updates up to the sequence number `generation`.
   */
  "assignments-applied": {
    role: "worker",
    body: z.object({ sessionId: shortText, generation: count }),
  },
  /**
   * Sent between nodes while no manager is reachable (agent/node/offline/peer-health.ts). `taskIds` lists the sender's
   * tasks that are ready for traffic. `awaitingIds` lists its tasks that have started but are not listening on their
   * ports yet.
   */
  serving: {
    role: "worker",
    body: z.object({
      taskIds: z.array(shortText).max(SERVING_MAX),
      awaitingIds: z.array(shortText).max(SERVING_MAX).exactOptional(),
      /** The first address of each of those tasks. Absent if the sender runs version 0.2.0 or earlier. */
      addresses: z
        .object({
          ready: z.array(shortText).max(SERVING_MAX),
          awaiting: z.array(shortText).max(SERVING_MAX),
        })
        .exactOptional(),
      /** The node's tasks of cron jobs. Absent if it can reach a manager, or is below feature level 3. */
      jobs: z
        .array(
          z.object({
            serviceId: shortText,
            slot: z.number(),
            rank: shortText.exactOptional(),
            isActive: z.boolean(),
            lastRunAtMs: z.number(),
          }),
        )
        .max(SERVING_MAX)
        .exactOptional(),
    }),
  },
  /** Leader to node: the session has ended, and the node must open a new one. */
  "session-end": { role: "manager", body: z.object({ sessionId: shortText, reason: text }) },

  /** Relaying manager to leader: forwards one encoded message from the node identified by `id`. */
  "relay-up": { role: "manager", body: relayedUp },
  "relay-up-bulk": { role: "manager", body: relayedUp, isBulk: true },
  /** Leader to relaying manager: one encoded message to forward to each of the nodes in `ids`. */
  "relay-down": { role: "manager", body: relayedDown },
  "relay-down-bulk": { role: "manager", body: relayedDown, isBulk: true },
  /**
   * Tells the receiver to close the connection of the relayed node `id`. Either the leader or the relaying manager may
   * send it. It has low priority (`isBulk`), so that it cannot overtake that node's last message.
   */
  "relay-end": { role: "manager", body: z.object({ id: count, reason: text }), isBulk: true },
  /** Leader to relaying manager: sets the keepalive interval on that manager's connection to node `id`. */
  "relay-tick": { role: "manager", body: z.object({ id: count, tickMs: z.number().positive() }) },
  /**
   * A keepalive that a follower manager sends to the leader several times a second while it relays node sessions. If
   * the keepalives stop, the leader assumes that this manager has failed, and does not mark its nodes down for missed
   * heartbeats.
   */
  "relay-alive": { role: "manager", body: nothing },

  // The `logs-*` messages are the log protocol of releases up to 0.2.0, in which the leader relays logs between a
  // manager and a node. `stream` identifies a log stream within the connection, and is chosen by the side that opens
  // the stream.
  "logs-open": { role: "manager", body: z.object({ stream: count, open: logOpen }) },
  /** Adds more tasks on the same node to an open log stream. */
  "logs-more": { role: "manager", body: z.object({ stream: count, tasks: logTasks }) },
  /** Flow control for a log stream: allows the node to send `bytes` more bytes. */
  "logs-grant": { role: "manager", body: z.object({ stream: count, bytes: count }) },
  "logs-close": { role: "manager", body: z.object({ stream: count }) },
  /** Carries whole log records (agent/features/monitoring/logs/record.ts). */
  "logs-data": { role: "worker", body: z.object({ stream: count, data: bytes }), isBulk: true },
  /**
   * Ends a log stream. It uses the same low-priority send queue as `logs-data` (`isBulk`), so that it cannot overtake
   * the last `logs-data` message.
   */
  "logs-end": { role: "worker", body: logEnd.extend({ stream: count }), isBulk: true },
} satisfies Record<string, NoteDeclaration>;

/** The methods that API routes can call on the leader. */
export type ManagerMethod = keyof typeof MANAGER_METHODS | keyof FanOutMethods;
type AllMethods = MethodTypes<typeof MANAGER_METHODS & typeof PROTOCOL_METHODS> &
  QueryMethods &
  FanOutMethods;
export type RpcMethod = keyof AllMethods;
/** The `params` and `result` types of each method. */
export type RpcMethods = { [M in RpcMethod]: AllMethods[M] };

export type RpcNote = keyof typeof NOTE_TABLE;
/** The `body` type of each one-way message (note). */
export type RpcNotes = { [N in RpcNote]: { body: z.output<(typeof NOTE_TABLE)[N]["body"]> } };

// The cast is safe because its target type is derived from the same declarations that are merged here.
export const METHODS = {
  ...MANAGER_METHODS,
  ...PROTOCOL_METHODS,
  ...queryMethodDeclarations(),
} as unknown as {
  [M in RpcMethod]: Omit<MethodDeclaration, "params"> & {
    params: z.ZodType<RpcMethods[M]["params"]>;
  };
};
export const NOTES = NOTE_TABLE as unknown as {
  [N in RpcNote]: Omit<NoteDeclaration, "body"> & { body: z.ZodType<RpcNotes[N]["body"]> };
};
