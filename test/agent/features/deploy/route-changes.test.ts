/** Deployments that change a route's port or split a path off, in which no request may reach a closed port. */
import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { ClusterError } from "../../../../core/errors.ts";
import { defaultRollbackTarget } from "../../../../core/objects/stack.ts";
import { LONG_HANG_MS } from "../../../../scripts/lab/command.ts";
import { IS_FULL } from "../../../fixtures/full.ts";
import { enableActions } from "../../../../agent/features/ingress/routes/changes.ts";
import { routeInfos } from "../../../../agent/features/ingress/routes/route-status.ts";
import { ruleWarnings } from "../../../../agent/specs/validate/routes.ts";
import { rollbackAction, updateAction } from "../../../../agent/specs/validate/service-change.ts";
import { OWN_LEVEL } from "../../../../core/store/levels.ts";
import { routingsOf } from "../../../../core/allocator/routes.ts";
import { routeName } from "../../../../core/ingress/labels.ts";
import { lookupByRoute, targetKey } from "../../../../core/ingress/ports.ts";
import { mergeSettings } from "../../../../agent/features/ingress/routes/settings.ts";
import { convergedVersionOf, type ServiceSpec } from "../../../../core/objects/service.ts";
import { isReady } from "../../../../core/placement/route-health.ts";
import { aCluster } from "../../../fixtures/cluster.ts";
import { createScenario, service } from "./scenario.ts";

type Scenario = ReturnType<typeof createScenario>;
type Fields = Record<string, string>;

function routed(name: string, image: string, fields: Fields = {}, options = {}): ServiceSpec {
  const all = Object.entries({ host: "shop.test", port: "80", ...fields });
  const labels = Object.fromEntries(all.map(([key, text]) => [`shoal.ingress.${key}`, text]));
  return service(name, image, { replicas: 2, labels, ...options });
}

function start(specs: ServiceSpec[]): Scenario {
  const ingress = mergeSettings({});
  const s = createScenario({ ...aCluster(), ingress });
  s.deploy(specs);
  s.settle();
  return s;
}

/** Returns the route that a proxy picks for the path, and the tasks among which it balances. */
function lookUp({ view }: Scenario, path: string) {
  const [found] = view
    .services()
    .flatMap((holder) => holder.routing?.routes.map((route) => ({ holder, route })) ?? [])
    .filter(({ route }) => `${path}/`.startsWith(route.path.replace(/\/?$/, "/")))
    .sort((a, b) => b.route.path.length - a.route.path.length);
  const { holder, route } = found ?? expect.unreachable();
  const skipped = lookupByRoute(holder.routing?.skipped, (all) => [...all])(route) ?? [];
  const ready = view.tasksByService(holder.id).filter((task) => isReady(view, task));
  const rest = ready.filter(({ networks }) => !skipped.includes(networks?.[0]?.address ?? ""));
  return { name: holder.spec.Name, route, tasks: rest.length > 0 ? rest : ready };
}

/** Returns the successive results of `describeState` until the deployment has ended. */
function follow(s: Scenario, describeState: () => string): string[] {
  const states: string[] = [];
  while (s.stack().revisions.at(-1)?.supervision) {
    s.run(0.2);
    const state = describeState();
    if (state !== states.at(-1)) states.push(state);
  }
  return states;
}

