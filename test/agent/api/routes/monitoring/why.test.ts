import { expect, test } from "bun:test";
import { whyReport } from "../../../../../agent/api/routes/monitoring/why.ts";
import { renderWhy } from "../../../../../agent/client/cli/monitoring/why.ts";
import { checkPartitionedNetworks } from "../../../../../agent/features/monitoring/doctor/check-cluster.ts";
import type { Task } from "../../../../../core/objects/task.ts";
import { serviceStatus } from "../../../../../core/placement/service-status.ts";
import {
  aNetwork,
  aNode,
  aService,
  aState,
  aTask,
  START_MS,
} from "../../../../fixtures/cluster.ts";

const nodes = [aNode({ id: "n1" }), aNode({ id: "n2" })];
const web = aService("web", {
  replicas: 4,
  placement: { Constraints: ["node.labels.zone==a"] },
});
const failed = (id: string, atMs: number): Task =>
  aTask(web, {
    id,
    slot: 2,
    nodeId: "n1",
    desiredState: "shutdown",
    state: "failed",
    err: "task: non-zero exit (3)",
    atMs,
  });
const wait = { state: "pending", err: "no suitable node (…)" } as const;
const tasks = [
  aTask(web, { id: "runs", slot: 1, nodeId: "n1" }),
  failed("old", START_MS - 60_000),
  failed("new", START_MS - 10_000),
  aTask(web, {
    id: "next",
    slot: 2,
    nodeId: "n1",
    desiredState: "ready",
    state: "ready",
    startAfterMs: START_MS + 4_000,
  }),
  aTask(web, { id: "wait1", slot: 3, ...wait }),
  aTask(web, { id: "wait2", slot: 4, ...wait }),
];
const { view } = aState({ nodes, services: [web, aService("none", { replicas: 0 })], tasks });
const report = (ref: string) => whyReport(view, ref, START_MS);

test("a service report has counts, grouped pending tasks, and failures newest first", () => {
  const found = report("web");
  expect(found.summary).toBe(
    "1 of 4 tasks of web running, 2 pending, 1 starting, 2 failed recently",
  );
  expect(found.notes).toEqual([
    "web.2.next starts in 4 s: waiting for the service's restart delay",
  ]);
  expect(found.pending).toHaveLength(1);
  expect(found.pending[0]?.tasks).toEqual(["web.3.wait1", "web.4.wait2"]);
  expect(found.pending[0]?.nodes.map((node) => node.hostname)).toEqual(["host-n1", "host-n2"]);
  expect(found.underWay.map((one) => one.task)).toEqual(["web.2.next"]);
  expect(found.failures.map((one) => [one.task, one.node, one.error])).toEqual([
    ["web.2.new", "host-n1", "task: non-zero exit (3)"],
    ["web.2.old", "host-n1", "task: non-zero exit (3)"],
  ]);
});

test("reports tasks that do not listen on a published port", () => {
  const api = aService("api", { replicas: 2 });
  const tasks = [1, 2].map((slot) => {
    const task = aTask(api, { id: `t${slot}`, slot, nodeId: "n1" });
    const portsSeen = [{ port: "80/tcp", isOpen: slot === 1 }];
    return { ...task, status: { ...task.status, portsSeen } };
  });
  const state = aState({ nodes, services: [api], tasks });
  expect(whyReport(state.view, "api", START_MS).notes).toEqual([
    "Published port 80/tcp is closed in api.2.t2: check that the application listens on it, and not only on 127.0.0.1",
  ]);
});

test("tasks on a down node are reported and not counted as running", () => {
  const away = ["a", "b"].map((id, at) => aTask(web, { id, slot: at + 1, nodeId: "n2" }));
  const down = aNode({ id: "n2", state: "down" });
  const cluster = aState({ nodes: [aNode({ id: "n1" }), down], services: [web], tasks: away });
  const found = whyReport(cluster.view, "web", START_MS);
  expect(found.summary).toBe("0 of 4 tasks of web running");
  expect(found.notes).toEqual([
    "2 tasks are on host-n2, which is down: they are put back in service if the node returns",
  ]);
});

