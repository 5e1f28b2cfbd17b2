/** Changes of a project that would put a database on other data, or beside itself. */
import { renamedVolume } from "../../../../core/placement/written-storage.ts";
import { validateRollback } from "../../../../agent/specs/validate/validate.ts";
import {
  automaticRollbackObstacle,
  findRearranged,
} from "../../../../core/orchestrator/rollback-obstacle.ts";
import { allDataOf, isOtherPart } from "../../../../core/objects/local-data.ts";
import { refuseSecondServer } from "../../../../agent/specs/validate/second-server.ts";
import { volumeWarnings } from "../../../../agent/specs/validate/volume-warnings.ts";
import { volumeNotes } from "../../../../agent/api/routes/monitoring/why-volumes.ts";
import { requireUsable } from "../../../../agent/features/volumes/backups/backup-plan.ts";
import { withContainerName, withProjectFacts } from "../../../../core/dispatcher/project-tasks.ts";
import { planAll } from "../../../../core/leader/merge-plans.ts";
import { PLANNERS } from "../../../../core/leader/planners.ts";
import { refuseLeavingData } from "../../../../core/orchestrator/project-data.ts";
import { newVolumeMove } from "../../../../core/operations/move-request.ts";
import { handOver } from "../../../../core/operations/hand-over.ts";
import { planRetirement } from "../../../../core/maintenance/retire-plan.ts";
import { dataInUse, specChange, specInUse } from "../../../../core/orchestrator/spec-change.ts";
import { beforeEach, describe, expect, test } from "bun:test";
import { volumeObstacles } from "../../../../core/placement/volume-obstacles.ts";
import { planAcceptance } from "../../../../core/inventory/choose-copy.ts";
import { composeToModel } from "../../../../agent/specs/stacks/compose/compose.ts";
import {
  keepCompletedSteps,
  refuseRepeatedStep,
} from "../../../../agent/specs/stacks/completed-steps.ts";
import { rollbackWarnings } from "../../../../agent/specs/stacks/job-runs.ts";
import { refuseForeignTwin } from "../../../../agent/specs/stacks/twins.ts";
import { withMounts } from "../../../../agent/specs/stacks/mounts.ts";
import {
  checkFormerVolumes,
  replacedDataWarnings,
} from "../../../../agent/specs/stacks/plan-renames.ts";
import { createServiceReader } from "../../../../agent/features/monitoring/health/service-state.ts";
import { mayHaveServed } from "../../../../agent/specs/stacks/copied-data.ts";
import { dataSwitchOf } from "../../../../agent/specs/stacks/left-data.ts";
import { authorizeActions } from "../../../../agent/specs/policy/write-policy.ts";
import { restoring } from "../../../../agent/specs/stacks/plan-recovery.ts";
import { refuseProjectPathVolume } from "../../../../agent/specs/stacks/hidden-data.ts";
import { planStack } from "../../../../agent/specs/stacks/plan.ts";
import {
  createServiceAction,
  rollbackAction,
  leftVolumeActions,
  updateAction,
} from "../../../../agent/specs/validate/service-change.ts";
import { returnsWith } from "../../../../core/placement/client-returns.ts";
import { planVolumeUsers } from "../../../../core/orchestrator/volume-users.ts";
import { settleDirectories } from "../../../../core/orchestrator/directory-records.ts";
import { directoryNodeOf } from "../../../../core/placement/host-directories.ts";
import { keptPathsOf } from "../../../../core/placement/kept-paths.ts";
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import { whyImmovable } from "../../../../core/maintenance/rebalance-plan.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { PROJECT_PATH_LABEL, STACK_LABEL } from "../../../../core/objects/stack.ts";
import { hasServed, hasStarted, isTaskDead, type Task } from "../../../../core/objects/task.ts";
import { type Volume, volumeId } from "../../../../core/objects/volume.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import {
  refuseFormerDatabase,
  refuseRecordedReturn,
} from "../../../../agent/specs/stacks/network-copies.ts";
import { takeoverWait, withTakeovers } from "../../../../core/scheduler/takeover.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { guardedVolumesIn, holdForSuccessor } from "../../../../core/volumes/guarded.ts";
import { nextTaskOf, volumesOf } from "../../../../core/volumes/task-volumes.ts";
import {
  refuseUnguardedData,
  withStatefulVolumes,
} from "../../../../agent/specs/stacks/image-volumes.ts";
import { REVISIONS_MAX } from "../../../../core/objects/stack.ts";
import { moveSlot } from "../../../../core/objects/stateful.ts";
import { planVolumeReport } from "../../../../core/inventory/reports.ts";
import { planFirstReport } from "../../../../core/inventory/first-report.ts";
import { record } from "../../../core/inventory/fixture.ts";
import { evaluate } from "../monitoring/health/fixtures.ts";
import { recordClientMoves } from "../../../../core/placement/client-moves.ts";
import { forced } from "../../../../agent/specs/stacks/reruns.ts";
import { expectedVolumesOf } from "../../../../core/volumes/loss.ts";
import { createScenario } from "./scenario.ts";
import { removalRisk } from "../../../../core/inventory/usage.ts";

let s: ReturnType<typeof createScenario>;
beforeEach(() => {
  s = createScenario();
  const volumeReport = "complete" as const;
  for (const { id } of s.view.nodes())
    s.apply([{ type: "update", table: "node", id, set: { volumeReport } }]);
});

const addCopy = (nodeId: string, name: string) =>
  s.apply([record(nodeId, name, { hostname: `host-${nodeId}` })]);

/** The nodes report the volumes that their tasks create. */
function run(seconds: number): void {
  for (let second = 0; second < seconds; second++) {
    s.run(1);
    for (const task of s.view.tasks().filter(({ status }) => status.state === "running")) {
      const { nodeId = "" } = task;
      for (const { name } of volumesOf(task, s.view.node(nodeId)))
        if (!s.view.volume(volumeId({ nodeId, name }))) addCopy(nodeId, name);
    }
  }
}

const forgetStack = () =>
  s.apply([
    ...keepCompletedSteps(s.view, s.stack()),
    { type: "remove", table: "stack", id: s.stack().id },
  ]);

/** As `shoal stack rm` does, and then `docker volume rm` for the names with these beginnings. */
function remove(...volumes: string[]): void {
  s.apply(keepCompletedSteps(s.view, s.stack()));
  s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
  run(20);
  s.apply([{ type: "remove", table: "stack", id: s.stack().id }]);
  const copies = s.view.volumes().filter(({ name }) => volumes.some((it) => name.startsWith(it)));
  s.apply(copies.map(({ id }) => ({ type: "remove", table: "volume", id })));
}

type Options = {
  name?: string;
  volumes?: object;
  configs?: object;
  networks?: object;
  isStackFile?: true;
  imagePaths?: string[];
  runningPaths?: string[];
  isUnreadable?: true;
  canaryTasks?: number;
  prune?: false;
  file?: string;
  onFailure?: "rollback";
  seconds?: number;
};

function deploy(services: object, options: Options = {}): string {
  const { name = "s", volumes = { a: {}, b: {} }, isStackFile, imagePaths = [] } = options;
  const { file = "compose.yaml", prune = true, configs, networks } = options;
  const files = [{ name: file, text: JSON.stringify({ services, volumes, configs, networks }) }];
  const project = { Files: [file], Profiles: [], Paths: {} };
  const input = { stack: name, files, env: {}, contents: {}, ...(!isStackFile && { project }) };
  const { model, unselected = [] } = composeToModel(input);
  const deployment = {
    name,
    files,
    model,
    unselected,
    prune,
    ...(options.canaryTasks && { canaryTasks: options.canaryTasks }),
    authOf: () => undefined,
    data: {
      secrets: new Map(),
      configs: new Map(model.configs.map(({ Name }) => [Name, btoa(Name)])),
    },
    images: new Map(),
    imageVolumes: new Map(
      options.isUnreadable ? [] : model.services.map(({ Name }) => [Name, imagePaths]),
    ),
    runningVolumes: options.runningPaths && new Map([["s_db", options.runningPaths]]),
    supervision: { onFailure: options.onFailure ?? (isStackFile ? "keep" : "rollback") } as const,
  };
  const { actions, warnings } = planStack(s.view, deployment, s.tools());
  s.apply(actions);
  run(options.seconds ?? 80);
  return warnings.join("\n");
}

const db = (volume: string | object = "a:/data", deploy: object = {}, image = "ok:1") => ({
  image,
  volumes: [volume],
  deploy,
});
const on = (nodeId: string) => ({ placement: { constraints: [`node.hostname==host-${nodeId}`] } });
const tasksOf = (name = "s_db") => s.view.tasksByService(s.live(name).id).filter(shouldRun);
const NFS = { a: { driver_opts: { type: "nfs", o: "addr=nas", device: ":/db" } } };

function setAvailability(id: string, Availability: "active" | "drain"): void {
  const { spec } = s.view.node(id) ?? expect.unreachable();
  s.apply([{ type: "update", table: "node", id, set: { spec: { ...spec, Availability } } }]);
}

test("the plan says that a renamed service does not get the files of an anonymous volume", () => {
  deploy({ db: db("/data") });
  expect(deploy({ store: db() })).toContain("deleted with service s_db, and s_store does not get");
});

test.each([true, false])("a new name and image do not start empty (pruning: %p)", (isPruning) => {
  const options = { imagePaths: ["/data"], ...(!isPruning && { prune: false as const }) };
  deploy({ db: { image: "ok:1" } }, options);
  const { name } = s.view.volumes()[0] ?? expect.unreachable();
  s.apply(
    s.view
      .volumes()
      .map(({ id }) => ({ type: "update", table: "volume", id, set: { stack: "s" } })),
  );
  const pg = { image: "ok-too:1", environment: { MODE: "new" } };
  expect(() => deploy({ pg }, options)).toThrow(name);
  const volumes = { a: { name, external: true } };
  deploy({ pg: { ...pg, volumes: ["a:/data"] } }, { imagePaths: ["/data"], volumes });
  expect(tasksOf("s_pg")).toMatchObject([{ status: { state: "running" } }]);
});

test("the plan says that a stateful service leaves its volume, or its path", () => {
  deploy({ db: db("a:/old") });
  expect(deploy({ db: db() })).toContain("volume s_a moves from /old to /data");
  expect(deploy({ db: db("b:/data") })).toContain("no longer mounts volume s_a");
});

test("the advice for a lost copy offers the source of its move, and no restore that would be refused", () => {
  deploy({ db: db("a:/data", on("n1")) });
  addCopy("n2", "s_a");
  const lastBackup = { atMs: 0, snapshotId: "1" };
  const labels = { ...s.live("s_db").spec.Labels, "shoal.backup.repository": "/backups" };
  s.apply([
    {
      type: "update",
      table: "service",
      id: s.live("s_db").id,
      set: { spec: { ...s.live("s_db").spec, Labels: labels } },
    },
    { type: "update", table: "volume", id: "n1.s_a", set: { loss: "missing", lastBackup } },
    {
      type: "update",
      table: "volume",
      id: "n2.s_a",
      set: { stale: { reason: "moved", movedTo: "host-n1" }, lastBackup },
    },
  ]);
  expect(findUndecided(s.view, s.view.volumes())[0]?.fix).toMatch(
    /before its move with "shoal volume accept s_a --node host-n2".*restore s_db --slot 1"/,
  );
});

test("a slot waits for an existing volume on another node, instead of creating it again", () => {
  deploy({ db: db("a:/data", on("n1")) });
  addCopy("n2", "s_b");
  expect(deploy({ db: db("b:/data") })).toContain("will stay pending");
  expect(tasksOf()[0]?.status.err).toContain("shoal volume move s_b --from host-n2 --node host-n1");
  expect(s.view.volumesByName("s_b")).toHaveLength(1);
  expect(findUndecided(s.view, s.view.volumes())).toMatchObject([
    { isWaiting: true, text: "slot 1 is pinned to node host-n1, but volume s_b is on host-n2" },
  ]);
});

test.each<Partial<Volume>>([{ stale: { reason: "incomplete" } }, { loss: "missing" }])(
  "a new job or database does not start beside another's data that is %j",
  (set) => {
    deploy({ db: db() });
    const { id } = s.view.volumesByName("s_a")[0] ?? expect.unreachable();
    s.apply([{ type: "update", table: "volume", id, set }]);
    const job = db("a:/data", { mode: "replicated-job" }, "done:3");
    deploy({ db: db(), job, other: db("a:/data", {}, "ok:2") });
    const nodes = ["s_job", "s_other"].flatMap((name) => tasksOf(name).map(({ nodeId }) => nodeId));
    expect(nodes).toEqual([undefined, undefined]);
    expect(tasksOf("s_job")[0]?.status.err).toMatch(/shoal volume (accept|restore s_db --slot 1)/);
    deploy({ db: db(), apart: db("a:/data", on(id.startsWith("n1") ? "n2" : "n1"), "ok:3") });
    expect(tasksOf("s_apart")[0]?.status.state).toBe("running");
  },
);

test("a replaced copy cannot be accepted for a service that is gone", () => {
  deploy({ db: db("a:/data", on("n1")) });
  s.apply([record("n2", "s_a", { stale: { reason: "replaced" } })]);
  deploy({ web: { image: "ok:1" } });
  const copy = s.view.volume(volumeId({ nodeId: "n2", name: "s_a" })) ?? expect.unreachable();
  const options = { newId: "new", isForced: true, isAllowed: () => true };
  expect(() => planAcceptance(s.view, copy, options)).toThrow("deploy its service first");
});

test("a renamed service can return to the copy that its former self has left", () => {
  deploy({ db: db("a:/data", on("n1")) });
  const users = [{ serviceName: "s_db", slot: 1 }];
  s.apply([record("n2", "s_a", { stale: { reason: "moved", movedTo: "host-n1" }, users })]);
  deploy({ pg: db() });
  const copy = s.view.volume(volumeId({ nodeId: "n2", name: "s_a" })) ?? expect.unreachable();
  const options = { newId: "new", isForced: true, isAllowed: () => true };
  s.apply(planAcceptance(s.view, copy, options).actions);
  run(20);
  expect(tasksOf("s_pg")).toMatchObject([{ nodeId: "n2", status: { state: "running" } }]);
});

test("a database that is deployed again after its node's removal raises an alert", () => {
  deploy({ db: db("a:/data", on("n1")) });
  deploy({ web: { image: "ok:1" } });
  s.apply([{ type: "remove", table: "node", id: "n1" }]);
  deploy({ db: db() });
  expect(findUndecided(s.view, s.view.volumes())[0]?.text).toContain("has been removed");
});

test("a new database waits for the drained node that has its volume", () => {
  addCopy("n2", "s_a");
  setAvailability("n2", "drain");
  expect(deploy({ db: db() })).toContain("will stay pending");
  expect(tasksOf()[0]?.nodeId).toBeUndefined();
});

test.each(["s_a", "a-{{.Task.Slot}}"])(
  "a drained node guards the volume %s while a database needs it",
  (name) => {
    const guarded = () => guardedVolumesIn(s.view)("n1");
    const volumes = { a: { name } };
    const labels = { "shoal.stateful": "true" };
    const deployAs = (service: string, more: object) =>
      deploy(
        { [service]: db("a:/data", { ...on("n1"), ...more }) },
        { isStackFile: true, volumes },
      );
    deployAs("db", {});
    expect(guarded()).toEqual([]);
    deployAs("db", { labels });
    const names = [name.replace("{{.Task.Slot}}", "1")];
    expect(guarded()).toEqual(names);
    setAvailability("n1", "drain");
    for (const replicas of [1, 0, 1]) {
      deployAs("pg", { labels, replicas });
      expect(guarded()).toEqual(names);
    }
    deploy({ web: { image: "ok:1" } });
    expect(guarded()).toEqual([]);
  },
);

test.each<[Partial<Volume>, boolean]>([
  [{}, false],
  [{ stale: { reason: "incomplete" } }, true],
  [{ users: [{ serviceName: "s_db", slot: 1, hasLeft: true }] }, true],
  [{ users: [{ serviceName: "s_db", slot: 1, hasLeft: true, isAccepted: true }] }, true],
  [{ stale: { reason: "moved", movedTo: "host-n1" } }, false],
  [{ stale: { reason: "replaced" } }, true],
  [{ hasDevice: true }, false],
  [{ users: [{ serviceName: "s_db", slot: 1 }], loss: "missing" }, true],
  [{ name: "s_db_var-lib-data-0a1b2c-1" }, true],
  [{ name: "s_other" }, false],
])("another copy with %j is guarded: %p", ({ name = "s_a", ...more }, isGuarded) => {
  deploy({ db: db("a:/data", on("n1")) });
  s.apply([record("n2", name, more)]);
  expect(guardedVolumesIn(s.view)("n2")).toEqual(isGuarded ? [name] : []);
});

test.each<StoreAction>([
  { type: "update", table: "volume", id: "n1.s_a", set: { loss: "missing" } },
  { type: "update", table: "volume", id: "n1.s_a", set: { data: { id: "other", epoch: 1 } } },
  { type: "remove", table: "node", id: "n1" },
])("the source of a move is guarded once the current copy is gone: %j", (loss) => {
  deploy({ db: db("a:/data", on("n1")) });
  s.apply([record("n2", "s_a", { stale: { reason: "moved", movedTo: "host-n1" } })]);
  expect(guardedVolumesIn(s.view)("n2")).toEqual([]);
  s.apply([loss]);
  expect(guardedVolumesIn(s.view)("n2")).toEqual(["s_a"]);
});

test("both copies of any service's volume are guarded during a move, and its target afterwards", () => {
  deploy({ db: db("a:/data", on("n1")) }, { isStackFile: true });
  const guarded = () => ["n1", "n2"].map(guardedVolumesIn(s.view));
  s.apply([record("n2", "s_a", { users: [], stale: { reason: "incomplete" } })]);
  expect(guarded()).toEqual([[], []]);
  const details = { kind: "move" as const, sourceId: "n1", targetId: "n2", volumes: ["s_a"] };
  const move = { id: "move", details, title: "move", message: "", locks: [], fenced: [] };
  s.apply([{ type: "create", table: "operation", object: { ...move, state: "running" } }]);
  expect(guarded()).toEqual([["s_a"], ["s_a"]]);
  const { users, data } = s.view.volume("n1.s_a") ?? expect.unreachable();
  const stale = { reason: "moved" as const, movedTo: "host-n2" };
  s.apply([
    { type: "update", table: "operation", id: "move", set: { state: "done" } },
    { type: "update", table: "volume", id: "n1.s_a", set: { stale } },
    {
      type: "update",
      table: "volume",
      id: "n2.s_a",
      set: { users, ...(data && { data }) },
      unset: ["stale"],
    },
  ]);
  expect(guarded()).toEqual([[], ["s_a"]]);
});

test("any service's former volume is guarded, and would be missed, until its update has succeeded", () => {
  const options = { isStackFile: true } as const;
  deploy({ db: db("a:/data", on("n1")) }, options);
  expect(guardedVolumesIn(s.view)("n1")).toEqual([]);
  deploy({ db: db("b:/data", on("n1"), "crash:1") }, options);
  expect(guardedVolumesIn(s.view)("n1")).toEqual(["s_a"]);
  const report = { volumes: [{ name: "s_b" }], deleted: ["s_a"], listedAfter: s.view.index };
  const node = s.view.node("n1") ?? expect.unreachable();
  s.apply(planVolumeReport(s.view, node, report, { newId: "x", nowMs: s.nowMs() }).actions);
  expect(s.view.volume("n1.s_a")?.loss).toBe("missing");
  deploy({ db: db("b:/data", on("n1")) }, options);
  expect(guardedVolumesIn(s.view)("n1")).toEqual([]);
});

test("a volume stays guarded if its name has changed with that of its host", () => {
  deploy({ db: db("a:/data", on("n1")) }, { volumes: { a: { name: "a-{{.Node.Hostname}}" } } });
  s.apply([record("n2", "a-former", { users: [{ serviceName: "s_db", slot: 1, hasLeft: true }] })]);
  s.apply([record("n2", "a-unrelated")]);
  expect(guardedVolumesIn(s.view)("n2")).toEqual(["a-former"]);
});

test.each([[[]], [["a:/data"]]])(
  "a rollback to a changed template keeps the volume that has replaced an anonymous one (%j)",
  (volumes) => {
    const imagePaths = ["/data"];
    deploy(
      { db: db("a:/data", { labels: { "shoal.stateful": "true" } }) },
      volumes.length > 0 ? { imagePaths } : { isStackFile: true },
    );
    const { id, spec } = s.live("s_db");
    const ContainerSpec = { ...spec.TaskTemplate.ContainerSpec, Mounts: [] };
    const { "shoal.stateful": _, ...Labels } = spec.Labels ?? {};
    const bare = { ...spec, Labels, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } };
    s.apply([{ type: "remove", table: "service", id }]);
    run(20);
    s.apply([createServiceAction(s.view, "again", bare, s.nowMs())]);
    run(80);
    deploy(
      {
        db: { image: "ok:2", volumes, deploy: { resources: { reservations: { memory: "900G" } } } },
      },
      { imagePaths, runningPaths: imagePaths, seconds: 700 },
    );
    expect(s.live("s_db").spec.TaskTemplate.ContainerSpec).toMatchObject({
      Image: "ok:1",
      Mounts: [{ Target: "/data" }],
    });
  },
);

test("a task that ends learns which of its stateful service's volumes are new", () => {
  deploy({ db: { image: "ok:1", volumes: ["b:/old"] } }, { isStackFile: true });
  const [task = expect.unreachable()] = tasksOf();
  const kept = (desiredState: "running" | "shutdown") =>
    keptPathsOf(s.view, { ...task, desiredState });
  const next = { image: "ok:1", volumes: ["b:/old", "a:/data", "c:/read:ro"] };
  const options = { isStackFile: true as const, volumes: { a: {}, b: {}, c: {} } };
  deploy({ db: next }, options);
  expect(kept("shutdown")).toBeUndefined();
  deploy({ db: { ...next, deploy: { labels: { "shoal.stateful": "true" } } } }, options);
  expect([kept("running"), kept("shutdown")]).toEqual([undefined, ["/data"]]);
});

describe("a service whose files wait to move into a new volume", () => {
  const resources = { reservations: { memory: "900G" } };
  const labels = { "shoal.stateful": "true" };
  function deployPending(replicas: number, volumes: object = { a: {} }): void {
    deploy({ db: { image: "ok:1", deploy: { replicas } } }, { isStackFile: true });
    const ids = tasksOf().map(({ id }) => id);
    deploy(
      { db: db("a:/data", { resources, replicas, labels }, "ok:2") },
      { seconds: 20, volumes },
    );
    for (const id of ids) {
      const { status } = s.view.task(id) ?? expect.unreachable();
      const set = { status: { ...status, unlistedPaths: ["/data"] } };
      s.apply([{ type: "update", table: "task", id, set }]);
    }
  }

  test.each([1, 2])(
    "keeps that volume in a rollback, and stays stateful (%d replicas)",
    (replicas) => {
      deployPending(replicas);
      run(700);
      expect(s.live("s_db").spec).toMatchObject({
        Labels: labels,
        TaskTemplate: { ContainerSpec: { Image: "ok:1", Mounts: [{ Source: "s_a" }] } },
      });
    },
  );

  test("gets them back with its former file", () => {
    deployPending(1, { a: { driver_opts: { type: "none", o: "bind", device: "/mnt/a" } } });
    deploy({ db: { image: "ok:1" } }, { isStackFile: true });
    expect(tasksOf().flatMap((it) => volumesOf(it))).toMatchObject([
      { name: "s_db_data-bd4741-1" },
    ]);
  });

  test("cannot be renamed", () => {
    deployPending(1);
    expect(() => deploy({ store: db() })).toThrow("has not moved into volume s_a yet");
  });
});

test("the files of replicas that are not stateful are kept for the volumes of their image", () => {
  const services = { db: { image: "ok:1", deploy: { replicas: 2 } } };
  deploy(services, { isStackFile: true });
  const [task = expect.unreachable()] = tasksOf();
  const deployed = { replicas: 2, resources: { reservations: { memory: "900G" } } };
  deploy({ db: { image: "ok:1", deploy: deployed } }, { imagePaths: ["/data"], seconds: 20 });
  expect(keptPathsOf(s.view, { ...task, desiredState: "shutdown" })).toEqual(["/data"]);
  addCopy("n1", "s_db_data-bd4741-2");
  expect(guardedVolumesIn(s.view)("n1")).toEqual(["s_db_data-bd4741-2"]);
});

test("a deployment of the former name alone does not end the wait of the new one", () => {
  const options = { isStackFile: true as const, prune: false as const };
  deploy({ db: db() }, options);
  const { spec } = s.live("s_db");
  const [renamed, nowMs] = [{ ...spec, Name: "s_pg" }, s.nowMs()];
  const waits = withTakeovers(s.view, renamed, { deploymentId: "d", nowMs });
  s.apply([createServiceAction(s.view, "pg", renamed, nowMs, waits)]);
  deploy({ db: db("a:/data", {}, "ok:2") }, options);
  expect(tasksOf("s_pg")).toMatchObject([{ status: { state: "pending" } }]);
});

test("a task keeps its files if its service is removed just after it has become stateful", () => {
  deploy({ db: { image: "ok:1" } }, { isStackFile: true });
  const [{ id, serviceId, status } = expect.unreachable()] = tasksOf();
  const container = { id: "c1", pid: 1, exitCode: 0 };
  s.apply([{ type: "update", table: "task", id, set: { status: { ...status, container } } }]);
  deploy({ db: { image: "ok:1" } }, { imagePaths: ["/data"], seconds: 0 });
  s.apply(planVolumeUsers({ view: s.view, nowMs: s.nowMs(), random: s.tools().random }).actions);
  s.apply([{ type: "remove", table: "service", id: serviceId }]);
  const task = s.view.task(id) ?? expect.unreachable();
  expect(keptPathsOf(s.view, { ...task, desiredState: "remove" })).toEqual(["/data"]);
});

test("a stand-in is guarded until a task has run on the volume that replaces it", () => {
  const name = "s_db_data-bd4741-1";
  addCopy("n1", name);
  const resources = { reservations: { memory: "900G" } };
  deploy({ db: db("a:/data", { ...on("n1"), resources }) }, { seconds: 20 });
  expect(guardedVolumesIn(s.view)("n1")).toEqual([name]);
  deploy({ db: db("a:/data", on("n1")) });
  expect(guardedVolumesIn(s.view)("n1")).toEqual(["s_a"]);
});

test("the advice for a drained node takes the data along", () => {
  deploy({ db: db("a:/data", on("n1")) });
  setAvailability("n1", "drain");
  run(20);
  expect(tasksOf()[0]?.status.err).toContain("--node NODE --with-data");
});

test("a slot waits if its volume's name has changed with that of its host", () => {
  const volumes = { a: { name: "renamed-{{.Node.Hostname}}" } };
  deploy({ db: db("a:/data", on("n1")) }, { volumes });
  const { description = expect.unreachable() } = s.view.node("n1") ?? {};
  const set = { description: { ...description, Hostname: "renamed" } };
  s.apply([{ type: "update", table: "node", id: "n1", set }]);
  deploy({ db: db("a:/data", {}, "ok:2") }, { volumes });
  expect(tasksOf()[0]?.status.err).toContain("has its data in volume renamed-host-n1");
});

test("a slot whose volumes a decision has put on two nodes has an alert", () => {
  deploy({ db: { image: "ok:1", volumes: ["a:/a", "b:/b"] } }, { isStackFile: true });
  const { nodeId = "" } = tasksOf()[0] ?? {};
  const other = nodeId === "n1" ? "n2" : "n1";
  for (const Availability of ["drain", "active"] as const) {
    setAvailability(nodeId, Availability);
    run(20);
  }
  for (const [id, name] of [
    [nodeId, "s_a"],
    [other, "s_b"],
  ] as const) {
    const copy = s.view.volume(volumeId({ nodeId: id, name })) ?? expect.unreachable();
    s.apply(
      planAcceptance(s.view, copy, { newId: id, isForced: true, isAllowed: () => true }).actions,
    );
    run(20);
  }
  expect(findUndecided(s.view, s.view.volumes())).toMatchObject([
    { isWaiting: true },
    { isWaiting: true },
  ]);
});

test("renamed services with one volume name follow their constraints", () => {
  deploy({ a: db("a:/data", on("n1")), b: db("a:/data", on("n2")) });
  deploy({ c: db("a:/data", on("n1")), d: db("a:/data", on("n2")) });
  expect(["s_c", "s_d"].map((name) => tasksOf(name)[0]?.nodeId)).toEqual(["n1", "n2"]);
});

test("a constraint does not put a renamed database on a worker's copy", () => {
  deploy({ db: db("a:/data", on("n1")), worker: db("a:/data", on("n2"), "ok-too:1") });
  deploy({ pg: db("a:/data", on("n2")) });
  expect(tasksOf("s_pg")[0]?.status.err).toContain("pinned to node host-n1");
});

test("a renamed database does not take the copy of a worker whose task ends later", () => {
  const stateful = db("a:/data", { ...on("n1"), labels: { "shoal.stateful": "true" } });
  deploy({ db: stateful, worker: db("a:/data", on("n2")) }, { isStackFile: true });
  const [{ id } = expect.unreachable()] = tasksOf();
  deploy({ other: { image: "ok:1" } }, { seconds: 0 });
  s.apply([{ type: "remove", table: "task", id }]);
  deploy({ pg: db() });
  expect(tasksOf("s_pg")[0]?.status.err).toContain("shoal slots move s_pg 1 --node host-n1");
});

test("a renamed service waits until a user says whose copy it continues", () => {
  deploy({ a: db("a:/data", on("n1")), b: db("a:/data", on("n2")) });
  expect(deploy({ c: db() })).toContain("will stay pending");
  expect(tasksOf("s_c")[0]?.status.err).toContain("shoal slots move s_c 1 --node host-n1");
  expect(findUndecided(s.view, s.view.volumes())).toMatchObject([{ isWaiting: true }]);
  const { id } = s.live("s_c");
  const [task = expect.unreachable()] = tasksOf("s_c");
  expect(
    volumeObstacles(s.view, task)?.(s.view.node("n1") ?? expect.unreachable()),
  ).toBeUndefined();
  s.apply([{ type: "update", table: "service", id, set: { slots: { 1: { nodeId: "n1" } } } }]);
  run(20);
  expect(tasksOf("s_c")).toMatchObject([{ nodeId: "n1", status: { state: "running" } }]);
  expect(findUndecided(s.view, s.view.volumes())).toEqual([]);
});

test("a renamed project does not run beside itself on an external volume", () => {
  const volumes = { a: { name: "pgdata", external: true } };
  deploy({ db: db() }, { volumes });
  expect(() => deploy({ db: db() }, { volumes, name: "t" })).toThrow("at the same time as s_db");
});

test("two stacks' database servers can have a part of one share each", () => {
  const target = "/var/lib/postgresql/data";
  for (const name of ["s", "t"]) {
    const server = db({ type: "volume", source: "a", target, volume: { subpath: name } });
    deploy({ db: server }, { name, volumes: NFS, isStackFile: true });
  }
  expect(tasksOf("t_db")).toMatchObject([{ status: { state: "running" } }]);
  const part = (subpath: string, at: string) => ({
    type: "volume",
    source: "a",
    target: at,
    volume: { subpath },
  });
  const twin = { ...db(), volumes: [part("conf", "/etc/pg"), part("s", target)] };
  const options = { name: "u", volumes: NFS, isStackFile: true } as const;
  expect(() => deploy({ db: twin }, options)).toThrow("same time as s_db");
});

test.each([
  { name: "shared" },
  { driver_opts: { type: "none", o: "bind", device: "/srv/db" } },
  { driver_opts: { type: "nfs", o: "addr=nas", device: ":/db" } },
])(
  "a renamed stack does not run a second database server on %j, even if that is not stateful",
  (a) => {
    const options = { volumes: { a }, isStackFile: true } as const;
    const [server, files] = [db("a:/var/lib/postgresql/data"), db("a:/uploads")];
    deploy({ db: server, files }, options);
    expect(() => deploy({ db: server }, { ...options, name: "t" })).toThrow("same time as s_db");
    expect(() => deploy({ files }, { ...options, name: "t" })).not.toThrow();
  },
);

describe("a database whose storage does not depend on its volume's name", () => {
  const device = (path: string) => ({ driver_opts: { type: "none", o: "bind", device: path } });
  const volumes = { a: device("/srv/db"), b: device("/srv/db/"), c: {}, d: {} };

  test.each(["a:/data", "/srv/db:/data"])("does not run beside itself on %s", (mount) => {
    deploy({ db: db(mount, on("n1")) }, { volumes });
    const problem = "write to /srv/db at the same time as s_db";
    expect(() => deploy({ db: db(mount) }, { volumes, name: "t" })).toThrow(problem);
    expect(() => deploy({ pg: db("b:/data") }, { volumes, prune: false })).toThrow(problem);
    expect(() => deploy({ db: db(mount, on("n2")) }, { volumes, name: "t" })).not.toThrow();
  });

  test.each([
    ["db", { name: "t" }],
    ["pg", { prune: false as const, file: "pg.yaml" }],
  ])(
    "shares a host directory with %s, which has other data too, only if asked to",
    (name, options) => {
      const service = (volume: string, labels = {}) => ({
        ...db("", { labels }),
        volumes: [volume, "/srv/a:/a"],
      });
      deploy({ db: service("c:/data") }, { volumes });
      const second = (labels = {}) =>
        deploy({ [name]: service("d:/data", labels) }, { volumes, ...options });
      expect(() => second()).toThrow("/srv/a at the same time as s_db");
      expect(() => second({ "shoal.host-directories": "any" })).not.toThrow();
    },
  );

  test.each([
    ["a:/data", {}],
    ["/srv/db:/data", {}],
    ["n:/data", { isStackFile: true }],
  ] as const)("is not brought to its other stack's copy of %s later", (mount, more) => {
    const options = { volumes: { ...volumes, n: { name: "named" } }, name: "t", ...more };
    deploy({ db: db(mount, on("n1")) }, { volumes: options.volumes });
    for (const placement of [on("n2"), {}]) deploy({ db: db(mount, placement) }, options);
    const spec = s.live("t_db");
    const obstacleOn = (id: string) =>
      volumeObstacles(s.view, nextTaskOf(spec, 1))?.(s.view.node(id) ?? expect.unreachable())?.text;
    expect([obstacleOn("n1"), obstacleOn("n2")]).toEqual([
      expect.stringContaining("service s_db writes to"),
      undefined,
    ]);
    if (!("isStackFile" in more)) return;
    deploy({ db: db(mount, on("n1")) }, options);
    expect(s.view.tasksByService(spec.id).filter((it) => it.nodeId === "n1")).toEqual([]);
    expect(
      undecided()
        .map(({ fix }) => fix)
        .join(),
    ).toContain("shoal.run-beside=t_db");
  });

  test("does not start beside its other stack on a node that both get at once", () => {
    const options = { volumes: { a: { name: "named" } }, isStackFile: true as const };
    const on = (role: string) => ({
      labels: { "shoal.stateful": "true" },
      placement: { constraints: [`node.labels.${role}==1`] },
    });
    for (const name of ["s", "t"]) deploy({ db: db("a:/data", on(name)) }, { ...options, name });
    const { id, spec } = s.view.node("n1") ?? expect.unreachable();
    const Labels = { s: "1", t: "1" };
    s.apply([{ type: "update", table: "node", id, set: { spec: { ...spec, Labels } } }]);
    run(60);
    const running = s.view.tasks().filter(({ status }) => status.state === "running");
    expect(running.map(({ serviceName }) => serviceName)).toEqual(["s_db"]);
    expect(undecided().map(({ fix }) => fix)).toEqual([expect.stringContaining("run-beside=t_db")]);
  });

  test("follows its stopped other stack to a volume that has yet to be reported", () => {
    const options = { volumes: { a: { name: "named" } }, seconds: 0 };
    for (const replicas of [1, 0]) {
      deploy({ db: db("a:/data", { replicas, ...on("n2") }) }, options);
      s.run(30);
    }
    deploy({ db: db() }, { ...options, name: "t" });
    s.run(30);
    expect(tasksOf("t_db")).toMatchObject([{ nodeId: "n2" }]);
  });

  test("does not return to a copy that its other stack has taken over", () => {
    const options = { volumes: { a: { name: "named" } } };
    for (const replicas of [1, 0])
      deploy({ db: db("a:/data", { replicas, ...on("n1") }) }, options);
    deploy({ db: db("a:/data", on("n1")) }, { ...options, name: "t" });
    for (const id of ["n2", "n1"]) deploy({ db: db("a:/data", on(id)) }, options);
    const running = s.view.tasks().filter(({ status }) => status.state === "running");
    expect(running.map(({ serviceName }) => serviceName)).toEqual(["t_db"]);
  });

  test("is not joined by a service outside any stack", () => {
    deploy({ db: db() }, { volumes });
    const { spec } = s.live("s_db");
    const plain = { ...spec, Name: "old", Labels: { "shoal.stateful": "true" } };
    expect(() => refuseForeignTwin(s.view, plain)).toThrow("at the same time as s_db: remove s_db");
  });

  test("does not run beside itself on a device if its image has changed too", () => {
    deploy({ db: db() }, { volumes });
    const renamed = () => deploy({ db: db("a:/data", {}, "ok-too:1") }, { volumes, name: "t" });
    expect(renamed).toThrow("at the same time as s_db");
  });

  test("does not run beside itself on a host directory if its image declares a volume", () => {
    const options = { volumes, imagePaths: ["/config"] };
    const services = { db: db("/srv/db:/data") };
    deploy(services, options);
    expect(() => deploy(services, { ...options, name: "t" })).toThrow("at the same time as s_db");
  });

  test("may share a device with another program", () => {
    const app = (image: string) => ({ app: { image, volumes: ["c:/data", "a:/media"] } });
    deploy(app("ok:1"), { volumes });
    expect(() => deploy(app("ok-too:1"), { volumes, name: "t" })).not.toThrow();
    const player = { app: db("a:/media", {}, "ok-three:1") };
    expect(() => deploy(player, { volumes, name: "u" })).not.toThrow();
  });
});

describe("with --no-prune, another program on the volume of a database", () => {
  const other = db("a:/other", {}, "ok-too:1");
  beforeEach(() => void deploy({ db: db("a:/data", on("n1")) }));

  test("is refused if it has taken the database's place in the file, also later", () => {
    const replace = () => deploy({ pg: other }, { prune: false });
    expect(replace).toThrow("remove s_db first");
    deploy({ pg: db("b:/other", {}, "ok-too:1") }, { prune: false });
    expect(replace).toThrow("remove s_db first");
  });

  test.each<[string, object, Options]>([
    ["the file lists both", { db: db("a:/data", on("n1")), other }, {}],
    ["only its profile leaves the database out", { db: { ...db(), profiles: ["db"] }, other }, {}],
    ["it comes from another file", { other }, { file: "sidecar.yaml" }],
    ["it only reads", { other: { ...other, volumes: ["a:/other:ro"] } }, {}],
  ])("is deployed if %s", (_case, services, options) => {
    expect(() => deploy(services, { ...options, prune: false })).not.toThrow();
  });
});

describe("a database and its former self outside the stack", () => {
  const volumes = { a: { name: "pgdata", external: true }, b: {} };
  const TWIN = "at the same time as s_db";
  const renamed = (services: object) => () => deploy(services, { volumes, name: "t" });
  const change = (name: string, spec: Partial<ServiceSpec>) => {
    const { id, spec: old } = s.live(name);
    s.apply([{ type: "update", table: "service", id, set: { spec: { ...old, ...spec } } }]);
  };
  beforeEach(() => void deploy({ db: db("a:/data", on("n1")) }, { volumes }));

  test("do not both write if the image or the service's name has changed too", () => {
    expect(renamed({ db: db("a:/data", {}, "ok-too:1") })).toThrow(TWIN);
    expect(renamed({ pg: db() })).toThrow(TWIN);
  });

  test("do not both write if the volume is added later", () => {
    renamed({ db: db("b:/data") })();
    expect(renamed({ db: db() })).toThrow(TWIN);
  });

  test("do not both write if the former one is scaled up from 0", () => {
    change("s_db", { Mode: { Replicated: { Replicas: 0 } } });
    renamed({ db: db() })();
    expect(() => deploy({ db: db() }, { volumes })).toThrow("at the same time as t_db");
  });

  test("do not both write if the former one has no stack, and is not stateful", () => {
    change("s_db", { Labels: {} });
    expect(renamed({ db: db() })).toThrow("remove s_db first");
  });

  test("are told from another program, a reader, and a service on another node", () => {
    const worker = { ...db(), command: ["work"] };
    expect(renamed({ worker, db: db("a:/data:ro") })).not.toThrow();
    expect(() => deploy({ db: db("a:/data", on("n2")) }, { volumes, name: "u" })).not.toThrow();
  });

  test("are told from another project's service that has only the name in common", () => {
    expect(renamed({ db: db("a:/other") })).toThrow(TWIN);
    expect(renamed({ db: db("a:/other", {}, "ok-too:1") })).not.toThrow();
  });

  test("can be updated if both write already", () => {
    renamed({ db: db("b:/data") })();
    change("t_db", { TaskTemplate: s.live("s_db").spec.TaskTemplate });
    expect(renamed({ db: db("a:/data", {}, "ok:2") })).not.toThrow();
  });
});

test("a renamed service does not start without its image's volume", () => {
  const options = { imagePaths: ["/data"] };
  deploy({ db: { image: "ok:1" } }, options);
  expect(() => deploy({ pg: { image: "ok:2", command: "pg" } }, options)).toThrow(
    "would start empty at /data",
  );
});

test("renamed services stay with their host directories", () => {
  const [pg, redis] = [db("/srv:/data"), db("/srv:/data", {}, "ok-too:1")];
  const first = { a: { ...pg, deploy: on("n2") }, b: { ...redis, deploy: on("n1") } };
  deploy(first);
  deploy({ c: pg, d: redis });
  expect(["s_c", "s_d"].map((name) => tasksOf(name)[0]?.nodeId)).toEqual(["n2", "n1"]);
});

test("a renamed service stays with its host directory if its command changes too", () => {
  deploy({ a: db("/srv:/data", on("n2")) });
  deploy({ c: { ...db("/srv:/data"), command: "serve --more" } });
  expect(tasksOf("s_c")[0]?.nodeId).toBe("n2");
});

test("an automatic rollback leaves a subpath on which no container could start", () => {
  deploy({ db: db() });
  const part = { type: "volume", source: "a", target: "/data", volume: { subpath: "typo" } };
  deploy({ db: db(part, {}, "unstartable") }, { seconds: 200 });
  expect(s.outcomes()).toBe("converged failed converged");
});

test("a rollback does not return to another subpath", () => {
  const at = (subpath: string) =>
    db({ type: "volume", source: "a", target: "/d", volume: { subpath } });
  deploy({ db: at("16") });
  deploy({ db: at("17") });
  expect(() => s.rollBack()).toThrow("would lose sight of its data in volume s_a/17");
});

test.each(["removed", "scaled to 0"])(
  "a rollback does not take a service that was %s back to a volume",
  (how) => {
    const web = { image: "ok:1" };
    deploy({ db: db(), web });
    deploy({ db: db("b:/data"), web });
    const service = s.live("s_db");
    const spec = { ...service.spec, Mode: { Replicated: { Replicas: 0 } } };
    const options = { version: service.version, nowMs: s.nowMs() };
    s.apply([
      how === "removed"
        ? { type: "remove", table: "service", id: service.id }
        : updateAction(s.view, service, spec, options),
    ]);
    run(20);
    expect(() => s.rollBack()).toThrow("would lose sight of its data in volume s_b");
  },
);

test("a rollback does not take a service on a drained node back to a volume", () => {
  deploy({ db: db("a:/data", on("n1")) });
  deploy({ db: db("b:/data", on("n1")) });
  setAvailability("n1", "drain");
  run(20);
  expect(() => s.rollBack()).toThrow("would lose sight of its data in volume s_b");
  const service = s.live("s_db");
  const options = { version: service.version, nowMs: s.nowMs() };
  expect(() => rollbackAction(s.view, service, options)).toThrow("its data in s_b");
});

test.each(["db", "pg"])("a rollback unpins %s only while its data is within reach", (name) => {
  deploy({ db: db() }, { isStackFile: true });
  deploy({ [name]: db() });
  const { nodeId = "" } = tasksOf(`s_${name}`)[0] ?? {};
  setAvailability(nodeId, "drain");
  run(20);
  expect(() => s.rollBack()).toThrow(`slot 1 could start without its data on host-${nodeId}`);
  setAvailability(nodeId, "active");
  run(20);
  s.rollBack();
  run(40);
  expect(tasksOf()[0]?.nodeId).toBe(nodeId);
});

test("a rollback unpins a slot with a host directory only if its constraints hold it", () => {
  deploy({ db: db("/srv/db:/data") }, { isStackFile: true });
  deploy({ db: db("/srv/db:/data") });
  expect(() => s.rollBack()).toThrow("would no longer be stateful");
  const pinned = { db: db("/srv/db:/data", on(tasksOf()[0]?.nodeId ?? "")) };
  deploy(pinned, { isStackFile: true });
  deploy(pinned);
  expect(() => s.rollBack()).not.toThrow();
});

test.each([0, 1])("a twin that its file runs %d times waits only if it is parked", (replicas) => {
  const stateful = (count: number) =>
    db("a:/data", { replicas: count, labels: { "shoal.stateful": "true" } });
  deploy({ db: stateful(replicas), pg: stateful(1) });
  const { id, spec } = s.live("s_db");
  const scaled = (Replicas: number) => ({ ...spec, Mode: { Replicated: { Replicas } } });
  s.apply([{ type: "update", table: "service", id, set: { spec: scaled(0) } }]);
  const request = { nowMs: s.nowMs() };
  expect(withTakeovers(s.view, scaled(1), request).takeovers ?? []).toHaveLength(1 - replicas);
});

test("with --no-prune, a new name does not start without the volume of its image", () => {
  const options = { imagePaths: ["/data"], prune: false as const };
  const pg = { image: "ok:1", deploy: { labels: { "shoal.stateful": "true" } } };
  deploy({ db: pg }, options);
  expect(() => deploy({ pg }, options)).toThrow("would start without volume s_db_data");
  expect(() => deploy({ db: pg, pg }, options)).not.toThrow();
});

test("no automatic rollback brings back a service that is removed during a deployment", () => {
  deploy({ db: db(), web: { image: "ok:1" } });
  deploy({ db: db(), web: { image: "ok:2" } }, { seconds: 1 });
  s.apply([{ type: "remove", table: "service", id: s.live("s_db").id }]);
  run(80);
  expect(s.stack().revisions.at(-1)).toMatchObject({
    number: 2,
    failure: { rollbackError: expect.stringContaining("has removed service s_db") },
  });
  expect(s.view.serviceByName("s_db")).toBeUndefined();
});

test("an automatic rollback does not unpin a slot whose data is out of reach", () => {
  deploy({ db: db(), web: { image: "ok:1" } }, { isStackFile: true });
  const { nodeId = "" } = tasksOf()[0] ?? {};
  deploy({ db: db(), web: { image: "ok:1" }, late: { image: "crash:1" } }, { seconds: 1 });
  setAvailability(nodeId, "drain");
  run(200);
  const { failure } = s.stack().revisions.at(-1) ?? {};
  expect(failure?.rollbackError).toContain("would no longer be stateful");
  expect(tasksOf().map((it) => it.status.state)).toEqual(["pending"]);
});

const withVolumes = (...volumes: string[]) => ({ image: "ok:1", volumes });

test.each(["db", "pg"])("a rollback that swaps two volumes of %s needs force", (name) => {
  deploy({ db: withVolumes("a:/x", "b:/y") });
  deploy({ [name]: withVolumes("a:/y", "b:/x") });
  expect(() => s.rollBack()).toThrow(`service s_${name} would see other data at /`);
  expect(s.rollBack({ mayLeaveData: true }).warnings.join()).toContain("would see other data");
});

test("a service's rollback does not swap two volumes, but may change the path of one", () => {
  const rollBack = () => {
    const service = s.live("s_db");
    return rollbackAction(s.view, service, { version: service.version, nowMs: s.nowMs() });
  };
  deploy({ db: withVolumes("a:/x", "b:/y") });
  deploy({ db: withVolumes("a:/y", "b:/x") });
  expect(rollBack).toThrow("would see other data at /");
  deploy({ db: withVolumes("a:/z", "b:/x") });
  expect(rollBack).not.toThrow();
  expect(() => s.rollBack()).not.toThrow();
});

test("a rollback names the later data of a revision that Docker's command has left", () => {
  for (const volume of ["a:/data", "b:/data"]) deploy({ db: db(volume) });
  const { spec, specVersion: version } = s.live("s_db");
  const mistyped = withMounts(spec, [{ Type: "volume", Source: "typo", Target: "/data" }]);
  s.apply([updateAction(s.view, s.live("s_db"), mistyped, { version, nowMs: s.nowMs() })]);
  run(60);
  expect(() => s.rollBack()).toThrow("Revision 2 has later data in s_b");
});

test("Docker's commands do not rename a project's service away from its image's volume", () => {
  deploy({ db: { image: "ok:1" } }, { imagePaths: ["/data"] });
  const { id, spec } = s.live("s_db");
  s.apply([{ type: "remove", table: "service", id }]);
  const renamed = { ...withMounts(spec, []), Name: "s_app", Labels: { [STACK_LABEL]: "s" } };
  expect(() => checkFormerVolumes(s.view, renamed)).toThrow("would start empty");
});

test("Docker's commands warn if they rename a database together with its volume", () => {
  deploy({ db: db() });
  const { id, spec } = s.live("s_db");
  s.apply([{ type: "remove", table: "service", id }]);
  const warningsOf = (Source: string) =>
    replacedDataWarnings(s.view, {
      ...withMounts(spec, [{ Type: "volume", Source, Target: "/data" }]),
      Name: "s_pg",
    });
  expect(["s_a", "s_b"].map(warningsOf)).toEqual([[], [expect.stringContaining("data of s_db")]]);
});

test.each([{ replicas: 3 }, { mode: "global" }])(
  "a new name with one replica warns of the copies of %j",
  (mode) => {
    deploy({ web: db("a:/data", mode) });
    expect(deploy({ app: db() })).toContain("without the files in volume s_a on 1 of the nodes");
  },
);

test("the rollback of a rename to a global service raises an alert for its other copies", () => {
  deploy({ web: db() });
  deploy({ app: db("a:/data", { mode: "global" }), bad: { image: "crash:1" } }, { seconds: 200 });
  expect(s.outcomes()).toBe("converged failed converged");
  const texts = findUndecided(s.view, s.view.volumes()).map(({ text }) => text);
  expect(texts).toEqual([expect.stringContaining("has removed that replica")]);
});

test("the rollback of a swap that never started raises no alert", () => {
  deploy({ x: db("a:/data", on("n1")), y: db("b:/data", on("n2")) });
  deploy({ x: db("b:/data"), y: db("a:/data") });
  run(900);
  expect([s.outcomes(), findUndecided(s.view, s.view.volumes())]).toEqual([
    expect.stringMatching(/converged$/),
    [],
  ]);
});

test("an automatic rollback that undoes a rename raises an alert for the new volume", () => {
  deploy({ db: db(), web: { image: "ok:1" } });
  deploy({ pg: db("b:/data", {}, "crash:3"), web: { image: "ok:1" } });
  run(900);
  expect(findUndecided(s.view, s.view.volumes())).toMatchObject([
    { text: expect.stringContaining("s_db.1 has written to volume s_b") },
  ]);
});

test("a new writer waits for one that keeps the volume only to read it", () => {
  deploy({ db: db() });
  const [task = expect.unreachable()] = tasksOf();
  const service = s.live("s_db");
  const spec = structuredClone(service.spec);
  for (const mount of spec.TaskTemplate.ContainerSpec.Mounts ?? []) mount["ReadOnly"] = true;
  s.apply([{ type: "update", table: "service", id: service.id, set: { spec } }]);
  const next = { ...task, serviceId: "other", serviceName: "s_other" };
  const node = s.view.node(task.nodeId ?? "") ?? expect.unreachable();
  expect(volumeObstacles(s.view, next)?.(node)?.text).toContain("still in use by a task");
});

test.each([
  ["stateful", db()],
  ["read-only", db("a:/data:ro")],
])(
  "a new database avoids the copy to which a reader has failed over, beside a %s service",
  (_title, former) => {
    const reader = db("a:/data:ro", {}, "ok-too:1");
    deploy({ db: db(), reader });
    setAvailability(tasksOf()[0]?.nodeId ?? "", "drain");
    deploy({ db: former, reader, pg: db("a:/data", {}, "ok:3") });
    expect(tasksOf("s_reader")[0]?.status.state).toBe("running");
    expect(tasksOf("s_pg")[0]?.status.err).toContain("shoal slots move s_pg 1");
  },
);

test("a rollback does not leave the volume on which a removed service ran in a failed revision", () => {
  const options = { isStackFile: true as const };
  deploy({ db: db(), web: { image: "ok:1" } }, options);
  deploy({ db: db("b:/data"), web: { image: "crash:1" } }, options);
  s.apply([{ type: "remove", table: "service", id: s.live("s_db").id }]);
  expect(() => s.rollBack()).toThrow("would lose sight of its data in volume s_b");
});

test("rejected tasks do not displace the last one that has an image's volume", () => {
  deploy({ db: { ...db(), restart: "always" } });
  const [{ id, nodeId = "", status } = expect.unreachable()] = tasksOf();
  const ended = { ...status, state: "failed" as const, unlistedPaths: ["/v"] };
  s.apply([{ type: "task-status", id, nodeId, status: ended }]);
  const { spec, id: serviceId } = s.live("s_db");
  const TaskTemplate = {
    ...spec.TaskTemplate,
    ContainerSpec: { ...spec.TaskTemplate.ContainerSpec, Image: "missing:1" },
  };
  s.apply([
    { type: "update", table: "service", id: serviceId, set: { spec: { ...spec, TaskTemplate } } },
  ]);
  run(600);
  expect(s.view.task(id)?.desiredState).toBe("shutdown");
});

test("the alert offers the newest of the copies that a slot has left", () => {
  deploy({ db: db("a:/data", on("n1")) }, { isStackFile: true });
  const users = [{ serviceName: "s_db", slot: 1, hasLeft: true as const }];
  s.apply([
    record("n2", "s_a", { users, hostname: "newer", data: { id: "d", epoch: 2 } }),
    record("n3", "s_a", { users, hostname: "older", stale: { reason: "replaced" } }),
  ]);
  expect(findUndecided(s.view, s.view.volumes())).toMatchObject([
    { text: expect.stringContaining("on newer") },
  ]);
});

test("a renamed service waits for its former self, whatever path leads to their directory", () => {
  deploy({ a: db("/srv/db:/data") });
  const [task = expect.unreachable()] = tasksOf("s_a");
  deploy({ b: db("/srv/link:/data") });
  const view = { ...s.view, tasks: () => [{ ...task, desiredState: "remove" as const }] };
  const [next = expect.unreachable()] = tasksOf("s_b");
  const node = s.view.node("n1") ?? expect.unreachable();
  expect(volumeObstacles(view, next)?.(node)?.text).toContain("/srv/db is still in use");
});

test("the target of a cancelled move is not data that a slot has left", () => {
  deploy({ db: db("a:/data", on("n1")) });
  const data = { id: "d", epoch: 1 };
  const users = [{ serviceName: "s_db", slot: 1, hasLeft: true as const }];
  s.apply([
    { type: "update", table: "volume", id: "n1.s_a", set: { data } },
    record("n2", "s_a", { stale: { reason: "incomplete" }, data, users }),
  ]);
  expect(findUndecided(s.view, s.view.volumes())).toEqual([]);
});

test("an automatic rollback does not return to a volume that Docker's commands have left", () => {
  deploy({ db: db() });
  s.apply([{ type: "remove", table: "service", id: s.live("s_db").id }]);
  deploy({ db: db("b:/data", {}, "crash:1") });
  run(900);
  expect(s.stack().revisions.at(-1)?.failure?.rollbackError).toContain("would return to s_a");
});

test("a service's own rollback to another volume raises an alert", () => {
  const update = { update_config: { failure_action: "rollback", monitor: "60s" } };
  deploy({ db: db("a:/data", update) }, { isStackFile: true });
  deploy({ db: db("b:/data", update, "crash:30") }, { isStackFile: true });
  expect(findUndecided(s.view, s.view.volumes())[0]?.text).toContain("has written to volume s_b");
});

test("scaling down to one replica keeps slot 1, even while it restarts", () => {
  deploy({ db: db("a:/data", { replicas: 2 }) });
  const { id, nodeId = "" } = tasksOf().find(({ slot }) => slot === 1) ?? expect.unreachable();
  const status = { state: "failed" as const, atMs: s.nowMs(), message: "started" };
  s.apply([{ type: "task-status", id, nodeId, status }]);
  const service = s.live("s_db");
  const spec = { ...service.spec, Mode: { Replicated: { Replicas: 1 } } };
  s.apply([updateAction(s.view, service, spec, { version: service.version, nowMs: s.nowMs() })]);
  run(20);
  expect(tasksOf().map(({ slot }) => slot)).toEqual([1]);
});

test.each([
  ["is no longer stateful", db(), db(), { isStackFile: true as const }],
  [
    "at the same time",
    db(),
    db("a:/data", { replicas: 2, labels: { "shoal.stateful": "true" } }),
    {},
  ],
  [
    "can no longer run",
    db("a:/data", { mode: "global", ...on("n1") }),
    db("a:/data", { mode: "global", ...on("n2") }),
    {},
  ],
])("the plan warns: %s", (text, first, second, options) => {
  deploy({ db: first });
  expect(deploy({ db: second }, options)).toContain(text);
});

test("a volume on a disk cannot become an NFS share under its name", () => {
  deploy({ db: db() });
  expect(() => deploy({ db: db() }, { volumes: NFS })).toThrow("would have no effect");
});

test("rebalancing does not start a second writer on an NFS share", () => {
  deploy({ db: db() }, { volumes: NFS });
  expect(whyImmovable(s.view, s.live("s_db"))).toContain("two tasks would write");
});

test("a rollback does not leave a volume that an update has used before a later one failed", () => {
  const options = { isStackFile: true as const };
  deploy({ db: db() }, options);
  deploy({ db: db("b:/data", {}, "crash:30") }, options);
  setAvailability("n1", "drain");
  deploy({ db: db("b:/data", on("n1"), "ok:2") }, options);
  expect(dataInUse(s.view, s.live("s_db"))).toEqual(["s_b"]);
});

test("a renamed service does not start on a new volume that is named after it", () => {
  const volumes = { a: { name: "{{.Service.Name}}-{{.Task.Slot}}" } };
  deploy({ db: db() }, { volumes });
  expect(() => deploy({ pg: db() }, { volumes })).toThrow("name the volume s_db-{{.Task.Slot}},");
});

test("a slot that is pinned to the source of its volume's move is told how to get the data", () => {
  deployOnN2({ db: db() });
  const target = s.view.node("n1") ?? expect.unreachable();
  s.apply(handOver(s.view, { sourceId: "n2", target, names: ["s_a"], newId: "moved" }));
  deploy({ db: db("a:/data", { replicas: 0 }) });
  const slots = { 1: { nodeId: "n2" } };
  s.apply([{ type: "update", table: "service", id: s.live("s_db").id, set: { slots } }]);
  deploy({ db: db() }, { seconds: 10 });
  expect(undecided().map(({ fix }) => fix)).toEqual([
    expect.stringContaining("shoal volume move s_a --from host-n1 --node host-n2"),
  ]);
});

test.each(["a", "/srv/pg"])("a file does not take %s from a database without a label", (source) => {
  const path = "/var/lib/postgresql/data";
  const labels = { "shoal.stateful": "true" };
  deploy({ db: db(`${source}:${path}`, { labels }) });
  for (const imagePaths of [[], [path]])
    expect(() => deploy({ db: { image: "ok:1" } }, { imagePaths })).toThrow(
      `at ${path}: add that mount again`,
    );
  deploy({ db: db(`b:${path}`, { labels }) });
  deploy({ db: { image: "ok:1", deploy: { labels: { "shoal.start-on": path } } } });
  expect(s.live("s_db").spec.TaskTemplate.ContainerSpec.Mounts ?? []).toEqual([]);
});

const PG = "/var/lib/postgresql/data";
const SHM = { type: "tmpfs", target: "/dev/shm" };
test.each([
  [[`a:${PG}`, SHM], [SHM], true],
  [[`a:${PG}`, `b:${PG}/pg_wal`], [`b:${PG}/pg_wal`], true],
  [[`/srv/pg:${PG}:Z`], [], true],
  [[`a:${PG}`], ["b:/backups"], true],
  [["a:/var/lib/mysql", "b:/var/lib/mysql-files"], ["b:/var/lib/mysql-files"], true],
  [["a:/var/lib/mysql", "b:/var/lib/mysql-files"], ["a:/var/lib/mysql"], false],
  [[`a:${PG}`, "b:/var/lib/postgresql"], [`a:${PG}`], false],
  [[`a:${PG}`], ["b:/var/lib/postgresql"], false],
  [["a:/var/lib/postgresql"], [], true],
  [[`/srv/pg:${PG}:Z`], [`/srv/pg:${PG}:Z`], false],
  [[`a:${PG}`], [`a:${PG}:z`], false],
  [[`a:${PG}`], [{ type: "tmpfs", target: PG }], false],
  [[`a:${PG}`, "/srv/certs:/var/lib/postgresql/certs"], [`a:${PG}`], false],
  [["a:/data", "/srv/ca:/certs/postgres"], ["a:/data"], false],
])("a database's mounts go from %j to %j (refused: %p)", (from, to, isRefused) => {
  const labels = { "shoal.stateful": "true" };
  const file = (image: string, volumes: unknown[]) => () =>
    deploy({ db: { image, volumes, deploy: { labels } } }, { seconds: 10 });
  file("ok:1", from)();
  if (isRefused) expect(file("ok:2", to)).toThrow("add that mount again");
  else expect(file("ok:2", to)).not.toThrow();
});

test("a stack file's database keeps its mount, and another directory gets a warning", () => {
  const options = { isStackFile: true as const, seconds: 10 };
  deploy({ db: db(`/srv/a:${PG}`) }, options);
  expect(() => deploy({ db: { image: "ok:1" } }, options)).toThrow("add that mount again");
  expect(deploy({ db: db(`/srv/b:${PG}`) }, options)).toContain("gets /srv/b instead of /srv/a");
});

test.each([
  ["redis:8", "/data"],
  ["bitnami/postgresql:17", "/bitnami/postgresql"],
  ["postgres:17", PG],
])("%s keeps its mount at %s in a rename too, and while it is stopped", (image, path) => {
  const options = { isStackFile: true as const, seconds: 10 };
  for (const replicas of [1, 0]) {
    deploy({ db: db(`a:${path}`, { replicas }, image) }, options);
    for (const name of ["db", "store"])
      expect(() => deploy({ [name]: { image } }, options)).toThrow("add that mount again");
  }
  expect(() => deploy({ dump: { image, command: "dump" } }, options)).not.toThrow();
});

test.each([
  ["redis:8", "/data", "/usr/local/etc/redis"],
  ["mongo:8", "/data/db", "/opt/mongo-keyfile"],
  ["neo4j:5", "/data", "/var/lib/neo4j/import"],
  ["neo4j:5", "/var/lib/neo4j/data", "/var/lib/neo4j/plugins"],
  ["influxdb:3", "/var/lib/influxdb3", "/etc/influxdb3"],
  ["crunchy-postgres:17", "/pgdata", "/pgconf"],
  ["postgres:17", "/var/lib/postgresql/17/main", "/etc/postgresql"],
])("%s must keep %s, but not %s", (image, path, side) => {
  const options = { isStackFile: true as const, seconds: 10 };
  const file =
    (...volumes: string[]) =>
    () =>
      deploy({ db: { image, volumes } }, options);
  file(`a:${path}`, `/srv/side:${side}`)();
  expect(file(`/srv/side:${side}`)).toThrow("add that mount again");
  expect(file(`a:${path}`)).not.toThrow();
});

test("a renamed database may be joined by one of its image without a volume", () => {
  const options = { isStackFile: true as const, seconds: 10 };
  deploy({ db: db(`a:${PG}`) }, options);
  expect(() => deploy({ pg: db(`a:${PG}`), trial: { image: "ok:1" } }, options)).not.toThrow();
});

test.each<[string, Record<string, object>, Record<string, object>]>([
  ["a sidecar of its image", {}, { dump: { image: "ok:1", command: ["dump"] } }],
  ["a service that writes to its volume", { backup: { image: "ok:2", volumes: ["a:/in"] } }, {}],
])("a database is not renamed without its mount beside %s", (_, kept, added) => {
  const options = { isStackFile: true as const, seconds: 10 };
  deploy({ db: db(`a:${PG}`), ...kept }, options);
  expect(() => deploy({ pg: { image: "ok:1" }, ...kept, ...added }, options)).toThrow(
    "add that mount again",
  );
});

test("two databases are not renamed if one loses its mount", () => {
  const options = { isStackFile: true as const, seconds: 10 };
  deploy({ db1: db(`a:${PG}`), db2: db(`b:${PG}`) }, options);
  expect(() => deploy({ pg1: db(`a:${PG}`), pg2: { image: "ok:1" } }, options)).toThrow(
    "mounts s_b",
  );
});

test("Docker's commands do not rename a database without its mount", () => {
  deploy({ db: db(`a:${PG}`) }, { isStackFile: true, seconds: 10 });
  const { id, spec } = s.live("s_db");
  s.apply([{ type: "remove", table: "service", id }]);
  const renamed = { ...spec, Name: "s_pg" };
  expect(() => checkFormerVolumes(s.view, withMounts(renamed, []))).toThrow("add that mount again");
  expect(() => checkFormerVolumes(s.view, renamed)).not.toThrow();
});

const ONE_PER_NODE = { placement: { max_replicas_per_node: 1 } };

test.each<[string, object, object, boolean]>([
  ["one volume", {}, {}, true],
  ["one volume, with a hostname for each", { hostname: "db{{.Task.Slot}}" }, {}, true],
  ["one volume of each node", {}, ONE_PER_NODE, false],
  ["a directory for each", { environment: [`PGDATA=${PG}/{{ .Task.Slot }}`] }, {}, false],
  ["one volume, on request", {}, { labels: { "shoal.when-silent": "replace" } }, false],
])("a second database server on %s", (_, more, settings, isRefused) => {
  const file = (replicas: number) => () =>
    deploy(
      { db: { ...db(`a:${PG}`), ...more, deploy: { replicas, ...settings } } },
      { isStackFile: true, seconds: 10 },
    );
  file(1)();
  if (isRefused) expect(file(2)).toThrow("would run 2 database servers");
  else expect(file(2)).not.toThrow();
});

test.each([
  ["php:8-fpm", "/var/lib/mysql:/var/lib/mysql", false],
  ["mariadb:12", "/var/lib/mysql:/var/lib/mysql", true],
  ["shop-db:1", "a:/var/lib/mysql", true],
  ["acme/worker-redis:1", "a:/data", true],
  ["acme/redis-worker:1", "a:/data", false],
  ["redislabs/redismod:1", "a:/data", true],
  ["redis/redisinsight:2", "a:/data", false],
  [`redis/redisinsight@sha256:${"a".repeat(64)}`, "a:/data", false],
  ["acme/redis_worker:1", "a:/data", false],
  ["valkey/valkey:9", "a:/data", true],
])("two replicas of %s on %s are refused: %p", (image, volume, isRefused) => {
  const service = { image, volumes: [volume], deploy: { replicas: 2 } };
  const file = () => deploy({ db: service }, { isStackFile: true, seconds: 1 });
  if (isRefused) expect(file).toThrow("database servers");
  else expect(file).not.toThrow();
});

test("stateful slots may have one volume's name if they are pinned to different nodes", () => {
  deploy({ db: db(`a:${PG}`) }, { seconds: 10 });
  const service = s.live("s_db");
  const spec = { ...service.spec, Mode: { Replicated: { Replicas: 2 } } };
  const scale = (nodeId: string) => () =>
    refuseSecondServer(s.view, spec, { ...service, slots: { 1: { nodeId: "n1" }, 2: { nodeId } } });
  expect(scale("n1")).toThrow(/max_replicas_per_node: 1$/);
  expect(scale("n2")).not.toThrow();
});

test("one replica per node does not keep two database servers apart on a share", () => {
  deploy({ db: { ...db(`a:${PG}`), deploy: ONE_PER_NODE } }, { isStackFile: true, seconds: 10 });
  const service = s.live("s_db");
  const VolumeOptions = { DriverConfig: { Options: { type: "nfs", device: ":/a" } } };
  const spec = {
    ...withMounts(service.spec, [{ Type: "volume", Source: "nas", Target: PG, VolumeOptions }]),
    Mode: { Replicated: { Replicas: 2 } },
  };
  expect(() => refuseSecondServer(s.view, spec, service)).toThrow(
    /that name. If they are only clients/,
  );
  expect(() => refuseSecondServer(s.view, spec, { ...service, spec })).not.toThrow();
});

test.each([
  [`a:${PG}`, true],
  [`/srv/pg:${PG}`, true],
  [`/srv/pg{{.Task.Slot}}:${PG}`, false],
  ["a:/uploads", false],
])("scaling a service on %s warns of two servers: %p", (mount, isWarned) => {
  deploy({ db: db(mount) }, { isStackFile: true, seconds: 10 });
  const spec = { ...s.live("s_db").spec, Mode: { Replicated: { Replicas: 2 } } };
  expect(volumeWarnings(s.view, spec).join().includes("destroy each other's")).toBe(isWarned);
});

test("a renamed slot that is moved waits for its former name on an external share", () => {
  const options = { volumes: { a: { external: true, name: "pgdata" } }, seconds: 0 };
  deploy({ db: db(`a:${PG}`) }, options);
  s.run(30);
  const [{ id, nodeId = "", status } = expect.unreachable()] = tasksOf();
  s.apply([{ type: "task-status", id, nodeId, status: { ...status, remoteTargets: [PG] } }]);
  const down = { status: { state: "down", message: "", addr: "" } } as const;
  s.apply([{ type: "update", table: "node", id: nodeId, set: down }]);
  deploy({ pg: db(`a:${PG}`) }, options);
  s.run(60);
  const slots = moveSlot(s.live("s_pg"), 1, "n2");
  s.apply([{ type: "update", table: "service", id: s.live("s_pg").id, set: { slots } }]);
  s.run(60);
  expect(tasksOf("s_pg")[0]?.status.err).toContain("s_db may still write to pgdata on host-n1");
});

test("a volume that exists cannot get another device under its name", () => {
  const at = (device: string) => ({
    volumes: { a: { driver_opts: { type: "none", o: "bind", device } } },
  });
  deploy({ db: db() }, at("/mnt/a"));
  const directory = { path: "/mnt/a", id: "a", parents: [], isLocal: true };
  for (const { id } of s.view.volumes())
    s.apply([{ type: "update", table: "volume", id, set: { hasDevice: true, directory } }]);
  expect(() => deploy({ db: db() }, at("/mnt/b"))).toThrow("other storage than /mnt/b");
  expect(() => deploy({ db: db() })).toThrow("would stay in /mnt/a");
  deploy({ db: db() }, { volumes: { a: { external: true, name: "s_a" } } });
  deploy({ db: db() }, at("/mnt/a/"));
  for (const { id } of s.view.volumes())
    s.apply([{ type: "update", table: "volume", id, set: { loss: "missing" } }]);
  expect(() => deploy({ db: db() }, at("/mnt/b"))).toThrow("other storage than /mnt/b");
});

test.each([
  ["the bare mount point", { isLocal: true, inode: "9" }, true],
  ["another share", { isLocal: false, inode: "9" }, true],
  ["the same share", { isLocal: false, inode: "7" }, false],
  ["the exported directory", { isLocal: true, inode: "7" }, false],
  ["a share without stable inodes", { isLocal: false }, false],
])("a database that fails over from a share to %s", (_, found, isLeft) => {
  const volumes = { a: { driver_opts: { type: "none", o: "bind", device: "/mnt/a" } } };
  const failOver = (from: string, to: string) => {
    setAvailability(to, "active");
    setAvailability(from, "drain");
    run(30);
  };
  const report = (nodeId: string, rest: { isLocal: boolean; inode?: string }) => {
    const set = {
      hasDevice: true as const,
      directory: { path: "/mnt/a", id: nodeId, parents: [], ...rest },
    };
    s.apply([{ type: "update", table: "volume", id: `${nodeId}.s_a`, set }]);
  };
  deployOnN2({ db: db() }, { volumes, isStackFile: true });
  report("n2", { isLocal: false, inode: "7" });
  failOver("n2", "n1");
  report("n1", found);
  run(5);
  expect(findUndecided(s.view, s.view.volumes()).length).toBe(isLeft ? 1 : 0);
  failOver("n1", "n2");
  expect(placesOf()).toEqual([isLeft ? "pending " : "running n2"]);
  if (!isLeft) return;
  s.apply([{ type: "update", table: "volume", id: "n2.s_a", set: { loss: "other" } }]);
  const copy = s.view.volume("n2.s_a") ?? expect.unreachable();
  const options = { newId: "new", isForced: true, isAllowed: () => true };
  expect(() => planAcceptance(s.view, copy, options)).toThrow("its share is not mounted");
  expect(findUndecided(s.view, s.view.volumes()).map(({ fix }) => fix)).toContainEqual(
    expect.stringContaining("disk or share on host-n2 again"),
  );
});

test("a reader does not become the writer of the empty copy that its mount has created", () => {
  const up = db("b:/up", on("n2"));
  const reader = (mode: string) => ({
    ...withVolumes("a:/data", `b:/up${mode}`),
    deploy: on("n1"),
  });
  deploy({ db: reader(":ro"), up });
  expect(() => deploy({ db: reader("") })).toThrow("while s_up has its data on host-n2");
  const copy = s.view.volume("n1.s_b") ?? expect.unreachable();
  s.apply(
    planAcceptance(s.view, copy, { newId: "new", isForced: false, isAllowed: () => true }).actions,
  );
  deploy({ db: reader("") });
});

const upOn = (nodeId: string, mode = "") => ({
  ...withVolumes(`b:/up${mode}`),
  deploy: on(nodeId),
});
const dbOnN1 = (mode: string) => ({ ...withVolumes("a:/data", `b:/up${mode}`), deploy: on("n1") });

test("a writer returns to its own copy after a time as a reader", () => {
  for (const mode of ["", ":ro", ""]) deploy({ db: dbOnN1(mode), reader: upOn("n2", ":ro") });
  expect(s.outcomes()).toBe("converged converged converged");
});

test("a second reader does not make an empty copy count as data", () => {
  const reader = upOn("n1", ":ro");
  deploy({ db: dbOnN1(":ro"), up: upOn("n2"), reader });
  expect(() => deploy({ db: dbOnN1(""), reader })).toThrow("while s_up has its data on host-n2");
});

test("a job whose definition a rollback has restored runs with the next deployment, and only then", () => {
  const version = (job: string, image: string) => ({
    assets: { image: job },
    web: { image, depends_on: { assets: { condition: "service_completed_successfully" } } },
  });
  const runCount = () => s.started.filter((it) => it === "done:1").length;
  deploy(version("done:1", "ok:1"));
  deploy(version("done:2", "crash:1"));
  const counts = [runCount()];
  for (const _attempt of [1, 2]) {
    deploy(version("done:1", "ok:1"));
    counts.push(runCount());
  }
  expect(counts).toEqual([1, 2, 2]);
});

test.each([
  [{}, true],
  [{ isStackFile: true } as const, false],
])(
  "with %j, a task whose image's volume is anonymous waits for its node: %p",
  (options, isKept) => {
    deploy({ db: { image: "ok:1", restart: "always" } }, options);
    const [{ id, nodeId = "", status } = expect.unreachable()] = tasksOf();
    s.apply([{ type: "task-status", id, nodeId, status: { ...status, hasUnlistedData: true } }]);
    // Version 0.3.0 does not look for the volumes that images declare.
    const revisions = s.stack().revisions.map(({ hasImageVolumes: _has, ...rest }) => rest);
    s.apply([{ type: "update", table: "stack", id: s.stack().id, set: { revisions } }]);
    run(1);
    const { status: nodeStatus } = s.view.node(nodeId) ?? expect.unreachable();
    s.apply([
      {
        type: "update",
        table: "node",
        id: nodeId,
        set: { status: { ...nodeStatus, state: "down" } },
      },
    ]);
    run(60);
    expect(tasksOf().every((it) => it.nodeId === nodeId)).toBe(isKept);
    s.apply([{ type: "update", table: "node", id: nodeId, set: { status: nodeStatus } }]);
    const failed = { ...status, state: "failed", hasUnlistedData: true } as const;
    s.apply([{ type: "task-status", id, nodeId, status: failed }]);
    run(30);
    expect(tasksOf().map((it) => it.nodeId === nodeId && it.keepsVolumes === "always")).toEqual([
      isKept,
    ]);
  },
);

test("a reader's entry from before feature level 4 does not make an empty copy count as data", () => {
  deploy({ db: dbOnN1(":ro"), up: upOn("n2") });
  const users = [{ serviceName: "s_db", slot: 1 }];
  s.apply([{ type: "update", table: "volume", id: "n1.s_b", set: { users } }]);
  expect(() => deploy({ db: dbOnN1("") })).toThrow("if that is empty");
});

test("a task with a project's anonymous data is neither rebalanced, reaped nor moved by an update", () => {
  deploy({ db: { image: "ok:1", restart: "always" } });
  const [{ id, nodeId = "" } = expect.unreachable()] = tasksOf();
  s.apply([{ type: "update", table: "task", id, set: { keepsVolumes: "always" } }]);
  expect(whyImmovable(s.view, s.live("s_db"))).toContain("its image's volume");
  const { spec, id: serviceId } = s.live("s_db");
  const node = s.view.node(nodeId) ?? expect.unreachable();
  expect(planRetirement(s.view, node, s.nowMs()).problems.join()).toContain("would start empty");
  const Mounts = [{ Type: "tmpfs", Target: "/tmp" }];
  for (const change of [
    { ContainerSpec: { ...spec.TaskTemplate.ContainerSpec, Mounts } },
    { Placement: { Constraints: [`node.id!=${nodeId}`] } },
  ]) {
    const changed = { ...spec, TaskTemplate: { ...spec.TaskTemplate, ...change } };
    expect(() => refuseLeavingData(s.view, s.live("s_db"), changed)).toThrow("would start empty");
  }
  const ContainerSpec = { ...spec.TaskTemplate.ContainerSpec, Image: "missing:1" };
  const UpdateConfig = { Order: "start-first", FailureAction: "continue" } as const;
  const next = { ...spec, UpdateConfig, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } };
  s.apply([{ type: "update", table: "service", id: serviceId, set: { spec: next } }]);
  run(300);
  expect(s.view.task(id)).toBeDefined();
  expect(
    s.view.tasksByService(serviceId).every((it) => it.nodeId === nodeId && it.keepsVolumes),
  ).toBe(true);
});

test("a renamed service that is built does not start without its image's volume", () => {
  const options = { imagePaths: ["/data"] };
  deploy({ db: { image: "s-db:1" } }, options);
  expect(() => deploy({ pg: { image: "s-pg:1" } }, options)).toThrow("would start empty at /data");
});

test("a stateful service's data does not change with the volumes that its image declares", () => {
  deploy({ db: db(), own: { image: "ok:1" } }, { imagePaths: ["/own"] });
  const next = { db: db("a:/data", {}, "ok:2"), own: { image: "ok:2" } };
  expect(() => deploy(next, { imagePaths: ["/data/db"] })).toThrow("inside its data at /data");
  deploy(next);
  expect(dataInUse(s.view, s.live("s_own"))).toHaveLength(1);
});

test("a rollback does not cover a part of a volume with one that the service has left", () => {
  deploy({ db: withVolumes("a:/data", "b:/data/db") });
  deploy({ db: withVolumes("a:/data") });
  expect(() => s.rollBack()).toThrow("other data at /data/db");
});

test("a node is not retired with a volume for which a stateful slot on another node waits", () => {
  deploy({ db: db() });
  const home = s.view.node(tasksOf()[0]?.nodeId ?? "") ?? expect.unreachable();
  const service = s.live("s_db");
  deploy({ db: db("b:/data") });
  const elsewhere = s.view.nodes().find(({ id }) => id !== home.id) ?? expect.unreachable();
  s.apply(handOver(s.view, { sourceId: home.id, target: elsewhere, names: ["s_b"], newId: "b" }));
  run(30);
  const problems = () => planRetirement(s.view, home, s.nowMs()).problems;
  expect(problems()).toEqual([]);
  s.apply([{ type: "update", table: "service", id: service.id, set: { spec: service.spec } }]);
  run(30);
  expect(problems()).toEqual([expect.stringContaining("volume s_a")]);
});

test("a rename is refused even if the manager can no longer read the image", () => {
  deploy({ db: { image: "ok:1" } }, { imagePaths: ["/data"] });
  expect(() => deploy({ pg: { image: "ok:1" } }, { isUnreadable: true })).toThrow(
    "would start empty at /data",
  );
});

test("a new stateful slot waits for the node that keeps its image's volume", () => {
  addCopy("n2", "s_db_data-bd4741-1");
  setAvailability("n2", "drain");
  deploy(
    { db: { image: "ok:1", deploy: { labels: { "shoal.stateful": "true" } } } },
    { isUnreadable: true },
  );
  expect(tasksOf().map(({ status }) => status.state)).toEqual(["pending"]);
  setAvailability("n2", "active");
  run(10);
  expect(tasksOf().map(({ nodeId }) => nodeId)).toEqual(["n2"]);
});

test("an automatic rollback claims no writes by a task that never started", () => {
  deploy({ db: db() });
  deploy({ db: db("b:/data") });
  deploy({ db: db("a:/data", {}, "missing:1") });
  run(900);
  expect([s.outcomes(), findUndecided(s.view, s.view.volumes())]).toEqual([
    "converged converged failed converged",
    [],
  ]);
});

test("a renamed service keeps the address of the name that it has as an alias", () => {
  deploy({ web: { image: "ok:2" } });
  deploy({ api: { image: "ok:1" }, web: { image: "ok:2" } });
  const before = s.live("s_api").endpoint?.virtualIps;
  const backend = { image: "ok:1", networks: { default: { aliases: ["api"] } } };
  deploy({ aaa: { image: "ok:3" }, backend, web: { image: "ok:2" } });
  expect(s.live("s_backend").endpoint?.virtualIps).toEqual(before ?? []);
});

test("a service at 0 replicas starts once its file no longer says so", () => {
  deploy({ web: { image: "ok:1", deploy: { replicas: 0 } } });
  deploy({ web: { image: "ok:1" } });
  expect(tasksOf("s_web").map(({ status }) => status.state)).toEqual(["running"]);
});

test("a rollback gives a removed service its address back", () => {
  const vipsOf = () => s.live("s_api").endpoint?.virtualIps;
  deploy({ api: { image: "ok:1" }, web: { image: "ok:2" } });
  const before = vipsOf();
  deploy({ backend: { image: "crash:1" }, web: { image: "ok:2" } });
  run(100);
  expect([s.outcomes(), vipsOf()?.length, vipsOf()]).toEqual([
    "converged failed converged",
    1,
    before,
  ]);
});

test.each<[string, object, string]>([
  ["removes", { web: { image: "ok:2" } }, "would be deleted"],
  ["renames", { pg: { image: "ok:1" } }, "would be deleted"],
  ["stops", { db: { image: "ok:1", deploy: { replicas: 0 } } }, "would be deleted"],
])(
  "a deployment that %s a service with a project's anonymous data is refused",
  (_title, next, text) => {
    deploy({ db: { image: "ok:1", restart: "always" } });
    const [{ id } = expect.unreachable()] = tasksOf();
    s.apply([{ type: "update", table: "task", id, set: { keepsVolumes: "always" } }]);
    expect(() => deploy(next, { imagePaths: ["/data"] })).toThrow(text);
  },
);

test("an image's data moves only into a volume that no other service mounts yet", () => {
  deploy({ db: db("b:/other") });
  const [{ id, nodeId = "", status } = expect.unreachable()] = tasksOf();
  s.apply([{ type: "task-status", id, nodeId, status: { ...status, unlistedPaths: ["/data"] } }]);
  const named = withVolumes("b:/other", "a:/data");
  const app = { image: "ok:2", volumes: ["a:/data:ro"] };
  expect(() => deploy({ db: named, app })).toThrow("first deploy without that mount of s_app");
  deploy({ db: named });
  deploy({ db: named, app });
  expect(s.outcomes()).toBe("converged converged converged");
});

const after = (name: string) => ({
  depends_on: { [name]: { condition: "service_completed_successfully" } },
});

test("a job runs again after the job whose result it works on", () => {
  const chain = (image: string, web: string) => ({
    gen: { image },
    pub: { image: "done:1", ...after("gen") },
    web: { image: web, ...after("pub") },
  });
  const runs = () => s.started.filter((it) => it.startsWith("done")).join(" ");
  deploy(chain("done:2", "ok:1"));
  deploy(chain("done:2", "ok:2"));
  expect(runs()).toBe("done:2 done:1");
  deploy(chain("done:3", "ok:2"));
  expect(runs()).toBe("done:2 done:1 done:3 done:1");
  expect(s.outcomes()).toBe("converged converged converged");
});

describe("an automatic rollback", () => {
  const bad = { image: "crash:2" };
  const app = (...volumes: string[]) => ({ image: "ok:1", volumes });

  test.each([
    ["a:/data b:/more", "b:/data a:/more"],
    ["a:/data b:/more", "b:/data"],
    ["a:/data", "b:/data a:/more"],
    ["a:/data", "a:/data/up"],
    ["a:/data b:/data/up", "a:/data"],
  ])("does not return to %s from %s", (first, next) => {
    deploy({ db: app(...first.split(" ")) });
    deploy({ db: app(...next.split(" ")), bad }, { seconds: 400 });
    expect(s.outcomes()).toBe("converged failed");
    expect(JSON.stringify(s.stack().revisions.at(-1))).toContain("other data at /data");
  });

  test("raises an alert for the copies of the replicas that it removes", () => {
    deploy({ db: db() });
    deploy({ db: db("a:/data", { replicas: 3 }), bad }, { seconds: 400 });
    expect(s.outcomes()).toBe("converged failed converged");
    const left = s.view.volumes().filter(({ nodeId }) => nodeId !== tasksOf()[0]?.nodeId);
    expect(left).not.toEqual([]);
    for (const copy of left) {
      expect(
        undecided()
          .map(({ text }) => text)
          .join(),
      ).toContain(`${copy.hostname}, but a rollback has removed`);
      const options = { newId: "x", isForced: false, isAllowed: () => true };
      s.apply(planAcceptance(s.view, copy, options).actions);
    }
    run(10);
    expect(undecided()).toEqual([]);
  });
});

test.each([
  ["a", true],
  ["b", false],
])("the plan warns of a second server if it has volume %s (%p)", (name, isWarned) => {
  const services = {
    db: db("a:/var/lib/db", {}, "mysql:8"),
    test: db(`${name}:/var/lib/db`, {}, "mysql:8"),
  };
  expect(deploy(services, { seconds: 0 }).includes("corrupts a database")).toBe(isWarned);
});

test("the plan says how a named volume keeps the data of an image's", () => {
  const options = { imagePaths: ["/data"] };
  deploy({ db: { image: "ok:1" } }, options);
  const { name } = s.view.volumes()[0] ?? expect.unreachable();
  expect(deploy({ db: db() }, options)).toContain(`set "name: ${name}"`);
  deploy({ db: db() }, { ...options, volumes: { a: { name } } });
  expect(tasksOf().flatMap((it) => volumesOf(it))).toMatchObject([{ name }]);
});

test("the plan names the volume that a service has had before its stack was removed", () => {
  deploy({ db: db() });
  remove();
  expect(deploy({ db: db("b:/data") })).toContain(
    "s_db starts without its former data in volume s_a",
  );
  remove();
  expect(deploy({ db: db("b:/data") })).toBe("");
});

test("the plan says that fewer replicas leave the volumes of their image", () => {
  const scaled = (replicas: number) =>
    deploy({ db: { image: "ok:1", deploy: { replicas } } }, { imagePaths: ["/data"] });
  scaled(2);
  expect(scaled(1)).toContain("without the files that the others have written to /data");
  expect(scaled(1)).not.toContain("the others");
});

test("a stack file's relative path does not replace the project's volume of a database", () => {
  deploy({ db: db() });
  const { id, spec } = structuredClone(s.live("s_db"));
  for (const mount of spec.TaskTemplate.ContainerSpec.Mounts ?? [])
    mount["VolumeOptions"] = { Labels: { [PROJECT_PATH_LABEL]: "./data" } };
  s.apply([{ type: "update", table: "service", id, set: { spec } }]);
  const bound = db("/srv/s/data:/data");
  expect(() => deploy({ db: bound }, { isStackFile: true })).toThrow("./data is in volume s_a");
  expect(deploy({ db: bound })).toContain("no longer mounts volume s_a");
});

test.each(["nothing", "an update", "an update before it is down", "a lease"])(
  "a database on NFS never runs twice when its node is cut off, and gets %s",
  (change) => {
    const file = (tag: number, labels = {}) => ({
      db: db(
        "a:/bitnami/postgresql",
        { labels, restart_policy: { condition: change.endsWith("down") ? "none" : "any" } },
        `ok:${tag}`,
      ),
    });
    const options = { volumes: NFS, isStackFile: true } as const;
    deploy(file(1), options);
    const [first = expect.unreachable()] = tasksOf();
    const started = () =>
      s.view
        .tasksByService(s.live("s_db").id)
        .filter((it) => hasStarted(it) && !isTaskDead(it.status.state));
    const setState = (state: "unknown" | "down" | "ready") => {
      const { id, status } = s.view.node(first.nodeId ?? "") ?? expect.unreachable();
      s.apply([{ type: "update", table: "node", id, set: { status: { ...status, state } } }]);
    };
    setState("unknown");
    if (change === "an update before it is down") deploy(file(2), options);
    setState("down");
    run(30);
    if (change === "an update") deploy(file(2), options);
    if (change === "a lease") deploy(file(1, { "shoal.when-silent": "stop:30s" }), options);
    expect(started().map(({ id }) => id)).toEqual([first.id]);
    expect(findUndecided(s.view, s.view.volumes())).toMatchObject([
      { fix: expect.stringContaining("docker node rm") },
    ]);
    setState("ready");
    for (let second = 0; second < 30; second++) {
      run(1);
      expect(started().length).toBeLessThan(2);
    }
    expect(tasksOf()).toMatchObject([{ status: { state: "running" } }]);
  },
);

test("a project's volume does not replace the directory that a database has got from a stack file", () => {
  const labels = { "shoal.stateful": "true" };
  deploy({ db: db("/srv/s/data:/data", { labels }) }, { isStackFile: true });
  const check = (path: string, Labels = {}) => {
    const { spec } = structuredClone(s.live("s_db"));
    const VolumeOptions = { Labels: { [PROJECT_PATH_LABEL]: path } };
    spec.TaskTemplate.ContainerSpec.Mounts = [
      { Type: "volume", Source: "s_data-1", Target: "/data", VolumeOptions },
    ];
    const renamed = { ...spec, Name: "s_pg", Labels: { ...spec.Labels, ...Labels } };
    return () => refuseProjectPathVolume(s.view, renamed, []);
  };
  expect(check("./data")).toThrow("./data is in the node's directory /srv/s/data");
  expect(check("./data", { "shoal.start-on": "copy:s_data-1" })).not.toThrow();
  expect(check("./other")).not.toThrow();
});

test.each([
  ["b:/certs:ro", "running n1"],
  ["b:/up", "pending "],
])("a new database is not led away from its data by another service's %s", (mount, place) => {
  s.apply([record("n1", "s_a", { hostname: "host-n1", hasFiles: true })]);
  const cert = db("b:/certs", on("n2"), "ok:2");
  deploy({ cert });
  deploy({ cert, db: { ...db(), volumes: ["a:/data", mount] } }, { seconds: 20 });
  expect([placesOf(), undecided().length]).toEqual([[place], place === "pending " ? 1 : 0]);
});

test.each([
  ["a reader", {}, "return to the older data"],
  ["constraints", on("n1"), "start without the data (shoal slots move s_db 1 --node NODE)"],
])("a new slot waits at the only copy, which it has left, despite %s", (_, placement, fix) => {
  const users = [
    { serviceName: "s_db", slot: 1, hasLeft: true as const },
    { serviceName: "s_r", slot: 1, isReader: true as const },
  ];
  s.apply([record("n2", "s_a", { hostname: "host-n2", users })]);
  deploy({ db: db("a:/data", placement) }, { seconds: 20 });
  expect([placesOf(), undecided().map((it) => it.fix)]).toEqual([
    ["pending "],
    [expect.stringContaining(fix)],
  ]);
});

test("a new name and its unpruned former one are not placed on a host directory at once", () => {
  setAvailability("n2", "drain");
  deploy({ db: db("/srv/b:/data", on("n2")) }, { seconds: 10 });
  const spec = { ...s.live("s_db").spec, Name: "s_pg" };
  s.apply([createServiceAction(s.view, "pg", spec, s.nowMs())]);
  s.apply([{ type: "update", table: "service", id: "pg", set: { sentBy: "file" } }]);
  run(20);
  setAvailability("n2", "active");
  run(40);
  expect(s.view.tasks().filter(({ status }) => status.state === "running")).toHaveLength(1);
});

test.each([
  ["a cache", { db: db("a:/var/cache/app") }],
  ["logs", { db: db("a:/app/logs") }],
  ["a global service's volume", { db: db(), all: db("a:/data", { mode: "global" }, "ok:2") }],
])("the filled copies of %s raise no alert", (_, services) => {
  s.apply(["n1", "n2"].map((id) => record(id, "s_a", { hostname: `host-${id}`, hasFiles: true })));
  deploy(services, { isStackFile: true });
  expect(undecided()).toEqual([]);
});

test.each(["/data", "/var/spool/postfix"])(
  "a service that is not stateful has an alert if it takes one of several filled copies of %s",
  (path) => {
    s.apply(
      ["n1", "n2"].map((id) => record(id, "s_a", { hostname: `host-${id}`, hasFiles: true })),
    );
    deploy({ db: db(`a:${path}`) }, { isStackFile: true });
    expect(tasksOf()).toMatchObject([{ status: { state: "running" } }]);
    expect(undecided().map(({ text }) => text)).toEqual([
      expect.stringContaining("left data behind"),
    ]);
  },
);

test("a rollback to fewer replicas needs force if it leaves a copy, unless that is a cache", () => {
  const rollBackWith = (mount: string) => {
    for (const replicas of [1, 2]) deploy({ db: db(mount, { replicas }) }, { isStackFile: true });
    return () => s.rollBack();
  };
  expect(rollBackWith("a:/data")).toThrow("volume s_a on 1 of 2 nodes");
  expect(rollBackWith("b:/app/logs")).not.toThrow();
});

test("an automatic rollback does not bring back a name that could not run on its moved data", () => {
  const free = { placement: { constraints: ["node.hostname!=host-n3"] } };
  deploy({ db: db("a:/data", on("n1")) });
  deploy({ pg: db("a:/data", free), w: { image: "slow:1000" } }, { seconds: 20 });
  const target = s.view.node("n2") ?? expect.unreachable();
  s.apply(handOver(s.view, { sourceId: "n1", target, names: ["s_a"], newId: "moved" }));
  run(700);
  expect([s.outcomes(), tasksOf("s_pg")[0]?.nodeId]).toEqual(["converged failed", "n2"]);
});

test("the plan says that a new mount hides a part of a volume", () => {
  deploy({ db: db() });
  const volumes = ["a:/data", "b:/data/up"];
  expect(deploy({ db: { ...db(), volumes } })).toContain("/data/up hides any files");
});

test.each(["n1", "n2"])(
  "a name that returns asks which copy is its own if another name has gone on elsewhere (%s)",
  (chosen) => {
    deploy({ db: db("a:/data", on("n1")), pg: db("a:/data", on("n2"), "ok:2") });
    deploy({ pg: db("a:/data", {}, "ok:2") });
    deploy({ db: db() }, { seconds: 20 });
    expect(placesOf()).toEqual(["pending "]);
    expect(undecided()[0]?.text).toContain("the data of s_db on host-n1 and of s_pg on host-n2");
    const slots = { 1: { nodeId: chosen, mayLackData: true as const } };
    s.apply([{ type: "update", table: "service", id: s.live("s_db").id, set: { slots } }]);
    run(20);
    expect(placesOf()).toEqual([`running ${chosen}`]);
    remove();
    deploy({ db: db() }, { seconds: 20 });
    expect(placesOf()).toEqual([`running ${chosen}`]);
  },
);

test("the plan says that a global service has the data of its former name on one node only", () => {
  deploy({ db: db("a:/data", on("n1")) });
  expect(deploy({ pg: db("a:/data", { mode: "global" }) })).toContain("only host-n1 has the data");
});

describe("a client that has moved", () => {
  const pg = (volume: string, more = {}) => ({
    ...db(`${volume}:/var/lib/postgresql/data`),
    ...more,
  });
  const cache = db("c:/data", {}, "ok:3");
  const options = {
    volumes: { a: {}, b: {}, c: {}, e: { name: "e{{.Task.Slot}}" } },
    networks: { one: {}, two: {} },
  };
  function expectKept(servers: object, client: (name: string) => object) {
    const web = (name: string) => ({ image: "ok:2", deploy: { replicas: 2 }, ...client(name) });
    deploy({ ...servers, web: web("one") }, options);
    expect(() => deploy({ ...servers, web: web("two") }, { ...options, canaryTasks: 1 })).toThrow(
      "different databases",
    );
    deploy(
      { ...servers, web: web("two"), w: { image: "slow:1000" } },
      { ...options, seconds: 700 },
    );
    expect(s.outcomes()).toBe("converged failed");
    expect(() => s.rollBack()).toThrow("return to");
  }

  test.each([
    "NAME",
    "NAME.s_default",
    "postgres:///app?host=NAME&user=me",
    '{"host":"NAME"}',
    "NAME,NAME:1",
    "s-NAME-1",
  ])("is not rolled back if it spells its database as %s", (text) =>
    expectKept({ one: pg("a"), two: pg("b"), cache }, (name) => ({
      environment: { DB: text.replaceAll("NAME", name), CACHE: "redis://cache" },
    })),
  );

  describe.each([
    ["one", "two"],
    ["two", "one"],
  ])("from %s to %s, which are of one age,", (first, second) => {
    const aliased = (name: string) => ({ networks: { [name]: { aliases: ["db"] } } });
    const servers = { one: pg("a", aliased("one")), two: pg("b", aliased("two")) };
    const client = (name: string) => ({
      image: "ok:2",
      environment: { DB_HOST: name },
      networks: ["one", "two"],
    });
    const RETURNS = `returns to s_${first}, which lacks`;
    function deployApart(web: object) {
      deploy({ ...servers, web }, options);
      const { id, createdAtMs } = s.view.volumesByName("s_b")[0] ?? expect.unreachable();
      s.apply([{ type: "update", table: "volume", id, set: { bornAtMs: createdAtMs + 1_000 } }]);
    }

    test.each([
      ["a bare name", (DB: string) => ({ ...client(""), environment: { DB } })],
      ["its network", (name: string) => ({ ...client("db"), networks: [name] })],
    ])("does not return by %s", (_, web) => {
      deployApart(web(first));
      deploy({ ...servers, web: web(second) }, options);
      expect(() => deploy({ ...servers, web: web(first) }, options)).toThrow(RETURNS);
    });

    test("follows an alias that passes on, but not back", () => {
      const web = { image: "ok:2", environment: { DB_HOST: "main" } };
      const file = (name: string) => ({
        one: pg("a"),
        two: pg("b"),
        web,
        [name]: pg(name === "one" ? "a" : "b", { networks: { default: { aliases: ["main"] } } }),
      });
      for (const name of [first, second]) deploy(file(name), options);
      expect(s.outcomes()).toBe("converged converged");
      expect(() => deploy(file(first), options)).toThrow(RETURNS);
    });

    test("does not return after a rename", () => {
      deployApart(client(first));
      deploy({ ...servers, api: client(second) }, options);
      expect(() => deploy({ ...servers, api: client(first) }, options)).toThrow(RETURNS);
    });

    test.each([true, false])(
      "does not return after an update by hand (revisions: %p)",
      (hasRevisions) => {
        deployApart(client(first));
        const live = s.live("s_web");
        const spec = structuredClone(live.spec);
        spec.TaskTemplate.ContainerSpec.Env = [`DB_HOST=${second}`];
        s.apply([
          updateAction(s.view, live, spec, { version: live.specVersion, nowMs: s.nowMs() }),
        ]);
        run(60);
        if (!hasRevisions) forgetStack();
        expect(() => deploy({ ...servers, web: client(first) }, options)).toThrow(RETURNS);
      },
    );
  });

  describe("without a job", () => {
    const web = (DB_HOST: string, more = {}) => ({
      image: "ok:2",
      environment: { DB_HOST, ...more },
    });
    const [one, two] = [pg("a", { deploy: on("n1") }), pg("b", { deploy: on("n1") })];
    const REFUSED = /lacks any writes to s_b.*shoal.start-on=old:s_a of s_one/;
    let former: { client: ServiceSpec; server: ServiceSpec };
    beforeEach(() => {
      deploy({ one, web: web("one") });
      former = { client: s.live("s_web").spec, server: s.live("s_one").spec };
    });

    test.each([{ one, two }, { two }])(
      "does not return after its stack's removal (%#)",
      (servers) => {
        deploy({ ...servers, web: web("two") });
        remove();
        for (const file of [
          { one, web: web("one") },
          { one, two, api: web("one") },
        ])
          expect(() => deploy(file)).toThrow(REFUSED);
        deploy({ one, two, web: web("two") });
        expect(s.outcomes()).toBe("converged");
      },
    );

    test.each([
      ["ok-too:1", "converged failed converged"],
      ["ok:2", "converged failed"],
    ])("is not seen in a new application (%s) with a database of its own", (image, outcomes) => {
      const file = { one, two, web: web("one"), auth: { ...web("two"), image } };
      deploy({ ...file, w: { image: "slow:1000" } }, { seconds: 700 });
      expect([s.outcomes(), tasksOf("s_two").length]).toEqual([outcomes, 1]);
    });

    test.each([{ one, two }, { two }])(
      "counts once a stopped client has been ready (%#)",
      (servers) => {
        const file = (replicas: number) => ({
          ...servers,
          web: { ...web("two"), deploy: { replicas } },
        });
        deploy(file(0));
        expect(returnsWith(s.view, former.client)).toEqual([]);
        deploy(file(1));
        remove();
        expect(() => deploy({ one, web: web("one") })).toThrow(REFUSED);
      },
    );

    test("does not return past a database that it has named only while it was stopped", () => {
      const servers = { one, two, three: pg("c") };
      for (const [host, replicas] of [
        ["two", 0],
        ["three", 0],
        ["three", 1],
      ] as const)
        deploy({ ...servers, web: { ...web(host), deploy: { replicas } } }, options);
      remove();
      expect(() => deploy({ one, web: web("one") })).toThrow("lacks any writes to s_c");
    });

    test.each([
      [["two"], true],
      [["two", "one"], false],
    ])("follows its primary through the exchanges %j", (primaries, hasLeft) => {
      for (const host of ["one", ...primaries])
        deploy({ one, two, web: web(host, { READ_HOST: host === "one" ? "two" : "one" }) });
      remove();
      const back = expect(() => deploy({ one, web: web("one") }));
      if (hasLeft) back.toThrow(REFUSED);
      else back.not.toThrow();
    });

    test("can drop its former primary after exchanging two settings of unknown purpose", () => {
      deploy({ one, two, web: web("one", { FOLLOWER_HOST: "two" }) });
      deploy({ one, two, web: web("two", { FOLLOWER_HOST: "one" }) });
      expect(() => deploy({ two, web: web("two") })).not.toThrow();
    });

    test("has a record that settles if its databases change places while it is stopped", () => {
      for (const [host, OTHER_HOST] of [
        ["two", "three"],
        ["three", "two"],
      ] as const) {
        const client = { ...web(host, { OTHER_HOST }), deploy: { replicas: 0 } };
        deploy({ one, two, three: pg("c"), web: client }, { ...options, seconds: 0 });
        s.apply(recordClientMoves(s.view));
        expect(recordClientMoves(s.view)).toEqual([]);
      }
    });

    test("is not rolled back from a new application that has taken its port", () => {
      const [cron, ports] = [web("one"), ["8080:80"]];
      deploy({ one, cron, web: { ...web("one"), ports } });
      const next = { ...web("two"), image: "ok-too:1", ports };
      deploy({ one, two, cron, next, w: { image: "slow:1000" } }, { seconds: 700 });
      expect(s.outcomes()).toBe("converged converged failed");
    });

    test("has not moved if it goes back before it has run", () => {
      const stopped = (host: string) => ({ ...web(host), deploy: { replicas: 0 } });
      for (const it of [stopped("one"), stopped("two")]) deploy({ one, two, web: it });
      remove();
      expect(() => deploy({ one, web: web("one") })).not.toThrow();
    });

    test("does not return to a database that has been renamed", () => {
      deploy({ one, two, web: web("two") });
      expect(() => deploy({ old: one, two, web: web("old") })).toThrow("old:s_a of s_old");
    });

    test.each(["s_a", "s_b"])(
      "waits after docker stack deploy --prune until its database has the later data (%s)",
      (source) => {
        deploy({ one, two, web: web("two") });
        const send = (spec: ServiceSpec) => {
          const [live, nowMs] = [s.live(spec.Name), s.nowMs()];
          refuseRecordedReturn(s.view, spec);
          const waits = withTakeovers(s.view, spec, { deploymentId: "d", nowMs });
          s.apply([updateAction(s.view, live, spec, { version: live.specVersion, nowMs, waits })]);
          run(40);
        };
        s.apply([{ type: "remove", table: "service", id: s.live("s_two").id }]);
        send(former.client);
        expect(undecided().map(({ fix }) => fix)).toEqual([
          expect.stringContaining("old:s_a s_one"),
        ]);
        send(
          JSON.parse(
            JSON.stringify(former.server).replaceAll('"s_a"', `"${source}"`),
          ) as ServiceSpec,
        );
        const isLater = source === "s_b";
        const isBack = (it: Task) =>
          hasServed(it) && it.spec.ContainerSpec.Env?.[0] === "DB_HOST=one";
        expect(tasksOf("s_web").some(isBack)).toBe(isLater);
        expect(tasksOf("s_one").some((it) => it.hasTakenOver)).toBe(isLater);
        if (isLater) return;
        deploy({ one, two, web: web("two") });
        expect([s.outcomes().endsWith("converged"), undecided()]).toEqual([true, []]);
        expect(s.live("s_web").mayReturn).toBeUndefined();
      },
    );

    test("keeps its held tasks back while the later file is rolled out again", () => {
      const update_config = { delay: "10s" };
      const file = { one, two, web: { ...web("two"), deploy: { replicas: 3, update_config } } };
      deploy({ one, two, web: web("two") });
      s.apply([{ type: "remove", table: "service", id: s.live("s_two").id }]);
      const spec = { ...former.client, Mode: { Replicated: { Replicas: 3 } } };
      const [live, nowMs] = [s.live("s_web"), s.nowMs()];
      const waits = withTakeovers(s.view, spec, { deploymentId: "d", nowMs });
      s.apply([updateAction(s.view, live, spec, { version: live.specVersion, nowMs, waits })]);
      run(30);
      deploy(file, { seconds: 0 });
      const hosts = new Set<string | undefined>();
      for (let second = 0; second < 60; second++, run(1))
        for (const it of tasksOf("s_web").filter(hasServed))
          hosts.add(it.spec.ContainerSpec.Env?.[0]);
      expect([[...hosts], tasksOf("s_web").filter(hasServed).length]).toEqual([["DB_HOST=two"], 3]);
    });

    test("does not return past a database that has been deleted", () => {
      deploy({ two, web: web("two") });
      deploy({ three: pg("c"), web: web("three") }, options);
      remove("s_b");
      deploy({ other: { image: "ok:3" } }, { seconds: 5 });
      expect(() => deploy({ one, web: web("one") })).toThrow("lacks any writes to s_c");
    });

    test("does not return once the last of three databases has been deleted", () => {
      deploy({ two, web: web("two") });
      deploy({ three: pg("c"), web: web("three") }, options);
      remove("s_c");
      deploy({ other: { image: "ok:3" } }, { seconds: 5 });
      expect(() => deploy({ one, web: web("one") })).toThrow(REFUSED);
    });

    test("may exchange a primary and its replica, and then drop the replica", () => {
      deploy({ one, two, web: web("one", { READ_HOST: "two" }) });
      deploy({ one, two, web: web("two", { READ_HOST: "one" }) });
      expect(() => deploy({ two, web: web("two") })).not.toThrow();
    });

    test("has taken over once a stopped client has followed", () => {
      const api = (host: string) => ({ ...web(host), deploy: { replicas: 0 } });
      for (const host of ["one", "two"]) deploy({ one, two, web: web("two"), api: api(host) });
      deploy({ one: two, web: web("one"), api: api("one") });
      expect(tasksOf("s_one").map((it) => it.hasTakenOver)).toEqual([true]);
    });

    test("does not return if it keeps the former database in another setting", () => {
      deploy({ one, two, web: web("two", { LEGACY_HOST: "one" }) });
      remove();
      expect(() => deploy({ one, web: web("one") })).toThrow(REFUSED);
    });

    test("is not mistaken for a client with its image that has stayed", () => {
      deploy({ one, two, web: web("two"), worker: web("one") });
      remove();
      expect(() => deploy({ one, two, worker: web("one") })).not.toThrow();
    });

    test("is not seen in an alias that two databases have had together", () => {
      const networks = { default: { aliases: ["read"] } };
      const file = { two: { ...two, networks }, api: web("read") };
      for (const it of [{ one: { ...one, networks } }, {}]) deploy({ ...file, ...it });
      expect(() => deploy({ ...file, one: { ...one, networks } })).not.toThrow();
    });

    test.each([0, 1])("has not taken over while a client with %d replicas stays", (replicas) => {
      deploy({ one, two, web: web("two"), api: { ...web("one"), deploy: { replicas } } });
      deploy({ one: two, web: web("one"), api: web("one") });
      expect(tasksOf("s_one").map((it) => [it.nodeId, it.hasTakenOver])).toEqual([
        ["n1", undefined],
      ]);
    });

    test("may follow an alias to a database that it has never used, and depend on that", () => {
      const networks = { default: { aliases: ["main"] } };
      const [first, second] = [pg("c"), pg("b")];
      const api = (name: string) => ({ ...web("main"), depends_on: [name] });
      deploy({ first: { ...first, networks }, second, api: api("first") }, options);
      const file = { first, second: { ...second, networks }, api: api("second") };
      expect(() => deploy(file, options)).not.toThrow();
    });

    test("does not follow an alias back", () => {
      const networks = { default: { aliases: ["main"] } };
      deploy({ one: { ...one, networks }, two, web: web("main") });
      const { spec } = s.live("s_one");
      deploy({ one, two: { ...two, networks }, web: web("main") });
      expect(() => refuseRecordedReturn(s.view, spec)).toThrow(REFUSED);
      const { lastConverged: _, ...updating } = s.live("s_one");
      expect(automaticRollbackObstacle(s.view, updating)).toContain(
        "lose sight of the data in s_b",
      );
    });

    test("returns with the label, and then needs it no more", () => {
      deploy({ one, two, web: web("two") });
      remove();
      const confirmed = { ...one, deploy: { labels: { "shoal.start-on": "old:s_a" } } };
      deploy({ one: confirmed, web: web("one") });
      remove();
      expect(() => deploy({ one, web: web("one") })).not.toThrow();
    });

    test.each(["s_a", "s_b"])("starts afresh once %s has been deleted", (volume) => {
      deploy({ one, two, web: web("two") });
      remove(volume);
      deploy({ other: { image: "ok:3" } }, { seconds: 5 });
      expect(() => deploy({ one, web: web("one") })).not.toThrow();
    });

    test("has not left a database that it still names", () => {
      for (const READ_HOST of ["one", "two"]) deploy({ one, two, web: web("one", { READ_HOST }) });
      remove();
      expect(() => deploy({ one, web: web("one") })).not.toThrow();
    });

    test("does not return by docker stack deploy, whichever service is gone", () => {
      deploy({ one, two, web: web("two") });
      const drop = (name: string) =>
        s.apply([{ type: "remove", table: "service", id: s.live(name).id }]);
      expect(() => refuseRecordedReturn(s.view, former.client)).toThrow(REFUSED);
      drop("s_two");
      drop("s_one");
      refuseRecordedReturn(s.view, former.client);
      s.apply([
        { type: "update", table: "service", id: s.live("s_web").id, set: { spec: former.client } },
      ]);
      expect(() => refuseRecordedReturn(s.view, former.server)).toThrow(REFUSED);
    });
  });

  test("is not rolled back if another network has the same alias", () => {
    const aliased = (name: string) => ({ networks: { [name]: { aliases: ["db"] } } });
    expectKept({ a: pg("a", aliased("one")), b: pg("b", aliased("two")) }, (name) => ({
      environment: { DB_HOST: "db" },
      networks: [name],
    }));
  });

  test.each(["DB_HOST_NAME", "DATABASE_SERVERNAME"])("is not rolled back by %s", (key) => {
    expectKept({ one: pg("a"), two: pg("b") }, (name) => ({ environment: { [key]: name } }));
  });

  test("is not rolled back if only its port differs", () => {
    const servers = { a: pg("a", { ports: ["5441:5432"] }), b: pg("b", { ports: ["5442:5432"] }) };
    expectKept(servers, (name) => ({
      environment: { DB_HOST: "h1", PGPORT: name === "one" ? 5441 : 5442 },
    }));
    const web = { image: "ok:2", environment: { DB_HOST: "h1", PGPORT: 5441 } };
    expect(() => deploy({ ...servers, web }, options)).toThrow("returns to s_a");
  });

  test.each([
    ["DB_DIALECT", "one-15", "one-16"],
    ["HOME_URL", "/one", "/two"],
    ["BRANCH", "one", "two"],
    ["DB_NAME", "one", "two"],
    ["EXPORT_TO", "one", "two"],
  ])("is not seen in %s", (key, ...values) => {
    for (const value of values) {
      const web = { image: "ok:2", environment: { DB_HOST: "one", [key]: value } };
      deploy({ one: pg("a"), two: pg("b"), web });
    }
    expect(() => s.rollBack()).not.toThrow();
  });

  test("is not seen in a name that passes to a new host directory", () => {
    const web = { image: "ok:2", environment: { DB_HOST: "db" } };
    deploy({ db: pg("/srv/a"), web });
    expect(deploy({ old: pg("/srv/a"), db: pg("/srv/b"), web })).not.toContain("returns to");
  });

  test("is told if it returns to another slot", () => {
    const db = pg("e", { deploy: { replicas: 2, labels: { "shoal.stateful": "true" } } });
    const plans = [1, 2, 1].map((slot) =>
      deploy({ db, web: { image: "ok:2", environment: { DB_HOST: `db-${slot}` } } }, options),
    );
    expect(plans.map((it) => it.includes("returns to s_db."))).toEqual([false, false, true]);
  });

  test("is not rolled back from one slot to another", () => {
    const deploy = { replicas: 2, labels: { "shoal.stateful": "true" } };
    expectKept({ db: pg("e", { deploy }) }, (name) => ({
      environment: { PRIMARY: `postgres://db-${name === "one" ? 1 : 2}/app` },
    }));
  });
});

describe("a database's name that goes to another database", () => {
  const pg = (volume: string) => db(`${volume}:/var/lib/postgresql/data`);
  const web = (...hosts: string[]) => ({
    image: "ok:2",
    environment: Object.fromEntries(hosts.map((it, at) => [`URL${at}`, `postgres://${it}/app`])),
  });
  const next = { main: pg("a"), db: pg("b") };
  beforeEach(() => void deploy({ db: pg("a"), web: web("db") }));

  test.each([[["main"]], [["main", "db"]]])("is refused while a client goes to %j", (hosts) => {
    expect(() => deploy({ ...next, web: web(...hosts) })).toThrow("s_web would write to s_b until");
  });

  test("is accepted in the next deployment", () => {
    for (const it of [{ main: pg("a") }, next]) deploy({ ...it, web: web("main") });
    expect(s.outcomes()).toBe("converged converged converged");
  });

  test("is not seen in two databases with the same directory on their nodes", () => {
    const member = (id: string) => db("/srv/pg:/var/lib/postgresql/data", on(id));
    const file = { db: pg("a"), one: member("n1"), two: member("n2") };
    for (const it of [web("two"), web("one", "two")]) deploy({ ...file, web: it });
    expect(s.outcomes()).toBe("converged converged converged");
  });

  test("is not seen in a new volume for a client that stays", () => {
    expect(() => deploy({ db: pg("b"), web: web() })).not.toThrow();
  });

  test("is accepted if the client is stopped", () => {
    deploy({ db: pg("a"), web: { ...web("db"), deploy: { replicas: 0 } } });
    expect(() => deploy({ ...next, web: web("main") })).not.toThrow();
  });
});

describe("a copy that has taken over", () => {
  const pg = (volume: string) => db(`${volume}:/var/lib/postgresql/data`, on("n1"));
  const web = (host: string, replicas = 1) => ({
    image: "ok:2",
    environment: { URL: `postgres://${host}/app` },
    deploy: { replicas },
  });
  const dump = { image: "done:1", command: "sh -c 'pg_dump -h db | psql -h next'" };
  function copyOverNetwork() {
    const file = { db: pg("a"), next: pg("b"), m: dump, web: web("next") };
    for (const replicas of [1, 0]) deploy({ db: pg("a"), web: web("db", replicas) });
    deploy({ ...file, web: { ...file.web, ...after("m") } });
    return file;
  }
  function copyFiles() {
    const m = { image: "done:1", command: "/copy.sh", volumes: ["a:/old:ro", "b:/new"] };
    deploy({ db: db() });
    deploy({ m, db: { ...db("b:/data"), ...after("m") } });
    return { m, db: db("b:/data") };
  }

  test.each([copyOverNetwork, copyFiles])(
    "is not repeated as a service of Docker's (%#)",
    (copy) => {
      const file = copy();
      remove();
      deploy({ proxy: { image: "ok-too:1" } });
      send(file, ["m", ...Object.keys(file).filter((it) => it !== "m")]);
      run(30);
      expect(s.started.filter((it) => it === "done:1")).toHaveLength(1);
      expect(undecided().map(({ text }) => text)).toEqual([
        expect.stringContaining("could replace the data"),
      ]);
    },
  );

  /** As `docker stack deploy` does, a second apart. */
  function send(services: object, order: string[]) {
    const files = [{ name: "f", text: JSON.stringify({ services, volumes: { a: {}, b: {} } }) }];
    const { model } = composeToModel({ stack: "s", files, env: {}, contents: {} });
    const { Networks = [] } = s.live("s_proxy").spec.TaskTemplate;
    for (const name of order.map((it) => `s_${it}`)) {
      const it = model.services.find(({ Name }) => Name === name) ?? expect.unreachable();
      const { Aliases = [] } = it.TaskTemplate.Networks?.[0] ?? {};
      const own = Networks.map((network) => ({ ...network, Aliases }));
      const spec = { ...it, TaskTemplate: { ...it.TaskTemplate, Networks: own } };
      const live = s.view.serviceByName(name);
      const nowMs = s.nowMs();
      s.apply([
        live
          ? updateAction(s.view, live, spec, { version: live.specVersion, nowMs })
          : createServiceAction(s.view, `${name}${nowMs}`, spec, nowMs),
      ]);
      s.run(0.2);
    }
  }
  const runs = () => s.started.filter((it) => it.startsWith("done:")).length;
  const ONCE = { restart_policy: { condition: "on-failure" } };
  const STATEFUL = { labels: { "shoal.stateful": "true" }, ...on("n1") };

  describe("with Docker's commands alone", () => {
    const servers = { db: pg("a"), next: pg("b") };
    beforeEach(() => void deploy({ proxy: { image: "ok-too:1" } }));
    const copyWith = (m: object) => {
      send({ ...servers, web: web("db", 0) }, ["db", "next", "web"]);
      run(20);
      send({ m }, ["m"]);
      run(30);
    };
    const removeServices = () => {
      const own = s.view.services().filter(({ spec }) => spec.Name !== "s_proxy");
      s.apply(own.map(({ id }) => ({ type: "remove", table: "service", id })));
      run(20);
    };

    test.each([
      [["m", "web"], 2, 0],
      [["web", "m"], 1, 1],
    ])("never runs beside the client that moves (%j)", (order, count, alerts) => {
      const m = { ...dump, image: "done:9", deploy: { mode: "replicated-job" } };
      copyWith(m);
      send({ m, web: web("next") }, order);
      for (let step = 0; step < 150; step++, s.run(0.2)) {
        const running = s.view.tasks().filter(({ status }) => status.state === "running");
        expect(
          running.filter((it) => ["s_m", "s_web"].includes(it.serviceName)).length,
        ).toBeLessThan(2);
      }
      const isServing = s.view
        .tasksByService(s.live("s_web").id)
        .some((it) => it.status.state === "running");
      expect([runs(), undecided().length, isServing]).toEqual([count, alerts, true]);
    });

    test.each([
      ["a job", { ...dump, deploy: { mode: "replicated-job" } }],
      [
        "a script",
        {
          image: "done:1",
          environment: { FROM: "db:5432", TO: "next:5432" },
          deploy: { mode: "replicated-job" },
        },
      ],
      ["a service", { ...dump, deploy: ONCE }],
    ])("stays held as %s when the client that has moved stops", (_, m) => {
      copyWith(m);
      send({ m: { ...m, image: "done:2" }, web: web("next") }, ["web", "m"]);
      run(60);
      send({ web: web("next", 0) }, ["web"]);
      run(60);
      expect([runs(), undecided().length]).toEqual([1, 1]);
    });

    test.each([
      ["fails", { image: "crash:1" }, {}],
      ["has no node", {}, on("n9")],
    ])("keeps the client waiting with an alert if it %s", (_, change, placement) => {
      const m = { ...dump, deploy: { mode: "replicated-job" } };
      copyWith(m);
      send({ m: { ...m, ...change, deploy: { ...m.deploy, ...placement } }, web: web("next") }, [
        "m",
        "web",
      ]);
      run(120);
      expect(s.view.tasksByService(s.live("s_web").id).map(({ status }) => status.state)).toEqual([
        "pending",
      ]);
      expect(undecided().map(({ text }) => text)).toEqual([
        "job s_m has not finished its copy into s_next",
      ]);
    });

    describe("a name that goes to another database", () => {
      const client = (host: string, image = "ok:2", replicas = 3) => ({
        ...web(host, replicas),
        image,
        deploy: { replicas, update_config: { delay: "10s", failure_action: "rollback" } },
      });
      const next = { main: pg("a"), db: pg("b") };
      const running = (name: string) =>
        s.view.tasksByService(s.live(name).id).filter(({ status }) => status.state === "running");
      const isOnNew = () => running("s_db").some((it) => volumesOf(it)[0]?.name === "s_b");
      const watchClients = (seconds: number) => {
        for (let second = 0; second < seconds; second++, run(1)) {
          const isOld = (it: Task) => it.spec.ContainerSpec.Env?.join().includes("//db/");
          expect(isOnNew() && running("s_web").some(isOld)).toBe(false);
        }
      };
      beforeEach(() => {
        send({ db: pg("a"), web: client("db") }, ["db", "web"]);
        run(30);
      });

      test.each([[["db", "main", "web"]], [["web", "main", "db"]], [["main", "web", "db"]]])(
        "is not reached by the client's old tasks (%j)",
        (order) => {
          send({ ...next, web: client("main") }, order);
          watchClients(90);
          expect([isOnNew(), running("s_web").length, undecided()]).toEqual([true, 3, []]);
        },
      );

      test("lets the former database start under its new name if the client has come first", () => {
        send(
          { web: { ...web("main"), deploy: { replicas: 3, update_config: { parallelism: 0 } } } },
          ["web"],
        );
        run(3);
        send(next, ["main", "db"]);
        watchClients(60);
        expect([isOnNew(), running("s_main").length, undecided()]).toEqual([true, 1, []]);
      });

      test("waits with an alert if the client is rolled back", () => {
        send({ ...next, web: client("main", "crash:1") }, ["db", "main", "web"]);
        watchClients(90);
        expect(undecided().map(({ fix }) => fix)).toEqual([
          expect.stringMatching(/point it at s_main again.*Only if.*scale s_web=0/),
        ]);
        send({ web: client("db", "ok:2", 4) }, ["web"]);
        watchClients(30);
        send({ web: client("db", "ok:2", 0) }, ["web"]);
        run(30);
        expect([isOnNew(), undecided()]).toEqual([true, []]);
      });

      test("does not hold back a database to which the client has gone first", () => {
        const moved = {
          ...web("next"),
          deploy: { replicas: 3, update_config: { parallelism: 0 } },
        };
        send({ web: moved }, ["web"]);
        run(3);
        send({ db: pg("a"), next: pg("b") }, ["db", "next"]);
        run(60);
        expect([running("s_next").length, undecided()]).toEqual([1, []]);
      });

      test("waits for a rolled-back client if two databases exchange their names", () => {
        send({ db: pg("a"), next: pg("b") }, ["next"]);
        run(100);
        send({ db: pg("b"), next: pg("a"), web: client("next", "crash:1") }, ["db", "next", "web"]);
        watchClients(120);
        expect(undecided()).toHaveLength(1);
      });

      test("waits for a client whose earlier update is rolled back by hand", () => {
        send({ web: client("main", "slow:1000") }, ["web"]);
        run(8);
        send(next, ["main", "db"]);
        run(10);
        const live = s.live("s_web");
        s.apply([rollbackAction(s.view, live, { version: live.specVersion, nowMs: s.nowMs() })]);
        watchClients(60);
        expect(undecided()).toHaveLength(1);
      });

      const aliased = { ...pg("b"), networks: { default: { aliases: ["db"] } } };
      const prune = () => s.apply([{ type: "remove", table: "service", id: s.live("s_db").id }]);

      test.each([[["main", "next", "web"]], [["web", "main", "next"]], [["next", "web", "main"]]])(
        "is not reached by the client's old tasks as an alias (%j)",
        (order) => {
          send({ next: pg("b") }, ["next"]);
          run(30);
          prune();
          send({ main: pg("a"), next: aliased, web: client("main") }, order);
          const isOld = (it: Task) => it.spec.ContainerSpec.Env?.join().includes("//db/");
          const answers = () => running("s_next").some(shouldRun);
          for (let second = 0; second < 90; second++, run(1))
            expect(answers() && running("s_web").some(isOld)).toBe(false);
          expect([answers(), running("s_main").length, undecided()]).toEqual([true, 1, []]);
        },
      );

      test.each([
        ["b", true],
        ["a", false],
      ])(
        "does not go back to a database that was pruned as its client went to volume %s: %p",
        (volume, hasLeft) => {
          const { spec } = s.live("s_db");
          prune();
          send({ next: pg(volume), web: client("next") }, ["next", "web"]);
          run(60);
          s.apply([{ type: "remove", table: "service", id: s.live("s_next").id }]);
          send({ web: client("db") }, ["web"]);
          expect(returnsWith(s.view, spec).map(({ to }) => to)).toEqual(hasLeft ? ["s_b"] : []);
        },
      );

      test("does not go back to a pruned database that had the same alias", () => {
        const networks = { default: { aliases: ["main"] } };
        send({ db: { ...pg("a"), networks }, web: client("main") }, ["db", "web"]);
        run(90);
        const { spec } = s.live("s_db");
        prune();
        send({ next: { ...pg("b"), networks } }, ["next"]);
        run(30);
        expect(() => refuseRecordedReturn(s.view, spec)).toThrow("lacks any writes to s_b");
      });

      test("does not go back to a pruned database whose clients have followed it as an alias", () => {
        const { spec } = s.live("s_db");
        prune();
        send({ next: aliased }, ["next"]);
        run(30);
        expect(() => refuseRecordedReturn(s.view, spec)).toThrow("lacks any writes to s_b");
      });

      test("does not hold back a database that keeps its data", () => {
        const db = { ...pg("a"), environment: { MODE: "new" } };
        send({ db, next: pg("b"), web: client("next", "crash:1") }, ["web", "next", "db"]);
        run(90);
        expect([running("s_db").length, undecided()]).toEqual([1, []]);
      });
    });

    test("lets the client go back after its script has failed", () => {
      const environment = { FROM: "db:5432", TO: "next:5432" };
      send({ ...servers, web: web("db") }, ["db", "next", "web"]);
      run(20);
      send(
        {
          m: { image: "crash:1", environment, deploy: { mode: "replicated-job" } },
          web: web("next"),
        },
        ["m", "web"],
      );
      run(60);
      send({ web: web("db") }, ["web"]);
      run(60);
      expect(s.view.tasksByService(s.live("s_web").id).findLast(shouldRun)?.status.state).toBe(
        "running",
      );
    });

    test("is not repeated over the network if it has never been a job", () => {
      const file = { ...servers, m: { ...dump, deploy: ONCE }, web: web("next") };
      copyWith(file.m);
      send(file, ["web"]);
      run(30);
      removeServices();
      send(file, ["m", "db", "next", "web"]);
      run(30);
      expect([runs(), undecided().length]).toEqual([1, 1]);
    });

    test.each(["gets a new image", "is created again"])(
      "is not repeated as a service that %s",
      (how) => {
        const m = {
          image: "done:1",
          command: "cp -a /old/. /new",
          volumes: ["a:/old:ro", "b:/new"],
          deploy: { ...ONCE, ...on("n1") },
        };
        const file = { m, db: db("b:/data", STATEFUL) };
        for (const [services, name] of [
          [{ db: db("a:/data", STATEFUL) }, "db"],
          [file, "m"],
          [file, "db"],
        ] as const) {
          send(services, [name]);
          run(30);
        }
        if (how === "is created again") removeServices();
        send({ ...file, m: { ...m, image: "done:2" } }, ["m", "db"]);
        run(30);
        expect([runs(), undecided().length]).toEqual([1, 1]);
      },
    );
  });

  test("is not passed off as current once clients have gone back to its source", () => {
    const { db: former, next } = copyOverNetwork();
    const labels = { "shoal.start-on": "old:s_a" };
    for (const it of [{ ...former, deploy: { ...on("n1"), labels } }, former])
      deploy({ db: it, next, web: web("db") });
    expect(() => deploy({ db: pg("b"), web: web("db") })).toThrow("old:s_b");
    const confirmed = { ...on("n1"), labels: { "shoal.start-on": "old:s_b" } };
    deploy({ db: { ...pg("b"), deploy: confirmed }, web: web("db") });
    expect(s.view.tasksByService(s.live("s_db").id).some((it) => it.hasTakenOver)).toBe(false);
  });

  test("is known to the node when it gets the former name", () => {
    copyOverNetwork();
    expect(s.view.tasksByService(s.live("s_db").id).some((it) => it.hasTakenOver)).toBe(false);
    deploy({ db: pg("b"), web: web("db") });
    expect(s.view.tasksByService(s.live("s_db").id).findLast(shouldRun)?.hasTakenOver).toBe(true);
  });
});

describe("an unchanged step", () => {
  const step = { image: "done:1", command: "/anything.sh", depends_on: ["db"] };
  const runs = () => s.started.filter((it) => it === "done:1").length;
  const web = { image: "ok:2", ...after("m") };
  const kept = { db: db(), m: step, web };
  const changed = (service: object) => ({ ...service, shm_size: "1g" });
  const api = { image: "ok-too:3", environment: { DB_HOST: "db" } };
  const gen = (image: string, volumes: string[] = []) => ({ image, volumes, depends_on: ["db"] });
  const later = (volumes: string[] = []) => ({
    ...step,
    volumes,
    depends_on: after("gen").depends_on,
  });

  test.each<[string, object, object, number]>([
    ["its database changes", kept, { db: changed(db()) }, 1],
    ["its database gets a new volume", kept, { db: db("b:/data") }, 2],
    ["its database gains a volume", kept, { db: { ...db(), volumes: ["b:/logs", "a:/data"] } }, 1],
    [
      "another dependency gets its first volume",
      { ...kept, api, m: { ...step, depends_on: ["db", "api"] } },
      { api: { ...api, volumes: ["b:/cache"] } },
      1,
    ],
    [
      "a job copies its database",
      kept,
      {
        db: db("b:/data"),
        copy: {
          ...gen("done:2", ["a:/old:ro", "b:/new"]),
          depends_on: [],
          deploy: { mode: "replicated-job" },
        },
      },
      1,
    ],
    [
      "its database gets a volume that a job prepares",
      kept,
      {
        db: db("b:/data"),
        own: {
          image: "done:2",
          command: "sh -c 'chown 1 /d && echo ok > /tmp/ready'",
          volumes: ["b:/d"],
          deploy: { mode: "replicated-job" },
        },
      },
      2,
    ],
    ["a database without a volume changes", { ...kept, db: api }, { db: changed(api) }, 2],
    [
      "a client of the database changes",
      { ...kept, api, m: { ...step, depends_on: ["api"] } },
      { api: changed(api) },
      1,
    ],
    ["a migration changes", { ...kept, gen: gen("done:2"), m: later() }, { gen: gen("done:3") }, 1],
    [
      "a job that gives it files changes",
      { ...kept, gen: gen("done:2", ["b:/out"]), m: later(["b:/in:ro"]) },
      { gen: gen("done:3", ["b:/out"]) },
      2,
    ],
    ["it is no job and depends on a database", { db: db(), m: step }, {}, 1],
    [
      "it is no job and writes to a service's volume",
      { db: db(), m: { image: "done:1", volumes: ["a:/to"] } },
      {},
      1,
    ],
    ["it is no job and its database is new", { db: db(), m: step }, { db: db("b:/data") }, 2],
    ["it is no job and reaches no data", { db: db(), m: { image: "done:1" } }, {}, 2],
  ])("is repeated only if that is harmless, when %s", (_, file, change, count) => {
    deploy(file);
    const warnings = deploy({ ...file, ...change });
    expect([runs(), warnings.includes("shoal restart s_m")]).toEqual([count, count === 1]);
    expect(s.outcomes()).not.toContain("failed");
  });

  describe.each([
    ["a job", web],
    ["no job", { image: "ok:2", depends_on: ["m"] }],
  ])("that is %s", (_, client) => {
    const file = { db: db(), m: step, web: client };
    const without = { db: db(), web: { image: "ok:2" } };
    const expectSpared = (warnings: string, outcomes: string) => {
      expect(warnings).toContain("shoal restart s_m");
      expect([runs(), s.outcomes()]).toEqual([1, outcomes]);
    };

    test("is not repeated when a deployment that removes it is rolled back", () => {
      deploy(file);
      deploy({ ...without, web: { image: "crash:1" } }, { seconds: 200 });
      expectSpared(deploy(file), expect.stringMatching(/^converged failed( converged)+$/));
    });

    test("is not repeated when it comes back, until it changes", () => {
      deploy(file);
      for (const image of ["ok:2", "ok:3"]) deploy({ ...without, web: { image } });
      expectSpared(deploy(file), "converged converged converged converged");
      deploy({ ...file, m: { ...step, command: "other" } });
      expect([runs(), s.outcomes().includes("failed")]).toEqual([2, false]);
    });

    test("does not return to its former version after another has run", () => {
      deploy(file);
      const m = { ...step, image: "done:2" };
      deploy({ ...file, m, bad: { image: "crash:1" } }, { seconds: 200 });
      const warnings = deploy(file);
      expectSpared(warnings, expect.stringMatching(/^converged failed( converged)+$/));
      expect(warnings).toContain("Another version has run since");
    });

    test("leaves the files of a later version in a rollback, which says so", () => {
      const m = (image: string) => ({ image, command: "/publish.sh", volumes: ["a:/out"] });
      deploy({ ...file, m: m("done:1") });
      deploy({ ...file, m: m("done:2"), bad: { image: "crash:1" } }, { seconds: 200 });
      expect(rollbackWarnings(s.view, s.stack(), s.live("s_m")).join()).toContain("volume s_a");
    });

    test("runs when it comes back to another database in the place of its own", () => {
      const cache = db("c:/queue", {}, "ok-too:5");
      const m = (name: string) => ({ ...step, depends_on: [name, "cache"] });
      const last = { web: client, cache, pg: db("b:/data"), m: m("pg") };
      for (const it of [{ ...file, cache, m: m("db") }, { ...without, cache }, last])
        deploy(it, { volumes: { a: {}, b: {}, c: {} } });
      expect(runs()).toBe(2);
    });

    test("is not repeated after a first deployment that has failed", () => {
      deploy({ ...file, bad: { image: "crash:1" } }, { seconds: 200 });
      expectSpared(deploy({ ...file, m: changed(step) }), "failed converged");
    });

    test("is not repeated when its volume gets other settings", () => {
      const own = { ...file, m: { ...step, volumes: ["a:/d"] } };
      deploy(own);
      const m = { ...step, volumes: ["a:/d/:nocopy"], working_dir: "/d" };
      const volumes = { a: { name: "s_a", external: true } };
      expectSpared(deploy({ ...own, m }, { volumes }), "converged converged");
    });

    test("is not repeated by a rollback", () => {
      deploy(file);
      deploy(without);
      s.rollBack();
      run(80);
      expectSpared(deploy(file), expect.stringMatching(/^converged( converged)+$/));
    });

    test.each(["/seed.sh", "sh -c 'echo [] > /tmp/d/rows'", "rails db:drop db:create db:migrate"])(
      "is not repeated when %j comes back with the service of its volume",
      (command) => {
        const m = { image: "done:1", command, volumes: ["a:/d"] };
        for (const it of [{ ...file, m }, { web: without.web }]) deploy(it);
        expectSpared(deploy({ ...file, m }), "converged converged converged");
      },
    );

    test("is not repeated because it depends on two databases", () => {
      const both = {
        db: db("a:/var/lib/postgresql/data"),
        pg: db("b:/var/lib/postgresql/data"),
        web: { ...client, environment: { A: "db:5432", B: "pg:5432" } },
      };
      const m = { ...step, depends_on: ["db", "pg"] };
      deploy({ ...both, m });
      expectSpared(deploy({ ...both, m: changed(m) }), "converged converged");
    });

    test("is not repeated when it comes back with a new cache", () => {
      for (const it of [file, without]) deploy(it);
      const m = { ...step, depends_on: ["db", "cache"] };
      const warnings = deploy({ ...file, m, cache: db("b:/queue", {}, "ok-too:5") });
      expectSpared(warnings, "converged converged converged");
    });

    test("runs when it comes back to a new database", () => {
      const cache = db("c:/data", {}, "ok:5");
      const whole = { ...file, cache, m: { ...step, depends_on: ["db", "cache"] } };
      for (const it of [whole, { ...without, cache }, { ...whole, db: db("b:/data") }])
        deploy(it, { volumes: { a: {}, b: {}, c: {} } });
      expect(runs()).toBe(2);
    });

    test.each([
      ["its database is renamed", { db: undefined, pg: db(), m: { ...step, depends_on: ["pg"] } }],
      ["it gets a limit", { m: { ...step, mem_limit: "1g" } }],
      ["it is awaited in another way", { web: client === web ? { image: "ok:2" } : web }],
    ])("is not repeated when %s", (__, change) => {
      deploy(file);
      expectSpared(deploy({ ...file, ...change }), "converged converged");
    });
  });

  test("does not copy a volume again when its service stops awaiting it", () => {
    const m = { image: "done:1", command: "cp -a /old/. /new", volumes: ["a:/old:ro", "b:/new"] };
    deploy({ db: db() });
    for (const more of [after("m"), {}]) deploy({ m, db: { ...db("b:/data"), ...more } });
    deploy({ db: db("b:/data", {}, "crash:1") }, { seconds: 200 });
    expect([runs(), s.outcomes()]).toEqual([1, "converged converged converged failed converged"]);
  });

  test("is not repeated on another node because it has a volume of its own", () => {
    for (const id of ["n1", "n2"])
      deploy({ ...kept, m: { ...step, volumes: ["b:/out"], deploy: on(id) } });
    expect([runs(), s.outcomes()]).toEqual([1, "converged converged"]);
  });

  test("runs again for other content of its files, and not for other owners", () => {
    const blob = (digit: string) => ({ digest: `sha256:${digit.repeat(64)}`, size: 1 });
    const counts = ["11", "21", "32"].map(([index = "", content = ""]) => {
      const id = index.repeat(64);
      const layers = [blob(index), blob(content)];
      const fields = { tags: [], repository: "f", isKept: true, architecture: "any", usedAtMs: 0 };
      const object = { ...fields, id, config: blob(index), layers, copies: ["n1"] };
      s.apply([{ type: "create", table: "image", object }]);
      const source = `shoal.internal/any/f:latest@sha256:${id}`;
      const volumes = [{ type: "image", source, target: "/seed", read_only: true }];
      deploy({ ...kept, m: { ...step, volumes } });
      return runs();
    });
    expect(counts).toEqual([1, 1, 2]);
  });

  test("runs again for other work of a built image, and not for a rebuild", () => {
    const blob = (digit: string) => ({ digest: `sha256:${digit.repeat(64)}`, size: 1 });
    const areSpared = ["11", "21", "32"].map(([index = "", content = ""]) => {
      const id = index.repeat(64);
      const fields = {
        tags: [],
        repository: "m",
        isKept: true,
        architecture: "amd64",
        usedAtMs: 0,
      };
      const object = {
        ...fields,
        id,
        config: blob(index),
        layers: [blob("0")],
        workDigest: content,
        copies: ["n1"],
      };
      s.apply([{ type: "create", table: "image", object }]);
      const image = `shoal.internal/amd64/m:latest@sha256:${id}`;
      const m = { ...step, image, command: "/seed.sh -h db" };
      const plan = deploy({ ...kept, m }, { seconds: 10 });
      for (const { id: taskId, status } of tasksOf("s_m")) {
        const set = { status: { ...status, state: "complete" as const } };
        s.apply([{ type: "update", table: "task", id: taskId, set }]);
      }
      run(60);
      return plan.includes("shoal restart s_m");
    });
    expect(areSpared).toEqual([false, true, false]);
  });

  test("runs when it comes back, if it only builds files", () => {
    const reader = db("a:/d", {}, "ok:2");
    const m = { image: "done:1", command: "npm run build", volumes: ["a:/d"] };
    const file = { m, web: { ...reader, ...after("m") } };
    for (const it of [file, { web: reader }, file]) deploy(it);
    expect(runs()).toBe(2);
  });

  test.each(["gets a new image", "always restarts", "is created again"])(
    "does not copy a volume again as a service that %s",
    (how) => {
      const m = { image: "done:1", command: "/run.sh", volumes: ["a:/old:ro", "b:/new"] };
      deploy({ db: db() });
      deploy({ m, db: { ...db("b:/data"), ...after("m") } });
      if (how === "is created again") {
        s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
        run(20);
        forgetStack();
      }
      const change = how === "always restarts" ? { restart: "always" } : { image: "done:2" };
      const file = { m: { ...m, ...change }, db: db("b:/data") };
      expect(() => deploy(file)).toThrow("s_m would run again");
    },
  );

  test("is not taken for a copy if it is a server with a later volume that it shares", () => {
    const app = {
      image: "ok:2",
      command: "sh -c 'manage.py migrate && serve'",
      volumes: ["a:/media"],
    };
    const file = { app: { ...app, volumes: ["a:/media", "b:/static"] }, proxy: db("b:/static") };
    for (const it of [{ app }, file]) deploy(it);
    s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
    run(20);
    forgetStack();
    expect(() => deploy(file)).not.toThrow();
  });

  test("is not repeated on a database because its command looks like a build", () => {
    const m = { ...step, command: "npm run db:build" };
    for (const it of [m, changed(m)]) deploy({ ...kept, m: it });
    expect(runs()).toBe(1);
  });

  test("is not repeated after it has been scaled to 0", () => {
    deploy({ db: db(), m: step });
    const { spec, specVersion: version } = s.live("s_m");
    const stopped = { ...spec, Mode: { Replicated: { Replicas: 0 } } };
    s.apply([updateAction(s.view, s.live("s_m"), stopped, { version, nowMs: s.nowMs() })]);
    run(30);
    expect(deploy({ db: db(), m: step })).toContain("shoal restart s_m");
    expect([runs(), s.outcomes().includes("failed")]).toEqual([1, false]);
  });

  test("is not repeated after a job that is spared", () => {
    const gen = { image: "done:2", command: "/init.sh", volumes: ["a:/d"] };
    const file = {
      gen,
      m: { ...gen, image: "done:1", ...after("gen") },
      db: { ...db(), ...after("m") },
    };
    deploy(file);
    expect(deploy({ ...file, gen: changed(gen) })).toContain("shoal restart s_gen");
    expect(runs()).toBe(1);
  });

  test.each(["a drain", "a constraint"])(
    "still fills its reader's new volume after %s",
    (cause) => {
      const file = (placement: object, more = {}) => ({
        m: { ...job(["a:/d"], placement), command: "/gen-config.sh", ...more },
        web: { ...db("a:/d", placement, "ok:2"), ...after("m") },
      });
      const options = { isStackFile: true } as const;
      const isDrain = cause === "a drain";
      deploy(file(isDrain ? {} : on("n1")), options);
      deploy(isDrain ? file({}, { shm_size: "1g" }) : file(on("n2")), options);
      if (isDrain) setAvailability(tasksOf("s_web")[0]?.nodeId ?? "", "drain");
      run(120);
      expect(runs()).toBe(2);
    },
  );

  test("is not repeated when its file is deployed with the other command", () => {
    const file = {
      db: db("a:/data", { labels: { "shoal.stateful": "true" } }),
      m: { ...step, deploy: { mode: "replicated-job" } },
    };
    for (const options of [{ isStackFile: true } as const, {}, { isStackFile: true } as const])
      deploy(file, options);
    expect([runs(), s.outcomes()]).toEqual([1, "converged converged converged"]);
  });

  test.each([
    ["data", true],
    ["other", false],
  ])("of a renamed project with the volume %s is spared: %p", (name, isSpared) => {
    const m = { ...step, command: "/seed.sh -h db", configs: ["rows"], volumes: ["b:/out"] };
    const [file, configs] = [{ ...kept, m }, { rows: { content: "1" } }];
    deploy(file, { volumes: { a: { name: "data" }, b: {} }, configs });
    remove();
    // The scenario advances only while stack s exists.
    deploy({ web: { image: "ok:2" } });
    const plan = deploy(file, { name: "new_s", volumes: { a: { name }, b: {} }, configs });
    const hasRun = s.view.tasksByService(s.live("new_s_m").id).length > 0;
    expect([plan.includes("shoal restart new_s_m"), hasRun]).toEqual([isSpared, !isSpared]);
  });

  describe("that is no job", () => {
    const file = (command: string) => ({
      db: db(),
      m: { image: "done:1", command, depends_on: ["db"] },
    });

    test("is not repeated by the default restart policy of a stack file", () => {
      for (const options of [{}, {}, { isStackFile: true } as const])
        deploy(file("/seed.sh"), options);
      expect([runs(), s.outcomes().includes("failed")]).toEqual([1, false]);
    });

    test("is a worker again after a rollback to the default restart policy", () => {
      const m = { image: "done:30", command: "/work.sh", environment: { DB_HOST: "db" } };
      for (const restart_policy of [undefined, { condition: "on-failure" }])
        deploy({ db: db(), m: { ...m, deploy: { restart_policy } } }, { isStackFile: true });
      s.rollBack();
      expect(s.live("s_m").spec.Mode.Replicated).toBeDefined();
    });

    test("stays a service once it has been made to keep running", () => {
      const policies = [{ condition: "on-failure" }, { condition: "any" }, undefined];
      for (const restart_policy of policies) {
        const m = { ...file("/work.sh").m, deploy: { restart_policy } };
        deploy({ db: db(), m }, { isStackFile: true });
      }
      expect(s.live("s_m").spec.Mode.Replicated).toBeDefined();
    });

    test("is not repeated after an update by hand", () => {
      for (const command of ["/check.sh", "/seed.sh"]) deploy(file(command));
      const live = s.live("s_m");
      expect(() => refuseRepeatedStep(s.view, live)).toThrow("would run again");
      const spec = live.previousSpec ?? expect.unreachable();
      s.apply([updateAction(s.view, live, spec, { version: live.specVersion, nowMs: s.nowMs() })]);
      run(20);
      expect([deploy(file("/seed.sh")).includes("does not run again"), runs()]).toEqual([true, 3]);
    });
  });

  test("is not repeated by its own rollback", () => {
    const m = { ...step, command: "/seed.sh -h db" };
    for (const it of [m, { ...m, mem_limit: "200m" }]) deploy({ ...kept, m: it });
    expect(() => refuseRepeatedStep(s.view, s.live("s_m"))).toThrow("shoal restart s_m");
  });

  test("that was aborted as a copy needs a new volume", () => {
    const m = { ...step, image: "done:900000", command: "sh -c 'pg_dump -h db | psql -h pg'" };
    const file = { db: db(), pg: db("b:/data"), m: { ...m, deploy: { mode: "replicated-job" } } };
    for (const it of [{ db: db() }, file]) deploy(it, { seconds: 20 });
    s.apply(["s_m", "s_pg"].map((it) => ({ type: "remove", table: "service", id: s.live(it).id })));
    run(20);
    expect(() => deploy(file)).toThrow("give s_pg a new volume");
  });

  test("runs in another project that shares only a cache", () => {
    const app = { image: "ok:1", volumes: ["a:/srv/store", "b:/root/.cache"] };
    const file = { app, m: { ...step, command: "/seed.sh http://app/api", depends_on: ["app"] } };
    const volumes = { a: {}, b: { name: "cache" } };
    deploy(file, { volumes });
    remove();
    deploy({ web: { image: "ok:2" } });
    deploy(file, { name: "other", volumes });
    expect(s.view.tasksByService(s.live("other_m").id)).toHaveLength(1);
  });

  test("is announced when its stack is created again on its volumes", () => {
    const file = { ...kept, m: { ...step, command: "/seed.sh -h db" } };
    deploy(file);
    s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
    run(20);
    forgetStack();
    const m = { ...file.m, image: "done:2" };
    expect(deploy({ ...file, m })).toContain("job s_m runs on the data that s_db has in s_a");
  });

  describe.each([
    ["a job", { ...kept, m: { ...step, volumes: ["b:/out"] } }],
    ["no job", { db: db(), m: step }],
    [
      "a job on its service's volume",
      {
        m: { image: "done:1", command: "/seed.sh", volumes: ["a:/d"] },
        db: { ...db(), ...after("m") },
      },
    ],
  ])("that is %s, after the removal of its stack,", (_, file) => {
    const later = { ...file, m: { ...file.m, image: "done:2" } };

    test("is not repeated on the volume that has stayed", () => {
      deploy(file);
      for (let round = 0; round < 2; round++) {
        remove();
        expect(deploy(file)).toContain("shoal restart s_m");
        deploy(file);
        expect([runs(), s.outcomes().includes("failed")]).toEqual([1, false]);
      }
    });

    test("is not repeated when it comes back later", () => {
      deploy(file);
      remove();
      const logs = db("c:/logs", {}, "ok-too:5");
      for (const it of [{ db: db() }, file])
        deploy({ ...it, logs }, { volumes: { a: {}, b: {}, c: {} } });
      expect(runs()).toBe(1);
    });

    test("is not repeated because of a new cache", () => {
      deploy(file);
      remove();
      const depends_on = [...("depends_on" in file.m ? ["db"] : []), "cache"];
      const cache = db("c:/queue", {}, "ok-too:5");
      deploy(
        { ...file, cache, m: { ...file.m, depends_on } },
        { volumes: { a: {}, b: {}, c: {} } },
      );
      expect(runs()).toBe(1);
    });

    test("runs in each version once that volume has been deleted", () => {
      for (const it of [file, later]) deploy(it);
      remove("s_a");
      for (const it of [file, later]) deploy(it);
      const started = s.started.filter((it) => it.startsWith("done:"));
      expect(started).toEqual(["done:1", "done:2", "done:1", "done:2"]);
    });
  });

  describe("in a stack that is created again", () => {
    const PG = "a:/var/lib/postgresql/data";
    const pg = { db: db(PG), m: step };
    const cached = {
      ...pg,
      cache: db("b:/data", {}, "ok-too:1"),
      m: { ...step, depends_on: ["db", "cache"] },
    };
    const own = ["a:/db", "b:/media"];
    const nfs = { a: { driver_opts: { type: "nfs", o: "addr=nas", device: ":/db" } } };

    test.each<[string, object, string[], number, Options?]>([
      [
        "only its database's dumps stay",
        { ...pg, db: { ...db(), volumes: [PG, "/srv/dumps:/out"] } },
        ["s_a"],
        2,
      ],
      ["only a cache stays", cached, ["s_a"], 2],
      ["only a cache is deleted", cached, ["s_b"], 1],
      [
        "its database is in memory",
        { ...cached, db: { image: "ok:1", tmpfs: [PG.slice(2)], volumes: ["a:/dumps"] } },
        [],
        2,
      ],
      ["its database's volume was anonymous", { ...cached, db: db(PG.slice(2)) }, [], 2],
      [
        "only the uploads of the service that it calls stay",
        { ...pg, api: { ...api, volumes: ["b:/up"] }, m: { ...step, depends_on: ["api"] } },
        ["s_a"],
        2,
      ],
      [
        "it is a known migration",
        {
          m: { image: "done:1", command: "python manage.py migrate", volumes: own },
          web: { ...web, volumes: own },
        },
        ["s_a"],
        2,
      ],
      ["its database is on NFS", pg, [], 1, { volumes: nfs }],
      [
        "its database's image declares the volume",
        { ...pg, db: { image: "ok:1" } },
        [],
        1,
        { imagePaths: ["/d"] },
      ],
      [
        "that volume is deleted",
        { ...pg, db: { image: "ok:1" } },
        ["s_db"],
        2,
        { imagePaths: ["/d"] },
      ],
    ])("runs only on new data, when %s", (_, file, deleted, count, options = {}) => {
      deploy(file, options);
      remove(...deleted);
      deploy(file, options);
      expect([runs(), s.outcomes()]).toEqual([count, "converged"]);
    });

    test.each([
      "rails db:drop db:create db:migrate",
      "php artisan migrate --seed",
      "bundle exec rails db:schema:load assets:precompile",
    ])("is not taken for harmless if it is %j", (command) => {
      const file = { ...pg, m: { ...step, command } };
      deploy(file);
      remove();
      for (const it of [file, { db: pg.db }, file]) deploy(it);
      expect(runs()).toBe(1);
    });

    test.each<[string, object]>([
      ["its former volume goes to another service", { db: db(PG.replace("a", "b")), old: db(PG) }],
      [
        "it only reads its former volume",
        { db: { ...db(), volumes: [PG.replace("a", "b"), "a:/old:ro"] } },
      ],
    ])("runs on a database that starts empty because %s", (_, change) => {
      deploy(pg);
      remove();
      deploy({ ...pg, ...change });
      expect(runs()).toBe(2);
    });

    test("is not repeated on a copy that an upgrade makes", () => {
      const copy = { ...job(["a:/old:ro", "b:/new"], {}, "done:2"), command: "/upgrade.sh" };
      deploy(pg);
      remove();
      deploy({ ...pg, copy, db: { ...db(PG.replace("a", "b")), ...after("copy") } });
      expect([runs(), s.outcomes()]).toEqual([1, "converged"]);
    });

    test("is not repeated when its database returns in a later stack", () => {
      for (const it of [pg, { ...pg, db: db(PG.replace("a", "b")) }]) {
        deploy(it);
        remove();
      }
      for (const it of [{ api }, pg]) deploy(it);
      expect(runs()).toBe(2);
    });

    test("is not repeated after it has lost its dependency, or its database has been upgraded without it", () => {
      const copy = { ...job(["a:/old:ro", "b:/new"], {}, "done:2"), command: "/upgrade.sh" };
      const next = db(PG.replace("a", "b"));
      deploy(pg);
      remove();
      deploy({ ...pg, m: { ...step, depends_on: [] } });
      remove();
      for (const it of [
        { db: pg.db },
        { copy, db: { ...next, ...after("copy") } },
        { ...pg, db: next },
      ])
        deploy(it);
      expect(runs()).toBe(1);
    });

    test("copies again once all volumes have been deleted", () => {
      const m = {
        image: "done:1",
        command: "sh -c 'pg_dump -h db | psql -h next'",
        deploy: { mode: "replicated" },
      };
      const file = {
        ...pg,
        next: db(PG.replace("a", "b")),
        m,
        api: { ...api, environment: { DB_HOST: "next" } },
      };
      deploy(file);
      remove("s_");
      expect(() => deploy(file)).not.toThrow();
    });

    test("is refused if only one of its databases returns", () => {
      const file = {
        ...pg,
        mongo: db("b:/data/db", {}, "ok-too:5"),
        m: { ...step, depends_on: ["db", "mongo"] },
      };
      deploy(file);
      remove("s_a");
      expect(() => deploy(file)).toThrow(
        "s_m has completed on the data of s_mongo, but s_db starts",
      );
    });

    test("runs on another share of the same name", () => {
      deploy(pg, { volumes: nfs });
      remove();
      deploy(pg, { volumes: { a: { driver_opts: { ...nfs.a.driver_opts, device: ":/new" } } } });
      expect(runs()).toBe(2);
    });

    test("follows its own data, not that of the stack's other databases", () => {
      const other = { image: "done:2", command: "/seed.sh", depends_on: ["pg"] };
      const servers = { db: pg.db, pg: db(PG.replace("a", "b")) };
      deploy({ ...servers, m: step, other });
      remove("s_a");
      for (const it of [servers, { ...servers, m: step, other }]) deploy(it);
      expect([runs(), s.started.filter((it) => it === "done:2").length]).toEqual([2, 1]);
    });

    test("stays spared for its files after another service's database has been deleted", () => {
      const file = { db: pg.db, app: db("b:/up"), m: { image: "done:1", volumes: ["b:/up"] } };
      deploy(file);
      remove("s_a");
      for (const it of [file, file]) deploy(it);
      expect(runs()).toBe(1);
    });

    test("runs on a new volume that another job writes to first", () => {
      const file = (image: string) => ({
        ...pg,
        init: { image, command: "/make-cert.sh", volumes: ["a:/d"] },
        db: { ...db(PG), ...after("init") },
      });
      deploy(file("done:5"));
      remove("s_a");
      deploy(file("done:6"));
      expect(runs()).toBe(2);
    });

    test("is not mistaken for a server that shares volumes", () => {
      const app = { image: "ok:2", command: "gunicorn app", volumes: ["a:/media"] };
      const file = { app: { ...app, volumes: ["a:/media", "b:/static"] }, proxy: db("b:/static") };
      for (const it of [{ old: app }, file]) deploy(it);
      remove();
      expect(() => deploy(file)).not.toThrow();
    });
  });

  test("runs when it comes back, if it only collects static files", () => {
    const m = { ...step, command: "python manage.py collectstatic --noinput", volumes: ["b:/out"] };
    const file = { db: db(), m, web: { ...web, volumes: ["b:/static:ro"] } };
    for (const it of [file, { ...file, m: { ...m, image: "done:2" } }, file]) deploy(it);
    expect(runs()).toBe(2);
  });

  test("is not repeated on the volume that a database's image declares", () => {
    const options = { imagePaths: ["/var/lib/db"] };
    const file = { db: { image: "ok:1" }, m: step, web };
    deploy(file, options);
    deploy({ ...file, db: changed(file.db) }, options);
    expect(runs()).toBe(1);
  });

  test.each([
    (word: string) => ({ command: "pg_restore -h db /dump $$PW", environment: { PW: word } }),
    (word: string) => ({ command: `pg_restore -d postgres://app:${word}@db/app /dump` }),
    (word: string) => ({
      command: "sh -c 'curl -o /d x; pg_restore -h db /d'",
      image: `done:${word}`,
    }),
  ])("does not load its dump again for another password or client (%#)", (settings) => {
    const file = (word: string) => ({ ...kept, m: { ...step, ...settings(word) } });
    deploy(file("2"));
    expect(() => deploy(file("3"))).toThrow("s_m would run again");
  });

  test("does not load a dump into the database of a stack that is created again", () => {
    const file = { ...kept, m: { ...step, command: "psql -h db -f /dump.sql" } };
    deploy(file);
    s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
    run(20);
    forgetStack();
    const other = { ...file, m: { ...file.m, environment: { PGPASSWORD: "new" } } };
    expect(() => deploy(other)).toThrow("s_m would load a dump over the data that s_db has in s_a");
    deploy({ db: db(), idle: { ...file.m, deploy: { mode: "replicated-job", replicas: 0 } } });
    deploy(other);
    expect(runs()).toBe(2);
  });
});

test("only a project's task is told about the images of its volume, and about external volumes", () => {
  const networks = { default: { aliases: ["peers"] } };
  const services = {
    app: { image: "ok:1", volumes: ["a:/site", "b:/old"], depends_on: ["init"], networks },
    init: { image: "ok:2", volumes: ["a:/out"], networks },
  };
  const volumes = { a: {}, b: { external: true, name: "old" } };
  const assigned = (name: string) =>
    withProjectFacts(s.view, tasksOf(name)[0] ?? expect.unreachable());
  deploy(services, { volumes });
  expect(assigned("s_init").volumeFillers).toMatchObject([
    { Image: "ok:2", target: "/out" },
    { Image: "ok:1", target: "/site" },
  ]);
  expect(assigned("s_app").externalVolumes).toBeUndefined();
  const { nodeId = "" } = assigned("s_app");
  s.apply([{ type: "remove", table: "volume", id: volumeId({ nodeId, name: "old" }) }]);
  expect(assigned("s_app")).toMatchObject({ externalVolumes: ["old"], ownNames: ["app"] });
  const [runsAs = expect.unreachable()] = tasksOf("s_app");
  const command = { ...runsAs, serviceName: "s_app-run-1", runsAs };
  expect(withProjectFacts(s.view, command).externalVolumes).toEqual(["old"]);
  addCopy(nodeId === "n1" ? "n2" : "n1", "s_a");
  expect(assigned("s_init").volumeFillers).toBeUndefined();
  s.apply([{ type: "remove", table: "service", id: s.live("s_app").id }]);
  deploy(services, { name: "t", volumes, isStackFile: true });
  expect(assigned("t_init")).toEqual(tasksOf("t_init")[0] ?? expect.unreachable());
});

const PER_SLOT = {
  a: { name: "old-{{.Task.Slot}}" },
  b: { name: "new-{{.Task.Slot}}" },
  c: { name: "old-1" },
};
const members = (volume: string, image = "ok:1", replicas = 2) =>
  db(`${volume}:/data`, { replicas, labels: { "shoal.stateful": "true" } }, image);

const mounting = (volumes: string[], deploy: object) => ({ image: "ok:1", volumes, deploy });
const STATEFUL_PAIR = { replicas: 2, labels: { "shoal.stateful": "true" } };

test.each([
  ["another volume", ["a:/data"], ["b:/data"], STATEFUL_PAIR],
  ["swapped paths", ["a:/d", "b:/e"], ["b:/d", "a:/e"], STATEFUL_PAIR],
  ["an added volume", ["a:/data"], ["a:/data", "b:/more"], { replicas: 2 }],
  ["a volume that becomes read-only", ["a:/data"], ["a:/data:ro"], { replicas: 1 }],
  ["another volume in a global service", ["a:/data"], ["b:/data"], { mode: "global" }],
  ["another directory in a stateful service", ["/a:/data"], ["/b:/data"], STATEFUL_PAIR],
])("a canary is refused with %s", (_title, before, after, settings) => {
  deploy({ db: mounting(before, settings) }, { isStackFile: true });
  const next = { db: mounting(after, settings) };
  expect(() => deploy(next, { isStackFile: true, canaryTasks: 1 })).toThrow(
    "only one version of s_db writes to",
  );
  deploy(next, { isStackFile: true });
  expect(s.live("s_db").updateStatus?.state).toBe("completed");
});

test("a canary may try another host directory, but not give the old one to another service", () => {
  const options = { isStackFile: true, canaryTasks: 1 } as const;
  const [before, after] = ["/a", "/b"].map((it) => mounting([`${it}:/site`], { replicas: 2 }));
  deploy({ db: before }, { isStackFile: true });
  expect(() => deploy({ db: after, heir: before }, options)).toThrow(
    "could write to /a beside service s_heir",
  );
  deploy({ db: after }, options);
  expect(s.live("s_db").canary).toBeDefined();
});

test("a retirement does not leave the volume to which a failed update would roll back", () => {
  const options = { volumes: PER_SLOT, isStackFile: true } as const;
  deploy({ db: members("a", "ok:1", 1) }, options);
  const home = s.view.node(tasksOf()[0]?.nodeId ?? "") ?? expect.unreachable();
  const problems = () => planRetirement(s.view, home, s.nowMs()).problems.join();
  deploy({ db: members("b", "missing", 1) }, options);
  expect(problems()).toMatch(/still needs volume old-1.*roll it back first/);
  deploy({ db: members("b", "ok:2", 1) }, options);
  expect(problems()).not.toContain("old-1");
});

test("a slot whose node has been removed is offered the copy from which it was moved", () => {
  deploy({ db: members("a", "ok:1", 1) });
  const source = s.view.volumesByName("s_a")[0] ?? expect.unreachable();
  const target = s.view.nodes().find(({ id }) => id !== source.nodeId) ?? expect.unreachable();
  s.apply(handOver(s.view, { sourceId: source.nodeId, target, names: ["s_a"], newId: "b" }));
  run(30);
  s.apply([{ type: "remove", table: "node", id: target.id }]);
  run(30);
  expect(findUndecided(s.view, s.view.volumes())[0]?.fix).toContain(
    `shoal volume accept s_a --node ${source.hostname}"`,
  );
  const copy = s.view.volume(source.id) ?? expect.unreachable();
  const options = { newId: "c", isForced: false, isAllowed: () => true };
  s.apply(planAcceptance(s.view, copy, options).actions);
  run(30);
  expect(tasksOf()).toMatchObject([{ nodeId: source.nodeId, status: { state: "running" } }]);
});

test("a canary names the VOLUME of its image that would get a volume", () => {
  deploy({ db: { image: "ok:1", deploy: { replicas: 2 } } });
  const options = { imagePaths: ["/cache"], canaryTasks: 1 };
  const next = { image: "ok:2", deploy: { replicas: 2 } };
  expect(() => deploy({ db: next }, options)).toThrow("the image's VOLUME /cache");
  deploy({ db: { ...next, volumes: ["/cache"] } }, options);
  expect(s.live("s_db").canary).toBeDefined();
});

test.each([1, 0])(
  "a service does not roll back by itself to a volume that a service of %d replicas has taken over",
  (count) => {
    const options = { volumes: PER_SLOT, isStackFile: true } as const;
    const rolling = (volume: string, image: string) =>
      db(`${volume}:/data`, { update_config: { failure_action: "rollback" } }, image);
    deploy({ db: rolling("a", "ok:1") }, options);
    deploy({ db: rolling("b", "missing"), heir: members("a", "ok:3", count) }, options);
    expect(s.live("s_db").updateStatus?.message).toContain("service s_heir writes to old-1");
  },
);

test.each([{ mode: "replicated-job" }, { replicas: 0 }])(
  "a service that writes nothing does not prevent a rollback to its volume: %j",
  (settings) => {
    const options = { isStackFile: true } as const;
    const own = {
      labels: { "shoal.stateful": "true" },
      update_config: { failure_action: "rollback" },
    };
    const tool = db("a:/data", settings, "done:3");
    deploy({ db: db("a:/data", own), tool }, options);
    deploy({ db: db("b:/data", own, "missing"), tool }, options);
    expect(s.live("s_db").updateStatus?.state).toBe("rollback_completed");
  },
);

test.each(["deployment", "command"])(
  "a stateful canary gets another slot if a %s has removed its own",
  (way) => {
    const options = { volumes: { a: { name: "a-{{.Task.Slot}}" } } };
    const file = (image: string, replicas: number) => ({
      db: db("a:/data", { replicas, labels: { "shoal.stateful": "true" } }, image),
    });
    deploy(file("ok:1", 3), options);
    deploy(file("ok:2", 3), { ...options, canaryTasks: 1 });
    if (way === "command") {
      const service = s.live("s_db");
      const spec = { ...service.spec, Mode: { Replicated: { Replicas: 2 } } };
      const change = specChange(s.view, service, spec, { nowMs: s.nowMs() });
      s.apply([{ type: "update", table: "service", id: service.id, ...change }]);
      run(30);
    }
    deploy(file("ok:2", 2), { ...options, canaryTasks: 1 });
    const images = tasksOf().map(({ slot, spec }) => `${slot} ${spec.ContainerSpec.Image}`);
    expect(images.sort()).toEqual(["1 ok:1", "2 ok:2"]);
  },
);

test("a canary is refused with another subpath of a volume on NFS", () => {
  const at = (subpath: string) => ({
    db: db({ type: "volume", source: "a", target: "/data", volume: { subpath } }, STATEFUL_PAIR),
  });
  deploy(at("v1"), { volumes: NFS });
  expect(() => deploy(at("v2"), { volumes: NFS, canaryTasks: 1 })).toThrow("writes to s_a/v1");
});

/** Version 0.3.0 has allowed a canary on other volumes. */
function startOldCanary(): void {
  const service = s.live("s_db");
  const spec = JSON.parse(JSON.stringify(service.spec).replaceAll("old-", "new-")) as ServiceSpec;
  const change = specChange(s.view, service, spec, { nowMs: s.nowMs(), canaryTasks: 1 });
  s.apply([{ type: "update", table: "service", id: service.id, ...change }]);
  run(80);
}

test("a canary of 0.3.0 on other volumes is not passed on by scaling down", () => {
  deploy({ db: members("a") }, { volumes: PER_SLOT });
  startOldCanary();
  expect(() =>
    deploy({ db: members("b", "ok:1", 1) }, { volumes: PER_SLOT, canaryTasks: 1 }),
  ).toThrow("promote or roll back the current canary first");
});

test("a state from during a canary of 0.3.0 holds back a slot that has been promoted since", () => {
  deploy({ db: { ...members("a"), restart: "always" } }, { volumes: PER_SLOT });
  startOldCanary();
  const { nodeId = "" } = tasksOf().find(({ slot }) => slot === 1) ?? {};
  const users = [{ serviceName: "s_db", slot: 1, unmountedBy: "restore" as const }];
  s.apply([record(nodeId, "new-1", { users })]);
  s.stopTasks("s_db");
  run(30);
  expect(tasksOf().find(({ slot }) => slot === 1)?.status.err).toContain("written to volume new-1");
  const slot = { slot: 1, key: "1", nodeId, volumes: [] };
  expect(() => requireUsable(s.view, s.live("s_db").id, slot)).toThrow("written to volume new-1");
  deploy({ db: members("b") }, { volumes: PER_SLOT });
  expect(tasksOf().map(({ status }) => status.state)).toEqual(["running", "running"]);
});

test("a service that starts during a canary of 0.3.0 waits for the volumes that it is leaving", () => {
  const next = { db: members("b"), heir: members("a", "ok:3", 0) };
  deploy({ ...next, db: members("a") }, { volumes: PER_SLOT });
  startOldCanary();
  const heir = s.live("s_heir");
  const spec = { ...heir.spec, Mode: { Replicated: { Replicas: 1 } } };
  s.apply([updateAction(s.view, heir, spec, { version: heir.specVersion, nowMs: s.nowMs() })]);
  run(20);
  s.stopTasks("s_db");
  run(1);
  expect(tasksOf("s_heir")[0]?.status.err).toContain("until its canary ends");
  deploy(next, { volumes: PER_SLOT });
  deploy({ ...next, heir: members("a", "ok:3", 1) }, { volumes: PER_SLOT });
  expect(tasksOf("s_heir")[0]?.status.state).toBe("running");
});

test("services on the host network get a warning unless they run on one node", () => {
  const pair = (deploy: object) => {
    const service = { image: "ok:1", network_mode: "host", deploy };
    return { broker: service, home: service };
  };
  expect(deploy(pair({}))).toContain("s_broker, s_home use the host network");
  expect(deploy(pair(on("n1")))).not.toContain("host network");
});

test("a project's service has its container's name, and its job skips the image's health check", () => {
  const needs = { migrate: { condition: "service_completed_successfully" } };
  const services = { migrate: { image: "done:1" }, web: { image: "ok:1", depends_on: needs } };
  deploy(services);
  deploy({ web: { image: "ok:1" } }, { name: "t", isStackFile: true });
  const namesOf = (name: string) => withContainerName(s.view, s.live(name).spec, ["web"]);
  expect([namesOf("s_web"), namesOf("t_web")]).toEqual([["web", "s-web-1"], ["web"]]);
  const checkOf = (name: string) => {
    const [task = expect.unreachable()] = tasksOf(name);
    const status = { ...task.status, state: "assigned" as const };
    return withProjectFacts(s.view, { ...task, status }).spec.ContainerSpec.Healthcheck;
  };
  expect([checkOf("s_migrate"), checkOf("s_web")]).toEqual([{ Test: ["NONE"] }, undefined]);
});

test.each([
  ["returns to the volume that a job has filled, once its node is back", on("n1"), "n1"],
  ["stays with the volume that a job has filled again", {}, "n2"],
])("a reader %s", (_title, placement, finalId) => {
  const needs = { assets: { condition: "service_completed_successfully" } };
  deploy({
    assets: { image: "done:0", volumes: ["a:/out"], deploy: placement },
    web: { image: "ok:1", restart: "always", volumes: ["a:/w:ro"], depends_on: needs },
  });
  const { nodeId: id = "" } = tasksOf("s_web")[0] ?? {};
  const setState = (state: "down" | "ready") => {
    s.apply([
      { type: "update", table: "node", id, set: { status: { state, message: "", addr: "" } } },
    ]);
    run(60);
  };
  setState("down");
  expect(tasksOf("s_web").map(({ returnsTo }) => returnsTo)).toContain(id);
  for (const { id: taskId, status } of s.view
    .tasksByNode(id)
    .filter((it) => it.status.state === "running"))
    s.apply([
      {
        type: "task-status",
        id: taskId,
        nodeId: id,
        status: { ...status, state: "failed", isInterrupted: true },
      },
    ]);
  setState("ready");
  const tasks = tasksOf("s_web");
  expect(tasks.map(({ nodeId }) => nodeId)).toEqual([finalId]);
  run(120);
  expect(tasksOf("s_web").map((it) => it.id)).toEqual(tasks.map((it) => it.id));
});

describe("a reader whose node fails", () => {
  const ONE_OFF = { image: "done:2" };
  const JOB = { ...ONE_OFF, deploy: { mode: "replicated-job" } };
  const places = () => tasksOf("s_web").map(({ nodeId, status }) => `${status.state} ${nodeId}`);
  const begin = (writer: object, settings: object = {}) => {
    const web = { image: "ok:1", restart: "always", volumes: ["a:/w:ro"], deploy: settings };
    deploy({ assets: { ...writer, volumes: ["a:/out"] }, web }, { seconds: 20 });
    const { nodeId: id = "" } = tasksOf("s_web")[0] ?? {};
    const setState = (state: "down" | "ready") => {
      const status = { state, message: "", addr: "" };
      s.apply([{ type: "update", table: "node", id, set: { status } }]);
      run(20);
    };
    setState("down");
    const elsewhere = () => places().filter((it) => it.startsWith("running") && !it.endsWith(id));
    return { id, setState, elsewhere };
  };

  test.each([
    ["a one-off service", ONE_OFF, {}],
    ["a one-off service, with two replicas", ONE_OFF, { replicas: 2 }],
    ["a job that it does not await", JOB, {}],
    ["a stateful server", { image: "ok:1", restart: "always" }, {}],
  ])("waits for the files of %s", (_title, writer, settings) => {
    const { id, setState, elsewhere } = begin(writer, settings);
    expect(elsewhere()).toEqual([]);
    expect(tasksOf("s_web").map(({ status }) => status.err)).toContainEqual(
      expect.stringMatching(/which holds volume s_a: .*drain it/),
    );
    setState("ready");
    expect(new Set(places())).toEqual(new Set([`running ${id}`]));
  });

  test("starts without them once that node is drained", () => {
    const { id, elsewhere } = begin(ONE_OFF);
    setAvailability(id, "drain");
    run(10);
    expect(elsewhere()).toHaveLength(1);
  });

  test("starts without them with shoal.when-silent=replace", () => {
    const { elsewhere } = begin(ONE_OFF, { labels: { "shoal.when-silent": "replace" } });
    expect(elsewhere()).toHaveLength(1);
  });
});

test.each([{ network_mode: "host" }, { ports: [{ target: 80, published: 80, mode: "host" }] }])(
  "a service with %j keeps its node through updates",
  (address) => {
    deploy({ web: { image: "ok:1", ...address } });
    const { nodeId: home = "" } = tasksOf("s_web")[0] ?? {};
    const nodes = ["ok:2", "ok:3"].map((image) => {
      // The other service makes that node the busier one.
      const other = { image: "ok:1", deploy: { replicas: 3, ...on(home) } };
      deploy({ web: { image, ...address }, other });
      return tasksOf("s_web")
        .map(({ nodeId, spec }) => `${nodeId} ${spec.ContainerSpec.Image}`)
        .join();
    });
    expect(nodes).toEqual([`${home} ok:2`, `${home} ok:3`]);
  },
);

test("the plan warns about replicas without an external volume, and about a lost virtual IP", () => {
  addCopy("n1", "shared");
  const volumes = { shared: { external: true } };
  const web = (deploy: object) => ({ web: { image: "ok:1", volumes: ["shared:/w:ro"], deploy } });
  expect(deploy(web({ replicas: 2, ...on("n1") }), { volumes })).toBe("");
  expect(deploy(web({ replicas: 2, endpoint_mode: "dnsrr" }), { volumes })).toMatch(
    /loses its virtual IP.*without volume shared get an empty one/s,
  );
});

const STATEFUL = { image: "ok:1", deploy: { labels: { "shoal.stateful": "true" } } };
const STAND_IN = "s_db_data-bd4741";
const DECLARES = { imagePaths: ["/data"] };
const placesOf = () => tasksOf().map(({ nodeId, status }) => `${status.state} ${nodeId ?? ""}`);
const mountedByDb = () => tasksOf().flatMap((task) => volumesOf(task).map(({ name }) => name));

function deployWithUnlistedData(labels: object = {}): string {
  const service = { ...STATEFUL, deploy: { labels: { ...STATEFUL.deploy.labels, ...labels } } };
  deploy({ db: service }, { isStackFile: true, isUnreadable: true });
  const [{ id, nodeId = "", status } = expect.unreachable()] = tasksOf();
  const facts = { container: { id, pid: 1, exitCode: 0 }, unlistedPaths: ["/data"] };
  s.apply([{ type: "task-status", id, nodeId, status: { ...status, ...facts } }]);
  return nodeId;
}

/** Leaves n1 as the node that the scheduler would choose. */
function deployOnN2(services: object, options: Options = {}): void {
  setAvailability("n1", "drain");
  deploy(services, options);
  setAvailability("n1", "active");
}

function removeDb(): void {
  s.apply([{ type: "remove", table: "service", id: s.live("s_db").id }]);
  run(10);
}

test("a slot whose data only its image declares waits for a decision when its node is removed", () => {
  const id = deployWithUnlistedData();
  s.apply([{ type: "remove", table: "node", id }]);
  run(60);
  expect(placesOf()).toEqual(["pending "]);
  expect(findUndecided(s.view, s.view.volumes())[0]?.fix).toContain("shoal slots move s_db 1");
  const other = s.view.nodes()[0]?.id;
  const slots = moveSlot(s.live("s_db"), 1, other);
  s.apply([{ type: "update", table: "service", id: s.live("s_db").id, set: { slots } }]);
  run(10);
  expect(placesOf()).toEqual([`running ${other}`]);
});

test.each([
  { "shoal.stateful.on-node-removal": "reschedule" },
  { "shoal.stateful.replace-after": "1h" },
])("such a slot leaves a removed node with %o", (labels) => {
  s.apply([{ type: "remove", table: "node", id: deployWithUnlistedData(labels) }]);
  run(60);
  expect(tasksOf().map(({ status }) => status.state)).toEqual(["running"]);
});

test("a stateful service that returns with an unreadable image goes to its image's volume", () => {
  deployOnN2({ db: STATEFUL }, { ...DECLARES, isStackFile: true });
  removeDb();
  deploy({ db: STATEFUL }, { isUnreadable: true, isStackFile: true });
  expect(placesOf()).toEqual(["running n2"]);
});

test.each(["b:/data", "/data", "/data/", "/srv/pg:/data", { type: "tmpfs", target: "/data" }])(
  "one that returns with the mount %j does not wait for its image's volume",
  (volume) => {
    deployOnN2({ db: STATEFUL }, { ...DECLARES, isStackFile: true });
    removeDb();
    setAvailability("n2", "drain");
    deploy({ db: db(volume, STATEFUL.deploy) }, { ...DECLARES, isStackFile: true });
    expect(placesOf()).toEqual(["running n1"]);
  },
);

test("a mount at another path does not take it away from that volume", () => {
  deployOnN2({ db: STATEFUL }, { ...DECLARES, isStackFile: true });
  removeDb();
  deploy({ db: db("b:/logs", STATEFUL.deploy) }, { isUnreadable: true, isStackFile: true });
  expect(placesOf()).toEqual(["running n2"]);
});

test.each([{}, { volumes: ["b:/data"] }])(
  "a service with %j goes to data that no spec has named, to take it over",
  (mounts) => {
    addCopy("n2", `${STAND_IN}-1`);
    deploy({ db: { ...STATEFUL, ...mounts } }, { ...DECLARES, isStackFile: true });
    expect(placesOf()).toEqual(["running n2"]);
  },
);

test("replicas that return with an unreadable image are told the name that gives each its volume", () => {
  const three = { image: "ok:1", deploy: { replicas: 3 } };
  const mounted = () => tasksOf().map((it) => `${it.nodeId} ${volumesOf(it)[0]?.name}`);
  deployOnN2({ db: three }, DECLARES);
  const before = mounted().sort();
  removeDb();
  forgetStack();
  const name = `${STAND_IN}-{{.Task.Slot}}`;
  expect(() => deploy({ db: three }, { isUnreadable: true })).toThrow(`the name ${name} there`);
  deploy({ db: db("a:/data", three.deploy) }, { isUnreadable: true, volumes: { a: { name } } });
  expect([mounted().sort(), placesOf()]).toEqual([before, Array(3).fill("running n2")]);
});

test("a project's service that returns with an unreadable image mounts the volume that it had", () => {
  deployOnN2({ db: { image: "ok:1" } }, DECLARES);
  removeDb();
  deploy({ db: { image: "ok:1" } }, { isUnreadable: true });
  expect([placesOf(), mountedByDb()]).toEqual([["running n2"], [`${STAND_IN}-1`]]);
});

test("if no revision has that volume's path, the deployment is refused until it mounts the volume", () => {
  deployOnN2({ db: { image: "ok:1" } }, DECLARES);
  removeDb();
  forgetStack();
  expect(() => deploy({ db: { image: "ok:1" } }, { isUnreadable: true })).toThrow(
    `shoal volume rm ${STAND_IN}-1 --node host-n2 --force`,
  );
  deploy({ db: db() }, { isUnreadable: true, volumes: { a: { name: `${STAND_IN}-1` } } });
  expect(placesOf()).toEqual(["running n2"]);
});

test.each([
  ["global", "replicated", STAND_IN],
  ["replicated", "global", `${STAND_IN}-1`],
])("a %s service that returns as %s does not start beside its image's volume", (from, to, name) => {
  const inMode = (mode: string) => ({ image: "ok:1", deploy: { mode, ...on("n2") } });
  deploy({ db: inMode(from) }, DECLARES);
  removeDb();
  deploy({ db: inMode(from) }, DECLARES);
  removeDb();
  for (const options of [DECLARES, { isUnreadable: true as const }])
    expect(() => deploy({ db: inMode(to) }, options)).toThrow(`with the name ${name} there`);
  deploy(
    { db: { ...inMode(to), volumes: ["a:/data"] } },
    { ...DECLARES, volumes: { a: { name } } },
  );
  expect([placesOf(), mountedByDb()]).toEqual([["running n2"], [name]]);
});

test("a stack file that drops the stateful label keeps the data that only the image declares", () => {
  const home = deployWithUnlistedData();
  expect(deploy({ db: { image: "ok:2" } }, { isStackFile: true })).toContain("at /data");
  expect([placesOf(), mountedByDb()]).toEqual([[`running ${home}`], [`${STAND_IN}-1`]]);
});

test("an update drops the stateful label only once such data has a name, or is given up", () => {
  deployWithUnlistedData();
  const service = s.live("s_db");
  const dropLabel = (Mounts: Record<string, unknown>[] = []) => {
    const TaskTemplate = { ContainerSpec: { Image: "ok:1", Mounts } };
    refuseUnguardedData(s.view, service, { ...service.spec, Labels: {}, TaskTemplate });
  };
  expect(dropLabel).toThrow("docker service update --force s_db");
  expect(() => dropLabel([{ Type: "volume", Source: "new", Target: "/data" }])).toThrow("empty");
  dropLabel([{ Type: "volume", Target: "/data" }]);
  dropLabel(withStatefulVolumes(s.view, service.spec, [], []).TaskTemplate.ContainerSpec.Mounts);
});

test("an automatic rollback returns a removed service to the node of its host directory", () => {
  deployOnN2({ app: { image: "ok:2" }, db: db("/srv/pg:/data") });
  deploy({ app: { image: "crash:1" } });
  run(300);
  expect([s.outcomes(), placesOf()]).toEqual(["converged failed converged", ["running n2"]]);
});

test("so does a deployment, even after the revision that removed it has expired", () => {
  deployOnN2({ db: db("/srv/pg:/data") });
  for (let count = 0; count <= REVISIONS_MAX; count++)
    deploy({ app: { image: `ok:${count}`, deploy: on("n2") } });
  deploy({ db: db("/srv/pg:/data") });
  expect(placesOf()).toEqual(["running n2"]);
});

test.each([
  ["has had no mount", { image: "ok:2" }, {}],
  ["has only read it", db("/srv/pg:/data:ro"), {}],
  ["has had two replicas", db("/srv/pg:/data", { replicas: 2 }, "ok:2"), {}],
  ["was in a stack file", db("/srv/pg:/data", {}, "ok:2"), { isStackFile: true as const }],
])("a slot is with its host directory after its service %s", (_, between, options) => {
  const app = { image: "ok:2", deploy: { ...on("n2"), replicas: 3 } };
  deployOnN2({ app, db: db("/srv/pg:/data") });
  deploy({ app, db: between }, options);
  deploy({ app, db: db("/srv/pg:/data", { replicas: 1 }) });
  expect(placesOf()).toEqual(["running n2"]);
});

describe("a stateful service with a host directory, after docker service rm,", () => {
  const create = (Name: string, template: ServiceSpec) => {
    s.apply([createServiceAction(s.view, crypto.randomUUID(), { ...template, Name }, 0)]);
    run(20);
    return tasksOf(Name).map(({ nodeId }) => nodeId);
  };
  const remove = (name: string) =>
    s.apply([{ type: "remove", table: "service", id: s.live(name).id }]);
  const deployed = () => {
    deployOnN2({ app: { image: "ok:2" }, db: db("/srv/pg:/data") });
    return s.live("s_db").spec;
  };

  test.each([
    ["s_db", 0],
    ["s_db", 600],
    ["s_pg", 0],
    ["s_pg", 600],
  ])("returns to its node as %s, %d s later", (name, seconds) => {
    const spec = deployed();
    remove("s_db");
    run(seconds);
    expect(create(name, spec)).toEqual(["n2"]);
  });

  test("follows a move that it has made under another name", () => {
    const spec = deployed();
    remove("s_db");
    create("s_pg", spec);
    const pg = s.live("s_pg");
    s.apply([
      { type: "update", table: "service", id: pg.id, set: { slots: moveSlot(pg, 1, "n1") } },
    ]);
    run(30);
    remove("s_pg");
    run(30);
    setAvailability("n1", "drain");
    expect(create("s_db", spec)).toEqual([undefined]);
    setAvailability("n1", "active");
    run(20);
    expect(placesOf()).toEqual(["running n1"]);
  });

  test("finds its node after a rename that was undone", () => {
    const spec = deployed();
    let name = "s_db";
    for (const next of ["s_pg", "s_db", "s_store"]) {
      remove(name);
      expect(create(next, spec)).toEqual(["n2"]);
      name = next;
    }
  });

  test("waits while a successor with other variables writes there", () => {
    const spec = deployed();
    remove("s_db");
    const ContainerSpec = { ...spec.TaskTemplate.ContainerSpec, Env: ["ID=2"] };
    create("s_pg", { ...spec, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } });
    expect(create("s_db", spec)).toEqual([undefined]);
    expect(findUndecided(s.view, [])[0]?.fix).toContain("docker service rm s_pg");
    remove("s_pg");
    run(30);
    expect(placesOf()).toEqual(["running n2"]);
  });

  test("shares its directory with its successor if a file has both", () => {
    deployed();
    const worker = { ...db("/srv/pg:/data"), command: ["work"] };
    deploy({ worker });
    deploy({ db: db("/srv/pg:/data"), worker });
    expect(["s_db", "s_worker"].flatMap((name) => tasksOf(name))).toMatchObject([
      { nodeId: "n2", status: { state: "running" } },
      { nodeId: "n2", status: { state: "running" } },
    ]);
  });

  test("waits for a node that is gone, even with new constraints", () => {
    const constrained = (spec: ServiceSpec, ...Constraints: string[]) => ({
      ...spec,
      TaskTemplate: { ...spec.TaskTemplate, Placement: { Constraints } },
    });
    deployOnN2({ db: db("/srv/pg:/data", { placement: { constraints: ["node.hostname!=x"] } }) });
    const { spec } = s.live("s_db");
    remove("s_db");
    run(30);
    s.apply([{ type: "remove", table: "node", id: "n2" }]);
    expect(directoryNodeOf(s.view, spec, 1)).toBe("n2");
    expect(directoryNodeOf(s.view, constrained(spec, "node.id==n1"), 1)).toBe("n2");
  });

  test("is remembered however many others have been before", () => {
    const { id } = s.view.cluster() ?? expect.unreachable();
    const record = {
      service: "x",
      path: "/x",
      nodeId: "n1",
      host: "",
      program: "",
    };
    const hostDirectories = Array.from({ length: 1_000 }, (_, slot) => ({ ...record, slot }));
    s.apply([{ type: "update", table: "cluster", id, set: { hostDirectories } }]);
    const spec = deployed();
    remove("s_db");
    expect([create("s_db", spec), s.view.cluster()?.hostDirectories?.length]).toEqual([
      ["n2"],
      1_000,
    ]);
  });

  test.each(["/srv/pg/", "/srv//pg", "/srv"])("finds its node through %s", (path) => {
    deployed();
    remove("s_db");
    deploy({ app: { image: "ok:2" }, pg: db(`${path}:/data`) });
    expect(tasksOf("s_pg")).toMatchObject([{ nodeId: "n2" }]);
  });

  test("finds its node in a renamed project", () => {
    deployed();
    remove("s_db");
    deploy({ pg: db("/srv/pg:/data") }, { name: "t" });
    expect(tasksOf("t_pg")).toMatchObject([{ nodeId: "n2" }]);
  });

  test("finds its node in a renamed project with another image", () => {
    deployed();
    remove("s_db");
    deploy({ db: db("/srv/pg:/data", {}, "ok:3") }, { name: "t" });
    expect(tasksOf("t_db")).toMatchObject([{ nodeId: "n2" }]);
  });

  test("does not draw the members of another stack's cluster to its node", () => {
    deployed();
    remove("s_db");
    const member = (name: string) => ({ ...db("/srv/pg:/data", {}, "ok:3"), command: [name] });
    deploy({ a: member("a"), b: member("b") }, { name: "t" });
    expect(["t_a", "t_b"].map((name) => tasksOf(name)[0]?.nodeId)).toContain("n1");
  });

  test("finds its node through a device of another volume", () => {
    const volumes = { a: { driver_opts: { type: "none", o: "bind", device: "/srv/pg" } } };
    deployOnN2({ db: db() }, { volumes });
    remove("s_db");
    deploy({ db: db() }, { name: "t", volumes });
    expect(tasksOf("t_db")).toMatchObject([{ nodeId: "n2" }]);
  });

  test("is not forgotten for a task that has never started elsewhere", () => {
    deployed();
    remove("s_db");
    deploy({ db: db("/srv/pg:/data", on("n1"), "missing:1") }, { isStackFile: true });
    expect(s.view.cluster()?.hostDirectories).toMatchObject([{ nodeId: "n2" }]);
  });

  test.each([0, 1])(
    "waits if it has been pinned elsewhere without its directory (%d replicas)",
    (replicas) => {
      const at = (path: string, deploy: object = {}) => ({
        db: { ...db("", deploy), volumes: [`${path}:/data`, "/srv/logs:/logs"] },
      });
      deployOnN2(at("/srv/pg"));
      remove("s_db");
      deploy(at("/srv/test", on("n1")), { seconds: 10 });
      const slots = { 1: { nodeId: "n1", mayLackData: true as const } };
      s.apply([{ type: "update", table: "service", id: s.live("s_db").id, set: { slots } }]);
      run(80);
      deploy(at("/srv/test", { ...on("n1"), replicas }));
      deploy(at("/srv/pg", { replicas: 1 }), { seconds: 30 });
      expect(findUndecided(s.view, [])[0]?.fix).toContain(
        "copy the files that it needs to host-n1",
      );
    },
  );

  test("outside a stack, does not start beside the successor of its successor", () => {
    const spec = { ...deployed(), Labels: { "shoal.stateful": "true" } };
    for (const [former, name] of [
      ["s_db", "db"],
      ["db", "pg"],
      ["pg", "store"],
    ] as const) {
      remove(former);
      expect(create(name, spec)).toEqual(["n2"]);
    }
    expect(create("db", spec)).toEqual([undefined]);
  });

  test("does not start beside its successor without its label either", () => {
    const { Labels: { "shoal.stateful": _, ...Labels } = {}, ...spec } = deployed();
    deploy({ pg: db("/srv/pg:/data") });
    expect(create("s_db", { ...spec, Labels })).toEqual([undefined]);
  });

  test("does not go back to a directory that a new name with other constraints has left", () => {
    deploy({ db: db("/srv/pg:/data", on("n2")) });
    const warning = deploy({ pg: db("/srv/pg:/data", on("n1")) }, { seconds: 10 });
    expect([warning, tasksOf("s_pg")[0]?.nodeId]).toEqual([
      expect.stringContaining("shoal slots move s_pg 1"),
      undefined,
    ]);
    expect(findUndecided(s.view, [])[0]?.fix).toContain("shoal slots move s_pg 1");
    const slots = { 1: { nodeId: "n1", mayLackData: true as const } };
    s.apply([{ type: "update", table: "service", id: s.live("s_pg").id, set: { slots } }]);
    run(80);
    const { number: repeats, ...revision } = s.stack().revisions[0] ?? expect.unreachable();
    const [spec = expect.unreachable()] = revision.model.services;
    const actions: StoreAction[] = [
      { type: "remove", table: "service", id: s.live("s_pg").id },
      createServiceAction(s.view, "db", spec, 0),
    ];
    expect(dataSwitchOf(s.view, actions, s.stack(), repeats)).toContain("could not run on host-n1");
    remove("s_pg");
    expect(directoryNodeOf(s.view, spec, 1)).toBe("n1");
  });

  test("is awaited by a new name with other variables, until a file has both or it is removed", () => {
    const spec = deployed();
    const ContainerSpec = { ...spec.TaskTemplate.ContainerSpec, Env: ["REV=2"] };
    const pg = { ...spec, Name: "s_pg", TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } };
    s.apply([createServiceAction(s.view, "pg", pg, 0, { sentBy: "d" })]);
    run(20);
    expect(findUndecided(s.view, [])[0]?.fix).toContain("docker service rm s_db");
    removeDb();
    expect(tasksOf("s_pg")).toMatchObject([{ nodeId: "n2" }]);
  });

  test("leaves the choice between two nodes to the user", () => {
    const spec = deployed();
    create("s_second", spec);
    for (const name of ["s_db", "s_second"]) remove(name);
    expect(create("s_third", spec)).toEqual([undefined]);
    expect(findUndecided(s.view, [])[0]?.fix).toContain("shoal slots move s_third 1");
  });

  test("does not release a second new member when the first one has been placed", () => {
    const spec = deployed();
    create("s_second", spec);
    for (const name of ["s_db", "s_second"]) remove(name);
    for (const name of ["s_third", "s_fourth"]) create(name, spec);
    const slots = { 1: { nodeId: "n1", mayLackData: true as const } };
    s.apply([{ type: "update", table: "service", id: s.live("s_third").id, set: { slots } }]);
    run(20);
    expect(tasksOf("s_third")).toMatchObject([{ status: { state: "running" } }]);
    expect(findUndecided(s.view, [])[0]?.text).toEndWith("/srv/pg on host-n2");
  });

  test("does not join a second member that has come back first", () => {
    const spec = deployed();
    remove("s_db");
    for (const Name of ["s_second", "s_db"]) {
      s.apply([
        createServiceAction(s.view, crypto.randomUUID(), { ...spec, Name }, 0, { sentBy: "d" }),
      ]);
      run(20);
    }
    expect(tasksOf()).toMatchObject([{ status: { state: "pending" } }]);
  });

  test("follows a move that it has made with 0 replicas", () => {
    const spec = deployed();
    const { id } = s.live("s_db");
    const stopped = { ...spec, Mode: { Replicated: { Replicas: 0 } } };
    s.apply([{ type: "update", table: "service", id, set: { spec: stopped } }]);
    run(20);
    s.apply([
      {
        type: "update",
        table: "service",
        id,
        set: { slots: { 1: { nodeId: "n1", mayLackData: true } } },
      },
    ]);
    run(5);
    remove("s_db");
    expect(directoryNodeOf(s.view, spec, 1)).toBe("n1");
  });

  test("finds its host after that has joined again", () => {
    s.apply([{ type: "update", table: "node", id: "n2", set: { engineId: "e" } }]);
    const spec = deployed();
    remove("s_db");
    run(30);
    const { description } = s.view.node("n2") ?? expect.unreachable();
    s.apply([
      { type: "remove", table: "node", id: "n2" },
      {
        type: "update",
        table: "node",
        id: "n1",
        set: { engineId: "e", ...(description && { description }) },
      },
    ]);
    expect(directoryNodeOf(s.view, spec, 1)).toBe("n1");
  });

  test("is not confused with another member of its kind", () => {
    const spec = deployed();
    expect(create("s_second", spec)).toEqual(["n1"]);
    remove("s_db");
    remove("s_second");
    run(30);
    expect([create("s_second", spec), create("s_db", spec)]).toEqual([["n1"], ["n2"]]);
  });
});

describe("a stateful slot that mounts the directory of a service on another node", () => {
  const fixes = () => findUndecided(s.view, s.view.volumes()).map(({ fix }) => fix);
  const device = (path: string) => ({ driver_opts: { type: "none", o: "bind", device: path } });
  const volumes = { a: device("/srv/a"), b: device("/srv/b") };
  const options = { volumes, seconds: 30 };

  test.each(["/srv/", ""])("waits after a cut-over to %pb", (prefix) => {
    const [a, b] = [`${prefix}a:/data`, `${prefix}b:/data`];
    deployOnN2({ db: db(a) }, { volumes });
    deploy({ db: db(a), next: db(b, on("n1")) }, { volumes });
    for (const { id, name } of s.view.volumes()) {
      const directory = { path: `/srv/${name.at(-1)}`, id: name, parents: [], isLocal: true };
      s.apply([{ type: "update", table: "volume", id, set: { hasDevice: true, directory } }]);
    }
    deploy({ db: db(b) }, options);
    expect(placesOf()).toEqual(["pending "]);
    expect(fixes()).toEqual([expect.stringContaining("slots move s_db 1 --node host-n1")]);
    const slots = moveSlot(s.live("s_db"), 1, "n1");
    s.apply([{ type: "update", table: "service", id: s.live("s_db").id, set: { slots } }]);
    run(20);
    expect([placesOf(), fixes()]).toEqual([["running n1"], []]);
  });

  test.each(["a", "/srv/a"])("waits if it merges that with %s on its own", (source) => {
    deploy({ old: db(`${source}:/data`, on("n2")), up: db("/srv/b:/up", on("n1"), "ok:2") });
    deploy({ db: { image: "ok:1", volumes: [`${source}:/data`, "/srv/b:/up"] } }, { seconds: 30 });
    expect(placesOf()).toEqual(["pending "]);
    expect(fixes()).toEqual([expect.stringContaining("copy the files that it needs to host-n2")]);
  });

  test("waits if it has been moved with its volume while it only read its own", () => {
    const at = (mode: string) => ({ db: { ...db(), volumes: ["a:/data", `/srv/a:/up:${mode}`] } });
    deployOnN2(at("rw"));
    deploy(at("ro"));
    const slots = { 1: { nodeId: "n1", mayLackData: true as const } };
    s.apply([{ type: "update", table: "service", id: s.live("s_db").id, set: { slots } }]);
    run(30);
    deploy(at("rw"), { seconds: 30 });
    expect(fixes()).toContainEqual(expect.stringContaining("copy the files that it needs"));
  });

  test("starts if that is a running service of another stack", () => {
    const dumping = (id: string) => ({ ...db("", on(id)), volumes: ["a:/data", "/srv/b:/dumps"] });
    deploy({ db: db("a:/data", on("n2")) });
    deploy({ db: dumping("n1") }, { name: "t" });
    deploy({ db: dumping("n2") });
    expect(placesOf()).toEqual(["running n2"]);
  });

  test("starts if one file gives the members of a cluster a new path", () => {
    for (const mount of ["/srv/a:/data", "/srv/b:/data"])
      deploy({ first: db(mount, on("n1")), db: db(mount, on("n2")) });
    expect([s.outcomes(), placesOf()]).toEqual(["converged converged", ["running n2"]]);
  });
});

test("an automatic rollback raises an alert for a host directory that a failed task has used", () => {
  const alerts = () => findUndecided(s.view, []).map(({ text }) => text);
  deployOnN2({ db: db("/srv/a:/data") });
  deploy({ db: db("/srv/b:/data", {}, "crash:1") });
  run(300);
  expect([s.outcomes(), alerts()]).toEqual([
    "converged failed converged",
    ["s_db.1 has used the host directory /srv/b on host-n2 in a version that was rolled back"],
  ]);
  s.apply(settleDirectories(s.view, s.live("s_db"), 1));
  expect(alerts()).toEqual([]);
});

test.each([
  [{}, "pending "],
  [{ "shoal.host-directories": "any" }, "running n1"],
])("after docker node rm, a slot with a host directory and the labels %j is %s", (more, place) => {
  const labels = { "shoal.stateful": "true", ...more };
  deployOnN2({ db: db("/srv/a:/data", { labels }) }, { isStackFile: true });
  s.apply([{ type: "remove", table: "node", id: "n2" }]);
  run(60);
  const texts = findUndecided(s.view, []).map(({ text }) => text);
  const text = "the node of s_db.1, which had its data at /srv/a, was removed";
  expect([placesOf(), texts]).toEqual([[place], place === "pending " ? [text] : []]);
});

test("a service that is not stateful is not rolled back from a subpath that it has used", () => {
  const at = (subpath: string) => ({
    db: db({ type: "volume", source: "a", target: "/data", volume: { subpath } }),
  });
  for (const subpath of ["x", "y"]) deploy(at(subpath), { isStackFile: true });
  const service = s.live("s_db");
  const options = { version: service.version, nowMs: s.nowMs() };
  expect(() => rollbackAction(s.view, service, options)).toThrow("its data in s_a/y");
});

test("a rollback's alert does not offer to delete the volume that another service uses", () => {
  deploy({ db: db(), w: { image: "ok:2" } }, { isStackFile: true });
  deploy({ db: db(), w: db("a:/data", {}, "ok:2") }, { isStackFile: true });
  const w = s.live("s_w");
  const rollback = rollbackAction(s.view, w, { version: w.version, nowMs: s.nowMs() });
  s.apply([rollback, ...leftVolumeActions(s.view, w)]);
  run(30);
  const [copy = expect.unreachable()] = s.view.volumes();
  const fixes = () => findUndecided(s.view, s.view.volumes()).map(({ fix }) => fix);
  expect(fixes()).toEqual([expect.stringContaining(`accept s_a --node ${copy.hostname}"`)]);
  const setLoss = (change: object) =>
    s.apply([{ type: "update", table: "volume", id: copy.id, set: {}, ...change }]);
  setLoss({ set: { loss: "missing" } });
  const ofWorker = findUndecided(s.view, s.view.volumes()).find((it) => it.service.id === w.id);
  expect(ofWorker?.fix).toContain("first end the alert of the service that still uses it");
  setLoss({ unset: ["loss"] });
  const before = tasksOf();
  s.apply(
    planAcceptance(s.view, copy, { newId: "x", isForced: false, isAllowed: () => true }).actions,
  );
  run(10);
  expect([fixes(), tasksOf()]).toEqual([[], before]);
});

test("a subpath inside a mount that stays does not prevent its rollback", () => {
  const cache = { type: "volume", source: "a", target: "/cache", volume: { subpath: "cache" } };
  for (const volumes of [["a:/data"], ["a:/data", cache]])
    deploy({ db: { ...db(), volumes } }, { isStackFile: true });
  const service = s.live("s_db");
  const options = { version: service.version, nowMs: s.nowMs() };
  expect(rollbackAction(s.view, service, options)).toMatchObject({ id: service.id });
});

test("accepting the later volume of a restored state does not give it up", () => {
  deployOnN2({ db: db() });
  const users = [{ serviceName: "s_db", slot: 1, unmountedBy: "restore" as const }];
  s.apply([record("n2", "s_b", { users })]);
  const later = s.view.volume("n2.s_b") ?? expect.unreachable();
  const options = { newId: "x", isForced: false, isAllowed: () => true };
  expect(planAcceptance(s.view, later, options).givenUp).toEqual([]);
});

test.each([
  [{}, [expect.stringContaining("/srv/a would be left behind")]],
  [{ "shoal.host-directories": "any" }, []],
])(
  "a retirement takes a slot with the labels %j off its host directory only if it may",
  (labels, problems) => {
    deployOnN2({ db: db("/srv/a:/data", { labels }) });
    const node = s.view.node("n2") ?? expect.unreachable();
    expect(planRetirement(s.view, node, s.nowMs()).problems).toEqual(problems);
  },
);

describe("the next writer of a host directory waits for the task", () => {
  const obstacleOf = (spec: ServiceSpec) => {
    s.apply([createServiceAction(s.view, "store", { ...spec, Name: "s_store" }, 0)]);
    const node = s.view.node("n2") ?? expect.unreachable();
    return volumeObstacles(s.view, nextTaskOf(s.live("s_store"), 1))?.(node)?.text;
  };

  test.each(["/srv/pg:/data", "/srv/pg:/data:Z"])("of a service that has given %s up", (mount) => {
    deployOnN2({ db: db(mount) });
    const { spec } = s.live("s_db");
    deploy({ db: { image: "ok:2" } }, { seconds: 0 });
    expect(obstacleOf(spec)).toBe("/srv/pg is still in use by a task of service s_db");
  });

  test("of a removed service, even if neither is stateful", () => {
    deployOnN2({ db: db("/srv/pg:/data") }, { isStackFile: true });
    const { id, spec } = s.live("s_db");
    s.apply([{ type: "remove", table: "service", id }]);
    expect(obstacleOf(spec)).toContain("/srv/pg is still in use by a task of service s_db");
  });
});

test("a running worker that gets a database's volume goes to its node", () => {
  deployOnN2({ db: db() });
  deploy({ db: db(), w: { image: "ok:2" } });
  expect(tasksOf("s_w")).toMatchObject([{ nodeId: "n1" }]);
  deploy({ db: db(), w: db("a:/data", {}, "ok:2") });
  expect(tasksOf("s_w")).toMatchObject([{ nodeId: "n2", status: { state: "running" } }]);
});

test("an automatic rollback does not exclude the node to which a database has been moved", () => {
  deploy({ db: db("/srv/a:/data", on("n2")) });
  deploy({ db: db("/srv/a:/data", on("n1")), app: { image: "missing:1" } }, { seconds: 2 });
  const slots = moveSlot(s.live("s_db"), 1, "n1");
  s.apply([{ type: "update", table: "service", id: s.live("s_db").id, set: { slots } }]);
  run(700);
  expect([s.outcomes(), placesOf()]).toEqual(["converged failed", ["running n1"]]);
});

describe("a service with a host directory that is not stateful", () => {
  const FILE = { isStackFile: true as const };
  const alerts = () => findUndecided(s.view, []).map(({ text }) => text);
  const ROAMING = db("/srv/pg:/data", { labels: { "shoal.host-directories": "any" } });
  const LEFT = expect.stringContaining(".1 has left the host directory /srv/pg on host-n2");
  const failOver = (service: object = db("/srv/pg:/data")) => {
    deployOnN2({ db: service }, FILE);
    setAvailability("n2", "drain");
    run(30);
    expect(placesOf()).toEqual(["running n1"]);
    setAvailability("n2", "active");
  };

  test("stays with it in an update", () => {
    deployOnN2({ app: { image: "ok:2" }, db: db("/srv/pg:/data") }, FILE);
    deploy({ app: { image: "ok:2" }, db: db("/srv/pg:/data", {}, "ok:2") }, FILE);
    expect([placesOf(), alerts()]).toEqual([["running n2"], []]);
  });

  test.each(["db", "store"])(
    "stays with it if it is stopped, and returns stateful as %s",
    (name) => {
      deployOnN2({ app: { image: "ok:2" }, db: db("/srv/pg:/data") }, FILE);
      deploy({ app: { image: "ok:2" }, db: db("/srv/pg:/data", { replicas: 0 }) }, FILE);
      deploy({ app: { image: "ok:2" }, [name]: db("/srv/pg:/data") });
      expect(tasksOf(`s_${name}`)).toMatchObject([{ nodeId: "n2" }]);
    },
  );

  test.each(["s_pg", "t_db"])(
    "raises an alert if it is removed after %s has started elsewhere",
    (Name) => {
      deployOnN2({ db: db("/srv/pg:/data") }, FILE);
      const { spec } = s.live("s_db");
      const Labels = { [STACK_LABEL]: Name.slice(0, 1) };
      s.apply([createServiceAction(s.view, "pg", { ...spec, Name, Labels }, 0, { sentBy: "d" })]);
      run(20);
      expect([tasksOf(Name)[0]?.nodeId, alerts()]).toEqual(["n1", []]);
      removeDb();
      expect(alerts()).toEqual([LEFT]);
    },
  );

  test.each([
    ["/srv/pg/new", []],
    ["/srv/pg/old", [expect.stringContaining("has left the host directory /srv/pg/old")]],
  ])("is continued by another project in %s only if its data is there", (path, expected) => {
    const environment = { PGDATA: "/data/old" };
    deployOnN2({ db: { ...db("/srv/pg:/data"), environment } }, FILE);
    removeDb();
    deploy({ db: db(`${path}:/data`, on("n1")) }, { ...FILE, name: "t", seconds: 30 });
    expect([tasksOf("t_db")[0]?.nodeId, alerts()]).toEqual(["n1", expected]);
  });

  test("stays with it in a rename beside another member of its kind", () => {
    const other = db("/srv/pg:/data", on("n1"));
    deployOnN2({ db: db("/srv/pg:/data") }, FILE);
    deploy({ db: db("/srv/pg:/data"), other }, FILE);
    deploy({ pg: db("/srv/pg:/data"), other }, FILE);
    expect([tasksOf("s_pg")[0]?.nodeId, alerts()]).toEqual(["n2", []]);
  });

  test("raises none if another member of its kind is removed", () => {
    deploy({ db: db("/srv/pg:/data", on("n2")) }, FILE);
    deploy({ db: db("/srv/pg:/data", on("n2")), pg: db("/srv/pg:/data", on("n1")) }, FILE);
    deploy({ pg: db("/srv/pg:/data", on("n1")) }, FILE);
    expect(alerts()).toEqual([]);
  });

  test.each([
    ["s_pg", { pg: db("/srv/pg:/data") }, { prune: false as const }],
    ["t_db", { db: db("/srv/pg:/data") }, { name: "t" }],
  ])("has to go before %s of shoal deploy", (name, services, options) => {
    deployOnN2({ db: db("/srv/pg:/data") }, FILE);
    expect(() => deploy(services, options)).toThrow("at the same time as s_db");
    removeDb();
    deploy(services, { ...options, seconds: 20 });
    expect(tasksOf(name)).toMatchObject([{ nodeId: "n2" }]);
  });

  test("is awaited by a stateful new name", () => {
    deployOnN2({ db: db("/srv/pg:/data") }, FILE);
    const { spec } = s.live("s_db");
    const pg = { ...spec, Name: "s_pg", Labels: { ...spec.Labels, "shoal.stateful": "true" } };
    s.apply([createServiceAction(s.view, "pg", pg, 0, { sentBy: "d" })]);
    run(20);
    expect(findUndecided(s.view, [])[0]?.fix).toContain("docker service rm s_db");
    removeDb();
    expect(tasksOf("s_pg")).toMatchObject([{ nodeId: "n2" }]);
  });

  test("stays with it if it is the device of a volume that gets another name", () => {
    const device = { driver_opts: { type: "none", o: "bind", device: "/srv/pg" } };
    const options = { ...FILE, volumes: { a: device, b: device } };
    deployOnN2({ db: db("a:/data") }, options);
    deploy({ db: db("b:/data") }, options);
    expect([placesOf(), alerts()]).toEqual([["running n2"], []]);
  });

  test("raises an alert if it leaves that device under the new name", () => {
    const device = { driver_opts: { type: "none", o: "bind", device: "/srv/pg" } };
    const options = { ...FILE, volumes: { a: device, b: device } };
    deployOnN2({ db: db("a:/data") }, options);
    deploy({ db: db("b:/data", on("n1")) }, options);
    expect(alerts()).toEqual([LEFT]);
  });

  test("stays with it in order to copy it into a volume", () => {
    deployOnN2({ db: db("/srv/pg:/data") }, FILE);
    deploy({ db: { ...db(), volumes: ["/srv/pg:/data:ro", "a:/new"] } }, FILE);
    expect(placesOf()).toEqual(["running n2"]);
  });

  test("is followed by a job of its stack", () => {
    deployOnN2({ db: db("/srv/pg:/data") }, FILE);
    const job = db("/srv/pg:/data", { mode: "replicated-job" }, "ok:2");
    deploy({ db: db("/srv/pg:/data"), job }, { ...FILE, seconds: 10 });
    expect(s.view.tasksByService(s.live("s_job").id)).toMatchObject([{ nodeId: "n2" }]);
  });

  test("raises an alert after a failover, until a user has chosen a node", () => {
    failOver();
    expect(alerts()).toEqual([LEFT]);
    expect(findUndecided(s.view, [])[0]?.fix).toMatch(/--node host-n2", or .*--node host-n1"/);
    deploy({ db: db("/srv/pg:/data", { labels: { "shoal.stateful": "true" } }) }, FILE);
    expect([placesOf(), alerts()]).toEqual([["running n1"], [LEFT]]);
    s.apply(settleDirectories(s.view, s.live("s_db"), 1));
    run(10);
    expect(alerts()).toEqual([]);
  });

  test("names the host with the later writes after a failover back", () => {
    failOver();
    setAvailability("n1", "drain");
    run(30);
    expect(alerts()).toEqual([expect.stringContaining("on host-n1, and now uses that on host-n2")]);
  });

  test("raises none once it has several replicas", () => {
    deployOnN2({ db: db("/srv/pg:/data") }, FILE);
    deploy({ db: db("/srv/pg:/data", { replicas: 3 }) }, FILE);
    setAvailability("n2", "drain");
    run(30);
    expect(alerts()).toEqual([]);
  });

  test("raises one after a rollback that needs no admin, until it has had that label", () => {
    deployOnN2({ db: { image: "ok:1" } }, FILE);
    deploy({ db: db("/srv/pg:/data") }, FILE);
    const marks = leftVolumeActions(s.view, s.live("s_db"));
    authorizeActions(s.view, marks, { name: "operator", access: "run" });
    const options = { version: s.live("s_db").version, nowMs: s.nowMs() };
    s.apply([rollbackAction(s.view, s.live("s_db"), options), ...marks]);
    run(30);
    expect(alerts()).toEqual([expect.stringContaining("in a version that was rolled back")]);
    deploy({ db: { image: "ok:1", deploy: ROAMING.deploy } }, FILE);
    deploy({ db: { image: "ok:1" } }, FILE);
    expect(alerts()).toEqual([]);
  });

  test("keeps that alert through a rename", () => {
    failOver();
    deploy({ pg: db("/srv/pg:/data") }, FILE);
    expect([tasksOf("s_pg")[0]?.nodeId, alerts()]).toEqual(["n1", [LEFT]]);
  });

  test("ends that alert for good if its label says that it may roam", () => {
    failOver();
    deploy({ db: ROAMING }, FILE);
    expect(alerts()).toEqual([]);
    deploy({ db: db("/srv/pg:/data") }, FILE);
    expect(alerts()).toEqual([]);
  });

  test.each([
    ["logs", db("/var/log/app:/data")],
    ["the host's root", db("/:/host")],
    ["what it only reads", db("/srv/pg:/data:ro")],
    ["what its label gives up", ROAMING],
  ])("raises none for %s", (_, service) => {
    failOver(service);
    expect(alerts()).toEqual([]);
  });

  test("raises one if new constraints send it elsewhere, or back", () => {
    for (const id of ["n2", "n1"]) deploy({ db: db("/srv/pg:/data", on(id)) }, FILE);
    expect([placesOf(), alerts()]).toEqual([["running n1"], [LEFT]]);
    deploy({ db: db("/srv/pg:/data", on("n2")) }, FILE);
    expect(alerts()).toEqual([expect.stringContaining("/srv/pg on host-n1, and now uses")]);
  });

  test("raises one if it is elsewhere when it has a single replica again", () => {
    deployOnN2({ db: db("/srv/pg:/data") }, FILE);
    deploy({ db: db("/srv/pg:/data", { replicas: 2 }) }, FILE);
    setAvailability("n2", "drain");
    run(30);
    deploy({ db: db("/srv/pg:/data", { replicas: 1 }) }, FILE);
    expect(alerts()).toEqual([LEFT]);
  });

  test("is updated stop-first if its node cannot hold two tasks", () => {
    const settings = {
      update_config: { order: "start-first" },
      placement: { max_replicas_per_node: 1 },
    };
    deployOnN2({ db: db("/srv/pg:/data", settings) }, FILE);
    deploy({ db: db("/srv/pg:/data", settings, "ok:2") }, FILE);
    expect([s.outcomes(), placesOf()]).toEqual(["converged converged", ["running n2"]]);
  });

  test("goes from a global service to a replica on the same node", () => {
    const app = { image: "ok:2", deploy: { ...on("n2"), replicas: 3 } };
    deploy({ app, db: db("/srv/pg:/data", { mode: "global", ...on("n2") }) });
    removeDb();
    deploy({ app, db: db("/srv/pg:/data") });
    expect(placesOf()).toEqual(["running n2"]);
  });
});

test.each(["scaled to 0", "removed"])(
  "an older file does not bring back a former name that was %s beside its successor",
  (state) => {
    const former = { db: db() };
    deploy(former, { file: "old.yaml" });
    const { id, spec } = s.live("s_db");
    const stopped = { ...spec, Mode: { Replicated: { Replicas: 0 } } };
    s.apply([
      state === "removed"
        ? { type: "remove", table: "service", id }
        : { type: "update", table: "service", id, set: { spec: stopped } },
    ]);
    deploy({ pg: { ...db(), command: ["new"] } }, { file: "new.yaml", prune: false });
    expect(() =>
      deploy({ db: db("a:/data", { replicas: 1 }) }, { file: "old.yaml", prune: false }),
    ).toThrow("at the same time as s_pg");
  },
);

test.each([
  ["ready", false],
  ["down", true],
] as const)("a move whose source is %s counts as an outage: %p", (state, isOutage) => {
  deploy({ db: db("a:/data", on("n1")) });
  const details = { kind: "move", sourceId: "n1", targetId: "n2", volumes: ["s_a"] } as never;
  const fields = { title: "move", message: "", locks: [], fenced: [{ nodeId: "n1", name: "s_a" }] };
  const object = { id: "op", details, state: "running" as const, ...fields };
  s.apply([{ type: "create", table: "operation", object }]);
  run(20);
  const status = { state, message: "", addr: "" };
  s.apply([{ type: "update", table: "node", id: "n1", set: { status } }]);
  const { idle = 0 } = createServiceReader(s.view, s.tools().nowMs)(s.live("s_db")).fields;
  expect(idle).toBe(isOutage ? 0 : 1);
});

test("the source of a move is guarded again if another disk has come back there", () => {
  deployOnN2({ db: db() });
  const stale = { reason: "moved" as const, movedTo: "host-n2" };
  s.apply([record("n1", "s_a", { stale })]);
  expect(guardedVolumesIn(s.view)("n1")).toEqual([]);
  s.apply([{ type: "update", table: "volume", id: "n1.s_a", set: { loss: "other" } }]);
  expect(guardedVolumesIn(s.view)("n1")).toEqual(["s_a"]);
});

test("the volume of a service that a deployment has pruned stays guarded for a while", () => {
  deploy({ db: db("a:/data", on("n1")) });
  s.apply(holdForSuccessor(s.view, s.live("s_db"), s.tools().nowMs));
  removeDb();
  expect(guardedVolumesIn(s.view)("n1")).toEqual(["s_a"]);
  run(120);
  expect(guardedVolumesIn(s.view)("n1")).toEqual([]);
});

test.each([
  [undefined, `${STAND_IN}-1`],
  ["{{.Service.Name}}-data", "s_db-data"],
])(
  "a new service with the volume %p does not start empty beside that of a removed one",
  (name, former) => {
    const service = name ? { ...STATEFUL, volumes: ["a:/data"] } : STATEFUL;
    const options = { ...DECLARES, isStackFile: true as const, volumes: { a: { name } } };
    deploy({ db: service }, options);
    s.apply([
      {
        type: "update",
        table: "volume",
        id: s.view.volumesByName(former)[0]?.id ?? "",
        set: { stack: "s" },
      },
    ]);
    removeDb();
    const advice = `if it replaces s_db, mount a volume with the name ${former} there`;
    expect(deploy({ pg: service }, options)).toContain(advice);
    const { spec } = s.live("s_pg");
    expect(() => checkFormerVolumes(s.view, spec)).not.toThrow();
    const another = { ...spec, Name: "s_third" };
    const { TaskTemplate } = withStatefulVolumes(
      s.view,
      { ...another, TaskTemplate: { ContainerSpec: { Image: "ok:1" } } },
      ["/data"],
      [],
    );
    expect(() => checkFormerVolumes(s.view, name ? another : { ...another, TaskTemplate })).toThrow(
      advice,
    );
    deploy({ pg: db() }, { isStackFile: true, volumes: { a: { name: former } }, ...DECLARES });
    checkFormerVolumes(s.view, name ? another : { ...another, TaskTemplate });
  },
);

test("a rollback does not take a database from network storage back to its local volume", () => {
  const volumes = { b: {}, ...NFS };
  deploy({ db: db("b:/data") }, { volumes });
  deploy({ db: db() }, { volumes });
  expect(() => s.rollBack()).toThrow("would lose sight of its data in volume nas:/db");
});

describe.each([
  ["a local volume", {}],
  ["another export", { driver_opts: { ...NFS.a.driver_opts, device: ":/old" } }],
])("a database that has gone from %s to network storage", (_, b) => {
  const own = { labels: { "shoal.stateful": "true" } };
  const options = { volumes: { b, ...NFS } };
  beforeEach(() => void deploy({ db: db("b:/data", own) }, options));

  test("stays there if another service fails", () => {
    const web = { image: "crash:2", depends_on: ["db"] };
    deploy({ db: db("a:/data", own), web }, { ...options, seconds: 260 });
    expect(s.outcomes()).toBe("converged failed");
    expect(allDataOf(s.live("s_db").spec)).toEqual(["nas:/db"]);
  });

  test.each(["db", "pg"])("as %s, at another path, is not rolled back by hand", (name) => {
    deploy({ [name]: db("a:/other", own) }, options);
    expect(() => s.rollBack()).toThrow("would lose sight of its data in volume nas:/db");
  });

  test("does not roll back by itself", () => {
    const { spec: previous } = s.live("s_db");
    deploy({ db: db("a:/other", own) }, options);
    const service = { ...s.live("s_db"), lastConverged: { spec: previous, specVersion: 0 } };
    expect(automaticRollbackObstacle(s.view, service)).toContain(
      "lose sight of the data in nas:/db",
    );
    expect(() => validateRollback(s.view, service, previous)).toThrow("nas:/db");
  });
});

test.each([
  ["/srv/{{.Service.Name}}", "changes with its own"],
  ["/srv/{{.Service.ID}}", "gets a new ID"],
  ["a", "changes with its own"],
])("a rename is refused if the storage %s is named after the service", (source, text) => {
  const own = db(`${source}:/data`, { labels: { "shoal.stateful": "true" } });
  const driver_opts = { ...NFS.a.driver_opts, device: ":/{{.Service.Name}}" };
  const options = {
    isStackFile: true as const,
    volumes: { a: { name: "{{.Service.Name}}", driver_opts } },
  };
  deploy({ db: own }, options);
  expect(() => deploy({ pg: own }, options)).toThrow(text);
});

describe("a renamed database whose storage is named after it", () => {
  const stateful = { labels: { "shoal.stateful": "true" } };
  const options = { isStackFile: true as const, volumes: { a: { name: "d-{{.Service.ID}}" } } };

  test("is refused by Docker's commands even once the former task has gone", () => {
    deploy({ db: db("/srv/{{.Service.Name}}:/data", stateful) }, options);
    const { id, spec } = s.live("s_db");
    s.apply([{ type: "remove", table: "service", id }]);
    run(60);
    expect(() => checkFormerVolumes(s.view, { ...spec, Name: "s_pg" })).toThrow("mount /srv/s_db");
    checkFormerVolumes(s.view, spec);
  });

  test.each(["/srv/{{.Service.Name}}", "a"])("waits for %s after a later prune", (source) => {
    deploy({ db: db(`${source}:/data`, stateful) }, options);
    const { id, spec, specVersion } = s.live("s_db");
    const next = { ...spec, Name: "s_pg" };
    const { name, change } = renamedVolume(spec, next) ?? expect.unreachable();
    const takeovers = [{ serviceId: id, specVersion, atMs: s.nowMs(), volumes: [name], ...change }];
    s.apply([createServiceAction(s.view, "pg", next, s.nowMs())]);
    s.apply([
      { type: "update", table: "service", id: "pg", set: { takeovers } },
      { type: "remove", table: "service", id },
    ]);
    run(60);
    expect(undecided()).toMatchObject([{ isWaiting: true, service: { id: "pg" } }]);
  });

  test("is deployed if that holds only logs", () => {
    const own = {
      ...db("b:/data", stateful),
      volumes: ["b:/data", "/var/log/{{.Service.Name}}:/logs"],
    };
    for (const name of ["db", "pg"]) deploy({ [name]: own }, { isStackFile: true });
    expect(s.outcomes()).toBe("converged converged");
  });

  test.each(["a", "/srv/{{.Service.ID}}"])(
    "is refused %s after a deployment without it",
    (source) => {
      const [web, own] = [{ image: "ok:3" }, db(`${source}:/data`, stateful)];
      deploy({ web, db: own }, options);
      deploy({ web }, options);
      expect(() => deploy({ web, pg: own }, options)).toThrow("gets a new ID");
      expect(() => s.rollBack()).toThrow("gets a new ID");
    },
  );

  test("does not wait once it has run beside the other service", () => {
    deploy({ cache: db("a:/data", stateful, "ok-too:1"), db: db("a:/data", stateful) }, options);
    const { id, spec, specVersion } = s.live("s_cache");
    const { name, change } = renamedVolume(spec, s.live("s_db").spec) ?? expect.unreachable();
    const takeovers = [{ serviceId: id, specVersion, atMs: s.nowMs(), volumes: [name], ...change }];
    s.apply([
      { type: "update", table: "service", id: s.live("s_db").id, set: { takeovers } },
      { type: "remove", table: "service", id },
    ]);
    run(60);
    expect(takeoverWait(s.view, tasksOf()[0] ?? expect.unreachable())).toBeUndefined();
  });

  test("is refused with a new image too, until it mounts the former directory", () => {
    deploy({ db: db("/srv/{{.Service.Name}}:/data", stateful) }, options);
    const renamed = db("/srv/{{.Service.Name}}:/data", stateful, "ok-too:1");
    expect(() => deploy({ pg: renamed }, options)).toThrow("mount /srv/s_db there");
    const { spec } = s.live("s_db");
    deploy({ pg: db("/srv/s_db:/data", stateful) }, options);
    expect(() => checkFormerVolumes(s.view, { ...spec, Name: "s_mq" })).not.toThrow();
  });

  test.each([
    ["Name", "mount /srv/s_db there"],
    ["ID", "without the data of s_db"],
  ])("is refused a directory with its %s, whichever services have gone before", (field, text) => {
    const at = (image: string) => db(`/srv/{{.Service.${field}}}:/data`, stateful, image);
    deploy({ cache: at("ok:3"), db: at("ok:1") }, options);
    deploy({ db: at("ok:1") }, options);
    expect(() => deploy({ pg: at("ok-too:1") }, options)).toThrow(text);
  });

  test("is not mistaken for a service with another image", () => {
    deploy({ db: db("a:/data", stateful) }, options);
    deploy({ cache: db("a:/data", stateful, "ok-too:1") }, options);
    expect(s.outcomes()).toBe("converged converged");
  });
});

test("no service is rolled back from its subpath of a network volume", () => {
  const at = (Subpath: string, device: string) => {
    const DriverConfig = { Name: "local", Options: { ...NFS.a.driver_opts, device } };
    const Mounts = [
      { Type: "volume", Source: "a", Target: "/d", VolumeOptions: { Subpath, DriverConfig } },
    ];
    return { TaskTemplate: { ContainerSpec: { Image: "ok:1", Mounts } } };
  };
  const present = at("b", ":/db");
  const targets = [at("a", ":/db"), at("b", ":/db/"), at("a", ":/other")];
  expect(targets.map((to) => isOtherPart("nas:/db/b", to, present))).toEqual([true, false, false]);
  expect(allDataOf(at("b", ":/db/"))).toEqual(allDataOf(present));
});

test("maintenance does not silently discard the files in an image's volume", () => {
  deploy({ db: { image: "ok:1" } }, { isStackFile: true });
  const { id, nodeId = "", status } = tasksOf()[0] ?? expect.unreachable();
  s.apply([{ type: "task-status", id, nodeId, status: { ...status, hasUnlistedData: true } }]);
  expect(whyImmovable(s.view, s.live("s_db"))).toContain("its image's volume");
  const { warnings } = planRetirement(
    s.view,
    s.view.node(nodeId) ?? expect.unreachable(),
    s.nowMs(),
  );
  expect(warnings).toContainEqual(expect.stringContaining("s_db.1 loses the files"));
});

test("a renamed service keeps a bind with an SELinux option without a warning", () => {
  deploy({ db: db("/srv/db:/data:Z") });
  expect(deploy({ pg: db("/srv/db:/data:Z") })).not.toContain("starts without the data");
});

test("a renamed global service waits for its former task on the same node", () => {
  deploy({ db: db("/srv/db:/data", { mode: "global", ...on("n2") }) }, { isStackFile: true });
  const { id, spec } = s.live("s_db");
  s.apply([
    { type: "remove", table: "service", id },
    createServiceAction(s.view, "pg", { ...spec, Name: "s_pg" }, 0),
  ]);
  const obstacle = volumeObstacles(s.view, nextTaskOf(s.live("s_pg"), 0));
  const texts = ["n1", "n2"].map((it) => obstacle?.(s.view.node(it) ?? expect.unreachable())?.text);
  expect(texts).toEqual([undefined, expect.stringContaining("/srv/db is still in use")]);
});

describe("a node with a database's host directory", () => {
  const own = { labels: { "shoal.stateful": "true" } };
  const plan = () => planRetirement(s.view, s.view.node("n2") ?? expect.unreachable(), s.nowMs());
  beforeEach(() => {
    deployOnN2({ db: db("/srv/db:/data", own) });
    setAvailability("n2", "drain");
  });

  test.each([
    ["db", 0],
    ["pg", 1],
  ])("is not retired while %s has %d replicas", (name, replicas) => {
    deploy({ [name]: db("/srv/db:/data", { ...own, replicas }) }, { isStackFile: true });
    expect(plan().problems).toEqual([expect.stringContaining("host directory /srv/db would be")]);
  });

  test("lists it after the service's removal", () => {
    s.apply([{ type: "remove", table: "service", id: s.live("s_db").id }]);
    run(30);
    expect(plan()).toMatchObject({
      problems: [],
      leftBehind: ["host directory /srv/db (written by s_db)"],
    });
  });
});

describe("a database whose volume is named after its node", () => {
  const options = { isStackFile: true as const, volumes: { a: { name: "d-{{.Node.Hostname}}" } } };
  const file = (more = {}) => ({
    db: db("a:/data", { labels: { "shoal.stateful": "true" }, ...more }),
  });
  beforeEach(() => {
    deployOnN2(file(), options);
    const { Hostname } = s.view.node("n2")?.description ?? {};
    expect(s.view.volumesByNode("n2").map(({ name }) => name)).toEqual([`d-${Hostname}`]);
  });

  test.each([false, true])("has an alert once that is removed (created again: %p)", (isNew) => {
    if (isNew) s.apply([{ type: "remove", table: "service", id: s.live("s_db").id }]);
    run(30);
    s.apply([{ type: "remove", table: "node", id: "n2" }]);
    deploy(file(), options);
    expect(undecided()).toMatchObject([{ isWaiting: true }]);
  });

  test("waits if it is created again with other constraints", () => {
    s.apply([{ type: "remove", table: "service", id: s.live("s_db").id }]);
    run(30);
    deploy(file(on("n1")), options);
    expect(tasksOf().map(({ status }) => status.state)).toEqual(["pending"]);
  });
});

test("a rollback may return to another name of the same network storage", () => {
  const volumes = { b: NFS.a, ...NFS };
  deploy({ db: db("b:/data") }, { volumes });
  deploy({ db: db() }, { volumes });
  expect(() => s.rollBack()).not.toThrow();
});

test.each(["db", "pg"])("a volume that is named after a service's ID is not left by %s", (name) => {
  const own = db("a:/data", { labels: { "shoal.stateful": "true" } });
  const named = (id: string) => ({
    isStackFile: true as const,
    volumes: { a: { name: `a-${id}` } },
  });
  deploy({ db: own }, named("{{.Service.ID}}"));
  const { id } = s.live("s_db");
  if (name === "db") s.apply([{ type: "remove", table: "service", id }]);
  expect(() => deploy({ [name]: own }, named("{{.Service.ID}}"))).toThrow(
    `volume a-${id}, because`,
  );
  deploy({ [name]: own }, named(id));
  expect(s.outcomes()).toBe("converged converged");
  const { spec } = s.live(`s_${name}`);
  const perTask: ServiceSpec = JSON.parse(JSON.stringify(spec).replaceAll(id, "{{.Task.ID}}"));
  expect(volumeWarnings(s.view, perTask)).toEqual([
    expect.stringContaining("each task starts on a new"),
  ]);
});

test("shoal why names the only volume of a service after a rollback has taken it away", () => {
  deploy({ db: { image: "ok:1" } }, { isStackFile: true });
  deploy({ db: db("b:/data") }, { isStackFile: true });
  const service = s.live("s_db");
  const action = rollbackAction(s.view, service, { version: service.version, nowMs: s.nowMs() });
  s.apply([action, ...leftVolumeActions(s.view, service)]);
  run(30);
  expect(volumeNotes(s.view, s.live("s_db"), [], s.nowMs())).toEqual([
    expect.stringContaining("a rollback has taken that mount away"),
  ]);
});

test("the label shoal.start-on takes absolute paths, for any service", () => {
  const on = (path: string) =>
    deploy({ db: db("a:/data", { labels: { "shoal.start-on": path } }) }, { isStackFile: true });
  expect(() => on("17")).toThrow("use the absolute path");
  expect(() => on("/pg/17")).not.toThrow();
});

test("a manual rollback to another volume raises an alert for a service that is not stateful", () => {
  deploy({ db: db() }, { isStackFile: true });
  deploy({ db: db("b:/data") }, { isStackFile: true });
  const service = s.live("s_db");
  const action = rollbackAction(s.view, service, { version: service.version, nowMs: s.nowMs() });
  s.apply([action, ...leftVolumeActions(s.view, service)]);
  run(30);
  expect(findUndecided(s.view, s.view.volumes()).map(({ text }) => text)).toEqual([
    expect.stringMatching(/has written to volume s_b .* a rollback has taken that mount away/),
  ]);
  const volumes = findUndecided(s.view, s.view.volumes()).map((it) => ({
    ...it,
    subject: { type: "service" as const, id: service.id, name: "s_db" },
  }));
  expect(evaluate({ volumes }).alerts).toMatchObject([
    {
      title: "s_db has left data behind in a rollback",
      remedy: expect.stringMatching(/^If it has written nothing there that you need, continue/),
    },
  ]);
});

test("a renamed service stays with its host directory if it gains a volume", () => {
  deploy({ a: db("/srv:/data", on("n2")) });
  deploy({ c: withVolumes("/srv:/data", "b:/dumps") });
  expect(s.live("s_c").slots?.[1]?.nodeId).toBe("n2");
  expect(tasksOf("s_c")[0]?.nodeId).toBe("n2");
});

test("a stateful service that gains a mount does not start on a copy that was left behind", () => {
  deploy({ db: db("a:/data", on("n1")), web: db("b:/data", on("n2")) });
  const users = [{ serviceName: "s_web", slot: 1, hasLeft: true, isAccepted: true }] as const;
  s.apply([record("n1", "s_b", { hostname: "host-n1", users: [...users] })]);
  const labels = { "shoal.stateful": "true" };
  const both = { ...withVolumes("a:/data", "b:/more"), deploy: { labels } };
  deploy({ db: both, web: db("b:/data", on("n2")) }, { isStackFile: true });
  expect(tasksOf()[0]?.status.err).toContain("volume s_b is on host-n2");
});

test("a plan is refused if another stack has begun to write to its volume since", () => {
  deploy({ db: db() }, { isStackFile: true });
  const { spec } = s.live("s_db");
  const renamed = (stack: string) => ({
    ...spec,
    Name: `${stack}_db`,
    Labels: { ...spec.Labels, [STACK_LABEL]: stack },
  });
  s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
  const [first = [], second = []] = ["a", "b"].map((name) => {
    const none = { networks: [], secrets: [], configs: [] };
    const deployment = {
      name,
      files: [],
      model: { services: [renamed(name)], ...none, externals: none },
      data: { secrets: new Map(), configs: new Map() },
      images: new Map(),
      prune: true,
      authOf: () => undefined,
    };
    return planStack(s.view, deployment, s.tools()).actions;
  });
  s.apply(first);
  s.applyPlan(second);
  expect(s.view.services().map((it) => it.spec.Name)).toEqual(["a_db"]);
});

const inSubpath = (subpath: string) => ({
  type: "volume",
  source: "a",
  target: "/data",
  volume: { subpath },
});

test.each([
  ["/srv/one:/data", "/srv/two:/data"],
  [inSubpath("one"), inSubpath("two")],
])("an automatic rollback does not switch a running database back to %j", (first, second) => {
  deploy({ app: { image: "ok:2" }, db: db(first) });
  expect(deploy({ app: { image: "crash:1" }, db: db(second) })).toContain("two instead of");
  run(300);
  expect(s.stack().revisions.at(-1)?.failure?.rollbackError).toContain(
    "would go back to other data",
  );
});

test("--no-prune does not start a database beside one that no revision has had", () => {
  deploy({ db: db() });
  forgetStack();
  const pg = { ...db(), command: ["tuned"] };
  expect(() => deploy({ pg }, { prune: false })).toThrow("at the same time as s_db");
});

test("accepting a worker's copy decides nothing for a removed database that stayed on another", () => {
  deploy({ worker: db("a:/data", on("n1")) });
  const users = [
    { serviceName: "s_db", slot: 1 },
    { serviceName: "s_worker", slot: 1, hasLeft: true as const },
  ];
  s.apply([record("n2", "s_a", { users })]);
  const copy = s.view.volume("n1.s_a") ?? expect.unreachable();
  s.apply(
    planAcceptance(s.view, copy, { newId: "new", isForced: false, isAllowed: () => true }).actions,
  );
  expect(s.view.volume("n2.s_a")?.users.map((it) => it.hasLeft)).toEqual([undefined, true]);
});

test("a rollback of a rename needs --force to leave a volume that the new name has got", () => {
  deploy({ db: db() });
  const { spec } = s.live("s_db");
  deploy({ pg: { ...db(), volumes: ["a:/data", "b:/more"] } });
  const actions: StoreAction[] = [
    { type: "remove", table: "service", id: s.live("s_pg").id },
    createServiceAction(s.view, "db", spec, 0),
  ];
  expect(dataSwitchOf(s.view, actions, s.stack(), 1)).toContain("volume s_b");
});

test("an automatic rollback removes a new database that replaces nothing", () => {
  deploy({ app: { image: "ok:2" }, old: db("a:/data", {}, "ok-too:1") });
  deploy({ app: { image: "crash:1" }, cache: db("/srv/cache:/cache") });
  run(300);
  expect(s.outcomes()).toBe("converged failed converged");
});

describe("an automatic rollback marks the volume that it takes away", () => {
  const plan = () => planAll(PLANNERS, { view: s.view, ...s.tools() }).actions;
  const marked = () =>
    s.view.volume("n1.s_b")?.users.flatMap((it) => (it.unmountedBy ? it.serviceName : []));
  /** Updates services of these modes to volume `b`, and lets the new tasks fail. */
  function failOnNewVolume(modes: Record<string, string>): void {
    const update_config = { failure_action: "rollback", monitor: "10m" };
    const services = (volume: string) =>
      Object.fromEntries(
        Object.entries(modes).map(([name, mode]) => [
          name,
          db(volume, { ...on("n1"), mode, update_config }),
        ]),
      );
    deploy(services("a:/data"), { isStackFile: true });
    deploy(services("b:/data"), { isStackFile: true });
    for (const { id, status } of Object.keys(modes).flatMap((name) => tasksOf(`s_${name}`))) {
      const failed = { ...status, state: "failed" as const, atMs: s.nowMs() };
      s.apply([{ type: "task-status", id, nodeId: "n1", status: failed }]);
    }
  }

  test("if a report changes the record after the plan", () => {
    failOnNewVolume({ db: "replicated" });
    const actions = plan();
    s.apply([{ type: "update", table: "volume", id: "n1.s_b", set: { hostname: "renamed" } }]);
    s.applyPlan(actions);
    s.applyPlan(plan());
    expect(s.live("s_db").updateStatus?.state).toBe("rollback_started");
    expect(marked()).toEqual(["s_db"]);
  });

  test.each(["replicated", "global"])("if a %s service leaves it in the same round", (mode) => {
    failOnNewVolume({ db: "replicated", other: mode });
    s.applyPlan(plan());
    s.applyPlan(plan());
    expect(marked()?.sort()).toEqual(["s_db", "s_other"]);
  });
});

describe.each(["a:/data", "/srv/a:/data"])("while the node with %s is drained", (mount) => {
  beforeEach(() => {
    deployOnN2({ db: db(mount) });
    setAvailability("n2", "drain");
  });

  test.each(["db", "pg"])("the migration of %s waits for it", (name) => {
    deploy(
      { migrate: db(mount, {}, "done:1"), [name]: { ...db(mount), ...after("migrate") } },
      { seconds: 10 },
    );
    expect(tasksOf("s_migrate")[0]?.status.err).toContain("waiting for node host-n2");
    setAvailability("n2", "active");
    run(30);
    expect(s.view.tasksByService(s.live("s_migrate").id)).toMatchObject([
      { nodeId: "n2", status: { state: "complete" } },
    ]);
  });

  test.each(["db", "pg"])("more replicas of %s need a decision", (name) => {
    expect(() => deploy({ [name]: db(mount, { replicas: 2 }) })).toThrow(
      "without its data on host-n2",
    );
    deploy({ [name]: db(mount, { replicas: 2, labels: { "shoal.when-silent": "replace" } }) });
    expect(tasksOf(`s_${name}`).map(({ nodeId }) => nodeId)).toEqual(["n1", "n1"]);
  });
});

test.each(["db", "pg"])(
  "no rollback pins a slot to the copy to which %s has failed over",
  (name) => {
    deployOnN2({ db: db() });
    deploy(
      { [name]: db("a:/data", { replicas: 2, update_config: { monitor: "1s" } }, "crash:3") },
      { seconds: 0 },
    );
    setAvailability("n2", "drain");
    run(300);
    expect(s.cause()?.rollbackError).toContain("has left its data in volume s_a on host-n2");
  },
);

const STACK_FILE = { isStackFile: true } as const;
const undecided = () => findUndecided(s.view, s.view.volumes());
const job = (volumes: string[], more = {}, image = "done:1") => ({
  image,
  volumes,
  deploy: { mode: "replicated-job", ...more },
});
const nodesOf = (name: string) =>
  s.view.tasksByService(s.live(name).id).map(({ nodeId }) => nodeId);

describe("a job on a stateful service's data", () => {
  test("follows a volume rather than another service's directory", () => {
    const services = { db: db("a:/data", on("n2")), web: db("/srv/app/up:/up", on("n1"), "ok:2") };
    deploy(services);
    deploy({ ...services, m: job(["a:/data", "/srv/app:/app:ro"]) });
    expect(nodesOf("s_m")).toEqual(["n2"]);
  });

  test.each(["a:/data", "/srv/a:/data"])("runs all its tasks at once on %s", (mount) => {
    deployOnN2({ db: db(mount) });
    deploy({ db: db(mount), m: job([mount], { replicas: 3 }, "done:100") }, { seconds: 10 });
    expect(nodesOf("s_m")).toEqual(["n2", "n2", "n2"]);
  });

  test("has no standby task away from the directory", () => {
    deployOnN2({ db: db("/srv/a:/data") });
    deploy({
      db: db("/srv/a:/data"),
      m: job(["/srv/a:/a"], {
        labels: { "shoal.schedule": "0 3 * * *" },
        restart_policy: { condition: "on-failure" },
      }),
    });
    expect(s.view.standbysByService(s.live("s_m").id).map(({ nodeId }) => nodeId)).toEqual(["n2"]);
  });
});

describe("services that have shared a directory", () => {
  test.each(["stop-first", "start-first"])("can divide it in the order %s", (order) => {
    const at = (path: string, image: string) =>
      db(`${path}:/d`, { update_config: { order } }, image);
    deploy({ a: at("/srv/app", "ok:1"), b: at("/srv/app", "ok:2") }, STACK_FILE);
    deploy({ a: at("/srv/app/a", "ok:3"), b: at("/srv/app/b", "ok:4") }, STACK_FILE);
    expect(s.outcomes()).toBe("converged converged");
  });

  test("do not wait for each other's failed update", () => {
    const stateful = db("/srv/app:/d", STATEFUL.deploy);
    deploy({ db: stateful, b: db("/srv/app:/d", {}, "ok:2") }, STACK_FILE);
    deploy({ db: stateful, b: { image: "missing" } }, STACK_FILE);
    s.stopTasks("s_db");
    run(30);
    expect(tasksOf()).toMatchObject([{ status: { state: "running" } }]);
  });
});

test("more replicas do not end the wait for a lost directory", () => {
  deploy({ db: db("/srv/a:/data") });
  const { id, nodeId = "", status } = tasksOf()[0] ?? expect.unreachable();
  const directories = [
    { path: "/srv/a", loss: { kind: "missing", id: "1", isWaiting: true } as const },
  ];
  s.apply([{ type: "task-status", id, nodeId, status: { ...status, directories } }]);
  expect(() => deploy({ db: db("/srv/a:/data", { replicas: 2 }) })).toThrow("without its data");
});

test("a single replica waits for the volume that another slot has had", () => {
  const named = (name: string) => ({ ...STACK_FILE, volumes: { a: { name } } });
  deploy({ db: db("a:/data", { ...STATEFUL.deploy, replicas: 2 }) }, named("a-{{.Task.Slot}}"));
  deploy({ db: db("a:/data", STATEFUL.deploy) }, named("a-2"));
  expect(undecided()).toMatchObject([
    { isWaiting: true, text: expect.stringContaining("volume a-2 is on") },
  ]);
});

describe("a service that is not stateful, and whose data has moved out of its former constraints", () => {
  const EXCLUDED = "on host-n2, which the constraints would exclude";
  const free = (mount: string | object) =>
    db(mount, { placement: { constraints: ["node.hostname!=host-n3"] } });
  function move(keepsSource = false) {
    const target = s.view.node("n2") ?? expect.unreachable();
    const [{ id } = expect.unreachable()] = tasksOf();
    s.apply(handOver(s.view, { sourceId: "n1", target, names: ["s_a"], newId: "moved" }));
    s.apply([
      { type: "update", table: "task", id, set: { desiredState: "shutdown", isSuspended: true } },
    ]);
    run(30);
    if (!keepsSource) s.apply([{ type: "remove", table: "volume", id: "n1.s_a" }]);
    expect(placesOf()).toEqual(["running n2"]);
  }

  test("is not told to delete the stale copy that keeps it from starting empty", () => {
    for (const it of [db("a:/data", on("n1")), free("a:/data")]) deploy({ db: it }, STACK_FILE);
    move(true);
    expect(deploy({ db: db("a:/data", on("n1")) }, STACK_FILE)).toContain("will stay pending");
    expect(undecided().map(({ fix }) => fix)).toEqual([
      expect.stringContaining(
        "bring the data back (shoal volume move s_a --from host-n2 --node host-n1)",
      ),
    ]);
  });

  test("is told to activate its drained node instead", () => {
    for (const it of [db("a:/data", on("n1")), free("a:/data")]) deploy({ db: it }, STACK_FILE);
    move(true);
    setAvailability("n2", "drain");
    run(30);
    expect(undecided().map(({ fix }) => fix)).toEqual([
      expect.stringContaining(
        "activate host-n2 (docker node update --availability active host-n2)",
      ),
    ]);
    const stale = s.view.volume("n1.s_a") ?? expect.unreachable();
    const unproven = { ...stale, data: { id: "earlier", epoch: 1 } };
    expect(removalRisk(s.view, unproven)).toContain("s_db could then start here without its data");
  });

  test("is not moved while its image has left a data directory", () => {
    deploy({ db: free("a:/data") }, STACK_FILE);
    const [{ id, nodeId = "", status } = expect.unreachable()] = tasksOf();
    const leftData = { text: "the image sets PGDATA to /data/18", setting: "PGDATA=/data/18" };
    s.apply([{ type: "update", table: "task", id, set: { status: { ...status, leftData } } }]);
    const targetId = nodeId === "n1" ? "n2" : "n1";
    const request = { id: "op", sourceId: nodeId, targetId, names: ["s_a"], nowMs: s.nowMs() };
    expect(() => newVolumeMove(s.view, request)).toThrow("End that alert first");
  });

  test("cannot be moved there while a canary keeps those constraints", () => {
    deploy({ db: db("a:/data", { ...on("n1"), replicas: 2 }) });
    const { deploy: placement } = free("a:/data");
    deploy({ db: db("a:/data", { ...placement, replicas: 2 }, "ok:2") }, { canaryTasks: 1 });
    const request = { id: "op", sourceId: "n1", targetId: "n2", names: ["s_a"], nowMs: s.nowMs() };
    expect(() => newVolumeMove(s.view, request)).toThrow('run "shoal stack promote s" first');
  });

  const PART = { type: "volume", source: "a", target: "/data", volume: { subpath: "x" } };
  test.each(["a:/data", PART])("is not rolled back by hand (%j)", (mount) => {
    for (const it of [db(mount, on("n1")), free(mount)]) deploy({ db: it }, STACK_FILE);
    const service = s.live("s_db");
    const former = service.previousSpec ?? expect.unreachable();
    expect(() => validateRollback(s.view, service, former)).not.toThrow();
    move();
    expect(() => s.rollBack()).toThrow(EXCLUDED);
    expect(() => validateRollback(s.view, s.live("s_db"), former)).toThrow(EXCLUDED);
  });

  test("is not rolled back with a deployment that fails", () => {
    const file = (image: string) => ({ db: free("a:/data"), w: { image } });
    deploy({ db: db("a:/data", on("n1")) }, STACK_FILE);
    deploy(file("crash:1"), { ...STACK_FILE, seconds: 200 });
    move();
    deploy(file("crash:2"), { ...STACK_FILE, onFailure: "rollback", seconds: 200 });
    expect([s.outcomes(), placesOf()]).toEqual(["converged failed failed", ["running n2"]]);
  });

  test("does not return to a host directory that a user has given up", () => {
    for (const id of ["n1", "n2"]) deploy({ db: db("/srv/db:/data", on(id)) }, STACK_FILE);
    s.apply(settleDirectories(s.view, s.live("s_db"), 1));
    expect(() => s.rollBack()).toThrow(`/srv/db ${EXCLUDED}`);
  });
});

describe.each(["global", "replicated"])(
  "a %s service whose constraint names another node",
  (mode) => {
    beforeEach(() => {
      for (const id of ["n1", "n2"]) deploy({ db: db("a:/data", { mode, ...on(id) }) }, STACK_FILE);
    });

    test("has an alert until its new copy is accepted", () => {
      expect(undecided()[0]?.fix).toContain("shoal volume accept s_a --node host-n2");
      const copy = s.view.volume("n2.s_a") ?? expect.unreachable();
      s.apply(
        planAcceptance(s.view, copy, { newId: "new", isForced: false, isAllowed: () => true })
          .actions,
      );
      run(5);
      expect(undecided()).toEqual([]);
    });

    test("returns neither in a rollback nor as a stateful service", () => {
      expect(() => s.rollBack()).toThrow("would return to volume s_a on host-n1");
      removeDb();
      deploy({ db: db() });
      expect(placesOf()).toEqual(["running n2"]);
    });
  },
);

test.each([
  [{ environment: { PGDATA: "/data/new" } }, "converged failed"],
  [{ command: ["--datadir=/data/new"] }, "converged failed"],
  [{ environment: { LOG: "/data/log" } }, "converged failed converged"],
])("a failed deployment that gives a running database %j ends as %s", (setting, outcomes) => {
  deploy({ db: db() });
  deploy({ db: { ...db(), ...setting }, app: { image: "crash:1" } }, { seconds: 300 });
  expect(s.outcomes()).toBe(outcomes);
});

describe.each(["db", "pg"])("the volume that %s has given up", (name) => {
  beforeEach(() => {
    deployOnN2({ db: db() });
  });

  test("is kept from a prune until the deployment has succeeded", () => {
    expect(deploy({ [name]: db("b:/data", {}, "ok:2") }, { seconds: 1 })).toContain("volume s_a");
    expect(guardedVolumesIn(s.view)("n2")).toContain("s_a");
    run(80);
    expect(guardedVolumesIn(s.view)("n2")).not.toContain("s_a");
  });

  test("is not created again by a rollback", () => {
    deploy({ [name]: db("b:/data", {}, "crash:3") }, { seconds: 2 });
    s.apply([{ type: "remove", table: "volume", id: "n2.s_a" }]);
    run(300);
    expect(s.cause()?.rollbackError).toContain("volume s_a has been deleted");
    expect(() => s.rollBack()).toThrow("volume s_a has been deleted");
  });
});

test("a stack file does not start a removed project's service without its image's volume", () => {
  deploy({ db: { image: "ok:1" } }, DECLARES);
  const volumes = mountedByDb();
  removeDb();
  expect(() => deploy({ db: { image: "ok:1" } }, STACK_FILE)).toThrow("shoal.stateful=true");
  deploy({ db: STATEFUL }, { ...STACK_FILE, ...DECLARES });
  expect(mountedByDb()).toEqual(volumes);
});

test("a service that mounts a volume's directory waits for its former task, and keeps the volume", () => {
  deployOnN2({ db: db() });
  deploy({ pg: db("/var/lib/docker/volumes/s_a/_data:/data", on("n2")) }, { seconds: 0 });
  const obstacleOn = volumeObstacles(s.view, nextTaskOf(s.live("s_pg"), 1));
  expect(obstacleOn?.(s.view.node("n2") ?? expect.unreachable())?.text).toContain(
    "task of service s_db",
  );
  run(20);
  expect(removalRisk(s.view, s.view.volume("n2.s_a") ?? expect.unreachable())).toContain(
    "s_pg mounts",
  );
});

test("a slot that follows its volume to another node has an alert about its host directory", () => {
  deployOnN2({ db: withVolumes("a:/data", "/srv/a:/more") });
  s.apply([record("n1", "s_a", { users: [{ serviceName: "s_db", slot: 1, hasLeft: true }] })]);
  const copy = s.view.volume("n1.s_a") ?? expect.unreachable();
  s.apply(
    planAcceptance(s.view, copy, { newId: "new", isForced: true, isAllowed: () => true }).actions,
  );
  run(30);
  expect(undecided()).toMatchObject([
    { text: expect.stringContaining("has left the host directory /srv/a on host-n2") },
  ]);
});

describe("a renamed project", () => {
  const volumes = { a: { driver_opts: { type: "none", o: "bind", device: "/srv/pg" } } };
  const removeAll = () => {
    s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
    run(10);
  };

  test("returns to the directory that two services of one program have shared", () => {
    const services = { db: db("/srv/a:/data"), worker: db("/srv/a:/data", {}, "ok:2") };
    deployOnN2(services);
    removeAll();
    deploy(services, { name: "t" });
    expect(["t_db", "t_worker"].map(nodesOf)).toEqual([["n2"], ["n2"]]);
  });

  test("has an alert if it is not stateful, and starts away from its device", () => {
    deployOnN2({ db: db() }, { ...STACK_FILE, volumes });
    removeAll();
    setAvailability("n2", "drain");
    deploy({ db: db() }, { ...STACK_FILE, volumes, name: "t" });
    expect(undecided()[0]?.text).toContain("has left the host directory /srv/pg on host-n2");
  });

  test("does not return under its former name to a device that it has left", () => {
    deployOnN2({ db: db() }, { volumes });
    removeAll();
    deploy({ db: db() }, { volumes, name: "t" });
    const slots = { 1: { nodeId: "n1", mayLackData: true as const } };
    s.apply([{ type: "update", table: "service", id: s.live("t_db").id, set: { slots } }]);
    run(20);
    removeAll();
    s.apply(
      s.view
        .volumes()
        .map(({ id }) => ({ type: "update", table: "volume", id, set: { hasDevice: true } })),
    );
    deploy({ db: db() }, { volumes, seconds: 20 });
    expect(undecided()).toMatchObject([
      { isWaiting: true, fix: expect.stringContaining("s_db 1 --node host-n1") },
    ]);
    s.apply([{ type: "update", table: "service", id: s.live("s_db").id, set: { slots } }]);
    run(20);
    expect(placesOf()).toEqual(["running n1"]);
  });
});

test("two projects' databases with a volume each may share a directory for their exports", () => {
  for (const name of ["s", "t"])
    deploy(
      { db: { ...withVolumes("a:/data", "/srv/exports:/exports"), environment: { DB: name } } },
      { name },
    );
  expect(tasksOf("t_db")).toMatchObject([{ status: { state: "running" } }]);
});

describe("a database on another data directory", () => {
  const moved = (image: string, deploy = {}) => ({
    db: { ...db("a:/data", deploy, image), environment: { PGDATA: "/data/pg" } },
  });
  const expectRefusals = () => {
    const service = s.live("s_db");
    expect(() =>
      rollbackAction(s.view, service, { version: service.version, nowMs: s.nowMs() }),
    ).toThrow("data in /data/pg");
    expect(() => s.rollBack()).toThrow("data in /data/pg");
  };
  beforeEach(() => {
    deploy({ db: db() });
  });

  test("is rolled back in no way once it has started there", () => {
    deploy(moved("crash:2", { update_config: { failure_action: "rollback", monitor: "1m" } }), {
      seconds: 300,
    });
    expect([s.outcomes(), s.live("s_db").updateStatus?.state]).toEqual([
      "converged failed",
      "paused",
    ]);
    expectRefusals();
  });

  const loose = { labels: { "shoal.when-silent": "replace" } };
  test("is not rolled back once it has served there, even if it is not stateful", () => {
    deploy({ db: db("a:/data", loose) });
    expect(s.live("s_db").spec.Labels).not.toHaveProperty(["shoal.stateful"]);
    deploy({ ...moved("ok:2", loose), web: { image: "crash:1" } }, { seconds: 300 });
    expect(s.outcomes()).toBe("converged converged failed");
    expectRefusals();
  });

  test.each(["crash:2", "slow:9999", "silent", "loopback"])(
    "is rolled back if it is not stateful, and %s is never ready",
    (image) => {
      const ports = ["80:80"];
      deploy({ db: { ...db("a:/data", loose, "listens:80"), ports } });
      deploy({ db: { ...moved(image, loose).db, ports } }, { seconds: 800 });
      expect(tasksOf().map(({ spec }) => spec.ContainerSpec.Image)).toEqual(["listens:80"]);
    },
  );

  test("is not rolled back if only its image names that", () => {
    const report = (path: string) => {
      const { id, nodeId = "", status } = tasksOf()[0] ?? expect.unreachable();
      s.apply([{ type: "task-status", id, nodeId, status: { ...status, dataPaths: [path] } }]);
    };
    report("/data");
    deploy({ db: db("a:/data", {}, "ok:2") });
    report("/data/pg");
    expectRefusals();
  });
});

test("a database that becomes global is warned about, and is not rolled back to that while its node is away", () => {
  deployOnN2({ db: db() });
  setAvailability("n2", "drain");
  removeDb();
  expect(deploy({ db: db("a:/data", { mode: "global" }) })).toContain(
    "will start without that data",
  );
  removeDb();
  deploy({ db: db() }, { seconds: 10 });
  expect(() => s.rollBack()).toThrow("without its data on host-n2");
});

describe("a database on a volume with a fixed name", () => {
  const volumes = { a: { name: "fixed" } };
  test("is guarded if a neighbour's name keeps it from being stateful", () => {
    const services = { db: db(), "db-2": { image: "ok-too:1" } };
    deploy(services, { volumes });
    expect(() => deploy(services, { volumes, name: "t" })).toThrow("at the same time as s_db");
  });

  test("does not share its data directory with another project's, whatever that runs", () => {
    const mount = "a:/var/lib/postgresql/data";
    deploy({ db: db(mount) }, { volumes });
    expect(() => deploy({ pg: db(mount, {}, "ok-too:1") }, { volumes, name: "t" })).toThrow(
      "at the same time as s_db: mount it read-only",
    );
  });

  test("runs beside another project's with other variables only if it allows that", () => {
    const second = () =>
      deploy({ pg: { ...db(), environment: { A: "1" } } }, { volumes, name: "t" });
    deploy({ db: db() }, { volumes });
    expect(second).toThrow("shoal.run-beside=t_pg s_db");
    deploy({ db: db("a:/data", { labels: { "shoal.run-beside": "t_pg" } }) }, { volumes });
    expect(second).not.toThrow();
  });
});

test("a project does not rename a stack file's service whose data only its image declares", () => {
  deploy({ db: { image: "ok:1" } }, STACK_FILE);
  const { id, nodeId = "", status } = tasksOf()[0] ?? expect.unreachable();
  s.apply([{ type: "task-status", id, nodeId, status: { ...status, hasUnlistedData: true } }]);
  expect(() => deploy({ pg: { image: "ok:1" } }, DECLARES)).toThrow("once under its former name");
});

test.each(["db", "pg"])("%s expects the mark of a slot that was scaled to 0", (name) => {
  deploy({ db: db("/srv/a:/data") });
  const { id, nodeId = "", status } = tasksOf()[0] ?? expect.unreachable();
  const directories = [{ path: "/srv/a", mark: { copy: "c", generation: 7 } }];
  s.apply([{ type: "task-status", id, nodeId, status: { ...status, directories } }]);
  deploy({ db: db("/srv/a:/data", { replicas: 0 }) });
  deploy({ [name]: db("/srv/a:/data", { replicas: 1 }) });
  expect(s.view.tasks()).toMatchObject([{ expectedDirectories: directories }]);
});

test("a new database does not guess between the copies that Docker Compose has left", () => {
  s.apply(
    ["n1", "n2"].map((id) => record(id, "s_a", { hostname: `host-${id}`, isOfCompose: true })),
  );
  deploy({ db: db() }, { seconds: 10 });
  expect(undecided()[0]?.fix).toContain("shoal slots move s_db 1 --node host-n2");
  const slots = { 1: { nodeId: "n2", mayLackData: true as const } };
  s.apply([{ type: "update", table: "service", id: s.live("s_db").id, set: { slots } }]);
  run(20);
  expect([placesOf(), undecided()]).toEqual([["running n2"], []]);
});

test.each([
  [["n1"], "running n1"],
  [["n2"], "running n2"],
  [["n1", "n2"], "pending "],
])("a new database does not start on an empty volume while %j has files in it", (filled, place) => {
  s.apply(
    ["n1", "n2"].map((id) =>
      record(id, "s_a", { hostname: `host-${id}`, ...(filled.includes(id) && { hasFiles: true }) }),
    ),
  );
  deploy({ db: db() }, { seconds: 10 });
  expect([placesOf(), undecided().length]).toEqual([[place], filled.length - 1]);
});

test.each([
  [["a:/data", "b:/certs:ro"], "running n1"],
  [["b:/certs:ro", "a:/data"], "running n1"],
  [["b:/var/log/db", "a:/data"], "running n1"],
  [["b:/tmp/cache", "a:/data"], "running n1"],
  [["b:/wal", "a:/kafka-logs"], "pending "],
  [["b:/wal", "a:/tmp/kafka-logs"], "pending "],
])("a new database is not led away from its data by its other volume (%j)", (volumes, place) => {
  s.apply([
    record("n1", "s_a", { hostname: "host-n1", hasFiles: true }),
    record("n1", "s_b", { hostname: "host-n1" }),
    record("n2", "s_b", { hostname: "host-n2", hasFiles: true }),
  ]);
  deploy({ db: { ...db(), volumes } }, { seconds: 10 });
  expect([placesOf(), undecided().length]).toEqual([[place], place === "pending " ? 1 : 0]);
});

test.each(["ok:1", "ok-too:1"])(
  "a new name with %s is not brought to the host directory of a former one that was not pruned",
  (Image) => {
    deploy({ db: db("/srv/a:/data", on("n1")) });
    const { spec } = s.live("s_db");
    const named = (id: string): ServiceSpec => ({
      ...spec,
      Name: "s_pg",
      Labels: { [STACK_LABEL]: "s" },
      TaskTemplate: {
        ...spec.TaskTemplate,
        ContainerSpec: { ...spec.TaskTemplate.ContainerSpec, Image },
        Placement: { Constraints: [`node.hostname==host-${id}`] },
      },
    });
    s.apply([createServiceAction(s.view, "pg", named("n2"), s.nowMs())]);
    s.apply([{ type: "update", table: "service", id: "pg", set: { sentBy: "file" } }]);
    run(20);
    const live = s.live("s_pg");
    s.apply([
      updateAction(s.view, live, named("n1"), { version: live.specVersion, nowMs: s.nowMs() }),
    ]);
    run(40);
    expect(s.view.tasksByService("pg").filter((it) => it.nodeId === "n1")).toEqual([]);
    expect(
      undecided()
        .map(({ text }) => text)
        .join(),
    ).toContain("service s_db writes to /srv/a");
  },
);

test("a renamed project with other variables and a volume is refused its data directory", () => {
  const services = (TZ: string) => ({
    db: { ...withVolumes("/srv/db:/var/lib/mysql", "b:/logs"), environment: { TZ } },
  });
  deploy(services("a"));
  expect(() => deploy(services("b"), { name: "t" })).toThrow("at the same time as s_db");
});

test("a job that prepares a new database waits for the volume of the removed one", () => {
  deployOnN2({ db: db() });
  removeDb();
  setAvailability("n2", "drain");
  deploy(
    { m: job(["a:/old:ro", "b:/new"]), pg: { ...db("b:/data"), ...after("m") } },
    { seconds: 10 },
  );
  expect(tasksOf("s_m")[0]?.status.err).toContain("waiting for node host-n2");
  setAvailability("n2", "active");
  run(30);
  expect(["s_m", "s_pg"].map(nodesOf)).toEqual([["n2"], ["n2"]]);
});

test("a copy that a removed job has only read does not stand in for a database's", () => {
  deployOnN2({ db: db() });
  deploy({ pg: db("b:/data", on("n1")) });
  s.apply([record("n1", "s_a", { users: [{ serviceName: "s_m", slot: 1, isReader: true }] })]);
  deploy({ pg: db() }, { seconds: 10 });
  expect(undecided()).toMatchObject([
    { isWaiting: true, text: expect.stringContaining("s_a is on host-n2") },
  ]);
});

describe.each([
  ["a volume", "a", "b"],
  ["a host directory", "/srv/old", "/srv/new"],
  ["a host directory to a volume", "/srv/old", "b"],
  ["a volume to a host directory", "a", "/srv/new"],
])("a job that copies a database from %s", (_, from, to) => {
  const hasContainer = ({ status }: Task) => status.state === "running";
  const isOld = ({ spec }: Task) => spec.ContainerSpec.Image === "ok:1";
  const upgraded = (name: string, mode: string, image = "done:3") => ({
    m: job([`${from}:/old${mode}`, `${to}:/new`], {}, image),
    [name]: { ...db(`${to}:/data`, {}, "ok:2"), ...after("m") },
  });
  const running = () => s.view.tasks().filter(hasContainer);

  test.each([
    ["db", ":ro"],
    ["db", ""],
    ["pg", ":ro"],
    ["pg", ""],
  ])("runs alone, between the old task and that of %s (mount%s)", (name, mode) => {
    deployOnN2({ db: db(`${from}:/data`) });
    const [old = expect.unreachable()] = tasksOf();
    deploy(upgraded(name, mode), { seconds: 0 });
    const seen = new Set<string>();
    for (let step = 0; step < 100; step++) {
      s.run(0.2);
      const placed = s.view.tasksByService(s.live("s_m").id).some(({ nodeId }) => nodeId);
      if (placed) expect(running().some(isOld)).toBe(false);
      seen.add(
        running()
          .map((it) => `${it.spec.ContainerSpec.Image} ${it.nodeId}`)
          .join(),
      );
    }
    expect([...seen].filter(Boolean).slice(-2)).toEqual([
      `done:3 ${old.nodeId}`,
      `ok:2 ${old.nodeId}`,
    ]);
  });

  test("brings the old version back on its data if it fails", () => {
    deployOnN2({ db: db(`${from}:/data`) });
    deploy(upgraded("db", ":ro", "crash:1"), { seconds: 400 });
    expect(running().map((it) => [isOld(it), it.nodeId])).toEqual([[true, "n2"]]);
  });
});

test.each(["db", "pg"])(
  "the plan says that %s gets another data directory or mount path",
  (name) => {
    const inner = { ...db(), environment: { PGDATA: "/data/pg" } };
    deploy({ db: db() });
    expect(deploy({ [name]: inner })).toContain("without the files in its default data directory");
    expect(deploy({ db: db() })).toContain("without the files in /data/pg");
    expect(deploy({ [name]: db() })).not.toContain("data directory");
    expect(deploy({ db: db("a:/date") })).toContain("volume s_a moves from /data to /date");
  },
);

test("the plan of a renamed project names the volume that its removed stack has left", () => {
  deploy({ db: db() });
  s.apply(
    s.view
      .volumes()
      .map(({ id }) => ({ type: "update", table: "volume", id, set: { stack: "s" } })),
  );
  const asStack = (name: string) => deploy({ db: db() }, { name, seconds: 0 });
  expect(asStack("staging")).toBe("");
  removeDb();
  forgetStack();
  expect(asStack("t")).toContain("without the data that stack s has in volume s_a");
});

test.each([false, true])(
  "a rename keeps a rollback's alert (the name was used before: %p)",
  (isKnown) => {
    const app = (image: string) => ({ image });
    if (isKnown) deploy({ pg: db(), app: app("ok:3") });
    deploy({ db: db(), app: app("ok:3") });
    deploy({ db: db("b:/data", {}, "crash:3"), app: app("ok:3") });
    const texts = () => undecided().map(({ text }) => text);
    expect(texts()).toEqual([expect.stringContaining("s_db.1 has written to volume s_b")]);
    deploy({ pg: db(), app: app("ok:3") });
    expect(texts()).toEqual([expect.stringContaining("s_pg.1 has written to volume s_b")]);
  },
);

test("a database is refused an image that declares its volume at another path", () => {
  deploy({ db: db("a:/bitnami") }, { imagePaths: ["/bitnami"] });
  const paths = { imagePaths: ["/var/lib/pg"], runningPaths: ["/bitnami"] };
  expect(() => deploy({ db: db("a:/bitnami", {}, "ok:2") }, paths)).toThrow("instead of /bitnami");
  deploy({ db: db("a:/var/lib/pg", {}, "ok:2") }, paths);
  expect(s.outcomes()).toBe("converged converged");
});

test("an automatic rollback removes a new stateful service whose port it needs", () => {
  deploy({ web: { image: "ok:3", ports: ["80:80"] } });
  deploy({ proxy: { ...db(), ports: ["80:80"] }, web: { image: "crash:3" } }, { seconds: 200 });
  expect(s.outcomes()).toBe("converged failed converged");
});

test("the tasks of a template's earlier use do not count as having served again", () => {
  for (const path of ["/pg/data", "/pg"]) deploy({ db: db(`a:${path}`) });
  const { spec } = s.live("s_db");
  deploy({ db: db("a:/pg/data") }, { seconds: 0 });
  expect(findRearranged(s.view, s.live("s_db"), spec)).toBeUndefined();
  expect(specInUse(s.view, s.live("s_db")).TaskTemplate).toEqual(spec.TaskTemplate);
});

test("an automatic rollback leaves a new database that is running", () => {
  deploy({ web: { image: "ok:3" }, cache: db("b:/cache", {}, "ok-too:1") });
  deploy({ db: db(), web: { image: "crash:3" } }, { seconds: 200 });
  expect(s.outcomes()).toBe("converged failed converged");
  expect(tasksOf()).toMatchObject([{ status: { state: "running" } }]);
});

test("the plan says that a removed database's volume is no longer protected", () => {
  deploy({ db: db(), app: { image: "ok:2" } });
  expect(deploy({ app: { image: "ok:2" } })).toContain("volume s_a stays on its node without");
});

describe("a service's old tasks", () => {
  const COPY = job(["a:/old:ro", "b:/new"], {}, "done:3");
  const upgraded = (last: string) => ({ ...db("b:/data", {}, "ok:2"), ...after(last) });
  const startingOn = (target: string) => ({
    deploy: { labels: { "shoal.start-on": `copy:${target}` } },
  });
  const removeStack = () => {
    s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
    run(30);
    forgetStack();
  };
  /** Returns the sets of images that run together in the next seconds, in order. */
  function watch(seconds: number): string[] {
    const seen: string[] = [];
    for (let step = 0; step < seconds * 5; step++) {
      s.run(0.2);
      const running = s.view.tasks().filter(({ status }) => status.state === "running");
      const images = [...new Set(running.map((it) => it.spec.ContainerSpec.Image))].sort().join();
      if (images !== seen.at(-1)) seen.push(images);
    }
    return seen;
  }

  test("in a host directory need a label after an unfinished copy and the stack's removal", () => {
    const at = (path: string) => db(`${path}:/data`, { labels: { "shoal.stateful": "true" } });
    deploy({ db: at("/srv/a") });
    const m = job(["/srv/a:/old:ro", "/srv/b:/new"], {}, "ok-too:1");
    deploy({ m, db: { ...at("/srv/b"), ...after("m") } }, { seconds: 20 });
    removeStack();
    expect(() => deploy({ db: at("/srv/b") })).toThrow("a job has not finished copying /srv/a");
  });

  test("that are not stateful are not brought back after a job that may have moved their directory", () => {
    const at = (PGDATA: string) => ({ ...db(), environment: { PGDATA } });
    const options = { isStackFile: true, onFailure: "rollback", seconds: 200 } as const;
    deploy({ db: at("/data/16") }, options);
    const m = job(["a:/d"], { restart_policy: { condition: "none" } }, "crash:3");
    deploy({ m, db: { ...at("/data/17"), ...after("m") } }, options);
    expect(s.cause()?.rollbackError).toContain("may have moved or changed the former data in s_a");
  });

  test("are not copied from a volume that was lost before the stack's removal", () => {
    deploy({ db: db() });
    const { id } = s.view.volumesByName("s_a")[0] ?? expect.unreachable();
    s.apply([{ type: "update", table: "volume", id, set: { loss: "missing" } }]);
    removeStack();
    deploy({ db: upgraded("m"), m: COPY }, { seconds: 0 });
    expect(watch(30).filter(Boolean)).toEqual([]);
    expect(undecided().map(({ text }) => text)).toContainEqual(
      expect.stringContaining("volume s_a, which is lost"),
    );
  });

  describe("whose copy for a new name has failed", () => {
    const stateful = { labels: { "shoal.stateful": "true" } };
    const m = job(["a:/old:ro", "b:/new"], { restart_policy: { condition: "none" } }, "crash:3");
    const source = () => s.view.volumesByName("s_a")[0] ?? expect.unreachable();
    /** Docker's commands leave none. */
    function forgetRevision(): void {
      const { id, revisions } = s.stack();
      s.apply([{ type: "update", table: "stack", id, set: { revisions: revisions.slice(1) } }]);
    }
    beforeEach(() => {
      deploy({ db: db("a:/data", stateful) }, { isStackFile: true });
      deploy({ pg: db("b:/data", stateful), m }, { isStackFile: true });
    });

    test("keep their volume guarded without a revision", () => {
      forgetRevision();
      expect(guardedVolumesIn(s.view)(source().nodeId)).toContain("s_a");
    });

    test.each([true, false])(
      "are still awaited if that volume is gone (recorded: %p)",
      (isKept) => {
        forgetRevision();
        const { id } = source();
        s.apply([
          isKept
            ? { type: "update", table: "volume", id, set: { loss: "missing" } }
            : { type: "remove", table: "volume", id },
        ]);
        run(30);
        expect(tasksOf("s_pg")).toMatchObject([{ status: { state: "pending" } }]);
        expect(undecided().map(({ text }) => text)).toContainEqual(
          expect.stringMatching(isKept ? /has not copied/ : /s_a is gone/),
        );
      },
    );

    test("have that volume checked by the node before the job runs again", () => {
      const [task = expect.unreachable()] = s.view.tasksByService(s.live("s_m").id);
      const expected = expectedVolumesOf(s.view, task, source().nodeId);
      expect(expected.map(({ name }) => name)).toContain("s_a");
    });

    test.each([true, false])("need a label without the job (stack removed: %p)", (isRemoved) => {
      if (isRemoved) removeStack();
      const file = (labels = {}) => ({
        next: db("b:/data", { labels: { ...stateful.labels, ...labels } }),
      });
      for (const more of [{}, { owner: job(["b:/data"]) }])
        expect(() => deploy({ ...file(), ...more })).toThrow("a job has not finished copying s_a");
      deploy(file({ "shoal.start-on": "copy:s_b" }));
      expect(tasksOf("s_next")).toMatchObject([{ status: { state: "running" } }]);
      expect(s.view.cluster()?.leftSources).toEqual([{ from: "s_a", to: "s_b" }]);
    });

    test("can be rolled back to without force", () => {
      const spec = s.stack().revisions[0]?.model.services[0] ?? expect.unreachable();
      const actions: StoreAction[] = [
        { type: "remove", table: "service", id: s.live("s_pg").id },
        createServiceAction(s.view, "db", spec, 0),
      ];
      expect(dataSwitchOf(s.view, actions, s.stack(), 1)).toBeUndefined();
    });

    test("are guarded, and not rolled back to unasked, in all that the job may move", () => {
      const [volumes, first] = [{ a: {}, b: {}, c: {} }, s.stack().revisions[0]];
      const mover = { ...m, volumes: ["a:/old", "c:/wal:ro", "b:/new"] };
      deploy({ pg: db("b:/data", stateful), m: mover }, { isStackFile: true, volumes });
      expect(guardedVolumesIn(s.view)(source().nodeId)).toContain("s_c");
      const actions: StoreAction[] = [
        { type: "remove", table: "service", id: s.live("s_pg").id },
        createServiceAction(s.view, "db", first?.model.services[0] ?? expect.unreachable(), 0),
      ];
      expect(dataSwitchOf(s.view, actions, s.stack(), 1)).toContain("volume s_b");
    });

    test("have a job that names its lost target", () => {
      const { id } = s.view.volumesByName("s_b")[0] ?? expect.unreachable();
      s.apply([{ type: "update", table: "volume", id, set: { loss: "missing" } }]);
      const live = s.live("s_m");
      const options = { version: live.specVersion, nowMs: s.nowMs() };
      s.apply([updateAction(s.view, live, forced(live.spec), options)]);
      run(10);
      expect(s.view.tasksByService(live.id).map(({ status }) => status.err)).toContainEqual(
        expect.stringMatching(/volume s_b on \S+ is missing/),
      );
    });
  });

  describe.each([
    ["a", "b"],
    ["/srv/a", "/srv/b"],
  ])("under docker stack deploy, from %s to %s,", (from, to) => {
    const update = (service: ReturnType<typeof s.live>, spec: ServiceSpec) =>
      s.apply([
        updateAction(s.view, service, spec, { version: service.version, nowMs: s.nowMs() }),
      ]);
    /** Sends the two services some time apart. Without `labels`, the database is stateful, and has no dependency. */
    function send(image: string, isJobFirst = false, labels?: object): void {
      deploy({ db: db(`${from}:/data`) }, labels && { isStackFile: true });
      const m = job(
        [`${from}:/old:ro`, `${to}:/new`],
        { restart_policy: { condition: "none" } },
        image,
      );
      const services = {
        db: db(`${to}:/data`, { labels: labels ?? { "shoal.stateful": "true" } }, "ok:2"),
        m,
      };
      const text = JSON.stringify({ services, volumes: { a: {}, b: {} } });
      const { model } = composeToModel({
        stack: "s",
        files: [{ name: "f", text }],
        env: {},
        contents: {},
      });
      const { TaskTemplate: own } = s.live("s_db").spec;
      const [next, copy] = model.services.map((it) => ({
        ...it,
        TaskTemplate: { ...it.TaskTemplate, Networks: own.Networks ?? [] },
      }));
      const steps = [
        () => update(s.live("s_db"), next ?? expect.unreachable()),
        () => s.run(2),
        () => s.apply([createServiceAction(s.view, "m", copy ?? expect.unreachable(), s.nowMs())]),
      ];
      for (const step of isJobFirst ? steps.toReversed() : steps) step();
    }

    test("stop before a job that arrives first, even if they are not stateful", () => {
      send("done:3", true, { "shoal.depends-on": "s_m:completed" });
      expect(watch(30).filter(Boolean)).toEqual(["ok:1", "done:3", "ok:2"]);
    });

    test("keep the job waiting for their node", () => {
      send("done:3");
      const nodeId = s.live("s_db").slots?.[1]?.nodeId ?? "";
      setAvailability(nodeId, "drain");
      expect(watch(30).filter((it) => it.includes("done"))).toEqual([]);
      expect(undecided().map(({ fix }) => fix)).toContainEqual(
        expect.stringContaining("make that node ready and active"),
      );
      setAvailability(nodeId, "active");
      expect(watch(30).filter(Boolean)).toEqual(["done:3", "ok:2"]);
    });

    test("stop before a job that has arrived first", () => {
      send("done:10", true);
      expect(watch(30).filter((it) => it.includes("done"))).toEqual(["done:10"]);
    });

    test("are replaced only after the job, which does not run again", () => {
      send("done:10");
      expect(watch(30).filter(Boolean)).toEqual(["done:10", "ok:2"]);
      run(5);
      const m = s.live("s_m");
      const TaskTemplate = { ...m.spec.TaskTemplate, ForceUpdate: 1 };
      update(m, { ...m.spec, TaskTemplate });
      expect(watch(20)).toEqual(["ok:2"]);
      expect(undecided()).toMatchObject([{ fix: expect.stringContaining("service rm s_m") }]);
      s.apply([{ type: "remove", table: "service", id: s.live("s_db").id }]);
      expect(watch(30).filter((it) => it.includes("done"))).toEqual([]);
      expect(undecided()).toMatchObject([{ fix: expect.stringContaining("service rm s_m") }]);
    });

    test("are not replaced if the job fails", () => {
      send("crash:3");
      expect(watch(30).filter(Boolean)).toEqual(["crash:3"]);
      expect(undecided()).toMatchObject([{ fix: expect.stringContaining("--force s_m") }]);
      s.apply([{ type: "remove", table: "service", id: "m" }]);
      expect(watch(20).filter(Boolean)).toEqual([]);
      expect(undecided()).toMatchObject([{ fix: expect.stringContaining("slots move s_db 1") }]);
    });
  });

  test("stop before a chain of jobs", () => {
    deploy({ db: db() });
    const second = { ...job(["c:/dump:ro", "b:/new"], {}, "done:2"), ...after("m1") };
    const services = {
      m1: job(["a:/old:ro", "c:/dump"], {}, "done:3"),
      m2: second,
      db: upgraded("m2"),
    };
    deploy(services, { seconds: 0, volumes: { a: {}, b: {}, c: {} } });
    expect(watch(20).filter(Boolean).slice(-3)).toEqual(["done:3", "done:2", "ok:2"]);
  });

  test("stop before a job that they await only through another service", () => {
    const worker = (volume: string, image: string) => ({
      ...db(volume, {}, image),
      depends_on: ["db"],
    });
    deploy({ db: db(), worker: worker("a:/data", "ok:3") });
    deploy({ m: COPY, db: upgraded("m"), worker: worker("b:/data", "ok:4") }, { seconds: 0 });
    const seen = watch(40);
    expect([seen.filter((it) => it.includes("done")), seen.at(-1)]).toEqual([
      ["done:3"],
      "ok:2,ok:4",
    ]);
  });

  test("stop before a job that copies a network volume", () => {
    const volumes = { ...NFS, b: {} };
    deploy({ db: db() }, { volumes });
    deploy({ m: COPY, db: upgraded("m") }, { seconds: 0, volumes });
    expect(watch(20).filter(Boolean).slice(-2)).toEqual(["done:3", "ok:2"]);
  });

  test("go on if the job fits no node", () => {
    deploy({ db: db() });
    deploy(
      { m: { ...COPY, deploy: { ...COPY.deploy, ...on("typo") } }, db: upgraded("m") },
      { seconds: 0 },
    );
    expect(watch(20)).toEqual(["ok:1"]);
  });

  test("stop before a job that writes to the volume which a database gives up", () => {
    deploy({ db: { ...db(), volumes: ["a:/data", "b:/logs"] } });
    const next = { ...db("b:/logs", {}, "ok:2"), ...after("m") };
    deploy({ m: job(["a:/data"], {}, "done:3"), db: next }, { seconds: 0 });
    expect(watch(20).filter(Boolean).slice(-2)).toEqual(["done:3", "ok:2"]);
  });

  test("stop before a job that upgrades a data directory within its volume", () => {
    const withData = (image: string, PGDATA: string) => ({
      ...db("a:/pg", {}, image),
      environment: { PGDATA },
    });
    deploy({ db: withData("ok:1", "/pg/1") });
    const next = { ...withData("ok:2", "/pg/2"), ...after("m") };
    deploy({ m: job(["a:/pg"], {}, "done:3"), db: next }, { seconds: 0 });
    expect(watch(20).filter(Boolean).slice(-2)).toEqual(["done:3", "ok:2"]);
  });

  test("keep serving during a migration on their data if they are not stateful", () => {
    const app = (image: string) => ({
      ...db("a:/data", {}, image),
      environment: { DATA_DIR: "/data" },
    });
    deploy({ db: app("ok:1") }, { isStackFile: true });
    const services = { m: job(["a:/data"], {}, "done:3"), db: { ...app("ok:2"), ...after("m") } };
    deploy(services, { isStackFile: true, seconds: 0 });
    expect(watch(20)).toContain("done:3,ok:1");
  });

  test.each(["b", "/srv/dump"])("get a job that dumps them to %s on their node", (target) => {
    deployOnN2({ db: db() });
    deploy({ db: db(), m: { ...job([`${target}:/dump`]), command: "pg_dump -h db" } });
    expect(s.view.tasksByService(s.live("s_m").id)).toMatchObject([{ nodeId: "n2" }]);
  });

  test.each([
    ["a", "b", "c"],
    ["/srv/a", "/srv/b", "/srv/c"],
  ])("in %s are loaded over the network only once for each upgrade", (first, second, third) => {
    const options = { volumes: { a: {}, b: {}, c: {}, dump: {} } };
    const file = (from: string, to: string, image: string) => ({
      m: job([`${from}:/old:ro`, "dump:/dump"]),
      load: {
        ...job(["dump:/dump:ro"]),
        command: `psql -h db -f /dump/all # ${image}`,
        depends_on: ["db"],
      },
      db: { ...db(`${to}:/data`, {}, image), ...after("m") },
    });
    deploy({ db: db(`${first}:/data`) }, options);
    deploy(file(first, second, "ok:2"), options);
    deploy(file(first, second, "ok:2"), options);
    expect(() => deploy(file(first, second, "ok:3"), options)).toThrow(
      "job s_load would run again",
    );
    const next = file(second, third, "ok:3");
    deploy(next, options);
    for (const name of ["1", "2"]) {
      const load = { ...job(["dump:/dump"]), command: `pg_dump -h db -f /dump/${name}` };
      deploy({ ...next, load }, options);
    }
    expect(s.outcomes().split(" ")).toEqual(Array<string>(5).fill("converged"));
  });

  test("are not replaced by a job's source that has been deleted, or has never existed", () => {
    const file = (image: string) => ({
      m: job(["a:/old:ro", "b:/new"], {}, image),
      db: { ...db("b:/var/lib/db"), ...after("m") },
    });
    const versions = { name: "t", volumes: { a: { name: "pg15" }, b: { name: "pg17" } } };
    // Under other names, the empty volume may be one for imports.
    for (const image of ["done:3", "done:2"]) deploy(file(image));
    expect(s.outcomes()).toBe("converged converged");
    deploy(file("done:2"), versions);
    expect(() => deploy(file("done:3"), versions)).toThrow("job t_m would run again");
    s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
    run(30);
    s.apply(s.view.volumesByName("s_a").map(({ id }) => ({ type: "remove", table: "volume", id })));
    expect(() => deploy(file("done:2"))).toThrow("job s_m would run again");
  });

  test.each([true, false])(
    "are not replaced by the dump of a deleted volume (its job kept: %p)",
    (isKept) => {
      const options = { volumes: { a: {}, b: {}, transfer: {} } };
      const m = job(["a:/old", "transfer:/dump"]);
      const load = job(["transfer:/dump:ro", "b:/new"]);
      const next = { ...db("b:/var/lib/db"), ...after("load") };
      deploy({ db: db("a:/var/lib/db") }, options);
      deploy({ m, load: { ...load, ...after("m") }, db: next }, options);
      s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
      run(30);
      forgetStack();
      s.apply(
        s.view.volumesByName("s_a").map(({ id }) => ({ type: "remove", table: "volume", id })),
      );
      const file = { ...(isKept && { m }), load, db: next };
      expect(() => deploy(file, options)).toThrow("job s_load would run again");
    },
  );

  test("in a host directory are not replaced by the copy of a deleted volume", () => {
    deploy({ db: db("a:/var/lib/db") });
    const m = job(["a:/old:ro", "/srv/new:/new"]);
    const file = { m, db: { ...db("/srv/new:/var/lib/db"), ...after("m") } };
    deploy(file);
    s.apply(s.view.services().map(({ id }) => ({ type: "remove", table: "service", id })));
    run(30);
    forgetStack();
    s.apply(s.view.volumesByName("s_a").map(({ id }) => ({ type: "remove", table: "volume", id })));
    expect(() => deploy(file)).toThrow("job s_m would run again");
  });

  test.each([{}, { subpath: "x" }])(
    "that are not stateful need a label if their copy job is removed (%j)",
    (volume) => {
      const options = { isStackFile: true, seconds: 30 } as const;
      const mount = { type: "volume", source: "b", target: "/var/lib/db", volume };
      deploy({ db: db("a:/var/lib/db") }, options);
      deploy(
        { m: job(["a:/old:ro", "b:/new"], {}, "ok-too:1"), db: db(mount, {}, "ok:2") },
        options,
      );
      s.apply([{ type: "remove", table: "service", id: s.live("s_m").id }]);
      run(40);
      expect(s.started).not.toContain("ok:2");
      expect(undecided()[0]?.fix).toContain("--label-add shoal.start-on=copy:s_b s_db");
      deploy({ db: db(mount, { labels: { "shoal.start-on": "copy:s_b" } }, "ok:2") }, options);
      expect(s.started).toContain("ok:2");
    },
  );

  test("of several replicas wait for a decision if their copy job is removed", () => {
    const pair = { ...STATEFUL_PAIR, update_config: { parallelism: 0 } };
    const options = { isStackFile: true, seconds: 30 } as const;
    deploy({ db: db("a:/var/lib/db", pair) }, options);
    const m = job(["a:/old:ro", "b:/new"], {}, "ok-too:1");
    deploy({ m, db: db("b:/var/lib/db", pair, "ok:2") }, options);
    s.apply([{ type: "remove", table: "service", id: s.live("s_m").id }]);
    run(40);
    expect(s.started).not.toContain("ok:2");
    const [alert] = findUndecided(s.view, s.view.volumes());
    expect(alert?.text).toBe("job s_m was removed before it had copied s_a to s_b");
  });

  describe.each(["a", "/srv/db"])("whose job has converted them within %s", (source) => {
    const version = (major: number) => ({
      ...db(`${source}:/data`, {}, `ok:${major - 14}`),
      environment: { PGDATA: `/data/${major}` },
    });
    const convert = (major: number) => ({
      ...job([`${source}:/v`], {}, "done:3"),
      command: `cp -a /v/${major - 1} /v/${major}`,
    });
    const file = (major: number, name = "m") => ({
      [name]: convert(major),
      db: { ...version(major), ...after(name) },
    });
    beforeEach(() => {
      deploy({ db: version(15) });
      deploy(file(16));
    });

    test("do not get their former data again", () => {
      expect(() => deploy(file(16, "n"))).toThrow("job s_n would run again");
      const m = s.live("s_m");
      const options = { version: m.specVersion, nowMs: s.nowMs() };
      s.apply([updateAction(s.view, m, m.spec, options)]);
      const count = s.started.length;
      run(30);
      expect(s.started.slice(count)).toEqual([]);
      expect(undecided()).toMatchObject([{ text: expect.stringContaining("/16 with the older") }]);
      removeStack();
      expect(() => deploy(file(16))).toThrow("job s_m would run again");
    });

    test("do not get it after the next upgrade has failed either", () => {
      deploy({ ...file(17), m: { ...convert(17), image: "crash:2" } }, { seconds: 200 });
      expect(() => deploy(file(16, "n"))).toThrow(`${source === "a" ? "s_a" : source}/16 with`);
    });

    test("can keep the job for the next version", () => {
      deploy(file(17));
      expect(s.outcomes()).toBe("converged converged converged");
      expect(() => deploy(file(17, "n"))).toThrow("job s_n would run again");
    });
  });

  test("of two databases in one volume can share a job that converts them", () => {
    const both = (major: number, more = {}) =>
      Object.fromEntries(
        ["db", "pg"].map((name) => [
          name,
          { ...db(), environment: { PGDATA: `/data/${name}${major}` }, ...more },
        ]),
      );
    deploy(both(15));
    deploy({ m: { ...job(["a:/v"], {}, "done:3"), command: "upgrade" }, ...both(16, after("m")) });
    expect(s.view.cluster()?.conversions?.map(({ to }) => to)).toEqual([["/db16"], ["/pg16"]]);
  });

  test("keep their schema migration after their data directory has changed", () => {
    const file = (name: string, tag: number) => {
      const environment = { DB_PATH: `/data/${name}` };
      return {
        migrate: {
          ...job(["a:/data"], {}, `done:${tag}`),
          environment,
          command: "mv /data/old /data/new",
        },
        db: { ...db("a:/data", {}, `ok:${tag}`), environment, ...after("migrate") },
      };
    };
    for (const it of [file("old", 1), file("new", 1), file("new", 2)]) deploy(it);
    expect(s.outcomes()).toBe("converged converged converged");
  });

  describe("after a cut-over to another database", () => {
    const both = { db: db(), pg: db("b:/data", {}, "ok:2") };
    const web = (host: string, image = "ok:3") => ({ image, environment: { DB_HOST: host } });
    const rollBack = () => {
      const request = restoring(s.stack().revisions[0] ?? expect.unreachable());
      return planStack(
        s.view,
        { ...request, name: "s", prune: true, authOf: () => undefined },
        s.tools(),
      );
    };

    test.each(["s_pg", "s_web"])("need --force although %s has been scaled to 0", (name) => {
      deploy({ ...(name === "s_web" ? both : { db: both.db }), web: web("db") });
      deploy({ ...both, web: web("pg") });
      const { spec, specVersion: version } = s.live(name);
      const stopped = { ...spec, Mode: { Replicated: { Replicas: 0 } } };
      s.apply([updateAction(s.view, s.live(name), stopped, { version, nowMs: s.nowMs() })]);
      run(30);
      expect(rollBack).toThrow("add --force");
    });

    test("do not get a client back that has crashed after it was ready", () => {
      deploy({ ...both, web: web("db") });
      const late = { image: "slow:100" };
      deploy({ ...both, web: web("pg", "crash:12"), late }, { seconds: 200 });
      expect(s.outcomes()).toBe("converged failed");
    });

    test("do not get a client back by its own rollback", () => {
      const options = { isStackFile: true, seconds: 120 } as const;
      const plain = { db: db("a:/var/lib/db"), pg: db("b:/var/lib/db", {}, "ok:2") };
      const deployment = { update_config: { failure_action: "rollback", monitor: "30s" } };
      for (const it of [web("db"), web("pg", "crash:12")])
        deploy({ ...plain, web: { ...it, deploy: deployment } }, options);
      expect(s.live("s_web").updateStatus?.message).toContain("s_pg, and return to s_db");
    });

    const servers = { db: db("a:/var/lib/mysql"), pg: db("b:/var/lib/pg", {}, "ok:2") };
    const pooler = { image: "ok:5", environment: { DB_HOST: "pg" } };
    test.each<[string, object, object, string | undefined]>([
      ["another kind", { db: servers.db, web: web("db") }, { ...servers, web: web("pg") }, "s_db"],
      [
        "a default",
        { db: servers.db, web: { image: "ok:3" } },
        { ...servers, web: web("pg") },
        "s_db",
      ],
      [
        "a file",
        { web: { image: "ok-too:3", volumes: ["a:/app"] } },
        { pg: servers.pg, web: { ...web("pg", "ok-too:3"), volumes: ["a:/app"] } },
        "s_a",
      ],
      [
        "one before a pooler",
        { ...servers, pgbouncer: pooler, web: web("db") },
        { ...servers, pgbouncer: pooler, web: web("pgbouncer") },
        "s_db",
      ],
      [
        "the same one before a pooler",
        { pg: servers.pg, web: web("pg") },
        { pg: servers.pg, pgbouncer: pooler, web: web("pgbouncer") },
        undefined,
      ],
      [
        "the same one as a default",
        { pg: servers.pg, web: { image: "ok:3", volumes: ["a:/app"], depends_on: ["pg"] } },
        { pg: servers.pg, web: { ...web("pg"), volumes: ["a:/app"] } },
        undefined,
      ],
      ["none", { web: { image: "ok:3" } }, { pg: servers.pg, web: web("pg") }, undefined],
    ])("keep a client that has left %s", (_, former, next, place) => {
      deploy(former);
      deploy({ ...next, late: { image: "slow:9000" } }, { seconds: 700 });
      expect(s.outcomes()).toBe(`converged failed${place ? "" : " converged"}`);
      expect(s.stack().revisions[1]?.failure?.rollbackError ?? "").toContain(place ?? "");
    });

    const scaledDown = (host: string) => ({ ...web(host), deploy: { replicas: 0 } });

    describe("by a job that copies over the network", () => {
      const copying = (from: string, to: string) => ({
        ...job([], {}, "done:9"),
        command: `sh -c 'pg_dump --clean -h ${from} | psql -h ${to}'`,
      });
      const m = copying("db", "pg");
      const stopped = scaledDown("db");

      test("keep their client from writing to the target, even under their former name", () => {
        deploy({ db: both.db, web: web("db") });
        const file = { old: both.db, db: both.pg, m: copying("old", "db") };
        const next = { ...web("db"), ...after("m") };
        expect(() => deploy({ ...file, web: next })).toThrow("scale its clients to 0 (s_web)");
        deploy({ db: both.db, web: stopped });
        const confirmed = { ...file, db: { ...both.pg, ...startingOn("s_b") } };
        expect(() => deploy({ ...confirmed, web: web("db") })).toThrow("let it depend on that job");
        deploy({ ...confirmed, web: next }, { seconds: 0 });
        expect(watch(40).filter((it) => it.includes("done:9") && it.includes("ok:3"))).toEqual([]);
        expect(s.outcomes()).toBe("converged converged converged");
      });

      test("are not left by a running client whose address is a default", () => {
        deploy({ db: servers.db, web: { image: "ok:3" } });
        expect(() => deploy({ ...servers, m, web: { ...web("pg"), ...after("m") } })).toThrow(
          "scale its clients to 0",
        );
      });

      test.each([true, false])("are not left for an old copy whose job is gone (%p)", (isNow) => {
        deploy({ db: both.db, web: web("db") });
        expect(deploy({ ...both, m, web: web("db") })).toContain("stop s_web first");
        if (!isNow) deploy({ ...both, web: web("db") });
        expect(() => deploy({ ...both, web: web("pg") })).toThrow("shoal.start-on=old:s_b of s_pg");
        const pg = db("b:/data", { labels: { "shoal.start-on": "old:s_b" } }, "ok:2");
        expect(() => deploy({ ...both, pg, web: web("pg") })).not.toThrow();
      });

      const ports = ["5432:5432"];
      test.each<[string, object, object]>([
        ["a client that has stopped since", { ...both, web: stopped }, { ...both, web: web("pg") }],
        ["a client that has been removed", both, { ...both, web: web("pg") }],
        ["a removed client's new name", both, { ...both, app: web("pg") }],
        ["their name", { ...both, web: web("db") }, { db: both.pg, web: web("db") }],
        [
          "their port",
          { ...both, db: { ...both.db, ports } },
          { ...both, pg: { ...both.pg, ports } },
        ],
      ])("do not give %s to an old copy", (_, between, last) => {
        for (const it of [{ db: both.db, web: web("db") }, { ...both, m, web: web("db") }, between])
          deploy(it);
        expect(() => deploy(last)).toThrow("shoal.start-on=old:s_b");
      });

      test("are not left for a confirmed copy after their client has been resumed", () => {
        const file = { ...both, pg: { ...both.pg, ...startingOn("s_b") }, m };
        deploy({ db: both.db, web: stopped });
        for (const it of [stopped, web("db"), stopped]) deploy({ ...file, web: it });
        expect(() => deploy({ ...file, web: { ...web("pg"), ...after("m") } })).toThrow("old:s_b");
      });

      test.each([
        [true, "unknown"],
        [false, "unknown"],
        [false, "down"],
      ] as const)("are copied only once their clients have exited (%p, %s)", (isNow, away) => {
        deploy({ db: both.db, web: web("db") });
        const node = s.view.node(tasksOf("s_web")[0]?.nodeId ?? "") ?? expect.unreachable();
        const setState = (state: typeof away | "ready") =>
          s.apply([
            {
              type: "update",
              table: "node",
              id: node.id,
              set: { status: { ...node.status, state } },
            },
          ]);
        setState(away);
        if (!isNow) deploy({ db: both.db, web: stopped }, { seconds: 1 });
        const next = isNow ? stopped : { ...web("pg"), ...after("m") };
        deploy({ ...both, m, web: next }, { seconds: 5 });
        expect(s.started).not.toContain("done:9");
        expect(tasksOf("s_m")[0]?.status.err).toContain(
          away === "down" ? "docker node rm" : "wait",
        );
        setState("ready");
        run(5);
        expect(s.started).toContain("done:9");
      });

      test("are not left again for the copy from which their client has returned", () => {
        deploy({ db: both.db, web: stopped });
        deploy({ ...both, m, web: { ...web("pg"), ...after("m") } });
        const former = db("a:/data", { labels: { "shoal.start-on": "old:s_a" } });
        for (const it of [web("db"), stopped]) deploy({ ...both, db: former, web: it });
        expect(() => deploy({ ...both, web: web("pg") })).toThrow("shoal.start-on=old:s_b");
      });

      test("are not copied beside any client that moves, whatever the label says", () => {
        const clients = (it: object) => ({ web: it, api: it });
        deploy({ db: both.db, ...clients(web("db")) });
        const pg = { ...both.pg, ...startingOn("s_b") };
        const file = { ...both, pg, m, ...clients({ ...web("pg"), ...after("m") }) };
        expect(() => deploy(file)).toThrow(/scale its clients to 0 \(s_(api|web), s_(api|web)\)/);
      });

      test("do not come back with an earlier file after their stack's removal", () => {
        deploy({ db: both.db, web: stopped });
        deploy({ ...both, m, web: { ...web("pg"), ...after("m") } });
        removeStack();
        for (const servers of [{ db: both.db }, both])
          for (const client of [web("db"), stopped, { ...web("db"), volumes: ["/srv/up:/data"] }])
            expect(() => deploy({ ...servers, web: client })).toThrow("shoal.start-on=old:s_a");
        expect(() => deploy({ ...both, web: web("pg") })).not.toThrow();
      });

      test.each([true, false])("let another client follow only if it was stopped (%p)", (isUp) => {
        const api = isUp ? web("db") : stopped;
        deploy({ db: both.db, web: stopped, api });
        const moved = { ...both, web: { ...web("pg"), ...after("m") }, metrics: web("pg") };
        expect(deploy({ ...moved, m, api }).includes("stop s_api first")).toBe(isUp);
        const last = { ...moved, web: web("pg"), api: web("pg") };
        if (isUp) expect(() => deploy(last)).toThrow("s_api may have used that since job s_m");
        const pg = db("b:/data", isUp ? { labels: { "shoal.start-on": "old:s_b" } } : {}, "ok:2");
        expect(() => deploy({ ...last, pg })).not.toThrow();
      });

      test("let a new service use a copy for tests, although one with its image was removed", () => {
        deploy({ db: both.db, web: web("db"), worker: web("db") });
        deploy({ ...both, m, web: web("db") });
        expect(() => deploy({ ...both, m, web: web("db"), staging: web("pg") })).not.toThrow();
      });

      test("are not left for a copy that a schedule refreshes", () => {
        const sync = { ...m, deploy: { ...m.deploy, labels: { "shoal.schedule": "0 3 * * *" } } };
        deploy({ ...both, sync, web: stopped });
        expect(() => deploy({ ...both, sync, web: web("pg") })).toThrow("with its next run");
        expect(() => deploy({ ...both, web: web("pg") })).not.toThrow();
      });

      test("are not copied again by a step that the client stops awaiting", () => {
        const script = { image: "done:7", command: "/move.sh db pg", depends_on: ["db", "pg"] };
        deploy({ db: both.db, web: stopped });
        deploy({ ...both, m: script, web: { ...web("pg"), ...after("m") } });
        expect(deploy({ ...both, m: script, web: web("pg") })).toContain("does not run again");
        expect(s.started.filter((it) => it === "done:7")).toHaveLength(1);
      });

      test.each(["/move.sh db pg", "sh -c 'pg_dump -h db | psql -h pg'"])(
        "are copied by %j after a rehearsal, although an exporter names the target",
        (command) => {
          const script = { ...job([], {}, "done:7"), command, depends_on: ["db", "pg"] };
          const rest = { ...both, exporter: { ...web("pg"), image: "ok:9" } };
          deploy({ db: both.db, web: web("db") });
          for (const more of [{ m: script }, {}, { web: stopped }])
            deploy({ ...rest, web: web("db"), ...more });
          deploy({ ...rest, m: script, web: { ...web("pg"), ...after("m") } });
          expect(s.started.filter((it) => it === "done:7")).toHaveLength(2);
        },
      );

      test("are not copied again by a script that only depends on both", () => {
        const script = { ...job([]), command: "sh /copy.sh", depends_on: ["db", "pg"] };
        deploy({ db: both.db, web: stopped });
        const file = { ...both, m: script, web: { ...web("pg"), ...after("m") } };
        deploy(file);
        const next = { ...file, pg: { ...both.pg, shm_size: "1g" } };
        expect(deploy(next)).toContain("job s_m does not run again");
        expect(deploy({ ...next, m: { ...script, shm_size: "1g" } })).toContain("not run again");
        expect(() => deploy({ ...next, m: { ...script, image: "done:9" } })).toThrow("run again");
      });

      test("are not copied by a scheduled script once their client has moved", () => {
        const labels = { "shoal.schedule": "* * * * *" };
        const sync = { ...job([], { labels }), command: "sh /copy.sh", depends_on: ["db", "pg"] };
        deploy({ ...both, sync, web: web("db") }, { seconds: 150 });
        expect(s.started).toContain("done:1");
        deploy({ ...both, sync, web: web("pg") }, { seconds: 150 });
        expect(tasksOf("s_sync").at(-1)?.status.err).toContain("could overwrite s_pg");
      });

      test("are still saved by a schedule once their client has moved", () => {
        const labels = { "shoal.schedule": "* * * * *" };
        const save = { ...job([], { labels }), command: "sh -c 'pg_dump -h db; pg_dump -h pg'" };
        for (const host of ["db", "pg"])
          deploy({ ...both, save, web: web(host) }, { seconds: 150 });
        expect(tasksOf("s_save").flatMap(({ status }) => status.err ?? [])).toEqual([]);
      });

      test.each<[string, (at: number) => object]>([
        [
          "a migration with a second database",
          (at) => ({
            image: `done:${at}`,
            restart: "no",
            environment: { A_HOST: "db", B_HOST: "pg" },
          }),
        ],
        [
          "the load of another file",
          (at) => ({
            ...job([]),
            command: "sh -c 'pg_restore -h pg $$FILE'",
            environment: { FILE: `/${at}` },
          }),
        ],
      ])("allow %s in each release", (_, stepOf) => {
        for (const at of [1, 2]) deploy({ ...both, web: web("pg"), m: stepOf(at) });
        expect(s.outcomes()).toBe("converged converged");
      });

      const once = { image: "done:2", restart: "no" };
      test.each<[string, object, object]>([
        [
          "a one-off script",
          { ...both, web: stopped },
          {
            ...both,
            web: web("pg"),
            m: { ...once, command: "/copy.sh", depends_on: ["db", "pg"] },
          },
        ],
        [
          "a one-off copy of files",
          { web: db("a:/app/files") },
          { web: db("b:/app/files"), m: { ...once, volumes: ["a:/old:ro", "b:/new"] } },
        ],
        [
          "a job that loads a file",
          { db: both.db },
          {
            db: both.pg,
            m: { ...job([]), command: "psql -h db -f /dump.sql", depends_on: ["db"] },
          },
        ],
        [
          "an import from another host",
          { late: { image: "ok:9" } },
          {
            db: db("a:/var/lib/db"),
            web: web("db"),
            m: { ...copying("old.example.com", "db"), depends_on: ["db"] },
          },
        ],
        [
          "a copy whose clients name neither",
          { db: both.db },
          { ...both, m: { ...m, depends_on: ["pg"] } },
        ],
      ])("are not loaded again by %s", (name, first, file) => {
        for (const it of [first, file]) deploy(it);
        const next = Object.entries(file).map(([key, it]) => [key, { ...it, shm_size: "1g" }]);
        const repeat = () => deploy(Object.fromEntries(next));
        if (["a job that loads a file", "a one-off script"].includes(name))
          expect(repeat()).toContain("does not run again");
        else expect(repeat).toThrow("s_m would run again");
      });

      test("are not copied beside a scheduled client that moves", () => {
        const tick = (host: string) => ({
          ...job([], { labels: { "shoal.schedule": "0 3 * * *" } }),
          ...web(host),
        });
        deploy({ db: both.db, tick: tick("db") });
        expect(() => deploy({ ...both, m, tick: tick("pg") })).toThrow(
          "s_tick could write to s_pg",
        );
        expect(() => deploy({ ...both, m, tick: { ...tick("pg"), ...after("m") } })).not.toThrow();
      });

      test("do not get their client back once the revisions have forgotten them", () => {
        deploy({ db: both.db, web: stopped });
        deploy({ ...both, m, web: { ...web("pg"), ...after("m") } });
        for (const at of Array(12).keys())
          deploy({ ...both, web: { ...web("pg"), labels: { at } } }, { seconds: 30 });
        expect(() => deploy({ ...both, web: web("db") })).toThrow("shoal.start-on=old:s_a");
      });

      test("give their names to the next upgrade", () => {
        const moved = { m, web: { ...web("pg"), ...after("m") } };
        deploy({ db: both.db, web: stopped });
        deploy({ ...both, ...moved });
        deploy({ db: both.pg, web: stopped });
        const file = { db: both.pg, pg: db("c:/data", {}, "ok:4"), ...moved };
        expect(() => deploy(file, { volumes: { b: {}, c: {} } })).not.toThrow();
      });

      test("guard the clients in another stack", () => {
        const joined = (file: object, name: string, networks: object) =>
          deploy(file, { name, networks: { default: networks } });
        const servers = (file: object) => joined({ ...both, ...file }, "s", {});
        const client = (it: object) =>
          joined({ web: it }, "t", { external: true, name: "s_default" });
        servers({});
        client(web("db"));
        servers({ m });
        expect(() => client(web("pg"))).toThrow("scale t_web to 0");
        client(stopped);
        expect(() => client(web("pg"))).toThrow("scale t_web to 0");
        servers({ m: { ...m, environment: { RUN: "2" } } });
        client(web("pg"));
        expect(() => servers({ m })).toThrow("job s_m would run again");
      });

      test("do not get a client back that has been removed meanwhile", () => {
        deploy({ db: both.db, web: stopped });
        deploy({ ...both, m, web: { ...web("pg"), ...after("m") } });
        deploy(both);
        expect(() => deploy({ ...both, web: web("db") })).toThrow("shoal.start-on=old:s_a");
      });

      test("come back after their stack's removal if they have been copied back", () => {
        deploy({ db: both.db, web: stopped });
        deploy({ ...both, m, web: { ...web("pg"), ...after("m") } });
        deploy({ ...both, web: scaledDown("pg") });
        deploy({ ...both, n: copying("pg", "db"), web: { ...web("db"), ...after("n") } });
        removeStack();
        expect(() => deploy({ db: both.db, web: web("db") })).not.toThrow();
      });

      test.each<[string, object, boolean]>([
        ["pg_dump -h db | psql -h pg", { restart: "no" }, true],
        ["pg_restore -h pg /in/all", {}, true],
        ["rm -rf /new/*; cp -a /old/. /new/", { volumes: ["a:/old:ro", "b:/new"] }, true],
        ["cp -a /old/. /new/ && node server.js", { volumes: ["a:/old:ro", "b:/new"] }, false],
        ["cp -a /app/. /new/", { volumes: ["b:/new"] }, false],
        ["pg_dump -h db | psql -h pg", { restart: "always" }, false],
        ["while true; do pg_dump -h db | psql -h pg; sleep 9; done", {}, false],
        ["pg_dump -h db > /dev/null", {}, false],
        ["pg_restore -h pg /in/all", { deploy: { mode: "replicated" } }, false],
        ["tar czf /out/all.tgz /db && echo done", { volumes: ["a:/out", "b:/db"] }, false],
        ["tar xzf /in/all.tgz -C /db && echo done", { volumes: ["a:/in", "b:/db"] }, true],
        ["cd /db && cp -a /old/. . 2>&1", { volumes: ["a:/old", "b:/db"] }, true],
        ["rsync -a /old/ /db/ --delete", { volumes: ["a:/old", "b:/db"] }, true],
        ["if test -f /all; then pg_restore /all; else\n  echo none; fi", {}, true],
        ["cp -a /db/. /out/", { volumes: ["a:/out", "b:/db"] }, false],
        ["pg_dump -h pg -f /all && pg_restore --list /all", {}, false],
        ["pg_restore -h pg /all; node worker.js || echo failed", {}, false],
        ["if test -f /new; then node worker.js; else pg_restore -h pg /all; fi", {}, false],
        ["until pg_isready -h pg; do sleep 1; done; PGUSER=a pg_restore -h pg /all", {}, true],
      ])("count %p with %j as a job (%p)", (script, rest, isJob) => {
        const own = { image: "done:1", command: ["sh", "-c", script], ...rest };
        deploy({ m: own, pg: db("b:/var/lib/db") }, { seconds: 0 });
        expect(s.live("s_m").spec.Mode.ReplicatedJob !== undefined).toBe(isJob);
      });

      test("are not copied again after the job and its target have been renamed", () => {
        deploy({ db: both.db, web: stopped });
        deploy({ ...both, m, web: { ...web("pg"), ...after("m") } });
        removeStack();
        const file = { db: both.db, next: both.pg, n: copying("db", "next"), web: web("next") };
        expect(() => deploy(file)).toThrow("job s_n would run again");
      });
    });

    test("do not get their client back with an earlier file, unless that confirms it", () => {
      deploy({ db: both.db, web: web("db") });
      deploy({ ...both, web: web("pg") });
      for (const name of ["web", "app"])
        expect(() => deploy({ db: both.db, [name]: web("db") })).toThrow("old:s_a of s_db");
      const confirmed = db("a:/data", { labels: { "shoal.start-on": "old:s_a" } });
      expect(() => deploy({ db: confirmed, web: web("db") })).not.toThrow();
    });

    test("do not get their client back although another of its hosts has changed", () => {
      const mailing = (DB_HOST: string, SMTP_HOST: string) => ({
        image: "ok:3",
        environment: { DB_HOST, SMTP_HOST },
      });
      deploy({ db: both.db, web: mailing("db", "a.example.com") });
      deploy({ ...both, web: mailing("pg", "b.example.com") });
      expect(() => deploy({ ...both, web: mailing("db", "b.example.com") })).toThrow("old:s_a");
    });

    describe("by a dump in the project", () => {
      const configs = { dump: { content: "COPY" }, schema: { content: "CREATE" } };
      const loading = (mount: string, source: string, labels = {}) => ({
        ...db(mount, { labels }),
        configs: [{ source, target: "/docker-entrypoint-initdb.d/all.sql" }],
      });

      test.each(["db", "pg"])("need a confirmation before %s gets their client", (name) => {
        const file = (labels = {}) => ({
          db: loading("a:/data", "schema"),
          [name]: loading("b:/data", "dump", labels),
          web: web(name),
        });
        deploy({ db: loading("a:/data", "schema"), web: web("db") }, { configs });
        expect(() => deploy(file(), { configs })).toThrow(`start-on=copy:s_b of s_${name}`);
        deploy(file({ "shoal.start-on": "copy:s_b" }), { configs });
        deploy(file(), { configs });
        expect(s.outcomes()).toBe("converged converged converged");
      });

      test("need one although the new database has a client of its own", () => {
        const file = { db: both.db, pg: loading("b:/data", "dump"), exporter: web("pg", "ok-too") };
        deploy({ ...file, web: web("db") }, { configs });
        expect(() => deploy({ ...file, web: web("pg") }, { configs })).toThrow("copy:s_b");
      });

      test("need one if a job loads it", () => {
        deploy({ db: both.db, web: web("db") });
        const m = {
          ...job([]),
          command: "psql -h db -f /dump",
          configs: ["dump"],
          depends_on: ["db"],
        };
        expect(() => deploy({ db: both.pg, m, web: web("db") }, { configs })).toThrow(
          "files of job s_m",
        );
      });

      test("need none for the same scripts, or for another database", () => {
        deploy({ db: loading("a:/data", "schema"), web: web("db") }, { configs });
        const file = { db: loading("b:/data", "schema"), pg: loading("c:/data", "dump") };
        deploy({ ...file, web: web("db") }, { configs, volumes: { b: {}, c: {} } });
        expect(s.outcomes()).toBe("converged converged");
      });
    });

    test("get the reads of a replica back with a warning", () => {
      const reading = (READ_HOST: string) => ({
        image: "ok:3",
        environment: { DB_HOST: "db", READ_HOST },
      });
      deploy({ db: both.db, web: reading("db") });
      deploy({ ...both, web: reading("pg") });
      expect(deploy({ db: both.db, web: reading("db") })).toContain("lacks any writes to s_pg");
    });

    test.each(["db", "pgbouncer"])(
      "do not get a client back through %s from any other host",
      (host) => {
        const file = { ...servers, pgbouncer: { ...pooler, environment: { DB_HOST: "db" } } };
        for (const it of [host, host === "db" ? "rds.example.com" : "pg"])
          deploy({ ...file, web: web(it) });
        expect(() => deploy({ ...file, web: web(host) })).toThrow("shoal.start-on=old:s_a");
      },
    );

    test("of the same age do not get a client back by docker stack deploy", () => {
      for (const host of ["db", "pg"]) deploy({ ...both, web: web(host) });
      const live = s.live("s_web");
      const spec = live.previousSpec ?? expect.unreachable();
      expect(() => refuseFormerDatabase(s.view, live, spec)).toThrow("go back to s_db");
    });

    test("in a host directory let docker stack deploy move a client on", () => {
      const file = { db: db("/srv/db:/data", { labels: { "shoal.stateful": "true" } }) };
      for (const it of [file, { ...file, pg: both.pg }]) deploy({ ...it, web: web("db") });
      const live = s.live("s_web");
      const spec = JSON.parse(JSON.stringify(live.spec).replace("=db", "=pg")) as ServiceSpec;
      expect(() => refuseFormerDatabase(s.view, live, spec)).not.toThrow();
    });

    test("do not get a client back by docker stack deploy", () => {
      deploy({ db: both.db, web: web("db") });
      const former = s.live("s_web");
      deploy({ ...both, web: web("db") });
      deploy({ ...both, web: web("pg") });
      const live = s.live("s_web");
      expect(() => refuseFormerDatabase(s.view, live, former.spec)).toThrow("go back to s_db");
      deploy({
        ...both,
        db: db("a:/data", { labels: { "shoal.start-on": "old:s_a" } }),
        web: web("db"),
      });
      expect(() => refuseFormerDatabase(s.view, s.live("s_web"), live.spec)).not.toThrow();
    });

    test("do not get a client back by docker service rollback", () => {
      for (const host of ["db", "pg"]) deploy({ ...both, web: web(host) });
      const live = s.live("s_web");
      expect(() =>
        rollbackAction(s.view, live, { version: live.specVersion, nowMs: s.nowMs() }),
      ).toThrow("its data in s_pg, and return to s_db");
    });

    test.each<[string, object]>([
      [
        "a script",
        { m: { ...job([]), command: "/copy.sh", environment: { A_HOST: "db", B_HOST: "pg" } } },
      ],
      [
        "two jobs",
        {
          d: { ...job(["c:/out"]), command: "pg_dump -h db -f /out/all" },
          m: {
            ...job(["c:/in:ro"], {}, "done:2"),
            command: "psql -h pg -f /in/all",
            ...after("d"),
          },
        },
      ],
    ])("are copied once, and not beside their clients, by %s", (_, jobs) => {
      const options = { volumes: { a: {}, b: {}, c: {} } };
      deploy({ db: both.db, web: web("db") });
      const file = { ...both, ...jobs, web: { ...web("pg"), ...after("m") } };
      expect(() => deploy(file, options)).toThrow("scale its clients to 0 (s_web)");
      deploy({ db: both.db, web: scaledDown("db") });
      deploy(file, options);
      removeStack();
      expect(() => deploy(file, options)).toThrow("job s_m would run again");
    });

    test("keep their client until the new one is healthy", () => {
      deploy({ db: both.db, web: web("db") });
      const depends_on = { pg: { condition: "service_healthy" } };
      const file = {
        ...both,
        pg: db("b:/data", {}, "slow:40"),
        web: { ...web("pg", "ok:4"), depends_on },
      };
      deploy(file, { seconds: 30 });
      expect(s.started).not.toContain("ok:4");
      run(60);
      expect(s.outcomes()).toBe("converged converged");
    });

    test("wait if a restored state lacks their successor, and are not copied over it", () => {
      deploy({ db: { ...both.db, restart: "always" }, web: web("db") });
      const users = [{ serviceName: "s_pg", slot: 1, unmountedBy: "restore" as const }];
      s.apply([record("n1", "s_b", { users, stack: "s", isUnproven: true })]);
      s.stopTasks("s_db");
      run(30);
      expect(tasksOf()[0]?.status.err).toContain("s_pg has written to volume s_b");
      const m = { ...job([]), command: "sh -c 'pg_dump -h db | psql -h pg'" };
      const file = { ...both, pg: { ...both.pg, ...startingOn("s_b") }, web: web("pg") };
      expect(() => deploy({ ...file, m })).toThrow("from after the restored cluster state");
      deploy(file);
      expect([s.outcomes(), undecided()]).toEqual(["converged converged", []]);
    });

    test("let each release migrate the schemas of both", () => {
      const m = (tag: number) => ({
        ...job([], {}, `done:${tag}`),
        command: "sh -c 'psql -h db; psql -h pg'",
      });
      for (const tag of [1, 2]) deploy({ ...both, m: m(tag), web: web("pg") });
      expect(s.outcomes()).toBe("converged converged");
    });

    test("need --force although their client has been removed since", () => {
      for (const more of [{ web: web("db") }, { web: web("pg") }, {}]) deploy({ ...both, ...more });
      expect(rollBack).toThrow("add --force");
    });

    test("do not share their clients' writes with it during a canary", () => {
      const pair = (host: string) => ({ ...both, web: { ...web(host), deploy: { replicas: 2 } } });
      deploy(pair("db"));
      expect(() => deploy(pair("pg"), { canaryTasks: 1 })).toThrow(
        "different databases, s_db and s_pg",
      );
      const next = { ...pair("db"), web: { ...pair("db").web, image: "ok:4" } };
      deploy(next, { canaryTasks: 1 });
      const live = s.live("s_web");
      const spec = JSON.parse(JSON.stringify(live.spec).replace("=db", "=pg")) as ServiceSpec;
      const options = { version: live.specVersion, nowMs: s.nowMs() };
      expect(() => updateAction(s.view, live, spec, options)).toThrow("different databases");
    });

    test("are told from a successor with a number in its name", () => {
      const m = { ...job([]), command: "sh -c 'pg_dump -h db | psql -h db_17'" };
      deploy({ db: both.db, web: web("db") });
      expect(() => deploy({ db: both.db, db_17: both.pg, m, web: web("db_17") })).toThrow(
        "old:s_b of s_db_17",
      );
    });

    test("need --force for a client that has been scaled to 0 after its crash", () => {
      deploy({ ...both, web: web("db") });
      deploy({ ...both, web: web("pg"), late: { image: "crash:2" } }, { seconds: 3 });
      const { spec, specVersion: version } = s.live("s_web");
      const stopped = { ...spec, Mode: { Replicated: { Replicas: 0 } } };
      s.apply([updateAction(s.view, s.live("s_web"), stopped, { version, nowMs: s.nowMs() })]);
      run(60);
      expect(rollBack).toThrow("add --force");
    });

    test("need another run of a network copy from before their client's stop", () => {
      const m = { ...job([]), command: "sh -c 'pg_dump -h db | psql -h pg'" };
      const stopped = scaledDown("db");
      for (const it of [web("db"), stopped]) deploy({ ...both, m, web: it });
      expect(() => deploy({ ...both, m, web: web("pg") })).toThrow("give the job another name");
      deploy({ ...both, n: m, web: stopped });
      deploy({ ...both, n: m, web: web("pg") });
      expect(s.outcomes()).toBe("converged converged converged converged");
    });

    test.each([
      ["db", "rds.example.com", "return to s_db, which lacks its writes to rds.example.com"],
      ["rds.example.com", "db", "return to rds.example.com, which lacks its writes to s_db"],
      ["db", "dbb", undefined],
      ["db", "127.0.0.1", undefined],
    ])("keep a client that has gone from %s to %s", (from, to, error) => {
      const server = db("a:/var/lib/db");
      deploy({ db: server, web: web(from) });
      deploy({ db: server, web: web(to), late: { image: "crash:2" } }, { seconds: 200 });
      expect(s.stack().revisions[1]?.failure?.rollbackError ?? "").toMatch(error ?? /^$/);
    });

    test("are not loaded again from the host that their client has left", () => {
      const server = { ...db("a:/var/lib/db"), ...startingOn("s_a") };
      const m = { ...job([]), command: "sh -c 'pg_dump -h rds.example.com -U db | psql -h db'" };
      deploy({ web: scaledDown("rds.example.com") });
      deploy({ db: server, m, web: { ...web("db"), ...after("m") } });
      expect(() => deploy({ db: server, n: m, web: web("db") })).toThrow(
        "older data in rds.example.com",
      );
    });

    test("keep a client whose new name fails after a rollback has been refused", () => {
      deploy({ ...both, web: web("db") });
      deploy({ ...both, web: web("pg"), late: { image: "crash:2" } }, { seconds: 200 });
      deploy({ ...both, api: web("pg", "missing") }, { seconds: 200 });
      expect(s.outcomes()).toBe("converged failed failed");
    });

    test("keep a client of a database that has been renamed in the same release", () => {
      deploy({ ...both, web: web("db") });
      const file = { db: both.db, next: both.pg, web: web("next"), late: { image: "slow:900" } };
      deploy(file, { seconds: 60 });
      expect(rollBack).toThrow("the clients of service s_next could return to s_db");
    });

    test("keep a client whose next attempt has been ready with another address", () => {
      deploy({ ...both, web: web("db") });
      for (const host of ["pg", "misspelt"])
        deploy({ ...both, web: web(host), late: { image: "crash:2" } }, { seconds: 200 });
      expect(s.outcomes()).toBe("converged failed failed");
    });

    test("can refresh a copy that has had its own client from the start", () => {
      const m = { ...job([]), command: "sh -c 'pg_dump -h db | psql -h pg'" };
      const file = { ...both, web: web("db"), reports: web("pg") };
      for (const name of ["m", "n"]) deploy({ ...file, [name]: m });
      expect(s.outcomes()).toBe("converged converged");
    });

    test("keep a second database through the rollback of a client that has not left them", () => {
      deploy({ db: both.db, web: web("db") });
      const environment = { DB_HOST: "db", STATS_HOST: "pg" };
      deploy({ ...both, web: { image: "crash:2", environment } }, { seconds: 200 });
      expect(s.outcomes()).toBe("converged failed converged");
      expect(tasksOf("s_pg")).toHaveLength(1);
    });

    test.each([
      ["pg", "job s_m would run again"],
      ["db", ""],
    ])("are copied again over the network only if clients have not moved (%s)", (host, text) => {
      const m = {
        ...job([]),
        command: "sh -c 'pg_isready -h pg; pg_dump -h db | psql -h pg'",
        depends_on: ["pg"],
      };
      deploy({ db: both.db, web: web("db") });
      const file = { ...both, m, web: { ...web(host), ...after("m") } };
      if (text) {
        expect(() => deploy(file)).toThrow("scale its clients to 0");
        deploy({ db: both.db, web: scaledDown("db") });
      }
      deploy(file);
      const next = () => deploy({ ...file, m: { ...m, image: "done:9" } });
      if (text) expect(next).toThrow(text);
      else expect(next).not.toThrow();
    });
  });

  test("that are not stateful do not come back by their own rollback once the new ones were ready", () => {
    const update = { update_config: { failure_action: "rollback", monitor: "60s" } };
    for (const it of [db("a:/var/lib/db", update), db("b:/var/lib/db", update, "crash:25")])
      deploy({ db: it }, { isStackFile: true, seconds: 120 });
    const live = s.live("s_db");
    expect(live.updateStatus?.message).toContain("the data in s_b");
    const options = { version: live.specVersion, nowMs: s.nowMs() };
    expect(() => rollbackAction(s.view, live, options)).toThrow("its data in s_b");
  });

  test.each(["stop-first", "start-first"])(
    "that are no database give way to a job that copies their files (%s)",
    (order) => {
      deploy({ db: db("a:/app/files") }, { isStackFile: true });
      const m = { ...job(["a:/old:ro", "b:/new"], {}, "done:20"), command: "sh /move.sh" };
      deploy(
        { m, db: db("b:/app/files", { update_config: { order } }, "ok:2") },
        { isStackFile: true, seconds: 0 },
      );
      expect(watch(60).filter((it) => it.includes("done:20") && it.includes("ok:"))).toEqual([]);
      expect([s.started.slice(-2), s.outcomes()]).toEqual([
        ["done:20", "ok:2"],
        "converged converged",
      ]);
    },
  );

  test("do not wait for a job that needs the next server of their volume", () => {
    deploy({ db: db() });
    const m = { ...job([]), command: "pg_dump -h old", depends_on: ["old"] };
    const file = { old: db(), m, db: upgraded("m") };
    expect(() => deploy(file)).toThrow("deploy s_db with 0 replicas first");
    deploy({ db: db("a:/data", { replicas: 0 }) });
    deploy(file);
    expect(s.outcomes()).toBe("converged converged converged");
  });

  test("come back with an alert for each copy of the new volume, also for one that a failover has left", () => {
    for (const mount of ["a:/data", "b:/data"]) deploy({ db: db(mount) }, { isStackFile: true });
    const live = s.live("s_db");
    const other = tasksOf()[0]?.nodeId === "n1" ? "n2" : "n1";
    s.apply([record(other, "s_b", { users: [{ serviceName: "s_db", slot: 1, hasLeft: true }] })]);
    const back = rollbackAction(s.view, live, { version: live.specVersion, nowMs: s.nowMs() });
    s.apply([back, ...leftVolumeActions(s.view, live)]);
    run(30);
    expect(undecided().map(({ id, isRolledBack }) => isRolledBack && id.split("/")[1])).toEqual([
      "n1.s_b",
      "n2.s_b",
    ]);
  });

  test("come back at once if a drain has stopped their job for good", () => {
    deploy({ db: db() });
    const nodeId = tasksOf()[0]?.nodeId ?? "";
    const m = job(["a:/old:ro", "b:/new"], { restart_policy: { condition: "none" } }, "done:900");
    deploy({ m, db: upgraded("m") }, { seconds: 20 });
    for (const availability of ["drain", "active"] as const) {
      setAvailability(nodeId, availability);
      run(20);
    }
    expect(s.outcomes()).toMatch(/^converged failed/);
    expect(tasksOf().map(({ status }) => status.state)).toEqual(["running"]);
  });

  test("of a project stay stateful in a stack file while their node is drained", () => {
    deploy({ db: db() });
    setAvailability(tasksOf()[0]?.nodeId ?? "", "drain");
    expect(() => deploy({ db: db() }, { isStackFile: true })).toThrow("no longer be stateful");
  });

  test("are not said to have the latest data in a state from before their upgrade", () => {
    deploy({ db: db() });
    const users = [{ serviceName: "s_db", slot: 1, unmountedBy: "restore" as const }];
    s.apply([record(tasksOf()[0]?.nodeId ?? "", "s_b", { users })]);
    expect(() => deploy({ m: COPY, db: upgraded("m") })).toThrow(
      "could overwrite volume s_b, which has writes from after the restored cluster state",
    );
  });

  test("keep a new slot with a volume of its own through an automatic rollback", () => {
    const options = { volumes: { a: { name: "a{{.Task.Slot}}" } }, seconds: 200 };
    const shards = (replicas: number) => db("a:/data", { ...STATEFUL_PAIR, replicas });
    deploy({ db: shards(1), web: { image: "ok:3" } }, options);
    deploy({ db: shards(2), web: { image: "crash:2" } }, options);
    expect([s.outcomes(), tasksOf().length]).toEqual(["converged failed converged", 2]);
    const request = restoring(s.stack().revisions[0] ?? expect.unreachable());
    const manual = { ...request, name: "s", prune: true, authOf: () => undefined };
    expect(() => planStack(s.view, manual, s.tools())).toThrow("leave its data in volume a2");
  });

  test("are not brought back after a crash loop of new ones that were ready at first", () => {
    deploy({ db: db() });
    const restart = { deploy: { restart_policy: { delay: "0s" } } };
    deploy(
      { m: COPY, db: { ...upgraded("m"), ...restart }, late: { image: "slow:100" } },
      { seconds: 0 },
    );
    let crashes = 0;
    for (let second = 0; second < 200; second++) {
      run(1);
      for (const { id, nodeId = "", status, spec } of tasksOf()) {
        if (status.state !== "running" || spec.ContainerSpec.Image !== "ok:2") continue;
        const failed = { ...status, state: "failed" as const, atMs: s.nowMs(), err: "exit 1" };
        const wasReady = crashes++ === 0 && { wasReady: true as const };
        s.apply([{ type: "task-status", id, nodeId, status: { ...failed, ...wasReady } }]);
      }
    }
    expect(crashes).toBeGreaterThan(5);
    expect(
      s.view.tasksByService(s.live("s_db").id).filter((it) => it.status.wasReady),
    ).toHaveLength(1);
    expect(s.outcomes()).toBe("converged failed");
  });

  test("are not converted again by a new tag of their job if both images set the directory", () => {
    const report = (path: string) => {
      for (const { id, nodeId = "", status } of tasksOf())
        s.apply([{ type: "task-status", id, nodeId, status: { ...status, dataPaths: [path] } }]);
      run(5);
    };
    deploy({ db: db("a:/var/lib/db/data") });
    report("/var/lib/db/data");
    const file = (tag: number, command = "cp -a /v/base /v/18") => ({
      m: { ...job(["a:/v"], {}, `done:${tag}`), command },
      db: { ...db("a:/var/lib/db", {}, `ok:${tag}`), ...after("m") },
    });
    deploy(file(2));
    report("/var/lib/db/18");
    expect(() => deploy(file(3))).toThrow("job s_m would run again");
    removeStack();
    expect(() => deploy(file(2))).toThrow("job s_m would run again");
    expect(() => deploy(file(3, "cp -a /v/18 /v/19"))).not.toThrow();
  });

  test("are not converted again for a directory that the new image sets", () => {
    deploy({ db: { ...db("a:/var/lib/db"), environment: { PGDATA: "/var/lib/db/15" } } });
    const m = { ...job(["a:/v"], {}, "done:3"), command: "upgrade" };
    deploy({ m, db: { ...db("a:/var/lib/db", {}, "ok:2"), ...after("m") } });
    for (const { id, nodeId = "", status } of tasksOf())
      s.apply([
        { type: "task-status", id, nodeId, status: { ...status, dataPaths: ["/var/lib/db/18"] } },
      ]);
    run(5);
    const next = { n: m, db: { ...db("a:/var/lib/db", {}, "ok:2"), ...after("n") } };
    expect(() => deploy(next)).toThrow("in s_a/18 with the older data in s_a/15");
  });

  test("are brought back although a revision that a user has undone has run on the new volume", () => {
    for (const mount of ["a:/data", "b:/data", "a:/data"]) deploy({ db: db(mount) });
    deploy({ db: db("b:/data", {}, "missing") }, { seconds: 200 });
    expect(s.outcomes()).toBe("converged converged converged failed converged");
  });

  test.each([
    ["host", "converged failed"],
    ["ingress", "converged failed converged"],
  ])(
    "with a %s port come back only if no client can have reached the unready ones",
    (mode, outcomes) => {
      const ports = [{ target: 80, published: 8000, mode }];
      deploy({ db: { ...db(), ports } });
      deploy({ db: { ...db("b:/data", {}, "slow:9000"), ports } }, { seconds: 700 });
      expect(s.outcomes()).toBe(outcomes);
    },
  );

  test("are not brought back after the node of the ready new ones has been removed", () => {
    deploy({ db: db() });
    deploy({ db: db("b:/data", {}, "ok:2"), late: { image: "slow:9000" } }, { seconds: 30 });
    s.apply([{ type: "remove", table: "node", id: tasksOf()[0]?.nodeId ?? "" }]);
    run(700);
    expect(s.stack().revisions[1]?.failure?.rollbackError).toContain("already runs on s_b");
  });

  test("get no alert for what a failed job has written when their former name returns", () => {
    deploy({ db: db() });
    const m = job(["a:/old:ro", "b:/new"], {}, "crash:2");
    deploy({ m, pg: upgraded("m") }, { seconds: 200 });
    expect(s.outcomes()).toBe("converged failed converged");
    expect(undecided()).toEqual([]);
  });

  test("of several replicas name a copy job that has no replicas", () => {
    deploy({ db: db("a:/var/lib/db", STATEFUL_PAIR) });
    const m = job(["a:/old:ro", "b:/new"], { replicas: 0 });
    const pair = { ...STATEFUL_PAIR, update_config: { parallelism: 0 } };
    deploy({ m, db: db("b:/var/lib/db", pair, "ok:2") });
    const [alert] = findUndecided(s.view, s.view.volumes());
    expect(alert?.fix).toContain("docker service scale s_m=1");
  });

  test("are not those of another program that docker stack deploy has pruned", () => {
    deploy({ cache: db("c:/data", on("n1"), "ok-too:1") }, { volumes: { c: {} } });
    const old = s.live("s_cache");
    const removal = { type: "remove", table: "service", id: old.id } as const;
    s.apply([...holdForSuccessor(s.view, old, s.nowMs()), removal]);
    run(20);
    const text = JSON.stringify({ ...old.spec, Name: "s_pg" })
      .replaceAll('"s_c"', '"s_b"')
      .replaceAll("ok-too:1", "ok:1")
      .replace('"/data"', '"/var/lib/db"')
      .replace("host-n1", "host-n2");
    s.apply([createServiceAction(s.view, "pg", JSON.parse(text) as ServiceSpec, s.nowMs())]);
    run(20);
    expect(tasksOf("s_pg").map((it) => [it.nodeId, it.formerData])).toEqual([["n2", undefined]]);
  });

  test("are named to another node on which the database gets new storage", () => {
    const options = { isStackFile: true } as const;
    deploy({ db: db("a:/var/lib/db", on("n1")) }, options);
    deploy({ db: db("b:/var/lib/db", on("n2")) }, options);
    expect(tasksOf()).toMatchObject([{ formerData: { source: "s_a", hostname: "host-n1" } }]);
    deploy({ db: db("b:/var/lib/db", on("n2"), "ok:2") }, options);
    expect(tasksOf()[0]?.formerData).toBeUndefined();
    deploy({ pg: db("c:/var/lib/db", on("n1")) }, { ...options, volumes: { c: {} } });
    expect(tasksOf("s_pg")).toMatchObject([{ formerData: { source: "s_b", hostname: "host-n2" } }]);
  });

  test.each(["", "{{.Task.Slot}}"])(
    "of several replicas are expected from their job (%p)",
    (slot) => {
      const options = { volumes: { a: { name: `old${slot}` }, b: { name: `new${slot}` } } };
      deploy({ db: db("a:/var/lib/db", STATEFUL_PAIR) }, options);
      deploy({ m: COPY, db: { ...db("b:/var/lib/db", STATEFUL_PAIR), ...after("m") } }, options);
      expect(tasksOf().find((it) => it.slot === 2)).toMatchObject({ copyJob: "s_m" });
    },
  );

  test("of several replicas each stop for their own job, without a dependency", () => {
    const named = (name: string) => [name, { name }];
    const volumes = {
      ...Object.fromEntries(["old1", "old2", "new1", "new2"].map(named)),
      a: { name: "old{{.Task.Slot}}" },
      b: { name: "new{{.Task.Slot}}" },
    };
    const copy = (slot: number) =>
      job([`old${slot}:/old:ro`, `new${slot}:/new`], {}, `done:${slot}`);
    deploy({ db: db("a:/var/lib/db", STATEFUL_PAIR) }, { volumes });
    const next = db("b:/var/lib/db", STATEFUL_PAIR, "ok:2");
    deploy({ m1: copy(1), m2: copy(2), db: next }, { volumes, seconds: 120 });
    expect(s.started.slice(2)).toEqual(["done:2", "ok:2", "done:1", "ok:2"]);
  });

  test("of several replicas ask for their stop if one job is to copy them all", () => {
    const volumes = {
      ...Object.fromEntries(["old1", "old2", "new1", "new2"].map((name) => [name, { name }])),
      a: { name: "old{{.Task.Slot}}" },
      b: { name: "new{{.Task.Slot}}" },
    };
    const pair = { ...STATEFUL_PAIR, ...on("n1") };
    deploy({ db: db("a:/var/lib/db", pair) }, { volumes });
    const m = job(["old1:/a:ro", "old2:/b:ro", "new1:/c", "new2:/d"]);
    deploy({ m, db: db("b:/var/lib/db", pair, "ok:2") }, { volumes, seconds: 30 });
    expect(findUndecided(s.view, s.view.volumes()).map(({ fix }) => fix)).toEqual([
      expect.stringContaining("--update-parallelism 0 s_db"),
    ]);
  });

  test("are not replaced before a job has filled the new storage from another source", () => {
    deploy({ db: db("a:/var/lib/db") });
    const m = job(["/srv/misspelt:/old:ro", "b:/new"], {}, "done:9");
    deploy({ m, db: db("b:/var/lib/db", {}, "ok:2") }, { seconds: 0 });
    expect(watch(30).filter((it) => it.includes("ok:2"))).toEqual(["ok:2"]);
  });

  test("of several replicas with one volume name are copied once they are updated together", () => {
    const m = job(["a:/old:ro", "b:/new"], { mode: "global-job" });
    const file = (parallelism: number) => ({
      m,
      db: db("b:/var/lib/db", { ...STATEFUL_PAIR, update_config: { parallelism } }, "ok:2"),
    });
    deploy({ db: db("a:/var/lib/db", STATEFUL_PAIR) });
    deploy(file(1), { seconds: 30 });
    expect(findUndecided(s.view, s.view.volumes()).map(({ fix }) => fix)).toEqual([
      expect.stringContaining("--update-parallelism 0 s_db"),
    ]);
    deploy(file(0));
    expect(s.started.slice(2).map((it) => it.replace(/^done.*/, "job"))).toEqual([
      "job",
      "job",
      "ok:2",
      "ok:2",
    ]);
  });

  test("are named to another node after docker stack deploy has pruned their service", () => {
    deploy({ db: db("a:/var/lib/db", on("n1")) });
    const old = s.live("s_db");
    const removal = { type: "remove", table: "service", id: old.id } as const;
    s.apply([...holdForSuccessor(s.view, old, s.nowMs()), removal]);
    run(20);
    const text = JSON.stringify({ ...old.spec, Name: "s_pg" }).replaceAll("s_a", "s_b");
    const spec = JSON.parse(
      text.replace("host-n1", "host-n2").replace("ok:1", "missing"),
    ) as ServiceSpec;
    s.apply([createServiceAction(s.view, "pg", spec, s.nowMs())]);
    run(200);
    const placed = s.view.tasksByService("pg").findLast((it) => it.nodeId);
    expect(placed).toMatchObject({ formerData: { source: "s_a", hostname: "host-n1" } });
  });

  test("on a subpath allow a new job on the whole volume", () => {
    const own = db({
      type: "volume",
      source: "a",
      target: "/var/lib/db",
      volume: { subpath: "15" },
    });
    deploy({ db: own });
    deploy({ db: own, m: job(["a:/all"]) });
    removeStack();
    deploy({ db: own, m: job(["a:/all"]) });
    expect(s.outcomes()).toBe("converged");
  });

  test("are not moved while their node rejects the new data directory", () => {
    const at = (PGDATA: string, image: string) => ({
      ...db("a:/pg", {}, image),
      environment: { PGDATA },
    });
    deployOnN2({ db: at("/pg/1", "ok:1") });
    const request = { id: "op", sourceId: "n2", targetId: "n1", names: ["s_a"], nowMs: s.nowMs() };
    const move = () => newVolumeMove(s.view, request);
    expect(move).not.toThrow();
    deploy(
      { m: job(["a:/pg"]), db: { ...at("/pg/2", "missing"), ...after("m") } },
      { seconds: 20 },
    );
    expect(move).toThrow("has yet to start on its new data directory");
  });

  describe.each([
    ["a", "b"],
    ["/srv/a", "/srv/b"],
    ["a", "/srv/b"],
    ["/srv/a", "b"],
  ])("of a rejected copy from %s to %s", (from, to) => {
    const at = (source: string, image: string) => db(`${source}:/var/lib/db`, {}, image);
    const m = job([`${from}:/old:ro`, `${to}:/new`]);

    test.each([true, false])("do not go to another node (job kept: %p)", (isKept) => {
      const options = { isStackFile: true } as const;
      setAvailability("n1", "drain");
      deploy({ db: at(from, "ok:1") }, options);
      setAvailability("n1", "active");
      if (!isKept) deploy({ m, db: at(from, "ok:1") }, options);
      const next = { ...at(to, "missing"), deploy: { restart_policy: { delay: "1s" } } };
      deploy({ ...(isKept && { m }), db: next }, { ...options, seconds: 0 });
      const nodeIds = new Set<string>();
      for (let second = 0; second < 90; second++, run(1))
        for (const it of s.view.tasksByService(s.live("s_db").id)) nodeIds.add(it.nodeId ?? "n2");
      expect([...nodeIds]).toEqual(["n2"]);
      expect(s.view.tasks().map(({ status }) => status.state)).toContain("rejected");
    });
  });

  test.each([
    ["a:/data", "b:/data a:/old"],
    ["a:/data", "a:/data b:/data/up"],
    ["b:/data a:/data/up", "b:/data"],
  ])("stop before the only copy from %s to %s", (first, next) => {
    deploy({ db: { ...db(), volumes: first.split(" ") } });
    const m = COPY;
    const file = { m, db: { ...upgraded("m"), volumes: next.split(" ") } };
    deploy(file, { seconds: 0 });
    expect(watch(30).filter(Boolean)).toEqual(["ok:1", "done:3", "ok:2"]);
    run(60);
    expect(() => deploy({ ...file, m: { ...m, image: "done:4" } })).toThrow("would run again");
  });

  test.each([
    "sh -c 'tar -C /old/up -cf - . | tar -C /new -xf -'",
    "sh -c '/move.sh && chown 1 /new'",
  ])("stop before the copy of a subdirectory by %s", (command) => {
    deploy({ db: db() });
    const next = { ...upgraded("m"), volumes: ["a:/data", "b:/data/up"] };
    deploy({ m: { ...COPY, command }, db: next }, { seconds: 0 });
    expect(watch(30).filter(Boolean)).toEqual(["ok:1", "done:3", "ok:2"]);
  });

  test("are not merged into the outer volume again after the stack's removal", () => {
    const file = { m: COPY, db: upgraded("m") };
    deploy({ db: { ...db(), volumes: ["b:/data", "a:/data/up"] } });
    deploy(file);
    removeStack();
    expect(() => deploy(file)).toThrow("would run again");
  });

  test.each([
    "/ci-build-tools/x.sh --skip-build /old/up",
    "cp -a /old/up/. /new",
    "node build/move.js /old/up /new",
    "/copy-uploads.sh",
  ])("are not copied into an inner volume again by %j after the stack's removal", (command) => {
    const m = { ...COPY, command };
    const file = { m, db: { ...upgraded("m"), volumes: ["a:/data", "b:/data/up"] } };
    deploy({ db: db() });
    deploy(file);
    removeStack();
    expect(() => deploy(file)).toThrow("would run again");
  });

  test.each(["hugo -s /src -c /src/uploads -d /out", "npx gulp copy-assets"])(
    "have had an inner mount that %j fills from the start",
    (command) => {
      for (const version of [1, 2])
        deploy({
          m: { ...job(["a:/src:ro", "b:/out"], {}, `done:${version}`), command },
          db: { ...upgraded("m"), image: `ok:${version}`, volumes: ["a:/data", "b:/data/up"] },
        });
      expect(s.outcomes()).toBe("converged converged");
    },
  );

  test.each([
    ["rails db:migrate", "a:/data b:/data/up"],
    ["sh -c 'python manage.py migrate && python manage.py collectstatic'", "a:/src:ro b:/out"],
    ["sh -c 'npm ci && npm run build:prod 2>&1'", "a:/src:ro b:/out"],
    ["sh -c 'chown -R 1 /out || exit 0'", "a:/src:ro b:/out"],
    ["sh -c './build.sh; npm run build-prod; tsc --build; npx webpack-cli'", "a:/src:ro b:/out"],
    ["npm run build", "a:/src:ro b:/out"],
    ["sh -ec 'mkdir -p /v/b/x; rails db:migrate'", "a:/v/a b:/v/b"],
    ["chown -R 1 /v", "a:/v/a b:/v/b"],
    ["tar -cf /out/all.tar /src", "a:/src:ro b:/out"],
  ])("get a new inner mount beside the job %j", (command, mounts) => {
    const file = (volumes: string[], version: number) => ({
      m: { ...job(mounts.split(" ").slice(0, volumes.length), {}, `done:${version}`), command },
      db: { ...upgraded("m"), image: `ok:${version}`, volumes },
    });
    deploy(file(["a:/data"], 1));
    for (const version of [2, 3]) deploy(file(["a:/data", "b:/data/up"], version));
    expect(s.outcomes()).toBe("converged converged converged");
  });

  test("are not copied to a volume that the service has had at another path", () => {
    deploy({ db: { ...db(), volumes: ["a:/data", "b:/new"] } });
    expect(() => deploy({ m: COPY, db: upgraded("m") })).toThrow("copy to another volume");
  });

  test("are not copied over the new ones' writes by a job that docker stack deploy sends late", () => {
    const web = (volume: string, image: string) =>
      db(`${volume}:/app/files`, { replicas: 2, ...on("n2") }, image);
    deploy({ web: web("a", "ok:1") }, { isStackFile: true });
    const services = { web: web("b", "ok:2"), m: job(["a:/old:ro", "b:/new"], {}, "done:3") };
    const files = [{ name: "f", text: JSON.stringify({ services, volumes: { a: {}, b: {} } }) }];
    const { model } = composeToModel({ stack: "s", files, env: {}, contents: {} });
    const live = s.live("s_web");
    const { Networks = [] } = live.spec.TaskTemplate;
    const specOf = (name: string) => {
      const sent = model.services.find(({ Name }) => Name === name) ?? expect.unreachable();
      return { ...sent, TaskTemplate: { ...sent.TaskTemplate, Networks } };
    };
    const options = { version: live.version, nowMs: s.nowMs() };
    s.apply([updateAction(s.view, live, specOf("s_web"), options)]);
    for (let second = 0; second < 30 && !s.started.includes("ok:2"); second++) run(1);
    run(2);
    s.apply([createServiceAction(s.view, "m", specOf("s_m"), s.nowMs())]);
    run(60);
    expect(s.started.filter((it) => it !== "ok:1")).toEqual(["ok:2", "ok:2"]);
    expect(undecided().map(({ fix }) => fix)).toContainEqual(expect.stringContaining("s_m"));
  });

  test.each(["load m db", "load db m", "m load db", "m db load", "db m load", "db load m"])(
    "stop before a dump that is loaded on their node, if docker stack deploy sends %s",
    (order) => {
      deployOnN2({ db: db() });
      const services = {
        load: job(["c:/dump", "b:/new"], {}, "done:9"),
        m: job(["a:/old:ro", "c:/dump"], {}, "done:3"),
        db: db("b:/data", { labels: { "shoal.stateful": "true" } }, "ok:2"),
      };
      const files = [
        { name: "f", text: JSON.stringify({ services, volumes: { a: {}, b: {}, c: {} } }) },
      ];
      const { model } = composeToModel({ stack: "s", files, env: {}, contents: {} });
      const { Networks = [] } = s.live("s_db").spec.TaskTemplate;
      for (const id of order.split(" ")) {
        const sent = model.services.find(({ Name }) => Name === `s_${id}`) ?? expect.unreachable();
        const spec = { ...sent, TaskTemplate: { ...sent.TaskTemplate, Networks } };
        const [live, nowMs] = [s.view.serviceByName(sent.Name), s.nowMs()];
        s.apply([
          live
            ? updateAction(s.view, live, spec, { version: live.version, nowMs })
            : createServiceAction(s.view, id, spec, nowMs),
        ]);
        expect(watch(1).join()).not.toContain("done:3");
      }
      expect(watch(15).filter((it) => it.includes("ok:1") && it.includes("done:3"))).toEqual([]);
      run(60);
      expect([nodesOf("s_m"), nodesOf("s_load"), placesOf()]).toEqual([
        ["n2"],
        ["n2"],
        ["running n2"],
      ]);
    },
  );

  test("are not said to be read by a migration of their new version", () => {
    deploy({ db: db() });
    const migrate = { ...job([]), command: "psql -h db", depends_on: ["db"] };
    expect(deploy({ m: COPY, migrate, db: upgraded("m") })).not.toContain("takes writes while");
  });

  test.each([
    ["n1", {}],
    ["n2", {}],
    ["n1", { isStackFile: true as const }],
    ["n2", { isStackFile: true as const }],
  ])("get a network dump in a host directory, with %s empty %j", (emptyId, options) => {
    setAvailability(emptyId, "drain");
    deploy({ db: db("/srv/15:/data") }, options);
    setAvailability(emptyId, "active");
    const m = { ...job(["/srv/dump:/dump"], {}, "done:3"), command: "pg_dumpall -h db" };
    const volumes = ["/srv/17:/data", "/srv/dump:/docker-entrypoint-initdb.d:ro"];
    const next = { image: "ok:2", volumes, ...after("m"), ...startingOn("/srv/17") };
    const warnings = deploy({ m, db: next }, options);
    expect(warnings).toContain("stop its clients first");
    expect(placesOf()).toEqual([`running ${nodesOf("s_m")[0]}`]);
  });

  test.each(["n1", "n2"])(
    "are copied from the replica that a scale-down has kept, with %s empty",
    (emptyId) => {
      const options = { isStackFile: true } as const;
      setAvailability(emptyId, "drain");
      deploy({ db: db() }, options);
      setAvailability(emptyId, "active");
      for (const replicas of [2, 1]) deploy({ db: db("a:/data", { replicas }) }, options);
      const nodeId = tasksOf()[0]?.nodeId;
      deploy({ m: COPY, db: upgraded("m") }, options);
      expect([nodesOf("s_m"), placesOf()]).toEqual([[nodeId], [`running ${nodeId}`]]);
    },
  );

  test.each(["n1", "n2"])(
    "are copied from their first slot after a rename, with %s empty",
    (emptyId) => {
      const stateful = (replicas: number) => ({ replicas, labels: { "shoal.stateful": "true" } });
      setAvailability(emptyId, "drain");
      deploy({ db: db() });
      setAvailability(emptyId, "active");
      for (const replicas of [2, 1]) deploy({ db: db("a:/data", stateful(replicas)) });
      const nodeId = tasksOf()[0]?.nodeId;
      deploy({ m: COPY, pg: upgraded("m") });
      expect([nodesOf("s_m"), nodesOf("s_pg")]).toEqual([[nodeId], [nodeId]]);
    },
  );

  test("are not copied from the host directory of a failover", () => {
    const options = { isStackFile: true } as const;
    deployOnN2({ db: db("/srv/a:/data") }, options);
    setAvailability("n2", "drain");
    run(30);
    const file = {
      m: job(["/srv/a:/old:ro", "/srv/b:/new"]),
      db: { ...db("/srv/b:/data"), ...after("m") },
    };
    expect(() => deploy(file, options)).toThrow("has left data behind in its copy on host-n2");
  });

  test("keep serving during a job whose output they will only read", () => {
    const options = { isStackFile: true, seconds: 20 } as const;
    deploy({ db: db("/srv/site:/site", { replicas: 3 }) }, options);
    const m = job(["/srv/site:/site:ro", "/srv/dist:/dist"], {}, "done:60");
    deploy({ m, db: { ...db("/srv/dist:/site:ro", { replicas: 3 }), ...after("m") } }, options);
    expect(watch(1)).toEqual([expect.stringContaining("ok:1")]);
  });

  test("do not draw a new service to their node through a backup job", () => {
    const backup = job(["/srv:/srv:ro", "/mnt/backups:/backups"]);
    deployOnN2({ db: db("/srv/pg16:/data"), backup });
    deploy({ db: db("/srv/pg17:/data"), backup });
    const wiki = { ...db("a:/wiki", on("n1"), "ok:3"), volumes: ["a:/wiki", "/mnt/backups:/b"] };
    deploy({ db: db("/srv/pg17:/data"), backup, wiki });
    expect(tasksOf("s_wiki")).toMatchObject([{ nodeId: "n1", status: { state: "running" } }]);
  });

  test("all stop before a job that fits only some of their nodes", () => {
    deploy({ db: db("a:/data", { replicas: 3 }) }, { isStackFile: true });
    const m = { ...COPY, deploy: { ...COPY.deploy, ...on("n1") } };
    deploy(
      { m, db: { ...db("b:/data", { replicas: 3 }, "ok:2"), ...after("m") } },
      { isStackFile: true, seconds: 0 },
    );
    expect(watch(60).at(-1)).toBe("ok:2");
  });

  test("are replaced one at a time after a job that leaves a quorum's data directory in place", () => {
    const settings = { replicas: 3, labels: { "shoal.stateful": "true" } };
    const version = (image: string) => ({
      m: job(["a:/data"], {}, `done:${image.slice(-1)}`),
      db: {
        ...db("a:/data", settings, image),
        environment: { ETCD_DATA_DIR: "/data" },
        ...after("m"),
      },
    });
    deploy(version("ok:1"));
    deploy(version("ok:2"), { seconds: 0 });
    const seen = watch(60);
    expect([seen.filter((it) => !it.includes("ok")), seen.at(-1)]).toEqual([[], "ok:2"]);
  });

  test("go on during a migration of their uploads", () => {
    deploy({ web: db() });
    const web = { ...db("a:/data", {}, "ok:2"), ...after("m") };
    deploy({ m: job(["a:/data"], {}, "done:3"), web }, { seconds: 0 });
    expect(watch(20)).toContain("done:3,ok:1");
  });

  test.each([
    ["db", "done:40"],
    ["pg", "done:40"],
    ["db", "crash:40"],
  ])(
    "return in a rollback only after the job has left their data (next: %s, job: %s)",
    (name, image) => {
      deploy({ db: db() });
      const slow = job(["a:/old", "b:/new"], {}, image);
      deploy({ m: slow, [name]: upgraded("m") }, { seconds: 10 });
      const request = restoring(s.stack().revisions[0] ?? expect.unreachable());
      s.apply(
        planStack(
          s.view,
          { ...request, name: "s", prune: true, authOf: () => undefined, mayLeaveData: true },
          s.tools(),
        ).actions,
      );
      expect(watch(70).filter(Boolean)).toEqual([image, "ok:1"]);
    },
  );

  test("are not replaced by ones on a copy that only the job has used", () => {
    deploy({ db: db() });
    deploy({ m: COPY, db: { ...upgraded("m"), image: "missing" } }, { seconds: 200 });
    expect(() => deploy({ m: COPY, db: upgraded("m") })).toThrow("shoal volume rm s_b");
  });

  test.each([
    ["a", "b"],
    ["/srv/a", "/srv/b"],
  ])("are not brought back to %s if the new ones crash after serving on %s", (from, to) => {
    deploy({ db: db(`${from}:/data`) });
    const m = job([`${from}:/old:ro`, `${to}:/new`], {}, "done:3");
    const next = { ...db(`${to}:/data`), ...after("m"), image: "crash:2" };
    deploy({ m, db: next }, { seconds: 0 });
    for (let second = 0; second < 200; second++) {
      run(1);
      for (const { id, nodeId = "", status } of s.view.tasks())
        if (status.state === "failed" && !status.wasReady)
          s.apply([{ type: "task-status", id, nodeId, status: { ...status, wasReady: true } }]);
    }
    expect(s.outcomes()).toBe("converged failed");
  });

  test("get a job that copies them over the network on their node, and are not brought back", () => {
    deploy({ db: db(), web: { image: "ok:3" } });
    const nodeId = tasksOf()[0]?.nodeId;
    const m = { ...job(["b:/new"], {}, "done:3"), command: "pg_basebackup -h db -D /new" };
    const web = { image: "crash:2", ...after("m") };
    expect(() => deploy({ m, db: upgraded("m"), web })).toThrow("shoal.start-on=copy:s_b");
    const next = { ...upgraded("m"), ...startingOn("s_b") };
    expect(deploy({ m, db: next, web }, { seconds: 200 })).toContain(
      "s_b may lack the latest ones",
    );
    expect(s.outcomes()).toBe("converged failed");
    expect(s.view.volumesByName("s_b")).toMatchObject([{ nodeId }]);
    expect(tasksOf()).toMatchObject([{ status: { state: "running" } }]);
  });

  test.each<[string, object]>([
    ["on another volume", { db: db("b:/data") }],
    ["under another name", { pg: db("b:/data") }],
    ["beside them", { db: db(), pg: db("b:/data", {}, "ok:2") }],
  ])("are not brought back once new ones serve %s", (_, services) => {
    deploy({ db: db(), web: { image: "ok:3" } });
    deploy({ ...services, web: { image: "crash:2" } }, { seconds: 200 });
    expect(s.stack().revisions.at(-1)?.failure?.rollbackError).toContain("already runs on s_b");
  });

  describe.each([{}, { labels: { "shoal.when-silent": "replace" } }])(
    "beside a new service %j",
    (more) => {
      const published = (port: number) => ({ ports: [`${port}:80`] });
      test.each([
        ["that has their port", "/data", 8000],
        ["that has their data directory", "/var/lib/db", 8002],
      ])("%s do not get its clients back unasked", (_, path, port) => {
        const former = db(`a:${path}`, more);
        deploy({ db: { ...former, ...published(8000) }, web: { image: "ok:3" } });
        const pg = { ...db(`b:${path}`, more, "ok-too:1"), ...published(port) };
        const file = { db: { ...former, ...published(8001) }, pg, web: { image: "crash:2" } };
        deploy(file, { seconds: 200 });
        const text = "s_pg already runs on s_b, which may have later writes than the data of s_db";
        expect(s.stack().revisions.at(-1)?.failure?.rollbackError).toContain(text);
        const request = restoring(s.stack().revisions[0] ?? expect.unreachable());
        const manual = { ...request, name: "s", prune: true, authOf: () => undefined };
        expect(() => planStack(s.view, manual, s.tools())).toThrow(text);
      });
    },
  );

  test.each<[string, object, object, object, boolean]>([
    ["a port", { ports: ["8000:80"] }, {}, {}, true],
    ["a client", {}, { command: "app -h db" }, { command: "app -h pg" }, true],
    [
      "one of a client's two databases",
      {},
      { environment: { DB_HOST: "db" } },
      { environment: { DB_HOST: "pg", OLD_HOST: "db" } },
      true,
    ],
    [
      "no setting of a client",
      {},
      { environment: { DB_HOST: "db" } },
      { environment: { DB_HOST: "db", NEW_HOST: "pg" } },
      false,
    ],
    [
      "a client that knew both",
      {},
      { environment: { DB_HOST: "db", NEW_HOST: "pg" } },
      { environment: { DB_HOST: "pg" } },
      true,
    ],
    ["a client of a slot", {}, { command: "app -h db-1" }, { command: "app -h pg-1" }, true],
    [
      "a client of a container",
      {},
      { command: "app -h s-db-1" },
      { command: "app -h s-pg-1" },
      true,
    ],
    ["nothing", {}, { command: "app -h pg" }, { command: "app -h pg" }, false],
  ])("are not restored if they have handed over %s", (_, port, before, later, isKept) => {
    const server = (volume: string) => ({
      image: "ok:1",
      volumes: [`${volume}:/data`, "/srv/dumps:/dumps"],
    });
    const [old, pg, web] = [server("a"), server("b"), { image: "ok:3" }];
    deploy({ db: { ...old, ...port }, pg, web: { ...web, ...before } });
    const file = {
      ...("environment" in later && { db: old }),
      pg: { ...pg, ...port },
      web: { ...web, ...later },
      late: { image: "crash:2" },
    };
    deploy(file, { seconds: 200 });
    expect(s.stack().revisions[1]?.failure?.rollbackError ?? "").toMatch(
      isKept ? "the clients of service s_pg could return to s_db" : /^$/,
    );
  });

  test.each([
    ["", "job s_m may have moved or changed the former data in s_a"],
    [":ro", undefined],
  ])(
    "are brought back after a failed job only if it could not move their files (a%s)",
    (mode, error) => {
      deploy({ db: db() });
      const m = job(
        [`a:/old${mode}`, "b:/new"],
        { restart_policy: { condition: "none" } },
        "crash:3",
      );
      deploy({ m, db: upgraded("m") }, { seconds: 200 });
      expect(s.stack().revisions[1]?.failure?.rollbackError?.split(": ")[1]).toBe(error);
      if (!error) return;
      deploy({ m: { ...m, image: "done:3" }, db: upgraded("m") });
      expect(s.outcomes()).toEndWith("converged");
    },
  );

  const NFS_PAIR = { ...NFS, b: { driver_opts: { type: "nfs", o: "addr=nas", device: ":/b" } } };
  const subpath = { type: "volume", source: "b", target: "/data", volume: { subpath: "pg" } };
  test.each<[string, string, object | string, string[], Options]>([
    ["a subpath", "a:/data", subpath, COPY.volumes, {}],
    ["a sibling", "/srv/pg/16:/data", "/srv/pg/17:/data", ["/srv/pg:/pg"], {}],
    ["a network volume", "a:/data", "b:/data", COPY.volumes, { volumes: NFS_PAIR }],
  ])("are not copied to %s again", (_, from, to, mounts, options) => {
    const own = { labels: { "shoal.stateful": "true" } };
    const file = (image: string) => ({
      m: job(mounts, {}, image),
      db: { image: "ok:2", volumes: [to], deploy: own, ...after("m") },
    });
    deploy({ db: db(from, own) }, options);
    deploy(file("done:3"), options);
    expect(() => deploy(file("done:4"), options)).toThrow("job s_m would run again");
    const live = s.live("s_m");
    const spec = { ...live.spec, TaskTemplate: { ...live.spec.TaskTemplate, ForceUpdate: 1 } };
    s.apply([updateAction(s.view, live, spec, { version: live.version, nowMs: s.nowMs() })]);
    run(30);
    expect(undecided().map(({ text }) => text)).toEqual([
      expect.stringContaining("job s_m could replace"),
    ]);
  });

  test.each([
    ["that is not stateful", "db", { labels: { "shoal.when-silent": "replace" } }],
    ["under new names", "pg", {}],
  ])("are not followed by a service %s on the copy of an earlier attempt", (_, name, own) => {
    deploy({ db: db("a:/data", own) });
    deploy({ m: COPY, db: { ...db("b:/data", own, "crash:2"), ...after("m") } }, { seconds: 200 });
    const retry = { m2: COPY, [name]: { ...db("b:/data", own, "ok:2"), ...after("m2") } };
    expect(() => deploy(retry)).toThrow(/job s_m2 would run again|earlier attempt/);
  });

  test("are not taken for another stack's service whose files a job imports", () => {
    const volumes = { x: { name: "exports" }, b: {} };
    deploy({ web: { image: "ok:3" } });
    deploy({ w: db("x:/out", on("n1")) }, { name: "o", volumes });
    for (const image of ["done:3", "done:4"]) {
      const m = job(["x:/in:ro", "b:/data"], on("n1"), image);
      deploy({ m, db: { ...db("b:/data", on("n1")), ...after("m") } }, { volumes });
    }
    expect(s.outcomes()).toBe("converged converged converged");
  });

  test("are followed by a wait with an alert if the job has no replicas", () => {
    deploy({ db: db() });
    deploy(
      { m: job(COPY.volumes, { replicas: 0 }), db: db("b:/data", {}, "ok:2") },
      { seconds: 30 },
    );
    expect(undecided()).toMatchObject([{ fix: expect.stringContaining("scale s_m=1") }]);
  });

  test("are copied although a worker that does not wait has started on the new volume", () => {
    const worker = (volume: string) =>
      db(`${volume}:/data`, { labels: { "shoal.when-silent": "replace" } }, "ok:3");
    deploy({ db: db(), worker: worker("a") });
    deploy({ m: COPY, db: upgraded("m"), worker: worker("b") }, { seconds: 200 });
    expect(s.outcomes()).toBe("converged converged");
  });

  test.each<[string, object]>([
    ["another service has the former volume", { db: upgraded("m"), old: db() }],
    ["it keeps the former volume", { db: { ...upgraded("m"), volumes: ["b:/data", "a:/old"] } }],
    ["it is renamed", { pg: upgraded("m") }],
  ])("are not copied again if %s", (_, services) => {
    for (const file of [{ db: db() }, { m: COPY, db: upgraded("m") }]) deploy(file);
    expect(() => deploy({ m: { ...COPY, image: "done:4" }, ...services })).toThrow(
      "would run again",
    );
  });

  test.each([
    ["a", "b", ["a:/a", "b:/b"]],
    ["/srv/app/a", "/srv/app/b", ["/srv/app:/app"]],
  ])("are not taken for a sibling that has gone from a job's mounts (%s)", (a, b, mounts) => {
    const file = (image: string) => ({
      p: job(mounts, on("n1"), image),
      db: { ...db(`${a}:/data`, on("n1")), ...after("p") },
    });
    deploy({ ...file("done:1"), db2: db(`${b}:/data`, on("n1")) });
    deploy(file("done:2"));
    expect(s.outcomes()).toBe("converged converged");
  });

  test("are copied by a chain of jobs to a volume that was created in advance", () => {
    const own = { ...on("n1"), restart_policy: { condition: "any" } };
    deploy({ db: db("a:/data", own) });
    addCopy("n1", "s_b");
    run(10);
    s.stopTasks("s_db");
    run(30);
    const m2 = { ...job(["b:/new"], {}, "done:2"), ...after("m") };
    deploy(
      { m: COPY, m2, db: { ...db("b:/data", own, "ok:2"), ...after("m2") } },
      { seconds: 100 },
    );
    expect(s.outcomes()).toBe("converged converged");
  });

  test("are followed by a wait with an alert while the job keeps failing", () => {
    const [own, options] = [
      { labels: { "shoal.stateful": "true" } },
      { isStackFile: true } as const,
    ];
    deploy({ db: db("a:/data", own) }, options);
    deploy({ m: job(COPY.volumes, {}, "crash:3"), db: db("b:/data", own, "ok:2") }, options);
    expect(undecided()).toMatchObject([{ fix: expect.stringContaining("--force s_m") }]);
  });

  test.each([false, true])(
    "are not replaced after a job that has run beside them (its task is gone: %p)",
    (isGone) => {
      deploy({ db: db() });
      deploy({ db: db(), m: COPY });
      if (isGone)
        s.apply(
          s.view
            .tasksByService(s.live("s_m").id)
            .map(({ id }) => ({ type: "remove", table: "task", id })),
        );
      const { spec, version } = s.live("s_db");
      const next = JSON.parse(JSON.stringify(spec).replace('"s_a"', '"s_b"')) as ServiceSpec;
      s.apply([updateAction(s.view, s.live("s_db"), next, { version, nowMs: s.nowMs() })]);
      run(30);
      expect(undecided().map(({ text }) => text)).toContainEqual(
        expect.stringContaining("the latest writes"),
      );
    },
  );

  test("are not copied for a new name while a deployment without pruning keeps them", () => {
    deploy({ db: db() });
    const file = { m: COPY, pg: upgraded("m") };
    deploy(file, { prune: false, seconds: 20 });
    expect(undecided()).toMatchObject([{ fix: expect.stringContaining("service rm s_db") }]);
    s.apply([{ type: "remove", table: "service", id: s.live("s_db").id }]);
    expect(watch(30).filter(Boolean).slice(-2)).toEqual(["done:3", "ok:2"]);
  });

  test("get their job even if it shares a volume with a service on another node", () => {
    const [files, volumes] = [db("c:/files", on("n1"), "ok-too:1"), { a: {}, b: {}, c: {} }];
    deployOnN2({ db: db() });
    deploy({ db: db(), files }, { volumes });
    deploy(
      { m: job([...COPY.volumes, "c:/c"]), db: upgraded("m"), files },
      { volumes, seconds: 30 },
    );
    expect(nodesOf("s_m")).toEqual(["n2"]);
  });

  test("keep a job waiting whose constraints exclude their node", () => {
    deployOnN2({ db: db() });
    const pg = { ...db("b:/data", on("n1"), "ok:2"), ...after("m") };
    deploy({ m: job(COPY.volumes, on("n1")), pg }, { seconds: 30 });
    expect(undecided()).toMatchObject([{ text: expect.stringContaining("exclude node host-n2") }]);
  });

  test("get their job although another stack has the same path on another node", () => {
    deployOnN2({ db: db("/srv/a:/data") });
    deploy({ db: db("/srv/a:/data", on("n1"), "ok-too:1") }, { name: "t" });
    const m = job(["/srv/a:/old:ro", "/srv/b:/new"]);
    deploy({ m, db: { ...db("/srv/b:/data", {}, "ok:2"), ...after("m") } }, { seconds: 30 });
    expect(nodesOf("s_m")).toEqual(["n2"]);
  });

  test.each<[string, object, object]>([
    ["a sidecar", { side: db("a:/in", {}, "ok-too:1") }, {}],
    ["the service", {}, { volumes: ["b:/data", "a:/old"] }],
  ])("are replaced although %s keeps the former volume", (_, others, own) => {
    deploy({ db: db(), ...others });
    deploy({ m: COPY, db: { ...upgraded("m"), ...own }, ...others }, { seconds: 100 });
    expect(s.outcomes()).toBe("converged converged");
  });

  test("are followed by a new name only after a job within their volume, also without a dependency", () => {
    deploy({ db: { ...db(), environment: { PGDATA: "/data/15" } } });
    const pg = { ...db("a:/data", {}, "ok:2"), environment: { PGDATA: "/data/16" } };
    deploy({ m: job(["a:/all"], {}, "done:3"), pg }, { seconds: 0 });
    expect(watch(20).filter(Boolean).slice(-2)).toEqual(["done:3", "ok:2"]);
  });

  describe.each<[string, object, string]>([
    ["another volume", { volumes: ["b:/data"] }, "copied s_a to s_b"],
    ["another directory", { environment: { PGDATA: "/data/16" } }, "converted s_a"],
  ])("whose job for %s is removed", (_, change, work) => {
    const labels = { "shoal.stateful": "true" };
    const former = { ...db("a:/data", { labels }), environment: { PGDATA: "/data/15" } };
    const next = { ...former, image: "ok:2", ...change };
    const m = job(["a:/old", "b:/new"], {}, "ok-too:1");
    const images = () =>
      tasksOf().flatMap((it) => (it.status.state === "running" ? it.spec.ContainerSpec.Image : []));

    test.each<[string, object, string[]]>([
      ["the job returns", { m: { ...m, image: "done:3" }, db: next }, ["ok:2"]],
      ["the former file returns", { db: former }, ["ok:1"]],
      ["a file without the job", { db: { ...next, image: "ok:3" } }, []],
    ])("wait for a decision: %s", (__, services, running) => {
      deploy({ db: former }, { isStackFile: true });
      deploy({ m, db: { ...next, ...after("m") } }, { isStackFile: true, seconds: 20 });
      s.apply([{ type: "remove", table: "service", id: s.live("s_m").id }]);
      run(40);
      expect(images()).toEqual([]);
      expect(undecided()).toMatchObject([{ text: `job s_m was removed before it had ${work}` }]);
      deploy(services, { isStackFile: true });
      expect(images()).toEqual(running);
    });
  });

  test.each([
    ["db", false],
    ["pg", false],
    ["db", true],
  ])("are not copied for %s if it cannot run there (stack file: %p)", (name, isStackFile) => {
    const options = isStackFile ? { isStackFile } : {};
    deploy({ db: db("a:/data", on("n1")) }, options);
    const next = { ...db("b:/data", on("n2"), "ok:2"), ...after("m") };
    expect(() => deploy({ m: COPY, [name]: next }, options)).toThrow(
      `the constraints of s_${name} exclude node host-n1`,
    );
  });

  test("are not brought back while a silent node may run the new version", () => {
    deploy({ db: db("a:/data", on("n1")) });
    deploy({ db: db("b:/data", on("n1"), "ok:2") }, { seconds: 0 });
    const isPlaced = () =>
      tasksOf().some(
        (it) =>
          it.spec.ContainerSpec.Image === "ok:2" && it.nodeId && it.desiredState === "running",
      );
    for (let step = 0; step < 200 && !isPlaced(); step++) s.run(0.1);
    const [task = expect.unreachable()] = tasksOf();
    const node = s.view.node("n1") ?? expect.unreachable();
    const status = { ...node.status, state: "down" as const };
    expect(mayHaveServed(s.view, task)).toBe(false);
    s.apply([{ type: "update", table: "node", id: "n1", set: { status } }]);
    expect(mayHaveServed(s.view, task)).toBe(true);
  });

  test("are not brought back automatically after a new job has converted their files", () => {
    const pg = (image: string) => db("a:/var/lib/postgresql/data", {}, image);
    deploy({ db: pg("ok:1"), web: { image: "ok:3" } });
    const m = job(["a:/all"], {}, "done:3");
    deploy(
      { m, db: { ...pg("ok:2"), ...after("m") }, web: { image: "crash:3" } },
      { seconds: 200 },
    );
    deploy({ db: pg("ok:2"), web: { image: "crash:4" } }, { seconds: 200 });
    expect(s.outcomes()).toBe("converged failed failed");
  });

  test.each([0, REVISIONS_MAX])(
    "are not loaded again from a job's dump (%d revisions on)",
    (count) => {
      const volumes = { a: {}, b: {}, c: {} };
      deploy({ db: db() }, { volumes });
      const m = job(["c:/dump", "b:/new"], {}, "done:3");
      const dump = job(["a:/old:ro", "c:/dump"], {}, "done:2");
      deploy({ dump, m: { ...m, ...after("dump") }, db: upgraded("m") }, { volumes });
      for (let step = 0; step < count; step++)
        deploy(
          { db: db("b:/data", {}, "ok:2"), web: { image: `ok:3.${step}` } },
          { volumes, seconds: 30 },
        );
      expect(() =>
        deploy({ m: { ...m, image: "done:4" }, db: upgraded("m") }, { volumes }),
      ).toThrow("in s_b with the older data in s_c");
    },
  );

  test("that are not stateful wait for a removed job as long as they depend on it", () => {
    const options = { isStackFile: true as const };
    deploy({ db: db() }, options);
    deploy({ m: { ...COPY, image: "ok-too:1" }, db: upgraded("m") }, { ...options, seconds: 20 });
    s.apply([{ type: "remove", table: "service", id: s.live("s_m").id }]);
    expect(watch(30).filter((it) => it.includes("ok:2"))).toEqual([]);
    expect(undecided()).toMatchObject([
      { fix: expect.stringContaining("without that dependency") },
    ]);
    deploy({ db: db("b:/data", {}, "ok:2") }, options);
    expect(tasksOf()).toMatchObject([{ status: { state: "running" } }]);
  });

  test("are copied although an init job has been first on the new volume", () => {
    deploy({ db: db() });
    const init = job(["b:/data", "/srv/init.sh:/init.sh:ro"], {}, "done:1");
    deploy({ init, m: { ...COPY, ...after("init") }, db: upgraded("m") });
    expect(s.outcomes()).toBe("converged converged");
  });

  describe("after a failed attempt", () => {
    const failing = (volumes: string[]) =>
      job(volumes, { restart_policy: { condition: "none" } }, "crash:3");

    test.each([true, false])(
      "get the same directory again only with a node's check: %p",
      (isRemoved) => {
        const settings = { labels: { "shoal.stateful": "true" } };
        const volumes = ["/srv/15:/old:ro", "/srv/17:/new"];
        const next = { ...db("/srv/17:/data", settings, "ok:2"), ...after("m") };
        deploy({ db: db("/srv/15:/data", settings) });
        deploy({ m: failing(volumes), db: next }, { seconds: 200 });
        if (isRemoved) removeStack();
        const retry = () => deploy({ m: job(volumes, {}, "done:3"), db: next });
        if (isRemoved) return expect(retry).toThrow("copy of an earlier attempt in /srv/17");
        retry();
        expect(s.outcomes()).toEndWith("converged converged");
      },
    );

    test("get a new volume beside one that another service has written meanwhile", () => {
      const volumes = { a: {}, b: {}, c: {}, d: {} };
      const web = { image: "ok:3", volumes: ["c:/exports"] };
      const file = (target: string, m: object) => ({
        web,
        m: { ...m, volumes: ["a:/old:ro", `${target}:/new`] },
        db: { image: "ok:2", volumes: [`${target}:/data`, "c:/exports"], ...after("m") },
      });
      deploy({ db: db("a:/data", on("n1")), web: { ...web, deploy: on("n1") } }, { volumes });
      deploy(file("b", failing([])), { volumes, seconds: 200 });
      expect(() => deploy(file("d", COPY), { volumes })).not.toThrow();
    });

    test("are not replaced from that attempt's dump", () => {
      const volumes = { a: {}, b: {}, c: {}, d: {} };
      const dump = job(["a:/old:ro", "c:/dump"], {}, "done:2");
      const file = (target: string, m: object) => ({
        dump,
        m: { ...m, volumes: ["c:/dump", `${target}:/new`], ...after("dump") },
        db: { ...db(`${target}:/data`, {}, "ok:2"), ...after("m") },
      });
      deploy({ db: db() }, { volumes });
      deploy(file("b", failing([])), { volumes, seconds: 200 });
      expect(() => deploy(file("b", COPY), { volumes })).toThrow("on volume s_b and s_c of an");
    });

    test("are not replaced by a volume that the new image has loaded itself", () => {
      const volumes = { a: {}, b: {}, c: {}, d: {} };
      const file = (dump: string, image: string) => ({
        m: job(["a:/old:ro", `${dump}:/dump`], {}, "done:2"),
        db: { image, volumes: ["b:/data", `${dump}:/init`], ...after("m") },
      });
      deploy({ db: db() }, { volumes });
      deploy(file("c", "crash:2"), { volumes, seconds: 200 });
      deploy({ db: db() }, { volumes });
      expect(() => deploy(file("d", "ok:2"), { volumes })).toThrow("on volume s_b of an");
    });
  });

  test("are not copied again after a move and the stack's removal", () => {
    deploy({ db: db() });
    const file = { m: COPY, db: upgraded("m") };
    deploy(file);
    const sourceId = tasksOf()[0]?.nodeId ?? "";
    const target = s.view.nodes().find(({ id }) => id !== sourceId) ?? expect.unreachable();
    s.apply(handOver(s.view, { sourceId, target, names: ["s_b", "s_a"], newId: "moved" }));
    run(30);
    removeStack();
    expect(() => deploy(file)).toThrow("job s_m would run again");
    expect(deploy({ db: db("b:/data", {}, "ok:2") })).not.toContain("returns to volume");
  });

  describe("that are not stateful", () => {
    const options = { isStackFile: true } as const;
    const file = { m: COPY, db: upgraded("m") };
    const setState = (state: "down" | "ready") =>
      s.apply([
        {
          type: "update",
          table: "node",
          id: "n2",
          set: { status: { state, message: "", addr: "" } },
        },
      ]);
    beforeEach(() => deployOnN2({ db: db() }, options));

    const dump = job(["a:/old:ro", "c:/dump"], {}, "done:2");
    const chain = {
      m: dump,
      load: { ...job(["c:/dump", "b:/new"]), ...after("m") },
      db: upgraded("load"),
    };
    test.each([file, chain])(
      "are not copied on another node if theirs fails during the upgrade %#",
      (next) => {
        deploy(next, { ...options, volumes: { a: {}, b: {}, c: {} }, seconds: 0 });
        setState("down");
        run(60);
        expect(nodesOf("s_m")).toEqual([undefined]);
        expect(s.view.volumesByName("s_b")).toEqual([]);
      },
    );

    test("are not copied after a failover until a user has chosen a copy", () => {
      setState("down");
      run(60);
      for (const next of [file, { m: COPY, pg: file.db }])
        expect(() => deploy(next, options)).toThrow("has left data behind in its copy on host-n2");
      const copy = s.view.volume("n1.s_a") ?? expect.unreachable();
      s.apply(
        planAcceptance(s.view, copy, { newId: "x", isForced: false, isAllowed: () => true })
          .actions,
      );
      deploy(file, options);
      expect([nodesOf("s_m"), placesOf()]).toEqual([["n1"], ["running n1"]]);
    });
  });

  describe("after a rehearsal of the job", () => {
    const REFUSED = /job s_m has run before this deployment|of an earlier attempt/;
    const deleteCopy = () =>
      s.apply(
        s.view.volumesByName("s_b").map(({ id }) => ({ type: "remove", table: "volume", id })),
      );
    const at = (PGDATA: string) => ({ ...db("a:/pg"), environment: { PGDATA } });
    const onHost = [db("/srv/pg/15:/data"), db("/srv/pg/17:/data")] as const;
    const layouts = [
      { kind: "volume", dbs: [db(), db("b:/data")], m: COPY },
      {
        kind: "directory",
        dbs: onHost,
        m: job(["/srv/pg/15:/old:ro", "/srv/pg/17:/new"], {}, "done:3"),
      },
      { kind: "parent", dbs: onHost, m: job(["/srv/pg:/pg"], {}, "done:3") },
      { kind: "data directory", dbs: [at("/pg/1"), at("/pg/2")], m: job(["a:/pg"], {}, "done:3") },
    ];
    const cases = layouts.flatMap((it) => [
      { ...it, replicas: 1, name: "db" },
      { ...it, replicas: 0, name: "db" },
      { ...it, replicas: 1, name: "pg" },
    ]);

    test.each(cases)(
      "need another run: $kind, $replicas replicas, as $name",
      ({ dbs, m, replicas, name }) => {
        const [former, next] = dbs;
        deploy({ db: former });
        deploy({ db: former, m });
        deploy({ db: { ...former, deploy: { replicas } }, m });
        deleteCopy();
        const upgrade = { ...next, image: "ok:2", deploy: { replicas: 1 } };
        expect(() => deploy({ m, [name]: { ...upgrade, ...after("m") } })).toThrow(REFUSED);
        deploy({ n: m, [name]: { ...upgrade, ...after("n") } }, { seconds: 0 });
        expect(watch(30).filter(Boolean).slice(-2)).toEqual(["done:3", "ok:2"]);
      },
    );

    test("need another run after the service and its copy have been removed", () => {
      deploy({ db: db() });
      deploy({ m: COPY, db: upgraded("m") });
      removeDb();
      deleteCopy();
      expect(() => deploy({ m: COPY, db: upgraded("m") })).toThrow(REFUSED);
    });

    test.each(layouts.slice(1))("count a run while they were stopped: $kind", ({ dbs, m }) => {
      deploy({ db: dbs[0] });
      deploy({ db: { ...dbs[0], deploy: { replicas: 0 } }, m });
      deploy({ db: { ...dbs[1], deploy: { replicas: 1 } }, m });
      expect(s.outcomes()).toBe("converged converged converged");
    });

    test.each(layouts.slice(2))("ignore a job that prepares each start: $kind", ({ dbs, m }) => {
      deploy({ db: dbs[0] });
      for (const it of dbs) deploy({ db: { ...it, ...after("m") }, m });
      expect(s.outcomes()).toBe("converged converged converged");
    });

    describe.each([{}, { isStackFile: true as const }])("with dumps or a test server %j", (way) => {
      const options = { ...way, volumes: { a: {}, b: {}, c: {}, d: {}, e: {} } };
      const offline = job(["a:/old:ro", "c:/dump"], {}, "done:3");
      const online = { ...job(["c:/dump"], {}, "done:3"), command: "pg_dumpall -h db" };
      const load = (volume: string, dump = "m") => ({
        ...job(["c:/dump", `${volume}:/new`], {}, "done:2"),
        ...after(dump),
      });
      const initialized = (volume: string, dump: string, image = "ok:2") => ({
        image,
        volumes: [`${volume}:/data`, "c:/docker-entrypoint-initdb.d:ro"],
        ...after(dump),
      });
      beforeEach(() => {
        deploy({ db: db() }, options);
      });

      test.each([offline, online])("need another dump %#", (m) => {
        deploy({ db: db(), m, load: load("d") }, options);
        expect(() => deploy({ m, load: load("b"), db: upgraded("load") }, options)).toThrow(
          REFUSED,
        );
        expect(() => deploy({ m, db: initialized("b", "m") }, options)).toThrow(REFUSED);
        const next = { ...upgraded("load"), ...(m === online && startingOn("s_b")) };
        const renewed = JSON.stringify({ n: m, load: load("b", "n"), db: next });
        deploy(JSON.parse(renewed.replaceAll("c:/dump", "e:/dump")) as object, options);
        expect(s.outcomes()).toBe("converged converged converged");
      });

      test("need another run although the test server has used the copy", () => {
        deploy({ db: db(), m: COPY, test: upgraded("m") }, options);
        expect(() => deploy({ m: COPY, db: upgraded("m") }, options)).toThrow(REFUSED);
      });

      test("need a new volume for a dump if a test server has used theirs", () => {
        deploy({ db: db(), m: offline, test: initialized("b", "m") }, options);
        deploy({ db: db() }, options);
        expect(() => deploy({ n: offline, db: initialized("b", "n") }, options)).toThrow(
          "give s_b another name",
        );
      });

      test("need another dump in a directory of scripts that they have always had", () => {
        const former = { image: "ok:1", volumes: initialized("a", "m").volumes };
        for (const file of [{ db: former }, { db: former, m: offline }]) deploy(file, options);
        expect(() => deploy({ m: offline, db: initialized("b", "m") }, options)).toThrow(REFUSED);
      });

      test("need another run although a sidecar keeps their former volume", () => {
        const sidecar = db("a:/backup", {}, "ok-too:1");
        deploy({ db: db(), sidecar, m: COPY }, options);
        expect(() => deploy({ m: COPY, sidecar, db: upgraded("m") }, options)).toThrow(REFUSED);
      });

      test("are no concern of new services once the upgrade is done", () => {
        deploy({ m: COPY, pg: upgraded("m") }, options);
        const backup = { image: "ok:3", volumes: ["b:/source:ro", "c:/backups"] };
        deploy({ m: COPY, pg: upgraded("m"), backup }, options);
        deploy({ m: COPY, renamed: upgraded("m") }, options);
        expect(s.outcomes()).toBe("converged converged converged converged");
      });

      test("stop before a dump that their image loads, and need a new volume for a retry", () => {
        deploy({ m: offline, db: initialized("b", "m") }, { ...options, seconds: 0 });
        expect(watch(20).filter(Boolean).slice(-2)).toEqual(["done:3", "ok:2"]);
        run(60);
        deploy({ m: offline, db: initialized("b", "m") }, options);
        deploy({ db: db("a:/data", { labels: { "shoal.start-on": "old:s_a" } }) }, options);
        expect(() => deploy({ m: offline, db: initialized("b", "m") }, options)).toThrow(
          "of an earlier attempt",
        );
        deploy({ m: offline, db: initialized("e", "m") }, options);
        expect(s.outcomes()).toBe("converged converged converged converged");
      });
    });

    test("need another run if they are not stateful, and the copy is still there", () => {
      for (const file of [{ db: db() }, { db: db(), m: COPY }]) deploy(file, { isStackFile: true });
      expect(() => deploy({ m: COPY, db: upgraded("m") }, { isStackFile: true })).toThrow(REFUSED);
    });

    test.each(layouts.slice(2))("ignore a job that came with their $kind", ({ dbs, m }) => {
      deploy({ db: dbs[0], m });
      const { jobStatus } = s.live("s_m");
      deploy({ db: dbs[1], m });
      expect([s.outcomes(), s.live("s_m").jobStatus]).toEqual(["converged converged", jobStatus]);
    });

    test.each([1, 0])(
      "wait for another run after an update by hand, from %d replicas",
      (replicas) => {
        deploy({ db: db() });
        deploy({ db: db("a:/data", { replicas }), m: COPY });
        deleteCopy();
        const service = s.live("s_db");
        const spec = { ...structuredClone(service.spec), Mode: { Replicated: { Replicas: 1 } } };
        spec.TaskTemplate.ContainerSpec.Mounts = [
          { Type: "volume", Source: "s_b", Target: "/data" },
        ];
        s.apply([
          updateAction(s.view, service, spec, { version: service.version, nowMs: s.nowMs() }),
        ]);
        run(60);
        expect([placesOf(), undecided()[0]?.fix]).toEqual([
          ["pending "],
          expect.stringContaining("run it again (docker service update --force s_m)"),
        ]);
      },
    );
  });

  test("are not copied again after their host has rejoined, and the stack's removal", () => {
    deploy({ db: db() });
    const file = { m: COPY, db: upgraded("m") };
    deploy(file);
    const former = s.view.node(tasksOf()[0]?.nodeId ?? "") ?? expect.unreachable();
    const { volumeReport: _, ...fields } = former;
    const node = { ...fields, id: "n9" };
    s.apply([
      { type: "remove", table: "node", id: former.id },
      { type: "create", table: "node", object: node },
    ]);
    run(10);
    const volumes = ["s_a", "s_b"].map((name) => ({ name, stack: "s" }));
    const host = { engineId: "e", hostname: `host-${former.id}`, emptyVolumes: [] };
    const arrival = { type: "join", isConnected: () => false } as const;
    s.apply(planFirstReport(s.view, node, { volumes, listedAfter: 0, host }, arrival).actions);
    run(60);
    expect(placesOf()).toEqual(["running n9"]);
    removeStack();
    expect(() => deploy(file)).toThrow("job s_m would run again");
  });

  test("leave a job free to load a backup of the new version", () => {
    const volumes = { a: {}, b: {}, c: {} };
    const backup = (name: string) => job([`${name}:/data:ro`, "c:/backups"], {}, "done:2");
    deploy({ db: db(), backup: backup("a") }, { volumes });
    deploy({ m: COPY, db: upgraded("m") }, { volumes });
    const next = db("b:/data", {}, "ok:2");
    deploy({ db: next, backup: backup("b") }, { volumes });
    deploy({ db: next, load: job(["c:/backups", "b:/data"], {}, "done:3") }, { volumes });
    expect(s.outcomes()).toBe("converged converged converged converged");
  });

  test("are not brought back automatically after the removal of a job that could write there", () => {
    deploy({ db: db() });
    deploy({ m: job(["a:/old", "b:/new"], {}, "ok-too:1"), db: upgraded("m") }, { seconds: 20 });
    s.apply([{ type: "remove", table: "service", id: s.live("s_m").id }]);
    run(80);
    expect(s.outcomes()).toBe("converged failed");
  });

  describe("within their volume", () => {
    const pg = (version: number, image = `ok:${version - 14}`) => ({
      ...db("a:/data", { labels: { "shoal.stateful": "true" } }, image),
      environment: { PGDATA: `/data/${version}` },
    });
    const m = job(["a:/all"], {}, "done:9");

    test.each(["db", "pg"])("are followed by %s after a chain that it does not await", (name) => {
      deploy({ db: pg(15) });
      const chain = { pre: job([], {}, "done:2"), m: { ...m, ...after("pre") } };
      deploy({ ...chain, [name]: pg(16) }, { seconds: 0 });
      const seen = watch(40).filter((it) => /done:9|ok:2/.test(it));
      expect(seen).toEqual(["done:9", "ok:2"]);
    });

    test.each([
      ["db", true],
      ["db", false],
      ["pg", true],
      ["pg", false],
    ])("are followed by %s after a job of docker stack deploy (first: %p)", (name, isJobFirst) => {
      deploy({ db: pg(15) }, { isStackFile: true });
      const text = JSON.stringify({ services: { [name]: pg(16), m }, volumes: { a: {} } });
      const files = [{ name: "f", text }];
      const old = s.live("s_db");
      const { Networks = [] } = old.spec.TaskTemplate;
      const send = (id: string) => {
        const { services } = composeToModel({ stack: "s", files, env: {}, contents: {} }).model;
        const sent = services.find(({ Name }) => Name === `s_${id}`) ?? expect.unreachable();
        const spec = { ...sent, TaskTemplate: { ...sent.TaskTemplate, Networks } };
        const [live, nowMs] = [s.view.serviceByName(sent.Name), s.nowMs()];
        s.apply([
          live
            ? updateAction(s.view, live, spec, { version: live.version, nowMs })
            : createServiceAction(s.view, id, spec, nowMs),
        ]);
      };
      if (name !== "db") s.apply([{ type: "remove", table: "service", id: old.id }]);
      send(isJobFirst ? "m" : name);
      s.run(2);
      send(isJobFirst ? name : "m");
      expect(watch(30).filter((it) => /done|ok:2/.test(it))).toEqual(["done:9", "ok:2"]);
      const tasks = s.view.tasks().filter((it) => it.followsJob);
      expect(tasks.map((it) => it.spec.ContainerSpec.Image)).toEqual(["ok:2"]);
    });

    test.each(["a", "/srv/pg"])("on %s do not make an unchanged stack wait for a job", (source) => {
      const db = { ...pg(15), volumes: [`${source}:/data`] };
      deploy({ db }, { isStackFile: true });
      removeStack();
      const seed = job([`${source}:/data`], {}, "ok-too:1");
      deploy({ db, seed }, { isStackFile: true, seconds: 30 });
      expect(tasksOf()).toMatchObject([{ status: { state: "running" } }]);
    });

    test("are not replaced by an empty version for a dump that their job awaits", () => {
      deploy({ db: pg(15) });
      const dump = { ...job([], {}, "done:2"), command: "pg_dump -h db" };
      const services = { dump, m: { ...m, ...after("dump") }, db: pg(16) };
      expect(() => deploy(services)).toThrow("run s_dump in an earlier deployment");
      deploy({ dump, db: pg(15) });
      deploy(services);
      expect(s.outcomes()).toBe("converged converged converged");
    });

    test("are not copied again from another volume while a job converts them", () => {
      deploy({ db: { ...pg(15), volumes: ["b:/data"] } });
      const copy = job(["b:/old:ro", "a:/new"], {}, "done:3");
      deploy({ copy, db: { ...pg(15), ...after("copy") } });
      const conv = job(["a:/all"], { restart_policy: { condition: "none" } }, "crash:3");
      const options = { isStackFile: true as const };
      deploy({ conv, db: pg(16) }, options);
      expect(() => deploy({ copy, conv, db: pg(16) }, options)).toThrow("older data in s_b");
    });

    test.each<[string, () => unknown, object]>([
      ["the stack was removed", () => removeStack(), { m }],
      [
        "an attempt without it",
        () => [16, 15].map((it) => deploy({ db: pg(it) }, { isStackFile: true })),
        { m },
      ],
      ["it has the service's address", () => 0, { m: { ...m, environment: { PGHOST: "db" } } }],
    ])("are followed by their job first after %s", (_, prepare, jobs) => {
      deploy({ db: pg(15) }, { isStackFile: true });
      prepare();
      deploy({ ...jobs, db: pg(16) }, { isStackFile: true, seconds: 0 });
      expect(watch(40).filter((it) => /done:9|ok:2/.test(it))).toEqual(["done:9", "ok:2"]);
    });

    test.each<[string, number, object]>([
      ["the directory stays", 15, {}],
      ["the job is a client", 16, { command: "psql -h pg" }],
    ])("do not keep a new name waiting for a job if %s", (_, version, settings) => {
      deploy({ db: pg(15) }, { isStackFile: true });
      const seed = { ...job(["a:/data"], {}, "ok-too:1"), ...settings };
      deploy({ pg: pg(version), seed }, { isStackFile: true, seconds: 30 });
      expect(tasksOf("s_pg")).toMatchObject([{ status: { state: "running" } }]);
    });
  });

  test.each([false, true])("on two nodes need a job on each (global: %p)", (isGlobal) => {
    const volumes = { a: {}, b: {}, c: {}, d: {} };
    deploy({ db: db("a:/data", on("n1")), db2: db("c:/data", on("n2"), "ok-too:1") }, { volumes });
    const services = {
      m: job(["a:/a:ro", "b:/b", "c:/c:ro", "d:/d"], isGlobal ? { mode: "global-job" } : {}),
      db: { ...db("b:/data", on("n1"), "ok:2"), ...after("m") },
      db2: { ...db("d:/data", on("n2"), "ok-too:2"), ...after("m") },
    };
    deploy(services, { volumes, seconds: 0 });
    expect(watch(20).some((it) => it.includes("done"))).toBe(isGlobal);
    const fixes = undecided().map(({ fix }) => fix);
    expect(fixes.includes("give each service a job of its own")).toBe(!isGlobal);
  });

  test("leave an init job alone that mounts the parent of a directory which they gave up", () => {
    const file = (paths: string[], step: number) => ({
      m: job(["/srv/app:/app"], on("n1"), `done:1.${step}`),
      db: {
        ...db("", on("n1"), `ok:${step}`),
        volumes: paths.map((it) => `/srv/app/${it}:/${it}`),
        ...after("m"),
      },
    });
    deploy(file(["data", "cache"], 0), { seconds: 20 });
    for (let step = 1; step < REVISIONS_MAX + 3; step++)
      deploy(file(step < 3 ? ["data"] : ["data", "uploads"], step), { seconds: 30 });
    expect(tasksOf()).toMatchObject([
      { spec: { ContainerSpec: { Image: `ok:${REVISIONS_MAX + 2}` } } },
    ]);
  });

  test("of another stack leave a job free to export their data", () => {
    const volumes = ["/srv/app/data:/data", "/srv/app/exports:/exports"];
    deploy({ web: { image: "ok:3" } });
    deploy({ app: { ...db("", on("n1")), volumes } }, { name: "o" });
    deploy({ m: job(["/srv/app/data:/in:ro", "/srv/app/exports:/out"], on("n1")) });
    expect(s.outcomes()).toEndWith("converged");
  });

  test("stop before a job that copies them to another subpath", () => {
    const on = (subpath: string) => [
      { type: "volume", source: "a", target: "/data", volume: { subpath } },
    ];
    deploy({ db: { ...db(), volumes: on("15") } });
    const next = { ...upgraded("m"), volumes: on("16") };
    deploy({ m: job(["a:/all"], {}, "done:3"), db: next }, { seconds: 0 });
    expect(watch(20).filter(Boolean).slice(-2)).toEqual(["done:3", "ok:2"]);
  });

  describe("of a removed stack", () => {
    test("are not followed by ones on the copy of an earlier attempt", () => {
      deploy({ db: db() });
      const m = job(["a:/old:ro", "b:/new"], { restart_policy: { condition: "none" } }, "crash:3");
      deploy({ m, db: upgraded("m") }, { seconds: 200 });
      removeStack();
      expect(() => deploy({ m: COPY, db: upgraded("m") })).toThrow("an earlier attempt in s_b");
    });

    test("are not copied again by a job that arrives just before their service", () => {
      for (const file of [{ db: db() }, { m: COPY, db: upgraded("m") }]) deploy(file);
      const [m, { id, spec }] = [s.live("s_m"), s.live("s_db")];
      s.apply([{ type: "remove", table: "service", id }]);
      run(30);
      const next = { ...m.spec, TaskTemplate: { ...m.spec.TaskTemplate, ForceUpdate: 1 } };
      s.apply([updateAction(s.view, m, next, { version: m.version, nowMs: s.nowMs() })]);
      expect(watch(2)).toEqual([""]);
      s.apply([
        createServiceAction(
          s.view,
          "db",
          { ...spec, Labels: { ...spec.Labels, "shoal.depends-on": "" } },
          s.nowMs(),
        ),
      ]);
      expect(watch(20).filter(Boolean)).toEqual(["ok:2"]);
    });

    test("are not copied again by a renamed project", () => {
      const volumes = { a: { name: "old" }, b: { name: "new" } };
      for (const file of [{ db: db() }, { m: COPY, db: upgraded("m") }]) deploy(file, { volumes });
      removeStack();
      expect(() => deploy({ m: COPY, db: upgraded("m") }, { name: "t", volumes })).toThrow(
        "job t_m would run again, and could replace the data",
      );
    });

    test.each(["db", "pg"])("are not copied again by a file without %s", (name) => {
      for (const file of [{ db: db() }, { m: COPY, [name]: upgraded("m") }]) deploy(file);
      const refused = `could replace the data of service s_${name} in s_b`;
      expect(() => deploy({ m: { ...COPY, image: "done:4" } })).toThrow(refused);
      removeStack();
      expect(() => deploy({ m: COPY })).toThrow(refused);
    });

    test("are copied only once by a project that is renamed for the upgrade", () => {
      const volumes = { a: { name: "old" }, b: { name: "new" } };
      deploy({ db: db() }, { volumes });
      s.apply([{ type: "remove", table: "service", id: s.live("s_db").id }]);
      run(30);
      const again = (image: string) =>
        deploy({ m: { ...COPY, image }, db: upgraded("m") }, { name: "t", volumes });
      again("done:3");
      expect(() => again("done:4")).toThrow("could replace the data of service t_db in new");
      const alone = { m: { ...COPY, image: "done:4" } };
      expect(() => deploy(alone, { name: "t", volumes })).toThrow("t_db in new");
    });

    test.each([true, false])(
      "are copied once through a parent (stack removed: %p)",
      (isRemoved) => {
        const settings = { ...on("n1"), labels: { "shoal.stateful": "true" } };
        deploy({ db: db("/srv/pg/data:/data", settings) });
        const m = job(["/srv/pg:/all"], on("n1"), "done:3");
        const services = {
          m,
          db: { ...db("/srv/pg/pg17:/data", settings, "ok:2"), ...after("m") },
        };
        deploy(services);
        if (isRemoved) removeStack();
        expect(() => deploy(isRemoved ? services : { m: { ...m, image: "done:4" } })).toThrow(
          "could replace the data of service s_db in /srv/pg/pg17",
        );
      },
    );

    test("leave a backup job free to use a removed namesake's directory", () => {
      deploy({ web: { image: "ok:3" } });
      const volumes = ["a:/data", "/srv/backups:/backups"];
      deploy({ db: { ...db("", on("n1")), volumes } }, { name: "staging" });
      removeStack();
      deploy({ db: db("a:/data", on("n1")) });
      deploy({ db: db("a:/data", on("n1")), backup: job(volumes, on("n1"), "done:3") });
      expect(s.outcomes()).toBe("converged converged");
    });

    test("leave a job free to work on two volumes that they had together", () => {
      deploy({ db: { ...db(), volumes: ["a:/data", "b:/exports"] } });
      removeStack();
      deploy({ m: COPY });
      expect(s.outcomes()).toEndWith("converged");
    });

    describe.each([
      ["db", "a", "b"],
      ["pg", "a", "b"],
      ["pg", "/srv/a", "/srv/b"],
    ])("that have been copied for %s from %s to %s", (name, from, to) => {
      const source = from.startsWith("/") ? from : `s_${from}`;
      const REFUSED = `would return to ${source}, which lacks any writes`;
      const old = (labels = {}) => ({
        db: db(`${from}:/data`, { labels: { "shoal.stateful": "true", ...labels } }),
      });
      const next = { ...db(`${to}:/data`, { labels: { "shoal.stateful": "true" } }, "ok:2") };
      const m = job([`${from}:/old:ro`, `${to}:/new`], {}, "done:3");
      const upgrade = (image = next.image) => {
        deploy(old());
        deploy({ m, [name]: { ...next, image, ...after("m") } }, { seconds: 200 });
      };

      test("return with an older file only once, and with a label", () => {
        upgrade();
        expect(() => deploy(old())).toThrow(REFUSED);
        const spec = s.stack().revisions[0]?.model.services[0] ?? expect.unreachable();
        removeStack();
        expect(() => deploy(old())).toThrow(REFUSED);
        expect(() => refuseRecordedReturn(s.view, spec)).toThrow(REFUSED);
        deploy(old({ "shoal.start-on": `old:${source}` }));
        expect(s.view.cluster()?.leftSources).toEqual([]);
      });

      test("can run beside their copy", () => {
        upgrade();
        deploy({ former: old().db, [name]: next });
        deploy({ [name]: next });
        expect(() => deploy(old())).toThrow(REFUSED);
      });

      test("return freely if the copy has never served", () => {
        upgrade("slow:1000");
        expect(() => deploy(old())).not.toThrow();
      });
    });

    test.each([{ hasFiles: true }, { isOfCommand: true }] as const)(
      "do not return from a copy that was made by hand (%j)",
      (facts) => {
        deploy({ db: db() });
        const { nodeId, hostname } = s.view.volumesByName("s_a")[0] ?? expect.unreachable();
        s.apply([record(nodeId, "s_b", { hostname, ...facts })]);
        deploy({ db: db("b:/data", {}, "ok:2") });
        removeStack();
        expect(() => deploy({ db: db() })).toThrow("would return to s_a");
      },
    );

    test("do not return after an upgrade in steps, or on a share", () => {
      const stopped = db("a:/data", { replicas: 0 });
      for (const file of [{ db: db() }, { db: stopped }, { db: stopped, m: COPY }]) deploy(file);
      deploy({ db: db("b:/data", {}, "ok:2") });
      expect(() => deploy({ db: db() })).toThrow("would return to s_a");
      const share = (device: string) => ({ driver_opts: { ...NFS.a.driver_opts, device } });
      const options = { name: "t", volumes: { a: share(":/a"), b: share(":/b") } };
      const labels = { "shoal.stateful": "true" };
      deploy({ db: db("a:/data", { labels }) }, options);
      deploy({ m: COPY, db: { ...upgraded("m"), deploy: { labels } } }, options);
      expect(() => deploy({ db: db("a:/data", { labels }) }, options)).toThrow("return to t_a");
    });

    test.each([
      ["db", "a", "s_a"],
      ["pg", "a", "s_a"],
      ["pg", "/srv/a", "/srv/a"],
    ])("do not return to the directory that %s has left within %s", (name, mount, source) => {
      const at = (PGDATA: string, labels = {}) => ({
        ...db(`${mount}:/data`, { labels: { "shoal.stateful": "true", ...labels } }),
        environment: { PGDATA },
      });
      const m = { ...job([`${mount}:/d`], {}, "done:3"), command: "cp -a /d/16 /d/17" };
      deploy({ db: at("/data/16") });
      deploy({ m, [name]: { ...at("/data/17"), ...after("m") } });
      removeStack();
      expect(() => deploy({ db: at("/data/16") })).toThrow(`would return to ${source}/16`);
      deploy({ db: at("/data/16", { "shoal.start-on": `old:${source}` }) });
      removeStack();
      expect(() => deploy({ db: at("/data/16") })).not.toThrow();
    });

    test.each([
      [{ "shoal.stateful": "true" }, "a", "s_a", true],
      [{}, "a", "s_a", true],
      [{ "shoal.stateful": "true" }, "/srv/a", "/srv/a", true],
      [{ "shoal.stateful": "true" }, "a", "s_a", false],
    ])(
      "do not start on an unfinished copy within one storage (%j, %s, %s, stack removed: %p)",
      (own, mount, source, isRemoved) => {
        const at = (PGDATA: string, labels = {}) => ({
          ...db(`${mount}:/data`, { labels: { ...own, ...labels } }),
          environment: { PGDATA },
        });
        const m = { ...job([`${mount}:/d`], {}, "done:1000"), command: "cp -a /d/16 /d/17" };
        const sidecar = db(`${mount}:/files`, { labels: { "shoal.stateful": "true" } }, "ok:3");
        const owner = { ...job([`${mount}:/d`]), command: "chown -R 999 /d" };
        deploy({ sidecar, db: at("/data/16") });
        deploy({ sidecar, m, db: { ...at("/data/17"), ...after("m") } });
        if (isRemoved) removeStack();
        else s.apply([{ type: "remove", table: "service", id: s.live("s_m").id }]);
        expect(() => deploy({ owner, pg: at("/data/17") })).toThrow(
          `would start on ${source}/17, to which a job has not finished copying ${source}/16`,
        );
        deploy({ pg: at("/data/17", { "shoal.start-on": `copy:${source}` }) });
        removeStack();
        expect(() => deploy({ pg: at("/data/17") })).not.toThrow();
      },
    );

    test("start on a finished copy within a volume after the stack's removal", () => {
      const at = (PGDATA: string) => ({ ...db("a:/data"), environment: { PGDATA } });
      const m = { ...job(["a:/d"], {}, "done:3"), command: "cp -a /d/16 /d/17" };
      deploy({ db: at("/data/16") });
      deploy({ m, db: { ...at("/data/17"), ...after("m") } });
      removeStack();
      expect(() => deploy({ db: at("/data/17") })).not.toThrow();
    });

    test.each([
      ["ok:2", true],
      ["slow:1000", false],
    ])(
      "return past two upgrades within a volume only if %s has never served",
      (image, isRefused) => {
        const at = (major: number) => ({ ...db(), environment: { PGDATA: `/data/${major}` } });
        deploy({ db: at(16) });
        for (const major of isRefused ? [17, 18] : [17]) {
          const m = {
            ...job(["a:/d"], {}, "done:3"),
            command: `cp -a /d/${major - 1} /d/${major}`,
          };
          deploy({ m, db: { ...at(major), image, ...after("m") } });
        }
        removeStack();
        const back = expect(() => deploy({ db: at(16) }));
        if (isRefused) back.toThrow("lacks any writes to its copy in s_a/18");
        else back.not.toThrow();
      },
    );

    test("do not return past a second upgrade onto a share", () => {
      const options = { volumes: { a: {}, b: {}, c: NFS.a } };
      const at = (name: string) => db(`${name}:/data`, { labels: { "shoal.stateful": "true" } });
      deploy({ db: at("a") }, options);
      deploy({ m: COPY, db: { ...at("b"), ...after("m") } }, options);
      const n = job(["b:/old:ro", "c:/new"], {}, "done:3");
      deploy({ n, db: { ...at("c"), ...after("n") } }, options);
      expect(() => deploy({ db: at("a") }, options)).toThrow("would return to s_a");
    });

    test("return freely from a volume that a job has filled without them", () => {
      deploy({ db: db() });
      const m = { ...job(["b:/static"], {}, "done:3"), command: "npm run build" };
      deploy({ m, db: { ...db("b:/data"), ...after("m") } });
      expect(() => deploy({ db: db() })).not.toThrow();
    });

    test("are told from those with the same path on another node", () => {
      const at = (path: string, id: string, image = "ok:1") =>
        db(`${path}:/data`, { ...on(id), labels: { "shoal.stateful": "true" } }, image);
      const m = job(["/srv/a:/old:ro", "/srv/b:/new"], on("n1"), "done:3");
      deploy({ db: at("/srv/a", "n1") });
      deploy({ db: at("/srv/a", "n2") }, { name: "t" });
      deploy({ m, db: { ...at("/srv/b", "n1", "ok:2"), ...after("m") } });
      expect(() => deploy({ db: at("/srv/a", "n1") })).toThrow("would return to /srv/a");
      removeStack();
      const cache = at("/srv/a", "n3", "ok-too:1");
      expect(() => deploy({ cache })).not.toThrow();
    });

    test("return to an older volume with a warning", () => {
      for (const file of [{ db: db() }, { db: db("b:/data") }]) deploy(file);
      removeStack();
      expect(deploy({ db: db() })).toContain("returns to volume s_a, which lacks");
    });
  });

  test("are not brought back once the new ones serve on the copy", () => {
    deploy({ db: db(), web: { image: "ok:3" } });
    deploy(
      { m: COPY, db: upgraded("m"), web: { image: "crash:2", ...after("m") } },
      { seconds: 200 },
    );
    expect(s.outcomes()).toBe("converged failed");
    expect(tasksOf().flatMap((it) => volumesOf(it))).toMatchObject([{ name: "s_b" }]);
  });

  test("are not replaced by ones on the copy of an earlier attempt", () => {
    deploy({ db: db() });
    deploy({ m: COPY, db: { ...upgraded("m"), image: "crash:2" } }, { seconds: 200 });
    expect(tasksOf().flatMap((it) => volumesOf(it))).toMatchObject([{ name: "s_a" }]);
    expect(() => deploy({ m: COPY, db: upgraded("m") })).toThrow("shoal volume rm s_b");
    s.apply(s.view.volumesByName("s_b").map(({ id }) => ({ type: "remove", table: "volume", id })));
    deploy({ m: COPY, db: upgraded("m") });
    expect(s.outcomes()).toEndWith("converged");
  });

  test("are not said to be lost if a job copies them", () => {
    deploy({ db: db() });
    expect(deploy({ m: COPY, db: upgraded("m") })).toContain("its data unless job s_m copies it");
  });

  test("are not overwritten by a job that stays in the file", () => {
    const upgrade = { m: COPY, db: upgraded("m") };
    const later = { ...upgrade, m: { ...COPY, image: "done:4" } };
    const refused = "could replace the data of service s_db in s_b with the older data in s_a";
    for (const file of [{ db: db() }, upgrade, { ...upgrade, web: { image: "ok:1" } }])
      deploy(file);
    expect(() => deploy(later)).toThrow(refused);
    s.apply(s.view.volumesByName("s_a").map(({ id }) => ({ type: "remove", table: "volume", id })));
    expect(() => deploy(later)).toThrow(refused);
    deploy({ ...upgrade, m: job(["b:/new"], {}, "done:4") });
    expect(s.outcomes()).toEndWith("converged");
  });

  test("are not replaced by ones on the host directory of an earlier attempt", () => {
    const upgrade = (path: string, image: string) => ({
      m: job(["/srv/a:/old:ro", `${path}:/new`], {}, "done:3"),
      db: { ...db(`${path}:/data`), ...after("m"), image },
    });
    deploy({ db: db("/srv/a:/data") });
    deploy(upgrade("/srv/b", "crash:2"), { seconds: 200 });
    expect(() => deploy(upgrade("/srv/b", "ok:2"))).toThrow("directory /srv/b of an earlier");
    deploy(upgrade("/srv/c", "ok:2"));
    expect(s.outcomes()).toEndWith("converged");
  });

  test.each([":ro", ""])(
    "go on if they give up a volume of the job, and get no other (mount%s)",
    (mode) => {
      const settings = { replicas: 3, update_config: { order: "start-first" } };
      deploy({ web: db("a:/static", settings) }, { isStackFile: true });
      const web = { image: "ok:2", deploy: settings, ...after("m") };
      deploy(
        { m: job([`a:/static${mode}`], {}, "done:3"), web },
        { seconds: 0, isStackFile: true },
      );
      const seen = watch(30);
      expect([seen.filter((it) => !it.includes("ok")), seen.at(-1)]).toEqual([[], "ok:2"]);
    },
  );
});

test("a renamed project and service are refused a database's volume, whatever else they write to", () => {
  const volumes = { a: { name: "pgdata" }, b: {} };
  const mounts = ["a:/var/lib/postgresql/data", "b:/logs"];
  const withZone = (TZ: string) => ({ image: "ok:1", volumes: mounts, environment: { TZ } });
  deploy({ db: withZone("a") }, { volumes });
  expect(() => deploy({ pg: withZone("b") }, { name: "t", volumes })).toThrow("same time as s_db");
});

test("a replica that fails over to an earlier replica's copy has left its data behind", () => {
  for (const replicas of [1, 2]) deploy({ web: db("a:/up", { replicas }) }, { isStackFile: true });
  setAvailability(tasksOf("s_web").find(({ slot }) => slot === 2)?.nodeId ?? "", "drain");
  run(60);
  expect(undecided()).toMatchObject([
    { text: expect.stringContaining("s_web.2 left data behind") },
  ]);
});

test("the plan says that a stack's service gets another volume, even if it is not stateful", () => {
  deploy({ db: db() }, { isStackFile: true });
  expect(deploy({ db: db("b:/data") }, { isStackFile: true })).toContain(
    "no longer mounts volume s_a",
  );
});
