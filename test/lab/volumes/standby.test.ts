/** Standby copies on real pools. h1 is the manager, and h2 and h3 are workers. The tests build on each other. */
import { beforeAll, expect, test } from "bun:test";
import { fullTest } from "../../fixtures/full.ts";
import { poolObstacle } from "../../fixtures/pool.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const POOL = "/var/lib/shoal-pool/mnt";
const LEASE_SECONDS = 20;
const POLL = { intervalMs: 500 };
const LABEL_REMOVALS = ["interval", "lease", "failover"].map(
  (it) => `--label-rm=shoal.standby.${it}`,
);

let lab: Lab;
const docker = (...args: string[]) => lab.host(1).docker(...args);
const shoal = (...args: string[]) => lab.host(1).run(["shoal", ...args]);
const sh = (host: number, script: string) => lab.host(host).run(["sh", "-ec", script]);
const dirOf = (volume: string) => `/var/lib/docker/volumes/${volume}/_data`;
const label = (...labels: string[]) =>
  docker("service", "update", "-d", ...labels.map((it) => `--label-add=shoal.standby.${it}`), "db");

/** Appends consecutive numbers to two volumes in turn, with the node and the machine's uptime. */
const COUNTER = `trap 'exit 0' TERM
touch /data/log /extra/log; n=$(wc -l < /data/log)
[ "$(wc -l < /extra/log)" = "$n" ] || tail -n 1 /data/log >> /extra/log
while :; do n=$((n + 1)); read -r now _ < /proc/uptime
echo "$n $NODE $now" >> /data/log; echo "$n $NODE $now" >> /extra/log; sleep 0.2; done`;

type Row = { number: number; node: string; seconds: number };
const parseLog = (log: string): Row[] =>
  log.split("\n").map((line) => {
    const [number, node = "", seconds] = line.split(" ");
    return { number: Number(number), node, seconds: Number(seconds) };
  });
const rowsOf = async (host: number, volume = "data") =>
  parseLog(await sh(host, `cat ${dirOf(volume)}/log`));

/** Waits until the host's task has written, and checks that neither volume lacks a row. */
async function servingRows(host: number): Promise<Row[]> {
  const rows = await waitFor(
    `a write on h${host}`,
    async () => {
      const { stdout } = await lab.host(host).tryRun(["cat", `${dirOf("data")}/log`]);
      const last = parseLog(stdout.trim()).at(-1);
      const now = Number.parseFloat(await Bun.file("/proc/uptime").text());
      return last?.node === `h${host}` && now - last.seconds < 2 && parseLog(stdout.trim());
    },
    POLL,
  );
  for (const list of [rows, await rowsOf(host, "extra")])
    expect(list.map(({ number }) => number)).toEqual(list.map((_, index) => index + 1));
  return rows;
}

/** Waits until the host's standby copy has the given row, as its own disk shows. */
const copied = (host: number, row: Row | undefined) =>
  waitFor(
    `a standby copy on h${host}`,
    async () => {
      const script = String.raw`for it in ${POOL}/standby/*/manifest.json; do
        cat "$(dirname "$it")/$(sed 's/.*"snapshot":"\([^"]*\)".*/\1/' "$it")/data/log"; done`;
      const { stdout } = await lab.host(host).tryRun(["sh", "-c", script]);
      return parseLog(stdout).some((it) => Bun.deepEquals(it, row));
    },
    POLL,
  );

const subvolumes = async (host: number, kind: string) =>
  (await sh(host, `btrfs subvolume list ${POOL}`)).split("\n").filter((it) => it.includes(kind));

async function boot(host: number): Promise<void> {
  await lab.host(host).powerOn();
  await lab.host(host).startDockerd();
  await lab.host(host).startAgent();
}

const untilDown = (host: number) =>
  waitFor(
    `h${host} to be down`,
    async () => new RegExp(`h${host}\\s+Down`).test(await docker("node", "ls")),
    POLL,
  );

const volumeLine = (name: string, host: number, pattern: RegExp) =>
  waitFor(
    `${name} on h${host} to match ${pattern}`,
    async () => pattern.test(await sh(1, `shoal volume ls ${name} --node h${host} 2>&1`)),
    POLL,
  );

/** Checks that the old task's last write precedes the new one's first, and that the new one has its earlier writes. */
function expectTakeover(old: readonly Row[], next: readonly Row[], saved: Row | undefined): void {
  const first = next.find((row, index) => !Bun.deepEquals(row, old[index]));
  expect(first?.number).toBeGreaterThan(saved?.number ?? Infinity);
  expect(first?.seconds).toBeGreaterThan(old.at(-1)?.seconds ?? Infinity);
}

const options = {
  agents: true,
  tools: ["rsync", "btrfs"],
  ...(poolObstacle && { obstacle: poolObstacle }),
};

