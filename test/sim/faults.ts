/**
 * The fault configuration of the Raft simulator. The seed decides which faults are enabled and how severe they are
 * ("swarm testing"). Rates are per message or per second of virtual time.
 */
import type { Random } from "../../core/random.ts";

export type Faults = {
  /** The probability that a message is lost. */
  dropRate: number;
  /** The probability that a message arrives twice. */
  duplicateRate: number;
  /** The probability that a bit of a message is flipped. */
  damageRate: number;
  /** Latency is uniformly distributed between these bounds. Messages may be reordered unless `isFifo` is set. */
  latencyMsMin: number;
  latencyMsMax: number;
  isFifo: boolean;
  /** The probability that a message is delayed by up to `spikeMs`. */
  spikeRate: number;
  spikeMs: number;
  /** The nodes are split in two groups. */
  partitionsPerSecond: number;
  /** One direction between two nodes is cut. */
  oneWaysPerSecond: number;
  /** The maximum duration of a partition or one-way cut. */
  partitionMsMax: number;
  /** A node crashes at a random step of its loop. */
  crashesPerSecond: number;
  downMsMax: number;
  /** All nodes crash at nearly the same time, each at its own crash point, and restart independently. */
  blackoutsPerSecond: number;
  /** The probability that a crash also loses the state machine's latest writes (state.db is not fsynced). */
  stateLossRate: number;
  /** The probability that a new leader is crashed or cut off within `attackMsMax`. */
  leaderAttackRate: number;
  /** The fraction of those attacks that crash the leader instead of cutting it off. */
  leaderCrashShare: number;
  /** The fraction of cut-off leaders that stay connected to one random node. */
  friendShare: number;
  /** The fraction of attacks that happen immediately, while the leader's first messages are in flight. */
  attackAtOnceShare: number;
  /** The probability that another node crashes briefly within `attackMsMax` of the start of an election. */
  electionAttackRate: number;
  attackMsMax: number;
  electionTicks: number;
  /** A node is paused, and runs no ticks or turns. */
  pausesPerSecond: number;
  pauseMsMax: number;
  /** The relative variation in the nodes' tick intervals. */
  tickSkew: number;
  /** The maximum time for which inputs accumulate before a turn. */
  turnDelayMsMax: number;
  /** The maximum duration of an fsync, which blocks the loop. */
  fsyncMsMax: number;
  /** The maximum delay before the state machine reports progress. */
  applyDelayMsMax: number;

  proposalsPerSecond: number;
  readsPerSecond: number;
  membershipsPerSecond: number;
  transfersPerSecond: number;
  /** A removed member sends a leader's messages. */
  formersPerSecond: number;
  snapshotEntries: number;
  tailEntries: number;
  appendBytesMax: number;
  snapshotPieceBytes: number;
  /** Length of the phase with faults. */
  safetyMs: number;
};

export function drawFaults(random: Random): Faults {
  const faults = drawIndependent(random);
  const profile = random.next();
  if (profile < 0.25) return faults;
  if (profile < 0.4) return { ...faults, ...drawTurmoil(random) };
  if (profile < 0.65) return { ...faults, ...drawRaces(random) };
  if (profile < 0.8) return { ...faults, ...drawSuccession(random) };
  return { ...faults, ...drawMembershipChurn(random) };
}

/** A profile of constant elections, attacked at their most delicate moments, to provoke rare interleavings. */
function drawTurmoil(random: Random): Partial<Faults> {
  const whole = (min: number, max: number) => min + Math.floor(random.next() * (max - min + 1));
  return {
    leaderAttackRate: 0.6 + random.next() * 0.4,
    electionAttackRate: random.next() < 0.5 ? 0 : random.next(),
    attackMsMax: whole(5, 250),
    electionTicks: whole(2, 5),
    partitionMsMax: whole(200, 1_500),
    downMsMax: whole(1, 800),
    blackoutsPerSecond: random.next() < 0.4 ? 0 : 0.3 + random.next() * 1.5,
    appendBytesMax: random.next() < 0.6 ? 1 : whole(40, 300),
    membershipsPerSecond: random.next() < 0.5 ? 0 : whole(1, 8),
  };
}

/** A profile of competing candidates on slow links, whose voters crash and restart while requests are in flight. */
function drawRaces(random: Random): Partial<Faults> {
  const chance = (probability: number) => random.next() < probability;
  const whole = (min: number, max: number) => min + Math.floor(random.next() * (max - min + 1));
  const latencyMsMax = whole(20, 90);
  return {
    latencyMsMax,
    electionTicks: 2,
    electionAttackRate: 0.8 + random.next() * 0.2,
    leaderAttackRate: 1,
    leaderCrashShare: random.next(),
    attackMsMax: latencyMsMax * whole(1, 2),
    downMsMax: whole(1, 15),
    partitionMsMax: whole(300, 800),
    fsyncMsMax: chance(0.5) ? 0 : whole(1, 10),
    crashesPerSecond: chance(0.5) ? 0 : random.next(),
    partitionsPerSecond: 0,
    pausesPerSecond: 0,
    spikeRate: 0.1 + random.next() * 0.2,
    spikeMs: whole(30, 200),
    membershipsPerSecond: chance(0.8) ? 0 : whole(1, 4),
  };
}

