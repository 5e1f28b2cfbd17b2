/** Runs one seed of the profile `standby`. See ../DESIGN.md. */
import { createReportGate } from "../../../../agent/manager/report-gate.ts";
import { whyReport } from "../../../../agent/api/routes/monitoring/why.ts";
import { fromErrorBody } from "../../../../core/errors.ts";
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import { replicasOf } from "../../../../core/objects/service.ts";
import type { Change } from "../../../../core/store/action.ts";
import { apply } from "../../../../core/store/apply.ts";
import { OWN_LEVEL } from "../../../../core/store/levels.ts";
import { runningTasks } from "../../../fixtures/cluster.ts";
import { seededRandom } from "../../../fixtures/random.ts";
import { EPOCH_MS, installVirtualTime } from "../../cluster/virtual-time.ts";
import { createWorld } from "../../world.ts";
import { createHost } from "../hosts.ts";
import { firstRows, type OperatorOptions, type OperatorResult, traceChange } from "../simulate.ts";
import { createStorage } from "../storage.ts";
import { chance, pick, type Steps } from "../types.ts";
import { runKernel } from "./agent.ts";
import { createCommands } from "./commands.ts";
import { createFaults } from "./faults.ts";
import { createLedger } from "./ledger.ts";
import { createManagers } from "./managers.ts";
import { newPool } from "./pools.ts";
import { between, type Cluster, isAwake, type Machine, newClock, TICK_MS } from "./types.ts";

const STEP_COUNT = 16;
const BEFORE_OUTAGE = ["", "", "deploy", "failover", "second-volume", "pool-full", "change-labels"];
const DURING_OUTAGE = [
  ..."failover failover failover-forced change-labels change-labels rename".split(" "),
  ..."clock-jump leader-change remove-running-node restore-elsewhere none none".split(" "),
];
const ADVICE_ROUNDS_MAX = 40;
/** The watchdog has 3 s, of which its period takes half a second. */
const LAG_MS_MAX = 2_400;

type Commands = ReturnType<typeof createCommands>;
type Base = Pick<Cluster, "time" | "outside" | "violation" | "trace" | "count">;

export function simulateStandby({
  seed,
  trace,
}: Pick<OperatorOptions, "seed" | "trace">): OperatorResult {
  const result: OperatorResult = { seed, violations: [], stats: {} };
  const world = createWorld();
  const violation = (checker: string, text: string) => {
    trace?.(`VIOLATION ${checker}: ${text}`);
    if (result.violations.length === 0)
      result.violations.push(`${checker} at ${Math.round(world.nowMs / 1_000)} s: ${text}`);
  };
  const onThrow = (error: unknown) =>
    violation("bug", error instanceof Error ? (error.stack ?? "") : String(error));
  const time = installVirtualTime(world, (_process, error) => onThrow(error), false);
  const real = Object.getOwnPropertyDescriptors(AbortSignal).timeout;
  AbortSignal.timeout = (delayMs) => {
    const abort = new AbortController();
    setTimeout(() => abort.abort(new DOMException("timed out", "TimeoutError")), delayMs);
    return abort.signal;
  };
  const outside = { name: "all", isAlive: true, pausedUntilMs: 0, clock: { offsetMs: 0, rate: 1 } };
  const base: Base = {
    time,
    outside,
    violation,
    trace: (text) => trace?.(`${(world.nowMs / 1_000).toFixed(1).padStart(6)} ${text}`),
    count: (name) => void (result.stats[name] = (result.stats[name] ?? 0) + 1),
  };
  let isDone = false;
  try {
    time.post(outside, 0, () => {
      run(seed, base, trace !== undefined)
        .catch(onThrow)
        .finally(() => (isDone = true));
    });
    while (!isDone && result.violations.length === 0 && world.runNext());
  } finally {
    time.uninstall();
    Object.defineProperty(AbortSignal, "timeout", real);
  }
  return result;
}

