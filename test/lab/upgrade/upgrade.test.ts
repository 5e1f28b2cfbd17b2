/**
 * Short form of the host-by-host upgrade from each release to the current build; `bun scripts/upgrade.ts` is the long
 * form. test/lab/support/upgrade/steps.ts lists the checks that run after each step.
 */
import { beforeAll, expect, test } from "bun:test";
import {
  buildCommit,
  commitObstacle,
  LATEST_RELEASED_COMMIT,
  RELEASED_COMMIT,
} from "../../../scripts/build-commit.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { describeLab } from "../support/lab.ts";
import { SHORT_MOVES } from "../support/upgrade/cases.ts";
import { runMoves, type Versions } from "../support/upgrade/moves.ts";
import { runRefusals } from "../support/upgrade/refusals.ts";
import { describeStep, type StepReport } from "../support/upgrade/steps.ts";

const obstacle = await commitObstacle(RELEASED_COMMIT);
let versions: Versions;
const say = (report: StepReport) => console.log(describeStep(report));
const problemsOf = (reports: StepReport[]) => reports.flatMap(({ problems }) => problems);

describeLab(
  "upgrade from the released version",
  { hosts: 3, ...(obstacle ? { obstacle } : {}) },
  (lab) => {
    beforeAll(async () => {
      versions = {
        old: { name: RELEASED_COMMIT, binary: await buildCommit(RELEASED_COMMIT) },
        new: { name: "today's", binary: DEFAULT_BINARY },
      };
    });

    test("host by host, led by either version: no request lost, no container replaced", async () => {
      const reports = await runMoves(lab(), versions, SHORT_MOVES, say);
      expect(problemsOf(reports)).toEqual([]);
      expect(reports.length).toBe(SHORT_MOVES.length);
      expect(Math.min(...reports.map(({ requests }) => requests))).toBeGreaterThan(0);
    });

    test("the old version cannot take part in a cluster with a newer feature level, and says how to fix it", async () => {
      expect(problemsOf(await runRefusals(lab(), versions, say))).toEqual([]);
    });
  },
);

const latestObstacle = await commitObstacle(LATEST_RELEASED_COMMIT);
describeLab(
  "upgrade from the latest release",
  { hosts: 3, ...(latestObstacle ? { obstacle: latestObstacle } : {}) },
  (lab) => {
    test("host by host, led by either version: no request lost, no container replaced", async () => {
      const old = {
        name: LATEST_RELEASED_COMMIT,
        binary: await buildCommit(LATEST_RELEASED_COMMIT),
      };
      const both = { old, new: { name: "today's", binary: DEFAULT_BINARY } };
      const reports = await runMoves(lab(), both, SHORT_MOVES, say);
      expect(problemsOf(reports)).toEqual([]);
      expect(reports.length).toBe(SHORT_MOVES.length);
      expect(Math.min(...reports.map(({ requests }) => requests))).toBeGreaterThan(0);
    });
  },
);
