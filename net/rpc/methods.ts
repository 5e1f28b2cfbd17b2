/**
 * Declares every RPC between nodes: its name, the role that may call it, and its schema. The TypeScript types are
 * derived from these declarations. Released versions use the names and fields, so never change them.
 */
import { z } from "zod";
import type { NodeId, RaftIndex } from "../../core/ids.ts";
import type { Network } from "../../core/objects/network.ts";
import type { NodeRole } from "../../core/objects/node.ts";
import type { NamedManagers, RaftStatus } from "../../core/threads/protocol.ts";
import {
  type MethodDeclaration,
  type MethodTypes,
  type NoteDeclaration,
  returns,
} from "./declare.ts";
import { type FanOutMethods, type QueryMethods, queryMethodDeclarations } from "./node-queries.ts";
import type { LayerPart, ManagerAddress, ManagerStatus, NetReport } from "./payloads.ts";
import {
  ATTACHMENT_NAMES_MAX,
  assignmentsMessage,
  attachmentNames,
  bytes,
  count,
  DETACH_MAX,
  encryption,
  FORM_BYTES_MAX,
  LAYER_DIGEST,
  LOG_TASKS_MAX,
  layerSource,
  logEnd,
  logOpen,
  logTask,
  nothing,
  pem,
  relayedPeer,
  sessionOpen,
  shortText,
  streamRequest,
  taskStatus,
  text,
} from "./schemas.ts";

export type * from "./payloads.ts";

/** The default limit, which keeps a node from stalling a manager. 0.1.0 nodes send their description uncut. */
const PARAMS_BYTES_MAX = 1024 * 1024;
/** Aliases of one container on one network. */
const ALIASES_MAX = 100;
/** Statuses in one report. The agent sends smaller batches. */
const STATUSES_MAX = 1_000;
/** Serving tasks that one node may report to its peers. */
const SERVING_MAX = 10_000;

type SessionOpened = {
  sessionId: string;
  /** The called manager relays the session to the leader. The node calls the same manager when the session ends. */
  isRelayed?: boolean;
  /** Both ends derive the keepalive interval from the heartbeat period (keepalive.ts). */
  isQuiet?: boolean;
  heartbeatPeriodMs: number;
  managers: ManagerAddress[];
  named?: NamedManagers;
  /** The cluster's feature level (core/store/levels.ts). 0.1.0 managers omit it. */
  level?: number;
};

/**
 * Methods that API routes reach through `callLeader`. The compiler requires a handler for each in
 * agent/node/manager-methods.ts.
 */
