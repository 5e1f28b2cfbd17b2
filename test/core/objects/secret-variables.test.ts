import { expect, test } from "bun:test";
import { containerPlan } from "../../../agent/runtime/reconciler/container-spec.ts";
import { projectToModel } from "../../../agent/specs/stacks/compose/compose.ts";
import { hasSecretVariables, refuseLoggedSecrets } from "../../../core/objects/secret-variables.ts";
import type { Secret } from "../../../core/objects/secret.ts";
import { expandVariable, sampleTemplateContext } from "../../../core/objects/template.ts";
import { aSecret, aSettings, aTask } from "../../agent/runtime/reconciler/wanted.ts";

const asTemplate = (it: Secret): Secret => ({
  ...it,
  spec: { ...it.spec, Templating: { Name: "golang" } },
});

function plan(Env: string[], ...secrets: Secret[]) {
  const Secrets = secrets.map(({ id, spec }) => ({ SecretID: id, File: { Name: spec.Name } }));
  return containerPlan({
    task: aTask("t1", { container: { Env, Secrets } }),
    settings: aSettings(),
    platform: { architecture: "x86_64", os: "linux" },
    networks: new Map(),
    secrets: new Map(secrets.map((it) => [it.id, it])),
    configs: new Map(),
    dockerNetworkName: () => "",
    filesDir: "/tasks/t1",
  });
}

test("a variable gets a secret's text, without the final line break and without expanding it", () => {
  const { body } = plan(
    ['A={{secret "db"}}', 'B=pg://u:{{secret "db" | urlquery}}@db', 'C={{secret "pem"}}'],
    aSecret("s1", "db", "p @{{x}}\r\n"),
    aSecret("s2", "pem", "a\nb\n\n"),
  );
  expect(body.Env).toEqual(["A=p @{{x}}", "B=pg://u:p%20%40%7B%7Bx%7D%7D@db", "C=a\nb\n"]);
});

test("variables and templated secrets can read each other, without a cycle", () => {
  const { body, files } = plan(
    ["USER=u", 'A={{secret "login"}}'],
    asTemplate(aSecret("s1", "login", '{{env "USER"}}{{env "A"}}:pw')),
    asTemplate(aSecret("s2", "conf", 'login {{env "A"}}')),
  );
  expect(body.Env).toEqual(["USER=u", "A=u:pw"]);
  expect(Buffer.from(files[1]?.content ?? []).toString()).toBe("login u:pw");
});

test.each([
  ['{{secret "db"}}', "hush\0", "is not text"],
  ['{{secret "db"}}', "hush".repeat(40_000), "fewer than 131072 bytes"],
  ['{{secret "other"}}', "hush", 'no secret with the target "other"'],
  ['{{secret (secret "db")}}', "hush", "no secret with the target that it names"],
  ['{{index 1 (secret "db")}}', "hush", "Cannot expand template in variable A"],
])(
  "the task is rejected for %s, and the error does not show the secret (%#)",
  (text, data, error) => {
    const attempt = () => plan([`A=${text}`], aSecret("s1", "db", data));
    expect(attempt).toThrow(error);
    expect(attempt).not.toThrow("hush");
  },
);

test("a node without the function rejects the task", () => {
  expect(() => expandVariable('A={{secret "db"}}', sampleTemplateContext())).toThrow(
    "unknown function",
  );
});

test("only a call counts as a variable from a secret", () => {
  const has = (line: string) => hasSecretVariables({ Env: [line] });
  expect(['A={{"db" | secret}}', 'A={{if .Task.Slot}}{{secret "db"}}{{end}}'].map(has)).toEqual([
    true,
    true,
  ]);
  expect(['A={{"{{"}} secret "db"}}', "secret={{.Task.Slot}}"].map(has)).toEqual([false, false]);
});

test.each([
  ['{{secret "db"}}', true],
  ['{{ "mine" | secret }}', true],
  ['{{urlquery (secret "mine")}}', true],
  ["pg://u:{{ secret 'db' }}@db", true],
  ["{{secret db}}", true],
  ["{{ secret }}", false],
  ['{{ with secret "db" }}', false],
  ['{{ secret "kv/db" }}', false],
])("in a project, %s is a template: %p", (value, isTemplate) => {
  const secrets = value.includes("mine") ? ["mine"] : undefined;
  const web = { image: "web", environment: { A: value }, secrets };
  const file = JSON.stringify({ services: { web }, secrets: { mine: { external: true } } });
  const { result } = projectToModel({
    files: ["compose.yaml"],
    profiles: [],
    stack: "shop",
    env: () => undefined,
    text: () => file,
    contents: () => undefined,
    path: () => expect.unreachable(),
  });
  const { Env } = result.model.services[0]?.TaskTemplate.ContainerSpec ?? {};
  expect(Env?.[0] === `A=${value}`).toBe(isTemplate);
});

test("log options may not select a variable that comes from a secret", () => {
  const ContainerSpec = { Image: "app", Env: ['A={{secret "db"}}', "B=b"] };
  const check = (Options: Record<string, string>) => () =>
    refuseLoggedSecrets({ ContainerSpec, LogDriver: { Name: "json-file", Options } });
  expect(check({ env: "B,A" })).toThrow("could reveal variable A");
  expect(check({ "env-regex": "." })).toThrow("could reveal variable A");
  expect(check({ env: "B" })).not.toThrow();
});
