/** Deployments and rollbacks neither stop a migration halfway, nor run an old one after a newer one. */
import { beforeEach, describe, expect, test } from "bun:test";
import { details } from "../../../../agent/api/routes/deploy/stack-responses.ts";
import { buildOverview } from "../../../../agent/features/monitoring/health/overview.ts";
import {
  createServiceAction,
  updateAction,
} from "../../../../agent/specs/validate/service-change.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { isJob, type ServiceSpec } from "../../../../core/objects/service.ts";
import { defaultRollbackTarget, STACK_LABEL } from "../../../../core/objects/stack.ts";
import { isTaskAlive } from "../../../../core/objects/task.ts";
import { latestRunOf } from "../../../../core/placement/job-runs.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import { runningTasks, type ServiceOptions } from "../../../fixtures/cluster.ts";
import { evaluate } from "../monitoring/health/fixtures.ts";
import { createScenario, service } from "./scenario.ts";

const ROLLBACK = { onFailure: "rollback" } as const;
const ONCE = { restart: { Condition: "none" } } as const;
const STOP_HINT = 'stop it with "docker service rm migrate"';

let s: ReturnType<typeof createScenario>;
beforeEach(() => {
  s = createScenario();
});

const job = (image: string, options: ServiceOptions = {}, name = "migrate") =>
  service(name, image, { job: { total: 1, max: 1 }, ...ONCE, ...options });
function oneOff(image: string): ServiceSpec {
  const spec = service("migrate", image, ONCE);
  spec.TaskTemplate.ContainerSpec.Args = ["migrate"];
  return spec;
}
const web = (image: string, needs = "migrate:completed") =>
  service("web", image, { labels: { "shoal.depends-on": needs } });
const other = (image: string) => service("other", image, ONCE);
function deploy(...args: Parameters<typeof s.deploy>): void {
  s.deploy(...args);
  s.settle();
}
const runs = () => s.started.filter((image) => image.startsWith("done"));
const states = () => s.view.tasksByService(s.live("migrate").id).map(({ status }) => status.state);
function warnings(): string {
  const { Services, Warnings = [] } = details(s.view, s.stack(), s.nowMs());
  return [...Warnings, ...Services.flatMap((it) => it.Warnings ?? [])].join("\n");
}

describe("a running job", () => {
  beforeEach(() => deploy([job("done:1"), web("ok:1"), other("ok:1")]));

  test("outlasts the timeout, whose message says how to stop it", () => {
    deploy([job("done:40"), web("ok:2"), other("ok:1")], { ...ROLLBACK, timeoutMs: 8_000 });
    expect(s.outcomes()).toBe("converged failed converged");
    expect([runs(), states()]).toEqual([["done:1", "done:40"], ["complete"]]);
    expect(s.cause()?.message).toContain(STOP_HINT);
  });

  test("is taken over by a retry of its version", () => {
    s.deploy([job("done:40"), web("ok:2"), other("crash:1")], ROLLBACK);
    s.run(20);
    deploy([job("done:40"), web("ok:2"), other("ok:2")], ROLLBACK);
    expect(s.outcomes()).toBe("converged failed superseded converged");
    expect([runs(), states()]).toEqual([["done:1", "done:40"], ["complete"]]);
  });

  test.each([
    ["changes", [job("done:3"), web("ok:3")]],
    ["removes", [other("ok:1")]],
  ])("refuses a deployment that %s it, until the user has stopped it", (_, next) => {
    s.deploy([job("done:999"), web("ok:2")]);
    s.run(5);
    expect(() => s.deploy(next)).toThrow(STOP_HINT);
    s.apply([{ type: "remove", table: "service", id: s.live("migrate").id }]);
    deploy(next);
    expect(s.outcomes()).toEndWith("converged");
  });

  test.each<[string, string, ServiceOptions]>([
    ["a retry", "crash:20", { restart: { Condition: "on-failure" } }],
    ["a further slot", "done:20", { job: { total: 2, max: 1 } }],
  ])("is not followed by its old version in %s", (_, image, options) => {
    deploy([job("done:2", options), web("ok:1"), other("ok:1")]);
    s.started.length = 0;
    deploy([job(image, options), web("ok:2"), other("crash:1")], ROLLBACK);
    s.run(60);
    expect(s.started).not.toContain("done:2");
    expect(s.outcomes()).toEndWith("failed converged");
    expect(warnings()).toContain("its last run has not completed");
  });
});

