/**
 * Runs one simulation of a Raft cluster, determined by a seed. In the safety phase, faults and load must not cause a
 * violation. In the liveness phase, the faults end, and the cluster must converge within a bounded time.
 */
import { configurationOf, decodeConfiguration, findMember } from "../../core/raft/configuration.ts";
import { encodeConfiguration } from "../../core/raft/configuration.ts";
import { encodeFrame } from "../../core/raft/codec.ts";
import { type Raft, type RaftResponse, raftStatus } from "../../core/raft/raft.ts";
import { hasJoined, lowestEpochOf } from "../../core/raft/peer-filter.ts";
import type { MembershipChange } from "../../core/threads/protocol.ts";
import type { Random } from "../../core/random.ts";
import { seededRandom } from "../fixtures/random.ts";
import { acknowledgedProposals, proposalBytes } from "./checkers/acknowledged.ts";
import { committedLog } from "./checkers/committed-log.ts";
import { electionSafety } from "./checkers/election-safety.ts";
import { linearizableReads } from "./checkers/linearizable-reads.ts";
import { checkLogMatching } from "./checkers/log-matching.ts";
import { matchIndexes } from "./checkers/match-index.ts";
import { memberships } from "./checkers/memberships.ts";
import { stateEquality } from "./checkers/state-equality.ts";
import { createDisk } from "./disk.ts";
import { drawFaults, type Faults } from "./faults.ts";
import { formerMemberMessage } from "./formers.ts";
import { createNetwork, type Network } from "./network.ts";
import {
  CRASH_POINTS,
  crashNode,
  createNode,
  input,
  type NodeContext,
  type SimNode,
  startNode,
  TICK_MS,
} from "./node.ts";
import { createWorld, type World } from "./world.ts";

export type SimulationOptions = {
  seed: number;
  /** The initial number of voters. */
  nodeCount: number;
  /** Receives one line per state transition. */
  trace?: (line: string) => void;
};

/** Counters that show whether the faults and features were actually exercised. */
export type SimulationStats = {
  events: number;
  terms: number;
  commits: number;
  acknowledged: number;
  reads: number;
  crashes: number;
  restores: number;
  memberships: number;
  removals: number;
  wipes: number;
  transfers: number;
  /** The number of turns in which messages from non-members were rejected. */
  strangers: number;
  /** Virtual time from the end of the faults to convergence. */
  convergedMs: number;
};

export type SimulationResult = { seed: number; violations: string[]; stats: SimulationStats };

/** The virtual time within which a healed cluster must elect a leader, commit an entry and update all members. */
const LIVENESS_MS_MAX = 30_000;
const LOG_CHECK_MS = 500;
/** How often the leader sends the list of managers to all nodes, as session heartbeats do. */
const NAMING_MS = 500;
/** The number of extra nodes that can be added as members. */
const SPARE_COUNT = 2;
const VIOLATIONS_MAX = 5;

type Request =
  | { type: "proposal"; proposal: number }
  | { type: "read"; atLeast: number; isLast: boolean }
  | { type: "membership" }
  | { type: "transfer" };

type Simulation = {
  world: World;
  random: Random;
  faults: Faults;
  network: Network;
  context: NodeContext;
  nodes: SimNode[];
  requests: Map<number, Request>;
  nextRequestId: number;
  nextProposal: number;
  isCalm: boolean;
  marker: { proposal: number; index: number | undefined } | undefined;
  /** The members whose final read has completed. */
  lastReaders: Set<string>;
  violations: string[];
  stats: SimulationStats;
  check: {
    elections: ReturnType<typeof electionSafety>;
    committed: ReturnType<typeof committedLog>;
    memberships: ReturnType<typeof memberships>;
    matches: ReturnType<typeof matchIndexes>;
    states: ReturnType<typeof stateEquality>;
    acknowledged: ReturnType<typeof acknowledgedProposals>;
    reads: ReturnType<typeof linearizableReads>;
  };
};

