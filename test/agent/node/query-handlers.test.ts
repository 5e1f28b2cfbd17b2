import { afterEach, expect, mock, spyOn, test } from "bun:test";
import type { NodeHost } from "../../../agent/node/lifecycle/node-host.ts";
import type { Member } from "../../../agent/node/lifecycle/state.ts";
import { queryHandlers } from "../../../agent/node/query-handlers.ts";

afterEach(() => mock.restore());

test.each([
  [true, 10, true],
  [true, 300, false],
  [false, 10, false],
])("resumed: %p, up for %d s, counts responses again: %p", async (isResumed, seconds, expected) => {
  spyOn(process, "uptime").mockReturnValue(seconds);
  // The casts are safe: this query uses nothing else.
  const host = { options: { engineSocket: "/nonexistent" } } as unknown as NodeHost;
  const member = {
    isResumed,
    local: { use: async () => ({ tasks: [] }), askMesh: async () => ({}) },
    certificates: { status: () => undefined },
  } as unknown as Member;
  const usage = await queryHandlers(host, member)["use-here"]({});
  expect(usage.isRecounting === true).toBe(expected);
});

test("a proxy is down only if the mesh thread says so", async () => {
  let metrics: object | undefined;
  const askMesh = async () => {
    if (!metrics) throw new Error("timed out");
    return { metrics };
  };
  // The casts are safe: this query uses nothing else.
  const host = { options: { engineSocket: "/nonexistent" } } as unknown as NodeHost;
  const member = {
    local: { use: async () => ({ tasks: [] }), askMesh },
    certificates: { status: () => undefined },
  } as unknown as Member;
  const handlers = queryHandlers(host, member);
  const [busy, silent, down] = [
    undefined,
    { isRunning: false },
    { isRunning: false, isDown: true },
  ];
  const results: boolean[] = [];
  for (metrics of [busy, busy, silent, down, busy, { isRunning: true }]) {
    results.push((await handlers["use-here"]({})).isProxyDown === true);
  }
  expect(results).toEqual([false, false, false, true, true, false]);
});
