/** Runs one seed of the operator simulator. See DESIGN.md. */
import { createReportGate } from "../../../agent/manager/report-gate.ts";
import { whyReport } from "../../../agent/api/routes/monitoring/why.ts";
import { fromErrorBody } from "../../../core/errors.ts";
import { findUndecided } from "../../../core/inventory/undecided.ts";
import type { IngressSettings } from "../../../core/objects/ingress.ts";
import { replicasOf } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { Change, StoreAction } from "../../../core/store/action.ts";
import { apply } from "../../../core/store/apply.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { createMemoryRows, type Row } from "../../../core/store/memory-rows.ts";
import { aCluster, anIngressNetwork, aNode, runningTasks } from "../../fixtures/cluster.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { EPOCH_MS, installVirtualTime } from "../cluster/virtual-time.ts";
import { createWorld } from "../world.ts";
import { createApplication } from "./application.ts";
import { createOperator, type Operator } from "./commands.ts";
import { createDisaster } from "./disaster.ts";
import { createDirectories } from "./directories.ts";
import { createEdits } from "./edits.ts";
import { createFaults } from "./faults.ts";
import { createHost, runHost, writeRows } from "./hosts.ts";
import { createImages, type Images } from "./images.ts";
import { createLeader } from "./leader.ts";
import { createLedger, type Ledger } from "./ledger.ts";
import { captureOutput } from "./recover.ts";
import { createShare, SHARE_STEPS } from "./share.ts";
import { createStateLoss } from "./state-loss.ts";
import { createStorage } from "./storage.ts";
import { createTraffic } from "./traffic.ts";
import { chance, fail, type Host, pick, type Sim, STACK } from "./types.ts";
import { checkWaits } from "./waits.ts";

const TICK_MS = 500;
const STEP_COUNT = 40;
const ADVICE_ROUNDS_MAX = 25;
const INGRESS = { httpPort: 80, httpsPort: 443 } as IngressSettings;

export type OperatorResult = { seed: number; violations: string[]; stats: Record<string, number> };
export type OperatorOptions = {
  seed: number;
  /** The cluster's feature level. Level 3 has no identity of data. */
  level?: number;
  /** Adds the faults that take the cluster back to an earlier state. */
  losesState?: boolean | "unannounced";
  /** Leaves out stored images and hosts that join again. Each seed then takes other steps. */
  isBasic?: boolean;
  /** Gives the database a route, and checks the verdicts on services and deployments. */
  hasRoutes?: boolean;
  /** Adds dumps and verifications. */
  hasDumps?: boolean;
  /** Ends a shorter run, which has dumps, with the loss of all hosts and a recovery. */
  hasDisaster?: boolean;
  /** Adds host directories, a migration, constraints, and deployments that change several things. */
  hasEdits?: boolean;
  /** Keeps the database on storage that all hosts share. */
  hasShare?: boolean;
  trace?(line: string): void;
};

export function simulateOperator({
  seed,
  level = OWN_LEVEL,
  losesState = false,
  isBasic = false,
  hasRoutes = false,
  hasDisaster = false,
  hasDumps = hasDisaster,
  hasEdits = false,
  hasShare = false,
  trace,
}: OperatorOptions): OperatorResult {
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
  const process = { name: "all", isAlive: true, pausedUntilMs: 0, clock: { offsetMs: 0, rate: 1 } };
  let isDone = false;
  const report = {
    violation,
    trace: (text: string) => trace?.(`${(world.nowMs / 1_000).toFixed(1).padStart(6)} ${text}`),
    count: (name: string) => void (result.stats[name] = (result.stats[name] ?? 0) + 1),
  };
  const endCapture = captureOutput(report.trace);
  try {
    time.post(process, 0, () => {
      run(
        { seed, level, losesState, isBasic, hasRoutes, hasDumps, hasDisaster, hasEdits, hasShare },
        report,
        trace !== undefined,
      )
        .catch(onThrow)
        .finally(() => (isDone = true));
    });
    while (!isDone && result.violations.length === 0 && world.runNext());
  } finally {
    endCapture();
    time.uninstall();
  }
  return result;
}

