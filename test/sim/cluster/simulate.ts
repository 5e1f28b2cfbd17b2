/**
 * Runs one simulation of a whole cluster, determined by a seed. In the safety phase, users and faults act on managers,
 * workers and their engines, and no checker may fail. In the liveness phase, the faults end, and the cluster must reach
 * its desired state within a bounded virtual time.
 */
import { encodeFrame } from "../../../core/raft/codec.ts";
import {
  configurationOf,
  encodeConfiguration,
  findMember,
} from "../../../core/raft/configuration.ts";
import { configurationAt } from "../../../core/raft/log.ts";
import { hasJoined } from "../../../core/raft/peer-filter.ts";
import { ClusterError } from "../../../core/errors.ts";
import { chooseSubnet, DEFAULT_MESH_POOL } from "../../../core/allocator/ipam.ts";
import { newId } from "../../../core/ids.ts";
import { FIRST_LEVEL } from "../../../core/store/levels.ts";
import { defaultClusterSpec } from "../../../core/objects/cluster.ts";
import { encodeProposal } from "../../../core/store/proposal.ts";
import type { Random } from "../../../core/random.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { Manager } from "../../../agent/manager/manager.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { formerMemberMessage } from "../formers.ts";
import { createWorld, type World } from "../world.ts";
import { actOnCanaries } from "./canary-users.ts";
import { checkAcknowledged } from "./checkers/acknowledged.ts";
import { runningContainers } from "./checkers/containers.ts";
import { tableProblems } from "./checkers/assignments.ts";
import { convergenceDifferences } from "./checkers/convergence.ts";
import { checkLevel, levelDifferences } from "./checkers/levels.ts";
import { exclusiveUse } from "./checkers/exclusive-use.ts";
import { checkRegisters, checkWitnesses } from "./checkers/linearizable.ts";
import { silenceRules } from "./checkers/silence.ts";
import { slotRules } from "./checkers/slots.ts";
import { type Replica, stateEquality } from "./checkers/state-equality.ts";
import { checkTaskStep } from "./checkers/task-rules.ts";
import { canaryDifferences, versionRules } from "./checkers/versions.ts";
import { volumeData } from "./checkers/volume-data.ts";
import {
  act,
  activateAll,
  changeAvailability,
  changeRole,
  type ClientRecords,
  joinNode,
  networkAction,
  nodeAction,
  removeNode,
  runJob,
  type Session,
  touchAll,
  useNewest,
} from "./clients.ts";
import { CRASH_POINTS, SimulatedCrash } from "./crash-points.ts";
import { createSimEngine, type SimContainer } from "./engine.ts";
import {
  type ClusterFaults,
  drawFaults,
  drawUpgrade,
  endFaults,
  type ProfileName,
} from "./faults.ts";
import { createRecorder, type Recorder } from "./history.ts";
import {
  type AgentRun,
  createSimHost,
  type HostContext,
  type SimHost,
  type SimVolume,
} from "./host.ts";
import { killHostAgent, startHostAgent } from "./lives.ts";
import { createSimNetwork, type SimNetwork } from "./network.ts";
import { type Clock, EPOCH_MS, installVirtualTime, type VirtualTime } from "./virtual-time.ts";
import { actOnVolumes } from "./volume-users.ts";
import { ensureVolume, volumeNamesOf } from "./volumes.ts";

export type ClusterSimulationOptions = {
  seed: number;
  /** Forces a fault profile (faults.ts). */
  profile?: ProfileName;
  /** Overrides the drawn fault configuration, for scripted scenarios. */
  faults?: Partial<ClusterFaults>;
  /** Replaces the random users and faults with a script. It is called before the simulation starts. */
  script?: (control: ScenarioControl) => void;
  /** Receives one line per state transition. */
  trace?: (line: string) => void;
  /** Called with the hosts when the simulation has ended. */
  inspect?: (hosts: readonly SimHost[]) => void;
};

export type ClusterSimulationStats = {
  events: number;
  entries: number;
  writes: number;
  acknowledged: number;
  reads: number;
  services: number;
  tasks: number;
  containers: number;
  crashes: number;
  leaders: number;
  joins: number;
  removals: number;
  moves: number;
  /** Automatic rollbacks, and canaries that reached their wait, in the `canaries` profile. */
  rollbacks: number;
  canaries: number;
  convergedMs: number;
};

export type ClusterSimulationResult = {
  seed: number;
  violations: string[];
  stats: ClusterSimulationStats;
};

