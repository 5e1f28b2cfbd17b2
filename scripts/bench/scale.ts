/**
 * Scale benchmark: real managers, one process each, and simulated hosts (scale-agents.ts), connected by mutual TLS over
 * loopback. All tasks belong to one service with a published port on one overlay network, so every host must learn of
 * every task. More services are used only if the tasks exceed the limit of one.
 *
 * Flags: `--hosts N`, `--tasks N`, `--managers N` (default 3), `--against COMMIT` (also measures that commit, as the
 * peer), `--rollout-only` (stops once all tasks run), `--heartbeat SECONDS` (default: shoal's own; Docker Swarm uses 5)
 * and `--timeout SECONDS`, after which the benchmark gives up on a step.
 */
import { join } from "node:path";
import { systemRandom } from "../../agent/platform/host/random.ts";
import { newId } from "../../core/ids.ts";
import { type ServiceSpec, TASKS_PER_SERVICE_MAX } from "../../core/objects/service.ts";
import type { StoreAction } from "../../core/store/action.ts";
import { waitAtMost, waitFor } from "../lab/command.ts";
import { countOf, parseFlags } from "./flags.ts";
import { processorMs, residentMiB, type ShoalCluster } from "./raft-cluster.ts";
import { costRow, type Measure, repeat, type Report } from "./rows.ts";
import type { AgentsReport, AgentsStart } from "./scale-agents.ts";
import { type BalanceInput, loadDeviation } from "./scale-balance.ts";
import { OWN_PARTS, partsOfCommit, type ScaleParts } from "./scale-parts.ts";
import { inWorkDir } from "./workplace.ts";

const WAIT = { intervalMs: 20 } as const;
const SMALL_SERVICE_TASKS = 10;
const LARGE_COUNT = 10;
const LARGE_BYTES = 1_000_000;
const LARGE_TASKS = 3;
const SETTLE_MS = 3_000;
const PROGRESS_MS = 10_000;
const ANSWER_TIMEOUT_MS = 20_000;
const WRITE_RETRY_MS = 20;
const STEP_TIMEOUT_S_MIN = 300;
/** A rollout that is slower than this counts as stuck. */
const TASKS_PER_SECOND_MIN = 100;

type Fleet = {
  report(): AgentsReport;
  start(start: AgentsStart): void;
  /** Returns one host's view of the service and the nodes. */
  balanceOf(serviceId: string): Promise<BalanceInput>;
  stop(): Promise<void>;
};

export async function measureScale(flags: readonly string[], report: Report): Promise<void> {
  const values = parseFlags(flags, {
    hosts: { type: "string" },
    tasks: { type: "string" },
    managers: { type: "string" },
    heartbeat: { type: "string" },
    timeout: { type: "string" },
    against: { type: "string" },
    "rollout-only": { type: "boolean" },
  });
  const tasks = countOf("tasks", values.tasks, values.quick ? 1_000 : 3_000);
  const timeoutS = Math.max(STEP_TIMEOUT_S_MIN, tasks / TASKS_PER_SECOND_MIN);
  const settings = {
    hosts: countOf("hosts", values.hosts, values.quick ? 100 : 300),
    tasks,
    timeoutMs: countOf("timeout", values.timeout, timeoutS) * 1_000,
    isRolloutOnly: values["rollout-only"] === true,
  };
  const cluster = {
    managerCount: countOf("managers", values.managers, 3),
    ...(values.heartbeat === undefined
      ? {}
      : { heartbeatMs: countOf("heartbeat", values.heartbeat, 0) * 1_000 }),
  };
  const rounds = countOf("rounds", values.rounds, 1);
  const measureWith =
    (parts: ScaleParts): Measure =>
    (report) =>
      inWorkDir(async (dir, onEnd) => {
        const shoal = await parts.startShoal(join(dir, "shoal"), cluster);
        onEnd(() => shoal.stop());
        const fleet = startFleet(parts.agentsScript);
        onEnd(() => fleet.stop());
        await measure({ shoal, fleet, parts, ...settings }, report);
      });
  const { against } = values;
  const peer =
    against === undefined
      ? undefined
      : { name: against, measure: measureWith(await partsOfCommit(against)) };
  await repeat({ rounds, report }, measureWith(OWN_PARTS), peer);
}

type Bench = {
  shoal: ShoalCluster;
  fleet: Fleet;
  parts: ScaleParts;
  hosts: number;
  tasks: number;
  timeoutMs: number;
  isRolloutOnly: boolean;
};

