import { expect, test } from "bun:test";
import { createFakePorts } from "../../api/fake-ports.ts";
import { planModel } from "../../client/project/plan-project.ts";
import { composeFile, type Files, load, useProjects } from "../../client/project/project-dir.ts";

const write = useProjects();
type Options = { files?: Files; leave?: string; hasBundles?: boolean };

/** Returns a function that deploys one service for each mount, and returns the refusal or "". */
function start() {
  const ports = createFakePorts("/nowhere");
  return async (mounts: string, { files, leave = "", hasBundles = true }: Options = {}) => {
    const deploy = { labels: { "shoal.project.leave": leave } };
    const services = mounts
      .split(" ")
      .map((it, at) => [`s${at}`, { volumes: [it], deploy }] as const);
    const directory = write({ ...composeFile(Object.fromEntries(services)), ...files });
    const { model, paths } = load(directory, {}, hasBundles);
    try {
      await ports.propose(planModel(ports, "shop", model, paths).actions);
      return "";
    } catch (error) {
      return String(error);
    }
  };
}
const leaveIn = (refusal: string) => /leave=(\S+)/.exec(refusal)?.[1] ?? "";

test.each<[string, string, Files]>([
  ["./d:/d", "./d:/d ./d/sub:/s:ro", {}],
  ["./d:/d ./d/sub:/s:ro", "./d:/d", {}],
  ["./d:/d", "./d/sub:/d/sub", {}],
  ["./d/sub:/d/sub", "./d:/d", {}],
  [".:/app", ".:/app ./d:/d", {}],
  ["./d:/d", "./d:/d ./d/f:/f:rw", { "d/f": "1" }],
  ["./d:/d", "./d:/d:ro", { "d/f": "1" }],
  ["./f:/f:rw", "./f:/f", { f: "1" }],
  ["./moved-d:/d", "../moved-d:/d", {}],
  ["./db/d:/d", "./d:/d", {}],
])("a change from %s to %s needs the label, once", async (before, after, files) => {
  const deploy = start();
  expect(await deploy(before, { files })).toBe("");
  const refusal = await deploy(after, { files });
  expect(refusal).toContain("would lose sight of any data");
  expect(await deploy(after, { files, leave: leaveIn(refusal) })).toBe("");
  expect(await deploy(after, { files })).toBe("");
});

test.each([
  ["./d:/d", "./d:/d:ro"],
  ["./d:/d", "./d:/d ./d:/s:ro"],
  ["./d:/d", "./d2:/d"],
  ["./d:/d", "./old:/d"],
  ["./d/sub:/s", "./d/sub:/s ./d:/d"],
  ["./d:/d ./d/sub:/s:ro", "./d:/d ./d/sub:/d/sub:rw"],
  ["./d:/d:ro", "./d:/d:ro ./d/sub:/s"],
])("a change from %s to %s is deployed", async (before, after) => {
  const deploy = start();
  expect([await deploy(before), await deploy(after)]).toEqual(["", ""]);
});

test("a forgotten label does not accept the reverse change", async () => {
  const deploy = start();
  await deploy("./d:/d");
  const leave = leaveIn(await deploy("./d:/d ./d/sub:/s"));
  await deploy("./d:/d ./d/sub:/s", { leave });
  expect(await deploy("./d:/d", { leave })).toContain("would become a part of ./d");
});

test("a project that version 0.3.0 has deployed is accepted unchanged", async () => {
  const deploy = start();
  const [mounts, files] = ["./d:/d ./d/f:/f:rw ./d/sub:/s ./r:/r:ro", { "d/f": "1", "r/a": "1" }];
  expect(await deploy(mounts, { files, hasBundles: false })).toBe("");
  expect(await deploy(mounts, { files })).toBe("");
});

test("a read-only directory does not lose all its files unasked", async () => {
  const deploy = start();
  await deploy("./site:/s:ro", { files: { "site/index.html": "1" } });
  expect(await deploy("./site:/s:ro")).toContain("would lose all files of ./site");
  expect(await deploy("./site:/s:ro", { leave: "./site" })).toBe("");
});
