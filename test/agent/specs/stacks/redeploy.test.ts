/** Plans of Compose files against services that already exist. */
import { expect, test } from "bun:test";
import { composeToModel } from "../../../../agent/specs/stacks/compose/compose.ts";
import type { StackModel } from "../../../../agent/specs/stacks/compose/model.ts";
import { createFakePorts, makeTask } from "../../api/fake-ports.ts";
import { planModel } from "../../client/project/plan-project.ts";
import { compose, fileOf } from "./compose/compose-of.ts";

async function deployed(model: StackModel) {
  const ports = createFakePorts("/nowhere");
  await ports.propose(planModel(ports, "s", model).actions);
  return ports;
}

test("an omitted replica count is kept in a project, and reset with a warning in a stack", async () => {
  const ports = await deployed(compose(fileOf("scale: 3")).model);
  expect(planModel(ports, "s", compose(fileOf("")).model).warnings).toEqual([
    expect.stringContaining("service s_web goes from 3 replicas to 1"),
  ]);
  const files = [{ name: "a", text: fileOf("user: me") }];
  const project = { Files: ["a"], Profiles: [], Paths: {} };
  const { model } = composeToModel({ stack: "s", files, env: {}, contents: {}, project });
  await ports.propose(planModel(ports, "s", model).actions);
  expect(ports.rows.serviceByName("s_web")?.spec.Mode).toEqual({ Replicated: { Replicas: 3 } });
  expect(ports.rows.stackByName("s")?.revisions.at(-1)?.model.services[0]?.Mode).toEqual({
    Replicated: {},
  });
});

test("a project that keeps scaled replicas warns that they do not share their data", async () => {
  const modelOf = (more: string) => {
    const text = `services: {web: {image: nginx, volumes: ["data:/data"], ${more}}}\nvolumes: {data: {}}`;
    const project = { Files: ["a"], Profiles: [], Paths: {} };
    const files = [{ name: "a", text }];
    return composeToModel({ stack: "s", files, env: {}, contents: {}, project }).model;
  };
  const warningsAfter = async (more: string) =>
    planModel(await deployed(modelOf(more)), "s", modelOf("")).warnings.join("\n");
  expect(await warningsAfter("scale: 2")).toContain("do not share s_data");
  expect(await warningsAfter("scale: 1")).not.toContain("do not share");
});

test("replicas are not said to share a volume that is named after their slots", () => {
  const warningsOf = (name: string) => {
    const text = `services: {web: {image: nginx, scale: 2, volumes: ["data:/data"]}}\nvolumes: {data: {name: "${name}"}}`;
    const project = { Files: ["a"], Profiles: [], Paths: {} };
    const files = [{ name: "a", text }];
    return composeToModel({ stack: "s", files, env: {}, contents: {}, project }).warnings.join();
  };
  expect(warningsOf("data")).toContain("do not share data");
  expect(warningsOf("data{{.Task.Slot}}")).not.toContain("do not share");
});

test("a changed mode is refused with the command that allows it", async () => {
  const ports = await deployed(compose(fileOf("")).model);
  const { model } = compose(fileOf("deploy: {mode: replicated-job}"));
  expect(() => planModel(ports, "s", model)).toThrow('run "docker service rm s_web"');
  const service = ports.rows.serviceByName("s_web") ?? expect.unreachable();
  const object = { ...makeTask(service, "old"), keepsVolumes: "always" } as const;
  await ports.propose([{ type: "create", table: "task", object }]);
  expect(() => planModel(ports, "s", model)).toThrow("would be deleted with its tasks");
});