/** The controls available to a scenario's script. Hosts are numbered from 1, managers first. */
export type ScenarioControl = {
  at(timeMs: number, run: () => void): void;
  host(number: number): SimHost;
  leader(): SimHost | undefined;
  /** Runs a user's job against a random live manager, retrying until it succeeds. */
  user(job: (session: Session) => Promise<void>): void;
  crash(host: SimHost): void;
  /** Kills the agent and its containers, and may lose the latest writes. */
  powerCut(host: SimHost): void;
  start(host: SimHost): void;
  /** Notifies a manager that its state has diverged. */
  tellDifference(host: SimHost): void;
  /** Resets `count` random connections. */
  breakConnections(count: number): void;
  /** Cuts the link between two hosts in both directions. */
  cut(one: SimHost, other: SimHost, durationMs: number): void;
  /** Makes a demoted manager contact `target` with its old disk and certificate. `onEnd` gets the close reason. */
  letFormerSpeak(former: SimHost, target: SimHost, onEnd: (reason: string) => void): void;
  faults: ClusterFaults;
  history: Recorder["history"];
};

/** The virtual time within which the cluster must converge after the faults end. */
const LIVENESS_MS_MAX = 300_000;
const CONVERGENCE_POLL_MS = 500;
/** The number of consecutive polls without differences that count as convergence. */
const STABLE_POLLS = 3;
const WRITE_PERIOD_MS = 50;
const VIOLATIONS_MAX = 5;
/** The suffix added to a host's name for a second process that runs from its old disk. */
const FORMER_MARK = "'";
const ROLLED_BACK_MS_MAX = 40_000;
const UPGRADE_SEEDS = 1_000_003;

type Simulation = {
  world: World;
  time: VirtualTime;
  random: Random;
  faults: ClusterFaults;
  network: SimNetwork;
  hosts: SimHost[];
  context: HostContext;
  recorder: Recorder;
  records: ClientRecords;
  isCalm: boolean;
  violations: string[];
  stats: ClusterSimulationStats;
  trace(who: string, what: string): void;
};

export function simulateCluster(options: ClusterSimulationOptions): ClusterSimulationResult {
  const world = createWorld();
  const holder: { sim?: Simulation } = {};
  const time = installVirtualTime(world, (process, error) => {
    const { sim } = holder;
    if (sim) onThrow(sim, process.name, error);
    else throw error;
  });
  let sim: Simulation;
  try {
    sim = build(options, time);
    holder.sim = sim;
    if (options.script) options.script(controlOf(sim));
    run(sim, options.script !== undefined);
    options.inspect?.(sim.hosts);
  } finally {
    time.uninstall();
  }
  const pending = time.realWork().join(", ");
  if (pending !== "") {
    const what = `real work outlives the run (${pending}): replace the timer, I/O or import() with a test double`;
    violate(sim, "pending", what);
  }
  return { seed: options.seed, violations: sim.violations, stats: sim.stats };
}

function controlOf(sim: Simulation): ScenarioControl {
  const { world, hosts, context, network, faults, time } = sim;
  const user: ScenarioControl["user"] = (job) => {
    const host = pick(sim.random, managersOf(sim));
    let isDone = false;
    const again = () => {
      if (!isDone) world.schedule(100, () => user(job));
    };
    if (!host) {
      again();
      return;
    }
    const run = async (manager: Manager) => {
      await job(sessionOf(sim, manager, "script"));
      isDone = true;
    };
    runJob(time, host, run, again);
  };
  return {
    at: (timeMs, run) => world.schedule(timeMs, run),
    host: (number) => {
      const host = hosts[number - 1];
      if (!host) throw new Error(`There is no host ${number}`);
      return host;
    },
    leader: () => leaderOf(sim),
    user,
    crash: (host) => killHostAgent(host, context, { isPowerCut: false, why: "by script" }),
    powerCut: (host) => {
      killHostAgent(host, context, { isPowerCut: true, why: "by a power cut" });
      host.engine.goAway(100, true);
    },
    start: (host) => startHostAgent(host, context),
    tellDifference: ({ life }) => {
      if (life) time.enter(life.process, life.stateDiffers);
    },
    breakConnections: (count) => {
      for (let broken = 0; broken < count; broken++) network.breakOne();
    },
    cut: (one, other, durationMs) => {
      network.cut({ from: one.name, to: other.name }, durationMs);
      network.cut({ from: other.name, to: one.name }, durationMs);
    },
    letFormerSpeak: (former, target, onEnd) => letFormerSpeak(sim, former, target, onEnd),
    faults,
    history: sim.recorder.history,
  };
}

