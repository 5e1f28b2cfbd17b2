/** Deployments and rollbacks of services that other commands have changed, or that have stopped. */
import { beforeEach, expect, test } from "bun:test";
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import { refuseLostImages, restoring } from "../../../../agent/specs/stacks/plan-recovery.ts";
import { planPromotion } from "../../../../agent/specs/stacks/plan-promotion.ts";
import { rollbackAction, updateAction } from "../../../../agent/specs/validate/service-change.ts";
import { replicasOf, type ServiceSpec } from "../../../../core/objects/service.ts";
import { lastGoodRevision } from "../../../../core/objects/stack.ts";
import { runningTasks } from "../../../fixtures/cluster.ts";
import { createScenario, service } from "./scenario.ts";

const ROLLBACK = { onFailure: "rollback" } as const;
const ON_FAILURE = { restart: { Condition: "on-failure" } } as const;
const NONE = { networks: [], secrets: [], configs: [] };

let s: ReturnType<typeof createScenario>;
beforeEach(() => {
  s = createScenario();
});
const deploy = (...args: Parameters<typeof s.deploy>) => {
  const plan = s.deploy(...args);
  s.settle();
  return plan;
};
/** Deploys as `shoal deploy` does, from a file without replica counts. */
const deployProject = (specs: ServiceSpec[], more: object = {}) => {
  const services = specs.map((spec) => ({ ...spec, Mode: { Replicated: {} } }));
  const model = { services, ...NONE, externals: NONE, keepsReplicas: true as const };
  return deploy(services, ROLLBACK, { model, ...more });
};
const containerOf = (name: string) => s.live(name).spec.TaskTemplate.ContainerSpec;

function update(name: string, change: (spec: ServiceSpec) => void): void {
  const live = s.live(name);
  const spec = structuredClone(live.spec);
  change(spec);
  s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
}
const scale = (name: string, Replicas: number) =>
  update(name, (spec) => (spec.Mode = { Replicated: { Replicas } }));

test("a revision that ran only after a repair of its placement is restored with the repair", () => {
  deploy([service("web", "ok:1")]);
  s.deploy([service("web", "ok:2", { placement: { Constraints: ["node.labels.typo==1"] } })]);
  s.run(2);
  update("web", (spec) => delete spec.TaskTemplate.Placement);
  s.changeLeader();
  s.settle();
  s.run(120);
  deploy([service("web", "crash:1")], ROLLBACK);
  expect(s.outcomes()).toBe("converged failed failed converged");
  expect(runningTasks(s.view, s.live("web").id)).toHaveLength(1);
  expect(containerOf("web").Image).toBe("ok:2");
});

test("the Docker CLI's reordering and default tag do not count as a change", () => {
  const spec = service("web", "ok");
  spec.TaskTemplate.ContainerSpec.Env = ["B=1", "A=1"];
  s.deploy([spec]);
  s.run(2);
  update("web", ({ TaskTemplate: { ContainerSpec } }) =>
    Object.assign(ContainerSpec, { Image: "ok:latest", Env: ["A=1", "B=1"], Isolation: "default" }),
  );
  s.settle();
  expect(s.outcomes()).toBe("converged");
});

test("a rollback restores the manual changes that were running, even if the file is the same", () => {
  deploy([service("web", "needs:1")]);
  update("web", (spec) => (spec.TaskTemplate.ContainerSpec.Image = "ok:2"));
  scale("web", 3);
  s.run(120);
  deploy([service("web", "crash:1")], ROLLBACK);
  expect([containerOf("web").Image, replicasOf(s.live("web").spec)]).toEqual(["ok:2", 3]);
  expect([s.outcomes(), lastGoodRevision(s.stack())?.number]).toEqual([
    "converged failed converged",
    1,
  ]);

  s = createScenario();
  deploy([service("web", "crash:20")]);
  update("web", (spec) => (spec.TaskTemplate.ContainerSpec.Image = "ok:2"));
  s.run(120);
  deploy([service("web", "crash:20")], { ...ROLLBACK, stableMs: 30_000 });
  expect([containerOf("web").Image, s.outcomes()]).toEqual(["ok:2", "failed converged"]);
});

