/** A host directory whose disk is missing or older, and the commands that end the wait. */
import { beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const DISK = "/var/lib/disk";
const WAIT = { intervalMs: 300 };
let lab: Lab;
let name = "db";

const shoal = (line: string) => lab.host(1).run(["shoal", ...line.split(" ")]);
/** These commands exit with 1 if they have something to report. */
const shown = async (line: string) =>
  (await lab.host(1).tryRun(["shoal", ...line.split(" ")])).stdout;
const untilShown = (line: string, text: string) =>
  waitFor(`${text} in shoal ${line}`, async () => (await shown(line)).includes(text), WAIT);
const onWorker = (script: string) => lab.host(2).run(["sh", "-ec", `cd ${lab.dir}; ${script}`]);
const running = (service = name) => lab.host(2).engine("ps", "-q", `--filter=name=app_${service}`);
const inTask = (script: string) =>
  waitFor(
    "the task",
    async () => lab.host(2).engine("exec", await running(), "sh", "-ec", script),
    WAIT,
  );
const addRow = (row: string) =>
  inTask(`echo ${row} >> /data/rows; sync /data/rows; xargs < /data/rows`);
const mount = (image: string) => `mount -o loop ${image} ${DISK}`;

async function deploy() {
  const service = (path: string, mode: string) => ({
    image: "lab:latest",
    volumes: [`${DISK}/${path}:/data`],
    deploy: {
      mode,
      labels: { "shoal.listen": "none" },
      placement: { constraints: ["node.role==worker"] },
      restart_policy: { delay: "1s" },
    },
  });
  const services = { [name]: service("db", "replicated"), web: service("uploads", "global") };
  const path = join(lab.dir, "compose.yaml");
  writeFileSync(path, JSON.stringify({ name: "app", services }));
  await shoal(`deploy --yes --detach -f ${path}`);
}

async function reboot(script: string): Promise<void> {
  const worker = lab.host(2);
  await worker.powerOff();
  await worker.powerOn();
  // The engine mounts its directory over itself, which would hide a disk in a volume.
  await worker.startDockerd();
  await onWorker(script);
  await worker.startAgent();
}

async function expectWait(reason: string): Promise<void> {
  await untilShown(
    `why app_${name}`,
    `does not start, because the host directory ${DISK}/db on h2 ${reason}`,
  );
  await untilShown("alerts", `shoal slots move app_${name} 1 --node h2`);
  expect(await running()).toBe("");
}

describeLab("host directories", { hosts: 2, agents: true, isFullOnly: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker");
    await onWorker(`truncate -s 32M disk; mkfs.ext4 -q disk; mkdir ${DISK}; ${mount("disk")}`);
    await deploy();
    await addRow("one");
    await waitFor("both marks", () =>
      onWorker(
        `for it in db uploads; do getfattr -m ^trusted.shoal ${DISK}/$it | grep shoal; done`,
      ),
    );
  });

  test("a reboot with the disk needs no decision", async () => {
    await reboot(mount("disk"));
    expect(await addRow("two")).toBe("one two");
    expect(await shown("why app_db")).not.toContain("host directory");
  });

  test("without its disk, a stateful task waits, even without managers or under a new name", async () => {
    await waitFor("the other service", () => running("web"), WAIT);
    await lab.host(1).killAgent();
    await reboot("true");
    await waitFor("the other service", () => running("web"), WAIT);
    await lab.host(1).startAgent();
    await expectWait("is missing");
    name = "store";
    await deploy();
    await expectWait("is missing");
    expect(await onWorker(`ls ${DISK}`)).toBe("uploads");
    await onWorker(mount("disk"));
    expect(await addRow("three")).toBe("one two three");
  });

  test("another service has an alert until a user ends it", async () => {
    await lab.host(1).docker("service", "update", "--force", "app_web");
    const command = "slots move app_web 1 --node h2";
    await untilShown("why app_web", command);
    await untilShown("alerts", command);
    await shoal(command);
    await lab.host(1).docker("service", "update", "--force", "app_web");
    expect(await shown("why app_web")).not.toContain(command);
  });

  test("a host that has gone back as a whole starts the task only after a decision", async () => {
    await reboot(`cp disk older; cp -a /var/lib/shoal agent; ${mount("disk")}`);
    await addRow("four");
    await lab.host(1).docker("service", "update", "--force", "app_store");
    await reboot(`rm -r /var/lib/shoal; cp -a agent /var/lib/shoal; ${mount("older")}`);
    await expectWait("has gone back to an older state");
    await shoal("slots move app_store 1 --node h2");
    expect(await addRow("five")).toBe("one two three five");
  });

  test("the task does not return to the disk that was given up", async () => {
    await reboot(mount("disk"));
    await expectWait("has gone back to an older state");
    await reboot(mount("older"));
    expect(await addRow("six")).toBe("one two three five six");
  });

  test("a container that a user restarts without the disk is stopped", async () => {
    const id = await running();
    await lab.host(2).killAgent();
    await onWorker(`umount -l ${DISK}; mkdir ${DISK}/db`);
    await lab.host(2).engine("restart", id);
    await lab.host(2).startAgent();
    await waitFor("the stop", async () => (await running()) === "", WAIT);
    await expectWait("is missing");
    await reboot(mount("older"));
    expect(await addRow("seven")).toBe("one two three five six seven");
  });

  test("a disk that goes back within a task's run is recognized", async () => {
    const markOf = () => onWorker(`getfattr -dm ^trusted.shoal ${DISK}/db`);
    await onWorker(`fsfreeze -f ${DISK}; cp older disk; fsfreeze -u ${DISK}`);
    const before = await markOf();
    await addRow("eight");
    await waitFor("the next mark", async () => (await markOf()) !== before, WAIT);
    // The agent's record follows the mark.
    await shown("why app_store");
    await reboot(mount("disk"));
    await expectWait("has gone back to an older state");
    await reboot(mount("older"));
    expect(await addRow("nine")).toEndWith("eight nine");
  });

  test("a copy that replaces the directory under a running task is older", async () => {
    await onWorker(`cd ${DISK}; cp -a db copy; mv db original; mv copy db`);
    await addRow("ten");
    await lab.host(1).docker("service", "update", "--force", "--detach", "app_store");
    await expectWait("has gone back to an older state");
    await onWorker(`cd ${DISK}; rm -r db; mv original db`);
    expect(await addRow("eleven")).toEndWith("ten eleven");
  });

  test("a directory that is deleted after its stack starts afresh", async () => {
    await shoal("stack rm app");
    await waitFor("the stop", async () => (await running()) === "", WAIT);
    await onWorker(`rm -r ${DISK}/db`);
    await deploy();
    expect(await addRow("new")).toBe("new");
  });

  test("an image with another data directory is rolled back, unless a job copies all rows there", async () => {
    const script = "mkdir -p $$PGDATA; while echo row >> $$PGDATA/rows; do sleep 0.2; done";
    const placement = { constraints: ["node.role==worker"] };
    const deployImage = async (version: number, copy?: string) => {
      const image = `localhost/pg:${version}`;
      const base = await lab.host(2).engine("create", "lab:latest");
      await lab.host(2).engine("commit", `--change=ENV PGDATA=/data/${version}`, base, image);
      const common = { volumes: ["data:/data"], deploy: { placement } };
      const db = {
        ...common,
        image,
        command: ["sh", "-c", script],
        stop_grace_period: "1s",
        deploy: { labels: { "shoal.listen": "none" }, placement },
        ...(copy && { depends_on: { upgrade: { condition: "service_completed_successfully" } } }),
      };
      const upgrade = copy && { upgrade: { ...common, image, command: ["sh", "-c", copy] } };
      const path = join(lab.dir, "pg.yaml");
      const services = { db, ...upgrade };
      writeFileSync(path, JSON.stringify({ name: "pg", services, volumes: { data: {} } }));
      return lab.host(1).tryRun(["shoal", "deploy", "--yes", "--stable=1", "-f", path]);
    };
    const inDb = async (command: string) => {
      const container = await lab.host(2).engine("ps", "-q", "--filter=name=pg_db");
      return lab.host(2).engine("exec", container, "sh", "-ec", command);
    };
    expect(await deployImage(17)).toMatchObject({ code: 0 });
    const { code, stdout, stderr } = await deployImage(18);
    expect(stdout + stderr).toContain("sets PGDATA to /data/18, which is empty");
    expect(code).toBe(1);
    expect(await inDb("ls /data")).toBe("17");

    const copy = "cp -a /data/17 /data/18; wc -l < /data/18/rows > /data/copied; sleep 2";
    expect(await deployImage(18, copy)).toMatchObject({ code: 0 });
    expect(await inDb("cat /data/copied")).toBe(await inDb("wc -l < /data/17/rows"));
  });

  test("a rollback does not start a database whose files a failed job has moved away", async () => {
    const placement = { constraints: ["node.role==worker"] };
    const deployJob = (script?: string) => {
      const common = { image: "lab:latest", volumes: ["data:/data"] };
      const db = {
        ...common,
        environment: { PGDATA: "/data/pg", VERSION: script ? "2" : "1" },
        command: ["sh", "-c", "mkdir -p $$PGDATA; touch $$PGDATA/rows; sleep 1000"],
        stop_grace_period: "1s",
        deploy: { labels: { "shoal.listen": "none" }, placement },
        ...(script && { depends_on: { upgrade: { condition: "service_completed_successfully" } } }),
      };
      const upgrade = script && { upgrade: { ...common, command: ["sh", "-c", script] } };
      const path = join(lab.dir, "moved.yaml");
      writeFileSync(
        path,
        JSON.stringify({ name: "mv", services: { db, ...upgrade }, volumes: { data: {} } }),
      );
      return shoal(`deploy --yes --stable=1 ${script ? "--detach " : ""}-f ${path}`);
    };
    const dir = "/var/lib/docker/volumes/mv_data/_data";
    const task = () => lab.host(2).engine("ps", "-q", "--filter=name=mv_db");
    await deployJob();
    await deployJob("mv /data/pg /data/old; exit 1");
    await untilShown("alerts", "shoal volume accept mv_data --node h2");
    expect([await task(), await onWorker(`ls ${dir}`)]).toEqual(["", "old"]);
    await onWorker(`mv ${dir}/old ${dir}/pg`);
    await shoal("volume accept mv_data --node h2");
    await waitFor("the task", task, WAIT);
  });

  test("docker stack deploy runs a copy job between the two versions of a database, and only once", async () => {
    const placement = { constraints: ["node.role==worker"] };
    const send = (volume: string, copy?: string) => {
      const db = {
        image: "lab:latest",
        command: ["sh", "-c", "while echo row >> /data/rows; do sleep 0.2; done"],
        stop_grace_period: "1s",
        volumes: [`${volume}:/data`],
        deploy: { labels: { "shoal.stateful": "true", "shoal.listen": "none" }, placement },
      };
      const upgrade = copy && {
        image: "lab:latest",
        command: ["sh", "-ec", copy],
        volumes: ["old:/old:ro", "new:/new"],
        deploy: { mode: "replicated-job", placement },
      };
      const path = join(lab.dir, "swarm.yaml");
      const services = { db, ...(upgrade && { upgrade }) };
      writeFileSync(
        path,
        JSON.stringify({ version: "3.8", services, volumes: { old: {}, new: {} } }),
      );
      return lab.host(1).docker("stack", "deploy", "--resolve-image=never", "-c", path, "sw");
    };
    const read = (script: string) =>
      waitFor(script, () => onWorker(`cd /var/lib/docker/volumes; ${script}`), WAIT);
    await send("old");
    await read("head -n 1 sw_old/_data/rows");
    const copy = "sleep 3; test ! -e /new/rows; cp /old/rows /new; cp /old/rows /new/copied";
    await send("new", copy);
    await read("test sw_new/_data/rows -nt sw_new/_data/copied; echo started");
    expect(
      await onWorker("cd /var/lib/docker/volumes; cmp sw_old/_data/rows sw_new/_data/copied"),
    ).toBe("");
    await send("new", `${copy}; true`);
    await untilShown("alerts", "job sw_upgrade could replace the data of service sw_db");
  });

  test("a node rejects the dump of a job that has been removed, until a label allows it", async () => {
    const placement = { constraints: ["node.role==worker"] };
    const send = (volume: string, job: string, labels = {}) => {
      const load = "[ -e rows ] || cat /docker-entrypoint-initdb.d/rows > rows || true";
      const db = {
        image: "lab:latest",
        command: [
          "sh",
          "-c",
          `cd /var/lib/db; ${load}; while echo row >> rows; do sleep 0.2; done`,
        ],
        stop_grace_period: "1s",
        volumes: [`${volume}:/var/lib/db`, "dump:/docker-entrypoint-initdb.d:ro"],
        deploy: { labels: { "shoal.listen": "none", ...labels }, placement },
      };
      const dump = {
        image: "lab:latest",
        command: ["sh", "-ec", "[ -s /dump/rows ] || cp /old/rows /dump"],
        volumes: ["old:/old:ro", "dump:/dump"],
        deploy: { mode: "replicated-job", placement },
      };
      const path = join(lab.dir, "kept.yaml");
      const services = { db, ...(job && { [job]: dump }) };
      const volumes = { old: {}, new: {}, dump: {} };
      writeFileSync(path, JSON.stringify({ version: "3.8", services, volumes }));
      const flags = ["--prune", "--resolve-image=never", "-c", path];
      return lab.host(1).docker("stack", "deploy", ...flags, "kept");
    };
    const untilRows = (volume: string) =>
      waitFor(
        volume,
        () => onWorker(`head -n 1 /var/lib/docker/volumes/kept_${volume}/_data/rows`),
        WAIT,
      );
    await send("old", "");
    await untilRows("old");
    await send("old", "rehearsal");
    await untilRows("dump");
    await send("old", "");
    await Bun.sleep(1_000);
    await send("new", "");
    await untilShown("why kept_db", "kept_dump/_data that cannot have the last");
    const [, path] = /shoal\.start-on=(\S+)/.exec(await shown("why kept_db")) ?? [];
    await send("new", "", { "shoal.start-on": path });
    await untilRows("new");
    await lab.host(1).docker("stack", "rm", "kept");
  });

  test("a database asks before it starts without its hung job, and in the directory that the job has emptied", async () => {
    const placement = { constraints: ["node.role==worker"] };
    const send = (version: number, hasJob = false) => {
      const db = {
        image: "lab:latest",
        command: ["sh", "-c", "while echo row >> /var/lib/db/rows; do sleep 0.2; done"],
        stop_grace_period: "1s",
        volumes: [`/var/lib/hung/${version}:/var/lib/db`],
        deploy: { labels: { "shoal.stateful": "true", "shoal.listen": "none" }, placement },
      };
      const upgrade = {
        image: "lab:latest",
        command: ["sh", "-ec", "mv /all/15/rows /all/moved; sleep 600"],
        stop_grace_period: "1s",
        volumes: ["/var/lib/hung:/all"],
        deploy: { mode: "replicated-job", placement },
      };
      const path = join(lab.dir, "hung.yaml");
      const services = { db, ...(hasJob && { upgrade }) };
      writeFileSync(path, JSON.stringify({ version: "3.8", services }));
      return lab.host(1).docker("stack", "deploy", "--resolve-image=never", "-c", path, "hung");
    };
    const untilFile = (path: string) =>
      waitFor(path, () => onWorker(`ls /var/lib/hung/${path}`), WAIT);
    await onWorker("mkdir -p /var/lib/hung/15 /var/lib/hung/17");
    await send(15);
    await untilFile("15/rows");
    await send(17, true);
    await untilFile("moved");
    await lab.host(1).docker("service", "rm", "hung_upgrade");
    await untilShown("alerts", "job hung_upgrade was removed before it had copied");
    await send(15);
    await untilShown("why hung_db", "/var/lib/hung/15 on h2 is missing, empty");
    expect(await onWorker("find /var/lib/hung -type f")).toBe("/var/lib/hung/moved");
    await onWorker("cp /var/lib/hung/moved /var/lib/hung/15/rows");
    await waitFor("a write", () => onWorker("cd /var/lib/hung; ! cmp moved 15/rows"), WAIT);
    await lab.host(1).docker("stack", "rm", "hung");
  });

  test("a service that is not stateful starts on its image's new data directory with an alert", async () => {
    const docker = (line: string) => lab.host(1).run(["docker", ...line.split(" ")]);
    const flags = "-q --no-resolve-image --constraint=node.role==worker --stop-grace-period=1s";
    await lab
      .host(1)
      .run([
        ..."docker service create --name=loose --mount=src=loose,dst=/data".split(" "),
        ...flags.split(" "),
        "localhost/pg:17",
        "sh",
        "-c",
        "mkdir -p $PGDATA; touch $PGDATA/rows; sleep 1000",
      ]);
    await docker("service update -q --no-resolve-image --image=localhost/pg:18 loose");
    await untilShown("alerts", "sets PGDATA to /data/18, which is empty");
    await docker("service update -q --force loose");
    await untilShown("why loose", "but earlier data is in");
    const advice = "service update --env-add PGDATA=/data/18 loose";
    await untilShown("alerts", advice);
    await docker(advice);
    await waitFor("the alert's end", async () => !(await shown("alerts")).includes(advice), WAIT);
  });
});