export function firstRows(hosts: readonly Host[], level: number, hasRoutes: boolean) {
  const rows = createMemoryRows();
  const secret = (id: string, text: string): Row => {
    const spec = { Name: id, Labels: { [STACK_LABEL]: STACK }, Data: btoa(text) };
    return {
      table: "secret",
      object: { id, version: 1, createdAtMs: EPOCH_MS, updatedAtMs: EPOCH_MS, spec },
    };
  };
  rows.replaceAll(
    [
      {
        table: "cluster",
        object: { ...aCluster({ level }), ...(hasRoutes && { ingress: INGRESS }) },
      },
      ...(hasRoutes ? [{ table: "network", object: anIngressNetwork() } as const] : []),
      ...hosts.map(
        ({ id }): Row => ({
          table: "node",
          object: { ...aNode({ id }), level },
        }),
      ),
      secret("password", "secret"),
      secret("credentials", "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b"),
    ],
    1,
  );
  return rows;
}

async function run(
  {
    seed,
    level,
    losesState,
    isBasic,
    hasRoutes,
    hasDumps,
    hasDisaster,
    hasEdits,
    hasShare,
  }: Required<Omit<OperatorOptions, "trace">>,
  report: Pick<Sim, "violation" | "trace" | "count">,
  isTraced: boolean,
) {
  const random = seededRandom(seed);
  const hosts = [1, 2, 3, 4].slice(0, random.next() < 0.3 ? 3 : 4).map(createHost);
  const rows = firstRows(hosts, level, hasRoutes);
  const commit = (actions: StoreAction[], mode: "all" | "each") => {
    const index = rows.index + 1;
    rows.setIndex(index);
    const { outcome, changes } = apply(
      rows,
      { id: `p${index}`, atMs: Date.now(), mode, actions },
      index,
    );
    if (outcome.type === "refused") throw fromErrorBody(outcome);
    leader.applied(changes);
    if (changes.some(({ table }) => table === "service")) ledger.switches.servicesChanged();
    for (const change of changes) observe(sim, ledger, images, change, isTraced);
    for (const change of changes) traffic?.observe(change);
    stateLoss?.committed();
  };
  const sim: Sim = {
    ...report,
    view: rows,
    random,
    hosts,
    reports: createReportGate(
      (id) => hosts.find((it) => it.id === id && it.session.isOpen)?.session,
    ),
    hasRoutes,
    hasDumps,
    hasDisaster,
    hasEdits,
    mayStart: (host, task) => directories?.mayStart(host, task) ?? true,
    // This choice draws no number, so that most pinned seeds keep their steps.
    hasProject: seed % 3 === 1 && !isBasic,
    repository: { exists: false, snapshots: [] },
    nowMs: () => Date.now(),
    propose: (actions) => commit(actions, "all"),
    onNamed: (...args) => ledger.switches.named(...args),
  };
  const ledger = createLedger(sim);
  const storage = createStorage(sim, ledger);
  const applyEach = (actions: StoreAction[]) => commit(actions, "each");
  const images = createImages(sim, applyEach);
  const leader = createLeader(sim, storage, images, applyEach);
  const directories = hasEdits ? createDirectories(sim) : undefined;
  const edits = hasEdits ? createEdits(sim) : undefined;
  const share = hasShare ? createShare(sim) : undefined;
  const app = createApplication(sim, (share ?? edits)?.adapt);
  const operator = createOperator(sim, app, ledger, storage);
  const { faults, returnDuringCrash, returnDuringRestore, end } = createFaults(sim, ledger, leader);
  const stateLoss = losesState
    ? createStateLoss(sim, rows, ledger, leader, losesState === "unannounced")
    : undefined;
  const traffic = hasRoutes ? createTraffic(sim, app.file, operator.deploy) : undefined;
  const disaster = hasDisaster
    ? createDisaster(sim, { rows, ledger, leader, operator, storage, faults, endFaults: end })
    : undefined;
  sim.trace(`stateful: ${app.isStateful}, layout: ${app.layout}`);
  await leader.elect();
  setInterval(() => {
    for (const host of hosts) runHost(sim, ledger, host);
    for (const host of hosts) directories?.run(host);
    traffic?.sample();
    leader.run();
    for (const host of hosts) writeRows(sim, ledger, host);
  }, TICK_MS);
  if (!disaster)
    void images.maintain().catch((error: unknown) => sim.violation("bug", String(error)));

  // Each seed leaves out some kinds of steps, so that the others meet more often.
  const extras =
    isBasic || disaster
      ? {}
      : { ...images.steps, ...stateLoss?.rejoins, ...traffic?.steps, ...edits?.steps(app) };
  const steps = Object.entries({ ...operator.commands, ...faults, ...stateLoss?.faults, ...extras })
    .filter(([name]) => !share || SHARE_STEPS.has(name))
    .concat(Object.entries(share?.steps(app, operator) ?? {}))
    // A recovery can only succeed with a stack whose programs work.
    .filter(([name]) => !disaster || !["deploy-crashing", "remove-stack"].includes(name))
    .filter(([name]) => ["back-up", "deploy", "activate"].includes(name) || chance(sim, 0.7))
    .flatMap(([name, [weight, action]]) =>
      Array.from({ length: weight }, () => ({ name, action })),
    );
  await operator.attempt("deploy", operator.deploy);
  await Bun.sleep(15_000);
  const takeStep = async () => {
    const step = pick(sim, steps);
    const isDone = step && (await operator.attempt(step.name, step.action));
    if (isDone) await Bun.sleep(random.next() * (pick(sim, [1_000, 5_000, 20_000, 50_000]) ?? 0));
    checkAlerts(sim, ledger);
    checkWaits(sim);
    operator.checkPlans();
    if (chance(sim, 0.15)) await followAdvice(sim, operator);
  };
  if (disaster) return disaster.run(takeStep);
  for (let count = 0; count < STEP_COUNT; count += 1) await takeStep();
  // Single steps rarely form these sequences.
  if (chance(sim, 0.25)) await operator.attempt("undo", operator.undo);
  if (chance(sim, 0.25)) await operator.attempt("return-during-crash", returnDuringCrash);
  // This choice draws no number, so that most pinned seeds keep their steps.
  if (seed % 7 === 0 && !isBasic) {
    const {
      "back-up": [, backUp] = fail("no step"),
      "restore-all": [, restore] = fail("no step"),
    } = operator.commands;
    await operator.attempt("return-during-restore", () => returnDuringRestore(backUp, restore));
  }
  if (seed % 17 === 12 && !isBasic && !traffic)
    await operator.attempt("crash-on-other-volume", () =>
      operator.crashOnOtherVolume(seed % 2 === 0),
    );
  if (seed % 19 === 4 && !isBasic && !traffic)
    await operator.attempt("crash-after-rename", operator.crashAfterRename);
  if (seed % 5 === 3 && !isBasic && !traffic)
    await operator.attempt("hand-over", () => app.handOver(random.next() * 120_000));
  await Bun.sleep(30_000);
  end();
  if (traffic) return;
  await recover(sim, operator);
}

