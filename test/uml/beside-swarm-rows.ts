/**
 * shoal and Docker Swarm on the same two hosts, on a kernel with IPVS. test/lab/beside-swarm-ipvs.test.ts runs this
 * file in User-Mode Linux. Each server has one task on host 2, so requests through host 1 cross a tunnel.
 */
import { beforeAll, expect, test } from "bun:test";
import { problemsOf } from "../lab/coexistence/common.ts";
import {
  createService,
  formBesideSwarm,
  formStockSwarm,
  RUNNING,
  untilServedBy,
  untilTasks,
} from "../lab/coexistence/swarm.ts";
import { describeLab, waitFor } from "../lab/lab.ts";

type Owner = "swarm" | "shoal";
const PORTS = { swarm: 8080, shoal: 9090 };
const MOVED_PORT = 7070;

describeLab("beside Docker Swarm's routing mesh", { hosts: 2, agents: true }, (lab) => {
  const cli = (owner: Owner) => lab().host(1)[owner === "swarm" ? "engine" : "docker"];
  const create = (owner: Owner, flags: string) => createService(cli(owner), owner, flags);
  const untilServed = async (port: number, owner: Owner) => {
    for (const host of lab().hosts) await untilServedBy(lab(), host, port, owner);
  };
  /** Waits until the owner's client task on host 1 gets a response from `server`. */
  const untilReached = (owner: Owner, address: string, server: Owner) =>
    waitFor(`${owner}'s client to reach ${address}`, async () => {
      const { engine } = lab().host(1);
      const id = await engine("ps", "-q", "--filter", `name=${owner}-client`);
      const line = await engine("exec", id, "timeout", "10", "wget", "-qO-", `http://${address}/`);
      return line.includes(`task=${server} `);
    });
  const untilHealthy = () =>
    waitFor("a clean net doctor", async () => {
      const problems = await problemsOf(lab());
      if (problems.length > 0) throw new Error(JSON.stringify(problems));
      return true;
    });
  const deploy = async (owner: Owner) => {
    const network = `--network ${owner}-net`;
    await cli(owner)("network", "create", "-d", "overlay", `${owner}-net`);
    await create(
      owner,
      `--name web ${network} -p ${PORTS[owner]}:80 --constraint node.hostname==h2`,
    );
    await create(owner, `--name ${owner}-client ${network} --constraint node.hostname==h1`);
  };

  beforeAll(async () => {
    await formStockSwarm(lab());
    await deploy("swarm");
    await untilServed(PORTS.swarm, "swarm");
    await formBesideSwarm(lab(), lab().host(1));
    await deploy("shoal");
  });

  test("the published ports and virtual IPs of both clusters work at once", async () => {
    for (const owner of ["shoal", "swarm"] as const) {
      await untilServed(PORTS[owner], owner);
      await untilReached(owner, "web", owner);
    }
    await untilHealthy();
  });

  test("tasks and hosts reach the other cluster's published ports", async () => {
    for (const host of lab().hosts) {
      await untilReached("shoal", `${host.address}:${PORTS.swarm}`, "swarm");
      await untilReached("swarm", `${host.address}:${PORTS.shoal}`, "shoal");
      for (const [owner, port] of Object.entries(PORTS)) {
        const line = await host.run([
          "curl",
          "-sSf",
          "--max-time",
          "30",
          `http://127.0.0.1:${port}/`,
        ]);
        expect(line).toContain(`task=${owner} `);
      }
    }
  });

  test("a port moves from Swarm to shoal and back", async () => {
    const flags = `--name moved -p ${MOVED_PORT}:80 --constraint node.hostname==h2`;
    await create("swarm", flags);
    await untilServed(MOVED_PORT, "swarm");
    await create("shoal", flags);
    await untilTasks(
      cli("shoal"),
      "moved",
      /waiting for Docker Swarm: it publishes port 7070\/tcp/,
    );
    await untilServed(MOVED_PORT, "swarm");
    await cli("swarm")("service", "rm", "moved");
    await untilServed(MOVED_PORT, "shoal");
    await cli("shoal")("service", "rm", "moved");
    await create("swarm", flags);
    await untilServed(MOVED_PORT, "swarm");
    await untilServed(PORTS.shoal, "shoal");
  });

  test("shoal import keeps a service's fixed and dynamic ingress ports, and moves it back", async () => {
    await cli("swarm")("network", "create", "-d", "overlay", "shop-net");
    await create("swarm", "--name shop --network shop-net -p 5050:80 -p 80 --replicas 2");
    await untilTasks(cli("swarm"), "shop", RUNNING, 2);
    const format = "{{range .Endpoint.Ports}}{{.PublishedPort}} {{end}}";
    const ports = (await cli("swarm")("service", "inspect", "-f", format, "shop")).split(" ");
    const move = (verb: string) => lab().host(1).run(["shoal", "import", verb, "shop", "--yes"]);
    await move("move");
    await untilTasks(cli("shoal"), "shop", RUNNING, 2);
    expect(ports).toHaveLength(2);
    // The tasks keep their environment, so they still respond with "swarm".
    for (const port of ports) await untilServed(Number(port), "swarm");
    await move("back");
    await untilTasks(cli("swarm"), "shop", RUNNING, 2);
    await untilServed(5050, "swarm");
  });

  test("leaving Swarm does not disturb shoal", async () => {
    await create("shoal", "--name plain -p 6060:80 --constraint node.hostname==h2");
    await untilServed(6060, "shoal");
    const containers = () =>
      Promise.all(
        lab().hosts.map((host) => host.engine("ps", "-q", "--filter", "label=shoal.task.id")),
      );
    const before = await containers();
    const leaving = { isDone: false };
    const requests = (async () => {
      do {
        for (const { address } of lab().hosts)
          await lab().client.curl(`http://${address}:${PORTS.shoal}/`, "--connect-timeout", "20");
      } while (!leaving.isDone);
    })();
    const leave = async () => {
      for (const host of lab().hosts.toReversed()) await host.engine("swarm", "leave", "--force");
    };
    await Promise.all([requests, leave().finally(() => (leaving.isDone = true))]);
    expect(await containers()).toEqual(before);
    await untilReached("shoal", "web", "shoal");
    // The bridge of the ingress network keeps its name, and the ports that Swarm had are free.
    await create("shoal", `--name after -p ${PORTS.swarm}:80 --constraint node.hostname==h2`);
    await untilServed(PORTS.swarm, "shoal");
    await untilTasks(cli("shoal"), "plain", RUNNING);
    await untilHealthy();
  });
});
