import { beforeEach, expect, test } from "bun:test";
import { composeToModel } from "../../../../agent/specs/stacks/compose/compose.ts";
import { restoring } from "../../../../agent/specs/stacks/plan-recovery.ts";
import { updateAction } from "../../../../agent/specs/validate/service-change.ts";
import { requireImageVolumes } from "../../../../agent/specs/validate/validate.ts";
import { imageVolumePaths } from "../../../../core/objects/local-data.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { createScenario } from "../../features/deploy/scenario.ts";

let s: ReturnType<typeof createScenario>;
beforeEach(() => {
  s = createScenario();
});

/** Deploys a project with the service `db`. Without `paths`, its image cannot be read. */
function deploy(fields: string, paths?: string[], running?: string[]): string[] {
  const files = [{ name: "compose.yaml", text: `services: {db: {network_mode: none, ${fields}}}` }];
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
  const { warnings } = s.deploy(model.services, { onFailure: "rollback" }, more);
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
