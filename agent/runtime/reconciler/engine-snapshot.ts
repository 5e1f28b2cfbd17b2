/**
 * Takes a snapshot of the engine's containers, networks and plugins for each iteration of the reconciler loop. Also
 * records the results of the task operations (prepare, start, stop, remove) that have finished since the previous
 * snapshot.
 */
import type { UnixMs } from "../../../core/ids.ts";
import { WAITING_FOR_SWARM } from "../../../core/objects/swarm-conflict.ts";
import { taskName } from "../../../core/objects/task.ts";
import { managedNetworkIds } from "./container-spec.ts";
import type { EngineLink } from "./engine-link.ts";
import type { ExecuteDeps } from "./execute.ts";
import type { NetworkChanges } from "./network-changes.ts";
import type { Observation, Observer } from "./observe.ts";
import type { Observed } from "./observed.ts";
import {
  type EnginePlugin,
  hasNoPlugins,
  ownPlugins,
  pluginContainers,
  pluginName,
  takenOverPlugins,
} from "./plugins.ts";
import { createAnswerWatch } from "./answer-watch.ts";
import { createCheckWatch, type RunCheck } from "./check-watch.ts";
import { createPortWatch } from "./port-watch.ts";
import type { ProbeRoute } from "./probe-route.ts";
import type { FinishedStep, StepRunner } from "./step-runner.ts";
import type { SwarmWatch } from "./swarm-watch.ts";
import type { TaskRecords } from "./task-records.ts";
import type { EngineStep } from "./task-step.ts";
import type { DesiredSet } from "./desired-set.ts";

/** How often all containers and networks are inspected again, in case an engine event was missed. */
export const RESYNC_PERIOD_MS = 10_000;

export type EngineSnapshot = {
  /**
   * Takes a new snapshot of the engine's state. After this, a task whose engine operation has finished may start its
   * next operation. Returns the tasks whose containers could not be inspected, and the time at which the next snapshot
   * is due.
   * @throws {ClusterError} if the engine's state cannot be read. The previous snapshot is then kept.
   */
  refresh(
    clusterId: string,
  ): Promise<{ unansweredTaskIds: ReadonlySet<string>; wakeAtMs: UnixMs | undefined }>;
  /** Returns the latest snapshot. */
  seen(): Observed;
  /**
   * Returns the plugin that `step` acts on, or undefined if its task is not a plugin task. For a `prepare` step, also
   * records that the task owns the plugin.
   */
  pluginOf(step: EngineStep): { name: string; isOwn: boolean } | undefined;
};

