import { describe, expect, test } from "bun:test";
import { awaitedPorts, listenWait } from "../../../../agent/runtime/reconciler/listening.ts";
import type { TaskRecord } from "../../../../agent/runtime/reconciler/local-store.ts";
import { PROXY_LABEL, PROXY_SERVICE_NAME } from "../../../../core/objects/ingress.ts";
import { listenProblem } from "../../../../core/objects/listen.ts";
import type { ObservedContainer } from "../../../../agent/runtime/reconciler/observed.ts";
import { createPortWatch } from "../../../../agent/runtime/reconciler/port-watch.ts";
import { stepTask } from "../../../../agent/runtime/reconciler/task-step.ts";
import type { PortSeen, Task } from "../../../../core/objects/task.ts";
import { aContainer, aTask } from "./wanted.ts";

const START_MS = 1_000_000;
const DAY_MS = 86_400_000;

const published = (...names: string[]) =>
  names.map((name) => {
    const [port, Protocol = "tcp"] = name.split("/");
    return { Protocol, TargetPort: Number(port), PublishedPort: 8_000, PublishMode: "ingress" };
  });
const web = (set: Partial<Task> = {}) => aTask("t1", { ports: published("80"), ...set });
const started = (set: Partial<ObservedContainer> = {}) =>
  aContainer({ startedAtMs: START_MS, openPorts: [], ...set });

describe("awaitedPorts()", () => {
  const table: [string, Task, Partial<ObservedContainer>, string[]][] = [
    [
      "published ports, those of TCP first",
      web({ ports: published("53/udp", "443", "80", "80") }),
      {},
      ["80/tcp", "443/tcp", "53/udp"],
    ],
    [
      "the ports of HTTP routes",
      web({ serviceLabels: { "shoal.ingress.host": "a,b", "shoal.ingress.port": "3000" } }),
      {},
      ["80/tcp", "3000/tcp"],
    ],
    ["none for SCTP", web({ ports: published("9/sctp") }), {}, []],
    ["any port of a container that others can call", aTask("t1"), {}, ["any"]],
    ["none on the default bridge", aTask("t1"), { dockerNetworks: ["bridge"] }, []],
    ["none on the host's network", web(), { dockerNetworks: ["host"] }, []],
    ["the published ones with a healthcheck too", web(), { health: "healthy" }, ["80/tcp"]],
    ["none for a job", web({ jobIteration: 1 }), {}, []],
    ["none for a plugin", web(), { pid: 0 }, []],
    [
      "some of a whole range",
      web({ ports: published(...Array.from({ length: 900 }, (_, i) => `${i + 1}`)) }),
      {},
      Array.from({ length: 16 }, (_, i) => `${i + 1}/tcp`),
    ],
  ];
  test.each(table)("%s", (_name, task, container, expected) => {
    expect(awaitedPorts(task, started(container))).toEqual(expected);
  });
});

test("an ingress proxy is starting until it listens on some port, however long that takes", () => {
  const task = web({ serviceName: PROXY_SERVICE_NAME, serviceLabels: { [PROXY_LABEL]: "true" } });
  const container = aContainer({ startedAtMs: START_MS, dockerNetworks: ["host"] });
  const waits = (openPorts: string[]) => {
    const nowMs = START_MS + DAY_MS;
    const { containers, wakeAtMs } = createPortWatch(() => openPorts).poll(
      new Map([["t1", container]]),
      new Map([["t1", task]]),
      new Map(),
      nowMs,
    );
    expect(wakeAtMs).toBeGreaterThan(nowMs);
    return listenWait(task, containers.get("t1") ?? expect.unreachable(), nowMs) !== undefined;
  };
  expect([waits([]), waits(["8080/tcp"])]).toEqual([true, false]);
});

