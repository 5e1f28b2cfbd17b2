import { beforeEach, describe, expect, test } from "bun:test";
import { composeToModel } from "../../../../agent/specs/stacks/compose/compose.ts";
import { restoring } from "../../../../agent/specs/stacks/plan-recovery.ts";
import { rollbackAction, updateAction } from "../../../../agent/specs/validate/service-change.ts";
import { requireImageVolumes } from "../../../../agent/specs/validate/validate.ts";
import { imageVolumePaths, TAKEOVER_LABEL } from "../../../../core/objects/local-data.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { isTaskAlive } from "../../../../core/objects/task.ts";
import { createScenario } from "../../features/deploy/scenario.ts";

let s: ReturnType<typeof createScenario>;
beforeEach(() => {
  s = createScenario();
});

/** Deploys a project with the service `db`. Without `paths`, its image cannot be read. */
function deploy(
  fields: string,
  paths?: string[],
  running?: string[],
  others = "",
  onFailure: "rollback" | "keep" = "rollback",
): string[] {
  const text = `services: {db: {network_mode: none, ${fields}}, ${others}}\nvolumes: {data: {}}`;
  const files = [{ name: "compose.yaml", text }];
  const project = { Files: ["compose.yaml"], Profiles: [], Paths: {} };
  const converted = composeToModel({ stack: "s", files, env: {}, contents: {}, project });
  const { model, startsFirst = [] } = converted;
  const imageVolumes = new Map(paths && [["s_db", paths]]);
  const more = {
    files,
    model,
    startsFirst,
    imageVolumes,
    runningVolumes: new Map(running && [["s_db", running]]),
  };
  const { warnings } = s.deploy(model.services, { onFailure }, more);
  s.settle();
  return warnings;
}
const spec = () => s.live("s_db").spec;
const kept = () => imageVolumePaths(spec().TaskTemplate);

test("an image's volume gets a name, and the service stays with it", () => {
  expect(deploy("image: 'ok:1'", ["/data/"])).toEqual([
    expect.stringContaining("volume at /data,"),
  ]);
  expect(spec().TaskTemplate.ContainerSpec.Mounts).toMatchObject([
    { Source: "s_db_data-bd4741-{{.Task.Slot}}", Target: "/data" },
  ]);
  expect([isStateful(spec()), spec().UpdateConfig?.Order]).toEqual([true, "stop-first"]);
  expect([deploy("image: 'ok:1'", ["/data"]), s.outcomes()]).toEqual([[], "converged"]);
});

test.each([
  ["volumes: [/data]", []],
  ["tmpfs: /data", []],
  ["volumes: ['/srv:/data/']", []],
  ["volumes: ['/srv:/data/sub']", ["/data"]],
  ["deploy: {mode: replicated-job}", []],
])("with %s, shoal keeps %j", (fields, paths) => {
  deploy(`image: 'done:1', ${fields}`, ["/data"]);
  expect(kept()).toEqual(paths);
});

test("start-first is not ignored silently", () => {
  const fields = "image: 'ok:1', deploy: {update_config: {order: start-first}}";
  deploy(fields, ["/data"]);
  expect(deploy(fields, ["/data"])).toEqual([expect.stringContaining("start-first is ignored")]);
  expect(spec().UpdateConfig?.Order).toBe("stop-first");
});

test("the volume of several replicas stays if the image cannot be read, and goes with a warning if it has none", () => {
  deploy("image: 'ok:1', deploy: {replicas: 2}", ["/data"]);
  deploy("image: 'ok:2', deploy: {replicas: 2}");
  expect(kept()).toEqual(["/data"]);
  expect(deploy("image: 'ok:3', deploy: {replicas: 2}", [])).toEqual([
    expect.stringContaining("holds the data of /data"),
  ]);
  expect(kept()).toEqual([]);
});

