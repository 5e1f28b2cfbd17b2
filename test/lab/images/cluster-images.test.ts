/**
 * Images without a registry, on real engines. Images are built on h1, which starts as the only manager, with the
 * workers h2 and h3. The tests build on each other.
 */
import { beforeAll, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { ImageInfo } from "../../../agent/api/routes/images/images.ts";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { newestEngine } from "../support/newest-engine.ts";

const MIB = 1024 * 1024;
const LONG = { timeoutMs: 900_000 };
const STORE = "/var/lib/shoal/images";

let lab: Lab;
let manager = 1;
const docker = (...args: string[]) => lab.host(manager).docker(...args);
const shoal = (...args: string[]) => lab.host(manager).run(["shoal", ...args]);
const images = async () => JSON.parse(await shoal("image", "ls", "--json")) as ImageInfo[];

type Pushed = { Reference: string; LayersSent: number; BytesSent: number; Copies: number };
const push = async (...args: string[]) =>
  JSON.parse(await shoal("image", "push", "--json", ...args)) as Pushed;

/** Builds an image with a large layer that never changes, and a small one with `version`. */
async function build(name: string, version: string): Promise<void> {
  const script = `mkdir -p /var/lib/app; cd /var/lib/app
    [ -e data ] || head -c 3000000 /dev/urandom > data
    echo ${version} > version
    printf 'FROM lab:latest\\nCOPY data /data\\nCOPY version /version\\n' > Dockerfile
    DOCKER_BUILDKIT=0 docker build -q -t ${name} .`;
  await lab.host(manager).run(["sh", "-ec", script], { engine: true });
}

async function expectVersion(host: number, service: string, version: string): Promise<void> {
  await waitFor(`${service} to run ${version} on h${host}`, async () => {
    const [id] = (await lab.host(host).engine("ps", "-q", "-f", `name=${service}`)).split("\n");
    const cat = await lab
      .host(host)
      .tryRun(["docker", "exec", id ?? "", "cat", "/version"], { engine: true });
    return cat.stdout.trim() === version;
  });
}

async function copiesOf(tag: string): Promise<string[]> {
  const image = (await images()).find(({ Tags }) => Tags.includes(tag));
  const copies = image?.Copies.filter(({ Available }) => Available) ?? [];
  return copies.map(({ Hostname }) => Hostname).toSorted();
}

const blobsOn = async (host: number) =>
  (await lab.host(host).tryRun(["ls", `${STORE}/blobs`])).stdout.split("\n").filter(Boolean);

function memoryOf(pid: number | undefined, field: "RssAnon" | "VmRSS"): number {
  const status = readFileSync(`/proc/${pid}/status`, "utf8");
  return Number(new RegExp(`${field}:\\s+(\\d+)`).exec(status)?.[1] ?? 0) * 1024;
}

/** Pushes an image, and returns the peak resident memory of the client and of each agent. */
async function measurePush(name: string): Promise<number[]> {
  const command = lab.host(1).enter(["shoal", "image", "push", name]);
  const client = Bun.spawn(command, { stdout: "ignore", stderr: "pipe" });
  const errors = new Response(client.stderr).text();
  const pids = [client.pid, ...[1, 2, 3].map((host) => lab.host(host).pid("agent"))];
  const peaks = pids.map(() => 0);
  while (client.exitCode === null && client.signalCode === null) {
    for (const [index, pid] of pids.entries())
      peaks[index] = Math.max(peaks[index] ?? 0, memoryOf(pid, "VmRSS"));
    await Bun.sleep(20);
  }
  expect(client.exitCode, await errors).toBe(0);
  return peaks;
}

describeLab("cluster images", { agents: true, hosts: 4 }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker");
  });

  test("a pushed image is stored on two nodes, and runs on all through the Docker CLI", async () => {
    await build("app", "one");
    const pushed = await push("app");
    expect(pushed).toMatchObject({ LayersSent: 3, Copies: 2 });
    expect(await copiesOf("app:latest")).toContain("h1");
    const create = [
      "docker",
      "service",
      "create",
      "-d",
      "--name=app",
      "--mode=global",
      "--stop-grace-period=0s",
      "app",
    ];
    expect(await lab.host(1).tryRun(create)).toMatchObject({ code: 0, stderr: "" });
    const format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
    expect(await docker("service", "inspect", "-f", format, "app")).toBe(pushed.Reference);
    for (const host of [1, 2, 3]) await expectVersion(host, "app", "one");
    expect(await lab.host(3).engine("images", "--digests")).not.toContain("127.0.0.1");
  });

  test("a second push sends only the changed layer, and the tag rolls out", async () => {
    expect(await push("app")).toMatchObject({ LayersSent: 0, BytesSent: 0 });
    await build("app", "two");
    const pushed = await push("app");
    expect(pushed.LayersSent).toBe(1);
    expect(pushed.BytesSent).toBeLessThan(2_000);
    await docker("service", "update", "-d", "--update-parallelism=0", "--image", "app", "app");
    for (const host of [1, 2, 3]) await expectVersion(host, "app", "two");
    const refusal = await lab.host(1).tryRun(["shoal", "image", "rm", "app"]);
    expect(refusal.code).not.toBe(0);
    expect(refusal.stderr).toContain("service app");
  });

  test("a stack's own image hides the shared one", async () => {
    await build("app", "shop");
    await push("app", "--stack", "shop");
    const file = join(lab.dir, "shop.yaml");
    const placement = "{ constraints: [node.hostname==h3] }";
    writeFileSync(
      file,
      `services: { web: { image: app, stop_grace_period: 0s, deploy: { placement: ${placement} } } }`,
    );
    const output = await shoal("stack", "deploy", "--detach", "-c", file, "shop");
    expect(output).toContain("uses the image app that was pushed for stack shop");
    await expectVersion(3, "shop_web", "shop");
    expect(await shoal("image", "ls")).toMatch(
      /app:latest +shop +\w{12} +linux\/\w+ .* yes +h\d, h\d/,
    );
  });

  fullTest(
    "pushing 2 GB adds less than 100 MB to the memory of the client and of each agent",
    async () => {
      const fill =
        "mkdir /var/lib/big; cd /var/lib/big; head -c 1G /dev/urandom > a; seq 200000000 | head -c 1G > b";
      const load = "tar -c . | docker import - big; cd ..; rm -r big";
      await lab.host(1).run(["sh", "-ec", `${fill}; ${load}`], { engine: true, ...LONG });
      const before = await measurePush("lab:2");
      const added = (await measurePush("big")).map((peak, index) => peak - (before[index] ?? 0));
      console.log(
        `Added MiB (client, h1, h2, h3): ${added.map((bytes) => Math.round(bytes / MIB)).join(", ")}`,
      );
      expect(Math.max(...added)).toBeLessThan(100e6);
      await shoal("image", "rm", "lab:2");
      await shoal("image", "rm", "big");
      // The lease of the layer must end first.
      await Bun.sleep(60_000);
      await waitFor("the layer to be collected", async () => {
        const kib = Number.parseInt(await lab.host(1).run(["du", "-sk", STORE]), 10);
        return kib < 500_000;
      });
    },
    LONG.timeoutMs,
  );

  fullTest("a node that has lost its layers gets them again", async () => {
    const host = Number((await copiesOf("app:latest")).at(-1)?.slice(1));
    // Watch the configuration of the running image. Other blobs may belong to a removed image, which is not restored.
    const container = await lab.host(host).engine("ps", "-q", "-f", "name=app");
    const imageId = await lab.host(host).engine("inspect", "-f", "{{.Image}}", container);
    const blob = imageId.replace("sha256:", "");
    expect(await blobsOn(host)).toContain(blob);
    // The leader restores a blob as soon as it is missing, so the store has to vanish in one step.
    await lab.host(host).run(["sh", "-ec", `mv ${STORE} ${STORE}.lost; rm -r ${STORE}.lost`]);
    await waitFor("a second copy", async () =>
      [...(await blobsOn(2)), ...(await blobsOn(3))].includes(blob),
    );
  });

  test("with the receiving node dead, a new node starts the service and the second copy is restored", async () => {
    await docker("node", "promote", "h2", "h3");
    await waitFor("three managers", async () => {
      const states = await docker("node", "ls", "--format={{.ManagerStatus}}");
      return states.match(/Leader|Reachable/g)?.length === 3;
    });
    const token = await docker("swarm", "join-token", "-q", "worker");
    await lab.host(1).powerOff();
    manager = 2;
    await waitFor("h1 to be down", async () =>
      (await lab.host(2).tryRun(["docker", "node", "ls"])).stdout.includes("Down"),
    );
    await lab.host(4).docker("swarm", "join", "--token", token, `${lab.host(2).address}:2377`);
    await expectVersion(4, "app", "two");
    await waitFor("two available copies of every image", async () =>
      (await images()).every(
        ({ Copies }) => Copies.filter(({ Available }) => Available).length === 2,
      ),
    );
  });

  test("a retirement copies the node's images before it removes the node", async () => {
    await shoal("node", "retire", "--yes", "h1");
    const holder = (await copiesOf("app:latest")).at(-1) ?? "";
    expect(await shoal("node", "retire", "--yes", holder)).toMatch(/1\. Copy \d+ stored image/);
    expect(await copiesOf("app:latest")).toHaveLength(2);
  });
});

