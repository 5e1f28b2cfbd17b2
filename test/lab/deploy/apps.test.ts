/**
 * Real applications, in stack files written for Docker Swarm, through deploy, update, drain and host failure. The
 * tests build on each other. SHOAL_APPS_UPDATES sets the number of rolling updates; `bun scripts/apps.ts` runs five.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import type { Host } from "../../../scripts/lab/host.ts";
import { fullTest, fullOnlyObstacle } from "../../fixtures/full.ts";
import { type Artifact, buildArtifact, importImage } from "../support/apps/images.ts";
import { describeLab, formSwarm, type Lab, labSkipReason, waitFor } from "../support/lab.ts";
import type { LoadResult } from "../support/traffic/load.ts";
import { type Load, LOAD_COMMAND, startLoad } from "../support/traffic/start-load.ts";

const UPDATES = Number(process.env["SHOAL_APPS_UPDATES"] ?? 1);
const STACKS = join(import.meta.dir, "../support/apps/stacks");
/** Per route: at most 30 requests a second, half of them on keep-alive connections. */
const LOAD = { users: 6, pauseMs: 200, requestsMin: 100, requestsMax: 100_000 };
const POLL = { intervalMs: 500 };
const LAB = { hosts: 3, agents: true, tools: ["apt-get", "dpkg-deb"] };

const build = (name: Parameters<typeof buildArtifact>[0]): Promise<Artifact> =>
  labSkipReason(LAB) === undefined ? buildArtifact(name) : Promise.resolve({ path: "" });
const debian = await build("debian");
const traefik = await build("traefik");
const compose = await build("compose");

/** The published ports that lead to the web application. */
const PORTS = { port: 3_000, nginx: 8_081, traefik: 8_000 };
type Route = keyof typeof PORTS;
const ROUTES: Route[] = traefik.obstacle ? ["port", "nginx"] : ["port", "nginx", "traefik"];

let lab: Lab;
const loads = new Map<Route, Load>();

/** A test that is skipped by name where the artifact is unavailable. */
function testWith(
  { obstacle }: { obstacle?: string | undefined },
  title: string,
  body: () => Promise<void> | void,
): void {
  if (obstacle === undefined) test(title, body);
  else test.skip(`${title} (skipped: ${obstacle})`, body);
}

const docker = (line: string) => lab.host(1).docker(...line.split(" "));
const lines = (text: string) => text.split("\n").filter((line) => line !== "");
const get = (route: Route, path = "/", host = lab.host(1)) =>
  lab.client.curl(`http://${host.address}:${PORTS[route]}${path}`, "--max-time", "5");

function deploy(stack: string, file: string, ...env: string[]): Promise<string> {
  const command = ["docker", "stack", "deploy", "-c", join(STACKS, file), stack];
  return lab.host(1).run(["env", ...env, ...command]);
}

/** Returns the running containers of a service on a host. */
async function containers(host: Host, service: string): Promise<string[]> {
  const label = `label=com.docker.swarm.service.name=${service}`;
  return lines(await host.engine("ps", "-q", "--filter", label));
}

async function exec(host: Host, service: string, line: string): Promise<string> {
  const [id] = await containers(host, service);
  if (id === undefined) throw new Error(`No container of ${service} runs on ${host.name}`);
  return host.engine("exec", id, ...line.split(" "));
}

const etcdctl = (host: Host, service: string, line: string) =>
  exec(host, service, `env ETCDCTL_API=3 etcdctl ${line}`);

/** Writes a key on the first host and reads it on the others. Both operations need a quorum. */
async function expectQuorum(service: string, hosts: Host[], value: string): Promise<void> {
  const put = () => etcdctl(lab.host(1), service, `put key ${value}`);
  await waitFor(`a write to ${service}`, put, POLL);
  for (const host of hosts) {
    const read = () => etcdctl(host, service, "get key --print-value-only");
    expect(await waitFor(`a read from ${service} on ${host.name}`, read, POLL)).toBe(value);
  }
}

/** Returns the node of each running task of the web application, by task ID. Includes tasks that are draining. */
async function appTasks(): Promise<Map<string, string>> {
  const rows = lines(
    await docker("service ps --format {{.ID}},{{.Node}},{{.CurrentState}} shop_app"),
  );
  const running = rows.map((row) => row.split(",")).filter((row) => row[2]?.startsWith("Running"));
  return new Map(running.map(([id = "", node = ""]) => [id, node]));
}

