/** Deployments in which one service can break another without either of them exiting. */
import { describe, expect, test } from "bun:test";
import { withMounts } from "../../../../agent/specs/stacks/mounts.ts";
import { details } from "../../../../agent/api/routes/deploy/stack-responses.ts";
import type { HealthHistory } from "../../../../agent/features/monitoring/health/check.ts";
import { assessHealth } from "../../../../agent/features/monitoring/health/model.ts";
import { buildOverview } from "../../../../agent/features/monitoring/health/overview.ts";
import { judgeService } from "../../../../agent/specs/service-verdict.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { isTaskAlive, type Task, type TaskStatus } from "../../../../core/objects/task.ts";
import { listenedBeforeOf } from "../../../../core/placement/port-history.ts";
import { aNetwork, type ServiceOptions } from "../../../fixtures/cluster.ts";
import { createScenario, service } from "./scenario.ts";

const ROLLBACK = { onFailure: "rollback" } as const;
const NEEDS_API = { labels: { "shoal.depends-on": "api:started" } };
const STATEFUL = { labels: { "shoal.stateful": "true" } };
const START_FIRST = { update: { Parallelism: 1, Order: "start-first" } } as const;
const NETWORK = aNetwork("net", { subnet: "10.0.1.0/24", gateway: "10.0.1.1" });
const ONCE = { restart: { Condition: "on-failure" } } as const;

function app(
  name: string,
  image: string,
  Env: string[] = [],
  options: ServiceOptions = {},
  volume?: string,
): ServiceSpec {
  const spec = service(name, image, options);
  const Mounts = volume === undefined ? [] : [{ Type: "volume", Source: volume, Target: "/data" }];
  const ContainerSpec = { ...spec.TaskTemplate.ContainerSpec, Env, Mounts };
  return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } };
}

const publishing = (spec: ServiceSpec, ...targets: number[]): ServiceSpec => ({
  ...spec,
  EndpointSpec: {
    Ports: targets.map((it) => ({
      Protocol: "tcp",
      TargetPort: it,
      PublishedPort: it,
      PublishMode: "ingress",
    })),
  },
});

function start() {
  const s = createScenario();
  const none = { networks: [], secrets: [], configs: [] };
  const submit = (services: ServiceSpec[], supervision: object = {}) =>
    s.deploy(
      services,
      { timeoutMs: 200_000, ...supervision },
      {
        model: { services, ...none, externals: none, keepsReplicas: true },
      },
    );
  const deploy = (services: ServiceSpec[], supervision: object = {}) => {
    const plan = submit(services, supervision);
    s.settle();
    return plan;
  };
  let history: HealthHistory = new Map();
  /** Returns the alerts that fire after the time has passed. */
  const alertsAfter = (seconds: number) => {
    const assess = () => {
      const result = assessHealth(
        { overview: buildOverview(s.view, s.nowMs()) },
        s.nowMs(),
        history,
      );
      history = result.history;
      return [...result.firing.values()].map(({ alert }) => `${alert.severity}: ${alert.title}`);
    };
    assess();
    s.run(seconds);
    return assess();
  };
  const running = (name: string) => s.view.tasksByService(s.live(name).id).filter(isTaskAlive);
  const report = ({ id, nodeId = "", status }: Task, change: Partial<TaskStatus>) =>
    s.apply([
      { type: "task-status", id, nodeId, status: { ...status, atMs: s.nowMs(), ...change } },
    ]);
  const warnings = () =>
    details(s.view, s.stack(), s.nowMs()).Services.flatMap((it) => it.Warnings ?? []);
  return { s, submit, deploy, alertsAfter, running, report, warnings };
}

