/**
 * Runs a benchmark: `bun scripts/bench.ts NAME [--quick] [--rounds N] [--json]`. Speed and memory are measured here
 * rather than in tests. Each row is printed as soon as it is measured. With --json the rows go to standard error, and
 * standard output gets one object `{ bench, machine, notes, rows }` at the end.
 */
import { cpus, totalmem } from "node:os";
import { measureConsole } from "./bench/console.ts";
import { measureDeploy } from "./bench/deploy.ts";
import { measureDns } from "./bench/dns.ts";
import { UsageError } from "./bench/flags.ts";
import { measureFootprint } from "./bench/footprint.ts";
import { measureIngress } from "./bench/ingress.ts";
import { measureOrchestrate } from "./bench/orchestrate.ts";
import { measureMesh } from "./bench/mesh.ts";
import { measureRaft } from "./bench/raft.ts";
import { measureRecover } from "./bench/recover.ts";
import { type BenchRow, formatRow, notes, type Report } from "./bench/rows.ts";
import { measureRun } from "./bench/run.ts";
import { measureScale } from "./bench/scale.ts";
import { measureStandby } from "./bench/standby.ts";
import { measureVolume } from "./bench/volume.ts";

type Bench = (flags: readonly string[], report: Report) => Promise<void>;

const BENCHES = new Map<string, Bench>([
  ["console", measureConsole],
  ["deploy", measureDeploy],
  ["dns", measureDns],
  ["footprint", measureFootprint],
  ["ingress", measureIngress],
  ["orchestrate", measureOrchestrate],
  ["mesh", measureMesh],
  ["raft", measureRaft],
  ["recover", measureRecover],
  ["run", measureRun],
  ["scale", measureScale],
  ["standby", measureStandby],
  ["volume", measureVolume],
]);

const [name = "", ...flags] = process.argv.slice(2);
const isJson = flags.includes("--json");
const rows: BenchRow[] = [];
const report: Report = (row) => {
  rows.push(row);
  if (isJson) console.error(formatRow(row));
  else console.log(formatRow(row));
};
try {
  const bench = BENCHES.get(name);
  if (!bench) {
    const known = [...BENCHES.keys()].join(", ");
    throw new UsageError(`Unknown benchmark "${name}": choose one of ${known}`);
  }
  await bench(flags, report);
} catch (error) {
  if (!(error instanceof UsageError)) throw error;
  console.error(error.message);
  process.exit(2);
}
const machine = {
  cpu: cpus()[0]?.model ?? "unknown",
  cores: cpus().length,
  memoryGiB: Math.round(totalmem() / 2 ** 30),
  bun: Bun.version,
};
if (isJson) console.log(JSON.stringify({ bench: name, machine, notes, rows }));
