/**
 * What a peer may send: the role each method and note needs, and the shape of its parameters. The
 * border of the RPC: behind it, types are trusted. Unknown fields are dropped (a newer build may
 * send them). Texts and lists have bounds, so that no request is larger than what it is for.
 */
import { z } from "zod";
import type { AssignmentsMessage, Held } from "../../core/dispatcher/assignment.ts";
import { boundDescription } from "../../core/objects/node-description.ts";
import {
  ADDRESSES_MAX,
  type NodeDescription,
  type NodeEncryption,
  type ShownCertificate,
} from "../../core/objects/node.ts";
import { TASK_STATE_ORDER, type TaskState, type TaskStatus } from "../../core/objects/task.ts";
import type {
  LayerSource,
  LineOpen,
  LogOpen,
  LogTask,
  RelayedPeer,
  RpcMethod,
  RpcMethods,
  RpcNote,
  RpcNotes,
} from "./methods.ts";

/** `any`: no certificate; `worker`: any node of the cluster; `manager`: OU swarm-manager. */
export const METHOD_ROLES: { [M in RpcMethod]: RpcMethods[M]["role"] } = {
  "issue-certificate": "any",
  "join-listen": "manager",
  form: "any",
  "renew-certificate": "worker",
  "session-open": "worker",
  heartbeat: "worker",
  "report-status": "worker",
  farewell: "worker",
  attach: "worker",
  "find-network": "worker",
  "attachment-names": "worker",
  detach: "worker",
  "mesh-state": "worker",
  "node-leave": "worker",
  propose: "manager",
  "raft-join": "manager",
  "raft-leave": "manager",
  "data-keys": "manager",
  "relay-begin": "manager",
  "relay-open": "manager",
  "state-digest": "manager",
  "state-differs": "manager",
  "cluster-status": "manager",
  "manager-status": "manager",
  "net-doctor": "manager",
  "net-check": "manager",
  "net-connections": "manager",
  "net-count": "manager",
  use: "manager",
  "use-here": "manager",
  "line-open": "manager",
  "layer-part": "worker",
};
export const NOTE_ROLES: { [N in RpcNote]: RpcNotes[N]["role"] } = {
  raft: "manager",
  assignments: "manager",
  shared: "manager",
  "assignments-applied": "worker",
  serving: "worker",
  "relay-up": "manager",
  "relay-up-bulk": "manager",
  "relay-down": "manager",
  "relay-down-bulk": "manager",
  "relay-end": "manager",
  "relay-tick": "manager",
  "relay-alive": "manager",
  "session-end": "manager",
  "logs-open": "manager",
  "logs-more": "manager",
  "logs-grant": "manager",
  "logs-close": "manager",
  "logs-data": "worker",
  "logs-end": "worker",
};

/** Notes that may be large and many: whatever else there is to say overtakes them, above all signs of life. */
export const BULK_NOTES: ReadonlySet<RpcNote> = new Set<RpcNote>([
  "assignments",
  "shared",
  "relay-down-bulk",
  "relay-up-bulk",
  "logs-data",
  // Not before the last of them.
  "logs-end",
  "relay-end",
]);

/**
 * Bytes of a method's parameters where they are text, so that no node holds up a manager by what it sends. A
 * description is cut to a part of this by its node; nodes of the first release send it whole. Those who report too
 * much at once are refused, and send less.
 */
const PARAMS_BYTES_MAX = 1024 * 1024;
const REPORT_BYTES_MAX = 4 * 1024 * 1024;
export function paramsBytesMax(method: string): number {
  return method === "report-status" ? REPORT_BYTES_MAX : PARAMS_BYTES_MAX;
}

/** How large a sealed message between hosts that form a cluster may be; the largest holds two join tokens. */
export const FORM_BYTES_MAX = 4_096;

/** Names of one container on a network, and addresses given back at once. */
const ALIASES_MAX = 100;
export const DETACH_MAX = 1_000;
/** Attachments in one report of their names; the rest follow in the next. */
export const ATTACHMENT_NAMES_MAX = 50;