describeLab("a disk inside the data", { hosts: 2, agents: true, isFullOnly: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker");
    await lab.host(2).engine("volume", "create", "inner");
  });

  test.each([
    ["volume", "inner", "/var/lib/docker/volumes/inner/_data", "volume accept inner --node h2"],
    ["bind", DISK, DISK, "slots move app_bind 1 --node h2"],
  ])(
    "of a %s is missed, and does not hide the files that were written without it",
    async (type, source, dir, accept) => {
      name = type;
      const attach = `mount -o loop ${type} ${dir}/docker`;
      const add = (row: string) =>
        inTask(`cd /data/docker; echo ${row} >> rows; sync rows; xargs < rows`);
      const expectDecision = async () => {
        await untilShown(`why app_${name}`, accept);
        expect(await running()).toBe("");
      };
      await onWorker(
        `truncate -s 32M ${type}; mkfs.ext4 -q ${type}; mkdir -p ${dir}/docker; ${attach}`,
      );
      const flags = `--name=app_${name} --label=shoal.stateful=true --constraint=node.role==worker --restart-delay=1s --mount=type=${type},source=${source},target=/data`;
      await lab
        .host(1)
        .docker("service", "create", "--no-resolve-image", ...flags.split(" "), "lab:latest");
      await add("one");
      await reboot("true");
      await expectDecision();
      await reboot(attach);
      expect(await add("two")).toBe("one two");
      await reboot("true");
      await expectDecision();
      await shoal(accept);
      expect(await add("three")).toBe("three");
      await lab.host(1).docker("service", "update", "--force", `app_${name}`);
      await reboot(attach);
      await expectDecision();
      await lab.host(1).docker("service", "rm", `app_${name}`);
    },
  );
});

