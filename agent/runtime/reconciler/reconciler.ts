/**
 * The control loop that runs this node's assigned tasks. Each iteration (a "pass") reads the engine's state, plans the
 * next step of each task in plan.ts, and executes the steps. Decisions depend only on that state: engine events,
 * finished steps and new assignments merely wake the loop.
 *
 * Invariants:
 * R1. Passes never overlap. A task has at most one engine step in progress, and its next step is planned only from
 * state that was read after the previous step finished.
 * R2. A status is written to node.db before it is reported.
 * R3. While the engine is unavailable, no engine step is planned, and statuses depend only on whether the containers'
 * processes are alive (process-watch.ts). The same holds for a single task whose container cannot be inspected.
 * R4. Nothing is changed until the node knows its cluster ID, and nothing is removed until it has received the full
 * list of its assignments.
 * R5. While no manager is reachable, exited tasks are restarted locally (local-restart.ts), so that disconnected nodes
 * keep their services running, even after a power failure.
 */
import type { Task } from "../../../core/objects/task.ts";
import { isRemoteServer } from "../../../core/placement/shared-servers.ts";
import { mayShareData } from "../../../core/objects/local-data.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import type { AssignmentItem } from "../../../core/dispatcher/assignment.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { JobReport } from "../../../core/objects/standby.ts";
import type { NodeId, UnixMs } from "../../../core/ids.ts";
import type { NodeDescription } from "../../../core/objects/node.ts";
import { crash } from "../../../core/threads/crash.ts";
import { createOfflineMode } from "./offline-mode.ts";
import { createEngineLink } from "./engine-link.ts";
import { type ExecuteDeps, stopOnWrongVolume } from "./execute.ts";
import type { LocalStore, TaskRecord } from "./local-store.ts";
import type { ClockError } from "../../../net/pki/identity.ts";
import type { RunningContainer } from "../usage/sampler.ts";
import type { LivenessProbes } from "./liveness-probes.ts";
import { createEngineSnapshot, RESYNC_PERIOD_MS } from "./engine-snapshot.ts";
import { createNetworkChanges } from "./network-changes.ts";
import { createObserver } from "./observe.ts";
import type { Observed, ObservedContainer } from "./observed.ts";
import { createOfflineReports } from "./offline-reports.ts";
import { createPass, type PassInputs } from "./pass.ts";
import type { ProbeRoute } from "./probe-route.ts";
import { startProcessWatch } from "./process-watch.ts";
import type { ReconcilerOutput } from "./protocol.ts";
import { runSandboxStep, type SandboxStep } from "./sandbox.ts";
import type { RemoteTask } from "./start-order.ts";
import { createStepRunner } from "./step-runner.ts";
import { createSwarmWatch, type SwarmReader } from "./swarm-watch.ts";
import { createTaskRecords, type TaskRecords } from "./task-records.ts";
import { createTaskLeases, type LeaseOptions } from "./task-leases.ts";
import type { RunCheck } from "./check-watch.ts";
import { createDesiredSet } from "./desired-set.ts";
import { stopForShutdown } from "./host-shutdown.ts";
import type { Holders } from "../../platform/engine/holders.ts";
import { createVolumeHolds } from "./volume-holds.ts";
import type { DirectoryDisk } from "../../platform/engine/directory-disk.ts";
import { createDirectoryGuard } from "./directory-guard.ts";

export type ReconcilerDeps = ExecuteDeps & {
  /** Returns the listening ports in the process's network namespace, or `undefined` if they cannot be read. */
  readOpenPorts(pid: number, isOnHost?: boolean): string[] | undefined;
  /** Without it, a route counts as working once its port is open. */
  probeRoute?: ProbeRoute;
  /** Without it, a healthy container passes every probe. */
  runCheck?: RunCheck;
  /** Hides later mounts of the host from the volumes of a container that is running. */
  pinVolumes?: (containerId: string) => void;
  /** Without them, a prune can delete the volumes of stopped tasks. */
  holders?: Holders;
  /** Without it, tasks start on whatever their host directories hold. */
  disk?: DirectoryDisk;
  /** Without it, tasks run without their leases. */
  leases?: LeaseOptions;
  probes: LivenessProbes;
  /** Reads the state of the engine's own Swarm mode. If absent, Swarm is ignored. */
  swarm?: SwarmReader;
  store: LocalStore;
  /** True if the host has rebooted since a reconciler last ran. */
  isFirstSinceBoot?: boolean;
  nowMs(): UnixMs;
  output(output: ReconcilerOutput): void;
};