describeLab("standby copies", options, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker");
    const mounts = ["data", "extra"].map((it) => `--mount=type=volume,source=${it},target=/${it}`);
    const flags = ["--no-resolve-image", "--label=shoal.pull=never", "--label=shoal.stateful=true"];
    const program = ["--env=NODE={{.Node.Hostname}}", "lab:latest", "sh", "-c", COUNTER];
    await docker(
      "service",
      "create",
      "-d",
      "--name=db",
      "--replicas=0",
      ...flags,
      ...mounts,
      ...program,
    );
    await shoal("slots", "move", "db", "1", "--node", "h2");
    await docker("service", "scale", "-d", "db=1");
    for (const node of ["h2", "h3"])
      await shoal("pool", "create", "--node", node, "--size", "512m");
  });

  test("one label moves the volumes into the pool, and keeps a copy on another node", async () => {
    await servingRows(2);
    await sh(2, `cd ${dirOf("data")}; head -c 3000000 /dev/urandom > blob; chown 70:71 . blob`);
    await label("interval=5s", `lease=${LEASE_SECONDS}s`);
    await waitFor(
      "the link",
      async () => (await sh(2, `realpath ${dirOf("extra")}`)).startsWith(POOL),
      POLL,
    );
    await copied(3, (await servingRows(2)).at(-1));
  });

  test("a switch loses nothing, and the former node gets the next standby copy", async () => {
    const describe = `cd ${dirOf("data")}; stat -c %u:%g . blob; md5sum blob`;
    const before = await sh(2, describe);
    const output = await shoal("slots", "failover", "db", "1");
    expect(output).toContain("with all writes");
    expect(output).toContain("db.1 is running again");
    const [old, next] = [await rowsOf(2), await servingRows(3)];
    expectTakeover(old, next, old.at(-1));
    expect(await sh(3, describe)).toBe(before);
  });

  test("when the host dies, the replica runs on its standby copy, and the old copy is kept", async () => {
    await label("failover=auto");
    const saved = (await servingRows(3)).at(-1);
    await copied(2, saved);
    await lab.host(3).powerOff();
    const next = await servingRows(2);
    await boot(3);
    await volumeLine("data", 3, /stale \(replaced\)/);
    expectTakeover(await rowsOf(3), next, saved);
    expect(await lab.host(3).engine("ps", "-q", "--filter=label=shoal.task.id")).toBe("");
  });

  fullTest(
    "a node that is cut off stops before its successor starts, whose node keeps its older copy",
    async () => {
      const kept = await rowsOf(3);
      const saved = (await servingRows(2)).at(-1);
      await copied(3, saved);
      await lab.host(2).cutOff();
      const next = await servingRows(3);
      expect(await lab.host(2).engine("ps", "-q", "--filter=label=shoal.task.id")).toBe("");
      expectTakeover(await rowsOf(2), next, saved);
      const [aside = ""] =
        /^data-old-\w+$/m.exec(await lab.host(3).engine("volume", "ls", "-q")) ?? [];
      expect(await rowsOf(3, aside)).toEqual(kept);
      await lab.host(2).reconnect();
      await volumeLine(aside, 3, /orphan/);
      expect(
        (await lab.host(1).tryRun(["shoal", "volume", "rm", aside, "--node=h3"])).stderr,
      ).toContain("--force");
      await shoal("volume", "rm", aside, "--node=h3", "--force");
    },
  );

  fullTest(
    "neither the loss of the manager nor a restart of the agents stops the task",
    async () => {
      await copied(2, (await servingRows(3)).at(-1));
      const container = await lab.host(3).engine("ps", "-q", "--filter=label=shoal.task.id");
      await lab.host(1).killAgent("SIGKILL");
      await Bun.sleep(2.5 * LEASE_SECONDS * 1_000);
      await lab.host(1).startAgent();
      for (const host of [2, 3]) {
        await copied(2, (await servingRows(3)).at(-1));
        await lab.host(host).killAgent();
        await lab.host(host).startAgent();
      }
      await copied(2, (await servingRows(3)).at(-1));
      expect(await lab.host(3).engine("ps", "-q", "--filter=label=shoal.task.id")).toBe(container);
      expect((await subvolumes(3, "sent/")).length).toBeLessThanOrEqual(2);
      expect((await subvolumes(2, "standby/")).length).toBeLessThanOrEqual(2);
    },
  );

  fullTest(
    "a full pool on the standby's node stops no task, and leaves the last copy usable",
    async () => {
      const saved = (await servingRows(3)).at(-1);
      await copied(2, saved);
      const container = await lab.host(3).engine("ps", "-q", "--filter=label=shoal.task.id");
      await waitFor(
        "the full pool to be reported",
        async () => {
          // btrfs frees empty metadata chunks later, which makes room for a pass again.
          await sh(2, `cat /dev/zero >> ${POOL}/filler || true; sync -f ${POOL}`);
          return /pool is full/.test(await sh(1, "shoal volume ls data --node h3 2>&1"));
        },
        POLL,
      );
      await copied(2, saved);
      await sh(2, `rm ${POOL}/filler; sync -f ${POOL}`);
      await copied(2, (await servingRows(3)).at(-1));
      expect(await lab.host(3).engine("ps", "-q", "--filter=label=shoal.task.id")).toBe(container);
    },
  );

  fullTest("a drain switches to the standby copy", async () => {
    await docker("node", "update", "--availability=drain", "h3");
    const next = await servingRows(2);
    const old = await rowsOf(3);
    expectTakeover(old, next, old.at(-1));
    await docker("node", "update", "--availability=active", "h3");
  });

  fullTest("a manual failover waits for the lease of a node whose agent is dead", async () => {
    await label("failover=manual");
    const saved = (await servingRows(2)).at(-1);
    await copied(3, saved);
    await lab.host(2).killAgent("SIGKILL");
    await untilDown(2);
    expect(await shoal("slots", "failover", "db", "1")).toMatch(/which was \w+ old/);
    expectTakeover(await rowsOf(2), await servingRows(3), saved);
    await lab.host(2).startAgent();
  });

  fullTest("without a lease, a failover needs --force", async () => {
    await label("lease=none");
    const saved = (await servingRows(3)).at(-1);
    await copied(2, saved);
    await lab.host(3).powerOff();
    await untilDown(3);
    const { code, stderr } = await lab.host(1).tryRun(["shoal", "slots", "failover", "db", "1"]);
    expect({ code, stderr }).toEqual({
      code: 1,
      stderr: expect.stringContaining("holds no lease"),
    });
    await shoal("slots", "failover", "db", "1", "--force");
    expect(await servingRows(2)).toContainEqual(saved ?? expect.unreachable());
    await boot(3);
  });

  fullTest("a standby copy becomes a volume if a user goes back to other data", async () => {
    const saved = (await servingRows(2)).at(-1);
    await copied(3, saved);
    await lab.host(2).powerOff();
    await untilDown(2);
    for (const name of ["data", "extra"])
      await shoal("volume", "accept", name, "--node=h3", "--force");
    await servingRows(3);
    const aside = await waitFor(
      "the copy to be set aside",
      async () => /^data-standby-\w+$/m.exec(await lab.host(3).engine("volume", "ls", "-q"))?.[0],
      POLL,
    );
    await waitFor("its files", async () => (await subvolumes(3, "standby/")).length === 0, POLL);
    expect(await rowsOf(3, aside)).toContainEqual(saved ?? expect.unreachable());
    await boot(2);
  });

  fullTest("a standby copy outlasts its labels if its source has just died", async () => {
    const saved = (await servingRows(3)).at(-1);
    await copied(2, saved);
    await lab.host(3).powerOff();
    await docker("service", "update", "-d", ...LABEL_REMOVALS, "db");
    await untilDown(3);
    await label("interval=5s", "lease=none", "failover=manual");
    await copied(2, saved);
    await volumeLine("data", 3, /shoal slots failover db 1 --force/);
    await boot(3);
  });

  fullTest("removing the labels deletes the snapshots, and nothing else", async () => {
    await copied(2, (await servingRows(3)).at(-1));
    const volumes = await lab.host(2).engine("volume", "ls", "-q");
    await docker("service", "update", "-d", ...LABEL_REMOVALS, "db");
    await waitFor(
      "the snapshots to be deleted",
      async () =>
        [...(await subvolumes(2, "standby/")), ...(await subvolumes(3, "sent/"))].length === 0,
      POLL,
    );
    expect(await lab.host(2).engine("volume", "ls", "-q")).toBe(volumes);
    await servingRows(3);
  });

  fullTest("a copy that has been set aside gets a standby of its own", async () => {
    const [aside = ""] =
      /^data-standby-\w+$/m.exec(await lab.host(3).engine("volume", "ls", "-q")) ?? [];
    const rows = await rowsOf(3, aside);
    const labels = ["pull=never", "stateful=true", "standby.interval=5s"].map(
      (it) => `--label=shoal.${it}`,
    );
    const flags = [
      "--name=rescued",
      "--replicas=0",
      "--no-resolve-image",
      `--mount=source=${aside},target=/data`,
    ];
    await docker("service", "create", "-d", ...flags, ...labels, "lab:latest", "sleep", "600");
    await shoal("slots", "move", "rescued", "1", "--node", "h3");
    await docker("service", "scale", "-d", "rescued=1");
    await waitFor("a standby copy", async () => (await subvolumes(2, "standby/"))[0], POLL);
    await shoal("volume", "move", aside, "--node=h2");
    expect(await rowsOf(2, aside)).toEqual(rows);
  });
});
