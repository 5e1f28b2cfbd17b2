/**
 * One iteration ("pass") of the reconciler loop: reads the engine's state, reports changed task statuses, and starts
 * the container and network operations that are needed.
 */
import { assert } from "../../../core/assert.ts";
import type { UnixMs } from "../../../core/ids.ts";
import type { DesiredSet } from "./desired-set.ts";
import type { EngineLink } from "./engine-link.ts";
import type { EngineSnapshot } from "./engine-snapshot.ts";
import { type ExecuteDeps, executeStep } from "./execute.ts";
import { createFetchNotice } from "./fetch-notice.ts";
import type { LocalStore } from "./local-store.ts";
import type { NetworkChanges } from "./network-changes.ts";
import { dockerNetworkName } from "./networks.ts";
import type { Observed } from "./observed.ts";
import type { OfflineMode } from "./offline-mode.ts";
import type { OfflineReports } from "./offline-reports.ts";
import { type PlanInput, planNetworks, planTasks } from "./plan.ts";
import type { ProcessWatch } from "./process-watch.ts";
import type { ReconcilerOutput } from "./protocol.ts";
import { createRebootDetector } from "./reboot-detection.ts";
import type { RemoteTask } from "./start-order.ts";
import type { StepRunner } from "./step-runner.ts";
import { withIngressBridgeName } from "./swarm-guard.ts";
import type { DirectoryGuard } from "./directory-guard.ts";
import type { TaskLeases } from "./task-leases.ts";
import type { TaskRecords } from "./task-records.ts";
import type { EngineStep, HostShutdown, TaskStep } from "./task-step.ts";
import type { VolumeHolds } from "./volume-holds.ts";

/**
 * The maximum number of status changes of one task in one iteration of the reconciler loop. It guards against an
 * endless loop: a task goes through at most eight states.
 */
const REPORT_ROUNDS_MAX = 10;

/** Inputs that the reconciler updates between iterations of its loop. */
export type PassInputs = {
  /** How far this host's clock is ahead of the cluster's. */
  aheadMs: number;
  elsewhere: readonly RemoteTask[] | undefined;
  /**
   * Set while the node is cleaning up to leave the cluster. It is called once all containers, networks and stored task
   * state are gone.
   */
  onWiped: (() => void) | undefined;
  hostShutdown?: HostShutdown;
};

export type PassDeps = {
  io: ExecuteDeps & { store: LocalStore; isFirstSinceBoot?: boolean; nowMs(): UnixMs };
  set: DesiredSet;
  records: TaskRecords;
  engine: EngineLink;
  steps: StepRunner;
  networks: NetworkChanges;
  snapshot: EngineSnapshot;
  offlineMode: OfflineMode;
  offline: OfflineReports;
  processes: ProcessWatch;
  leases: TaskLeases;
  holds: VolumeHolds | undefined;
  directories: DirectoryGuard | undefined;
  inputs: Readonly<PassInputs>;
  output(message: ReconcilerOutput): void;
  isStopped(): boolean;
};

/**
 * Returns a function that runs one iteration of the reconciler loop, and resolves with the time at which the next
 * iteration is due, if any.
 */
