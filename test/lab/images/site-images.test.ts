/**
 * Three hosts of a site share one poor WAN link. An image crosses the link once, resumes after an interruption, and
 * ends up on every engine as if the engine had pulled it directly.
 */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { namespacePath, setHostLink } from "../../../scripts/lab/fabric.ts";
import { run } from "../../../scripts/lab/command.ts";
import { type Registry, startRegistry } from "../../../scripts/lab/registry.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { newestEngine } from "../support/newest-engine.ts";

const LAYERS: readonly number[] = Array(4).fill(50_000_000);
const IMAGE_BYTES = 200_000_000;
const LAYER_BYTES = 10_000_000;
/** A link rate that is slow enough to interrupt a pull halfway. */
const LINE = "200mbit";
/** At this rate, a 10 MB layer takes 40 s. */
const SLOW_LINK_RATE = "2mbit";
/** The switch port of the router, behind which the registry runs. */
const ROUTER_PORT = 254;

const inRouter = (lab: Lab, command: string[], stdin = "") =>
  run(["nsenter", `--net=${namespacePath(lab.name, "rtr")}`, ...command], { stdin });

/** Returns the bytes that the router has sent to the site. Almost all of them come from the registry. */
async function sentBytes(lab: Lab): Promise<number> {
  const links = await inRouter(lab, "ip -json -stats link show dev r0".split(" "));
  // The cast follows the JSON output of iproute2.
  const [link] = JSON.parse(links) as { stats64: { tx: { bytes: number } } }[];
  return link?.stats64.tx.bytes ?? 0;
}

/** Pushes an image with incompressible layers of these sizes, removes it from the engine, and returns its digest. */
async function push(lab: Lab, name: string, layers: readonly number[]): Promise<string> {
  const engine = (...args: string[]) => lab.host(1).engine(...args);
  let from = "lab:latest";
  for (const [index, bytes] of layers.entries()) {
    const write = `head -c ${bytes} /dev/urandom > /layer${index}`;
    const id = await engine("create", from, "sh", "-c", write);
    await engine("start", "-a", id);
    const entry = ["--change", 'CMD ["/bin/serve"]'];
    const image = await engine("commit", ...entry, id);
    await engine("rm", id);
    from = image;
  }
  await engine("tag", from, name);
  const output = await engine("push", name);
  await engine("rmi", name);
  return /digest: (sha256:[0-9a-f]{64})/.exec(output)?.[1] ?? "";
}

/** Asserts that every host runs the image under its real name, and that no temporary name of the site cache remains. */
async function expectImage(lab: Lab, name: string, digest: string): Promise<void> {
  const [repository = ""] = name.split(/:\w+$/);
  const format = "{{.Repository}}:{{.Tag}}@{{.Digest}}";
  for (const host of lab.hosts) {
    const images = () => host.engine("images", "--digests", "--format", format);
    await waitFor(`nothing of ours on ${host.name}`, async () => {
      return !(await images()).includes("127.0.0.1");
    });
    expect(await images()).toContain(`${repository}:<none>@${digest}`);
    expect(await host.engine("ps", "--format", "{{.Image}}")).toBe(name);
  }
}

/** Forms a swarm with all hosts in one site, and starts a registry on the far side of the WAN link. */
async function formSite(lab: Lab): Promise<Registry> {
  const registry = await startRegistry(lab);
  await formSwarm(lab, ...lab.hosts.slice(1).map(() => "worker" as const));
  const login = ["login", "--username", registry.user, "--password", registry.password];
  await lab.host(1).docker(...login, registry.address);
  for (const { name } of lab.hosts) {
    await lab.host(1).docker("node", "update", "--label-add", "shoal.site=ship-3", name);
  }
  return registry;
}

