/**
 * One run of a simulated agent. The node lifecycle, session, reconciler, manager, RPC handlers and connection pool are
 * the real code. Threads, files, certificates and connections are fakes.
 */
import { pino } from "pino";
import { workerClient } from "../../../agent/platform/host/worker-client.ts";
import {
  startVolumeReporter,
  type VolumeReporter,
} from "../../../agent/features/volumes/inventory/reporter.ts";
import { operationController } from "../../../agent/manager/operation-runner.ts";
import { driveMove } from "../../../agent/features/volumes/move/driver.ts";
import { createLogRelay } from "../../../agent/features/monitoring/logs/legacy-relay.ts";
import { createControllerRunner } from "../../../agent/manager/controller.ts";
import { levelController } from "../../../agent/manager/level-controller.ts";
import { roleController } from "../../../agent/manager/role-manager.ts";
import { managerRpc } from "../../../agent/manager/manager-handlers.ts";
import { type Manager, startManagerWithWorkers } from "../../../agent/manager/manager.ts";
import type { CertificateRenewer, CertificateDeps } from "../../../agent/node/identity/renewal.ts";
import { resumeMember, stopNode } from "../../../agent/node/lifecycle/resume.ts";
import {
  createLifecycleCore,
  type Lifecycle,
  type LifecycleDeps,
  type ManagerThreads,
  type NodeFiles,
  type ThreadsOptions,
} from "../../../agent/node/lifecycle/context.ts";
import type { LocalComponents } from "../../../agent/node/local/components.ts";
import {
  filterForMesh,
  filterForReconciler,
} from "../../../agent/node/session/assignment-filter.ts";
import { rebuildState } from "../../../agent/node/lifecycle/rebuilding.ts";
import type { Session } from "../../../agent/node/session/session.ts";
import { type Identity, managerOf } from "../../../agent/node/lifecycle/state.ts";
import { createImages } from "../../../agent/runtime/reconciler/image.ts";
import { createDockerNetworks } from "../../../agent/runtime/reconciler/networks.ts";
import { startReconciler } from "../../../agent/runtime/reconciler/reconciler.ts";
import { assert } from "../../../core/assert.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { NodeRole } from "../../../core/objects/node.ts";
import type { Host as RaftHost } from "../../../core/raft/host.ts";
import { clusterLevel, FIRST_LEVEL } from "../../../core/store/levels.ts";
import type { MemoryRows } from "../../../core/store/memory-rows.ts";
import { crash } from "../../../core/threads/crash.ts";
import type {
  ConsensusResponse,
  ConsensusInput,
  ConsensusOutput,
  ConsensusToState,
  StateResponse,
  StateInput,
  StateOutput,
  StateToConsensus,
} from "../../../core/threads/protocol.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type { ConnectOptions } from "../../../net/rpc/client.ts";
import { createPool } from "../../../net/rpc/pool.ts";
import { createDisk } from "../disk.ts";
import { startConsensusThread } from "./consensus-thread.ts";
import { createCrashPoints, type CrashPoints } from "./crash-points.ts";
import type { AgentRun, HostContext, SimHost } from "./host.ts";
import { openSimJournal } from "./journal.ts";
import type { Certificate } from "./network.ts";
import { emptyStateFile } from "./state-store.ts";
import { startStateThread } from "./state-thread.ts";
import { createThreadChannel } from "./threads.ts";
import type { Process } from "./virtual-time.ts";
import { simMoveNodes, simMarkers, volumeListing } from "./volumes.ts";
import { shutDownTasks } from "../../../agent/node/lifecycle/host-shutdown.ts";

const SESSION_CONNECT_TIMEOUT_MS = 2_000;
const MESH_MS = 60;
const SILENT_LOG = pino({ level: "silent" });

/** The state shared by the components of one agent run. */
type Agent = {
  host: SimHost;
  process: Process;
  context: HostContext;
  crashes: CrashPoints;
  /** Only the `volumes` profile reports volumes and runs operations. */
  reporter?: VolumeReporter;
  /** The manager's threads, exposed to the checkers from the moment they start. */
  threads: { raft(): RaftHost | undefined; rows: MemoryRows; closeFile(): void } | undefined;
};