function run(sim: Simulation, isScripted: boolean): void {
  const { world, faults, hosts, context, recorder, stats } = sim;
  for (const host of hosts) if (host.identity) startHostAgent(host, context);
  if (!isScripted) {
    startUsers(sim);
    startUpgrade(sim);
    startFaults(sim);
  }
  world.schedule(faults.safetyMs, () => calm(sim, isScripted));
  let stablePolls = 0;
  let differences: string[] = ["not checked yet"];
  const poll = () => {
    differences = [
      ...convergenceDifferences(recorder.history, hosts),
      ...canaryDifferences(recorder.history),
      // Skip removed nodes, which receive no more updates.
      ...levelDifferences(
        hosts.filter(({ identity }) => recorder.history.nodes.has(identity?.nodeId ?? "")),
        levelAtEnd(faults),
      ),
    ];
    stablePolls = differences.length === 0 ? stablePolls + 1 : 0;
    world.schedule(CONVERGENCE_POLL_MS, poll);
  };
  world.schedule(faults.safetyMs + 1_000, poll);
  const endMs = faults.safetyMs + LIVENESS_MS_MAX;
  while (stablePolls < STABLE_POLLS && world.nowMs < endMs && sim.violations.length === 0) {
    if (!world.runNext()) break;
  }
  if (stablePolls < STABLE_POLLS && sim.violations.length === 0) {
    const shown = differences.slice(0, 6).join("; ");
    violate(sim, "convergence", `not after ${LIVENESS_MS_MAX} ms: ${shown}`);
  }
  const report = (rule: string, what: string) => violate(sim, rule, what);
  checkAcknowledged(recorder.history, sim.records.writes, report);
  checkWitnesses(recorder.history, sim.records.witnessed, report);
  checkRegisters(sim.records.registers, report);
  stats.events = world.eventCount;
  stats.entries = recorder.history.lastIndex();
  stats.writes = sim.records.writes.length;
  stats.acknowledged = sim.records.writes.filter(
    ({ outcome }) => typeof outcome === "object",
  ).length;
  stats.reads = sim.records.witnessed.filter(({ kind }) => kind === "read").length;
  stats.services = recorder.history.services.size;
  stats.convergedMs = Math.round(world.nowMs - faults.safetyMs);
}

const levelAtEnd = ({ levelFirst, levelLast, raiseAfterMs }: ClusterFaults) =>
  Number.isFinite(raiseAfterMs) ? levelLast : levelFirst;

// ---- the cluster --------------------------------------------------------------------------------

