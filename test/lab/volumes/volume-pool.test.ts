/** A node's pool, and the volumes in it. The tests build on each other. */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { PoolInfo } from "../../../agent/specs/volumes.ts";
import { poolObstacle } from "../../fixtures/pool.ts";
import { importResticImage, RESTIC_IMAGE } from "../support/backup/restic.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { errorOf, waitForCopy } from "../support/volume-inventory-helpers.ts";

const POOL = "/var/lib/shoal-pool";
const WAIT = { intervalMs: 500 };
let lab: Lab;

const host = () => lab.host(1);
const sh = (script: string) => host().run(["sh", "-ec", script]);
const shoal = (line: string) => host().run(["shoal", ...line.split(" ")]);
const failure = (line: string) => errorOf(host(), ...line.split(" "));
const data = (name: string) => `/var/lib/docker/volumes/${name}/_data`;
const pools = async () => JSON.parse(await shoal("pool ls --json")) as PoolInfo[];
const inTask = (service: string, script: string) =>
  waitFor(service, () => host().docker("exec", `${service}.1`, "sh", "-ec", script), WAIT);
const untilShown = (line: string, text: string) =>
  waitFor(
    `${text} in ${line}`,
    async () => {
      const { stdout } = await host().tryRun(line.split(" "));
      if (!stdout.includes(text)) throw new Error(stdout);
      return true;
    },
    WAIT,
  );

/** The image has files in `/data`, and `/empty` has none. User 70 owns both. */
function createService(name: string, ...flags: string[]) {
  const labels = [
    "stateful=true",
    "standby.interval=1h",
    "standby.lease=none",
    "pull=never",
    "listen=none",
    `backup.repository=${join(lab.dir, "repository")}`,
    "backup.password-secret=key",
    `backup.image=${RESTIC_IMAGE}`,
  ].map((it) => `--label=shoal.${it}`);
  const mounts = ["data", "empty"].map((it) => `--mount=source=${name}_${it},target=/${it}`);
  const script = "trap exit TERM; echo start >> /data/log; sleep 9999 & wait";
  const create = ["service", "create", "-d", `--name=${name}`, "--no-resolve-image", "--user=70"];
  return host().docker(...create, ...labels, ...mounts, ...flags, "owned:1", "sh", "-c", script);
}

async function reboot(script: string): Promise<void> {
  await host().powerOff();
  await host().powerOn();
  await sh(script);
  await host().startDockerd();
  await host().startAgent();
}

