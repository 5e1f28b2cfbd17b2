/** Tests the server's part of the service pages against the real API over an in-memory store. */
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { MASK } from "../../../../agent/specs/mask-credentials.ts";
import type { ServiceAction } from "../../../../agent/client/console/messages/services.ts";
import { act } from "../../../../agent/client/console/server/act.ts";
import {
  readEndedTasks,
  readJobRuns,
  readServiceDetails,
  readTask,
} from "../../../../agent/client/console/server/service-details.ts";
import { ACCESSES, isAtLeast } from "../../../../agent/specs/access.ts";
import { type FakeCluster, startFakeCluster } from "./fake-cluster.ts";
import { DIGEST, type Front, startFront } from "./service-cluster.ts";

let cluster: FakeCluster;
let front: Front;
beforeAll(() => {
  cluster = startFakeCluster();
  front = startFront(cluster);
});
afterEach(() => {
  front.caller = undefined;
});
afterAll(async () => {
  await front.stop();
  await cluster.stop();
});

const run = (action: ServiceAction) => act(front.api, action);
const errorOf = (action: ServiceAction) =>
  run(action).then(
    () => "allowed",
    (error: Error) => error.message,
  );
const templateOf = (id: string) => cluster.service(id).spec.TaskTemplate;
const AUTH = { "X-Registry-Auth": btoa('{"username":"ci","password":"pw"}') };
let serial = 0;
const create = (spec: Record<string, unknown> = {}) =>
  cluster.createService({ Name: `service${++serial}`, ...spec }, AUTH);

test
  .skipIf(Bun.which("docker") === null)
  .each([
    "registry.test/public/web:2",
    "registry.test/public/web",
    `registry.test/public/web:2@sha256:${"0".repeat(64)}`,
    "registry.test/private/web",
  ])("changing the image to %s matches docker service update", async (image) => {
  const old = {
    container: { Image: `registry.test/public/web:1@${DIGEST}` },
    template: { Placement: { Platforms: [{ Architecture: "s390x", OS: "linux" }] } },
  };
  const [byConsole, byDocker] = [await create(old), await create(old)];
  const credentials = templateOf(byConsole).ContainerSpec.PullOptions;
  const docker = Bun.spawn(
    ["docker", "service", "update", "--detach", "--image", image, byDocker],
    {
      env: {
        PATH: process.env["PATH"],
        DOCKER_HOST: `unix://${front.socket}`,
        DOCKER_API_VERSION: "1.41",
      },
      stdout: "ignore",
      stderr: "pipe",
    },
  );
  const stderr = await docker.stderr.text();
  expect({ code: await docker.exited, stderr }).toMatchObject({ code: 0 });
  const result = await run({ do: "image", service: byConsole, image });
  expect(templateOf(byConsole).ContainerSpec.Image).toBe(templateOf(byDocker).ContainerSpec.Image);
  expect(templateOf(byConsole).Placement).toEqual(templateOf(byDocker).Placement);
  expect("warnings" in result).toBe(stderr.includes("could not be accessed"));
  expect(credentials).toBeDefined();
  expect(templateOf(byConsole).ContainerSpec.PullOptions).toEqual(credentials);
});

test.each(["", "a b", "UPPER", "../../swarm", "web:1?x=#"])(
  "rejects the image %p",
  async (image) => {
    const service = await create();
    expect(await errorOf({ do: "image", service, image })).toMatch(
      /^(Invalid request: image|ContainerSpec: .* is not a valid)/,
    );
    expect(templateOf(service).ContainerSpec.Image).toBe("busybox:latest");
  },
);

test("the next deployment of a stack restores the image of its Compose file", async () => {
  const deploy = () =>
    cluster.call("PUT", "/shoal/v1/stacks/blog", {
      Files: [
        { Name: "compose.yaml", Text: "services: { page: { image: registry.test/page:1 } }" },
      ],
      ResolveImage: "never",
    });
  await deploy();
  const service = cluster.ports.rows.serviceByName("blog_page")?.id ?? "";
  await run({ do: "image", service, image: "registry.test/public/page:2" });
  expect(templateOf(service).ContainerSpec.Image).toBe(`registry.test/public/page:2@${DIGEST}`);
  await deploy();
  expect(templateOf(service).ContainerSpec.Image).toBe("registry.test/page:1");
});

test("an action on an outdated version changes nothing", async () => {
  const service = await create();
  const { version } = await readServiceDetails(front.api, service);
  await run({ do: "environment", service, version, variables: ["A=first"] });
  const message = "someone else has updated";
  expect(await errorOf({ do: "environment", service, version, variables: [] })).toMatch(message);
  expect(await errorOf({ do: "undo", service, version })).toMatch(message);
  expect(templateOf(service).ContainerSpec.Env).toEqual(["A=first"]);
});