export function createEngineSnapshot(options: {
  io: Pick<ExecuteDeps, "plugins"> & {
    readOpenPorts(pid: number, isOnHost?: boolean): string[] | undefined;
    probeRoute?: ProbeRoute;
    runCheck?: RunCheck;
    nowMs(): UnixMs;
  };
  wake(): void;
  set: DesiredSet;
  engine: EngineLink;
  observer: Observer;
  steps: StepRunner;
  records: TaskRecords;
  networks: NetworkChanges;
  swarmWatch: SwarmWatch;
}): EngineSnapshot {
  const { io, set, engine, observer, steps, records, networks, swarmWatch } = options;
  const portWatch = createPortWatch(io.readOpenPorts);
  const { probeRoute, nowMs: now } = io;
  const addAnswers =
    probeRoute && createAnswerWatch({ probeRoute, nowMs: now, wake: options.wake });
  const addChecks = createCheckWatch(io.runCheck ?? (async () => true), options.wake);
  let resyncedAtMs = 0;
  let last: Observed = { containers: new Map(), networks: new Map() };
  let plugins: EnginePlugin[] = [];

  const markAffectedStale = ({ step, outcome }: FinishedStep) => {
    if ("containerId" in step) {
      observer.markStale(step.containerId, step.taskId);
      return;
    }
    // A `prepare` operation may have created networks and the task's container, so mark them for inspection. If the
    // container's ID is not known yet, use its name.
    const task = set.now().tasks.get(step.taskId);
    const createdId = outcome.type === "done" ? outcome.containerId : undefined;
    const containerRef =
      createdId ?? last.containers.get(step.taskId)?.id ?? (task && taskName(task));
    if (containerRef) observer.markStale(containerRef, step.taskId);
    if (!task || managedNetworkIds(task, set.now().networks).length > 0)
      observer.markNetworksStale();
  };
  const observe = async (clusterId: string, ended: FinishedStep[]) => {
    const nowMs = io.nowMs();
    if (await engine.ready()) networks.forceNotify();
    if (nowMs - resyncedAtMs >= RESYNC_PERIOD_MS || nowMs < resyncedAtMs) {
      observer.markAllStale();
      resyncedAtMs = nowMs;
    }
    for (const finished of ended) markAffectedStale(finished);
    const endedIds = new Set(ended.map(({ taskId }) => taskId));
    const observation = await observer.observe(clusterId, steps.busyTaskIds().difference(endedIds));
    const hasNone = !io.plugins || hasNoPlugins(set.now().tasks, records.all);
    plugins = hasNone ? [] : ((await io.plugins?.list()) ?? []);
    return observation;
  };
  const isTaskWaiting = () =>
    records.all.values().some(({ status }) => status.err?.startsWith(WAITING_FOR_SWARM));
  const recordFinishedStep = (ended: FinishedStep) => {
    const { taskId, outcome } = ended;
    const isKnown = set.now().tasks.has(taskId) || last.containers.has(taskId);
    steps.observed(ended, isKnown);
    const record = records.all.get(taskId);
    if (!isKnown || !record || outcome.type !== "done" || outcome.warning === undefined) return;
    const { warning, leftData } = outcome;
    records.put(taskId, { ...record, warning, ...(leftData && { leftData }) });
  };
  const withPlugins = (containers: Observed["containers"]) => {
    const { tasks } = set.now();
    for (const [taskId, record] of takenOverPlugins(plugins, tasks, records.all)) {
      records.put(taskId, record);
    }
    const asContainers = pluginContainers(plugins, tasks, records.all);
    return asContainers.size > 0 ? new Map([...containers, ...asContainers]) : containers;
  };

  return {
    refresh: async (clusterId) => {
      const ended = steps.takeEnded();
      let observation: Observation;
      let swarm: Awaited<ReturnType<SwarmWatch["refresh"]>>;
      try {
        observation = await observe(clusterId, ended);
        swarm = await swarmWatch.refresh({ isInSwarm: engine.isInSwarm(), isTaskWaiting });
      } catch (error) {
        steps.requeueEnded(ended);
        throw error;
      }
      for (const finished of ended) recordFinishedStep(finished);
      networks.observed(observation, last);
      // If a network has disappeared, retry failed task preparations at once. That network may have been blocking the
      // name or subnet of a new one.
      const isGone = (id: string) => !observation.networks.has(id);
      if ([...last.networks.keys()].some(isGone)) steps.resetPrepareBackoff();
      const containers = withPlugins(observation.containers);
      const polled = portWatch.poll(containers, set.now().tasks, records.all, io.nowMs());
      addAnswers?.(polled.containers, set.now());
      addChecks(polled.containers, set.now().tasks, records.all);
      last = { networks: observation.networks, containers: polled.containers, swarm: swarm?.usage };
      const wakeAtMs = swarm
        ? Math.min(swarm.wakeAtMs, polled.wakeAtMs ?? Infinity)
        : polled.wakeAtMs;
      return { unansweredTaskIds: observation.unansweredTaskIds, wakeAtMs };
    },
    seen: () => last,
    pluginOf: (step) => {
      const record = records.all.get(step.taskId);
      const spec = set.now().tasks.get(step.taskId)?.spec.PluginSpec;
      const name = spec ? pluginName(spec) : record?.plugin;
      if (name === undefined) return undefined;
      const isOwn =
        ownPlugins(records.all).has(name) || !plugins.some((plugin) => plugin.name === name);
      if (step.type === "prepare" && isOwn && record && record.plugin !== name) {
        records.put(step.taskId, { ...record, plugin: name });
      }
      return { name, isOwn };
    },
  };
}
