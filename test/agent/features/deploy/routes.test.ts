/** Deployments of services with HTTP routes. The tasks' ports are judged by the node's own rules. */
import { routeInfos } from "../../../../agent/features/ingress/routes/route-status.ts";
import { requestProbes, requestRecheck } from "../../../../agent/features/deploy/probes.ts";
import type { ServiceSample } from "../../../../agent/features/deploy/verdict.ts";
import { isSameItem, taskItem } from "../../../../core/dispatcher/assignments.ts";
import { planAll } from "../../../../core/leader/merge-plans.ts";
import { PLANNERS } from "../../../../core/leader/planners.ts";
import { routeName } from "../../../../core/ingress/labels.ts";
import { originalTargetsOf } from "../../../../core/ingress/ports.ts";
import { isProtected } from "../../../../core/ingress/rules.ts";
import { taskStatus } from "../../../../net/rpc/schemas.ts";
import { planPromotion } from "../../../../agent/specs/stacks/plan-promotion.ts";
import { stackStatus } from "../../../../agent/specs/stacks/status.ts";
import { serviceStatus } from "../../../../agent/features/monitoring/health/status.ts";
import { whyReport } from "../../../../agent/api/routes/monitoring/why.ts";
import { details } from "../../../../agent/api/routes/deploy/stack-responses.ts";
import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { isHealthy, judgeService } from "../../../../agent/specs/service-verdict.ts";
import type { HealthHistory } from "../../../../agent/features/monitoring/health/check.ts";
import { assessHealth } from "../../../../agent/features/monitoring/health/model.ts";
import type { Observations } from "../../../../agent/features/monitoring/health/observations.ts";
import { buildOverview } from "../../../../agent/features/monitoring/health/overview.ts";
import { withChanges } from "../../../../agent/specs/stacks/last-ran.ts";
import { restoring } from "../../../../agent/specs/stacks/plan-recovery.ts";
import { defaultRollbackTarget } from "../../../../core/objects/stack.ts";
import {
  createServiceAction,
  rollbackAction,
  updateAction,
} from "../../../../agent/specs/validate/service-change.ts";
import { validateRoutesInStack } from "../../../../agent/specs/validate/routes.ts";
import type { IngressSettings } from "../../../../core/objects/ingress.ts";
import type { TaskStatus } from "../../../../core/objects/task.ts";
import { authorizeActions } from "../../../../agent/specs/policy/write-policy.ts";
import { isReady } from "../../../../core/placement/route-health.ts";
import { runThatDelays } from "../../../../core/placement/running-jobs.ts";
import { aCluster } from "../../../fixtures/cluster.ts";
import { createScenario, service } from "./scenario.ts";

const ROLLBACK = { onFailure: "rollback" } as const;
const INGRESS = { httpPort: 80, httpsPort: 443 } as IngressSettings;

type Version = { name?: string; image?: string; port?: number; labels?: Record<string, string> };

function web({ name = "web", image = "listens:80", port = 80, labels }: Version = {}) {
  const route = { "shoal.ingress.host": "shop.test", "shoal.ingress.port": `${port}` };
  const order = { Parallelism: 1, Order: "start-first" } as const;
  const options = { replicas: 2, update: order, rollback: order, labels: { ...route, ...labels } };
  return service(name, image, options);
}

function start() {
  const s = createScenario({ ...aCluster(), ingress: INGRESS });
  /** Reports whether a request would reach a task. It does not use what the nodes have reported. */
  const isServed = () =>
    s.view.services().some(({ id, routing }) => {
      const ready = s.view.tasksByService(id).filter((task) => isReady(s.view, task));
      const working = ready.flatMap((it) => s.programOf(it) ?? []).filter(({ status }) => !status);
      return routing?.routes.some(({ port, protocol }) =>
        working.some((it) => it.port === port && (it.protocol ?? "http") === protocol),
      );
    });
  /** Returns the deployment's outcome, and whether the route worked at every moment. */
  const deploy = (version?: Version, supervision: object = ROLLBACK) => {
    const { revision } = s.deploy([web(version)], supervision);
    let wasServed = true;
    while (s.stack().revisions.at(-1)?.supervision) {
      s.run(0.2);
      wasServed &&= isServed();
    }
    const { outcome } = s.stack().revisions.find(({ number }) => number === revision) ?? {};
    return { outcome, wasServed };
  };
  const alerts = () => {
    const overview = buildOverview(s.view, s.nowMs());
    const { firing } = assessHealth({ overview }, s.nowMs());
    return [...firing.values()].map(({ alert }) => `${alert.severity}: ${alert.title}`);
  };
  return { s, isServed, deploy, alerts };
}

test("a route that answers only with errors is critical, unless those predate its tasks", () => {
  const { s, deploy } = start();
  deploy();
  s.run(120);
  let history: HealthHistory = new Map();
  const alerts = (ageMs: number, servedAgeMs = Infinity) => {
    const failingRoutes = [{ serviceName: "web", route: "shop.test/", errorCount: 12, ageMs }];
    const servedRoutes = [{ route: "shop.test/", ageMs: servedAgeMs }];
    const usage = [
      { nodeId: "n1", failingRoutes, atMs: s.nowMs() },
      { nodeId: "n2", servedRoutes, atMs: s.nowMs() },
    ];
    const overview = buildOverview(s.view, s.nowMs());
    const { firing, history: next } = assessHealth({ overview, usage }, s.nowMs(), history);
    history = next;
    return [...firing.values()].map(({ alert }) => `${alert.severity}: ${alert.title}`);
  };
  const alert = "critical: A route of web answers only with errors";
  // The last reading stands for a restart of the tasks while the alert fires.
  expect([alerts(180_000), alerts(60_000), alerts(180_000)]).toEqual([[], [alert], [alert]]);

  const afterRestart = (isRecounting: boolean) => {
    const overview = buildOverview(s.view, s.nowMs());
    const usage = [{ nodeId: "n1", isRecounting }];
    const { firing, history: next } = assessHealth({ overview, usage }, s.nowMs(), history);
    history = next;
    return firing.size;
  };
  for (const usage of [undefined, [{ nodeId: "n1", problem: "no response" }]]) {
    const overview = buildOverview(s.view, s.nowMs());
    expect(assessHealth({ overview, usage }, s.nowMs(), history).firing.size).toBe(1);
  }
  expect([true, true, false, true].map(afterRestart)).toEqual([1, 1, 0, 0]);

  s.run(3_600);
  expect([alerts(3_000_000), alerts(4_000_000)]).toEqual([[alert], []]);
  expect([alerts(3_000_000, 3_100_000), alerts(3_000_000, 1_000)]).toEqual([[alert], []]);
});

test("without a history, the routes are unknown while a new agent counts responses", () => {
  const { s, deploy } = start();
  const isUnknown = (isRecounting: boolean) => {
    const overview = buildOverview(s.view, s.nowMs());
    const { unknown } = assessHealth(
      { overview, usage: [{ nodeId: "n1", isRecounting }] },
      s.nowMs(),
    );
    return unknown.some(({ kinds }) => kinds.includes("service-unavailable"));
  };
  expect(isUnknown(true)).toBe(false);
  deploy();
  expect([true, false].map(isUnknown)).toEqual([true, false]);
});

test.each<[string, Version]>([
  ["listens on another port", { image: "listens:3000" }],
  ["does so although it passes its health check", { image: "checked:3000" }],
  ["listens nowhere", { image: "ok:1" }],
  ["only has another port in its label", { port: 8080 }],
  ["has another name and listens on another port", { name: "front", image: "listens:3000" }],
])("a version that %s fails, twice, while the old tasks keep serving", (_title, version) => {
  const { s, deploy, alerts } = start();
  deploy();
  for (const _attempt of [1, 2]) {
    expect(deploy(version)).toEqual({ outcome: "failed", wasServed: true });
    expect(s.cause()?.message).toContain(`does not listen on port ${version.port ?? 80}`);
    expect(s.outcomes()).toEndWith("failed converged");
    expect([s.view.services().map(({ spec }) => spec.Name), alerts()]).toEqual([["web"], []]);
  }
});

test.each<[string, Version]>([
  ["changes its port and its label together", { image: "listens:3000", port: 3000 }],
  ["has another name", { name: "front" }],
  ["needs two minutes before it listens", { image: "late:120" }],
])("a version that %s replaces the old one without an outage", (_title, version) => {
  const { s, deploy, isServed } = start();
  deploy();
  expect(deploy(version)).toEqual({ outcome: "converged", wasServed: true });
  expect([s.view.services().length, isServed()]).toEqual([1, true]);
});

const H2C = { "shoal.ingress.protocol": "h2c" };

test.each<[string, Version]>([
  ["does not speak HTTP/1.1", { image: "grpc:80" }],
  ["does not speak h2c", { labels: H2C }],
  ["only with status 502", { image: "errors:80" }],
])("a version fails with %j, while the old tasks keep serving", (text, version) => {
  const { s, deploy, alerts } = start();
  deploy();
  expect(deploy(version)).toEqual({ outcome: "failed", wasServed: true });
  expect(s.cause()?.message).toContain(text);
  expect([s.outcomes(), alerts()]).toEqual(["converged failed converged", []]);
});

test("a version changes its protocol and its label together without an outage", () => {
  const { deploy } = start();
  deploy();
  expect(deploy({ image: "grpc:80", labels: H2C })).toEqual({
    outcome: "converged",
    wasServed: true,
  });
});

test("every view agrees on a service that answers only with errors, for as long as it does", () => {
  const { s, deploy, alerts } = start();
  expect(deploy({ image: "errors:80" }).outcome).toBe("failed");
  s.run(1_200);
  const [shown = expect.unreachable()] = buildOverview(s.view, s.nowMs()).services;
  expect([s.state(), alerts(), serviceStatus(shown, undefined).label]).toEqual([
    "starting",
    ["critical: No task of web serves its route"],
    "Not ready",
  ]);
  expect(whyReport(s.view, "web", s.nowMs()).isHealthy).toBe(false);
});

test("a stack whose service goes on crashing after its deployment is not running", () => {
  const { s, alerts } = start();
  s.deploy([service("worker", "crash:30")]);
  s.settle();
  s.run(125);
  expect([s.state(), alerts()]).toEqual(["running", ["critical: worker is in a crash loop"]]);
  expect(stackStatus(s.view, s.stack(), s.nowMs()).services[0]?.reason).toStartWith(
    "keeps exiting",
  );
  expect(whyReport(s.view, "worker", s.nowMs()).isHealthy).toBe(false);
});

test("a deployment does not converge on nodes that cannot configure their networks", () => {
  const { s, deploy } = start();
  for (const { id, description = expect.unreachable() } of s.view.nodes())
    s.apply([
      {
        type: "update",
        table: "node",
        id,
        set: {
          description: { ...description, meshProblem: { text: "VNI in use", isStalled: true } },
        },
      },
    ]);
  expect(deploy(undefined, { timeoutMs: 20_000 }).outcome).toBe("failed");
  expect(s.cause()?.message).toContain("cannot configure its overlay networks: VNI in use");
  expect(whyReport(s.view, "web", s.nowMs()).notes.join()).toContain("VNI in use");
});

test("a first deployment whose route is closed fails and raises an alert, until its label is corrected", () => {
  const { s, deploy, alerts } = start();
  const isFine = () => isHealthy(judgeService(s.view, s.live("web")), s.nowMs());
  expect(deploy({ port: 8080 }).outcome).toBe("failed");
  expect([s.state(), isFine()]).toEqual(["starting", false]);
  expect(alerts()).toEqual(["critical: No task of web serves its route"]);
  expect(deploy().outcome).toBe("converged");
  expect([s.state(), isFine(), alerts(), s.started.length]).toEqual(["running", true, [], 2]);
});

test("a rollback restores a manual change of the image together with its port label", () => {
  const { s, deploy, isServed } = start();
  deploy();
  const live = s.live("web");
  const fix = web({ image: "listens:3000", port: 3000 });
  s.apply([updateAction(s.view, live, fix, { version: live.version, nowMs: s.nowMs() })]);
  s.run(120);
  expect(deploy({ image: "ok:1" })).toEqual({ outcome: "failed", wasServed: true });
  expect([s.outcomes(), isServed()]).toEqual(["converged failed converged", true]);
});

test("outside a deployment, a closed port takes the update's failure action", () => {
  const { s, deploy, isServed } = start();
  deploy();
  const live = s.live("web");
  const UpdateConfig = { Order: "stop-first", FailureAction: "rollback" } as const;
  const spec = { ...web({ image: "listens:3000" }), UpdateConfig };
  s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
  s.run(90);
  expect([s.live("web").updateStatus?.state, isServed()]).toEqual(["rollback_completed", true]);
});

test.each([
  ["is stop-first", { UpdateConfig: { Order: "stop-first" } }],
  [
    "reserves memory",
    {
      TaskTemplate: {
        ...web().TaskTemplate,
        Resources: { Reservations: { MemoryBytes: 2 ** 23 } },
      },
    },
  ],
] as const)("a renamed service that %s is removed at once", (_title, fields) => {
  const { s } = start();
  s.deploy([{ ...web(), ...fields }]);
  s.settle();
  s.deploy([web({ name: "front" })]);
  expect(s.view.serviceByName("web")).toBeUndefined();
});