const options = { hosts: 1, agents: true, isFullOnly: true, tools: ["restic", "mkfs.btrfs"] };
describeLab("a pool", { ...options, ...(poolObstacle && { obstacle: poolObstacle }) }, (made) => {
  beforeAll(async () => {
    lab = made();
    mkdirSync(join(lab.dir, "repository"));
    writeFileSync(join(lab.dir, "key"), "password");
    await Promise.all([importResticImage(lab, lab.hosts), formSwarm(lab)]);
    await host().docker("secret", "create", "key", join(lab.dir, "key"));
    const script = "mkdir -p /data /empty; echo image > /data/seed; chown -R 70:70 /data /empty";
    await host().engine("run", "--name=seed", "--network=none", "lab:latest", "sh", "-c", script);
    await host().engine("commit", "seed", "owned:1");
  });

  test("a new slot waits for a pool, and has its volumes in it at its first start", async () => {
    await createService("db");
    await untilShown("docker service ps --no-trunc db", "no pool for standby copies on 1 node");
    await untilShown("shoal why db", "shoal pool create --node h1");
    await shoal("pool create --node h1 --size 512m");
    await shoal("pool create --node h1 --size 512m");
    expect(await pools()).toMatchObject([{ State: "ready", Source: `${POOL}/pool.img` }]);
    expect(await shoal("events")).toContain("pool creation requested (512 MiB) (by root)");
    const shown = await inTask("db", "cat /data/seed /data/log; stat -c %u /data /empty");
    expect(shown.split("\n")).toEqual(["image", "start", "70", "70"]);
    const links = await sh(`readlink ${data("db_data")} ${data("db_empty")} | xargs -n1 dirname`);
    expect([...new Set(links.split("\n"))]).toEqual([expect.stringContaining(`${POOL}/mnt/live/`)]);
    await waitForCopy(host(), "db_data", (it) => it.Status === "in-use" && Boolean(it.SizeBytes));
  });

  test("a later container gives an empty volume the owner of its directory", async () => {
    await sh(`chown 0:0 ${data("db_empty")}/`);
    await host().docker("service", "update", "--force", "db");
    expect(await inTask("db", "stat -c %u /empty")).toBe("70");
  });

  test("a backup reads a snapshot without a stop, and can be restored and verified", async () => {
    const starts = await inTask("db", "echo one > /data/rows; cat /data/log");
    const mounts = host().run([
      "sh",
      "-c",
      `for i in $(seq 600); do ls ${POOL}/mnt/backup | grep . && break; sleep 0.1; done`,
    ]);
    await shoal("volume backup db");
    expect(await mounts).not.toBe("");
    expect(await sh(`ls ${POOL}/mnt/backup`)).toBe("");
    expect(await inTask("db", "echo two > /data/rows; cat /data/log")).toBe(starts);
    await shoal("volume restore db");
    expect(await inTask("db", "cat /data/rows")).toBe("one");
    await sh(`test -L ${data("db_data")}`);
    expect(await shoal("volume verify db --check=cat</data/rows")).toContain("one");
  });

  test("the engine deletes no pooled volume, but shoal does", async () => {
    await createService("old");
    await inTask("old", "cat /data/log");
    await host().docker("service", "rm", "old");
    await waitFor(
      "the removal",
      async () => !(await host().engine("ps", "-aqf", "name=old.1")),
      WAIT,
    );
    expect(await failure("docker volume rm old_data")).toContain("outside of the local");
    await host().engine("volume", "prune", "-f");
    await host().engine("container", "prune", "-f");
    expect(await sh(`cat ${data("old_data")}/seed`)).toBe("image");
    expect(await failure("shoal volume rm old_data --node h1")).toContain("--force");
    await shoal("volume rm old_data --node h1 --force");
    expect(await sh(`ls -A ${POOL}/mnt/live/* | grep -c -e old_ -e removed`)).toBe("1");
  });

  test("it grows, and outlives the agent and a power failure", async () => {
    await shoal("pool grow --node h1 --size 640m");
    await host().killAgent("SIGKILL");
    await host().engine(
      "run",
      "--rm",
      "--network=none",
      "-v",
      "db_data:/d",
      "lab:latest",
      "sync",
      "/d/rows",
    );
    await reboot("true");
    expect(await inTask("db", "cat /data/rows")).toBe("one");
    expect(await pools()).toMatchObject([{ State: "ready", SizeBytes: 640 * 2 ** 20 }]);
  });

  test("without it, nothing gets an empty volume or discards one, until it returns", async () => {
    await reboot(`mv ${POOL}/pool.img ${POOL}/away`);
    await waitForCopy(host(), "db_data", ({ Status }) => Status === "lost");
    expect(await shoal("pool ls")).toMatch(/unmounted .* is missing/);
    await untilShown("shoal why db", "shoal pool ls");
    await errorOf(
      host(),
      "docker",
      "run",
      "--rm",
      "--network=none",
      "-v",
      "db_data:/data",
      "owned:1",
      "true",
    );
    await host().engine("volume", "prune", "-f");
    await failure("docker volume rm old_empty");
    for (const line of ["accept db_data --node h1", "rm old_empty --node h1 --force", "restore db"])
      expect(await failure(`shoal volume ${line}`), line).toContain("is not mounted");
    expect(await failure("shoal pool create --node h1 --size 512m")).toContain("--replace");
    await createService("new");
    await untilShown("docker service ps --no-trunc new", "its pool is not mounted");
    await sh(`mv ${POOL}/away ${POOL}/pool.img`);
    expect(await inTask("db", "cat /data/rows")).toBe("one");
    expect(await inTask("new", "cat /data/log")).toBe("start");
    await sh(`test -L ${data("new_data")}`);
    await waitForCopy(host(), "new_data", ({ Users }) => Users.length > 0);
  });

  test("after its replacement, volumes are restored, accepted or deleted", async () => {
    await reboot(`rm ${POOL}/pool.img`);
    expect(await shoal("pool create --node h1 --size 512m --replace")).toContain("5 volumes");
    for (const name of ["db_data", "new_data", "new_empty"])
      await waitForCopy(host(), name, ({ Status }) => Status === "lost");
    expect(await host().engine("ps", "-q", "--filter=label=shoal.task.id")).toBe("");
    await shoal("volume restore db");
    expect(await inTask("db", "cat /data/rows")).toBe("one");
    for (const name of ["new_data", "new_empty"]) await shoal(`volume accept ${name} --node h1`);
    expect(await inTask("new", "cat /data/log")).toBe("start");
    await shoal("volume rm old_empty --node h1 --force");
  });
});
