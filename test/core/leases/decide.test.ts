import { describe, expect, test } from "bun:test";
import { PLANNERS } from "../../../core/leader/planners.ts";
import { decideRenewal, type LeaseWaits, planLeases } from "../../../core/leases/decide.ts";
import { fenceWarnings, leaseNotes } from "../../../core/leases/report.ts";
import { fenceOf } from "../../../core/objects/lease.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import { moveSlot } from "../../../core/objects/stateful.ts";
import {
  aCluster,
  aNode,
  anAgent,
  aService,
  aState,
  runningTasks,
  runToQuiet,
  START_MS,
  set,
  setAvailability,
  setNodeState,
  setImage,
  stoppingIn,
  updateSpec,
} from "../../fixtures/cluster.ts";

const STATEFUL = { "shoal.stateful": "true" };
const replaceAfter = (duration: string) => ({
  ...STATEFUL,
  "shoal.stateful.replace-after": duration,
});
const STANDBY = { ...STATEFUL, "shoal.standby.interval": "15s" };
const STOP = { "shoal.when-silent": "stop:18s" };
/** The wait for a lease of 30 s. */
const WAIT_MS = 33_300;
const TWO_DAYS_MS = 2 * 86_400_000;

function writer(name: string, labels: Labels) {
  const service = aService(name, { replicas: 1, labels });
  service.spec.TaskTemplate.ContainerSpec.Mounts = [
    { Type: "bind", Source: "/mnt/nfs/db", Target: "/data" },
  ];
  return service;
}

/** Runs the service db on n1, next to the idle node n2. The wall clock and the leader's monotonic one are separate. */
function start(labels: Labels, { isArmed = true, level = 4 } = {}) {
  const nodes = [aNode({ id: "n1" }), aNode({ id: "n2", availability: "pause" })];
  const cluster = aState({
    cluster: aCluster({ level }),
    nodes: nodes.map((node) => ({ ...node, level: 4 })),
    services: [writer("db", labels)],
  });
  const { view } = cluster;
  let [wallMs, monotonicMs] = [START_MS, 0];
  let waits: LeaseWaits = new Map();
  const reports = anAgent();
  const run = (ms = 1_000) => {
    const untilMs = wallMs + ms;
    runToQuiet(cluster, {
      planners: PLANNERS,
      nowMs: wallMs,
      untilMs,
      agent: (task, nowMs) => (task.nodeId === "n1" && isCut ? undefined : reports(task, nowMs)),
    });
    wallMs = untilMs;
  };
  let isCut = false;
  run();
  setAvailability(cluster, "n2", "active", wallMs);
  const { id } = runningTasks(view, "db")[0] ?? expect.unreachable();
  const task = () => view.task(id) ?? expect.unreachable();
  const ask = (leaseId = task().lease?.id ?? 0, nodeId = "n1") =>
    decideRenewal(view, nodeId, [{ taskId: id, id: leaseId }]);
  const renew = () => {
    cluster.apply(ask().actions, wallMs);
    return ask().verdicts[0];
  };
  const control = (ms = 0) => {
    monotonicMs += ms;
    for (let round = 0; round < 3; round++) {
      const plan = planLeases(view, ["db"], waits, monotonicMs);
      ({ waits } = plan);
      cluster.apply(plan.actions, wallMs);
    }
  };
  if (isArmed) renew();
  return {
    cluster,
    view,
    task,
    ask,
    renew,
    control,
    run,
    nowMs: () => wallMs,
    elect: () => (waits = new Map()),
    node: (state: "down" | "ready") => {
      isCut = state === "down";
      setNodeState(cluster, "n1", state, wallMs);
      control();
    },
    label: (Labels: Labels) => {
      updateSpec(cluster, "db", (spec) => ({ ...spec, Labels }), wallMs);
      control();
    },
    runsOnN2: () => view.tasksByNode("n2").some(({ status }) => status.state === "running"),
  };
}
type Scene = ReturnType<typeof start>;