test("one deployment can reverse a dependency, but not close a cycle through another stack", async () => {
  const modelOf = (needs: Record<string, string[]>) => {
    const entries = Object.entries(needs).map(([name, depends_on]) => [
      name,
      { image: "nginx", depends_on },
    ]);
    return compose(JSON.stringify({ services: Object.fromEntries(entries) })).model;
  };
  const ports = await deployed(modelOf({ api: [], web: ["api"] }));
  const { changes } = planModel(ports, "s", modelOf({ api: ["web"], web: [] }));
  expect(changes.filter(({ action }) => action === "update")).toHaveLength(2);
  const waitingFor = (name: string) => fileOf(`deploy: {labels: {shoal.depends-on: ${name}}}`);
  const files = [{ name: "a", text: waitingFor("s_web") }];
  const other = composeToModel({ stack: "t", files, env: {}, contents: {} });
  await ports.propose(planModel(ports, "t", other.model).actions);
  expect(() => planModel(ports, "s", compose(waitingFor("t_web")).model)).toThrow(
    "s_web waits for t_web waits for s_web",
  );
});

test("secrets and configs with the names that docker stack deploy gives are reused until their data changes", async () => {
  // With digests, a-0 sorts before a.
  const modelOf = (name: (key: string) => string, PASSWORD: string) =>
    compose(
      fileOf(
        "configs: [a, a-0]\nsecrets: [p]",
        `configs: {a: {content: x${name("a")}}, a-0: {content: y${name("a-0")}}}\nsecrets: {p: {environment: PASSWORD${name("p")}}}`,
      ),
      { env: { PASSWORD } },
    ).model;
  const ports = await deployed(modelOf((key) => `, name: s_${key}`, "1"));
  const changesTo = (password: string) =>
    planModel(
      ports,
      "s",
      modelOf(() => "", password),
    )
      .changes.filter(({ action }) => action !== "keep")
      .map(({ action, kind }) => `${action} ${kind}`);
  expect(changesTo("1")).toEqual([]);
  expect(changesTo("2")).toEqual(["create secret", "update service"]);
});

test.each([
  [[fileOf("volumes: ['./data:/data']")], "./data is the path /app/data on the node"],
  [[fileOf("command: a && b")], "would split the command differently"],
  [
    [fileOf("networks: {default: {aliases: [a]}}"), fileOf("networks: {default: {aliases: [b]}}")],
    "would merge the files to a different value",
  ],
])("a stack warns where Compose would read %j differently", (texts, warning) => {
  expect(compose(texts, { env: { PWD: "/app" } }).warnings).toEqual([
    expect.stringContaining(warning),
  ]);
});

test("!reset without an earlier value sets nothing, and devices are merged by target", () => {
  const { model } = compose([
    fileOf("devices: ['/dev/a:/dev/z']"),
    fileOf("devices: ['/dev/b:/dev/z']\nenvironment: {A: !reset null}"),
  ]);
  const { Env, Shoal } = model.services[0]?.TaskTemplate.ContainerSpec ?? {};
  expect(Env).toBeUndefined();
  expect(Shoal?.Devices).toMatchObject([{ PathOnHost: "/dev/b" }]);
});

test("the plan warns that a command does not expand a secret", () => {
  const warningsOf = (word: string) => {
    const text = fileOf(
      `secrets: [pw]\ncommand: [redis-server, '${word}']`,
      "secrets: {pw: {file: pw}}",
    );
    const { model } = compose(text, { contents: { pw: btoa("hush") } });
    return planModel(createFakePorts("/nowhere"), "s", model).warnings.join("\n");
  };
  expect(warningsOf('{{secret "pw"}}')).toContain("stays literal text");
  expect(warningsOf("/run/secrets/pw")).toBe("");
});

test.each([
  ["hush\0", "is not text"],
  ["hush\xff", "is not text"],
  ["hush".repeat(32_768), "fewer than 131072 bytes"],
])("the plan refuses a secret that cannot be a variable (%#)", (data, error) => {
  const plan = (more: string) => {
    const text = fileOf(`secrets: [pw]\n${more}`, "secrets: {pw: {file: pw}}");
    const { model } = compose(text, { contents: { pw: btoa(data) } });
    return () => planModel(createFakePorts("/nowhere"), "s", model);
  };
  expect(plan("")).not.toThrow();
  const asVariable = plan(`environment: {A: '{{secret "pw"}}'}`);
  expect(asVariable).toThrow(error);
  expect(asVariable).not.toThrow("hush");
});