test("a rollback brings back a removed service with the replicas that it had", () => {
  deployProject([service("web", "ok:1"), service("worker", "ok:1")]);
  for (const name of ["web", "worker"]) scale(name, 3);
  s.run(10);
  deployProject([service("web", "crash:1")], { canaryTasks: 1 });
  expect(s.outcomes()).toBe("converged failed converged");
  expect(["web", "worker"].map((name) => replicasOf(s.live(name).spec))).toEqual([3, 3]);
});

test("a rollback stops a service again that was scaled to 0, and that the deployment has started", () => {
  deployProject([service("web", "ok:1"), service("off", "ok:1")]);
  scale("off", 0);
  s.run(10);
  deployProject([service("web", "crash:1"), service("off", "ok:1")]);
  expect([s.outcomes(), replicasOf(s.live("off").spec)]).toEqual(["converged failed converged", 0]);
});

test.each([0, 3])(
  "a manual rollback brings back a removed service with its %d replicas",
  (count) => {
    deployProject([service("web", "ok:1")]);
    scale("web", count);
    s.run(10);
    deployProject([service("www", "ok:1")]);
    deployProject([service("www", "ok:2")]);
    s.rollBack(restoring(s.stack().revisions[0] ?? expect.unreachable()));
    expect(replicasOf(s.live("web").spec)).toBe(count);
  },
);

test("a rollback is refused if no node has its stored image", () => {
  deploy([service("web", "ok:1")]);
  const live = s.live("web");
  const spec = structuredClone(live.spec);
  spec.TaskTemplate.ContainerSpec.Image = `shoal.internal/amd64/app@sha256:${"0".repeat(64)}`;
  const action = updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() });
  expect(() => refuseLostImages(s.view, [action])).toThrow("no node that is up has the image");
});

function startCanary(image: string): void {
  const app = (version: string) =>
    ["web", "api"].map((it) => service(it, version, { replicas: 3 }));
  deploy(app("ok:1"));
  s.deploy([...app(image), service("db", "ok:1")], ROLLBACK, { canaryTasks: 1 });
  s.run(30);
  expect(s.outcomes()).toBe("converged canary");
}

test("rolling back one service ends only its own canary", () => {
  startCanary("ok:2");
  const live = s.live("web");
  s.apply([rollbackAction(s.view, live, { version: live.version, nowMs: s.nowMs() })]);
  s.run(30);
  expect([s.outcomes(), s.state()]).toEqual(["converged canary", "canary"]);
  s.apply(planPromotion(s.view, s.stack(), s.nowMs()).actions);
  s.settle();
  expect(["web", "api", "db"].map((it) => containerOf(it).Image)).toEqual(["ok:1", "ok:2", "ok:1"]);
  expect([s.outcomes(), lastGoodRevision(s.stack())?.number]).toEqual(["converged converged", 1]);
});

test("a canary that a user has changed is still supervised", () => {
  startCanary("crash:100");
  update("web", (spec) => (spec.TaskTemplate.ContainerSpec.Env = ["DEBUG=1"]));
  s.run(30);
  expect(s.outcomes()).toBe("converged canary");
  s.settle();
  expect([s.outcomes(), containerOf("web").Image]).toEqual(["converged failed converged", "ok:1"]);
});

test("a server that has exited with 0 has failed, and deploying again starts it", () => {
  const services = [service("db", "listens:5432", ON_FAILURE)];
  deploy(services);
  s.run(60);
  s.stopTasks("db");
  expect(s.state()).toBe("failed");
  deploy(services);
  expect(s.state()).toBe("running");
});

test("deploying a project again starts a worker that has exited, but a stack file does not", () => {
  const services = [service("worker", "ok:1", ON_FAILURE)];
  deploy(services);
  s.stopTasks("worker");
  expect([deploy(services).isChange, s.state()]).toEqual([false, "completed"]);
  deployProject(services);
  expect(s.state()).toBe("running");
});

