import { describe, expect, test } from "bun:test";
import { PROXY_LABEL } from "../../../core/objects/ingress.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import { FILTERS } from "../../../core/placement/filters.ts";
import { verdictsOn } from "../../../core/scheduler/why.ts";
import { aNetwork, aNode, aService, aState, aTask, START_MS } from "../../fixtures/cluster.ts";

/** Returns one line `<host>: <filter> | <text> | <fix>` per reason, for a pending task of the service. */
function why(
  service: Service,
  nodes: NodeObject[],
  given: { over?: Partial<Task>; others?: [Service, Task[]] } = {},
): string[] {
  const task = aTask(service, { id: "t", state: "pending", ...given.over });
  const [other, tasks] = given.others ?? [undefined, []];
  const services = other && other !== service ? [service, other] : [service];
  const { view } = aState({ nodes, services, tasks: [task, ...tasks] });
  return verdictsOn(view, task, START_MS).flatMap(({ hostname, reasons }) =>
    reasons.length === 0
      ? [`${hostname}: free`]
      : reasons.map(({ filter, text, fix }) => `${hostname}: ${filter} | ${text} | ${fix}`),
  );
}
const GIB = 2 ** 30;

describe("verdictsOn()", () => {
  test("names the command that changes the constraints of the ingress proxy", () => {
    const proxy = aService("proxy", { placement: { Constraints: ["node.id==n2"] } });
    const over = { serviceLabels: { [PROXY_LABEL]: "true" } };
    expect(why(proxy, [aNode({ id: "n1" })], { over })).toContainEqual(
      expect.stringContaining("| shoal ingress enable --no-constraint"),
    );
  });

  test("suggests a fix for each node that is down or unavailable", () => {
    const nodes = [
      aNode({ id: "n1", state: "down" }),
      aNode({ id: "n2", availability: "drain" }),
      aNode({ id: "n3" }),
    ];
    expect(why(aService("web"), nodes)).toEqual([
      "host-n3: free",
      "host-n1: ready | it is down | start host-n1 and its agent, or remove the node with docker node rm",
      "host-n2: ready | its availability is drain | docker node update --availability active host-n2",
    ]);
  });

  test("reports only a stateful slot's pinned node, and that the slot can be moved", () => {
    const db: Service = {
      ...aService("db", { replicas: 1, labels: { "shoal.stateful": "true" } }),
      slots: { 1: { nodeId: "n2" } },
    };
    const nodes = [aNode({ id: "n1" }), aNode({ id: "n2", availability: "drain" })];
    expect(why(db, nodes)).toEqual([
      "host-n2: home | slot 1 is pinned to this node | move the slot to another node (shoal slots move db 1 --node NODE)",
      "host-n2: ready | its availability is drain | docker node update --availability active host-n2",
    ]);
    expect(why(db, [aNode({ id: "n1" }), aNode({ id: "n2" })])).toEqual(["host-n2: free"]);
  });

  test("reports the requested, free and total resources", () => {
    const web = aService("web", { reserve: { cpus: 3, memoryBytes: 6 * GIB } });
    const other = aService("other", { reserve: { cpus: 2 } });
    const nodes = [aNode({ id: "n1" }), aNode({ id: "n2", memoryBytes: 4 * GIB })];
    expect(why(web, nodes, { others: [other, [aTask(other, { nodeId: "n1" })]] })).toEqual([
      "host-n1: resources | CPU: 3 reserved by the task, 2 free of 4 | reserve 2 or less (--reserve-cpu), or move other services off host-n1",
      "host-n2: resources | memory: 6144 MiB reserved by the task, 4096 MiB free of 4096 MiB | reserve 4096 MiB or less (--reserve-memory), or add a larger node",
    ]);
  });

  test("reports each unmet constraint and the command that would satisfy it", () => {
    const Constraints = ["node.labels.zone==a", "node.role==manager", "node.labels.old!=yes"];
    const web = aService("web", { placement: { Constraints } });
    const nodes = [
      aNode({ id: "n1", labels: { zone: "b", old: "yes" } }),
      aNode({ id: "n2", labels: { zone: "a" } }),
    ];
    expect(why(web, nodes)).toEqual([
      "host-n2: constraint | node.role==manager: it has worker | docker node promote host-n2",
      "host-n1: constraint | node.labels.zone==a: it has b | docker node update --label-add zone=a host-n1",
      "host-n1: constraint | node.role==manager: it has worker | docker node promote host-n1",
      "host-n1: constraint | node.labels.old!=yes: it has yes | docker node update --label-rm old host-n1",
    ]);
    const odd = aService("odd", { placement: { Constraints: ["node.nonsense==a"] } });
    expect(why(odd, nodes)[0]).toContain("there is no such attribute | correct node.nonsense");
  });

  test("reports the platform, the service that uses a host port, and the replica limit", () => {
    const web = aService("web", {
      placement: { MaxReplicas: 1, Platforms: [{ Architecture: "arm64", OS: "linux" }] },
    });
    const ports = [
      { Protocol: "tcp", TargetPort: 80, PublishedPort: 80, PublishMode: "host" as const },
    ];
    const held = aTask(web, { id: "held", nodeId: "n1", ports });
    expect(
      why(web, [aNode({ id: "n1" })], { over: { ports, slot: 2 }, others: [web, [held]] }),
    ).toEqual([
      "host-n1: platform | the node's platform is linux/x86_64, but the image supports only linux/arm64 | use an image that supports the node's platform, or pass --no-resolve-image if this image already does",
      "host-n1: host-port | host port 80/tcp is used by web.1.held | publish another port, use mode=ingress, or run no more replicas than there are nodes",
      "host-n1: max-replicas | the node already has 1 of the service's tasks, and the limit per node is 1 | raise --replicas-max-per-node above 1, or add a node",
    ]);
  });

  test("reports why a node cannot use an encrypted network, and how to fix it", () => {
    const net = aNetwork("net");
    const networks = [{ ...net, spec: { ...net.spec, Options: { encrypted: "" } } }];
    const web = aService("web");
    const lack = "kernel lacks ESP: load module esp4";
    const node = { ...aNode({ id: "n1" }), encryption: { lack, generations: [], keyIds: [] } };
    const task = aTask(web, {
      id: "t",
      state: "pending",
      networks: [{ networkId: "net", aliases: [] }],
    });
    const { view } = aState({ nodes: [node], networks, services: [web], tasks: [task] });
    const [verdict] = verdictsOn(view, task, START_MS);
    expect(verdict?.reasons).toEqual([
      {
        filter: "encryption",
        text: `the node cannot use encrypted networks: ${lack}`,
        fix: "run modprobe esp4 on host-n1 and load the module at boot (/etc/modules-load.d), or use a network without --opt encrypted",
      },
    ]);
  });

  test("checks only the task's own node if the task is bound to one", () => {
    const nodes = [aNode({ id: "n1" }), aNode({ id: "n2", state: "down" })];
    expect(why(aService("all"), nodes, { over: { nodeId: "n2" } })).toHaveLength(1);
  });

  test("reports a node that is too old, or of another architecture, for a cluster image", () => {
    const reasonsFor = (architecture: string, level: number) => {
      const Image = `shoal.internal/${architecture}/web@sha256:${"1".repeat(64)}`;
      const over = { spec: { ContainerSpec: { Image } } };
      return why(aService("web"), [{ ...aNode({ id: "n1" }), level }], { over }).join();
    };
    expect(reasonsFor("amd64", 3)).toBe("host-n1: free");
    expect(reasonsFor("amd64", 2)).toContain("version | the node's shoal is too old");
    expect(reasonsFor("arm64", 3)).toContain("but the image was built for linux/arm64");
  });

  test("reports a node that is too old for a variable from a secret", () => {
    const over = { spec: { ContainerSpec: { Image: "web", Env: ['A={{secret "db"}}'] } } };
    const reasonsFor = (level: number) =>
      why(aService("web"), [{ ...aNode({ id: "n1" }), level }], { over }).join();
    expect(reasonsFor(4)).toBe("host-n1: free");
    expect(reasonsFor(3)).toContain("too old to set a variable from a secret");
  });

  test("asks for a pool for a new slot with standby copies, but not for a pinned one", () => {
    const labels = { "shoal.stateful": "true", "shoal.standby.interval": "15s" };
    const db = aService("db", { replicas: 1, labels });
    const Mounts = [{ Type: "volume", Source: "data", Target: "/data" }];
    const over = { serviceLabels: labels, spec: { ContainerSpec: { Image: "db", Mounts } } };
    const nodes = [aNode({ id: "n1" }), { ...aNode({ id: "n2" }), hasPool: true as const }];
    expect(why(db, nodes, { over })).toEqual([
      "host-n2: free",
      "host-n1: pool | the node has no pool, which a new replica with standby copies needs | run shoal pool create --node host-n1 --size SIZE",
    ]);
    const pinned = { ...db, slots: { 1: { nodeId: "n1" } } };
    expect(why(pinned, nodes, { over })).toEqual(["host-n1: free"]);
  });

  test("has an explanation for every scheduler filter", () => {
    expect(FILTERS.map((filter) => filter.name)).toEqual([
      "ready",
      "resources",
      "plugin",
      "encryption",
      "constraint",
      "platform",
      "version",
      "secret-variables",
      "ingress",
      "pool",
      "host-port",
      "max-replicas",
      "volume",
    ]);
  });
});