export function createPass(deps: PassDeps): () => Promise<UnixMs | undefined> {
  const { io, set, records, engine, steps, networks, snapshot } = deps;
  const { offlineMode, offline, processes, leases, holds, inputs, output, isStopped } = deps;
  const { store, nowMs } = io;
  const detectReboot = io.isFirstSinceBoot ? createRebootDetector(records) : undefined;
  let networkLastUsedMs = new Map<string, UnixMs>();

  const desiredState = () => {
    const desired = set.now();
    return { ...desired, networks: withIngressBridgeName(desired.networks, snapshot.seen()) };
  };

  /** @throws {ClusterError} if the engine's state cannot be read. */
  const pass = async (): Promise<UnixMs | undefined> => {
    const clusterId = set.now().settings?.clusterId;
    if (clusterId === undefined) return undefined; // The node has not received its settings yet.
    steps.abortUnwanted(set.now());
    const { unansweredTaskIds, wakeAtMs = Infinity } = await snapshot.refresh(clusterId);
    if (isStopped()) return undefined;
    engine.observed();
    await processes.confirmExits(snapshot.seen().containers);
    if (isStopped()) return undefined;
    return Math.min(wakeAtMs, act(snapshot.seen(), clusterId, unansweredTaskIds) ?? Infinity);
  };

  const act = (
    seen: Observed,
    clusterId: string,
    unansweredTaskIds: ReadonlySet<string>,
  ): UnixMs | undefined => {
    const skippedTaskIds = () => steps.busyTaskIds().union(unansweredTaskIds);
    const desired = desiredState();
    // Ignore the containers of unknown tasks until a manager has sent the full list of assignments, because those tasks
    // may still be assigned to this node.
    const containers = store.hasCompleteSet()
      ? seen.containers
      : new Map([...seen.containers].filter(([taskId]) => desired.tasks.has(taskId)));
    detectReboot?.(containers);
    const input: PlanInput = {
      ...desired,
      records: records.all,
      attempts: steps.attempts,
      busyTaskIds: skippedTaskIds(),
      observed: { containers, networks: seen.networks, swarm: seen.swarm },
      dockerNetworkName,
      attachedNetworkIds: new Set(set.attachedNetworks().values()),
      nowMs: nowMs(),
      aheadMs: inputs.aheadMs,
      elsewhere: inputs.elsewhere,
      peerJobs: offline.peerJobs(),
      aloneFromMs: offlineMode.fromMs(),
      lostAtMs: offlineMode.lostAtMs(),
      hostShutdown: inputs.hostShutdown,
    };
    // The first call notes the watchdog's kills. The second gives up the leases of tasks before their end is reported.
    leases.sync();
    const plan = reportAll(deps, input);
    leases.sync();
    processes.track(containers);
    records.allObserved();
    // A host that leaves keeps its holders, because it may join again.
    const settings = store.hasCompleteSet() && !inputs.hostShutdown ? desired.settings : undefined;
    const holdsAtMs = settings && holds?.sync(settings.guardedVolumes ?? [], settings.keepsHolders);
    const marksAtMs = deps.directories?.sync(containers);
    void io.dataDirectories?.sync(containers, desired.tasks);
    const offlineAtMs = offline.publishServing();
    let hasBacklog = false;
    const heldUntilMs = plan.steps.map((step) => {
      const untilMs = step.type === "stop" ? offline.stopHeldUntilMs(step.taskId) : undefined;
      if (untilMs === undefined && !isRecordStep(step) && !begin(step)) hasBacklog = true;
      return untilMs;
    });
    records.setBacklog(hasBacklog);
    if (detectReboot && offlineMode.lostAtMs() !== undefined) offline.publishAwaited();
    const wakesAtMs = changeNetworks({ ...input, busyTaskIds: skippedTaskIds() }, clusterId);
    networks.notifyMesh(seen);
    // A leaving node does not wait for a network that a standalone container keeps in use.
    const remaining = [seen.containers, records.all, unansweredTaskIds];
    if (
      remaining.every(({ size }) => size === 0) &&
      (holds?.isSettled() ?? true) &&
      seen.networks.keys().every((id) => networks.isStuck(id))
    )
      inputs.onWiped?.();
    return earliest([
      plan.wakeAtMs,
      offlineAtMs,
      holdsAtMs,
      marksAtMs,
      ...heldUntilMs,
      ...wakesAtMs,
    ]);
  };

  /** Starts the needed network creations and removals. Returns the times at which to check again. */
  const changeNetworks = (input: PlanInput, clusterId: string): (UnixMs | undefined)[] => {
    const { observed } = input;
    const unused = () => new Map([...observed.networks.keys()].map((id) => [id, 0]));
    const lastUsedMs = inputs.onWiped ? unused() : networkLastUsedMs;
    const plan = planNetworks({ ...input, lastUsedMs });
    networkLastUsedMs = plan.lastUsedMs;
    const created = plan.create.map((network) =>
      networks.begin(network.id, () => io.networks.ensure(network, clusterId)),
    );
    const removed = plan.remove.map((id) => {
      const dockerId = observed.networks.get(id)?.dockerId;
      return dockerId ? networks.begin(id, () => io.networks.remove(dockerId)) : undefined;
    });
    return [plan.wakeAtMs, ...created, ...removed];
  };

  const begin = (step: EngineStep) =>
    steps.begin(step, (signal) => {
      const notice = createFetchNotice(records, step.taskId);
      return executeStep(io, {
        step,
        plugin: snapshot.pluginOf(step),
        desired: desiredState(),
        platform: engine.platform(),
        container: snapshot.seen().containers.get(step.taskId),
        unlistedPaths: records.all.get(step.taskId)?.status.unlistedPaths,
        signal,
        permitStart: (start) => leases.permit(step.taskId, start),
        holds: inputs.hostShutdown ? undefined : holds,
        directories: deps.directories,
        onFetch: notice.begin,
        onWrongVolume: (problem) => {
          if (!steps.attempts.get(step.taskId)?.message.startsWith(problem))
            output({ type: "wrong-volume", taskId: step.taskId, problem });
        },
      }).then((outcome) => {
        notice.end(outcome.type === "rate-limited" ? outcome.message : undefined);
        return outcome;
      });
    });

  return pass;
}

/**
 * Applies the planned steps that only update or delete a task's stored status, and replans until no such steps
 * remain. Returns the final plan. All of its steps call the engine.
 */
function reportAll({ io, records, steps }: PassDeps, input: PlanInput) {
  let plan = planTasks(input);
  for (let round = 0; plan.steps.some(isRecordStep); round++) {
    assert(
      round < REPORT_ROUNDS_MAX,
      "A task must not change state more than REPORT_ROUNDS_MAX times in one reconciler pass",
    );
    for (const step of plan.steps) {
      if (!isRecordStep(step)) continue;
      const { taskId } = step;
      const before = records.all.get(taskId)?.status.state;
      // If the task changed state or is being deleted, discard the result and retry backoff of its last engine
      // operation.
      if (step.type === "forget" || step.record.status.state !== before) {
        steps.attempts.delete(taskId);
      }
      if (step.type === "report") records.report(taskId, step.record);
      else {
        io.files.remove(taskId);
        records.forget(taskId);
      }
    }
    plan = planTasks(input);
  }
  return plan;
}

function isRecordStep(step: TaskStep): step is Exclude<TaskStep, EngineStep> {
  return step.type === "report" || step.type === "forget";
}

function earliest(times: readonly (UnixMs | undefined)[]): UnixMs | undefined {
  const known = times.filter((ms) => ms !== undefined);
  return known.length > 0 ? Math.min(...known) : undefined;
}