test.each([false, true])(
  "a rollback to a revision that did not know of the volume keeps it (manual change: %p)",
  (hasChange) => {
    deploy("image: 'ok:1'");
    if (hasChange) {
      const live = s.live("s_db");
      const changed = structuredClone(live.spec);
      changed.TaskTemplate.ContainerSpec.Env = ["A=1"];
      s.apply([updateAction(s.view, live, changed, { version: live.version, nowMs: s.nowMs() })]);
      s.run(20);
    }
    deploy("image: 'crash:1'", ["/data"]);
    expect([s.outcomes(), kept(), isStateful(spec())]).toEqual([
      "converged failed converged",
      ["/data"],
      true,
    ]);
  },
);

test("a rollback drops a volume that only the failed image declares", () => {
  deploy("image: 'ok:1'", []);
  deploy("image: 'crash:1'", ["/app"]);
  expect([s.outcomes(), kept()]).toEqual(["converged failed converged", []]);
});

test("a deployment is refused if the task's node could not take over its data", () => {
  deploy("image: 'ok:1'");
  for (const { id } of s.view.nodes())
    s.apply([{ type: "update", table: "node", id, set: { level: 3 } }]);
  expect(() => deploy("image: 'ok:2'", ["/data"])).toThrow("first upgrade node");
});

test("a rollback to an older revision drops a volume that its image is known not to declare", () => {
  deploy("image: 'ok:1'");
  deploy("image: 'crash:1'", ["/app"], []);
  expect([s.outcomes(), kept()]).toEqual(["converged failed converged", []]);
});

test.each([1, 2])("failure_action does not take %d replicas back to an empty volume", (count) => {
  const settings = `deploy: {replicas: ${count}, update_config: {failure_action: rollback}}`;
  deploy(`image: 'ok:1', ${settings}`);
  deploy(`image: 'crash:1', ${settings}`, ["/data"], ["/data"]);
  expect([s.outcomes(), kept()]).toEqual(["converged failed converged", ["/data"]]);
});

test("the data stays mounted if the image moves its volume to the parent directory", () => {
  deploy("image: 'ok:1'", ["/pg/data"]);
  deploy("image: 'ok:2'", ["/pg"]);
  expect(kept()).toEqual(["/pg", "/pg/data"]);
});

test("the plan says that a service loses the mount which its image's volume replaces", () => {
  deploy("image: 'ok:1', volumes: ['/srv:/data']", ["/data"]);
  expect(deploy("image: 'ok:1'", ["/data"])).toContainEqual(
    expect.stringContaining("no longer mounts /srv at /data"),
  );
});

test.each([
  [["/pg"], ["/pg", "/pg/data"]],
  [[], ["/pg/data"]],
])("a running task's anonymous volume is kept if the new image declares %j", (paths, wanted) => {
  deploy("image: 'ok:1'");
  deploy("image: 'ok:2'", paths, ["/pg/data"]);
  expect(kept()).toEqual(wanted);
  expect([deploy("image: 'ok:2'", paths, paths), kept()]).toEqual([[], wanted]);
});

test("a manual rollback during an upgrade needs force if it cannot keep an image's volume", () => {
  deploy("image: 'ok:1'");
  deploy("image: 'ok:2'");
  for (const { id } of s.view.nodes())
    s.apply([{ type: "update", table: "node", id, set: { level: 3 } }]);
  const first = s.view.stackByName("s")?.revisions[0] ?? expect.unreachable();
  const more = { ...restoring(first), imageVolumes: new Map([["s_db", ["/data"]]]) };
  expect(() => s.deploy(first.model.services, {}, more)).toThrow("add --force");
  const { warnings } = s.deploy(first.model.services, {}, { ...more, mayLeaveData: true });
  expect(s.stack().revisions.at(-1)?.hasImageVolumes).toBeUndefined();
  expect([warnings, kept()]).toEqual([[expect.stringContaining("starts empty at /data")], []]);
});

/** Deploys as `shoal stack deploy` does, which reads no image. */
function deployStack(fields: string): void {
  const files = [{ name: "s.yaml", text: `services: {db: {network_mode: none, ${fields}}}` }];
  const { model } = composeToModel({ stack: "s", files, env: {}, contents: {} });
  s.deploy(model.services, {}, { files, model });
  s.settle();
}

