/** A host's agent and engine. The volume reporter and the check before a start are the real code. */
import { pino } from "pino";
import { startVolumeReporter } from "../../../agent/features/volumes/inventory/reporter.ts";
import { ClusterError } from "../../../core/errors.ts";
import { newId } from "../../../core/ids.ts";
import { planVolumeReport } from "../../../core/inventory/reports.ts";
import { dataBindPaths } from "../../../core/objects/local-data.ts";
import type { NodeState } from "../../../core/objects/node.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import {
  isTaskDead,
  type Task,
  type TaskState,
  type TaskStatus,
  taskStateAtLeast,
} from "../../../core/objects/task.ts";
import { startProblem } from "../../../core/volumes/loss.ts";
import { volumesOf } from "../../../core/volumes/task-volumes.ts";
import { simMarkers, volumeListing } from "../cluster/volumes.ts";
import type { Ledger } from "./ledger.ts";
import { readinessOf } from "./traffic.ts";
import {
  chance,
  type Container,
  type Disk,
  type Host,
  isDirectory,
  type Sim,
  STACK,
} from "./types.ts";

const LOG = pino({ level: "silent" });
const DOWN_AFTER_MS = 5_000;
const STOP_MS_MAX = 4_000;
const JOB_MS = 2_000;
export const CRASHING_IMAGE = "crash:1";
/** Crashes only after its node has reported its volumes. */
export const LATE_CRASHING_IMAGE = "crash:2";

export function createHost(index: number): Host {
  return {
    id: `n${index}`,
    name: `host-n${index}`,
    engineId: `host-n${index}`,
    isOn: true,
    isCutOff: false,
    agentAtMs: 0,
    session: { isOpen: false, sinceMs: Date.now() },
    volumes: new Map(),
    written: new Map(),
    tasks: new Map(),
    containers: new Map(),
  };
}

export function ensureDisk(host: Host, name: string): Disk {
  if (!host.volumes.has(name)) host.reporter?.volumesChanged({ name, action: "create" });
  return host.volumes.getOrInsert(name, { content: undefined });
}

export function deleteDisk(host: Host, name: string): void {
  host.volumes.delete(name);
  host.reporter?.volumesChanged({ name, action: "delete" });
}

export const isMounted = ({ containers }: Host, name: string) =>
  containers.values().some(({ isRunning, names }) => isRunning && names.includes(name));

export function stopAgent(sim: Sim, host: Host, forMs: number): void {
  host.reporter?.stop();
  host.reporter = undefined;
  host.agentAtMs = sim.nowMs() + forMs;
  closeSession(sim, host);
}

export function closeSession(sim: Sim, host: Host): void {
  if (host.session.isOpen) host.session = { isOpen: false, sinceMs: sim.nowMs() };
}

function startReporter(sim: Sim, host: Host) {
  const delay = () => Bun.sleep(sim.random.next() * (chance(sim, 0.1) ? 1_500 : 30));
  const markers = simMarkers(host);
  // A recovery finds the data of a migration by its stack.
  const Labels = sim.hasDisaster ? { [STACK_LABEL]: STACK } : {};
  return startVolumeReporter({
    engine: {
      getJson: async () => ({
        Volumes: volumeListing(host)
          .Volumes.filter(({ Name }) => !isDirectory(Name))
          .map((it) => ({ ...it, Labels })),
        ID: host.engineId,
      }),
    },
    writingTasks: async () =>
      [...host.containers.values()].flatMap((it) =>
        it.isRunning && it.names.length > 0 ? it.task.id : [],
      ),
    markers: {
      read: (volume) => markers.read(volume),
      lastWritten: async (volume) => host.written.get(volume.Options?.["Name"] ?? ""),
      write: async (volume, marker) => {
        await markers.write(volume, marker);
        host.written.set(volume.Options?.["Name"] ?? "", marker);
      },
    },
    session: () => {
      if (!host.session.isOpen) return undefined;
      return {
        nodeId: host.id,
        send: async (report) => {
          await delay();
          const node = sim.view.node(host.id);
          if (!node || !host.session.isOpen) throw new ClusterError("unavailable", "no session");
          const context = { newId: newId(sim.random), nowMs: sim.nowMs() };
          const { actions, ...result } = planVolumeReport(sim.view, node, report, context);
          if (actions.length > 0) sim.propose(actions);
          sim.reports.receive(host.id)();
          if (result.isAhead) sim.count("state found outdated");
          const { index } = sim.view;
          await delay();
          if (!host.session.isOpen) throw new ClusterError("unavailable", "no session");
          return { ...result, index };
        },
      };
    },
    log: LOG,
  });
}

