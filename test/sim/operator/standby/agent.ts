/** A host's agent, reconciler and watchdog. The keeper of leases, the grant book and the reporter are the real code. */
import { pino } from "pino";
import { startVolumeReporter } from "../../../../agent/features/volumes/inventory/reporter.ts";
import { renewLeases } from "../../../../agent/manager/lease-controller.ts";
import { createLeaseKeeper } from "../../../../agent/runtime/fence/keeper.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { planVolumeReport } from "../../../../core/inventory/reports.ts";
import type { LeaseRequest } from "../../../../core/leases/request.ts";
import { asksBeforeStart } from "../../../../core/objects/lease.ts";
import { remoteVolumeMounts } from "../../../../core/objects/local-data.ts";
import { standbyPolicyOf } from "../../../../core/objects/standby-copy.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../../../../core/objects/task.ts";
import { stopsAfterMs } from "../../../../core/objects/when-silent.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import { createGrantBook } from "../../../../core/standby/grant-book.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { startProblem } from "../../../../core/volumes/loss.ts";
import { volumesOf } from "../../../../core/volumes/task-volumes.ts";
import { oneAtATimeByKey, within } from "../../../../net/wait.ts";
import { simMarkers, volumeListing } from "../../cluster/volumes.ts";
import { closeSession, ensureDisk, isMounted } from "../hosts.ts";
import { chance, type Container } from "../types.ts";
import type { Ledger } from "./ledger.ts";
import {
  type Agent,
  between,
  type Cluster,
  isAwake,
  type Machine,
  send,
  type TaskRecord,
  TICK_MS,
  unavailable,
  uptimeMs,
} from "./types.ts";

const LOG = pino({ level: "silent" });
/** These are the times of the session's heartbeats, the offline mode and agent/node/local/leases.ts. */
const SILENCE_MS = 2_400;
const OFFLINE_AFTER_MS = 5_000;
const LEADER_TIMEOUT_MS = 4_000;
const STANDBY_TIMEOUT_MS = 2_000;
const STOP_MS_MAX = 3_000;

/** Advances what needs no agent: the boot, the watchdog, the containers and their clients. */
export function runKernel(cluster: Cluster, ledger: Ledger, host: Machine): void {
  const nowMs = cluster.nowMs();
  if (!host.isOn) {
    host.boot = undefined;
    return;
  }
  if (!host.boot) {
    host.boot = { atMs: nowMs, leases: new Map() };
    host.isShuttingDown = false;
    for (const record of host.records.values())
      if (record.state === "running")
        Object.assign(record, { isInterrupted: true, hasEndedWithHost: true });
  }
  if (!host.reporter && nowMs >= host.agentAtMs) startAgent(cluster, ledger, host);
  const { agent } = host;
  const isOpen =
    agent?.session !== undefined &&
    agent.session.term === cluster.term &&
    isAwake(cluster, agent.process) &&
    !host.cuts.toLeader &&
    !host.cuts.fromLeader;
  if (!isOpen) closeSession(cluster, host);
  else if (!host.session.isOpen) host.session = { isOpen, sinceMs: nowMs };
  for (const [id, container] of host.containers) {
    if (!container.isRunning) continue;
    const untilMs = host.boot.leases.get(id)?.untilMs ?? Infinity;
    const isFenced = uptimeMs(cluster, host) >= untilMs + host.lagMs;
    ledger.write(host, container);
    if (!isFenced && nowMs < (container.endsAtMs ?? Infinity)) continue;
    container.isRunning = false;
    for (const name of container.names) host.reporter?.volumesChanged({ name, action: "use" });
    if (!isFenced) continue;
    Object.assign(host.records.get(id) ?? {}, { isInterrupted: true });
    cluster.trace(`${host.name} kills ${id.slice(0, 4)}`);
    cluster.count("killed by the fence");
  }
}

