/** Updates of the ingress proxy's own service. */
import { expect, test } from "bun:test";
import { enableActions } from "../../../../agent/features/ingress/routes/changes.ts";
import {
  pauseProblem,
  proxyInfos,
  type ProxyReport,
} from "../../../../agent/features/ingress/routes/proxy-status.ts";
import type { IngressRequest } from "../../../../agent/features/ingress/routes/settings.ts";
import { assessHealth } from "../../../../agent/features/monitoring/health/model.ts";
import { buildOverview } from "../../../../agent/features/monitoring/health/overview.ts";
import { PROXY_SERVICE_NAME } from "../../../../core/objects/ingress.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { isReady } from "../../../../core/placement/route-health.ts";
import { INGRESS_LEVEL, OWN_LEVEL } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { createScenario, service } from "./scenario.ts";

function start() {
  const s = createScenario();
  s.deploy([service("web", "listens:80")]);
  s.settle();
  const enable = (request: IngressRequest, seconds = 40, serving: string[] = []) => {
    const servingIds = new Set(serving);
    const tools = { ...s.tools(), newServiceId: "proxy", auth: undefined, servingIds };
    s.apply(enableActions(s.view, request, { ...tools, resolveImage: (spec) => spec }));
    s.run(seconds);
    const ready = s.view.tasksByService("proxy").filter((task) => isReady(s.view, task));
    return ready.map(({ spec }) => spec.ContainerSpec.Image).sort();
  };
  expect(enable({ Image: "good" })).toEqual(["good", "good"]);
  return { s, enable };
}

test.each(["missing", "crash:1"])("no retry with the image %s stops a working proxy", (Image) => {
  const { enable } = start();
  expect(enable({ Image })).toContain("good");
  for (const request of [
    {},
    { AccessLog: false },
    { Constraints: ["node.id!=n3"] },
    { Restart: true },
  ]) {
    expect(() => enable(request)).toThrow('add "--image good" to go back');
    expect(enable({ ...request, Image })).toContain("good");
  }
  expect(enable({ Image: "good" })).toEqual(["good", "good"]);
});

// That proxy runs at the time, and is not on the first node.
test.each([0, 1, 5])("a retry starts at a crashing proxy, with a history of %d", (limit) => {
  const { s, enable } = start();
  const cluster = s.view.cluster() ?? expect.unreachable();
  const spec = { ...cluster.spec, Orchestration: { TaskHistoryRetentionLimit: limit } };
  s.apply([{ type: "update", table: "cluster", id: cluster.id, set: { spec } }]);
  const running = () => s.view.tasksByService("proxy").filter((task) => isReady(s.view, task));
  for (const { id } of running().filter(({ nodeId }) => nodeId === "n2")) {
    const status = { state: "failed", atMs: s.nowMs(), message: "failed" } as const;
    s.apply([{ type: "task-status", id, nodeId: "n2", status }]);
  }
  enable({ Image: "crash:4" });
  for (let count = 0; count < 100 && running().length < 2; count++) s.run(0.2);
  expect(running().find(({ nodeId }) => nodeId === "n2")?.spec.ContainerSpec.Image).toBe("crash:4");
  expect(enable({ Image: "crash:4" })).toContain("good");
});

test("going back replaces no proxy that still has the former version", () => {
  const { s, enable } = start();
  const ids = () =>
    s.view.tasksByService("proxy").flatMap((it) => (isReady(s.view, it) ? it.id : []));
  enable({ Image: "missing", HTTPSPort: 8443 });
  const [working = expect.unreachable()] = ids();
  enable({ Image: "good", HTTPSPort: 443 });
  expect(ids()).toContain(working);
});

