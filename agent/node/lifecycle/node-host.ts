/**
 * Components that live as long as the agent, whether or not the node is in a cluster. These are the autolock state, the
 * keys that encrypt secrets, the Docker Engine clients and the API's caches.
 */
import { listWritingTasks } from "../../platform/engine/volume-users.ts";
import { existsSync } from "node:fs";
import type { Socket } from "node:net";
import { join, resolve } from "node:path";
import { ClusterError } from "../../../core/errors.ts";
import type { Random } from "../../../core/random.ts";
import type { Change } from "../../../core/store/action.ts";
import type { ChangedTasks } from "../../../core/threads/protocol.ts";
import type { BackendName } from "../../../net/mesh/backends/backend.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { savePki } from "../../../net/pki/store.ts";
import { loadTable } from "../../../net/endpoints/table.ts";
import type { PortConnections } from "../../../net/rpc/methods.ts";
import { createConnectionCount } from "../../features/monitoring/doctor/connections.ts";
import type { NodeDoctor } from "../../features/monitoring/doctor/doctor.ts";
import type { Bootstrap } from "../bootstrap/bootstrap.ts";
import { rememberedMarkers } from "../../platform/engine/written-markers.ts";
import { createEngine } from "../../platform/engine/client.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { ownCommand } from "../../platform/host/own-command.ts";
import type { SpawnWorker, WorkerName } from "../../platform/host/worker-client.ts";
import {
  type ImageCleanupSchedule,
  scheduleImageCleanup,
} from "../../features/images/cleanup/schedule.ts";
import {
  startVolumeReporter,
  type VolumeReporter,
} from "../../features/volumes/inventory/reporter.ts";
import type { VolumeQueries } from "../../features/volumes/inventory/volume-queries.ts";
import { createLogSource, type LogSource } from "../../features/monitoring/logs/source.ts";
import { type ClusterEventsSink, createClusterEvents } from "../../manager/cluster-events.ts";
import { createSpecVersions, type SpecVersionsSink } from "../../manager/spec-versions.ts";
import {
  type LocalRevocations,
  openLocalRevocations,
} from "../../platform/revocation/local-list.ts";
import { type NodeLock, openLock } from "../../platform/sealing/lock.ts";
import { resealStorageKey } from "../../platform/sealing/storage-key.ts";
import { openVault, removeDataKeys, type Vault } from "../../platform/sealing/vault.ts";
import { type AttachmentNamesReport, startAttachmentNames } from "../local/attachment-names.ts";
import { type Attachments, startAttachments } from "../local/attachments.ts";
import { createResolvConfs, type ResolvConfs } from "../local/resolv-confs.ts";
import { createNodeClock, type NodeClock } from "../identity/clock.ts";
import { type ComposeThread, createComposeThread } from "../local/compose-thread.ts";
import { type EncryptionReport, startEncryptionReport } from "../local/encryption-report.ts";
import type { LifecycleCore, LifecycleState } from "./context.ts";
import {
  clusterImagesDir,
  type LocalComponents,
  startLocalComponents,
} from "../local/components.ts";
import type { ApiCertificateExpiry } from "./node-api.ts";
import { useClock } from "./member.ts";
import { withLocalFallback } from "./own-address.ts";
import { createLazyPool, type LazyPool } from "./pool.ts";
import { identityOf, managerOf, otherManagers } from "./state.ts";
import { type LazyImageStore, startImageStore } from "./image-store.ts";

const REPORT_TIMEOUT_MS = 5_000;

export type NodeOptions = {
  spawn: SpawnWorker;
  /** Starts a thread that a later `spawn` call will ask for. */
  spawnAhead?: (name: WorkerName) => void;
  dataDir: string;
  engineSocket: string;
  /** Path of the agent's Docker API socket. */
  apiSocket: string;
  /**
   * The kernel backend for load balancing and packet filtering. @default "auto", the best one that the kernel supports
   */
  meshBackend?: "auto" | BackendName;
  version: string;
  /** The new address to advertise, if it has changed since init or join. */
  advertiseAddr?: string;
  /** Automatic bootstrap, if it is configured. */
  bootstrap?: Pick<Bootstrap, "answer" | "releasePort" | "waitReason">;
  /** Returns the API certificate's expiry while the API is served over TLS. */
  apiCertificate?(): ApiCertificateExpiry | undefined;
  /**
   * Serves a stream over which a manager makes Docker API calls to this node's containers
   * (agent/api/remote/serve-stream.ts). If absent, such streams are refused.
   */
  serveLine?(line: Socket): void;
  log: Logger;
  random: Random;
  /** Logs a fatal error and exits with a non-zero code. */
  fatal(message: string, details: Record<string, unknown>): never;
};

