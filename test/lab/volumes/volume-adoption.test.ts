/**
 * A host that restores a backup or joins again keeps its slots and volumes, and an empty replacement does not. h1 is
 * the manager, and h2 is a worker.
 */
import { beforeAll, expect, test } from "bun:test";
import { reasonOf } from "../../../core/errors.ts";
import { buildCommit, commitObstacle, releaseCommit } from "../../../scripts/build-commit.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { DEFAULT_BINARY, type Lab } from "../../../scripts/lab/lab.ts";
import { describeLab, formSwarm, waitFor } from "../support/lab.ts";
import {
  createService,
  identityOn,
  listVolumes,
  nodeIdOf,
  waitForCopy,
} from "../support/volume-inventory-helpers.ts";

const BACKUP = "/var/lib/cluster.backup";
const STATEFUL = ["--label", "shoal.stateful=true"];

/** Runs a stateful and a plain service on h1, takes a backup, and returns the identities of their volumes. */
async function backUpServices(lab: Lab): Promise<string[]> {
  const h1 = lab.host(1);
  await formSwarm(lab, "worker");
  await h1.docker("node", "update", "--label-add", "disk=ssd", "h1");
  await h1.docker("node", "update", "--availability", "pause", "h2");
  await createService(
    h1,
    "db",
    "db-{{.Task.Slot}}",
    ...STATEFUL,
    "--constraint=node.labels.disk==ssd",
  );
  await createService(h1, "wiki", "wiki-data");
  const identities = await identitiesOn(h1);
  await waitFor("the slot to be pinned", async () => (await slotOf(h1, "db")).includes("h1"));
  await h1.docker("node", "update", "--availability", "active", "h2");
  await h1.run(["shoal", "backup", "--output", BACKUP]);
  return identities;
}

const identitiesOn = (host: Host) => Promise.all(["db", "wiki"].map((s) => identityOn(host, s)));
const slotOf = (manager: Host, service: string) => manager.run(["shoal", "slots", "ls", service]);

async function expectRestoreKeepsData(lab: Lab, identities: string[]): Promise<void> {
  const h1 = lab.host(1);
  const output = await h1.run(["shoal", "restore", BACKUP]);
  expect(output).toContain("keeps that node's volumes and labels, and the slots db.1.");
  expect(await identitiesOn(h1)).toEqual(identities);
  const ID = await nodeIdOf(h1);
  expect((await listVolumes(h1)).Volumes).toMatchObject([
    { Name: "db-1", Node: { ID }, Users: [{ Service: "db", HasLeft: false }] },
    { Name: "wiki-data", Node: { ID }, Users: [{ Service: "wiki", HasLeft: false }] },
  ]);
  expect(await h1.run(["shoal", "events"])).not.toContain("its data is on");
}

