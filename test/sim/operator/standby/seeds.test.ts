/** Fixed seeds of the profile `standby`; `bun scripts/sim-cluster.ts --profile standby` runs many more. */
import { expect, test } from "bun:test";
import { fullTest } from "../../../fixtures/full.ts";
import { simulateStandby } from "./simulate.ts";

const seeds = (count: number) => Array.from({ length: count }, (_, index) => index + 1);
const TIMEOUT_MS = 1_800_000;
/** Each of these has found a fault. */
const FOUND = [
  48, 1043, 1088, 1148, 1196, 3238, 7084, 21226, 22784, 23443, 23865, 24705, 25504, 25646, 26515,
  29620, 40134,
];
/** Has an accepted `restore --all`, which a standby copy makes rare. */
const RESTORING = 40240;

test.each(seeds(10))(
  "seed %d runs no task twice, and loses only what it may",
  (seed) => {
    expect(simulateStandby({ seed }).violations).toEqual([]);
  },
  TIMEOUT_MS,
);

fullTest(
  "no seed has a violation, and every kind of step and operation succeeds in some",
  () => {
    const results = [...seeds(300), ...FOUND, RESTORING].map((seed) => simulateStandby({ seed }));
    expect(
      results.flatMap(({ seed, violations }) => violations.map((it) => `${seed}: ${it}`)),
    ).toEqual([]);
    const counted = new Set(results.flatMap(({ stats }) => Object.keys(stats)));
    const steps = [...counted].flatMap((name) => /^(.*) tried$/.exec(name)?.[1] ?? []);
    const moves = ["failover", "switch"].flatMap((it) => [it, `automatic ${it}`]);
    const operations = [...moves, "automatic move in place", "move", "backup", "restore", "retire"];
    const wanted = [
      ...steps.map((it) => `${it} accepted`),
      ...operations.map((it) => `${it} done`),
      "killed by the fence",
      "granted by a standby",
      "restarted without a leader",
      "copy set aside",
      "volume set aside",
    ];
    expect(wanted.filter((name) => !counted.has(name))).toEqual([]);
    expect(steps.length).toBeGreaterThan(40);
  },
  TIMEOUT_MS,
);

fullTest("the same seed produces the same trace", () => {
  const tell = () => {
    const lines: string[] = [];
    simulateStandby({ seed: 1, trace: (line) => lines.push(line) });
    return lines;
  };
  expect(tell()).toEqual(tell());
});
