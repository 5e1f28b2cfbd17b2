/**
 * The fault configuration of the cluster simulator. The seed decides which faults are enabled and how severe they are
 * ("swarm testing"). Rates are per second of virtual time, unless they are per message or call.
 */
import { FIRST_LEVEL, OWN_LEVEL } from "../../../core/store/levels.ts";
import type { Random } from "../../../core/random.ts";

export type ClusterFaults = {
  // ---- network
  /** Message latency is uniformly distributed between these bounds. */
  latencyMsMin: number;
  latencyMsMax: number;
  /** The probabilities that a Raft message is lost or duplicated, and the maximum delay that reorders messages. */
  raftDropRate: number;
  raftDuplicateRate: number;
  raftReorderMs: number;
  /** Connection resets. Messages in flight are lost, so a request may or may not have run. */
  resetsPerSecond: number;
  /** The probability that an assignments message is dropped because the send queue is full. */
  noteDropRate: number;
  /** The probability that an assignments message is lost silently, which only the generation numbers reveal. */
  noteLossRate: number;
  /** Partitions into two groups, one-way cuts between two hosts, and flapping links. */
  partitionsPerSecond: number;
  oneWaysPerSecond: number;
  flapsPerSecond: number;
  partitionMsMax: number;
  /** One or several hosts are cut off from all others. */
  silencesPerSecond: number;
  silenceMsMax: number;

  // ---- processes and machines
  /** Agent crashes, while idle or at a crash point in the consensus or state thread. */
  crashesPerSecond: number;
  downMsMax: number;
  /** The fraction of crashes that are power failures, which also kill containers and do not close connections. */
  powerCutRate: number;
  /** The probability that a power failure loses the latest writes to state.db and node.db. */
  stateLossRate: number;
  /** Graceful restarts of an agent. */
  restartsPerSecond: number;
  /** Graceful reboots of a host. Only the `reboots` profile has them. */
  rebootsPerSecond?: number;
  pausesPerSecond: number;
  pauseMsMax: number;
  fsyncMsMax: number;
  /** Delay between the threads of an agent. */
  threadDelayMsMax: number;

  // ---- clocks
  /** The maximum difference between wall clocks, including after jumps. */
  clockSkewMsMax: number;
  clockJumpsPerSecond: number;
  /** Each clock runs at a rate of 1 ± this value. */
  clockDrift: number;

  // ---- engines
  engineCallMsMax: number;
  /** The probability that a call is slow, taking up to `engineSlowMs`. */
  engineSlowRate: number;
  engineSlowMs: number;
  /** The probabilities that a call fails, and that it succeeds but its response is lost. */
  engineFailRate: number;
  engineReplyLostRate: number;
  /** Engine outages, during which containers either keep running or are killed. */
  enginesAwayPerSecond: number;
  engineAwayMsMax: number;
  /** The rate at which containers exit by themselves, per host. */
  containerDeathsPerSecond: number;
  /** The probability that an engine event is lost. */
  engineEventLossRate: number;

  // ---- versions
  /** The feature levels of the binary that hosts start with, and of the one to which they are upgraded. */
  levelFirst: number;
  levelLast: number;
  /** Every host is upgraded at a random time within this period. */
  upgradeMsMax: number;
  /** Temporary downgrades of a host to the older binary. */
  rollBacksPerSecond: number;
  /** The delay before the leader raises the level. It is shorter than in production, as leaders change more often. */
  raiseAfterMs: number;

  // ---- user activity
  clientCount: number;
  clientPauseMs: number;
  /** The probability that a service has the restart condition `none`. */
  restartNoneRate: number;
  /** The probability that a change of a service shares its proposal with an action that must fail. */
  refusalRate: number;
  /** The fraction of user operations that read or write the "note" config. */
  noteShare: number;
  /** The rate of moves and other actions on services with volumes. Only the `volumes` profile has them. */
  volumeActionsPerSecond?: number;
  /** The rate of deployments, promotions and rollbacks. Only the `canaries` profile has them. */
  canaryActionsPerSecond?: number;
  membershipsPerSecond: number;
  availabilitiesPerSecond: number;
  removalsPerSecond: number;
  joinsPerSecond: number;
  transfersPerSecond: number;
  /** The rate at which a demoted manager restarts from its old disk and sends a leader's messages. */
  formersPerSecond: number;

  // ---- sizes
  managerCount: number;
  workerCount: number;
  spareCount: number;
  servicesMax: number;
  /** The prefix length of subnets. Small subnets force addresses to be reused soon. */
  subnetSize: number;
  snapshotEntries: number;
  tailEntries: number;
  /** Length of the phase with faults. */
  safetyMs: number;
};

