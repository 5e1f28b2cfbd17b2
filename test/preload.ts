/**
 * Loaded before every test file. Property tests use a fixed seed, so that results depend on the code and not on
 * chance. SHOAL_TEST_SEED selects another seed: a number or "random".
 *
 * All tests and hooks share one timeout, which only catches silent hangs. Waits time out earlier and name their
 * condition (scripts/lab/command.ts).
 */
import { setDefaultTimeout } from "bun:test";
import { configureGlobal } from "fast-check";
import { describeWaits, LONG_HANG_MS } from "../scripts/lab/command.ts";

setDefaultTimeout(LONG_HANG_MS);
// The gate sends SIGTERM to a test process that exceeds its timeout (scripts/gate/runner.ts).
process.on("SIGTERM", () => {
  for (const wait of describeWaits()) console.error(`Terminated while waiting ${wait}`);
  // Let the other SIGTERM handlers run first.
  setImmediate(() => process.exit(143));
});

const SEED = 20_261_122;
const wanted = process.env["SHOAL_TEST_SEED"];
if (wanted !== "random") {
  configureGlobal({ seed: wanted === undefined ? SEED : Number(wanted) });
}