test("tasks on an unreachable node are counted as in service ls, and their rescheduling rule is named", () => {
  const of = (
    labels: Record<string, string>,
    node: Partial<Parameters<typeof aNode>[0]> = {},
    restart = {},
  ) => {
    const db = aService("db", { replicas: 1, labels, restart });
    const there = aNode({ id: "n2", state: "down", ...node });
    const task = aTask(db, { id: "one", nodeId: "n2", serviceLabels: labels });
    const state = aState({ nodes: [aNode({ id: "n1" }), there], services: [db], tasks: [task] });
    const { summary, notes } = whyReport(state.view, "db", START_MS);
    expect(summary).toBe("0 of 1 tasks of db running");
    expect(serviceStatus(db, state.view)).toMatchObject({ RunningTasks: 0, DesiredTasks: 1 });
    expect(whyReport(state.view, "one", START_MS).summary).toContain("db.1.one was running on");
    return notes.join();
  };
  const isDown = "1 task is on host-n2, which is down: ";
  const move =
    "Start host-n2, or move the slot to another node without its data: shoal slots move db 1";
  const stateful = { "shoal.stateful": "true" };
  expect(of(stateful)).toBe(
    `${isDown}stateful tasks are not rescheduled (label shoal.stateful). ${move} --node NODE`,
  );
  expect(of({ ...stateful, "shoal.stateful.replace-after": "10m" })).toStartWith(
    `${isDown}the slot moves to another node after 10m (label shoal.stateful.replace-after). ${move}`,
  );
  expect(of({ "shoal.when-silent": "stay" })).toBe(
    `${isDown}its tasks are not rescheduled (label shoal.when-silent=stay). Start host-n2, or if it is permanently lost, run docker node rm host-n2`,
  );
  expect(of({ "shoal.when-silent": "stop:1m" })).toBe(
    `${isDown}replacements start once the node has had time to stop its tasks (label shoal.when-silent=stop:1m),The tasks on host-n2 cannot be fenced (its version of shoal is too old: upgrade it), so two tasks of a replica can run at once (see shoal help leases)`,
  );
  expect(of({}, {}, { Condition: "none" })).toBe(
    `${isDown}its tasks are not rescheduled (restart condition none). Start host-n2`,
  );
  expect(of({}, { state: "disconnected", labels: { "shoal.down-after": "5m" } })).toBe(
    "1 task is on host-n2, which is unreachable: the node gets no traffic until it reconnects, and is marked down after 5m (node label shoal.down-after)",
  );
});

test("explains a delay while the previous node may still run the task", () => {
  const serviceLabels = { "shoal.when-silent": "stop:1m" };
  const api = aService("api", { replicas: 1, labels: serviceLabels });
  const next = { desiredState: "ready", state: "ready", startAfterMs: START_MS + 75_000 } as const;
  const state = aState({
    nodes: [aNode({ id: "n1" }), aNode({ id: "n2", state: "down" })],
    services: [api],
    tasks: [
      aTask(api, { id: "old", nodeId: "n2", serviceLabels }),
      aTask(api, { id: "next", nodeId: "n1", serviceLabels, ...next }),
    ],
  });
  expect(whyReport(state.view, "api", START_MS).notes[0]).toBe(
    "api.1.next starts in 75 s: its previous node may still be running the old task until then (label shoal.when-silent=stop:1m)",
  );
});

test("a stateful service's report names the slot that is waiting for lower slots", () => {
  const spec = aService("db", { replicas: 3 });
  const db = { ...spec, spec: { ...spec.spec, Labels: { "shoal.stateful": "true" } } };
  const first = aTask(db, { id: "one", slot: 1, nodeId: "n1", state: "preparing" });
  const state = aState({ nodes, services: [db], tasks: [first] });
  expect(whyReport(state.view, "db", START_MS).notes).toEqual([
    "Slot 2 starts once all lower slots are running. Set the label shoal.stateful.order=parallel to start them together",
  ]);
});

