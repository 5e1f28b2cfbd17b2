import { stackStatus } from "../../../../agent/specs/stacks/status.ts";
import { beforeEach, describe, expect, test } from "bun:test";
import { details, summary } from "../../../../agent/api/routes/deploy/stack-responses.ts";
import { updateAction } from "../../../../agent/specs/validate/service-change.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import {
  defaultRollbackTarget,
  REVISIONS_MAX,
  STACK_LENGTH_MAX,
} from "../../../../core/objects/stack.ts";
import { aCluster } from "../../../fixtures/cluster.ts";
import { createScenario, service } from "./scenario.ts";

const ROLLBACK = { onFailure: "rollback" } as const;
const ONCE = { restart: { Condition: "none" } } as const;
const JOB = { job: { total: 1, max: 1 }, ...ONCE };
const AFTER_JOB = { labels: { "shoal.depends-on": "migrate:completed" } };

let s: ReturnType<typeof createScenario>;
beforeEach(() => {
  s = createScenario();
});
const deploy = (...args: Parameters<typeof s.deploy>) => {
  s.deploy(...args);
  return s.settle();
};
const imageOf = (name: string) => s.live(name).spec.TaskTemplate.ContainerSpec.Image;
/** Changes a service as `docker service update` does. */
function update(
  name: string,
  change: (spec: ServiceSpec) => void,
  canaryTasks?: number | "all",
): void {
  const live = s.live(name);
  const spec = structuredClone(live.spec);
  change(spec);
  const options = { version: live.version, nowMs: s.nowMs(), ...(canaryTasks && { canaryTasks }) };
  s.apply([updateAction(s.view, live, spec, options)]);
}