test("a proxy that moves to another node stops only once the new one works", () => {
  const { s, enable } = start();
  const nodes = () =>
    s.view.tasksByService("proxy").flatMap((it) => (isReady(s.view, it) ? [it.nodeId] : []));
  enable({ Constraints: ["node.id==n1"] });
  for (const Image of ["missing", "crash:3"])
    expect(enable({ Constraints: ["node.id==n2"], Image })).toContain("good");
  for (const id of ["n1", "n2"]) {
    for (const state of ["unknown", "ready"] as const) {
      const status = { ...(s.view.node(id) ?? expect.unreachable()).status, state };
      s.apply([{ type: "update", table: "node", id, set: { status } }]);
      s.run(1);
    }
  }
  const report = { nodeId: "n1", isServing: true } as ProxyReport;
  expect(proxyInfos(s.view, [report])[0]).toMatchObject({
    NodeID: "n1",
    State: "serving",
    IsExcluded: true,
    Problem: expect.stringContaining("constraints exclude it"),
  });
  enable({ Image: "good" });
  s.run(60);
  expect(nodes()).toEqual(["n2"]);
});

test("a bad image stays on the first node, also if that is down for a moment", () => {
  const { s, enable } = start();
  const tools = { ...s.tools(), newServiceId: "proxy", auth: undefined };
  s.apply(enableActions(s.view, { Image: "crash:1" }, { ...tools, resolveImage: (spec) => spec }));
  const stopped = () => s.view.tasksByService("proxy").find((it) => it.desiredState === "shutdown");
  for (let count = 0; count < 50 && !stopped(); count++) s.run(0.1);
  const node = s.view.node(stopped()?.nodeId ?? "") ?? expect.unreachable();
  for (const state of ["down", "ready"] as const) {
    s.apply([
      { type: "update", table: "node", id: node.id, set: { status: { ...node.status, state } } },
    ]);
    s.run(6);
  }
  expect(enable({ Image: "crash:1" })).toContain("good");
});

test("excluding the node on which an image has failed does not pass the image on", () => {
  const { enable } = start();
  expect(enable({ Image: "crash:1" })).toContain("good");
  const Constraints = ["node.id!=n1"];
  expect(() => enable({ Constraints })).toThrow('add "--image good" to go back');
  expect(enable({ Constraints, Image: "good" })).toEqual(["good"]);
});

test("an image that cannot be pulled stops no proxy", () => {
  const { s, enable } = start();
  const ids = () =>
    s.view.tasksByService("proxy").flatMap((it) => (isReady(s.view, it) ? it.id : []));
  const before = ids();
  for (const request of [{ Image: "missing" }, { Image: "missing", Restart: true }]) {
    expect(enable(request)).toEqual(["good", "good"]);
    expect(pauseProblem(s.view)).toContain("update paused");
  }
  expect(ids()).toEqual(before);
  expect(enable({ Image: "better" })).toEqual(["better", "better"]);
  expect(pauseProblem(s.view)).toBeUndefined();
});

test("a pull that ends after the update has paused stops no proxy", () => {
  const { s, enable } = start();
  enable({ Image: "better" }, 0);
  const isPulling = () => s.view.tasksByService("proxy").some(({ replaces }) => replaces);
  for (let count = 0; count < 50 && !isPulling(); count++) s.run(0.1);
  const updateStatus = { state: "paused", startedAtMs: s.nowMs(), message: "paused" } as const;
  s.apply([{ type: "update", table: "service", id: "proxy", set: { updateStatus } }]);
  s.run(40);
  const running = s.view.tasksByService("proxy").filter((it) => isReady(s.view, it));
  expect(running.map(({ spec }) => spec.ContainerSpec.Image)).toEqual(["good", "good"]);
  expect(() => enable({})).toThrow("name the new image");
  expect(enable({ Image: "better" })).toEqual(["better", "better"]);
});

test("a proxy that waits for the stop of one that was still starting has not failed", () => {
  const { s } = start();
  const tasks = s.view.tasksByService("proxy").filter(({ nodeId }) => nodeId === "n2");
  const task = tasks.find((it) => isReady(s.view, it)) ?? expect.unreachable();
  const stopping = {
    ...task,
    desiredState: "shutdown",
    status: { ...task.status, state: "starting" },
  };
  const next = { ...task, status: { ...task.status, state: "pending", err: "port in use" } };
  const view = Object.create(s.view, {
    tasksByService: { value: () => [stopping, next] },
  }) as ClusterView;
  expect(proxyInfos(view, []).find(({ NodeID }) => NodeID === "n2")?.State).toBe("starting");
});