function waitForApp(what: string, isWanted: (id: string, node: string) => boolean) {
  const isDone = async () => {
    const tasks = [...(await appTasks())];
    return tasks.length === 3 && tasks.every(([id, node]) => isWanted(id, node));
  };
  return waitFor(`three tasks of the application ${what}`, isDone, POLL);
}

/** Runs the change under load on every route, through every host. No request is retried. */
async function underLoad(change: () => Promise<void>): Promise<Map<Route, LoadResult>> {
  for (const route of ROUTES) {
    const targets = lab.hosts.map(({ address }) => ({ host: address, port: PORTS[route] }));
    loads.set(route, startLoad(lab.client.enter(LOAD_COMMAND), { ...LOAD, targets }));
  }
  try {
    for (const [route, load] of loads) {
      await waitFor(`load on ${route}`, async () => (await load.soFar()).requestCount > LOAD.users);
    }
    await change();
    const results = new Map<Route, LoadResult>();
    for (const [route, load] of loads) {
      const result = await load.stop();
      console.log(`${route}: ${result.failureCount} of ${result.requestCount} requests failed`);
      results.set(route, result);
    }
    return results;
  } finally {
    killLoads();
  }
}

function killLoads(): void {
  for (const load of loads.values()) load.kill();
  loads.clear();
}

/** Alternates between start-first and stop-first. Each update ends when its old tasks have stopped. */
async function rollingUpdates(): Promise<void> {
  for (let round = 1; round <= UPDATES; round++) {
    const version = String(round + 1);
    const order = round % 2 === 1 ? "start-first" : "stop-first";
    const old = await appTasks();
    await deploy("shop", "shop.yaml", `VERSION=${version}`, `ORDER=${order}`);
    await waitForApp(`of version ${version}`, (id) => !old.has(id));
    for (const [route, load] of loads) {
      const isServed = async () => version in (await load.soFar()).answers;
      await waitFor(`version ${version} on ${route}`, isServed, POLL);
    }
  }
}

function runCompose(host: Host, line: string): Promise<string> {
  const file = join(STACKS, "compose.yaml");
  return host.run([compose.path, "-p", `tools-${host.name}`, "-f", file, ...line.split(" ")]);
}