/** How many generations, or ids of keys, a node may name; there are two of each at most. */
const ENCRYPTION_LIST_MAX = 4;
/** How many kinds of objects a node may name; newer versions know more. */
const KINDS_MAX = 64;

/** Statuses in one report; the agent's batches are smaller. */
export const STATUSES_MAX = 1_000;
/** Tasks of one node that serve. */
const SERVING_MAX = 10_000;

/** Characters of a task's message and error. Each is in the state as long as its task is. */
const SHOWN_LENGTH_MAX = 4_096;

/** Tasks of one node in one message about logs. */
export const LOG_TASKS_MAX = 10_000;

/** The only kind that registries and engines use for layers. */
export const LAYER_DIGEST = /^sha256:[0-9a-f]{64}$/;
/** A host with its port, and a path below it: nothing that would make another address of them. */
const REGISTRY_HOST = /^(?:[A-Za-z0-9.-]+|\[[0-9a-fA-F:]+\])(?::\d{1,5})?$/;
const REPOSITORY = /^[a-z0-9]+(?:(?:[._-]+|\/)[a-z0-9]+)*$/;
/** Characters of credentials; a registry's tokens take some thousands. */
const REGISTRY_AUTH_MAX = 65_536;

/** Every field of a type, optional ones too: one that a schema forgets would be dropped in silence. */
type Fields<T> = Record<keyof T, z.ZodType>;

/** Secrets and configs that a node names when it opens a session; of more it is sent again what it has. */
export const PAYLOADS_MAX = 1_000;

const shortText = z.string().max(256);
const text = z.string().max(4_096);
const pem = z.string().max(16_384);
/** A text that is shown: what is too long is cut, for the rest of the message is worth having. */
const shownText = z.string().transform(cutText);
const count = z.number().int().nonnegative();
/** An instance check that keeps msgpackr's Buffer as what it is. */
const bytes = z.custom<Uint8Array>((value) => value instanceof Uint8Array, "Expected bytes");
const nothing = z.object({}).transform((): Record<string, never> => ({}));

/** A node's description. Its lists have no bounds of their own: boundDescription() cuts them by their size. */
const description = z
  .object({
    Hostname: shortText,
    Platform: z.object({ Architecture: shortText, OS: shortText }),
    Resources: z.object({
      NanoCPUs: count,
      MemoryBytes: count,
      GenericResources: z.array(z.unknown()).exactOptional(),
    }),
    Engine: z.object({
      EngineVersion: shortText,
      Labels: z.record(z.string(), z.string()).exactOptional(),
      Plugins: z.array(z.object({ Type: shortText, Name: z.string() })).exactOptional(),
    }),
    TLSInfo: z
      .object({ TrustRoot: pem, CertIssuerSubject: text, CertIssuerPublicKey: text })
      .exactOptional(),
    addresses4: z.array(shortText).max(ADDRESSES_MAX).exactOptional(),
    addresses6: z.array(shortText).max(ADDRESSES_MAX).exactOptional(),
    knows: z.array(shortText).max(KINDS_MAX).exactOptional(),
    firewall: text.exactOptional(),
    engineOutage: z.object({ reason: shortText, detail: text }).exactOptional(),
    cut: shortText.exactOptional(),
    behind: shortText.exactOptional(),
    isLetThrough: z.boolean().exactOptional(),
  } satisfies Fields<NodeDescription>)
  .transform(boundDescription);

const encryption = z.object({
  lack: text.exactOptional(),
  generations: z.array(shortText).max(ENCRYPTION_LIST_MAX),
  keyIds: z.array(shortText).max(ENCRYPTION_LIST_MAX),
} satisfies Fields<NodeEncryption>);