describe("the outcome", () => {
  test.each([
    ["the default", {}, {}, 5],
    ["a longer monitor period", { update: { Monitor: 30e9 } }, {}, 30],
    ["the requested period", {}, { stableMs: 12_000 }, 12],
    ["a period longer than the timeout", {}, { stableMs: 12_000, timeoutMs: 5_000 }, 12],
  ])("success waits for %s", (_title, options, supervision, seconds) => {
    const took = deploy([service("web", "ok:1", options)], supervision);
    expect([s.outcomes(), Math.floor(took)]).toEqual(["converged", seconds]);
  });

  test.each([
    ["a crash after three seconds", service("web", "crash:3"), "keeps exiting"],
    [
      "a crash loop without a restart delay",
      service("web", "crash:0", { restart: { Delay: 0 } }),
      "keeps exiting",
    ],
    ["a missing image", service("web", "missing:1"), "No such image"],
    ["a server that exits with 0", service("web", "done:1"), "exited with code 0"],
    ["a one-shot service that fails", service("web", "crash:1", ONCE), "non-zero exit (3)"],
    ["a job that keeps failing", service("web", "crash:1", { job: JOB.job }), "keeps exiting"],
  ])("%s fails a new service promptly", (_title, spec, cause) => {
    expect(deploy([spec, service("other", "ok:1")])).toBeLessThan(40);
    expect(s.outcomes()).toBe("failed");
    expect(s.cause()).toMatchObject({
      service: "web",
      message: expect.stringContaining(cause),
      taskId: expect.any(String),
    });
  });

  test("a crash loop is noticed although the cluster keeps no task history", () => {
    const cluster = aCluster();
    cluster.spec.Orchestration.TaskHistoryRetentionLimit = 0;
    s = createScenario(cluster);
    expect(deploy([service("web", "crash:3", { restart: { Delay: 0 } })])).toBeLessThan(40);
    expect(s.cause()?.message).toContain("keeps exiting");
  });

  test.each([
    ["for a few seconds", [service("web", "needs:12", { restart: { Delay: 2e8 } })]],
    ["while its database starts", [service("web", "needs:90"), service("db", "slow:88")]],
    [
      "while its database, which has no health check, is set up",
      [
        service("web", "needs:62", { labels: { "shoal.depends-on": "db:started" } }),
        service("db", "late:60"),
      ],
    ],
  ])("an application may keep exiting %s", (_title, services) => {
    deploy(services);
    expect(s.outcomes()).toBe("converged");
  });

  test.each(["none", "on-failure"] as const)(
    "a one-shot service with the restart policy %s completes, also after an update",
    (Condition) => {
      for (const image of ["done:0", "done:1"]) {
        deploy([service("init", image, { restart: { Condition } })]);
        expect([s.state(), s.started.at(-1)]).toEqual(["completed", image]);
      }
      expect(s.outcomes()).toBe("converged converged");
    },
  );

  test("a database without ports whose new version exits with 0 at once fails", () => {
    const options = {
      restart: { Condition: "none" },
      labels: { "shoal.stateful": "true" },
    } as const;
    deploy([service("db", "ok:1", options)]);
    s.run(20);
    deploy([service("db", "done:0", options)]);
    expect([s.outcomes(), s.state()]).toEqual(["converged failed", "paused"]);
  });

  test("an unschedulable task fails at the timeout, with the scheduler's reason", () => {
    const db = service("db", "ok:1", { placement: { Constraints: ["node.labels.disk==ssd"] } });
    const web = service("app", "ok:1", { labels: { "shoal.depends-on": "db" } });
    expect(Math.floor(deploy([web, db], { timeoutMs: 30_000 }))).toBe(30);
    expect(s.cause()?.message).toMatch(
      /^service db did not converge within 30 s: no suitable node/,
    );
  });

  test("a deployment that a recovery interrupts gets its time once its services are released", () => {
    deploy([service("web", "ok:1")]);
    s.deploy([service("web", "slow:10")], { ...ROLLBACK, timeoutMs: 30_000 });
    const [{ id }, clusterId] = [s.live("web"), s.view.cluster()?.id ?? ""];
    const recovery = { snapshotId: "a", atMs: s.nowMs(), formerNodes: [], ancestorIds: [] };
    s.apply([
      { type: "update", table: "cluster", id: clusterId, set: { recovery } },
      { type: "update", table: "service", id, set: { isHeld: true } },
    ]);
    s.run(120);
    expect(s.outcomes()).toBe("converged deploying");
    s.apply([{ type: "update", table: "service", id, set: {}, unset: ["isHeld"] }]);
    s.settle();
    expect([s.outcomes(), imageOf("web")]).toEqual(["converged converged", "slow:10"]);
  });

  test("a global service whose tasks await their restart is not healthy", () => {
    const spec = service("web", "crash:1", { restart: { Condition: "any", Delay: 60e9 } });
    deploy([{ ...spec, Mode: { Global: {} } }]);
    expect(s.outcomes()).toBe("failed");
  });

  test("a rollback does not return a service to hosts that are gone", () => {
    const [{ id, spec } = expect.unreachable()] = s.view.nodes();
    s.apply([
      { type: "update", table: "node", id, set: { spec: { ...spec, Labels: { a: "1" } } } },
    ]);
    const pinned = service("web", "ok:1");
    pinned.TaskTemplate.Placement = { Constraints: ["node.labels.a==1"] };
    deploy([pinned]);
    s.apply([{ type: "update", table: "node", id, set: { spec } }]);
    deploy([service("web", "ok:2"), service("worker", "missing")], ROLLBACK);
    expect([s.outcomes(), imageOf("web")]).toEqual(["converged failed", "ok:2"]);
  });

  test("a deployment of a held service is not rolled back, and converges after its release", () => {
    deploy([service("web", "ok:1")]);
    const [{ id }, clusterId] = [s.live("web"), s.view.cluster()?.id ?? ""];
    const recovery = { snapshotId: "a", atMs: s.nowMs() - 1, formerNodes: [], ancestorIds: [] };
    s.apply([
      { type: "update", table: "cluster", id: clusterId, set: { recovery } },
      { type: "update", table: "service", id, set: { isHeld: true } },
    ]);
    s.deploy([service("web", "ok:2")], { ...ROLLBACK, timeoutMs: 30_000 });
    s.run(120);
    expect(s.outcomes()).toBe("converged deploying");
    expect(details(s.view, s.stack(), s.nowMs()).Services).toMatchObject([{ IsHeld: true }]);
    s.apply([{ type: "update", table: "service", id, set: {}, unset: ["isHeld"] }]);
    s.settle();
    expect([s.outcomes(), imageOf("web")]).toEqual(["converged converged", "ok:2"]);
  });

  test("a timeout names the service whose dependency can never be met, and not one that waits for it", () => {
    const web = service("app", "ok:1", { labels: { "shoal.depends-on": "db" } });
    const db = service("db", "ok:1", AFTER_JOB);
    deploy([web, db, service("migrate", "ok:1")], { timeoutMs: 30_000 });
    expect(s.cause()?.message).toMatch(/^service db did not converge.*can never be met/);
  });

  test("without an explicit timeout, a slow update that makes progress does not fail", () => {
    const options = { replicas: 4, update: { Parallelism: 1, Delay: 250e9 } };
    deploy([service("web", "ok:1", options)]);
    expect(deploy([service("web", "ok:2", options)])).toBeGreaterThan(600);
    expect(s.outcomes()).toBe("converged converged");
  });

  test("a revision that another command replaces neither converges nor rolls back", () => {
    deploy([service("web", "ok:1")]);
    s.deploy([service("web", "slow:100")], ROLLBACK);
    s.run(2);
    update("web", (spec) => (spec.TaskTemplate.ContainerSpec.Image = "ok:2"));
    s.settle();
    expect([s.outcomes(), imageOf("web")]).toEqual(["converged failed", "ok:2"]);
  });

  test("below feature level 3, nothing is supervised and the settings are rejected", () => {
    s = createScenario(aCluster({ level: 2 }));
    deploy([service("web", "ok:1")]);
    expect(s.stack().revisions[0]).not.toContainAnyKeys(["outcome", "supervision"]);
    expect(() => s.deploy([], ROLLBACK)).toThrow("feature level 3");
    expect(() => s.deploy([], { stableMs: 1 })).toThrow("StableSeconds");
  });
});