function startAgent(cluster: Cluster, ledger: Ledger, host: Machine): void {
  const { time } = cluster;
  const process = { name: host.name, isAlive: true, pausedUntilMs: 0, clock: host.clock };
  const startedAtMs = time.monotonicMs(process);
  const agent: Agent = {
    process,
    aloneSinceMs: startedAtMs,
    term: 0,
    inTurn: oneAtATimeByKey(),
    renewNow: async () => {},
    grants: createGrantBook({
      load: async (id) => host.grants.get(id),
      save: async (id, entry) => {
        if (entry) host.grants.set(id, entry);
        else host.grants.delete(id);
      },
      inTurn: oneAtATimeByKey(),
      runningMs: () => time.monotonicMs(process) - startedAtMs,
    }),
  };
  let reporter: ReturnType<typeof startReporter> | undefined;
  host.agent = agent;
  // Its timers must belong to the agent, whoever has changed a volume.
  host.reporter = {
    volumesChanged: (event) => time.post(process, 0, () => reporter?.volumesChanged(event)),
    sessionOpened: () => reporter?.sessionOpened(),
    stop: () => void (process.isAlive = false),
  };
  time.post(process, between(cluster, 0, TICK_MS), () => {
    reporter = startReporter(cluster, host, agent);
    const fence = startFence(cluster, ledger, host, agent);
    agent.renewNow = fence.renewNow;
    fence.sync();
    setInterval(() => {
      keepSession(cluster, host, agent);
      fence.sync();
      if (host.isBlocked) return;
      reconcile(cluster, ledger, host, { agent, fence });
      fence.sync();
      report(cluster, host, agent);
    }, TICK_MS);
  });
}

/** Returns the leader, if the agent's messages arrive there now and it can write. */
function reachedLeader(cluster: Cluster, host: Machine, { session }: Agent) {
  if (!session || session.isEnded || host.cuts.toLeader) return undefined;
  return session.term === cluster.term && isAwake(cluster, session.term.process)
    ? session.term
    : undefined;
}

function keepSession(cluster: Cluster, host: Machine, agent: Agent): void {
  const { view, time } = cluster;
  const { toLeader, fromLeader } = host.cuts;
  const nowMs = performance.now();
  const term = agent.session?.term ?? cluster.term;
  const isHeard = term && isAwake(cluster, term.process) && !toLeader && view.node(host.id);
  if (!agent.session && isHeard && !fromLeader && chance(cluster, 0.6)) {
    agent.session = { term, heardAtMs: nowMs };
    host.farewell = undefined;
    host.reporter?.sessionOpened();
    void agent.renewNow();
  }
  const { session } = agent;
  if (!session || !term) return;
  if (isHeard && !session.isEnded) {
    term.heardAtMs.set(host, time.monotonicMs(term.process));
    if (!fromLeader) session.heardAtMs = nowMs;
  }
  if (nowMs - session.heardAtMs >= SILENCE_MS || (session.isEnded && !fromLeader))
    Object.assign(agent, { session: undefined, aloneSinceMs: nowMs });
  else if (!fromLeader && isAwake(cluster, term.process)) {
    const tasks = (term.lastView ?? view).tasksByNode(host.id);
    host.tasks.clear();
    agent.isAssigned = true;
    for (const task of tasks)
      if (taskStateAtLeast(task.status.state, "assigned")) host.tasks.set(task.id, task);
  }
}

/** A node is ready only once it has reported all of its tasks. */
function report(cluster: Cluster, host: Machine, agent: Agent): void {
  const node = cluster.view.node(host.id);
  const term = reachedLeader(cluster, host, agent);
  if (!term || !node) return;
  const actions: StoreAction[] = [];
  for (const [id, { state: own, isAgain, isInterrupted }] of host.records) {
    const known = cluster.view.task(id)?.status.state;
    const state = isAgain && own === "starting" ? "running" : own;
    if (!known || isTaskDead(known) || taskStateAtLeast(known, state)) continue;
    const status = {
      state,
      atMs: Date.now(),
      message: state,
      ...(host.containers.has(id) && { container: { id, pid: 1, exitCode: 0 } }),
      ...(isInterrupted && state === "failed" && { isInterrupted: true as const }),
    };
    actions.push({ type: "task-status", id, nodeId: host.id, status });
  }
  const state = host.isShuttingDown ? "unknown" : "ready";
  if (node.status.state !== state && node.description && !host.farewell) {
    const { shutdown: _shutdown, ...rest } = node.description;
    const description = { ...rest, ...(host.isShuttingDown && { shutdown: "moving" as const }) };
    const status = { ...node.status, state, message: "" } as const;
    actions.push({ type: "update", table: "node", id: host.id, set: { status, description } });
  }
  if (actions.length > 0) cluster.commit(actions, "each");
}