/** Advances the host by one tick. */
export function runHost(sim: Sim, ledger: Ledger, host: Host): void {
  const nowMs = sim.nowMs();
  const hasAgent = host.isOn && nowMs >= host.agentAtMs;
  if (hasAgent) host.reporter ??= startReporter(sim, host);
  const node = sim.view.node(host.id);
  const isConnected = hasAgent && !host.isCutOff && node !== undefined;
  if (isConnected !== host.session.isOpen) {
    host.session = { isOpen: isConnected, sinceMs: nowMs };
    if (isConnected) host.reporter?.sessionOpened();
  }
  for (const container of host.containers.values())
    if (container.isRunning && nowMs >= (container.endsAtMs ?? Infinity)) end(host, container);
  if (isConnected) {
    const assigned = sim.view
      .tasksByNode(host.id)
      .filter((it) => taskStateAtLeast(it.status.state, "assigned"));
    host.tasks = new Map(assigned.map((task) => [task.id, task]));
    for (const task of assigned) step(sim, ledger, host, task);
    for (const [id, container] of host.containers) {
      const task = host.tasks.get(id);
      if (task) container.task = task;
      if (!container.isRunning && !task) host.containers.delete(id);
      else if (!task || isTaskDead(task.status.state)) stop(sim, container);
    }
  } else if (hasAgent) {
    // Without the managers, a node restarts the tasks that a reboot has stopped.
    for (const { task, isRunning } of host.containers.values())
      if (!isRunning && task.status.state === "running" && task.desiredState === "running")
        start(sim, ledger, host, host.tasks.get(task.id) ?? task);
  }
  const isLate = nowMs - host.session.sinceMs >= DOWN_AFTER_MS;
  const state: NodeState = isConnected ? "ready" : isLate ? "down" : "unknown";
  if (node && node.status.state !== state && (node.status.state !== "down" || isConnected)) {
    const set = { status: { ...node.status, state } };
    sim.propose([{ type: "update", table: "node", id: host.id, set }]);
  }
}

function step(sim: Sim, ledger: Ledger, host: Host, task: Task): void {
  const { id, desiredState, status } = task;
  const { remoteTargets } = sim;
  const container = host.containers.get(id);
  const report = (state: TaskState, ports: Partial<TaskStatus> = {}) => {
    const facts = host.containers.has(id)
      ? { container: { id, pid: 1, exitCode: 0 }, ...(remoteTargets?.[0] && { remoteTargets }) }
      : {};
    const next = { state, atMs: sim.nowMs(), message: state, ...facts, ...ports };
    sim.propose([{ type: "task-status", id, nodeId: host.id, status: next }]);
  };
  if (isTaskDead(status.state)) return;
  if (desiredState === "shutdown" || desiredState === "remove") {
    if (container?.isRunning) stop(sim, container);
    else report("shutdown");
  } else if (container) {
    if (!container.isRunning) report(container.isComplete ? "complete" : "failed");
    else if (sim.hasRoutes) {
      const { seen, isWaiting } = readinessOf({ ...container, task }, sim.nowMs());
      const state = isWaiting ? "starting" : "running";
      const ports = {
        ...(seen && { portsSeen: seen }),
        ...(isWaiting && { isAwaitingPorts: true as const }),
      };
      if (state !== status.state) report(state, ports);
      else if (!Bun.deepEquals(seen, status.portsSeen))
        report(state, { ...ports, atMs: status.atMs });
    } else if (status.state !== "running" && chance(sim, 0.7)) report("running");
  } else if (status.state === "assigned") report("ready");
  // An earlier state can list a task whose container has been removed since.
  else if (status.state !== "ready") report("failed");
  else if (desiredState !== "ready" && start(sim, ledger, host, task)) report("starting");
}

function start(sim: Sim, ledger: Ledger, host: Host, task: Task): boolean {
  const local = [...volumesOf(task).map(({ name }) => name), ...dataBindPaths(task.spec)];
  const names = sim.remoteTargets ? [] : local;
  // As in the reconciler, a container of the same slot or of an unknown task is in the way.
  const isInWay = ({ task: other, names: mounted }: Container) =>
    host.tasks.has(other.id)
      ? other.serviceId === task.serviceId && other.slot === task.slot
      : mounted.some((name) => !isDirectory(name) && names.includes(name));
  const isHeld = host.containers.values().some((it) => it.isRunning && isInWay(it));
  const isRefused = task.expectedVolumes?.some((expected) => {
    const disk = host.volumes.get(expected.name);
    return startProblem(
      expected,
      disk && { marker: disk.marker, lastWritten: host.written.get(expected.name) },
    );
  });
  if (isHeld || isRefused || sim.mayStart?.(host, task) === false) return false;
  const container: Container = { task, names, isRunning: true, startedAtMs: sim.nowMs() };
  if (task.spec.ContainerSpec.Image === CRASHING_IMAGE) container.endsAtMs = sim.nowMs() + 1_500;
  if (task.spec.ContainerSpec.Image === LATE_CRASHING_IMAGE)
    container.endsAtMs = sim.nowMs() + 20_000;
  if (task.jobIteration !== undefined) container.endsAtMs = sim.nowMs() + JOB_MS;
  sim.onStart?.(host, container);
  ledger.started(host, container);
  host.containers.set(task.id, container);
  for (const name of names) {
    ensureDisk(host, name);
    host.reporter?.volumesChanged({ name, action: "use" });
  }
  return true;
}

function stop(sim: Sim, container: Container): void {
  container.endsAtMs ??= sim.nowMs() + sim.random.next() * STOP_MS_MAX;
}

function end(host: Host, container: Container): void {
  container.isRunning = false;
  container.isComplete = container.task.jobIteration !== undefined;
  for (const name of container.names) host.reporter?.volumesChanged({ name, action: "use" });
}

/** Clients reach the tasks that the managers know to be running. */
export function writeRows(sim: Sim, ledger: Ledger, host: Host): void {
  for (const container of host.session.isOpen ? host.containers.values() : []) {
    const task = sim.view.task(container.task.id);
    if (!container.isRunning || task?.status.state !== "running" || task.nodeId !== host.id)
      continue;
    container.task = task;
    const isZombie =
      task.desiredState !== "running" && host.session.sinceMs > container.startedAtMs;
    if (!isZombie) ledger.write(host, container);
  }
}