describeLab("a device", { hosts: 2, agents: true, isFullOnly: true }, (made) => {
  const create = (next: string, ...more: string[]) => {
    name = next;
    const options = ["type=none", "o=bind", `device=${DISK}`]
      .map((it) => `volume-opt=${it}`)
      .join();
    const flags = `--name=app_${name} --label=shoal.stateful=true --constraint=node.role==worker --restart-delay=1s --mount=source=${name},target=/data,${options}`;
    return lab
      .host(1)
      .docker(
        "service",
        "create",
        "--no-resolve-image",
        ...more,
        ...flags.split(" "),
        "lab:latest",
      );
  };

  test("is missed under a new volume name, and needs one decision under its own", async () => {
    lab = made();
    await formSwarm(lab, "worker");
    await onWorker(`truncate -s 32M disk; mkfs.ext4 -q disk; mkdir ${DISK}; ${mount("disk")}`);
    await create("first");
    await addRow("one");
    await lab.host(1).docker("service", "rm", "app_first");
    await reboot("true");
    await create("second", "--detach");
    await untilShown("alerts", `${DISK} on h2 is missing`);
    await onWorker(mount("disk"));
    expect(await addRow("two")).toBe("one two");
    await lab.host(1).docker("service", "update", "--force", "app_second");
    await reboot("true");
    await untilShown("why app_second", "volume accept second --node h2");
    await shoal("volume accept second --node h2");
    expect(await addRow("three")).toBe("three");
  });
});

