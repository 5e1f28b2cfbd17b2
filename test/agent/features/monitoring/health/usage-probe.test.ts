import { expect, test } from "bun:test";
import { createUsageProbe } from "../../../../../agent/features/monitoring/health/usage-probe.ts";

test("a cluster with metered links is read every minute only while an agent counts again", async () => {
  let minute = 0;
  const readAt: number[] = [];
  const read = async () => {
    readAt.push(minute);
    return [{ nodeId: "n1", isRecounting: minute < 2 }];
  };
  const probe = createUsageProbe(read, {
    monotonicMs: () => minute * 60_000,
    onBug: () => expect.unreachable(),
  });
  for (; minute < 20; minute++) await probe.refresh({ readyCount: 0, isMetered: true });
  expect(readAt).toEqual([0, 1, 2, 17]);
});
