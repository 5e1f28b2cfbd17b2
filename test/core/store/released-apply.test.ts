/**
 * During an upgrade, released managers and current managers apply the same log. While the cluster has a release's
 * feature level, that release's `apply` (loaded from git) must produce byte-for-byte the same results as the current
 * one, both for logs written by current managers and for random proposals.
 */
import "reflect-metadata";
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { applyEntry } from "../../../core/store/apply.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import {
  bodiesOf,
  type decodeSnapshot,
  encodeSnapshot,
} from "../../../core/store/sqlite-snapshot.ts";
import { encodeProposal } from "../../../core/store/proposal.ts";
import { checkOut, commitObstacle, RELEASES } from "../../../scripts/build-commit.ts";
import { IS_FULL } from "../../fixtures/full.ts";
import { simulateCluster } from "../../sim/cluster/simulate.ts";
import { proposals } from "./random-actions.ts";
import { level3Proposals } from "./random-level-3-actions.ts";

const SEED_COUNT = IS_FULL ? 12 : 1;
const RANDOM_RUNS = IS_FULL ? 1_000 : 250;
/** Runs the current version from the start, in a cluster that stays at the feature level at which it starts. */
const UPGRADING = {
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
  encodeSnapshot: typeof encodeSnapshot;
};
type Entry = { index: number; data: Uint8Array };

/** Runs the simulation and returns the longest committed log. */
function logOf(seed: number, level: number): Entry[] {
  let log: Entry[] = [];
  simulateCluster({
    seed,
    faults: { ...UPGRADING, levelFirst: level, levelLast: level + 1 },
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

/** Yields the outcome and state after each entry as a string, and then the snapshot. */
function* storyOf(program: Program, log: readonly Entry[]): Generator<string> {
  const rows = program.createMemoryRows();
  for (const entry of log) {
    const { outcome } = program.applyEntry(rows, entry);
    yield JSON.stringify([entry.index, outcome, ...program.bodiesOf(rows)]);
  }
  yield program.encodeSnapshot(log.length, program.bodiesOf(rows)).toBase64();
}

for (const { version, commit, level } of RELEASES) {
  const obstacle = await commitObstacle(commit);
  const title = `the apply of ${version}`;
  describe.skipIf(obstacle !== undefined)(
    obstacle ? `${title} (skipped: ${obstacle})` : title,
    () => {
      let dir = "";
      let released: Program & { decodeSnapshot: typeof decodeSnapshot };
      beforeAll(async () => {
        dir = mkdtempSync(join(tmpdir(), "shoal-released-"));
        const source = join(dir, "source");
        await checkOut(commit, source);
        const load = (file: string) => import(join(source, "core/store", file));
        // The released modules have the same types as the current ones.
        released = {
          ...((await load("apply.ts")) as Pick<Program, "applyEntry">),
          ...((await load("memory-rows.ts")) as Pick<Program, "createMemoryRows">),
          ...((await load("sqlite-snapshot.ts")) as Pick<
            typeof released,
            "bodiesOf" | "encodeSnapshot" | "decodeSnapshot"
          >),
        };
      });
      afterAll(() => {
        if (dir !== "") rmSync(dir, { recursive: true, force: true });
      });

      const mustBeSame = (log: readonly Entry[]) => {
        const theirs = storyOf(released, log);
        for (const ours of storyOf(
          { applyEntry, createMemoryRows, bodiesOf, encodeSnapshot },
          log,
        )) {
          expect(theirs.next().value).toBe(ours);
        }
      };

      test("reads a snapshot of several frames", () => {
        const body = JSON.stringify({ id: "c", text: "é".repeat(1_000_000) });
        const bodies = Array.from({ length: 7 }, () => ({ table: "config" as const, body }));
        const { rows } = released.decodeSnapshot(encodeSnapshot(9, bodies));
        expect(rows.map(({ object }) => JSON.stringify(object) === body)).toEqual(
          bodies.map(() => true),
        );
      });

      for (let seed = 1; seed <= SEED_COUNT; seed++) {
        test(`produces the same results for the log of seed ${seed}`, () => {
          const log = logOf(seed, level);
          expect(log.length).toBeGreaterThan(2);
          mustBeSame(log);
        });
      }

      const samples = [{ name: "random proposals", arbitrary: proposals }];
      if (level >= 3)
        samples.push({ name: "random proposals of level 3", arbitrary: level3Proposals });
      test.each(samples)("produces the same results for $name", async ({ arbitrary }) => {
        await fc.assert(
          fc.property(arbitrary, (all) =>
            mustBeSame(all.map((one, at) => ({ index: at + 1, data: encodeProposal(one) }))),
          ),
          { numRuns: RANDOM_RUNS },
        );
      });
    },
  );
}
