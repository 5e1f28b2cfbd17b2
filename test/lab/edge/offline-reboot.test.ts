/** A worker that reboots after a power cut while no manager is reachable, and agents whose data has a newer format. */
import { beforeAll, expect, test } from "bun:test";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

/** Takes a database path and a version. Prints the database's format version, then sets it to the given one. */
const SET_FORMAT_VERSION = `
  const [path, version] = process.argv.slice(-2);
  const db = new (require("bun:sqlite").Database)(path);
  console.log(db.query("PRAGMA user_version").get().user_version);
  db.run("PRAGMA user_version = " + version);
  db.close();`;

describeLab("a worker without managers after a power cut", { hosts: 2, agents: true }, (made) => {
  let lab: Lab;
  const docker = (line: string, ...more: string[]) =>
    lab.host(1).docker(...line.split(" "), ...more);
  const containers = (...more: string[]) =>
    lab.host(2).engine("ps", "-q", "--filter", "label=com.docker.swarm.service.name=web", ...more);

  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker");
    await lab.host(1).run(["sh", "-c", "printf hidden | docker secret create pass -"]);
    const options = "--secret pass --publish 8080:80 --constraint node.role==worker";
    await docker(
      `service create --update-monitor 100ms --name web --replicas 2 ${options} lab:latest`,
    );
  });

  test("restarts its containers with their secrets and ports, and the manager keeps those tasks", async () => {
    // Without managers the worker serves from its saved endpoint table, so wait until the table is on disk.
    await waitFor("the table on disk", async () => {
      const table = await lab.host(2).run(["cat", "/var/lib/shoal/mesh/mesh-table.json"]);
      return table.split('"isReady":true').length === 3;
    });
    const before = await containers();
    expect(before.split("\n")).toHaveLength(2);
    const tasks = await docker("service ps -q web");
    await lab.host(1).killAgent("SIGKILL");
    await lab.host(2).powerOff();
    await lab.host(2).powerOn();
    await lab.host(2).startDockerd();
    await lab.host(2).startAgent();
    expect(await containers()).toBe("");
    await waitFor("the containers", async () => (await containers()) !== "");
    await waitFor("both", async () => (await containers()).split("\n").length === 2);
    const [id = ""] = (await containers()).split("\n");
    expect(before).toContain(id);
    expect(await lab.host(2).engine("exec", id, "cat", "/run/secrets/pass")).toBe("hidden");
    await waitFor("the published port", () =>
      lab.client.curl(`http://${lab.host(2).address}:8080/`),
    );
    await lab.host(1).startAgent();
    await waitFor(
      "the managers to have heard of it",
      async () => (await docker("service ls --format {{.Replicas}}")) === "2/2",
    );
    expect(await docker("service ps -q web")).toBe(tasks);
    expect((await containers()).split("\n").toSorted()).toEqual(before.split("\n").toSorted());
  });

  // Simulates a downgrade by raising the format version of the manager's Raft log and of the worker's task store.
  test.each([
    [1, "raft/raft.db"],
    [2, "node/node.db"],
  ])(
    "host %d refuses a newer format of %s, reports the reason, and keeps its containers running",
    async (index, file) => {
      const host = lab.host(index);
      const before = await containers();
      const exchange = async (version: string) => {
        await host.killAgent("SIGTERM");
        const path = `/var/lib/shoal/${file}`;
        const known = await host.run([process.execPath, "-e", SET_FORMAT_VERSION, path, version]);
        await host.startAgent();
        return known;
      };
      const known = await exchange("99");
      const why = `its format is version 99, but this version of shoal reads`;
      await waitFor("the reason", async () =>
        (await host.docker("info", "-f", "{{.Swarm.Error}}")).includes(why),
      );
      const pid = host.pid("agent");
      const refused = await host.tryRun(["docker", "service", "ls"]);
      expect([refused.code, refused.stderr]).toEqual([1, expect.stringContaining(why)]);
      await lab.client.curl(`http://${lab.host(2).address}:8080/`);
      expect(host.pid("agent")).toBe(pid);
      await exchange(known);
      await waitFor(
        "the cluster",
        async () => (await docker("service ls --format {{.Replicas}}")) === "2/2",
      );
      expect(await containers()).toBe(before);
    },
  );
});
