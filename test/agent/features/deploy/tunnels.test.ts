/** Deployments and alerts while n2 reports its tunnel to n1 as broken, or a bridge as deleted. */
import { describe, expect, jest, test } from "bun:test";
import { probeTunnels } from "../../../../agent/api/routes/deploy/stack-tunnels.ts";
import { checkTunnels } from "../../../../agent/features/monitoring/doctor/check-node.ts";
import type { HealthHistory } from "../../../../agent/features/monitoring/health/check.ts";
import { assessHealth } from "../../../../agent/features/monitoring/health/model.ts";
import { buildOverview } from "../../../../agent/features/monitoring/health/overview.ts";
import { groupAlerts } from "../../../../agent/features/monitoring/health/report.ts";
import { watchMeshProblem } from "../../../../agent/node/local/mesh-problem.ts";
import { ClusterError } from "../../../../core/errors.ts";
import type { BrokenTunnel, NodeObject } from "../../../../core/objects/node.ts";
import { bridgeName } from "../../../../net/mesh/plan/names.ts";
import type { MeshStatus } from "../../../../net/mesh/protocol.ts";
import { createReport } from "../../../../net/mesh/report.ts";
import { aNetwork, type ServiceOptions } from "../../../fixtures/cluster.ts";
import { createScenario, service } from "./scenario.ts";

const VXLAN = [{ nodeId: "n1", port: 4_789 }];
const PORT = {
  Protocol: "tcp",
  TargetPort: 80,
  PublishedPort: 80,
  PublishMode: "ingress",
} as const;
const ROLLBACK = { onFailure: "rollback" } as const;

function on(nodeId: string, name: string, image: string, options: ServiceOptions = {}) {
  const placement = { Constraints: [`node.id==${nodeId}`] };
  return service(name, image, { ...options, placement, networks: ["back"] });
}

function start() {
  const s = createScenario();
  s.apply([
    {
      type: "create",
      table: "network",
      object: aNetwork("back", { subnet: "10.0.1.0/24", gateway: "10.0.1.1" }),
    },
  ]);
  const node = () => s.view.node("n2") ?? expect.unreachable();
  const update = (set: Partial<NodeObject>) =>
    s.apply([{ type: "update", table: "node", id: "n2", set }]);
  const report = (brokenTunnels: BrokenTunnel[]) =>
    update({ description: { ...(node().description ?? expect.unreachable()), brokenTunnels } });
  let history: HealthHistory = new Map();
  const alerts = (stacks?: string[]) => {
    const assessment = assessHealth(
      { overview: buildOverview(s.view, s.nowMs()) },
      s.nowMs(),
      history,
    );
    ({ history } = assessment);
    return groupAlerts(assessment, stacks).alerts.map((it) => `${it.severity}: ${it.title}`);
  };
  const deploy = (...services: ReturnType<typeof on>[]) => {
    s.deploy(services, ROLLBACK);
    return s.settle();
  };
  return { s, node, update, report, alerts, deploy };
}

test("a stack on both sides fails without a rollback, and has alerts until the tunnel works", () => {
  const { s, report, alerts, deploy } = start();
  const api = on("n1", "api", "ok:1");
  deploy(api, on("n2", "web", "ok:1"));
  report(VXLAN);
  expect(alerts()).toEqual([]);
  expect(deploy(api, on("n2", "web", "ok:2"))).toBeLessThan(60);
  expect([s.outcomes(), s.state()]).toEqual(["converged failed", "starting"]);
  expect(s.cause()).toMatchObject({
    message: expect.stringMatching(/is cut off: .*\(UDP 4789\).*shoal net doctor/),
    rollbackError: expect.stringContaining("network"),
  });
  s.run(20);
  expect(alerts()).toEqual([expect.stringMatching(/^critical: No overlay .* \(UDP 4789\)$/)]);
  expect(alerts(["s"])).toContain("critical: web is cut off from a node");
  report([]);
  expect([alerts(), s.state()]).toEqual([[], "running"]);
});

