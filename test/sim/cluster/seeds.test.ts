/** Fixed seeds of the control-plane simulator; `bun scripts/sim-cluster.ts` runs many more. */
import { describe, expect, test } from "bun:test";
import { fullTest, IS_FULL, someSeeds } from "../../fixtures/full.ts";
import { simulateCluster } from "./simulate.ts";

const SEED_COUNT = IS_FULL ? 40 : 3;
/** The short form runs one seed of each profile. */
const some = (...seeds: number[]) => someSeeds(1, seeds);

describe("Cluster: fixed seeds", () => {
  for (let seed = 1; seed <= SEED_COUNT; seed++) {
    const title = `seed ${seed} violates no invariant and converges`;
    test(title, () => {
      expect(simulateCluster({ seed }).violations).toEqual([]);
    });
  }

  test.each(some(4, 5, 6, 12, 13, 20))("seed %d converges after graceful reboots", (seed) => {
    expect(simulateCluster({ seed, profile: "reboots" }).violations).toEqual([]);
  });

  test.each(some(2, 3, 4, 16))("seed %d moves volumes without losing a row", (seed) => {
    const { violations, stats } = simulateCluster({ seed, profile: "volumes" });
    expect(violations).toEqual([]);
    expect(stats.moves).toBeGreaterThan(0);
  });

  fullTest("a plain service's volume has one writer after a dead node has returned", () => {
    expect(simulateCluster({ seed: 1, profile: "volumes" }).violations).toEqual([]);
  });

  test.each(some(2, 3, 4))(
    "seed %d keeps canaries and rolls back to converged versions",
    (seed) => {
      const { violations, stats } = simulateCluster({ seed, profile: "canaries" });
      expect(violations).toEqual([]);
      expect(stats.canaries + stats.rollbacks).toBeGreaterThan(0);
    },
  );

  test.each(["returns", "refusals"] as const)("the profile %s converges", (profile) => {
    for (const seed of some(1, 2, 3))
      expect(simulateCluster({ seed, profile }).violations).toEqual([]);
  });

  test("the same seed produces the same trace", () => {
    const tell = () => {
      const lines: string[] = [];
      const { stats } = simulateCluster({ seed: 16, trace: (line) => lines.push(line) });
      return { stats, text: lines.join("\n") };
    };
    const first = tell();
    expect(first.stats.entries).toBeGreaterThan(20);
    expect(tell()).toEqual(first);
  });
});

test("Cluster: the idle cache keeps no plan that skipped a wait because the new leader's clock is behind", () => {
  expect(simulateCluster({ seed: 2_701_541 }).violations).toEqual([]);
});

test("Cluster: a node may return while a container that it restarted is not healthy yet", () => {
  expect(simulateCluster({ seed: 2_804_608 }).violations).toEqual([]);
});