export function startAgent(host: SimHost, process: Process, context: HostContext): AgentRun {
  const agent: Agent = { host, process, context, crashes: createCrashPoints(), threads: undefined };
  if (context.faults.volumeActionsPerSecond) agent.reporter = startReporter(host);
  const core = createLifecycleCore({ log: tracingLog(agent), random: context.random });
  const life: Lifecycle = { ...core, deps: simPorts(agent) };
  const { now } = life;
  const given = { identity: identityOf(host), tls: tlsOf(host), local: startLocal(agent) };
  life.exclusive(() => resumeMember(life, given)).catch(crash);
  return {
    process,
    arm: (point) => {
      agent.crashes.armed = point;
    },
    manager: () => managerOf(now.state)?.manager,
    raft: () => agent.threads?.raft(),
    rows: () => agent.threads?.rows,
    session: (): Session | undefined =>
      now.state.type === "member" ? now.state.session : undefined,
    closeFiles: () => agent.threads?.closeFile(),
    stateDiffers: () => {
      if (now.state.type === "member") rebuildState(life, now.state, 0);
    },
    volumesChanged: (event) => agent.reporter?.volumesChanged(event),
    stop: () => stopNode(life, "restarts"),
    shutDown: async () => {
      await shutDownTasks(life);
      await stopNode(life, "shuts-down");
    },
  };
}

function startReporter(host: SimHost): VolumeReporter {
  return startVolumeReporter({
    engine: { getJson: async () => volumeListing(host) },
    markers: simMarkers(host),
    session: () => {
      const connection = host.life?.session()?.connection();
      if (!connection) return undefined;
      return {
        nodeId: mustHaveJoined(host).nodeId,
        send: (report) => connection.request("report-volumes", report, { timeoutMs: 5_000 }),
      };
    },
    log: SILENT_LOG,
  });
}

function simOperations({ host, context }: Agent, manager: Manager) {
  return operationController({
    manager,
    drivers: {
      move: (run) => {
        const nodes = simMoveNodes(host, context, run.operation.term ?? 0);
        return driveMove(run, { nodes, nowMs: () => Date.now() });
      },
    },
  });
}

// ---- disk ---------------------------------------------------------------------------------------

function mustHaveJoined({ identity }: SimHost) {
  assert(identity, "An agent can only run on a host that has joined");
  return identity;
}

function identityOf(host: SimHost): Identity {
  const { nodeId, managers, named } = mustHaveJoined(host);
  return {
    nodeId,
    clusterId: "simulated",
    listenAddr: host.addr,
    advertiseAddr: host.addr,
    dataPathAddr: `192.168.0.${host.name.replace(/\D/g, "")}`,
    managers,
    ...(named ? { named } : {}),
  };
}

/** Returns fake TLS credentials, whose certificate is just the node's role. */
function tlsOf(host: SimHost): TlsIdentity {
  return { certificatePem: mustHaveJoined(host).role, keyPem: "", caCertificatePem: "" };
}

function roleOf({ certificatePem }: Pick<TlsIdentity, "certificatePem">): NodeRole {
  return certificatePem === "manager" ? "manager" : "worker";
}

function simFiles({ host }: Agent): NodeFiles {
  const removeManagerState = () => {
    host.raftDisk = createDisk();
    host.stateFile = emptyStateFile();
    host.isRebuildPending = false;
  };
  return {
    saveIdentity: ({ managers, named }) => {
      host.identity = { ...mustHaveJoined(host), managers, ...(named ? { named } : {}) };
    },
    saveCertificate: (_tls, role) => {
      host.identity = { ...mustHaveJoined(host), role };
    },
    removeManagerState,
    removeManagerData: ({ identity: { nodeId } }) => {
      host.isRebuildPending = false;
      if (host.raftDisk.persistCount === 0) return;
      host.former = { nodeId, past: host.raftDisk.read() };
      removeManagerState();
    },
    isRebuildPending: () => host.isRebuildPending,
    putLogAside: () => {
      host.raftDisk = createDisk();
      host.isRebuildPending = true;
    },
    clearForRebuild: removeManagerState,
  };
}

// ---- injected dependencies ----------------------------------------------------------------------

