import { describe, expect, test } from "bun:test";
import type { Task, TaskState } from "../../../core/objects/task.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import { awaitedServiceIn, dependencyWaitOf } from "../../../core/placement/start-order.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import {
  type AgentModel,
  aNode,
  anAgent,
  aService,
  aState,
  runningTasks,
  runToQuiet,
  scaleTo,
  type ServiceOptions,
  set,
  setAvailability,
  setImage,
  setNodeState,
  type TestCluster,
  updateSpec,
} from "../../fixtures/cluster.ts";

const planners = PLANNERS;
const after = (text: string) => ({ "shoal.depends-on": text });
const JOB = { total: 1, max: 1 };
const NEVER = { Condition: "none" } as const;

type Wishes = Record<string, ServiceOptions>;
const clusterOf = (wishes: Wishes) =>
  aState({
    nodes: ["n1", "n2"].map((id) => aNode({ id })),
    services: Object.entries(wishes).map(([name, wish]) =>
      aService(name, wish.job ? wish : { replicas: 1, ...wish }),
    ),
  });

/** An agent whose tasks hang, complete or fail according to `fates`, which the test can change. */
function play(fates: Record<string, TaskState | "hangs"> = {}) {
  const fateOf = ({ serviceName, status }: Task): TaskState | undefined => {
    const fate = fates[serviceName];
    if (fate === "hangs") return status.state === "starting" ? undefined : "starting";
    return status.state === "running" ? fate : undefined;
  };
  const plain = anAgent(fateOf);
  const agent: AgentModel = (task, nowMs) => {
    const status = plain(task, nowMs);
    const isHanging = fates[task.serviceName] === "hangs" && task.status.state === "starting";
    return isHanging && status?.state === "running" ? undefined : status;
  };
  return { fates, agent };
}

const errOf = ({ view }: TestCluster, id: string) =>
  view.tasksByService(id).find((task) => shouldRun(task) && task.status.state === "pending")?.status
    .err;
const imagesOf = ({ view }: TestCluster, id: string) =>
  runningTasks(view, id).map((task) => task.spec.ContainerSpec.Image);
const statusOf = ({ view }: TestCluster, id: string) => view.service(id)?.updateStatus;

describe("a first start", () => {
  test("waits until its dependency is healthy, and reports that", () => {
    const cluster = clusterOf({
      db: { replicas: 2 },
      web: { replicas: 2, labels: after("db:healthy") },
    });
    const { fates, agent } = play({ db: "hangs" });
    const nowMs = runToQuiet(cluster, { planners, agent });
    expect(cluster.view.tasksByService("web")).toHaveLength(2);
    expect(errOf(cluster, "web")).toBe("waits for db to be healthy: 0 of 2 tasks run");
    expect(runningTasks(cluster.view, "web")).toEqual([]);
    delete fates["db"];
    runToQuiet(cluster, { planners, agent, nowMs });
    expect(runningTasks(cluster.view, "web")).toHaveLength(2);
    const service = cluster.view.service("web");
    expect(service && dependencyWaitOf(cluster.view, service)).toBeUndefined();
  });

  test("with the condition started, proceeds once the dependency has started, healthy or not", () => {
    const cluster = clusterOf({ db: {}, web: { labels: after("db") } });
    const { agent } = play({ db: "hangs" });
    runToQuiet(cluster, { planners, agent });
    expect(runningTasks(cluster.view, "db")).toEqual([]);
    expect(runningTasks(cluster.view, "web")).toHaveLength(1);
  });

  test("waits for a service that does not exist", () => {
    const cluster = clusterOf({ web: { labels: after("db") } });
    const nowMs = runToQuiet(cluster, { planners });
    expect(errOf(cluster, "web")).toBe("waits for db, which does not exist: create it");
    const object = aService("db", { replicas: 1 });
    cluster.apply([{ type: "create", table: "service", object }], nowMs);
    runToQuiet(cluster, { planners, nowMs });
    expect(runningTasks(cluster.view, "web")).toHaveLength(1);
  });

  test("follows a dependency chain that includes a job, also for a global service", () => {
    const cluster = clusterOf({
      db: {},
      migrate: { job: JOB, labels: after("db:healthy") },
      web: { labels: after("migrate:completed,db:healthy") },
    });
    const object = aService("proxy", { labels: after("web:healthy") });
    cluster.apply([{ type: "create", table: "service", object }], 0);
    const order: string[] = [];
    const seen = new Set<string>();
    const { agent } = play({ migrate: "complete" });
    const onRound = () => {
      for (const task of cluster.view.tasks()) {
        if (task.nodeId === undefined || task.status.state === "pending") continue;
        if (!seen.has(task.serviceName)) order.push(task.serviceName);
        seen.add(task.serviceName);
      }
    };
    runToQuiet(cluster, { planners, agent, onRound });
    expect(order).toEqual(["db", "migrate", "web", "proxy"]);
    expect(runningTasks(cluster.view, "proxy")).toHaveLength(2);
  });

  test("reports a job that failed permanently, and proceeds when the job is run again", () => {
    const cluster = clusterOf({
      migrate: { job: JOB, restart: NEVER },
      web: { labels: after("migrate:completed") },
    });
    const { fates, agent } = play({ migrate: "failed" });
    let nowMs = runToQuiet(cluster, { planners, agent });
    expect(errOf(cluster, "web")).toMatch(
      /^waits for migrate to complete, and migrate\.0\.\w+ has failed: failed: fix the job, and run it again \(docker service update --force migrate\)$/,
    );
    fates["migrate"] = "complete";
    updateSpec(cluster, "migrate", (spec) => setImage(spec, "busybox:2"), nowMs);
    nowMs = runToQuiet(cluster, { planners, agent, nowMs });
    expect(runningTasks(cluster.view, "web")).toHaveLength(1);
  });
});