async function run(seed: number, base: Base, isTraced: boolean): Promise<void> {
  const { time } = base;
  const random = seededRandom(seed);
  const hosts = [1, 2, 3, 4].slice(0, random.next() < 0.6 ? 3 : 4).map(
    (index): Machine => ({
      ...createHost(index),
      clock: newClock(random),
      lagMs: random.next() < 0.5 ? 0 : LAG_MS_MAX,
      cuts: {},
      records: new Map(),
      pool: random.next() < 0.9 ? newPool() : undefined,
      grants: new Map(),
      sentTo: new Map(),
      setBackMs: 0,
    }),
  );
  const rows = firstRows(hosts, OWN_LEVEL, false);
  const cluster: Cluster = {
    reports: createReportGate(() => undefined),
    ...base,
    view: rows,
    random,
    hosts,
    hasRoutes: false,
    hasDumps: false,
    hasDisaster: false,
    repository: { exists: false, snapshots: [] },
    nowMs: () => EPOCH_MS + time.world.nowMs,
    at: () => 0,
    propose: (actions) => cluster.commit(actions, "all"),
    commit: (actions, mode) => {
      const { term } = cluster;
      const index = rows.index + 1;
      rows.setIndex(index);
      const atMs = time.wallMs(term?.process ?? base.outside);
      const { outcome, changes } = apply(rows, { id: `p${index}`, atMs, mode, actions }, index);
      if (outcome.type === "refused") throw fromErrorBody(outcome);
      term?.applied(changes);
      changes.forEach(observe);
    },
  };
  const ledger = createLedger(cluster);
  const storage = createStorage(cluster, ledger);
  const managers = createManagers(cluster, rows, ledger, storage);
  const faults = createFaults(cluster, ledger, managers);
  const commands = createCommands(cluster, { ledger, storage, faults, managers });
  const { operator } = commands;
  const observe = (change: Change) => {
    const { table, kind, object } = change;
    if (isTraced) traceChange(cluster, change);
    if (table === "service") commands.labelled(object.spec);
    if (table === "service" && kind === "remove") ledger.serviceRemoved(object.id);
    if (table !== "operation" || kind !== "update") return;
    const { id, state, details, title, message } = object;
    cluster.trace(`${title}: ${state}: ${message}`);
    if (state === "running") return;
    if (details.kind !== "move") return cluster.count(`${details.kind} ${state}`);
    const { sourceId, volumes, standby, poolGroup, isAutomatic } = details;
    const name = standby?.failover ? "failover" : standby ? "switch" : "move";
    cluster.count(
      `${isAutomatic ? "automatic " : ""}${name}${poolGroup ? " in place" : ""} ${state}`,
    );
    if (name === "failover" && state === "done")
      ledger.failedOver(id, sourceId, volumes, commands.ageLimitOf(id));
  };
  managers.elect();
  setInterval(() => {
    for (const host of hosts) runKernel(cluster, ledger, host);
  }, TICK_MS);

  const all: Steps = { ...commands.steps, ...faults.faults };
  const take = async (name = "") => {
    const [weight, action] = all[name] ?? [];
    if (weight && action) await operator.attempt(name, action);
  };
  // Single steps rarely fall into the same lease.
  const outage = async () => {
    await take(pick(cluster, BEFORE_OUTAGE));
    await Bun.sleep(between(cluster, 0, 4_000));
    faults.isolate();
    for (const msMax of [3_000, 15_000, 30_000]) {
      await Bun.sleep(between(cluster, 0, msMax));
      await take(pick(cluster, DURING_OUTAGE));
    }
    await Bun.sleep(40_000);
  };
  all["outage"] = [10, outage];

  // Each seed leaves out some kinds of steps, so that the others meet more often.
  const steps = Object.entries(all)
    .filter(
      ([name]) => ["change-labels", "activate", "outage"].includes(name) || chance(cluster, 0.6),
    )
    .flatMap(([name, [weight, action]]) =>
      Array.from({ length: weight }, () => ({ name, action })),
    );
  await Bun.sleep(3_000);
  await operator.attempt("deploy", operator.deploy);
  await Bun.sleep(20_000);
  for (let count = 0; count < STEP_COUNT; count += 1) {
    const step = pick(cluster, steps);
    if (step && (await operator.attempt(step.name, step.action)))
      await Bun.sleep(between(cluster, 0, pick(cluster, [1_000, 5_000, 20_000, 60_000]) ?? 0));
    if (chance(cluster, 0.25)) await followAdvice(cluster, commands);
    if (chance(cluster, 0.05)) faults.heal();
  }
  faults.heal();
  await recover(cluster, commands);
}