const MANAGER_METHODS = {
  /** Returns the called manager's version, disk state and certificate expiry. 0.1.0 managers lack the method. */
  "manager-status": { role: "manager", params: nothing, result: returns<ManagerStatus>() },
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
   * Asks a host that is joining as a manager to listen at `addr` and send the nonce `word` to each caller, so that
   * the manager can test that address (agent/manager/probe-joiner.ts). 0.1.0 nodes lack the method.
   */
  "join-listen": {
    role: "manager",
    params: nothing,
    result: returns<{ addr: string; word: string; dialsFrom?: string }>(),
  },
  /** Carries an automatic bootstrap message. The hosts' shared secret encrypts the request and the response. */
  form: {
    role: "any",
    params: z.object({ sealed: bytes.refine((sealed) => sealed.length <= FORM_BYTES_MAX) }),
    result: returns<{ sealed: Uint8Array }>(),
  },
  /** Issues a new certificate to the caller, with the role that its node object has. */
  "renew-certificate": {
    role: "worker",
    params: z.object({ csrPem: pem }),
    result: returns<{ role: NodeRole; certificatePem: string; caCertificatePem: string }>(),
  },
  /** Opens the caller's session. A follower fails with not-leader and the details `{ leader?: ManagerAddress }`. */
  "session-open": { role: "worker", params: sessionOpen, result: returns<SessionOpened>() },
  /** Announces that the calling manager will relay node sessions over this connection (relay.ts). */
  "relay-begin": { role: "manager", params: nothing, result: returns() },
  /** Opens the session of a node that is connected to the calling manager. */
  "relay-open": {
    role: "manager",
    params: z.object({
      /** Identifies the node on this connection. The caller chooses the number. */
      id: count,
      peer: relayedPeer,
      /** The feature level and clock offset from the node's hello message. */
      level: count,
      aheadMs: z.number().exactOptional(),
      open: sessionOpen,
    }),
    result: returns<SessionOpened>(),
  },
  /** Waits until the digest request at `index` is applied, then returns the digest of this manager's state. */
  "state-digest": {
    role: "manager",
    params: z.object({ index: count }),
    result: returns<{ digest: string }>(),
  },
  /** Informs a manager that its state at `index` differs from the state of the other managers. */
  "state-differs": {
    role: "manager",
    params: z.object({ index: count, digest: shortText }),
    result: returns(),
  },
  heartbeat: {
    role: "worker",
    params: z.object({ sessionId: shortText }),
    // `managers` is empty if unchanged. `named` lists the Raft members, and `generation` is the last assignment
    // generation sent; 0.1.0 managers omit both.
    result: returns<{ managers: ManagerAddress[]; named?: NamedManagers; generation?: number }>(),
  },
  "report-status": {
    role: "worker",
    params: z.object({
      sessionId: shortText,
      statuses: z.array(z.object({ taskId: shortText, status: taskStatus })).max(STATUSES_MAX),
      /** The node has now reported every task in this session. Older nodes omit it and send all in one report. */
      hasToldAll: z.boolean().exactOptional(),
    }),
    result: returns(),
    // A node whose report is rejected as too large sends smaller batches.
    paramsBytesMax: 4 * PARAMS_BYTES_MAX,
  },
  /** Announces a planned agent shutdown. A 0.1.0 leader lacks the method and only notices the missed heartbeats. */
  farewell: {
    role: "worker",
    params: z.object({
      farewell: z.enum(["restarts", "shuts-down"]),
      /** The agent restarts with a new binary, which can take longer than a plain restart. */
      isUpgrade: z.boolean().exactOptional(),
    }),
    result: returns(),
  },
  /**
   * Allocates an address on an attachable network for a standalone container on the caller's node, until `detach`.
   * If the result has no address and gateway, the engine chooses them. Older managers ignore the requested address.
   */
  attach: {
    role: "worker",
    params: z.object({
      /** The network's name or ID. */
      network: shortText,
      name: shortText,
      aliases: z.array(shortText).max(ALIASES_MAX),
      address: shortText.exactOptional(),
    }),
    result: returns<{
      id: string;
      networkName: string;
      address: string;
      /** Present if the network has IPv6. */
      address6?: string;
      gateway: string;
      /** Older managers omit the network ID. */
      networkId?: string;
      /** For a network with a local driver: the config-only network that the caller's node must have. */
      configFrom?: string;
    }>(),
  },
  /** Looks up a network by ID, ID prefix or name. Older managers lack the method. */
  "find-network": {
    role: "worker",
    params: z.object({ ref: shortText }),
    result: returns<{ network?: Network }>(),
  },
  /** Updates the names of the caller's attachments; other IDs are ignored. Managers up to 0.2.0 lack the method. */
  "attachment-names": {
    role: "worker",
    params: z.object({ attachments: z.array(attachmentNames).max(ATTACHMENT_NAMES_MAX) }),
    result: returns(),
  },
  /** Releases the addresses of the caller's attachments; other IDs are ignored. */
  detach: {
    role: "worker",
    params: z.object({ ids: z.array(shortText).max(DETACH_MAX) }),
    result: returns(),
  },
  /** Reports whether the caller supports encrypted networks, and which keys other nodes may use to send to it. */
  "mesh-state": { role: "worker", params: z.object({ encryption }), result: returns() },
  /** Marks the caller's node down at once because it is leaving. A manager is first removed from Raft. */
  "node-leave": { role: "worker", params: z.object({ force: z.boolean() }), result: returns() },
  /** Forwards a write to the leader and responds once it is committed. The caller learns the outcome on apply. */
  propose: {
    role: "manager",
    params: z.object({
      /** The output of `encodeProposal`. */
      data: bytes,
      /** The leader's term as the caller knows it. In any other term the call fails and nothing is appended. */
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
   * Removes a manager that lost its log from Raft, so that it can rejoin with an empty log. Fails if the remaining
   * managers would have no quorum.
   */
  "raft-leave": { role: "manager", params: nothing, result: returns() },
  /** Returns the base64-encoded keys that encrypt secrets at rest. Any manager that has the keys serves it. */
  "data-keys": {
    role: "manager",
    params: nothing,
    result: returns<{ keys: { id: string; createdAtMs: number; key: string }[] }>(),
  },
  /** Returns the Raft status as the leader sees it. */
  "cluster-status": { role: "manager", params: nothing, result: returns<{ status: RaftStatus }>() },
  /** Asks the leader to run the `net-check` query on all nodes, or on `node`, and to compare the reports. */
  "net-doctor": {
    role: "manager",
    params: z.object({ node: shortText.exactOptional() }),
    result: returns<{ report: NetReport }>(),
  },
  /**
   * Asks node `nodeId`, through the leader, to dial the calling manager and serve `protocol` on that stream
   * (net/stream/DESIGN.md). Responds once the node has dialled. Releases up to 0.2.0 lack the method.
   */
  "stream-open": {
    role: "manager",
    params: streamRequest.extend({ protocol: shortText }),
    result: returns(),
  },
  /** The form of `stream-open` that 0.2.0 understands. The protocol is always "http". */
  "line-open": { role: "manager", params: streamRequest, result: returns() },
  /**
   * Returns the next bytes of an image layer to another host of the same site (agent/images/DESIGN.md). The called
   * host downloads the layer if necessary, and returns no bytes if none arrive within a few seconds.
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
} satisfies Record<string, MethodDeclaration>;

const relayedUp = z.object({ id: count, message: bytes });
const relayedDown = z.object({ ids: z.array(count), message: bytes });
const logTasks = z.array(logTask).max(LOG_TASKS_MAX);

/** Notes: one-way messages, delivered in order on each connection. */
const NOTE_TABLE = {
  /** An encoded Raft message between managers. */
  raft: { role: "manager", body: z.object({ data: bytes }) },
  /** Leader to node: the node's own assignments. */
  assignments: {
    role: "manager",
    body: z.object({ sessionId: shortText, message: assignmentsMessage }),
    isBulk: true,
  },
  /** Leader to node: an update to the assignments that all nodes share (core/leader/worker-update.ts). */
  shared: { role: "manager", body: z.object({ step: bytes }), isBulk: true },
  /** Node to leader: the node's load balancer has applied the assignments up to this generation. */
  "assignments-applied": {
    role: "worker",
    body: z.object({ sessionId: shortText, generation: count }),
  },
  /** Node to node, while no manager is reachable: the sender's serving tasks (agent/node/offline/peer-health.ts). */
  serving: {
    role: "worker",
    body: z.object({
      taskIds: z.array(shortText).max(SERVING_MAX),
      awaitingIds: z.array(shortText).max(SERVING_MAX).exactOptional(),
    }),
  },
  /** Leader to node: the session has ended, and the node must open a new one. */
  "session-end": { role: "manager", body: z.object({ sessionId: shortText, reason: text }) },

  /** Relay to leader: one encoded message from the relayed node `id`. */
  "relay-up": { role: "manager", body: relayedUp },
  "relay-up-bulk": { role: "manager", body: relayedUp, isBulk: true },
  /** Leader to relay: one encoded message for each of the relayed nodes `ids`. */
  "relay-down": { role: "manager", body: relayedDown },
  "relay-down-bulk": { role: "manager", body: relayedDown, isBulk: true },
  /** Either direction: closes the relayed connection. Bulk, so that it does not overtake the last message. */
  "relay-end": { role: "manager", body: z.object({ id: count, reason: text }), isBulk: true },
  /** Leader to relay: sets the keepalive interval between the relay and node `id`. */
  "relay-tick": { role: "manager", body: z.object({ id: count, tickMs: z.number().positive() }) },
  /** Relay to leader, several times a second. Without it, the leader excuses the relayed nodes' missed heartbeats. */
  "relay-alive": { role: "manager", body: nothing },

  // The log protocol of releases up to 0.2.0, which the leader relays between a manager and a node. The opener
  // numbers its streams per connection.
  "logs-open": { role: "manager", body: z.object({ stream: count, open: logOpen }) },
  /** Adds tasks of the same node to the stream. */
  "logs-more": { role: "manager", body: z.object({ stream: count, tasks: logTasks }) },
  /** Allows the node to send this many more bytes. */
  "logs-grant": { role: "manager", body: z.object({ stream: count, bytes: count }) },
  "logs-close": { role: "manager", body: z.object({ stream: count }) },
  /** Carries whole log records (agent/logs/record.ts). */
  "logs-data": { role: "worker", body: z.object({ stream: count, data: bytes }), isBulk: true },
  /** Ends the stream. Bulk, so that it does not overtake the last data. */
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
/** The `body` type of each note. */
export type RpcNotes = { [N in RpcNote]: { body: z.output<(typeof NOTE_TABLE)[N]["body"]> } };

// The casts restate what the types above were derived from.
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

export function isRpcMethod(name: string): name is RpcMethod {
  return Object.hasOwn(METHODS, name);
}

export function isRpcNote(name: string): name is RpcNote {
  return Object.hasOwn(NOTES, name);
}

export function isBulkNote(name: string): boolean {
  return isRpcNote(name) && NOTES[name].isBulk === true;
}

export function paramsBytesMax(method: string): number {
  return (isRpcMethod(method) ? METHODS[method].paramsBytesMax : undefined) ?? PARAMS_BYTES_MAX;
}