describe("a backend that changes its ports", () => {
  const web = (...Env: string[]) => app("web", "listens:80", Env);
  const declared = app("web", "listens:80", [], NEEDS_API);
  const db = app("db", "listens:5432");
  const manyPorts = (first: number) => Array.from({ length: 16 }, (_, i) => first + i).join("-");

  test.each<[string, string, string, ServiceSpec[], ServiceSpec[]?]>([
    ["an undeclared client", "3000", "3001", [web(), db]],
    [
      "a declared client",
      "3000",
      "3001",
      [declared, db],
      [declared, app("db", "listens:5432", ["A=1"])],
    ],
    ["a port that stays", "3000-9100", "3001-9100", [declared]],
    ["a Unix socket", "3000-9100", "0-9100", [declared]],
    [
      "a changed client that names the old port",
      "3000-9100",
      "9100",
      [web("API=http://api:3000/")],
      [web("API=http://api:3000/", "A=1")],
    ],
    ["a client whose own port is the new one", "3000", "80", [web("PORT=80")]],
  ])("fails and rolls back with %s", (_title, from, to, before, after = before) => {
    const { s, deploy, alertsAfter } = start();
    deploy([app("api", `opens:${from}`), ...before]);
    deploy([app("api", `opens:${to}`), ...after], ROLLBACK);
    expect([s.outcomes(), s.cause()?.message, alertsAfter(310)]).toEqual([
      "converged failed converged",
      expect.stringMatching(/no longer on 3000, where (web|db) appears to expect it/),
      [],
    ]);
  });

  test.each<[string, string, string, ServiceSpec[], ServiceSpec[]?]>([
    ["its client changes too", "3000", "3001", [web(), db], [web("A=1"), db]],
    ["its client has always named the new port", "3000", "3001", [web("API=api:3001")]],
    ["a debugger's port goes", "3000-9229", "3000", [declared]],
    ["a random port changes", "3000-41234", "3000-38871", [declared]],
    ["its metrics move", "3000-9100", "3000-9101", [declared]],
    ["it has more ports than a node reports", manyPorts(3000), manyPorts(3001), [declared]],
    ["a named port becomes a UDP port", "80-8125", "80-u8125", [web("STATS=api:8125")]],
    ["it is alone", "3000", "3001", []],
  ])("converges if %s", (_title, from, to, before, after = before) => {
    const { s, deploy, alertsAfter } = start();
    deploy([app("api", `opens:${from}`), ...before]);
    deploy([app("api", `opens:${to}`), ...after]);
    s.stopTasks("api");
    expect([s.outcomes(), alertsAfter(310)]).toEqual(["converged converged", []]);
  });

  test("stays broken, with an alert, until its client follows", () => {
    const { s, deploy, alertsAfter } = start();
    deploy([app("api", "opens:3000"), web()]);
    deploy([app("api", "opens:3001"), web()]);
    deploy([app("api", "opens:3001", ["A=1"]), web()]);
    expect(alertsAfter(310)).toEqual(["critical: No task of api serves its ports"]);
    deploy([app("api", "opens:3001", ["A=1"]), web("A=1")]);
    expect(s.outcomes()).toBe("converged failed failed converged");
  });

  test("is not judged in a stack of the Docker CLI, whose services change one by one", () => {
    const { s, deploy } = start();
    deploy([app("api", "opens:3000")]);
    const history = () => listenedBeforeOf(s.view, s.live("api"), undefined);
    expect(history()).toHaveLength(1);
    s.apply([{ type: "remove", table: "stack", id: s.stack().id }]);
    expect(history()).toBeUndefined();
  });

  test("may move to a Unix socket together with its client", () => {
    const { s, deploy } = start();
    for (const port of [9000, 0])
      deploy([
        app("api", `opens:${port}`, [], {}, "run"),
        app("web", "listens:80", [`A=${port}`], NEEDS_API, "run"),
      ]);
    expect(s.outcomes()).toBe("converged converged");
  });

  test("is reported if only clients outside of the stack can miss the port", () => {
    const { deploy, warnings } = start();
    deploy([app("api", "opens:3000")]);
    expect(deploy([app("api", "opens:3001")]).unchecked).toEqual(["api"]);
    expect(warnings()).toEqual(["listens on port 3001, and no longer on 3000"]);
  });

  test.each(["rollback", "pause"])("is not that of a failed revision: %s", (onFailure) => {
    const { s, deploy, warnings } = start();
    const client = app("web", "listens:80", ["API=api:3000"], NEEDS_API);
    deploy([app("api", "opens:3000"), client]);
    deploy([app("api", "opens:3001"), client], { onFailure });
    expect(s.outcomes()).toStartWith("converged failed");
    deploy([app("api", "opens:3000", ["V=3"]), client]);
    expect(s.outcomes()).toEndWith("converged");
    expect(warnings()).toEqual([]);
  });

  test("is not that of a task which never replaced the serving one", () => {
    const { s, deploy, warnings } = start();
    const api = (image: string, Env: string[] = []) =>
      publishing(app("api", image, Env, START_FIRST), 3000);
    deploy([api("listens:3000")]);
    deploy([api("listens:3001")], ROLLBACK);
    expect(s.outcomes()).toBe("converged failed converged");
    deploy([api("listens:3000", ["V=3"])]);
    expect(warnings()).toEqual([]);
  });
});