test("the proxies cannot move to nodes that are too old for the rules", () => {
  const { s, enable } = start();
  const labels = { "shoal.ingress.host": "a.test", "shoal.ingress.allow": "::1" };
  s.deploy([service("web", "listens:80", { labels })]);
  s.settle();
  s.apply([{ type: "update", table: "node", id: "n2", set: { level: INGRESS_LEVEL } }]);
  expect(() => enable({ Constraints: ["node.id==n2"] })).toThrow("upgrade one of them first");
  expect(enable({ Constraints: ["node.id==n1"] })).toEqual(["good"]);
});

test("an excluded proxy does not give way to one that is too old for the rules", () => {
  const { s, enable } = start();
  expect(enable({ Constraints: ["node.id==n2"] }, 0)).toHaveLength(2);
  s.apply([{ type: "update", table: "node", id: "n2", set: { level: INGRESS_LEVEL } }]);
  expect(enable({ TrustedProxies: ["10.0.0.1"] })).toHaveLength(2);
  expect(proxyInfos(s.view, []).map(({ IsTooOld }) => IsTooOld)).toEqual([undefined, true]);
  s.apply([{ type: "update", table: "node", id: "n2", set: { level: OWN_LEVEL } }]);
  expect(enable({})).toHaveLength(1);
});

test("a proxy that is too old for the rules raises an alert, which is critical if it is the last", () => {
  const scene = start();
  const { s, enable } = scene;
  const alerts = (seconds = 120) => {
    s.run(seconds);
    const { firing } = assessHealth({ overview: buildOverview(s.view, s.nowMs()) }, s.nowMs());
    return [...firing.values()].map(({ alert }) => `${alert.severity}: ${alert.title}`);
  };
  s.apply([{ type: "update", table: "node", id: "n1", set: { level: INGRESS_LEVEL } }]);
  expect(alerts()).toEqual([]);
  enable({ TrustedProxies: ["10.0.0.1"] });
  expect(alerts()).toEqual(["warning: An ingress proxy is too old for the routes"]);
  enable({ Restart: true }, 0);
  expect(Array.from({ length: 200 }, () => alerts(0.2)).join()).not.toContain("Every");
  setAvailability(scene, "drain");
  expect(alerts()).toEqual(["critical: Every ingress proxy is too old for the routes"]);
});

test("the alert for an old proxy is critical while the other one does not start", () => {
  const { s, enable } = start();
  s.apply([{ type: "update", table: "node", id: "n2", set: { level: INGRESS_LEVEL } }]);
  enable({ TrustedProxies: ["10.0.0.1"], Image: "slow:9999" }, 400);
  const { firing } = assessHealth({ overview: buildOverview(s.view, s.nowMs()) }, s.nowMs());
  expect(firing.get("old-proxy/proxy")?.alert.severity).toBe("critical");
});

test("a range whose prefix length lacks a digit is neither trusted nor allowed", () => {
  const { s, enable } = start();
  const deploy = (allow: string) => {
    const labels = { "shoal.ingress.host": "a.test", "shoal.ingress.allow": allow };
    return s.deploy([service("web", "listens:80", { labels })]);
  };
  expect(() => enable({ TrustedProxies: ["203.0.113.20/2"] })).toThrow("covers millions");
  expect(() => deploy("203.0.113.20/2")).toThrow("covers millions");
  for (const range of ["2001:db8::7/12", "2001:db8:0:1::/6"])
    expect(() => deploy(range)).toThrow("covers millions");
  const wide = "203.0.113.20/24, 128.0.0.0/1, fd00::/7, 2000::/3, 2001:db8::7/64, 0.0.0.0/0";
  expect(deploy(wide).isChange).toBe(true);
});

