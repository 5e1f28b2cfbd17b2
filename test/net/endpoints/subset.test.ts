import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { formatIpv4 } from "../../../core/ipv4.ts";
import { rankOf, ringOf, subsetOf } from "../../../net/endpoints/subset.ts";
import { seededRandom } from "../mesh/random-plan.ts";

type Node = { index: number; isDown?: true };
const SIZE = 64;
const FIRST_ADDRESS = 0x0a_00_00_02;

/** Returns live nodes with gaps in their indexes, and down nodes in between, among them one run of 20. */
function clusterOf(liveCount: number, taskCount: number, seed = 1) {
  const random = seededRandom(seed);
  const nodes: Node[] = [];
  let index = 0;
  for (let live = 0; live < liveCount; live += 1) {
    const downCount = live === 1 ? 20 : Number(random() < 0.1);
    for (let down = 0; down < downCount; down += 1) nodes.push({ index: ++index, isDown: true });
    index += random() < 0.2 ? 2 + Math.floor(random() * 9) : 1;
    nodes.push({ index });
  }
  let address = FIRST_ADDRESS;
  const tasks = Array.from({ length: taskCount }, () => {
    address += random() < 0.1 ? 5 : 1;
    return formatIpv4(address);
  });
  return { nodes, live: nodes.filter(({ isDown }) => !isDown), tasks: ringOf(tasks) };
}

/** Returns each task's load as a multiple of the mean, if every live node sends the same traffic. */
function loadsOf({ nodes, live, tasks }: ReturnType<typeof clusterOf>, size: number): number[] {
  const loads = new Map(tasks.map((task) => [task, 0]));
  for (const node of live) {
    const subset = subsetOf(tasks, size, rankOf(node, nodes));
    expect(subset.length).toBeGreaterThanOrEqual(Math.min(size, tasks.length));
    const share = tasks.length / live.length / subset.length;
    for (const task of subset) loads.set(task, (loads.get(task) ?? 0) + share);
  }
  return [...loads.values()];
}

function expectEven(loads: number[]): void {
  expect(loads.filter((load) => load < 0.8 || load > 1.2)).toEqual([]);
}

/** Returns the larger of the numbers of added and removed entries. */
function changeOf(before: readonly string[], after: readonly string[]): number {
  const [old, current] = [new Set(before), new Set(after)];
  return Math.max(old.difference(current).size, current.difference(old).size);
}

describe("the load across a large service's tasks is within 20% of even", () => {
  test.each([
    [3, 600],
    [100, 1_000],
    [1_000, 600],
    [1_000, 10_000],
    [5_000, 150_000],
  ])("with %d nodes and %d tasks", (nodeCount, taskCount) => {
    expectEven(loadsOf(clusterOf(nodeCount, taskCount), SIZE));
  });

  test("for any number of nodes, tasks and subset size", async () => {
    const count = (max: number) => fc.integer({ min: 1, max });
    await fc.assert(
      fc.property(count(40), count(400), count(80), count(1e6), (nodes, tasks, size, seed) => {
        expectEven(loadsOf(clusterOf(nodes, tasks, seed), size));
      }),
      { numRuns: 300 },
    );
  });
});

describe.each([
  [3, 600],
  [100, 1_010],
  [1_000, 610],
  [1_000, 10_000],
  [5_000, 150_000],
])("with %d nodes and %d tasks", (nodeCount, taskCount) => {
  const { nodes, live, tasks } = clusterOf(nodeCount, taskCount);
  const sampled = live.filter((_, place) => place % Math.ceil(nodeCount / 50) === 0);
  const subset = (node: Node, someTasks = tasks, someNodes = nodes) =>
    subsetOf(someTasks, SIZE, rankOf(node, someNodes));

  test("one task more or fewer changes at most two entries of a subset", () => {
    for (const changed of [tasks.slice(1), ringOf([...tasks, "10.200.0.1"])]) {
      for (const node of sampled) {
        expect(changeOf(subset(node), subset(node, changed))).toBeLessThanOrEqual(2);
      }
    }
  });

  test("one node more or fewer changes at most one node's share of the tasks", () => {
    const fewer = nodes.map((node) =>
      node === live[1] ? { ...node, isDown: true as const } : node,
    );
    for (const changed of [fewer, [...nodes, { index: 60_000 }]]) {
      for (const node of sampled) {
        expect(changeOf(subset(node), subset(node, tasks, changed))).toBeLessThanOrEqual(
          Math.ceil(taskCount / nodeCount) + 1,
        );
      }
    }
  });

  test("the order of tasks and nodes does not matter", () => {
    for (const node of sampled.slice(0, 5)) {
      const reversed = subset(node, ringOf(tasks.toReversed()), nodes.toReversed());
      expect(reversed).toEqual(subset(node));
    }
  });
});

test("one task fewer adds at most one node's share, also where the subsets start to overlap more", () => {
  const { nodes, live, tasks } = clusterOf(20, 700);
  for (const node of live.slice(0, 4)) {
    const rank = rankOf(node, nodes);
    for (let count = 700; count > 0; count -= 1) {
      const before = subsetOf(tasks.slice(0, count), SIZE, rank);
      const after = subsetOf(tasks.slice(0, count - 1), SIZE, rank);
      expect(changeOf(before, after)).toBeLessThanOrEqual(Math.ceil(count / 20) + 1);
    }
  }
});

test("nodes with consecutive indexes have nearly separate subsets", () => {
  const nodes = Array.from({ length: 1_000 }, (_, place) => ({ index: place + 1 }));
  const { tasks } = clusterOf(1, 600);
  const reached = nodes
    .slice(200, 208)
    .flatMap((node) => subsetOf(tasks, SIZE, rankOf(node, nodes)));
  expect(new Set(reached).size).toBeGreaterThan(0.9 * reached.length);
});

test("a node that the managers list as down still has a subset", () => {
  const nodes: Node[] = [{ index: 1, isDown: true }, { index: 2 }, { index: 3, isDown: true }];
  expect(rankOf({ index: 1 }, nodes)).toEqual({ rank: 1, count: 2 });
});

test("the ring is the same in every version", () => {
  const tasks = Array.from({ length: 15 }, (_, place) => `10.0.0.${place + 2}`);
  expect(subsetOf(ringOf(tasks), 5, { rank: 0, count: 3 }).sort()).toEqual([
    "10.0.0.12",
    "10.0.0.14",
    "10.0.0.15",
    "10.0.0.2",
    "10.0.0.3",
  ]);
});