test("a short timeout causes no rollback either", () => {
  const { s, report, deploy } = start();
  const api = on("n1", "api", "ok:1");
  deploy(api, on("n2", "web", "ok:1"));
  report(VXLAN);
  s.deploy([api, on("n2", "web", "ok:2")], { ...ROLLBACK, timeoutMs: 20_000 });
  s.settle();
  expect(s.outcomes()).toBe("converged failed");
  expect(s.cause()?.rollbackError).toContain("network");
});

test("the first look at the alerts shows a tunnel that has long been broken", () => {
  const { s, report, alerts, deploy } = start();
  deploy(on("n1", "api", "ok:1"));
  report(VXLAN);
  s.run(70);
  expect(alerts()).toEqual([expect.stringContaining("No overlay traffic")]);
});

test("a revision that is broken itself is still rolled back", () => {
  const { s, report, deploy } = start();
  const api = on("n1", "api", "ok:1");
  deploy(api, on("n2", "web", "ok:1"));
  report(VXLAN);
  deploy(api, on("n2", "web", "crash:1"));
  expect(s.stack().revisions.at(-1)?.rollbackOf).toBe(2);
});

test("a short report only delays a deployment", () => {
  const { s, report } = start();
  report(VXLAN);
  s.deploy([on("n1", "api", "ok:1"), on("n2", "web", "ok:1")]);
  s.run(30);
  expect(s.outcomes()).toBe("deploying");
  report([]);
  s.settle();
  expect(s.outcomes()).toBe("converged");
});

test.each<[string, ServiceOptions, BrokenTunnel[], string]>([
  ["no port", {}, VXLAN, "converged"],
  ["a published port", { ports: [PORT] }, VXLAN, "failed"],
  ["a local port", { ports: [PORT], labels: { "shoal.publish": "local" } }, VXLAN, "converged"],
  ["no use for the broken encrypted tunnel", { ports: [PORT] }, [{ nodeId: "n1" }], "converged"],
])("a service on one side with %s", (_title, options, tunnels, outcome) => {
  const { s, report, deploy } = start();
  report(tunnels);
  deploy(on("n1", "web", "listens:80", options));
  expect(s.outcomes()).toBe(outcome);
});

test.each<[string, (node: NodeObject) => Partial<NodeObject>]>([
  ["down", ({ status }) => ({ status: { ...status, state: "down" } })],
  ["drained", ({ spec }) => ({ spec: { ...spec, Availability: "drain" } })],
  ["of the first release", () => ({ level: 1 })],
])("the tunnel of a node that is %s does not count", (_title, change) => {
  const { s, node, update, report, alerts, deploy } = start();
  report(VXLAN);
  update(change(node()));
  deploy(on("n1", "web", "listens:80", { ports: [PORT] }));
  alerts();
  s.run(70);
  expect([s.outcomes(), alerts().join()]).toEqual([
    "converged",
    expect.not.stringContaining("overlay"),
  ]);
});

test.each<[string, object, number | undefined, string[]]>([
  ["a block", {}, 1_450, ["no overlay traffic passes"]],
  ["lost packets", { lostBytes: 1_450 }, 1_450, ["packets of 1450 bytes are lost"]],
  ["packets above the peer's own MTU", { lostBytes: 8_950 }, 1_450, []],
  ["lost packets to a peer that has not answered", { lostBytes: 1_450 }, undefined, []],
])("new probes that find %s", async (_title, finding, mtu, reasons) => {
  const { s, deploy } = start();
  deploy(on("n1", "web", "listens:80", { ports: [PORT] }));
  const deps = {
    read: async (read: (view: typeof s.view) => unknown) => read(s.view),
    callLeader: async (_: string, { nodeId, peerIds }: { nodeId: string; peerIds: string[] }) => {
      const broken = peerIds.map((id) => ({ nodeId: id, port: 4_789, ...finding }));
      return { nodes: [nodeId === "n2" ? { nodeId, broken } : { nodeId, broken: [], mtu }] };
    },
  };
  const found = await probeTunnels(deps as never, s.stack);
  expect([...found.values()]).toEqual(reasons.map((it) => expect.stringContaining(it)));
});