// The keys of a constant object are exactly the union.
const taskState = z.enum(Object.keys(TASK_STATE_ORDER) as [TaskState, ...TaskState[]]);
const taskStatus = z.object({
  state: taskState,
  atMs: z.number(),
  message: shownText,
  err: shownText.exactOptional(),
  container: z
    .object({ id: shortText, pid: z.number().int(), exitCode: z.number().int() })
    .exactOptional(),
  hasExited: z.boolean().exactOptional(),
  isOomKilled: z.boolean().exactOptional(),
  ports: z
    .array(
      z.object({
        Protocol: z.string().max(16),
        TargetPort: count,
        PublishedPort: count,
        PublishMode: z.literal("host"),
      }),
    )
    .max(1_024)
    .exactOptional(),
  hostname: shortText.exactOptional(),
  isAwaitingPorts: z.literal(true).exactOptional(),
  portsSeen: z
    .array(z.object({ port: shortText, isOpen: z.boolean() }))
    .max(64)
    .exactOptional(),
  startedAgain: z.object({ count, atMs: z.number(), why: shownText }).exactOptional(),
} satisfies Fields<TaskStatus>);

const sessionOpen = z.object({
  description,
  dataPathAddr: shortText,
  held: z
    .object({
      mark: shortText,
      payloads: z.array(shortText).max(PAYLOADS_MAX),
    } satisfies Fields<Held>)
    .exactOptional(),
  mayBeQuiet: z.boolean().exactOptional(),
  dialsFrom: shortText.exactOptional(),
  advertiseAddr: shortText.exactOptional(),
  mayBeRelayed: z.boolean().exactOptional(),
});

export const PARAMS_SCHEMAS: { [M in RpcMethod]: z.ZodType<RpcMethods[M]["params"]> } = {
  "issue-certificate": z.object({
    csrPem: pem,
    token: shortText,
    availability: z.enum(["active", "pause", "drain"]),
    hostname: shortText,
    dataPathAddr: shortText,
  }),
  "join-listen": nothing,
  form: z.object({ sealed: bytes.refine((sealed) => sealed.length <= FORM_BYTES_MAX) }),
  "renew-certificate": z.object({ csrPem: pem }),
  "session-open": sessionOpen,
  "relay-begin": nothing,
  "relay-open": z.object({
    id: count,
    peer: z.object({
      nodeId: shortText,
      clusterId: shortText,
      role: z.enum(["manager", "worker"]),
      certificate: z
        .object({ key: shortText, atMs: z.number() } satisfies Fields<ShownCertificate>)
        .exactOptional(),
      address: shortText,
    } satisfies Fields<RelayedPeer>),
    level: count,
    aheadMs: z.number().exactOptional(),
    open: sessionOpen,
  }),
  heartbeat: z.object({ sessionId: shortText }),
  "report-status": z.object({
    sessionId: shortText,
    statuses: z.array(z.object({ taskId: shortText, status: taskStatus })).max(STATUSES_MAX),
    hasToldAll: z.boolean().exactOptional(),
  }),
  farewell: z.object({
    farewell: z.enum(["restarts", "shuts-down"]),
    isUpgrade: z.boolean().exactOptional(),
  }),
  attach: z.object({
    network: shortText,
    name: shortText,
    aliases: z.array(shortText).max(ALIASES_MAX),
    address: shortText.exactOptional(),
  }),
  "find-network": z.object({ ref: shortText }),
  "attachment-names": z.object({
    attachments: z
      .array(
        z.object({
          id: shortText,
          name: shortText,
          hostnames: z.array(shortText).max(2),
          isStopped: z.boolean(),
        }),
      )
      .max(ATTACHMENT_NAMES_MAX),
  }),
  detach: z.object({ ids: z.array(shortText).max(DETACH_MAX) }),
  "mesh-state": z.object({ encryption }),
  "node-leave": z.object({ force: z.boolean() }),
  propose: z.object({ data: bytes, term: count.exactOptional() }),
  "raft-join": z.object({ addr: shortText }),
  "raft-leave": nothing,
  "data-keys": nothing,
  "state-digest": z.object({ index: count }),
  "state-differs": z.object({ index: count, digest: shortText }),
  "cluster-status": nothing,
  "manager-status": nothing,
  "net-doctor": z.object({ node: shortText.exactOptional() }),
  "net-check": nothing,
  "net-connections": nothing,
  "net-count": nothing,
  use: z.object({ nodeId: shortText.exactOptional(), past: shortText.exactOptional() }),
  "use-here": z.object({ past: shortText.exactOptional() }),
  "line-open": z.object({
    nodeId: shortText,
    managerId: shortText,
    addr: shortText,
    token: shortText,
  } satisfies Fields<LineOpen>),
  "layer-part": z.object({
    digest: z.string().regex(LAYER_DIGEST),
    size: count,
    at: count,
    source: z.object({
      registry: shortText.regex(REGISTRY_HOST),
      repository: shortText.regex(REPOSITORY),
      auth: z.string().max(REGISTRY_AUTH_MAX).exactOptional(),
    } satisfies Fields<LayerSource>),
  }),
};

