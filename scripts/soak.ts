/**
 * Soak test: injects one fault after another into a lab of three managers under write load through every host. After
 * each round it checks the operation history and the managers' states (test/lab/support/faults).
 *
 * Usage: bun scripts/soak.ts [--kills 100] [--seconds 600] [--faults LIST] [--hold 30] [--seed N] [--binary dist/shoal]
 * Faults: kill, kill-two, partition, deaf, mute, flapping, freeze, full-disk, slow-disk, rot
 *
 * Kills are interleaved with the other faults, which take turns. The run ends when both `--seconds` and `--kills` are
 * reached, or after three times `--seconds`. Prints one line per fault and then `N faults, N violations`. Exits with 1
 * if there are violations. The lab is always removed.
 */
import { parseArgs } from "node:util";
import { reasonOf } from "../core/errors.ts";
import {
  type Cluster,
  formCluster,
  startAgents,
  waitManagers,
} from "../test/lab/support/faults/cluster.ts";
import {
  type FaultOptions,
  type FaultReport,
  fillDisk,
  flipBytes,
  freeze,
  killOne,
  killTwo,
  partitionBothWays,
  partitionInbound,
  partitionFlapping,
  partitionOutbound,
  slowDisk,
} from "../test/lab/support/faults/inject.ts";
import { startLoad } from "../test/lab/support/faults/load.ts";
import { seededRandom } from "../test/lab/support/faults/random.ts";
import { slowDiskSkipReason } from "../test/lab/support/faults/slow-disk.ts";
import { verify } from "../test/lab/support/faults/verify.ts";
import { createLab, DEFAULT_BINARY } from "./lab/lab.ts";

type Kind = (options: FaultOptions) => Promise<FaultReport>;
const KINDS: Record<string, Kind> = {
  kill: killOne,
  "kill-two": killTwo,
  partition: partitionBothWays,
  deaf: partitionInbound,
  mute: partitionOutbound,
  flapping: partitionFlapping,
  freeze,
  "full-disk": fillDisk,
  "slow-disk": slowDisk,
  rot: (options) => flipBytes(options, options.random() < 0.5 ? "raft.db" : "raft.db-wal"),
};
/** The number of faults between two history checks. More would slow down the checker and the final reads. */
const FAULTS_PER_ROUND = 10;

const { values: flags } = parseArgs({
  options: {
    kills: { type: "string", default: "100" },
    seconds: { type: "string", default: "600" },
    faults: { type: "string", default: Object.keys(KINDS).join(",") },
    hold: { type: "string", default: "30" },
    seed: { type: "string", default: String(Date.now() % 1_000_000) },
    binary: { type: "string", default: DEFAULT_BINARY },
    verbose: { type: "boolean", default: false },
  },
});

const names = flags.faults.split(",");
for (const name of names) {
  if (KINDS[name]) continue;
  console.error(`Unknown fault "${name}": choose from ${Object.keys(KINDS).join(", ")}`);
  process.exit(2);
}
const obstacle = slowDiskSkipReason();
const usable = names.filter((name) => name !== "slow-disk" || obstacle === undefined);
if (usable.length < names.length) console.log(`slow-disk left out: ${obstacle}`);
const killsWanted = usable.includes("kill") ? Number(flags.kills) : 0;
const secondsMax = Number(flags.seconds);
const random = seededRandom(Number(flags.seed));

let faultCount = 0;
let killCount = 0;
/** Counts the faults other than kills, to select their kinds round-robin. */
let otherCount = 0;
let operationCount = 0;
let acknowledgedCount = 0;
let unknownCount = 0;
const violations: string[] = [];
const writableMs = new Map<string, number[]>();
/** Reset once the cluster has formed. */
let startedMs = performance.now();
const elapsed = () => (performance.now() - startedMs) / 1_000;
const isOver = () =>
  elapsed() > secondsMax * 3 || (elapsed() > secondsMax && killCount >= killsWanted);

function violate(text: string): void {
  violations.push(text);
  console.log(`  VIOLATION: ${text}`);
}

async function inject(cluster: Cluster, name: string): Promise<void> {
  const kind = KINDS[name];
  if (!kind) return;
  faultCount++;
  if (name === "kill") killCount++;
  const holdMs = Number(flags.hold) * 1_000;
  try {
    const report = await kind({ cluster, random, holdMs });
    console.log(`${elapsed().toFixed(0).padStart(5)} s  ${report.fault}: ${report.detail}`);
    writableMs.set(report.fault, [...(writableMs.get(report.fault) ?? []), report.writableMs]);
    for (const text of report.violations) violate(text);
  } catch (error) {
    violate(`${name}: ${reasonOf(error)}`);
  }
  for (const text of cluster.incidents.splice(0)) violate(text);
}

/** Chooses the next fault: mostly a kill until enough are done, and otherwise the other kinds round-robin. */
function nextKind(): string {
  const rest = usable.filter((name) => name !== "kill");
  const isKillDue = killCount < killsWanted && (rest.length === 0 || random() < killShare());
  return isKillDue ? "kill" : (rest[otherCount++ % rest.length] ?? "kill");
}
/** Returns the probability of a kill. Once the planned time is over, only the remaining kills run. */
function killShare(): number {
  return elapsed() > secondsMax ? 1 : 0.75;
}

async function round(cluster: Cluster, index: number): Promise<void> {
  const load = startLoad({ hosts: cluster.hosts, name: `r${index}`, random: Math.random });
  for (let i = 0; i < FAULTS_PER_ROUND && !isOver(); i++) await inject(cluster, nextKind());
  await waitManagers(cluster).catch((error: unknown) => violate(String(error)));
  const found = await verify(cluster, load);
  operationCount += found.operationCount;
  acknowledgedCount += found.acknowledgedCount;
  unknownCount += found.unknownCount;
  console.log(
    `${elapsed().toFixed(0).padStart(5)} s  round ${index}: ${found.operationCount} operations, ${found.acknowledgedCount} writes acknowledged, ${found.unknownCount} unknown, ${found.failedCount} refused, slowest write ${found.slowestWriteMs.toFixed(0)} ms`,
  );
  if (flags.verbose)
    for (const [text, count] of load.unexpectedResponses) console.log(`    ${count} × ${text}`);
  for (const text of found.violations) violate(text);
}

console.log(`seed ${flags.seed}, faults: ${usable.join(", ")}`);
const lab = await createLab({ binary: flags.binary, onProgress: console.log });
try {
  await startAgents(lab, undefined);
  const cluster = await formCluster(lab);
  startedMs = performance.now();
  for (let index = 1; !isOver(); index++) await round(cluster, index);
  await cluster.close();
} catch (error) {
  violate(error instanceof Error ? (error.stack ?? error.message) : String(error));
} finally {
  await lab.down();
}
for (const [fault, times] of writableMs) {
  const sorted = times.toSorted((a, b) => a - b);
  const at = (share: number) =>
    Math.round(sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * share))] ?? 0);
  console.log(
    `${fault}: ${times.length} times, writable again after ${at(0.5)} ms (median), ${at(1)} ms (longest)`,
  );
}
console.log(
  `${operationCount} operations, ${acknowledgedCount} writes acknowledged, ${unknownCount} unknown, ${elapsed().toFixed(0)} s`,
);
console.log(`${faultCount} faults, ${violations.length} violations`);
process.exit(violations.length > 0 ? 1 : 0);