/** Counts the outcomes of operations, tells the ledger about decisions, and traces the state. */
function observe(
  sim: Sim,
  ledger: Ledger,
  images: Images,
  change: Change,
  isTraced: boolean,
): void {
  const { table, kind, object } = change;
  if (table === "operation" && kind === "update") {
    const { state, details, title, message } = object;
    const [slot] = details.kind === "backup" && details.isForced ? (details.pending ?? []) : [];
    if (slot) for (const name of slot.volumes) ledger.decided({ id: slot.nodeId }, name);
    if (details.kind === "verify" && object.fenced.length > 0)
      sim.violation("live-volume", `the operation to ${title} stops tasks`);
    if (state === "running") return;
    if (details.kind === "retire" && state === "done") images.retired(details.nodeId);
    sim.count(`${details.kind} ${state}`);
    sim.trace(`${title}: ${state}: ${message}`);
  }
  if (isTraced) traceChange(sim, change);
}

export function traceChange(sim: Sim, { table, kind, object }: Change): void {
  if (table === "volume") {
    const { id, users, stale, loss, data, marker, lastBackup, standby, poolGroup } = object;
    sim.trace(
      `    ${kind} ${id} ${JSON.stringify({ users, stale, loss, data, marker, saved: lastBackup?.snapshotId, standby, poolGroup })}`,
    );
  } else if (table === "task") {
    const { serviceName, slot, id, nodeId, desiredState, status, lease } = object;
    sim.trace(
      `    ${kind} ${serviceName}.${slot}.${id.slice(0, 4)} ${nodeId} ${desiredState}/${status.state} ${status.err ?? ""} ${JSON.stringify(lease) ?? ""}`,
    );
  } else if (table === "node")
    sim.trace(`    ${kind} ${object.id} ${object.status.state} ${object.spec.Availability}`);
  else if (table === "cluster" && object.hostDirectories)
    sim.trace(
      `    directories ${JSON.stringify(object.hostDirectories.map((it) => ({ ...it, last: undefined })))}`,
    );
  else if (table === "service" && kind !== "update") sim.trace(`    ${kind} ${object.spec.Name}`);
  else if (table === "operation" && kind === "create")
    sim.trace(`    ${object.title} ${JSON.stringify({ ...object.details, policy: undefined })}`);
}

