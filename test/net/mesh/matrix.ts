/**
 * Acceptance tests of the data path on the real kernel, without Docker. Three meshes in one process program three host
 * namespaces (see lab.ts). Every backend runs the same tests, and IPVS's differences are noted where they apply.
 */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { compareIpv4 } from "../../../core/ipv4.ts";
import type { ServiceEntry } from "../../../core/dispatcher/assignment.ts";
import type { PublishPolicy } from "../../../core/objects/balancing.ts";
import { bridgeName } from "../../../net/mesh/plan/names.ts";
import {
  eventually,
  FOREIGN,
  type Lab,
  labObstacle,
  type LabUpOptions,
  labUp,
  NODES,
  pingTimeoutOption,
} from "./lab.ts";
import {
  CLIENT,
  LAB_TASKS,
  labEndpoint,
  labItems,
  labService,
  networkId,
  NODE_ID,
  taskId,
  UNDERLAY,
} from "./lab-state.ts";

const WEB_VIP = "10.101.0.2";
const FAR_VIP = "10.101.0.3";
const EVEN = "web1:2 web2:2 web3:2";

/** A server that responds with "far3 <client>" until a client tells it to exit. */
const SCTP_SERVER = `
import socket
listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM, 132)
listener.bind(("0.0.0.0", 9002))
listener.listen(8)
asked = b""
while asked != b"end":
    connection, client = listener.accept()
    asked = connection.recv(10)
    connection.sendall(("far3 " + client[0]).encode())
    connection.close()
`;
const SCTP_CLIENT = `
import socket, sys
address, *words = sys.argv[1].split()
connection = socket.socket(socket.AF_INET, socket.SOCK_STREAM, 132)
connection.connect((address, 9002))
connection.sendall((words or ["ask"])[0].encode())
print(connection.recv(100).decode())
`;
import { scaledForLoad } from "../../fixtures/pace.ts";

/** Awaits all probes and asserts that each returns its expected text. */
async function expectAll(cases: [string, Promise<string>, string | RegExp][]): Promise<void> {
  const seen = await Promise.all(cases.map(async ([name, probe]) => [name, await probe] as const));
  const wrong = seen.flatMap(([name, text], place) => {
    const wanted = cases[place]?.[2] ?? "";
    const isRight = typeof wanted === "string" ? text === wanted : wanted.test(text);
    return isRight ? [] : [`${name}: got "${text}", want ${wanted}`];
  });
  expect(wrong).toEqual([]);
}

export type MatrixOptions = LabUpOptions & {
  /** The reason why the tests cannot run on this machine. */
  obstacle?: string | undefined;
  /** The kernel supports SCTP. The test uses Python because Bun has no SCTP sockets. */
  hasSctp?: boolean;
};

