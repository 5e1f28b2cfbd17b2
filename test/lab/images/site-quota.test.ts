/** Counts the requests that a site sends to a real registry, with and without a rate limit. */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { startRegistry } from "../../../scripts/lab/registry.ts";
import {
  type CountingProxy,
  type ProxiedRequest,
  startCountingProxy,
} from "../support/counting-proxy.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { newestEngine } from "../support/newest-engine.ts";

/** Docker Hub counts a successful GET of a manifest as a pull. */
const pullsIn = (requests: ProxiedRequest[]) =>
  requests.filter(
    ({ method, path, status }) =>
      method === "GET" && path.includes("/manifests/") && status === 200,
  ).length;

function quotaTests(made: () => Lab, hasContainerdStore: boolean): void {
  let lab: Lab;
  let proxy: CountingProxy;
  const docker = (...args: string[]) => lab.host(1).docker(...args);
  const create = (name: string, tag: string, host: number) => {
    const command = "service create -d --with-registry-auth --no-resolve-image".split(" ");
    const placement = ["--constraint", `node.hostname==${lab.host(host).name}`];
    return docker(...command, "--name", name, ...placement, `${proxy.address}/app:${tag}`);
  };
  const tasksOf = async (name: string) =>
    (
      await docker("service", "ps", "--no-trunc", "--format", "{{.CurrentState}} {{.Error}}", name)
    ).split("\n");
  const untilRunning = (name: string, taskCount = 1) =>
    waitFor(`${name} to run`, async () => {
      const tasks = await tasksOf(name);
      return tasks.length === taskCount && tasks[0]?.startsWith("Running");
    });
  const untilLimited = (name: string) =>
    waitFor(`${name} to show the rate limit`, async () =>
      (await tasksOf(name)).find((task) => task.includes("registry rate limit")),
    );

  beforeAll(async () => {
    lab = made();
    for (const host of lab.hosts) {
      if (hasContainerdStore) {
        await host.stopDockerd();
        const features = { "containerd-snapshotter": true };
        await host.startDockerd({ features, "storage-driver": "overlayfs" });
        await host.engine("load", "-i", join(lab.dir, "image.tar"));
      }
      await host.startAgent();
    }
    const registry = await startRegistry(lab);
    proxy = await startCountingProxy(lab, registry.address);
    await formSwarm(lab, "worker");
    for (const { name } of lab.hosts) {
      await docker("node", "update", "--label-add", "shoal.site=shop", name);
    }
    for (const address of [registry.address, proxy.address]) {
      await docker("login", "--username", registry.user, "--password", registry.password, address);
    }
    const { engine } = lab.host(1);
    for (const tag of ["1", "2", "3"]) {
      const name = `${registry.address}/app:${tag}`;
      const id = await engine("create", "lab:latest", "sh", "-c", `echo ${tag} > /version`);
      await engine("start", "-a", id);
      await engine("commit", "--change", 'CMD ["/bin/serve"]', id, name);
      await engine("rm", id);
      await engine("push", name);
      await engine("rmi", name);
    }
  });

  test("a new image counts as one pull, and a restart of its task as none", async () => {
    await create("web", "1", 2);
    await untilRunning("web");
    expect(lab.host(2).agentLog()).toContain("Pulling image through the site cache");
    expect(pullsIn(await proxy.take())).toBe(1);
    // A new agent process has no manifest in memory.
    await lab.host(2).killAgent("SIGKILL");
    await lab.host(2).startAgent();
    await docker("service", "update", "-d", "--force", "web");
    await untilRunning("web", 2);
    const requests = await proxy.take();
    expect(requests).toContainEqual(expect.objectContaining({ method: "HEAD", status: 200 }));
    expect(pullsIn(requests)).toBe(0);
  });

  test("a task waits for Retry-After, and then pulls without downloading the manifest again", async () => {
    await proxy.limit({ path: "/blobs/", seconds: 3 });
    await create("api", "2", 2);
    await untilRunning("api");
    const requests = await proxy.take();
    const rejected = requests.filter(({ status }) => status === 429).map(({ path }) => path);
    expect(rejected).not.toEqual([]);
    expect(rejected).toEqual([...new Set(rejected)]);
    expect(pullsIn(requests)).toBe(1);
    expect(await tasksOf("api")).toEqual([expect.not.stringContaining("rate limit")]);
  });

  test("after status 429 no node of the site contacts the registry, and tasks show the reason", async () => {
    await proxy.limit({ path: "/manifests/", seconds: 600 });
    await create("first", "3", 2);
    const reason = `registry rate limit: ${proxy.address} responded with status 429; pulls are paused until`;
    expect(await untilLimited("first")).toMatch(new RegExp(`^Preparing .*${reason}`));
    expect(await proxy.take()).toMatchObject([{ method: "HEAD", status: 429 }]);

    await create("second", "3", 1);
    await untilLimited("second");
    expect(await lab.host(1).run(["shoal", "why", "second"])).toContain(reason);
    // More tasks wait than a node prepares at once. A task whose image is present must still start.
    await docker("service", "scale", "-d", "first=9");
    await waitFor("nine tasks to wait", async () => {
      return (await tasksOf("first")).filter((task) => task.includes(reason)).length === 9;
    });
    await docker("service", "update", "-d", "--force", "web");
    await untilRunning("web", 3);
    expect(await proxy.take()).toEqual([]);
  });
}

const options = { hosts: 2, tools: ["docker-registry"] };
describeLab("registry quotas at a site", options, (made) => quotaTests(made, false));

const newest = await newestEngine();
describeLab(
  "registry quotas at a site with the containerd image store",
  {
    ...options,
    isFullOnly: true,
    engine: newest.engine,
    ...(newest.obstacle ? { obstacle: newest.obstacle } : {}),
  },
  (made) => quotaTests(made, true),
);
