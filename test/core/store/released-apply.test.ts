/**
 * During an upgrade, 0.1.0 managers and current managers apply the same log. Until the cluster's feature level rises,
 * the released `apply` (loaded from git) must produce byte-for-byte the same results as the current one, both for logs
 * written by current managers and for random proposals.
 */
import "reflect-metadata";
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import fc from "fast-check";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { applyEntry } from "../../../core/store/apply.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { bodiesOf } from "../../../core/store/sqlite-snapshot.ts";
import { FIRST_LEVEL } from "../../../core/store/levels.ts";
import { encodeProposal } from "../../../core/store/proposal.ts";
import { checkOut, commitObstacle, releaseCommit } from "../../../scripts/build-commit.ts";
import { simulateCluster } from "../../sim/cluster/simulate.ts";
import { proposals } from "./random-actions.ts";

const SEED_COUNT = 12;
const RANDOM_RUNS = 1_000;
/** Runs the current version from the start, in a cluster that stays at the first feature level. */
const UPGRADING = {
  levelFirst: FIRST_LEVEL,
  levelLast: FIRST_LEVEL + 1,
  upgradeMsMax: 1,
  rollBacksPerSecond: 0,
  raiseAfterMs: Number.POSITIVE_INFINITY,
  managerCount: 3,
  // No membership changes or snapshots, so that the log is complete at the end.
  membershipsPerSecond: 0,
  snapshotEntries: 1_000_000,
  safetyMs: 20_000,
};

type Program = {
  applyEntry: typeof applyEntry;
  createMemoryRows: typeof createMemoryRows;
  bodiesOf: typeof bodiesOf;
};
type Entry = { index: number; data: Uint8Array };

/** Runs the simulation and returns the longest committed log. */
function logOf(seed: number): Entry[] {
  let log: Entry[] = [];
  simulateCluster({
    seed,
    faults: UPGRADING,
    inspect: (hosts) => {
      for (const { raftDisk } of hosts) {
        const { hardState, entries } = raftDisk.read();
        const committed = entries.filter(({ index }) => index <= hardState.commitIndex);
        if (committed.length <= log.length) continue;
        const noData = new Uint8Array();
        log = committed.map(({ index, type, data }) => ({
          index,
          data: type === "normal" ? data : noData,
        }));
      }
    },
  });
  return log;
}

/** Yields the outcome and state after each entry as a string. */
function* storyOf(program: Program, log: readonly Entry[]): Generator<string> {
  const rows = program.createMemoryRows();
  for (const entry of log) {
    const { outcome } = program.applyEntry(rows, entry);
    yield JSON.stringify([entry.index, outcome, ...program.bodiesOf(rows)]);
  }
}

const obstacle = await commitObstacle(releaseCommit("0.1.0"));
const title = "the released apply";
describe.skipIf(obstacle !== undefined)(
  obstacle ? `${title} (skipped: ${obstacle})` : title,
  () => {
    let dir = "";
    let released: Program;
    beforeAll(async () => {
      dir = mkdtempSync(join(tmpdir(), "shoal-released-"));
      const source = join(dir, "source");
      await checkOut(releaseCommit("0.1.0"), source);
      const load = (file: string) => import(join(source, "core/store", file));
      // The released modules have the same types as the current ones.
      released = {
        ...((await load("apply.ts")) as Pick<Program, "applyEntry">),
        ...((await load("memory-rows.ts")) as Pick<Program, "createMemoryRows">),
        ...((await load("sqlite-snapshot.ts")) as Pick<Program, "bodiesOf">),
      };
    });
    afterAll(() => {
      if (dir !== "") rmSync(dir, { recursive: true, force: true });
    });

    const mustBeSame = (log: readonly Entry[]) => {
      const theirs = storyOf(released, log);
      for (const ours of storyOf({ applyEntry, createMemoryRows, bodiesOf }, log)) {
        expect(theirs.next().value).toBe(ours);
      }
    };

    for (let seed = 1; seed <= SEED_COUNT; seed++) {
      test(`produces the same results for the log of seed ${seed}`, () => {
        const log = logOf(seed);
        expect(log.length).toBeGreaterThan(2);
        mustBeSame(log);
      });
    }

    test("produces the same results for random proposals", () => {
      fc.assert(
        fc.property(proposals, (all) =>
          mustBeSame(all.map((one, at) => ({ index: at + 1, data: encodeProposal(one) }))),
        ),
        { numRuns: RANDOM_RUNS },
      );
    });
  },
);