test("shoal.listen=none turns the check off", () => {
  const { deploy } = start();
  expect(deploy({ port: 8080, labels: { "shoal.listen": "none" } }).outcome).toBe("converged");
});

test("no deployment converges while its route is down, and no route is down without an alert", async () => {
  const version = fc.record({
    name: fc.constantFrom("web", "web", "front"),
    image: fc.constantFrom("listens:80", "listens:3000", "checked:80", "checked:3000", "late:20"),
    port: fc.constantFrom(80, 3000),
  });
  const step = fc.tuple(version, fc.constantFrom("keep", "rollback"));
  const outcomes = new Set<string | undefined>();
  const property = fc.property(fc.array(step, { minLength: 2, maxLength: 5 }), (steps) => {
    const { s, deploy, isServed, alerts } = start();
    for (const [next, onFailure] of steps) {
      outcomes.add(deploy(next, { onFailure }).outcome);
      if (s.outcomes().endsWith("converged")) expect(isServed()).toBe(true);
      s.run(70);
      if (!isServed()) expect(alerts()).toContainEqual(expect.stringMatching(/^critical/));
    }
  });
  await fc.assert(property, { numRuns: 25 });
  expect(outcomes).toEqual(new Set(["converged", "failed"]));
});

test("a global server that has exited with 0 is not healthy", () => {
  const { s, alerts } = start();
  const spec = { ...web(), Mode: { Global: {} } };
  spec.TaskTemplate.RestartPolicy = { Condition: "none" };
  s.deploy([spec]);
  s.settle();
  s.stopTasks("web");
  s.run(60);
  expect([whyReport(s.view, "web", s.nowMs()).isHealthy, alerts()]).toEqual([
    false,
    ["critical: web is not running"],
  ]);
});

test("a change of the backend alone that breaks the route is rolled back", () => {
  const { s, isServed } = start();
  for (const image of ["listens:9", "errors:9"]) {
    s.deploy([web({ image: "proxy:80" }), service("api", image)], ROLLBACK);
    s.settle();
  }
  expect([s.outcomes(), isServed()]).toEqual(["converged failed converged", true]);
  expect(s.cause()?.message).toContain("only with status 502");
});

test.each([
  ["listens:80", "answers:404", "converged failed converged"],
  ["listens:80", "answers:403", "converged failed converged"],
  ["answers:404", "answers:403", "converged converged"],
  ["answers:404", "sick:9999", "converged failed converged"],
])("a route that goes from %s to %s: %s", (before, after, outcomes) => {
  const { s } = start();
  for (const image of [before, after]) {
    s.deploy([web({ image })], ROLLBACK);
    s.settle();
  }
  expect(s.outcomes()).toBe(outcomes);
});

test.each([
  ["api", "listens:80", "converged converged"],
  ["www", "answers:404", "converged failed converged"],
])(
  "%s has no page below a stripped prefix, and the site goes to %s: %s",
  (name, after, outcomes) => {
    const { s } = start();
    const path = { "shoal.ingress.path": "/api", "shoal.ingress.strip-prefix": "true" };
    for (const [version, image] of ["listens:80", after].entries()) {
      const other = web({ name, image: "answers:404", labels: { ...path, version: `${version}` } });
      s.deploy(name === "api" ? [other, web({ image })] : [web({ image }), other], ROLLBACK);
      s.settle();
    }
    expect(s.outcomes()).toBe(outcomes);
  },
);

test("a new task loses its time for errors once the deployment has broken the old one too", () => {
  const { s } = start();
  s.deploy([web({ image: "proxy:80" }), service("api", "listens:9")], ROLLBACK);
  s.settle();
  s.deploy([web({ image: "errors:80" }), service("api", "errors:9")], ROLLBACK);
  s.run(180);
  expect(s.cause()?.message).toContain("the old one now answers GET shop.test/ only with status");
});

test("a rename converges after a failed attempt in which the new service has exited", () => {
  const { s, deploy, isServed } = start();
  deploy();
  s.deploy([web({ name: "site" }), service("db", "crash:0")]);
  s.run(10);
  const [task] = s.view.tasksByService(s.live("site").id);
  const { id, nodeId = "" } = task ?? expect.unreachable();
  const status = { state: "failed", atMs: s.nowMs(), message: "failed", err: "exit 1" } as const;
  s.apply([{ type: "task-status", id, nodeId, status }]);
  s.settle();
  s.deploy([web({ name: "site" }), service("db", "ok:1")]);
  s.settle();
  expect([s.outcomes(), isServed()]).toEqual(["converged failed converged", true]);
  expect(s.view.serviceByName("web")).toBeUndefined();
});

describe("a renamed backend without a route", () => {
  const backend = (name: string, image: string) =>
    service(name, image, { update: { Parallelism: 1, Order: "start-first" } });
  const front = (name: string, image = "calls:9") =>
    web({ image, labels: { "shoal.depends-on": `${name}:started` } });
  function rename(image: string, client: string, supervision: object = ROLLBACK) {
    const { s, isServed } = start();
    s.deploy([front("api"), backend("api", "listens:9")]);
    s.settle();
    const deploy = (next: string) => {
      s.deploy([front("app", client), backend("app", next)], supervision);
      let wasServed = true;
      while (s.stack().revisions.at(-1)?.supervision) {
        s.run(0.2);
        wasServed &&= isServed();
      }
      const names = s.view.services().map(({ spec }) => spec.Name);
      return [s.outcomes(), wasServed, isServed(), names.toSorted().join()];
    };
    return { s, deploy, result: deploy(image) };
  }

  test("serves until its clients have moved", () => {
    const { result } = rename("listens:10", "calls:10");
    expect(result).toEqual(["converged converged", true, true, "app,web"]);
  });

  test("keeps serving if the new one crashes", () => {
    const { s, result } = rename("crash:2", "calls:10");
    expect(result).toEqual(["converged failed converged", true, true, "api,web"]);
    expect(s.cause()?.message).toContain("service app keeps exiting");
  });

  test("also serves through the next attempt, if the failed one is kept", () => {
    const { deploy } = rename("crash:2", "calls:10", {});
    expect(deploy("listens:10")).toEqual(["converged failed converged", true, true, "app,web"]);
  });

  test("is restored if a client still needs it", () => {
    const { result } = rename("listens:10", "calls:9");
    expect(result).toEqual(["converged failed converged", false, true, "api,web"]);
  });

  test("is removed at once if it writes to a volume", () => {
    const { s } = start();
    for (const name of ["api", "app"]) {
      const spec = backend(name, "listens:9");
      spec.TaskTemplate.ContainerSpec.Mounts = [{ Type: "volume", Source: "data", Target: "/v" }];
      s.deploy([front(name), spec]);
      expect(s.view.services()).toHaveLength(2);
      s.settle();
    }
  });
});

test("the plan says that a renamed service loses its replica count", () => {
  const { s, deploy } = start();
  deploy();
  const { warnings } = s.deploy([{ ...web({ name: "site" }), Mode: { Replicated: {} } }], ROLLBACK);
  expect(warnings.join()).toContain("with 1 replica instead of 2");
});

test("a user may roll back to a revision that never had the page", () => {
  const { s } = start();
  for (const image of ["answers:404", "listens:80"]) {
    s.deploy([web({ image })], ROLLBACK);
    s.settle();
  }
  s.rollBack();
  s.settle();
  expect(s.outcomes()).toBe("converged converged converged");
});

describe("server errors behind a passing health check", () => {
  const begin = () => {
    const t = start();
    const withBackend = (image: string, supervision: object = ROLLBACK, front: Version = {}) => {
      t.s.deploy([web({ image: "front:80", ...front }), service("api", image)], supervision);
      t.s.settle();
    };
    return { ...t, withBackend };
  };

  test.each<[string, Version]>([
    ["unchanged", {}],
    ["renamed", { name: "front" }],
  ])("roll back the backend of a proxy that is %s", (_title, front) => {
    const { s, withBackend, isServed } = begin();
    withBackend("listens:9");
    withBackend("errors:9", ROLLBACK, front);
    expect([s.outcomes(), isServed()]).toEqual(["converged failed converged", true]);
    expect(s.cause()?.message).toContain("answers GET shop.test/ only with status 502");
    expect(s.stack().revisions.at(-1)?.workingRoutes).toBeUndefined();
  });

  test("count on a port's second route", () => {
    const { s, withBackend } = begin();
    const labels = { "shoal.ingress.host": "shop.test,www.test" };
    for (const image of ["listens:9", "errors:9"]) withBackend(image, ROLLBACK, { labels });
    expect(s.outcomes()).toBe("converged failed converged");
    expect(s.cause()?.message).toContain("answers GET www.test/ only with status 502");
  });

  test("fail each further attempt until the route works", () => {
    const { s, withBackend } = begin();
    for (const image of ["listens:9", "errors:9", "errors:9"]) withBackend(image, {});
    withBackend("errors:9", {}, { labels: { a: "1" } });
    withBackend("listens:9", {});
    expect(s.outcomes()).toBe("converged failed failed converged");
  });

  describe("that have failed a deployment", () => {
    const DOWN = ["starting", false, ["critical: No task of web serves its route"]];
    const UP = ["running", true, []];
    const fail = (image: string) => {
      const t = begin();
      const why = () => whyReport(t.s.view, "web", t.s.nowMs());
      t.deploy();
      t.deploy({ image }, {});
      t.s.run(600);
      return { ...t, why, health: (): unknown[] => [t.s.state(), why().isHealthy, t.alerts()] };
    };

    test.each([
      ["sick:9999", 500],
      ["answers:404", 404],
    ])("are reported through further attempts: %s", (image, status) => {
      const { s, why, health } = fail(image);
      expect(health()).toEqual(DOWN);
      expect(why().notes.join()).toContain(`answers GET shop.test/ only with status ${status}`);
      for (const labels of [{}, { a: "1" }]) {
        s.deploy([web({ image, labels })]);
        s.run(30);
        expect(health()).toEqual(DOWN);
        s.settle();
      }
      expect([s.outcomes(), health()]).toEqual(["converged failed failed", DOWN]);
    });

    test("are reported if they begin only after the failure", () => {
      const { s, deploy, alerts } = begin();
      deploy();
      expect(deploy({ image: "sick:9999" }, { timeoutMs: 200 }).outcome).toBe("failed");
      s.run(300);
      expect([s.state(), alerts().join()]).toEqual([
        "starting",
        "critical: No task of web serves its route",
      ]);
    });

    test("do not make a missing page an outage of a user's rollback", () => {
      const { s, deploy, alerts } = start();
      for (const image of ["answers:404", "listens:80", "sick:9999"]) deploy({ image }, {});
      s.rollBack(restoring(s.stack().revisions[0] ?? expect.unreachable()));
      s.run(4);
      expect([s.stack().revisions.at(-1)?.outcome, alerts()]).toEqual(["deploying", []]);
    });

    test("are no outage beside a task on a node of 0.3.0", () => {
      const { s } = fail("sick:9999");
      s.deploy([{ ...web({ image: "sick:9999" }), Mode: { Replicated: { Replicas: 4 } } }]);
      s.settle();
      s.apply([{ type: "update", table: "node", id: "n2", set: { level: 3 } }]);
      expect(judgeService(s.view, s.live("web")).route).toMatchObject({ isDown: false });
    });

    test("are forgotten by a retry, if they have none", () => {
      const { s, deploy } = start();
      deploy();
      s.deploy([web(), service("worker", "missing")]);
      s.settle();
      s.deploy([web(), service("worker", "missing")]);
      expect([s.outcomes(), s.stack().revisions.at(-1)?.brokenRoutes]).toEqual([
        "converged deploying",
        undefined,
      ]);
    });

    test("are reported until the route works", () => {
      const { s, health } = fail("sick:900");
      expect(health()).toEqual(DOWN);
      s.run(300);
      expect([s.outcomes(), health()]).toEqual(["converged failed", UP]);
    });

    test.each<[string, Version]>([
      ["a repair", {}],
      ["a repair that starts slowly", { image: "late:200" }],
      ["shoal.listen=none", { image: "sick:9999", labels: { "shoal.listen": "none" } }],
    ])("end with %s", (_title, version) => {
      const { s, deploy, health } = fail("sick:9999");
      expect([deploy(version, {}).outcome, health()]).toEqual(["converged", UP]);
      expect(s.stack().revisions.at(-1)?.brokenRoutes).toBeUndefined();
    });
  });

  test("raise no alert during a warm-up, or if the route has always had them", () => {
    const { s, deploy, alerts } = start();
    deploy();
    s.deploy([web({ image: "sick:90" })]);
    s.run(60);
    expect(alerts()).toEqual([]);
    const always = start();
    always.deploy({ image: "sick:9999" });
    always.s.deploy([web({ image: "sick:9999" }), service("worker", "missing")]);
    always.s.settle();
    expect(always.s.outcomes()).toBe("converged failed");
    expect(judgeService(always.s.view, always.s.live("web")).state).toBe("running");
  });

  test("do not fail the rollback of a deployment that had ended them", () => {
    const { s, withBackend } = begin();
    withBackend("errors:9");
    const services = [web({ image: "front:80" }), service("api", "listens:9")];
    s.deploy([...services, service("worker", "missing")], ROLLBACK);
    s.settle();
    expect(s.outcomes()).toBe("converged failed converged");
  });

  test("only warn if the route has had them before", () => {
    const { s, withBackend } = begin();
    withBackend("errors:9");
    withBackend("errors:9", ROLLBACK, { image: "sick:9999" });
    const warnings = details(s.view, s.stack(), s.nowMs()).Services.flatMap(
      (it) => it.Warnings ?? [],
    );
    expect([s.outcomes(), warnings]).toEqual([
      "converged converged",
      ["passes its health check, but answers GET shop.test/ with status 500"],
    ]);
  });

  test.each<[string, "failed" | "converged", Version]>([
    ["last", "failed", { image: "sick:9999" }],
    ["end after a warm-up", "converged", { image: "sick:90" }],
    [
      "end within shoal.listen",
      "converged",
      { image: "sick:280", labels: { "shoal.listen": "5m" } },
    ],
    ["are accepted", "converged", { image: "sick:9999", labels: { "shoal.listen": "none" } }],
    [
      "are on a new path",
      "converged",
      { image: "sick:9999", labels: { "shoal.ingress.path": "/a" } },
    ],
  ])("that %s leave the deployment %s", (_title, outcome, version) => {
    const { deploy } = start();
    deploy();
    expect(deploy(version).outcome).toBe(outcome);
  });

  test("fail a canary beside replicas that work", () => {
    const { s, deploy } = start();
    deploy();
    s.deploy([web({ image: "sick:9999" })], ROLLBACK, { canaryTasks: 1 });
    s.run(200);
    expect(s.outcomes()).toBe("converged failed converged");
  });
});