test("a service that waits for a dependency reports it, and lists no nodes", () => {
  const web = aService("web", { replicas: 1, labels: { "shoal.depends-on": "db:healthy" } });
  const db = aService("db", { replicas: 2 });
  const tasks = [
    aTask(web, { state: "pending", err: "of before" }),
    aTask(db, { slot: 1, nodeId: "n1" }),
    aTask(db, { slot: 2, nodeId: "n1", state: "starting" }),
  ];
  const { view } = aState({ nodes, services: [web, db], tasks });
  expect(whyReport(view, "web", START_MS).pending).toEqual([
    {
      tasks: ["web.1.web-1"],
      reason: "waits for db to be healthy: 1 of 2 tasks run",
      nodes: [],
    },
  ]);
});

test("a task of a version that was given up is not said to lack a node", () => {
  const old = aService("web", { replicas: 1, labels: { "shoal.depends-on": "migrate:completed" } });
  const task = { ...aTask(old, { state: "pending" }), serviceLabels: old.spec.Labels ?? {} };
  const web = { ...aService("web", { replicas: 1, image: "other" }), specVersion: 1_000 };
  const { view } = aState({ nodes, services: [web], tasks: [{ ...task, specVersion: 0 }] });
  expect(whyReport(view, "web", START_MS).pending).toMatchObject([
    { reason: expect.stringContaining("was given up"), nodes: [] },
  ]);
});

test("a task report covers its slot and names the replacement task", () => {
  const found = report("web.2.old");
  expect(found).toMatchObject({ kind: "task", id: "old", name: "web.2.old" });
  expect(found.summary).toContain(
    "has failed on host-n1: task: non-zero exit (3). It was replaced by web.2.next",
  );
  expect(found.failures).toHaveLength(2);
  expect(found.pending).toEqual([]);
  // The short name that the console and errors use refers to the slot's current task.
  expect(report("web.2")).toMatchObject({ kind: "task", id: "next", name: "web.2.next" });
  expect(() => report("web.9")).toThrow('No such service or task "web.9"');
  expect(report("wait1").pending[0]?.tasks).toEqual(["web.3.wait1"]);
});

test("a global service's report lists the nodes without a task, and why", () => {
  const all = aService("all", { placement: { Constraints: ["node.labels.zone==a"] } });
  all.spec.Mode = { Global: {} };
  const state = aState({
    nodes: [aNode({ id: "n1", labels: { zone: "a" } }), aNode({ id: "n2" })],
    services: [all],
    tasks: [aTask(all, { id: "here", slot: 0, nodeId: "n1" })],
  });
  const found = whyReport(state.view, "all", START_MS);
  expect(found.summary).toBe("1 of 1 tasks of all running");
  expect(found.pending[0]?.nodes.map((node) => node.hostname)).toEqual(["host-n2"]);
  expect(renderWhy(found, START_MS)).toContain("all: 1 node is not eligible to run this service");
});

test("reports zero replicas and unknown names", () => {
  expect(report("none").notes).toEqual([
    "The service is scaled to 0 replicas. To start it, run docker service scale none=1",
  ]);
  expect(() => report("nobody")).toThrow('No such service or task "nobody"');
});

test("the rendered report has tables and the closest fix", () => {
  const text = renderWhy(report("web"), START_MS);
  const line = (start: string) => text.split("\n").find((one) => one.startsWith(start));
  expect(line("web.3.wait1")).toBe("web.3.wait1, web.4.wait2: no suitable node (…)");
  expect(line("host-n2")).toMatch(
    /^host-n2 +constraint +node\.labels\.zone==a: it has none +docker node update --label-add zone=a host-n2$/,
  );
  expect(line("Closest match")).toBe(
    "Closest match is host-n1: docker node update --label-add zone=a host-n1.",
  );
  expect(line("web.2.new")).toMatch(/host-n1 +failed +10 s ago +task: non-zero exit \(3\)$/);
});