describe("a rolling update of eight replicas", () => {
  const web = (image: string, fields: Fields, Order = "start-first") =>
    routed("web", image, fields, { replicas: 8, update: { Parallelism: 1, Order } });
  const reached = (s: Scenario, path: string) => {
    const { route, tasks } = lookUp(s, path);
    const targets = tasks.map((task) => {
      const { port, protocol = "http" } = s.programOf(task) ?? {};
      return `${port}/${protocol}`;
    });
    return `${targetKey(route)} to ${[...new Set(targets)].join()}`;
  };

  test.each([
    ["port", "listens:3000", { port: "3000" }, "start-first", "3000/http"],
    ["port", "listens:3000", { port: "3000" }, "stop-first", "3000/http"],
    ["protocol", "grpc:80", { protocol: "h2c" }, "start-first", "80/h2c"],
  ])("sends no request to a task with the other %s (%s, %j, %s)", (_, image, fields, order, to) => {
    const s = start([web("listens:80", {}, order)]);
    s.deploy([web(image, fields, order)]);
    expect(follow(s, () => reached(s, "/"))).toEqual(["80/http to 80/http", `${to} to ${to}`]);
    expect([s.outcomes(), s.live("web").routing?.skipped]).toEqual([
      "converged converged",
      undefined,
    ]);
  });

  test("keeps the former port while the nodes probe it again", () => {
    const s = start([web("listens:3000", { port: "3000" })]);
    s.deploy([web("late:8", {})]);
    s.run(1);
    const updates = s.view.tasks().map(({ id, status }) => {
      const portsSeen = status.portsSeen?.filter(({ port }) => port !== "3000/http") ?? [];
      return {
        type: "update",
        table: "task",
        id,
        set: { status: { ...status, portsSeen } },
      } as const;
    });
    s.apply(updates);
    const { routings } = routingsOf(s.view, s.view.services(), s.nowMs());
    expect(routings.get(s.live("web").id)?.routes.map(targetKey)).toEqual(["3000/http"]);
  });

  const admin = (port: string) => ({
    "x.host": "admin.test",
    "x.path": "/admin",
    "x.port": port,
    "x.allow": "::1",
  });
  /** Returns whether a request for / has reached port 80 of the new version. */
  const reachesFormerPort = (s: Scenario) =>
    follow(s, () => {
      const { route, tasks } = lookUp(s, "/");
      return `${route.port === 80 && tasks.some((it) => s.programOf(it)?.otherPort)}`;
    }).includes("true");

  test.each([
    ["protects", admin("80")],
    ["does not route", {}],
  ])("leads no open route to a port that the new version %s", (_name, fields) => {
    const s = start([web("listens:80", {})]);
    s.deploy([web("both:80-3000", { port: "3000", ...fields })]);
    expect([reachesFormerPort(s), s.outcomes()]).toEqual([false, "converged converged"]);
  });

  test("leads none to a port whose protected route is still with another service", () => {
    const other = (fields: Fields) =>
      routed("adm", "listens:80", { host: "adm.test", path: "/adm", ...fields });
    const s = start([web("listens:80", {}), other(admin("80"))]);
    s.deploy([web("both:80-3000", { port: "3000", ...admin("80") }), other({})]);
    expect([reachesFormerPort(s), s.outcomes()]).toEqual([false, "converged converged"]);
  });

  test("refuses a canary that would get all requests of a route", () => {
    const s = start([web("listens:80", {})]);
    const next = web("both:80-3000", { port: "3000", ...admin("80") });
    expect(() => s.deploy([next], {}, { canaryTasks: 1 })).toThrow(
      "would get all requests for shop.test",
    );
  });

  test("leads no route to a port that the former tasks have for something else", () => {
    const s = start([web("both:80-3000", {})]);
    s.deploy([web("listens:3000", { port: "3000" })]);
    expect(follow(s, () => reached(s, "/"))).toEqual([
      "80/http to 80/http",
      "3000/http to 3000/http",
    ]);
  });

  test("stays on the port that a failed change of labels has not left", () => {
    const s = start([web("listens:80", {})]);
    s.deploy([web("listens:80", { port: "3000" })]);
    s.settle();
    s.deploy([web("listens:4000", { port: "4000" })]);
    expect(follow(s, () => reached(s, "/"))).toEqual([
      "80/http to 80/http",
      "4000/http to 4000/http",
    ]);
  });

  test.each<[Fields, number, boolean]>([
    [{ "x.host": "shop.test" }, 80, false],
    [{ "x.host": "shop.test", "x.strip-prefix": "true" }, 3000, true],
    [{}, 3000, true],
    [{ "x.host": "shop.test,admin.test" }, 80, false],
    [{ path: "/api" }, 80, false],
  ])(
    "beside the protected route %j, a route is on port %d, with a warning: %p",
    (more, port, warns) => {
      const fields = { ...admin("80"), ...more };
      const s = start([web("listens:80", fields)]);
      const next = web("missing", { ...fields, port: "3000" });
      const warnings = ruleWarnings(s.view, next).join();
      s.deploy([next]);
      s.run(0.2);
      const route = s.live("web").routing?.routes.find((it) => !it.rules?.allow);
      expect([route?.port, warnings.includes("can fail during")]).toEqual([port, warns]);
    },
  );

  test("skips no task whose port an earlier change of labels has made the route's", () => {
    const s = start([web("both:80-3000", {})]);
    s.deploy([web("both:80-3000", { port: "3000" })]);
    s.settle();
    s.deploy([web("listens:3000", { port: "3000" })]);
    expect(follow(s, () => `${lookUp(s, "/").tasks.length >= 8}`)).toEqual(["true"]);
    expect(s.outcomes()).toBe("converged converged converged");
  });
});

test("a route returns to the first version's port if the second is replaced before it", () => {
  const update = { Parallelism: 1, Order: "stop-first", Delay: 30e9 };
  const web = (image: string, port: string) => routed("web", image, { port }, { update });
  const s = start([web("listens:3000", "3000")]);
  s.deploy([web("listens:4000", "4000")]);
  s.run(5);
  expect(lookUp(s, "/").route.port).toBe(4000);
  s.deploy([web("late:8", "80")]);
  const states = follow(s, () => {
    const { route, tasks } = lookUp(s, "/");
    return `${route.port} ${tasks.length > 0 && tasks.every((it) => s.programOf(it)?.port === route.port)}`;
  });
  expect(states).toEqual(["4000 true", "3000 true", "80 true"]);
});