function simPorts(agent: Agent): LifecycleDeps {
  const { host, process, context } = agent;
  const { random, faults, network } = context;
  const { level } = host;
  const knowsLevels = level > FIRST_LEVEL;
  const certificate = (): Certificate => {
    const { nodeId, role } = mustHaveJoined(host);
    return { nodeId, role };
  };
  const connect = (
    wish: Pick<ConnectOptions, "addr" | "timeoutMs" | "expectNodeId" | "minLevel">,
  ) =>
    network.connect({
      ...wish,
      process,
      certificate: certificate(),
      level,
      expectRole: "manager",
    });
  return {
    files: simFiles(agent),
    // The first release has no feature levels, and participates whatever the cluster's level is.
    levels: knowsLevels
      ? { max: level, of: clusterLevel }
      : { max: Number.POSITIVE_INFINITY, of: () => FIRST_LEVEL },
    readCertificate: (tls) => ({ role: roleOf(tls), notAfterMs: Number.POSITIVE_INFINITY }),
    createCertificateRenewer: keepCertificate,
    sign: async (_cluster, { role }) => role,
    createPool: (options) => createPool({ ...options, connect, jitter: () => random.next() }),
    connect: (_member, addr) => connect({ addr, timeoutMs: SESSION_CONNECT_TIMEOUT_MS }),
    describe: ({ local }) => local.describe(),
    onAssignments: ({ type }) => {
      if (type === "complete") agent.reporter?.sessionOpened();
    },
    startThreads: (_member, options) => startThreads(agent, options),
    serve: (_life, { identity: { nodeId } }, manager) =>
      managerRpc({ manager, nodeId, log: SILENT_LOG, random, sign: async (_, { role }) => role }),
    startServices: ({ log }, member, { manager, rpc }) => {
      const { raiseAfterMs } = faults;
      const controllers = [
        member.raft.controller,
        roleController({ manager, nodeId: member.identity.nodeId }),
        ...(knowsLevels ? [levelController({ manager, ownLevel: level, raiseAfterMs })] : []),
        ...(agent.reporter ? [simOperations(agent, manager)] : []),
      ];
      let ledTerm = 0;
      return {
        handlers: {},
        controllers: createControllerRunner(controllers, { manager, log, onBug: crash }),
        logs: createLogRelay({
          sessionOf: rpc.sessionOf,
          isLeader: () => manager.status().isLeader,
          admit: rpc.admitManager,
        }),
        seed: () => undefined,
        take: () => undefined,
        clusterChanged: () => undefined,
        statusChanged: ({ isLeader, term }) => {
          if (!isLeader || term === ledTerm) return;
          ledTerm = term;
          context.trace(host, `leads term ${term}`);
        },
        stop: () => undefined,
      };
    },
    listen: async (_member, { handlers, notes, admit }) => {
      const { raft } = notes;
      const listening = network.listen(host.addr, {
        process,
        admit,
        certificate,
        level,
        handlers,
        notes: {
          ...notes,
          raft: (body, connection) => {
            if (!context.isMoot(host, connection.peer)) raft?.(body, connection);
          },
        },
      });
      return { ...listening, setTls: () => undefined };
    },
  };
}

/** Fakes certificate renewal, because real cryptography would be too slow. */
function keepCertificate(ports: CertificateDeps): CertificateRenewer {
  return {
    renew: async () => {
      const answer = await ports.ask({ csrPem: "" });
      const { role, certificatePem, caCertificatePem } = answer;
      ports.use({ certificatePem, keyPem: "", caCertificatePem }, role);
      ports.onChanged();
      return role;
    },
    arm: () => undefined,
    disarm: () => undefined,
    followCa: () => undefined,
    status: () => undefined,
  };
}

/** Returns a logger that writes to the simulation's trace. */
function tracingLog({ host, context }: Agent) {
  const write = (line: string) => {
    const { msg, level: _, ...details } = JSON.parse(line) as { msg: string; level: number };
    const about = Object.keys(details).length > 0 ? ` ${JSON.stringify(details)}` : "";
    context.trace(host, `${msg}${about}`);
  };
  return pino({ level: "info", base: null, timestamp: false }, { write });
}

// ---- threads ----------------------------------------------------------------------------------------