/**
 * A profile in which each new leader is attacked right after its election and returns an election or two later. This
 * leaves entries from several terms on a minority of logs.
 */
function drawSuccession(random: Random): Partial<Faults> {
  const chance = (probability: number) => random.next() < probability;
  const whole = (min: number, max: number) => min + Math.floor(random.next() * (max - min + 1));
  const electionTicks = whole(2, 3);
  const absenceMs = electionTicks * 100 * whole(2, 4);
  const latencyMsMax = whole(5, 40);
  return {
    latencyMsMax,
    leaderAttackRate: 1,
    leaderCrashShare: chance(0.6) ? 0 : random.next(),
    friendShare: chance(0.7) ? 0 : random.next(),
    attackAtOnceShare: random.next(),
    attackMsMax: latencyMsMax * whole(2, 4),
    electionAttackRate: chance(0.7) ? 0 : random.next() * 0.5,
    electionTicks,
    partitionMsMax: absenceMs,
    downMsMax: chance(0.3) ? whole(1, 50) : absenceMs,
    appendBytesMax: chance(0.8) ? 1 : whole(40, 300),
    dropRate: chance(0.7) ? 0 : 0.05,
    spikeRate: chance(0.8) ? 0 : 0.02,
    crashesPerSecond: 0,
    partitionsPerSecond: 0,
    pausesPerSecond: chance(0.8) ? 0 : 0.2,
    snapshotEntries: chance(0.8) ? 10_000 : whole(10, 60),
    membershipsPerSecond: chance(0.8) ? 0 : whole(1, 4),
  };
}

/** A profile of constant membership changes, some with wiped disks, and frequent log compaction. */
function drawMembershipChurn(random: Random): Partial<Faults> {
  const chance = (probability: number) => random.next() < probability;
  const whole = (min: number, max: number) => min + Math.floor(random.next() * (max - min + 1));
  return {
    membershipsPerSecond: whole(3, 12),
    snapshotEntries: whole(5, 25),
    tailEntries: chance(0.7) ? whole(0, 3) : whole(4, 20),
    electionTicks: chance(0.5) ? 10 : whole(2, 5),
    crashesPerSecond: chance(0.4) ? 0 : random.next() * 1.5,
    partitionsPerSecond: chance(0.4) ? 0 : random.next() * 0.7,
    partitionMsMax: whole(300, 2_500),
    pausesPerSecond: chance(0.7) ? 0 : random.next() * 0.4,
    dropRate: chance(0.6) ? 0 : random.next() * 0.1,
    // Late responses must outlast a member's removal and its return, without delaying other messages.
    ...(chance(0.5) && { isFifo: false, spikeRate: 0.1, spikeMs: whole(500, 3_000) }),
  };
}

function drawIndependent(random: Random): Faults {
  const chance = (probability: number) => random.next() < probability;
  const upTo = (max: number) => random.next() * max;
  const sometimes = (probability: number, max: number) => (chance(probability) ? upTo(max) : 0);
  const whole = (min: number, max: number) => min + Math.floor(upTo(max - min + 1));
  return {
    dropRate: sometimes(0.5, chance(0.2) ? 0.5 : 0.1),
    duplicateRate: sometimes(0.4, 0.2),
    damageRate: sometimes(0.2, 0.02),
    latencyMsMin: 1,
    latencyMsMax: chance(0.3) ? 120 : 15,
    isFifo: chance(0.5),
    spikeRate: sometimes(0.4, 0.05),
    spikeMs: whole(200, 3_000),
    partitionsPerSecond: sometimes(0.5, 0.5),
    oneWaysPerSecond: sometimes(0.4, 0.7),
    partitionMsMax: whole(300, 4_000),
    crashesPerSecond: sometimes(0.6, 1.2),
    downMsMax: chance(0.3) ? whole(1, 50) : whole(50, 2_500),
    blackoutsPerSecond: sometimes(0.2, 0.4),
    stateLossRate: sometimes(0.5, 1),
    leaderAttackRate: sometimes(0.5, 0.9),
    leaderCrashShare: 0.6,
    friendShare: 0.5,
    attackAtOnceShare: 0,
    electionAttackRate: sometimes(0.4, 0.8),
    attackMsMax: whole(5, 300),
    electionTicks: 10,
    pausesPerSecond: sometimes(0.3, 0.4),
    pauseMsMax: whole(200, 4_000),
    tickSkew: sometimes(0.4, 0.3),
    turnDelayMsMax: chance(0.5) ? 0 : whole(1, 10),
    fsyncMsMax: chance(0.5) ? 0 : whole(1, 30),
    applyDelayMsMax: chance(0.3) ? 400 : 5,
    proposalsPerSecond: chance(0.2) ? 60 : 5 + upTo(20),
    readsPerSecond: sometimes(0.7, 15),
    membershipsPerSecond: sometimes(0.5, chance(0.3) ? 8 : 2),
    transfersPerSecond: sometimes(0.4, 0.5),
    formersPerSecond: sometimes(0.6, 4),
    snapshotEntries: chance(0.3) ? 10_000 : whole(10, 60),
    tailEntries: whole(0, 20),
    appendBytesMax: chance(0.4) ? 1 : whole(40, 1_000),
    snapshotPieceBytes: whole(40, 400),
    safetyMs: whole(6_000, 14_000),
  };
}