test("a rollback to a revision of stack deploy keeps the volume, and so does that command", () => {
  deployStack("image: 'ok:1'");
  deploy("image: 'crash:1'", ["/data"]);
  expect([s.outcomes(), kept()]).toEqual(["converged failed converged", ["/data"]]);
  deployStack("image: 'ok:2'");
  expect([kept(), spec().UpdateConfig?.Order ?? "stop-first"]).toEqual([["/data"], "stop-first"]);
});

test("an update through Docker's API cannot drop the volume unnoticed", () => {
  deploy("image: 'ok:1'", ["/data"]);
  const next = structuredClone(spec());
  next.TaskTemplate.ContainerSpec.Mounts = [];
  expect(() => requireImageVolumes(spec(), next)).toThrow("would start empty at /data");
  next.TaskTemplate.ContainerSpec.Mounts = [{ Type: "volume", Target: "/data/" }];
  expect(() => requireImageVolumes(spec(), next)).not.toThrow();
});

test("a service does not return to the volume while it has newer data in an anonymous one", () => {
  deploy("image: 'ok:1', volumes: [/data]", ["/data"]);
  const [nodeId = "", name] = [s.view.nodes()[0]?.id, "s_db_data-bd4741-1"];
  const users = [{ serviceName: "s_db", slot: 1 }];
  const object = { id: `${nodeId}.${name}`, nodeId, name, hostname: "h", users };
  s.apply([{ type: "create", table: "volume", object }]);
  expect(() => deploy("image: 'ok:1'", ["/data"])).toThrow(`volume ${name} has older data`);
});

