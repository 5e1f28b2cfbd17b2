/**
 * `docker service logs` between this version, which uses streams, and 0.2.0, which only has the leader's relay. h1 and
 * h2 are managers and h3 is a worker. The tests build on each other.
 */
import { beforeAll, expect, test } from "bun:test";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { buildCommit, commitObstacle, releaseCommit } from "../../../scripts/build-commit.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

/** More than one flow control window from each task. */
const LINE_COUNT = 5_000;
const EXPECTED = Array.from({ length: LINE_COUNT }, (_, at) => at + 1).join();

let lab: Lab;
let released: string;

async function restartWith(host: Host, binary: string): Promise<void> {
  await host.killAgent("SIGTERM");
  await host.install(binary);
  await host.startAgent();
}

/** Waits until the manager can read the service's log, then checks that every line of every host arrived once. */
async function expectWholeLog(manager: Host): Promise<void> {
  const lines = await waitFor(`the whole log on ${manager.name}`, async () => {
    const { code, stdout } = await manager.tryRun(["docker", "service", "logs", "count"]);
    const found = stdout.trim().split("\n");
    return code === 0 && found.length >= lab.hosts.length * LINE_COUNT && found;
  });
  for (const { name } of lab.hosts) {
    const own = lines.filter((line) => line.includes(`@${name} `));
    expect(own.map((line) => line.split(" | ")[1]).join() === EXPECTED).toBe(true);
  }
}

/** Follows the log on the manager until the worker's last line arrives; returns the worker's connections to it then. */
async function connectionsWhileFollowing(manager: Host): Promise<number> {
  const command = manager.enter(["docker", "service", "logs", "--follow", "--tail", "1", "count"]);
  const child = Bun.spawn(command, { stdout: "pipe", stderr: "ignore" });
  try {
    const reader = child.stdout.getReader();
    for (let text = ""; !text.includes("@h3 ");) {
      const { value, done } = await reader.read();
      if (done) throw new Error(`The followed log ended without the worker's line: ${text}`);
      text += Buffer.from(value).toString();
    }
    return await workerConnectionsTo(manager);
  } finally {
    child.kill("SIGKILL");
    await child.exited;
  }
}

async function workerConnectionsTo(manager: Host): Promise<number> {
  const filter = ["state", "established", "dst", `${manager.address}:2377`];
  const text = await lab.host(3).run(["ss", "-Htn", ...filter]);
  return text.split("\n").filter((line) => line !== "").length;
}

/** Returns the manager that does not hold the worker's session. */
const follower = () =>
  waitFor("a follower without a connection from the worker", async () => {
    const { code, stdout } = await lab.host(1).tryRun(["docker", "node", "ls"]);
    const isFirstLeader = /\bh1\b.*\bLeader\b/.test(stdout);
    const host = lab.host(isFirstLeader ? 2 : 1);
    return code === 0 && (await workerConnectionsTo(host)) === 0 && host;
  });

const obstacle = await commitObstacle(releaseCommit("0.2.0"));
describeLab(
  "service logs with mixed versions",
  { hosts: 3, ...(obstacle ? { obstacle } : {}) },
  (made) => {
    beforeAll(async () => {
      lab = made();
      released = await buildCommit(releaseCommit("0.2.0"));
      await lab.host(1).install(released);
      await Promise.all(lab.hosts.map((host) => host.startAgent()));
      await formSwarm(lab, "manager", "worker");
      const create =
        "service create -d --no-resolve-image --name count --mode global lab:latest sh -c";
      await lab.host(1).docker(...create.split(" "), `seq ${LINE_COUNT}; sleep 3600`);
    });

    test("a released manager reads the logs of new nodes", () => expectWholeLog(lab.host(1)));

    test("a new manager reads logs through a released leader", async () => {
      await expectWholeLog(lab.host(2));
      expect((await follower()).name).toBe("h2");
      expect(await connectionsWhileFollowing(lab.host(2))).toBe(0);
    });

    test("between new nodes the worker dials the manager, and hangs up when the client exits", async () => {
      await restartWith(lab.host(1), DEFAULT_BINARY);
      for (const index of [1, 2]) await expectWholeLog(lab.host(index));
      const manager = await follower();
      expect(await connectionsWhileFollowing(manager)).toBe(1);
      await waitFor("the stream to close", async () => (await workerConnectionsTo(manager)) === 0);
    });

    test("a worker that cannot dial the manager sends its log through the leader", async () => {
      const manager = await follower();
      const rule = ["OUTPUT", "-p", "tcp", "-d", manager.address, "--dport", "2377", "-j", "DROP"];
      await lab.host(3).run(["iptables", "-I", ...rule]);
      await expectWholeLog(manager);
      await lab.host(3).run(["iptables", "-D", ...rule]);
    });

    test("new managers read the log of a released worker", async () => {
      await restartWith(lab.host(3), released);
      for (const index of [1, 2]) await expectWholeLog(lab.host(index));
      expect(await connectionsWhileFollowing(await follower())).toBe(0);
    });

    test("shoal exec starts no command with input on a released worker", async () => {
      await restartWith(lab.host(3), released);
      const manager = lab.host(2);
      const create = `service create --no-resolve-image --name s_db --label ${STACK_LABEL}=s --constraint node.hostname==h3 lab:latest sleep 3600`;
      await manager.docker(...create.split(" "));
      const exec = (line: string) =>
        manager.tryRun(["sh", "-c", line.replace("EXEC", "shoal -p s exec db")]);
      expect(await exec("echo rows | EXEC touch /started")).toMatchObject({
        code: 1,
        stderr: expect.stringContaining("older than 0.4.0"),
      });
      expect(await exec("EXEC sh -c 'ls /started || echo none' < /dev/null")).toMatchObject({
        code: 0,
        stdout: "none\n",
      });
    });
  },
);