describeLab("real applications", LAB, (made) => {
  beforeAll(async () => {
    lab = made();
    const names = ["nginx", "app", "postgres", "redis", "etcd"];
    await Promise.all(lab.hosts.map((host) => importImage(host, debian.path, names)));
    if (!traefik.obstacle) await importImage(lab.host(1), traefik.path, ["traefik"]);
    console.log(
      `Docker Engine ${await lab.host(1).engine("version", "-f", "{{.Server.Version}}")}`,
    );
    await formSwarm(lab, "worker", "worker");
    await docker("network create -d overlay --attachable public");
  });
  afterAll(killLoads);

  test("deploy: nginx, the application, PostgreSQL and Redis serve through every host", async () => {
    await deploy("shop", "shop.yaml");
    await waitForApp("after the deployment", () => true);
    // Traefik's first poll finds the tasks, which saves a wait for its second.
    if (!traefik.obstacle) await deploy("edge", "edge.yaml");
    const isUp = async () => (await docker("service ls --filter name=shop_nginx")).includes("3/3");
    await waitFor("three tasks of nginx", isUp, POLL);
    await waitFor("the databases", () => get("port"), POLL);
    expect(await get("nginx", "/orders?add=apple")).toBe("apple");
    for (const host of lab.hosts) {
      expect(await get("nginx", "/", host)).toBe("1");
      expect(await get("port", "/orders", host)).toBe("apple");
    }
    expect(await exec(lab.host(2), "shop_redis", "redis-cli set cart pear")).toBe("OK");
  });

  test("deploy: etcd members that find each other by hostname reach quorum", async () => {
    await deploy("kv", "etcd-swarm.yaml");
    await expectQuorum("kv_etcd", lab.hosts, "deployed");
    await docker("stack rm kv");
    await expectQuorum("shop_etcd", lab.hosts, "deployed");
  });

  testWith(traefik, "deploy: Traefik discovers the application", async () => {
    expect(await waitFor("Traefik's route", () => get("traefik"), POLL)).toBe("1");
  });

  let updated: Map<Route, LoadResult> | undefined;

  fullTest(
    `update: ${UPDATES} rolling update(s) lose no request through the published port or nginx`,
    async () => {
      updated = await underLoad(rollingUpdates);
      expect(updated.get("port")?.failures).toEqual([]);
      expect(updated.get("nginx")?.failures).toEqual([]);
    },
  );

  testWith(
    { obstacle: fullOnlyObstacle ?? traefik.obstacle },
    "update: the same updates lose no request behind default Traefik",
    () => {
      expect(updated?.get("traefik")?.failures).toEqual([]);
    },
  );

  fullTest("drain: no request is lost, and etcd keeps its quorum", async () => {
    const isOnH3 = async () => [...(await appTasks()).values()].includes("h3");
    // A start-first update can leave a host without a replica. Scaling up and down evens that out.
    if (!(await isOnH3()))
      for (const count of [4, 3]) await docker(`service scale shop_app=${count}`);
    expect(await isOnH3()).toBe(true);
    const results = await underLoad(async () => {
      await docker("node update --availability drain h3");
      await waitForApp("on other hosts than h3", (_id, node) => node !== "h3");
      await waitFor(
        "h3 to be empty",
        async () => (await lab.host(3).engine("ps", "-q", "--filter=label=shoal.task.id")) === "",
        POLL,
      );
    });
    await expectQuorum("shop_etcd", [lab.host(2)], "drained");
    await docker("node update --availability active h3");
    await expectQuorum("shop_etcd", lab.hosts, "active");
    for (const route of ROUTES) expect(results.get(route)?.failures).toEqual([]);
  });

  testWith(compose, "Docker Compose: a second `up -d` recreates nothing", async () => {
    for (const host of [lab.host(1), lab.host(3)]) {
      await runCompose(host, "up -d");
      const before = lines(await runCompose(host, "ps -q")).toSorted();
      expect(before).toHaveLength(2);
      await runCompose(host, "up -d");
      expect(lines(await runCompose(host, "ps -q")).toSorted()).toEqual(before);
    }
  });

  testWith(
    compose,
    "Docker Compose: a container on two networks resolves services on both",
    async () => {
      for (const host of [lab.host(1), lab.host(3)]) {
        await runCompose(host, "up -d");
        const tool = (line: string) => runCompose(host, `exec -T tool ${line}`);
        expect(await tool("wget -qO- http://shop_app:3000/orders")).toBe("apple");
        expect(await tool("redis-cli -h cache ping")).toBe("PONG");
      }
    },
  );

  fullTest(
    "host failure: tasks are replaced, and the databases return with their data",
    async () => {
      const failed = lab.host(2);
      expect(await get("nginx", "/orders?add=plum")).toBe("apple,plum");
      await failed.powerOff();
      await waitFor("h2 to be down", async () => (await docker("node ls")).includes("Down"), POLL);
      const survivors = async () => {
        const found = await Promise.all(
          [1, 3].map((index) => containers(lab.host(index), "shop_app")),
        );
        return found.flat().length === 3;
      };
      await waitFor("three containers of the application on h1 and h3", survivors, POLL);
      for (const route of ROUTES) {
        expect(await waitFor(`the route ${route}`, () => get(route, "/health"), POLL)).toBe("ok");
      }
      await expectQuorum("shop_etcd", [lab.host(3)], "failed");

      await failed.powerOn();
      await failed.startDockerd();
      await failed.startAgent();
      expect(await waitFor("PostgreSQL", () => get("nginx", "/orders"), POLL)).toBe("apple,plum");
      const cart = () => exec(failed, "shop_redis", "redis-cli -e get cart");
      expect(await waitFor("Redis", cart, POLL)).toBe("pear");
      await expectQuorum("shop_etcd", lab.hosts, "recovered");
      for (const route of ROUTES) {
        const version = await waitFor(`the route ${route}`, () => get(route, "/", failed), POLL);
        expect(version).toBe(String(UPDATES + 1));
      }
    },
  );
});
