/**
 * The current binary opens the data directories, backups and restic snapshots that each release wrote, with and without
 * autolock. Every host is a single-node cluster for one combination, and the hosts go through the stages in parallel.
 * The short form has only the latest release with autolock, and no restic snapshot of the cluster.
 */
import { beforeAll, expect, test } from "bun:test";
import { STATE_REBUILD_MESSAGE } from "../../../agent/manager/manager.ts";
import {
  buildCommit,
  commitObstacle,
  LATEST_RELEASE,
  RELEASES,
} from "../../../scripts/build-commit.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { IMAGE } from "../../../scripts/lab/image.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { type Receivers, startReceivers } from "../../../scripts/lab/receivers.ts";
import { type Registry, startRegistry } from "../../../scripts/lab/registry.ts";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";
import {
  importLevel3Images,
  LEVEL_3_SERVICES,
  type Level3State,
  writeLevel3State,
} from "../support/upgrade/level-3-state.ts";

const CASES = IS_FULL
  ? RELEASES.flatMap((release) => [false, true].map((autolock) => ({ ...release, autolock })))
  : [{ ...LATEST_RELEASE, autolock: true }];
const DATA_DIR = "/var/lib/shoal";
const BACKUP = "/var/lib/cluster.backup";
const PASSPHRASE_FILE = "/var/lib/passphrase";
const SECRET = "swordfish";
const CONFIG = "listen 80";

type Cluster = (typeof CASES)[number] & {
  host: Host;
  /** Values that the release reported, for comparison after the upgrade. */
  written: Awaited<ReturnType<typeof readCredentials>>;
  /** Undefined for the first release, which has no event log. */
  events: unknown[] | undefined;
  /** Undefined for releases below feature level 3. */
  level3: Level3State | undefined;
};

const obstacles = await Promise.all(CASES.map(({ commit }) => commitObstacle(commit)));
const obstacle = obstacles.find((one) => one !== undefined);
const tools = ["docker-registry", "restic", "prometheus-alertmanager", "curl"];
const labOptions = { hosts: CASES.length, tools };

describeLab("data written by releases", { ...labOptions, ...(obstacle && { obstacle }) }, (lab) => {
  let registry: Registry;
  let clusters: Cluster[];

  /** Runs one stage on every cluster and reports all failures, each with its case. */
  const onEach = async (stage: (cluster: Cluster) => Promise<void>) => {
    const failures = await Promise.all(
      clusters.map((cluster) =>
        stage(cluster).then(
          () => [],
          (error) => [`${cluster.version}, autolock ${cluster.autolock}: ${String(error)}`],
        ),
      ),
    );
    expect(failures.flat()).toEqual([]);
  };

  beforeAll(async () => {
    registry = await startRegistry(lab());
    const receivers = await startReceivers(lab());
    for (const { commit } of CASES) await buildCommit(commit);
    await importLevel3Images(
      lab(),
      lab().hosts.filter((_, index) => (CASES[index]?.level ?? 0) >= 3),
    );
    const servers = { registry, receivers };
    clusters = await Promise.all(
      CASES.map((one, index) => writeWithRelease(lab(), lab().host(index + 1), one, servers)),
    );
  });

  test("opens the data directory and decrypts secrets, credentials and events", () =>
    onEach(async (cluster) => {
      const { host, events, level3 } = cluster;
      await host.install(DEFAULT_BINARY);
      await startAndUnlock(cluster);
      await expectContent(cluster, registry);
      if (events) expect(await readEvents(host)).toEqual(expect.arrayContaining(events));
      await level3?.expectListed();
      await level3?.expectImageLoaded();
      await level3?.expectUsable();
      // An unreadable state.db or node.db is rebuilt rather than fatal, so look for the traces of a rebuild.
      expect(host.agentLog()).not.toContain(STATE_REBUILD_MESSAGE);
      expect(host.agentLog()).not.toContain("Failed to decrypt");
      expect(await host.run(["find", DATA_DIR, "-name", "*.broken"])).toBe("");
    }));

  test("rebuilds the state from the release's Raft snapshot and log", () =>
    onEach(async (cluster) => {
      const { host, level3 } = cluster;
      await host.killAgent();
      await host.run(["sh", "-c", `rm ${DATA_DIR}/state/state.db*`]);
      await startAndUnlock(cluster);
      expect(await readCredentials(host, cluster.autolock)).toEqual(cluster.written);
      const services = ["app", ...(level3 ? LEVEL_3_SERVICES : [])];
      expect(await host.docker("service", "ls", "--format", "{{.Name}}")).toBe(services.join("\n"));
      await level3?.expectListed();
    }));

  test("restores a volume from the release's restic snapshot", () =>
    onEach(async ({ level3 }) => level3?.expectVolumeRestored()));

  test("restores the release's backup", () =>
    onEach(async (cluster) => {
      const { host, level3 } = cluster;
      const oldNodeId = await swarmInfo(host, "NodeID");
      await host.docker("swarm", "leave", "--force");
      await host.run(["shoal", "restore", BACKUP, "--passphrase-file", PASSPHRASE_FILE]);
      await host.docker("node", "rm", "--force", oldNodeId);
      await expectContent(cluster, registry);
      await level3?.expectListed();
      await level3?.expectUsable();
    }));

  fullTest("restores the cluster from the release's restic snapshot", () =>
    onEach(async ({ host, autolock, written, level3 }) => {
      if (!level3) return;
      await host.docker("swarm", "leave", "--force");
      await level3.restoreCluster();
      expect(await readCredentials(host, autolock)).toEqual(written);
      // The operation that took the snapshot was still running in it.
      await level3.expectListed("operation ls");
      await level3.expectUsable();
    }),
  );
});