function build(options: ClusterSimulationOptions, time: VirtualTime): Simulation {
  const { world } = time;
  const random = seededRandom(options.seed);
  const faults: ClusterFaults = {
    ...drawFaults(random, options.profile),
    // A separate generator keeps the upgrade from changing the seed's other random choices.
    ...(options.profile === "volumes" || options.profile === "canaries"
      ? {}
      : drawUpgrade(seededRandom(options.seed + UPGRADE_SEEDS))),
    ...options.faults,
  };
  const violations: string[] = [];
  const recorder = createRecorder();
  const { history } = recorder;
  const report = (rule: string, what: string) => violate(sim, rule, what);
  const trace = (who: string, what: string) => {
    options.trace?.(`${world.nowMs.toFixed(0).padStart(7)}  ${who.padEnd(4)}  ${what}`);
  };
  const network = createSimNetwork({
    time,
    random,
    faults,
    onBug: (process, error) => violate(sim, "bug", `${process.name}: ${textOf(error)}`),
  });
  const isMember = (name: string) => {
    const host = hosts.find((candidate) => candidate.name === name);
    return history.nodes.has(host?.identity?.nodeId ?? "");
  };
  const containers = runningContainers({ report, isMember, nowMs: () => world.nowMs });
  const hosts = Array.from(
    { length: faults.managerCount + faults.workerCount + faults.spareCount },
    (_, at) => {
      const name = `h${at + 1}`;
      const clock: Clock = {
        offsetMs: (random.next() - 0.5) * faults.clockSkewMsMax,
        rate: 1 + (random.next() - 0.5) * 2 * faults.clockDrift,
      };
      const engine = createSimEngine({
        findVolume: (volume): SimVolume | undefined => hosts[at]?.volumes.get(volume),
        time,
        random,
        faults,
        name,
        observer: {
          started: (container) => {
            sim.stats.containers++;
            trace(name, `runs ${container.name}`);
            containers.started(name, container);
            mountVolumes(sim, at, container);
          },
          ended: (container) => {
            trace(name, `ends ${container.name} (${container.exitCode})`);
            containers.ended(container);
          },
        },
      });
      return createSimHost(name, engine, clock, faults.levelFirst);
    },
  );
  const states = stateEquality(report);
  const use = exclusiveUse(report);
  const silence = silenceRules({
    report,
    ranUntilMs: containers.ranUntilMs,
    hostOf: (nodeId) => hosts.find((host) => host.identity?.nodeId === nodeId),
  });
  const slots = slotRules({
    report,
    clockSkewMsMax: faults.clockSkewMsMax,
    clockDrift: faults.clockDrift,
  });
  const data = volumeData(report);
  const versions = versionRules(report, (event) => sim.stats[event]++);
  const writeRows = () => {
    data.write(hosts);
    world.schedule(WRITE_PERIOD_MS, writeRows);
  };
  if (faults.volumeActionsPerSecond) writeRows();
  const context: HostContext = {
    time,
    random,
    faults,
    network,
    hosts: () => hosts,
    observer: (host) => {
      const holder: { replica?: Replica } = {};
      return {
        replaced: (rows) => {
          holder.replica = states.replaced(host.name, rows);
        },
        applied: ({ index, result, rows }) => {
          const entry = {
            index,
            proposalId: result.proposalId,
            outcome: result.outcome,
            changes: result.changes,
            atMs: world.nowMs,
          };
          checkLevel(host, result.changes, report);
          recorder.record(entry, (step) => {
            if (step.change.table === "task" && step.change.kind === "create") sim.stats.tasks++;
            checkTaskStep(step, report);
            use.step(step);
            slots.step(step);
            silence.step(step);
            data.step(step);
            versions.step(step);
            const { table, object } = step.change;
            if (table === "operation" && object.state === "done") sim.stats.moves++;
            if (options.trace) traceChange(trace, step.change, index);
          });
          if (holder.replica) states.applied(holder.replica, rows, result.changes);
        },
        leads: (isLeader) => {
          if (isLeader) sim.stats.leaders++;
          trace(host.name, isLeader ? "plans" : "stops planning");
        },
      };
    },
    assigned: (host, message) => {
      trace(host.name, `is told ${message.type} ${message.generation}: ${message.put.length} put`);
      for (const problem of tableProblems(host.meshTable)) {
        report("assignments", `${host.name} ${problem}`);
      }
    },
    trace: (host, what) => trace(host.name, what),
    isMoot: (host, { address, nodeId = "" }) => {
      if (!address.endsWith(FORMER_MARK)) return false;
      const raft = host.life?.raft()?.raft;
      if (!raft || history.nodes.get(nodeId)?.spec.Role === "manager") return true;
      const { configuration } = configurationAt(raft.log, raft.log.commitIndex);
      return (
        !hasJoined(raft) ||
        findMember(configuration, nodeId) !== undefined ||
        findMember(raft.configuration, nodeId) !== undefined
      );
    },
  };
  const sim: Simulation = {
    world,
    time,
    random,
    faults,
    network,
    hosts,
    context,
    recorder,
    violations,
    trace,
    records: { writes: [], witnessed: [], registers: [] },
    isCalm: false,
    stats: {
      events: 0,
      entries: 0,
      writes: 0,
      acknowledged: 0,
      reads: 0,
      services: 0,
      tasks: 0,
      containers: 0,
      crashes: 0,
      leaders: 0,
      joins: 0,
      removals: 0,
      moves: 0,
      rollbacks: 0,
      canaries: 0,
      convergedMs: 0,
    },
  };
  bootstrapCluster(sim);
  if (options.trace) trace("-", JSON.stringify(faults));
  return sim;
}

function mountVolumes({ hosts, time }: Simulation, index: number, container: SimContainer): void {
  const host = hosts[index];
  for (const name of volumeNamesOf(container)) {
    const { life } = host ?? {};
    const event = { name, action: host?.volumes.has(name) ? "use" : "create" } as const;
    if (host) ensureVolume(host, name);
    if (life) time.post(life.process, 1, () => life.volumesChanged(event));
  }
}