describeLab("adoption of volumes and slots", { hosts: 2, agents: true }, (lab) => {
  let h1: Host;
  let h2: Host;
  let identities: string[];
  const join = async () => {
    const token = await h1.docker("swarm", "join-token", "-q", "worker");
    await h2.docker("swarm", "join", "--token", token, `${h1.address}:2377`);
  };

  beforeAll(async () => {
    [h1, h2] = [lab().host(1), lab().host(2)];
    identities = await backUpServices(lab());
  });

  test("a restore on the original host starts its services on their data", async () => {
    await h1.docker("swarm", "leave", "--force");
    await expectRestoreKeepsData(lab(), identities);
  });

  test("a worker that leaves and joins again gets its slot back, even after losing its data directory", async () => {
    await createService(h1, "cache", "cache-data", ...STATEFUL, "--constraint=node.hostname==h2");
    const identity = await identityOn(h2, "cache");
    await waitForCopy(h1, "cache-data");
    const holders = () => h2.engine("ps", "-q", "--filter=label=shoal.hold=cache-data");
    await waitFor("the holder", holders);
    const holder = await holders();
    await h2.docker("swarm", "leave");
    await h2.engine("container", "prune", "--force");
    expect(await h2.engine("volume", "rm", "cache-data").catch(reasonOf)).toContain("in use");
    await join();
    expect([await identityOn(h2, "cache"), await holders()]).toEqual([identity, holder]);

    // The leader has then lost the session, but does not consider the node down yet.
    await h2.killAgent("SIGKILL");
    await h2.run(["sh", "-c", "rm -r /var/lib/shoal/*"]);
    await h2.engine("rm", "--force", ...(await h2.engine("ps", "--quiet")).split("\n"));
    await h2.startAgent();
    await join();
    expect(await identityOn(h2, "cache")).toBe(identity);
    expect((await waitForCopy(h1, "cache-data")).Node.ID).toBe(await nodeIdOf(h2));
  });

  test("a new host with the same name and address, and empty volumes, takes over nothing", async () => {
    await h1.docker("swarm", "leave", "--force");
    await h1.stopDockerd();
    await h1.run(["rm", "-r", "/var/lib/docker/volumes"]);
    await h1.run(["sh", "-c", "cat /proc/sys/kernel/random/uuid > /var/lib/docker/engine-id"]);
    await h1.run(["rm", "-f", "/etc/docker/key.json"]);
    await h1.startDockerd();
    await h1.engine("volume", "create", "db-1");
    expect(await h1.run(["shoal", "restore", BACKUP])).not.toContain("This host was node");
    await waitFor("the new node to be ready", async () =>
      (await h1.docker("node", "ls", "--format={{.Hostname}} {{.Status}}")).includes("h1 Ready"),
    );
    expect(await slotOf(h1, "db")).toMatch(/^db-1 +h1 +down/m);
    const { Volumes } = await listVolumes(h1, "db-1");
    const copies = Volumes.map(({ Node, Users }) => `${Node.State === "down"} ${Users.length}`);
    expect(copies.toSorted()).toEqual(["false 0", "true 1"]);
  });
});

describeLab(
  "a restored state that lacks a volume",
  { hosts: 2, agents: true, isFullOnly: true },
  (lab) => {
    test("the slot waits when its host joins again", async () => {
      const [h1, h2] = [lab().host(1), lab().host(2)];
      await formSwarm(lab(), "worker");
      const flags = [...STATEFUL, "--constraint=node.hostname==h2", "--stop-grace-period=1s"];
      await h1.docker(
        "service",
        "create",
        "--name=db",
        "--no-resolve-image",
        ...flags,
        "lab:latest",
      );
      await h1.run(["shoal", "backup", "--output", BACKUP]);
      await h1.docker("service", "update", "--mount-add=source=later,target=/data", "db");
      await waitFor("the marker", () =>
        h2.run(["grep", "serviceName", "/var/lib/docker/volumes/later/shoal-marker.json"]),
      );
      for (const host of [h2, h1]) await host.docker("swarm", "leave", "--force");
      await h1.run(["shoal", "restore", BACKUP]);
      const token = await h1.docker("swarm", "join-token", "-q", "worker");
      await h2.docker("swarm", "join", "--token", token, `${h1.address}:2377`);
      await waitFor("the wait", async () =>
        (await h1.docker("service", "ps", "--no-trunc", "db")).includes(
          "has written to volume later",
        ),
      );
      expect(await h2.engine("ps", "--quiet", "--filter=label=shoal.task.id")).toBe("");
    });
  },
);

const obstacle = await commitObstacle(releaseCommit("0.2.0"));
describeLab(
  "adoption from a backup of 0.2.0",
  { hosts: 2, ...(obstacle && { obstacle }) },
  (lab) => {
    test("a restore on the original host starts its services on their data", async () => {
      const binary = await buildCommit(releaseCommit("0.2.0"));
      for (const host of lab().hosts) {
        await host.install(binary);
        await host.startAgent();
      }
      const identities = await backUpServices(lab());
      const h1 = lab().host(1);
      // The data directory is lost, and the old containers remain.
      await h1.killAgent("SIGKILL");
      await h1.run(["sh", "-c", "rm -r /var/lib/shoal/*"]);
      await h1.engine("stop", ...(await h1.engine("ps", "--quiet")).split("\n"));
      await h1.install(DEFAULT_BINARY);
      await h1.startAgent();
      await expectRestoreKeepsData(lab(), identities);
      await waitFor("the warning about the old worker", async () =>
        (await listVolumes(h1)).Warnings.join().includes(
          "h2 runs a shoal version that does not report",
        ),
      );
    });
  },
);