test.each<[string, string, ServiceOptions, object, string[], number]>([
  ["runs the task", "n2", { ports: [PORT] }, {}, ["n2", "n1"], 1],
  ["runs the task, and is away", "n2", { ports: [PORT] }, { problem: "away" }, ["n2", "n1"], 0],
  ["publishes the port", "n1", { ports: [PORT] }, {}, ["n1", "n2"], 1],
  ["has no part in the stack", "n1", {}, {}, ["n1"], 0],
])("a block at a metered node that %s", async (_title, id, options, answer, askedIds, count) => {
  const { s, node, update, deploy } = start();
  update({ role: "worker", spec: { ...node().spec, Labels: { "shoal.down-after": "1h" } } });
  deploy(on(id, "web", "listens:80", options));
  const asked: string[] = [];
  const deps = {
    read: async (read: (view: typeof s.view) => unknown) => read(s.view),
    callLeader: async (_: string, { nodeId, peerIds }: { nodeId: string; peerIds: string[] }) => {
      asked.push(nodeId);
      const broken = peerIds.flatMap((it) => (it === nodeId ? [] : { nodeId: it, port: 4_789 }));
      return { nodes: [{ nodeId, broken, ...(nodeId === "n2" && answer) }] };
    },
  };
  expect([(await probeTunnels(deps as never, s.stack)).size, asked]).toEqual([count, askedIds]);
});

test.each<[string, "node" | "leader", object, number]>([
  ["a block", "node", {}, 1],
  ["a block", "leader", {}, 1],
  ["a working tunnel", "node", { tcp: { type: "refused", ms: 1 } }, 0],
  ["a host that drops only the probes", "node", { smallPing: "answered" }, 0],
])("%s, with an older %s", async (_title, older, facts, count) => {
  const { s, update, deploy } = start();
  deploy(on("n1", "web", "listens:80", { ports: [PORT] }));
  if (older === "node") update({ level: 3 });
  const hostname = s.view.node("n1")?.description?.Hostname;
  const peers = [{ hostname, tcp: { type: "silent" }, ...facts }];
  const findings = checkTunnels({ peers, dataPathPort: 4_789, leftOut: { peers: 0 } } as never);
  const deps = {
    read: async (read: (view: typeof s.view) => unknown) => read(s.view),
    callLeader: async (_: string, { nodeId }: { nodeId: string }) => {
      if (older === "leader") throw new ClusterError("not-implemented", "unknown method");
      return { nodes: [{ nodeId, broken: [] }] };
    },
    netDoctor: async ({ node }: { node: string }) => ({
      nodes: [{ nodeId: node, findings: node === "n2" ? findings : [] }],
    }),
  };
  const found = await probeTunnels(deps as never, s.stack);
  expect([...found.values()]).toEqual(Array(count).fill(expect.stringContaining("(UDP 4789)")));
});

const HOST_PORT = { ...PORT, PublishMode: "host" } as const;

test.each<[string, ServiceOptions, string, boolean, boolean]>([
  ["an ingress port without forwarding", { ports: [PORT] }, "n2", true, true],
  ["an ingress port without Docker's rules", { ports: [PORT] }, "n1", false, false],
  ["a host port", { ports: [HOST_PORT] }, "n1", false, true],
  ["a host port of another node", { ports: [HOST_PORT] }, "n2", true, false],
  ["no port", {}, "n1", true, false],
])("a host that blocks ports, and %s", async (_title, options, id, hasIngress, isCutOff) => {
  const { s, deploy } = start();
  deploy(on("n1", "web", "listens:80", options));
  const blocked = { reason: "why", hasIngress, hostPorts: ["tcp/80"] };
  const deps = {
    read: async (read: (view: typeof s.view) => unknown) => read(s.view),
    callLeader: async (_: string, { nodeId }: { nodeId: string }) => ({
      nodes: [{ nodeId, broken: [], ...(nodeId === id && { blocked }) }],
    }),
  };
  const found = await probeTunnels(deps as never, s.stack);
  expect([...found.values()]).toEqual(isCutOff ? [expect.stringContaining("80 is blocked")] : []);
});