/** Defines the tests for one backend, with its own lab. */
export function describeMatrix(options: MatrixOptions): void {
  const { backend, variant } = options;
  const isNft = backend === "nftables";
  const isIpvs = backend === "ipvs";
  const obstacle = options.obstacle ?? labObstacle(options);
  const title = `mesh in the kernel by ${backend}${variant ? ` (${variant})` : ""}`;
  if (obstacle !== undefined) {
    describe.skip(`${title} (skipped: ${obstacle})`, () => {
      test("the matrix", () => undefined);
    });
    return;
  }
  let lab: Lab;
  const ping = async (from: string, address: string, ...options: string[]) => {
    const result = await lab.inside(from, [
      "busybox",
      "ping",
      "-c1",
      pingTimeoutOption(),
      ...options,
      address,
    ]);
    return result.code === 0 ? "answered" : "no answer";
  };

  /** Updates a service on all nodes. Without `change`, restores the original. */
  const tellService = async (name: string, change: Partial<ServiceEntry> = {}) => {
    const body = { ...labService(name), ...change };
    const put = [{ key: `service/${body.serviceId}`, kind: "service" as const, body }];
    for (const mesh of lab.meshes.values())
      mesh.assignments({ isComplete: false, put, removed: [] });
    for (const mesh of lab.meshes.values()) await mesh.settled();
  };
  /** Changes a node's index in the tables of all nodes. */
  const tellIndex = async (node: number, index: number) => {
    for (const [at, mesh] of lab.meshes) {
      const put = labItems(at).flatMap((item) =>
        item.kind === "peer" && item.body.nodeId === NODE_ID(node)
          ? [{ ...item, body: { ...item.body, index } }]
          : [],
      );
      mesh.assignments({ isComplete: false, put, removed: [] });
    }
    for (const mesh of lab.meshes.values()) await mesh.settled();
  };
  const publishedAs = (name: string, publish: PublishPolicy) => ({
    ports: labService(name).ports.map((port) => ({ ...port, publish })),
  });
  const tellReady = async (name: string, isReady: boolean) => {
    const task = LAB_TASKS.find((candidate) => candidate.name === name);
    if (!task) throw new Error(`no task ${name}`);
    const key = `endpoint/${taskId(name)}`;
    const put = [{ key, kind: "endpoint" as const, body: labEndpoint(task, isReady) }];
    for (const mesh of lab.meshes.values())
      mesh.assignments({ isComplete: false, put, removed: [] });
    for (const mesh of lab.meshes.values()) await mesh.settled();
  };

  describe(title, () => {
    beforeAll(async () => {
      lab = await labUp(options);
      await Promise.all(NODES.map((node) => lab.startNode(node)));
      for (const mesh of lab.meshes.values()) await mesh.settled();
    });
    afterAll(async () => {
      await lab?.down();
    });

    test("a node programs everything without errors", () => {
      expect(lab.outputs).toEqual([]);
      for (const mesh of lab.meshes.values()) {
        expect(mesh.status()).toEqual({ backend, repairs: {} });
      }
    });

    test("an immediate check finds no drift", async () => {
      for (const mesh of lab.meshes.values()) {
        await mesh.check();
        expect(mesh.status()).toEqual({ backend, repairs: {} });
      }
    });

    test("containers reach each other on one and on two hosts", () =>
      expectAll([
        ["same host", lab.tcp("cA1", "10.101.0.21", 80), "web1 10.101.0.11"],
        ["cross host", lab.tcp("cA1", "10.101.0.23", 80), "web3 10.101.0.11"],
        ["cross host udp", lab.udp("cA1", "10.101.0.23", 9000), "web3 10.101.0.11"],
        ["cross host ping", ping("cA1", "10.101.0.23"), "answered"],
        ["large ping", ping("cA1", "10.101.0.23", "-s", "1422"), "answered"],
        ["host to local task", lab.tcp("h1", "10.101.0.21", 80), /^web1 /],
        ["host to remote task", lab.tcp("h1", "10.101.0.33", 80), /^far3 /],
      ]));

    test("networks are isolated, and sources cannot be forged", async () => {
      await lab.inside("rtr", ["ip", "route", "add", "10.101.0.21/32", "via", UNDERLAY(1)]);
      await lab.inside("cA1", ["ip", "addr", "add", "10.102.0.99/32", "dev", "eth0"]);
      const silent = "no answer";
      await expectAll([
        ["A to B same host", lab.tcp("cA1", "10.102.0.11", 80), silent],
        ["A to B cross host", lab.tcp("cA1", "10.102.0.33", 80), silent],
        // With IPVS the virtual IP is a local address of the host, which refuses the connection.
        ["A to B service address", lab.tcp("cA1", "10.102.0.3", 80), isIpvs ? "refused" : silent],
        ["A to C, route known", lab.tcp("cA1", "10.103.0.33", 80), silent],
        ["A to C, other port", lab.tcp("cA1", "10.103.0.33", 9000), silent],
        ["outside to task", lab.tcp("cli", "10.101.0.21", 80), silent],
        ["forged source", ping("cA1", "10.101.0.23", "-I", "10.102.0.99"), silent],
        ["port of another node's host", lab.tcp("cli", UNDERLAY(1), 80), "refused"],
      ]);
      await lab.inside("cA1", ["ip", "addr", "del", "10.102.0.99/32", "dev", "eth0"]);
    });

    test("a virtual IP balances over its tasks and preserves the client's address", async () => {
      expect(await lab.spread(6, () => lab.tcp("cA1", WEB_VIP, 80))).toBe(EVEN);
      await expectAll([
        ["keeps client", lab.tcp("cA1", WEB_VIP, 80), /^web\d 10\.101\.0\.11$/],
        ["one remote task", lab.tcp("cA1", FAR_VIP, 80), "far3 10.101.0.11"],
        ["one task on this host", lab.tcp("cB3", "10.102.0.3", 80), "far3 10.102.0.13"],
        ["udp", lab.udp("cA1", FAR_VIP, 9000), "far3 10.101.0.11"],
        ["ping", ping("cA1", FAR_VIP), "answered"],
        ["client on A and B, by A", lab.tcp("cAB2", FAR_VIP, 80), "far3 10.101.0.12"],
        ["client on A and B, by B", lab.tcp("cAB2", "10.102.0.3", 80), "far3 10.102.0.12"],
      ]);
    });

    test("a host reaches a virtual IP whether or not it runs a task", () =>
      expectAll([
        ["task on this host", lab.tcp("h3", FAR_VIP, 80), /^far3 /],
        ["task elsewhere", lab.tcp("h1", FAR_VIP, 80), "far3 10.255.255.1"],
        ["udp", lab.udp("h1", FAR_VIP, 9000), "far3 10.255.255.1"],
        ["no task", lab.tcp("h1", "10.101.0.4", 80), "refused"],
      ]));

    test("a service without ready tasks refuses connections at once", async () => {
      const startMs = performance.now();
      expect(await lab.tcp("cA1", "10.101.0.4", 80)).toBe("refused");
      // A lost first SYN would add a second. The IPVS limit is higher because it runs in slow User-Mode Linux.
      expect(performance.now() - startMs).toBeLessThan(scaledForLoad(isIpvs ? 3_500 : 700));
    });

    if (options.hasSctp) {
      test("SCTP works through virtual IPs and published ports and preserves the client's address", async () => {
        const python = (from: string, seconds: number, ...argv: string[]) =>
          lab.inside(from, ["timeout", String(seconds), "/usr/bin/python3", "-c", ...argv]);
        const serving = python("far3", 90, SCTP_SERVER);
        const ask = async (from: string, address: string) =>
          (await python(from, 20, SCTP_CLIENT, address)).stdout.trim() || "no answer";
        const listens = "far3 10.101.0.11";
        const direct = () => ask("cA1", "10.101.0.33");
        expect(await eventually(listens, direct)).toBe(listens);
        await expectAll([
          ["service address", ask("cA1", FAR_VIP), "far3 10.101.0.11"],
          ["node without the task", ask("cli", UNDERLAY(1)), `far3 ${CLIENT}`],
          ["node with the task", ask("cli", UNDERLAY(3)), `far3 ${CLIENT}`],
        ]);
        await ask("cA1", "10.101.0.33 end");
        await serving;
      });
    }

    test("a task reaches its own service", async () => {
      expect(await lab.spread(6, () => lab.tcp("web1", WEB_VIP, 80))).toBe(EVEN);
      expect(await lab.tcp("far3", FAR_VIP, 80)).toMatch(/^far3 /);
    });

    test("a published port preserves the client's address on every node", async () => {
      await expectAll([
        ["node without task", lab.tcp("cli", UNDERLAY(1), 8081), `far3 ${CLIENT}`],
        ["another one", lab.tcp("cli", UNDERLAY(2), 8081), `far3 ${CLIENT}`],
        ["node with the task", lab.tcp("cli", UNDERLAY(3), 8081), `far3 ${CLIENT}`],
        ["node without the network", lab.tcp("cli", UNDERLAY(1), 8082), `solo3 ${CLIENT}`],
        ["udp", lab.udp("cli", UNDERLAY(1), 9001), `far3 ${CLIENT}`],
        ["no task", lab.tcp("cli", UNDERLAY(1), 8083), "refused"],
      ]);
      expect(await lab.spread(6, () => lab.tcp("cli", UNDERLAY(1), 8080))).toBe(EVEN);
    });

    test("a published port is reachable from hosts, containers and its own tasks", () =>
      expectAll([
        ["another node keeps its address", lab.tcp("h2", UNDERLAY(1), 8081), "far3 192.168.77.2"],
        ["the task's own node", lab.tcp("h3", UNDERLAY(1), 8081), /^far3 /],
        ["localhost", lab.tcp("h1", "127.0.0.1", 8081), /^far3 /],
        ["own address", lab.tcp("h1", UNDERLAY(1), 8081), /^far3 /],
        ["container, own node", lab.tcp("cA1", UNDERLAY(1), 8081), /^far3 /],
        ["container, other node", lab.tcp("cA1", UNDERLAY(2), 8081), /^far3 /],
        ["container, the task's node", lab.tcp("cA1", UNDERLAY(3), 8081), /^far3 /],
        ["the task by its own node", lab.tcp("far3", UNDERLAY(3), 8081), /^far3 /],
        ["the task by another node", lab.tcp("far3", UNDERLAY(1), 8081), /^far3 /],
        ["container of B, task of A here", lab.tcp("cB3", UNDERLAY(3), 8081), /^far3 /],
        ["container of no overlay", lab.tcp(FOREIGN, UNDERLAY(1), 8081), /^far3 /],
        ["the same, task on this node", lab.tcp(FOREIGN, UNDERLAY(1), 8080), /^web\d /],
      ]));

    test("internal networks, ingress-only tasks and outbound traffic", () =>
      expectAll([
        ["internal service", lab.tcp("int1", "10.104.0.2", 80), /^int[12] 10\.104\.0\.1/],
        ["internal egress", lab.tcp("int1", CLIENT, 80), "no answer"],
        ["publish-only", lab.tcp("cli", UNDERLAY(3), 8084), /^po[12] 203\.0\.113\.9$/],
        ["internal and published", lab.tcp("cli", UNDERLAY(1), 8085), `mix3 ${CLIENT}`],
        ["its internal address", lab.tcp("int1", "10.104.0.3", 80), "mix3 10.104.0.11"],
        ["ingress legs, published port", lab.tcp("po1", "10.105.0.13", 80), "no answer"],
        ["ingress legs, other port", lab.tcp("po1", "10.105.0.12", 9000), "no answer"],
        ["ingress leg from A", lab.tcp("cA1", "10.105.0.11", 80), "no answer"],
        ["egress", lab.tcp("cA1", CLIENT, 80), "outside 192.168.77.1"],
      ]));

    // IPVS confuses two of the flows: conntrack zones do not help on the node that is both ingress and target.
    const whyNot = isIpvs ? " (skipped: IPVS knows no zones)" : "";
    test.skipIf(isIpvs)(`one client port to three nodes creates three flows${whyNot}`, async () => {
      const targets = NODES.map(UNDERLAY);
      expect(await lab.collide(targets)).toBe(
        targets.map((target) => `${target}: far3 ${CLIENT}\n`).join(""),
      );
    });

    test("a task that is not ready gets no new connections but is still routed", async () => {
      const web2 = LAB_TASKS.find((task) => task.name === "web2");
      if (!web2) throw new Error("no web2");
      const key = `endpoint/${taskId("web2")}`;
      const tell = async (isReady: boolean) => {
        const put = [{ key, kind: "endpoint" as const, body: labEndpoint(web2, isReady) }];
        for (const mesh of lab.meshes.values()) {
          mesh.assignments({ isComplete: false, put, removed: [] });
        }
        for (const mesh of lab.meshes.values()) await mesh.settled();
      };
      await tell(false);
      expect(await lab.spread(6, () => lab.tcp("cA1", WEB_VIP, 80))).toBe("web1:3 web3:3");
      expect(await lab.spread(6, () => lab.tcp("cli", UNDERLAY(2), 8080))).toBe("web1:3 web3:3");
      expect(await lab.tcp("cA1", "10.101.0.22", 80)).toBe("web2 10.101.0.11");
      await tell(true);
      expect(await lab.spread(6, () => lab.tcp("cA1", WEB_VIP, 80))).toBe(EVEN);
      for (const mesh of lab.meshes.values()) {
        await mesh.check();
        expect(mesh.status().repairs).toEqual({});
      }
    });

    test("a connection survives while its task drains, and ends when the task is removed", async () => {
      const far3 = LAB_TASKS.find((task) => task.name === "far3");
      if (!far3) throw new Error("no far3");
      const key = `endpoint/${taskId("far3")}`;
      const tell = async (change: { isReady: boolean } | "gone") => {
        for (const mesh of lab.meshes.values()) {
          const put =
            change === "gone"
              ? []
              : [{ key, kind: "endpoint" as const, body: labEndpoint(far3, change.isReady) }];
          mesh.assignments({ isComplete: false, put, removed: change === "gone" ? [key] : [] });
        }
        for (const mesh of lab.meshes.values()) await mesh.settled();
      };
      const stream = lab.stream("cA1", FAR_VIP, 7000, 3);
      expect(await stream.echo()).toBe("line 1");
      await tell({ isReady: false });
      expect(await stream.echo()).toBe("line 2");
      expect(await lab.tcp("cA1", FAR_VIP, 80)).toBe("refused");
      await tell("gone");
      expect(await stream.echo()).toBe("broken");
      await tell({ isReady: true });
      expect(await lab.tcp("cA1", FAR_VIP, 80)).toBe("far3 10.101.0.11");
    });

    test("with policy snat, a task sees the address of the ingress node", async () => {
      await tellService("far", publishedAs("far", "snat"));
      await expectAll([
        ["node without task", lab.tcp("cli", UNDERLAY(1), 8081), "far3 10.255.255.1"],
        ["another one", lab.tcp("cli", UNDERLAY(2), 8081), "far3 10.255.255.2"],
        ["node with the task", lab.tcp("cli", UNDERLAY(3), 8081), "far3 10.101.0.1"],
        ["udp", lab.udp("cli", UNDERLAY(1), 9001), "far3 10.255.255.1"],
        ["another node", lab.tcp("h2", UNDERLAY(1), 8081), "far3 10.255.255.1"],
        ["localhost", lab.tcp("h1", "127.0.0.1", 8081), /^far3 /],
        ["container, own node", lab.tcp("cA1", UNDERLAY(1), 8081), "far3 10.255.255.1"],
        // The virtual IP and other services are unaffected.
        ["its service address", lab.tcp("cA1", FAR_VIP, 80), "far3 10.101.0.11"],
        ["other service", lab.tcp("cli", UNDERLAY(1), 8082), `solo3 ${CLIENT}`],
        ["other service on its node", lab.tcp("cli", UNDERLAY(1), 8080), /^web\d 203\.0\.113\.9$/],
      ]);
      await tellService("far");
      expect(await lab.tcp("cli", UNDERLAY(1), 8081)).toBe(`far3 ${CLIENT}`);
    });

    test("only a node with an index above 4,095 masquerades clients of remote tasks", async () => {
      await tellIndex(1, 5_000);
      const rules = await lab.inside("h3", ["ip", "rule"]);
      expect(rules.stdout.match(/^200\d\d:/gm)).toEqual(["20002:"]);
      const own = "10.255.255.1";
      await expectAll([
        ["published there", lab.tcp("cli", UNDERLAY(1), 8081), `far3 ${own}`],
        ["udp", lab.udp("cli", UNDERLAY(1), 9001), `far3 ${own}`],
        ["node without the network", lab.tcp("cli", UNDERLAY(1), 8082), `solo3 ${own}`],
        ["its own host", lab.tcp("h1", UNDERLAY(1), 8081), `far3 ${own}`],
        ["localhost", lab.tcp("h1", "127.0.0.1", 8081), `far3 ${own}`],
        ["container there", lab.tcp("cA1", UNDERLAY(1), 8081), `far3 ${own}`],
        ["container of no overlay", lab.tcp(FOREIGN, UNDERLAY(1), 8081), `far3 ${own}`],
        ["another node's host", lab.tcp("h2", UNDERLAY(1), 8081), `far3 ${own}`],
        ["the task by it", lab.tcp("far3", UNDERLAY(1), 8081), `far3 ${own}`],
        ["published elsewhere", lab.tcp("cli", UNDERLAY(2), 8081), `far3 ${CLIENT}`],
        ["the task's own node", lab.tcp("cli", UNDERLAY(3), 8081), `far3 ${CLIENT}`],
        ["service address", lab.tcp("cA1", FAR_VIP, 80), "far3 10.101.0.11"],
        ["service address by its host", lab.tcp("h1", FAR_VIP, 80), `far3 ${own}`],
      ]);
      // That node's own tasks still see the client's address, through any ingress node.
      await tellService("web", { balancing: { isLocalFirst: true } });
      expect(await lab.tcp("cli", UNDERLAY(1), 8080)).toBe(`web1 ${CLIENT}`);
      await tellService("web");
      const answers = await Promise.all([1, 2, 3].map(() => lab.tcp("cli", UNDERLAY(2), 8080)));
      expect(answers.toSorted()).toEqual([1, 2, 3].map((node) => `web${node} ${CLIENT}`));
      for (const mesh of lab.meshes.values()) {
        await mesh.check();
        expect(mesh.status()).toEqual({ backend, repairs: {} });
      }
      await tellIndex(1, 1);
      expect(await lab.tcp("cli", UNDERLAY(1), 8081)).toBe(`far3 ${CLIENT}`);
    });

    test("with policy local, a port works only on nodes with a task and preserves the client's address", async () => {
      await tellService("web", publishedAs("web", "local"));
      await tellService("far", publishedAs("far", "local"));
      for (const node of NODES) {
        const answers = await lab.spread(3, () => lab.tcp("cli", UNDERLAY(node), 8080));
        expect(answers).toBe(`web${node}:3`);
      }
      const startMs = performance.now();
      await expectAll([
        ["no task here", lab.tcp("cli", UNDERLAY(1), 8081), "refused"],
        ["udp, no task here", lab.udp("cli", UNDERLAY(1), 9001), "refused"],
      ]);
      expect(performance.now() - startMs).toBeLessThan(scaledForLoad(isIpvs ? 3_500 : 700));
      await expectAll([
        ["task here", lab.tcp("cli", UNDERLAY(3), 8081), `far3 ${CLIENT}`],
        ["its client's address", lab.tcp("cli", UNDERLAY(2), 8080), `web2 ${CLIENT}`],
        ["the service address", lab.tcp("cA1", FAR_VIP, 80), "far3 10.101.0.11"],
      ]);
      if (!isIpvs) {
        await tellReady("web1", false);
        expect(await lab.tcp("cli", UNDERLAY(1), 8080)).toBe("refused");
        await tellReady("web1", true);
      }
      await tellService("web");
      await tellService("far");
      expect(await lab.tcp("cli", UNDERLAY(1), 8081)).toBe(`far3 ${CLIENT}`);
    });

    test("a service that prefers local tasks uses them while they are ready", async () => {
      await tellService("web", { balancing: { isLocalFirst: true } });
      expect(await lab.spread(4, () => lab.tcp("cA1", WEB_VIP, 80))).toBe("web1:4");
      expect(await lab.spread(4, () => lab.tcp("cli", UNDERLAY(2), 8080))).toBe("web2:4");
      await tellReady("web1", false);
      expect(await lab.spread(4, () => lab.tcp("cA1", WEB_VIP, 80))).toBe("web2:2 web3:2");
      await tellReady("web1", true);
      expect(await lab.spread(2, () => lab.tcp("cA1", WEB_VIP, 80))).toBe("web1:2");
      await tellService("web");
    });

    test("with affinity, a client keeps its task while the tasks are unchanged", async () => {
      const others = Array.from({ length: 12 }, (_, place) => `203.0.113.${30 + place}`);
      for (const address of others) {
        await lab.inside("cli", ["ip", "addr", "add", `${address}/24`, "dev", "eth0"]);
      }
      await tellService("web", { balancing: { hasAffinity: true } });
      const choices = (node: number) => lab.tcpFrom("cli", others, UNDERLAY(node), 8080);
      const first = await choices(1);
      expect(first.map((answer) => answer.replace(/^web\d /, ""))).toEqual(others);
      // The chance that all twelve clients hash to one of three tasks is below one in 100,000.
      expect(new Set(first.map((answer) => answer.slice(0, 4))).size).toBeGreaterThan(1);
      expect(await choices(1)).toEqual(first);
      // Another node makes the same choices.
      expect(await choices(2)).toEqual(first);
      for (const client of isIpvs ? ["cA1", "h2"] : ["cA1", "cAB2", "web1", "h2"]) {
        const names = await lab.spread(4, () => lab.tcp(client, WEB_VIP, 80));
        expect(names).toMatch(/^web\d:4$/);
      }
      const [leaver = ""] = first[0]?.split(" ") ?? [];
      await tellReady(leaver, false);
      const second = await choices(1);
      expect(second.filter((answer) => /^web\d /.test(answer))).toHaveLength(others.length);
      expect(second.filter((answer) => answer.startsWith(leaver))).toEqual([]);
      await tellReady(leaver, true);
      expect(await choices(1)).toEqual(first);
      await tellService("web");
      expect(await lab.spread(6, () => lab.tcp("cA1", WEB_VIP, 80))).toBe(EVEN);
      for (const address of others) {
        await lab.inside("cli", ["ip", "addr", "del", `${address}/24`, "dev", "eth0"]);
      }
    });

    test("traffic that stays on the host keeps its source address", async () => {
      const flow = async (from: string, source: string) => {
        await lab.inside(from, [
          "busybox",
          "ping",
          "-c1",
          pingTimeoutOption(),
          "-I",
          source,
          UNDERLAY(1),
        ]);
        const argv = ["conntrack", "-L", "-p", "icmp", "-s", source, "-d", UNDERLAY(1)];
        const list = (await lab.inside("h1", argv)).stdout;
        return /src=\S+ dst=\S+ .* src=(\S+) dst=(\S+)/.exec(list)?.slice(1).join(" to ") ?? list;
      };
      await expectAll([
        ["host by its gateway address", flow("h1", "10.101.0.1"), `${UNDERLAY(1)} to 10.101.0.1`],
        ["container", flow("cA1", "10.101.0.11"), `${UNDERLAY(1)} to 10.101.0.11`],
      ]);
    });

    test("connections are counted by service, address and published port", async () => {
      const mesh = lab.meshes.get(1);
      if (!mesh) throw new Error("no mesh");
      const count = async (name: string, face: string) => {
        const counts = await mesh.connections();
        const found = counts.find((one) => one.serviceName === name && one.face === face);
        return String(found?.connections ?? "none");
      };
      const grown = async (name: string, face: string, probe: () => Promise<string>) => {
        const before = Number(await count(name, face));
        await lab.spread(3, probe);
        const wanted = String(before + 3);
        const seen = eventually(wanted, () => count(name, face));
        return [`${name} ${face}`, seen, wanted] as [string, Promise<string>, string];
      };
      const grew: [string, Promise<string>, string][] = [
        await grown("far", FAR_VIP, () => lab.tcp("cA1", FAR_VIP, 80)),
        await grown("web", "8080/tcp", () => lab.tcp("cli", UNDERLAY(1), 8080)),
        await grown("far", "9001/udp", () => lab.udp("cli", UNDERLAY(1), 9001)),
      ];
      await expectAll(grew);
      expect(await count("empty", "8083/tcp")).toBe("0");
      const before = Number(await count("web", "8080/tcp"));
      // The counts survive task changes.
      await tellReady("web1", false);
      await tellReady("web1", true);
      await expectAll([await grown("web", "8080/tcp", () => lab.tcp("cli", UNDERLAY(1), 8080))]);
      expect(Number(await count("web", "8080/tcp"))).toBe(before + 3);
    });

    const ownSettings = async () => {
      const timeouts = await lab.inside("h1", ["ipvsadm", "-L", "--timeout"]);
      expect(timeouts.stdout).toContain("432000 120 300");
      const settings = await lab.inside("h1", ["sysctl", "net.ipv4.vs"]);
      for (const line of ["conntrack", "expire_nodest_conn", "expire_quiescent_template"]) {
        expect(settings.stdout).toContain(`net.ipv4.vs.${line} = 1`);
      }
      await lab.inside("h1", ["ipvsadm", "--set", "900", "120", "300"]);
      await lab.meshes.get(1)?.check();
      const repaired = await lab.inside("h1", ["ipvsadm", "-L", "--timeout"]);
      expect(repaired.stdout).toContain("432000 120 300");
    };
    if (isIpvs) test("the IPVS timeouts and sysctls are set", ownSettings);

    test("a removed task leaves no route, set element or flow", async () => {
      const far3 = LAB_TASKS.find((task) => task.name === "far3");
      const mesh = lab.meshes.get(1);
      if (!far3 || !mesh) throw new Error("no far3");
      const key = `endpoint/${taskId("far3")}`;
      const flows = async () => {
        const list = await lab.inside("h1", ["conntrack", "-L", "--reply-src", "10.101.0.33"]);
        return list.stdout.trim() === "" ? "none" : "some";
      };
      await lab.udp("cA1", FAR_VIP, 9000);
      expect(await flows()).toBe("some");
      mesh.assignments({ isComplete: false, put: [], removed: [key] });
      await mesh.settled();
      expect(await flows()).toBe("none");
      const route = await lab.inside("h1", ["ip", "route", "show", "10.101.0.33"]);
      expect(route.stdout).toBe("");
      await expectAll([
        ["service address", lab.tcp("cA1", FAR_VIP, 80), "refused"],
        ["published port", lab.tcp("cli", UNDERLAY(1), 8081), "refused"],
      ]);
      const put = [{ key, kind: "endpoint" as const, body: labEndpoint(far3) }];
      mesh.assignments({ isComplete: false, put, removed: [] });
      await mesh.settled();
      await expectAll([
        ["service address", lab.tcp("cA1", FAR_VIP, 80), "far3 10.101.0.11"],
        ["published port", lab.tcp("cli", UNDERLAY(1), 8081), `far3 ${CLIENT}`],
      ]);
    });

    test("the next check repairs and counts external changes", async () => {
      const mesh = lab.meshes.get(1);
      if (!mesh) throw new Error("no mesh");
      const bridge = bridgeName(networkId("netA"));
      const damage = {
        nftables: ["nft delete table ip shoal"],
        iptables: ["iptables -t nat -F"],
        ipvs: ["iptables -t nat -F", "ipvsadm -C"],
      }[backend];
      for (const command of [
        ...damage,
        "iptables -F DOCKER-USER",
        "iptables -D FORWARD -j DOCKER-USER",
        "ip route add 10.101.0.99/32 via 192.168.77.2 dev shmesh onlink proto 117",
        "ip route del 10.101.0.33/32",
        "ip rule del pref 20003",
        "ip neigh del 192.168.77.3 dev shmesh",
        "bridge fdb del 02:53:c0:a8:4d:03 dev shmesh dst 192.168.77.3 self",
        `sysctl -qw net.ipv4.conf.${bridge}.proxy_arp=0`,
        // The host-wide sysctl is not repaired, because shoal's bridges have their own flags.
        "sysctl -qw net.bridge.bridge-nf-call-iptables=0",
        `ip link set dev ${bridge} type bridge nf_call_iptables 0`,
      ]) {
        const result = await lab.inside("h1", command.split(" "));
        expect([command, result.code]).toEqual([command, 0]);
      }
      expect(await lab.tcp("cli", UNDERLAY(1), 8081)).not.toContain("far3");
      await mesh.check();
      const { repairs } = mesh.status();
      expect(repairs).toMatchObject({
        iptables: 3,
        route: 2,
        rule: 1,
        neighbour: 1,
        forwarding: 1,
        sysctl: 2,
      });
      // For iptables: one repair for the chains, and one for each jump from the table's built-in chains and
      // DOCKER-USER.
      if (isNft) expect(repairs["nft-table"]).toBe(1);
      else expect(repairs["iptables-chains"]).toBe(5);
      if (isIpvs) expect(repairs["ipvs"]).toBeGreaterThan(10);
      expect(lab.outputs.at(-1)?.type).toBe("repaired");
      await expectAll([
        ["published port", lab.tcp("cli", UNDERLAY(1), 8081), `far3 ${CLIENT}`],
        ["service address", lab.tcp("cA1", FAR_VIP, 80), "far3 10.101.0.11"],
      ]);
      if (!isNft) return;
      // A manual change to one set is detected by the digest of the table listing.
      await lab.inside("h1", ["nft", "flush", "set", "ip", "shoal", "gateways"]);
      await mesh.check();
      await mesh.check();
      expect(mesh.status().repairs["nft-table"]).toBe(1);
    });

    test("a deleted VXLAN device is recreated at once, on the link event", async () => {
      await lab.inside("h1", ["ip", "link", "del", "shmesh"]);
      const probe = () => lab.tcp("cA1", FAR_VIP, 80);
      expect(await eventually("far3 10.101.0.11", probe)).toBe("far3 10.101.0.11");
      expect(await lab.tcp("cli", UNDERLAY(1), 8081)).toBe(`far3 ${CLIENT}`);
    });

    test("accepts are added if INPUT filters, and DOCKER-USER is moved back to the top", async () => {
      const mesh = lab.meshes.get(2);
      await lab.inside("h2", ["iptables", "-P", "INPUT", "DROP"]);
      await lab.inside("h2", ["iptables", "-I", "FORWARD", "-j", "DROP"]);
      const probe = () => lab.tcp("cAB2", "10.101.0.23", 80);
      expect(await probe()).toBe("no answer");
      await mesh?.check();
      expect(await probe()).toBe("web3 10.101.0.12");
      const rules = await lab.inside("h2", ["iptables", "-S"]);
      expect(rules.stdout).toContain(
        "-A INPUT -p udp -m udp --dport 4789 -m comment --comment shoal -j ACCEPT",
      );
      expect(rules.stdout.split("\n").find((line) => line.startsWith("-A FORWARD"))).toBe(
        "-A FORWARD -j DOCKER-USER",
      );
      await lab.inside("h2", ["iptables", "-P", "INPUT", "ACCEPT"]);
    });

    test("overlay traffic is accepted even if DOCKER-USER returns early", async () => {
      const mesh = lab.meshes.get(2);
      // ufw-docker adds such a rule for private addresses. Docker's rules then drop unpublished traffic.
      const early = ["DOCKER-USER", "-s", "10.0.0.0/8", "-j", "RETURN"];
      await lab.inside("h2", ["iptables", "-I", ...early]);
      await lab.inside("h2", ["iptables", "-A", "FORWARD", "-j", "DROP"]);
      const probe = () => lab.tcp("cAB2", "10.101.0.23", 80);
      expect(await probe()).toBe("no answer");
      await mesh?.check();
      expect(await probe()).toBe("web3 10.101.0.12");
      await lab.inside("h2", ["iptables", "-D", ...early]);
      await mesh?.check();
      const rules = await lab.inside("h2", ["iptables", "-S", "FORWARD"]);
      expect(rules.stdout).toContain("-A FORWARD -j DOCKER-USER");
      expect(rules.stdout).not.toContain("0x10000000 -j ACCEPT");
      expect(await probe()).toBe("web3 10.101.0.12");
    });

    test("while Docker has removed its jump, DOCKER-USER still accepts and filters overlay traffic", async () => {
      const iptables = async (line: string) =>
        expect((await lab.inside("h2", ["iptables", ...line.split(" ")])).code).toBe(0);
      const probe = () => lab.tcp("cAB2", "10.101.0.23", 80);
      await iptables("-D FORWARD -j DOCKER-USER");
      expect(await probe()).toBe("web3 10.101.0.12");
      await iptables("-I DOCKER-USER -d 10.101.0.23 -j DROP");
      expect(await probe()).toBe("no answer");
      await iptables("-D DOCKER-USER -d 10.101.0.23 -j DROP");
      await iptables("-I FORWARD -j DOCKER-USER");
    });

    test("a new container's port gets hairpin mode on the link event", async () => {
      const port = "v0web1";
      const flag = async () => {
        const shown = await lab.inside("h1", ["bridge", "-d", "link", "show", "dev", port]);
        return /hairpin (on|off)/.exec(shown.stdout)?.[1] ?? "none";
      };
      await lab.inside("h1", ["bridge", "link", "set", "dev", port, "hairpin", "off"]);
      expect(await eventually("on", flag)).toBe("on");
    });

    test("a bridge or veth that is down or detached is repaired, and a deleted bridge is reported", async () => {
      const mesh = lab.meshes.get(1);
      if (!mesh) throw new Error("no mesh");
      const bridge = bridgeName(networkId("netA"));
      const ip = async (...lines: string[]) => {
        const result = await lab.inside("h1", ["ip", "-batch", "-"], `${lines.join("\n")}\n`);
        expect([lines, result.stderr]).toEqual([lines, ""]);
      };
      const rename = (from: string, to: string) =>
        ip(`link set ${from} down`, `link set ${from} name ${to} up`);
      const probe = () => lab.tcp("cA1", FAR_VIP, 80);
      // Only veths with Docker's names are repaired.
      const veth = "veth0a1b2c3";
      await rename("v0cA1", veth);
      await mesh.check();
      for (const damage of [
        [`link set ${bridge} down`, `addr flush dev ${bridge}`],
        [`link set ${veth} nomaster down`],
      ]) {
        await ip(...damage);
        await mesh.check();
        expect(await eventually("far3 10.101.0.11", probe)).toBe("far3 10.101.0.11");
        expect(mesh.status().lastError).toBeUndefined();
      }
      // To the mesh, a renamed bridge is a deleted one.
      await rename(bridge, "gone0");
      mesh.networksPresent([networkId("netA")]);
      await mesh.check();
      expect(mesh.status().lastError).toContain(`its bridge was deleted: ${bridge}`);
      expect(mesh.status().isStalled).toBeUndefined();
      await rename("gone0", bridge);
      await rename(veth, "v0cA1");
      mesh.networksPresent([]);
      await mesh.check();
      await mesh.settled();
      expect(mesh.status().lastError).toBeUndefined();
      expect(await eventually("far3 10.101.0.11", probe)).toBe("far3 10.101.0.11");
    });

    test("switching to another backend and back loses no connections", async () => {
      const mesh = lab.meshes.get(1);
      if (!mesh) throw new Error("no mesh");
      const other = backend === "iptables" ? "nftables" : "iptables";
      const lost: string[] = [];
      const state = { asked: 0, isMoving: true };
      const askOn = async (probe: () => Promise<string>) => {
        while (state.isMoving) {
          const answer = await probe();
          state.asked += 1;
          if (!answer.startsWith("far3 ")) lost.push(answer);
        }
      };
      const asking = Promise.all([
        askOn(() => lab.tcp("cli", UNDERLAY(1), 8081)),
        askOn(() => lab.tcp("cA1", FAR_VIP, 80)),
      ]);
      for (const name of [other, backend] as const) {
        await mesh.switchBackend(name);
        expect(mesh.status().backend).toBe(name);
        await expectAll([
          ["published port", lab.tcp("cli", UNDERLAY(1), 8081), `far3 ${CLIENT}`],
          ["udp", lab.udp("cli", UNDERLAY(1), 9001), `far3 ${CLIENT}`],
          ["service address", lab.tcp("cA1", FAR_VIP, 80), "far3 10.101.0.11"],
          ["no task", lab.tcp("cA1", "10.101.0.4", 80), "refused"],
        ]);
        const chains = (await lab.inside("h1", ["iptables-save"])).stdout;
        expect(chains.includes(" SH-")).toBe(name === "iptables");
        expect(chains.includes(" SI-")).toBe(name === "ipvs");
      }
      state.isMoving = false;
      await asking;
      expect(lost).toEqual([]);
      expect(state.asked).toBeGreaterThan(1);
    });

    test("a restarted agent resumes from the saved table without a gap and serves DNS", async () => {
      await lab.meshes.get(1)?.stop();
      expect(await lab.tcp("cli", UNDERLAY(1), 8081)).toBe(`far3 ${CLIENT}`);
      const agent = await lab.startAgent(1);
      expect(agent.lines).toContain(JSON.stringify({ type: "ready", backend }));
      const lookup = async (from: string, name: string, server: string) => {
        const result = await lab.inside(from, ["busybox", "nslookup", "-type=a", name, server]);
        const found = [...result.stdout.matchAll(/^Address: (\S+)$/gm)].map(
          (match) => match[1] ?? "",
        );
        found.sort(compareIpv4);
        if (found.length > 0) return found.join(" ");
        return /NXDOMAIN/.test(result.stdout) ? "NXDOMAIN" : "no answer";
      };
      const web = () => lookup("cA1", "web", "10.101.0.1");
      expect(await eventually(WEB_VIP, web)).toBe(WEB_VIP);
      await expectAll([
        ["tasks", lookup("cA1", "tasks.web", "10.101.0.1"), "10.101.0.21 10.101.0.22 10.101.0.23"],
        ["task", lookup("cA1", "web.1.web3", "10.101.0.1"), "10.101.0.23"],
        ["other network", lookup("cA1", "solo", "10.101.0.1"), "NXDOMAIN"],
        ["on B", lookup("cB1", "far", "10.102.0.1"), "10.102.0.3"],
        ["published port", lab.tcp("cli", UNDERLAY(1), 8081), `far3 ${CLIENT}`],
        ["service address", lab.tcp("cA1", FAR_VIP, 80), "far3 10.101.0.11"],
      ]);
      const lines = await agent.end();
      expect(lines.at(-2)).toMatch(/^\{"type":"connections","faces":1\d\}$/);
      expect(lines.at(-1)).toBe(JSON.stringify({ type: "status", backend, repairs: {} }));
      expect(await lab.tcp("cA1", FAR_VIP, 80)).toBe("far3 10.101.0.11");
    });

    test("wipe removes all of shoal's objects", async () => {
      const mesh = lab.meshes.get(2);
      await mesh?.wipe();
      const shown = async (...argv: string[]) => (await lab.inside("h2", argv)).stdout;
      if (isNft) expect(await shown("nft", "list", "tables")).not.toContain("shoal");
      if (isIpvs) expect(await shown("ipvsadm", "-Ln")).not.toContain("FWM");
      expect(await shown("iptables-save")).not.toMatch(/S[HI]-/);
      expect(await shown("ip", "link", "show", "dev", "shmesh")).toBe("");
      expect(await shown("ip", "route", "show", "table", "all", "proto", "117")).toBe("");
      expect(await shown("ip", "rule")).not.toContain("fwmark");
      expect(await shown("iptables", "-S")).not.toContain("0x10000000");
      // Deleting the device causes a link event, which must not recreate it.
      await mesh?.settled();
      await mesh?.check();
      expect(await shown("ip", "link", "show", "dev", "shmesh")).toBe("");
    });
  });
}