function startReporter(cluster: Cluster, host: Machine, agent: Agent) {
  const { time, view } = cluster;
  const markers = simMarkers(host);
  /** The volumes have no paths, and the reporter asks for a volume's subvolume right after its marker. */
  let name = "";
  return startVolumeReporter({
    engine: { getJson: async () => ({ ...volumeListing(host), ID: host.engineId }) },
    writingTasks: async () =>
      [...host.containers.values()].flatMap((it) =>
        it.isRunning && it.names.length > 0 ? it.task.id : [],
      ),
    pool: {
      exists: () => host.pool !== undefined,
      groupOf: async () => host.volumes.get(name)?.group,
    },
    markers: {
      read: (volume) => markers.read(volume),
      lastWritten: async (volume) => host.written.get((name = volume.Options?.["Name"] ?? "")),
      write: async (volume, marker) => {
        const { Name = "" } = volume.Options ?? {};
        if (host.volumes.get(Name)?.isDangling) throw new Error("the link leads nowhere");
        await markers.write(volume, marker);
        host.written.set(Name, marker);
      },
    },
    session: () =>
      agent.session && {
        nodeId: host.id,
        send: async (listing) => {
          const delay = () => Bun.sleep(between(cluster, 0, chance(cluster, 0.1) ? 1_500 : 30));
          await delay();
          const [node, term] = [view.node(host.id), reachedLeader(cluster, host, agent)];
          if (!node || !term) throw unavailable("no session");
          const context = { newId: newId(cluster.random), nowMs: time.wallMs(term.process) };
          const { actions, ...result } = planVolumeReport(view, node, listing, context);
          if (actions.length > 0) cluster.commit(actions, "all");
          const { index } = view;
          await delay();
          if (!agent.session || host.cuts.fromLeader) throw unavailable("no session");
          return { ...result, index };
        },
      },
    log: LOG,
  });
}

type Fence = ReturnType<typeof startFence>;

