/** The managers, without Raft. Each term is a process with its own clock, which runs the real controllers. */
import { pino } from "pino";
import type { SendJob } from "../../../../agent/features/volumes/backups/job-client.ts";
import type { MoveNodes } from "../../../../agent/features/volumes/move/nodes.ts";
import { standbyController } from "../../../../agent/features/volumes/standby/controller.ts";
import { driveAnyMove } from "../../../../agent/features/volumes/standby/drivers.ts";
// A controller's first import() would complete only after the run.
import "../../../../agent/features/volumes/standby/duties.ts";
import { createControllerRunner } from "../../../../agent/manager/controller.ts";
import { leaseController } from "../../../../agent/manager/lease-controller.ts";
import type { Manager } from "../../../../agent/manager/manager.ts";
import { operationController } from "../../../../agent/manager/operation-runner.ts";
import { statusOfAbsent } from "../../../../core/dispatcher/absence.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import "../../../../core/leases/decide.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { createMemoryRows, type MemoryRows, type Row } from "../../../../core/store/memory-rows.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { createImages } from "../images.ts";
import { createDrivers, createPlanning } from "../leader.ts";
import type { Storage } from "../storage.ts";
import type { Sim } from "../types.ts";
import type { Ledger } from "./ledger.ts";
import { createStandbyNodes } from "./pools.ts";
import { type Cluster, type Machine, newClock, type Term, TICK_MS, unavailable } from "./types.ts";

const SESSION_TIMEOUT_MS = 4_000;
const GRACE_MS = 12_000;
const SILENT = pino({ level: "silent" });

export type Managers = ReturnType<typeof createManagers>;

function copyOf(rows: MemoryRows): ClusterView {
  const copy = createMemoryRows();
  const cluster = rows.cluster();
  copy.replaceAll(
    [
      ...(cluster ? [{ table: "cluster", object: cluster } as const] : []),
      ...rows.nodes().map((object): Row => ({ table: "node", object })),
      ...rows.services().map((object): Row => ({ table: "service", object })),
      ...rows.tasks().map((object): Row => ({ table: "task", object })),
      ...rows.volumes().map((object): Row => ({ table: "volume", object })),
      ...rows.operations().map((object): Row => ({ table: "operation", object })),
      ...rows.stacks().map((object): Row => ({ table: "stack", object })),
    ],
    rows.index,
  );
  return copy;
}

export function markAbsent(cluster: Cluster, host: Machine, silentMs: number, limitMs = 0): void {
  const { id, farewell, agent } = host;
  const node = cluster.view.node(id);
  if (!node || node.status.state === "down") return;
  const next = statusOfAbsent(node, { silentMs, limitMs, farewell, isInWave: () => false });
  if (!next || next.state === node.status.state) return;
  if (agent?.session && agent.session.term === cluster.term) agent.session.isEnded = true;
  const set = { status: { ...node.status, ...next } };
  cluster.commit([{ type: "update", table: "node", id, set }], "all");
}

/** Adds what a pool changes for moves, backups and deletions, and shuts a former leader out. */
function withPools(cluster: Cluster, storage: Storage, term: Term): Storage {
  const hostOf = (nodeId: string) => cluster.hosts.find(({ id }) => id === nodeId);
  const diskOf = (nodeId: string, name: string) => hostOf(nodeId)?.volumes.get(name);
  const problemOf = (nodeId: string, name: string) =>
    diskOf(nodeId, name)?.isDangling ? `the pool of volume ${name} is not mounted` : undefined;
  const requireLinked = (name: string, ...nodeIds: string[]) => {
    if (term.lastView) throw unavailable("the request comes from a former leader");
    const problem = nodeIds.map((id) => problemOf(id, name)).find(Boolean);
    if (problem !== undefined) throw refusal(problem);
  };
  const nodes: MoveNodes = {
    ...storage.nodes,
    create: async (copy, labels, signal) => {
      const { nodeId, name, poolGroup } = copy;
      requireLinked(name, nodeId);
      await storage.nodes.create(copy, labels, signal);
      const [disk, pool] = [diskOf(nodeId, name), hostOf(nodeId)?.pool];
      if (disk && !disk.content && pool && !pool.hidden) disk.group ??= poolGroup;
    },
    copy: async (transfer, options, signal) => {
      const { sourceId, targetId, name } = transfer;
      requireLinked(name, sourceId, targetId);
      const source = diskOf(sourceId, name);
      if (source && options.isFinal) source.sent = { content: source.content };
      return storage.nodes.copy(transfer, options, signal);
    },
    stamp: async (copy, signal) => {
      requireLinked(copy.name, copy.nodeId);
      return storage.nodes.stamp(copy, signal);
    },
  };
  const send: SendJob = async (nodeId, request, ...rest) => {
    const { job } = request;
    const names = "volumes" in job && job.type !== "verify" ? job.volumes : [];
    const error = names.map(({ name }) => problemOf(nodeId, name)).find(Boolean);
    if (error === undefined && !term.lastView) return storage.send(nodeId, request, ...rest);
    await Bun.sleep(400);
    return error === undefined ? { problem: "it has a later leader" } : { result: { error } };
  };
  const remove: Storage["remove"] = async (copy) => {
    requireLinked(copy.name, copy.nodeId);
    const answer = await storage.remove(copy);
    if (!diskOf(copy.nodeId, copy.name)) hostOf(copy.nodeId)?.sentTo.delete(copy.name);
    return answer;
  };
  return { ...storage, nodes, send, remove };
}