describe("a published port that leads nowhere", () => {
  const client = app("web", "listens:80", [], NEEDS_API);

  test.each([
    [3001, "failed"],
    [9229, "converged"],
  ])("on %d, beside a client, has %s", (port, outcome) => {
    const { s, deploy } = start();
    deploy([publishing(app("api", "listens:3000"), port), client]);
    expect(s.outcomes()).toBe(outcome);
  });

  test("fails the update that adds it", () => {
    const { s, deploy } = start();
    deploy([app("api", "listens:3000")]);
    deploy([publishing(app("api", "listens:3000"), 3001)]);
    expect(s.cause()?.message).toContain("published port 3001, but on port 3000");
  });

  test("is reported beside one that works", () => {
    const { s, deploy, warnings } = start();
    deploy([publishing(app("api", "listens:3000"), 3000, 443)]);
    expect([s.outcomes(), warnings()]).toEqual([
      "converged",
      [expect.stringContaining("port 443")],
    ]);
  });
});

test.each<[string, string[], ServiceOptions]>([
  ["is stateful", [], STATEFUL],
  ["is named in a URL", ["URL=redis://app:secret@db/0"], START_FIRST],
  ["is named as a host", ["DB_HOST=db"], START_FIRST],
])(
  "an application waits for the update of an undeclared database that %s",
  (_title, Env, options) => {
    const { s, deploy, submit, running } = start();
    const version = (db: string, image: string) => [
      app("app", image, Env, START_FIRST),
      app("db", db, ["POSTGRES_USER=app"], options),
    ];
    deploy(version("ok:1", "ok:2"));
    submit(version("slow:10", "ok:3"));
    while (!s.started.includes("ok:3")) s.run(0.2);
    expect(running("db").map((it) => it.spec.ContainerSpec.Image)).toEqual(["slow:10"]);
    s.settle();
    expect(s.outcomes()).toBe("converged converged");
  },
);

const aJob = (name: string, image: string) => ({
  ...app(name, image),
  Mode: { ReplicatedJob: {} },
});

test.each<[string, ServiceSpec[], ServiceSpec[], string[]?]>([
  ["a new cache", [], [app("cache", "ok:9")]],
  ["a changed cache", [app("cache", "listens:6379")], [app("cache", "opens:6379")]],
  ["a migration", [aJob("migrate", "done:0")], [aJob("migrate", "done:1")]],
  [
    "the dependency of a new service that it names",
    [app("cache", "ok:8")],
    [
      app("cache", "ok:9"),
      app("api", "ok:10", [], { labels: { "shoal.depends-on": "cache:started" } }),
    ],
    ["API=http://api/"],
  ],
])("%s does not wait for a stateful application", (_title, before, after, Env = []) => {
  const { s, deploy, submit } = start();
  deploy([app("app", "ok:1", [], STATEFUL, "uploads"), ...before]);
  submit([app("app", "slow:9999", Env, STATEFUL, "uploads"), ...after]);
  s.run(15);
  expect(s.started).toEqual(
    expect.arrayContaining(after.map((it) => it.TaskTemplate.ContainerSpec.Image)),
  );
});

test("a client may change to a UDP port", () => {
  const { s, deploy, warnings } = start();
  for (const port of [14_268, 6831])
    deploy([app("web", "ok:1", [`TRACES=jaeger:${port}`]), app("jaeger", "opens:14268-u6831")]);
  expect([s.outcomes(), warnings()]).toEqual(["converged converged", []]);
});