describe("listenWait()", () => {
  /** Returns how many seconds after its start the task is waited for. */
  const waited = (task: Task, container: Partial<ObservedContainer> = {}) => {
    const wait = listenWait(task, started(container), START_MS);
    return wait === undefined ? 0 : (wait.untilMs - START_MS) / 1_000;
  };
  const before = (port: string, isOpen: boolean): PortSeen[] => [{ port, isOpen }];

  test("ends when all published ports are open", () => {
    const task = web({ ports: published("80", "443") });
    expect(waited(task, { openPorts: ["80/tcp"] })).toBe(5);
    expect(waited(task, { openPorts: ["443/tcp", "80/tcp"] })).toBe(0);
  });

  test("is long if the previous task listened, and zero if it never did", () => {
    expect(waited(web({ portsSeenBefore: before("80/tcp", true) }))).toBe(60);
    expect(waited(web({ portsSeenBefore: before("80/tcp", false) }))).toBe(0);
    expect(waited(aTask("t1"))).toBe(1);
    expect(waited(aTask("t1", { portsSeenBefore: before("any", true) }))).toBe(60);
    expect(waited(aTask("t1", { portsSeenBefore: before("any", false) }))).toBe(0);
  });

  test("is always short for UDP ports", () => {
    const ports = published("53/udp");
    expect(waited(web({ ports, portsSeenBefore: before("53/udp", true) }))).toBe(5);
  });

  test("follows the shoal.listen label", () => {
    const labelled = (text: string) => web({ serviceLabels: { "shoal.listen": text } });
    expect(waited(labelled("2m"))).toBe(120);
    expect(waited(labelled("none"))).toBe(0);
    expect(listenProblem({ "shoal.listen": "2m" })).toBeUndefined();
    expect(listenProblem({ "shoal.listen": "soon" })).toStartWith('label shoal.listen: "soon"');
    expect(listenProblem({ "shoal.listen": "2h" })).toContain("at most 1h");
  });

  test("ends if the clock is set back or the ports cannot be read", () => {
    expect(listenWait(web(), started(), START_MS - DAY_MS)).toBeUndefined();
    const { openPorts: _, ...unseen } = started();
    expect(listenWait(web(), unseen, START_MS)).toBeUndefined();
  });
});

/** Simulates a task whose program starts listening `opensAtMs` after its start. */
function follow(task: Task, opensAtMs: number, durationMs: number) {
  let lookCount = 0;
  let nowMs = START_MS;
  const watch = createPortWatch(() => {
    lookCount += 1;
    return nowMs - START_MS >= opensAtMs ? ["80/tcp"] : [];
  });
  let record: TaskRecord = { status: { state: "starting", atMs: START_MS, message: "starting" } };
  let runningAtMs: number | undefined;
  const errors = new Set<string>();
  while (nowMs < START_MS + durationMs) {
    const tasks = new Map([["t1", task]]);
    const containers = new Map([["t1", aContainer({ startedAtMs: START_MS })]]);
    const looked = watch.poll(containers, tasks, new Map([["t1", record]]), nowMs);
    const container = looked.containers.get("t1");
    const { step, wakeAtMs } = stepTask("t1", {
      task,
      record,
      container,
      wantedDockerNetworks: [],
      missingDockerNetworks: [],
      nowMs,
    });
    if (step?.type === "report") record = step.record;
    if (record.status.state === "running") runningAtMs ??= nowMs - START_MS;
    if (record.status.err) errors.add(record.status.err);
    // Like the real loop, run a pass at least every 10 s.
    const wakes = [nowMs + 10_000, wakeAtMs ?? Infinity, looked.wakeAtMs ?? Infinity];
    nowMs = Math.max(nowMs + 5, Math.min(...wakes));
  }
  return { runningAtMs, lookCount, record, errors: [...errors] };
}

describe("a starting task", () => {
  test("becomes running soon after it listens, and is then polled twice a minute", () => {
    const { runningAtMs, lookCount, record, errors } = follow(web(), 3_000, DAY_MS);
    expect(runningAtMs).toBeGreaterThanOrEqual(3_000);
    expect(runningAtMs).toBeLessThan(3_700);
    expect(follow(web(), 3_000, 4_000).lookCount).toBeLessThan(40);
    expect(lookCount).toBeLessThan(60 + DAY_MS / 30_000);
    expect(record.status).toMatchObject({ portsSeen: [{ port: "80/tcp", isOpen: true }] });
    expect(errors).toEqual([]);
  });

  test("reports isAwaitingPorts at once, and clears it when it is running", () => {
    expect(follow(web(), 3_000, 1).record.status.isAwaitingPorts).toBeTrue();
    expect(follow(web(), 3_000, 10_000).record.status.isAwaitingPorts).toBeUndefined();
  });

  test("reports the awaited ports until it is running", () => {
    const task = web({ portsSeenBefore: [{ port: "80/tcp", isOpen: true }] });
    const { runningAtMs, record, errors } = follow(task, 30_000, 60_000);
    expect(runningAtMs).toBeGreaterThanOrEqual(30_000);
    expect(errors).toEqual(["not listening on 80/tcp yet"]);
    expect(record.status.err).toBeUndefined();
  });

  test("that never listens becomes running after the timeout, with few polls", () => {
    const { runningAtMs, lookCount, record } = follow(web(), Infinity, DAY_MS);
    expect(runningAtMs).toBe(5_000);
    expect(lookCount).toBeLessThan(100);
    expect(record.status.portsSeen).toEqual([{ port: "80/tcp", isOpen: false }]);
  });

  test("that listens only after the timeout is still recorded as listening", () => {
    const { runningAtMs, record } = follow(web(), 40_000, 120_000);
    expect(runningAtMs).toBe(5_000);
    expect(record.status.portsSeen).toEqual([{ port: "80/tcp", isOpen: true }]);
  });
});

