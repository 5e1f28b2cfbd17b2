/** Runs the README's quickstart command as a user would. */
import { afterAll, describe, expect, test } from "bun:test";
import { join } from "node:path";
import { LONG_HANG_MS, tryRun } from "../../../scripts/lab/command.ts";
import { findTraces, removeLab } from "../../../scripts/lab/lab.ts";
import { fullOnlyObstacle } from "../../fixtures/full.ts";
import { labSkipReason } from "../support/lab.ts";
import { newestEngine } from "../support/newest-engine.ts";

const SCRIPT = join(import.meta.dir, "../../../scripts/quickstart.sh");
const newest = await newestEngine(fullOnlyObstacle);
const newestObstacle = newest.obstacle;
const obstacle = labSkipReason({ agents: true });

describe.skipIf(obstacle !== undefined)(
  `quickstart.sh${obstacle ? ` (skipped: ${obstacle})` : ""}`,
  () => {
    // Use a unique name, because the user may have a lab with the default name "shoal".
    const name = `q${process.pid.toString(36)}`;
    afterAll(async () => {
      await removeLab(name);
    });

    const run = async (env: Record<string, string>) => {
      const result = await tryRun([SCRIPT, "--name", name], { env, timeoutMs: LONG_HANG_MS });
      // Print the whole output on failure, because it includes the end of each agent's log.
      if (result.code !== 0) console.error(`${result.stdout}\n${result.stderr}`);
      expect(result.code).toBe(0);
      expect(result.stdout).toMatch(/first response \d+\.\d s after/);
      expect(result.stdout).toMatch(/all 3 tasks respond through every host/);
      expect(result.stdout).toContain("client address 203.0.113.9)");
      expect(await findTraces(name)).toEqual([]);
    };

    test("forms a cluster, responds through every host, and cleans up", () => run({}));

    test.skipIf(newestObstacle !== undefined)(
      `works on the newest engine${newestObstacle ? ` (skipped: ${newestObstacle})` : ""}`,
      () => run({ SHOAL_LAB_ENGINE: newest.engine }),
    );
  },
);