test("a service that has started is restarted and scaled regardless of its dependencies", () => {
  const cluster = clusterOf({ db: {}, web: { replicas: 2, labels: after("db:healthy") } });
  let nowMs = runToQuiet(cluster, { planners });
  cluster.apply([{ type: "remove", table: "service", id: "db" }], nowMs);
  const [task] = runningTasks(cluster.view, "web");
  if (!task?.nodeId) throw new Error("Nothing runs");
  const status = { state: "failed" as const, atMs: nowMs, message: "" };
  cluster.apply([{ type: "task-status", id: task.id, nodeId: task.nodeId, status }], nowMs);
  nowMs = runToQuiet(cluster, { planners, nowMs });
  expect(runningTasks(cluster.view, "web")).toHaveLength(2);
  updateSpec(cluster, "web", (spec) => scaleTo(spec, 3), nowMs);
  runToQuiet(cluster, { planners, nowMs });
  expect(runningTasks(cluster.view, "web")).toHaveLength(3);
});

test.each([0, 1, 5])(
  "a started service ignores its dependencies with a task history of %d, even after it had no node for a while",
  (limit) => {
    const cluster = clusterOf({ db: {}, web: { labels: after("db:healthy") } });
    const spec = cluster.view.cluster()?.spec;
    if (!spec) throw new Error("No cluster");
    const Orchestration = { TaskHistoryRetentionLimit: limit };
    set(cluster, "cluster", "cluster", { spec: { ...spec, Orchestration } }, 0);
    let nowMs = runToQuiet(cluster, { planners });
    cluster.apply([{ type: "remove", table: "service", id: "db" }], nowMs);
    for (const id of ["n1", "n2"]) setNodeState(cluster, id, "down", nowMs);
    nowMs = runToQuiet(cluster, { planners, nowMs });
    for (const id of ["n1", "n2"]) cluster.apply([{ type: "remove", table: "node", id }], nowMs);
    nowMs = runToQuiet(cluster, { planners, nowMs });
    cluster.apply([{ type: "create", table: "node", object: aNode({ id: "n3" }) }], nowMs);
    runToQuiet(cluster, { planners, nowMs });
    expect(runningTasks(cluster.view, "web")).toHaveLength(1);
  },
);

