/** Accidents that change which data a volume holds, or which repository an address has. */
import { waitUntil } from "../../../net/wait.ts";
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync, readdirSync, renameSync, writeFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { reasonOf } from "../../../core/errors.ts";
import { LONG_HANG_MS } from "../../../scripts/lab/command.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { deleteHeldVolume } from "../../../scripts/lab/volumes.ts";
import { importResticImage, RESTIC_IMAGE } from "../support/backup/restic.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const MARKERS_MODULE = join(import.meta.dir, "../../../agent/platform/engine/volume-markers.ts");

const WAIT = { intervalMs: 300 };
const SLOW_LOAD = [
  "backup.dump=echo row",
  "backup.load=touch /data/loading; sleep 9; cat >/data/rows; rm /data/loading",
  "listen=none",
].map((it) => `--label-add=shoal.${it}`);
const BACKUP_KEYS = ["repository", "password-secret", "image", "keep"];
let lab: Lab;
let service = "db";

const shoal = (line: string) => lab.host(1).run(["shoal", ...line.split(" ")]);
const inTask = (script: string) =>
  waitFor(
    "the task",
    () => lab.host(1).docker("exec", `app_${service}.1`, "sh", "-ec", script),
    WAIT,
  );
/** These commands exit with 1 if they have something to report. */
const untilShown = (command: string, text: string) =>
  waitFor(
    `${text} in shoal ${command}`,
    async () => (await lab.host(1).tryRun(["shoal", ...command.split(" ")])).stdout.includes(text),
    WAIT,
  );
const holders = () => lab.host(2).engine("ps", "-aq", "--filter=label=shoal.hold=app_data");
const snapshotCount = async () =>
  (JSON.parse(await shoal(`volume snapshots app_${service} --json`)) as unknown[]).length;

/** The task takes a second to stop, and logs its start and end in the volume. */
async function deploy(
  backup: Record<string, string> = {},
  volume = "data",
  files = "files",
  flags: string[] = [],
) {
  const settings = {
    repository: join(lab.dir, "repository"),
    "password-secret": "key",
    image: RESTIC_IMAGE,
    keep: "last=1",
    ...backup,
  };
  const labels = Object.fromEntries(
    Object.entries(settings).map(([name, value]) => [`shoal.backup.${name}`, value]),
  );
  const script =
    "trap 'touch /tmp/stopping; sleep 2; echo end >> /data/log; exit' TERM; echo start >> /data/log; sleep 9999 & wait";
  const placement = { constraints: ["node.role==worker"] };
  const db = {
    image: "lab:latest",
    command: ["sh", "-c", script],
    volumes: [`${volume}:/data`],
    deploy: { labels: { ...labels, "shoal.stateful": "true", "shoal.listen": "none" }, placement },
  };
  const other = {
    image: "lab:latest",
    volumes: [`${files}:/files`],
    deploy: {
      labels: { ...labels, "shoal.backup.dump": undefined, "shoal.backup.load": undefined },
      placement,
    },
  };
  const stack = {
    services: { [service]: db, other },
    volumes: { [volume]: {}, files: {} },
    secrets: { key: { file: "./key" } },
  };
  writeFileSync(join(lab.dir, "app.yaml"), JSON.stringify(stack));
  await shoal(
    `stack deploy ${[...flags, "--resolve-image=never"].join(" ")} -c ${join(lab.dir, "app.yaml")} app`,
  );
}

async function createOnDevice(
  name: string,
  device: string,
  flags = ["--label=shoal.stateful=true"],
) {
  const labels = [
    `backup.repository=${join(lab.dir, "repository")}`,
    "backup.password-secret=key",
    `backup.image=${RESTIC_IMAGE}`,
  ].map((it) => `--label=shoal.${it}`);
  const options = ["type=none", "o=bind", `device=${device}`].map((it) => `volume-opt=${it}`);
  const mount = `--mount=source=${name},target=/data,${options.join()}`;
  const script = "trap 'echo end > /data/end; exit' TERM; touch /data/rows; sleep 9999 & wait";
  const create = [
    "service",
    "create",
    `--name=${name}`,
    "--no-resolve-image",
    mount,
    ...labels,
    ...flags,
  ];
  await lab.host(1).docker(...create, "lab:latest", "sh", "-c", script);
}

async function volumeDir(host: Host): Promise<string> {
  return dirname(await host.engine("volume", "inspect", "-f", "{{.Mountpoint}}", "app_data"));
}

async function reboot(host: Host, script: string): Promise<void> {
  await host.powerOff();
  await host.powerOn();
  await host.run(["sh", "-ec", script]);
  await host.startDockerd();
  await host.startAgent();
}

async function setUp(made: Lab): Promise<void> {
  lab = made;
  mkdirSync(join(lab.dir, "repository"));
  writeFileSync(join(lab.dir, "key"), "password");
  await Promise.all([importResticImage(lab, lab.hosts), formSwarm(lab, "worker")]);
  service = "db";
}