describeLab(
  "the site image cache",
  { hosts: 3, agents: true, tools: ["docker-registry"], isFullOnly: true },
  (made) => {
    let lab: Lab;
    let repository: string;
    const docker = (...args: string[]) => lab.host(1).docker(...args);
    const setLine = (rate: string) =>
      inRouter(lab, [
        ..."tc qdisc replace dev r0 root tbf burst 256k latency 50ms rate".split(" "),
        rate,
      ]);
    const cutLine = async (until: number) => {
      await waitFor(`${until} bytes`, async () => (await sentBytes(lab)) >= until, {
        intervalMs: 50,
      });
      const breaks = () =>
        lab.hosts.reduce(
          (sum, host) => sum + host.agentLog().split("download interrupted").length,
          0,
        );
      const before = breaks();
      await setHostLink(lab.name, ROUTER_PORT, "down");
      await waitFor("the hosts to notice", () => breaks() > before);
      await setHostLink(lab.name, ROUTER_PORT, "up");
    };

    beforeAll(async () => {
      lab = made();
      repository = `${(await formSite(lab)).address}/big`;
    });

    test("an image crosses the WAN link once, even if the link fails twice during the pull", async () => {
      const digest = await push(lab, `${repository}:1`, LAYERS);
      await setLine(LINE);
      const before = await sentBytes(lab);
      const spread = ["--replicas", "3", "--replicas-max-per-node", "1", "--with-registry-auth"];
      await docker("service", "create", "-d", "--name", "web", ...spread, `${repository}:1`);
      await cutLine(before + IMAGE_BYTES * 0.3);
      // Also kill an agent: the data that it has downloaded is on disk and must not be fetched again.
      await lab.host(2).killAgent("SIGKILL");
      await lab.host(2).startAgent();
      await cutLine(before + IMAGE_BYTES * 0.6);
      await waitFor("three tasks", async () =>
        (await docker("service", "ls", "--format", "{{.Replicas}}")).startsWith("3/3"),
      );
      const sent = (await sentBytes(lab)) - before;
      console.log(`an image of ${IMAGE_BYTES} bytes for three hosts: ${sent} bytes over the line`);
      expect(sent).toBeGreaterThan(IMAGE_BYTES);
      expect(sent).toBeLessThan(IMAGE_BYTES * 1.1);
      await expectImage(lab, `${repository}:1`, digest);
    });

    test("an update pulls the image first, so no task stops while the WAN link is down", async () => {
      const imagesRun = async () => {
        const format = [
          "--filter",
          "desired-state=running",
          "--format",
          "{{.Image}} {{.CurrentState}}",
        ];
        const tasks = (await docker("service", "ps", ...format, "web")).split("\n");
        const count = (tag: number) =>
          tasks.filter((task) => task.startsWith(`${repository}:${tag} Running`)).length;
        return [count(1), count(2)];
      };
      const comingCount = () =>
        lab.hosts.reduce(
          (sum, host) => sum + host.agentLog().split("through the site cache").length,
          0,
        );
      await push(lab, `${repository}:2`, [LAYER_BYTES]);
      await setLine(SLOW_LINK_RATE);
      const before = comingCount();
      const quick = ["--update-monitor", "1s", "--with-registry-auth"];
      await docker("service", "update", "-d", ...quick, "--image", `${repository}:2`, "web");
      await waitFor("a host to get it", () => comingCount() > before);
      await setHostLink(lab.name, ROUTER_PORT, "down");
      await waitFor("its task to wait", async () =>
        (await docker("service", "ps", "--format", "{{.Image}} {{.CurrentState}}", "web")).includes(
          `${repository}:2 Preparing`,
        ),
      );
      await waitFor("it to say for what", async () =>
        (await docker("service", "ps", "--format", "{{.Error}}", "web")).includes("pulling image"),
      );
      // Wait longer than a task would take to stop.
      await Bun.sleep(15_000);
      expect(await imagesRun()).toEqual([3, 0]);
      await setLine(LINE);
      await setHostLink(lab.name, ROUTER_PORT, "up");
      await waitFor("the update", async () => Bun.deepEquals(await imagesRun(), [0, 3]));
    });
  },
);

const newest = await newestEngine();
const MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json";
const INDEX_TYPE = "application/vnd.oci.image.index.v1+json";

describeLab(
  "the site image cache with the containerd image store",
  {
    hosts: 2,
    engine: newest.engine,
    tools: ["docker-registry", "curl"],
    ...(newest.obstacle ? { obstacle: newest.obstacle } : {}),
  },
  (made) => {
    test("only the engine's platform of a multi-platform image crosses the WAN link", async () => {
      const lab = made();
      for (const host of lab.hosts) {
        await host.stopDockerd();
        const features = { "containerd-snapshotter": true };
        await host.startDockerd({ features, "storage-driver": "overlayfs" });
        await host.engine("load", "-i", join(lab.dir, "image.tar"));
        await host.startAgent();
      }
      const registry = await formSite(lab);
      const repository = `${registry.address}/multi`;
      const own = await push(lab, `${repository}:own`, [LAYER_BYTES]);
      const other = await push(lab, `${repository}:other`, [LAYER_BYTES]);
      const user = ["-u", `${registry.user}:${registry.password}`];
      const url = `http://${registry.address}/v2/multi/manifests`;
      const describe = async (digest: string, architecture: string) => {
        const accept = ["-H", `Accept: ${MANIFEST_TYPE}`];
        const facts = ["-o", "/dev/null", "-w", "%{content_type} %{size_download}"];
        const command = ["curl", "-sf", ...user, ...accept, ...facts, `${url}/${digest}`];
        const [mediaType, bytes] = (await inRouter(lab, command)).split(" ");
        const size = Number(bytes);
        return { mediaType, digest, size, platform: { architecture, os: "linux" } };
      };
      const architecture = process.arch === "x64" ? "amd64" : process.arch;
      const manifests = [await describe(other, "s390x"), await describe(own, architecture)];
      const index = JSON.stringify({ schemaVersion: 2, mediaType: INDEX_TYPE, manifests });
      const put = ["curl", "-sf", ...user, "-X", "PUT", "-H", `Content-Type: ${INDEX_TYPE}`];
      await inRouter(lab, [...put, "--data-binary", "@-", `${url}/1`], index);
      const digest = `sha256:${new Bun.CryptoHasher("sha256").update(index).digest("hex")}`;
      const before = await sentBytes(lab);
      const spread = ["--replicas", "2", "--replicas-max-per-node", "1", "--with-registry-auth"];
      const create = ["service", "create", "-d", "--name", "web", ...spread];
      await lab.host(1).docker(...create, `${repository}:1`);
      await waitFor("two tasks", async () =>
        (await lab.host(1).docker("service", "ls", "--format", "{{.Replicas}}")).startsWith("2/2"),
      );
      const sent = (await sentBytes(lab)) - before;
      expect(sent).toBeGreaterThan(LAYER_BYTES);
      expect(sent).toBeLessThan(LAYER_BYTES * 1.1);
      await expectImage(lab, `${repository}:1`, digest);
    });
  },
);