function traceChange(
  trace: (who: string, what: string) => void,
  change: { table: string; kind: string; id: string; object: unknown },
  index: number,
): void {
  const object = change.object as {
    status?: { state?: string; err?: string };
    desiredState?: string;
    serviceName?: string;
    slot?: number;
    nodeId?: string;
    spec?: { Name?: string; Role?: string; Availability?: string };
    role?: string;
    message?: string;
    name?: string;
    stale?: unknown;
  };
  const about =
    change.table === "task"
      ? `${object.serviceName}.${object.slot} ${object.status?.state}>${object.desiredState} on ${object.nodeId?.slice(0, 6)} ${object.status?.err ?? ""}`
      : change.table === "node"
        ? `${object.status?.state} ${object.role}>${object.spec?.Role} ${object.spec?.Availability}`
        : (object.spec?.Name ?? object.message ?? JSON.stringify([object.name, object.stale]));
  trace("", `@${index} ${change.kind} ${change.table} ${change.id.slice(0, 6)} ${about}`);
}

/** Bootstraps the cluster by giving all managers the same two committed entries. */
function bootstrapCluster(sim: Simulation): void {
  const { random, faults, hosts } = sim;
  const first = hosts.slice(0, faults.managerCount + faults.workerCount);
  const identities = first.map((host, at) => ({
    host,
    nodeId: newId(random),
    role: at < faults.managerCount ? ("manager" as const) : ("worker" as const),
  }));
  const managers = identities.filter(({ role }) => role === "manager");
  const addresses = managers.map(({ host, nodeId }) => ({ nodeId, addr: host.addr }));
  for (const { host, nodeId, role } of identities) {
    host.identity = { nodeId, role, managers: addresses };
  }
  const pools = { addressPools: ["10.0.0.0/8"], subnetSize: faults.subnetSize };
  const ingress = chooseSubnet({ ...pools, meshPool: DEFAULT_MESH_POOL, used: [] });
  const actions: StoreAction[] = [
    {
      type: "create",
      table: "cluster",
      object: {
        id: newId(random),
        spec: defaultClusterSpec(),
        rootCa: { certificatePem: "", keyPem: "" },
        joinTokens: { worker: "", manager: "" },
        ...pools,
        meshPool: DEFAULT_MESH_POOL,
        dataPathPort: 4_789,
        level: faults.levelFirst,
      },
    },
    ...identities.map(({ host, nodeId, role }, at) =>
      nodeAction({
        nodeId,
        role,
        random,
        index: at + 1,
        meshAddress: `10.255.0.${at + 1}`,
        hostName: host.name,
        level: host.level,
        ...(role === "manager" ? { managerAddr: host.addr } : {}),
      }),
    ),
    networkAction(random, "ingress", ingress, 4_096),
  ];
  const configuration = configurationOf(
    addresses.map(({ nodeId, addr }) => ({ nodeId, addr, isLearner: false, addedAtIndex: 1 })),
  );
  const proposal = { id: newId(random), atMs: EPOCH_MS, mode: "all" as const, actions };
  for (const { host } of managers) {
    host.raftDisk.persist({
      hardState: { term: 1, votedFor: undefined, commitIndex: 2, joinedIndex: 1 },
      isLogCleared: false,
      entries: [
        { index: 1, term: 1, type: "configuration", data: encodeConfiguration(configuration) },
        { index: 2, term: 1, type: "normal", data: encodeProposal(proposal) },
      ],
    });
  }
}

function violate(sim: Simulation, rule: string, what: string): void {
  if (sim.violations.length >= VIOLATIONS_MAX) return;
  const text = `${rule} at ${sim.world.nowMs.toFixed(0)} ms: ${what}`;
  sim.trace("!!", text);
  sim.violations.push(text);
}

function textOf(error: unknown): string {
  return error instanceof Error ? (error.stack ?? error.message) : String(error);
}

function onThrow(sim: Simulation, name: string, error: unknown): void {
  const host = sim.hosts.find((candidate) => candidate.name === name);
  const isPlanned = error instanceof SimulatedCrash;
  if (!isPlanned) violate(sim, "bug", `${name}: ${textOf(error)}`);
  if (!host?.life) return;
  killHostAgent(host, sim.context, {
    isPowerCut: false,
    why: isPlanned ? error.message : "by a bug",
  });
  if (isPlanned) startLater(sim, host);
}

// ---- versions ---------------------------------------------------------------------------------------

