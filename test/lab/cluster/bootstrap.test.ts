/** Automatic bootstrap: hosts with the same options form a cluster without `swarm init`, tokens or `swarm join`. */
import { beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";

const MANAGERS = [1, 2, 3];
const DATA_DIR = "/var/lib/shoal";
let lab: Lab;

describeLab("automatic bootstrap", { hosts: 4 }, (made) => {
  const start = (host: number, secret = "secret") =>
    lab
      .host(host)
      .startAgent([
        `--cluster-peers=${MANAGERS.map((index) => lab.host(index).name).join(",")}`,
        `--cluster-secret-file=${join(lab.dir, secret)}`,
      ]);
  const swarmOf = async (host: number) => {
    const info = await lab.host(host).docker("info", "--format", "{{json .Swarm}}");
    // The cast follows the output of `docker info`.
    return JSON.parse(info) as { LocalNodeState: string; Error: string };
  };
  const ready = (host: number) => `h${host} Ready Reachable`;
  const nodes = async (host: number) => {
    const format = "{{.Hostname}} {{.Status}} {{.ManagerStatus}}";
    const result = await lab.host(host).tryRun(["docker", "node", "ls", "--format", format]);
    return result.stdout
      .split("\n")
      .map((line) => line.trim().replace("Leader", "Reachable"))
      .filter((line) => line !== "")
      .sort();
  };
  beforeAll(() => {
    lab = made();
    writeFileSync(join(lab.dir, "secret"), `${"5ea1".repeat(8)}\n`);
    writeFileSync(join(lab.dir, "other"), `${"0ddc".repeat(8)}\n`);
  });

  test("no cluster is created while a listed manager is missing or has a different secret", async () => {
    await Promise.all([start(1), start(2)]);
    await waitFor("h1 to say that it waits for h3 only", async () => {
      const { Error: error, LocalNodeState } = await swarmOf(1);
      expect(LocalNodeState).toBe("inactive");
      return error.includes(
        "the cluster will be initialized when all peers respond: h3: Cannot connect to h3",
      );
    });
    await start(3, "other");
    await waitFor("h1 to say what is wrong with h3", async () =>
      (await swarmOf(1)).Error.includes("h3: the two hosts have different bootstrap secrets"),
    );
    expect((await swarmOf(2)).Error).toContain("h1 will initialize the cluster");
    await lab.host(3).killAgent();
  });

  test("the listed hosts become managers, and an unlisted host becomes a worker", async () => {
    await Promise.all([start(3), start(4)]);
    await waitFor(
      "three managers and a worker",
      async () => (await nodes(1)).join() === [...MANAGERS.map(ready), "h4 Ready"].join(),
    );
    const make = "service create -d --name web --mode global --publish 8080:80 lab:latest";
    await lab.host(2).docker(...make.split(" "));
    await waitFor("the service to answer by the worker", async () => {
      const url = `http://${lab.host(4).address}:8080/`;
      return (await lab.client.tryRun(["curl", "-sf", "-m", "2", url])).code === 0;
    });
    expect(await swarmOf(4)).toMatchObject({ LocalNodeState: "active", Error: "" });
  });

  test("a bootstrap node that lost its disk rejoins as a new manager and replaces its old entry", async () => {
    const [h1] = lab.hosts;
    const idOfH1 = () => lab.host(2).docker("node", "ls", "-q", "--filter", "name=h1");
    const before = await idOfH1();
    await h1?.killAgent("SIGKILL");
    await h1?.run(["sh", "-c", `rm -rf ${DATA_DIR}/*`]);
    await start(1);
    await waitFor("the old one to be gone", async () => !(await idOfH1()).includes(before));
    expect(await nodes(2)).toEqual([...MANAGERS.map(ready), "h4 Ready"]);
    // The containers of the host's previous node identity must be removed.
    await waitFor("one task of the service on each host", async () => {
      const mine = await lab.host(1).engine("ps", "-q", "--filter", "name=web");
      const tasks = await lab.host(1).docker("node", "ps", "-q", "self");
      return mine.split("\n").length === 1 && tasks.split("\n").length === 1;
    });
  });

  test("a node that leaves does not rejoin automatically, even after a restart", async () => {
    const h4 = lab.host(4);
    await h4.docker("swarm", "leave");
    await h4.killAgent();
    await start(4);
    await waitFor("h4 down at the managers", async () => (await nodes(2)).includes("h4 Down"));
    expect(await swarmOf(4)).toMatchObject({ LocalNodeState: "inactive", Error: "" });
    // An explicit join still works.
    const token = await lab.host(2).docker("swarm", "join-token", "-q", "worker");
    await h4.docker("swarm", "join", "--token", token, `${lab.host(2).address}:2377`);
    expect((await swarmOf(4)).LocalNodeState).toBe("active");
  });
});