const hasLeader = (cluster: Cluster) => cluster.term && isAwake(cluster, cluster.term.process);

/** Acts on one message of `shoal why`, one alert or one state of a copy. Returns it if shoal accepts no command. */
async function followAdvice(cluster: Cluster, commands: Commands): Promise<string | undefined> {
  const { view, time, term } = cluster;
  if (!term || !hasLeader(cluster)) return "there is no leader";
  const waits = view.services().flatMap((service) =>
    whyReport(view, service.spec.Name, time.wallMs(term.process)).pending.map(({ reason }) => ({
      service,
      fix: reason,
    })),
  );
  const copies = (commands.statuses() ?? []).flatMap(({ state, slots, reason = "" }) => {
    const service = view.service(slots[0]?.serviceId ?? "");
    return service && state !== "current" ? { service, fix: reason } : [];
  });
  const advice = pick(cluster, [...waits, ...copies, ...findUndecided(view, view.volumes())]);
  if (!advice) return undefined;
  const { service, fix } = advice;
  cluster.trace(`advice: ${fix}`);
  const [, name] = /shoal pool create --node (\S+) --size/.exec(fix) ?? [];
  for (const host of cluster.hosts)
    if ((name === "NODE" || name === host.name) && host.session.isOpen) commands.createPool(host);
  return (await commands.follow(service, fix)) ? undefined : fix;
}

/** After the faults, following the advice must bring back every replica and its standby, and leave no snapshots. */
async function recover(cluster: Cluster, commands: Commands): Promise<void> {
  const { view, hosts } = cluster;
  const { operator } = commands;
  let stuck: string | undefined;
  let calmCount = 0;
  for (let round = 0; round < ADVICE_ROUNDS_MAX; round += 1) {
    while (!hasLeader(cluster)) await Bun.sleep(5_000);
    for (const { id, details, state } of view.operations())
      if (state === "running" && details.kind === "retire")
        cluster.propose([{ type: "update", table: "operation", id, set: { isCancelled: true } }]);
    for (const { id, spec } of view.nodes())
      if (spec.Availability !== "active") operator.setAvailability(id, "active");
    if (round % 8 === 0) await operator.attempt("deploy", operator.deploy);
    await Bun.sleep(15_000);
    const isBusy = () => view.operations().some(({ state }) => state === "running");
    for (let waited = 0; waited < 200 && isBusy(); waited += 1) await Bun.sleep(5_000);
    const isRunning = view
      .services()
      .every(({ id, spec }) => runningTasks(view, id).length === replicasOf(spec));
    const statuses = commands.statuses() ?? [];
    // Each other node may have another replica's volume of the same name.
    const hasCopies = statuses.every(
      ({ state, reason = "" }) => state === "current" || reason.includes("uses another volume"),
    );
    if (!isRunning || !hasCopies || findUndecided(view, view.volumes()).length > 0) {
      calmCount = 0;
      stuck = (await followAdvice(cluster, commands)) ?? stuck;
      continue;
    }
    const pools = hosts.flatMap(({ id, pool }) => (pool && view.node(id) ? pool : []));
    const isBounded = (["sent", "held"] as const).every(
      (end) => pools.reduce((sum, pool) => sum + pool[end].size, 0) <= statuses.length,
    );
    if (isBounded) return cluster.count("recovered");
    if (++calmCount === 8) return cluster.violation("leftovers", "former snapshots stay in a pool");
  }
  cluster.violation("stuck", stuck ?? "the advice does not bring the services back");
}