describe("a site with a public and a protected port", () => {
  const LAYOUTS = [
    { "x.host": "shop.test", "x.path": "/admin", "x.strip-prefix": "true" },
    { "x.host": "admin.test", "x.path": "/admin", "x.strip-prefix": "true" },
  ] as const;
  /** Only the first port of the image is public. */
  const site = (ports: readonly number[], layout: Fields, replicas = 3, Order = "start-first") => {
    const [port, other] = ports.map(String);
    const fields = { port: port ?? "", ...layout, "x.port": other ?? "", "x.allow": "::1" };
    const update = { Parallelism: 1, Order };
    return routed("web", `both:${port}-${other}`, fields, { replicas, update, rollback: update });
  };
  /** Returns what an anonymous request for / can get. */
  const answers = (s: Scenario) => {
    const { route, tasks } = lookUp(s, "/");
    if (route.rules?.allow) return "403";
    const pages = tasks.map((task) => {
      const { port, otherPort } = s.programOf(task) ?? {};
      return port === route.port ? "public" : otherPort === route.port ? "admin" : "503";
    });
    return [...new Set(pages)].sort().join() || "503";
  };

  test.each([1, 3])(
    "keeps serving while %d replicas give the protected port to the public route",
    (count) => {
      const s = start([site([80, 81], LAYOUTS[0], count)]);
      s.deploy([site([81, 82], LAYOUTS[0], count)]);
      expect(follow(s, () => answers(s))).toEqual(["public"]);
    },
  );

  test.each<[string, string, Fields, boolean]>([
    ["labels alone", "both:80-81", { port: "81", "x.port": "80" }, true],
    ["labels alone", "both:80-81", { port: "81", "x.port": "82" }, true],
    ["labels alone", "both:80-81", { "x.port": "82" }, false],
    ["new tasks", "both:81-82", { port: "81", "x.port": "82" }, false],
  ])("warns if %s (%s, %j) open the protected port: %p", (_name, image, ports, warns) => {
    const fields = { ...LAYOUTS[0], "x.port": "81", "x.allow": "::1" };
    const s = start([routed("web", "both:80-81", fields)]);
    const { warnings } = s.deploy([routed("web", image, { ...fields, ...ports })]);
    expect(warnings.join().includes("shop.test will be open at once")).toBe(warns);
  });

  test.each([
    // The open route leaves the port at once when the rollback protects that again.
    ["is protected", { "x.allow": "::1" }, ["false true", "true true"]],
    ["is open", {}, ["true true"]],
  ])("sends no request to another route's pages if the second port %s", (_name, rules, back) => {
    const version = (first: number, second: number) => {
      const fields = { port: `${first}`, ...LAYOUTS[0], "x.port": `${second}`, ...rules };
      const update = { Parallelism: 1, Order: "start-first" };
      return routed("web", `both:${first}-${second}`, fields, { replicas: 4, update });
    };
    const s = start([version(80, 81)]);
    const isRight = (path: string, field: "port" | "otherPort") => {
      const { route, tasks } = lookUp(s, path);
      return tasks.every((task) => s.programOf(task)?.[field] === route.port);
    };
    const states = () =>
      follow(s, () => `${isRight("/", "port")} ${isRight("/admin", "otherPort")}`);
    s.deploy([version(81, 82)]);
    expect(states()).toEqual(["true true"]);
    s.rollBack();
    expect(states()).toEqual(back);
  });

  test("leaves all tasks in rotation beside a canary after labels alone have swapped the ports", () => {
    const fields = (port: string, other: string) => ({ port, ...LAYOUTS[0], "x.port": other });
    const s = start([routed("web", "both:80-81", fields("80", "81"))]);
    s.deploy([routed("web", "both:80-81", fields("81", "80"))]);
    s.settle();
    s.deploy([routed("web", "both:81-80", fields("81", "80"))], {}, { canaryTasks: 1 });
    s.run(30);
    expect(lookUp(s, "/").tasks.length).toBe(2);
  });

  test("sends no public request to a port that the new version keeps for the protected path", () => {
    const admin = { "x.host": "shop.test", "x.path": "/admin", "x.port": "80", "x.allow": "::1" };
    const options = { replicas: 3, update: { Parallelism: 1, Order: "start-first" } };
    const s = start([routed("web", "listens:80", admin, options)]);
    const next = routed("web", "both:81-80", { port: "81", ...admin }, options);
    s.deploy([next], {}, { canaryTasks: 1 });
    s.run(30);
    expect(answers(s)).toBe("public");
    s.deploy([next]);
    expect(follow(s, () => answers(s))).toEqual(["public"]);
  });

  test("does not open a port whose protected route a change of labels has removed", () => {
    const update = { Parallelism: 1, Order: "start-first" };
    const s = start([site([80, 81], LAYOUTS[0], 2)]);
    s.deploy([routed("web", "both:80-81", {}, { update })]);
    s.settle();
    const next = routed("web", "listens:81", { port: "81" }, { update });
    s.deploy([next], {}, { canaryTasks: 1 });
    s.run(30);
    expect([lookUp(s, "/").route.port, answers(s)]).toEqual([80, "public"]);
    s.deploy([next]);
    expect(follow(s, () => answers(s))).toEqual(["public"]);
  });

  test.each([
    ["joins", [80, 81], [80, 80]],
    ["leaves", [80, 80], [80, 81]],
  ])("shares an unchanged route with a canary whose other route %s its port", (_name, from, to) => {
    const s = start([site(from, LAYOUTS[0], 2)]);
    s.deploy([site(to, LAYOUTS[0], 2)], {}, { canaryTasks: 1 });
    s.run(30);
    expect(["/", "/admin"].map((path) => lookUp(s, path).tasks.length)).toEqual([2, 1]);
  });

  test("keeps each route on its own pages while an unfinished update is rolled back", () => {
    const s = start([site([80, 81], LAYOUTS[0], 4)]);
    s.deploy([site([81, 82], LAYOUTS[0], 4)]);
    for (let count = 0; count < 100 && lookUp(s, "/admin").route.port === 81; count++) s.run(0.2);
    s.rollBack();
    const isRight = () => {
      const { route, tasks } = lookUp(s, "/admin");
      return `${tasks.every((task) => s.programOf(task)?.otherPort === route.port)}`;
    };
    expect(follow(s, isRight)).toEqual(["true"]);
  });

  test("returns to the former tasks after a moment in which only the canary ran", () => {
    const s = start([site([80, 81], LAYOUTS[0])]);
    s.deploy([site([90, 91], LAYOUTS[0])], {}, { canaryTasks: 1 });
    s.run(30);
    for (const count of [1, 2]) {
      const stopped = lookUp(s, "/").tasks.slice(0, count);
      s.apply(
        stopped.map(({ id, nodeId = "", status }) => ({
          type: "task-status",
          id,
          nodeId,
          status: { ...status, state: "failed", atMs: s.nowMs() },
        })),
      );
      s.run(0.2);
      expect(lookUp(s, "/").route.port).toBe(count === 1 ? 80 : 90);
      s.run(30);
      expect([lookUp(s, "/").route.port, lookUp(s, "/").tasks.length]).toEqual([80, 2]);
    }
  });

  test("allows a canary that returns a route to the former tasks' port", () => {
    const s = start([site([80, 81], LAYOUTS[0], 2)]);
    for (const ports of [
      [82, 81],
      [80, 82],
    ]) {
      s.deploy([site(ports, LAYOUTS[0], 2)], {}, { canaryTasks: 1 });
      s.run(30);
    }
    expect([lookUp(s, "/").tasks.length, answers(s)]).toEqual([2, "public"]);
  });

  test("keeps the former tasks on their port if a canary's port label is corrected", () => {
    const s = start([site([80, 81], LAYOUTS[0], 4)]);
    const admin = { ...LAYOUTS[0], "x.port": "83", "x.allow": "::1" };
    for (const port of ["82", "81"]) {
      const next = routed("web", "both:81-83", { port, ...admin }, { replicas: 4 });
      s.deploy([next], {}, { canaryTasks: 1 });
      s.run(10);
    }
    const { Labels } = convergedVersionOf(s.live("web"))?.spec ?? {};
    expect([Labels?.["shoal.ingress.port"], answers(s)]).toEqual(["80", "public"]);
  });

  test.each(["80", undefined])("also without a protection, if their label is %p", (own) => {
    const first = routed("web", "both:80-81", {}, { replicas: 4 });
    if (!own) delete first.Labels?.["shoal.ingress.port"];
    const s = start([first]);
    for (const port of ["82", "81"]) {
      s.deploy([routed("web", "listens:81", { port }, { replicas: 4 })], {}, { canaryTasks: 1 });
      s.run(10);
    }
    expect(lookUp(s, "/").route.port).toBe(80);
  });

  test("an update that waits for a wrong port continues once the label is corrected", () => {
    const update = { Parallelism: 1, Order: "start-first" };
    const s = start([routed("web", "listens:80", {}, { update })]);
    for (const port of ["3001", "3000"]) {
      s.deploy([routed("web", "listens:3000", { port }, { update })]);
      s.run(15);
    }
    s.run(60);
    expect([s.live("web").updateStatus?.state, lookUp(s, "/").route.port]).toEqual([
      "completed",
      3000,
    ]);
  });

  test("an automatic rollback does not take a corrected port", () => {
    const update = { Parallelism: 1, Order: "start-first", FailureAction: "rollback" };
    const admin = (port: string) => ({ ...LAYOUTS[0], "x.port": port, "x.allow": "::1" });
    const s = start([routed("web", "both:80-81", admin("81"), { update })]);
    for (const port of ["82", "81"]) {
      s.deploy([routed("web", "listens:9", { port, ...admin("83") }, { update })]);
      s.run(2);
    }
    s.run(400);
    expect([s.live("web").updateStatus?.state, answers(s)]).toEqual([
      "rollback_completed",
      "public",
    ]);
  });

  test("the rollback of a deployment ignores a protection's removal during an earlier update", () => {
    const [open, closed] = [{ "x.host": "shop.test", "x.path": "/x" }, { "x.allow": "::1" }];
    const s = start([routed("web", "listens:80", { ...open, ...closed })]);
    for (const fields of [{ ...open, ...closed }, open]) {
      const web = s.live("web");
      const { Labels, TaskTemplate } = routed("web", "missing", fields);
      const spec = { ...web.spec, Labels, TaskTemplate } as ServiceSpec;
      s.apply([updateAction(s.view, web, spec, { version: web.version, nowMs: s.nowMs() })]);
      s.run(2);
    }
    s.deploy([routed("web", "crash:1")], { onFailure: "rollback" });
    s.run(400);
    const { Labels, TaskTemplate } = s.live("web").spec;
    expect([TaskTemplate.ContainerSpec.Image, Labels?.["shoal.ingress.x.allow"]]).toEqual([
      "listens:80",
      "::1",
    ]);
  });

  test("a stack's rollback takes the protection that was added to a canary, but no open route", () => {
    const admin = { "x.host": "shop.test", "x.path": "/x", "x.allow": "::1" };
    const s = start([routed("web", "listens:80", admin)]);
    s.deploy([routed("web", "both:80-81", admin)], {}, { canaryTasks: 1 });
    s.run(20);
    const closed = { "y.host": "shop.test", "y.path": "/y", "y.allow": "::2" };
    const web = s.live("web");
    const added = routed("web", "", { ...closed, "z.host": "z.test" }).Labels;
    const spec = { ...web.spec, Labels: { ...web.spec.Labels, ...added } };
    s.apply([updateAction(s.view, web, spec, { version: web.version, nowMs: s.nowMs() })]);
    s.run(2);
    expect(s.rollBack().warnings.join()).toContain("loses the labels shoal.ingress.z.host");
    s.run(60);
    const routes = s.live("web").routing?.routes ?? [];
    expect(routes.map((it) => `${routeName(it)} ${it.rules?.allow?.join() ?? "open"}`)).toEqual([
      "shop.test open",
      "shop.test/x ::1",
      "shop.test/y ::2",
    ]);
  });

  test("a stack's rollback keeps an added route of a service whose tasks stay", () => {
    const web = routed("web", "both:80-81");
    const s = start([web, service("db", "listens:1")]);
    s.deploy([web, service("db", "listens:2")]);
    s.settle();
    const live = s.live("web");
    const added = routed("web", "", { "z.host": "z.test", "z.port": "81" }).Labels;
    const spec = { ...live.spec, Labels: { ...live.spec.Labels, ...added } };
    s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
    s.rollBack();
    expect(s.live("web").spec.Labels).toEqual(spec.Labels);
  });

  test.each([
    ["of a route that it removes", {}, { "z.host": "z.test" }, { "z.allow": "::2" }],
    ["below a site that it closes", { allow: "::1" }, {}, { "z.host": "a.test", "z.path": "/z" }],
  ])(
    "a stack's rollback of labels alone drops the added labels %s",
    (_title, first, second, added) => {
      const web = routed("web", "listens:80", first);
      const s = start([web]);
      s.deploy([routed("web", "listens:80", second)]);
      s.settle();
      const live = s.live("web");
      const spec = {
        ...live.spec,
        Labels: routed("web", "", { ...second, ...added }).Labels ?? {},
      };
      s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
      expect(s.rollBack().warnings.join()).toContain("loses the labels shoal.ingress.z.");
      expect(s.live("web").spec.Labels).toEqual(web.Labels);
    },
  );

  test.each(["listens:80", "both:80-81"])(
    "a stack's rollback from %s keeps a list that a user has narrowed",
    (image) => {
      const wide = { allow: "10.0.0.0/8" };
      const s = start([routed("web", "listens:80", wide)]);
      s.deploy([routed("web", image, { ...wide, tls: "off" })]);
      s.settle();
      const live = s.live("web");
      const spec = {
        ...live.spec,
        Labels: { ...live.spec.Labels, "shoal.ingress.allow": "10.0.0.1" },
      };
      s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
      s.rollBack();
      expect(s.live("web").spec.Labels).toEqual(routed("web", "", { allow: "10.0.0.1" }).Labels);
    },
  );

  test("refuses a canary that swaps the ports", () => {
    const s = start([site([80, 81], LAYOUTS[0])]);
    expect(() => s.deploy([site([81, 80], LAYOUTS[0])], {}, { canaryTasks: 1 })).toThrow(
      "would get all requests for shop.test",
    );
  });

  test("does not announce an open port while a canary's route waits for it", () => {
    const s = start([site([80, 81], LAYOUTS[0])]);
    s.deploy([site([81, 82], LAYOUTS[0])], {}, { canaryTasks: 1 });
    s.run(30);
    const { warnings } = s.deploy([site([81, 82], LAYOUTS[0], 4)], {}, { canaryTasks: 1 });
    expect(warnings.join()).not.toContain("open at once");
  });

  test("stays with the former tasks through a second canary", () => {
    const s = start([site([80, 81], LAYOUTS[0])]);
    for (const ports of [
      [90, 91],
      [91, 90],
      [91, 92],
    ]) {
      s.deploy([site(ports, LAYOUTS[0])], {}, { canaryTasks: 1 });
      s.run(30);
      expect([lookUp(s, "/").route.port, answers(s)]).toEqual([80, "public"]);
    }
  });

  test("lets a former task start beside a canary without the canary's ports", () => {
    const s = start([site([80, 82], LAYOUTS[0], 1)]);
    for (const replicas of [1, 3]) {
      s.deploy([site([82, 81], LAYOUTS[0], replicas)], {}, { canaryTasks: 1 });
      s.run(10);
    }
    expect(s.view.tasks().filter((it) => isReady(s.view, it)).length).toBe(3);
  });

  test("protects former tasks that return beside a canary", () => {
    const s = start([site([80, 82], LAYOUTS[0], 2)]);
    s.deploy([site([82, 80], LAYOUTS[1], 2)]);
    s.run(0.2);
    s.deploy([site([82, 80], LAYOUTS[1], 1)], {}, { canaryTasks: 1 });
    s.run(10);
    s.deploy([site([82, 80], LAYOUTS[1], 3, "stop-first")], {}, { canaryTasks: 1 });
    s.run(10);
    const ready = s.view.tasks().filter((it) => isReady(s.view, it));
    expect([ready.length > 1, answers(s)]).toEqual([true, "403"]);
  });

  test(
    "shows no protected page in any sequence of changes of its ports",
    async () => {
      const step = fc.record({
        ports: fc.shuffledSubarray([80, 81, 82], { minLength: 2, maxLength: 2 }),
        layout: fc.constantFrom(...LAYOUTS),
        replicas: fc.constantFrom(1, 2, 3),
        order: fc.constantFrom("start-first", "stop-first"),
        kind: fc.constantFrom("deploy", "deploy", "canary", "rollback"),
        ticks: fc.constantFrom(1, 2, 4, 50),
      });
      const property = fc.property(fc.array(step, { minLength: 2, maxLength: 5 }), (steps) => {
        const s = start([site([80, 81], LAYOUTS[0])]);
        for (const { ports, layout, replicas, order, kind, ticks } of steps) {
          try {
            if (kind === "rollback" && defaultRollbackTarget(s.stack())) s.rollBack();
            else
              s.deploy(
                [site(ports, layout, replicas, order)],
                {},
                kind === "canary" ? { canaryTasks: 1 } : {},
              );
          } catch (error) {
            if (!(error instanceof ClusterError)) throw error;
          }
          for (let count = 0; count < ticks; count++) {
            s.run(0.2);
            expect(answers(s)).not.toContain("admin");
          }
        }
      });
      await fc.assert(property, { seed: 45, numRuns: IS_FULL ? 1_000 : 20 });
    },
    LONG_HANG_MS,
  );
});

