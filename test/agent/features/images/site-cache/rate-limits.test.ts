import { expect, test } from "bun:test";
import { createRateLimits } from "../../../../../agent/features/images/site-cache/rate-limits.ts";
import {
  RateLimitResponse,
  type Registry,
} from "../../../../../agent/features/images/site-cache/registry.ts";

const HOUR_MS = 3_600_000;

/** Returns the times of the requests that a client sends if it tries every second and always gets status 429. */
async function requestTimes(retryAfterMs: number | undefined, untilMs: number): Promise<number[]> {
  let nowMs = 0;
  const times: number[] = [];
  const limits = createRateLimits({ share: async () => [], monotonicMs: () => nowMs });
  const registry = limits.guard(
    { registry: "example.test", repository: "app" },
    rejecting(retryAfterMs, () => times.push(nowMs)),
  );
  for (; nowMs <= untilMs; nowMs += 1_000) await registry.digestOf("1").catch(() => undefined);
  return times;
}

function rejecting(retryAfterMs: number | undefined, onRequest: () => void): Registry {
  const reject = () => {
    onRequest();
    return Promise.reject(new RateLimitResponse("example.test", retryAfterMs, ""));
  };
  return { digestOf: reject, manifest: reject, layer: reject };
}

test("Retry-After is honored for up to an hour", async () => {
  expect(await requestTimes(600_000, 1_300_000)).toEqual([0, 600_000, 1_200_000]);
  expect(await requestTimes(Number.POSITIVE_INFINITY, HOUR_MS)).toEqual([0, HOUR_MS]);
});

test("without Retry-After, the pause doubles from 15 s to 15 minutes", async () => {
  const seconds = (await requestTimes(undefined, HOUR_MS)).map((ms) => ms / 1_000);
  expect(seconds).toEqual([0, 15, 30, 60, 120, 240, 480, 960, 1_860, 2_760]);
});

test("a pause applies to all repositories of one registry and account", async () => {
  const limits = createRateLimits({ share: async () => [] });
  const isSent = async (registry: string, repository: string, username?: string) => {
    let count = 0;
    const auth = username ? { auth: btoa(JSON.stringify({ username, password: "p" })) } : {};
    const client = rejecting(600_000, () => {
      count += 1;
    });
    const failure = limits.guard({ registry, repository, ...auth }, client).manifest("1");
    await expect(failure).rejects.toMatchObject({ details: { reason: "rate-limited" } });
    return count === 1;
  };
  expect(await isSent("a.test", "app")).toBe(true);
  expect(await isSent("a.test", "other")).toBe(false);
  expect(await isSent("b.test", "app")).toBe(true);
  expect(await isSent("a.test", "app", "ann")).toBe(true);
  expect(await isSent("a.test", "app", "ann")).toBe(false);
  expect(await isSent("a.test", "app", "bob")).toBe(true);
});

test("a pause from another host is bounded, and never shortens a known pause", () => {
  const limits = createRateLimits({ share: async () => [], monotonicMs: () => 0 });
  const bounded = { restMs: HOUR_MS, message: "long" };
  expect(limits.merge("q", { restMs: 100 * HOUR_MS, message: "long" })).toEqual(bounded);
  expect(limits.merge("q", { restMs: 1, message: "short" })).toEqual(bounded);
});