describe("a worker without a port or a health check", () => {
  const worker = (image: string, options: ServiceOptions = {}) => app("worker", image, [], options);

  test.each([8, 10, 14])("that crashes %d s after each start is rolled back", (seconds) => {
    const { s, deploy } = start();
    deploy([worker("silent", START_FIRST)]);
    deploy([worker(`mute:${seconds}`, START_FIRST)], ROLLBACK);
    expect(s.outcomes()).toBe("converged failed converged");
    expect(s.cause()?.message).toContain("keeps exiting");
  });

  test("that crashes later is reported as unproven, and raises an alert", () => {
    const { s, deploy, alertsAfter } = start();
    deploy([worker("mute:40"), app("web", "listens:80")]);
    const { Services } = details(s.view, s.stack(), s.nowMs());
    expect(Services.map((it) => it.IsUnproven)).toEqual([true, undefined]);
    expect(alertsAfter(150)).toContain("critical: worker is in a crash loop");
  });

  test.each<[string, ServiceSpec, object, number]>([
    ["by default", worker("silent"), {}, 15],
    ["with --stable", worker("silent"), { stableMs: 2_000 }, 2],
    ["with a monitor period", worker("silent", { update: { Monitor: 7e9 } }), {}, 7],
    ["until it opens a port", worker("late:8"), {}, 8],
    ["after a completed run", worker("recycles:12"), {}, 22],
  ])("is watched %s", (_title, spec, supervision, seconds) => {
    const { s, submit } = start();
    submit([spec], supervision);
    expect(s.settle()).toBeWithin(seconds, seconds + 2);
    expect(s.outcomes()).toBe("converged");
  });

  const db = app("db", "listens:5432");
  const stored = withMounts(db, [{ Type: "volume", Source: "data", Target: "/data" }]);
  const calling = (image: string) => app("worker", image, ["DB=db:5432"], ONCE);
  test.each<[string, ServiceSpec[], ServiceSpec[], string]>([
    ["has nothing to work on", [], [worker("mute:99", ONCE)], "failed"],
    ["has kept running before", [db, calling("silent")], [db, calling("mute:99")], "failed"],
    ["may have waited for its database", [], [db, calling("mute:99")], "converged"],
    ["has its database's name in its image", [], [stored, worker("mute:99", ONCE)], "converged"],
  ])("that fails, then exits with 0, and %s", (_title, before, after, outcome) => {
    const { s, deploy, submit, running, report, warnings, alertsAfter } = start();
    if (before.length > 0) deploy(before);
    submit(after);
    s.run(10);
    for (const task of running("worker")) report(task, { state: "failed", err: "exit 1" });
    s.run(8);
    for (const task of running("worker")) report(task, { state: "complete" });
    s.settle();
    const isFailed = outcome === "failed";
    expect(s.outcomes()).toEndWith(outcome);
    expect(isFailed ? s.cause()?.message : warnings().join()).toContain("has failed (exit 1)");
    expect(alertsAfter(60).length > 0).toBe(isFailed);
  });

  test("does not delay a deployment that leaves it alone", () => {
    const { s, deploy, submit } = start();
    deploy([worker("silent")]);
    submit([worker("silent"), app("web", "listens:80")]);
    expect(s.settle()).toBeWithin(5, 7);
  });
});

describe("a one-shot service has completed", () => {
  const outcomeOf = (...services: ServiceSpec[]) => {
    const { s, deploy } = start();
    deploy(services);
    return s.outcomes();
  };
  const dependent = app("web", "ok:1", [], NEEDS_API);

  test.each(["file://api", "sqlite:///api/x", "s3://api"])("although another reads %s", (url) => {
    const reader = app("web", "ok:1", [`SOURCE=${url}`]);
    expect(outcomeOf(app("api", "done:0", [], ONCE), reader)).toBe("converged");
  });

  test("if it works on an external database", () => {
    const migrate = app("api", "done:0", ["DB=postgres://db.example/shop"], ONCE, "sql");
    expect(outcomeOf(migrate, dependent)).toBe("converged");
  });

  test("if only its image declares its volume", () => {
    const migrate = app("api", "done:0", [], ONCE);
    const VolumeOptions = { Labels: { "shoal.image.volume": "/sql" } };
    migrate.TaskTemplate.ContainerSpec.Mounts = [
      { Type: "volume", Source: "sql", Target: "/sql", VolumeOptions },
    ];
    expect(outcomeOf(migrate, dependent)).toBe("converged");
  });
});

test("services that name each other do not wait for each other", () => {
  const { s, deploy } = start();
  for (const image of ["ok:1", "ok:2"])
    deploy([app("a", image, ["PEER=b:80"], STATEFUL), app("b", image, ["PEER=a:80"])]);
  expect(s.outcomes()).toBe("converged converged");
});