export function simulate(options: SimulationOptions): SimulationResult {
  const sim = build(options);
  const { world, faults, stats } = sim;
  for (const node of sim.nodes.slice(0, options.nodeCount)) startNode(node, sim.context);
  startWorkload(sim);
  startFaults(sim);
  startNaming(sim);
  startLogChecks(sim);
  world.schedule(faults.safetyMs, () => calm(sim));
  const end: { convergedMs?: number } = {};
  const poll = () => {
    if (hasConverged(sim)) end.convergedMs = world.nowMs - faults.safetyMs;
    else world.schedule(100, poll);
  };
  world.schedule(faults.safetyMs + 100, poll);
  const endMs = faults.safetyMs + LIVENESS_MS_MAX;
  while (end.convergedMs === undefined && world.nowMs < endMs && sim.violations.length === 0) {
    if (!world.runNext()) break;
  }
  if (end.convergedMs === undefined && sim.violations.length === 0) {
    violate(sim, "liveness", `no convergence in ${LIVENESS_MS_MAX} ms: ${describe(sim)}`);
  }
  checkLogMatching(liveRafts(sim), (rule, what) => violate(sim, rule, what));
  sim.check.acknowledged.check(sim.check.committed);
  stats.events = world.eventCount;
  stats.terms = sim.check.elections.termCount();
  stats.commits = sim.check.committed.lastIndex();
  stats.acknowledged = sim.check.acknowledged.count();
  stats.reads = sim.check.reads.count();
  stats.convergedMs = end.convergedMs ?? LIVENESS_MS_MAX;
  return { seed: options.seed, violations: sim.violations, stats };
}

function build(options: SimulationOptions): Simulation {
  const { seed, nodeCount } = options;
  const random = seededRandom(seed);
  const faults = drawFaults(random);
  const world = createWorld();
  const violations: string[] = [];
  const report = (rule: string, what: string) => violate(sim, rule, what);
  const trace = (who: string, what: string) => {
    options.trace?.(`${world.nowMs.toFixed(0).padStart(7)}  ${who.padEnd(4)}  ${what}`);
  };
  // The notification is only advisory and the real transport may omit it, so send it only sometimes.
  const tellUnreachable = ({ from, to }: { from: string; to: string }) => {
    const sender = sim.nodes.find((candidate) => candidate.id === from);
    if (!sender || random.next() < 0.7) return;
    world.schedule(random.next() * 20, () => {
      input(sender, sim.context, { type: "peer-unreachable", nodeId: to });
    });
  };
  const network = createNetwork({
    world,
    random,
    faults,
    deliver: ({ from, to }, frame) => {
      const node = sim.nodes.find((candidate) => candidate.id === to);
      if (node) input(node, sim.context, { type: "peer-frame", from, frame });
      if (!node?.host) tellUnreachable({ from, to });
    },
    lost: (link) => tellUnreachable(link),
  });
  const context: NodeContext = {
    world,
    random,
    faults,
    events: {
      send: (from, to, frame, extraMs) => network.send({ from, to }, frame, extraMs),
      answer: (node, answer) => onAnswer(sim, node, answer),
      observe: (node) => observe(sim, node),
      applied: (node) => {
        const { appliedIndex, hash } = node.state;
        sim.check.states.observe(node.id, appliedIndex, hash);
      },
      restored: (node) => {
        const { appliedIndex, hash } = node.state;
        sim.check.states.observe(node.id, appliedIndex, hash);
        sim.stats.restores++;
      },
      removed: (node) => onRemoved(sim, node),
      rejected: (node, { from, fault }) => {
        if (fault !== undefined) violate(sim, "rejection", `${node.id} of ${from}: ${fault}`);
        sim.stats.strangers++;
      },
      violation: report,
      trace: (node, what) => trace(node.id, what),
    },
  };
  const ids = Array.from({ length: nodeCount + SPARE_COUNT }, (_, i) => `n${i + 1}`);
  const nodes = ids.map((id) =>
    createNode(id, createDisk(), TICK_MS * (1 + (random.next() - 0.5) * faults.tickSkew)),
  );
  bootstrapCluster(nodes.slice(0, nodeCount));
  const committed = committedLog(report);
  const sim: Simulation = {
    world,
    random,
    faults,
    network,
    context,
    nodes,
    requests: new Map(),
    nextRequestId: 1,
    nextProposal: 1,
    isCalm: false,
    marker: undefined,
    lastReaders: new Set(),
    violations,
    stats: {
      events: 0,
      terms: 0,
      commits: 0,
      acknowledged: 0,
      reads: 0,
      crashes: 0,
      restores: 0,
      memberships: 0,
      removals: 0,
      wipes: 0,
      transfers: 0,
      strangers: 0,
      convergedMs: 0,
    },
    check: {
      elections: electionSafety(report),
      committed,
      memberships: memberships(report, committed),
      matches: matchIndexes(report, (id) => sim.nodes.find((node) => node.id === id)?.host?.raft),
      states: stateEquality(report),
      acknowledged: acknowledgedProposals(report),
      reads: linearizableReads(report),
    },
  };
  if (options.trace) trace("-", JSON.stringify(faults));
  return sim;
}

