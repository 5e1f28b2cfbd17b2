import { expect, test } from "bun:test";
import { createHash } from "node:crypto";
import { neededContents } from "../../../../../agent/specs/stacks/compose/compose.ts";
import { REFERENCED_FILES_BYTES_MAX } from "../../../../../agent/specs/stacks/compose/environment.ts";
import { base64, compose, containerOf, fileOf, problemsOf } from "./compose-of.ts";

const LABELS = { "com.docker.stack.namespace": "s" };
const digest = (...parts: string[]) => {
  const hash = createHash("sha256");
  for (const part of parts) hash.update(part);
  return hash.digest("hex").slice(0, 10);
};

test("a secret's name includes a digest of its data, and its file is named after the key", () => {
  const top = "secrets:\n  a: {file: ./a, labels: [x=y]}\n";
  const contents = { "./a": base64("data") };
  const { model } = compose(fileOf("secrets: [a]", top), { contents });
  const Name = `s_a-${digest("data")}`;
  expect(model.secrets).toEqual([{ Name, Labels: { x: "y", ...LABELS }, Data: base64("data") }]);
  expect(containerOf("secrets: [a]", top, { contents }).Secrets).toEqual([
    { File: { Name: "a", UID: "0", GID: "0", Mode: 0o444 }, SecretID: "", SecretName: Name },
  ]);
  const other = compose(fileOf("secrets: [a]", top), { contents: { "./a": base64("other") } });
  expect(other.model.secrets[0]?.Name).toBe(`s_a-${digest("other")}`);
});

test("the digest covers the template driver, and an explicit name is used unchanged", () => {
  const top =
    "configs:\n  t: {content: x, template_driver: golang}\n  n: {content: x, name: mine}\n  p: {content: x}\n";
  const { model } = compose(fileOf("", top));
  expect(model.configs).toEqual([
    { Name: "mine", Labels: LABELS, Data: base64("x") },
    { Name: `s_p-${digest("x")}`, Labels: LABELS, Data: base64("x") },
    {
      Name: `s_t-${digest("x", "\0golang")}`,
      Labels: LABELS,
      Templating: { Name: "golang" },
      Data: base64("x"),
    },
  ]);
});

test("a secret cannot have inline content, because Compose files are stored and shown", () => {
  expect(problemsOf(fileOf("secrets: [a]", "secrets:\n  a: {content: hush}\n")).join()).toContain(
    "secrets.a.content: inline content is not allowed for secrets",
  );
});

test("data can come from interpolated content or from an environment variable", () => {
  const top = "configs:\n  c: {content: 'a=${A}'}\nsecrets:\n  e: {environment: A}\n";
  const { model } = compose(fileOf("", top), { env: { A: "1" } });
  expect(model.configs[0]?.Data).toBe(base64("a=1"));
  expect(model.secrets[0]?.Data).toBe(base64("1"));
});

test("external secrets and configs keep their names, and are required only if used", () => {
  const top =
    "secrets:\n  a: {external: true}\n  b: {external: {name: other}}\n  c: {external: true}\nconfigs:\n  d: {external: true, name: dd}\n";
  const lines =
    "secrets:\n  - {source: a, target: /x, uid: 5, gid: '6', mode: '0400'}\n  - b\nconfigs: [d]";
  const { model } = compose(fileOf(lines, top));
  expect(model.externals).toEqual({ networks: [], secrets: ["a", "other"], configs: ["dd"] });
  expect(model.services[0]?.TaskTemplate.ContainerSpec.Secrets).toEqual([
    { File: { Name: "/x", UID: "5", GID: "6", Mode: 0o400 }, SecretID: "", SecretName: "a" },
    { File: { Name: "b", UID: "0", GID: "0", Mode: 0o444 }, SecretID: "", SecretName: "other" },
  ]);
});

test("environment overrides env_file, and empty variables come from the client", () => {
  const lines =
    "env_file: [one, {path: two, required: false}, {path: three, required: false}]\nenvironment: {C: own, F: }";
  const contents = {
    one: base64("# c\nA=1\n B=x \nC=1\nD\nE\n"),
    two: base64('\uFEFFA="2"\r\nG=\n'),
  };
  const env = { D: "called", F: "called", G: "called" };
  expect(containerOf(lines, "", { contents, env }).Env).toEqual([
    'A="2"',
    "B=x ",
    "C=own",
    "D=called",
    "F=called",
    "G=called",
  ]);
  expect(compose(fileOf(lines), { contents, env }).warnings).toEqual([
    expect.stringContaining("the value of B is used literally; Compose and shoal deploy would"),
    expect.stringContaining("the quotes around the value of A become part of the value"),
    expect.stringContaining("the empty variable G takes its value from your environment"),
  ]);
});