describe("the files in an anonymous volume", () => {
  const ANONYMOUS = "image: 'ok:1', volumes: [/data]";
  const NAMED = "image: 'ok:1', volumes: ['data:/data']";
  const tasks = () => s.view.tasksByService(s.live("s_db").id).filter(isTaskAlive);
  const isTakenOver = () => JSON.stringify(tasks()[0]?.spec).includes(TAKEOVER_LABEL);
  const saying = (text: string) => expect.stringContaining(text);

  test.each([
    [NAMED, []],
    ["image: 'ok:1'", ["/data"]],
  ])("move with %s, on their node", (fields, paths) => {
    deploy(ANONYMOUS, paths);
    const nodeId = tasks()[0]?.nodeId;
    expect(deploy(fields, paths)).toContainEqual(saying("at /data move into"));
    expect([isTakenOver(), tasks()[0]?.nodeId]).toEqual([true, nodeId]);
    const id = tasks()[0]?.id;
    expect([deploy(fields, paths), tasks()[0]?.id, s.outcomes()]).toEqual([
      [],
      id,
      "converged converged",
    ]);
  });

  test.each([
    ["volumes: ['data:/other']", "", "", "no volume is mounted"],
    ["volumes: ['/srv:/data']", "", "", "only a whole volume"],
    ["volumes: ['data:/data']", "replicas: 2,", "", "single replica"],
    ["volumes: ['data:/data']", "", `web: {network_mode: none, ${NAMED}}`, "s_web mounts s_data"],
  ])("are discarded only by a decision with %s %s %s", (volumes, settings, others, reason) => {
    deploy(ANONYMOUS, []);
    const change = (labels: string) =>
      deploy(
        `image: 'ok:1', ${volumes}, deploy: {${settings} labels: {${labels}}}`,
        [],
        [],
        others,
      );
    expect(() => change("")).toThrow(reason);
    expect(change("shoal.project.leave: 's_db:/data'")).toContainEqual(
      saying("discards the files"),
    );
    expect(isTakenOver()).toBe(false);
  });

  test("do not move into a volume that exists", () => {
    deploy(ANONYMOUS, []);
    const [nodeId = "", name] = [s.view.nodes()[0]?.id, "s_data"];
    const object = { id: `${nodeId}.${name}`, nodeId, name, hostname: "h", users: [] };
    s.apply([{ type: "create", table: "volume", object }]);
    expect(() => deploy(NAMED, [])).toThrow("volume s_data exists already");
  });

  test.each(["[]", "[/other]"])("are discarded with a warning by the volumes %s", (volumes) => {
    deploy(ANONYMOUS, []);
    expect(deploy(`image: 'ok:1', volumes: ${volumes}`, [])).toEqual([
      saying("discards the files in its anonymous volume at /data"),
    ]);
  });

  test("outlast the tasks that fail before they have moved", () => {
    deploy(ANONYMOUS, []);
    const id = tasks()[0]?.id ?? "";
    const { spec: named, version } = s.live("s_db");
    const next = structuredClone(named);
    next.Labels = { ...next.Labels, "shoal.stateful": "true" };
    next.UpdateConfig = { Parallelism: 1, MaxFailureRatio: 0, Order: "stop-first" };
    const VolumeOptions = { Labels: { [TAKEOVER_LABEL]: "true" } };
    Object.assign(next.TaskTemplate.ContainerSpec, {
      Image: "missing:1",
      Mounts: [{ Type: "volume", Source: "s_data", Target: "/data", VolumeOptions }],
    });
    s.apply([updateAction(s.view, s.live("s_db"), next, { version, nowMs: s.nowMs() })]);
    s.run(300);
    expect(s.view.task(id)).toBeDefined();
  });

  test("are not left behind by the rollback of the deployment that has moved them", () => {
    deploy(ANONYMOUS, []);
    deploy("image: 'crash:1', volumes: ['data:/data']", []);
    expect(spec().TaskTemplate.ContainerSpec.Mounts).toMatchObject([{ Source: "s_data" }]);
    expect(s.outcomes()).toBe("converged failed converged");
  });

  test("are not left behind by a rollback to manual changes", () => {
    deploy(ANONYMOUS, []);
    const { spec: live, version } = s.live("s_db");
    const next = structuredClone(live);
    next.TaskTemplate.ContainerSpec.Env = ["HOT=fix"];
    s.apply([updateAction(s.view, s.live("s_db"), next, { version, nowMs: s.nowMs() })]);
    s.run(120);
    deploy("image: 'crash:1', volumes: ['data:/data']", []);
    expect([s.outcomes(), isStateful(spec())]).toEqual(["converged failed converged", true]);
    expect(spec().TaskTemplate.ContainerSpec).toMatchObject({
      Env: ["HOT=fix"],
      Mounts: [{ Source: "s_data" }],
    });
  });

  test.each(["crash:1", "missing:1"])("are not left by a user's rollback from %s", (image) => {
    const labels = "deploy: {labels: {shoal.stateful: 'true'}}";
    deploy(`${ANONYMOUS}, ${labels}`, []);
    deploy(`image: '${image}', volumes: ['data:/data'], ${labels}`, [], [], "", "keep");
    const first = s.stack().revisions[0] ?? expect.unreachable();
    const rollBack = () => s.deploy([], { onFailure: "keep" }, restoring(first));
    expect(rollBack).toThrow("volume s_data");
    const service = s.live("s_db");
    const options = { version: service.version, nowMs: s.nowMs() };
    expect(() => rollbackAction(s.view, service, options)).toThrow("s_data");
  });

  test.each([
    [NAMED, []],
    ["image: 'ok:1'", ["/data"]],
  ])("replace those of %s with a warning", (fields, paths) => {
    deploy(fields, paths);
    expect(deploy(ANONYMOUS, paths)).toContainEqual(saying("no longer mounts volume"));
  });

  test("are named in a warning as on their node", () => {
    deploy("image: 'ok:1'", ["/data"]);
    expect(deploy(ANONYMOUS, ["/data"])).toContainEqual(
      expect.stringMatching(/no longer mounts volume s_db_[\w-]+-1,/),
    );
  });
});
