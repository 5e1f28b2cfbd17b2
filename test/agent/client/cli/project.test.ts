import { afterAll, expect, test } from "bun:test";
import { shownSlot } from "../../../../core/objects/task.ts";
import { aNode, aTask } from "../../../fixtures/cluster.ts";
import { serveCluster } from "./served-cluster.ts";

const cluster = await serveCluster();
afterAll(() => cluster.stop());
const { ports } = cluster.lab;
const serviceOf = (name: string) => ports.rows.serviceByName(name) ?? expect.unreachable();
const failure = (text: string) => ({ code: 1, stderr: expect.stringContaining(text) });

test.each([
  ["-p shop down -v", "shoal stack rm"],
  ["restart -t 1 web", "stop_grace_period"],
  ["ps --format=json", "use --json"],
  ["run -d web true", "deploy a job"],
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

test("restart without names skips a service that has exited", async () => {
  await cluster.run("shoal scale -d -p shop db=1");
  const { id, spec } = serviceOf("shop_db");
  const TaskTemplate = { ...spec.TaskTemplate, RestartPolicy: { Condition: "none" as const } };
  const set = { spec: { ...spec, TaskTemplate } };
  await ports.propose([{ type: "update", table: "service", id, set }]);
  const nodeId = ports.rows.nodes()[0]?.id ?? "";
  const fields = { id: "seed", nodeId, state: "complete", desiredState: "shutdown" } as const;
  await ports.propose([
    { type: "create", table: "task", object: aTask(serviceOf("shop_db"), fields) },
  ]);
  const { stdout, stderr } = await cluster.run("shoal restart -d -p shop");
  expect(stderr).toContain("shop_db has exited");
  expect(stdout).not.toContain("shop_db");
});

test("restart fails as soon as its update pauses, even if the old task still serves", async () => {
  await cluster.run("shoal scale -d -p shop db=1");
  const service = serviceOf("shop_db");
  const nodeId = ports.rows.nodes()[0]?.id ?? "";
  const object = aTask(service, { id: "old", nodeId, state: "running" });
  await ports.propose([{ type: "create", table: "task", object }]);
  const result = cluster.run("shoal restart --timeout 5 -p shop db");
  while (serviceOf("shop_db").version === service.version) await Bun.sleep(20);
  const updateStatus = { state: "paused", message: "a task failed", startedAtMs: 1 } as const;
  await ports.propose([
    { type: "update", table: "service", id: service.id, set: { updateStatus } },
  ]);
  expect(await result).toMatchObject(failure("a task failed"));
});

test("ps lists the one-off commands of a service with it, and not with a namesake", async () => {
  const Labels = { "com.docker.stack.namespace": "twins" };
  for (const Name of ["twins_db", "twins_db-run-once"])
    await cluster.lab.createService({ Name, Labels });
  const { body } = await cluster.lab.call("POST", "/shoal/v1/services/twins_db-run-once/run", {});
  const { Name } = body as { Name: string };
  await ports.propose([
    {
      type: "create",
      table: "task",
      object: aTask(serviceOf(Name), {
        id: "run",
        serviceLabels: serviceOf(Name).spec.Labels ?? {},
      }),
    },
  ]);
  expect((await cluster.run("shoal ps -p twins db-run-once")).stdout).toContain(Name);
  expect((await cluster.run("shoal ps -p twins db")).stdout).not.toContain(Name);
});

test("ps names a job's first task by its slot, as logs and events do", async () => {
  const Labels = { "com.docker.stack.namespace": "once" };
  await cluster.lab.createService({ Name: "once_migrate", Labels, Mode: { ReplicatedJob: {} } });
  const task = aTask(serviceOf("once_migrate"), { id: "job", serviceLabels: Labels });
  const object = { ...task, slot: 1, jobIteration: 0 };
  await ports.propose([{ type: "create", table: "task", object }]);
  expect((await cluster.run("shoal ps -p once")).stdout).toMatch(/^once_migrate\.0 /m);
});

test("exec counts a job's replicas from 1, as run does", async () => {
  const Labels = { "com.docker.stack.namespace": "batch" };
  await cluster.lab.createService({ Name: "batch_work", Labels, Mode: { ReplicatedJob: {} } });
  const tasks = [1, 2].map((slot) => ({
    ID: `task${slot}`,
    Slot: shownSlot({ slot, jobIteration: 0 }) || undefined,
    Status: { State: "running", ContainerStatus: { ContainerID: `container${slot}` } },
  }));
  using _server = Bun.serve({
    unix: `${cluster.dir}/exec.sock`,
    fetch(request) {
      if (request.url.includes("/tasks")) return Response.json(tasks);
      if (request.method === "POST") return new Response(request.url, { status: 409 });
      return cluster.lab.app.fetch(request);
    },
  });
  for (const index of [1, 2])
    expect(
      await cluster.run(`shoal exec -p batch --socket exec.sock --index ${index} work true`),
    ).toMatchObject(failure(`/container${index}/exec`));
});

test("ps --services prints only the names", async () => {
  expect((await cluster.run("shoal ps -p shop --services")).stdout).toBe("db\nweb\n");
});

test("rollback names its target, and warns if it undoes a rollback", async () => {
  for (const digit of "12") {
    const Files = [{ Name: "compose.yaml", Text: `services: {app: {image: "app:${digit}"}}` }];
    const Source = { Commit: digit.repeat(40), User: `user${digit}` };
    const body = { Files, ResolveImage: "never", Source };
    expect((await cluster.lab.call("PUT", "/shoal/v1/stacks/blog", body)).status).toBe(200);
    await converge("blog");
  }
  const { stdout } = await cluster.run("shoal rollback --detach -p blog");
  expect(await cluster.run("shoal stack show -p blog other")).toMatchObject(failure("name one"));
  const history = (await cluster.run("shoal stack show -p blog")).stdout;
  expect(history.match(/user\d/g)).toEqual(["user2", "user1"]);
  expect(stdout).toContain("Rollback to revision 1, commit 1111111.");
  expect(stdout).not.toContain("undoes");
  await converge("blog");
  expect((await cluster.run("shoal rollback --plan -p blog")).stdout).toContain(
    "undoes the rollback from revision 2 to 1",
  );
});

test("rollback ends with its outcome", async () => {
  for (const digit of "12") {
    const Text = `services: {app: {image: "app:${digit}", deploy: {replicas: 0}}}`;
    const body = { Files: [{ Name: "compose.yaml", Text }], ResolveImage: "never" };
    await cluster.lab.call("PUT", "/shoal/v1/stacks/idle", body);
    await converge("idle");
  }
  const result = cluster.run("shoal rollback --timeout 30 -p idle");
  while (ports.rows.stackByName("idle")?.revisions.length === 2) await Bun.sleep(20);
  await converge("idle");
  expect((await result).stdout).toEndWith("\nRolled back idle: revision 3 is healthy.\n");
});

function converge(name: string) {
  const { id, revisions: all } = ports.rows.stackByName(name) ?? expect.unreachable();
  const revisions = all.map(({ supervision: _ended, ...it }) => ({
    ...it,
    outcome: "converged" as const,
  }));
  return ports.propose([{ type: "update", table: "stack", id, set: { revisions } }]);
}

test("ps does not report an outage of a service that only lacks a replica", async () => {
  const Labels = { "com.docker.stack.namespace": "shop" };
  await cluster.lab.createService({
    Name: "shop_api",
    Labels,
    Mode: { Replicated: { Replicas: 2 } },
  });
  const { nodeId = "" } = ports.rows.task("old") ?? expect.unreachable();
  const object = aTask(serviceOf("shop_api"), { id: "api", nodeId, state: "running" });
  await ports.propose([{ type: "create", table: "task", object }]);
  expect((await cluster.run("shoal ps -p shop api")).stdout).toContain("has 1 of 2 tasks running");
});

test("restart does not wait for a task on a node that is down", async () => {
  await cluster.lab.createService({
    Name: "lost_web",
    Mode: { Replicated: { Replicas: 1 } },
    Labels: { "com.docker.stack.namespace": "lost" },
  });
  const { version } = serviceOf("lost_web");
  const runOn = (nodeId = "") => {
    const object = aTask(serviceOf("lost_web"), { id: `on${nodeId}`, nodeId, state: "running" });
    return ports.propose([{ type: "create", table: "task", object }]);
  };
  const node = aNode({ id: "lost", index: 9 });
  await ports.propose([
    {
      type: "create",
      table: "node",
      object: { ...node, status: { ...node.status, state: "down" } },
    },
  ]);
  await runOn("lost");
  const result = cluster.run("shoal restart --timeout 30 -p lost");
  while (serviceOf("lost_web").version === version) await Bun.sleep(20);
  await runOn(ports.rows.task("old")?.nodeId);
  expect(await result).toMatchObject({ code: 0 });
});

/** Creates the service `web` of a new stack, with one running task. */
async function createRunning(stack: string, nodeId = "", labels: Record<string, string> = {}) {
  const Labels = { "com.docker.stack.namespace": stack, ...labels };
  const Mode = { Replicated: { Replicas: 1 } };
  await cluster.lab.createService({ Name: `${stack}_web`, Mode, Labels });
  const service = serviceOf(`${stack}_web`);
  const object = aTask(service, { id: stack, nodeId, state: "running" });
  await ports.propose([{ type: "create", table: "task", object }]);
  return service;
}

test("scale to 0 fails if a task may still run on a node that is down", async () => {
  await createRunning("cut", "lost");
  expect(await cluster.run("shoal scale --timeout 30 -p cut web=0")).toMatchObject(
    failure("cut_web.1 may still be running"),
  );
});

test("scale reads only the overview's changes while it waits", async () => {
  await createRunning("brief", ports.rows.task("old")?.nodeId);
  const bodies: object[] = [];
  using _server = Bun.serve({
    unix: `${cluster.dir}/brief.sock`,
    async fetch(request) {
      const response = await cluster.lab.app.fetch(request);
      if (
        request.url.endsWith("/picture") &&
        bodies.push((await response.clone().json()) as object) === 3
      )
        await ports.propose([{ type: "remove", table: "task", id: "brief" }]);
      return response;
    },
  });
  const result = await cluster.run("shoal scale --timeout 30 -p brief --socket brief.sock web=0");
  expect(result).toMatchObject({ code: 0 });
  expect(bodies.length).toBeGreaterThan(3);
  expect(bodies.slice(2).filter((it) => !("changes" in it))).toEqual([]);
});

test("ps names the node that a stateful task waits for", async () => {
  await createRunning("pinned", "lost", { "shoal.stateful": "true" });
  expect((await cluster.run("shoal ps -p pinned")).stdout).toMatch(
    /waits for node .*, which is down/,
  );
});

test("exec does not suggest a one-off command while the task waits for a node", async () => {
  await cluster.lab.createService({
    Name: "unplaced_web",
    Labels: { "com.docker.stack.namespace": "unplaced" },
  });
  const { nodeId: _none, ...object } = aTask(serviceOf("unplaced_web"), {
    id: "unplaced",
    state: "pending",
  });
  await ports.propose([{ type: "create", table: "task", object }]);
  const result = await cluster.run("shoal exec -p unplaced web true");
  expect(result.stderr).not.toContain("shoal run");
  expect(result).toMatchObject(failure("shoal why web"));
});

test("an earlier paused update is no outage, and does not hold up scale", async () => {
  const { id } = await createRunning("held", ports.rows.task("old")?.nodeId);
  const updateStatus = { state: "paused", message: "a task failed", startedAtMs: 1 } as const;
  const pause = () =>
    ports.propose([{ type: "update", table: "service", id, set: { updateStatus } }]);
  await pause();
  expect((await cluster.run("shoal ps -p held")).stdout).toContain(
    "has 1 of 1 tasks running: a task failed",
  );
  const { version } = serviceOf("held_web");
  const result = cluster.run("shoal scale --timeout 20 -p held web=1");
  while (serviceOf("held_web").version === version) await Bun.sleep(20);
  // The leader evaluates the update again after a change, and finds the same failures.
  await pause();
  expect(await result).toMatchObject({ code: 0 });
});

test("logs --no-log-prefix prints only the text", async () => {
  const line = { Time: "2026-01-01T00:00:00Z", TaskID: "t", Task: "web.1", Node: "h1", Text: "up" };
  using _server = Bun.serve({
    unix: `${cluster.dir}/log.sock`,
    fetch: () => new Response(`${JSON.stringify(line)}\n`),
  });
  expect((await cluster.run("shoal logs --no-log-prefix -p shop --socket log.sock")).stdout).toBe(
    "up\n",
  );
});

test.each([
  [[], "3 4"],
  [[11], "4 11"],
  [[11, 12, 13], "11 12 13"],
])(
  "logs -f --tail 2 loses nothing if its connection breaks before the first line, and %j follow",
  async (added, expected) => {
    let requests = 0;
    using _server = Bun.serve({
      unix: `${cluster.dir}/tail${added.length}.sock`,
      fetch({ url }) {
        const query = new URL(url).searchParams;
        const headers = { date: new Date(10_000).toUTCString() };
        if (++requests === 1) return new Response("", { headers });
        if (requests > 3) return new Response("", { status: 404 });
        const lines = [1, 2, 3, 4, ...added].slice(-Number(query.get("tail"))).map((second) => {
          const Time = new Date(second * 1_000).toISOString();
          return `${JSON.stringify({ Time, TaskID: "t", Task: "web.1", Node: "h1", Text: `${second}` })}\n`;
        });
        return new Response(lines.join(""), { headers });
      },
    });
    const { stdout } = await cluster.run(
      `shoal logs -f --tail 2 --no-log-prefix -p shop --socket tail${added.length}.sock`,
    );
    expect(stdout.trim().replaceAll("\n", " ")).toBe(expected);
  },
);

test("an interrupted run says so if it cannot stop its command", async () => {
  const waiting = Promise.withResolvers<void>();
  using _server = Bun.serve({
    unix: `${cluster.dir}/run.sock`,
    fetch(request) {
      if (request.url.includes("/tasks")) waiting.resolve();
      return request.method === "DELETE"
        ? new Response("", { status: 503 })
        : cluster.lab.app.fetch(request);
    },
  });
  const child = cluster.spawn("exec shoal run -p shop --socket run.sock db");
  await waiting.promise;
  child.kill("SIGTERM");
  expect(await child.stderr.text()).toContain("may run for another minute");
});