test("a proxy that fails after its monitor period pauses the update", () => {
  const { s, enable } = start();
  expect(enable({ Image: "crash:8" })).toContain("good");
  expect(pauseProblem(s.view)).toContain("update paused");
});

test("an excluded proxy does not rely on one that the same change replaces", () => {
  expect(start().enable({ Constraints: ["node.id==n2"], Image: "crash:1" })).toContain("good");
});

function setAvailability(
  { s }: ReturnType<typeof start>,
  Availability: "active" | "drain" | "pause",
  id = "n2",
) {
  const spec = { ...(s.view.node(id) ?? expect.unreachable()).spec, Availability };
  s.apply([{ type: "update", table: "node", id, set: { spec } }]);
}

test.each(["drain", "pause"] as const)(
  "constraints that stop all proxies are refused: %s",
  (state) => {
    const started = start();
    started.enable({ Constraints: ["node.id==n1"] });
    setAvailability(started, state);
    for (const text of ["node.labels.edge==true", "node.id==n2"])
      expect(() => started.enable({ Constraints: [text] })).toThrow(
        `no available node matches ${text}`,
      );
  },
);

test("constraints are accepted if a paused node keeps its proxy, or if they do not change", () => {
  const started = start();
  const request = { Constraints: ["node.id==n2"] };
  setAvailability(started, "pause");
  expect(started.enable(request)).toEqual(["good"]);
  setAvailability(started, "drain");
  expect(() => started.enable(request)).not.toThrow();
});

test("the alert for a paused update names a command that is allowed", () => {
  const { s, enable } = start();
  enable({ Image: "missing" });
  s.run(120);
  const { firing } = assessHealth({ overview: buildOverview(s.view, s.nowMs()) }, s.nowMs());
  const remedies = [...firing.values()].map(({ alert }) => alert.remedy).join();
  expect(remedies).toContain("shoal ingress enable --image");
  expect(remedies).not.toContain(`rollback ${PROXY_SERVICE_NAME}`);
});

test.each(["drain", "pause"] as const)(
  "the pause after a node's update is kept if the node is then set to %s",
  (Availability) => {
    const { s, enable } = start();
    const ready = () => s.view.tasksByService("proxy").filter((it) => isReady(s.view, it));
    const updated = () => ready().find(({ spec }) => spec.ContainerSpec.Image === "better");
    enable({ Image: "better" }, 0);
    for (let count = 0; count < 100 && !updated(); count++) s.run(0.2);
    const node = s.view.node(updated()?.nodeId ?? "") ?? expect.unreachable();
    const other = () => ready().flatMap((it) => (it.nodeId === node.id ? [] : it.spec));
    const spec = { ...node.spec, Availability };
    s.apply([{ type: "update", table: "node", id: node.id, set: { spec } }]);
    s.run(9);
    expect(other()).toMatchObject([{ ContainerSpec: { Image: "good" } }]);
    s.run(30);
    expect(other()).toMatchObject([{ ContainerSpec: { Image: "better" } }]);
  },
);

test.each([
  ["a crash", {}, { Image: "crash:1" }],
  ["a failed pull", {}, { Image: "missing" }],
  ["earlier constraints", { Constraints: ["node.id!=n3"] }, { Image: "crash:1" }],
  ["new constraints", {}, { Image: "crash:1", Constraints: ["node.id!=n3"] }],
  ["a new port", {}, { Image: "crash:1", HTTPSPort: 8443 }],
])("a proxy that restarts during a paused update keeps its image: %s", (_name, first, second) => {
  const { s, enable } = start();
  const working = () =>
    s.view
      .tasksByService("proxy")
      .filter((it) => isReady(s.view, it) && it.spec.ContainerSpec.Image === "good");
  enable(first);
  enable(second);
  const { length } = working();
  expect(length).toBeGreaterThan(0);
  for (let count = 0; count < 3; count++) {
    const status = { state: "failed", atMs: s.nowMs(), message: "failed" } as const;
    s.apply(working().map(({ id, nodeId = "" }) => ({ type: "task-status", id, nodeId, status })));
    s.run(40);
    expect(working()).toHaveLength(length);
  }
  expect(pauseProblem(s.view)).toContain("update paused");
  expect(enable({ Image: "better" })).toEqual(["better", "better"]);
});