async function measure(bench: Bench, report: Report): Promise<void> {
  const { shoal, fleet, hosts, tasks } = bench;
  const add = (name: string, unit: string, value: number) => report(costRow(name, unit, value));
  /** Runs one step and records its duration, the elections, each manager's CPU time and the bytes sent. */
  const step = async (name: string, run: () => Promise<void>) => {
    const up = shoal.members.filter(({ isUp }) => isUp);
    const before = up.map(({ pid }) => processorMs(pid));
    const bytesBefore = fleet.report().bytes;
    const term = termOf(shoal);
    const startedMs = performance.now();
    await run();
    add(name, "s", (performance.now() - startedMs) / 1_000);
    add("… elections", "", termOf(shoal) - term);
    const leader = await shoal.leader();
    for (const [at, member] of up.entries()) {
      if (!member.isUp) continue;
      const role = member === leader ? "leader" : "follower";
      const usedMs = processorMs(member.pid) - (before[at] ?? 0);
      add(`… CPU time of a ${role}`, "s", usedMs / 1_000);
    }
    add("… bytes to each host", "kB", (fleet.report().bytes - bytesBefore) / hosts / 1_000);
    add("… memory of the leader", "MiB", shoal.residentMiB(leader));
  };
  const until = async (what: string, isSo: () => boolean) => {
    const progress = setInterval(() => {
      const { connected, lost, ready, reasons } = fleet.report();
      const running = shoal.members.map((member) => sumOf(Object.values(member.running)));
      console.error(`  waiting for ${what}:`, { connected, lost, ready, running, reasons });
    }, PROGRESS_MS);
    try {
      await waitAtMost(bench.timeoutMs, what, () => isSo() || undefined, WAIT);
    } catch (error) {
      console.error(fleet.report(), shoal.members);
      throw error;
    } finally {
      clearInterval(progress);
    }
  };

  await step(`${hosts} hosts join`, async () => {
    const { addr } = await shoal.leader();
    fleet.start({ addr, token: shoal.joinToken, count: hosts });
    await until("all sessions", () => fleet.report().connected === hosts);
  });

  const networkId = newId(systemRandom);
  const bigIds = Array.from({ length: Math.ceil(tasks / TASKS_PER_SERVICE_MAX) }, () =>
    newId(systemRandom),
  );
  const [smallId, smallNetworkId] = [newId(systemRandom), newId(systemRandom)];
  await propose(bench, [
    networkAction(bench, networkId, "big", 64),
    networkAction(bench, smallNetworkId, "small", 96),
  ]);
  await step(`${tasks} tasks run, every host balances over all`, async () => {
    for (const [at, id] of bigIds.entries()) {
      const before = at * TASKS_PER_SERVICE_MAX;
      const replicas = Math.min(tasks - before, TASKS_PER_SERVICE_MAX);
      const spec = serviceSpec(`big${at}`, { image: "big:1", replicas, networkId });
      spec.EndpointSpec = { Ports: [{ TargetPort: 80, PublishedPort: 8080 + at }] };
      await propose(bench, [{ type: "create", table: "service", object: { id, spec } }]);
    }
    const startedMs = performance.now();
    await until("all tasks", () => runningOf(shoal, "big:1") === tasks);
    add(`${tasks} tasks run`, "s", (performance.now() - startedMs) / 1_000);
    const readyOf = (id: string) => fleet.report().ready[id] ?? 0;
    await until("all endpoints", () => sumOf(bigIds.map(readyOf)) === tasks);
  });
  // Older commits may have no subsets.
  if (bench.parts === OWN_PARTS) {
    const deviation = loadDeviation(await fleet.balanceOf(bigIds[0] ?? ""));
    add("largest deviation of a task's load from even", "%", Math.round(deviation * 1_000) / 10);
  }
  if (bench.isRolloutOnly) return;

  const small = { replicas: SMALL_SERVICE_TASKS, networkId: smallNetworkId };
  const first = serviceSpec("small", { ...small, image: "small:1" });
  await propose(bench, [
    { type: "create", table: "service", object: { id: smallId, spec: first } },
  ]);
  await until("the small service", () => runningOf(shoal, "small:1") === SMALL_SERVICE_TASKS);
  await step(`a service of ${SMALL_SERVICE_TASKS} tasks on another network updated`, async () => {
    const spec = serviceSpec("small", { ...small, image: "small:2" });
    await propose(bench, [{ type: "update", table: "service", id: smallId, set: { spec } }]);
    await until("the update", () => runningOf(shoal, "small:2") === SMALL_SERVICE_TASKS);
  });

  await step(`${LARGE_COUNT} configs of 1 MB on ${LARGE_TASKS} tasks, running`, async () => {
    const configs = Array.from({ length: LARGE_COUNT }, (_, at) => ({
      id: newId(systemRandom),
      name: `large${at}`,
    }));
    for (const { id, name } of configs) {
      const Data = Buffer.alloc(LARGE_BYTES, name).toString("base64");
      const object = { id, spec: { Name: name, Labels: {}, Data } };
      await propose(bench, [{ type: "create", table: "config", object }]);
    }
    const wish = { image: "large:1", replicas: LARGE_TASKS, networkId: smallNetworkId };
    const spec = serviceSpec("large", wish);
    spec.TaskTemplate.ContainerSpec.Configs = configs.map(({ id, name }) => ({
      ConfigID: id,
      ConfigName: name,
      File: { Name: name, UID: "0", GID: "0", Mode: 0o444 },
    }));
    const id = newId(systemRandom);
    await propose(bench, [{ type: "create", table: "service", object: { id, spec } }]);
    await until("the large tasks", () => runningOf(shoal, "large:1") === LARGE_TASKS);
  });
  for (const member of shoal.members) {
    add(
      `memory of a ${member.status?.isLeader ? "leader" : "follower"}`,
      "MiB",
      shoal.residentMiB(member),
    );
  }
  const leader = await shoal.leader();
  add("peak memory of the leader", "MiB", residentMiB(leader.pid, "VmHWM"));
  await Bun.sleep(SETTLE_MS);
  add(`memory of the leader ${SETTLE_MS / 1_000} s later`, "MiB", residentMiB(leader.pid));
  if (shoal.members.length < 3) return;
  await until("every host to be connected", () => fleet.report().connected === hosts);
  const lostBefore = fleet.report().lost;
  await step("leader killed, until every host has a session again", async () => {
    const startedMs = performance.now();
    await shoal.kill(await shoal.leader());
    await propose(bench, [networkAction(bench, newId(systemRandom), "after", 128)]);
    add("leader killed, until the next write", "s", (performance.now() - startedMs) / 1_000);
    await until("all sessions to end", () => fleet.report().lost - lostBefore >= hosts);
    await until("all sessions", () => fleet.report().connected === hosts);
  });
  add("tasks that run after it", "", runningOf(shoal, "big:1"));
  add("sessions lost beyond one per host", "", fleet.report().lost - lostBefore - hosts);
  console.error(fleet.report().reasons);
}