/** Upgrades every host once, and temporarily downgrades some of them. */
function startUpgrade(sim: Simulation): void {
  const { faults, hosts, random, world } = sim;
  if (faults.levelFirst === faults.levelLast) return;
  for (const host of hosts) {
    world.schedule(random.next() * faults.upgradeMsMax, () => install(sim, host, faults.levelLast));
  }
  /** The first release ignores feature levels, so it must not be reinstalled once the cluster's level has risen. */
  const mayRollBack = () =>
    faults.levelFirst > FIRST_LEVEL || levelDifferences(hosts, faults.levelFirst).length === 0;
  repeat(sim, faults.rollBacksPerSecond, () => {
    const host = pick(random, hosts);
    if (!host || host.level !== faults.levelLast || !mayRollBack()) return;
    install(sim, host, faults.levelFirst);
    world.schedule(random.next() * ROLLED_BACK_MS_MAX, () => install(sim, host, faults.levelLast));
  });
}

/** The level last installed on each host. Another install can happen while the agent is still stopping. */
const installed = new WeakMap<SimHost, number>();

/** Installs a binary, as install.sh does. A host that is down uses it at its next start. */
function install(sim: Simulation, host: SimHost, level: number): void {
  installed.set(host, level);
  if (host.life) stopAndStart(sim, host, level);
  else host.level = level;
}

// ---- users --------------------------------------------------------------------------------------

/** Runs `act` at random moments, `perSecond` on average, until the faults end. */
function repeat(sim: Simulation, perSecond: number, act: () => void): void {
  if (perSecond <= 0) return;
  const next = () => {
    const delayMs = (-Math.log(1 - sim.random.next()) / perSecond) * 1_000;
    sim.world.schedule(delayMs, () => {
      if (sim.isCalm) return;
      act();
      next();
    });
  };
  next();
}

function pick<T>(random: Random, items: readonly T[]): T | undefined {
  return items[Math.floor(random.next() * items.length)];
}

function managersOf(sim: Simulation): SimHost[] {
  return sim.hosts.filter((host) => host.life?.manager());
}

function leaderOf(sim: Simulation): SimHost | undefined {
  return pick(
    sim.random,
    managersOf(sim).filter((host) => host.life?.manager()?.status().isLeader),
  );
}

function sessionOf(sim: Simulation, manager: Manager, clientName: string): Session {
  const { random, faults, records, world } = sim;
  const level = sim.hosts.find((host) => host.life?.manager() === manager)?.level ?? FIRST_LEVEL;
  return { manager, level, random, faults, records, clientName, nowMs: () => world.nowMs };
}

function startUsers(sim: Simulation): void {
  const { faults, random, world, time } = sim;
  for (let client = 1; client <= faults.clientCount; client++) {
    const name = `u${client}`;
    const next = () => {
      if (sim.isCalm) return;
      const host = pick(random, managersOf(sim));
      const again = () => world.schedule(random.next() * 2 * faults.clientPauseMs, next);
      if (host) runJob(time, host, (manager) => act(sessionOf(sim, manager, name)), again);
      else again();
    };
    world.schedule(random.next() * 2_000, next);
  }
  const sometimes = (perSecond: number, job: (session: Session) => Promise<void>) =>
    repeat(sim, perSecond, () => {
      const host = pick(random, managersOf(sim));
      if (!host) return;
      runJob(
        time,
        host,
        (manager) => job(sessionOf(sim, manager, "admin")),
        () => {},
      );
    });
  sometimes(faults.volumeActionsPerSecond ?? 0, actOnVolumes);
  sometimes(faults.canaryActionsPerSecond ?? 0, actOnCanaries);
  sometimes(faults.availabilitiesPerSecond, changeAvailability);
  sometimes(faults.membershipsPerSecond, changeRole);
  sometimes(faults.removalsPerSecond, async (session) => {
    const nodeId = await removeNode(session);
    if (nodeId === undefined) return;
    sim.stats.removals++;
    sim.trace("", `node ${nodeId.slice(0, 6)} was removed`);
  });
  sometimes(faults.joinsPerSecond, async (session) => {
    const host = sim.hosts.find((candidate) => !candidate.identity);
    if (!host) return;
    const joined = await joinNode(session, host);
    // Another user may have joined this host first.
    if (!joined || host.identity) return;
    sim.stats.joins++;
    const { members } = session.manager.status();
    const managers = members.map(({ nodeId, addr }) => ({ nodeId, addr }));
    host.identity = { ...joined, managers };
    world.schedule(10, () => {
      if (!host.life) startHostAgent(host, sim.context);
    });
  });
  if (faults.levelFirst !== faults.levelLast) sometimes(0.5, useNewest);
  repeat(sim, faults.transfersPerSecond, () => {
    const leader = leaderOf(sim);
    if (!leader) return;
    runJob(
      time,
      leader,
      (manager) => manager.transferLeadership(),
      () => {},
    );
  });
}

// ---- faults -------------------------------------------------------------------------------------

