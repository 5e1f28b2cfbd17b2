import { describe, expect, test } from "bun:test";
import { LOCKED } from "../../../../agent/platform/sealing/lock.ts";
import { localNode, type StatusFacts } from "../../../../agent/node/lifecycle/status.ts";
import { startManaging, stopManaging } from "../../../../agent/node/lifecycle/managing.ts";
import { fakeLife } from "../fake-lifecycle.ts";

function statusOf({ life }: ReturnType<typeof fakeLife>, facts: Partial<StatusFacts> = {}) {
  return localNode({
    now: life.now,
    isLocked: false,
    bootstrapWaitReason: undefined,
    apiCertificate: undefined,
    nowMs: 0,
    ...facts,
  });
}

describe("localNode()", () => {
  test("reports only the bootstrap status for a node outside a cluster", () => {
    const fake = fakeLife();
    expect(statusOf(fake)).toEqual({ state: "inactive", isManager: false, managers: [] });
    const waitsFor = "2 of 3 peers answer";
    expect(statusOf(fake, { bootstrapWaitReason: waitsFor })).toMatchObject({
      state: "inactive",
      error: waitsFor,
    });
    fake.life.now.isEntering = true;
    expect(statusOf(fake).state).toBe("pending");
  });

  test("reports a wrong host clock", () => {
    const fake = fakeLife();
    const clock = { aheadMs: 800 * 86_400_000 };
    expect(statusOf(fake, { clock })).not.toHaveProperty("error");
    fake.member("worker");
    expect(statusOf(fake, { clock })).toMatchObject({
      state: "active",
      clockAheadMs: clock.aheadMs,
      error: expect.stringContaining("This host's clock is 800 days ahead"),
    });
  });

  test("reports the node's identity and its most important problem", async () => {
    const fake = fakeLife();
    const member = fake.member("manager");
    await startManaging(fake.life, member, {});
    expect(statusOf(fake)).toMatchObject({
      state: "active",
      nodeId: "n1",
      nodeAddr: "10.0.0.1",
      isManager: true,
      disk: { state: "ok" },
    });
    await stopManaging(member);
    expect(statusOf(fake, { isLocked: true })).toMatchObject({
      state: "locked",
      error: LOCKED,
      isManager: false,
    });
    fake.life.now.blockingError = "it was removed";
    expect(statusOf(fake)).toMatchObject({ state: "error", error: "it was removed" });
  });
});