const ONE_VERSION = {
  levelFirst: OWN_LEVEL,
  levelLast: OWN_LEVEL,
  upgradeMsMax: 0,
  rollBacksPerSecond: 0,
  raiseAfterMs: 2_000,
};

const PROFILES = {
  "power-cuts": drawPowerCuts,
  "late-news": drawLateNews,
  silences: drawSilences,
  reboots: drawReboots,
  volumes: drawVolumes,
  canaries: drawCanaries,
  returns: drawReturns,
  refusals: (): Partial<ClusterFaults> => ({ refusalRate: 0.5 }),
};
export type ProfileName = keyof typeof PROFILES;
export const PROFILE_NAMES = Object.keys(PROFILES) as ProfileName[]; // These are the keys of PROFILES.
/** Each of these profiles is used by 15% of seeds. The remaining seeds mix all kinds of faults. */
const DRAWN_PROFILES: ProfileName[] = ["power-cuts", "late-news", "silences"];
const PROFILE_RATE = 0.15;

/** Draws the fault configuration for a seed. `name` forces a profile. */
export function drawFaults(random: Random, name?: ProfileName): ClusterFaults {
  const faults = drawIndependent(random);
  const drawn = DRAWN_PROFILES[Math.floor(random.next() / PROFILE_RATE)];
  const profile = name ?? drawn;
  return profile === undefined ? faults : { ...faults, ...PROFILES[profile](random) };
}

/** A profile of hosts that are cut off but keep running, graceful agent restarts and clock jumps. */
function drawSilences(random: Random): Partial<ClusterFaults> {
  const whole = (min: number, max: number) => min + Math.floor(random.next() * (max - min + 1));
  return {
    silencesPerSecond: 0.05 + random.next() * 0.2,
    silenceMsMax: random.next() < 0.6 ? whole(5_000, 15_000) : whole(15_000, 90_000),
    // Slow engines make some nodes return while their replacement tasks are still starting.
    engineSlowRate: random.next() < 0.5 ? 0 : 0.3,
    engineSlowMs: whole(500, 6_000),
    restartsPerSecond: random.next() * 0.1,
    downMsMax: whole(1_000, 25_000),
    clockSkewMsMax: random.next() < 0.5 ? 0 : whole(60_000, 7_200_000),
    clockJumpsPerSecond: random.next() * 0.1,
    restartNoneRate: 0.3,
    crashesPerSecond: random.next() < 0.5 ? 0 : random.next() * 0.05,
    containerDeathsPerSecond: 0,
    enginesAwayPerSecond: 0,
    partitionsPerSecond: 0,
    oneWaysPerSecond: 0,
    flapsPerSecond: 0,
    pausesPerSecond: 0,
    threadDelayMsMax: 0.3,
    availabilitiesPerSecond: 0,
    membershipsPerSecond: 0,
    removalsPerSecond: 0,
    clientCount: 1,
    clientPauseMs: whole(1_000, 6_000),
    managerCount: random.next() < 0.4 ? 1 : 3,
    workerCount: whole(2, 5),
    safetyMs: whole(30_000, 120_000),
  };
}

/** A profile that adds graceful reboots, which may overlap, to the seed's other faults. */
function drawReboots(random: Random): Partial<ClusterFaults> {
  return {
    rebootsPerSecond: 0.05 + random.next() * 0.25,
    safetyMs: 30_000 + random.next() * 30_000,
  };
}

/**
 * A profile that moves volumes under the seed's faults. It has no drains or node removals, which ask for tasks to leave
 * their data.
 */
function drawVolumes(random: Random): Partial<ClusterFaults> {
  return {
    volumeActionsPerSecond: 0.5 + random.next(),
    rebootsPerSecond: random.next() < 0.5 ? 0 : random.next() * 0.1,
    clientCount: 0,
    availabilitiesPerSecond: 0,
    removalsPerSecond: 0,
    subnetSize: 24,
    safetyMs: 40_000 + random.next() * 40_000,
  };
}

/** A profile of agents that crash and stay away long enough for their nodes to be down, while containers exit. */
function drawReturns(random: Random): Partial<ClusterFaults> {
  return {
    ...drawSilences(random),
    silencesPerSecond: 0,
    crashesPerSecond: 0.1,
    downMsMax: 25_000,
    containerDeathsPerSecond: 0.5,
    engineSlowRate: 0.5,
  };
}

