/** What a stack returns to after a failed deployment, and what each command then says about it. */
import { beforeEach, describe, expect, test } from "bun:test";
import { details } from "../../../../agent/api/routes/deploy/stack-responses.ts";
import { whyReport } from "../../../../agent/api/routes/monitoring/why.ts";
import { assessHealth } from "../../../../agent/features/monitoring/health/model.ts";
import { buildOverview } from "../../../../agent/features/monitoring/health/overview.ts";
import { serviceStatus } from "../../../../agent/features/monitoring/health/status.ts";
import { rollbackAction, updateAction } from "../../../../agent/specs/validate/service-change.ts";
import { STATUS_TEXTS } from "../../../../core/frozen.ts";
import { keepVips } from "../../../../core/allocator/former-vips.ts";
import { openAddressPools, takeAddress } from "../../../../core/allocator/ipam.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { isTaskAlive, type TaskStatus } from "../../../../core/objects/task.ts";
import { aNetwork, type ServiceOptions } from "../../../fixtures/cluster.ts";
import { createScenario, service } from "./scenario.ts";

const ROLLBACK = { onFailure: "rollback" } as const;
const NEVER = { restart: { Condition: "none" } } as const;
const needs = (dependency: string) => ({ labels: { "shoal.depends-on": dependency } });

let s: ReturnType<typeof createScenario>;
beforeEach(() => {
  s = createScenario();
});

function deploy(services: ServiceSpec[], supervision: object = {}) {
  const plan = s.deploy(services, supervision);
  s.settle();
  return plan;
}
const running = (name: string) => s.view.tasksByService(s.live(name).id).filter(isTaskAlive);
const why = (name: string) => whyReport(s.view, name, s.nowMs());
const alerts = () =>
  [
    ...assessHealth({ overview: buildOverview(s.view, s.nowMs()) }, s.nowMs(), new Map()).firing,
  ].map(([, { alert }]) => alert.title);
function crash(name: string, facts: Partial<TaskStatus> = {}): void {
  for (const { id, nodeId = "" } of running(name)) {
    const status = { state: "failed", atMs: s.nowMs(), message: "failed", err: "exit 1" } as const;
    s.apply([{ type: "task-status", id, nodeId, status: { ...status, ...facts } }]);
  }
}

describe("a service that returns to a network", () => {
  beforeEach(() => {
    for (const [index, name] of ["front", "back"].entries()) {
      const object = aNetwork(name, {
        subnet: `10.9.${index}.0/28`,
        gateway: `10.9.${index}.1`,
        vni: 5_000 + index,
      });
      s.apply([{ type: "create", table: "network", object }]);
    }
  });
  const on = (Target: string, name: string, image = "ok:1"): ServiceSpec => {
    const spec = service(name, image);
    return { ...spec, TaskTemplate: { ...spec.TaskTemplate, Networks: [{ Target }] } };
  };
  const [api, web] = [on("front", "api"), on("front", "web")];
  const vips = () => s.live("api").endpoint?.virtualIps.map(({ address }) => address);
  const warnings = () =>
    details(s.view, s.stack(), s.nowMs()).Services.flatMap((it) => it.Warnings ?? []);

  test.each<[string, ServiceSpec[][]]>([
    ["another network", [[on("back", "api"), web]]],
    ["dnsrr", [[{ ...api, EndpointSpec: { Mode: "dnsrr" } }, web]]],
    ["another network and a removal", [[on("back", "api"), web], [web]]],
    [
      "enough updates to use every address",
      Array.from({ length: 14 }, (_, i) => [on("back", "api"), web, on("front", "c", `ok:${i}`)]),
    ],
  ])("gets its virtual IP back after %s", (_title, steps) => {
    deploy([api, web]);
    const before = vips();
    for (const step of [...steps, [api, web]]) deploy(step);
    expect([vips(), warnings()]).toEqual([before, []]);
  });

  test("gets it back when it is deployed again after docker service rm", () => {
    deploy([api, web]);
    const before = vips();
    for (let round = 0; round < 2; round++) {
      const live = s.live("api");
      s.apply([
        { type: "remove", table: "service", id: live.id },
        ...keepVips(s.view, live, s.nowMs()),
      ]);
      deploy([api, web]);
      expect([vips(), warnings()]).toEqual([before, []]);
    }
    expect([s.stack().revisions.length, s.stack().formerVips?.length]).toEqual([1, 1]);
  });

  test("gets it back in a rollback of the stack or of the service", () => {
    deploy([api, web]);
    const before = vips();
    deploy([on("back", "api", "crash:1"), web], ROLLBACK);
    expect([s.outcomes(), vips()]).toEqual(["converged failed converged", before]);
    const options = () => ({ version: s.live("api").version, nowMs: s.nowMs() });
    const { spec } = s.live("api");
    const TaskTemplate = { ...spec.TaskTemplate, Networks: [] };
    s.apply([updateAction(s.view, s.live("api"), { ...spec, TaskTemplate }, options())]);
    s.run(20);
    s.apply([rollbackAction(s.view, s.live("api"), options())]);
    s.run(20);
    expect(vips()).toEqual(before);
  });

  test("gives the address up last, and then has its clients restarted", () => {
    deploy([api, web]);
    const [before] = vips() ?? [];
    deploy([on("back", "api"), web]);
    const pool = openAddressPools(s.view).get("front") ?? expect.unreachable();
    const free = Array.from({ length: 14 }, () => takeAddress(pool)).filter(Boolean);
    expect(free.at(-1)).toBe(before);
    const object = { id: "a", nodeId: "n1", networkId: "front", name: "a", aliases: [] };
    s.apply([{ type: "create", table: "attachment", object: { ...object, address: `${before}` } }]);
    deploy([api, web]);
    const advice = expect.stringContaining("former virtual IP of api");
    expect([warnings(), why("web").notes]).toEqual([[advice], [advice]]);
    deploy([api, on("front", "web", "ok:2")]);
    expect([warnings(), why("web").notes]).toEqual([[], []]);
  });
});

