/**
 * shoal and Docker Swarm on the same two hosts, on a kernel with IPVS. test/lab/import/beside-swarm-ipvs.test.ts runs
 * this file in User-Mode Linux. The Docker CLI takes seconds to start there, so the tests call the API. Each server has
 * one task on host 2, so requests through host 1 cross a tunnel.
 */
import { beforeAll, expect, test } from "bun:test";
import { BESIDE_SWARM } from "../../agent/platform/host/beside-swarm.ts";
import type { NetReport } from "../../net/rpc/methods.ts";
import { run } from "../../scripts/lab/command.ts";
import { allowSwarm } from "../../scripts/lab/stock-swarm.ts";
import { untilServedBy } from "../lab/support/coexistence/swarm.ts";
import { describeLab, waitFor } from "../lab/support/lab.ts";

type Owner = "swarm" | "shoal";
type Endpoint = { Ports: { PublishedPort: number }[]; VirtualIPs: unknown[] };
const PORTS = { swarm: 8080, shoal: 9090 };
const MOVED_PORT = 7070;
/** Nodes must not be marked down while the single CPU starts containers. */
const HEARTBEAT_NS = 30e9;

describeLab("beside Docker Swarm's routing mesh", { hosts: 2 }, (lab) => {
  /** Sends `request`, such as "GET /info", to one of the two clusters on a host. */
  const api = async <T>(owner: Owner, index: number, request: string, body?: object) => {
    const host = lab().host(index);
    const [method = "", path] = request.split(" ");
    const response = await fetch(`http://lab${path}`, {
      unix: owner === "swarm" ? host.engineSocket() : host.agentSocket(),
      method,
      ...(body
        ? { body: JSON.stringify(body), headers: { "content-type": "application/json" } }
        : {}),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`${request} failed in ${owner}: ${text}`);
    return JSON.parse(text || "null") as T;
  };
  const containers = (index: number, filters: object) =>
    api<{ Id: string }[]>(
      "swarm",
      index,
      `GET /containers/json?filters=${JSON.stringify(filters)}`,
    );
  const create = (
    owner: Owner,
    Name: string,
    { host = "h2", port = 0, network = "", hasDynamicPort = false },
  ) =>
    api(owner, 1, "POST /services/create", {
      Name,
      TaskTemplate: {
        ContainerSpec: { Image: "lab:latest", Env: [`TASK=${owner}`] },
        Placement: { Constraints: [`node.hostname==${host}`] },
        Networks: network ? [{ Target: network }] : [],
      },
      EndpointSpec: {
        Ports: [
          ...(port ? [{ PublishedPort: port, TargetPort: 80 }] : []),
          ...(hasDynamicPort ? [{ TargetPort: 80 }] : []),
        ],
      },
    });
  const untilServed = async (port: number, owner: Owner) => {
    for (const host of lab().hosts) await untilServedBy(lab(), host, port, owner);
  };
  /** Waits until the owner's client task on host 1 gets a response from `server`. */
  const untilReached = (owner: Owner, address: string, server: Owner) =>
    waitFor(`${owner}'s client to reach ${address}`, async () => {
      const [client] = await containers(1, { name: [`${owner}-client`] });
      const { State } = await api<{ State: { Pid: number } }>(
        "swarm",
        1,
        `GET /containers/${client?.Id}/json`,
      );
      const inside = ["nsenter", "-t", String(State.Pid), "-n", "-m", "timeout", "20"];
      const line = await run([...inside, "wget", "-qO-", `http://${address}/`]);
      return line.includes(`task=${server} `);
    });
  const untilHealthy = () =>
    waitFor("a clean net doctor", async () => {
      const { nodes } = await api<NetReport>("shoal", 1, "GET /shoal/v1/net/doctor");
      // The slow CPU distorts the measured clock offset, and makes the mesh thread miss the doctor's deadline.
      // This kernel's nf_tables lacks the ip family, which the doctor rightly notes.
      const expected = /thread did not respond|^Cannot use the nftables back-end/;
      const problems = nodes.flatMap(({ findings }) =>
        findings.filter(
          ({ check, severity, seen }) =>
            severity !== "ok" && check !== "clock" && !expected.test(seen),
        ),
      );
      if (problems.length > 0) throw new Error(JSON.stringify(problems));
      return nodes.length === 2;
    });
  const form = async (owner: Owner, port: number, settings: object) => {
    const { address } = lab().host(1);
    await api(owner, 1, "POST /swarm/init", {
      ListenAddr: `0.0.0.0:${port}`,
      AdvertiseAddr: address,
      Spec: { Dispatcher: { HeartbeatPeriod: HEARTBEAT_NS } },
      ...settings,
    });
    const { JoinTokens } = await api<{ JoinTokens: { Worker: string } }>(owner, 1, "GET /swarm");
    await api(owner, 2, "POST /swarm/join", {
      ListenAddr: "0.0.0.0:2377",
      RemoteAddrs: [`${address}:${port}`],
      JoinToken: JoinTokens.Worker,
    });
  };
  const deploy = async (owner: Owner) => {
    const network = `${owner}-net`;
    await api(owner, 1, "POST /networks/create", { Name: network, Driver: "overlay" });
    await create(owner, "web", { network, port: PORTS[owner] });
    await create(owner, `${owner}-client`, { network, host: "h1" });
  };

  beforeAll(async () => {
    await allowSwarm(lab());
    await form("swarm", 2377, {});
    await deploy("swarm");
    await untilServed(PORTS.swarm, "swarm");
    for (const host of lab().hosts) await host.startAgent();
    const { controlPort, dataPathPort, addressPool } = BESIDE_SWARM;
    await form("shoal", controlPort, {
      DataPathPort: dataPathPort,
      DefaultAddrPool: [addressPool],
    });
  });

  test("the published ports and virtual IPs of both clusters work at once", async () => {
    await deploy("shoal");
    for (const owner of ["shoal", "swarm"] as const) {
      await untilServed(PORTS[owner], owner);
      await untilReached(owner, "web", owner);
    }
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

  test("net doctor finds no problem", async () => {
    await untilHealthy();
  });

  test("a port moves from Swarm to shoal and back", async () => {
    await create("swarm", "moved", { port: MOVED_PORT });
    await untilServed(MOVED_PORT, "swarm");
    await create("shoal", "moved", { port: MOVED_PORT });
    await waitFor("the task to wait for the port", async () =>
      JSON.stringify(await api("shoal", 1, "GET /tasks")).includes("it publishes port 7070/tcp"),
    );
    await untilServed(MOVED_PORT, "swarm");
    await api("swarm", 1, "DELETE /services/moved");
    await untilServed(MOVED_PORT, "shoal");
    await api("shoal", 1, "DELETE /services/moved");
    await create("swarm", "moved", { port: MOVED_PORT });
    await untilServed(MOVED_PORT, "swarm");
    await untilServed(PORTS.shoal, "shoal");
  });

  test("shoal import keeps a service's virtual IP and its fixed and dynamic ports, and moves it back", async () => {
    await api("swarm", 1, "POST /networks/create", { Name: "shop-net", Driver: "overlay" });
    await create("swarm", "shop", { network: "shop-net", port: 5050, hasDynamicPort: true });
    await untilServed(5050, "swarm");
    const endpoint = async (owner: Owner) =>
      (await api<{ Endpoint: Endpoint }>(owner, 1, "GET /services/shop")).Endpoint;
    const ports = (await endpoint("swarm")).Ports.map(({ PublishedPort }) => PublishedPort);
    expect(ports).toHaveLength(2);
    const move = (verb: string) =>
      lab().host(1).run(["shoal", "import", verb, "shop", "--yes", "--timeout", "300"]);
    // The command gives up on an engine that is still busy with the new service.
    await waitFor("a plan", async () =>
      (await lab().host(1).tryRun(["shoal", "import"])).stdout.includes("shop: in Swarm"),
    );
    await move("move");
    expect((await endpoint("shoal")).VirtualIPs).not.toBeEmpty();
    // The task keeps its environment, so it still responds with "swarm".
    for (const port of ports) await untilServed(port, "swarm");
    await move("back");
    expect((await endpoint("swarm")).VirtualIPs).not.toBeEmpty();
    await untilServed(5050, "swarm");
  });

  test("leaving Swarm does not disturb shoal", async () => {
    await create("shoal", "plain", { port: 6060 });
    await untilServed(6060, "shoal");
    const tasks = async () =>
      (await containers(2, { label: ["shoal.task.id"] })).map(({ Id }) => Id);
    const before = await tasks();
    const leaving = { isDone: false };
    const request = async () => {
      do {
        for (const { address } of lab().hosts)
          await lab().client.curl(`http://${address}:${PORTS.shoal}/`, "--connect-timeout", "20");
        await Bun.sleep(500);
      } while (!leaving.isDone);
    };
    const leave = async () => {
      for (const index of [2, 1]) await api("swarm", index, "POST /swarm/leave?force=1");
    };
    await Promise.all([request(), leave().finally(() => (leaving.isDone = true))]);
    expect(await tasks()).toEqual(before);
    await untilReached("shoal", "web", "shoal");
    // The bridge of the ingress network keeps its name, and the ports that Swarm had are free.
    await create("shoal", "after", { port: PORTS.swarm });
    await untilServed(PORTS.swarm, "shoal");
    await untilServed(6060, "shoal");
  });
});