/** Bootstraps the cluster by giving all nodes the same committed first entry. */
function bootstrapCluster(nodes: readonly SimNode[]): void {
  const configuration = configurationOf(
    nodes.map(({ id }) => ({ nodeId: id, addr: `${id}:1`, isLearner: false, addedAtIndex: 1 })),
  );
  const data = encodeConfiguration(configuration);
  for (const node of nodes) {
    node.disk.persist({
      hardState: { term: 1, votedFor: undefined, commitIndex: 1, joinedIndex: 1 },
      isLogCleared: false,
      entries: [{ index: 1, term: 1, type: "configuration", data }],
    });
  }
}

function violate(sim: Simulation, rule: string, what: string): void {
  if (sim.violations.length < VIOLATIONS_MAX) {
    sim.violations.push(`${rule} at ${sim.world.nowMs.toFixed(0)} ms: ${what}`);
  }
}

function liveRafts(sim: Simulation): Raft[] {
  return sim.nodes.flatMap((node) => (node.host ? [node.host.raft] : []));
}

function observe(sim: Simulation, node: SimNode): void {
  const raft = node.host?.raft;
  if (!raft) return;
  if (sim.check.elections.observe(raft)) {
    sim.check.committed.observeLeader(raft);
    sim.context.events.trace(node, `is elected in term ${raft.term}`);
    attackLeader(sim, node);
  } else if (raft.role === "candidate" && node.candidateTerm < raft.term) {
    node.candidateTerm = raft.term;
    attackElection(sim, node);
  }
  node.seenCommit = sim.check.committed.observe(raft, node.seenCommit);
  sim.check.memberships.observe(raft);
  sim.check.matches.observe(raft);
  if (raft.joinedIndex !== undefined && raft.joinedIndex <= node.wipedAfterIndex) {
    const what = `${node.id} takes epoch ${raft.joinedIndex} after its removal at ${node.wipedAfterIndex}`;
    violate(sim, "membership", what);
  }
}

function startLogChecks(sim: Simulation): void {
  const check = () => {
    checkLogMatching(liveRafts(sim), (rule, what) => violate(sim, rule, what));
    if (!sim.isCalm) sim.world.schedule(LOG_CHECK_MS, check);
  };
  sim.world.schedule(LOG_CHECK_MS, check);
}

// ---- load ---------------------------------------------------------------------------------------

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

function startWorkload(sim: Simulation): void {
  const { faults, random } = sim;
  repeat(sim, faults.proposalsPerSecond, () => {
    const node = random.next() < 0.85 ? pickLeader(sim) : pickNode(sim);
    if (node) propose(sim, node);
  });
  repeat(sim, faults.readsPerSecond, () => {
    const node = pickNode(sim);
    if (node) read(sim, node);
  });
  repeat(sim, faults.transfersPerSecond, () => {
    const leader = pickLeader(sim);
    if (!leader) return;
    const requestId = newRequest(sim, { type: "transfer" });
    const to = random.next() < 0.5 ? pickNode(sim)?.id : undefined;
    input(leader, sim.context, { type: "transfer", requestId, ...(to ? { to } : {}) });
  });
  repeat(sim, faults.membershipsPerSecond, () => changeMembership(sim));
}