test("a rollback keeps the services of a revision that came up only after it had failed", () => {
  deploy([service("web", "ok:1")]);
  deploy([service("web", "ok:2"), service("db", "slow:60")], { timeoutMs: 30_000 });
  s.run(120);
  deploy([service("web", "crash:1"), service("db", "slow:60")], ROLLBACK);
  expect(s.outcomes()).toBe("converged failed failed converged");
  expect(["web", "db"].map((it) => containerOf(it).Image)).toEqual(["ok:2", "slow:60"]);
});

test("a rollback does not return to a failed revision that is running only for the moment", () => {
  deploy([service("web", "ok:1")]);
  deploy([service("web", "crash:20")], { stableMs: 30_000 });
  while (s.state() !== "running" && s.state() !== "paused") s.run(1);
  deploy([service("web", "crash:1")], ROLLBACK);
  expect(containerOf("web").Image).toBe("ok:1");
});

test("a rollback falls back to the revision if the user may not restore a manual change", () => {
  deploy([service("web", "ok:1")]);
  const Mounts = [{ Type: "bind", Source: "/etc", Target: "/host", ReadOnly: true }];
  update("web", (spec) => Object.assign(spec.TaskTemplate.ContainerSpec, { Mounts }));
  s.run(120);
  const caller = { name: "ci", access: "steer", stacks: ["s"] } as const;
  deploy([service("web", "crash:1")], { ...ROLLBACK, caller });
  expect([s.outcomes(), containerOf("web").Mounts]).toEqual([
    "converged failed converged",
    undefined,
  ]);
});

function mount(spec: ServiceSpec, Source: string, more: object[] = []): ServiceSpec {
  const Mounts = [{ Type: "volume", Source, Target: "/data" }, ...more];
  Object.assign(spec.TaskTemplate.ContainerSpec, { Mounts });
  return spec;
}

test("a rollback leaves alone a service that was switched to another volume by hand just before", () => {
  deploy([service("web", "ok:1"), mount(service("db", "ok:1"), "old")]);
  update("db", (spec) => mount(spec, "repaired"));
  s.run(10);
  const { specVersion } = s.live("db");
  deploy([service("web", "crash:1"), mount(service("db", "ok:1"), "repaired")], ROLLBACK);
  expect([s.outcomes(), s.live("db").specVersion]).toEqual([
    "converged failed converged",
    specVersion,
  ]);
});

test("no rollback returns to a revision's volume if the service has left that", () => {
  deploy([mount(service("db", "ok:1"), "old")]);
  update("db", (spec) =>
    mount(spec, "repaired", [{ Type: "bind", Source: "/etc", Target: "/host" }]),
  );
  s.run(10);
  const caller = { name: "ci", access: "steer", stacks: ["s"] } as const;
  deploy([mount(service("db", "crash:1"), "repaired")], { ...ROLLBACK, caller });
  expect(s.cause()?.rollbackError).toContain("would lose sight of its data in volume repaired");
});

const web = (image: string, options = {}) => service("web", image, options);
const db = (source: string, name = "db") => {
  const spec = mount(service(name, "ok:1"), source);
  const { Mounts: [first] = [] } = spec.TaskTemplate.ContainerSpec;
  if (first && source.startsWith("/")) first["Type"] = "bind";
  return spec;
};
const sourceOf = (name: string) => containerOf(name).Mounts?.[0]?.["Source"];

test.each([
  ["a volume", "old", "new", "db"],
  ["a volume under another service's name", "old", "new", "pg"],
  ["a host directory", "/srv/old", "/srv/new", "db"],
])("no rollback leaves %s that a failed revision has brought into use", (_what, from, to, name) => {
  deploy([web("ok:1"), db(from)]);
  deploy([web("crash:1"), db(to, name)]);
  deploy([web("crash:2"), db(to, name)], ROLLBACK);
  expect([s.outcomes(), sourceOf(name)]).toEqual(["converged failed failed", to]);
  expect(s.cause()?.rollbackError).toContain(`service ${name} would lose sight of its data`);
});