describeLab(
  "the identity of data",
  { hosts: 2, agents: true, isFullOnly: true, tools: ["restic"] },
  (made) => {
    let dir = "";
    beforeAll(async () => {
      await setUp(made());
      await deploy();
      await inTask("echo one | tee /data/rows");
      await shoal("volume backup app_db");
      dir = await volumeDir(lab.host(2));
    });

    test("after a power failure, a node without its volume starts no task, even without managers", async () => {
      const [manager, worker] = [lab.host(1), lab.host(2)];
      await manager.killAgent();
      await reboot(worker, `mv ${dir} ${lab.dir}/unmounted`);
      await waitFor(
        "the refusal",
        () => /volume app_data is (missing|not the one)/.test(worker.agentLog()),
        WAIT,
      );
      expect(await worker.engine("ps", "-q", "--filter", "name=app_db")).toBe("");
      await manager.startAgent();
      for (const command of ["alerts", "why app_db"])
        await untilShown(command, "shoal volume accept app_data --node h2");
      expect(await shoal("volume backup app_db --force").catch(reasonOf)).toContain(
        "bring its disk back",
      );

      await reboot(worker, `rm -rf ${dir}; mv ${lab.dir}/unmounted ${dir}`);
      expect(await inTask("cat /data/rows")).toBe("one");
    });

    test("an older disk waits for a decision, and its backups keep the newer snapshot", async () => {
      const worker = lab.host(2);
      const marker = () => worker.run(["cat", join(dir, "shoal-marker.json")]);
      await worker.run(["cp", "-a", dir, join(lab.dir, "older")]);
      const early = await worker.run(["cat", join(lab.dir, "older/shoal-marker.json")]);
      await inTask("echo two | tee /data/rows");
      await shoal("volume backup app_db");
      await waitFor("the next marker", async () => (await marker()) !== early, WAIT);
      await shoal("volume backup app_db");

      await reboot(worker, `rm -rf ${dir}; mv ${lab.dir}/older ${dir}`);
      await untilShown("volume ls", "lost (older data)");
      expect(await shoal("volume accept app_data --node h2")).toContain("for app_db.1");
      expect(await inTask("cat /data/rows")).toBe("one");
      await shoal("volume backup app_db");
      expect(await snapshotCount()).toBe(2);
    });

    test("a prune spares the volume of a task that has ended without the agent", async () => {
      const worker = lab.host(2);
      const agentPid = worker.pid("agent") ?? expect.unreachable();
      await waitFor("the holder", holders, WAIT);
      process.kill(agentPid, "SIGSTOP");
      try {
        await worker.engine("kill", await worker.engine("ps", "-q", "--filter=name=app_db"));
        await worker.engine("container", "prune", "-f");
        await worker.engine("volume", "prune", "-f");
        expect(await worker.engine("volume", "rm", "app_data").catch(reasonOf)).toContain("in use");
      } finally {
        process.kill(agentPid, "SIGCONT");
      }
      expect(await inTask("cat /data/rows")).toBe("one");
    });

    test("a prune spares the volume of a stopped slot", async () => {
      const worker = lab.host(2);
      await shoal("slots stop app_db 1");
      await worker.engine("container", "prune", "-f");
      await worker.engine("volume", "prune", "-f");
      expect(await worker.engine("volume", "rm", "app_data").catch(reasonOf)).toContain("in use");
      const pid = await worker.engine("inspect", "--format={{.State.Pid}}", await holders());
      expect(await worker.run(["cat", `/proc/${pid}/mountinfo`])).not.toContain("app_data");
      await worker.engine("stop", await holders());
      await waitFor(
        "another holder",
        () => worker.engine("ps", "-q", "--filter=label=shoal.hold=app_data"),
        WAIT,
      );
      await shoal("slots start app_db 1");
      await lab.host(1).docker("service", "scale", "app_db=0");
      await waitFor(
        "the last container to go",
        async () => !(await worker.engine("ps", "-aqf", "name=app_db")),
        WAIT,
      );
      await worker.engine("volume", "prune", "-f");
      await lab.host(1).docker("service", "scale", "--detach", "app_db=1");
      expect(await inTask("cat /data/rows")).toBe("one");
    });

    test("a pruned volume is restored by --all", async () => {
      await shoal("slots stop app_db 1");
      await deleteHeldVolume(lab.host(2), "app_data");
      await shoal("slots start app_db 1");
      await untilShown("volume ls", "lost (missing)");
      await shoal("volume backup app_other");
      await lab
        .host(1)
        .docker(
          "service",
          "update",
          "-d",
          ...BACKUP_KEYS.map((it) => `--label-rm=shoal.backup.${it}`),
          "app_db",
        );
      const { code, stdout } = await lab.host(1).tryRun(["shoal", "volume", "restore", "--all"]);
      expect([code, stdout]).toEqual([
        1,
        expect.stringContaining("app_db has no label shoal.backup.repository"),
      ]);
      await deploy({}, "data", "files", ["--detach"]);
      await shoal("volume restore --all");
      expect(await inTask("cat /data/rows")).toBe("one");
      expect(await shoal("volume restore --all")).toContain("no volume is lost");
    });

    test("a restore fails if the volume is pruned before its content is saved", async () => {
      const worker = lab.host(2);
      await inTask("echo later | tee /data/rows");
      const agentPid = worker.pid("agent") ?? expect.unreachable();
      const restore = lab.host(1).tryRun(["shoal", "volume", "restore", "app_db"]);
      await inTask("test -e /tmp/stopping");
      process.kill(agentPid, "SIGSTOP");
      try {
        await worker.engine("rm", "-f", await worker.engine("ps", "-lq", "--filter=name=app_db"));
        await deleteHeldVolume(worker, "app_data");
      } finally {
        process.kill(agentPid, "SIGCONT");
      }
      const { code, stdout, stderr } = await restore;
      expect([code, stdout + stderr]).toEqual([1, expect.stringContaining("has been deleted")]);
      await untilShown("volume ls", "lost (missing)");
      await shoal("volume restore app_db");
      expect(await inTask("cat /data/rows")).toBe("one");
    });

    test("a renamed service starts only after its former task has ended", async () => {
      await inTask(": > /data/log; echo cleared");
      service = "postgres";
      await deploy();
      expect(await inTask("grep -q start /data/log; cat /data/log")).toBe("end\nstart");
      expect(await snapshotCount()).toBe(2);
      await shoal("volume backup app_postgres");
    });

    test("the backup of another volume does not expire the former one's snapshot", async () => {
      await deploy({}, "pgdata");
      await shoal("volume backup app_postgres");
      expect((await shoal("volume snapshots app_postgres")).match(/app_(pg)?data/g)).toEqual([
        "app_data",
        "app_pgdata",
      ]);
    });

    test("a repository that has vanished fails the backup", async () => {
      const path = join(lab.dir, "repository");
      renameSync(path, `${path}.away`);
      mkdirSync(path);
      const failure = await shoal("volume backup app_postgres").catch(reasonOf);
      renameSync(`${path}.away`, path);
      expect(failure).toContain("earlier backups went there");
    });

    test("another service neither creates that repository again, nor makes the failure go away", async () => {
      const path = join(lab.dir, "repository");
      renameSync(path, `${path}.away`);
      mkdirSync(path);
      const first = await shoal("volume backup app_other").catch(reasonOf);
      await shoal("volume backup app_other --force");
      const failure = await shoal("volume backup app_postgres").catch(reasonOf);
      renameSync(path, `${path}.other`);
      renameSync(`${path}.away`, path);
      expect(first).toContain("earlier backups went there");
      expect(failure).toContain("is not the one to which volume");
      await shoal("volume backup app_other --force");
    });

    test("a vanished repository also fails the backup of the cluster state", async () => {
      const path = join(lab.dir, "state");
      mkdirSync(path);
      const enable = `cluster-backup enable --repository ${path} --image ${RESTIC_IMAGE} --password-file ${join(lab.dir, "key")}`;
      await shoal(enable);
      renameSync(path, `${path}.away`);
      mkdirSync(path);
      expect(await shoal("cluster-backup run").catch(reasonOf)).toContain(
        "earlier backups went there",
      );
      expect(readdirSync(path)).toEqual([]);
      await shoal(enable);
      renameSync(path, `${path}.other`);
      renameSync(`${path}.away`, path);
      expect(await shoal("cluster-backup run").catch(reasonOf)).toContain(
        "is not the one to which",
      );
      await shoal("cluster-backup disable");
    });

    test("a snapshot that lacks files is tagged, and a restore passes over it", async () => {
      const worker = lab.host(2);
      const wrapper =
        '#!/bin/sh\\n/real "$@" || exit\\n[ "$1" != backup ] || { echo unreadable >&2; exit 3; }\\n';
      const script = `r=$(which restic); mv $r /real; printf '${wrapper}' > $r; chmod +x $r`;
      await worker.engine(
        "run",
        "--name",
        "wrap",
        "--entrypoint",
        "sh",
        RESTIC_IMAGE,
        "-ec",
        script,
      );
      await worker.engine("commit", "wrap", "localhost/partial:1");
      await inTask("echo complete | tee /data/rows");
      await shoal("volume backup app_postgres");
      await inTask("echo partial | tee /data/rows");
      await deploy({ image: "localhost/partial:1" }, "pgdata");
      const failure = await shoal("volume backup app_postgres").catch(reasonOf);
      const [, id] = /saved snapshot (\w+).*lacks some files/.exec(failure) ?? [];
      await deploy({}, "pgdata");
      expect(await shoal("volume snapshots app_postgres")).toMatch(
        new RegExp(`${id} .*incomplete`),
      );
      await shoal("volume restore app_postgres");
      expect(await inTask("cat /data/rows")).toBe("complete");
    });

    test("a restore to another node stops the task before it overwrites storage that they share", async () => {
      const shared = join(lab.dir, "shared");
      mkdirSync(shared);
      await lab.host(1).docker("secret", "create", "key", join(lab.dir, "key"));
      await createOnDevice("nfs", shared);
      await shoal("volume backup nfs");
      const home = await lab.host(1).docker("service", "ps", "--format={{.Node}}", "nfs");
      await shoal(`volume restore nfs --slot 1 --node ${home === "h1" ? "h2" : "h1"}`);
      expect(readdirSync(shared)).toEqual(["rows"]);
      // A second replica writes to the same files from the other node.
      await lab.host(1).docker("service", "scale", "nfs=2");
      await shoal("volume restore nfs --slot 1");
      expect(readdirSync(shared)).toEqual(["rows"]);
    });

    test("a disk that is mounted under a running task is not taken for that task's data", async () => {
      const host = lab.host(1);
      const device = "/var/lib/shoal/late";
      await host.run(["mkdir", device]);
      await host.run(["mount", "--make-rshared", "/var/lib"]);
      const options = ["type=none", "o=bind", `device=${device}`].map((it) => `volume-opt=${it}`);
      const mount = `--mount=source=late,target=/data,${options.join()}`;
      const create = ["service", "create", "--name=late", "--no-resolve-image", mount];
      await host.docker(...create, "--constraint=node.hostname==h1", "lab:latest", "sleep", "9999");
      const dir = "/var/lib/docker/volumes/late";
      const read = `import { DISK_MARKERS } from ${JSON.stringify(MARKERS_MODULE)};
        const Options = { o: "bind", device: "${device}" };
        console.log(await DISK_MARKERS.read({ Mountpoint: "${dir}/_data", Options }) !== undefined);`;
      const hasMarker = () => host.run([process.execPath, "-e", read]);
      await waitUntil({ periodMs: 500, timeoutMs: 60_000 }, hasMarker, (it) => it === "true");
      await host.run(["mount", "-t", "tmpfs", "disk", device]);
      expect(await hasMarker()).toBe("true");
      await host.run(["touch", `${device}/disk`]);
      expect(await host.docker("exec", "late.1", "ls", "/data")).toBe("");
      await host.docker("service", "update", "--force", "late");
      expect(await hasMarker()).toBe("false");
      await host.docker("service", "rm", "late");
    });

    test("a restore leaves a disk alone that has come back under a running task", async () => {
      const host = lab.host(1);
      const [device, image] = ["/var/lib/shoal/back", join(lab.dir, "back.img")];
      const sh = (script: string) => host.run(["sh", "-ec", script]);
      const scale = (count: number) => host.docker("service", "scale", `back=${count}`);
      await sh(
        `truncate -s 32M ${image}; mkfs.ext4 -q ${image}; mkdir ${device}; mount -o loop ${image} ${device}`,
      );
      await createOnDevice("back", device, ["--constraint=node.hostname==h1"]);
      await waitFor("a backup", () => shoal("volume backup back"), WAIT);
      await scale(0);
      await waitFor(
        "the disk to be free",
        async () => await sh(`echo later > ${device}/rows; umount ${device}; echo free`),
        WAIT,
      );
      await scale(1);
      await untilShown("volume ls back", "lost (other data)");
      await sh(`mount -o loop ${image} ${device}`);
      expect(await shoal("volume restore back --all").catch(reasonOf)).toContain("has come back");
      expect(await sh(`cat ${device}/rows`)).toBe("later");
      await untilShown("volume ls back", "lost (returned)");
      await host.docker("service", "rm", "back");
    });

    test("a dump that hangs blocks no other service, and is ended", async () => {
      await deploy({ dump: "echo x; sleep 3000" }, "pgdata");
      const id = await shoal("volume backup app_postgres --detach");
      await inTask("ps | grep 'sleep 300[0]'");
      expect(await shoal("volume restore app_other")).toContain("restored snapshot");
      expect(await shoal("volume backup app_other")).toContain("another dump is still running");
      await shoal(`operation cancel ${id}`).catch(reasonOf);
      await inTask("if ps | grep -q 'sleep 300[0]'; then exit 1; fi; echo ended");
      await shoal("volume backup app_other");

      await deploy({ dump: "echo x; sleep 3000", timeout: "20s" }, "pgdata");
      expect(await shoal("volume backup app_postgres").catch(reasonOf)).toContain(
        "the dump command did not finish within 20 s",
      );
      await inTask("if ps | grep -q 'sleep 300[0]'; then exit 1; fi; echo ended");
    });

    test.each(["runs", "has died too"])(
      "restic does not outlive a restart of the engine if the agent %s",
      async (agent) => {
        const worker = lab.host(2);
        await deploy({}, "pgdata");
        await inTask("truncate -s 900G /data/sparse");
        await shoal(`volume backup app_${service} --detach`);
        const job = () => worker.engine("ps", "-q", "--filter=label=shoal.sandbox");
        const isSaving = async () => (await worker.engine("top", await job())).includes(" backup ");
        await waitFor("restic", isSaving, WAIT);
        const id = await job();
        const pid = await worker.engine("inspect", "--format={{.State.Pid}}", id);
        await worker.killDockerd();
        if (agent !== "runs") await worker.killAgent("SIGKILL");
        const isGone = async () => (await worker.tryRun(["test", "-e", `/proc/${pid}`])).code !== 0;
        if (agent === "runs") await waitFor("the end of restic", isGone, WAIT);
        await worker.startDockerd();
        await worker.run(["rm", "/var/lib/docker/volumes/app_pgdata/_data/sparse"]);
        if (agent !== "runs") await worker.startAgent();
        await waitFor("the end of restic", isGone, WAIT);
        const isIdle = async () => !(await shoal("operation ls --json")).includes('"running"');
        await waitFor("the end of the backup", isIdle, WAIT);
      },
    );

    test("a task's start ends a backup for which it was stopped", async () => {
      const worker = lab.host(2);
      const stray = "run -d --network=none --label=shoal.sandbox=stopped -v app_pgdata:/data:ro";
      await worker.engine(...stray.split(" "), "lab:latest", "sleep", "999");
      await lab.host(1).docker("service", "update", "--force", `app_${service}`);
      expect(await worker.engine("ps", "-aq", "--filter=label=shoal.sandbox")).toBe("");
    });

    test("a silent dump lets another service save the same volume, and still completes", async () => {
      await deploy({ dump: "echo x; until [ -e /tmp/go ]; do sleep 1; done" }, "pgdata", "pgdata");
      await shoal("volume backup app_other --force");
      const id = await shoal("volume backup app_postgres --detach");
      await inTask("ps | grep '/tmp/g[o]'");
      expect(await shoal("volume backup app_other")).toContain("another dump is still running");
      await inTask("touch /tmp/go; echo done");
      expect(await shoal(`operation wait ${id}`)).toContain("saved snapshot");
    });

    test("a dump that succeeds while its task is being stopped saves nothing", async () => {
      const dump = "echo x; until [ -e /tmp/stopping ]; do sleep 0.1; done";
      await deploy({ dump }, "pgdata");
      const count = await snapshotCount();
      const id = await shoal("volume backup app_postgres --detach");
      await inTask("ps | grep 'unti[l] '");
      await lab.host(1).docker("service", "update", "--force", "app_postgres");
      expect(await shoal(`operation wait ${id}`).catch(reasonOf)).toContain("was stopped during");
      expect(await snapshotCount()).toBe(count);
    });

    test("the lock of a dump that was killed does not fail another service's retention", async () => {
      await deploy({ dump: "echo x; sleep 3000" }, "pgdata");
      const id = await shoal("volume backup app_postgres --detach");
      await inTask("ps | grep 'sleep 300[0]'");
      const locks = () => readdirSync(join(lab.dir, "repository", "locks"));
      await waitFor("the dump's lock", () => locks().length > 0, WAIT);
      const worker = lab.host(2);
      await worker.engine("rm", "-f", await worker.engine("ps", "-q", "-f", "name=shoal-backup-"));
      await shoal(`operation wait ${id}`).catch(reasonOf);
      await waitFor("the removal of the lock", () => locks().length === 0, WAIT);
      await shoal("volume backup app_other");
      expect(locks()).toEqual([]);
    });

    test("the repetition of a cancelled restore names the snapshot of the previous content", async () => {
      const labels = [
        `repository=${join(lab.dir, "repository")}`,
        "password-secret=key",
        `image=${RESTIC_IMAGE}`,
      ];
      const create =
        "service create --name=undone --no-resolve-image --mount=source=undone,target=/data";
      const flags = labels.map((it) => `--label=shoal.backup.${it}`);
      const script = "trap exit TERM; sleep 9999 & wait";
      await lab
        .host(1)
        .docker(
          ...create.split(" "),
          ...flags,
          "--label=shoal.stateful=true",
          "--constraint=node.role==worker",
          "lab:latest",
          "sh",
          "-c",
          script,
        );
      await lab.host(1).docker("service", "update", ...SLOW_LOAD, "undone");
      await shoal("volume backup undone");
      await lab.host(1).docker("exec", "undone.1", "touch", "/data/later");
      const id = await shoal("volume restore undone --detach");
      const isLoading = async () =>
        (await lab.host(2).tryRun(["test", "-e", "/var/lib/docker/volumes/undone/_data/loading"]))
          .code === 0;
      await waitFor("the load", isLoading, WAIT);
      await shoal(`operation cancel ${id}`).catch(reasonOf);
      const [, previous] =
        /the previous content \(.*? (\w+)\)/.exec(await shoal("why undone")) ?? [];
      expect(await shoal("volume restore undone")).toContain(
        `the previous content is snapshot ${previous}`,
      );
      await lab.host(1).docker("service", "rm", "undone");
    });

    test("--all keeps a disk that has outlived its host", async () => {
      const disk = join(lab.dir, "disk");
      mkdirSync(disk);
      await lab.host(1).docker("service", "rm", "nfs");
      await shoal("stack rm app");
      await lab.host(1).docker("node", "update", "--availability=pause", "h1");
      await createOnDevice("attached", disk);
      await lab.host(1).docker("node", "update", "--availability=active", "h1");
      await shoal("volume backup attached");
      writeFileSync(join(disk, "later"), "");
      await lab.host(2).powerOff();
      const state = () => lab.host(1).docker("node", "inspect", "-f", "{{.Status.State}}", "h2");
      await waitFor("h2 to be down", async () => (await state()) === "down", WAIT);
      const { stdout, stderr } = await lab.host(1).tryRun(["shoal", "volume", "restore", "--all"]);
      const advice = "slots move attached 1 --node h1";
      expect(stdout + stderr).toContain(advice);
      await shoal(advice);
      const list = () => lab.host(1).docker("exec", "attached.1", "ls", "/data");
      expect(await waitFor("the task", list, WAIT)).toContain("later");
    });
  },
);

