import { expect, test } from "bun:test";
import { composeFile, load, useProjects } from "../../client/project/project-dir.ts";
import { createScenario } from "./scenario.ts";

const write = useProjects();

test("a deployment runs a job again where the reader of its volume has failed over", () => {
  const s = createScenario();
  const awaits = { assets: { condition: "service_completed_successfully" } };
  const services = {
    assets: { image: "done:1", volumes: ["out:/out"] },
    front: { image: "ok:1", volumes: ["out:/out:ro"], depends_on: awaits },
  };
  const { model } = load(write(composeFile(services, { name: "s", volumes: { out: {} } })));
  const deploy = () => {
    const { isChange } = s.deploy([], {}, { model });
    s.settle();
    return isChange;
  };
  expect([deploy(), deploy()]).toEqual([true, false]);
  const nodeIds = () => s.view.tasksByService(s.live("s_assets").id).map(({ nodeId }) => nodeId);
  const { id, status } = s.view.node(nodeIds()[0] ?? "") ?? expect.unreachable();
  s.apply([{ type: "update", table: "node", id, set: { status: { ...status, state: "down" } } }]);
  s.run(60);
  expect([deploy(), deploy()]).toEqual([true, false]);
  expect(nodeIds()).toContain(id === "n1" ? "n2" : "n1");
});
