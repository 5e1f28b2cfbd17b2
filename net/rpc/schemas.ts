/**
 * Schemas of the objects that RPCs carry. Strings and lists are bounded, so that a peer cannot make a
 * message larger than its purpose requires.
 */
import { z } from "zod";
import type { AssignmentsMessage, CachedAssignments } from "../../core/dispatcher/assignment.ts";
import type { AttachmentNames } from "../../core/objects/attachment.ts";
import { boundDescription } from "../../core/objects/node-description.ts";
import {
  ADDRESSES_MAX,
  BROKEN_TUNNELS_MAX,
  DELETED_BRIDGES_MAX,
  type NodeDescription,
  type NodeEncryption,
  type PresentedCertificate,
} from "../../core/objects/node.ts";
import {
  LISTENED_PORTS_MAX,
  type PortSeen,
  TASK_STATE_ORDER,
  type TaskState,
  type TaskStatus,
  UNLISTED_PATHS_MAX,
} from "../../core/objects/task.ts";
import { SHUTDOWN_PHASES } from "../../core/objects/host-shutdown.ts";
import {
  FINDINGS_MAX,
  LOG_TASKS_MAX,
  PAYLOADS_MAX,
  PORT_CONNECTIONS_MAX,
  USAGE_POINTS_MAX,
} from "./limits.ts";
import { GUARDED_DIRECTORIES_MAX } from "../../core/objects/directory-mark.ts";
import { directoryLoss, directoryMark } from "./marker-schema.ts";
import { DATA_PATHS_MAX } from "../../core/objects/data-paths.ts";

const USAGE_TASKS_MAX = 10_000;
/**
 * The maximum length of the lists of IPsec key generations and key IDs that a node reports. In practice each list has
 * at most two entries.
 */
const ENCRYPTION_LIST_MAX = 4;
/**
 * The maximum number of object kinds that a node may list as supported. It leaves room for kinds that newer versions
 * add.
 */
const KINDS_MAX = 64;
/**
 * The maximum length of a task's status message or error. Both are stored in the replicated state for as long as the
 * task exists.
 */
const DISPLAY_LENGTH_MAX = 4_096;

/**
 * The valid forms of a registry host and a repository name. Both become part of a URL, so they exclude every character
 * that could point that URL at another address.
 */
const REGISTRY_HOST = /^(?:[A-Za-z0-9.-]+|\[[0-9a-fA-F:]+\])(?::\d{1,5})?$/;
const REPOSITORY = /^[a-z0-9]+(?:(?:[._-]+|\/)[a-z0-9]+)*$/;
/** The maximum length of registry credentials. Registry tokens can have several thousand characters. */
const REGISTRY_AUTH_MAX = 65_536;

/** Requires a schema for every field of `T`, including optional fields, which parsing would otherwise drop. */
type Fields<T> = Record<keyof T, z.ZodType>;

export const shortText = z.string().max(256);
export const text = z.string().max(4_096);
export const pem = z.string().max(16_384);
/** Text for display. It is truncated instead of rejected, so that the rest of the message still arrives. */
const displayText = z.string().transform(truncateText);
export const count = z.number().int().nonnegative();
export const deletedBridges = z.array(shortText).max(DELETED_BRIDGES_MAX).exactOptional();
const amount = z.number().nonnegative();
/** A schema for binary data. It accepts the Buffer that the MessagePack decoder returns without copying it. */
export const bytes = z.custom<Uint8Array>((value) => value instanceof Uint8Array, "Expected bytes");
export const nothing = z.object({}).transform((): Record<string, never> => ({}));

// ---- sessions ---------------------------------------------------------------------------------------