export type Reconciler = {
  assignments(change: { isComplete: boolean; put: AssignmentItem[]; removed: string[] }): void;
  /**
   * Returns the node's description.
   * @throws {ClusterError} with code `unavailable` if the engine is unreachable and no earlier description is stored.
   */
  describe(): Promise<NodeDescription>;
  /** Returns the task containers that were running when the engine's state was last read. */
  running(): RunningContainer[];
  /** Returns the image references of the assigned tasks. */
  taskImages(): string[];
  /** Returns the directories of the engine's data and images, or none until the engine has responded. */
  engineDataDirs(): string[];
  /**
   * Returns true if the reconciler knows about this network attachment of a standalone container. It then does not
   * remove the attachment's network as unused.
   */
  keepsNetworkOf(attachmentId: string): boolean;
  sandbox(step: SandboxStep): Promise<void>;
  /** Reports every task's status again. Called after the agent has connected to a manager. */
  reportAll(): void;
  renewLeases(): Promise<void>;
  /** Records that no manager is reachable. */
  managersLost(): void;
  /** Restarts no more tasks, because their slots may run elsewhere, and stops those that could share their storage. */
  nodeRemoved(): void;
  /**
   * Updates the known state of tasks on other nodes. After a reboot, a local task uses this state to wait for its
   * dependencies before it restarts.
   */
  runsElsewhere(tasks: readonly RemoteTask[]): void;
  /** Records a peer's report of its cron jobs, or forgets the last one if `jobs` is undefined. */
  peerJobs(nodeId: NodeId, jobs: readonly JobReport[] | undefined): void;
  /**
   * Updates the known offset between this host's clock and the cluster's time, which is used to run cron jobs on time.
   */
  followClock(error: ClockError | undefined): void;
  /**
   * Removes all task containers and networks, then clears node.db.
   * @throws {ClusterError} with code `deadline` if a container or network could not be removed in time. The task
   * records in node.db are then kept.
   */
  wipe(): Promise<void>;
  /** Stops all task containers for a host shutdown, and returns the names of those that did not stop. */
  stopTasks(): Promise<string[]>;
  stop(): Promise<void>;
};

/**
 * The reconciler loop waits this long after a wake-up request, so that several requests are handled in one iteration.
 */
const WAKE_DELAY_MS = 5;
const WIPE_TIMEOUT_MS = 60_000;

/** Caps an offset that is only a guess. The cluster's time must not precede the last known run of a cron job. */
function clockOffsetMs(error: ClockError | undefined, sinceLastRunMs: () => number): number {
  const aheadMs = Math.round(error?.aheadMs ?? 0);
  return error?.isGuess ? Math.min(aheadMs, sinceLastRunMs()) : aheadMs;
}

function guardVolumes(deps: ReconcilerDeps, task: Task | undefined, container: ObservedContainer) {
  deps.pinVolumes?.(container.id);
  void stopOnWrongVolume(deps.docker, task ?? {}, container, (problem) =>
    deps.output({ type: "wrong-volume", taskId: container.taskId, problem }),
  );
}

function holdsOf({ holders, nowMs, output }: ReconcilerDeps, onSettled: () => void) {
  const onFailure = (message: string) => output({ type: "hold-failed", message });
  return holders && createVolumeHolds({ holders, nowMs, onFailure, onSettled });
}