const stream = count;
const logTasks = z
  .array(
    z.object({
      id: shortText,
      container: shortText,
      isTty: z.boolean(),
      tail: count.exactOptional(),
      since: shortText.exactOptional(),
    } satisfies Fields<LogTask>),
  )
  .max(LOG_TASKS_MAX);
const logOpen = z.object({
  nodeId: shortText,
  tasks: logTasks,
  stdout: z.boolean(),
  stderr: z.boolean(),
  follow: z.boolean(),
  details: z.boolean(),
  windowBytes: count,
} satisfies Fields<LogOpen>);

/**
 * Most notes come from managers, whose objects are the cluster's state already: assignments are
 * checked for their frame, not item by item (a set has tens of thousands of them).
 */
export const NOTE_SCHEMAS: { [N in RpcNote]: z.ZodType<RpcNotes[N]["body"]> } = {
  raft: z.object({ data: bytes }),
  assignments: z.object({
    sessionId: shortText,
    message: z.object({
      type: z.enum(["complete", "incremental"]),
      generation: z.number().int().positive(),
      put: z.array(z.custom<RpcNotes["assignments"]["body"]["message"]["put"][number]>(isItem)),
      removed: z.array(z.string()),
      isAckWanted: z.literal(true).exactOptional(),
      isOwn: z.literal(true).exactOptional(),
      kept: z.array(z.string()).exactOptional(),
    } satisfies Fields<AssignmentsMessage>),
  }),
  shared: z.object({ step: bytes }),
  "assignments-applied": z.object({ sessionId: shortText, generation: count }),
  serving: z.object({
    taskIds: z.array(shortText).max(SERVING_MAX),
    awaitingIds: z.array(shortText).max(SERVING_MAX).exactOptional(),
  }),
  "relay-up": z.object({ id: count, message: bytes }),
  "relay-up-bulk": z.object({ id: count, message: bytes }),
  "relay-down": z.object({ ids: z.array(count), message: bytes }),
  "relay-down-bulk": z.object({ ids: z.array(count), message: bytes }),
  "relay-end": z.object({ id: count, reason: text }),
  "relay-tick": z.object({ id: count, tickMs: z.number().positive() }),
  "relay-alive": nothing,
  "session-end": z.object({ sessionId: shortText, reason: text }),
  "logs-open": z.object({ stream, open: logOpen }),
  "logs-more": z.object({ stream, tasks: logTasks }),
  "logs-grant": z.object({ stream, bytes: count }),
  "logs-close": z.object({ stream }),
  "logs-data": z.object({ stream, data: bytes }),
  "logs-end": z.object({ stream, taskCount: count, reason: text.exactOptional() }),
};

export function isRpcMethod(name: string): name is RpcMethod {
  return Object.hasOwn(METHOD_ROLES, name);
}
export function isRpcNote(name: string): name is RpcNote {
  return Object.hasOwn(NOTE_ROLES, name);
}

function cutText(given: string): string {
  if (given.length <= SHOWN_LENGTH_MAX) return given;
  return `${given.slice(0, SHOWN_LENGTH_MAX)}… (${given.length - SHOWN_LENGTH_MAX} more characters)`;
}

function isItem(value: unknown): boolean {
  return (
    typeof value === "object" &&
    value !== null &&
    "key" in value &&
    typeof value.key === "string" &&
    "kind" in value &&
    typeof value.kind === "string" &&
    "body" in value &&
    typeof value.body === "object"
  );
}