test.each([
  [{ replicas: 0 }, "db:healthy", "waits for db, which is scaled to 0: scale it up"],
  [{ replicas: 0 }, "db", undefined],
  [
    { job: "global", placement: { Constraints: ["node.labels.no==where"] } },
    "db:completed",
    "waits for db to complete, but no node is eligible to run that job: see shoal why db",
  ],
] satisfies [ServiceOptions, string, string | undefined][])("%j as %s: %s", (db, text, why) => {
  const cluster = clusterOf({ db, web: { labels: after(text) } });
  runToQuiet(cluster, { planners });
  expect(errOf(cluster, "web")).toBe(why);
});

test("an outdated task on a paused node does not make a global service count as updating", () => {
  const cluster = clusterOf({});
  const object = aService("db", {});
  cluster.apply([{ type: "create", table: "service", object }], 0);
  let nowMs = runToQuiet(cluster, { planners });
  setAvailability(cluster, "n2", "pause", nowMs);
  updateSpec(cluster, "db", (spec) => setImage(spec, "busybox:2"), nowMs);
  nowMs = runToQuiet(cluster, { planners, nowMs });
  expect(imagesOf(cluster, "db").sort()).toEqual(["busybox:1", "busybox:2"]);
  const web = aService("web", { replicas: 1, labels: after("db") });
  cluster.apply([{ type: "create", table: "service", object: web }], nowMs);
  runToQuiet(cluster, { planners, nowMs });
  expect(runningTasks(cluster.view, "web")).toHaveLength(1);
});

