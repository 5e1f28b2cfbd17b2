/**
 * Stored images in the backups of the cluster state, with real restic. Images are built on h1. SHOAL_TEST_IMAGE_MIB
 * sets the size of the large layer. The tests build on each other.
 */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { ImageInfo } from "../../../agent/api/routes/images/images.ts";
import { fetchClusterState } from "../../../agent/features/volumes/backups/cluster-state.ts";
import type { CoverageItem } from "../../../agent/specs/coverage.ts";
import { importResticImage, plainRestic, RESTIC_IMAGE } from "../support/backup/restic.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const LARGE_MIB = Number(process.env["SHOAL_TEST_IMAGE_MIB"] ?? 40);
const LAB = { agents: true, hosts: 4, isFullOnly: true, tools: ["restic"] };
const BLOBS = "/var/lib/shoal/images/blobs";
const PASSWORD = "password of the cluster";
const LONG = { timeoutMs: 300_000 };

let lab: Lab;
let restic: ReturnType<typeof plainRestic>;
let manager = 1;
let deadHost = 0;
const shoal = (line: string) => lab.host(manager).run(["shoal", ...line.split(" ")], LONG);
const failure = (line: string) => lab.host(manager).run(["sh", "-c", `! shoal ${line} 2>&1`], LONG);
const docker = (line: string) => lab.host(manager).docker(...line.split(" "));
const repository = () => join(lab.dir, "repository");
const keys = () => `--repository ${repository()} --password-file ${lab.dir}/password`;
const enable = (more: string) =>
  shoal(`cluster-backup enable ${keys()} --image ${RESTIC_IMAGE} ${more}`);
const fingerprint = () => lab.client.run(["find", repository(), "-printf", "%p %s %T@\\n"]);
const savedBlobs = async () =>
  (await restic.snapshots("kind=layers")).flatMap(({ tags }) =>
    tags.filter((tag) => tag.startsWith("blob=")),
  );

async function copies(): Promise<Record<string, string[]>> {
  const images = JSON.parse(await shoal("image ls --json")) as ImageInfo[];
  return Object.fromEntries(
    images.map(({ Tags, Repository, Copies }) => [
      Tags[0] ?? Repository,
      Copies.filter(({ Available }) => Available).map(({ Hostname }) => Hostname),
    ]),
  );
}

/** Pushes an image with one layer for each file. Files of the same name are the same layer. */
async function push(name: string, ...files: string[]): Promise<string[]> {
  const script = `mkdir -p /var/lib/app; cd /var/lib/app; id=lab:latest
    for file in ${files.join(" ")}; do
      [ $file = large ] && size=${LARGE_MIB}M || size=1k
      [ -e $file ] || head -c $size /dev/urandom > $file
      mkdir -p context; ln -f $file context/
      printf "FROM $id\\nCOPY $file /\\n" > context/Dockerfile
      id=$(DOCKER_BUILDKIT=0 docker build -q context); rm -r context
    done
    docker tag $id ${name}; docker inspect -f '{{join .RootFS.Layers " "}}' ${name}`;
  const layers = await lab.host(1).run(["sh", "-ec", script], { engine: true, ...LONG });
  await lab.host(1).run(["shoal", "image", "push", name], LONG);
  return layers.replaceAll("sha256:", "").split(" ").slice(-files.length);
}

async function lose(pattern: string, hosts = [1, 2, 3]): Promise<void> {
  for (const host of hosts) await lab.host(host).run(["sh", "-c", `rm -f ${BLOBS}/${pattern}`]);
}

