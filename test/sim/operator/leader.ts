/** The leader, without Raft: the real planners, deployment watch, operation runner and drivers. */
import { pino } from "pino";
import { createWatch, type Watch } from "../../../agent/features/deploy/watch.ts";
import { rebalance } from "../../../agent/features/maintenance/rebalance.ts";
import { retireNode } from "../../../agent/features/maintenance/retire.ts";
import { driveBackup } from "../../../agent/features/volumes/backups/backup-driver.ts";
import { afterReport } from "../../../agent/manager/report-gate.ts";
import { driveRestore } from "../../../agent/features/volumes/backups/restore-driver.ts";
import { driveVerify } from "../../../agent/features/volumes/backups/verify.ts";
import { driveRemoval } from "../../../agent/features/volumes/inventory/removal-driver.ts";
import { driveMove } from "../../../agent/features/volumes/move/driver.ts";
import type { ControllerContext, Pass } from "../../../agent/manager/controller.ts";
import { type Drivers, operationController } from "../../../agent/manager/operation-runner.ts";
import type { Vault } from "../../../agent/platform/sealing/vault.ts";
import { ClusterError } from "../../../core/errors.ts";
import { planAll } from "../../../core/leader/merge-plans.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import type { Change, StoreAction } from "../../../core/store/action.ts";
import type { Images } from "./images.ts";
import type { Storage } from "./storage.ts";
import { type Sim, STACK } from "./types.ts";

/** The simulated stack has no secrets of its own, and the repository's keys are stored unsealed. */
export const VAULT = { keys: () => [] } as unknown as Vault;
const ROUNDS_MAX = 50;

export function createDrivers(sim: Sim, storage: Storage, images: Images): Drivers {
  const { random } = sim;
  const nowMs = () => sim.nowMs();
  const backupDeps = {
    vault: VAULT,
    send: afterReport(storage.send, sim.reports),
    nowMs,
  };
  const raft = { term: 1, isLeader: true, commitIndex: 0, appliedIndex: 0, members: [] };
  return {
    move: (run) => driveMove(run, { nodes: storage.nodes, nowMs }),
    backup: (run) => driveBackup(backupDeps, run),
    restore: (run) => driveRestore(backupDeps, run),
    verify: (run) => driveVerify(backupDeps, run),
    removal: (run) =>
      driveRemoval(run, () => storage.remove(run.operation.details), storage.inspect),
    retire: (run) =>
      retireNode(run, {
        random,
        nowMs,
        imageRefusals: images.refusals,
        auditImages: images.audit,
        raftStatus: async () => raft,
      }),
    rebalance: (run) => rebalance(run, { random, nowMs }),
  };
}

/** Runs the planners and the deployment watch. */
export function createPlanning(sim: Sim, applyEach: (actions: StoreAction[]) => void) {
  const { view, random } = sim;
  const nowMs = () => sim.nowMs();
  let watched: { version: number; sinceMs: number; watch: Watch } | undefined;
  let [plannedIndex, wakeAtMs] = [0, 0];

  const supervise = () => {
    const stack = view.stackByName(STACK);
    if (!stack?.revisions.at(-1)?.supervision) return;
    if (watched?.version !== stack.version)
      watched = { version: stack.version, sinceMs: nowMs(), watch: createWatch(stack) };
    try {
      const tools = { random, vault: VAULT, nowMs: nowMs() };
      const actions = watched.watch.step(view, nowMs() - watched.sinceMs, tools);
      if (actions.length > 0) sim.propose(actions);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
    }
  };

  return {
    forget(): void {
      watched = undefined;
    },
    applied(changes: readonly Change[]): void {
      for (const { table, object } of changes)
        watched?.watch.notice(table === "task" ? object : undefined);
    },
    run(): void {
      for (let round = 0; plannedIndex !== view.index || nowMs() >= wakeAtMs; round += 1) {
        if (round === ROUNDS_MAX) return sim.violation("planners", "they do not come to rest");
        const plan = planAll(PLANNERS, { view, nowMs: nowMs(), random });
        [plannedIndex, wakeAtMs] = [view.index, plan.wakeAtMs ?? Number.POSITIVE_INFINITY];
        if (plan.actions.length > 0) applyEach(plan.actions);
      }
      supervise();
    },
  };
}

export type Leader = ReturnType<typeof createLeader>;

export function createLeader(
  sim: Sim,
  storage: Storage,
  images: Images,
  applyEach: (actions: StoreAction[]) => void,
) {
  const { view } = sim;
  const planning = createPlanning(sim, applyEach);
  const operations = operationController({
    drivers: createDrivers(sim, storage, images),
    manager: {
      readLocal: (read) => read(view),
      propose: async (actions) => {
        sim.propose(actions);
        await Bun.sleep(5);
        return { index: view.index };
      },
    },
  });
  const log = Object.assign(pino({ level: "silent" }), {
    error: (fields: object) => sim.violation("bug", JSON.stringify(fields)),
  });
  let term = { number: 0, abort: new AbortController() };
  let handlers: Parameters<ControllerContext["onChanges"]>[0][] = [];
  let pass: Pass | undefined;

  return {
    /** Starts a term, which forgets everything that the previous leader held in memory. */
    async elect(): Promise<void> {
      term.abort.abort();
      term = { number: term.number + 1, abort: new AbortController() };
      handlers = [];
      planning.forget();
      const onChanges: ControllerContext["onChanges"] = (handler) => void handlers.push(handler);
      const context = {
        signal: term.abort.signal,
        term: term.number,
        log,
        wake: () => {},
        onChanges,
      };
      pass = await operations.start(context);
    },
    applied(changes: readonly Change[]): void {
      for (const handler of handlers) handler(changes, []);
      planning.applied(changes);
    },
    run(): void {
      planning.run();
      void pass?.();
    },
  };
}
