/**
 * The loop that makes this node have what is assigned to it: observe → plan → execute, again and again. Everything is
 * decided in plan.ts from what was observed; an event, an answer or an assignment only wakes the loop up. Owns the
 * node's task records (what was reported) and the attempts.
 *
 * Invariants:
 * R1. One pass at a time; at most one engine step a task, and none is planned for it before an observation that began
 *     after that step's end.
 * R2. A status is in the journal before it is reported.
 * R3. While the engine is away no engine step is planned, and statuses follow only the containers' processes
 *     (process-watch.ts). The same holds for a single task whose container the engine does not report.
 * R4. Without the node's settings (cluster id) nothing is touched; without a complete set ever seen, nothing is
 *     removed.
 * R5. While no manager is in reach, tasks that end are started again here (local-restart.ts): a site that has lost its
 *     way to the managers, or power as well, keeps its services.
 */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import { ClusterError } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { NodeDescription } from "../../core/objects/node.ts";
import { crash } from "../../core/threads/crash.ts";
import { createAlone } from "./offline-mode.ts";
import { createEngineLink } from "./engine-link.ts";
import type { ExecutePorts } from "./execute.ts";
import type { Journal } from "./local-store.ts";
import type { ClockError } from "../../net/pki/identity.ts";
import type { Running } from "../usage/sampler.ts";
import type { LivenessProbes } from "./liveness-probes.ts";
import { createLook, RESYNC_PERIOD_MS } from "./engine-snapshot.ts";
import { createNetworkChanges } from "./network-changes.ts";
import { createObserver } from "./observe.ts";
import type { Observed } from "./observed.ts";
import { createOfflineReports } from "./offline-reports.ts";
import { createPass, type PassInputs } from "./pass.ts";
import { startProcessWatch } from "./process-watch.ts";
import type { ReconcilerOutput } from "./protocol.ts";
import type { TaskElsewhere } from "./start-order.ts";
import { createStepRunner } from "./step-runner.ts";
import { createTaskRecords } from "./task-records.ts";
import type { TaskRecord } from "./task-step.ts";
import { createWantedSet } from "./desired-set.ts";

export type ReconcilerPorts = ExecutePorts & {
  /** Where the programs beside this process listen; `undefined` when it cannot be known. */
  readOpenPorts(pid: number): string[] | undefined;
  probes: LivenessProbes;
  journal: Journal;
  /** The host has been down since a reconciler ran here. */
  isFirstSinceBoot?: boolean;
  nowMs(): UnixMs;
  output(output: ReconcilerOutput): void;
};

export type Reconciler = {
  assignments(change: { isComplete: boolean; put: AssignmentItem[]; removed: string[] }): void;
  /** @throws {ClusterError} unavailable when the engine cannot be asked and has never described itself. */
  describe(): Promise<NodeDescription>;
  /** The tasks' containers that run, as they were seen last. */
  running(): Running[];
  /** Where the engine's data are; absent until it has told. */
  engineDataDir(): string | undefined;
  /** As `is-kept` of the protocol. */
  keepsNetworkOf(attachmentId: string): boolean;
  /** For a session that has begun. */
  reportAll(): void;
  /** No manager is in reach. */
  managersLost(): void;
  /** As `elsewhere` of the protocol. */
  runsElsewhere(tasks: readonly TaskElsewhere[]): void;
  /** What is known to be wrong with this host's clock, for jobs that run at times. */
  followClock(error: ClockError | undefined): void;
  /** @throws {ClusterError} deadline when something could not be removed; it is remembered then. */
  wipe(): Promise<void>;
  stop(): Promise<void>;
};

/** Wakings within this time become one pass. */
const WAKE_DELAY_MS = 5;
const WIPE_TIMEOUT_MS = 60_000;