/** Runs the action, and checks how much the agents grow meanwhile. */
async function withBoundedMemory<T>(hosts: number[], action: () => Promise<T>): Promise<T> {
  const sizes = () =>
    hosts.map((host) => {
      const status = readFileSync(`/proc/${lab.host(host).pid("agent")}/status`, "utf8");
      return Number(/RssAnon:\s+(\d+)/.exec(status)?.[1]) * 1024;
    });
  const before = sizes();
  let growth = 0;
  const timer = setInterval(() => {
    growth = Math.max(growth, ...sizes().map((size, index) => size - (before[index] ?? 0)));
  }, 50);
  const result = await action().finally(() => clearInterval(timer));
  expect(growth).toBeLessThan(100e6);
  return result;
}

const leader = async () =>
  Number(
    /h(\d) Leader/.exec(
      await lab.host(manager).docker("node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"),
    )?.[1],
  );

describeLab("backups of stored images", LAB, (made) => {
  beforeAll(async () => {
    lab = made();
    await importResticImage(lab, lab.hosts);
    await formSwarm(lab, "manager", "manager");
    mkdirSync(repository());
    writeFileSync(join(lab.dir, "password"), PASSWORD);
    restic = plainRestic(lab, {
      RESTIC_REPOSITORY: repository(),
      RESTIC_PASSWORD_FILE: join(lab.dir, "password"),
    });
  });

  test("the failed load of a lost image does not fail a load that shares a layer", async () => {
    const [shared, own = ""] = await push("lost", "shared", "a");
    await push("found", "shared", "b");
    const rename = async (from: string, to: string) => {
      for (const host of lab.hosts.slice(0, 3)) await host.tryRun(["mv", from, to]);
    };
    // The second pull joins the first one's download of the shared layer, which is still waiting when that one fails.
    await rename(`${BLOBS}/${shared}`, `${BLOBS}/hidden`);
    await lose(own);
    const create = "service create -d --restart-condition=none --constraint=node.hostname==h3";
    const states = (name: string) =>
      docker(`service ps --no-trunc --format {{.CurrentState}}:{{.Error}} ${name}`);
    const reaches = (name: string, state: RegExp) =>
      waitFor(`${name} to be ${state.source}`, async () => state.test(await states(name)));
    await docker(`${create} --name=lost lost`);
    await reaches("lost", /^Preparing/);
    await Bun.sleep(3_000);
    await docker(`${create} --name=found found`);
    await reaches("lost", /^Rejected/m);
    await rename(`${BLOBS}/hidden`, `${BLOBS}/${shared}`);
    await reaches("found", /^(Running|Rejected|Failed)/m);
    expect(await states("found")).toMatch(/^Running[^\n]*$/);
    await docker("service rm lost found");
  });

  test("a backup names the image that it cannot save, and saves the state and the others", async () => {
    const output = await failure(`cluster-backup enable ${keys()} --image ${RESTIC_IMAGE}`);
    expect(output).toMatch(/Saved snapshot .*, but not these images: lost:latest \([^;]*\)\. Fix/);
    expect(await restic("dump", "latest", "/cluster.backup")).toStartWith("shoal-backup");
    // Such backups expire each other, and the coverage report blames only the image.
    await failure(`cluster-backup enable ${keys()} --image ${RESTIC_IMAGE} --keep last=1`);
    expect(await restic.snapshots("kind=cluster")).toMatchObject([
      { tags: expect.arrayContaining(["lacks=images", "hosts=h1"]) },
    ]);
    const coverage = await shoal("volume coverage --json");
    const uncovered = (JSON.parse(coverage) as CoverageItem[]).filter((it) => !it.IsCovered);
    expect(uncovered.map(({ Name }) => Name)).toEqual(["lost:latest"]);
    // The later tests have the default retention.
    await failure(`cluster-backup enable ${keys()} --image ${RESTIC_IMAGE}`);
    await waitFor("the loss", async () => (await copies())["lost:latest"]?.length === 0);
    expect(await failure("image restore")).toContain("lost:latest (not in the repository)");
    expect(await failure("image restore --image 'no image'")).toContain("is not an image");
    await shoal("image rm lost");
    expect(await shoal("image restore")).toBe("No image is lost.");
  });

  test("each layer is saved once, also if the leader has no copy", async () => {
    const [large = ""] = await push("app:1", "large", "one");
    await push("app:2", "large", "two");
    // The leader's next repair pass could bring the layer back, but usually comes after the backup has read it.
    await lose(large, [await leader()]);
    expect(await withBoundedMemory([1, 2, 3], () => shoal("cluster-backup run"))).toContain(
      "with 3 images",
    );
    const before = await restic.snapshots("kind=layers");
    expect((await savedBlobs()).filter((tag) => tag.endsWith(large))).toHaveLength(1);
    expect(await shoal("cluster-backup run")).toContain("with 3 images (0 bytes added)");
    expect(await restic.snapshots("kind=layers")).toEqual(before);
    expect(await lab.host(await leader()).run(["ls", "/var/lib/shoal/images/staging"])).toBe("");
  });

  test("a layer stays until the last state snapshot that needs it has expired", async () => {
    const [layer] = await push("brief", "brief");
    await enable("--keep last=2");
    await shoal("image rm brief");
    await shoal("cluster-backup run");
    expect(await savedBlobs()).toContain(`blob=${layer}`);
    await shoal("cluster-backup run");
    expect(await savedBlobs()).not.toContain(`blob=${layer}`);
    expect(await restic.snapshots("kind=layer-index")).toHaveLength(1);
    expect(await restic("check")).toContain("no errors were found");
  });

  test("a restore survives the leader's death, makes two copies and writes nothing", async () => {
    await lose("*");
    await waitFor("the loss", async () => Object.values(await copies()).flat().length === 0);
    const before = await fingerprint();
    deadHost = await leader();
    manager = (deadHost % 3) + 1;
    const id = await shoal("image restore --detach");
    await waitFor("the first copy", async () => Object.values(await copies()).flat().length > 0, {
      intervalMs: 50,
    });
    await lab.host(deadHost).powerOff();
    expect(await shoal(`operation wait ${id}`)).toContain("Restored");
    expect(Object.values(await copies()).map((hosts) => hosts.length)).toEqual([2, 2, 2]);
    expect(await fingerprint()).toBe(before);
  });

  test("a new host gets the images from the repository alone, whichever cluster has saved them", async () => {
    await docker("service create -d --name=app app:2");
    const startedAtMs = Date.now();
    const ownTag = `cluster=${await docker("info --format {{.Swarm.Cluster.ID}}")}`;
    await shoal("cluster-backup run");
    for (const host of [1, 2, 3]) if (host !== deadHost) await lab.host(host).powerOff();
    manager = 4;
    await restic("tag", "--tag=kind=layers", "--add=cluster=other", `--remove=${ownTag}`);
    const foreign = await restic.snapshots("kind=layers");
    const env = { RESTIC_PASSWORD: PASSWORD };
    const access = { repository: repository(), image: RESTIC_IMAGE, env };
    const { atMs, blobs } = await fetchClusterState(lab.host(4).engineSocket(), access, undefined);
    expect(atMs).toBeGreaterThan(startedAtMs);
    expect(blobs.size).toBe(new Set(await savedBlobs()).size);
    await shoal(`restore ${keys()} --image ${RESTIC_IMAGE}`);
    expect(await failure("image restore --image localhost/absent:1")).toContain(
      "localhost/absent:1",
    );
    expect(await withBoundedMemory([4], () => shoal("image restore"))).toContain(
      "Restored 3 images",
    );
    const size = await waitFor("the task", () => docker("exec app.1 stat -c %s /large"));
    expect(Number(size)).toBe(LARGE_MIB * 1024 * 1024);
    expect(await shoal("image restore")).toBe("No image is lost.");
    await shoal("cluster-backup run");
    expect(await restic.snapshots("kind=layers,cluster=other")).toEqual(foreign);
    expect(await restic.snapshots(`kind=layers,${ownTag}`)).toHaveLength(1);
  });
});
