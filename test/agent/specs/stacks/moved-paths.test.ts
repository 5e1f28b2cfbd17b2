import { expect, test } from "bun:test";
import { projectVolumesOf } from "../../../../agent/specs/stacks/shared-files.ts";
import { volumeId } from "../../../../core/objects/volume.ts";
import { createFakePorts } from "../../api/fake-ports.ts";
import { planModel } from "../../client/project/plan-project.ts";
import { composeFile, type Files, load, useProjects } from "../../client/project/project-dir.ts";

const write = useProjects();
type Options = {
  files?: Files;
  leave?: string;
  hasBundles?: boolean;
  name?: string;
  callerStacks?: string[];
};

/** Returns a function that deploys one service for each mount, and returns the refusal or "". */
function start() {
  const ports = createFakePorts("/nowhere");
  const warnings: string[] = [];
  const deployMounts = async (mounts: string, options: Options = {}) => {
    const { files, leave = "", hasBundles = true, name = "shop", callerStacks } = options;
    const deploy = { labels: { "shoal.project.leave": leave } };
    const services = mounts
      .split(" ")
      .map((it, at) => [`s${at}`, { volumes: it ? [it] : [], deploy }] as const);
    const directory = write({ ...composeFile(Object.fromEntries(services)), ...files });
    const { model, paths } = load(directory, { name }, hasBundles);
    try {
      const plan = planModel(ports, name, model, paths, callerStacks);
      warnings.splice(0, Infinity, ...plan.warnings.filter((it) => !it.startsWith("service ")));
      await ports.propose(plan.actions);
    } catch (error) {
      return String(error);
    }
    // Records the volumes, as the node's report does.
    for (const spec of model.services)
      for (const { name: volume, isWritable, path } of projectVolumesOf(spec)) {
        if (ports.rows.volumesByName(volume).length > 0) continue;
        const user = { serviceName: spec.Name, slot: 1 };
        const users = [isWritable ? user : { ...user, isReader: true as const }];
        const copy = {
          nodeId: "n1",
          hostname: "n1",
          name: volume,
          stack: name,
          users,
          projectPath: path,
        };
        const object = { id: volumeId(copy), ...copy };
        await ports.propose([{ type: "create", table: "volume", object }]);
      }
    return "";
  };
  const remove = async (name = "shop") => {
    const services = ports.rows.services().filter(({ spec }) => spec.Name.startsWith(`${name}_`));
    await ports.propose([
      ...services.map(({ id }) => ({ type: "remove", table: "service", id }) as const),
      { type: "remove", table: "stack", id: ports.rows.stackByName(name)?.id ?? "" },
    ]);
  };
  return Object.assign(deployMounts, { remove, warnings });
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

const LONG = "./a-directory-with-a-long-name/data";
const TWO_STEPS: [string, string, Files][] = [
  ["./d:/d", "./d/sub:/d/sub", {}],
  ["./d/my_sub:/d/sub", "./d:/d", {}],
  ["./d/a_sub_with_many_words:/d/sub", "./d:/d", {}],
  [".:/app", "./d:/d", {}],
  ["./d:/d", "./db/d:/d", {}],
  ["./db/d:/d", "./d:/d", {}],
  ["../moved-d:/d", "./moved-d:/d", {}],
  ["./moved-d:/d", "../moved-d:/d", {}],
  [`${LONG}:/d`, `${LONG}/sub:/d`, {}],
  ["./d:/d", "./d:/d:ro", { "d/f": "1" }],
];

test.each(TWO_STEPS)("%s, no mount and then %s needs the label, once", async (from, to, files) => {
  const deploy = start();
  expect([await deploy(from, { files }), await deploy("")]).toEqual(["", ""]);
  const refusal = await deploy(to, { files });
  expect(refusal).toContain("would lose sight of any data");
  expect(await deploy(to, { files, leave: leaveIn(refusal) })).toBe("");
  for (const mounts of [to, "", to]) expect(await deploy(mounts, { files })).toBe("");
});

test.each(TWO_STEPS)("%s, a removal and then %s needs the label", async (from, to, files) => {
  const deploy = start();
  await deploy(from, { files });
  await deploy.remove();
  const refusal = await deploy(to, { files });
  expect(refusal).toContain("would lose sight of any data");
  expect(await deploy(to, { files, leave: leaveIn(refusal) })).toBe("");
  expect(await deploy(to, { files })).toBe("");
});

test.each([
  ["./d:/d ./d/sub:/s", "./d:/d ./d/sub:/s"],
  ["./d:/d", "./other:/d"],
  ["./d:/d", " ./cache/d:/d"],
  ["./d:/d:ro", "./d/sub:/d"],
])("%s, a removal and then %s is deployed", async (from, to) => {
  const deploy = start();
  await deploy(from);
  await deploy.remove();
  expect(await deploy(to)).toBe("");
});

test("a project whose stack was removed is warned once under another name", async () => {
  const deploy = start();
  await deploy("./d:/d");
  await deploy.remove();
  expect(await deploy("./d:/d", { name: "store" })).toBe("");
  expect(deploy.warnings).toEqual([expect.stringContaining('"name: shop"')]);
  expect([await deploy("./d:/d", { name: "store" }), deploy.warnings]).toEqual(["", []]);
});

test("further stacks of a project are deployed with a warning, also after one was removed", async () => {
  const deploy = start();
  await deploy("./d:/d");
  for (const name of ["staging", "preview"]) {
    expect(await deploy("./d:/d", { name })).toBe("");
    expect(deploy.warnings).toEqual([expect.stringContaining("./d gets a new volume")]);
    await deploy.remove(name);
  }
  await deploy("./d:/d", { name: "store" });
  expect(deploy.warnings).toEqual([expect.stringMatching(/"name: (staging|preview)"/)]);
});

test("another service's volume, or one outside the user's stacks, is not mentioned", async () => {
  const deploy = start();
  await deploy("./d:/d");
  await deploy.remove();
  expect([await deploy(" ./d:/d", { name: "blog" }), deploy.warnings]).toEqual(["", []]);
  const scoped = { name: "store", callerStacks: ["store"] };
  expect([await deploy("./d:/d", scoped), deploy.warnings]).toEqual(["", []]);
});