describe("a service that a running job uses", () => {
  const needs = (name: string) => ({ labels: { "shoal.depends-on": name } });
  const db = (image: string) => service("db", image, ONCE);
  const client = (image: string) => service("other", image, { ...ONCE, ...needs("db") });
  const live = (name: string) =>
    s.view
      .tasksByService(s.live(name).id)
      .filter((it) => isTaskAlive(it) && shouldRun(it))
      .map(({ spec }) => spec.ContainerSpec.Image);
  const pool = () => service("pool", "ok:pool", needs("db"));
  function naming(spec: ServiceSpec): ServiceSpec {
    spec.TaskTemplate.ContainerSpec.Env = ["DATABASE_URL=postgres://db:5432/app"];
    return spec;
  }

  test.each([
    ["directly", () => job("done:60", needs("db"))],
    ["through another", () => job("done:60", needs("pool"))],
    ["by its name", () => naming(job("done:60"))],
  ])("%s is rolled back after the job, and its other clients at once", (_, migration) => {
    deploy([db("ok:1"), pool(), job("done:1"), client("ok:1")]);
    s.deploy([db("ok:2"), pool(), migration(), client("crash:3")], ROLLBACK);
    s.run(50);
    expect([live("db"), live("other"), live("migrate")]).toEqual([["ok:2"], ["ok:1"], ["done:60"]]);
    expect(s.live("db").updateStatus?.message).toContain(STOP_HINT);
    s.settle();
    expect([s.outcomes(), live("db")]).toEqual(["converged failed converged", ["ok:1"]]);
  });

  test("is updated after the job, and is neither removed nor scaled to 0", () => {
    s.deploy([db("ok:1"), job("done:60", needs("db"))]);
    s.run(10);
    expect(() => s.deploy([job("done:60")])).toThrow("uses db");
    const stopped = service("db", "ok:1", { replicas: 0 });
    expect(() => s.deploy([stopped, job("done:60", needs("db"))])).toThrow("uses db");
    s.deploy([db("ok:2"), job("done:60", needs("db"))]);
    s.run(30);
    expect(live("db")).toEqual(["ok:1"]);
    s.settle();
    expect([s.outcomes(), live("db")]).toEqual(["superseded converged", ["ok:2"]]);
  });

  test("waits for a one-off service only if the deployment that started it has not converged", () => {
    const once = (image: string) => naming(oneOff(image));
    deploy([db("ok:1"), once("done:1"), other("ok:1")]);
    s.deploy([db("ok:2"), once("done:60"), other("crash:9")], ROLLBACK);
    s.run(50);
    expect([live("db"), live("other")]).toEqual([["ok:2"], ["ok:1"]]);
    s.settle();
    deploy([db("ok:1"), once("ok:worker")]);
    deploy([db("ok:3"), once("ok:worker")]);
    expect(live("db")).toEqual(["ok:3"]);
  });

  test("is updated at once in a stack of docker stack deploy, as in Swarm", () => {
    deploy([other("ok:1")]);
    const labels = { [STACK_LABEL]: "plain" };
    for (const spec of [service("db", "ok:1", { labels }), naming(job("done:999", { labels }))])
      s.apply([createServiceAction(s.view, `id-${spec.Name}`, spec, s.nowMs())]);
    s.run(10);
    const options = { version: s.live("db").version, nowMs: s.nowMs() };
    s.apply([updateAction(s.view, s.live("db"), service("db", "ok:2", { labels }), options)]);
    s.run(30);
    expect([live("db"), live("migrate")]).toEqual([["ok:2"], ["done:999"]]);
  });

  test("is not updated between the job's slots", () => {
    const slots = job("done:20", { ...needs("db"), job: { total: 3, max: 1 } });
    s.deploy([db("ok:1"), slots]);
    s.run(10);
    s.deploy([db("ok:2"), slots]);
    s.settle();
    expect(s.started).toEqual(["ok:1", "done:20", "done:20", "done:20", "ok:2"]);
  });

  test("is updated at once if it has not finished starting", () => {
    s.deploy([db("slow:999"), naming(job("done:999"))]);
    s.run(10);
    s.deploy([db("ok:2"), naming(job("done:999"))]);
    s.run(20);
    expect(live("db")).toEqual(["ok:2"]);
  });

  test("outlasts a rollback to a revision without it", () => {
    deploy([job("done:1"), other("ok:1")]);
    s.deploy([db("ok:2"), job("done:60", needs("db")), other("crash:9")], ROLLBACK);
    s.run(40);
    expect([live("db"), live("other")]).toEqual([["ok:2"], ["ok:1"]]);
    expect(warnings()).toContain("service db is left as it is");
  });

  test("is rolled back at once if it is down, because the job may be waiting for it", () => {
    deploy([db("ok:1"), job("done:1", needs("db"))]);
    s.deploy([db("crash:10"), job("done:999", needs("db"))], ROLLBACK);
    s.run(40);
    expect([live("db"), live("migrate")]).toEqual([["ok:1"], ["done:999"]]);
  });
});