/** Starts the loop from the state in node.db, without waiting for a manager or for the engine. */
export function startReconciler(deps: ReconcilerDeps): Reconciler {
  const { docker, probes, store, disk, nowMs, output } = deps;
  const loop = startLoop(() => pass(), {
    nowMs,
    // The engine is unreachable, or returned an unusable response.
    onFailure: (error) => engine.lost(error),
  });
  const { wake, isStopped } = loop;
  const set = createDesiredSet(store);
  const records = createTaskRecords(store, output);
  const observer = createObserver({
    docker,
    isKnown: (taskId, containerId) => records.all.get(taskId)?.status.container?.id === containerId,
    onLateAnswer: wake,
    onMount: (container) => guardVolumes(deps, set.now().tasks.get(container.taskId), container),
  });
  const swarmWatch = createSwarmWatch({ reader: deps.swarm, nowMs, output });
  const engine = createEngineLink({
    docker,
    probes,
    store,
    observer,
    nowMs,
    output,
    // A container is not inspected during a step, and the end of the step wakes the loop.
    onEvent: (taskId) => {
      if (taskId === undefined || !steps.isInProgress(taskId)) wake();
    },
    onSwarmEvent: swarmWatch.markStale,
  });
  const steps = createStepRunner({ nowMs, onEnd: wake });
  const onNetworkEnd = () => {
    observer.markNetworksStale();
    wake();
  };
  const networks = createNetworkChanges({ nowMs, output, onEnd: onNetworkEnd });
  const shared = { set, records, engine, steps, networks };
  const snapshot = createEngineSnapshot({ ...shared, io: deps, observer, swarmWatch, wake });
  const offlineMode = createOfflineMode(nowMs, () => isRemoved(records));
  const aheadMs = () => inputs.aheadMs;
  const offline = createOfflineReports({ ...shared, offlineMode, nowMs, aheadMs, output });
  const processes = startProcessWatch({
    probes,
    set,
    records,
    engine,
    wasSignalled: observer.wasSignalled,
    nowMs,
    onChecked: () => void offline.publishServing(),
  });
  const inputs: PassInputs = { aheadMs: 0, elsewhere: undefined, onWiped: undefined };
  const leases = createTaskLeases(deps.leases, { ...shared, snapshot, output, wake });
  const holds = holdsOf(deps, wake);
  const parts = { ...shared, snapshot, offlineMode, offline, processes, leases, holds };
  const directories = disk && createDirectoryGuard({ ...deps, ...shared, disk, isStopped });
  const pass = createPass({ io: deps, ...parts, directories, inputs, output, isStopped });
  const managerReached = () => {
    if (offlineMode.lostAtMs() === undefined) return;
    offlineMode.managerReached();
    offline.storeLossTime();
  };
  const running = () =>
    [...snapshot.seen().containers.values()].filter(({ state }) => state === "running");
  wake();

  return {
    assignments: (change) => {
      managerReached();
      const hasChanged = set.applyChange(change);
      leases.assigned();
      if (!hasChanged) return;
      leases.sync();
      steps.resetPrepareBackoff();
      steps.abortUnwanted(set.now());
      wake();
    },
    describe: engine.describe,
    running,
    taskImages: () => [...set.now().tasks.values()].map(({ spec }) => spec.ContainerSpec.Image),
    engineDataDirs: engine.dataDirs,
    sandbox: (step) =>
      runSandboxStep(deps, { settings: set.now().settings, platform: engine.platform() }, step),
    keepsNetworkOf: (attachmentId) => {
      const networkId = set.attachedNetworks().get(attachmentId);
      // Return false while an operation on the network is in progress. That operation may be removing the network, if
      // it started before the container's attachment was known.
      return networkId !== undefined && !networks.isBusy(networkId);
    },
    reportAll: () => {
      managerReached();
      markRemoval(records, false);
      records.requestFullReport();
      void leases.renewNow();
      wake();
    },
    renewLeases: leases.renewNow,
    managersLost: () => {
      const wasConnected = offlineMode.managersLost();
      offline.storeLossTime();
      if (wasConnected) wake();
    },
    nodeRemoved: () => {
      markRemoval(records, true);
      set.shutDown((task) => isSharingSlot(task, records));
      steps.abortUnwanted(set.now());
      wake();
    },
    runsElsewhere: (tasks) => {
      inputs.elsewhere = tasks;
      wake();
    },
    peerJobs: (nodeId, jobs) => {
      offline.takeJobs(nodeId, jobs);
      wake();
    },
    followClock: (error) => {
      inputs.aheadMs = clockOffsetMs(error, () => nowMs() - lastKnownRunMs(records.all));
      wake();
    },
    wipe: async () => {
      if (set.unassignAll()) {
        networks.resetBackoff();
        wake();
        if (!(await untilWiped(inputs))) throw wipeTimeoutError(snapshot.seen());
      }
      set.forget();
      records.clear();
      leases.sync();
      steps.attempts.clear();
      store.clear();
    },
    stopTasks: () =>
      stopForShutdown({
        set,
        running,
        isBusy: () => steps.isRunning("start") || steps.isRunning("stop"),
        isOffline: () => offlineMode.lostAtMs() !== undefined,
        isEngineDown: () => engine.outage() !== undefined,
        drainConnections: deps.drainConnections,
        enter: (stage) => {
          inputs.hostShutdown = stage;
          processes.stop();
          steps.removeStopLimit();
          offline.withdrawAll();
          wake();
        },
      }),
    stop: async () => {
      const ended = loop.stop();
      processes.stop();
      leases.stop();
      records.stop();
      engine.close();
      await ended;
      engine.close();
      store.close();
    },
  };
}

