/**
 * Short form of the network chaos test, with a fixed seed; `bun scripts/chaos.ts` is the long form. Injects a few kinds
 * of fault once each while services are scaled, updated and recreated. test/lab/support/chaos/run.ts lists the
 * invariants.
 */
import { expect, test } from "bun:test";
import { describeReport, runChaos } from "../support/chaos/run.ts";
import { describeLab } from "../support/lab.ts";

const SEED = 7;

describeLab("the network under faults", { hosts: 4 }, (lab) => {
  test("responses are correct, failures stay within their windows, and no stale kernel state remains", async () => {
    const report = await runChaos({
      lab: lab(),
      seed: SEED,
      seconds: 0,
      restSeconds: 0,
      sequence: ["container", "agent", "nft", "vxlan", "power"],
      faults: ["scale", "update", "turn-over"],
      agentFlags: [],
      note: console.log,
    });
    console.log(describeReport(report));
    expect(report.violations).toEqual([]);
    expect(report.verdict.okCount).toBeGreaterThan(2_000);
  });
});