export function createManagers(cluster: Cluster, rows: MemoryRows, ledger: Ledger, base: Storage) {
  const { time, random } = cluster;
  const applyEach = (actions: StoreAction[]) => cluster.commit(actions, "each");
  const images = createImages(cluster, applyEach);
  const bug = (what: unknown) =>
    cluster.violation("bug", what instanceof Error ? (what.stack ?? "") : JSON.stringify(what));
  const log = Object.assign(SILENT.child({}), { error: bug });
  Object.assign(log, { child: () => log });
  let count = 0;

  const managerOf = (term: () => Term): Term["manager"] => {
    let isReading = false;
    const readLocal = <T>(read: (view: ClusterView) => T): T => {
      if (isReading) cluster.violation("bug", new Error("a read within a read").stack ?? "");
      isReading = true;
      try {
        return read(term().lastView ?? rows);
      } finally {
        isReading = false;
      }
    };
    const requireQuorum = async () => {
      await Bun.sleep(5);
      if (term().lastView) throw new ClusterError("not-leader", "this manager is not the leader");
    };
    return {
      readLocal,
      read: async (read) => (await requireQuorum(), readLocal(read)),
      propose: async (actions, mode = "all") => {
        await requireQuorum();
        cluster.commit(actions, mode);
        const { index } = rows;
        if (actions.some((it) => "table" in it && it.table === "operation")) cluster.at("step");
        await requireQuorum();
        return { index };
      },
    };
  };

  const lead = (term: Term) => {
    const { manager, heardAtMs } = term;
    const [nowMs, monotonicMs] = [() => Date.now(), () => performance.now()];
    const sim: Sim = { ...cluster, nowMs };
    const storage = withPools(cluster, base, term);
    const nodes = { nodes: storage.nodes, standby: createStandbyNodes(cluster, ledger, term) };
    const drivers = createDrivers(sim, storage, images);
    drivers.move = (run) => driveAnyMove(run, { ...nodes, random, nowMs });
    const status = { term: term.number, isLeader: true } as ReturnType<Manager["status"]>;
    const runner = createControllerRunner(
      [
        operationController({ manager, drivers }),
        leaseController({ manager, monotonicMs }),
        standbyController({ manager, random, nowMs, monotonicMs, connect: async () => nodes }),
      ],
      { manager: { ...manager, status: () => status }, log, onBug: bug },
    );
    const planning = createPlanning(sim, applyEach);
    term.applied = (changes) => {
      planning.applied(changes);
      // The runner reads only these fields.
      const output = { type: "applied", changes } as Parameters<typeof runner.take>[0];
      time.post(term.process, 0, () => runner.take(output));
    };
    runner.statusChanged();
    let [lastMs, startedAtMs] = [monotonicMs(), monotonicMs()];
    setInterval(() => {
      if (term.lastView) return;
      // The time of a stall does not count against the nodes.
      const stalledMs = Math.max(0, monotonicMs() - lastMs - 2 * TICK_MS);
      [lastMs, startedAtMs] = [monotonicMs(), startedAtMs + stalledMs];
      for (const host of cluster.hosts) {
        const atMs = heardAtMs.get(host);
        if (atMs !== undefined && stalledMs > 0) heardAtMs.set(host, atMs + stalledMs);
        const silentMs = lastMs - (heardAtMs.get(host) ?? startedAtMs);
        const limitMs = atMs === undefined ? GRACE_MS : SESSION_TIMEOUT_MS;
        if (host.farewell || silentMs >= limitMs) markAbsent(cluster, host, silentMs, limitMs);
      }
      planning.run();
    }, TICK_MS);
  };

  return {
    /** Takes the leader's quorum away. It goes on from its last state until it notices, after any pause. */
    depose(noticedAfterMs: number): void {
      const { term } = cluster;
      if (!term) return;
      cluster.term = undefined;
      term.lastView = noticedAfterMs > 0 ? copyOf(rows) : rows;
      if (noticedAfterMs === 0) term.process.isAlive = false;
      const pausedMs = Math.max(0, term.process.pausedUntilMs - time.world.nowMs);
      time.post(term.process, pausedMs + noticedAfterMs, () => {
        term.process.isAlive = false;
        for (const { agent } of cluster.hosts)
          if (agent?.session?.term === term) agent.session.isEnded = true;
      });
    },
    elect(offsetMs = 0): void {
      if (cluster.term) return;
      const clock = { ...newClock(random), offsetMs };
      const term: Term = {
        number: ++count,
        process: { name: "leader", isAlive: true, pausedUntilMs: 0, clock },
        manager: managerOf(() => term),
        applied: () => {},
        heardAtMs: new Map(),
      };
      cluster.term = term;
      cluster.trace(`term ${count} begins`);
      time.post(term.process, 0, () => lead(term));
    },
  };
}
