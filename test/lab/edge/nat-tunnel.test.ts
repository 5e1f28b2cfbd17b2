/** Workers behind NAT with managers in a cloud, and a site behind NAT during an upgrade from 0.2.0. */
import { beforeAll, expect, test } from "bun:test";
import { buildCommit, commitObstacle, releaseCommit } from "../../../scripts/build-commit.ts";
import { mappedAddress } from "../../../scripts/lab/fabric.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";

/** The last release with the legacy handshake. */
const LEGACY_COMMIT = releaseCommit("0.2.0");
/** A second address of h5. Its routes use the first. */
const FLOATING_ADDRESS = "192.168.77.55";
/** Long enough that no node is marked down while its agent restarts or is cut off. */
const HEARTBEAT = "--dispatcher-heartbeat 30s";

let lab: Lab;
const docker = (line: string, host = 1) => lab.host(host).docker(...line.split(" "));

async function join(host: number, role: string, manager: string, flags = ""): Promise<void> {
  const token = await docker(`swarm join-token -q ${role}`);
  await docker(`swarm join ${flags}--token ${token} ${manager}`, host);
}

/** Creates the service `on-h<host>`, with one task on that host and the published port 8080 + host. */
const serveOn = (host: number) =>
  docker(
    `service create -d --no-resolve-image --constraint node.hostname==h${host} --name on-h${host} --publish ${8080 + host}:80 lab:latest`,
  );
/** Waits until the client outside gets a response through `address` from the task on `host`. */
const served = (host: number, address: string) =>
  waitFor(`a response from h${host} through ${address}`, () =>
    lab.client.curl(`http://${address}:${8080 + host}/`, "--max-time", "2"),
  );
/** Waits until the published port of host `from` reaches the task on host `to`. */
const reaches = (from: number, to: number) =>
  waitFor(`h${from} to reach the task on h${to}`, () => {
    const url = `http://${lab.host(from).address}:${8080 + to}/`;
    return lab.host(from).run(["curl", "-sSf", "--max-time", "2", url]);
  });
const nft = (host: number, commands: string) => lab.host(host).run(["nft", commands]);

describeLab("managers in a cloud", { hosts: 5, agents: true, tools: ["nft"] }, (made) => {
  const doctor = async (host: number) =>
    (await lab.host(host).tryRun([DEFAULT_BINARY, "net", "doctor"])).stdout;

  // h1 and h2 are managers with mapped addresses, h3 is a worker behind NAT, h4 is a worker in the cloud without a
  // public address, and h5 is a manager outside the cloud with a floating address.
  beforeAll(async () => {
    lab = made();
    await Promise.all([lab.startNat(), lab.startCloud([1, 2])]);
    await lab.host(3).moveBehindNat();
    for (const host of [1, 2, 4]) await lab.host(host).moveToCloud();
    await lab.host(5).run(["ip", "addr", "add", `${FLOATING_ADDRESS}/24`, "dev", "eth0"]);
    const first = mappedAddress(1);
    await docker(`swarm init --advertise-addr ${first} ${HEARTBEAT}`);
    const both = `--advertise-addr ${mappedAddress(2)} --data-path-addr ${lab.host(2).address} `;
    await join(2, "manager", first, both);
    await Promise.all([
      join(3, "worker", first),
      join(4, "worker", lab.host(1).address),
      join(5, "manager", first, `--advertise-addr ${FLOATING_ADDRESS} `),
    ]);
    await Promise.all([2, 3, 4].map(serveOn));
  });

  test("a worker behind NAT serves traffic through managers behind one-to-one NAT", async () => {
    for (const manager of [1, 2]) {
      expect(await served(3, mappedAddress(manager))).toContain(`client=${lab.client.address}`);
    }
  });

  test("a worker behind NAT serves traffic through a manager's floating address", async () => {
    expect(await served(3, FLOATING_ADDRESS)).toContain(`client=${lab.client.address}`);
  });

  test("docker service logs shows tasks behind NAT, on the leader and on a follower", async () => {
    const create = "service create -d --no-resolve-image --mode global --name log";
    await lab
      .host(1)
      .docker(...create.split(" "), "lab:latest", "sh", "-c", "echo started; sleep 3600");
    for (const manager of [1, 2]) {
      const lines = await waitFor("the log of every host", async () => {
        const found = (await docker("service logs log", manager)).split("\n");
        return found.length >= lab.hosts.length && found;
      });
      const hosts = lines.map((line) => /@(h\d) +\| started$/.exec(line)?.[1] ?? line);
      expect(hosts.sort()).toEqual(["h1", "h2", "h3", "h4", "h5"]);
    }
  });

  test("the managers use their private network, and every host reaches the cloud's tasks", async () => {
    await Promise.all([reaches(1, 2), reaches(4, 2), reaches(1, 4), reaches(5, 2), reaches(3, 2)]);
    const tunnels = await lab.host(1).run(["bridge", "fdb", "show", "dev", "shmesh"]);
    expect(tunnels).toContain(`dst ${lab.host(2).address} `);
  });

  test("with site labels, a cloud host without a public address reaches the site", async () => {
    for (const host of [1, 2, 4]) await docker(`node update --label-add shoal.site=cloud h${host}`);
    await docker("node update --label-add shoal.site=shop h3");
    await Promise.all([reaches(4, 3), reaches(3, 4), reaches(5, 4), reaches(1, 4), reaches(2, 4)]);
    await waitFor("a clean report", async () => {
      const report = await doctor(1);
      if (!/\b0 errors/.test(report) || report.includes("--data-path-addr"))
        throw new Error(report);
      return true;
    });
  });

  fullTest("if the tunnel's port is closed, net doctor names the public address", async () => {
    await nft(3, "add table ip t; add chain ip t out { type filter hook output priority 0; }");
    await nft(3, "add rule ip t out udp dport 4792 drop");
    const report = await doctor(3);
    expect(report.replaceAll(/\s+/g, " ")).toContain(
      `open UDP 4792 from this node to ${mappedAddress(1)}`,
    );
    await nft(3, "delete table ip t");
  });

  fullTest("the paths keep working after the leader changes", async () => {
    await lab.host(1).killAgent("SIGTERM");
    await waitFor("a new leader", async () => /h[25] .*Leader/.test(await docker("node ls", 2)));
    await lab.host(1).startAgent();
    await serveOn(1);
    await Promise.all([2, 3, 4, 5].map((host) => reaches(host, 1)));
    for (const manager of [1, 2]) await served(3, mappedAddress(manager));
    await reaches(4, 3);
  });
});