/** A profile that deploys versions with and without canaries under the seed's faults. */
function drawCanaries(random: Random): Partial<ClusterFaults> {
  return {
    canaryActionsPerSecond: 0.3 + random.next(),
    clientCount: 0,
    subnetSize: 24,
    safetyMs: 60_000 + random.next() * 40_000,
  };
}

/** A profile of frequent power failures that lose the latest writes, while containers keep exiting. */
function drawPowerCuts(random: Random): Partial<ClusterFaults> {
  const whole = (min: number, max: number) => min + Math.floor(random.next() * (max - min + 1));
  return {
    crashesPerSecond: 0.2 + random.next() * 0.6,
    downMsMax: whole(100, 2_000),
    powerCutRate: 0.7 + random.next() * 0.3,
    stateLossRate: 1,
    containerDeathsPerSecond: random.next() * 0.15,
  };
}

/** A profile of frequent leader changes under many writes, with long delays between threads. */
function drawLateNews(random: Random): Partial<ClusterFaults> {
  const whole = (min: number, max: number) => min + Math.floor(random.next() * (max - min + 1));
  return {
    crashesPerSecond: 0.1 + random.next() * 0.3,
    downMsMax: whole(100, 2_000),
    powerCutRate: 0,
    resetsPerSecond: random.next() * 2,
    transfersPerSecond: random.next() * 0.5,
    raftDropRate: random.next() < 0.5 ? 0 : random.next() * 0.2,
    threadDelayMsMax: whole(20, 600),
    clientCount: 3,
    clientPauseMs: whole(50, 400),
    noteShare: 0.3 + random.next() * 0.6,
  };
}

/** Makes 15% of seeds upgrade the cluster, running long enough for the new level to be raised and used. */
export function drawUpgrade(random: Random): Partial<ClusterFaults> {
  if (random.next() >= 0.15) return {};
  const levelFirst = random.next() < 0.6 ? FIRST_LEVEL : OWN_LEVEL;
  return {
    levelFirst,
    levelLast: levelFirst + 1,
    upgradeMsMax: 1_000 + random.next() * 15_000,
    rollBacksPerSecond: random.next() < 0.5 ? 0 : random.next() * 0.03,
    raiseAfterMs: 2_000 + random.next() * 8_000,
    safetyMs: 30_000 + random.next() * 20_000,
  };
}

function drawIndependent(random: Random): ClusterFaults {
  const chance = (probability: number) => random.next() < probability;
  const upTo = (max: number) => random.next() * max;
  const sometimes = (probability: number, max: number) => (chance(probability) ? upTo(max) : 0);
  const whole = (min: number, max: number) => min + Math.floor(upTo(max - min + 1));
  const isSmallNetwork = chance(0.4);
  return {
    latencyMsMin: 1,
    latencyMsMax: chance(0.2) ? 80 : 8,
    raftDropRate: sometimes(0.4, 0.15),
    raftDuplicateRate: sometimes(0.3, 0.1),
    raftReorderMs: sometimes(0.3, 60),
    resetsPerSecond: sometimes(0.5, 1),
    noteDropRate: sometimes(0.3, 0.1),
    noteLossRate: sometimes(0.2, 0.1),
    partitionsPerSecond: sometimes(0.4, 0.2),
    oneWaysPerSecond: sometimes(0.3, 0.3),
    flapsPerSecond: sometimes(0.2, 0.1),
    partitionMsMax: chance(0.5) ? whole(500, 4_000) : whole(4_000, 15_000),
    silencesPerSecond: 0,
    silenceMsMax: 0,

    crashesPerSecond: sometimes(0.6, 0.4),
    downMsMax: chance(0.5) ? whole(100, 3_000) : whole(3_000, 15_000),
    powerCutRate: sometimes(0.5, 0.6),
    stateLossRate: sometimes(0.5, 1),
    restartsPerSecond: sometimes(0.3, 0.1),
    pausesPerSecond: sometimes(0.3, 0.25),
    pauseMsMax: chance(0.5) ? whole(200, 2_000) : whole(2_000, 10_000),
    fsyncMsMax: chance(0.6) ? 2 : chance(0.7) ? whole(5, 60) : whole(200, 900),
    threadDelayMsMax: chance(0.8) ? 0.3 : chance(0.7) ? whole(1, 40) : whole(300, 1_500),

    clockSkewMsMax: chance(0.5) ? 0 : whole(100, 4_000),
    clockJumpsPerSecond: sometimes(0.3, 0.3),
    clockDrift: sometimes(0.4, 0.03),

    engineCallMsMax: chance(0.8) ? 20 : 300,
    engineSlowRate: sometimes(0.3, 0.1),
    engineSlowMs: whole(500, 6_000),
    engineFailRate: sometimes(0.3, 0.05),
    engineReplyLostRate: sometimes(0.4, 0.08),
    enginesAwayPerSecond: sometimes(0.3, 0.2),
    engineAwayMsMax: whole(200, 8_000),
    containerDeathsPerSecond: sometimes(0.5, 0.06),
    engineEventLossRate: sometimes(0.3, 0.5),

    ...ONE_VERSION,

    clientCount: whole(1, 3),
    clientPauseMs: whole(200, 2_000),
    restartNoneRate: 0,
    refusalRate: 0,
    noteShare: 0.1,
    membershipsPerSecond: sometimes(0.5, 0.3),
    availabilitiesPerSecond: sometimes(0.5, 0.2),
    removalsPerSecond: sometimes(0.3, 0.1),
    joinsPerSecond: sometimes(0.4, 0.2),
    transfersPerSecond: sometimes(0.4, 0.3),
    formersPerSecond: sometimes(0.5, 2),

    managerCount: chance(0.15) ? 1 : chance(0.8) ? 3 : 5,
    workerCount: whole(1, 3),
    spareCount: whole(0, 2),
    servicesMax: whole(1, isSmallNetwork ? 2 : 4),
    subnetSize: isSmallNetwork ? 28 : 24,
    snapshotEntries: chance(0.4) ? 10_000 : whole(20, 120),
    tailEntries: whole(0, 30),
    safetyMs: whole(15_000, 35_000),
  };
}