describe("repeating a deployment", () => {
  test("attaches to the running one, and keeps its token valid when it converges", () => {
    const services = [service("web", "ok:1")];
    s.deploy(services);
    s.run(2);
    const during = s.deploy(services);
    s.settle();
    expect(during.isChange).toBe(false);
    expect(s.deploy(services)).toMatchObject({ isChange: false, revision: 1, token: during.token });
  });

  test.each([
    ["job", JOB],
    ["one-shot service", ONCE],
  ])("runs a failed %s again", (_title, options) => {
    const services = [service("migrate", "crash:1", options)];
    deploy(services);
    expect(s.deploy(services)).toMatchObject({ isChange: true, revision: 1 });
    expect(s.outcomes()).toBe("deploying");
    s.settle();
    expect([s.outcomes(), s.started]).toEqual(["failed", ["crash:1", "crash:1"]]);
  });

  test("succeeds once the cause of the failure has gone", () => {
    const services = [service("web", "needs:60")];
    deploy(services);
    s.run(25);
    deploy(services);
    expect([s.outcomes(), s.cause()]).toEqual(["converged", undefined]);
  });

  test("never rolls a revision that has converged back to an older one", () => {
    deploy([service("web", "ok:1")]);
    const services = [service("web", "ok:2")];
    deploy(services);
    update("web", (spec) => (spec.Mode = { Replicated: { Replicas: 2 } }));
    s.deploy(services, ROLLBACK);
    s.apply([{ type: "remove", table: "service", id: s.live("web").id }]);
    s.settle();
    expect(s.stack().revisions).toHaveLength(2);
    expect(s.cause()?.rollbackError).toContain("the same as when revision 2 converged");
  });
});

