/**
 * Chaos test of the network. Under traffic, it breaks hosts, engines, agents, containers and kernel state at random and
 * changes services. test/lab/support/chaos/run.ts lists the invariants.
 *
 * Usage: bun scripts/chaos.ts [--seconds 600] [--seed N] [--rest 120] [--faults container,agent,…] [--mesh-backend
 * iptables] [--binary dist/shoal] [--keep]
 *
 * Prints one line per fault and then a report. Exits with 1 if an invariant was violated. The lab is removed unless
 * --keep is given.
 */
import { parseArgs } from "node:util";
import { describeReport, FAULT_NAMES, runChaos } from "../test/lab/support/chaos/run.ts";
import { createLab, DEFAULT_BINARY } from "./lab/lab.ts";

const HOSTS = 4;

const { values: flags } = parseArgs({
  options: {
    seconds: { type: "string", default: "600" },
    seed: { type: "string", default: String(Date.now() % 1_000_000) },
    rest: { type: "string", default: "120" },
    faults: { type: "string", default: FAULT_NAMES.join(",") },
    "mesh-backend": { type: "string" },
    binary: { type: "string", default: DEFAULT_BINARY },
    keep: { type: "boolean", default: false },
  },
});
const faults = flags.faults.split(",").filter((name) => name !== "");
for (const name of faults) {
  if (FAULT_NAMES.includes(name)) continue;
  console.error(`Unknown fault "${name}": choose from ${FAULT_NAMES.join(", ")}`);
  process.exit(2);
}
const backend = flags["mesh-backend"];
console.log(`seed ${flags.seed}, ${flags.seconds} s, faults: ${faults.join(", ")}`);
const lab = await createLab({
  hosts: HOSTS,
  binary: flags.binary,
  onProgress: console.log,
  ...(flags.keep ? { name: "chaos" } : {}),
});
let violationCount = 1;
try {
  const report = await runChaos({
    lab,
    faults,
    seed: Number(flags.seed),
    seconds: Number(flags.seconds),
    restSeconds: Number(flags.rest),
    agentFlags: backend === undefined ? [] : ["--mesh-backend", backend],
    note: console.log,
  });
  violationCount = report.violations.length;
  console.log(describeReport(report));
} finally {
  if (!flags.keep) await lab.down();
}
process.exit(violationCount > 0 ? 1 : 0);
