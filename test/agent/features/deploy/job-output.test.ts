import { expect, test } from "bun:test";
import { putVolume } from "../../../../core/operations/hand-over.ts";
import { composeFile, load, useProjects } from "../../client/project/project-dir.ts";
import { createScenario } from "./scenario.ts";

const write = useProjects();

function failOver() {
  const s = createScenario();
  const awaits = { assets: { condition: "service_completed_successfully" } };
  const deploy = (image = "done:1") => {
    const services = {
      assets: { image, volumes: ["out:/out"] },
      front: { image: "ok:1", volumes: ["out:/out:ro"], depends_on: awaits },
    };
    const { model } = load(write(composeFile(services, { name: "s", volumes: { out: {} } })));
    const { isChange } = s.deploy([], {}, { model });
    s.settle();
    return isChange;
  };
  expect([deploy(), deploy()]).toEqual([true, false]);
  const nodeIds = () => s.view.tasksByService(s.live("s_assets").id).map(({ nodeId }) => nodeId);
  const node = s.view.node(nodeIds()[0] ?? "") ?? expect.unreachable();
  const fail = () => {
    const status = { ...node.status, state: "down" } as const;
    s.apply([{ type: "update", table: "node", id: node.id, set: { status } }]);
    s.run(60);
  };
  return { s, node, deploy, fail, isRefilled: () => nodeIds().some((it) => it !== node.id) };
}

test("a job runs again, once, where the reader of its volume has failed over", () => {
  const { s, deploy, fail, isRefilled } = failOver();
  fail();
  expect([isRefilled(), s.live("s_assets").jobStatus?.iteration]).toEqual([true, 1]);
  expect(deploy()).toBe(false);
});

test("only a deployment runs it again if its copy has been replaced", () => {
  const { s, node, deploy, fail, isRefilled } = failOver();
  s.apply([putVolume(s.view, node, "s_out", { stale: { reason: "replaced" } })]);
  fail();
  expect(isRefilled()).toBe(false);
  expect([deploy(), deploy(), isRefilled()]).toEqual([true, false, true]);
});

test("a failover does not run the old migration that a rollback has restored", () => {
  const { s, deploy, fail, isRefilled } = failOver();
  deploy("done:2");
  s.rollBack();
  s.settle();
  expect(isRefilled()).toBe(false);
  fail();
  expect(isRefilled()).toBe(false);
  expect([deploy(), isRefilled()]).toEqual([true, true]);
});