test("former tasks that return beside a canary get no requests for its port", () => {
  const s = start([routed("web", "listens:80")]);
  for (const replicas of [1, 4]) {
    s.deploy(
      [routed("web", "listens:3000", { port: "3000" }, { replicas })],
      {},
      { canaryTasks: 1 },
    );
    s.run(10);
  }
  const { route, tasks } = lookUp(s, "/");
  expect(new Set(tasks.map((it) => s.programOf(it)?.port))).toEqual(new Set([route.port]));
});

describe("the route of a service that is removed at once", () => {
  const other = { "o.host": "other.test", "o.port": "80" };
  const stopFirst = { update: { Parallelism: 1, Order: "stop-first" } };
  const openOn = ({ view }: Scenario, name: string) => {
    const routes = view.services().flatMap(({ routing }) => routing?.routes ?? []);
    const own = view.serviceByName(name)?.routing?.routes.map(routeName) ?? [];
    return own.includes("shop.test") && !routes.some(({ rules }) => rules?.allow);
  };

  test("passes to its new name without a moment in which the hostname is unknown", () => {
    const s = start([routed("web", "listens:80", {}, stopFirst)]);
    const { warnings } = s.deploy([routed("site", "late:8", {}, stopFirst)]);
    expect([lookUp(s, "/").name, warnings.join()]).toEqual([
      "site",
      expect.stringContaining("get 503 until service site is ready"),
    ]);
  });

  test("does not pass without the protected path below it", () => {
    const admin = { "x.host": "shop.test", "x.path": "/admin", "x.port": "80", "x.allow": "::1" };
    const s = start([
      routed("site", "listens:80", admin, stopFirst),
      routed("web", "listens:80", { host: "other.test" }),
      routed("adm", "listens:80", { host: "adm.test" }),
    ]);
    s.deploy([
      routed("web", "listens:80", other),
      routed("adm", "checked:80", { host: "adm.test", ...admin }),
    ]);
    expect(openOn(s, "web")).toBe(false);
  });

  test("does not return without a protection that its service held", () => {
    const adm = routed("adm", "listens:80", { path: "/admin", allow: "::1" });
    const s = start([routed("web", "listens:80", other), adm]);
    s.deploy([routed("web", "checked:80", other)]);
    s.run(90);
    const web = s.live("web");
    s.apply([rollbackAction(s.view, web, { version: web.version, nowMs: s.nowMs() })]);
    s.run(70);
    const next = [
      routed("web", "listens:80", { host: "other.test" }),
      routed("site", "listens:80", {}, stopFirst),
      routed("bad", "crash:3", { host: "bad.test" }),
    ];
    s.deploy(next, { onFailure: "rollback" });
    expect(follow(s, () => `${openOn(s, "web")}`)).toEqual(["false"]);
  });
});

