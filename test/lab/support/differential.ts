/**
 * Runs the cases of test/differential against Docker Swarm and shoal, and reports one test per group of cases. `bun
 * scripts/differential.ts` prints more detail.
 */
import { beforeAll, describe, expect, test } from "bun:test";
import {
  allCases,
  isInShortForm,
  runSuite,
  showSummary,
  type SuiteResult,
} from "../../differential/suite.ts";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { labSkipReason } from "./lab.ts";
import type { NewestEngine } from "./newest-engine.ts";

/** A group's test may have to wait for the whole suite, which takes seven minutes on an idle machine. */
const SUITE_MS_MAX = 45 * 60_000;
/** The manual states the number of cases. A table that lost its cases would otherwise pass. */
const CASE_COUNT_MIN = 1_325;
const SHORT_COUNT_MIN = 100;
const selected = allCases().filter((entry) => IS_FULL || isInShortForm(entry));
const selectedNames = new Set(selected.map((entry) => entry.case.name));
const groupOf = (name: string) => name.split(/[/:,]/)[0] ?? "";

export function describeDifferential({
  engine,
  obstacle = labSkipReason({ agents: true }),
}: Partial<NewestEngine> = {}): void {
  const groups = new Map<
    string,
    { left: number; failed: string[]; end: PromiseWithResolvers<void> }
  >();
  for (const { case: one } of selected) {
    const group = groups.get(groupOf(one.name));
    if (group) group.left += 1;
    else groups.set(groupOf(one.name), { left: 1, failed: [], end: Promise.withResolvers() });
  }

  describe.skipIf(obstacle !== undefined)(
    `Docker Swarm and shoal respond identically, except for the accepted differences${obstacle ? ` (skipped: ${obstacle})` : ""}`,
    () => {
      let suite: Promise<SuiteResult>;
      beforeAll(() => {
        suite = runSuite({
          ...(engine === undefined ? {} : { engine }),
          ...(IS_FULL ? {} : { only: { test: (name) => selectedNames.has(name) } }),
          onLine: (line) => {
            if (line.startsWith("FAILED")) console.log(line);
          },
          onResult: ({ name, problems }) => {
            const group = groups.get(groupOf(name));
            if (!group) return;
            if (problems.length > 0) group.failed.push(name);
            group.left -= 1;
            if (group.left === 0) group.end.resolve();
          },
        });
      });

      for (const [name, { failed, end }] of groups) {
        const wait = async () => {
          await Promise.race([end.promise, suite]);
          expect(failed).toEqual([]);
        };
        test(name, wait, SUITE_MS_MAX);
      }

      test(`all ${selected.length} selected cases of ${allCases().length} passed`, async () => {
        const result = await suite;
        for (const line of showSummary(result)) console.log(line);
        expect(allCases().length).toBeGreaterThanOrEqual(CASE_COUNT_MIN);
        expect(selected.length).toBeGreaterThanOrEqual(IS_FULL ? CASE_COUNT_MIN : SHORT_COUNT_MIN);
        expect(result.passed).toBe(selected.length);
      });

      fullTest("every accepted difference occurs", async () => {
        expect((await suite).unused.map((entry) => entry.reason)).toEqual([]);
      });
    },
  );
}
