import { afterEach, expect, spyOn, test } from "bun:test";
import {
  type EngineHealth,
  startEngineHealth,
} from "../../../../agent/runtime/reconciler/engine-health.ts";
import type { EngineOutage } from "../../../../core/objects/engine-outage.ts";

const REFUSED = { reason: "unreachable", detail: "ENOENT" };
let health: EngineHealth;
afterEach(() => health.stop());

/** Pings fail with the entries of `failures`, and succeed when it is empty. Returns the reported reasons. */
async function start(failures: EngineOutage[]): Promise<string[]> {
  const changes: string[] = [];
  health = startEngineHealth({
    probes: { pingEngine: async () => failures.shift() },
    onChange: (outage) => changes.push(outage?.reason ?? "up"),
    onReachable: () => undefined,
  });
  await health.probe();
  return changes;
}

test("a single failed ping is not an outage", async () => {
  expect(await start([REFUSED])).toEqual([]);
});

test("an outage ends only after a ping and then an observation have succeeded", async () => {
  const changes = await start([REFUSED, REFUSED]);
  health.observationSucceeded();
  await health.probe();
  expect(changes).toEqual(["unreachable"]);
  health.observationSucceeded();
  expect(changes).toEqual(["unreachable", "up"]);
});

test("an engine that responds to pings is down once observations have failed for 30 s", async () => {
  const changes = await start([]);
  const clock = spyOn(performance, "now");
  try {
    const counts = [0, 29_999, 30_000].map((nowMs) => {
      clock.mockReturnValue(nowMs);
      health.observationFailed("list containers timed out");
      return changes.length;
    });
    expect(counts).toEqual([0, 0, 1]);
    expect(health.outage()).toEqual({ reason: "failing", detail: "list containers timed out" });
  } finally {
    clock.mockRestore();
  }
});