test("a stateful service gets a second replica on the same volume only by force", async () => {
  const service = await create({
    Labels: { "shoal.stateful": "true" },
    Mode: { Replicated: { Replicas: 1 } },
    container: { Mounts: [{ Type: "volume", Source: "rows", Target: "/data" }] },
  });
  const action = { do: "scale", service, replicas: 2 } as const;
  expect(await errorOf(action)).toContain("an empty rows on other nodes");
  expect(cluster.service(service).spec.Mode).toEqual({ Replicated: { Replicas: 1 } });
  expect(await errorOf({ ...action, force: true })).toBe("allowed");
});

test("each action needs the role that its button asks for", async () => {
  for (const access of ACCESSES) {
    front.caller = undefined;
    const service = await create();
    await run({ do: "scale", service, replicas: 3 });
    front.caller = { name: "erin", access };
    const check = async (needed: "run" | "steer", action: ServiceAction) => {
      const [outcome] = (await errorOf(action)).split(":");
      expect(`${access} ${action.do}: ${outcome}`).toBe(
        `${access} ${action.do}: ${isAtLeast(access, needed) ? "allowed" : "Permission denied"}`,
      );
    };
    await check("run", { do: "undo", service });
    await check("run", { do: "scale", service, replicas: 5 });
    await check("run", { do: "restart", service });
    await check("steer", { do: "image", service, image: "registry.test/public/web:2" });
    const { version } = await readServiceDetails(front.api, service);
    await check("steer", { do: "environment", service, version, variables: ["A=1"] });
    await check("steer", { do: "remove-service", service });
  }
});

test("lists the changes from the previous spec, with credentials masked", async () => {
  const service = await create({
    container: { Env: ["SAME=1", "TOKEN=old", "GONE="], Args: ["a", "b"] },
  });
  const { version, spec } = await readServiceDetails(front.api, service);
  expect(JSON.stringify(spec)).not.toContain("RegistryAuth");
  Object.assign(spec.TaskTemplate.ContainerSpec, {
    Env: ["TOKEN=new", "SAME=1", "BARE"],
    Args: ["b", "c"],
  });
  const changed = {
    ...spec,
    Labels: { "db.password": "pw" },
    Mode: { Replicated: { Replicas: 0 } },
  };
  await cluster.call("POST", `/services/${service}/update?version=${version}`, changed);
  const { changes = [] } = await readServiceDetails(front.api, service);
  expect(changes.map(({ field, before, after }) => [field, before?.masked, after?.masked])).toEqual(
    [
      ["Labels.db.password", undefined, MASK],
      ["Replicas", "2", "0"],
      ["Args", '["a","b"]', '["b","c"]'],
      ["Env.TOKEN", MASK, MASK],
      ["Env.BARE", undefined, "(no value)"],
      ["Env.GONE", '""', undefined],
    ],
  );
  expect(changes[3]).toMatchObject({ before: { text: "old" }, after: { text: "new" } });
});

test("reports an exit code only for a container that has exited", async () => {
  const service = await create();
  cluster.addTask(service, { id: "crashed", slot: 1, state: "failed", err: "exit (1)" });
  cluster.addTask(service, { id: "running", slot: 1 });
  expect(await readEndedTasks(front.api, service)).toMatchObject({
    tasks: [{ id: "crashed", exitCode: 1, message: "exit (1)", slot: 1 }],
    total: 1,
  });
  expect((await readTask(front.api, "running")).task).not.toHaveProperty("exitCode");
  expect(await readTask(front.api, "unknown")).toEqual({});
});

test("only an update that starts a run adds to a cron job's history", async () => {
  const service = await create({
    Mode: { ReplicatedJob: {} },
    Labels: { "shoal.schedule": "@daily" },
  });
  expect(await readJobRuns(front.api, service)).toEqual({ runs: [] });
  await run({ do: "restart", service });
  cluster.addTask(service, { id: "run1", slot: 1, state: "complete" });
  const task = cluster.ports.rows.task("run1");
  if (task) cluster.ports.put("task", { ...task, jobIteration: 1, desiredState: "complete" });
  await run({ do: "image", service, image: "registry.test/public/job:2" });
  const succeeded = { runs: [{ iteration: 1, result: "succeeded", completedTasks: 1 }] };
  expect(await readJobRuns(front.api, service)).toMatchObject(succeeded);
  expect(cluster.service(service).earlierRuns).toBeUndefined();

  front.caller = { name: "erin", access: "run" };
  await run({ do: "restart", service });
  expect(cluster.service(service).jobStatus?.iteration).toBe(2);
  expect(await readJobRuns(front.api, service)).toMatchObject(succeeded);
});