describe("a deleted bridge", () => {
  const problemOf = (...networkIds: string[]) => {
    const deletedBridges = networkIds.map(bridgeName);
    return { text: `deleted: ${deletedBridges.join()}`, isStalled: false, deletedBridges };
  };
  type Problem = ReturnType<typeof problemOf>;

  function startWith(nodeId: string) {
    const { s, node, update, alerts, deploy } = start();
    deploy(on(nodeId, "web", "ok:1"));
    const description = node().description ?? expect.unreachable();
    const report = (meshProblem?: Problem) =>
      update({ description: { ...description, ...(meshProblem && { meshProblem }) } });
    const networkId = s.view.networkByName("back")?.id ?? expect.unreachable();
    return { s, alerts, deploy, report, networkId };
  }

  test("fails a deployment without a rollback, until it is back", async () => {
    const { s, alerts, deploy, report, networkId } = startWith("n2");
    report(problemOf("other", networkId));
    alerts();
    deploy(on("n2", "web", "ok:2"));
    expect([s.outcomes(), s.state()]).toEqual(["converged failed", "starting"]);
    expect(s.cause()?.message).toContain("is cut off: the bridge of network back was deleted on");
    const deps = {
      read: async (read: (view: typeof s.view) => unknown) => read(s.view),
      callLeader: async () => ({ nodes: [] }),
    };
    expect((await probeTunnels(deps as never, s.stack)).size).toBe(1);
    s.run(20);
    expect(alerts()).toEqual([expect.stringContaining("Overlay networks and published ports")]);
    // A stack's users see a node's alert only as the cause of one of their own.
    expect(alerts(["s"])).toEqual(alerts());
    report();
    expect([alerts(), s.state()]).toEqual([[], "running"]);
  });

  test.each<[string, string, (networkId: string) => Problem, number]>([
    ["of another network", "n2", () => problemOf("other"), 0],
    ["of another node", "n1", (id) => problemOf(id), 0],
    ["that is back soon", "n2", (id) => problemOf(id), 30],
  ])("%s fails nothing", (_title, nodeId, problem, seconds) => {
    const { s, report, networkId } = startWith(nodeId);
    report(problem(networkId));
    s.deploy([on(nodeId, "web", "ok:2")], ROLLBACK);
    s.run(seconds);
    if (seconds > 0) report();
    s.settle();
    expect([s.outcomes(), s.state()]).toEqual(["converged converged", "running"]);
  });

  test.each([
    ["n2", 1],
    ["n1", 0],
  ])("that only the last probe of %s has found cuts %d services off", async (id, count) => {
    const { s, networkId } = startWith("n2");
    const { deletedBridges } = problemOf(networkId);
    const deps = {
      read: async (read: (view: typeof s.view) => unknown) => read(s.view),
      callLeader: async (_: string, { nodeId }: { nodeId: string }) => ({
        nodes: [{ nodeId, broken: [], ...(nodeId === id && { deletedBridges }) }],
      }),
    };
    expect((await probeTunnels(deps as never, s.stack)).size).toBe(count);
  });

  test("is reported without the delay for errors that may pass", async () => {
    const watch = watchMeshProblem(
      async () => ({ backend: "", ...mesh.status() }),
      () => undefined,
    );
    const mesh = createReport((it) => it.type === "apply-failed" && watch.failed(it.isLasting));
    mesh.setDeletedBridges(["sh1"]);
    mesh.roundCompleted(undefined, []);
    await Bun.sleep(0);
    watch.stop();
    expect(watch.describe().meshProblem).toEqual({
      text: expect.stringContaining("its bridge was deleted: sh1"),
      isStalled: false,
      deletedBridges: ["sh1"],
    });
  });

  test("is reported although the node already has another problem", async () => {
    const problems: Partial<Problem>[] = [
      { text: "no IPv6" },
      { text: "still no IPv6" },
      problemOf("a"),
      problemOf("a", "b"),
    ];
    const reported: (string | undefined)[] = [];
    let problem: Partial<Problem> = {};
    jest.useFakeTimers();
    const watch = watchMeshProblem(
      async () =>
        ({ lastError: problem.text, deletedBridges: problem.deletedBridges }) as MeshStatus,
      () => {
        reported.push(watch.describe().meshProblem?.text);
      },
    );
    watch.failed();
    for (problem of problems) {
      jest.advanceTimersByTime(3_000);
      for (let turn = 0; turn < 10; turn++) await Promise.resolve();
    }
    watch.stop();
    jest.useRealTimers();
    expect(reported).toEqual(problems.toSpliced(1, 1).map(({ text }) => text));
  });
});