function newRequest(sim: Simulation, request: Request): number {
  const requestId = sim.nextRequestId++;
  sim.requests.set(requestId, request);
  return requestId;
}

function propose(sim: Simulation, node: SimNode): number {
  const proposal = sim.nextProposal++;
  const requestId = newRequest(sim, { type: "proposal", proposal });
  const data = proposalBytes(proposal, Math.floor(sim.random.next() * 120));
  input(node, sim.context, { type: "proposal", requestId, data });
  return proposal;
}

function read(sim: Simulation, node: SimNode, isLast = false): void {
  const atLeast = sim.check.reads.begin(sim.check.acknowledged.highest());
  const requestId = newRequest(sim, { type: "read", atLeast, isLast });
  input(node, sim.context, { type: "read-index", requestId });
}

function onAnswer(sim: Simulation, node: SimNode, answer: RaftResponse): void {
  const request = sim.requests.get(answer.requestId);
  if (!request) {
    violate(sim, "answers", `${node.id} answers request ${answer.requestId} twice`);
    return;
  }
  sim.requests.delete(answer.requestId);
  if (answer.type === "refused") return;
  if (answer.type === "read-ready" && request.type === "read") {
    sim.check.reads.end(node.id, answer.index, request.atLeast);
    if (request.isLast) sim.lastReaders.add(node.id);
  } else if (answer.type === "committed" && request.type === "proposal") {
    sim.check.acknowledged.acknowledge(answer.index, request.proposal);
    if (sim.marker?.proposal === request.proposal) sim.marker.index = answer.index;
  } else if (answer.type === "committed" && request.type === "membership") {
    sim.check.acknowledged.note(answer.index);
    sim.stats.memberships++;
  } else if (answer.type === "done" && request.type === "transfer") {
    sim.stats.transfers++;
  } else {
    violate(sim, "answers", `${node.id} answers a ${request.type} with ${answer.type}`);
  }
}

function pick<T>(random: Random, items: readonly T[]): T | undefined {
  return items[Math.floor(random.next() * items.length)];
}

function pickNode(sim: Simulation): SimNode | undefined {
  const up = sim.nodes.filter((node) => node.host);
  return pick(sim.random, up);
}

/** Picks a node that considers itself the leader. There may be several. */
function pickLeader(sim: Simulation): SimNode | undefined {
  const leaders = sim.nodes.filter((node) => node.host?.raft.role === "leader");
  return pick(sim.random, leaders);
}

// ---- membership ---------------------------------------------------------------------------------

function changeMembership(sim: Simulation): void {
  const { random } = sim;
  const leader = pickLeader(sim);
  const raft = leader?.host?.raft;
  if (!leader || !raft) return;
  // Often pick a former member, because rejoining is where its earlier votes and acknowledgements matter.
  const isReturn = random.next() < 0.3;
  const node = pick(
    random,
    sim.nodes.filter(({ id, life }) => {
      return !isReturn || (life > 0 && !findMember(raft.configuration, id));
    }),
  );
  if (!node) return;
  const member = findMember(raft.configuration, node.id);
  let change: MembershipChange;
  if (!member) {
    if (random.next() < 0.7) wipeRemoved(sim, node);
    // Send the node the list of managers, as the response to a join does.
    name(sim, node, raft);
    // It is about to be a member again.
    node.past = undefined;
    if (!node.host) startNode(node, sim.context);
    beginJoin(sim, node, raft);
    change = { type: "add-learner", nodeId: node.id, addr: `${node.id}:1` };
  } else if (random.next() < 0.15) {
    change = { type: "set-addr", nodeId: node.id, addr: `${node.id}:${sim.nextRequestId}` };
  } else if (member.isLearner && random.next() < 0.8) {
    change = { type: "promote", nodeId: node.id };
  } else {
    change = { type: "remove", nodeId: node.id };
    node.past = node.disk.read();
  }
  const requestId = newRequest(sim, { type: "membership" });
  input(leader, sim.context, { type: "conf-change", requestId, change });
}