describe("the start order of a rollback", () => {
  const smoke = service("smoke", "crash:1", { ...NEVER, ...needs("web:healthy") });
  const web = (image: string, options: ServiceOptions = {}) =>
    service("web", image, { ...needs("db:healthy"), ...options });

  test.each<[string, string, ServiceOptions]>([
    ["that runs", "ok:2", {}],
    ["that is updated in part", "crash:1", { replicas: 3 }],
    ["that has stopped for good", "crash:1", NEVER],
  ])("restores a database before a client %s", (_title, image, options) => {
    deploy([service("db", "slow:10"), web("ok:1", options)]);
    s.deploy([service("db", "slow:11"), web(image, options), smoke], ROLLBACK);
    while (s.stack().revisions.length < 3) s.run(0.2);
    s.settle();
    const [db] = running("db");
    const last = Math.max(...running("web").map(({ status }) => status.atMs));
    expect(s.outcomes()).toBe("converged failed converged");
    expect(last).toBeGreaterThan(db?.status.atMs ?? Infinity);
  });

  test("restores a client although its database cannot be restored", () => {
    deploy([service("db", "ok:1"), web("ok:3")]);
    deploy([service("db", "ok:2"), web("ok:4")]);
    s.deploy([service("db", "missing"), web("ok:3")]);
    s.run(60);
    expect(running("web").map(({ spec }) => spec.ContainerSpec.Image)).toEqual(["ok:3"]);
  });

  describe("with jobs that wait for a database that is down", () => {
    const db = service("db", "ok:1", NEVER);
    const job = (name: string, dependency: string) =>
      service(name, "done:1", { job: { total: 1, max: 1 }, ...needs(dependency) });
    const jobs = [job("migrate", "db:healthy"), job("seed", "migrate:completed")];

    test.each([
      ["a rollback passes one", "migrate", true, "ok:3"],
      ["a rollback passes a chain of them", "seed", true, "ok:3"],
      ["a deployment of an earlier version does not", "migrate", false, "ok:4"],
    ])("%s", (_title, awaited, isRollback, image) => {
      const first = [db, ...jobs, service("web", "ok:3", needs(`${awaited}:completed`))];
      deploy(first);
      deploy([db, service("web", "ok:4")]);
      if (isRollback) s.rollBack();
      else s.deploy(first);
      crash("db");
      s.run(60);
      expect(running("web").map(({ spec }) => spec.ContainerSpec.Image)).toEqual([image]);
    });
  });

  test("does not delay a later restart", () => {
    const update = { Parallelism: 1, Order: "start-first" } as const;
    deploy([service("db", "ok:1"), web("ok:1", { update })]);
    deploy([service("db", "ok:1"), web("missing", { update })], ROLLBACK);
    s.deploy([service("db", "slow:100"), web("ok:1", { update })]);
    s.run(5);
    crash("web");
    s.run(15);
    expect(running("web")).toHaveLength(1);
  });
});