/** Disables all faults. Sizes, latencies and clock rates stay unchanged. */
export function endFaults(faults: ClusterFaults): void {
  Object.assign(faults, {
    raftDropRate: 0,
    raftDuplicateRate: 0,
    raftReorderMs: 0,
    resetsPerSecond: 0,
    noteDropRate: 0,
    noteLossRate: 0,
    stateLossRate: 0,
    fsyncMsMax: 2,
    threadDelayMsMax: 0.3,
    engineCallMsMax: 20,
    engineSlowRate: 0,
    engineFailRate: 0,
    engineReplyLostRate: 0,
    containerDeathsPerSecond: 0,
    engineEventLossRate: 0,
  } satisfies Partial<ClusterFaults>);
}

/** A configuration without faults or user activity, from which scripted scenarios start. */
export const QUIET: ClusterFaults = {
  latencyMsMin: 1,
  latencyMsMax: 4,
  raftDropRate: 0,
  raftDuplicateRate: 0,
  raftReorderMs: 0,
  resetsPerSecond: 0,
  noteDropRate: 0,
  noteLossRate: 0,
  partitionsPerSecond: 0,
  oneWaysPerSecond: 0,
  flapsPerSecond: 0,
  partitionMsMax: 0,
  silencesPerSecond: 0,
  silenceMsMax: 0,
  crashesPerSecond: 0,
  downMsMax: 0,
  powerCutRate: 0,
  stateLossRate: 0,
  restartsPerSecond: 0,
  pausesPerSecond: 0,
  pauseMsMax: 0,
  fsyncMsMax: 1,
  threadDelayMsMax: 0.3,
  clockSkewMsMax: 0,
  clockJumpsPerSecond: 0,
  clockDrift: 0,
  engineCallMsMax: 10,
  engineSlowRate: 0,
  engineSlowMs: 0,
  engineFailRate: 0,
  engineReplyLostRate: 0,
  enginesAwayPerSecond: 0,
  engineAwayMsMax: 0,
  containerDeathsPerSecond: 0,
  engineEventLossRate: 0,
  ...ONE_VERSION,
  clientCount: 0,
  clientPauseMs: 1_000,
  restartNoneRate: 0,
  refusalRate: 0,
  noteShare: 0,
  membershipsPerSecond: 0,
  availabilitiesPerSecond: 0,
  removalsPerSecond: 0,
  joinsPerSecond: 0,
  transfersPerSecond: 0,
  formersPerSecond: 0,
  managerCount: 3,
  workerCount: 1,
  spareCount: 0,
  servicesMax: 1,
  subnetSize: 24,
  snapshotEntries: 10_000,
  tailEntries: 10,
  safetyMs: 20_000,
};
