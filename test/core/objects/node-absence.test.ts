import { describe, expect, test } from "bun:test";
import {
  absenceProblem,
  downAfterMs,
  heartbeatPeriodOf,
  restartHoldMs,
} from "../../../core/objects/node-absence.ts";
import { aNode } from "../../fixtures/cluster.ts";

const DOWN_AFTER = "shoal.down-after";
const RESTART_HOLD = "shoal.restart-hold";

describe("the down-after and restart-hold node labels", () => {
  test("are durations", () => {
    const node = aNode({ id: "n1", labels: { [DOWN_AFTER]: "1h30m", [RESTART_HOLD]: "0" } });
    expect([downAfterMs(node), restartHoldMs(node)]).toEqual([5_400_000, 0]);
    const bare = aNode({ id: "n1" });
    expect([downAfterMs(bare), restartHoldMs(bare)]).toEqual([0, 30_000]);
  });

  test("are reported and ignored when invalid", () => {
    for (const text of ["", "60", "a minute", "-5s", "25h", "1e3s"]) {
      expect(absenceProblem({ [DOWN_AFTER]: text })).toContain(`label ${DOWN_AFTER}: "${text}" is`);
      expect(downAfterMs(aNode({ id: "n1", labels: { [DOWN_AFTER]: text } }))).toBe(0);
    }
    expect(absenceProblem({ [RESTART_HOLD]: "soon" })).toContain(RESTART_HOLD);
    expect(
      absenceProblem({ [DOWN_AFTER]: "24h", [RESTART_HOLD]: "90s", other: "x" }),
    ).toBeUndefined();
  });

  test("slow down the heartbeats of a worker with a long down-after", () => {
    const periodOf = (time: string, role: "worker" | "manager" = "worker") =>
      heartbeatPeriodOf(aNode({ id: "n1", role, labels: { [DOWN_AFTER]: time } }), 1_000);
    expect(["0", "4m", "5m", "6m", "24h"].map((time) => periodOf(time))).toEqual([
      1_000, 1_000, 60_000, 60_000, 60_000,
    ]);
    expect(periodOf("1h", "manager")).toBe(1_000);
  });
});
