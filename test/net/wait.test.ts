import { expect, test } from "bun:test";
import { waitUntil, within } from "../../net/wait.ts";

const LONG = { periodMs: 1, timeoutMs: 600_000 };

function counter(): () => number {
  let count = 0;
  return () => (count += 1);
}

test("the first read is not delayed", async () => {
  expect(await waitUntil({ periodMs: 600_000, timeoutMs: 600_000 }, () => "up")).toBe("up");
});

test("reading ends with the first value that is accepted", async () => {
  expect(await waitUntil(LONG, counter(), (count) => count >= 3)).toBe(3);
  const values = [undefined, false, "up", "later"];
  expect(await waitUntil(LONG, async () => values.shift())).toBe("up");
});

test("the last value is returned when the time is up, with a period between the reads", async () => {
  const never = () => false;
  expect(await waitUntil({ periodMs: 1, timeoutMs: 0 }, counter(), never)).toBe(1);
  const startedMs = performance.now();
  const reads = await waitUntil({ periodMs: 20, timeoutMs: 50 }, counter(), never);
  expect(performance.now() - startedMs).toBeGreaterThanOrEqual(50);
  expect(reads).toBeLessThanOrEqual(4);
});

test("a failed read ends the wait", async () => {
  await expect(waitUntil(LONG, () => Promise.reject(new Error("gone")))).rejects.toThrow("gone");
});

test("nothing is read after the signal has aborted", async () => {
  const controller = new AbortController();
  let reads = 0;
  const waiting = waitUntil({ ...LONG, signal: controller.signal }, () => {
    if (++reads === 2) controller.abort(new Error("stopped"));
  });
  await expect(waiting).rejects.toThrow("stopped");
  expect(reads).toBe(2);
});

test("within() returns the result, or undefined if it is late", async () => {
  expect(await within(Promise.resolve("done"), 600_000)).toBe("done");
  expect(await within(new Promise(() => undefined), 1)).toBeUndefined();
});