describe("an automatic rollback", () => {
  test.each(["pause", "rollback", "continue"] as const)(
    "restores every service if the failure action is %s",
    (FailureAction) => {
      const options = { replicas: 2, update: { FailureAction } };
      deploy([service("api", "ok:1"), service("web", "ok:1", options), service("old", "ok:1")]);
      const bad = service("web", "crash:3", { ...options, labels: { version: "2" } });
      deploy([service("api", "ok:2"), bad, service("new", "ok:2")], ROLLBACK);
      expect([s.outcomes(), s.state()]).toEqual(["converged failed converged", "running"]);
      const running = s.view.tasks().filter(({ status }) => status.state === "running");
      expect(
        running.map((task) => `${task.serviceName} ${task.spec.ContainerSpec.Image}`).sort(),
      ).toEqual(["api ok:1", "old ok:1", "web ok:1", "web ok:1"]);
      expect(s.live("web").spec.Labels).not.toContainKey("version");
    },
  );

  test("survives a leader change at every moment", () => {
    for (let seconds = 0; seconds < 12; seconds += 0.6) {
      s = createScenario();
      deploy([service("web", "ok:1")]);
      s.deploy([service("web", "crash:3")], ROLLBACK);
      s.run(seconds);
      s.changeLeader();
      s.settle();
      expect([s.outcomes(), imageOf("web")]).toEqual(["converged failed converged", "ok:1"]);
    }
  });

  test.each(["pause", "rollback"] as const)(
    "keeps the scale and labels that a user set meanwhile (%s)",
    (FailureAction) => {
      const web = (image: string) => ({
        ...service("web", image, { update: { FailureAction } }),
        Mode: { Replicated: {} },
      });
      deploy([web("ok:1")]);
      s.deploy([web("crash:3")], ROLLBACK);
      s.run(1);
      update("web", (spec) => {
        spec.Mode = { Replicated: { Replicas: 3 } };
        spec.Labels = { ...spec.Labels, owner: "ops" };
      });
      s.settle();
      expect([s.outcomes(), imageOf("web")]).toEqual(["converged failed converged", "ok:1"]);
      expect(s.live("web").spec).toMatchObject({
        Mode: { Replicated: { Replicas: 3 } },
        Labels: { owner: "ops" },
      });
    },
  );

  test("undoes a count that only the failed revision has set", () => {
    deploy([{ ...service("web", "ok:1"), Mode: { Replicated: {} } }]);
    update("web", (spec) => (spec.Mode = { Replicated: { Replicas: 2 } }));
    deploy([service("web", "crash:1", { replicas: 5 })], ROLLBACK);
    expect(s.live("web").spec.Mode).toEqual({ Replicated: { Replicas: 2 } });
  });

  test("keeps the services that were not pruned", () => {
    deploy([service("kept", "ok:1")]);
    deploy([service("web", "ok:1")], {}, { prune: false });
    deploy([service("web", "crash:1")], ROLLBACK, { prune: false });
    expect([imageOf("kept"), imageOf("web")]).toEqual(["ok:1", "ok:1"]);
  });

  test("does not run the old migration after the new one has completed", () => {
    deploy([service("migrate", "done:1", JOB), service("web", "ok:1", AFTER_JOB)]);
    deploy([service("migrate", "done:2", JOB), service("web", "crash:1", AFTER_JOB)], ROLLBACK);
    expect([s.outcomes(), imageOf("migrate")]).toEqual(["converged failed converged", "done:1"]);
    expect(s.started.filter((image) => image.startsWith("done"))).toEqual(["done:1", "done:2"]);
  });

  test("lets a running migration finish", () => {
    deploy([service("migrate", "done:1", JOB), service("web", "ok:1")]);
    expect(
      deploy([service("migrate", "done:60", JOB), service("web", "crash:1")], ROLLBACK),
    ).toBeGreaterThan(60);
    expect(s.outcomes()).toBe("converged failed converged");
    expect(s.started.filter((image) => image.startsWith("done"))).toEqual(["done:1", "done:60"]);
  });

  test("keeps a failed migration and its log, and does not run the old one", () => {
    deploy([service("migrate", "done:1", JOB), service("web", "ok:1", AFTER_JOB)]);
    s.deploy([service("migrate", "crash:1", JOB), service("web", "ok:2", AFTER_JOB)], ROLLBACK);
    while (!s.cause()) s.run(0.2);
    s.run(2);
    expect(s.view.task(s.cause()?.taskId ?? "")?.serviceName).toBe("migrate");
    s.settle();
    expect(s.outcomes()).toBe("converged failed converged");
    expect(s.started).toEqual(["done:1", "ok:1", "crash:1"]);
  });

  test("leaves a failed first deployment in place", () => {
    deploy([service("web", "crash:1")], ROLLBACK);
    expect([s.outcomes(), s.cause()?.rollbackError]).toEqual([
      "failed",
      "no earlier revision has converged",
    ]);
  });

  test("cannot restore host access for a deployer", () => {
    const privileged = service("web", "ok:1");
    privileged.TaskTemplate.ContainerSpec.Mounts = [
      { Type: "bind", Source: "/etc", Target: "/host" },
    ];
    deploy([privileged]);
    deploy([service("other", "crash:1")], { ...ROLLBACK, caller: { name: "ci", access: "steer" } });
    expect(s.outcomes()).toBe("converged failed");
    expect(s.cause()?.rollbackError).toContain("host access");
    expect(s.view.serviceByName("web")).toBeUndefined();
  });

  test("that fails is not rolled back itself", () => {
    deploy([service("web", "slow:20")]);
    s.deploy([service("web", "crash:1")], ROLLBACK);
    while (s.stack().revisions.length < 3) s.run(0.2);
    s.apply([{ type: "remove", table: "service", id: s.live("web").id }]);
    s.settle();
    expect(s.outcomes()).toBe("converged failed failed");
    expect(defaultRollbackTarget(s.stack())?.number).toBe(1);
  });
});