test("reports an encrypted network with tasks on both sides of a NAT", () => {
  const secret = aNetwork("secret");
  secret.spec.Options = { encrypted: "" };
  const open = aNetwork("open");
  const at = (id: string, behind: string, site?: string) => {
    const node = aNode({ id, ...(site === undefined ? {} : { labels: { "shoal.site": site } }) });
    if (node.description) node.description.behind = behind;
    return node;
  };
  const notesOf = (network: typeof secret, ...hosts: ReturnType<typeof at>[]) => {
    const api = aService("api");
    const its = hosts.map((node, slot) =>
      aTask(api, {
        id: node.id,
        slot,
        nodeId: node.id,
        networks: [{ networkId: network.id, aliases: [], address: `10.0.1.${slot + 2}` }],
      }),
    );
    const state = aState({ nodes: hosts, services: [api], tasks: its, networks: [network] });
    const { notes } = whyReport(state.view, "api", START_MS);
    expect(checkPartitionedNetworks(state.view)).toHaveLength(notes.length);
    return notes;
  };
  const shop = at("n2", "192.0.2.1", "shop");
  expect(notesOf(secret, at("n1", ""), shop)).toEqual([
    expect.stringContaining("its tasks on host-n1 cannot reach its tasks on host-n2"),
  ]);
  expect(notesOf(secret, at("n1", "192.0.2.2", "ship"), shop)).toHaveLength(1);
  expect(notesOf(secret, at("n1", "192.0.2.2"), shop)).toEqual([]);
  expect(notesOf(open, at("n1", ""), shop)).toEqual([]);
});

test("a service is healthy if its tasks run and none has failed recently", () => {
  const pair = aService("pair", { replicas: 2 });
  const runs = (slot: number) => aTask(pair, { id: `runs${slot}`, slot, nodeId: "n1" });
  const crashed = (agoMs: number) =>
    aTask(pair, {
      id: "crashed",
      slot: 2,
      nodeId: "n1",
      desiredState: "shutdown",
      state: "failed",
      atMs: START_MS - agoMs,
    });
  const isHealthy = (ref: string, ...own: Task[]) =>
    whyReport(aState({ nodes, services: [pair], tasks: own }).view, ref, START_MS).isHealthy;
  expect(isHealthy("pair", runs(1))).toBe(false);
  expect(isHealthy("pair", runs(1), runs(2), crashed(60_000))).toBe(true);
  const crashing = [runs(1), runs(2), crashed(5_000)];
  expect(["pair", "pair.1", "pair.2"].map((ref) => isHealthy(ref, ...crashing))).toEqual([
    false,
    true,
    false,
  ]);
  expect(report("none").isHealthy).toBe(true);
});

test("a job is healthy unless its run has failed, is retrying or cannot be scheduled", () => {
  const job = aService("job", { job: { max: 1, total: 1 }, restart: { Condition: "none" } });
  const isHealthy = (...overrides: NonNullable<Parameters<typeof aTask>[1]>[]) => {
    const own = overrides.map((over, at) =>
      aTask(job, {
        id: `t${at}`,
        nodeId: "n1",
        jobIteration: 0,
        desiredState: "complete",
        ...over,
      }),
    );
    return whyReport(aState({ nodes, services: [job], tasks: own }).view, "job", START_MS)
      .isHealthy;
  };
  const failure = { state: "failed", desiredState: "shutdown" } as const;
  expect([isHealthy(), isHealthy({}), isHealthy(failure, { state: "complete" })]).toEqual([
    true,
    true,
    true,
  ]);
  expect([isHealthy(failure), isHealthy(failure, {}), isHealthy(wait)]).toEqual([
    false,
    false,
    false,
  ]);
});
