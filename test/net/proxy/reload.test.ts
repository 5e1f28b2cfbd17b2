/** The wait for a reload, with a master that a real HAProxy cannot be made to imitate. */
import { expect, test } from "bun:test";
import { reload } from "../../../net/proxy/reload.ts";
import type { Runtime } from "../../../net/proxy/runtime.ts";

test.each([
  ["does not answer", () => new Promise<boolean>(() => {})],
  ["closes the connection", () => Promise.resolve(undefined)],
])("a reload ends with the new worker if the master %s", async (_title, isRetired) => {
  const [before, after] = ["1", "2"].map((pid) => ({ pid, version: "3.2", description: pid }));
  const runtime = {
    processes: async () => ({ failedReloads: 0, oldWorkers: 0 }),
    ask: async () => "",
    reload: async () => "",
    info: async () => after,
    isRetired,
  } as unknown as Runtime;
  expect(await reload(runtime, before ?? expect.unreachable())).toBe(after);
});