test("a version that no longer listens on its published port fails, and has an alert", () => {
  const { s, alerts } = start();
  const EndpointSpec = {
    Ports: [{ Protocol: "tcp", TargetPort: 3000, PublishedPort: 8080, PublishMode: "ingress" }],
  } as const;
  for (const image of ["listens:3000", "listens:4000"]) {
    s.deploy([{ ...service("web", image), EndpointSpec: { Ports: [...EndpointSpec.Ports] } }]);
    s.settle();
  }
  expect([s.outcomes(), s.cause()?.message]).toEqual([
    "converged failed",
    expect.stringContaining("published port 3000"),
  ]);
  const overview = buildOverview(s.view, s.nowMs());
  const { history } = assessHealth({ overview }, s.nowMs());
  const { firing } = assessHealth({ overview }, s.nowMs() + 300_000, history);
  expect([alerts(), [...firing.values()][0]?.alert.title]).toEqual([
    ["critical: No task of web serves its ports"],
    "No task of web serves its ports",
  ]);
  for (const _replacement of [1, 2]) {
    s.stopTasks("web");
    s.run(120);
    expect(judgeService(s.view, s.live("web")).route).toMatchObject({ isDown: true });
  }
});

test("a version that breaks within the stability period fails", () => {
  const { s, deploy, isServed } = start();
  deploy();
  expect(deploy({ image: "breaks:3" }).outcome).toBe("failed");
  expect([s.outcomes(), isServed()]).toEqual(["converged failed converged", true]);
});

describe("the probes of an unchanged deployment", () => {
  const begin = (image: string) => {
    const { s, deploy } = start();
    deploy({ image });
    s.run(100);
    const request = (id = "again") => requestRecheck(s.view, s.stack(), id);
    const read = () => details(s.view, s.stack(), s.nowMs()).Services[0];
    return { s, request, read };
  };
  const Unanswered = "its route shop.test/ has not answered its last probe";

  test("change neither the stack nor its containers", () => {
    const { s, request, read } = begin("listens:80");
    const before = [s.stack().version, s.started.length];
    s.apply(request());
    expect(read()?.Probe).toEqual({ Unanswered });
    s.run(0.2);
    expect([read()?.Probe, read()?.State]).toEqual([{}, "running"]);
    expect([s.stack().version, s.started.length]).toEqual(before);
  });

  test("stay unanswered until the verdict knows of a route that has just broken", () => {
    const { s, request, read } = begin("breaks:100");
    s.apply(request());
    s.run(20);
    expect(read()).toMatchObject({ State: "running", Probe: { Unanswered } });
    expect(request("third")).toEqual([]);
    s.run(30);
    expect(read()).toMatchObject({ State: "starting", Reason: expect.stringContaining("500") });
  });

  test.each([
    ["is down", { status: { state: "down" } }],
    ["is metered", { spec: { Labels: { "shoal.down-after": "10m" } } }],
    ["has no engine", { description: { engineOutage: { reason: "unreachable", detail: "" } } }],
  ])("do not wait for a node that %s", (_title, change) => {
    const { s, request, read } = begin("listens:80");
    s.apply(request());
    for (const node of s.view.nodes()) {
      const [key, fields] = Object.entries(change)[0] ?? expect.unreachable();
      const set = { [key]: { ...node[key as "spec"], ...fields } };
      s.apply([{ type: "update", table: "node", id: node.id, set }]);
    }
    expect([read()?.Probe, request("third")]).toEqual([undefined, []]);
  });

  test("stay unanswered until a health check has passed again", () => {
    const { s, request, read } = begin("checked:80");
    const tasks = s.view.tasks().filter((it) => isReady(s.view, it));
    s.apply(request());
    s.run(0.2);
    const { id, status } = s.view.task(tasks[0]?.id ?? "") ?? expect.unreachable();
    s.apply([
      { type: "update", table: "task", id, set: { status: { ...status, checkedFor: "" } } },
    ]);
    expect(read()?.Probe).toEqual({ Unanswered: "its health check has not passed again" });
    expect(request("third").length).toBe(2);
  });

  test("are open to the stack's deployers only", () => {
    const { s, request } = begin("listens:80");
    const as = (stack: string) => () =>
      authorizeActions(s.view, request(), { name: "ci", access: "steer", stacks: [stack] });
    expect(as("s")).not.toThrow();
    expect(as("other")).toThrow("not in your stacks");
  });
});

test("a deployment that is up in time gets its last probe after the timeout", () => {
  const { deploy } = start();
  expect(deploy(undefined, { timeoutMs: 3_000 }).outcome).toBe("converged");
});

test("a canary that breaks is found among many replicas", () => {
  const { s } = start();
  const many = (image: string) => [{ ...web({ image }), Mode: { Replicated: { Replicas: 6 } } }];
  s.deploy(many("listens:80"));
  s.settle();
  s.deploy(many("breaks:3"), {}, { canaryTasks: 1 });
  s.run(200);
  expect(s.outcomes()).toBe("converged failed");
});

test("the old replicas do not vouch for a canary's published port", () => {
  const { s } = start();
  const port = {
    Protocol: "tcp",
    TargetPort: 3000,
    PublishedPort: 8080,
    PublishMode: "ingress",
  } as const;
  const version = (image: string) => [
    { ...service("web", image, { replicas: 3 }), EndpointSpec: { Ports: [port] } },
  ];
  s.deploy(version("listens:3000"));
  s.settle();
  s.deploy(version("listens:4000"), { timeoutMs: 120_000 }, { canaryTasks: 1 });
  s.run(200);
  expect(s.outcomes()).toBe("converged failed");
});

test("a stateful server's second broken version fails like its first", () => {
  const { s } = start();
  const options = { restart: { Condition: "none" }, labels: { "shoal.stateful": "true" } } as const;
  for (const image of ["ok:1", "done:0", "done:0.1"]) {
    s.deploy([service("init", image, options)]);
    s.settle();
    s.run(30);
  }
  expect(s.outcomes()).toBe("converged failed failed");
});

test.each<[string, [string, number[]], [string, number[]], string]>([
  ["a mistyped target port", ["listens:3000", [3000]], ["listens:3000", [300]], "failed"],
  ["one of two ports", ["listens:3000", [3000, 9000]], ["listens:9000", [3000, 9000]], "failed"],
  ["a health check", ["checked:3000", [3000]], ["checked:4000", [3000]], "failed"],
  [
    "a range",
    ["listens:3000", [3000, 3001, 3002]],
    ["listens:3001", [3000, 3001, 3002]],
    "converged",
  ],
  [
    "a port that changes with the program",
    ["checked:3000", [3000]],
    ["checked:4000", [4000]],
    "converged",
  ],
])("the verdict on published ports with %s", (_title, first, second, outcome) => {
  const { s } = start();
  for (const [image, ports] of [first, second]) {
    const Ports = ports.map(
      (TargetPort, at) =>
        ({
          Protocol: "tcp",
          TargetPort,
          PublishedPort: 8080 + at,
          PublishMode: "ingress",
        }) as const,
    );
    s.deploy([{ ...service("web", image), EndpointSpec: { Ports } }], { timeoutMs: 100_000 });
    s.settle();
    s.run(40);
  }
  expect(s.outcomes()).toBe(`converged ${outcome}`);
});

test("the update of a one-off service raises no alert", () => {
  const { s, alerts } = start();
  for (const image of ["done:0", "done:1"]) {
    s.deploy([service("init", image, { restart: { Condition: "none" } })]);
    s.settle();
    s.run(60);
  }
  expect([s.live("init").updateStatus?.state, alerts()]).toEqual(["completed", []]);
});

test("a service is not updated after the update of its dependency has failed", () => {
  const { s } = start();
  const labels = { "shoal.depends-on": "api:healthy" };
  for (const [api, image] of [
    ["ok:1", "ok:1"],
    ["crash:1", "ok:2"],
  ] as const) {
    s.deploy([service("api", api), service("web", image, { labels })]);
    s.settle();
    s.run(30);
  }
  expect([s.outcomes(), s.started.includes("ok:2")]).toEqual(["converged failed", false]);
});

test.each([
  ["listens:3000", "silent", { "shoal.depends-on": "api:started" }, "failed"],
  ["listens:3000", "silent", {}, "failed"],
  ["listens:3000", "loopback", {}, "failed"],
  ["checked:3000", "loopback", {}, "failed"],
  ["silent", "loopback", {}, "converged"],
  ["silent", "loopback", { "shoal.depends-on": "api:started" }, "failed"],
])(
  "a backend that goes from %s to %s, beside a service with the labels %j, has %s twice",
  (first, second, labels, outcome) => {
    const { s } = start();
    for (const image of [first, second, `${second}:2`]) {
      s.deploy([service("api", image), service("web", "ok:1", { labels })], { timeoutMs: 100_000 });
      s.settle();
    }
    expect(s.outcomes()).toBe(`converged ${outcome} ${outcome}`);
  },
);

test("why names a backend that has moved to loopback", () => {
  const { s } = start();
  for (const image of ["listens:3000", "loopback"]) {
    s.deploy([service("api", image)], { timeoutMs: 100_000 });
    s.settle();
  }
  expect(whyReport(s.view, "api", s.nowMs())).toMatchObject({
    isHealthy: false,
    notes: [expect.stringContaining("except on 127.0.0.1")],
  });
});

test("a published port that closes at run time is an outage", () => {
  const { s, alerts } = start();
  const port = {
    Protocol: "tcp",
    TargetPort: 80,
    PublishedPort: 80,
    PublishMode: "ingress",
  } as const;
  s.deploy([{ ...service("web", "closes:60"), EndpointSpec: { Ports: [port] } }]);
  s.settle();
  s.run(70);
  expect([s.outcomes(), s.state(), alerts()]).toEqual([
    "converged",
    "starting",
    ["critical: No task of web serves its ports"],
  ]);
});

test("a worker that keeps exiting with 0 after its work is in no crash loop", () => {
  const { s, alerts } = start();
  s.deploy([service("worker", "done:30"), service("daemon", "done:0")]);
  s.run(125);
  expect(alerts()).toEqual(["critical: daemon is in a crash loop"]);
});

test("an update that leaves a global service without a node fails, and is critical", () => {
  const { s, alerts } = start();
  for (const Constraints of [[], ["node.labels.edge==true"]]) {
    const { TaskTemplate, ...rest } = web();
    const spec = {
      ...rest,
      Mode: { Global: {} },
      TaskTemplate: { ...TaskTemplate, Placement: { Constraints } },
    };
    s.deploy([spec], { timeoutMs: 60_000 });
    s.settle();
  }
  expect([s.outcomes(), alerts()]).toEqual(["converged failed", ["critical: web is not running"]]);
  expect(whyReport(s.view, "web", s.nowMs()).isHealthy).toBe(false);
});

test("a service that was seen crashing has to outlast that run", () => {
  const { s } = start();
  s.deploy([service("web", "crash:9"), service("slow", "slow:15")]);
  s.settle();
  expect([s.outcomes(), s.cause()?.message]).toEqual([
    "failed",
    expect.stringContaining("keeps exiting"),
  ]);
});

test("a published port that moves to loopback fails soon, and a new leader alerts at once", () => {
  const { s, alerts } = start();
  const Ports = [
    { Protocol: "tcp", TargetPort: 3000, PublishedPort: 80, PublishMode: "ingress" } as const,
  ];
  for (const image of ["listens:3000", "loopback"]) {
    s.deploy([{ ...service("web", image), EndpointSpec: { Ports } }]);
    s.run(150);
  }
  expect([s.outcomes(), alerts()]).toEqual(["converged failed", []]);
  s.run(300);
  expect(alerts()).toContain("critical: No task of web serves its ports");
});

