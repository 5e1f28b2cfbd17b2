/** Fixed seeds of the operator simulator; `bun scripts/sim-cluster.ts --profile operator` runs many more. */
import { expect, test } from "bun:test";
import { VOLUMES_LEVEL } from "../../../core/store/levels.ts";
import { fullTest, IS_FULL, someSeeds } from "../../fixtures/full.ts";
import { simulateOperator } from "./simulate.ts";

const seeds = (count: number) => Array.from({ length: count }, (_, index) => index + 1);
const TIMEOUT_MS = 1_800_000;

test.each(seeds(10))("seed %d loses no data silently", (seed) => {
  expect(simulateOperator({ seed }).violations).toEqual([]);
});

fullTest(
  "no seed loses data silently, and every kind of step succeeds in some",
  () => {
    const results = seeds(400).map((seed) => simulateOperator({ seed }));
    expect(
      results.flatMap(({ seed, violations }) => violations.map((it) => `${seed}: ${it}`)),
    ).toEqual([]);
    const counted = new Set(results.flatMap(({ stats }) => Object.keys(stats)));
    const steps = [...counted].flatMap((name) => /^(.*) tried$/.exec(name)?.[1] ?? []);
    const operations = ["backup", "restore", "move", "removal", "retire", "rebalance"];
    const wanted = [
      ...steps.map((it) => `${it} accepted`),
      ...operations.map((it) => `${it} done`),
    ];
    expect(
      [...wanted, "expired", "image repaired", "disk swapped"].filter((name) => !counted.has(name)),
    ).toEqual([]);
    expect(steps.length).toBeGreaterThan(35);
  },
  TIMEOUT_MS,
);

test.each(
  someSeeds(
    2,
    [
      554, 877, 1551, 2737, 3014, 4881, 4886, 6168, 6981, 7760, 9554, 13133, 13889, 14450, 14812,
      15869, 16937, 18515, 18904, 20643, 24109, 50256, 53229,
    ],
  ),
)("seed %d, which has found a fault, passes", (seed) => {
  expect(simulateOperator({ seed, isBasic: true }).violations).toEqual([]);
});

test.each(
  someSeeds(
    2,
    [
      100151, 100927, 200260, 202232, 405053, 408450, 408554, 408963, 701300, 711609, 720232,
      722243, 1013231, 1015403, 8000786, 8001165, 9100048, 9200010, 9200057, 9410257, 9603257,
      9730894, 9770260, 9611193, 9611718, 9612349, 9790674, 9830151, 9841838, 9854317, 9855148,
      9855421, 9855422, 9856024, 9856373, 9856485, 9861582, 9862011, 9863208, 9880922, 9881703,
      9882044, 9882945, 9883166, 9884116, 9884827, 9886499, 9887140, 9888533, 9888853, 9893213,
      9893383, 9921250, 9921424, 9936831, 9953816, 9954534, 9963978, 9965181, 9972436, 9990406,
      10050594, 10061072, 10074657, 10075058, 10113573, 10134445, 10135150, 10138217, 10138795,
      10139662, 10145701, 10153610, 10155652, 10156565, 10157803, 10159131, 10161356, 10161643,
      10162731, 10171091,
    ],
  ),
)("seed %d, which has found a fault, passes", (seed) => {
  expect(simulateOperator({ seed }).violations).toEqual([]);
});

test(
  "no seed loses data silently when the cluster goes back to an earlier state",
  () => {
    const found = [
      27, 37, 41, 108, 141, 185, 190, 257, 376, 893, 2460, 2474, 2523, 3120, 3128, 3256, 3880, 3903,
      4499, 5047, 5278, 5415, 5454, 5530, 5596, 5635, 5670, 5713, 6145,
    ];
    const foundWithAllSteps = [
      59, 160, 185, 294, 296, 501, 716, 847, 966, 600259, 600306, 600485, 600874, 601193, 601860,
      602451, 602888, 1016190, 700360, 701498, 701549, 701691, 701713, 702401, 702363, 702857,
      704048, 702966, 705074, 705196,
    ];
    const results = [
      ...someSeeds(6, [...seeds(100), ...foundWithAllSteps]).map((seed) =>
        simulateOperator({ seed, losesState: true }),
      ),
      ...someSeeds(2, [...found, ...seeds(200)]).map((seed) =>
        simulateOperator({ seed, losesState: true, isBasic: true }),
      ),
    ];
    expect(
      results.flatMap(({ seed, violations }) => violations.map((it) => `${seed}: ${it}`)),
    ).toEqual([]);
    for (const name of ["restore-state accepted", "force-cluster accepted", "rejoin accepted"])
      expect(results.some(({ stats }) => stats[name])).toBe(true);
  },
  TIMEOUT_MS,
);