test("a port change beside a proxy of 0.3.0 is announced, also if another route has rules", () => {
  const admin = { "x.host": "admin.test", "x.port": "81", "x.allow": "::1" };
  const s = start([routed("web", "both:80-81", admin)]);
  const tools = { ...s.tools(), newServiceId: "proxy", auth: undefined };
  const request = { Image: "good" };
  s.apply(enableActions(s.view, request, { ...tools, resolveImage: (spec) => spec }));
  s.run(5);
  s.apply([{ type: "update", table: "node", id: "n2", set: { level: 3 } }]);
  const warnings = ruleWarnings(s.view, routed("web", "both:82-81", { ...admin, port: "82" }));
  expect(warnings.join()).toMatch(/can lose requests.*too old for rules/);
});

describe("an update on nodes of 0.3.0 whose task does not listen", () => {
  const web = (image: string, Order = "start-first", replicas = 1) =>
    routed("web", image, {}, { replicas, update: { Parallelism: 1, Order } });
  const setLevel = (s: Scenario, level: number) =>
    s.apply(
      s.view.nodes().map(({ id }) => ({ type: "update", table: "node", id, set: { level } })),
    );
  const isServed = (s: Scenario) => lookUp(s, "/").tasks.some((it) => s.programOf(it)?.port === 80);

  test.each<[string, (s: Scenario) => unknown]>([
    ["another such update", (s) => s.deploy([web("listens:83")])],
    ["the upgrade of its node", (s) => setLevel(s, OWN_LEVEL)],
  ])("keeps the serving task through %s", (_name, change) => {
    const s = start([web("listens:80")]);
    setLevel(s, 3);
    s.deploy([web("listens:82")]);
    s.run(70);
    change(s);
    s.run(70);
    expect(isServed(s)).toBe(true);
  });

  test.each([
    ["listens:82", 3],
    ["listens:82", OWN_LEVEL],
    ["unstartable", OWN_LEVEL],
  ])("stops no further task for a second version after %s (level %d)", (first, level) => {
    const s = start([web("listens:80", "stop-first", 2)]);
    setLevel(s, level);
    for (const image of [first, "listens:83"]) {
      s.deploy([web(image, "stop-first", 2)]);
      s.run(70);
    }
    expect(isServed(s)).toBe(true);
  });

  test("watches a late task from the time at which it listens", () => {
    const s = start([web("listens:80")]);
    setLevel(s, 3);
    s.deploy([web("late:90")]);
    s.run(92);
    const { runningAtMs = 0 } = lookUp(s, "/").tasks[0] ?? {};
    expect(s.nowMs() - runningAtMs).toBeLessThan(3_000);
  });

  test("fails if the task crashes later", () => {
    const s = start([web("listens:80", "stop-first", 2)]);
    setLevel(s, 3);
    s.deploy([web("mute:90", "stop-first", 2)]);
    s.run(100);
    expect([s.live("web").updateStatus?.state, isServed(s)]).toEqual(["paused", true]);
  });
});