export type NodeHost = {
  readonly options: NodeOptions;
  readonly dataDir: string;
  readonly lock: NodeLock;
  readonly vault: Vault;
  readonly revocations: LocalRevocations;
  /**
   * Rewrites the node's private key files, encrypting them with the current key from lock.json
   * (platform/sealing/lock.ts).
   */
  reseal(tls: TlsIdentity): void;
  readonly attachments: Attachments;
  readonly attachmentNames: AttachmentNamesReport;
  readonly resolvConfs: ResolvConfs;
  readonly encryption: EncryptionReport;
  readonly volumes: VolumeReporter;
  readonly pool: LazyPool;
  /** Loads the code that measures and deletes volumes. */
  volumeQueries(): Promise<VolumeQueries>;
  readonly imageCleanup: ImageCleanupSchedule;
  /** The images that the cluster stores. */
  readonly images: LazyImageStore;
  readonly logSource: LogSource;
  readonly doctor: NodeDoctor;
  /**
   * Counts this node's connections to published ports.
   * @throws {ClusterError} with code `unavailable` if they cannot be counted.
   */
  countConnections(): Promise<PortConnections[]>;
  readonly composeThread: ComposeThread;
  readonly clock: NodeClock;
  readonly clusterEvents: ClusterEventsSink;
  readonly specVersions: SpecVersionsSink;
  /** Callbacks of service log streams that are waiting for new tasks. */
  readonly taskListeners: Set<() => void>;
  /**
   * Subscribers to changes of the cluster state (features/monitoring/health/cluster-cache.ts). They are called without
   * an argument when the whole state has been replaced.
   */
  readonly changeListeners: Set<
    (changes?: readonly Change[], tasks?: readonly ChangedTasks[]) => void
  >;
  /**
   * Starts the reconciler, mesh and DNS threads.
   * @throws {ClusterError} if `startLocalComponents` fails.
   */
  startLocal(): Promise<LocalComponents>;
};

export function createNodeHost(options: NodeOptions, { now, ask }: LifecycleCore): NodeHost {
  const { dataDir, engineSocket, log } = options;
  if (!existsSync(join(dataDir, "node.json"))) removeDataKeys(dataDir);
  const lock = openLock(dataDir);
  const vault = openVault(dataDir, lock.files, lock.isLocked());
  const nodeId = () => identityOf(now.state)?.nodeId;
  const managers = () => identityOf(now.state)?.managers ?? [];
  const resolvConfs = createResolvConfs(resolve(dataDir, "resolv-conf"));
  const attachments = startAttachments({
    nodeId,
    resolvConfs,
    engineSocket,
    ask: (method, params, timeoutMs) => ask(method, params, timeoutMs, managers()),
    log,
  });
  const attachmentNames = startAttachmentNames({
    nodeId,
    engine: createEngine(engineSocket, () => Date.now()),
    report: (names) =>
      ask("attachment-names", { attachments: names }, REPORT_TIMEOUT_MS, managers()),
    log,
  });
  const encryption = startEncryptionReport({
    nodeId,
    ask: (state) => ask("mesh-state", { encryption: state }, REPORT_TIMEOUT_MS, managers()),
    log,
  });
  const pool = createLazyPool(createEngine(engineSocket), () => volumes.volumesChanged(), log);
  const volumes: VolumeReporter = startVolumeReporter({
    pool,
    engine: createEngine(engineSocket),
    markers: rememberedMarkers(join(dataDir, "node")),
    writingTasks: () =>
      listWritingTasks(createEngine(engineSocket), identityOf(now.state)?.clusterId ?? ""),
    session: () => {
      const [id, connection] = [nodeId(), sessionOf(now)?.connection()];
      if (id === undefined || !connection) return undefined;
      return {
        nodeId: id,
        send: (report) =>
          connection.request("report-volumes", report, { timeoutMs: REPORT_TIMEOUT_MS }),
      };
    },
    log,
  });
  let volumeQueries: Promise<VolumeQueries> | undefined;
  const clock = createNodeClock({
    dataDir,
    tls: () => (now.state.type === "member" ? now.state.tls : undefined),
    otherManagers: () =>
      managerOf(now.state) && now.state.type === "member"
        ? otherManagers(now.state.identity)
        : undefined,
    onChanged: () => useClock(now, clock.error()),
    onSet: () => sessionOf(now)?.descriptionChanged(),
    log: log.child({ component: "clock" }),
  });
  const hostClock = {
    ...clock,
    connect: withLocalFallback(clock.connect, () => identityOf(now.state)),
  };
  const images = startImageStore({
    dir: clusterImagesDir(dataDir),
    engineSocket,
    now,
    clock: hostClock,
    random: options.random,
    log: log.child({ component: "images" }),
  });
  return {
    options,
    dataDir,
    lock,
    vault,
    revocations: openLocalRevocations(dataDir, log.child({ component: "api" })),
    reseal: (tls) => {
      savePki(dataDir, tls, lock.files);
      vault.save();
      resealStorageKey(dataDir, lock.files);
    },
    attachments,
    attachmentNames,
    resolvConfs,
    encryption,
    volumes,
    pool,
    volumeQueries: () =>
      (volumeQueries ??= import("../../features/volumes/inventory/volume-queries.ts").then(
        (module) => module.createVolumeQueries(createEngine(engineSocket), log),
      )),
    imageCleanup: createImageCleanup(options, now),
    logSource: createLogSource({ nodeId, socketPath: engineSocket }),
    doctor: createDoctor(options, now),
    countConnections: createConnectionCount(() => loadTable(join(dataDir, "mesh"))),
    composeThread: createComposeThread(() => options.spawn("compose")),
    clock: hostClock,
    images,
    clusterEvents: createClusterEvents(clock.nowMs),
    specVersions: createSpecVersions(),
    taskListeners: new Set(),
    changeListeners: new Set(),
    startLocal: () =>
      startLocalComponents({
        spawn: options.spawn,
        dataDir,
        engineSocket,
        apiSocket: options.apiSocket,
        meshBackend: options.meshBackend ?? "auto",
        log,
        neighbours: {
          identity: () => {
            const { state } = now;
            if (state.type !== "member") return undefined;
            const { nodeId, dataPathAddr, hasMoved = false } = state.identity;
            return { nodeId, dataPathAddr, hasMoved, tls: state.tls };
          },
          random: options.random,
          confirmedMs: clock.confirmedMs,
        },
        loadClusterImage: async (reference) => (await images.get()).load(reference),
        poolNewVolumes: pool.poolNewVolumes,
        leaderConnection: () => sessionOf(now)?.connection(),
        onContainerGone: attachments.containerGone,
        onVolumesChanged: volumes.volumesChanged,
        onStatuses: ({ statuses, areAll }) => sessionOf(now)?.reportStatuses(statuses, areAll),
        onDescriptionChanged: () => sessionOf(now)?.descriptionChanged(),
        onEncryption: encryption.update,
        fatal: options.fatal,
      }),
  };
}

