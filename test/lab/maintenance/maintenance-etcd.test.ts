/** A stateful three-member etcd with shoal.max-unavailable=1 keeps its quorum through planned maintenance. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import type { Host } from "../../../scripts/lab/host.ts";
import { fullTest } from "../../fixtures/full.ts";
import { buildArtifact, importImage } from "../support/apps/images.ts";
import { describeLab, formSwarm, type Lab, labSkipReason, waitFor } from "../support/lab.ts";

const LAB = { hosts: 4, agents: true, tools: ["curl"] };
const image = labSkipReason(LAB) === undefined ? await buildArtifact("debian") : { path: "" };
const SERVICE = "kv_etcd";
const SAMPLE_MS = 100;
const WRITE_MS = 300;

/** The stack of the manual, with a published port and faster health checks. */
const STACK = `
services:
  etcd:
    image: localhost/etcd:1
    command: [etcd]
    environment:
      ETCDCTL_API: "3"
      ETCD_NAME: "etcd-{{.Task.Slot}}"
      ETCD_DATA_DIR: /data/etcd
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: "http://etcd-{{.Task.Slot}}:2379"
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://etcd-{{.Task.Slot}}:2380"
      ETCD_INITIAL_CLUSTER: etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380
      ETCD_HEARTBEAT_INTERVAL: "200"
      ETCD_ELECTION_TIMEOUT: "2000"
    healthcheck:
      test: [CMD, etcdctl, endpoint, health]
      interval: 2s
      retries: 20
      start_period: 2m
    ports: ["2379:2379"]
    volumes: ["data:/data"]
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}
      update_config: {monitor: 1s}
      labels:
        shoal.stateful: "true"
        shoal.stateful.order: parallel
        shoal.max-unavailable: "1"
volumes:
  data:
`;

type ApiTask = { ID: string; Slot: number; DesiredState: string; Status: { State: string } };

let lab: Lab;
/** A manager that is not being retired. */
let admin: Host;
const docker = (line: string) => admin.docker(...line.split(" "));
const shoal = (line: string, host = admin) => host.run(["shoal", ...line.split(" ")]);
const availability = (host: Host, value: string) =>
  docker(`node update --availability ${value} ${host.name}`);

async function runningTasks(): Promise<ApiTask[]> {
  const response = await fetch("http://shoal/tasks", { unix: admin.agentSocket() });
  const tasks = (await response.json()) as ApiTask[];
  return tasks.filter((task) => task.DesiredState === "running" && task.Status.State === "running");
}

const untilRunning = (count: number) =>
  waitFor(`${count} running members`, async () => (await runningTasks()).length === count);

async function members(): Promise<Host[]> {
  const listing = await shoal(`slots ls ${SERVICE}`);
  return lab.hosts.filter(({ name }) => listing.includes(` ${name} `));
}

/** Calls etcd's JSON gateway through the published port. etcd responds only if a quorum agrees. */
async function etcd(method: "put" | "range", body: Record<string, string>): Promise<string> {
  const encoded = Object.fromEntries(Object.entries(body).map(([key, text]) => [key, btoa(text)]));
  const url = `http://${admin.address}:2379/v3/kv/${method}`;
  return lab.client.run([
    "curl",
    "-fsS",
    "--noproxy",
    "*",
    "-m",
    "10",
    "-d",
    JSON.stringify(encoded),
    url,
  ]);
}

const acknowledged: string[] = [];
let attemptCount = 0;
async function write(): Promise<true> {
  attemptCount += 1;
  const key = `key${attemptCount}`;
  await etcd("put", { key, value: "1" });
  acknowledged.push(key);
  return true;
}

let isWatching = false;
/** Runs `action` under continuous writes, and checks that two members ran throughout and that no write was lost. */
async function keepingQuorum(action: () => Promise<void>): Promise<void> {
  const counts: number[] = [];
  const repeat = async (step: () => Promise<unknown>, pauseMs: number) => {
    // A request can fail during an election, in etcd or among the managers.
    for (;;) {
      await step().catch(() => undefined);
      if (!isWatching) return;
      await Bun.sleep(pauseMs);
    }
  };
  isWatching = true;
  const before = acknowledged.length;
  const loops = [
    repeat(write, WRITE_MS),
    repeat(async () => counts.push((await runningTasks()).length), SAMPLE_MS),
  ];
  try {
    await action();
    await untilRunning(3);
  } finally {
    isWatching = false;
    await Promise.all(loops);
  }
  expect(Math.min(...counts)).toBe(2);
  expect(acknowledged.length).toBeGreaterThan(before);
  const stored = await waitFor("a read", () => etcd("range", { key: "key", range_end: "kez" }));
  expect(acknowledged.filter((key) => !stored.includes(`"${btoa(key)}"`))).toEqual([]);
}

