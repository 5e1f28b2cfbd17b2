/**
 * Runs a test file inside User-Mode Linux, whose kernel has features that test machines often lack, and reports each
 * result as a test of the same name here.
 */
import { describe, expect, test } from "bun:test";
import { join } from "node:path";
import { parseJunit } from "../../../scripts/gate/junit.ts";
import { runInUml, umlObstacle } from "../../../scripts/uml.ts";
import { fullOnlyObstacle } from "../../fixtures/full.ts";

const ROOT = join(import.meta.dir, "../../..");
/** A run takes five minutes on an idle machine. This timeout stays below the gate's limit of thirty minutes. */
const RUN_MS = 25 * 60_000;
/** A run with a lab takes about twenty minutes, and the gate allows four times its recorded duration. */
const LAB_RUN_MS = 70 * 60_000;

/**
 * Runs the file and declares its results as tests. Await it at the top level, because the names are known only after
 * the run.
 */
export async function describeUmlTests(options: {
  title: string;
  /** The test file, relative to the repository root. */
  file: string;
  /** The minimum number of results. Fewer means that the run was aborted. */
  rowsMin: number;
  /** True if the file creates a lab. */
  hasLab?: boolean;
  env?: Record<string, string>;
  /** If set, the tests are skipped with this reason. */
  obstacle?: string | undefined;
}): Promise<void> {
  const { title, file, rowsMin, hasLab = false, env = {} } = options;
  const obstacle = fullOnlyObstacle ?? options.obstacle ?? umlObstacle();
  if (obstacle !== undefined) {
    describe.skip(`${title} (skipped: ${obstacle})`, () => {
      test("all tests", () => undefined);
    });
    return;
  }
  const uml = await runInUml({
    argv: [
      "bash",
      "-c",
      `exec "$0" test --isolate --reporter=junit \
         --reporter-outfile="$UML_OUT/rows.xml" ./${file}`,
      process.execPath,
    ],
    cwd: ROOT,
    env,
    hasLab,
    timeoutMs: hasLab ? LAB_RUN_MS : RUN_MS,
  });
  const report = uml.read("rows.xml");
  uml.remove();
  const rows = report === undefined ? [] : parseJunit(report);
  describe(`${title} in User-Mode Linux`, () => {
    test("the test file ran to completion", () => {
      const isWhole = rows.length >= rowsMin && uml.code !== undefined;
      if (!isWhole) throw new Error(uml.output.slice(-4_000));
    });
    for (const row of rows) {
      const name = row.title.replace(/^.* > /, "");
      test.skipIf(row.outcome === "skipped")(name, () => {
        // A test's error precedes its name. The end of the output would show only what followed from it.
        const [before = ""] = uml.output.split(name);
        if (row.outcome === "failed") throw new Error(before.slice(-8_000));
        expect(row.outcome).toBe("passed");
      });
    }
  });
}
