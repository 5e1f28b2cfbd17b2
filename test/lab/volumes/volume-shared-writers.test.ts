/** Accidents after which two hosts could run one stateful slot on storage that they share. */
import { expect, test } from "bun:test";
import { mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { describeLab, formSwarm, waitFor } from "../support/lab.ts";

const WAIT = { intervalMs: 300 };
/** The task takes a while to stop, and logs its start and end in the volume. */
const SCRIPT =
  "trap 'sleep 12; echo end >> /data/log; exit' TERM; echo start >> /data/log; sleep 9999 & wait";

describeLab("a slot on shared storage", { hosts: 3, agents: true, isFullOnly: true }, (made) => {
  const run = (line: string) => made().host(1).run(line.split(" "));
  const device = () => join(made().dir, "device");
  const log = () => readFileSync(join(device(), "log"), "utf8").trim().split("\n");
  const untilStarts = (count: number) =>
    waitFor(`start ${count}`, () => log().filter((it) => it === "start").length === count, WAIT);

  test("waits for the task that a restored state does not know", async () => {
    const lab = made();
    await formSwarm(lab, "worker", "worker");
    mkdirSync(device());
    const options = ["type=none", "o=bind", `device=${device()}`].map((it) => `volume-opt=${it}`);
    const create = [
      ..."service create --name=db --no-resolve-image --label=shoal.stateful=true".split(" "),
      ..."--stop-grace-period=60s --constraint=node.role==worker".split(" "),
      `--mount=source=data,target=/data,${options.join()}`,
    ];
    await run("docker node update --availability=pause h3");
    await lab.host(1).docker(...create, "lab:latest", "sh", "-c", SCRIPT);
    await run("docker node update --availability=active h3");
    const state = join(lab.dir, "state");
    await run(`shoal backup --output ${state}`);
    await run("shoal slots move db 1 --node h3");
    await untilStarts(2);
    await run("docker swarm leave --force");
    await run(`shoal restore ${state} --advertise-addr ${lab.host(1).address}`);
    await untilStarts(3);
    expect(log()).toEqual(["start", "end", "start", "end", "start"]);
  });

  test("waits for a decision while a node that may run it cannot reach the restored manager", async () => {
    const state = join(made().dir, "later-state");
    await run(`shoal backup --output ${state}`);
    await run("shoal slots move db 1 --node h3");
    await untilStarts(4);
    await made().host(3).cutOff();
    await run("docker swarm leave --force");
    await run(`shoal restore ${state} --advertise-addr ${made().host(1).address}`);
    const alerts = async () => (await made().host(1).tryRun(["shoal", "alerts"])).stdout;
    await waitFor("the alert", async () => (await alerts()).includes("may still run on h3"), WAIT);
    await made().host(3).reconnect();
    await untilStarts(5);
    expect(log().join()).not.toContain("start,start");
  });

  test("is not started by its removed node after a boot", async () => {
    const former = made().host(2);
    await former.powerOff();
    await run("docker node rm --force h2");
    await run("shoal slots move db 1 --node h3");
    await untilStarts(6);
    await former.powerOn();
    await former.startDockerd();
    await former.startAgent();
    // A node restarts its tasks after 5 s without a manager.
    await Bun.sleep(15_000);
    expect([await former.engine("ps", "-q", "--filter=label=shoal.task.id"), log().length]).toEqual(
      ["", 10],
    );
  });
});

describeLab("a database on a share", { hosts: 3, agents: true, isFullOnly: true }, (made) => {
  const run = (line: string) => made().host(1).run(line.split(" "));
  const create = async (name: string, device: string) => {
    const options = ["type=none", "o=bind", `device=${device}`].map((it) => `volume-opt=${it}`);
    await run("docker node update --availability=pause h3");
    await made()
      .host(1)
      .docker(
        ...`service create --name=${name} --no-resolve-image --env=PGDATA=/data`.split(" "),
        ..."--stop-grace-period=60s --constraint=node.role==worker".split(" "),
        `--mount=source=${name},target=/data,${options.join()}`,
        "lab:latest",
        "sh",
        "-c",
        SCRIPT,
      );
    await run("docker node update --availability=active h3");
  };

  test("raises an alert if the next node has only the mount point", async () => {
    const lab = made();
    await formSwarm(lab, "worker", "worker");
    const [lower, upper, work] = ["lower", "upper", "work"].map((it) => `/var/lib/${it}`);
    for (const host of [2, 3]) await lab.host(host).run(["mkdir", "/var/lib/share"]);
    // An overlay does not count as a local disk.
    const mount = `mount -t overlay -o lowerdir=${lower},upperdir=${upper},workdir=${work} share`;
    await lab.host(2).run(["sh", "-c", `mkdir ${lower} ${upper} ${work}; ${mount} /var/lib/share`]);
    await create("bare", "/var/lib/share");
    await run("docker node update --availability=drain h2");
    const alerts = async () => (await lab.host(1).tryRun(["shoal", "alerts"])).stdout;
    await waitFor("the alert", async () => (await alerts()).includes("bare --node h2"), WAIT);
    await lab.host(3).run(["sh", "-c", `mkdir ${lower} ${upper} ${work}; ${mount} /var/lib/share`]);
    // The task keeps the mount point, and its node reports that within a marker's period.
    await Bun.sleep(45_000);
    expect(await alerts()).toContain("bare --node h2");
    await run("docker service rm bare");
    await run("docker node update --availability=active h2");
  });

  test("stops before it is replaced if its ready node is removed", async () => {
    const device = join(made().dir, "device");
    mkdirSync(device);
    await create("db", device);
    await run("docker node rm --force h2");
    const log = () => readFileSync(join(device, "log"), "utf8").trim().split("\n");
    await waitFor("the replacement", () => log().length === 3, WAIT);
    expect(log()).toEqual(["start", "end", "start"]);
  });
});