describe("grants", () => {
  test("the first request is recorded before it is granted, and later ones write nothing", () => {
    const s = start(replaceAfter("30s"), { isArmed: false });
    expect([fenceOf(s.task()), s.ask().verdicts]).toEqual(["none", ["refused"]]);
    expect(s.renew()).toBe(30_000);
    expect([fenceOf(s.task()), s.ask().actions]).toEqual(["held", []]);
    expect(s.ask(0, "n2").verdicts).toEqual(["refused"]);
  });

  test("a revoked lease is granted again once its node is back, but an expired one is not", () => {
    const s = start(replaceAfter("30s"));
    s.node("down");
    expect(s.renew()).toBe("refused");
    s.control(WAIT_MS - 1);
    s.node("ready");
    expect(s.renew()).toBe(30_000);
    s.node("down");
    s.control(WAIT_MS - 1);
    expect(fenceOf(s.task())).toBe("held");
    s.control(1);
    s.node("ready");
    expect([s.renew(), s.task().desiredState]).toEqual(["refused", "shutdown"]);
  });

  test.each([
    ["running", 30_000],
    ["shutdown", "refused"],
  ] as const)(
    "after the expiry, a task with a standby that should be %s gets %p",
    (to, verdict) => {
      const s = start(STANDBY);
      s.node("down");
      s.control(WAIT_MS);
      expect(fenceOf(s.task())).toBe("expired");
      set(s.cluster, "task", s.task().id, { desiredState: to }, s.nowMs());
      s.node("ready");
      expect(s.renew()).toBe(verdict);
    },
  );

  test("a task that is stopping keeps its lease", () => {
    const s = start(STOP);
    set(s.cluster, "task", s.task().id, { desiredState: "shutdown" }, s.nowMs());
    expect(s.renew()).toBe(30_000);
  });

  test("a new leader waits from the start, as does one that has missed a return", () => {
    const s = start(STOP);
    s.node("down");
    s.control(WAIT_MS - 1);
    s.elect();
    s.control();
    s.control(WAIT_MS - 1);
    for (const state of ["ready", "down"] as const) {
      setNodeState(s.cluster, "n1", state, s.nowMs());
      s.renew();
    }
    s.control(1);
    s.control(WAIT_MS - 1);
    expect(fenceOf(s.task())).toBe("held");
  });
});

describe("labels of a running service", () => {
  test("a lease is added, removed and added under another ID", () => {
    const s = start(STATEFUL);
    s.label(replaceAfter("1s"));
    const first = s.task().lease?.id;
    expect(s.renew()).toBe(10_000);
    s.label(STATEFUL);
    expect([fenceOf(s.task()), s.renew()]).toEqual(["none", "released"]);
    s.label(replaceAfter("1m"));
    expect(s.ask(first)).toEqual({ verdicts: ["refused"], actions: [] });
    expect(s.renew()).toBe(60_000);
  });

  test("a shortened lease shortens the wait only once the longer one has run out", () => {
    const s = start(replaceAfter("100s"));
    s.label(replaceAfter("30s"));
    expect(s.renew()).toBe(30_000);
    s.node("down");
    s.control(100_000);
    expect(fenceOf(s.task())).toBe("held");
    s.node("ready");
    s.control(104_000);
    s.node("down");
    s.control(WAIT_MS);
    expect(fenceOf(s.task())).toBe("expired");
  });

  test("a task whose standby is removed is not fenced until its node knows", () => {
    const s = start(STANDBY);
    s.label(replaceAfter("30s"));
    expect(fenceOf(s.task())).toBe("none");
  });
});