test.each([
  ["published", {}, 150],
  ["unpublished", {}, 150],
  ["published", { "shoal.listen": "4m" }, 510],
])(
  "a stateful service with a %s port on loopback and the labels %j fails in %d s",
  (kind, more, seconds) => {
    const { s } = start();
    const port = {
      Protocol: "tcp",
      TargetPort: 3000,
      PublishedPort: 80,
      PublishMode: "ingress",
    } as const;
    const labels = { "shoal.stateful": "true", ...more };
    const EndpointSpec = { Ports: kind === "published" ? [port] : [] };
    const client = service("app", "ok", { labels: { "shoal.depends-on": "db" } });
    s.deploy([{ ...service("db", "loopback", { labels }), EndpointSpec }, client]);
    s.run(seconds - 40);
    expect(s.outcomes()).toBe("deploying");
    s.run(40);
    expect(s.cause()?.message).toMatch(/^service db is unreachable: .*except on 127\.0\.0\.1/);
  },
);

test("a timeout names the running task whose log explains it", () => {
  const { s } = start();
  const port = {
    Protocol: "tcp",
    TargetPort: 80,
    PublishedPort: 80,
    PublishMode: "ingress",
  } as const;
  s.deploy([{ ...service("web", "silent"), EndpointSpec: { Ports: [port] } }], {
    timeoutMs: 60_000,
  });
  s.settle();
  expect(s.cause()).toMatchObject({
    message: expect.stringContaining("did not converge"),
    taskId: s.view.tasksByService(s.live("web").id)[0]?.id ?? "",
  });
});

test("a first deployment whose published port is open only on loopback fails", () => {
  const { s } = start();
  const port = {
    Protocol: "tcp",
    TargetPort: 3000,
    PublishedPort: 8080,
    PublishMode: "ingress",
  } as const;
  s.deploy([{ ...service("web", "loopback"), EndpointSpec: { Ports: [port] } }], {
    timeoutMs: 60_000,
  });
  s.settle();
  expect(s.cause()?.message).toContain("published port 3000, except on 127.0.0.1");
});

test.each([
  [{}, [], "published port 80, but on port 3000"],
  [{ "shoal.listen": "none" }, [], undefined],
  [{}, [service("proxy", "app", { labels: { "shoal.depends-on": "web" } })], "but on port 3000"],
])("a first deployment with a wrong target port and the labels %j", (labels, others, cause) => {
  const { s } = start();
  const Ports = [
    { Protocol: "tcp", TargetPort: 80, PublishedPort: 8080, PublishMode: "ingress" } as const,
  ];
  const web = { ...service("web", "listens:3000", { labels }), EndpointSpec: { Ports } };
  s.deploy([web, ...others], { timeoutMs: 60_000 });
  s.settle();
  expect(s.cause()?.message).toEqual(cause && expect.stringContaining(cause));
});

test("a lost port stays lost after a change of labels and a restart", () => {
  const { s } = start();
  const Ports = [3000, 9000].map(
    (it) =>
      ({ Protocol: "tcp", TargetPort: it, PublishedPort: it, PublishMode: "ingress" }) as const,
  );
  for (const [image, team] of [
    ["listens:3000", "a"],
    ["listens:9000", "a"],
    ["listens:9000", "b"],
  ] as const) {
    const spec = service("web", image, { labels: { team } });
    s.deploy([{ ...spec, EndpointSpec: { Ports } }], { timeoutMs: 100_000 });
    s.settle();
  }
  s.stopTasks("web");
  s.run(10);
  expect([s.outcomes(), s.state()]).toEqual(["converged failed failed", "starting"]);
});

test("a port that an earlier task has opened on demand is not missed after restarts", () => {
  const { s } = start();
  const Ports = [80, 9229].map(
    (it) =>
      ({ Protocol: "tcp", TargetPort: it, PublishedPort: it, PublishMode: "ingress" }) as const,
  );
  s.deploy([{ ...service("web", "listens:80"), EndpointSpec: { Ports } }]);
  s.settle();
  const [{ id, nodeId = "", status } = expect.unreachable()] = s.view.tasks();
  const portsSeen = ["80/tcp", "9229/tcp"].map((port) => ({ port, isOpen: true }));
  s.apply([{ type: "task-status", id, nodeId, status: { ...status, portsSeen } }]);
  for (const _restart of [1, 2]) {
    s.stopTasks("web");
    s.run(200);
    expect(s.state()).toBe("running");
  }
});

type Published = [name: string, image: string, targets: string[]];

test.each<[string, Published, Published, string]>([
  ["a rename", ["web", "listens:3000", ["3000"]], ["app", "listens:3001", ["3000"]], "failed"],
  ["a good rename", ["web", "listens:80", ["80"]], ["app", "listens:81", ["81"]], "converged"],
  [
    "a mistyped target beside one that works",
    ["web", "listens:3000", ["3000", "9000"]],
    ["web", "listens:9000", ["300", "9000"]],
    "failed",
  ],
  ["another UDP port", ["dns", "udp:53", ["53/udp"]], ["dns", "udp:54", ["53/udp"]], "failed"],
  ["the same UDP port", ["dns", "udp:53", ["53/udp"]], ["dns", "udp:053", ["53/udp"]], "converged"],
])("a published port that has served, after %s", (_title, first, second, outcome) => {
  const { s } = start();
  for (const [name, image, targets] of [first, second]) {
    const Ports = targets.map((it, at) => ({
      Protocol: it.endsWith("udp") ? ("udp" as const) : ("tcp" as const),
      TargetPort: Number.parseInt(it, 10),
      PublishedPort: 8080 + at,
      PublishMode: "ingress" as const,
    }));
    s.deploy([{ ...service(name, image), EndpointSpec: { Ports } }], { timeoutMs: 100_000 });
    s.settle();
    s.run(40);
  }
  expect(s.outcomes()).toBe(`converged ${outcome}`);
});

test.each([{ PublishedPort: 80 }, {}])(
  "a start-first update keeps the old task while the new one lacks its port %j",
  (published) => {
    const { s } = start();
    const port = { Protocol: "tcp", TargetPort: 80, ...published, PublishMode: "ingress" } as const;
    const deploy = (image: string) => {
      const spec = service("web", image, { update: { Parallelism: 1, Order: "start-first" } });
      s.deploy([{ ...spec, EndpointSpec: { Ports: [port] } }], ROLLBACK);
      s.settle();
      return s.view.tasks().flatMap((it) => (isReady(s.view, it) ? it.id : []));
    };
    const first = deploy("listens:80");
    expect([deploy("listens:81"), s.outcomes()]).toEqual([first, "converged failed converged"]);
  },
);

test.each([{ state: "failed", isInterrupted: true }, { state: "shutdown" }] as const)(
  "deploying again starts a service that is never restarted after %j",
  (end) => {
    const { s } = start();
    const deploy = () => {
      s.deploy([service("db", "ok:1", { restart: { Condition: "none" } })]);
      s.settle();
    };
    deploy();
    const [{ id, nodeId = "", status } = expect.unreachable()] = s.view.tasks();
    s.apply([{ type: "task-status", id, nodeId, status: { ...status, ...end } }]);
    s.run(10);
    const before = s.state();
    deploy();
    expect([before, s.state()]).toEqual(["failed", "running"]);
  },
);

test.each<[string, Record<string, string>, string]>([
  ["silent:1", {}, "failed"],
  ["late:40", {}, "converged"],
  ["silent:1", { "shoal.listen": "none" }, "converged"],
])(
  "a first deployment of %s with a published port and the labels %j has %s",
  (image, labels, outcome) => {
    const { s } = start();
    const port = {
      Protocol: "tcp",
      TargetPort: 80,
      PublishedPort: 8080,
      PublishMode: "ingress",
    } as const;
    s.deploy([{ ...service("web", image, { labels }), EndpointSpec: { Ports: [port] } }], {
      timeoutMs: 100_000,
    });
    const seconds = s.settle();
    expect(s.outcomes()).toBe(outcome);
    if (outcome === "failed")
      expect(s.cause()?.message).toContain("published port 80, or on any other");
    if (image.startsWith("late")) expect(seconds).toBeGreaterThan(40);
  },
);

/** Fails the service's current task, and runs until its replacement has a container. */
function crash(
  s: ReturnType<typeof createScenario>,
  name: string,
  facts: Partial<TaskStatus> = {},
) {
  const current = () =>
    s.view.tasksByService(s.live(name).id).findLast((it) => it.desiredState === "running") ??
    expect.unreachable();
  const { id, nodeId = "", status } = current();
  const count = s.started.length;
  s.apply([
    {
      type: "task-status",
      id,
      nodeId,
      status: { ...status, ...facts, state: "failed", atMs: s.nowMs() },
    },
  ]);
  while (s.started.length === count) s.run(0.2);
  return current;
}

test("a server that has exited once before it listened still gets time to open its port", () => {
  const { s } = start();
  const port = {
    Protocol: "tcp",
    TargetPort: 80,
    PublishedPort: 8080,
    PublishMode: "ingress",
  } as const;
  s.deploy([{ ...service("web", "late:20"), EndpointSpec: { Ports: [port] } }]);
  s.settle();
  crash(s, "web");
  s.run(2);
  const current = crash(s, "web");
  s.run(15);
  expect(current().status.state).toBe("starting");
});

test("a worker that has listened only for a while stays healthy after restarts", () => {
  const { s } = start();
  s.deploy([service("worker", "silent"), service("db", "ok:1")]);
  s.settle();
  crash(s, "worker", { portsSeen: [{ port: "any", isOpen: false, wasOpen: true }] });
  s.run(100);
  crash(s, "worker");
  s.run(100);
  expect(s.state()).toBe("running");
});