/** Resolves with false if the containers and networks are not gone in time. */
async function untilWiped(inputs: PassInputs): Promise<boolean> {
  const { promise: wiped, resolve } = Promise.withResolvers<boolean>();
  const timer = setTimeout(() => resolve(false), WIPE_TIMEOUT_MS);
  inputs.onWiped = () => resolve(true);
  const isDone = await wiped;
  clearTimeout(timer);
  inputs.onWiped = undefined;
  return isDone;
}

const isRemoved = ({ all }: TaskRecords) => all.values().some((it) => it.isNodeRemoved);

/** The mark is stored, because the host may reach no manager after its next boot. */
function markRemoval(records: TaskRecords, isMarked: boolean): void {
  for (const [taskId, { isNodeRemoved = false, ...rest }] of records.all)
    if (isNodeRemoved !== isMarked)
      records.put(taskId, isMarked ? { ...rest, isNodeRemoved: true } : rest);
}

const isSharingSlot = (task: Task, records: TaskRecords) =>
  (task.serviceLabels[STATEFUL_LABEL] === "true" && mayShareData(task.spec)) ||
  isRemoteServer(task, records.all.get(task.id)?.status.remoteTargets);

function lastKnownRunMs(records: ReadonlyMap<string, TaskRecord>): UnixMs {
  const times = [...records.values()].map(({ overAtMs, again }) => overAtMs ?? again?.runAtMs ?? 0);
  return Math.max(0, ...times);
}

function wipeTimeoutError({ containers, networks }: Observed): ClusterError {
  return new ClusterError(
    "deadline",
    `Cannot remove all task containers and networks within ${WIPE_TIMEOUT_MS / 1_000} s: ${containers.size} containers and ${networks.size} networks remain; check that the Docker Engine is running and that no other container uses these networks`,
  );
}

/**
 * Runs `pass` in a loop. Each call returns the time of the next call. The next call happens earlier if the loop is
 * woken, and after RESYNC_PERIOD_MS at the latest. Calls never overlap. If a call fails, `onFailure` returns the delay
 * before the retry.
 */
function startLoop(
  pass: () => Promise<UnixMs | undefined>,
  { nowMs, onFailure }: { nowMs(): UnixMs; onFailure(error: ClusterError): number },
) {
  let isStopped = false;
  let isPassRunning = false;
  let isDue = false;
  let current = Promise.resolve();
  let timer: Timer | undefined;

  const scheduleIn = (delayMs: number) => {
    clearTimeout(timer);
    timer = setTimeout(() => {
      isPassRunning = true;
      isDue = false;
      current = run().catch(crash);
    }, delayMs);
  };
  const run = async () => {
    let delayMs = RESYNC_PERIOD_MS;
    try {
      const wakeAtMs = await pass();
      if (wakeAtMs !== undefined) delayMs = Math.min(delayMs, wakeAtMs - nowMs());
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      delayMs = onFailure(error);
      isDue = false;
    } finally {
      isPassRunning = false;
    }
    if (!isStopped) scheduleIn(isDue ? WAKE_DELAY_MS : Math.max(delayMs, WAKE_DELAY_MS));
  };
  return {
    wake: () => {
      if (isStopped) return;
      if (isPassRunning) isDue = true;
      else scheduleIn(WAKE_DELAY_MS);
    },
    isStopped: () => isStopped,
    /** Stops the loop. Resolves when the iteration in progress has finished. */
    stop: (): Promise<void> => {
      isStopped = true;
      clearTimeout(timer);
      return current;
    },
  };
}
