import { describe, expect, test } from "bun:test";
import {
  chooseTargets,
  ENDPOINTS_MAX,
  PEERS_MAX,
  window,
} from "../../../../../agent/features/monitoring/doctor/targets.ts";
import { bridgeName } from "../../../../../net/mesh/plan/names.ts";
import { emptyTable } from "../../../../../net/endpoints/table.ts";
import {
  withUnmarkedIndex,
  labEndpoint,
  labTable,
  networkId,
} from "../../../../net/mesh/lab-state.ts";
import { unnamed } from "../../../../net/mesh/unnamed.ts";

describe("targets", () => {
  test("describes unnamed tasks by service, and gives the address of a local one", () => {
    const table = labTable(1, []);
    const task = { name: "a", service: "web", node: 1, legs: { netA: "10.101.0.21" } };
    table.endpoints.set("endpoint/a", unnamed(labEndpoint(task)));
    const targets = chooseTargets(table, new Set([bridgeName(networkId("netA"))]), 0);
    expect(targets.endpoints[0]).toMatchObject({ name: "a task of web", address: "10.101.0.21" });
    expect(targets.dns[0]?.task).toMatchObject({ name: "web", address: "10.101.0.21" });
  });

  test("selects peers, ready tasks behind published TCP ports, those ports and local DNS servers", () => {
    const devices = new Set([bridgeName(networkId("netA"))]);
    const targets = chooseTargets(labTable(1), devices, 0);
    expect(targets.self).toMatchObject({ nodeId: "node1", dataPathAddr: "192.168.77.1" });
    expect(targets.self).not.toHaveProperty("hidesClients");
    expect(targets.peers.map(({ nodeId }) => nodeId)).toEqual(["node2", "node3"]);
    const web = targets.endpoints.filter(({ service }) => service === "web");
    expect(web.map(({ address, port }) => `${address}:${port}`).toSorted()).toEqual([
      "10.101.0.21:80",
      "10.101.0.21:9000",
      "10.101.0.22:80",
      "10.101.0.22:9000",
      "10.101.0.23:80",
      "10.101.0.23:9000",
    ]);
    expect(web.filter(({ isLocal }) => isLocal).map(({ address }) => address)).toEqual([
      "10.101.0.21",
      "10.101.0.21",
    ]);
    // The published port does not forward to the task's internal network.
    const mixed = targets.endpoints.filter(({ service }) => service === "mixed");
    expect(mixed.map(({ address }) => address)).toEqual(["10.105.0.13"]);
    const ports = targets.ports.map(({ publishedPort }) => publishedPort);
    expect(ports).toContain(8080);
    // Skipped: a service without tasks, and UDP and SCTP ports.
    expect(ports).not.toContain(8083);
    expect(ports).not.toContain(9002);
    expect(targets.published.get(8083)).toBe("empty");
    expect(targets.dns).toMatchObject([{ network: "netA", gateway: "10.101.0.1" }]);
    // A local task, which must resolve its own service.
    expect(["web", "cli"]).toContain(targets.dns[0]?.task?.name ?? "");
    expect(targets.leftOut).toEqual({ peers: 0, endpoints: 0, ports: 0, networks: 0 });
  });

  test("flags a node with an index above 4,095 as masquerading its clients", () => {
    const { self, peers } = chooseTargets(withUnmarkedIndex(labTable(1), 1), new Set(), 0);
    expect(self?.hidesClients).toBe(true);
    expect(peers.filter(({ hidesClients }) => hidesClients)).toEqual([]);
  });

  test("does not probe encryption across NAT", () => {
    const table = labTable(1);
    const [network] = table.networks.values();
    if (!network) throw new Error("the lab has networks");
    network.spec = { ...network.spec, Options: { encrypted: "" } };
    for (const peer of table.peers.values()) {
      peer.encryption = { generations: [], keyIds: [] };
      peer.behind = peer.nodeId === "node3" ? "192.0.2.1" : "";
    }
    const { peers } = chooseTargets(table, new Set(), 0);
    const tried = peers.filter((peer) => peer.encryptedAddress !== undefined);
    expect(tried.map(({ nodeId }) => nodeId)).toEqual(["node2"]);
  });

  test("an empty table has no targets", () => {
    const targets = chooseTargets(emptyTable(), new Set(), 3);
    expect([targets.peers, targets.managers, targets.endpoints, targets.ports]).toEqual([
      [],
      [],
      [],
      [],
    ]);
    expect(targets.self).toBeUndefined();
  });

  test("samples are bounded, and repeated runs cover every target", () => {
    const table = labTable(1);
    const [peer] = table.peers.values();
    const [endpoint] = [...table.endpoints.values()].filter((one) => one.name.startsWith("web"));
    if (!peer || !endpoint) throw new Error("the lab has both");
    for (let i = 0; i < 250; i++) {
      const nodeId = `more${i}`;
      table.peers.set(`peer/${nodeId}`, { ...peer, nodeId });
      table.endpoints.set(`endpoint/${i}`, { ...endpoint, taskId: `t${i}` });
    }
    const seen = new Set<string>();
    for (let turn = 0; turn < 3; turn++) {
      const { peers, endpoints, leftOut } = chooseTargets(table, new Set(), turn);
      expect([peers.length, endpoints.length]).toEqual([PEERS_MAX, ENDPOINTS_MAX]);
      expect(leftOut.peers).toBe(252 - PEERS_MAX);
      for (const { nodeId } of peers) seen.add(nodeId);
    }
    expect(seen.size).toBe(252);
  });

  test("the sample window wraps around", () => {
    expect([0, 1, 2].map((turn) => window([1, 2, 3, 4, 5], 2, turn))).toEqual([
      [1, 2],
      [3, 4],
      [5, 1],
    ]);
  });
});