test("no rollback creates a service on a manually mounted volume that its new name uses", () => {
  deploy([db("old")]);
  update("db", (spec) => mount(spec, "new"));
  s.run(20);
  s.deploy([mount(service("db", "slow:60"), "new")], ROLLBACK);
  s.apply([
    { type: "remove", table: "service", id: s.live("db").id },
    { type: "create", table: "service", object: { id: "renamed", spec: db("new", "pg") } },
  ]);
  s.settle();
  expect(s.view.services().map(({ spec }) => spec.Name)).toEqual(["pg"]);
});

test("no rollback leaves a volume that an unfinished deployment has brought into use", () => {
  deploy([web("ok:1"), db("old")]);
  s.deploy([web("ok:2", { placement: { Constraints: ["node.labels.typo==1"] } }), db("new")]);
  s.run(20);
  deploy([web("crash:1"), db("new")], ROLLBACK);
  expect([s.outcomes(), sourceOf("db")]).toEqual(["converged superseded failed", "new"]);
});

test("no rollback leaves a volume that a service was given while a canary waited", () => {
  deploy([web("ok:1", { replicas: 3 }), db("old")]);
  s.deploy([web("crash:60", { replicas: 3 }), db("old")], ROLLBACK, { canaryTasks: 1 });
  s.run(20);
  update("db", (spec) => mount(spec, "repaired"));
  s.settle();
  expect([s.outcomes(), sourceOf("db")]).toEqual(["converged failed", "repaired"]);
});

test("a rollback that takes a new volume away raises an alert, until the service has it again", () => {
  const alerts = () => findUndecided(s.view, s.view.volumes()).map(({ text }) => text);
  deploy([web("ok:1"), db("old")]);
  const copies = ["n1", "n2"].map((nodeId) => ({
    id: `${nodeId}.new`,
    nodeId,
    name: "new",
    hostname: nodeId,
    users: [],
  }));
  s.apply(copies.map((object) => ({ type: "create", table: "volume", object })));
  deploy([web("crash:1"), db("new")], ROLLBACK);
  expect([sourceOf("db"), alerts()]).toEqual([
    "old",
    [expect.stringContaining("a rollback has taken that mount away")],
  ]);
  deploy([web("ok:1"), db("new")]);
  deploy([web("ok:1"), db("old")]);
  expect(alerts()).toEqual([]);
});

test("a rollback keeps a volume that may have taken over a stateful service's data", () => {
  const stateful = (image: string) =>
    service("db", image, { labels: { "shoal.stateful": "true" } });
  deploy([stateful("ok:1")]);
  deploy([mount(stateful("crash:1"), "named")], ROLLBACK);
  expect([s.outcomes(), sourceOf("db"), containerOf("db").Image]).toEqual([
    "converged failed converged",
    "named",
    "ok:1",
  ]);
});

test("a stateful service's own rollback does not take it back to a volume that it has left", () => {
  const options = {
    labels: { "shoal.stateful": "true" },
    update: { FailureAction: "rollback", Monitor: 20e9 },
  } as const;
  deploy([mount(service("db", "ok:1", options), "old")]);
  update("db", (spec) => Object.assign(spec, mount(service("db", "crash:5", options), "new")));
  s.run(30);
  expect([s.live("db").updateStatus?.state, sourceOf("db")]).toEqual(["paused", "new"]);
});

test("a rollback keeps a service that ran before, although only the failed file lists it", () => {
  deploy([web("ok:1"), db("data")]);
  deploy([web("ok:2")], {}, { prune: false });
  deploy([web("crash:1"), db("data")], ROLLBACK);
  expect([s.outcomes(), sourceOf("db")]).toEqual(["converged converged failed converged", "data"]);
});

test("a rollback restores a label that was added by hand", () => {
  deploy([web("ok:1")]);
  update("web", (spec) => (spec.Labels = { ...spec.Labels, team: "shop" }));
  deploy([web("crash:1")], ROLLBACK);
  expect(s.live("web").spec.Labels?.["team"]).toBe("shop");
});

test.each([
  [{}, "failed"],
  [{ wasServer: false }, "completed"],
])("a task that listened and exits with 0 and the status %j is %s", (fact, state) => {
  deploy([service("db", "listens:5432", ON_FAILURE)]);
  s.run(20);
  for (const { id, nodeId = "", status } of runningTasks(s.view, s.live("db").id)) {
    const exited = { ...status, ...fact, state: "complete", atMs: s.nowMs() } as const;
    s.apply([{ type: "task-status", id, nodeId, status: exited }]);
  }
  s.run(5);
  expect<string>(s.state()).toBe(state);
});