test("a paused container is not healthy, and a deployment says how to resume it", () => {
  const { s } = start();
  s.deploy([service("db", "ok:1")]);
  s.settle();
  const [{ id, nodeId = "", status } = expect.unreachable()] = s.view.tasks();
  s.apply([
    { type: "task-status", id, nodeId, status: taskStatus.parse({ ...status, isPaused: true }) },
  ]);
  expect(judgeService(s.view, s.live("db"))).toMatchObject({
    isServing: false,
    route: { isDown: true },
  });
  s.deploy([service("db", "ok:1"), service("web", "ok:1")], { timeoutMs: 30_000 });
  s.settle();
  expect(s.cause()?.message).toMatch(/is paused: run "docker unpause/);
});

test("a container that has lost its network is an outage, which a deployment can end", () => {
  const { s, alerts } = start();
  s.deploy([service("db", "ok:1")]);
  s.settle();
  const [{ id, nodeId = "", status: before } = expect.unreachable()] = s.view.tasks();
  const status = taskStatus.parse({ ...before, lostNetwork: "back" });
  s.apply([{ type: "task-status", id, nodeId, status }]);
  expect(judgeService(s.view, s.live("db")).reason).toContain("disconnected from network back");
  expect(alerts()).toEqual(["critical: No task of db serves its ports"]);
  s.deploy([service("db", "slow:20")]);
  s.settle();
  expect(s.outcomes()).toBe("converged converged");
});

describe("one paused replica of two", () => {
  function pauseOne() {
    const t = start();
    t.deploy();
    const [first, other] = t.s.view.tasks();
    if (!first || !other) return expect.unreachable();
    const report = ({ id, nodeId = "", status }: typeof first, facts: Partial<TaskStatus>) =>
      t.s.apply([{ type: "task-status", id, nodeId, status: { ...status, ...facts } }]);
    report(first, { isPaused: true });
    return { ...t, reportOther: (facts: Partial<TaskStatus>) => report(other, facts) };
  }

  test("is a warning once it has outlasted a backup", () => {
    const { s, alerts } = pauseOne();
    expect([alerts(), lastingAlerts(s)]).toEqual([[], ["warning: A task's container is paused"]]);
  });

  test("does not hide the fault of the other", () => {
    const { s, reportOther } = pauseOne();
    reportOther({ portsSeen: [{ port: "80/tcp", isOpen: false, wasOpen: true }] });
    expect(judgeService(s.view, s.live("web")).route).toMatchObject({
      text: expect.stringContaining("does not listen on port 80"),
      isCertain: true,
    });
  });
});

/** Returns the alerts that fire if nothing changes for five minutes. */
function lastingAlerts(s: ReturnType<typeof createScenario>): string[] {
  const overview = buildOverview(s.view, s.nowMs());
  const { history } = assessHealth({ overview }, s.nowMs());
  const { firing } = assessHealth({ overview }, s.nowMs() + 300_000, history);
  return [...firing.values()].map(({ alert }) => `${alert.severity}: ${alert.reason}`);
}

test.each([
  ["db:5432", ["critical: It has exited with code 0, although app needs it"]],
  ["none", []],
])("a global service that has exited with 0 beside a client of %s has the alerts %j", (to, all) => {
  const { s } = start();
  const db = service("db", "done:1", { restart: { Condition: "on-failure" } });
  const app = service("app", "ok:1");
  app.TaskTemplate.ContainerSpec.Env = [`DB_HOST=${to}`];
  s.deploy([{ ...db, Mode: { Global: {} } }, app]);
  s.settle();
  s.run(30);
  expect(lastingAlerts(s)).toEqual(all);
});

test.each([
  ["still has them", "sick:9999", "listens:80"],
  ["has recovered", "sick:200", "sick:200"],
])("a rollback after a revision that failed for server errors and %s", (_title, image, wanted) => {
  const { s, deploy, isServed } = start();
  deploy();
  expect(deploy({ image }, {}).outcome).toBe("failed");
  s.run(300);
  deploy({ image: "missing" });
  expect([s.live("web").spec.TaskTemplate.ContainerSpec.Image, isServed()]).toEqual([wanted, true]);
});

test("a path stays protected until the tasks of the version that has protected it are gone", () => {
  const { s, deploy } = start();
  deploy({
    labels: {
      "shoal.ingress.x.host": "shop.test",
      "shoal.ingress.x.path": "/admin",
      "shoal.ingress.x.allow": "::1",
    },
  });
  const former = s.view.tasks().map(({ id }) => id);
  const next = web();
  next.TaskTemplate.ContainerSpec.Env = ["VERSION=2"];
  s.deploy([next]);
  const seen = new Set<string>();
  while (s.stack().revisions.at(-1)?.supervision) {
    s.run(0.2);
    const hasFormer = s.view.tasks().some((it) => former.includes(it.id) && isReady(s.view, it));
    seen.add(`${hasFormer} ${s.live("web").routing?.routes.some(({ rules }) => rules?.allow)}`);
  }
  expect([...seen].filter((it) => it !== "false true")).toEqual(["true true", "false false"]);
});

test("a new route opens a part of a protected path only once the former tasks are gone", () => {
  const { s, deploy } = start();
  const labels = { "shoal.ingress.allow": "::1" };
  deploy({ labels });
  const former = s.view.tasks().map(({ id }) => id);
  const next = web({
    labels: { ...labels, "shoal.ingress.x.host": "shop.test", "shoal.ingress.x.path": "/public" },
  });
  next.TaskTemplate.ContainerSpec.Env = ["VERSION=2"];
  s.deploy([next]);
  const seen = new Set<string>();
  while (s.stack().revisions.at(-1)?.supervision) {
    s.run(0.2);
    const hasFormer = s.view.tasks().some((it) => former.includes(it.id) && isReady(s.view, it));
    seen.add(`${hasFormer} ${s.live("web").routing?.routes.every(({ rules }) => rules?.allow)}`);
  }
  expect([...seen].filter((it) => it !== "false true")).toEqual(["true true", "false false"]);
});

const routeLabels = (fields: Record<string, string>) =>
  Object.fromEntries(Object.entries(fields).map(([key, text]) => [`shoal.ingress.${key}`, text]));
const ALLOW = "::1";
const ADMIN = { "x.host": "admin.shop.test", "x.allow": ALLOW };
const WILD = { host: "*.shop.test" };
test.each([
  ["a hostname that falls to a wildcard", { ...WILD, ...ADMIN }, WILD, ["admin.shop.test"]],
  [
    "a hostname that leaves a wildcard",
    { ...WILD, allow: ALLOW },
    { ...WILD, allow: ALLOW, "x.host": "www.shop.test" },
    ["*.shop.test", "www.shop.test"],
  ],
  [
    "a wildcard's path on a new hostname",
    { ...WILD, ...ADMIN, "x.host": WILD.host, "x.path": "/admin" },
    { host: "www.shop.test" },
    ["www.shop.test/admin"],
  ],
  [
    "a former path on a further hostname",
    { ...ADMIN, "x.host": "shop.test", "x.path": "/admin" },
    { host: "shop.test,store.test" },
    ["shop.test/admin", "store.test/admin"],
  ],
  [
    "more than before on a further hostname",
    { allow: ALLOW, "x.host": "shop.test", "x.path": "/pub" },
    { host: "store.test", "x.host": "store.test", "x.path": "/pub" },
    ["store.test"],
  ],
  [
    "a former path below a new prefix",
    { ...ADMIN, "x.host": "shop.test", "x.path": "/admin" },
    { "y.host": "shop.test", "y.path": "/app", "y.strip-prefix": "true" },
    ["shop.test/admin", "shop.test/app"],
  ],
  [
    "the pages of a former prefix",
    { path: "/admin", "strip-prefix": "true", allow: ALLOW },
    {},
    ["shop.test", "shop.test/admin"],
  ],
  [
    "a prefix that moves to another hostname",
    { ...ADMIN, "x.path": "/admin", "x.strip-prefix": "true" },
    { "x.host": "shop.test", "x.path": "/admin", "x.strip-prefix": "true" },
    ["shop.test/admin"],
  ],
  [
    "a prefix on another port, and closes no other path for it",
    {
      ...ADMIN,
      "x.host": "shop.test",
      "x.path": "/stats",
      "x.port": "9090",
      "x.strip-prefix": "true",
    },
    { "y.host": "shop.test", "y.path": "/api" },
    ["shop.test/stats"],
  ],
  [
    "a prefix, and closes no path that was public",
    { ...ADMIN, "x.host": "shop.test", "x.path": "/stats", "x.strip-prefix": "true" },
    { "y.host": "shop.test", "y.path": "/api" },
    ["shop.test/stats"],
  ],
  [
    "a prefix, and keeps a site open whose port changes",
    { ...ADMIN, "x.host": "shop.test", "x.path": "/admin", "x.strip-prefix": "true" },
    {
      port: "8080",
      "y.host": "shop.test",
      "y.path": "/app",
      "y.port": "8080",
      "y.strip-prefix": "true",
    },
    ["shop.test/admin", "shop.test/app"],
  ],
  [
    "a prefix's port on a hostname of its own",
    {
      ...ADMIN,
      "x.host": "shop.test",
      "x.path": "/stats",
      "x.port": "9090",
      "x.strip-prefix": "true",
    },
    { "y.host": "stats.test", "y.port": "9090" },
    ["shop.test/stats", "stats.test"],
  ],
])("a canary does not open %s", (_name, before, after, expected) => {
  const { s, deploy } = start();
  deploy({ labels: routeLabels(before) });
  const next = web({ labels: routeLabels(after) });
  next.TaskTemplate.ContainerSpec.Env = ["VERSION=2"];
  s.deploy([next], {}, { canaryTasks: 1 });
  s.run(30);
  const closed = s.live("web").routing?.routes.filter(isProtected).map(routeName);
  expect(closed?.toSorted()).toEqual(expected);
  const problems = routeInfos(s.view, [s.live("web")], s.nowMs()).flatMap((it) => it.Problems);
  expect(problems.join()).toContain(`${expected.at(-1)} stays protected`);
});

test("a wildcard's protection does not follow to a hostname that another service has had", () => {
  const { s } = start();
  const labels = { ...WILD, ...ADMIN, "x.host": WILD.host, "x.path": "/admin" };
  const site = { ...web({ labels: routeLabels({ host: "www.shop.test" }) }), Name: "s_site" };
  s.deploy([web({ labels: routeLabels(labels) }), site]);
  s.run(60);
  const next = web({
    labels: routeLabels({ ...labels, "y.host": "www.shop.test", "y.path": "/api" }),
  });
  next.TaskTemplate.ContainerSpec.Env = ["VERSION=2"];
  s.deploy([next, site], {}, { canaryTasks: 1 });
  s.run(30);
  const names = s.live("web").routing?.routes.map(routeName);
  expect(names?.toSorted()).toEqual(["*.shop.test", "*.shop.test/admin", "www.shop.test/api"]);
});

test("a wildcard's protection follows to a hostname that is taken over from another service", () => {
  const { s } = start();
  const labels = { ...WILD, ...ADMIN, "x.host": WILD.host, "x.path": "/admin" };
  const site = (host: string) => ({ ...web({ labels: routeLabels({ host }) }), Name: "s_site" });
  s.deploy([web({ labels: routeLabels(labels) }), site("www.shop.test")]);
  s.run(60);
  const next = web({ labels: routeLabels({ host: "www.shop.test" }) });
  next.TaskTemplate.ContainerSpec.Env = ["VERSION=2"];
  s.deploy([next, site("other.test")], {}, { canaryTasks: 1 });
  s.run(30);
  const closed = s.live("web").routing?.routes.filter(isProtected);
  expect(closed?.map(routeName)).toEqual(["www.shop.test/admin"]);
});

const guarded = (name: string, path: string, secret: string, host = "shop.test") => ({
  [`${name}.host`]: host,
  [`${name}.path`]: path,
  [`${name}.basic-auth`]: secret,
});
const [V1, V2] = ["users-0123456789", "users-9876543210"];
test.each([
  ["the next version", guarded("x", "/admin", V1), guarded("x", "/new", V2), { auth: `s/${V2}` }],
  [
    "the next version on a new hostname",
    { "basic-auth": V1, ...guarded("x", "/admin", V1) },
    { host: "store.test", "basic-auth": V2 },
    { auth: `s/${V2}` },
  ],
  [
    "its own secret beside another prefix on a new hostname",
    {
      ...guarded("x", "/admin", "one"),
      ...guarded("y", "/b", "two"),
      "x.strip-prefix": "true",
      "y.strip-prefix": "true",
    },
    { host: "store.test", path: "/admin", "strip-prefix": "true" },
    { auth: "s/one", stripsPrefix: true as const },
  ],
  ["its own secret", guarded("x", "/admin", "v1"), guarded("x", "/new", "v2"), { auth: "s/v1" }],
  [
    "nobody if it leads to the pages of two secrets",
    { ...guarded("x", "/a", "one"), ...guarded("y", "/b", "two") },
    { "x.host": "shop.test", "x.path": "/admin", "x.strip-prefix": "true" },
    { allow: [], stripsPrefix: true as const },
  ],
  [
    "no other path's secret",
    { ...guarded("x", "/admin", V1), ...guarded("y", "/other", V2) },
    guarded("y", "/other", V2),
    { auth: `s/${V1}` },
  ],
  [
    "nobody below another secret on a new hostname",
    { "basic-auth": "staff", ...guarded("x", "/admin", "admins") },
    { host: "store.test", "basic-auth": "staff" },
    { auth: "s/staff", allow: [] },
  ],
])("a path that stays protected accepts %s", (_name, before, after, expected) => {
  const { s } = start();
  const deploy = (fields: Record<string, string>, version: number, more = {}) => {
    const next = web({ labels: routeLabels(fields) });
    next.TaskTemplate.ContainerSpec.Env = [`VERSION=${version}`];
    const none = { networks: [], secrets: [], configs: [] };
    const names = Object.keys(fields).flatMap((it) =>
      it.endsWith("auth") ? `s_${fields[it]}` : [],
    );
    const secrets = [...new Set(names)].map((Name) => ({
      Name,
      Labels: { "com.docker.stack.namespace": "s" },
    }));
    const model = { services: [next], ...none, secrets, externals: none };
    const data = { secrets: new Map(names.map((it) => [it, btoa("a:b")])), configs: new Map() };
    s.deploy([next], {}, { model, data, ...more });
    s.run(60);
  };
  deploy(before, 1);
  deploy(after, 2, { canaryTasks: 1 });
  const held = s.live("web").routing?.routes.find(({ path }) => path === "/admin");
  expect(held?.rules).toEqual(expected);
});

function version(number: number, fields: Record<string, string>, name = "web") {
  const spec = web({ name, labels: routeLabels(fields) });
  spec.TaskTemplate.ContainerSpec.Env = [`VERSION=${number}`];
  return spec;
}
const closedRoutes = ({ view }: ReturnType<typeof start>["s"]) =>
  view
    .services()
    .flatMap(({ routing }) => routing?.routes.filter(isProtected).map(routeName) ?? []);
const SHOP_ADMIN = { ...ADMIN, "x.host": "shop.test", "x.path": "/admin" };

test("a path that passes to an open service stays protected until the former tasks are gone", () => {
  const { s } = start();
  s.deploy([version(1, SHOP_ADMIN)]);
  s.settle();
  const next = [version(2, {}), version(2, { path: "/admin" }, "help")];
  s.deploy(next, {}, { canaryTasks: 1 });
  s.run(30);
  expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
  const [info] = routeInfos(s.view, [s.live("help")], s.nowMs());
  expect(info?.Problems.join()).toContain("until the former tasks of web have stopped");
  s.deploy(next);
  s.settle();
  expect([closedRoutes(s), s.live("web").routing?.former]).toEqual([[], undefined]);
});

test("a path that a removed service has protected stays so for another service's former tasks", () => {
  const { s } = start();
  s.deploy([version(1, {}), version(1, { path: "/admin", allow: ALLOW }, "admin")]);
  s.settle();
  s.deploy([version(2, {})], {}, { canaryTasks: 1 });
  s.run(120);
  expect([s.view.services().length, closedRoutes(s)]).toEqual([1, ["shop.test/admin"]]);
  s.deploy([version(2, {})]);
  s.settle();
  expect(closedRoutes(s)).toEqual([]);
});

test("a path that a removed service has protected is not closed again by a later update", () => {
  const { s } = start();
  s.deploy([version(1, {}), version(1, { path: "/admin", allow: ALLOW }, "admin")]);
  s.settle();
  s.deploy([version(1, {})]);
  s.settle();
  s.deploy([version(2, {})], {}, { canaryTasks: 1 });
  s.run(30);
  expect(closedRoutes(s)).toEqual([]);
});

test("another service's protected path closes no new route", () => {
  const { s } = start();
  const admin = version(1, { path: "/admin", allow: ALLOW }, "admin");
  s.deploy([version(1, {}), admin]);
  s.settle();
  const prefix = { "y.host": "shop.test", "y.path": "/app", "y.strip-prefix": "true" };
  s.deploy(
    [version(2, { ...prefix, host: "shop.test,store.test" }), admin],
    {},
    { canaryTasks: 1 },
  );
  s.run(30);
  expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
});

test.each([
  [
    "is not extended to a hostname with routes of its own",
    "*.shop.test",
    "a.shop.test,*.shop.test",
  ],
  ["stays when its hostname falls to a wildcard", "a.shop.test", "*.shop.test"],
])("another service's protection %s", (_name, host, after) => {
  const { s } = start();
  const admin = version(1, { host, path: "/admin", allow: ALLOW }, "admin");
  s.deploy([version(1, { host: "a.shop.test,*.shop.test" }), admin]);
  s.settle();
  const rest = after.includes(host) ? [admin] : [];
  s.deploy([version(2, { host: after }), ...rest], {}, { canaryTasks: 1 });
  s.run(30);
  expect(closedRoutes(s)).toEqual([`${host}/admin`]);
});

test("tasks without a protected route are not taken to have the new version's", () => {
  const { s } = start();
  s.deploy([version(1, {})]);
  s.settle();
  s.deploy([version(2, SHOP_ADMIN)]);
  const seen = new Set<number | undefined>();
  while (s.stack().revisions.at(-1)?.supervision) {
    s.run(0.2);
    seen.add(s.live("web").routing?.former?.flatMap(({ routes }) => routes).length);
  }
  expect(seen).toEqual(new Set([0, undefined]));
});

describe("a protected route that a Docker client removes", () => {
  function startWithout(before: Record<string, string> = SHOP_ADMIN, after = {}) {
    const { s } = start();
    s.deploy([version(1, before), version(1, { host: "help.test" }, "help")]);
    s.settle();
    const update = (name: string, fields: Record<string, string>) => {
      const live = s.live(name);
      const spec = { ...live.spec, Labels: version(1, fields, name).Labels ?? {} };
      validateRoutesInStack(s.view, { open: () => expect.unreachable() }, spec, live);
      s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
      s.run(5);
    };
    update("web", after);
    return { s, update };
  }

  test("stays for a minute", () => {
    const { s } = startWithout();
    s.run(50);
    const problems = routeInfos(s.view, [s.live("web")], s.nowMs()).flatMap((it) => it.Problems);
    expect(problems.join()).toContain("shop.test/admin stays protected for up to a minute");
    s.run(10);
    expect([closedRoutes(s), s.live("web").routing?.keptUntilMs]).toEqual([[], undefined]);
  });

  test("stays with the rest of its hostname, if that would fall to a wildcard", () => {
    const before = { ...ADMIN, "x.path": "/admin", host: "*.shop.test,admin.shop.test" };
    const { s } = startWithout(before, WILD);
    const names = () => s.live("web").routing?.routes.map(routeName).toSorted();
    expect(names()).toEqual(["*.shop.test", "admin.shop.test", "admin.shop.test/admin"]);
    s.run(60);
    expect(names()).toEqual(["*.shop.test"]);
  });

  test("does not need a task that listens on its port", () => {
    const { s } = startWithout();
    const { id, routing = expect.unreachable() } = s.live("web");
    const routes = routing.routes.map((it) => (isProtected(it) ? { ...it, port: 9090 } : it));
    s.apply([{ type: "update", table: "service", id, set: { routing: { ...routing, routes } } }]);
    s.run(30);
    expect([closedRoutes(s), s.state()]).toEqual([["shop.test/admin"], "running"]);
  });

  test("passes to the next service that is updated", () => {
    const { s, update } = startWithout();
    update("help", { path: "/admin", allow: ALLOW });
    const names = ["web", "help"].map((it) => s.live(it).routing?.routes.map(routeName));
    expect(names).toEqual([["shop.test"], ["shop.test/admin"]]);
  });
});

describe("a route that moves between two services that stay", () => {
  const OPEN_ADMIN = { "x.host": "shop.test", "x.path": "/admin" };
  const help = (fields: Record<string, string>, image = "late:8") =>
    web({ name: "help", image, labels: routeLabels(fields) });
  const elsewhere = version(1, { host: "old.test" });

  /** Returns the successive states of a route, which has a `!` while it is protected. */
  function move(name: string, before: ReturnType<typeof web>[], after: typeof before) {
    const { s } = start();
    s.deploy(before);
    s.settle();
    s.deploy(after);
    const states: string[] = [];
    while (s.stack().revisions.at(-1)?.supervision) {
      s.run(0.2);
      const [state = "none", ...others] = s.view.services().flatMap(({ id, spec, routing }) => {
        const route = routing?.routes.find((it) => routeName(it) === name);
        const isUp = s.view.tasksByService(id).some((task) => isReady(s.view, task));
        return route ? `${isUp ? spec.Name : "503"}${isProtected(route) ? "!" : ""}` : [];
      });
      expect(others).toEqual([]);
      if (state !== states.at(-1)) states.push(state);
    }
    expect(s.view.services().filter(({ routing }) => routing?.keptUntilMs)).toEqual([]);
    return states;
  }

  test.each([
    [OPEN_ADMIN, {}, ["web", "help"]],
    [OPEN_ADMIN, { allow: ALLOW }, ["web!", "help!"]],
    [SHOP_ADMIN, {}, ["web!", "help"]],
    [SHOP_ADMIN, { allow: ALLOW }, ["web!", "help!"]],
  ])("always has a task, and the stricter protection (%j, %j)", (before, rule, states) => {
    const after = [version(1, {}), help({ path: "/admin", ...rule })];
    expect(move("shop.test/admin", [version(1, before)], after)).toEqual(states);
  });

  test("stays with a service that has no other route", () => {
    const unrouted = { ...version(1, {}), Labels: service("web", "").Labels ?? {} };
    expect(move("shop.test", [version(1, {})], [unrouted, help({})])).toEqual(["web", "help"]);
  });

  test("never reaches a new version of its former service", () => {
    const after = [version(2, { host: "old.test" }), help({})];
    expect(move("shop.test", [version(1, {})], after)).toEqual(["503", "help"]);
  });

  test.each([
    ["its own", [version(1, SHOP_ADMIN)]],
    ["another service's", [version(1, {}), version(1, { path: "/admin", allow: ALLOW }, "admin")]],
  ])("does not stay without %s protection of a path below it", (_name, before) => {
    expect(move("shop.test", before, [elsewhere, help({})])).toEqual(["503", "help"]);
  });

  test("waits until its new service has only tasks of the new version", () => {
    const { s } = start();
    s.deploy([version(1, OPEN_ADMIN), help({ host: "help.test" }, "listens:80")]);
    s.settle();
    const former = s.view.tasksByService(s.live("help").id).map(({ id }) => id);
    s.deploy([version(1, {}), help({ path: "/admin" })]);
    const seen = new Set<string>();
    while (s.stack().revisions.at(-1)?.supervision) {
      s.run(0.2);
      const hasFormer = s.view.tasks().some((it) => former.includes(it.id) && isReady(s.view, it));
      seen.add(`${hasFormer} ${s.live("help").routing?.routes.length}`);
    }
    expect([...seen].filter((it) => it !== "false 0")).toEqual(["true 0", "false 1"]);
  });

  test("stays protected for tasks that have protected it while it waited", () => {
    const { s } = start();
    s.deploy([version(1, SHOP_ADMIN)]);
    s.settle();
    s.deploy([version(1, {}), help({ path: "/admin", allow: ALLOW })]);
    s.run(3);
    s.deploy([version(1, {}), help({ path: "/admin" }, "listens:80")], {}, { canaryTasks: 1 });
    s.run(30);
    expect([closedRoutes(s), s.live("help").routing?.routes.length]).toEqual([
      ["shop.test/admin"],
      1,
    ]);
  });

  test("is not free for a third service, and ends a minute after it is dropped", () => {
    const { s } = start();
    s.deploy([version(1, SHOP_ADMIN)]);
    s.settle();
    s.deploy([version(1, {}), help({ path: "/admin" }, "missing")]);
    s.run(3);
    const spec = { ...s.live("help").spec, Name: "third" };
    const vault = { open: () => expect.unreachable() };
    expect(() => validateRoutesInStack(s.view, vault, spec)).toThrow("belongs to service help");
    s.deploy([version(1, {})]);
    s.run(65);
    expect(closedRoutes(s)).toEqual([]);
  });

  test("passes at once if its former service is removed meanwhile", () => {
    const { s } = start();
    s.deploy([version(1, {})]);
    s.settle();
    s.deploy([elsewhere, help({}, "missing")]);
    s.run(3);
    s.apply([{ type: "remove", table: "service", id: s.live("web").id }]);
    s.run(1);
    expect(s.live("help").routing?.routes.map(routeName)).toEqual(["shop.test"]);
  });

  test("is listed once, and passes after ten minutes at the latest", () => {
    const { s } = start();
    s.deploy([version(1, SHOP_ADMIN)]);
    s.settle();
    s.deploy([version(1, {}), help({ path: "/admin" }, "missing")]);
    s.run(590);
    const infos = routeInfos(s.view, s.view.services(), s.nowMs());
    expect(infos.flatMap((it) => (it.Path === "/admin" ? it.Problems[0] : []))).toEqual([
      expect.stringContaining("stays with web until the tasks of help serve it"),
    ]);
    s.run(20);
    expect(s.live("help").routing?.routes.map(routeName)).toEqual(["shop.test/admin"]);
  });
});

test.each([[{}], [{ allow: ALLOW }]])(
  "a renamed service's new protection applies at once (%j)",
  (rule) => {
    const { s } = start();
    s.deploy([version(1, { path: "/admin", ...rule })]);
    s.settle();
    const labels = routeLabels({ path: "/admin", allow: "::2" });
    s.deploy([web({ name: "site", image: "missing", labels })], ROLLBACK);
    s.run(1);
    const allowed = () => s.live("web").routing?.routes[0]?.rules?.allow?.join();
    expect(allowed()).toBe("::2");
    expect(routeInfos(s.view, [s.live("site")], s.nowMs())[0]?.Problems).toEqual([
      "Route shop.test/admin stays with web until the deployment has converged",
    ]);
    s.settle();
    expect(allowed()).toBe("allow" in rule ? ALLOW : undefined);
  },
);

test("a rename gives a dropped path the protection above it, unless that would replace its own", () => {
  const { s } = start();
  const paths = { ...SHOP_ADMIN, "y.host": "shop.test", "y.path": "/ops/hook" };
  const ops = version(1, { path: "/ops", allow: "::3" }, "ops");
  s.deploy([version(1, { allow: "::/1", ...paths }), ops]);
  s.settle();
  s.deploy([web({ name: "site", image: "late:100", labels: routeLabels({ allow: "::/1" }) }), ops]);
  s.run(20);
  const { routes = [] } = s.live("web").routing ?? {};
  expect(Object.fromEntries(routes.map(({ path, rules }) => [path, rules?.allow?.join()]))).toEqual(
    {
      "/": "::/1",
      "/admin": ALLOW,
      "/ops/hook": "::3",
    },
  );
});

test("a failed rename that is kept does not advise another hostname", () => {
  const { s, deploy } = start();
  deploy();
  deploy({ name: "site", image: "missing" }, { onFailure: "keep" });
  expect(routeInfos(s.view, [s.live("site")], s.nowMs())[0]?.Problems).toEqual([
    'Route shop.test stays with web, because the deployment of site has failed: deploy a version that works, or run "shoal stack rollback s"',
  ]);
});

test("a failed rename that is kept protects all paths below the new protection", () => {
  const { s } = start();
  s.deploy([version(1, { "x.host": "shop.test", "x.path": "/admin" })]);
  s.settle();
  const labels = routeLabels({ allow: ALLOW });
  s.deploy([web({ name: "site", image: "missing", labels })], { onFailure: "keep" });
  s.settle();
  expect([s.stack().revisions.at(-1)?.outcome, closedRoutes(s)]).toEqual([
    "failed",
    ["shop.test", "shop.test/admin"],
  ]);
});

describe("a path that another service has protected stays so", () => {
  const admin = (path: string) => version(1, { path, allow: ALLOW }, "admin");
  const slow = (name: string) => web({ name, image: "late:100" });

  test.each([[[]], [[admin("/other")]]])("while a renamed service's former tasks serve", (rest) => {
    const { s } = start();
    s.deploy([version(1, {}), admin("/admin")]);
    s.settle();
    s.deploy([slow("site"), ...rest]);
    s.run(90);
    expect(s.live("web").routing?.routes.filter(isProtected).map(routeName)).toEqual([
      "shop.test/admin",
    ]);
  });

  test("after a failed rename, also without the new service and with a new variable, until a deployment", () => {
    const { s } = start();
    s.deploy([version(1, {}), admin("/admin")]);
    s.settle();
    s.deploy([web({ name: "site", image: "missing" }), admin("/other")]);
    s.settle();
    s.apply([{ type: "remove", table: "service", id: s.live("site").id }]);
    s.run(5);
    const live = s.live("web");
    const Labels = { ...live.spec.Labels, ...routeLabels({ ...SHOP_ADMIN, "x.path": "/new" }) };
    const spec = {
      ...live.spec,
      Labels,
      TaskTemplate: {
        ...live.spec.TaskTemplate,
        ContainerSpec: { ...live.spec.TaskTemplate.ContainerSpec, Env: ["LOG=debug"] },
      },
    };
    s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
    s.run(90);
    s.deploy([slow("web"), admin("/other")]);
    s.run(30);
    expect(closedRoutes(s).toSorted()).toEqual([
      "shop.test/admin",
      "shop.test/new",
      "shop.test/other",
    ]);
    s.settle();
    expect(closedRoutes(s)).toEqual(["shop.test/other"]);
  });

  type Scenario = ReturnType<typeof start>["s"];
  function change(s: Scenario, fields: { Image?: string; Labels?: Record<string, string> }) {
    const live = s.live("web");
    const { TaskTemplate } = live.spec;
    const { Image = TaskTemplate.ContainerSpec.Image, Labels = live.spec.Labels ?? {} } = fields;
    const ContainerSpec = { ...TaskTemplate.ContainerSpec, Image };
    const spec = { ...live.spec, Labels, TaskTemplate: { ...TaskTemplate, ContainerSpec } };
    s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
    s.run(90);
  }
  function rollBack(s: Scenario) {
    const live = s.live("web");
    s.apply([rollbackAction(s.view, live, { version: live.version, nowMs: s.nowMs() })]);
    s.run(90);
  }
  function after(...specs: ReturnType<typeof web>[]) {
    const { s } = start();
    s.deploy([version(1, {}), admin("/admin")]);
    s.settle();
    s.deploy(specs);
    s.settle();
    return s;
  }
  const failing = (spec: ReturnType<typeof web>) => ({
    ...spec,
    TaskTemplate: web({ image: "missing" }).TaskTemplate,
    UpdateConfig: { ...spec.UpdateConfig, Parallelism: 1, FailureAction: "rollback" as const },
  });

  test("after a failed rename and any change by hand, until a label opens it", () => {
    const s = after(web({ name: "site", image: "missing" }));
    s.apply([{ type: "remove", table: "service", id: s.live("site").id }]);
    change(s, { Image: "listens:80:patched" });
    expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
    rollBack(s);
    expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
    change(s, { Labels: { "com.docker.stack.namespace": "s" } });
    rollBack(s);
    const problems = routeInfos(s.view, [s.live("web")], s.nowMs()).flatMap((it) => it.Problems);
    expect(problems.join()).toContain("shop.test/admin stays protected until shoal deploys");
    change(s, { Labels: version(1, { "x.host": "shop.test", "x.path": "/admin" }).Labels ?? {} });
    expect(closedRoutes(s)).toEqual([]);
  });

  test.each([
    [2, 1],
    [3, 1],
    [2, 2],
  ])(
    "after a rollback of this service alone, until version %i is deployed (%i rollbacks)",
    (next, count) => {
      const s = after(version(2, {}));
      expect(closedRoutes(s)).toEqual([]);
      for (let at = 0; at < count; at += 1) rollBack(s);
      expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
      s.deploy([version(next, {})]);
      s.settle();
      expect(closedRoutes(s)).toEqual([]);
    },
  );

  test("for the former tasks of a service that has had no route in between", () => {
    const s = after(version(1, {}), admin("/admin"));
    change(s, { Labels: { "com.docker.stack.namespace": "s" } });
    s.deploy([slow("web")]);
    s.run(90);
    expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
    s.settle();
    expect(closedRoutes(s)).toEqual([]);
  });

  test.each([
    ["updates this one", "late:100", ["shop.test/admin"]],
    ["changes nothing else", undefined, []],
  ])("for a minute if a Docker client opens it, and then %s", (_name, Image, later) => {
    const s = after(version(1, {}), admin("/admin"));
    const live = s.live("admin");
    const spec = { ...live.spec, Labels: version(1, { path: "/admin" }).Labels ?? {} };
    s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
    s.run(5);
    expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
    change(s, Image ? { Image } : {});
    expect(closedRoutes(s)).toEqual(later);
  });

  test("after this service's update has rolled back by itself", () => {
    const s = after(failing(web()));
    s.run(90);
    expect([s.live("web").updateStatus?.state, closedRoutes(s)]).toEqual([
      "rollback_completed",
      ["shop.test/admin"],
    ]);
  });

  test("after that service's update has rolled back by itself", () => {
    const s = after(version(1, {}), failing(admin("/new")));
    s.run(90);
    expect(closedRoutes(s).toSorted()).toEqual(["shop.test/admin", "shop.test/new"]);
  });

  describe("after a stack's rollback to what ran with it", () => {
    const broken = web({ image: "missing" });
    const undo = (s: Scenario) => {
      const revision = defaultRollbackTarget(s.stack()) ?? expect.unreachable();
      s.rollBack(restoring(withChanges(revision).revision));
    };
    const other = (image: string) => service("other", image);

    test.each<[string, (s: Scenario) => unknown]>([
      ["automatic", (s) => s.deploy([broken], ROLLBACK)],
      ["automatic, of the service's removal", (s) => s.deploy([other("missing")], ROLLBACK)],
      [
        "automatic, twice",
        (s) => [s.deploy([broken], ROLLBACK), s.settle(), s.deploy([broken], ROLLBACK)],
      ],
      ["manual", (s) => [s.deploy([version(3, {})]), s.settle(), undo(s)]],
      [
        "manual, repeated",
        (s) => [s.deploy([version(3, {})]), s.settle(), undo(s), s.run(1), undo(s)],
      ],
    ])("%s", (_name, act) => {
      const s = after(version(2, {}));
      rollBack(s);
      act(s);
      s.settle();
      s.run(90);
      const { Env } = s.live("web").spec.TaskTemplate.ContainerSpec;
      expect([Env, closedRoutes(s)]).toEqual([["VERSION=1"], ["shop.test/admin"]]);
      s.deploy([version(2, {})]);
      s.settle();
      expect(closedRoutes(s)).toEqual([]);
    });

    test("if no revision has the service that has protected it", () => {
      const { s } = start();
      s.deploy([version(1, {})]);
      s.settle();
      s.apply([createServiceAction(s.view, "admin-id", admin("/admin"), s.nowMs())]);
      s.run(90);
      s.deploy([broken], ROLLBACK);
      s.settle();
      s.run(90);
      expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
    });
  });

  test("but not if that service's update has rolled back to a spec that has it open", () => {
    const { s } = start();
    s.deploy([version(1, {}), version(1, { path: "/api" }, "admin")]);
    s.settle();
    s.deploy([version(1, {}), failing(admin("/api"))]);
    s.settle();
    s.run(120);
    expect([s.live("admin").updateStatus?.state, closedRoutes(s)]).toEqual([
      "rollback_completed",
      [],
    ]);
  });

  test("with a remedy that works if another service has the route", () => {
    const s = after(version(2, {}), version(1, { path: "/admin" }, "admin"));
    s.run(90);
    rollBack(s);
    const problems = routeInfos(s.view, s.view.services(), s.nowMs()).flatMap((it) => it.Problems);
    expect(problems.join()).toContain(
      "To open it sooner, protect it with a label, and then remove",
    );
    for (const spec of [admin("/admin"), version(1, { path: "/admin" }, "admin")]) {
      const live = s.live("admin");
      const next = { ...live.spec, Labels: spec.Labels ?? {} };
      s.apply([updateAction(s.view, live, next, { version: live.version, nowMs: s.nowMs() })]);
      s.run(90);
    }
    expect(closedRoutes(s)).toEqual([]);
  });

  test("but two rollbacks do not close a path that the service's own labels have opened", () => {
    const s = after(version(2, SHOP_ADMIN));
    change(s, { Labels: web().Labels ?? {} });
    rollBack(s);
    expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
    rollBack(s);
    expect(closedRoutes(s)).toEqual([]);
  });

  test.each(["web", "admin"])("if it returns to that service while %s is being changed", (name) => {
    const { s } = start();
    s.deploy([version(1, {}), admin("/admin")]);
    s.settle();
    s.deploy([web({ name: "site", image: "missing" }), admin("/other")]);
    s.settle();
    s.rollBack();
    const { actions } = planAll(PLANNERS, { view: s.view, ...s.tools() });
    s.apply([{ type: "update", table: "service", id: s.live(name).id, set: {} }]);
    s.applyPlan(actions);
    const routes = s.view.services().flatMap(({ routing }) => routing?.routes ?? []);
    expect(routes.filter(({ path }) => path === "/admin").map(isProtected)).toEqual([true]);
  });

  test("beside a canary that follows that service's removal during another deployment", () => {
    const { s } = start();
    s.deploy([version(1, {}), admin("/admin")]);
    s.settle();
    s.deploy([version(1, {}), admin("/admin"), service("other", "late:100")]);
    s.run(1);
    s.apply([{ type: "remove", table: "service", id: s.live("admin").id }]);
    s.run(2);
    s.deploy([version(2, {})], {}, { canaryTasks: 1 });
    s.run(90);
    expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
  });

  test("if a Docker client removes that service, and then updates this one", () => {
    const { s } = start();
    s.deploy([version(1, {}), admin("/admin")]);
    s.settle();
    s.apply([{ type: "remove", table: "service", id: s.live("admin").id }]);
    s.run(2);
    const live = s.live("web");
    const spec = { ...live.spec, TaskTemplate: slow("web").TaskTemplate };
    s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
    s.run(90);
    expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
    s.run(300);
    expect(closedRoutes(s)).toEqual([]);
  });
});

test("a removed service's path stays closed for a minute on a node of 0.3.0", () => {
  const { s } = start();
  s.deploy([version(1, {}), version(1, { path: "/admin", allow: ALLOW }, "admin")]);
  s.settle();
  s.apply([
    { type: "update", table: "node", id: "n2", set: { level: 3 } },
    { type: "remove", table: "service", id: s.live("admin").id },
  ]);
  s.run(55);
  expect(s.live("web").routing?.routes.map(({ rules }) => rules)).toEqual([{}, { allow: [] }]);
  s.run(10);
  expect(s.live("web").routing?.routes.map(({ rules }) => rules)).toEqual([undefined]);
});

test("the plan marks the services that lose a protected route", () => {
  const { s } = start();
  const help = (number: number) => version(number, { host: "help.test", allow: ALLOW }, "help");
  s.deploy([version(1, SHOP_ADMIN), version(1, { path: "/ops", allow: ALLOW }, "ops"), help(1)]);
  s.settle();
  const { changes } = s.deploy([version(1, {}), help(2)]);
  expect(changes.flatMap((it) => (it.dropsProtection ? it.name : []))).toEqual(["ops", "web"]);
});

test.each([
  ["its promotion", "site", "late:8"],
  ["its rollback", "web", "late:8"],
])("a rename beside a canary loses no request, until and through %s", (_name, winner, image) => {
  const { s, isServed } = start();
  const worker = (tag: string) => service("worker", tag, { replicas: 2 });
  s.deploy([web(), worker("ok:1")]);
  s.settle();
  const next = [web({ name: "site", image }), worker("ok:2")];
  const seen = new Set<boolean>();
  const watch = () => {
    for (let tick = 0; tick < 500; tick += 1) {
      s.run(0.2);
      seen.add(isServed());
    }
  };
  const { warnings } = s.deploy(next, ROLLBACK, { canaryTasks: 1 });
  watch();
  expect(warnings.join()).not.toContain("removed before the promotion");
  expect(s.stack().revisions.at(-1)?.outcome).toBe("canary");
  if (winner === "site") s.apply(planPromotion(s.view, s.stack(), s.nowMs()).actions);
  else s.rollBack();
  watch();
  const names = s.view.services().map(({ spec }) => spec.Name);
  expect([[...seen], names.toSorted()]).toEqual([[true], [winner, "worker"]]);
});

test("a rename leaves no protection that its deployment has dropped", () => {
  const { s } = start();
  const ops = version(1, { path: "/ops", allow: ALLOW }, "ops");
  s.deploy([version(1, SHOP_ADMIN), ops]);
  s.settle();
  s.deploy([version(1, {}, "site"), ops]);
  s.settle();
  s.run(1);
  expect([closedRoutes(s), s.live("site").protection]).toEqual([["shop.test/ops"], undefined]);
});

test("a second canary is compared with the former tasks' routes, not with the first one's", () => {
  const { s } = start();
  s.deploy([version(1, SHOP_ADMIN)]);
  s.settle();
  const prefix = { "y.host": "shop.test", "y.path": "/app", "y.strip-prefix": "true" };
  s.deploy([version(2, prefix)], {}, { canaryTasks: 1 });
  s.run(30);
  expect(closedRoutes(s).toSorted()).toEqual(["shop.test/admin", "shop.test/app"]);
  s.deploy([version(3, { "y.host": "shop.test", "y.path": "/news" })], {}, { canaryTasks: 1 });
  s.run(30);
  expect(closedRoutes(s)).toEqual(["shop.test/admin"]);
});

test.each([
  ["added", {}, SHOP_ADMIN, ["shop.test/admin"]],
  ["removed", SHOP_ADMIN, {}, []],
])(
  "the former tasks' routes include a protection that was %s without a restart",
  (_name, first, second, closed) => {
    const { s } = start();
    for (const fields of [first, second]) {
      s.deploy([version(1, fields)]);
      s.settle();
    }
    s.deploy([version(2, {})], {}, { canaryTasks: 1 });
    s.run(30);
    expect(closedRoutes(s)).toEqual(closed);
  },
);

test("a route that stays protected gets its other changes", () => {
  const { s, deploy } = start();
  deploy({ labels: routeLabels({ allow: ALLOW }) });
  const next = web({ labels: routeLabels({ headers: "X-Frame-Options: DENY" }) });
  next.TaskTemplate.ContainerSpec.Env = ["VERSION=2"];
  s.deploy([next], {}, { canaryTasks: 1 });
  s.run(30);
  expect(s.live("web").routing?.routes.map(({ rules }) => rules)).toEqual([
    { allow: [ALLOW], headers: { "x-frame-options": "DENY" } },
  ]);
});

test("a canary keeps a path protected across a restart of the former tasks", () => {
  const { s, deploy } = start();
  deploy({ labels: { "shoal.ingress.allow": "::1" } });
  const next = web();
  next.TaskTemplate.ContainerSpec.Env = ["VERSION=2"];
  s.deploy([next], {}, { canaryTasks: 1 });
  s.run(30);
  const state = () => [
    s.view.tasks().some((it) => isReady(s.view, it) && !it.spec.ContainerSpec.Env?.length),
    s.live("web").routing?.routes[0]?.rules?.allow,
  ];
  expect(state()).toEqual([true, ["::1"]]);
  s.stopTasks("web");
  s.run(30);
  expect(state()).toEqual([true, ["::1"]]);
  // A recovery stops the tasks in this way.
  const set = { desiredState: "shutdown", isSuspended: true } as const;
  const running = s.view.tasks().filter((it) => it.desiredState === "running");
  s.apply(running.map(({ id }) => ({ type: "update", table: "task", id, set })));
  s.run(30);
  expect(state()).toEqual([true, ["::1"]]);
});

test.each(["creates", "updates", "moves a route to"])(
  "a deployment that %s a service does not wait for a task that was starting when its node failed",
  (action) => {
    const { s } = start();
    const isMove = action.startsWith("moves");
    s.deploy([
      action === "creates" ? service("other", "ok:1") : version(1, isMove ? SHOP_ADMIN : {}),
    ]);
    s.settle();
    const admin = web({
      name: "admin",
      image: "late:20",
      labels: routeLabels({ path: "/admin", allow: ALLOW }),
    });
    s.deploy(isMove ? [version(1, {}), admin] : [web({ image: "late:20" })], ROLLBACK);
    s.run(5);
    const task = s.view.tasks().find((it) => it.status.state === "starting");
    const { id, status } = s.view.node(task?.nodeId ?? "") ?? expect.unreachable();
    s.apply([{ type: "update", table: "node", id, set: { status: { ...status, state: "down" } } }]);
    s.run(150);
    expect(s.outcomes()).toBe("converged converged");
  },
);

test("a former task on a node that is down does not keep a path protected", () => {
  const { s, deploy } = start();
  deploy({ labels: { "shoal.ingress.allow": "::1" } });
  const { id, status } = s.view.node(s.view.tasks()[0]?.nodeId ?? "") ?? expect.unreachable();
  s.apply([{ type: "update", table: "node", id, set: { status: { ...status, state: "down" } } }]);
  const next = web();
  next.TaskTemplate.ContainerSpec.Env = ["VERSION=2"];
  s.deploy([next]);
  s.settle();
  expect(s.live("web").routing?.routes.map(({ rules }) => rules)).toEqual([undefined]);
  // It would get requests when its node returns.
  const former = s.view.tasks().filter(({ spec }) => !spec.ContainerSpec.Env?.length);
  expect(new Set(former.map((it) => it.desiredState))).toEqual(new Set(["shutdown"]));
});

test("a former task on a node that is down is left alone if the update opens nothing", () => {
  const { s } = start();
  s.deploy([version(1, { allow: ALLOW })]);
  s.settle();
  const [task = expect.unreachable()] = s.view.tasks();
  const { id, status } = s.view.node(task.nodeId ?? "") ?? expect.unreachable();
  s.apply([{ type: "update", table: "node", id, set: { status: { ...status, state: "down" } } }]);
  s.deploy([version(2, { allow: ALLOW, host: "shop.test,store.test" })]);
  s.settle();
  expect(s.view.task(task.id)?.desiredState).toBe("running");
});

test("a deployment does not wait for probes from a node that has gone back to 0.3.0", () => {
  const { s, deploy } = start();
  deploy();
  const sample = { name: "web", state: "up", upTasks: ["new"] } as unknown as ServiceSample;
  const stateOf = (): unknown => requestProbes(s.view, s.stack(), [sample]).samples[0]?.state;
  expect(stateOf()).toBe("starting");
  s.apply(
    s.view.nodes().map(({ id }) => ({ type: "update", table: "node", id, set: { level: 3 } })),
  );
  expect(stateOf()).toBe("up");
});

test("a deployment waits for probes from a node without its engine only if no other can answer", () => {
  const { s, deploy } = start();
  deploy();
  const sample = { name: "web", state: "up", upTasks: ["new"] } as unknown as ServiceSample;
  const tasks = s.view.tasksByService(s.live("web").id).filter((it) => isReady(s.view, it));
  const [first, second] = tasks.map(({ id, nodeId = "" }) => () => {
    const engineOutage = { reason: "unreachable", detail: "refused" };
    const description = { ...s.view.node(nodeId)!.description!, engineOutage };
    s.apply([{ type: "update", table: "node", id: nodeId, set: { description } }]);
    return { id, ...requestProbes(s.view, s.stack(), [sample]) };
  });
  expect(first?.().actions).toMatchObject([{ id: tasks[1]?.id }]);
  expect(second?.().samples[0]?.reason).toContain("Docker Engine");
});

test.each([
  [1, "converged converged"],
  [2, "converged failed"],
])("a new label stays if the engines of %d of two replicas are down", (count, outcomes) => {
  const { s, deploy } = start();
  deploy();
  const tasks = s.view.tasksByService(s.live("web").id).filter((it) => isReady(s.view, it));
  for (const { nodeId = "" } of tasks.slice(0, count)) {
    const node = s.view.node(nodeId) ?? expect.unreachable();
    const engineOutage = { reason: "unreachable", detail: "refused" };
    const description = { ...(node.description ?? expect.unreachable()), engineOutage };
    const set = { description, status: { ...node.status, state: "unknown" as const } };
    s.apply([{ type: "update", table: "node", id: nodeId, set }]);
  }
  deploy({ labels: { "shoal.ingress.tls": "optional" } });
  expect(s.outcomes()).toBe(outcomes);
  expect(s.live("web").spec.Labels).toContainKey("shoal.ingress.tls");
});

test("a route keeps its port until the new tasks on nodes of 0.3.0 serve the next one", () => {
  const { s, deploy } = start();
  deploy({ image: "listens:81", port: 81 });
  s.apply(
    s.view.nodes().map(({ id }) => ({ type: "update", table: "node", id, set: { level: 3 } })),
  );
  expect(deploy({ image: "late:8" })).toEqual({ outcome: "converged", wasServed: true });
  expect(s.live("web").routing).toEqual({
    owner: "s",
    routes: [expect.objectContaining({ port: 80 })],
  });
});

test.each([
  ["never listens", { image: "listens:82" }, "failed"],
  ["never listens on a new port", { image: "listens:82", port: 81 }, "failed"],
  ["listens after the node has stopped waiting", { image: "late:150" }, "converged"],
] as const)("a task on a node of 0.3.0 that %s does not end the route", (_, version, outcome) => {
  const { s, deploy } = start();
  deploy();
  s.apply(
    s.view.nodes().map(({ id }) => ({ type: "update", table: "node", id, set: { level: 3 } })),
  );
  const supervision = { ...ROLLBACK, timeoutMs: 400_000 };
  expect(deploy(version, supervision)).toEqual({ outcome, wasServed: true });
});

test.each([
  ["is closed", "listens:80", "failed", 80],
  ["is open", "opens:80-81", "converged", 81],
] as const)(
  "a node of 0.3.0 checks a new port label alone, which %s",
  (_name, image, outcome, port) => {
    const { s, deploy } = start();
    deploy({ image });
    s.apply(
      s.view.nodes().map(({ id }) => ({ type: "update", table: "node", id, set: { level: 3 } })),
    );
    s.deploy([web({ image, port: 81 })]);
    s.run(0.2);
    const [task = expect.unreachable()] = s.view.tasks();
    const { body } = taskItem(s.view, task, () => false) ?? expect.unreachable();
    expect(originalTargetsOf(body as typeof task).map((it) => it.port)).toEqual([80, 81]);
    s.settle();
    expect([s.stack().revisions.at(-1)?.outcome, s.live("web").routing?.routes[0]?.port]).toEqual([
      outcome,
      port,
    ]);
  },
);

describe("a rename whose new task is on a node of 0.3.0", () => {
  function rename(image: string) {
    const { s, deploy } = start();
    deploy();
    s.apply(
      s.view.nodes().map(({ id }) => ({ type: "update", table: "node", id, set: { level: 3 } })),
    );
    return { s, ...deploy({ name: "site", image }) };
  }

  test("has the node wait for the route's port", () => {
    const { s, outcome, wasServed } = rename("late:25");
    const histories = s.view.tasksByService(s.live("site").id).map((it) => it.portsSeenBefore);
    expect([outcome, wasServed]).toEqual(["converged", true]);
    expect(histories).toEqual([1, 2].map(() => [{ port: "80/tcp", isOpen: true }]));
  });

  test("sends the task again with that history", () => {
    const { s } = rename("late:25");
    const [task = expect.unreachable()] = s.view.tasksByService(s.live("site").id);
    const { portsSeenBefore: _, routeTargets: __, ...assigned } = task;
    const [before, after] = [assigned, task].map((it) => taskItem(s.view, it, () => false));
    expect(before && after && isSameItem(before, after)).toBe(false);
  });

  test("fails if that stays closed", () => {
    expect(rename("listens:81")).toMatchObject({ outcome: "failed", wasServed: true });
  });
});

test("a proxy whose task runs but does not respond is critical", () => {
  const { s, deploy } = start();
  deploy();
  s.run(120);
  const built = buildOverview(s.view, s.nowMs());
  const services = built.services.map((it) => ({ ...it, name: "shoal-ingress" }));
  const nodeId = s.view.tasksByService(s.live("web").id)[0]?.nodeId ?? "";
  let history: HealthHistory = new Map();
  const alerts = (usage: Observations["usage"]) => {
    const result = assessHealth({ overview: { ...built, services }, usage }, s.nowMs(), history);
    ({ history } = result);
    return [...result.firing.values()].map(({ alert }) => `${alert.severity}: ${alert.title}`);
  };
  const down = (id: string, ageMs = 0) => [
    { nodeId: id, isProxyDown: true, atMs: s.nowMs() - ageMs },
  ];
  const alert = ["critical: An ingress proxy does not respond"];
  const readings = [down("other"), down(nodeId, 600_000), down(nodeId), undefined, [{ nodeId }]];
  expect(readings.map(alerts)).toEqual([[], [], alert, alert, []]);
  const [hung, unread] = [down("n1"), (id: string) => [{ nodeId: id, problem: "timed out" }]];
  expect([hung, unread("n1"), unread("n2")].map(alerts)).toEqual([alert, alert, []]);
  expect(alerts([...down("n1"), ...down("n2")])).toEqual(["critical: No ingress proxy responds"]);
  history = new Map();
  for (const task of built.tasks) task.state = "starting";
  expect(alerts([...down("n1"), ...down("n2")])).toEqual(["critical: No ingress proxy responds"]);
});

test.each([
  ["answers its route only with errors", "breaks:12", true, "listens:80"],
  ["has closed its port", "closes:12", false, "listens:80"],
  ["works", "checked:80", true, "checked:80"],
  ["works without a route", "checked:80", false, "checked:80"],
])("a job delays a rollback unless the service is down: it %s", (_, image, isRouted, expected) => {
  const { s } = start();
  const app = (version: string, run: string) => [
    isRouted
      ? { ...web({ image: version }), Mode: { Replicated: { Replicas: 1 } } }
      : service("web", version, {
          ports: [{ Protocol: "tcp", TargetPort: 80, PublishedPort: 8080, PublishMode: "ingress" }],
        }),
    service("smoke", run, {
      job: { total: 1, max: 1 },
      restart: { Condition: "none" },
      labels: { "shoal.depends-on": "web" },
    }),
  ];
  s.deploy(app("listens:80", "done:1"));
  s.settle();
  s.deploy(app(image, "done:999"), { ...ROLLBACK, timeoutMs: 60_000 });
  s.run(100);
  const ready = s.view.tasks().filter((task) => isReady(s.view, task));
  expect(ready.map(({ spec }) => spec.ContainerSpec.Image).sort()).toEqual(
    ["done:999", expected].sort(),
  );
});

test("a job keeps up a service whose route fails, if it may use another port", () => {
  const { s, deploy } = start();
  deploy();
  const options = { job: { total: 1, max: 1 }, labels: { "shoal.depends-on": "web" } };
  s.deploy([web(), service("import", "done:999", options)]);
  s.run(10);
  s.deploy([web({ image: "checked:80" }), service("import", "done:999", options)]);
  const delayedWith = (listensOn: number[]) => {
    const portsSeen = [{ port: "80/tcp", isOpen: false }];
    for (const { id, nodeId = "", status } of s.view.tasksByService(s.live("web").id))
      s.apply([{ type: "task-status", id, nodeId, status: { ...status, portsSeen, listensOn } }]);
    return runThatDelays(s.view, s.live("web"))?.spec.Name;
  };
  expect([[80], [80, 5672]].map(delayedWith)).toEqual([undefined, "import"]);
});