async function startThreads(agent: Agent, options: ThreadsOptions): Promise<ManagerThreads> {
  const { host, process, context, crashes } = agent;
  const { time, random, faults } = context;
  const lines = { time, process, random, delayMsMax: () => faults.threadDelayMsMax };
  const stateThread = startStateThread({
    time,
    process,
    random,
    ownLevel: host.level,
    faults,
    crashes,
    file: host.stateFile,
    observer: context.observer(host),
    toConsensus: createThreadChannel(lines, (message: StateToConsensus) =>
      consensusThread.fromState(message),
    ),
  });
  const consensusThread = startConsensusThread({
    time,
    process,
    random,
    faults,
    crashes,
    disk: host.raftDisk,
    toState: createThreadChannel(lines, (message: ConsensusToState) =>
      stateThread.fromConsensus(message),
    ),
  });
  const { rows, closeFile } = stateThread;
  agent.threads = { raft: consensusThread.host, rows, closeFile };
  const manager: Manager = await startManagerWithWorkers(
    {
      ...options,
      dataDir: "",
      log: SILENT_LOG,
      onCrash: (name) => crash(new Error(`The ${name} thread exited unexpectedly`)),
    },
    {
      consensus: workerClient<ConsensusInput, ConsensusResponse, ConsensusOutput>(
        consensusThread.thread.worker,
        "consensus",
      ),
      state: workerClient<StateInput, StateResponse, StateOutput>(
        stateThread.thread.worker,
        "state",
      ),
      // The simulated threads are already connected, and ignore these ports.
      channel: { state: {} as never, consensus: {} as never },
      raftDir: "",
      stateDir: "",
      openReader: () => ({ read: (read) => read(stateThread.fileRows), close: () => {} }),
    },
  );
  return {
    // Direct Raft connections are not simulated, so all traffic goes through the pool.
    manager: { ...manager, setTls: () => undefined },
    disk: { space: () => ({ state: "ok", freeBytes: Number.MAX_SAFE_INTEGER, text: "" }) },
    stop: async () => {
      await manager.stop();
      closeFile();
      agent.threads = undefined;
    },
  };
}

/** Starts the real reconciler behind message queues. The mesh is faked by a delayed acknowledgement. */
function startLocal({ host, process, context, crashes }: Agent): LocalComponents {
  const { time, random, faults } = context;
  const lines = { time, process, random, delayMsMax: () => faults.threadDelayMsMax };
  const line = () => createThreadChannel<() => void>(lines, (act) => act());
  const [toMain, toReconciler] = [line(), line()];
  const docker = host.engine.portFor(process);
  const reconciler = startReconciler({
    docker,
    images: createImages(docker),
    networks: createDockerNetworks(docker, 1_500),
    files: {
      dirOf: (taskId) => `/run/${taskId}`,
      write: () => {},
      permit: (_taskId, start) => start(),
      remove: () => {},
    },
    store: openSimJournal(host.journal, crashes.pass),
    probes: host.engine.probes,
    // Simulated containers have no processes, and so no open ports.
    readOpenPorts: () => undefined,
    nowMs: () => Date.now(),
    output: (output) => {
      if (output.type === "engine-outage") toMain(() => host.life?.session()?.descriptionChanged());
      if (output.type !== "statuses") return;
      toMain(() => host.life?.session()?.reportStatuses(output.statuses, output.areAll));
    },
  });
  return {
    assign: (message, applied) => {
      const { type, put, removed, isAckWanted } = message;
      if (type === "complete") host.meshTable.clear();
      for (const key of removed) host.meshTable.delete(key);
      for (const item of filterForMesh(put)) host.meshTable.set(item.key, item);
      context.assigned(host, message);
      if (isAckWanted) setTimeout(applied, MESH_MS);
      const share = filterForReconciler(put, mustHaveJoined(host).nodeId);
      toReconciler(() =>
        reconciler.assignments({ isComplete: type === "complete", put: share, removed }),
      );
    },
    describe: () => reconciler.describe(),
    refreshContainerDns: async () => undefined,
    keepsNetworkOf: async (attachmentId) => reconciler.keepsNetworkOf(attachmentId),
    ensureImage: async () => undefined,
    sandboxStep: () => Promise.reject(new Error("the simulator runs backup jobs itself")),
    use: async () => ({ tasks: [] }),
    holdImages: (work) => work(reconciler.taskImages()),
    reportAll: () => toReconciler(() => reconciler.reportAll()),
    managersLost: () => toReconciler(() => reconciler.managersLost()),
    nodeRemoved: () => toReconciler(() => reconciler.nodeRemoved()),
    followClock: () => undefined,
    moved: () => undefined,
    setProxyCertificates: () => undefined,
    stopTasks: () => reconciler.stopTasks(),
    askMesh: async (type) => {
      throw new ClusterError("not-implemented", `The simulator has no mesh to handle ${type}`);
    },
    stop: () => reconciler.stop(),
  };
}