/** Creates a cluster with the released binary, fills it, backs it up and stops the agent. */
async function writeWithRelease(
  lab: Lab,
  host: Host,
  release: (typeof CASES)[number],
  { registry, receivers }: { registry: Registry; receivers: Receivers },
): Promise<Cluster> {
  const { version, commit, level, autolock } = release;
  const docker = (line: string) => host.docker(...line.split(" "));
  const image = imageOf(host, registry);
  await host.install(await buildCommit(commit));
  await host.startAgent();
  await docker(`swarm init --autolock=${autolock}`);
  await docker(
    `login --username ${registry.user} --password ${registry.password} ${registry.address}`,
  );
  await host.engine("tag", IMAGE, image);
  await host.engine("push", image);
  await compactLogEarly(host);
  await host.run(["docker", "secret", "create", "password", "-"], { stdin: SECRET });
  await host.run(["docker", "config", "create", "settings", "-"], { stdin: CONFIG });
  await docker(
    `service create -d --name app --with-registry-auth --no-resolve-image --stop-grace-period 0s --secret password --config settings ${image}`,
  );
  await runningContainer(host);
  // From here on only the credentials stored in the cluster can pull the image.
  await docker(`logout ${registry.address}`);
  const level3 = level >= 3 ? await writeLevel3State(lab, host, receivers) : undefined;
  // Keep the snapshot and the entries that follow it, so that a later rebuild reads the release's records.
  await docker("swarm update --snapshot-interval 10000");
  await docker("service update -d --label-add written-by=release app");

  const written = await readCredentials(host, autolock);
  // The backup of an autolocked cluster is encrypted with the unlock key.
  const passphrase = written.unlockKey ?? "open sesame";
  await host.run(["sh", "-c", `umask 077; cat > ${PASSPHRASE_FILE}`], { stdin: passphrase });
  const flags = autolock ? [] : ["--passphrase-file", PASSPHRASE_FILE];
  await host.run(["shoal", "backup", "--output", BACKUP, ...flags]);
  const events = version === "0.1.0" ? undefined : await readEvents(host);
  if (events) expect(events).toContainEqual(expect.objectContaining({ name: "app" }));
  await host.killAgent();
  return { ...release, host, written, events, level3 };
}

/** Makes Raft replace most of its log with a snapshot. The Docker CLI has no flag for the length of the kept tail. */
async function compactLogEarly(host: Host): Promise<void> {
  const unix = host.agentSocket();
  const response = await fetch("http://lab/swarm", { unix });
  // The agent's own response, whose shape the API tests check.
  const { Version, Spec } = (await response.json()) as {
    Version: { Index: number };
    Spec: { Raft: object };
  };
  const Raft = { ...Spec.Raft, SnapshotInterval: 3, LogEntriesForSlowFollowers: 1 };
  const updated = await fetch(`http://lab/swarm/update?version=${Version.Index}`, {
    unix,
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ ...Spec, Raft }),
  });
  expect([updated.status, await updated.text()]).toEqual([200, ""]);
}

async function startAndUnlock({ host, autolock, written }: Cluster): Promise<void> {
  await host.startAgent();
  if (autolock) {
    expect(await swarmInfo(host, "LocalNodeState")).toBe("locked");
    await host.run(["docker", "swarm", "unlock"], { stdin: `${written.unlockKey}\n` });
  }
  await waitFor(`${host.name} to be a ready manager`, async () => {
    const status = await host.docker("node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}");
    return status === "Ready Leader";
  });
}

/** Starts a new task, which needs the decrypted secret and registry credentials. */
async function expectContent(cluster: Cluster, registry: Registry): Promise<void> {
  const { host, autolock, written } = cluster;
  expect(await readCredentials(host, autolock)).toEqual(written);

  const image = imageOf(host, registry);
  // After a restore the task is rescheduled. Wait for it, or it could start late and be taken for the new one.
  await runningContainer(host);
  await host.docker("service", "scale", "-d", "app=0");
  await waitFor("the old task to stop", async () => (await appContainers(host)) === "");
  await host.engine("rmi", "--force", image);
  await host.docker("service", "scale", "-d", "app=1");
  const container = await runningContainer(host);
  expect(await host.engine("images", "-q", image)).not.toBe("");
  expect(await host.engine("exec", container, "cat", "/run/secrets/password")).toBe(SECRET);
  expect(await host.engine("exec", container, "cat", "/settings")).toBe(CONFIG);
}

const imageOf = (host: Host, registry: Registry) => `${registry.address}/${host.name}:1`;
const swarmInfo = (host: Host, field: string) => host.docker("info", "-f", `{{.Swarm.${field}}}`);

const appContainers = (host: Host) =>
  host.engine("ps", "-q", "--filter", "label=com.docker.swarm.service.name=app");

function runningContainer(host: Host): Promise<string> {
  return waitFor(
    `a running task on ${host.name}`,
    async () => (await appContainers(host)) || undefined,
  );
}

async function readCredentials(host: Host, autolock: boolean) {
  return {
    workerToken: await host.docker("swarm", "join-token", "-q", "worker"),
    managerToken: await host.docker("swarm", "join-token", "-q", "manager"),
    unlockKey: autolock ? await host.docker("swarm", "unlock-key", "-q") : undefined,
  };
}

async function readEvents(host: Host): Promise<unknown[]> {
  const events: unknown = JSON.parse(await host.run(["shoal", "events", "--json"]));
  if (!Array.isArray(events)) throw new Error("shoal events --json did not print an array");
  return events;
}