describe("a job that has not succeeded", () => {
  test("does not hold up a service that a rollback recreates", () => {
    deploy([job("done:1"), web("ok:1")]);
    deploy([job("crash:1"), other("ok:2")], ROLLBACK);
    expect([s.outcomes(), s.state()]).toEqual(["converged failed converged", "running"]);
    expect(runs()).toEqual(["done:1"]);
  });

  test.each([
    ["as it is", {}],
    ["with another label", { a: "1" }],
  ])("stays closed if a second failed deployment has its old version %s", (_, labels) => {
    const version = (db: string, migrate: string, more = {}) => [
      service("db", db, ONCE),
      job(migrate, { labels: { "shoal.depends-on": "db:healthy", ...more } }),
    ];
    deploy(version("ok:1", "done:1"));
    deploy(version("ok:1", "crash:1"), ROLLBACK);
    deploy(version("missing", "done:1", labels), ROLLBACK);
    expect(s.outcomes()).toBe("converged failed converged failed converged");
    expect(runs()).toEqual(["done:1"]);
    deploy(version("ok:1", "done:1"));
    expect(runs()).toEqual(["done:1", "done:1"]);
  });

  test.each(["start-first", "stop-first"] as const)(
    "keeps its version from starting in a slot that was waiting for it, with %s",
    (Order) => {
      const version = (migrate: string, image: string) => [
        job(migrate),
        { ...web(image), Mode: { Replicated: { Replicas: 2 } }, UpdateConfig: { Order } },
      ];
      deploy(version("done:1", "slow:3"));
      s.deploy(version("crash:20", "ok:2"), ROLLBACK);
      s.run(5);
      const before = s.live("web");
      const scaled = { ...before.spec, Mode: { Replicated: { Replicas: 4 } } };
      const options = { version: before.specVersion, nowMs: s.nowMs() };
      s.apply([updateAction(s.view, before, scaled, options)]);
      s.settle();
      expect([s.outcomes(), s.state()]).toEqual(["converged failed converged", "running"]);
      expect(s.started).not.toContain("ok:2");
    },
  );

  test.each([
    ["done:40", "converged converged", "ok:2"],
    ["crash:40", "converged failed converged", "ok:1"],
  ])("does not delay the restart of the old version, if it is %s", (image, outcomes, last) => {
    const running = () =>
      runningTasks(s.view, s.live("web").id).map(({ spec }) => spec.ContainerSpec.Image);
    deploy([job("done:1"), web("ok:1")]);
    s.deploy([job(image), web("ok:2")], ROLLBACK);
    s.run(5);
    s.stopTasks("web");
    s.run(10);
    expect(running()).toEqual(["ok:1"]);
    s.settle();
    expect([s.outcomes(), running()]).toEqual([outcomes, [last]]);
  });

  test("fails an update whose old version has ended for good while it waited", () => {
    const labels = { "shoal.depends-on": "migrate:completed" };
    deploy([job("done:1"), service("web", "ok:1", { ...ONCE, labels })]);
    s.deploy([job("crash:20"), web("ok:2")]);
    s.run(5);
    s.stopTasks("web");
    expect(s.live("web").updateStatus?.state).toBe("updating");
    s.settle();
    expect(s.live("web").updateStatus?.state).toBe("paused");
  });

  test("keeps a first version that has waited for it from starting during the next deployment", () => {
    deploy([job("crash:1"), web("ok:1")]);
    deploy([job("done:10"), web("ok:2")]);
    expect(s.started).toEqual(["crash:1", "done:10", "ok:2"]);
  });

  test("runs in a rollback to a revision that has never converged", () => {
    s.deploy([job("done:1"), web("ok:1")]);
    deploy([job("crash:1"), web("ok:2")]);
    s.rollBack();
    s.settle();
    expect(s.started).toEqual(["crash:1", "done:1", "ok:1"]);
  });

  test("runs in a rollback if a recovery may have brought back an older schema", () => {
    deploy([job("done:1"), web("ok:1")]);
    const { id } = s.view.cluster() ?? expect.unreachable();
    const recovery = { atMs: s.nowMs(), snapshotId: "", formerNodes: [], ancestorIds: [] };
    s.apply([{ type: "update", table: "cluster", id, set: { recovery } }]);
    deploy([job("crash:1"), web("ok:2")], ROLLBACK);
    expect(runs()).toEqual(["done:1", "done:1"]);
  });

  test.each(["has ended", "goes on"])(
    "fails the next deployment too if its closed run %s",
    (kind) => {
      deploy([oneOff("done:1"), other("ok:1")]);
      s.apply([{ type: "remove", table: "service", id: s.live("migrate").id }]);
      s.deploy([job("crash:40"), web("ok:2"), other("crash:1")], ROLLBACK);
      s.run(kind === "goes on" ? 20 : 60);
      deploy([job("crash:40"), web("ok:2"), other("ok:1")]);
      expect(s.outcomes()).toEndWith("failed");
      expect(s.started).not.toContain("ok:2");
    },
  );

  test("is not shown as succeeded after a rollback", () => {
    const retried = job("crash:20", { restart: { Condition: "on-failure" } });
    deploy([job("done:2", { restart: { Condition: "on-failure" } }), other("ok:1")]);
    deploy([retried, other("crash:1")], ROLLBACK);
    expect(latestRunOf(s.view, s.live("migrate"))?.result).toBe("failed");
    const shown = buildOverview(s.view, s.nowMs()).services.find(({ name }) => name === "migrate");
    expect(shown?.job?.lastRun?.result).toBe("failed");
    expect(evaluate(buildOverview(s.view, s.nowMs())).alerts).toMatchObject([
      {
        title: "Job migrate failed, and was rolled back",
        remedy: expect.not.stringContaining("--force"),
      },
    ]);
  });
});