describe("a rollback after a tag was rebuilt", () => {
  const begin = () => {
    const t = start();
    t.s.tags.set("ok:1", "good");
    t.deploy([app("web", "ok:1")]);
    t.s.tags.set("ok:1", "broken");
    return { ...t, ids: () => t.running("web").map((it) => it.status.imageId) };
  };

  test("returns to the image that ran, until the service is changed", () => {
    const { s, deploy, ids } = begin();
    deploy([app("web", "ok:1", ["A=1"]), app("new", "crash:1")], ROLLBACK);
    s.stopTasks("web");
    s.run(10);
    expect([s.outcomes(), ids()]).toEqual(["converged failed converged", ["good"]]);
    deploy([app("web", "ok:1", ["A=2"])]);
    expect(ids()).toEqual(["broken"]);
  });

  test("replaces a task that has restarted with the other image, and no other", () => {
    const { s, deploy, ids, running } = begin();
    const [first] = running("web");
    deploy([app("web", "ok:1"), app("new", "crash:1")], ROLLBACK);
    expect(running("web")).toMatchObject([{ id: first?.id }]);
    deploy([app("web", "ok:1"), app("new", "crash:1")]);
    s.stopTasks("web");
    s.run(10);
    expect(ids()).toEqual(["broken"]);
    s.rollBack();
    s.settle();
    expect(ids()).toEqual(["good"]);
  });

  test.each<[string, ServiceOptions, string[]]>([
    ["an unchanged service", {}, []],
    ["an unchanged database", STATEFUL, []],
    ["a changed database", STATEFUL, ["A=1"]],
  ])("keeps the image that %s has got since the deployment", (_title, options, Env) => {
    const { s, deploy, running } = start();
    s.tags.set("ok:7", "old");
    deploy([app("db", "ok:7", [], options), app("web", "ok:1")]);
    deploy([app("db", "ok:7", Env, options), app("web", "ok:2")]);
    s.tags.set("ok:7", "new");
    s.stopTasks("db");
    s.run(100);
    const { warnings } = s.rollBack();
    s.stopTasks("db");
    s.settle();
    expect([warnings, running("db").map((it) => it.status.imageId)]).toEqual([
      [expect.stringContaining("db keeps the image")],
      ["new"],
    ]);
  });

  test("undoes the failed update of a stateful service", () => {
    const { s, deploy, running } = start();
    s.tags.set("ok:7", "old");
    deploy([app("db", "ok:7", [], STATEFUL)]);
    s.tags.set("ok:7", "new");
    deploy([app("db", "ok:7", ["A=1"], STATEFUL), app("new", "crash:1")], ROLLBACK);
    expect(running("db").map((it) => it.status.imageId)).toEqual(["old"]);
  });

  test("keeps the rebuilt image if that had been running steadily", () => {
    const { s, deploy, ids } = begin();
    s.stopTasks("web");
    s.run(100);
    deploy([app("web", "crash:1")], ROLLBACK);
    expect(ids()).toEqual(["broken"]);
  });
});

describe("a project's dnsrr service", () => {
  const version = (image: string, options: ServiceOptions = {}) => [
    app("api", image, [], { mode: "dnsrr", networks: ["net"], replicas: 2, ...options }),
    app("web", image, [], { networks: ["net"], ...START_FIRST }),
  ];
  const begin = (options?: ServiceOptions) => {
    const t = start();
    t.s.apply([
      {
        type: "create",
        table: "network",
        object: NETWORK,
      },
    ]);
    return { ...t, plan: t.deploy(version("ok:1", options)) };
  };

  test("keeps its addresses through updates and restarts", () => {
    const { s, deploy, running, plan } = begin();
    const addresses = () =>
      running("api")
        .map((it) => `${it.slot} ${it.networks?.[0]?.address}`)
        .sort();
    const first = addresses();
    expect([first.length, plan.warnings]).toEqual([
      2,
      [expect.stringContaining("fails or is drained")],
    ]);
    for (const image of ["ok:2", "ok:3"]) {
      expect(deploy(version(image)).warnings).toEqual([]);
      expect(addresses()).toEqual(first);
    }
    s.stopTasks("api");
    s.run(10);
    expect(addresses()).toEqual(first);
  });

  test("keeps its tasks and addresses if the new image cannot be pulled", () => {
    const { s, deploy, running } = begin();
    const first = running("api");
    const [web] = version("ok:1").slice(1);
    deploy([...version("missing").slice(0, 1), web ?? expect.unreachable()], ROLLBACK);
    expect(running("api").map(({ id }) => id)).toEqual(first.map(({ id }) => id));
    s.stopTasks("api");
    s.run(10);
    const addresses = (tasks: Task[]) => new Set(tasks.map((it) => it.networks?.[0]?.address));
    expect(addresses(running("api"))).toEqual(addresses(first));
  });

  test("updates one replica at a time", () => {
    const { s, submit, running } = begin();
    submit(version("slow:3"));
    for (let count = 0; count < 150; count++) {
      s.run(0.2);
      expect(running("api")).not.toBeEmpty();
    }
    expect([s.outcomes(), running("api").length]).toEqual(["converged converged", 2]);
  });

  test("warns about each update that starts first", () => {
    expect(begin(START_FIRST).deploy(version("ok:2", START_FIRST)).warnings).toEqual([
      expect.stringContaining("gives up its tasks' addresses"),
    ]);
  });
});