/** Periodically sends nodes the list of managers, so that they accept a leader that is not in their log yet. */
function startNaming(sim: Simulation): void {
  const { nodes, network, world } = sim;
  const tell = () => {
    for (const leader of nodes) {
      const raft = leader.host?.raft;
      if (!raft || !raftStatus(raft).isLeader || leader.pausedUntilMs > world.nowMs) continue;
      for (const node of nodes) {
        const isCut =
          network.isCut({ from: leader.id, to: node.id }) ||
          network.isCut({ from: node.id, to: leader.id });
        if (!node.host || isCut) continue;
        name(sim, node, raft);
        beginJoin(sim, node, raft);
      }
    }
    world.schedule(NAMING_MS, tell);
  };
  world.schedule(NAMING_MS, tell);
}

function name(sim: Simulation, node: SimNode, leader: Raft): void {
  const { settled } = raftStatus(leader);
  if (!settled) return;
  sim.world.schedule(sim.random.next() * 20, () => {
    node.named = settled;
    input(node, sim.context, { type: "named", managers: settled });
  });
}

/** Tells a joining node its lowest epoch, as the response to its linearizable status request does. */
function beginJoin(sim: Simulation, node: SimNode, leader: Raft): void {
  if (!node.host || hasJoined(node.host.raft)) return;
  const status = raftStatus(leader);
  // A leader that lacks a committed entry could not confirm a read.
  if (!status.isLeader || status.commitIndex < sim.check.committed.lastIndex()) return;
  input(node, sim.context, { type: "lowest-epoch", epoch: lowestEpochOf(status, node.id) });
}

/** Returns the index of the node's removal, if it is committed and no log contains a later re-addition. */
function removalOf(sim: Simulation, node: SimNode): number | undefined {
  const { committed } = sim.check;
  let removedAt: number | undefined;
  let newest: number | undefined;
  for (let index = committed.lastIndex(); index > 0; index--) {
    const entry = committed.at(index);
    if (entry?.type !== "configuration") continue;
    newest ??= index;
    if (findMember(decodeConfiguration(entry.data), node.id)) break;
    removedAt = index;
  }
  if (removedAt === undefined || newest === undefined) return undefined;
  for (const other of sim.nodes) {
    for (const entry of other.disk.read().entries) {
      if (entry.type !== "configuration" || entry.index <= newest) continue;
      if (findMember(decodeConfiguration(entry.data), node.id)) return undefined;
    }
    const raft = other.host?.raft;
    if (raft && raft.configurationIndex > newest && findMember(raft.configuration, node.id)) {
      return undefined;
    }
  }
  return removedAt;
}

/** Makes a former member send a leader's message to a node that knows of its removal and must ignore it. */
function letFormerSpeak(sim: Simulation): void {
  const { random, world, context } = sim;
  const former = pick(
    random,
    sim.nodes.filter(({ past }) => past !== undefined),
  );
  const target = pickNode(sim);
  if (!former?.past || !target || former === target) return;
  const { past } = former;
  world.schedule(random.next() * 50, () => {
    const raft = target.host?.raft;
    const removedAt = removalOf(sim, former);
    // Skip a node that is about to rejoin.
    if (!raft || removedAt === undefined || former.past === undefined || sim.isCalm) return;
    const knownAt = hasJoined(raft) ? raft.log.commitIndex : target.named.asOf;
    if (knownAt < removedAt) return;
    const frame = encodeFrame([formerMemberMessage(past, raft, random)]);
    input(target, context, { type: "peer-frame", from: former.id, frame });
  });
}