/** Runs the keeper as agent/runtime/fence/run.ts does. */
function startFence(cluster: Cluster, ledger: Ledger, host: Machine, agent: Agent) {
  const { leases = new Map() } = host.boot ?? {};
  const askLeader = async (requests: LeaseRequest[]) => {
    const { session } = agent;
    if (!session) return undefined;
    const { process, manager } = session.term;
    let delayMs = 0;
    const work = async () => {
      const verdicts = await renewLeases(manager, host.id, requests);
      if (verdicts.some((it) => typeof it === "number")) delayMs = cluster.at("grant", host);
      return verdicts;
    };
    const replyMs = () => (host.cuts.fromLeader ? undefined : delayMs);
    const answer = host.cuts.toLeader
      ? new Promise<never>(() => {})
      : send(cluster, [agent.process, process], work, replyMs).catch((error: unknown) => {
          if (!(error instanceof ClusterError)) throw error;
          return "failed" as const;
        });
    for (let waitedMs = 0; waitedMs < LEADER_TIMEOUT_MS; waitedMs += TICK_MS) {
      const verdicts = await within(answer, TICK_MS);
      if (verdicts === "failed") break;
      for (const [index, { taskId }] of requests.entries())
        if (typeof verdicts?.[index] === "number") ledger.fenced(host.containers.get(taskId));
      // A delayed response is one that the node has received but not handled yet.
      if (verdicts ?? (agent.session !== session && delayMs === 0)) return verdicts;
    }
    return undefined;
  };
  const askStandby = async (taskId: string, leaseMs: number) => {
    const task = host.tasks.get(taskId);
    const names = task ? volumesOf(task).map(({ name }) => name) : [];
    if (!task || names.some((name) => !host.volumes.has(name))) return false;
    const [grantor, ...others] = names.flatMap((name) => host.sentTo.get(name) ?? []);
    if (!grantor) return true;
    const peer = cluster.hosts.find(({ id }) => id === grantor.nodeId);
    if (!peer?.agent || others.some(({ id }) => id !== grantor.id)) return false;
    const other = peer.agent;
    const work = async () =>
      !other.session &&
      performance.now() - other.aloneSinceMs >= OFFLINE_AFTER_MS &&
      other.grants.grant({ id: grantor.id, sourceId: host.id, leaseMs });
    const replyMs = () => (host.cuts.fromPeers || peer.cuts.toPeers ? undefined : 5);
    const answer =
      host.cuts.toPeers || peer.cuts.fromPeers
        ? new Promise<never>(() => {})
        : send(cluster, [agent.process, other.process], work, replyMs);
    const isGranted = (await within(answer, STANDBY_TIMEOUT_MS)) === true;
    if (isGranted) cluster.count("granted by a standby");
    return isGranted;
  };
  const keeper = createLeaseKeeper({
    askLeader,
    askStandby,
    onProblem: () => {},
    host: {
      nowMs: () => uptimeMs(cluster, host),
      load: () => [...leases.values()],
      put: (lease) => void leases.set(lease.taskId, lease),
      remove: ({ taskId }) => void leases.delete(taskId),
      hasProcesses: (id) => host.containers.get(id)?.isRunning === true,
      watch: async () => undefined,
    },
  });
  const follow = () => {
    const active = new Map<string, { containerId: string; lease: Task["lease"] }>();
    for (const task of host.tasks.values()) {
      const { id, lease } = task;
      const { state } = recordOf(host, task);
      if ((lease ?? keeper.held.has(id)) && (state === "starting" || state === "running"))
        active.set(id, { containerId: id, lease });
    }
    return keeper.sync(active);
  };
  let timer: Timer | undefined;
  let current: Promise<void> | undefined;
  let next: Promise<void> | undefined;
  const round = async () => {
    clearTimeout(timer);
    timer = undefined;
    follow();
    const delayMs = await keeper.renew();
    if (delayMs !== undefined) timer = setTimeout(() => void renewNow(), delayMs);
  };
  const renewNow = (): Promise<void> => {
    if (current) return (next ??= current.then(() => ((next = undefined), renewNow())));
    current = round()
      .catch((error: unknown) => cluster.violation("bug", String(error)))
      .finally(() => (current = undefined));
    return current;
  };
  const permits = new Map<string, boolean>();
  /** Follows `permit` in agent/runtime/reconciler/task-leases.ts. */
  const isPermitted = (task: Task) => {
    const { id } = task;
    if (agent.isAssigned || !asksBeforeStart(task)) return true;
    if (permits.get(id)) return permits.delete(id);
    if (permits.has(id)) return false;
    permits.set(id, false);
    void askStandby(id, 1).then((isGranted) =>
      isGranted ? permits.set(id, true) : permits.delete(id),
    );
    return false;
  };
  return {
    renewNow,
    sync(): void {
      if (host.tasks.size + keeper.held.size === 0) return;
      if (follow() || (keeper.held.size > 0 && !timer && !current)) void renewNow();
    },
    mayStart: (task: Task) =>
      isPermitted(task) && (!(task.lease ?? keeper.held.has(task.id)) || keeper.mayStart(task.id)),
  };
}

function recordOf({ records }: Machine, { id, status }: Task): TaskRecord {
  const record = records.get(id) ?? records.getOrInsert(id, { state: status.state });
  const isOwn = record.isAgain && !isTaskDead(status.state);
  if (!isOwn && !taskStateAtLeast(record.state, status.state)) record.state = status.state;
  return record;
}

