/**
 * Backups and restores with real restic and a directory that all hosts share. h1 is the manager and h2 a worker, on
 * which the stateful service `app_db` starts. The tests build on each other.
 */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fullTest } from "../../fixtures/full.ts";
import { importResticImage, plainRestic, RESTIC_IMAGE } from "../support/backup/restic.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import type { OperationInfo } from "../../../agent/specs/volumes.ts";

const PASSWORD = "it's a $ecret `password`";
const POLL = { intervalMs: 300 };
let lab: Lab;
let restic: ReturnType<typeof plainRestic>;

const docker = (line: string) => lab.host(1).docker(...line.split(" "));
const shoal = (line: string) => lab.host(1).run(["shoal", ...line.split(" ")]);
const repository = () => join(lab.dir, "repository");

async function failure(line: string): Promise<string> {
  const { code, stdout, stderr } = await lab.host(1).tryRun(["shoal", ...line.split(" ")]);
  expect(code, stdout).toBe(1);
  return stderr;
}

/** Runs a script in the task of `app_db`, once that is running. */
const inTask = (script: string) =>
  waitFor(
    "the task of app_db",
    async () => `${await lab.host(1).docker("exec", "app_db.1", "sh", "-ec", script)}\n`,
    POLL,
  ).then((text) => text.trim());

const taskId = () => docker("service ps -q --filter desired-state=running app_db");

async function deploy(labels: Record<string, string>, password = PASSWORD): Promise<void> {
  const settings = {
    repository: repository(),
    "password-secret": "key",
    image: RESTIC_IMAGE,
    ...labels,
  };
  const db = {
    image: "lab:latest",
    command: [
      "sh",
      "-c",
      "trap 'echo clean > /data/state; exit' TERM; echo dirty > /data/state; sleep 9999 & wait",
    ],
    volumes: ["data:/data"],
    deploy: {
      labels: {
        "shoal.stateful": "true",
        ...Object.fromEntries(
          Object.entries(settings).map(([name, value]) => [`shoal.backup.${name}`, value]),
        ),
      },
    },
  };
  writeFileSync(join(lab.dir, "key"), `${password}\n`);
  const file = { services: { db }, volumes: { data: {} }, secrets: { key: { file: "./key" } } };
  writeFileSync(join(lab.dir, "app.yaml"), JSON.stringify(file));
  await shoal(`stack deploy --resolve-image never -c ${join(lab.dir, "app.yaml")} app`);
}

async function operation(id: string): Promise<OperationInfo | undefined> {
  return (JSON.parse(await shoal("operation ls --json")) as OperationInfo[]).find(
    ({ ID }) => ID === id,
  );
}
const untilStep = (id: string, step: RegExp) =>
  waitFor(`the step ${step}`, async () => step.test((await operation(id))?.Message ?? ""), {
    intervalMs: 50,
  });
const jobContainers = (index: number) =>
  lab.host(index).engine("ps", "-aq", "--filter", "name=shoal-backup");
const runningTasks = (index: number) =>
  lab.host(index).engine("ps", "-q", "--filter", "name=app_db");
const untilLocked = () =>
  waitFor("restic's lock", async () => readdirSync(join(repository(), "locks")).length > 0, POLL);