test.each(["automatic", "manual"])("a job that is new outlasts the %s rollback", (kind) => {
  deploy([other("ok:1")]);
  s.deploy([job("done:40"), other("crash:1")], kind === "manual" ? {} : ROLLBACK);
  s.settle();
  if (kind === "manual") s.rollBack();
  s.settle();
  expect(warnings()).toContain(STOP_HINT);
  s.run(40);
  expect([s.outcomes(), states()]).toEqual(["converged failed converged", ["complete"]]);
  deploy([other("ok:1")]);
  expect(s.view.serviceByName("migrate")).toBeUndefined();
});

test("a rollback does not run a job that has run under another name since", () => {
  deploy([job("done:1"), web("ok:1")]);
  deploy([job("done:2", {}, "schema"), web("crash:1", "schema:completed")], ROLLBACK);
  expect([s.outcomes(), runs()]).toEqual(["converged failed converged", ["done:1", "done:2"]]);
});

test("a running one-off service outlasts a rollback, and refuses a deployment", () => {
  deploy([oneOff("done:1"), other("ok:1")]);
  deploy([oneOff("done:60"), other("crash:3")], ROLLBACK);
  expect(warnings()).toContain(STOP_HINT);
  expect(() => s.deploy([oneOff("done:3"), other("ok:1")])).toThrow(STOP_HINT);
  s.run(60);
  expect([s.outcomes(), runs()]).toEqual(["converged failed converged", ["done:1", "done:60"]]);
  expect(states()).toEqual(["complete", "complete"]);
});

test("an update waits for a one-off service only until that is an hour old", () => {
  const user = (image: string) => {
    const spec = oneOff(image);
    return { ...spec, Labels: { ...spec.Labels, "shoal.depends-on": "db:started" } };
  };
  deploy([user("done:1"), service("db", "ok:1"), other("ok:1")]);
  const startMs = s.nowMs();
  deploy([user("ok:2"), service("db", "ok:1"), other("crash:3")]);
  s.run(3_570 - (s.nowMs() - startMs) / 1_000);
  const db = s.live("db");
  const spec = structuredClone(db.spec);
  spec.TaskTemplate.ContainerSpec.Image = "ok:9";
  s.apply([updateAction(s.view, db, spec, { version: db.specVersion, nowMs: s.nowMs() })]);
  s.run(10);
  expect(s.live("db").updateStatus?.message).toContain(STOP_HINT);
  s.run(60);
  expect(s.started).toContain("ok:9");
});