/** Follows agent/runtime/reconciler/task-step.ts and local-restart.ts. */
function reconcile(
  cluster: Cluster,
  ledger: Ledger,
  host: Machine,
  { agent, fence }: { agent: Agent; fence: Fence },
): void {
  const stop = (container: Container) =>
    void (container.endsAtMs ??= cluster.nowMs() + between(cluster, 0, STOP_MS_MAX));
  const isAlone = !agent.session && performance.now() - agent.aloneSinceMs >= OFFLINE_AFTER_MS;
  for (const task of host.tasks.values()) {
    const [record, container] = [recordOf(host, task), host.containers.get(task.id)];
    const { state } = record;
    if (container) container.task = task;
    if (isTaskDead(state) || !shouldRun(task)) {
      if (container?.isRunning) stop(container);
      else if (!isTaskDead(state)) record.state = "shutdown";
      else if (isAlone && mayRestart(task, record))
        host.records.set(task.id, { state: "starting", isAgain: true });
    } else if (state === "running") {
      if (!container?.isRunning) record.state = "failed";
    } else if (host.isShuttingDown) continue;
    else if (state === "assigned") record.state = "ready";
    else if (state === "ready") {
      if (task.desiredState !== "ready") record.state = "starting";
    } else if (fence.mayStart(task) && start(cluster, ledger, host, task)) {
      record.state = "running";
      if (record.isAgain) cluster.count("restarted without a leader");
    }
  }
  for (const id of host.records.keys()) {
    if (host.tasks.has(id)) continue;
    const container = host.containers.get(id);
    if (container?.isRunning) stop(container);
    else for (const table of [host.containers, host.records]) table.delete(id);
  }
}

const mayRestart = (task: Task, { state, hasEndedWithHost }: TaskRecord) =>
  state === "failed" &&
  task.desiredState === "running" &&
  !isTaskDead(task.status.state) &&
  stopsAfterMs(task.serviceLabels) === undefined &&
  !(task.lease?.isArmed && !task.lease.hasStandby) &&
  !(hasEndedWithHost && remoteVolumeMounts(task.spec).length > 0);

function start(cluster: Cluster, ledger: Ledger, host: Machine, task: Task): boolean {
  const names = volumesOf(task).map(({ name }) => name);
  const isInWay = ({ task: other, names: mounted }: Container) =>
    host.tasks.has(other.id)
      ? other.serviceId === task.serviceId && other.slot === task.slot
      : mounted.some((name) => names.includes(name));
  const isRefused = task.expectedVolumes?.some((expected) => {
    const disk = host.volumes.get(expected.name);
    const lastWritten = host.written.get(expected.name);
    return startProblem(expected, disk && { marker: disk.marker, lastWritten });
  });
  if (isRefused || host.containers.values().some((it) => it.isRunning && isInWay(it))) return false;
  if (names.some((name) => host.volumes.get(name)?.isDangling)) return false;
  if (!poolNewVolumes(host, task, names)) return false;
  const container: Container = { task, names, isRunning: true, startedAtMs: cluster.nowMs() };
  for (const name of names) {
    ensureDisk(host, name);
    host.reporter?.volumesChanged({ name, action: "use" });
  }
  ledger.started(host, container);
  host.containers.set(task.id, container);
  return true;
}

/** Follows agent/platform/pool/first-start.ts. Returns false if the task has to wait for the pool. */
function poolNewVolumes(host: Machine, task: Task, names: string[]): boolean {
  const { pool, volumes } = host;
  if (!pool || !standbyPolicyOf(task.serviceLabels)) return true;
  const group = names.map((name) => volumes.get(name)?.group).find(Boolean) ?? task.id;
  for (const name of names) {
    const disk = ensureDisk(host, name);
    const isUsed = task.expectedVolumes?.some((it) => it.name === name && it.user);
    if (disk.group || isUsed || isMounted(host, name) || disk.marker?.isStale) continue;
    if (pool.hidden ?? pool.isFull) return false;
    disk.group = group;
    host.reporter?.volumesChanged();
  }
  return true;
}