describe("a user's rollback", () => {
  test("skips failed and superseded revisions, however many there are", () => {
    deploy([service("web", "ok:1")]);
    deploy([service("web", "ok:2")]);
    for (let i = 0; i < REVISIONS_MAX; i += 1) deploy([service("web", `missing:${i}`)]);
    s.deploy([service("web", "crash:1")]);
    deploy([service("web", "crash:2")]);
    expect(s.outcomes()).toMatch(/^converged (failed ){7}superseded failed$/);
    s.rollBack();
    s.settle();
    expect([imageOf("web"), s.state()]).toEqual(["ok:2", "running"]);
    expect(defaultRollbackTarget(s.stack())).toBeUndefined();
  });

  test("keeps the last converged revision when the size limit drops the others", () => {
    const large = (name: string) => ({
      files: [{ name, text: "#".repeat(0.6 * STACK_LENGTH_MAX) }],
    });
    deploy([service("web", "ok:1")], {}, large("a"));
    deploy([service("web", "missing:1")], {}, large("b"));
    deploy([service("web", "missing:2")], {}, large("c"));
    expect(s.stack().revisions.map(({ number }) => number)).toEqual([1, 3]);
  });

  test("is completed, not undone, by repeating it", () => {
    deploy([service("web", "ok:1")]);
    deploy([service("web", "ok:2")]);
    s.rollBack();
    s.run(1);
    expect(s.rollBack()).toMatchObject({ isChange: false, revision: 3 });
  });

  test("chooses the newest different revision among those without an outcome", () => {
    s = createScenario(aCluster({ level: 2 }));
    for (const image of ["ok:1", "ok:2", "ok:3"]) deploy([service("web", image)]);
    deploy(
      [service("web", "ok:3")],
      {},
      { files: [{ name: "compose.yaml", text: "# a comment" }] },
    );
    expect(defaultRollbackTarget(s.stack())?.number).toBe(2);
  });
});

