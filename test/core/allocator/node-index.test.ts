import { describe, expect, test } from "bun:test";
import { chooseMeshIdentity, chooseMeshIdentities } from "../../../core/allocator/node-index.ts";
import {
  MARKED_INDEX_MAX,
  NODE_LEFT_MESSAGE,
  type NodeObject,
} from "../../../core/objects/node.ts";
import { aCluster, aNode, aState, START_MS } from "../../fixtures/cluster.ts";

const node = (id: string, index: number, over: { meshAddress?: string; ageMs?: number } = {}) => ({
  ...aNode({ id, index }),
  createdAtMs: START_MS - (over.ageMs ?? 0),
  ...(over.meshAddress ? { meshAddress: over.meshAddress } : {}),
});

describe("chooseMeshIdentities()", () => {
  const indexOf = (nodes: ReturnType<typeof node>[]) =>
    chooseMeshIdentity(aState({ nodes }).view).index;

  test("starts at 1, continues after the newest node's index and wraps around", () => {
    expect(indexOf([])).toBe(1);
    expect(indexOf([node("a", 7, { ageMs: 10 }), node("b", 3)])).toBe(4);
    expect(indexOf([node("a", 1, { ageMs: 10 }), node("b", MARKED_INDEX_MAX)])).toBe(2);
  });

  test("allocates several indexes at once, up to the number available, and reports when none is left", () => {
    const cluster = aCluster({ meshPool: "10.255.0.0/29" });
    const nodes = [3, 5].map((at) => node(`n${at}`, at, { meshAddress: `10.255.0.${at}` }));
    expect(chooseMeshIdentities(aState({ cluster, nodes }).view, 3)).toEqual([
      { index: 6, meshAddress: "10.255.0.6" },
      { index: 7, meshAddress: "10.255.0.1" },
      { index: 8, meshAddress: "10.255.0.2" },
    ]);
    expect(chooseMeshIdentities(aState({ cluster, nodes }).view, 9)).toHaveLength(4);
    const all = [1, 2, 3, 4, 5, 6].map((at) =>
      node(`n${at}`, at, { meshAddress: `10.255.0.${at}` }),
    );
    expect(() => chooseMeshIdentities(aState({ cluster, nodes: all }).view, 2)).toThrow(
      "all addresses of the mesh pool 10.255.0.0/29 are in use by 6 nodes",
    );
  });

  describe("with more nodes than firewall marks", () => {
    const [first, ...others] = Array.from({ length: MARKED_INDEX_MAX }, (_, at) => ({
      ...node(`n${at + 1}`, at + 1, { meshAddress: `10.255.${(at + 1) >> 8}.${(at + 1) & 255}` }),
      level: 2,
    }));
    if (!first) throw new Error("no nodes");
    const full: NodeObject[] = [first, ...others];
    const indexes = (nodes: NodeObject[], count: number, level = 2) =>
      chooseMeshIdentities(aState({ cluster: aCluster({ level }), nodes }).view, count).map(
        ({ index }) => index,
      );
    const beyond = (index: number): NodeObject => ({
      ...node(`n${index}`, index, { meshAddress: `10.255.${index >> 8}.${index & 255}` }),
      level: 2,
    });

    test("allocates indexes above the mark range in sequence, but prefers a free one within it", () => {
      expect(indexes(full, 2)).toEqual([4_096, 4_097]);
      expect(indexes([...full, beyond(4_096), beyond(4_099)], 2)).toEqual([4_100, 4_101]);
      expect(indexes([...others, beyond(4_096)], 3)).toEqual([1, 4_097, 4_098]);
      expect(indexes([...full, beyond(65_535)], 1)).toEqual([4_096]);
      const [place] = chooseMeshIdentities(
        aState({ cluster: aCluster({ level: 2 }), nodes: full }).view,
        1,
      );
      expect(place?.meshAddress).toBe("10.255.16.0");
    });

    test("refuses while a node is too old for such indexes, and names that node", () => {
      const { level: _, ...old } = first;
      const named = { ...old, description: { ...first.description, Hostname: "till7" } };
      const older = [named as NodeObject, ...others];
      expect(() => indexes(older, 1)).toThrow(
        "the cluster has 4095 nodes, and the limit is 4095 while some nodes run an older shoal: install this version on till7, or",
      );
      // Free indexes within the mark range are still allocated.
      expect(indexes([named as NodeObject, ...others.slice(1)], 3)).toEqual([2]);
      const left = { state: "down", message: NODE_LEFT_MESSAGE, addr: "" } as const;
      expect(indexes([{ ...old, status: left }, ...others], 1)).toEqual([4_096]);
      const many = full.map(({ level: __, ...rest }) => rest);
      expect(() => indexes(many, 1)).toThrow(/ and 4090 more, or remove/);
      // Until the feature level is raised, a 0.1.0 node could still join.
      expect(() => indexes(full, 1, 1)).toThrow("all nodes are up to date: try again in a minute");
    });
  });
});
