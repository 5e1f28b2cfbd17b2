import { expect, test } from "bun:test";
import type { ServiceMode } from "../../../core/objects/service.ts";
import { isLarge, subsetLabelOf } from "../../../core/objects/subset.ts";

const replicas = (Replicas: number) => ({ Replicated: { Replicas } });

test.each<[ServiceMode, Record<string, string>, number, number, boolean]>([
  [replicas(512), {}, 9_000, 1_024, false],
  [replicas(513), {}, 1, 0, true],
  [replicas(3), {}, 1, 1_025, true],
  [replicas(3), { "shoal.subset": "2" }, 1, 0, true],
  [replicas(2), { "shoal.subset": "2" }, 1, 9, false],
  [replicas(2_000), { "shoal.subset": "2000" }, 1, 4_000, false],
  [replicas(9_000), { "shoal.subset": "off" }, 1, 9_000, false],
  [replicas(9_000), { "shoal.balance.affinity": "client" }, 1, 9_000, false],
  [{ Global: {} }, {}, 512, 0, false],
  [{ Global: {} }, {}, 513, 0, true],
  [{ ReplicatedJob: { MaxConcurrent: 5, TotalCompletions: 9_000 } }, {}, 9_000, 0, false],
  [{ ReplicatedJob: { MaxConcurrent: 600 } }, {}, 1, 0, true],
])(
  "%j with labels %j, %d nodes and %d endpoints is large: %p",
  (Mode, Labels, nodes, count, is) => {
    expect(isLarge({ Mode, Labels }, nodes, count)).toBe(is);
  },
);

test("the label is off or a number of tasks", () => {
  const read = (text: string) => subsetLabelOf({ "shoal.subset": text });
  expect(["off", "1", "100000"].map(read)).toEqual(["off", 1, 100_000]);
  for (const text of ["", "0", "-1", "1.5", "1e3", "100001", "on"]) {
    expect(read(text)).toBeUndefined();
  }
});