test.each<[string, ServiceOptions]>([
  ["scales", { replicas: 3 }],
  ["labels", { labels: { a: "b" } }],
])("an earlier pause does not count against a deployment that %s the service", (_title, change) => {
  deploy([service("web", "ok:1")]);
  deploy([service("web", "needs:20")]);
  s.run(60);
  expect(s.live("web").updateStatus?.state).toBe("paused");
  deploy([service("web", "needs:20", change)], ROLLBACK);
  expect([s.outcomes(), s.state()]).toEqual(["converged failed converged", "running"]);
});

test("a changed one-off service runs again, and is completed for every command", () => {
  deploy([service("once", "done:1", NEVER)]);
  const { changes } = deploy([service("once", "done:2", NEVER)]);
  const [shown = expect.unreachable()] = buildOverview(s.view, s.nowMs()).services;
  expect([changes[0]?.effect, s.state(), serviceStatus(shown, undefined).label]).toEqual([
    "starts 1 stopped task again",
    "completed",
    "Completed",
  ]);
  expect(why("once")).toMatchObject({
    isHealthy: true,
    notes: [],
    summary: "0 of 1 tasks of once running, completed",
  });
});

test("only the tasks of a rollback are marked as such", () => {
  const marks = () => running("web").map(({ rollback }) => rollback);
  deploy([service("web", "ok:1"), service("worker", "ok:1")]);
  expect(marks()).toEqual([undefined]);
  deploy([service("web", "ok:2"), service("worker", "crash:1")], ROLLBACK);
  expect(marks()).toEqual(["automatic"]);
  deploy([service("web", "ok:3"), service("worker", "ok:1")]);
  expect(marks()).toEqual([undefined]);
});