test.each([
  ["crash:4", "running"],
  ["slow:8", "starting"],
])("pausing the node on which %s is %s leaves a proxy that serves", (Image, state) => {
  const { s, enable } = start();
  const tasks = () => s.view.tasksByService("proxy");
  const updated = () =>
    tasks().find((it) => it.spec.ContainerSpec.Image === Image && it.status.state === state);
  enable({ Image }, 0);
  for (let count = 0; count < 100 && !updated(); count++) s.run(0.2);
  const node = s.view.node(updated()?.nodeId ?? "") ?? expect.unreachable();
  const spec = { ...node.spec, Availability: "pause" } as const;
  s.apply([{ type: "update", table: "node", id: node.id, set: { spec } }]);
  for (let count = 0; count < 300; count++) {
    s.run(0.2);
    expect(tasks().some((it) => isReady(s.view, it))).toBe(true);
  }
});

test("a proxy that fails before it runs has replaced the former one", () => {
  expect(start().enable({ Image: "unstartable" })).toEqual(["good"]);
});

test("constraints must not leave only a proxy that does not serve", () => {
  const { enable } = start();
  const request = { Constraints: ["node.id==n2"] };
  expect(() => enable(request, 40, ["n1"])).toThrow("would stop all proxies that serve");
  expect(enable(request, 40, ["n1", "n2"])).toEqual(["good"]);
});

test("an update names the paused node that it leaves out", () => {
  const scene = start();
  setAvailability(scene, "pause");
  expect(scene.enable({ Image: "better" })).toEqual(["better", "good"]);
  const reports = ["n1", "n2"].map((nodeId) => ({ nodeId, isServing: true }) as ProxyReport);
  expect(proxyInfos(scene.s.view, reports)).toMatchObject([
    { State: "serving" },
    { State: "serving", IsExcluded: true, Problem: expect.stringContaining("the node is paused") },
  ]);
});

test("a broken proxy does not fail the update that is about to replace it", () => {
  const { s, enable } = start();
  const state = () =>
    proxyInfos(s.view, [{ nodeId: "n2", isServing: false, problem: "hangs" } as ProxyReport])[1]
      ?.State;
  expect(state()).toBe("failed");
  enable({ Image: "better" }, 1);
  expect(state()).toBe("starting");
});

test.each(["active", "pause", "drain"] as const)(
  "a proxy that never listens pauses the update, also if its node is set to %s",
  (state) => {
    const scene = start();
    const { s, enable } = scene;
    enable({ Image: "silent" }, 0);
    const silent = () => s.view.tasksByService("proxy").find((it) => it.status.isAwaitingPorts);
    for (let count = 0; count < 100 && !silent(); count++) s.run(0.2);
    setAvailability(scene, state, silent()?.nodeId ?? expect.unreachable());
    s.run(300);
    expect(pauseProblem(s.view)).toContain("is not listening on any port");
    expect(enable({ Image: "better" })).toContain("better");
  },
);

test("a node that has missed an update does not return with the image from before it", () => {
  const scene = start();
  const { enable } = scene;
  enable({ Image: "crash:1" });
  setAvailability(scene, "drain", "n1");
  enable({ Image: "better" }, 80);
  enable({ Image: "missing" });
  setAvailability(scene, "active", "n1");
  scene.s.run(40);
  const ready = scene.s.view.tasksByService("proxy").filter((it) => isReady(scene.s.view, it));
  expect(ready.map(({ spec }) => spec.ContainerSpec.Image)).toEqual(["better", "better"]);
});