const obstacle = await commitObstacle(LEGACY_COMMIT);
const options = { hosts: 3, tools: ["nft"], ...(obstacle ? { obstacle } : {}) };
describeLab("a 0.2.0 site behind NAT during its upgrade", options, (made) => {
  let released: string;
  let containers: string[];
  const listContainers = () =>
    Promise.all([2, 3].map((host) => lab.host(host).engine("ps", "-q", "--no-trunc")));
  const restartWith = async (host: number, binary: string) => {
    await lab.host(host).killAgent("SIGTERM");
    await lab.host(host).install(binary);
    await lab.host(host).startAgent();
  };
  const siteServes = () => Promise.all([2, 3].map((host) => served(host, lab.host(1).address)));
  /** Waits until an upgraded agent logs this many live sessions, and this many from the legacy handshake. */
  const hasSessions = (host: number, total: number, legacy: number) =>
    waitFor(`h${host} to have ${total} sessions, ${legacy} of them legacy`, () => {
      const lines = lab.host(host).agentLog().split("\n");
      const line = lines.findLast((one) => one.includes("legacyHandshake")) ?? "";
      const count = (field: string) =>
        new RegExp(`${field}\\W{1,3}\\[([\\d,]*)\\]`).exec(line)?.[1]?.match(/\d+/g)?.length ?? 0;
      return count("nodes") === total && count("legacyHandshake") === legacy;
    });

  beforeAll(async () => {
    lab = made();
    released = await buildCommit(LEGACY_COMMIT);
    await lab.startNat();
    for (const host of [2, 3]) {
      await lab.host(host).moveBehindNat();
      // The site's firewall allows only the two documented ports to the manager.
      const out = `add rule ip site out ip daddr ${lab.host(1).address}`;
      await nft(
        host,
        `add table ip site; add chain ip site out { type filter hook output priority 0; }; ${out} tcp dport 2377 accept; ${out} udp dport 4792 accept; ${out} oifname eth0 drop`,
      );
    }
    await Promise.all(
      lab.hosts.map(async (host) => {
        await host.install(released);
        await host.startAgent();
      }),
    );
    await docker(`swarm init --advertise-addr ${lab.host(1).address} ${HEARTBEAT}`);
    for (const host of [2, 3]) await join(host, "worker", lab.host(1).address);
    await Promise.all([2, 3].map(serveOn));
    await siteServes();
    containers = await listContainers();
  });

  test("an upgraded worker reconnects to the released manager", async () => {
    await restartWith(2, DEFAULT_BINARY);
    await hasSessions(2, 1, 1);
    await siteServes();
  });

  test("the upgraded manager uses Noise with that worker, and the legacy handshake with the other", async () => {
    await restartWith(1, DEFAULT_BINARY);
    await hasSessions(1, 2, 1);
    await hasSessions(2, 1, 0);
    await siteServes();
  });

  test("after the last upgrade, all sessions use Noise and no container was replaced", async () => {
    await restartWith(3, DEFAULT_BINARY);
    await hasSessions(1, 2, 0);
    await siteServes();
    expect(await listContainers()).toEqual(containers);
  });

  test("the legacy handshake is then refused, until the node reports a rollback to the manager", async () => {
    const counted = async (chain: string) =>
      Number(/packets (\d+)/.exec(await nft(3, `list chain ip watch ${chain}`))?.[1]);
    // The manager must have recorded the upgrade, which it has done once the worker's log can be read again.
    await waitFor("the worker's session", async () => {
      await docker("service logs on-h3");
      return true;
    });
    await lab.host(3).killAgent("SIGTERM");
    // Legacy handshake messages are JSON and start with `{"ty`. Without port 2377, the rollback is not reported.
    const legacy = "@th,64,32 0x7b227479 counter";
    await nft(
      3,
      `add table ip watch; add chain ip watch out { type filter hook output priority -1; }; add chain ip watch in { type filter hook input priority -1; }; add rule ip watch out udp dport 4792 ${legacy}; add rule ip watch out tcp dport 2377 drop; add rule ip watch in udp sport 4792 ${legacy}`,
    );
    await lab.host(3).install(released);
    await lab.host(3).startAgent();
    await waitFor("three attempts", async () => (await counted("out")) >= 3);
    expect(await counted("in")).toBe(0);

    await nft(3, "delete table ip watch");
    await hasSessions(1, 2, 1);
    await siteServes();
    expect(await listContainers()).toEqual(containers);
  });
});