test("a service that has rolled back by itself counts as recovered", () => {
  const options = { update: { FailureAction: "rollback" } } as const;
  deploy([service("web", "ok:1", options)]);
  deploy([service("web", "missing:1", options)]);
  s.run(20);
  expect(summary(s.stack(), stackStatus(s.view, s.stack()))).toMatchObject({
    State: "rolled-back",
    Outcome: "failed",
    SettledCount: 1,
  });
});

describe("a canary", () => {
  function startCanary(image: string, FailureAction: "pause" | "continue" = "pause"): void {
    const options = { replicas: 3, update: { FailureAction } };
    deploy([service("web", "ok:1", options)]);
    s.deploy([service("web", image, options)], { ...ROLLBACK, timeoutMs: 30_000 });
    update("web", () => undefined, 1);
    s.run(60);
    expect([s.outcomes(), s.state()]).toEqual(["converged canary", "canary"]);
  }

  test("waits beyond the timeout and a leader change, and converges after its promotion", () => {
    startCanary("ok:2");
    s.changeLeader();
    s.run(60);
    update("web", () => undefined, "all");
    s.run(1);
    expect(s.outcomes()).toBe("converged deploying");
    s.settle();
    expect(s.outcomes()).toBe("converged converged");
  });

  test.each(["pause", "continue"] as const)(
    "that crashes later rolls the stack back (%s)",
    (action) => {
      startCanary("crash:100", action);
      s.settle();
      expect([s.outcomes(), imageOf("web")]).toEqual(["converged failed converged", "ok:1"]);
    },
  );

  test("is rolled back to the last converged revision", () => {
    startCanary("ok:2");
    s.rollBack();
    s.settle();
    expect([s.outcomes(), imageOf("web")]).toEqual(["converged superseded converged", "ok:1"]);
  });
});

describe("a renamed service with a volume", () => {
  const withData = (name: string, image = "ok:1", Source = "data") => {
    const spec = service(name, image);
    spec.TaskTemplate.ContainerSpec.Mounts = [{ Type: "volume", Source, Target: "/data" }];
    return spec;
  };

  test("is refused beside its former self, unless it runs another program", () => {
    deploy([withData("db")]);
    const keep = { prune: false };
    expect(() => s.deploy([withData("postgres", "ok:2")], {}, keep)).toThrow("remove db first");
    expect(() => s.deploy([withData("sidecar", "other:1")], {}, keep)).not.toThrow();
  });

  test("is refused if its built image has the new name too, or if it gets the volume later", () => {
    deploy([withData("db", "db:1"), withData("next", "db:1", "spare")]);
    for (const spec of [withData("pg", "pg:1"), withData("next", "db:1")])
      expect(() => s.deploy([spec], {}, { prune: false })).toThrow("remove db first");
  });

  test("is not taken for a service whose volume name only has the same template", () => {
    const [a, b] = ["a", "b"].map((name) =>
      withData(name, "ok:1", "{{.Service.Name}}-{{.Task.Slot}}"),
    );
    deploy([a ?? expect.unreachable()]);
    expect(() => s.deploy([b ?? expect.unreachable()], {}, { prune: false })).not.toThrow();
  });

  test("is not started again by an automatic rollback", () => {
    deploy([withData("db")]);
    s.deploy([withData("db", "slow:60")], ROLLBACK);
    const object = { id: "renamed", spec: withData("postgres") };
    s.apply([
      { type: "remove", table: "service", id: s.live("db").id },
      { type: "create", table: "service", object },
    ]);
    s.settle();
    expect(s.view.serviceByName("db")).toBeUndefined();
    expect(s.cause()?.rollbackError).toContain("at the same time as postgres");
  });

  test("is named as the reason why a later deployment is not rolled back", () => {
    deploy([withData("db")]);
    const object = { id: "renamed", spec: withData("postgres") };
    s.apply([
      { type: "remove", table: "service", id: s.live("db").id },
      { type: "create", table: "service", object },
    ]);
    s.run(30);
    s.deploy([withData("postgres", "crash:1")], ROLLBACK);
    s.settle();
    expect(s.cause()?.rollbackError).toContain("has replaced its service db by postgres");
  });
});