test.each([
  ["started", ["critical: web depends on api, which does not exist"]],
  ["completed", []],
])(
  "the removal of a dependency with the condition %s raises the alerts %j",
  (condition, alerts) => {
    const { s, deploy, alertsAfter } = start();
    const job = { ...app("api", "done:0"), Mode: { ReplicatedJob: {} } };
    const labels = { "shoal.depends-on": `api:${condition}` };
    deploy([
      condition === "started" ? app("api", "ok:1") : job,
      app("web", "ok:1", [], { labels }),
    ]);
    s.apply([{ type: "remove", table: "service", id: s.live("api").id }]);
    expect([alertsAfter(5), alertsAfter(30)]).toEqual([[], alerts]);
  },
);

test.each<[string, string, ServiceOptions]>([
  ["is renamed", "postgres", { networks: ["net"] }],
  ["leaves the network", "db", {}],
  ["is scaled to 0", "db", { networks: ["net"], replicas: 0 }],
])("the plan objects if a service whose name another still uses %s", (_title, name, options) => {
  const { s, deploy } = start();
  s.apply([{ type: "create", table: "network", object: NETWORK }]);
  const web = app("web", "ok:1", ["DB_HOST=db"], { networks: ["net"] });
  expect(deploy([web, app("db", "ok:1", [], { networks: ["net"] })]).warnings).toEqual([]);
  const change = (client: typeof web) => deploy([client, app(name, "ok:1", [], options)]);
  const isStopped = options.replicas === 0;
  if (!isStopped) expect(() => change(web)).toThrow("names the host db");
  const Labels = { ...web.Labels, ...(!isStopped && { "shoal.listen": "none" }) };
  expect(change({ ...web, Labels }).warnings).toEqual([
    expect.stringContaining("names the host db"),
  ]);
});

test("a client restarts once if it now reaches its server on another network", () => {
  const { s, deploy } = start();
  const back = aNetwork("back", { subnet: "10.0.2.0/24", gateway: "10.0.2.1" });
  s.apply([NETWORK, back].map((object) => ({ type: "create", table: "network", object })));
  const taskAfter = (...networks: string[]) => {
    const web = app("web", "ok:1", ["DB_HOST=db"], { networks: ["net", "back"] });
    deploy([web, app("db", "ok:1", [], { networks })]);
    return s.view.tasksByService(s.live("web").id).find(isTaskAlive)?.id;
  };
  const ids = [taskAfter("net"), taskAfter("net", "back"), taskAfter("back"), taskAfter("back")];
  expect(ids.map((id) => ids.indexOf(id))).toEqual([0, 0, 2, 2]);
  expect(s.outcomes()).not.toContain("failed");
});

test("a client that names a closed port gets a warning, and fails if it named an open one before", () => {
  const { s, deploy, warnings } = start();
  const version = (port: number, open = 5432) => [
    app("web", "ok:1", [`DB=db:${port}`]),
    app("db", `listens:${open}`),
  ];
  deploy(version(5433));
  expect(warnings()).toEqual(["names db:5433, but db listens on TCP port 5432"]);
  deploy(version(5432));
  deploy(version(5433), ROLLBACK);
  deploy(version(5433, 5433));
  expect([s.outcomes(), warnings()]).toEqual([
    "converged converged failed converged converged",
    ["listens on port 5433, and no longer on 5432"],
  ]);
});