test("a rename is not announced as a gap", () => {
  const update = { Parallelism: 1, Order: "start-first" };
  const s = start([routed("web", "listens:80", {}, { update })]);
  const { warnings } = s.deploy([routed("site", "late:8", {}, { update })]);
  expect(follow(s, () => `${lookUp(s, "/").tasks.length}`)).toEqual(["2"]);
  expect(warnings.join()).not.toContain("503");
});

test("the list of routes says which port a canary's route is on, and how many tasks have it", () => {
  const s = start([routed("web", "listens:80", {}, { replicas: 3 })]);
  s.deploy(
    [routed("web", "listens:3000", { port: "3000" }, { replicas: 3 })],
    {},
    { canaryTasks: 1 },
  );
  s.run(60);
  const [info] = routeInfos(s.view, s.view.services(), s.nowMs());
  expect([info?.ReadyTasks, info?.Problems[0]]).toEqual([
    2,
    "Route shop.test stays on port 80 (http) until half of the tasks of web serve port 3000 (http)",
  ]);
});

describe("a new path on a new service", () => {
  const web = (fields: Fields = {}, image = "listens:80") => routed("web", image, fields);
  const api = (fields: Fields = {}, image = "late:8") =>
    routed("api", image, { path: "/api", ...fields });
  const stateOf = (s: Scenario, path = "/api") => {
    const { name, route, tasks } = lookUp(s, path);
    return [tasks.length > 0 ? name : "503", ...(route.rules?.allow ?? [])].join(" ");
  };
  const [ONE, TWO] = [{ allow: "::1" }, { allow: "::2" }];

  test.each<[string, Fields, Fields, Fields, string[]]>([
    ["stays with the route above until it is served", {}, {}, {}, ["web", "api"]],
    ["gets its protection at once", {}, {}, ONE, ["web ::1", "api ::1"]],
    ["keeps the protection of the route above", ONE, ONE, {}, ["web ::1", "api"]],
    ["gets a new protection of the route above", {}, ONE, {}, ["web ::1", "api"]],
    ["does not admit other clients to the route above", ONE, ONE, TWO, ["503 ::2", "api ::2"]],
    ["does not stay with a route that is new too", { path: "/old" }, {}, {}, ["503", "api"]],
  ])("%s", (_name, before, after, own, states) => {
    const s = start([web(before)]);
    const { warnings } = s.deploy([web(after), api(own)]);
    expect(follow(s, () => stateOf(s))).toEqual(states);
    // Nothing has answered for a path that no route was above.
    const hasGap = states[0]?.startsWith("503") && !before["path"];
    expect(warnings.join().includes("shop.test/api get 503")).toBe(hasGap === true);
    expect(s.live("web").routing?.routes.map(routeName)).toEqual(["shop.test"]);
  });

  test("never reaches a new version of the service above", () => {
    const s = start([web()]);
    const { warnings } = s.deploy([web({}, "checked:80"), api()]);
    expect(warnings.join()).toContain("shop.test/api get 503 until service api is ready");
    expect(follow(s, () => stateOf(s))).toEqual(["503", "api"]);
  });

  test("takes its protected part along", () => {
    const s = start([web()]);
    const admin = {
      "x.host": "shop.test",
      "x.path": "/api/admin",
      "x.port": "80",
      "x.allow": "::1",
    };
    s.deploy([web(), api(admin)]);
    expect(follow(s, () => `${stateOf(s)}, ${stateOf(s, "/api/admin")}`)).toEqual([
      "web, web ::1",
      "api, api ::1",
    ]);
  });

  test("loses only the prefix that the route above removes", () => {
    const above = web({ path: "/app", "strip-prefix": "true" });
    const s = start([above]);
    s.deploy([above, api({ path: "/app/api", "strip-prefix": "true" })]);
    s.run(2);
    const { name, route } = lookUp(s, "/app/api");
    expect([name, route.path, route.rules]).toEqual(["web", "/app/api", { stripsPrefix: "/app" }]);
  });

  test.each<[string, Fields, string]>([
    ["the route above", ONE, "web ::1"],
    [
      "a path between",
      { "x.host": "shop.test", "x.path": "/v1", "x.port": "80", "x.allow": "::1" },
      "503",
    ],
  ])("is not left open if a later deployment protects %s", (_name, fields, state) => {
    const s = start([web()]);
    const broken = api({ path: "/v1/api" }, "missing");
    s.deploy([web(), broken]);
    s.run(2);
    expect(stateOf(s, "/v1/api")).toBe("web");
    s.deploy([web(fields), broken]);
    s.run(0.2);
    expect(stateOf(s, "/v1/api")).toBe(state);
  });

  test("loses no request if its deployment is rolled back", () => {
    const s = start([web()]);
    s.deploy([web(), api({}, "crash:0")], { onFailure: "rollback" });
    expect([follow(s, () => stateOf(s)), s.outcomes()]).toEqual([
      ["web"],
      "converged failed converged",
    ]);
  });

  test.each(["start-first", "stop-first"])(
    "returns in one step if it was served before a rollback (%s)",
    (Order) => {
      const admin = { "x.host": "shop.test", "x.path": "/admin", "x.port": "80", "x.allow": "::1" };
      const s = start([web(admin)]);
      const update = { Parallelism: 1, Order };
      const adm = routed("adm", "listens:80", { path: "/admin", ...ONE }, { update });
      s.deploy([web(), api({}, "listens:81"), adm], { onFailure: "rollback" });
      expect(follow(s, () => stateOf(s, "/admin"))).toEqual(["web ::1", "adm ::1", "web ::1"]);
    },
  );

  test.each<[string, Fields, Fields, Fields, string]>([
    ["its own protection", {}, ONE, {}, "web"],
    ["a list that the route above has replaced", ONE, {}, TWO, "web ::2"],
  ])("leaves nothing of %s if it is dropped again", (_name, before, own, after, state) => {
    const s = start([web(before)]);
    s.deploy([web(before), api(own, "missing")]);
    s.run(2);
    s.deploy([web(after)]);
    s.run(0.2);
    expect(stateOf(s)).toBe(state);
  });

  test("leaves no protection for a rollback of the service above", () => {
    const s = start([web(ONE)]);
    s.deploy([web(ONE), api()]);
    s.run(2);
    s.deploy([web(ONE, "checked:80"), api()]);
    s.settle();
    expect(s.live("web").protection).toBeUndefined();
  });

  test("does not end the wait of another path when it passes", () => {
    const s = start([web(ONE)]);
    s.deploy([web(ONE), api(), routed("help", "late:16", { path: "/help" })]);
    expect(follow(s, () => stateOf(s, "/help"))).toEqual(["web ::1", "help"]);
  });

  test.each([
    ["/api", "/api/v1"],
    ["/api/v1", "/api"],
  ])("stays with its own service if that changes %s to %s", (before, after) => {
    const s = start([web(), api({ path: before })]);
    s.deploy([web(), api({ path: after }, "checked:80")]);
    expect(follow(s, () => lookUp(s, "/api/v1").name)).toEqual(["api"]);
  });

  test("also waits if the service above gives up a part of it", () => {
    const s = start([web({ "x.host": "shop.test", "x.path": "/api/v1", "x.port": "80" })]);
    s.deploy([web(), api()]);
    expect(follow(s, () => stateOf(s))).toEqual(["web", "api"]);
  });

  test.each([
    [ONE, true],
    [{}, false],
  ])("with %j is announced to refuse clients when it is merged again: %p", (fields, warns) => {
    const s = start([web(), api(fields)]);
    const { warnings } = s.deploy([web()]);
    expect(warnings.join().includes("shop.test/api will refuse all clients")).toBe(warns);
  });

  test("does not fall to the route above in a later outage", () => {
    const s = start([web()]);
    s.deploy([web(), api()]);
    s.settle();
    s.deploy([web(), api({}, "missing")]);
    expect(follow(s, () => lookUp(s, "/api").name)).toEqual(["api"]);
  });
});