describe("a task with a route", () => {
  const routed = (set: Partial<Task>) =>
    aTask("t1", { serviceLabels: { "shoal.ingress.host": "a.test" }, ...set });

  test("that replaces a serving one waits for its port without a timeout, and reports it as closed meanwhile", () => {
    const task = routed({ mustListen: true });
    expect(follow(task, Infinity, 290_000).record.status.portsSeen).toEqual([]);
    expect(follow(task, Infinity, 310_000).record.status).toMatchObject({
      state: "starting",
      isAwaitingPorts: true,
      err: "not listening on 80/tcp yet",
      portsSeen: [{ port: "80/tcp", isOpen: false }],
    });
    expect(follow(task, 400_000, 403_000).runningAtMs).toBeGreaterThanOrEqual(400_000);
  });

  test("names the port of a corrected label while it waits", () => {
    const { record } = follow(routed({ mustListen: true }), Infinity, 20_000);
    const target = { host: "a.test", path: "/", port: 81, protocol: "http", tls: "off" } as const;
    const { step } = stepTask("t1", {
      task: routed({ mustListen: true, routeTargets: [target] }),
      record,
      container: started(),
      wantedDockerNetworks: [],
      missingDockerNetworks: [],
      nowMs: START_MS + 20_000,
    });
    expect(step).toMatchObject({ record: { status: { err: "not listening on 81/tcp yet" } } });
  });

  test("reports the port of a changed label after a minute if it listens on another", () => {
    const { record } = follow(
      routed({
        routeTargets: [
          { host: "a.test", path: "/", port: 8080, protocol: "http" as const, tls: "off" as const },
        ],
      }),
      0,
      63_000,
    );
    expect(record.status.portsSeen).toEqual([{ port: "8080/tcp", isOpen: false }]);
  });
});

test.each([
  ["fails if it was a server", 60_000, true, "failed"],
  ["fails if it was healthy", 60_000, undefined, "failed"],
  ["is complete if it never listened", 60_000, false, "complete"],
  ["is complete if it listened only briefly", 3_000, true, "complete"],
])("a stateful task that exits with 0 %s", (_title, ranMs, isOpen, state) => {
  const task = aTask("t1", { serviceLabels: { "shoal.stateful": "true" } });
  task.spec = { ...task.spec, RestartPolicy: { Condition: "on-failure" } };
  const { step } = stepTask("t1", {
    task,
    record: {
      status: {
        state: "running",
        atMs: 1,
        message: "",
        portsSeen: [{ port: "any", isOpen: isOpen === true }],
      },
    },
    container: aContainer({
      state: "exited",
      startedAtMs: START_MS,
      finishedAtMs: START_MS + ranMs,
      ...(isOpen === undefined && { health: "unhealthy" }),
    }),
    wantedDockerNetworks: [],
    missingDockerNetworks: [],
    nowMs: START_MS + ranMs,
  });
  expect(step).toMatchObject({ record: { status: { state } } });
});

test("a task that exits with 0 on a user's signal has not finished", () => {
  const { step } = stepTask("t1", {
    task: aTask("t1"),
    record: { status: { state: "running", atMs: 1, message: "" } },
    container: aContainer({
      state: "exited",
      startedAtMs: START_MS,
      finishedAtMs: START_MS + 1_000,
      wasSignalled: true,
    }),
    wantedDockerNetworks: [],
    missingDockerNetworks: [],
    nowMs: START_MS + 1_000,
  });
  expect(step).toMatchObject({ record: { status: { state: "complete", wasServer: true } } });
});

test.each<[string, Partial<Task>, Partial<ObservedContainer>]>([
  ["has a route", { serviceLabels: { "shoal.ingress.host": "a.test" } }, {}],
  ["was restarted by a user", {}, { wasSignalled: true }],
])(
  "a task that %s and exits with 0 at once is restarted after failures",
  (_title, fields, facts) => {
    const task = aTask("t1", fields);
    task.spec = { ...task.spec, RestartPolicy: { Condition: "on-failure" } };
    const { step } = stepTask("t1", {
      task,
      record: { status: { state: "running", atMs: 1, message: "" } },
      container: aContainer({
        state: "exited",
        startedAtMs: START_MS,
        finishedAtMs: START_MS + 1,
        ...facts,
      }),
      wantedDockerNetworks: [],
      missingDockerNetworks: [],
      nowMs: START_MS + 1,
    });
    expect(step).toMatchObject({ record: { status: { state: "failed" } } });
  },
);