test("a port that has gone long ago is not taken for the predecessor of a new one", () => {
  const { s, deploy } = start();
  for (const ports of ["3000-9229", "3000", "3000-9100"])
    deploy([app("api", `opens:${ports}`), app("web", "listens:80", [], NEEDS_API)]);
  expect(s.outcomes()).toBe("converged converged converged");
});

test.each<[string, ServiceSpec, string]>([
  ["names it", app("web", "ok:1", ["URL=postgres://api/shop"]), "failed"],
  ["depends on it", app("web", "ok:1", [], NEEDS_API), "failed"],
  ["reads its volume", app("web", "ok:1", [], NEEDS_API, "data"), "converged"],
  ["has a database of that name", app("web", "ok:1", ["DB_NAME=api"]), "converged"],
])("a service that exits with 0 at once, while another %s", (_title, web, outcome) => {
  const { s, deploy, alertsAfter } = start();
  deploy([app("api", "done:0", [], ONCE, "data"), web]);
  expect([s.outcomes(), alertsAfter(40).length > 0]).toEqual([outcome, outcome === "failed"]);
});

test("a failure shows the output of the health check", () => {
  const { s, submit, running, report } = start();
  submit([app("web", "ok:1", [], { restart: { Condition: "none" } })]);
  s.run(2);
  for (const task of running("web"))
    report(task, {
      state: "failed",
      err: "dockerexec: unhealthy container",
      checkOutput: "curl: not found",
    });
  s.settle();
  expect(details(s.view, s.stack(), s.nowMs()).Revisions[0]?.Failure?.Message).toContain(
    'failed with the output "curl: not found"',
  );
  expect(s.cause()?.message, "alerts and events repeat this").not.toContain("curl");
});

test("a replacement for a lost node that never becomes healthy has an alert, also once the node is removed", () => {
  const { s, submit, alertsAfter } = start();
  const labels = { ...STATEFUL.labels, "shoal.stateful.replace-after": "10s" };
  submit([app("db", "slow:9999", [], { labels })], { timeoutMs: 1_000 });
  s.run(2);
  const { id, status } = s.view.node(s.view.tasks()[0]?.nodeId ?? "") ?? expect.unreachable();
  s.apply([{ type: "update", table: "node", id, set: { status: { ...status, state: "down" } } }]);
  s.run(30);
  expect(s.view.tasks().filter((it) => it.nodeId !== id)).toMatchObject([
    { status: { state: "starting" } },
  ]);
  expect(alertsAfter(330)).toContain("critical: db is not running");
  s.apply([{ type: "remove", table: "node", id }]);
  expect(alertsAfter(330)).toEqual(["critical: db is not running"]);
});

test("the cause of a failed update says that its task exited with 0", () => {
  const { s, deploy } = start();
  for (const image of ["ok:1", "done:1"]) deploy([app("worker", image)]);
  expect(s.cause()?.message).toContain("exited with code 0: run its program in the foreground");
});

test("a stack's details have the warning of a running task", () => {
  const { deploy, running, report, warnings } = start();
  deploy([app("web", "listens:80")]);
  for (const task of running("web")) report(task, { err: "it still has a" });
  expect(warnings()).toEqual(["runs with a warning: it still has a"]);
});

test("the warning of a running task does not hide why another has failed", () => {
  const { s, deploy, running, report } = start();
  deploy([app("web", "listens:80", [], { replicas: 2 })]);
  const [first, second] = running("web");
  const web = s.view.service(first?.serviceId ?? "");
  if (!first || !second || !web) throw new Error("web does not run twice");
  report(first, { err: "it still has a" });
  report(second, { state: "failed", err: "task: non-zero exit (1)" });
  s.run(1);
  expect(judgeService(s.view, web).reason).toBe("task: non-zero exit (1)");
});