const sumOf = (counts: readonly number[]) => counts.reduce((sum, count) => sum + count, 0);

const termOf = (shoal: ShoalCluster) =>
  Math.max(...shoal.members.map(({ status }) => status?.term ?? 0));

/** Counts an image's running tasks on the live manager that reports the most. */
function runningOf(shoal: ShoalCluster, image: string): number {
  const up = shoal.members.filter(({ isUp }) => isUp);
  return Math.max(...up.map(({ running }) => running[image] ?? 0));
}

function networkAction({ parts }: Bench, id: string, name: string, block: number): StoreAction {
  const [subnet, gateway] = [`10.${block}.0.0/11`, `10.${block}.0.1`];
  const place = { subnet, gateway };
  const IPAM = { Driver: "default", Config: [{ Subnet: subnet, Gateway: gateway }] };
  const object = parts.networkDraft(id, { Name: name, IPAM }, place);
  return { type: "create", table: "network", object };
}

function serviceSpec(
  name: string,
  { image, replicas, networkId }: { image: string; replicas: number; networkId: string },
): ServiceSpec {
  return {
    Name: name,
    Mode: { Replicated: { Replicas: replicas } },
    TaskTemplate: { ContainerSpec: { Image: image }, Networks: [{ Target: networkId }] },
    // Update all tasks at once, with a negligible monitoring period.
    UpdateConfig: { Parallelism: 0, Monitor: 1_000_000 },
  };
}

/** Proposes the actions as the API does, retrying until a leader accepts them. */
async function propose({ shoal, parts }: Bench, actions: StoreAction[]): Promise<void> {
  const { connectRpc, encodeProposal } = parts;
  const tls = await shoal.issue("load");
  const data = encodeProposal({ id: newId(systemRandom), atMs: Date.now(), mode: "all", actions });
  const write = async () => {
    const { addr } = await shoal.leader();
    const connection = await connectRpc({ addr, tls, timeoutMs: ANSWER_TIMEOUT_MS });
    try {
      await connection.request("propose", { data }, { timeoutMs: ANSWER_TIMEOUT_MS });
    } finally {
      connection.close();
    }
    return true;
  };
  let failure: unknown;
  const attempt = () =>
    write().catch((error: unknown) => {
      failure = error;
      return undefined;
    });
  await waitFor("a write", attempt, { intervalMs: WRITE_RETRY_MS }).catch((cause: unknown) => {
    throw new Error("Cannot write", { cause: failure ?? cause });
  });
}

function startFleet(script: string): Fleet {
  let last: AgentsReport = {
    joined: 0,
    connected: 0,
    lost: 0,
    bytes: 0,
    ready: {},
    reasons: {},
  };
  let balance: BalanceInput | undefined;
  const child = Bun.spawn([process.execPath, script], {
    stdin: "ignore",
    stdout: "inherit",
    stderr: "inherit",
    // The messages come only from scale-agents.ts.
    ipc: (message: AgentsReport) => {
      last = message;
      balance ??= message.balance;
    },
  });
  return {
    report: () => last,
    start: (start) => child.send(start),
    balanceOf: (serviceId) => {
      child.send({ balanceOf: serviceId });
      return waitFor("a host's endpoint table", () => balance, WAIT);
    },
    stop: async () => {
      child.kill("SIGKILL");
      await child.exited;
    },
  };
}