test.each([
  ["is not UTF-8", btoa("A=\xff"), /env_file.path is "one": the file is not valid UTF-8/],
  ["has a NUL", btoa("A=1\nB=\0"), /line 2 of the file contains a NUL/],
  ["is larger than all may be", "A".repeat(REFERENCED_FILES_BYTES_MAX * 2), /exceed 2097152 bytes/],
])("an env_file that %s is rejected", (_what, one, problem) => {
  expect(problemsOf(fileOf("env_file: one"), { contents: { one } })[0]).toMatch(problem);
});

test("an env_file counts towards the limit once per service", () => {
  const one = base64(`A=${"x".repeat(REFERENCED_FILES_BYTES_MAX / 2)}`);
  const twice = "services:\n  a: {image: x, env_file: one}\n  b: {image: x, env_file: one}\n";
  expect(problemsOf(twice, { contents: { one } })[0]).toMatch(
    /services\.b\.env_file.* env_file and label_file contents exceed/,
  );
  expect(containerOf("env_file: one", "", { contents: { one } }).Env).toHaveLength(1);
});

test("labels overrides label_file", () => {
  const contents = { l: base64("a=1\nb=1\n") };
  expect(containerOf("label_file: l\nlabels: {b: 2}", "", { contents }).Labels).toEqual({
    a: "1",
    b: "2",
    ...LABELS,
  });
});

test("neededContents() lists each env, label, secret and config file once", () => {
  const top =
    "secrets:\n  a: {file: '${DIR}/a'}\n  b: {external: true}\nconfigs:\n  c: {file: ./c}\n  d: {file: ./c}\n";
  const text = fileOf("env_file: ./e\nlabel_file: [l]\nports: [nonsense]", top);
  const files = [
    { name: "a.yml", text },
    { name: "b.yml", text: "services: {web: {env_file: [{path: f}]}}" },
  ];
  expect(neededContents({ files, env: { DIR: "/x" } })).toEqual(["./e", "f", "l", "/x/a", "./c"]);
});

test.each([
  ["secrets: {a: {file: ./no}}", 'secrets.a.file is "./no": the file does not exist'],
  [
    "secrets: {a: {environment: NO}}",
    'secrets.a.environment is "NO": the environment variable is not set',
  ],
  ["secrets: {a: }", "secrets.a: the secret has no data: set exactly one of file"],
  ["configs: {a: {file: x, content: y}}", "configs.a: the config has both file and content"],
  [
    "configs: {a: {file: x, external: true}}",
    "configs.a: file has no effect on an external resource",
  ],
  ["secrets: {a: {driver: x}}", "secrets.a.driver: secret drivers are not supported"],
  [
    `configs: {a: {name: ${"b".repeat(70)}, content: x}}`,
    "is longer than 64 characters: set a shorter one",
  ],
])("rejects %s", (top, problem) => {
  expect(problemsOf(fileOf("", top)).join("\n")).toContain(problem);
});

test("long names are truncated before the digest and stay unique", () => {
  const keys = ["a", "b"].map((end) => `${"long_".repeat(11)}${end}`);
  const top = `configs:\n${keys.map((key) => `  ${key}: {content: x}\n`).join("")}`;
  const names = compose(fileOf("", top)).model.configs.map(({ Name }) => Name);
  expect(new Set(names).size).toBe(2);
  for (const name of names) expect(name).toMatch(/^s_(long_)+\w*-[0-9a-f]{10}$/);
  for (const name of names) expect(name.length).toBeLessThanOrEqual(64);
});

test("an empty secret gets a warning", () => {
  const file = fileOf("", "secrets: {a: {environment: A}, b: {file: ./b}}\n");
  const { warnings } = compose(file, { env: { A: "" }, contents: { "./b": base64("\n") } });
  expect(warnings.filter((it) => it.includes("the secret is empty"))).toHaveLength(2);
});
