/** The upgrade scenarios. Each runs in its own lab. */
import type { Lab } from "../../../../scripts/lab/lab.ts";
import { runDisk } from "./disk.ts";
import { type Move, runMoves, type Versions } from "./moves.ts";
import { runRefusals } from "./refusals.ts";
import type { StepReport } from "./steps.ts";

export type Case = {
  /** The group by which `scripts/upgrade.ts --only` selects cases. */
  kind: string;
  name: string;
  hosts: number;
  run(lab: Lab, versions: Versions, onStep: (report: StepReport) => void): Promise<StepReport[]>;
};

/** In a mixed cluster, run the workload under a leader of each version. */
const MIXED: Move[] = ["lead old", "work", "lead new", "work"];

/** Upgrades one host at a time, in every possible order. */
export const ORDERS: Record<string, Move[]> = {
  "123": ["h1 new", ...MIXED, "h2 new", ...MIXED, "h3 new", "work"],
  "132": ["h1 new", ...MIXED, "h3 new", ...MIXED, "h2 new", "work"],
  "213": ["h2 new", ...MIXED, "h1 new", ...MIXED, "h3 new", "work"],
  "231": ["h2 new", ...MIXED, "h3 new", ...MIXED, "h1 new", "work"],
  "312": ["h3 new", ...MIXED, "h1 new", ...MIXED, "h2 new", "work"],
  "321": ["h3 new", ...MIXED, "h2 new", ...MIXED, "h1 new", "work"],
};

/** The short form: the bootstrap node is the first leader and is upgraded last. */
export const SHORT_MOVES: Move[] = ["h2 new", "work", "h3 new", "lead new", "work", "h1 new"];

const PARTIAL_UPGRADE_ROLLBACK: Move[] = [
  "h2 new",
  "h3 new",
  "lead new",
  "work",
  "h3 old",
  "work",
  "h2 old",
  "work",
];
/**
 * Rolls back immediately, because the feature level rises a minute after the last upgrade and then prevents rollback.
 */
const FULL_UPGRADE_ROLLBACK: Move[] = [
  "h1 new",
  "h2 new",
  "h3 new",
  "h2 old",
  "h1 old",
  "lead old",
  "work",
  "h3 old",
  "work",
];
const POWER_CUTS: Move[] = [
  "h1 new",
  "lead new",
  "work",
  "power",
  "work",
  "h2 new",
  "lead old",
  "power",
  "work",
  "h3 new",
  "work",
];

/** Managers of each version join Raft under a leader of the other version. */
const ROLE_CHANGES: Move[] = ["h3 new", "lead old", "rejoin new", "lead new", "rejoin old", "work"];

const ofMoves = (kind: string, name: string, moves: Move[]): Case => ({
  kind,
  name,
  hosts: 3,
  run: (lab, versions, onStep) => runMoves(lab, versions, moves, onStep),
});
const ofDisk = (name: string, isLocked: boolean): Case => ({
  kind: "disk",
  name,
  hosts: 2,
  run: (lab, versions, onStep) => runDisk(lab, versions, isLocked, onStep),
});

export const CASES: Case[] = [
  ...Object.entries(ORDERS).map(([order, moves]) => ofMoves("order", `order ${order}`, moves)),
  ofMoves("roll-back", "back from the middle", PARTIAL_UPGRADE_ROLLBACK),
  ofMoves("roll-back", "back from the end", FULL_UPGRADE_ROLLBACK),
  ofMoves("power", "power cuts", POWER_CUTS),
  ofMoves("roles", "role changes", ROLE_CHANGES),
  { kind: "refusals", name: "refusals", hosts: 3, run: runRefusals },
  ofDisk("files on disk", false),
  ofDisk("files on disk of a locked manager", true),
];