const LISTENED = { portsSeenBefore: [{ port: "any", isOpen: true }] };

test.each<[string, Partial<Task>, PortSeen[], boolean | undefined]>([
  ["publishes a port", { ports: published("80") }, [], true],
  ["follows a server", LISTENED, [], true],
  ["has listened for a moment", LISTENED, [{ port: "any", isOpen: true }], false],
  ["opts out", { ...LISTENED, serviceLabels: { "shoal.listen": "none" } }, [], undefined],
  ["has no ports", {}, [], undefined],
])("whether a task that %s and exits with 0 at once was a server", (_title, fields, seen, was) => {
  const task = aTask("t1", fields);
  task.spec = { ...task.spec, RestartPolicy: { Condition: "none" } };
  const { step } = stepTask("t1", {
    task,
    record: { status: { state: "running", atMs: 1, message: "", portsSeen: seen } },
    container: aContainer({ state: "exited", startedAtMs: START_MS, finishedAtMs: START_MS + 1 }),
    wantedDockerNetworks: [],
    missingDockerNetworks: [],
    nowMs: START_MS + 1,
  });
  const { status } = step?.type === "report" ? step.record : expect.unreachable();
  expect([status.state, status.wasServer]).toEqual(["complete", was]);
});

test.each<[string, Partial<ObservedContainer>, number, boolean | undefined]>([
  ["been healthy", { health: "unhealthy" }, 60_000, true],
  ["been healthy for a moment", { health: "unhealthy" }, 2_000, undefined],
  ["no health check", {}, 60_000, undefined],
])("whether a task that fails and has %s was a server", (_title, facts, ranMs, was) => {
  const times = { startedAtMs: START_MS, finishedAtMs: START_MS + ranMs };
  const { step } = stepTask("t1", {
    task: aTask("t1"),
    record: { status: { state: "running", atMs: 1, message: "" } },
    container: aContainer({ state: "exited", exitCode: 1, ...times, ...facts }),
    wantedDockerNetworks: [],
    missingDockerNetworks: [],
    nowMs: START_MS + ranMs,
  });
  const { status } = step?.type === "report" ? step.record : expect.unreachable();
  expect([status.state, status.wasServer]).toEqual(["failed", was]);
});

test.each<[string, object, number | undefined]>([
  ["a crash", {}, 60_000],
  ["a crash of its host", { hasEndedWithHost: true }, undefined],
])("the run that a stateful task reports after %s", (_title, facts, ranMs) => {
  const times = { startedAtMs: START_MS, finishedAtMs: START_MS + 60_000 };
  const { step } = stepTask("t1", {
    task: aTask("t1", { serviceLabels: { "shoal.stateful": "true" } }),
    record: { status: { state: "running", atMs: 1, message: "" }, ...facts },
    container: aContainer({ state: "exited", exitCode: 1, ...times }),
    wantedDockerNetworks: [],
    missingDockerNetworks: [],
    nowMs: START_MS + 90_000,
  });
  const { status } = step?.type === "report" ? step.record : expect.unreachable();
  expect([status.state, status.ranMs]).toEqual(["failed", ranMs]);
});

test.each([
  ["running", 60_000, [], true],
  ["running", 500, [{ port: "any", isOpen: true }], true],
  ["running", 500, [], undefined],
  ["starting", 60_000, [], undefined],
] as const)("a task that fails while %s, after %d ms, with ports %j", (...args) => {
  const [state, ranMs, ports, wasReady] = args;
  const check = state === "starting" && { health: state };
  const times = { startedAtMs: START_MS, finishedAtMs: START_MS + ranMs };
  const { step } = stepTask("t1", {
    task: aTask("t1"),
    record: { status: { state, atMs: 1, message: "", portsSeen: [...ports] } },
    container: aContainer({ state: "exited", exitCode: 1, ...times, ...check }),
    wantedDockerNetworks: [],
    missingDockerNetworks: [],
    nowMs: START_MS + 90_000,
  });
  const { status } = step?.type === "report" ? step.record : expect.unreachable();
  expect([status.state, status.wasReady]).toEqual(["failed", wasReady]);
});
