/**
 * Short form of the host-by-host upgrade from each release to the current build; `bun scripts/upgrade.ts` is the long
 * form. test/lab/support/upgrade/steps.ts lists the checks that run after each step. Releases before the latest one run
 * only with --full.
 */
import { beforeAll, expect, test } from "bun:test";
import { FIRST_LEVEL } from "../../../core/store/levels.ts";
import {
  buildCommit,
  commitObstacle,
  LATEST_RELEASE,
  RELEASES,
} from "../../../scripts/build-commit.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { describeLab } from "../support/lab.ts";
import { SHORT_MOVES } from "../support/upgrade/cases.ts";
import { runMoves, type Versions } from "../support/upgrade/moves.ts";
import { runRefusals } from "../support/upgrade/refusals.ts";
import { describeStep, type StepReport } from "../support/upgrade/steps.ts";

const say = (report: StepReport) => console.log(describeStep(report));
const problemsOf = (reports: StepReport[]) => reports.flatMap(({ problems }) => problems);

for (const release of RELEASES) {
  const { version, commit, level } = release;
  const obstacle = await commitObstacle(commit);
  const options = {
    hosts: 3,
    isFullOnly: release !== LATEST_RELEASE,
    ...(obstacle && { obstacle }),
  };

  describeLab(`upgrade from ${version}`, options, (lab) => {
    let versions: Versions;
    beforeAll(async () => {
      versions = {
        old: { name: version, binary: await buildCommit(commit) },
        new: { name: "today's", binary: DEFAULT_BINARY },
      };
    });

    test("host by host, led by either version: no request lost, no container replaced", async () => {
      const reports = await runMoves(lab(), versions, SHORT_MOVES, say);
      expect(problemsOf(reports)).toEqual([]);
      expect(reports.length).toBe(SHORT_MOVES.length);
      expect(Math.min(...reports.map(({ requests }) => requests))).toBeGreaterThan(0);
    });

    if (level === FIRST_LEVEL) {
      test("the old version cannot take part in a cluster with a newer feature level, and says how to fix it", async () => {
        expect(problemsOf(await runRefusals(lab(), versions, say))).toEqual([]);
      });
    }
  });
}