/** A node description. Its lists need no limits here because boundDescription() truncates them by size. */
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
    meshProblem: z.object({ text, isStalled: z.boolean(), deletedBridges }).exactOptional(),
    brokenTunnels: z
      .array(z.object({ nodeId: shortText, port: count.exactOptional() }))
      .max(BROKEN_TUNNELS_MAX)
      .exactOptional(),
    fenceProblem: text.exactOptional(),
    engineOutage: z.object({ reason: shortText, detail: text }).exactOptional(),
    shutdown: z.enum(SHUTDOWN_PHASES).exactOptional(),
    cut: shortText.exactOptional(),
    behind: shortText.exactOptional(),
    isLetThrough: z.boolean().exactOptional(),
    hasNoiseTunnel: z.boolean().exactOptional(),
    publicAddr: shortText.exactOptional(),
    isMapped: z.boolean().exactOptional(),
  } satisfies Fields<NodeDescription>)
  .transform(boundDescription);

export const encryption = z.object({
  lack: text.exactOptional(),
  generations: z.array(shortText).max(ENCRYPTION_LIST_MAX),
  keyIds: z.array(shortText).max(ENCRYPTION_LIST_MAX),
} satisfies Fields<NodeEncryption>);

// The cast is safe: the keys are exactly the task states, but Object.keys() types them as strings.
const taskState = z.enum(Object.keys(TASK_STATE_ORDER) as [TaskState, ...TaskState[]]);
export const taskStatus = z.object({
  state: taskState,
  atMs: z.number(),
  message: displayText,
  err: displayText.exactOptional(),
  container: z
    .object({ id: shortText, pid: z.number().int(), exitCode: z.number().int() })
    .exactOptional(),
  hasExited: z.boolean().exactOptional(),
  isOomKilled: z.boolean().exactOptional(),
  wasServer: z.boolean().exactOptional(),
  ranMs: count.exactOptional(),
  wasReady: z.literal(true).exactOptional(),
  hasNotRun: z.literal(true).exactOptional(),
  leftData: z.object({ text: displayText, setting: displayText }).exactOptional(),
  unlistedPaths: z.array(z.string().max(4_096)).max(UNLISTED_PATHS_MAX).exactOptional(),
  directories: z
    .array(
      z.object({
        path: displayText,
        mark: directoryMark.exactOptional(),
        loss: directoryLoss.exactOptional(),
      }),
    )
    .max(GUARDED_DIRECTORIES_MAX)
    .exactOptional(),
  remoteTargets: z.array(z.string().max(4_096)).max(UNLISTED_PATHS_MAX).exactOptional(),
  dataPaths: z.array(displayText).max(DATA_PATHS_MAX).exactOptional(),
  hasUnlistedData: z.boolean().exactOptional(),
  lostNetwork: displayText.exactOptional(),
  isPaused: z.literal(true).exactOptional(),
  checkedFor: shortText.exactOptional(),
  listensOn: z.array(count).max(LISTENED_PORTS_MAX).exactOptional(),
  udpPorts: z.array(count).max(LISTENED_PORTS_MAX).exactOptional(),
  imageId: shortText.exactOptional(),
  checkOutput: displayText.exactOptional(),
  isInterrupted: z.boolean().exactOptional(),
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
    .array(
      z.object({
        port: shortText,
        isOpen: z.boolean(),
        status: count.exactOptional(),
        probeId: shortText.exactOptional(),
        isLoopback: z.boolean().exactOptional(),
        route: displayText.exactOptional(),
        excused: z
          .array(z.object({ route: displayText, status: count }))
          .max(16)
          .exactOptional(),
        otherPort: count.exactOptional(),
        isOnDemand: z.literal(true).exactOptional(),
        wasOpen: z.literal(true).exactOptional(),
        isSilent: z.literal(true).exactOptional(),
      } satisfies Fields<Omit<PortSeen, "isRequired" | "hasLapsed">>),
    )
    .max(64)
    .exactOptional(),
  startedAgain: z.object({ count, atMs: z.number(), why: displayText }).exactOptional(),
} satisfies Fields<Omit<TaskStatus, "remedy">>);

