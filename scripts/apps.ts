/**
 * Runs real applications on three lab hosts through deploy, update, drain and host failure: the long form of
 * test/lab/deploy/apps.test.ts. Needs root, apt and dist/shoal. Checks with Traefik and Docker Compose also need
 * micromamba, and are skipped by name without it. The last line is `N passed, N failed, N skipped`.
 */
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { reasonOf } from "../core/errors.ts";
import { parseJunit, type TestResult } from "./gate/junit.ts";
import { removeStaleLabs } from "./lab/lab.ts";

const USAGE = `Usage: bun scripts/apps.ts [--engine DIR] [--updates N]
  --engine DIR   a Docker Engine unpacked by scripts/engine.sh (default: SHOAL_LAB_ENGINE, or this machine's)
  --updates N    rolling updates under load, 1 to 9 (default: 5)`;

function usageError(message: string): never {
  console.error(`${message}\n${USAGE}`);
  process.exit(2);
}

function parseFlags() {
  try {
    return parseArgs({
      options: {
        engine: { type: "string", default: process.env["SHOAL_LAB_ENGINE"] ?? "" },
        updates: { type: "string", default: "5" },
        help: { type: "boolean", default: false },
      },
    }).values;
  } catch (error) {
    return usageError(reasonOf(error));
  }
}

const flags = parseFlags();
if (flags.help) {
  console.log(USAGE);
  process.exit(0);
}
// More updates would exceed the time limit of a test.
if (!/^[1-9]$/.test(flags.updates)) usageError(`Invalid --updates "${flags.updates}"`);
const engine = flags.engine && resolve(flags.engine);
if (engine !== "" && !existsSync(join(engine, "usr/sbin/dockerd"))) {
  usageError(`No Docker Engine in ${engine}: run scripts/engine.sh ${engine}`);
}

const dir = mkdtempSync(join(tmpdir(), "shoal-apps-"));
const report = join(dir, "junit.xml");
const reporter = ["--reporter=junit", `--reporter-outfile=${report}`];
const child = Bun.spawn([process.execPath, "test", ...reporter, "./test/lab/deploy/apps.test.ts"], {
  cwd: join(import.meta.dir, ".."),
  env: {
    ...process.env,
    SHOAL_LAB_ENGINE: engine,
    SHOAL_APPS_UPDATES: flags.updates,
    SHOAL_TEST_FULL: "1",
  },
  stdio: ["ignore", "inherit", "inherit"],
});
for (const signal of ["SIGINT", "SIGTERM"] as const) process.on(signal, () => child.kill());
const code = await child.exited;
const results = existsSync(report) ? parseJunit(readFileSync(report, "utf8")) : [];
rmSync(dir, { recursive: true });
// An interrupted test leaves its lab behind.
if (code !== 0) await removeStaleLabs();

const having = (outcome: TestResult["outcome"]) => results.filter((one) => one.outcome === outcome);
for (const { title } of having("skipped")) console.log(`skipped: ${title}`);
for (const { title } of having("failed")) console.log(`failed: ${title}`);
const passed = having("passed").length;
// A crash or a failed image build produces no failed test in the report.
const failed = Math.max(having("failed").length, code === 0 ? 0 : 1);
console.log(`${passed} passed, ${failed} failed, ${having("skipped").length} skipped`);
process.exitCode = failed === 0 && passed > 0 ? 0 : 1;