describe("a deployment is not refused", () => {
  function update(template: Partial<ServiceSpec["TaskTemplate"]>): void {
    const before = s.live("migrate");
    const spec = { ...before.spec, TaskTemplate: { ...before.spec.TaskTemplate, ...template } };
    s.apply([
      updateAction(s.view, before, spec, { version: before.specVersion, nowMs: s.nowMs() }),
    ]);
    s.run(5);
  }

  test.each(["has converged", "is an hour old", "is declared"])("for a worker that %s", (kind) => {
    deploy([oneOff("done:1"), other("ok:1")]);
    deploy([oneOff("ok:2"), other(kind === "has converged" ? "ok:1" : "crash:3")]);
    const next = [oneOff("ok:3"), other("ok:1")];
    if (kind !== "has converged") expect(() => s.deploy(next)).toThrow("--restart-condition any");
    if (kind === "is an hour old") s.run(3_600);
    if (kind === "is declared") update({ RestartPolicy: { Condition: "any" } });
    deploy(next);
    expect(s.outcomes()).toEndWith("converged");
    expect(s.started).toContain("ok:3");
  });

  test("for a job that a constraint has stopped", () => {
    s.deploy([job("done:999")]);
    s.run(5);
    update({ Placement: { Constraints: ["node.id==none"] } });
    deploy([job("done:1")]);
    expect([s.outcomes(), runs()]).toEqual(["failed converged", ["done:999", "done:1"]]);
  });
});

test("a rollback says that a shared volume has the files of the job that it has undone", () => {
  const version = (...specs: ServiceSpec[]) => {
    for (const { TaskTemplate } of specs)
      TaskTemplate.ContainerSpec.Mounts = [{ Type: "volume", Source: "assets", Target: "/out" }];
    return specs;
  };
  deploy(version(job("done:1"), web("ok:1")));
  expect(warnings()).toBe("");
  deploy(version(job("done:2"), web("crash:1")), ROLLBACK);
  expect(warnings()).toMatch(/volume assets may be those of the version .* --force migrate/);
});

describe("a changed mode", () => {
  const remove = (name: string) =>
    s.apply([{ type: "remove", table: "service", id: s.live(name).id }]);
  const project = (services: ServiceSpec[]) => {
    const none = { networks: [], secrets: [], configs: [] };
    deploy([], ROLLBACK, { model: { services, ...none, externals: none, keepsReplicas: true } });
  };

  test("is rolled back", () => {
    deploy([service("web", "ok:1")]);
    remove("web");
    deploy([{ ...service("web", "crash:1"), Mode: { Global: {} } }], ROLLBACK);
    expect([s.outcomes(), s.state()]).toEqual(["converged failed converged", "running"]);
    expect(s.live("web").spec.Mode).toEqual({ Replicated: { Replicas: 1 } });
  });

  test("of a migration is deployed in one step, and stays in a rollback", () => {
    const first = [oneOff("done:1"), web("ok:1", "migrate")];
    project(first);
    project([job("done:2"), web("crash:1")]);
    expect([s.outcomes(), runs()]).toEqual(["converged failed converged", ["done:1", "done:2"]]);
    expect(warnings()).toContain("stays a job");
    project(first);
    expect([isJob(s.live("migrate").spec), states()]).toEqual([false, ["complete"]]);
  });
});

test.each([1, 2, 3, 4, 5, 6])(
  "random deployments and rollbacks keep both rules, seed %d",
  (seed) => {
    const pick = <T>(...choices: T[]): T => {
      seed = (seed * 48_271) % 2_147_483_647;
      return choices[seed % choices.length] ?? expect.unreachable();
    };
    deploy([job("done:1"), web("ok:1"), other("ok:1")]);
    // A version is told by the fraction of its seconds.
    const versionOf = (image: string) => Number(image.split(".")[1] ?? 0);
    for (let version = 10; version < 30; version++) {
      const migration = job(`${pick("done", "done", "crash")}:${pick(1, 15)}.${version}`, {
        restart: { Condition: pick("none", "on-failure") },
      });
      const rest = other(pick("ok:1", "crash:1"));
      const services = pick([migration, web(`ok:${version}`), rest], [migration, rest], [rest]);
      try {
        if (pick(true, false, false) && defaultRollbackTarget(s.stack())) s.rollBack();
        else s.deploy(services, { ...ROLLBACK, timeoutMs: pick(8_000, 600_000) });
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
      }
      for (let count = pick(10, 50, 100); count > 0; count--) {
        s.run(0.2);
        for (const task of s.view.tasks().filter((it) => it.serviceName === "migrate"))
          if (isTaskAlive(task)) expect(task.desiredState).toBeOneOf(["running", "complete"]);
      }
    }
    const versions = s.started.filter((it) => /\.|^done/.test(it)).map(versionOf);
    expect(versions).toEqual(versions.toSorted((a, b) => a - b));
  },
);