test("an update pauses if its first node stays away before the new proxy has run", () => {
  const { s, enable } = start();
  enable({ Image: "crash:1" }, 0);
  const stopped = () => s.view.tasksByService("proxy").find((it) => it.desiredState === "shutdown");
  for (let count = 0; count < 50 && !stopped(); count++) s.run(0.1);
  const { id, status } = s.view.node(stopped()?.nodeId ?? "") ?? expect.unreachable();
  s.apply([{ type: "update", table: "node", id, set: { status: { ...status, state: "down" } } }]);
  s.run(300);
  expect(pauseProblem(s.view)).toContain("became unavailable before it ran");
  const ready = () => s.view.tasksByService("proxy").filter((it) => isReady(s.view, it));
  expect(ready()).toMatchObject([{ spec: { ContainerSpec: { Image: "good" } } }]);
  expect(enable({ Image: "better" })).toEqual(["better"]);
});

test.each(["drain", "pause"] as const)(
  "a healthy update does not pause for a node that is set to %s in its turn",
  (event) => {
    const scene = start();
    const { s, enable } = scene;
    const isDue = ({ nodeId, replaces, status }: Task) =>
      event === "pause" ? replaces : status.isAwaitingPorts && nodeId === "n2";
    const due = () => s.view.tasksByService("proxy").find(isDue);
    enable({ Image: "late:3" }, 0);
    for (let count = 0; count < 400 && !due(); count++) s.run(0.2);
    setAvailability(scene, event, due()?.nodeId ?? expect.unreachable());
    s.run(300);
    expect(s.view.service("proxy")?.updateStatus?.state).toBe("completed");
  },
);

test("a node's absence does not count towards the time that its proxy has to listen", () => {
  const { s, enable } = start();
  enable({ Image: "silent" }, 8);
  const task = s.view.tasksByService("proxy").find((it) => it.status.isAwaitingPorts);
  const { id, status } = s.view.node(task?.nodeId ?? "") ?? expect.unreachable();
  for (const [state, seconds] of [
    ["down", 40],
    ["ready", 10],
  ] as const) {
    s.apply([{ type: "update", table: "node", id, set: { status: { ...status, state } } }]);
    s.run(seconds);
  }
  expect(pauseProblem(s.view)).toBeUndefined();
  s.run(20);
  expect(pauseProblem(s.view)).toContain("is not listening");
});

test("the end of the last proxy on a paused node raises an alert", () => {
  const scene = start();
  const { s } = scene;
  const alerts = () => {
    s.run(40);
    const { firing } = assessHealth({ overview: buildOverview(s.view, s.nowMs()) }, s.nowMs());
    return [...firing.values()].map(({ alert }) => `${alert.severity}: ${alert.title}`);
  };
  for (const id of ["n1", "n2"]) setAvailability(scene, "pause", id);
  expect(alerts()).toEqual([]);
  const status = { state: "failed", atMs: s.nowMs(), message: "failed" } as const;
  const tasks = s.view.tasksByService("proxy");
  s.apply(tasks.map(({ id, nodeId = "" }) => ({ type: "task-status", id, nodeId, status })));
  expect(alerts()).toEqual(["critical: shoal-ingress is not running"]);
});

test.each([[[]], [["node.id==n1"]]])(
  "an excluded proxy is restarted until its successor works, after the constraints %j",
  (Constraints) => {
    const { s, enable } = start();
    const ready = () => s.view.tasksByService("proxy").filter((it) => isReady(s.view, it));
    enable({ Constraints });
    expect(enable({ Constraints: ["node.id==n2"], Image: "silent" })).toEqual(["good"]);
    for (let count = 0; count < 3; count++) {
      const [{ id } = expect.unreachable()] = ready();
      const status = { state: "failed", atMs: s.nowMs(), message: "failed" } as const;
      s.apply([{ type: "task-status", id, nodeId: "n1", status }]);
      s.run(40);
      expect(ready()).toMatchObject([{ nodeId: "n1", spec: { ContainerSpec: { Image: "good" } } }]);
    }
    const report = { nodeId: "n1", isServing: true } as ProxyReport;
    expect(proxyInfos(s.view, [report])[0]).toMatchObject({ State: "serving", IsExcluded: true });
    expect(enable({ Image: "better" }, 60)).toEqual(["better"]);
  },
);