describe("an update", () => {
  const wishes = (update = {}): Wishes => ({
    migrate: { job: JOB, restart: NEVER },
    web: { replicas: 2, labels: after("migrate:completed"), update },
  });
  /** Gives both services a new image in one change, as a stack deploy does. */
  const deploy = (cluster: TestCluster, nowMs: number) => {
    for (const id of ["migrate", "web"]) {
      updateSpec(cluster, id, (spec) => setImage(spec, "busybox:2"), nowMs);
    }
  };
  const started = (update = {}) => {
    const cluster = clusterOf(wishes(update));
    const played = play({ migrate: "complete" });
    const nowMs = runToQuiet(cluster, { planners, agent: played.agent });
    expect(imagesOf(cluster, "web")).toEqual(["busybox:1", "busybox:1"]);
    return { cluster, nowMs, ...played };
  };

  test("waits for the job's new run while the old version serves", () => {
    const { cluster, fates, agent, nowMs } = started();
    fates["migrate"] = "hangs";
    deploy(cluster, nowMs);
    const heldMs = runToQuiet(cluster, { planners, agent, nowMs });
    expect(imagesOf(cluster, "web")).toEqual(["busybox:1", "busybox:1"]);
    expect(statusOf(cluster, "web")).toMatchObject({
      state: "updating",
      message: "update waits for migrate to complete",
    });
    // The wait has no limit, because the progress deadline has not started.
    const longMs = runToQuiet(cluster, { planners, agent, nowMs: heldMs + 3_600_000 });
    expect(statusOf(cluster, "web")?.state).toBe("updating");
    fates["migrate"] = "complete";
    runToQuiet(cluster, { planners, agent, nowMs: longMs });
    expect(imagesOf(cluster, "web")).toEqual(["busybox:2", "busybox:2"]);
    expect(statusOf(cluster, "web")?.state).toBe("completed");
  });

  test.each([
    ["pause", "paused", "busybox:1"],
    ["continue", "paused", "busybox:1"],
    ["rollback", "rollback_completed", "busybox:1"],
  ] as const)(
    "whose job fails permanently takes the failure action %s",
    (FailureAction, state, image) => {
      const { cluster, fates, agent, nowMs } = started({ FailureAction });
      fates["migrate"] = "failed";
      deploy(cluster, nowMs);
      const tasks = runningTasks(cluster.view, "web").map(({ id }) => id);
      runToQuiet(cluster, { planners, agent, nowMs });
      expect(imagesOf(cluster, "web")).toEqual([image, image]);
      // No old task was stopped.
      expect(runningTasks(cluster.view, "web").map(({ id }) => id)).toEqual(tasks);
      const status = statusOf(cluster, "web");
      expect(["paused", "rollback_completed", "rollback_started", undefined]).toContain(
        status?.state,
      );
      if (state === "paused") {
        expect(status?.message).toContain("update paused because it waits for migrate to complete");
      } else expect(cluster.view.service("web")?.spec.TaskTemplate.ContainerSpec.Image).toBe(image);
    },
  );

  test.each(["complete", "failed"] as const)(
    "keeps waiting when its old tasks die meanwhile, until the job is %s",
    (end) => {
      const { cluster, fates, agent, nowMs } = started({ FailureAction: "rollback" });
      fates["migrate"] = "hangs";
      deploy(cluster, nowMs);
      const heldMs = runToQuiet(cluster, { planners, agent, nowMs });
      for (const { id, nodeId = "" } of runningTasks(cluster.view, "web")) {
        const status = { state: "failed" as const, atMs: heldMs, message: "" };
        cluster.apply([{ type: "task-status", id, nodeId, status }], heldMs);
      }
      // Longer than the progress deadline.
      const longMs = runToQuiet(cluster, {
        planners,
        agent,
        nowMs: heldMs,
        untilMs: heldMs + 3_600_000,
      });
      expect(imagesOf(cluster, "web")).toEqual(["busybox:1", "busybox:1"]);
      expect(statusOf(cluster, "web")).toMatchObject({
        state: "updating",
        message: "update waits for migrate to complete",
      });
      fates["migrate"] = end;
      const lateMs = Math.max(longMs, heldMs + 3_600_000);
      runToQuiet(cluster, { planners, agent, nowMs: lateMs });
      const image = end === "complete" ? "busybox:2" : "busybox:1";
      expect(imagesOf(cluster, "web")).toEqual([image, image]);
    },
  );

  test("waits while its dependency is updating, but not once that update has failed", () => {
    const cluster = clusterOf({
      db: { replicas: 2 },
      web: { labels: after("db:healthy") },
    });
    const { fates, agent } = play();
    let nowMs = runToQuiet(cluster, { planners, agent });
    fates["db"] = "failed";
    for (const id of ["db", "web"]) {
      updateSpec(cluster, id, (spec) => setImage(spec, "busybox:2"), nowMs);
    }
    let hasWaited = false;
    const onRound = () => {
      hasWaited ||= statusOf(cluster, "web")?.message === "update waits for the update of db";
      const isPaused = statusOf(cluster, "db")?.state === "paused";
      if (!isPaused) expect(imagesOf(cluster, "web")).toEqual(["busybox:1"]);
    };
    nowMs = runToQuiet(cluster, { planners, agent, nowMs, onRound, untilMs: nowMs + 5_000 });
    expect(hasWaited).toBe(true);
    expect(statusOf(cluster, "db")?.state).toBe("paused");
    expect(imagesOf(cluster, "web")).toEqual(["busybox:2"]);
  });

  test("of a service that still waits for its first start replaces the waiting task immediately", () => {
    const cluster = clusterOf({ web: { labels: after("db") } });
    const nowMs = runToQuiet(cluster, { planners });
    updateSpec(cluster, "web", (spec) => setImage(spec, "busybox:2"), nowMs);
    runToQuiet(cluster, { planners, nowMs });
    const wanted = cluster.view.tasksByService("web").filter(shouldRun);
    expect(wanted.map((task) => task.spec.ContainerSpec.Image)).toEqual(["busybox:2"]);
    expect(errOf(cluster, "web")).toBe("waits for db, which does not exist: create it");
  });
});

test.each([
  ["waits for app_db to be started", "app_db"],
  ["waits for db, which does not exist: create it", "db"],
  ["update waits for the update of db", "db"],
  ["update paused because it waits for job to complete", "job"],
  ["update in progress", undefined],
])("decodes the awaited service from %p", (status, name) => {
  expect(awaitedServiceIn(status)).toBe(name);
});