test(
  "no seed loses data silently when the only manager goes back to a snapshot of its disk",
  () => {
    const results = [
      45,
      195,
      340,
      412,
      448,
      1358,
      1705,
      2396,
      2470,
      2619,
      ...someSeeds(2, [70, 82, 98, ...seeds(200)]),
    ].map((seed) => simulateOperator({ seed, losesState: "unannounced" }));
    expect(
      results.flatMap(({ seed, violations }) => violations.map((it) => `${seed}: ${it}`)),
    ).toEqual([]);
    expect(results.some(({ stats }) => stats["state found outdated"])).toBe(true);
  },
  TIMEOUT_MS,
);

test.each(
  someSeeds(3, [
    8,
    63,
    77,
    42,
    59,
    100,
    122,
    228,
    276,
    654,
    771,
    873,
    974,
    999,
    1156,
    1270,
    1563,
    1670,
    1759,
    1833,
    1883,
    1988,
    1328,
    2017,
    2834,
    2967,
    3017,
    3048,
    3702,
    3805,
    4668,
    4837,
    20004,
    20210,
    20267,
    20400,
    20448,
    21173,
    21323,
    21453,
    21869,
    24732,
    27167,
    27342,
    27726,
    28638,
    30064,
    31110,
    31655,
    31657,
    32743,
    22185,
    34494,
    34541,
    35533,
    36392,
    36595,
    36859,
    ...seeds(60),
  ]),
)("seed %d loses no data in larger edits", (seed) => {
  expect(simulateOperator({ seed, hasEdits: true }).violations).toEqual([]);
});

test.each(someSeeds(4, [...new Set([21, 48, 423, 1027, 1061, ...seeds(60)])]))(
  "seed %d never runs two servers on a share",
  (seed) => {
    expect(simulateOperator({ seed, hasShare: true }).violations).toEqual([]);
  },
);

test(
  "without the identity of data, the checkers find lost data",
  () => {
    const found = seeds(12).flatMap(
      (seed) => simulateOperator({ seed, level: VOLUMES_LEVEL }).violations,
    );
    expect(found).toContainEqual(expect.stringMatching(/^(older-data|retention|last-copy) /));
  },
  TIMEOUT_MS,
);

test(
  "no seed loses data silently with dumps, and loads and verifications succeed in some",
  () => {
    const results = (IS_FULL ? seeds(100) : [20, 22, 23]).map((seed) =>
      simulateOperator({ seed, hasDumps: true }),
    );
    expect(
      results.flatMap(({ seed, violations }) => violations.map((it) => `${seed}: ${it}`)),
    ).toEqual([]);
    const wanted = ["dump saved", "load done", "verify done"];
    expect(wanted.filter((name) => !results.some(({ stats }) => stats[name]))).toEqual([]);
  },
  TIMEOUT_MS,
);

test(
  "a recovery on new hosts brings back the latest snapshots, whatever interrupts it",
  () => {
    const found = [
      143, 1109, 1263, 1016080, 1016112, 1016141, 1017085, 1017112, 1017144, 9300025, 9400303,
      9400582, 9400662, 9400800, 9402021, 9403017, 9500163, 9500206, 9500312, 9500470, 9600066,
      9600420, 9600658, 9600995, 9601640, 700044, 700070,
    ];
    const results = [...seeds(IS_FULL ? 200 : 10), ...found].map((seed) =>
      simulateOperator({ seed, hasDisaster: true }),
    );
    expect(
      results.flatMap(({ seed, violations }) => violations.map((it) => `${seed}: ${it}`)),
    ).toEqual([]);
    const wanted = [
      "recovered",
      "recover interrupted",
      "recover incomplete",
      "slot checked",
      "load done",
      "migrated again",
      "rehearsal",
      "fewer hosts",
      "without-data",
      "power-loss in a recovery accepted",
      "leader-change in a recovery accepted",
    ];
    expect(wanted.filter((name) => !results.some(({ stats }) => stats[name]))).toEqual([]);
  },
  TIMEOUT_MS,
);

test(
  "the same seed produces the same trace",
  () => {
    const tell = () => {
      const lines: string[] = [];
      simulateOperator({ seed: 7, trace: (line) => lines.push(line) });
      return lines;
    };
    const first = tell();
    expect(first.length).toBeGreaterThan(100);
    expect(tell()).toEqual(first);
  },
  TIMEOUT_MS,
);

test(
  "no service or deployment counts as healthy during an outage, and each long one has an alert",
  () => {
    const results = [...seeds(IS_FULL ? 60 : 4), 6, 27, 28].map((seed) =>
      simulateOperator({ seed, hasRoutes: true }),
    );
    expect(
      results.flatMap(({ seed, violations }) => violations.map((it) => `${seed}: ${it}`)),
    ).toEqual([]);
    for (const name of ["converged", "long outage"])
      expect(results.some(({ stats }) => stats[name])).toBe(true);
  },
  TIMEOUT_MS,
);