export const sessionOpen = z.object({
  description,
  dataPathAddr: shortText,
  /**
   * Identifies the assignments that the node has cached, so that the leader need not resend them. Absent if the node
   * has none or runs version 0.1.0.
   */
  held: z
    .object({
      mark: shortText,
      payloads: z.array(shortText).max(PAYLOADS_MAX),
    } satisfies Fields<CachedAssignments>)
    .exactOptional(),
  /**
   * True if the node supports reduced idle traffic: no keepalives between heartbeats, and heartbeat responses
   * that omit an unchanged manager list.
   */
  mayBeQuiet: z.boolean().exactOptional(),
  /** The local address of the node's connection, before any NAT. */
  dialsFrom: shortText.exactOptional(),
  /** The `host:port` at which managers would reach the node if it were promoted. */
  advertiseAddr: shortText.exactOptional(),
  /** True if the node supports a session that another manager relays to the leader. */
  mayBeRelayed: z.boolean().exactOptional(),
});

/** A relayed node's identity, which the relaying manager took from the node's certificate. */
export const relayedPeer = z.object({
  nodeId: shortText,
  clusterId: shortText,
  role: z.enum(["manager", "worker"]),
  certificate: z
    .object({ key: shortText, atMs: z.number() } satisfies Fields<PresentedCertificate>)
    .exactOptional(),
  address: shortText,
});

/**
 * The schema of an assignment update from the leader. Only each item's outer fields are validated, because an update
 * can have tens of thousands of items and comes from a trusted manager.
 */
export const assignmentsMessage: z.ZodType<AssignmentsMessage> = z.object({
  type: z.enum(["complete", "incremental"]),
  generation: z.number().int().positive(),
  put: z.array(z.custom<AssignmentsMessage["put"][number]>(isItem)),
  removed: z.array(z.string()),
  isAckWanted: z.literal(true).exactOptional(),
  isOwn: z.literal(true).exactOptional(),
  kept: z.array(z.string()).exactOptional(),
} satisfies Fields<AssignmentsMessage>);

export const attachmentNames: z.ZodType<AttachmentNames> = z.object({
  id: shortText,
  name: shortText,
  hostnames: z.array(shortText).max(2),
  isStopped: z.boolean(),
} satisfies Fields<AttachmentNames>);

// ---- streams, logs and image layers -----------------------------------------------------------------

/** Asks node `nodeId` to dial the manager `managerId` at `addr` and to present `token`. */
export const streamRequest = z.object({
  nodeId: shortText,
  managerId: shortText,
  addr: shortText,
  token: shortText,
});

/**
 * A task whose log is requested. Each task has its own `tail` and `since`, so that an interrupted stream can resume
 * where each task's log left off.
 */
export const logTask = z.object({
  id: shortText,
  /** The name of the task's container. */
  container: shortText,
  isTty: z.boolean(),
  /** How many existing lines to send. @default all */
  tail: count.exactOptional(),
  /** Send only lines since this time: Unix seconds with a fraction, as the Docker Engine expects it. */
  since: shortText.exactOptional(),
});

/** Requests the logs of tasks on one node (agent/features/monitoring/logs/DESIGN.md). */
export const logOpen = z.object({
  nodeId: shortText,
  tasks: z.array(logTask).max(LOG_TASKS_MAX),
  stdout: z.boolean(),
  stderr: z.boolean(),
  follow: z.boolean(),
  /** True to include the log driver's attributes in each line, as with `docker logs --details`. */
  details: z.boolean(),
  /** The flow control window: how many bytes may be sent before the reader has consumed any. */
  windowBytes: count,
  /** The API user. Releases up to 0.2.0 neither send nor read it. */
  user: shortText.exactOptional(),
});

export const logEnd = z.object({
  /** How many of the requested tasks the node has handled. */
  taskCount: count,
  /** Why some logs are missing. */
  reason: text.exactOptional(),
});

/**
 * The registry and repository from which to download an image layer. The called node contacts the registry with its own
 * Docker Engine's settings.
 */
export const layerSource = z.object({
  registry: shortText.regex(REGISTRY_HOST),
  repository: shortText.regex(REPOSITORY),
  /** Credentials in the format of the X-Registry-Auth header. */
  auth: z.string().max(REGISTRY_AUTH_MAX).exactOptional(),
});

/** A pause in the requests to a registry after status 429: its remaining time, and the text that tasks show. */
export const registryPause = z.object({ restMs: count, message: text });