function startFaults(sim: Simulation): void {
  const { faults, random, hosts, network, world } = sim;
  const durationMs = () => random.next() * faults.partitionMsMax;
  const cutBoth = (a: SimHost, b: SimHost, lastsMs: number) => {
    network.cut({ from: a.name, to: b.name }, lastsMs);
    network.cut({ from: b.name, to: a.name }, lastsMs);
  };
  repeat(sim, faults.partitionsPerSecond, () => {
    const left = new Set(hosts.filter(() => random.next() < 0.5));
    const lastsMs = durationMs();
    sim.trace(
      "",
      `partition for ${lastsMs.toFixed(0)} ms: ${[...left].map((h) => h.name).join(" ")}`,
    );
    for (const a of left) for (const b of hosts) if (!left.has(b)) cutBoth(a, b, lastsMs);
  });
  repeat(sim, faults.oneWaysPerSecond, () => {
    const [from, to] = [pick(random, hosts), pick(random, hosts)];
    if (from && to) network.cut({ from: from.name, to: to.name }, durationMs());
  });
  repeat(sim, faults.flapsPerSecond, () => {
    const [a, b] = [pick(random, hosts), pick(random, hosts)];
    if (!a || !b || a === b) return;
    for (let flap = 0; flap < 8; flap++) {
      world.schedule(flap * 600, () => {
        if (!sim.isCalm) cutBoth(a, b, random.next() * 500);
      });
    }
  });
  repeat(sim, faults.formersPerSecond, () => {
    const former = pick(
      random,
      hosts.filter((host) => host.former),
    );
    const target = pick(random, managersOf(sim));
    if (former && target) letFormerSpeak(sim, former, target, () => undefined);
  });
  repeat(sim, faults.silencesPerSecond, () => {
    const durationMs = random.next() * faults.silenceMsMax;
    const roll = random.next();
    const count = roll < 0.5 ? 1 : roll < 0.8 ? 1 + random.next() * hosts.length : hosts.length;
    const silent = new Set(Array.from({ length: count }, () => pick(random, hosts) ?? hosts[0]));
    for (const one of silent) {
      if (one) one.cutOffAtMs = world.nowMs;
      for (const other of hosts) if (one && one !== other) cutBoth(one, other, durationMs);
    }
  });
  repeat(sim, faults.resetsPerSecond, () => network.breakOne());
  repeat(sim, faults.pausesPerSecond, () => {
    const { life } = (random.next() < 0.4 ? leaderOf(sim) : pick(random, hosts)) ?? {};
    if (!life) return;
    // Never shorten a pause, or the events deferred to its end would be reordered.
    const untilMs = world.nowMs + random.next() * faults.pauseMsMax;
    life.process.pausedUntilMs = Math.max(life.process.pausedUntilMs, untilMs);
  });
  repeat(sim, faults.crashesPerSecond, () => {
    const host = random.next() < 0.4 ? leaderOf(sim) : pick(random, hosts);
    if (host?.life) crashSoon(sim, host);
  });
  repeat(sim, faults.restartsPerSecond, () => {
    const host = random.next() < 0.4 ? leaderOf(sim) : pick(random, hosts);
    if (host?.life) stopAndStart(sim, host);
  });
  repeat(sim, faults.clockJumpsPerSecond, () => {
    const host = pick(random, hosts);
    if (host) host.clock.offsetMs = (random.next() - 0.5) * faults.clockSkewMsMax;
  });
  repeat(sim, faults.enginesAwayPerSecond, () => {
    const host = pick(random, hosts);
    host?.engine.goAway(random.next() * faults.engineAwayMsMax, random.next() < 0.5);
  });
  if (faults.rebootsPerSecond)
    repeat(sim, faults.rebootsPerSecond, () => reboot(sim, pick(random, hosts)));
  repeat(sim, faults.containerDeathsPerSecond * hosts.length, () =>
    pick(random, hosts)?.engine.endOne(),
  );
}

function letFormerSpeak(
  sim: Simulation,
  host: SimHost,
  target: SimHost,
  onEnd: (reason: string) => void,
): void {
  const { time, network, random } = sim;
  const { former, clock } = host;
  if (!former) return;
  const name = `${host.name}${FORMER_MARK}`;
  const process = { name, isAlive: true, pausedUntilMs: 0, clock };
  const speak = async () => {
    const connection = await network.connect({
      process,
      certificate: { nodeId: former.nodeId, role: "manager" },
      level: host.level,
      addr: target.addr,
      timeoutMs: 1_000,
    });
    connection.onClose(onEnd);
    const raft = target.life?.raft()?.raft;
    if (!raft) return;
    sim.trace(name, `speaks to ${target.name}`);
    const data = encodeFrame([formerMemberMessage(former.past, raft, random)]);
    connection.note("raft", { data });
  };
  time.enter(process, () => {
    speak().catch((error: unknown) => {
      if (!(error instanceof ClusterError)) throw error;
      onEnd(error.message);
    });
  });
}

