import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { createHeartbeats } from "../../../../agent/node/session/heartbeats.ts";
import type { RpcConnection } from "../../../../net/rpc/peer.ts";

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

test("a period that grows with the cluster starts at the next heartbeat, and ends keepalives", () => {
  const sent = { count: 0, keepaliveMs: 0 };
  const connection = {
    request: async () => {
      sent.count += 1;
      return { managers: [] };
    },
    setTick: (ms: number) => {
      sent.keepaliveMs = ms;
    },
  } as unknown as RpcConnection;
  const ignore = () => undefined;
  const options = { connection, sessionId: "s", isQuiet: true };
  const heartbeats = createHeartbeats({ ...options, onAnswer: ignore, onFailure: ignore });
  const after = (ms: number) => {
    jest.advanceTimersByTime(ms);
    return sent;
  };
  heartbeats.every(1_000);
  expect(after(1_700)).toEqual({ count: 1, keepaliveMs: 1_000 });
  heartbeats.every(6_000, true);
  heartbeats.probe();
  expect(after(300)).toEqual({ count: 2, keepaliveMs: 12_000 });
  expect(after(5_999).count).toBe(2);
  expect(after(1).count).toBe(3);
  heartbeats.every(1_000);
  expect(after(1_000)).toEqual({ count: 4, keepaliveMs: 1_000 });
  heartbeats.stop();
});