function checkAlerts(sim: Sim, ledger: Ledger): void {
  const alerts = findUndecided(sim.view, sim.view.volumes());
  for (const { writer, name, switchedAtMs } of ledger.steadyLines()) {
    const { serviceId, serviceName, slot } = writer.task;
    if (switchedAtMs === undefined || alerts.some(({ service }) => service.id === serviceId))
      continue;
    sim.violation(
      "no-alert",
      `${serviceName}.${slot} runs on other data in ${name} without an alert`,
    );
  }
}

/** Acts on one message of `shoal why` or one alert. Returns that advice if shoal accepts none of its commands. */
async function followAdvice(sim: Sim, operator: Operator): Promise<string | undefined> {
  const waits = sim.view.services().flatMap((service) =>
    whyReport(sim.view, service.spec.Name, sim.nowMs()).pending.map(({ reason }) => ({
      service,
      fix: reason,
    })),
  );
  const advice = pick(sim, [...waits, ...findUndecided(sim.view, sim.view.volumes())]);
  if (!advice) return undefined;
  sim.trace(`advice: ${advice.fix}`);
  return (await operator.follow(advice.service, advice.fix)) ? undefined : advice.fix;
}

/** After the faults, following shoal's advice must bring every replica back, and end every alert. */
async function recover(sim: Sim, operator: Operator): Promise<void> {
  const { view } = sim;
  if (!sim.hosts.some(({ id }) => view.node(id))) return sim.count("all hosts retired");
  let stuck: string | undefined;
  for (let round = 0; round < ADVICE_ROUNDS_MAX; round += 1) {
    const isBusy = () => view.operations().some(({ state }) => state === "running");
    for (const { id, details, state } of view.operations())
      if (state === "running" && details.kind === "retire")
        sim.propose([{ type: "update", table: "operation", id, set: { isCancelled: true } }]);
    for (let waited = 0; waited < 100 && isBusy(); waited += 1) await Bun.sleep(5_000);
    for (const { id, spec } of view.nodes())
      if (spec.Availability !== "active") operator.setAvailability(id, "active");
    // The refusals advise this for the former nodes of hosts that have joined again.
    for (const { id, status } of round === ADVICE_ROUNDS_MAX - 10 ? view.nodes() : [])
      if (status.state === "down" && !sim.hosts.some((host) => host.id === id))
        sim.propose([{ type: "remove", table: "node", id }]);
    if (round % 8 === 0) await operator.attempt("deploy", operator.deploy);
    await Bun.sleep(15_000);
    checkWaits(sim);
    const services = view.services();
    const isRunning =
      services.length > 0 &&
      services.every(({ id, spec }) => runningTasks(view, id).length === (replicasOf(spec) ?? 0));
    if (isRunning && findUndecided(view, view.volumes()).length === 0)
      return sim.count("recovered");
    const refused = await followAdvice(sim, operator);
    if (refused && round >= ADVICE_ROUNDS_MAX - 10) await operator.followRefusal();
    stuck = refused ?? stuck;
  }
  sim.violation("stuck", stuck ?? "the advice does not bring the services back");
}