describeLab(
  "disks that change during a restore",
  { hosts: 2, agents: true, isFullOnly: true },
  (made) => {
    beforeAll(() => setUp(made()));

    test("a disk that returns during a restore is saved before it is overwritten", async () => {
      const worker = lab.host(2);
      await deploy({
        dump: "cat /data/rows",
        load: "touch /data/loading; sleep 9; cat >/data/rows",
      });
      await inTask("echo one | tee /data/rows");
      await shoal("volume backup app_db");
      const dir = await volumeDir(worker);
      await inTask("echo later | tee /data/rows");
      await worker.run(["cp", "-a", dir, join(lab.dir, "newest")]);
      await inTask("echo other | tee /data/rows");
      const restore = lab
        .host(1)
        .tryRun(["shoal", "volume", "restore", "app_db"], { timeoutMs: LONG_HANG_MS });
      const isLoading = async () =>
        (await worker.tryRun(["test", "-e", `${dir}/_data/loading`])).code === 0;
      await waitFor("the load", isLoading, WAIT);
      await reboot(worker, `rm -rf ${dir}; mv ${lab.dir}/newest ${dir}`);
      const { stdout, stderr } = await restore;
      const [, undo = stdout + stderr] = /may be newer: "shoal (.*?)"/.exec(stdout + stderr) ?? [];
      expect(await inTask("cat /data/rows")).toBe("one");
      await shoal(undo);
      expect(await inTask("cat /data/rows")).toBe("later");
    });

    test.each(["bind", "plain"])(
      "a task never sees a disk that is mounted at a user's %s volume",
      async (name) => {
        const host = lab.host(1);
        const path = name === "bind" ? "/var/lib/shoal/own" : "/var/lib/docker/volumes/plain/_data";
        const options = name === "bind" ? ["-otype=none", "-oo=bind", `-odevice=${path}`] : [];
        await host.run(["mount", "--make-rshared", "/var/lib"]);
        await host.engine("volume", "create", ...options, name);
        await host.run(["mkdir", "-p", path]);
        const create = [
          "service",
          "create",
          `--name=${name}`,
          "--no-resolve-image",
          "--stop-grace-period=1s",
        ];
        const settings = [
          `--mount=source=${name},target=/my data`,
          "--constraint=node.hostname==h1",
        ];
        await host.docker(...create, ...settings, "lab:latest", "sleep", "9999");
        await waitFor(
          "the marker",
          () => host.run(["ls", `/var/lib/docker/volumes/${name}/shoal-marker.json`]),
          WAIT,
        );
        await host.run(["mount", "-t", "tmpfs", "disk", path]);
        await host.run(["touch", `${path}/disk`]);
        const list = () => host.docker("exec", `${name}.1`, "ls", "/my data");
        expect(await list()).toBe("");
        const accept = () => shoal(`volume accept ${name} --node h1`).catch(reasonOf);
        if (name === "plain") {
          await untilShown("volume ls plain", "lost (other data)");
          expect(await accept()).toContain("restart it first");
        }
        await host.docker("service", "update", "--force", name);
        expect(await list()).toBe("disk");
        await untilShown(`volume ls ${name}`, "lost (other data)");
        expect(await accept()).toContain(`for ${name}.1`);
        await host.docker("service", "rm", name);
      },
    );

    test("a restore leaves a disk alone that is mounted at a user's volume meanwhile", async () => {
      const host = lab.host(1);
      const device = "/var/lib/shoal/returning";
      await host.run(["mkdir", device]);
      await host.engine(
        "volume",
        "create",
        "-otype=none",
        "-oo=bind",
        `-odevice=${device}`,
        "returning",
      );
      await host.docker("secret", "create", "key", join(lab.dir, "key"));
      await host.docker("node", "update", "--availability=pause", "h2");
      await createOnDevice("returning", device);
      await host.docker("service", "update", ...SLOW_LOAD, "returning");
      await shoal("volume backup returning");
      const restore = host.tryRun(["shoal", "volume", "restore", "returning"], {
        timeoutMs: LONG_HANG_MS,
      });
      const isLoading = async () =>
        (await host.tryRun(["test", "-e", `${device}/loading`])).code === 0;
      await waitFor("the load", isLoading, WAIT);
      await host.run(["sh", "-ec", `mount -t tmpfs disk ${device}; echo newest > ${device}/rows`]);
      const { stdout, stderr } = await restore;
      expect(stdout + stderr).toContain("was unmounted or replaced during the restore");
      expect(await host.run(["cat", `${device}/rows`])).toBe("newest");
      await host.docker("service", "rm", "returning");
    });

    test("an older image of a data disk waits for a decision, also after a move", async () => {
      const host = lab.host(2);
      const [image, data] = [join(lab.dir, "data.img"), "/var/lib/docker/volumes/own/_data"];
      const sh = (script: string) => host.run(["sh", "-ec", script]);
      const stop = () => shoal("slots stop own 1");
      // The agent may be writing the marker.
      const unmount = () => waitFor("the disk", () => sh(`umount ${data}; echo free`), WAIT);
      await host.engine("volume", "create", "own");
      await sh(`truncate -s 128M ${image}; mkfs.ext4 -q ${image}; mount -o loop ${image} ${data}`);
      await lab.host(1).docker("node", "update", "--availability=active", "h2");
      const create = [
        "service",
        "create",
        "--name=own",
        "--no-resolve-image",
        "--stop-grace-period=1s",
      ];
      const settings = ["--mount=source=own,target=/data", "--label=shoal.stateful=true"];
      await lab.host(1).docker(...create, ...settings, "lab:latest", "sleep", "9999");
      for (const node of ["h1", "h2"]) await shoal(`slots move own 1 --node ${node} --with-data`);
      await stop();
      await unmount();
      await sh(`cp ${image} ${image}.old; mount -o loop ${image} ${data}`);
      await shoal("slots start own 1");
      const inOwn = (script: string) =>
        waitFor("the task", () => lab.host(1).docker("exec", "own.1", "sh", "-ec", script), WAIT);
      await inOwn("echo newer | tee /data/rows");
      await stop();
      await unmount();
      await sh(`mount -o loop ${image}.old ${data}`);
      await shoal("slots start own 1");
      await untilShown("volume ls own", "lost (older data)");
      expect(await host.engine("ps", "-q", "--filter", "name=own")).toBe("");
      await unmount();
      await sh(`mount -o loop ${image} ${data}`);
      expect(await inOwn("cat /data/rows")).toBe("newer");

      await lab.host(1).killAgent();
      const running = () => host.engine("ps", "-q", "--filter", "name=own");
      await sh(`mount -o loop ${image}.old ${data}`);
      await host.engine("restart", await running());
      await waitFor(
        "the node to stop the task by itself",
        async () => (await running()) === "",
        WAIT,
      );
      await unmount();
      await lab.host(1).startAgent();
      expect(await inOwn("cat /data/rows")).toBe("newer");
      await lab.host(1).docker("service", "rm", "own");
      await lab.host(1).docker("node", "update", "--availability=pause", "h2");
    });

    test("deleting a volume erases no disk that is mounted in it", async () => {
      const host = lab.host(1);
      await host.engine("volume", "create", "holder");
      const dir = await host.engine("volume", "inspect", "--format={{.Mountpoint}}", "holder");
      await host.run(["sh", "-ec", `mount -t tmpfs disk ${dir}; echo row > ${dir}/rows`]);
      await waitFor("its record", async () => (await shoal("volume ls")).includes("holder"), WAIT);
      const remove = () => shoal("volume rm holder --node h1 --force");
      expect(await remove().catch(reasonOf)).toContain("a disk is mounted");
      expect(await host.run(["sh", "-ec", `cat ${dir}/rows; umount ${dir}`])).toBe("row");
      await remove();
    });

    test("a prune that can only empty a volume's disk is a loss, unlike its task's own cleanup", async () => {
      const host = lab.host(1);
      const sh = (script: string) => host.run(["sh", "-ec", script]);
      await host.engine("volume", "create", "spool");
      const dir = await host.engine("volume", "inspect", "--format={{.Mountpoint}}", "spool");
      await sh(`mount -t tmpfs disk ${dir}; touch ${dir}/rows`);
      const settings = ["--mount=source=spool,target=/data", "--label=shoal.stateful=true"];
      const create = ["service", "create", "--name=spool", "--no-resolve-image", ...settings];
      await host.docker(...create, "--constraint=node.hostname==h1", "lab:latest");
      const isFilled = async () => (await sh(`ls ${dirname(dir)}`)).includes("shoal-filled");
      const recorded = (hasFiles: boolean) =>
        waitFor("a report", async () => (await isFilled()) === hasFiles, WAIT);
      await recorded(true);
      await sh(`rm ${dir}/rows`);
      await recorded(false);
      await sh(`touch ${dir}/rows`);
      await recorded(true);
      expect(await shoal("volume ls spool")).toContain("in use");
      await host.docker("service", "scale", "spool=0");
      const prune = async () => {
        const held = await host.engine("ps", "-aq", "--filter=label=shoal.hold=spool");
        if (held) await host.engine("rm", "--force", held);
        await host.engine("container", "prune", "--force");
        await host.engine("volume", "rm", "spool").catch(reasonOf);
        return (await sh(`ls ${dir}`)) === "";
      };
      await waitFor("the prune", prune, WAIT);
      await host.docker("service", "scale", "--detach", "spool=1");
      const isLost = async () => (await shoal("why spool")).includes("shoal volume accept");
      await waitFor("the loss", isLost, WAIT);
      expect(await host.engine("ps", "--quiet", "--filter=name=spool")).toBe("");
      await host.docker("service", "rm", "spool");
      await sh(`umount ${dir}`);
    });

    test("another file system on a block device has no marker", async () => {
      const image = `/dev/shm/${basename(lab.dir)}.img`;
      const script = `import { DISK_MARKERS, stampVolume } from ${JSON.stringify(MARKERS_MODULE)};
        const Options = { type: "ext4", device: "${image}" };
        const volume = { Mountpoint: "${lab.dir}/_data", Options };
        const format = () => Bun.spawnSync(["mkfs.ext4", "-qF", "${image}", "8M"]);
        const hasMarker = async () => (await DISK_MARKERS.read(volume)) !== undefined;
        format();
        await stampVolume(volume);
        const before = await hasMarker();
        format();
        console.log(before, await hasMarker());
        await Bun.file("${image}").delete();`;
      expect(await lab.host(1).run([process.execPath, "-e", script])).toBe("true false");
    });

    test("a restore fails if its disk goes away, and no task starts on the mount point later", async () => {
      const host = lab.host(1);
      const [disk, device] = ["/var/lib/shoal/disk", "/var/lib/shoal/mnt"];
      const mount = () => host.run(["mount", "--bind", disk, device]);
      await host.run(["mkdir", disk, device]);
      await mount();
      await createOnDevice("bound", device);
      await host.docker("service", "update", ...SLOW_LOAD, "bound");
      await shoal("volume backup bound");
      const restore = () =>
        host.tryRun(["shoal", "volume", "restore", "bound"], { timeoutMs: LONG_HANG_MS });
      const interrupted = restore();
      const isLoading = async () =>
        (await host.tryRun(["test", "-e", `${disk}/loading`])).code === 0;
      await waitFor("the load", isLoading, WAIT);
      await host.run(["umount", "-l", device]);
      const { stdout, stderr } = await interrupted;
      expect(stdout + stderr).toContain("was unmounted or replaced during the restore");

      await mount();
      await host.docker("service", "scale", "--detach", "bound=0");
      expect((await restore()).code).toBe(0);
      await host.run(["umount", device]);
      await host.docker("service", "scale", "--detach", "bound=1");
      await untilShown("volume ls bound", "lost (other data)");
      expect(await host.run(["ls", device])).toBe("");
    });
  },
);

