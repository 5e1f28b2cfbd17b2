/**
 * Starts and stops the components that every node runs, and passes the leader's assignments to them. They are the task
 * reconciler, the network mesh and DNS, each in its own thread. They start from their own data on disk, whether or not
 * a manager is reachable.
 */
import type { FirstStart } from "../../platform/pool/first-start.ts";
import type { SandboxStep } from "../../runtime/reconciler/sandbox.ts";
import { watchMeshProblem } from "./mesh-problem.ts";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { projectFilesDir } from "../../runtime/project-files/mounts.ts";
import { MessageChannel } from "node:worker_threads";
import { assert } from "../../../core/assert.ts";
import type { AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../../core/ids.ts";
import {
  describeOutage,
  type EngineOutage,
  outageRemedy,
} from "../../../core/objects/engine-outage.ts";
import { PROXY_DIR, type ProxySecret } from "../../../core/objects/ingress.ts";
import type { BrokenTunnel, NodeEncryption } from "../../../core/objects/node.ts";
import { SHARED_WITH_SWARM } from "../../../core/objects/swarm-conflict.ts";
import type { TaskStatus } from "../../../core/objects/task.ts";
import type { BackendName } from "../../../net/mesh/backends/backend.ts";
import type { MeshResponse, MeshInput, MeshOutput } from "../../../net/mesh/protocol.ts";
import type { ClockError } from "../../../net/pki/identity.ts";
import type { LocalUsage } from "../../../net/rpc/methods.ts";
import type { AddressChange } from "../../../net/endpoints/moves.ts";
import type { StandaloneContainer } from "../../../net/dns/plain-containers.ts";
import { loadTable } from "../../../net/endpoints/table.ts";
import { type ContainerDns, startContainerDns } from "./container-dns.ts";
import { meshDir, takeDnsThread } from "./dns-thread.ts";
import { forwardTaskLookups } from "./find-tasks.ts";
import { filterForMesh, filterForReconciler } from "../session/assignment-filter.ts";
import { createNatTunnelThread } from "./nat-tunnel-thread.ts";
import { createOfflineMode, type LocalWorkers, type OfflineOptions } from "./offline-mode.ts";
import { createLeaseClient } from "./leases.ts";
import { createSite } from "./site.ts";
import type { NodeDeps } from "../../features/ingress/certificates/node-deps.ts";
import { startNodeCertificates } from "../../features/ingress/certificates/node.ts";
import { readEngineDns } from "../../platform/host/engine-dns.ts";
import { createEngine } from "../../platform/engine/client.ts";
import type { ImageSpec } from "../../runtime/reconciler/image.ts";
import type { Logger } from "../../platform/host/logger.ts";
import type {
  ReconcilerResponse,
  ReconcilerInput,
  ReconcilerOutput,
} from "../../runtime/reconciler/protocol.ts";
import type { VolumeEvent } from "../../platform/engine/volume-markers.ts";
import { type SpawnWorker, workerClient } from "../../platform/host/worker-client.ts";
import { reasonOf } from "../../../core/errors.ts";

/**
 * The maximum number of pending acknowledgements to the leader. Each is pending until the mesh thread has applied its
 * update. Beyond this limit the oldest are dropped, because the leader has stopped waiting for them anyway.
 */
const ACKS_MAX = 1_000;
const DESCRIBE_TIMEOUT_MS = 10_000;
const PULL_TIMEOUT_MS = 60 * 60_000;
const HOLD_IMAGES_TIMEOUT_MS = 10_000;
const LAST_RENEWAL_TIMEOUT_MS = 2_000;
const USAGE_TIMEOUT_MS = 5_000;
const ATTACHMENT_QUERY_TIMEOUT_MS = 10_000;
/**
 * The timeout for stopping all tasks at a host shutdown. It equals the time after which systemd forces the shutdown.
 * The reconciler normally responds sooner, once the longest stop grace period has passed.
 */
const STOP_TASKS_TIMEOUT_MS = 30 * 60_000;
const WIPE_CONTAINERS_TIMEOUT_MS = 60_000;
const WIPE_MESH_TIMEOUT_MS = 30_000;

export type LocalComponents = {
  /**
   * Passes the leader's assignments to the reconciler and the overlay networking thread. If the message requests an
   * acknowledgement, `applied` is called once the load balancer has been updated.
   */
  assign(message: AssignmentsMessage, applied: () => void): void;
  /** Returns the description of this host and its engine. */
  describe(): Promise<Extract<ReconcilerResponse, { type: "description" }>["description"]>;
  /**
   * Returns true once the reconciler has received this network attachment of a standalone container. After that, the
   * reconciler will not remove the attachment's network as unused.
   */
  keepsNetworkOf(attachmentId: string): Promise<boolean>;
  /** Pulls the image unless the engine has it, with the rules and the site cache that tasks use. */
  ensureImage(image: ImageSpec): Promise<void>;
  sandboxStep(step: SandboxStep): Promise<void>;
  /** Call after a standalone container was created, connected or disconnected. */
  refreshContainerDns: ContainerDns["refresh"];
  /**
   * Returns the current resource usage of this host and its tasks. If `past` is "host" or a task ID, the usage history
   * of that host or task is included.
   */
  use(past?: string): Promise<LocalUsage>;
  /** Call when a session with the leader opens. Reports all task statuses again and ends the offline mode. */
  reportAll(): void;
  /** Renews the leases of tasks if it can, so that they last through a restart of the agent. Never rejects. */
  renewLeases?(): Promise<unknown>;
  /** Call when no manager is reachable, to switch to offline mode. */
  managersLost(): void;
  /** Call when a manager says that this node has been removed from the cluster. */
  nodeRemoved(): void;
  /** Passes the offset of this host's clock to the reconciler. */
  followClock(error: ClockError | undefined): void;
  /** Tells the mesh (networking) thread that this host's address has changed. */
  moved(move: AddressChange): void;
  /** Replaces the certificates of this node's HTTP proxy. Until the first call, the proxy keeps the ones it has. */
  setProxyCertificates(certificates: ProxySecret[]): void;
  /**
   * Sends a query to the mesh (networking) thread.
   * @throws {ClusterError} with code `deadline` on timeout, or `unavailable` if the thread has stopped.
   */
  askMesh<T extends MeshQuery>(
    type: T,
    timeoutMs: number,
    params?: { peerIds: string[] },
  ): Promise<MeshResponseTo<T>>;
  /** Runs `work` while starting tasks wait for their images. It receives the image references of all tasks. */
  holdImages<T>(work: (references: string[]) => Promise<T>): Promise<T>;
  /** Stops all task containers for a host shutdown, and returns the names of those that did not stop. */
  stopTasks(): Promise<string[]>;
  /**
   * Stops the threads. With `wipe`, also removes containers, networks and kernel state, as a leaving node does.
   * @throws {ClusterError} if something could not be removed, after removing the rest and stopping the threads.
   */
  stop(wipe: boolean): Promise<void>;
};

type MeshQuery = "status" | "connections" | "proxy" | "proxy-metrics" | "tunnels";
export type MeshResponseTo<T extends MeshQuery> = Extract<MeshResponse, { type: T }>;

type LocalOptions = OfflineOptions & {
  spawn: SpawnWorker;
  engineSocket: string;
  /** Path of the agent's Docker API socket. If absent, the reconciler creates no containers. */
  apiSocket?: string;
  meshBackend: "auto" | BackendName;
  /** Loads an image that the cluster stores into the engine. */
  loadClusterImage?(reference: string): Promise<void>;
  /** Puts a task's new volumes into the host's pool. */
  poolNewVolumes?(task: FirstStart): Promise<void>;
  /** Returns the connection over which the certificates of the HTTP proxy and the names of tasks are fetched. */
  leaderConnection?: NodeDeps["connection"];
  /** Called when any container is removed or disconnected from a network. */
  onContainerGone(): void;
  /** Called when a volume may have been created or removed. */
  onVolumesChanged?(event?: VolumeEvent): void;
  onStatuses(batch: Extract<ReconcilerOutput, { type: "statuses" }>): void;
  /** Called when the result of `describe` has changed. */
  onDescriptionChanged(): void;
  /** Called when this node's ability to encrypt overlay traffic, or its keys for doing so, have changed. */
  onEncryption(encryption: NodeEncryption): void;
  /** Exits the process after a thread has died. */
  fatal(message: string, details: Record<string, unknown>): never;
};

/**
 * Starts the reconciler, mesh and DNS threads.
 * @throws {ClusterError} with code `unavailable` if the host or its engine lacks a required feature.
 */
export async function startLocalComponents(options: LocalOptions): Promise<LocalComponents> {
  const { log } = options;
  const dns = takeDnsThread(options.dataDir, options.spawn);
  const reconciler = workerClient<ReconcilerInput, ReconcilerResponse, ReconcilerOutput>(
    options.spawn("reconciler"),
    "reconciler",
  );
  const mesh = workerClient<MeshInput, MeshResponse, MeshOutput>(options.spawn("mesh"), "mesh");
  exitWithWorkers({ reconciler, mesh, dns: dns.client }, options.fatal);
  const acks = createAcks();
  const offline = createOfflineMode(options, { reconciler, mesh });
  const site =
    options.neighbours &&
    createSite({
      ...options.neighbours,
      dir: layersDir(options.dataDir),
      engineSocket: options.engineSocket,
      tell: reconciler.notify,
      log,
    });
  const natTunnel = createNatTunnelThread({ ...options, tls: () => offline.identity()?.tls });
  let containerDns: ContainerDns | undefined;
  const publishContainers = async (containers: StandaloneContainer[]) => {
    const { engineSocket } = options;
    const config = { engineSocket, engineServers: readEngineDns(engineSocket).servers, containers };
    const response = await dns.client.request({ type: "containers", config });
    assert(response.type === "containers-set", "unexpected response to containers");
    return response.problems;
  };
  const leases = createLeaseClient(options, offline.identity, reconciler.notify);
  reconciler.onOutput((output) => {
    leases.take(output);
    logVolumeProblems(log, output);
    logEngineChanges(log, output);
    if (output.type === "statuses") options.onStatuses(output);
    else if (output.type === "serving") offline.serving(output);
    else if (output.type === "awaited") offline.awaited(output.serviceNames);
    else if (output.type === "image-wanted" || output.type === "image-pulled") site?.take(output);
    else if (output.type === "cluster-image-wanted")
      void loadClusterImage(options, output.reference, reconciler.notify);
    else if (output.type === "volumes-new")
      void poolVolumes(options, output.request, reconciler.notify);
    else if (output.type === "volumes-changed") options.onVolumesChanged?.(output.event);
    else if (output.type === "container-gone") {
      options.onContainerGone();
      void containerDns?.refresh(false);
    } else if (output.type === "networks-present" || output.type === "swarm-ports") {
      mesh.notify(output);
    } else if (output.type === "engine-outage") {
      logOutage(log, output.outage);
      options.onDescriptionChanged();
    } else if (output.type === "description-changed") {
      const { EngineVersion: engine } = output.description.Engine;
      log.info({ engine }, "The Docker Engine's version or settings changed");
      options.onDescriptionChanged();
    }
  });
  const queries = workerQueries({ reconciler, mesh });
  const meshProblem = followMesh(mesh, queries, { ...options, acks, natTunnel });
  forwardTaskLookups(dns.client, options.leaderConnection);
  const stopBoth = () =>
    Promise.all([reconciler.stop({ type: "stop" }), mesh.stop({ type: "stop" }), natTunnel.stop()]);
  const stopAll = async () => {
    containerDns?.stop();
    await stopBoth();
    await dns.client.stop({ type: "stop" });
  };
  const { engineSocket, apiSocket, dataDir } = options;
  try {
    const channel = new MessageChannel();
    await dns.client.request({ type: "link" }, { port: channel.port1 });
    const ready = await mesh.request(
      { type: "init", dir: meshDir(dataDir), backend: options.meshBackend, proxyDir: PROXY_DIR },
      { port: channel.port2 },
    );
    await dns.ready;
    assert(ready.type === "ready", "unexpected response to init");
    const engine = createEngine(engineSocket, () => Date.now());
    containerDns = startContainerDns({ engine, publish: publishContainers, log });
    const dir = join(dataDir, "node");
    const socketOption = apiSocket === undefined ? {} : { apiSocket };
    await reconciler.request({ type: "init", engineSocket, dir, ...socketOption });
    log.info({ backend: ready.backend, notes: ready.notes }, "Mesh ready");
    const { settings, peers } = await loadTable(meshDir(dataDir));
    site?.start(settings?.nodeId, peers.values());
  } catch (error) {
    await stopAll();
    throw error;
  }
  const certificates = startNodeCertificates({
    dataDir,
    connection: () => options.leaderConnection?.(),
    publish: (list) => components.setProxyCertificates(list),
    log,
  });
  /** This node's ID, taken from the `settings` item that the leader sends. */
  let nodeId: NodeId | undefined;
  const components: LocalComponents = {
    assign: ({ type, put, removed, isAckWanted }, applied) => {
      for (const { kind, body } of put) if (kind === "settings") ({ nodeId } = body);
      const change = {
        type: "assignments" as const,
        isComplete: type === "complete",
        removed,
      };
      site?.assign({ type, put, removed });
      certificates.assign({ type, put, removed });
      reconciler.notify({ ...change, put: filterForReconciler(put, nodeId) });
      const mark = isAckWanted ? { mark: acks.expect(applied) } : {};
      mesh.notify({ ...change, put: filterForMesh(put), ...mark });
    },
    ...queries,
    describe: async () => ({
      ...(await queries.describe()),
      ...meshProblem.describe(),
      ...leases.describe(),
    }),
    refreshContainerDns: async (isAttached) => containerDns?.refresh(isAttached),
    reportAll: () => {
      reconciler.notify({ type: "report-all" });
      offline.managersBack();
      natTunnel.tryAgain();
    },
    managersLost: offline.managersLost,
    nodeRemoved: () => {
      for (const thread of [reconciler, mesh]) thread.notify({ type: "node-removed" });
    },
    followClock: (error) => reconciler.notify({ type: "clock", error }),
    moved: (move) => mesh.notify({ type: "moved", ...move }),
    setProxyCertificates: (certificates) =>
      mesh.notify({ type: "proxy-certificates", certificates }),
    stop: async (wipe) => {
      offline.stop();
      meshProblem.stop();
      await site?.end();
      await certificates.stop(wipe);
      if (!wipe) {
        // Leave the DNS thread running, so that it answers queries until the process exits.
        await stopBoth();
        return;
      }
      for (const dirOf of [layersDir, clusterImagesDir, projectFilesDir])
        await rm(dirOf(dataDir), { recursive: true, force: true });
      // Run every cleanup step even if one fails. For example, removing a network fails if a standalone container still
      // uses it.
      containerDns?.stop();
      const wipes = [
        // Restore the engine's own DNS resolver in the containers whose resolv.conf was changed to use shoal's.
        () => publishContainers([]),
        () => reconciler.request({ type: "wipe" }, { timeoutMs: WIPE_CONTAINERS_TIMEOUT_MS }),
        () => mesh.request({ type: "wipe" }, { timeoutMs: WIPE_MESH_TIMEOUT_MS }),
      ];
      const failures: unknown[] = [];
      for (const run of wipes) await run().catch((error: unknown) => failures.push(error));
      await stopAll();
      if (failures.length > 0) throw failures[0];
    },
  };
  return components;
}

function followMesh(
  mesh: LocalWorkers["mesh"],
  queries: Pick<LocalComponents, "askMesh">,
  to: LocalOptions & {
    acks: ReturnType<typeof createAcks>;
    natTunnel: ReturnType<typeof createNatTunnelThread>;
  },
) {
  const readStatus = () => queries.askMesh("status", DESCRIBE_TIMEOUT_MS);
  const problem = watchMeshProblem(readStatus, to.onDescriptionChanged);
  let brokenTunnels: BrokenTunnel[] = [];
  mesh.onOutput((output) => {
    if (output.type === "apply-failed") problem.failed(output.isLasting);
    if (output.type === "applied") to.acks.applied(output.mark);
    else if (output.type === "encryption") to.onEncryption(output.encryption);
    else if (output.type === "passage") to.natTunnel.follow(output.plan);
    else if (output.type === "broken-tunnels") {
      brokenTunnels = output.tunnels;
      to.log.info({ brokenTunnels }, "The list of tunnels that carry no traffic has changed");
      to.onDescriptionChanged();
    } else logMeshProblem(to.log, output);
  });
  return {
    stop: problem.stop,
    describe: () => ({ ...problem.describe(), ...(brokenTunnels.length > 0 && { brokenTunnels }) }),
  };
}

/** Ends the process if one of the threads dies. */
function exitWithWorkers(
  clients: Record<string, Pick<LocalWorkers["mesh"], "onExit">>,
  fatal: LocalOptions["fatal"],
): void {
  for (const [name, client] of Object.entries(clients)) {
    client.onExit((exit) => {
      if (exit.wasAsked) return;
      fatal(`The ${name} worker thread exited unexpectedly`, {
        code: exit.code,
        err: exit.error?.stack,
      });
    });
  }
}

function workerQueries({
  reconciler,
  mesh,
}: LocalWorkers): Pick<
  LocalComponents,
  | "describe"
  | "keepsNetworkOf"
  | "ensureImage"
  | "sandboxStep"
  | "use"
  | "askMesh"
  | "stopTasks"
  | "holdImages"
  | "renewLeases"
> {
  return {
    renewLeases: () =>
      reconciler
        .request({ type: "renew-leases" }, { timeoutMs: LAST_RENEWAL_TIMEOUT_MS })
        .catch(() => undefined),
    stopTasks: async () => {
      const response = await reconciler.request(
        { type: "stop-tasks" },
        { timeoutMs: STOP_TASKS_TIMEOUT_MS },
      );
      assert(response.type === "tasks-stopped", "unexpected response to stop-tasks");
      return response.left;
    },
    holdImages: async (work) => {
      try {
        const response = await reconciler.request(
          { type: "hold-images" },
          { timeoutMs: HOLD_IMAGES_TIMEOUT_MS },
        );
        assert(response.type === "images-held", "unexpected response to hold-images");
        return await work(response.references);
      } finally {
        reconciler.notify({ type: "release-images" });
      }
    },
    describe: async () => {
      const response = await reconciler.request(
        { type: "describe" },
        { timeoutMs: DESCRIBE_TIMEOUT_MS },
      );
      assert(response.type === "description", "unexpected response to describe");
      return response.description;
    },
    keepsNetworkOf: async (attachmentId) => {
      const response = await reconciler.request(
        { type: "is-kept", attachmentId },
        { timeoutMs: ATTACHMENT_QUERY_TIMEOUT_MS },
      );
      assert(response.type === "kept", "unexpected response to is-kept");
      return response.isKept;
    },
    ensureImage: async (image) => {
      await reconciler.request({ type: "ensure-image", image }, { timeoutMs: PULL_TIMEOUT_MS });
    },
    sandboxStep: async (step) => {
      await reconciler.request({ type: "sandbox", step }, { timeoutMs: PULL_TIMEOUT_MS });
    },
    use: async (past) => {
      const historyOption = past === undefined ? {} : { past };
      const response = await reconciler.request(
        { type: "use", ...historyOption },
        { timeoutMs: USAGE_TIMEOUT_MS },
      );
      assert(response.type === "use", "unexpected response to use");
      return response.use;
    },
    askMesh: async (type, timeoutMs, params) => {
      const response = await mesh.request({ type, ...params }, { timeoutMs });
      assert(response.type === type, `unexpected response to ${type}`);
      return response as MeshResponseTo<typeof type>;
    },
  };
}

function logMeshProblem(
  log: Logger,
  output: Extract<MeshOutput, { type: "proxy-problem" | "repaired" | "apply-failed" }>,
): void {
  if (output.type === "proxy-problem")
    log.warn({ err: output.message }, "The HTTP proxy of this node has a problem");
  else if (output.type === "repaired")
    log.warn(
      { what: output.what },
      "Repaired drift: restored overlay network routes, devices or firewall rules that were changed or removed outside shoal",
    );
  else
    log.error(
      { err: output.message },
      "Failed to configure the overlay networks' routes and firewall rules in the kernel",
    );
}

function logOutage(log: Logger, outage: EngineOutage | undefined): void {
  if (!outage) {
    log.info("Docker Engine is available again: this node accepts tasks");
    return;
  }
  const text = `${describeOutage(outage)}: this node accepts no tasks until you ${outageRemedy("this host")}`;
  log.warn({ reason: outage.reason }, text);
}

async function loadClusterImage(
  options: LocalOptions,
  reference: string,
  notify: (input: ReconcilerInput) => void,
): Promise<void> {
  try {
    await options.loadClusterImage?.(reference);
    notify({ type: "cluster-image-loaded", reference });
  } catch (error) {
    notify({ type: "cluster-image-loaded", reference, error: reasonOf(error) });
  }
}

async function poolVolumes(
  options: LocalOptions,
  task: FirstStart,
  notify: (input: ReconcilerInput) => void,
): Promise<void> {
  const error = await options.poolNewVolumes?.(task).catch(reasonOf);
  notify({ type: "volumes-pooled", taskId: task.taskId, ...(error && { error }) });
}

/** Returns the directory of the layers that this node stores for the cluster (agent/features/images/store). */
export function clusterImagesDir(dataDir: string): string {
  return join(dataDir, "images");
}

/** Returns the directory of the cached image layers that this host shares with other hosts at its location. */
function layersDir(dataDir: string): string {
  return join(dataDir, "layers");
}

/**
 * Tracks callbacks that wait for the mesh thread to apply an update. Updates are numbered, and confirming one also
 * confirms all earlier ones.
 */
function createAcks() {
  let newest = 0;
  const waiting = new Map<number, () => void>();
  return {
    expect: (applied: () => void): number => {
      newest += 1;
      waiting.set(newest, applied);
      if (waiting.size > ACKS_MAX) waiting.delete(newest - ACKS_MAX);
      return newest;
    },
    applied: (upTo: number): void => {
      for (const [mark, applied] of waiting) {
        if (mark > upTo) break;
        waiting.delete(mark);
        applied();
      }
    },
  };
}

function logSharedVolumes(log: Logger, statuses: { taskId: string; status: TaskStatus }[]): void {
  for (const { taskId, status } of statuses) {
    if (status.err?.startsWith(SHARED_WITH_SWARM))
      log.error({ task: taskId, err: status.err }, "A task shares a volume with Docker Swarm");
  }
}

function logVolumeProblems(log: Logger, output: ReconcilerOutput): void {
  if (output.type === "statuses") logSharedVolumes(log, output.statuses);
  if (output.type !== "wrong-volume") return;
  log.warn(
    { task: output.taskId, err: output.problem },
    'A stateful task waits for its volume; bring the disk back, or see "shoal why" on a manager',
  );
}

function logEngineChanges(log: Logger, output: ReconcilerOutput): void {
  if (output.type === "network-failed") {
    log.warn(
      { network: output.networkId, err: output.message },
      "Failed to create a network in the Docker Engine",
    );
  } else if (output.type === "pin-failed") {
    log.warn(
      { container: output.containerId, err: output.message },
      "Failed to protect a task's volumes from later mounts",
    );
  } else if (output.type === "hold-failed") {
    log.warn({ err: output.message }, "Failed to protect a volume from pruning");
  } else if (output.type === "mark-failed") {
    log.warn({ path: output.path, err: output.message }, "Failed to mark a host directory");
  } else if (output.type === "leftover-removed") {
    log.info(
      { network: output.name },
      "Removed an earlier cluster's network that conflicted with a new one",
    );
  }
}