test("a rollback knows each node's ID of a tag, although one task is younger than the other", () => {
  const { s, deploy, running } = start();
  const web = app("web", "ok:7", [], { replicas: 2 });
  s.tags.set("ok:7", "a");
  deploy([web, app("api", "ok:1")]);
  const [task, { id, revisions }] = [running("web")[0] ?? expect.unreachable(), s.stack()];
  const ranImages = { web: { image: "ok:7", ids: ["a", "b"], atMs: task.createdAtMs } };
  s.run(100);
  const status = { ...task.status, imageId: "b", atMs: s.nowMs() };
  s.apply([
    { type: "update", table: "task", id: task.id, set: { status } },
    {
      type: "update",
      table: "stack",
      id,
      set: { revisions: revisions.map((it) => ({ ...it, ranImages })) },
    },
  ]);
  deploy([web, app("api", "ok:2")]);
  expect(s.rollBack().warnings).toEqual([]);
});

describe("replicas that only read a project's volume", () => {
  const reader = (options: ServiceOptions = {}) => {
    const spec = app("web", "ok:1", [], { replicas: 3, ...options });
    const Mounts = [{ Type: "volume", Source: "static", Target: "/www", ReadOnly: true }];
    spec.TaskTemplate.ContainerSpec.Mounts = Mounts;
    return spec;
  };
  const on = (id: string) => ({ placement: { Constraints: [`node.id==${id}`] } });
  const writer = (options: ServiceOptions = {}) => app("app", "ok:1", [], options, "static");
  const SPREAD = expect.stringContaining("replicas on another node");

  test.each<[string, ServiceSpec[]]>([
    ["comes first", [writer(), reader()]],
    ["comes last", [reader(), writer()]],
    ["must run on n1", [reader(), writer(on("n1"))]],
    ["must run on n2", [reader(), writer(on("n2"))]],
  ])("start with the writer that %s", (_title, services) => {
    const { deploy, running } = start();
    expect(deploy(services).warnings).not.toContainEqual(SPREAD);
    const { nodeId } = running("app")[0] ?? expect.unreachable();
    expect(running("web").map((it) => it.nodeId)).toEqual([nodeId, nodeId, nodeId]);
  });

  test("stay where they are when a writer is added, with a warning", () => {
    const { deploy, running } = start();
    deploy([reader()]);
    const before = running("web").map(({ id }) => id);
    expect(deploy([reader(), writer()]).warnings).toContainEqual(SPREAD);
    expect(running("web").map(({ id }) => id)).toEqual(before);
  });

  test("still spread if the file asks for it", () => {
    const { deploy, running } = start();
    const placement = { Preferences: [{ Spread: { SpreadDescriptor: "node.id" } }] };
    expect(deploy([writer(), reader({ placement })]).warnings).toContainEqual(SPREAD);
    expect(new Set(running("web").map((it) => it.nodeId)).size).toBe(2);
  });
});

test("a service on a host that does not forward gets a warning", () => {
  const { s, deploy, running } = start();
  deploy([app("web", "ok:1")]);
  const { id, description } = s.view.node(running("web")[0]?.nodeId ?? "") ?? expect.unreachable();
  const set = { description: { ...(description ?? expect.unreachable()), firewall: "it is off" } };
  s.apply([{ type: "update", table: "node", id, set }]);
  expect(details(s.view, s.stack(), s.nowMs()).Services).toMatchObject([
    { State: "running", Warnings: [expect.stringContaining("where it is off")] },
  ]);
});

test.each<[string, ServiceOptions, string[]]>([
  ["done:20", {}, ["running"]],
  ["done:20", { replicas: 2 }, ["running"]],
  ["crash:20", {}, ["running", "starting"]],
])("between the runs of the worker %s with %j, its stack is %j", (image, options, states) => {
  const { s, deploy } = start();
  deploy([app("queue", image, [], options)]);
  const seen = Array.from({ length: 60 }, () => {
    s.run(1);
    return details(s.view, s.stack(), s.nowMs()).State;
  });
  expect<string[]>([...new Set(seen)]).toEqual(states);
  expect(s.started.length).toBeGreaterThan(2);
});

test("a worker whose next run does not start is not shown as running", () => {
  const { s, deploy } = start();
  deploy([app("queue", "done:20")]);
  s.run(16);
  const stateAfter = (ms: number) => details(s.view, s.stack(), s.nowMs() + ms).State;
  expect([s.state(), stateAfter(0), stateAfter(40_000)]).toEqual([
    "starting",
    "running",
    "starting",
  ]);
});