/**
 * Wipes a removed node's disk, as a demoted manager does, so that it rejoins with the same ID and an empty log. This is
 * safe once its removal is committed and no log re-adds it.
 */
function wipeRemoved(sim: Simulation, node: SimNode): void {
  const removedAt = removalOf(sim, node);
  if (removedAt === undefined) return;
  node.wipedAfterIndex = removedAt;
  crashNode(node, sim.context, "to restart with an empty disk");
  node.disk.wipe();
  Object.assign(node.state, { appliedIndex: 0, hash: 0, checkpoints: [{ index: 0, hash: 0 }] });
  sim.stats.wipes++;
}

function onRemoved(sim: Simulation, node: SimNode): void {
  sim.stats.removals++;
  sim.context.events.trace(node, "is removed");
  const index = node.host?.raft.removedAtIndex ?? 0;
  // Defer the check, because this turn's commits are recorded only when it ends.
  sim.world.schedule(0, () => {
    const entry = sim.check.committed.at(index);
    const isRemoval =
      entry?.type === "configuration" && !findMember(decodeConfiguration(entry.data), node.id);
    // The entry may be unknown to the checker if the node skipped it by restoring a snapshot.
    if (entry && !isRemoval) {
      violate(
        sim,
        "membership",
        `${node.id} is notified of a removal at ${index} that never happened`,
      );
    }
  });
}

// ---- faults -------------------------------------------------------------------------------------

function startFaults(sim: Simulation): void {
  const { faults, random, nodes, network, world, context } = sim;
  const durationMs = () => random.next() * faults.partitionMsMax;
  repeat(sim, faults.partitionsPerSecond, () => {
    const left = new Set(nodes.filter(() => random.next() < 0.5));
    const lastsMs = durationMs();
    context.events.trace(nodes[0] as SimNode, `partition of ${lastsMs.toFixed(0)} ms`); // `nodes` is never empty.
    for (const a of nodes) {
      for (const b of nodes) {
        if (left.has(a) !== left.has(b)) network.cut({ from: a.id, to: b.id }, lastsMs);
      }
    }
  });
  repeat(sim, faults.oneWaysPerSecond, () => {
    const [from, to] = [pick(random, nodes), pick(random, nodes)];
    if (from && to) network.cut({ from: from.id, to: to.id }, durationMs());
  });
  repeat(sim, faults.pausesPerSecond, () => {
    const node = random.next() < 0.5 ? pickLeader(sim) : pickNode(sim);
    if (node) node.pausedUntilMs = world.nowMs + random.next() * faults.pauseMsMax;
  });
  repeat(sim, faults.crashesPerSecond, () => {
    const node = random.next() < 0.4 ? pickLeader(sim) : pickNode(sim);
    if (node) crashSoon(sim, node, faults.downMsMax);
  });
  repeat(sim, faults.formersPerSecond, () => letFormerSpeak(sim));
  repeat(sim, faults.blackoutsPerSecond, () => {
    context.events.trace(nodes[0] as SimNode, "blackout"); // `nodes` is never empty.
    for (const node of nodes) if (node.host) crashSoon(sim, node, faults.downMsMax);
  });
}

function crashSoon(sim: Simulation, node: SimNode, downMsMax: number): void {
  const { random, world, context } = sim;
  sim.stats.crashes++;
  const { life } = node;
  node.crashAt = pick(random, CRASH_POINTS);
  // The node may not reach the crash point soon, so crash it after a timeout in any case.
  const patienceMs = node.crashAt === "at-rest" ? 0 : Math.min(300, downMsMax);
  world.schedule(patienceMs, () => {
    if (node.life === life && !sim.isCalm) crashNode(node, context, "at rest");
  });
  world.schedule(patienceMs + random.next() * downMsMax, () => {
    if (!node.host) startNode(node, context);
  });
}