describe("a successor waits for the lease, whatever the wall clock says", () => {
  const removeNode = (s: Scene) =>
    s.cluster.apply([{ type: "remove", table: "node", id: "n1" }], s.nowMs());
  const recreate = (s: Scene, name: string, labels: Labels) => {
    const object = { ...writer(name, labels), id: "next" };
    const actions = [
      { type: "remove", table: "service", id: "db" },
      { type: "create", table: "service", object },
    ] as const;
    expect(s.cluster.apply([...actions], s.nowMs())).toBe(0);
  };
  const events: Record<string, (s: Scene, labels: Labels) => unknown> = {
    "by timer": () => undefined,
    "after a drain": (s) => setAvailability(s.cluster, "n1", "drain", s.nowMs()),
    "after the node's removal": removeNode,
    "after a move": (s) => {
      const slots = moveSlot(s.view.service("db") ?? expect.unreachable(), 1, "n2");
      set(s.cluster, "service", "db", { slots }, s.nowMs());
    },
    "under a new name": (s, labels) => recreate(s, "db2", labels),
    "when created again without its node": (s, labels) => {
      recreate(s, "db", labels);
      removeNode(s);
    },
  };
  for (const labels of [replaceAfter("30s"), STOP]) {
    test.each(Object.keys(events))(`${Object.keys(labels).at(-1)}: %s`, (event) => {
      const s = start(labels);
      s.node("down");
      events[event]?.(s, labels);
      s.run(TWO_DAYS_MS);
      s.control(WAIT_MS - 1);
      s.run();
      expect([s.runsOnN2(), s.task().status.state]).toEqual([false, "running"]);
      s.control(1);
      s.run(120_000);
      expect(s.runsOnN2()).toBe(true);
    });
  }

  const update = (s: Scene) =>
    updateSpec(s.cluster, "db", (spec) => setImage(spec, `db:${s.view.index}`), s.nowMs());
  const drain = (s: Scene) => {
    s.cluster.apply([{ type: "create", table: "node", object: aNode({ id: "n3" }) }], s.nowMs());
    setAvailability(s.cluster, "n2", "drain", s.nowMs());
  };
  test.each([
    ["an update", [update], true],
    ["two updates", [update, update], true],
    ["a drain", [drain], true],
    ["an update and a drain", [update, drain], true],
    ["an update at the last moment", [update], false],
    ["a drain at the last moment", [drain], false],
  ])(
    "after %s in the outage, nothing starts beside a task that returns",
    (_title, steps, isSettled) => {
      const s = start({ "shoal.when-silent": "stop:1h" });
      s.node("down");
      s.run(TWO_DAYS_MS);
      for (const step of steps) {
        step(s);
        if (isSettled) s.run(60_000);
        else s.run(0);
      }
      s.node("ready");
      const states: string[][] = [];
      const reports = stoppingIn(5_000);
      runToQuiet(s.cluster, {
        planners: PLANNERS,
        nowMs: s.nowMs(),
        untilMs: s.nowMs() + TWO_DAYS_MS,
        roundMs: 500,
        agent: (task, nowMs) => {
          states.push(s.view.tasks().flatMap((it) => (it.status.state === "running" ? it.id : [])));
          return reports(task, nowMs);
        },
      });
      expect(states.filter((it) => it.length > 1)).toEqual([]);
      const images = runningTasks(s.view, "db").map(({ spec }) => spec.ContainerSpec.Image);
      expect(images).toEqual([s.view.service("db")?.spec.TaskTemplate.ContainerSpec.Image ?? ""]);
    },
  );

  test("shoal why explains the wait, and removing the label ends it", () => {
    const s = start({ "shoal.when-silent": "stop:1h" });
    s.node("down");
    s.run(TWO_DAYS_MS);
    const service = s.view.service("db") ?? expect.unreachable();
    expect(leaseNotes(s.view, service, s.view.tasks()).join()).toContain(
      "may still run on host-n1",
    );
    s.label({});
    s.run();
    expect(s.runsOnN2()).toBe(true);
  });
});

test.each([{ isArmed: false }, { level: 3 }])("with %j, the timer decides", (options) => {
  const s = start(replaceAfter("30s"), options);
  s.node("down");
  s.run(40_000);
  expect([fenceOf(s.task()), s.runsOnN2()]).toEqual(["none", true]);
});

test("a service gets a warning only if a node cannot fence", () => {
  const s = start(STOP);
  const warnings = () => fenceWarnings(s.view, writer("db", STOP).spec).join();
  expect(warnings()).toBe("");
  set(s.cluster, "node", "n2", { level: 3 }, s.nowMs());
  expect(warnings()).toContain(
    "tasks on host-n2 cannot be fenced (its version of shoal is too old",
  );
  expect(fenceWarnings(s.view, writer("db", STATEFUL).spec)).toEqual([]);
  expect(fenceWarnings(start(STOP, { level: 3 }).view, writer("db", STOP).spec)).toHaveLength(1);
});