// ---- results of node queries ------------------------------------------------------------------------

/** The result of one check by `shoal net doctor` (agent/features/monitoring/doctor/DESIGN.md). */
export const netFinding = z.object({
  /** The name of the check, such as mesh, tunnel or managers. */
  check: z.string(),
  severity: z.enum(["ok", "warning", "error"]),
  /** The object that was checked. */
  about: z.string(),
  /** The observed result. */
  seen: z.string(),
  /** How to fix the problem. Absent if the check passed. */
  fix: z.string().exactOptional(),
  /** The number of checked objects that this finding summarizes. */
  count: count.max(100_000),
});

/** One node's findings, and the values that the leader compares across nodes. */
export const netNodeReport = z.object({
  findings: z.array(netFinding).max(FINDINGS_MAX),
  /** The node's clock when the request arrived and when the response was sent. */
  receivedAtMs: z.number(),
  answeredAtMs: z.number(),
  /** The MTU of the interface that has the data path address. */
  underlayMtu: z.number().int().exactOptional(),
  underlayPrefixLength: z.number().int().min(0).max(32).exactOptional(),
});

/** The open connections that entered through one node, counted by published port and backend task. */
export const portConnections = z
  .array(
    z.object({
      port: count.max(65_535),
      protocol: z.enum(["tcp", "udp", "sctp"]),
      taskId: z.string().max(64),
      count,
    }),
  )
  .max(PORT_CONNECTIONS_MAX);

/** The resource usage of a host or a container. Values that the kernel does not report are absent. */
export const usage = z.object({
  /** CPU usage, where 0.5 means half of one CPU. */
  cpus: amount,
  memoryBytes: amount,
  /** Disk throughput: reads plus writes. */
  diskBytesPerS: amount.exactOptional(),
  /** Network throughput: received plus sent. */
  networkBytesPerS: amount.exactOptional(),
  /** The memory limit. Absent for a container without one. */
  memoryLimitBytes: amount.exactOptional(),
});
export const taskUsage = z.object({ taskId: z.string().max(64), ...usage.shape });
/** The average usage over the two minutes before `atMs`. */
export const usagePoint = z
  .object({ atMs: z.number(), ...usage.shape })
  .omit({ memoryLimitBytes: true });

/** The resource usage that one node reports (agent/runtime/usage). */
export const FAILING_ROUTES_MAX = 100;
export const nodeUsage = z.object({
  host: usage
    .extend({
      /** The disk that holds the engine's data. */
      space: z.object({ sizeBytes: amount, freeBytes: amount }).exactOptional(),
    })
    .exactOptional(),
  tasks: z.array(taskUsage).max(USAGE_TASKS_MAX),
  /** The expiry of the node's certificate, and the error if its renewal is failing. Version 0.2.0 omits it. */
  certificate: z
    .object({ notAfterMs: z.number(), failure: displayText.exactOptional() })
    .exactOptional(),
  /** The routes to which this node's proxy has got only server errors. The latest is at most `ageMs` old. */
  failingRoutes: z
    .array(
      z.object({ serviceName: displayText, route: displayText, errorCount: amount, ageMs: amount }),
    )
    .max(FAILING_ROUTES_MAX)
    .exactOptional(),
  /** The routes on which it has had a success most recently. */
  servedRoutes: z
    .array(z.object({ route: displayText, ageMs: amount }))
    .max(FAILING_ROUTES_MAX)
    .exactOptional(),
  /** True if no proxy has responded to the node's latest readings, whether or not the node should have one. */
  isProxyDown: z.boolean().exactOptional(),
  /** True if the agent has started too recently to know its `failingRoutes`. */
  isRecounting: z.boolean().exactOptional(),
  /** The recent history of the host or of one task, if requested. */
  past: z.array(usagePoint).max(USAGE_POINTS_MAX).exactOptional(),
});

function truncateText(value: string): string {
  if (value.length <= DISPLAY_LENGTH_MAX) return value;
  return `${value.slice(0, DISPLAY_LENGTH_MAX)}… (${value.length - DISPLAY_LENGTH_MAX} more characters)`;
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