/** Returns the node's session, if it is a cluster member. */
export function sessionOf({ state }: LifecycleState) {
  return state.type === "member" ? state.session : undefined;
}

/** Returns the local components (reconciler, mesh and DNS), if they are running. */
export function localComponentsOf({ state }: LifecycleState): LocalComponents | undefined {
  return state.type === "member" || state.type === "locked" ? state.local : undefined;
}

function createImageCleanup(options: NodeOptions, now: LifecycleState): ImageCleanupSchedule {
  const disconnected = () =>
    new ClusterError("unavailable", "This node is not connected to the leader");
  return scheduleImageCleanup({
    engine: createEngine(options.engineSocket),
    isMember: () => now.state.type === "member",
    askUnneeded: async (images) => {
      const connection = sessionOf(now)?.connection();
      if (!connection) throw disconnected();
      const limits = { timeoutMs: REPORT_TIMEOUT_MS };
      return connection.request("unneeded-images", { images }, limits);
    },
    holdImages: (work) =>
      localComponentsOf(now)?.holdImages(work) ?? Promise.reject(disconnected()),
    log: options.log.child({ component: "image-cleanup" }),
  });
}

/** Creates the network diagnostics (`doctor`). Their code is loaded on first use, because most hosts never need it. */
function createDoctor(options: NodeOptions, now: LifecycleState): NodeDoctor {
  let loaded: Promise<NodeDoctor> | undefined;
  return {
    examine: async () => {
      loaded ??= loadDoctor(options, now);
      return (await loaded).examine();
    },
  };
}

async function loadDoctor(
  { dataDir, engineSocket }: NodeOptions,
  now: LifecycleState,
): Promise<NodeDoctor> {
  const { createNodeDoctor } = await import("../../features/monitoring/doctor/doctor.ts");
  const { hostProbes } = await import("../../features/monitoring/doctor/probes.ts");
  return createNodeDoctor({
    probes: hostProbes({ engineSocket, askCommand: ownCommand("net", "ask") }),
    loadTable: () => loadTable(join(dataDir, "mesh")),
    meshStatus: async (timeoutMs) => {
      const local = localComponentsOf(now);
      if (!local)
        return {
          type: "unknown",
          message: "this node's reconciler, mesh and DNS threads are not running",
        };
      try {
        return await local.askMesh("status", timeoutMs);
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        return { type: "unknown", message: `the mesh thread does not respond: ${error.message}` };
      }
    },
    nowMs: () => Date.now(),
  });
}