/** Crashes or cuts off a new leader in the short window in which Raft is most fragile, and repeats while it leads. */
function attackLeader(sim: Simulation, leader: SimNode): void {
  const { faults, random, world, network, nodes } = sim;
  if (sim.isCalm || random.next() >= faults.leaderAttackRate) return;
  const term = leader.host?.raft.term;
  const isCrash = random.next() < faults.leaderCrashShare;
  const isAtOnce = random.next() < faults.attackAtOnceShare;
  world.schedule(isAtOnce ? 0 : random.next() * faults.attackMsMax, () => {
    const raft = leader.host?.raft;
    if (sim.isCalm || raft?.role !== "leader" || raft.term !== term) return;
    if (isCrash) {
      crashSoon(sim, leader, faults.downMsMax);
      return;
    }
    // Cut the leader off from all nodes, or from all but one.
    const friend = random.next() < faults.friendShare ? pick(random, nodes) : undefined;
    const lastsMs = random.next() * faults.partitionMsMax;
    for (const other of nodes) {
      if (other === friend) continue;
      network.cut({ from: leader.id, to: other.id }, lastsMs);
      network.cut({ from: other.id, to: leader.id }, lastsMs);
    }
    world.schedule(lastsMs, () => attackLeader(sim, leader));
  });
}

function attackElection(sim: Simulation, candidate: SimNode): void {
  const { faults, random, world, nodes } = sim;
  if (sim.isCalm || random.next() >= faults.electionAttackRate) return;
  const victim = pick(
    random,
    nodes.filter((node) => node.host && node !== candidate),
  );
  if (!victim) return;
  world.schedule(random.next() * faults.attackMsMax, () => {
    if (!sim.isCalm && victim.host) crashSoon(sim, victim, 20);
  });
}

/** Ends all faults, restarts every node and heals the network. */
function calm(sim: Simulation): void {
  const { faults } = sim;
  sim.isCalm = true;
  sim.network.heal();
  Object.assign(faults, { stateLossRate: 0, applyDelayMsMax: 5, fsyncMsMax: 2 });
  for (const node of sim.nodes) {
    node.pausedUntilMs = 0;
    node.crashAt = undefined;
    if (!node.host && node.life > 0) startNode(node, sim.context);
    // A paused node's turn was deferred to the end of its pause, so schedule a new one.
    else if (node.host) {
      node.isTurnScheduled = false;
      input(node, sim.context, { type: "tick", isLate: true });
    }
  }
}

/** Reports whether a leader has committed a new entry, and every member has applied it and served a read. */
function hasConverged(sim: Simulation): boolean {
  const leader = sim.nodes.find((node) => {
    const raft = node.host?.raft;
    return raft?.role === "leader" && raft.log.commitIndex >= raft.noopIndex;
  });
  const raft = leader?.host?.raft;
  if (!leader || !raft) return false;
  // Ignore higher terms on non-members: a node removed while offline may campaign, but its peers ignore it.
  const isStale = sim.nodes.some(
    (node) => findMember(raft.configuration, node.id) && (node.host?.raft.term ?? 0) > raft.term,
  );
  if (isStale || !sim.marker) {
    sim.marker = { proposal: propose(sim, leader), index: undefined };
    return false;
  }
  const { index } = sim.marker;
  if (index === undefined) {
    // The proposal was dropped or is still pending, so occasionally propose a new one.
    if (sim.random.next() < 0.2) sim.marker = undefined;
    return false;
  }
  return raft.configuration.members.every(({ nodeId }) => {
    const node = sim.nodes.find((candidate) => candidate.id === nodeId);
    if (!node?.host || node.state.appliedIndex < index) return false;
    if (sim.lastReaders.has(nodeId)) return true;
    read(sim, node, true);
    return false;
  });
}

function describe(sim: Simulation): string {
  return sim.nodes
    .map(({ id, host, state }) => {
      if (!host) return `${id} down`;
      const { role, term, log, voters } = host.raft;
      return `${id} ${role} t${term} commit ${log.commitIndex} applied ${state.appliedIndex} voters ${voters.join("+")}`;
    })
    .join("; ");
}