describe("the update of a one-off service", () => {
  const once = (image: string, options: ServiceOptions = {}) =>
    service("once", image, { ...NEVER, ...options });
  const everywhere = (image: string) => ({ ...once(image), Mode: { Global: {} } });
  const runsOf = (image: string) => s.started.filter((it) => it === image).length;

  test.each([
    ["has finished", "done:0"],
    ["was still running", "done:60"],
  ])("is what a rollback returns to, if the version before it %s", (_, first) => {
    const options = { update: { Order: "stop-first" } } as const;
    for (const image of [first, "done:1"]) {
      deploy([once(image, options), service("web", "ok:1")]);
      s.run(15);
    }
    deploy([once("done:2", options), service("web", "crash:1")], ROLLBACK);
    expect(s.outcomes()).toBe("converged converged failed converged");
    expect(s.live("once").spec.TaskTemplate.ContainerSpec.Image).toBe("done:1");
    expect(s.stack().revisions.at(-1)?.isAmended).toBeUndefined();
  });

  test.each<[string, (image: string) => ServiceSpec, number]>([
    ["on every node", everywhere, 2],
    ["in every replica", (image) => once(image, { replicas: 3 }), 3],
    [
      "despite the failure action rollback",
      (image) => once(image, { update: { FailureAction: "rollback" } }),
      1,
    ],
  ])("runs the new version %s", (_, specOf, count) => {
    for (const image of ["done:1", "done:0"]) {
      deploy([specOf(image)], ROLLBACK);
      s.run(15);
    }
    expect([s.outcomes(), s.state(), alerts()]).toEqual(["converged converged", "completed", []]);
    expect([runsOf("done:0"), runsOf("done:1")]).toEqual([count, count]);
  });

  test("is not completed if it has paused before a node ran the new version", () => {
    deploy([everywhere("done:1")]);
    const init = s.live("once");
    const options = { version: init.specVersion, nowMs: s.nowMs() };
    const spec = { ...everywhere("done:0"), UpdateConfig: { Delay: 3e9 } };
    s.apply([updateAction(s.view, init, spec, options)]);
    s.run(30);
    expect([runsOf("done:0"), s.state()]).toEqual([1, "paused"]);
  });

  test("fails if it replaces a worker with data and without ports", () => {
    const stateful = { labels: { "shoal.stateful": "true" } };
    deploy([once("silent", stateful)]);
    s.run(20);
    deploy([once("done:0", stateful)], ROLLBACK);
    expect([s.outcomes(), s.state()]).toEqual(["converged failed converged", "running"]);
    expect(s.cause()?.message).toContain("exited with code 0");
  });

  test("fails each time, although the history then has tasks that finished", () => {
    const stateful = { labels: { "shoal.stateful": "true" } };
    for (const image of ["done:0", "silent"]) deploy([once(image, stateful)]);
    for (let count = 0; count < 4; count++) {
      s.run(20);
      deploy([once("done:0", stateful)], ROLLBACK);
      expect([s.outcomes().endsWith("failed converged"), s.state()]).toEqual([true, "running"]);
    }
  });

  describe("that restarts a stateful task, and exits with 0 at once", () => {
    const exit = (exitCode: number) => ({ container: { id: "c", pid: 0, exitCode } });
    const withHost = { isInterrupted: true, message: STATUS_TEXTS.taskStarted };
    const start = (labels = {}) => {
      const restart = { Condition: "on-failure" } as const;
      deploy([once("silent", { labels: { "shoal.stateful": "true", ...labels }, restart })]);
      s.run(60);
    };
    const quit = () => {
      s.run(20);
      for (const { id, nodeId = "" } of running("once")) {
        const status = { state: "complete", atMs: s.nowMs(), message: "", ranMs: 500 } as const;
        s.apply([{ type: "task-status", id, nodeId, status }]);
      }
      s.run(60);
      return [s.state(), alerts().length];
    };

    test.each<[string, Partial<TaskStatus>, boolean]>([
      ["a SIGKILL", { ranMs: 60_000, ...exit(137) }, false],
      ["a SIGSEGV", { ranMs: 60_000, ...exit(139) }, false],
      ["an OOM kill", { ranMs: 60_000, isOomKilled: true, ...exit(1) }, false],
      ["its host's shutdown", { ranMs: 60_000, ...withHost }, false],
      ["its host's crash", withHost, false],
      ["an error while it was healthy", { ranMs: 60_000, wasServer: true, ...exit(1) }, false],
      ["an error of its own", { ranMs: 60_000, ...exit(1) }, true],
      ["a timeout of its own", { ranMs: 60_000, ...exit(143) }, true],
      ["a kill during a short run", { ranMs: 2_000, ...exit(137) }, true],
      ["its host's crash before its start", { isInterrupted: true }, true],
    ])("after %s", (_, facts, isCompleted) => {
      start();
      crash("once", facts);
      expect(quit()).toEqual(isCompleted ? ["completed", 0] : ["failed", 1]);
    });

    test("after a kill, completes if it has the label", () => {
      start({ "shoal.listen": "none" });
      crash("once", { ranMs: 60_000, ...exit(137) });
      expect(quit()).toEqual(["completed", 0]);
    });

    test.each(["never", "1m"])("after its node was down, with replace-after=%s", (after) => {
      start({ "shoal.stateful.replace-after": after });
      const { id, status } = s.view.node(running("once")[0]?.nodeId ?? "") ?? expect.unreachable();
      s.apply([
        { type: "update", table: "node", id, set: { status: { ...status, state: "down" } } },
      ]);
      s.run(180);
      s.apply([{ type: "update", table: "node", id, set: { status } }]);
      if (after === "never") crash("once", withHost);
      expect(quit()).toEqual(["failed", 1]);
    });
  });

  describe("that replaces a running stateful task", () => {
    const labels = { "shoal.stateful": "true" };
    const lastOutcome = () => s.outcomes().split(" ").at(-1);
    beforeEach(() => {
      deploy([once("silent", { labels })]);
      s.run(20);
    });

    test.each<[string, (count: number) => string]>([
      ["the same image", () => "done:0"],
      ["another image", (count) => `done:${count % 2}`],
    ])("fails without a rollback too, however often it is repeated with %s", (_, imageOf) => {
      for (let count = 0; count < 8; count++) {
        deploy([once(imageOf(count), { labels })]);
        s.run(20);
        expect([count, lastOutcome()]).toEqual([count, "failed"]);
        expect(s.state()).not.toBe("completed");
      }
      expect(alerts()).not.toEqual([]);
    });

    test("completes once the label from its error is added, and so do later ones", () => {
      deploy([once("done:0", { labels })]);
      expect(s.cause()?.message).toContain("add the label shoal.listen=none");
      for (const image of ["done:0", "done:1"]) {
        deploy([once(image, { labels: { ...labels, "shoal.listen": "none" } })]);
        s.run(20);
        expect([lastOutcome(), s.state(), alerts()]).toEqual(["converged", "completed", []]);
      }
    });

    test("completes if it works for a while after a restart", () => {
      deploy([once("done:100", { labels, restart: { Condition: "on-failure" } })]);
      s.run(20);
      crash("once");
      s.run(120);
      expect([lastOutcome(), s.state(), alerts()]).toEqual(["converged", "completed", []]);
    });

    test.each<[string, number, string, string]>([
      ["fails after a server's crash", 3_600_000, "done:0", "failed"],
      ["completes after a one-off service's failure", 300_000, "done:0", "converged"],
      ["completes after a crash if it works for a while", 3_600_000, "done:30", "converged"],
    ])("%s", (_, ranMs, image, outcome) => {
      crash("once", { ranMs });
      s.run(20);
      deploy([once(image, { labels })]);
      s.run(60);
      expect([lastOutcome(), s.state() === "completed"]).toEqual([outcome, outcome !== "failed"]);
    });

    test.each<[string, string, object, string]>([
      ["fails", "done:0", {}, "failed"],
      ["completes with the label", "done:0", { "shoal.listen": "none" }, "converged"],
      ["completes if it works for a while", "done:30", {}, "converged"],
    ])("%s after 0 replicas", (_, image, more, outcome) => {
      deploy([once("silent", { labels, replicas: 0 })]);
      s.run(60);
      expect(s.view.tasksByService(s.live("once").id)).toEqual([]);
      deploy([once(image, { labels: { ...labels, ...more } })]);
      s.run(60);
      expect([lastOutcome(), s.state() === "completed"]).toEqual([outcome, outcome !== "failed"]);
    });

    test("records no server below feature level 4", () => {
      s.apply([{ type: "update", table: "cluster", id: "cluster", set: { level: 3 } }]);
      deploy([once("silent", { labels, replicas: 0 })]);
      s.run(60);
      expect([s.view.cluster()?.level, s.live("once").slots?.[1]?.hadServer]).toEqual([
        3,
        undefined,
      ]);
    });

    test("forgets the server once a task has finished, also through 0 replicas", () => {
      for (const image of ["done:30", "done:0", "done:0"]) {
        deploy([once(image, { labels, replicas: 0 })]);
        s.run(20);
        deploy([once(image, { labels })]);
        s.run(60);
        expect([lastOutcome(), s.state(), alerts()]).toEqual(["converged", "completed", []]);
      }
    });

    test("is not advised to add a label that it has", () => {
      for (const image of ["silent:2", "done:0"]) {
        deploy([once(image, { labels: { ...labels, "shoal.listen": "none" } })]);
        s.run(20);
      }
      expect(s.cause()?.message).toEndWith("If it is meant to finish, make it a job");
    });

    test("completes if it works for a while, and so do later ones", () => {
      for (const image of ["done:30", "done:0"]) {
        deploy([once(image, { labels })]);
        s.run(60);
        expect([lastOutcome(), s.state(), alerts()]).toEqual(["converged", "completed", []]);
      }
    });
  });
});

describe("the crash loop of an unchanged service", () => {
  const stack = (image: string) => [service("db", image), service("worker", "ok:1")];
  const failDeployment = () => {
    s.deploy(stack("ok:2"), ROLLBACK);
    while (s.stack().revisions.length < 3) {
      s.run(1);
      crash("worker");
    }
    s.settle();
    expect(s.outcomes()).toBe("converged failed converged");
  };

  test("ends with the rollback of its cause, until the next exit", () => {
    deploy(stack("ok:1"));
    failDeployment();
    expect([alerts(), why("worker").isHealthy]).toEqual([[], true]);
    crash("worker");
    s.run(1);
    expect(alerts()).toEqual(["worker is in a crash loop"]);
  });

  test("outlasts the rollback if it began before the deployment", () => {
    deploy(stack("ok:1"));
    crash("worker");
    s.run(10);
    failDeployment();
    expect(alerts()).toEqual(["worker is in a crash loop"]);
  });
});

test("a failure says that a dependency had started, but could not be reached yet", () => {
  deploy([
    service("db", "slow:30"),
    service("seed", "crash:3", { ...NEVER, ...needs("db:started") }),
  ]);
  expect(s.cause()?.message).toMatch(/db cannot be reached yet.*service_healthy/);
});
