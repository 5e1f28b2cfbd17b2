import { afterAll, expect, test } from "bun:test";
import { aTask } from "../../../fixtures/cluster.ts";
import { serveCluster } from "./served-cluster.ts";

const cluster = await serveCluster();
afterAll(() => cluster.stop());
const { ports } = cluster.lab;
const serviceOf = (name: string) => ports.rows.serviceByName(name) ?? expect.unreachable();
const failure = (text: string) => ({ code: 1, stderr: expect.stringContaining(text) });

test.each([
  ["-p shop down -v", "shoal stack rm"],
  ["restart -t 1 web", "stop_grace_period"],
  ["why -f missing.yaml web", "missing.yaml"],
])("shoal %s fails, and names %s", async (line, text) => {
  expect(await cluster.run(`shoal ${line}`)).toMatchObject(failure(text));
});

test("why prefers the service of a project that is named", async () => {
  await cluster.lab.createService({ Name: "web" });
  for (const line of ["why -p shop web", "-p shop why web"])
    expect((await cluster.run(`shoal ${line}`)).stdout).toContain("shop_web");
});

test("restart changes no service if one has a canary", async () => {
  const { id } = serviceOf("shop_web");
  await ports.propose([{ type: "update", table: "service", id, set: { canary: { tasks: 1 } } }]);
  const { version } = serviceOf("shop_db");
  expect(await cluster.run("shoal restart -d -p shop")).toMatchObject(failure("during its canary"));
  expect(serviceOf("shop_db").version).toBe(version);
});

test("restart fails as soon as its update pauses, even if the old task still serves", async () => {
  const service = serviceOf("shop_db");
  const nodeId = ports.rows.nodes()[0]?.id ?? "";
  const status = { state: "running", message: "", atMs: ports.nowMs() } as const;
  const object = aTask(service, { id: "old", nodeId, desiredState: "running", status });
  await ports.propose([{ type: "create", table: "task", object }]);
  const result = cluster.run("shoal restart --timeout 5 -p shop db");
  while (serviceOf("shop_db").version === service.version) await Bun.sleep(20);
  const updateStatus = { state: "paused", message: "a task failed", startedAtMs: 1 } as const;
  await ports.propose([
    { type: "update", table: "service", id: service.id, set: { updateStatus } },
  ]);
  expect(await result).toMatchObject(failure("a task failed"));
});