const newest = IS_FULL ? await newestEngine() : {};

describeLab(
  "cluster images on the newest engine",
  { hosts: 2, isFullOnly: true, ...newest },
  (made) => {
    test("images move between the containerd image store and the classic one, and keep their ID", async () => {
      [lab, manager] = [made(), 1];
      const [containerd, classic] = [lab.host(1), lab.host(2)];
      await containerd.stopDockerd();
      await containerd.startDockerd({
        features: { "containerd-snapshotter": true },
        "storage-driver": "overlayfs",
      });
      await containerd.engine("load", "-i", join(lab.dir, "image.tar"));
      for (const host of lab.hosts) await host.startAgent();
      await formSwarm(lab, "manager");
      const { Reference } = await push("lab:2");
      await waitFor(
        "h2 to be a manager",
        async () => (await classic.tryRun(["docker", "node", "ls"])).code === 0,
      );
      manager = 2;
      expect(await push("lab:2")).toMatchObject({ Reference, LayersSent: 0 });
      for (const [builder, runner] of [
        [1, 2],
        [2, 1],
      ] as const) {
        manager = builder;
        const name = `from${builder}`;
        await build(name, name);
        await push(name);
        await docker(
          "service",
          "create",
          "-d",
          `--name=${name}`,
          `--constraint=node.hostname==h${runner}`,
          name,
        );
        await expectVersion(runner, name, name);
        expect(await lab.host(runner).engine("images", "--digests")).not.toContain("127.0.0.1");
      }
    });
  },
);