describeLab("volume backups", { hosts: 2, agents: true, tools: ["restic"] }, (made) => {
  beforeAll(async () => {
    lab = made();
    mkdirSync(repository());
    restic = plainRestic(lab, { RESTIC_REPOSITORY: repository(), RESTIC_PASSWORD: PASSWORD });
    await Promise.all([importResticImage(lab, lab.hosts), formSwarm(lab, "worker")]);
    await docker("node update --availability pause h1");
    await deploy({ stop: "true", keep: "last=2" });
    await docker("node update --availability active h1");
    await inTask(
      "echo one > /data/file; chown 7:8 /data /data/file; chmod 750 /data; ln -s file /data/link",
    );
  });

  test("a backup stops the task, saves a snapshot that plain restic reads, and restarts the task", async () => {
    expect(await shoal("volume backup app_db")).toMatch(
      /app_db\.1: saved snapshot \w{8} in the new repository/,
    );
    expect(await restic("dump", "latest", "/volumes/app_data/state")).toBe("clean");
    expect(await inTask("cat /data/state")).toBe("dirty");
    expect(await shoal("volume snapshots app_data")).toMatch(/UTC +1 +files +h2 +app_data/);
    expect(await jobContainers(2)).toBe("");
  });

  test("a restore in place keeps the previous content as a snapshot", async () => {
    await inTask("echo two > /data/file; touch /data/.extra; chmod 700 /data");
    const [, safetyId = ""] =
      /previous content is snapshot (\w+)/.exec(await shoal("volume restore app_db")) ?? [];
    expect(await inTask("cat /data/link; ls -A /data | xargs; stat -c %u:%g:%a /data")).toBe(
      "one\nfile link state\n7:8:750",
    );
    expect(await restic("dump", safetyId, "/volumes/app_data/file")).toBe("two");
  });

  fullTest(
    "a restore keeps the content that a damaged repository could not give back",
    async () => {
      const packs = () => [
        ...new Bun.Glob("data/*/*").scanSync({ cwd: repository(), absolute: true }),
      ];
      const sum = await inTask("head -c 300000 /dev/urandom > /data/big; md5sum /data/big");
      await shoal("volume backup app_db");
      const pack = packs().find((path) => Bun.file(path).size > 300_000) ?? expect.unreachable();
      const intact = readFileSync(pack);
      writeFileSync(pack, Buffer.from(intact).fill(0, 150_000, 150_008));
      expect(await failure("volume restore app_db")).toContain(
        "cannot give back the current content",
      );
      expect(await inTask("md5sum /data/big")).toBe(sum);
      writeFileSync(pack, intact);
      await restic("forget", (await restic.snapshots("kind=before-restore")).at(-1)?.id ?? "");
      await inTask("rm /data/big");
      await shoal("volume backup app_db");
    },
  );

  fullTest(
    "a stateful task keeps its image's volume, which no backup or move may omit",
    async () => {
      const manager = lab.host(1);
      await lab
        .host(2)
        .engine(
          "import",
          "-c",
          "VOLUME /pg/data",
          join(lab.dir, "restic-image.tar"),
          "localhost/pg:1",
        );
      await manager.run(["sh", "-c", 'printf %s "$0" | docker secret create pg-key -', PASSWORD]);
      const labels = [
        `repository=${repository()}`,
        "password-secret=pg-key",
        `image=${RESTIC_IMAGE}`,
        "stop=true",
      ];
      await docker("node update --availability pause h1");
      await docker(
        `service create --name pg --no-resolve-image --stop-grace-period 1s --mount source=pg,target=/pg -l shoal.stateful=true ${labels.map((it) => `-l shoal.backup.${it}`).join(" ")} localhost/pg:1 sleep 9999`,
      );
      await docker("node update --availability active h1");
      const inPg = (script: string) =>
        waitFor("the task of pg", () => manager.docker("exec", "pg.1", "sh", "-ec", script), POLL);
      await inPg("echo row > /pg/data/f; echo done");
      expect(await failure("volume backup pg")).toMatch(
        /saved snapshot .* also has data at \/pg\/data/,
      );
      expect(await inPg("cat /pg/data/f")).toBe("row");
      for (const command of ["move pg", "restore pg --slot 1"])
        expect(await failure(`volume ${command} --node h1`)).toContain("also has data at /pg/data");
      await docker("service update --mount-add source=pgdata,target=/pg/data pg");
      expect(await inPg("cat /pg/data/f")).toBe("row");
      await shoal("volume backup pg --force");
      const [saved] = (await restic.snapshots("service=pg")).slice(-1);
      expect(await restic("dump", saved?.id ?? "", "/volumes/pgdata/f")).toBe("row");
      await docker("service rm pg");
    },
  );

  fullTest(
    "a stateful service gets a named volume for its image's, whoever creates it",
    async () => {
      const tar = join(lab.dir, "restic-image.tar");
      await Promise.all(
        lab.hosts.map((host) => host.engine("import", "-c", "VOLUME /v", tar, "localhost/kv:1")),
      );
      const file = (replicas: number) => {
        const db = {
          image: "localhost/kv:1",
          command: "sleep 9999",
          stop_grace_period: "1s",
          deploy: { replicas, labels: { "shoal.stateful": "true" } },
        };
        writeFileSync(
          join(lab.dir, "kv.yaml"),
          JSON.stringify({ version: "3.8", services: { db } }),
        );
        return `stack deploy --resolve-image never -c ${join(lab.dir, "kv.yaml")} kv`;
      };
      const inDb = (script: string) =>
        waitFor(
          "the task of kv_db",
          () => lab.host(1).docker("exec", "kv_db.1", "sh", "-ec", script),
          POLL,
        );
      await docker(file(1));
      await inDb("echo row > /v/f");
      await docker(file(0));
      const isGone = async () => (await docker("service ps -q kv_db")) === "";
      await waitFor("the task's removal", isGone, POLL);
      await shoal(file(1));
      expect(await inDb("cat /v/f")).toBe("row");
      await shoal("stack rm kv");
    },
  );

  fullTest("a backup does not stop a task on a paused node", async () => {
    const before = await taskId();
    await docker("node update --availability pause h2");
    const output = await failure("volume backup app_db");
    await docker("node update --availability active h2");
    expect(output).toContain("h2, which is paused");
    expect(await taskId()).toBe(before);
  });

  fullTest("a wrong password fails before the task is stopped", async () => {
    await deploy({ stop: "true" }, "wrong");
    const before = await taskId();
    expect(await failure("volume backup app_db")).toContain("the repository's password is wrong");
    expect(await taskId()).toBe(before);
    expect(await shoal("events")).toContain("back up app_db: failed");
  });

  fullTest(
    "a failed dump leaves no snapshot, and a good one is restored into a new volume",
    async () => {
      await deploy({ dump: "sh /data/dump" });
      await inTask(
        "echo 'head -c 3000000 /dev/urandom; test -e /data/ok || { echo broken >&2; exit 7; }' > /data/dump",
      );
      expect(await failure("volume backup app_db")).toContain(
        "exited with code 7, so no snapshot was saved: broken",
      );
      expect(await restic.snapshots("kind=dump")).toEqual([]);
      await inTask("touch /data/ok");
      await shoal("volume backup app_db");
      expect(await shoal("volume restore app_db --as app_dump")).toContain(
        "as the file app_db.dump",
      );
      const size = await lab
        .host(2)
        .engine(..."run --rm -v app_dump:/d lab:latest stat -c %s /d/app_db.dump".split(" "));
      expect(size).toBe("3000000");
    },
  );

  fullTest(
    "a backup survives the death of the node's agent and of the leader, and hides the password",
    async () => {
      // Another command would start a new history, and a much smaller dump would leave the earlier one alone too.
      await deploy({ dump: "sh /data/dump", keep: "last=1" });
      await inTask(
        "echo 'echo start; until [ -e /data/go ]; do sleep 1; done; yes | head -c 2000000; echo end' > /data/dump",
      );
      const id = await shoal("volume backup app_db --detach");
      await untilStep(id, /^Saving a dump/);
      await untilLocked();
      const container = await jobContainers(2);
      const visible = [
        await lab.host(2).engine("inspect", container),
        await lab.host(2).engine("top", container),
      ];
      expect(visible.join()).not.toContain("ecret `");
      await lab.host(2).killAgent("SIGKILL");
      await waitFor("the job's container to go", async () => (await jobContainers(2)) === "", POLL);
      expect(await restic.snapshots(`operation=${id}`)).toEqual([]);
      await lab.host(2).startAgent();
      await waitFor("the job to restart", async () => (await jobContainers(2)) !== "", POLL);
      await lab.host(1).killAgent("SIGKILL");
      await lab.host(1).startAgent();
      await inTask("touch /data/go");
      // Retention needs an exclusive lock, so it succeeds only if the killed run's lock was removed.
      await shoal(`operation wait ${id}`);
      const snapshots = await restic.snapshots("kind=dump");
      expect(snapshots.map(({ tags }) => tags.includes(`operation=${id}`))).toEqual([true]);
      expect(await restic("dump", snapshots[0]?.id ?? "", "/app_db.dump")).toBe(
        `start\n${"y\n".repeat(1_000_000)}end`,
      );
      expect(lab.hosts.map((host) => host.agentLog()).join()).not.toContain("ecret `");
    },
  );

  fullTest(
    "cancellation and the timeout end a hanging dump without a snapshot or a lock",
    async () => {
      await deploy({ dump: "echo start; sleep 600" });
      const id = await shoal("volume backup app_db --detach");
      await untilStep(id, /^Saving a dump/);
      await untilLocked();
      expect(await failure("volume backup app_db")).toContain("is already running");
      expect(await shoal(`operation cancel ${id}`)).toContain("cancelled by a user");
      expect(readdirSync(join(repository(), "locks"))).toEqual([]);
      await deploy({ dump: "echo start; sleep 600", timeout: "20s" });
      expect(await failure("volume backup app_db")).toContain("did not finish within 20 s");
      expect(await restic.snapshots("kind=dump")).toHaveLength(1);
    },
  );

  fullTest("a full or missing directory fails the backup, and the task restarts", async () => {
    await deploy({ repository: "/run/small", stop: "true" });
    expect(await failure("volume backup app_db")).toContain(
      "the directory /run/small does not exist",
    );
    await lab
      .host(2)
      .run(["sh", "-ec", "mkdir /run/small; mount -t tmpfs -o size=1m small /run/small"]);
    await inTask("head -c 3000000 /dev/urandom > /data/big");
    expect(await failure("volume backup app_db")).toContain("the disk is full");
    expect(await inTask("rm /data/big; cat /data/file")).toBe("one");
  });

  fullTest("the task starts again while a cancelled backup hangs on its repository", async () => {
    const onWorker = (script: string) => lab.host(2).run(["sh", "-ec", script]);
    await onWorker(
      "cd /run; truncate -s 32M disk; mkfs.ext4 -q disk; mkdir hung; mount -o loop disk hung; mkdir hung/repository",
    );
    await deploy({ repository: "/run/hung/repository", stop: "true" });
    // The task then hangs in its trap for the grace period.
    await inTask("rm /data/state; mkfifo /data/state");
    const id = await shoal("volume backup app_db --detach");
    await untilStep(id, /^Stopping/);
    await onWorker("fsfreeze -f /run/hung");
    try {
      await onWorker("rm /var/lib/docker/volumes/app_data/_data/state");
      await untilStep(id, /^Saving/);
      await waitFor("restic", async () => (await jobContainers(2)) !== "", POLL);
      await waitFor(
        "restic to hang",
        () => onWorker("ps -eLo stat,comm | grep '^D.* restic'"),
        POLL,
      );
      await shoal(`operation cancel ${id}`);
      expect(await inTask("cat /data/file")).toBe("one");
      expect(await jobContainers(2)).not.toBe("");
    } finally {
      await onWorker("fsfreeze -u /run/hung");
    }
    await waitFor("the job's container to go", async () => (await jobContainers(2)) === "", POLL);
    expect(await shoal("volume snapshots app_db")).not.toContain("app_data");
  });

  fullTest("a scheduled backup runs, and retention spares other kinds of snapshots", async () => {
    await deploy({ schedule: "* * * * *", keep: "last=1" });
    const [first] = await restic.snapshots("kind=files");
    await waitFor(
      "a scheduled backup to replace the first snapshot",
      async () => !(await restic.snapshots("kind=files")).some(({ id }) => id === first?.id),
      { intervalMs: 3_000 },
    );
    await deploy({});
    expect(await restic.snapshots("kind=before-restore")).toHaveLength(1);
    expect(await restic.snapshots("kind=dump")).toHaveLength(1);
  });

  fullTest(
    "a failed restore leaves the volume incomplete and unused until a restore succeeds",
    async () => {
      await deploy({});
      await inTask("head -c 1000000 /dev/urandom > /data/unique");
      const packs = () =>
        readdirSync(join(repository(), "data"), { recursive: true, encoding: "utf8" });
      await waitFor("a backup", () => shoal("volume backup app_db"), POLL);
      const pack = packs()
        .map((name) => join(repository(), "data", name))
        .filter((path) => Bun.file(path).size > 1_000_000)
        .sort((a, b) => Bun.file(b).lastModified - Bun.file(a).lastModified)[0];
      const bytes = await Bun.file(pack ?? "").bytes();
      await inTask("rm /data/unique");
      writeFileSync(pack ?? "", Buffer.alloc(bytes.length));
      expect(await failure("volume restore app_db")).toMatch(
        /Volume app_data on h2 is incomplete, and its previous content is snapshot/,
      );
      await waitFor(
        "the task to wait",
        async () => (await shoal("why app_db")).includes("incomplete"),
        POLL,
      );
      writeFileSync(pack ?? "", bytes);
      await shoal("volume restore app_db");
      expect(await inTask("stat -c %s /data/unique")).toBe("1000000");
    },
  );

  fullTest("a restore on another node moves the slot, and another one moves it back", async () => {
    await shoal("volume restore app_db --node h1");
    expect(await runningTasks(2)).toBe("");
    expect(await inTask("cat /data/file")).toBe("one");
    expect(await shoal("slots ls app_db")).toContain("h1");
    expect(await shoal("volume restore app_db --node h2")).toContain(
      "the previous content is snapshot",
    );
    expect(await runningTasks(1)).toBe("");
    expect(await inTask("cat /data/file")).toBe("one");
    expect(await shoal("slots ls app_db")).toContain("h2");
    await lab.host(1).engine("container", "prune", "-f");
    expect(await failure("volume move app_data --node h1")).toContain("never overwrites data");
    expect(await failure("volume rm app_data --node h1")).toContain("add --force");
    await shoal("volume rm app_data --node h1 --force");
  });

  fullTest(
    "after a node is lost, the slot's empty volume is not backed up, and --all restores it",
    async () => {
      await deploy({});
      await shoal("volume backup app_db");
      expect(await shoal("volume restore --all")).toBe("app_db: no volume is lost");
      await lab.host(2).powerOff();
      await docker("node rm --force h2");
      await shoal("slots move app_db 1 --node h1");
      expect(await inTask("ls /data")).toBe("state");
      expect(await failure("volume backup app_db")).toContain(
        "volume app_data may be new and empty",
      );
      await shoal("volume restore --all");
      expect(await inTask("cat /data/file")).toBe("one");
      await shoal("volume backup app_db");
      await restic("check");
    },
  );
});