test.each(["db", "pg"])("a manual rollback from the volume of %s needs force", (name) => {
  deploy([db("old")]);
  deploy([db("new", name)]);
  expect(() => s.rollBack()).toThrow(`service ${name} would lose sight of its data in volume new`);
  expect(s.rollBack({ mayLeaveData: true }).warnings).toContainEqual(
    expect.stringContaining("volume new, which is kept"),
  );
  expect(sourceOf("db")).toBe("old");
});

test("a manual rollback needs no force to remove a service, or to undo a rename", () => {
  deploy([db("data")]);
  deploy([db("data", "pg"), db("cache", "redis")]);
  s.rollBack();
  expect(s.view.services().map(({ spec }) => spec.Name)).toEqual(["db"]);
});

test("docker service rollback does not take a stateful service back to a volume that it has left", () => {
  deploy([mount(service("db", "ok:1", { labels: { "shoal.stateful": "true" } }), "old")]);
  update("db", (spec) => mount(spec, "new"));
  s.run(20);
  const live = s.live("db");
  expect(() => rollbackAction(s.view, live, { version: live.version, nowMs: s.nowMs() })).toThrow(
    "would lose sight of its data in new",
  );
});

test("scaling a crash loop to 0 does not make its revision the target of a rollback", () => {
  deploy([web("ok:1")]);
  deploy([web("ok:2"), service("worker", "crash:1")]);
  scale("worker", 0);
  s.run(120);
  deploy([web("missing")], ROLLBACK);
  expect([s.stack().revisions.at(-1)?.repeats, containerOf("web").Image]).toEqual([1, "ok:1"]);
});

test("a revision that came up late needs no task of a completed service, or of one without replicas", () => {
  const rest = [service("once", "done:1", ON_FAILURE), service("off", "ok:1", { replicas: 0 })];
  deploy([web("ok:1"), ...rest]);
  deploy([web("needs:100", { update: { FailureAction: "continue" } }), ...rest]);
  s.run(300);
  deploy([web("missing"), ...rest], ROLLBACK);
  expect([s.outcomes(), containerOf("web").Image]).toEqual([
    "converged failed failed converged",
    "needs:100",
  ]);
});

test.each([
  [{ "shoal.stateful": "true" }, "volume up on n2:"],
  [{}, "volume up on 1 of the nodes n1, n2:"],
])("fewer replicas warn of the copy that they leave, with the labels %j", (labels, text) => {
  const app = (replicas: number) => mount(service("app", "ok:1", { replicas, labels }), "up");
  s.deploy([app(3)]);
  // An earlier scaling has left the copy of slot 4.
  const copies = [[1, 3], [2], [4]].map((slots, at) => {
    const [nodeId, users] = [`n${at + 1}`, slots.map((slot) => ({ serviceName: "app", slot }))];
    return { id: `${nodeId}.up`, nodeId, name: "up", hostname: nodeId, users };
  });
  s.apply(copies.map((object) => ({ type: "create", table: "volume", object })));
  expect(s.deploy([app(2)]).warnings.join()).not.toContain("continues without");
  expect(s.deploy([app(1)]).warnings.join()).toContain(text);
});

test("a service that a rollback recreates does not wait for an old migration that now fails", () => {
  const job = { job: { total: 1, max: 1 }, restart: { Condition: "none" } } as const;
  const app = (image: string, worker: string) => [
    service("migrate", image, job),
    service(worker, "ok:1", { labels: { "shoal.depends-on": "migrate:completed" } }),
  ];
  deploy(app("done:1", "wk"));
  deploy(app("crash:1", "worker"), ROLLBACK);
  expect(s.outcomes()).toBe("converged failed converged");
  expect(runningTasks(s.view, s.live("wk").id)).toHaveLength(1);
  expect(s.started.filter((it) => it === "done:1")).toHaveLength(1);
});