describeLab(
  "a dump of a read-only volume",
  { hosts: 2, agents: true, isFullOnly: true, tools: ["restic"] },
  (made) => {
    test("fails while that is lost, and expires no dump of its former data", async () => {
      await setUp(made());
      await deploy();
      await inTask("echo one | tee /data/rows");
      const flags = [
        "--mount-add=source=app_data,target=/r,readonly",
        "--label-add=shoal.backup.dump=ls -a /r",
      ];
      await lab.host(1).docker("service", "update", "--restart-delay=1s", ...flags, "app_other");
      const backUp = () => shoal("volume backup app_other").catch(reasonOf);
      service = "other";
      await backUp();
      await backUp();
      expect(await snapshotCount()).toBe(1);
      await reboot(lab.host(2), `mv ${await volumeDir(lab.host(2))} ${lab.dir}/unmounted`);
      await untilShown("volume ls app_data", "lost (other data)");
      await inTask("echo running");
      expect(await backUp()).toContain("volume app_data");
      await shoal("volume accept app_data --node h2");
      await backUp();
      expect(await snapshotCount()).toBe(2);
    });

    test("does the same for a host directory", async () => {
      const update = (...flags: string[]) => lab.host(1).docker("service", "update", ...flags);
      const mount = "--mount-add=type=bind,source=/var/lib/rows,target=/rows";
      const backUp = () => shoal("volume backup app_other").catch(reasonOf);
      await lab.host(2).run(["sh", "-ec", "mkdir /var/lib/rows; touch /var/lib/rows/1"]);
      await Promise.all([update(mount, "app_db"), update(`${mount},readonly`, "app_other")]);
      await backUp();
      const count = await snapshotCount();
      await reboot(lab.host(2), "cd /var/lib; mv rows unmounted; mkdir rows");
      await untilShown("why app_db", "/var/lib/rows on h2 is missing");
      await inTask("echo running");
      expect(await backUp()).toContain("/var/lib/rows is missing");
      await shoal("slots move app_db 1 --node h2");
      await untilShown("slots ls app_db", "running");
      await backUp();
      expect(await snapshotCount()).toBe(count + 1);
    });
  },
);
