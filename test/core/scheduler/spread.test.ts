import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { FAILURES_MAX, type NodeInfo } from "../../../core/placement/node-info.ts";
import {
  buildTree,
  type Candidate,
  choose,
  compareCandidates,
  place,
} from "../../../core/scheduler/spread.ts";

const count = fc.nat(6);
const nodes = fc.array(fc.tuple(count, count, fc.nat(2 * FAILURES_MAX), fc.nat(2)), {
  maxLength: 20,
});

test("each task goes to the best remaining node in the branch with the fewest tasks", async () => {
  await fc.assert(
    fc.property(nodes, fc.boolean(), fc.nat(40), (list, isSpread, taskCount) => {
      const candidates = list.map(([serviceCount, others, failureCount, zone], at): Candidate => {
        const node = { id: `n${at}`, spec: { Labels: { zone: String(zone) } } };
        // Only the fields used for ranking and spreading.
        const info = { node, count: serviceCount + others } as unknown as NodeInfo;
        return { info, failureCount, serviceCount };
      });
      const descriptors = isSpread ? ["node.labels.zone"] : [];
      const zoneOf = ({ info }: Candidate) => info.node.spec.Labels["zone"];
      const tasksBeside = (one: Candidate) =>
        isSpread
          ? candidates
              .filter((other) => zoneOf(other) === zoneOf(one))
              .reduce((sum, { serviceCount }) => sum + serviceCount, 0)
          : 0;
      const tree = buildTree(
        descriptors,
        candidates.map((candidate) => ({ candidate, isSuitable: true })),
      );
      const left = new Set(candidates);
      for (let task = 0; task < taskCount; task++) {
        const chosen = choose(tree);
        if (!chosen) {
          expect(left.size).toBe(0);
          return;
        }
        const fewest = Math.min(...[...left].map(tasksBeside));
        expect(tasksBeside(chosen)).toBe(fewest);
        const rivals = [...left].filter((one) => zoneOf(one) === zoneOf(chosen) || !isSpread);
        expect(rivals.sort(compareCandidates)[0]).toBe(chosen);
        chosen.info.count += 1;
        const isFull = chosen.info.count > 8;
        if (isFull) left.delete(chosen);
        place(tree, descriptors, chosen, !isFull);
      }
    }),
  );
});