/** Starts from the journal at once, before any manager or even the engine is reached. */
export function startReconciler(ports: ReconcilerPorts): Reconciler {
  const { docker, probes, journal, nowMs, output } = ports;
  const loop = startLoop(() => pass(), {
    nowMs,
    // R3: the engine is away, or answers what makes no sense.
    onFailure: (error) => engine.lost(error),
  });
  const { wake } = loop;
  const set = createWantedSet(journal);
  const records = createTaskRecords(journal, output);
  const observer = createObserver({
    docker,
    isKnown: (taskId, containerId) => records.all.get(taskId)?.status.container?.id === containerId,
    onLateAnswer: wake,
  });
  const engine = createEngineLink({
    docker,
    probes,
    journal,
    observer,
    nowMs,
    output,
    onEvent: wake,
  });
  const steps = createStepRunner({ nowMs, onEnd: wake });
  const networks = createNetworkChanges({
    nowMs,
    output,
    onEnd: () => {
      observer.markNetworksStale();
      wake();
    },
  });
  const look = createLook({ ports, set, engine, observer, steps, records, networks });
  const alone = createAlone(nowMs);
  const offline = createOfflineReports({ set, records, alone, nowMs, output });
  const processes = startProcessWatch({
    probes,
    set,
    records,
    engine,
    nowMs,
    onChecked: () => void offline.publishServing(),
  });
  const inputs: PassInputs = { aheadMs: 0, elsewhere: undefined, onWiped: undefined };
  const parts = { set, records, engine, steps, networks, look, alone, offline, processes };
  const pass = createPass({ ports, ...parts, inputs, isStopped: loop.isStopped });
  const managerHeard = () => {
    if (alone.lostAtMs() === undefined) return;
    alone.managerHeard();
    offline.storeLossTime();
  };
  wake();

  return {
    assignments: (change) => {
      managerHeard();
      if (!set.take(change)) return;
      steps.hastenPreparations();
      steps.abortUnwanted(set.now());
      wake();
    },
    describe: engine.describe,
    running: () => [...look.seen().containers.values()].filter(({ state }) => state === "running"),
    engineDataDir: engine.dataDir,
    keepsNetworkOf: (attachmentId) => {
      const networkId = set.attachedNetworks().get(attachmentId);
      // What is being removed was planned before the attachment came.
      return networkId !== undefined && !networks.isBusy(networkId);
    },
    reportAll: () => {
      managerHeard();
      records.wantAll();
      wake();
    },
    managersLost: () => {
      const isNews = alone.managersLost();
      offline.storeLossTime();
      if (isNews) wake();
    },
    runsElsewhere: (tasks) => {
      inputs.elsewhere = tasks;
      wake();
    },
    followClock: (error) => {
      inputs.aheadMs = Math.round(error?.aheadMs ?? 0);
      // Nobody knows better yet: it is at least as late as when the last run was.
      if (error?.isGuess)
        inputs.aheadMs = Math.min(inputs.aheadMs, nowMs() - lastKnownRunMs(records.all));
      wake();
    },
    wipe: async () => {
      if (set.wantNothing()) {
        const { promise: wiped, resolve } = Promise.withResolvers<boolean>();
        const timer = setTimeout(() => resolve(false), WIPE_TIMEOUT_MS);
        inputs.onWiped = () => resolve(true);
        networks.forgetTries();
        wake();
        const isDone = await wiped;
        clearTimeout(timer);
        inputs.onWiped = undefined;
        if (!isDone) throw notWiped(look.seen());
      }
      set.forget();
      records.clear();
      steps.attempts.clear();
      journal.clear();
    },
    stop: async () => {
      const ended = loop.stop();
      processes.stop();
      records.stop();
      engine.close();
      await ended;
      engine.close();
      journal.close();
    },
  };
}

function lastKnownRunMs(records: ReadonlyMap<string, TaskRecord>): UnixMs {
  const times = [...records.values()].map(({ overAtMs, again }) => overAtMs ?? again?.runAtMs ?? 0);
  return Math.max(0, ...times);
}

function notWiped({ containers, networks }: Observed): ClusterError {
  return new ClusterError(
    "deadline",
    `Cannot remove all task containers and networks in ${WIPE_TIMEOUT_MS / 1_000} s: ${containers.size} containers and ${networks.size} networks are left; see that the Docker Engine runs and that no other container uses these networks`,
  );
}

/**
 * Runs `pass` whenever it is woken, one at a time (R1), and at the time that the last one gave, at least every
 * RESYNC_PERIOD_MS.
 */
function startLoop(
  pass: () => Promise<UnixMs | undefined>,
  {
    nowMs,
    onFailure,
  }: { nowMs(): UnixMs /** Gives how long to wait. */; onFailure(error: ClusterError): number },
) {
  let isStopped = false;
  let isPassing = false;
  let isDue = false;
  let current = Promise.resolve();
  let timer: Timer | undefined;

  const scheduleIn = (delayMs: number) => {
    clearTimeout(timer);
    timer = setTimeout(() => {
      isPassing = true;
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
      isPassing = false;
    }
    if (!isStopped) scheduleIn(isDue ? WAKE_DELAY_MS : Math.max(delayMs, WAKE_DELAY_MS));
  };
  return {
    wake: () => {
      if (isStopped) return;
      if (isPassing) isDue = true;
      else scheduleIn(WAKE_DELAY_MS);
    },
    isStopped: () => isStopped,
    /** Resolves when the pass under way has ended. */
    stop: (): Promise<void> => {
      isStopped = true;
      clearTimeout(timer);
      return current;
    },
  };
}