describeLab("maintenance of a stateful etcd", LAB, (made) => {
  let retired: Host;
  beforeAll(async () => {
    lab = made();
    admin = lab.host(2);
    await Promise.all([
      formSwarm(lab, "manager", "manager", "worker"),
      ...lab.hosts.map((host) => importImage(host, image.path, ["etcd"])),
    ]);
    // The members start on the managers, so that the leader has one.
    await availability(lab.host(4), "pause");
    const file = join(lab.dir, "etcd.yaml");
    await Bun.write(file, STACK);
    await shoal(`stack deploy --resolve-image never -c ${file} kv`);
    await availability(lab.host(4), "active");
    await waitFor("a write", write);
  });
  afterAll(() => {
    isWatching = false;
  });

  fullTest("an update waits while a member is down, and then restarts one member at a time", () =>
    keepingQuorum(async () => {
      const status = () => docker(`service inspect --format {{.UpdateStatus.Message}} ${SERVICE}`);
      await availability(lab.host(1), "drain");
      await untilRunning(2);
      const before = (await runningTasks()).map(({ ID }) => ID);
      await docker(`service update --detach --env-add VERSION=2 ${SERVICE}`);
      await waitFor("the update to wait", async () =>
        /waiting for .*h1 is drained/.test(await status()),
      );
      await waitFor("a write", write);
      expect((await runningTasks()).map(({ ID }) => ID)).toEqual(before);
      await availability(lab.host(1), "active");
      await waitFor("the update", async () => (await status()) === "update completed");
      expect((await runningTasks()).filter(({ ID }) => before.includes(ID))).toEqual([]);
    }),
  );

  test("a second drain and a retirement wait for the first drain, and say why", () =>
    keepingQuorum(async () => {
      const [first, second] = [lab.host(1), lab.host(3)];
      const reason = /waiting for kv_etcd\.\d \(node h1 is drained\).*shoal\.max-unavailable is 1/;
      await availability(first, "drain");
      await untilRunning(2);
      await availability(second, "drain");
      expect(await shoal(`why ${SERVICE}`)).toMatch(reason);
      expect(await docker(`node ps --no-trunc ${second.name}`)).toMatch(reason);
      expect(await docker(`node inspect --format {{.Status.Message}} ${second.name}`)).toMatch(
        reason,
      );

      const id = await shoal(`node retire --yes --detach ${second.name}`);
      await waitFor("the retirement to wait", async () => reason.test(await shoal("operation ls")));
      expect(await shoal(`operation cancel ${id}`)).toContain("h3 stays in the cluster");
      await waitFor("a write", write);

      await availability(first, "active");
      await waitFor(
        "the second drain",
        async () => (await second.engine("ps", "-q", "--filter=label=shoal.task.id")) === "",
      );
      await waitFor("a write", write);
      await availability(second, "active");
    }));

  test("the leader retires itself, and its member moves with its data", () =>
    keepingQuorum(async () => {
      const leader = /^(\w+) Leader/m.exec(
        await admin.docker("node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"),
      );
      retired = lab.hosts.find(({ name }) => name === leader?.[1]) ?? expect.unreachable();
      if (retired === admin) admin = lab.host(1);
      const refused = await retired.tryRun(["shoal", "node", "retire", retired.name]);
      expect(refused).toMatchObject({ code: 1, stderr: expect.stringContaining("--yes") });
      expect(refused.stdout).toMatch(
        /1\. Move kv_etcd\.\d to h4, with volume kv_data\n2\. Drain .*\n3\. Demote/,
      );

      expect(await shoal(`node retire --yes ${retired.name}`, retired)).toContain(
        `Removed ${retired.name}`,
      );
      expect(await docker("node ls --format {{.Hostname}}")).not.toContain(retired.name);
      expect(await members()).toEqual(lab.hosts.filter((host) => host !== retired));
      await retired.docker("swarm", "leave", "--force");
      expect(await retired.engine("volume", "ls", "-q")).toContain("kv_data");
    }));

  test("a retirement is refused if the data has nowhere to go", async () => {
    const { code, stderr } = await admin.tryRun(["shoal", "node", "retire", "--yes", "h4"]);
    expect(code).toBe(1);
    expect(stderr).toMatch(
      /kv_etcd\.\d with volume kv_data cannot move: no suitable node \(max replicas/,
    );
  });

  fullTest("a node that is already drained can be retired", () =>
    keepingQuorum(async () => {
      await retired.engine("volume", "rm", "kv_data");
      const token = await docker("swarm join-token -q worker");
      await retired.docker("swarm", "join", "--token", token, `${admin.address}:2377`);
      await availability(lab.host(4), "drain");
      await untilRunning(2);
      await waitFor("a target", () => shoal("node retire --dry-run h4"));
      expect(await shoal("node retire --yes h4")).toContain("Removed h4");
      expect(await members()).toEqual(lab.hosts.slice(0, 3));
    }),
  );
});