describeLab("work by hand", { hosts: 2, agents: true, isFullOnly: true }, (made) => {
  test("a task waits for the standalone container that it replaces", async () => {
    [lab, name] = [made(), "db"];
    await formSwarm(lab, "worker");
    const start = (...command: string[]) =>
      lab.host(2).engine("run", "-d", "-v", "data:/data", "lab:latest", ...command);
    const twin = await start();
    await start("sleep", "999");
    await lab.host(2).engine("tag", "lab:latest", "localhost/other:1");
    await lab.host(2).engine("run", "-d", "-v", "data:/data", "localhost/other:1");
    const flags =
      "--name=app_db --label=shoal.stateful=true --constraint=node.role==worker --mount=source=data,target=/data";
    await lab
      .host(1)
      .docker("service", "create", "-d", "--no-resolve-image", ...flags.split(" "), "lab:latest");
    await untilShown("why app_db", "a standalone container runs the same service on data");
    expect(await running()).toBe("");
    await lab.host(2).engine("rm", "-f", twin);
    expect(await addRow("one")).toBe("one");
  });

  test("a copy that replaces a volume under its running task is other data", async () => {
    const dir = "/var/lib/docker/volumes/data";
    await lab.host(1).docker("service", "update", "--force", "app_db");
    await onWorker(
      `cp -a ${dir} /var/lib/docker/copy; cd /var/lib/docker; mv ${dir} original; mv copy ${dir}`,
    );
    await untilShown("why app_db", "shoal volume accept data");
    await waitFor("the stop", async () => (await running()) === "", WAIT);
    await onWorker(`rm -r ${dir}; mv /var/lib/docker/original ${dir}`);
    expect(await addRow("two")).toBe("one two");
  });
});