function crashSoon(sim: Simulation, host: SimHost): void {
  const { random, faults, world, context } = sim;
  const { life } = host;
  if (!life) return;
  sim.stats.crashes++;
  const isPowerCut = random.next() < faults.powerCutRate;
  const point = pick(random, CRASH_POINTS) ?? "at-rest";
  if (point !== "at-rest") life.arm(point);
  // The host may not reach the crash point soon, so kill it after a timeout in any case.
  world.schedule(point === "at-rest" ? 0 : 400, () => {
    if (host.life !== life || sim.isCalm) return;
    killHostAgent(host, context, { isPowerCut, why: isPowerCut ? "by a power cut" : "at rest" });
    if (isPowerCut) host.engine.goAway(random.next() * 1_000, true);
    startLater(sim, host);
  });
}

function startLater(sim: Simulation, host: SimHost): void {
  sim.world.schedule(sim.random.next() * sim.faults.downMsMax, () => {
    if (!host.life) startHostAgent(host, sim.context);
  });
}

const shuttingDown = new WeakSet<AgentRun>();

/** Reboots the host gracefully, unless its agent crashes first. */
function reboot(sim: Simulation, host: SimHost | undefined): void {
  const life = host?.life;
  if (!host || !life || shuttingDown.has(life)) return;
  shuttingDown.add(life);
  sim.trace(host.name, "reboots");
  const powerOff = () => {
    if (host.life !== life) return;
    killHostAgent(host, sim.context, { isPowerCut: false, why: "for a reboot" });
    host.engine.goAway(sim.random.next() * 1_000, true);
    startLater(sim, host);
  };
  sim.time.post(life.process, 0, () => {
    void life.shutDown().then(() => sim.world.schedule(0, powerOff));
  });
}

/** Restarts the agent gracefully. If `level` is given, it restarts with a binary of that level. */
function stopAndStart(sim: Simulation, host: SimHost, level?: number): void {
  const { life } = host;
  if (!life) return;
  let hasEnded = false;
  const end = () => {
    if (hasEnded) return;
    hasEnded = true;
    if (host.life !== life) {
      // The agent has crashed meanwhile, still running the old binary, so repeat the install.
      if (level !== undefined) install(sim, host, installed.get(host) ?? level);
      return;
    }
    killHostAgent(host, sim.context, { isPowerCut: false, why: "cleanly" });
    if (level !== undefined) host.level = installed.get(host) ?? level;
    startLater(sim, host);
  };
  sim.time.post(life.process, 0, () => {
    void life.stop().then(() => sim.world.schedule(0, end));
  });
  // Kill the agent if it does not stop in time, as systemd would.
  sim.world.schedule(8_000, end);
}

/** Ends all faults: starts every host, heals the network and the engines, and makes every image available. */
function calm(sim: Simulation, isScripted: boolean): void {
  const { faults, hosts, network, time, world, context } = sim;
  sim.isCalm = true;
  sim.trace("", "calm");
  endFaults(faults);
  network.heal();
  for (const host of hosts) {
    host.engine.heal();
    if (!host.identity) continue;
    if (host.life) host.life.arm("at-rest");
    if (host.level !== faults.levelLast) install(sim, host, faults.levelLast);
    if (!host.life) startHostAgent(host, context);
  }
  // Make no further changes in a scripted scenario, because they could mask the bug under test.
  if (isScripted) return;
  const settle = () => {
    const host = pick(sim.random, managersOf(sim));
    const { nodes, networks } = sim.recorder.history;
    const isSettled =
      [...nodes.values()].every((node) => node.spec.Availability !== "pause") &&
      [...networks.values()].some((network) => network.spec.Name === "touch");
    // Keep checking, because users' earlier operations may still take effect.
    const again = () => world.schedule(1_000, settle);
    if (isSettled || !host) {
      again();
      return;
    }
    const job = async (manager: Manager) => {
      const session = sessionOf(sim, manager, "admin");
      await activateAll(session);
      await touchAll(session);
    };
    runJob(time, host, job, again);
  };
  world.schedule(2_000, settle);
}
