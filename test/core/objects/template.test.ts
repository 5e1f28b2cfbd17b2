import { describe, expect, test } from "bun:test";
import {
  expandTemplate,
  expandVariable,
  taskTemplateContext,
} from "../../../core/objects/template.ts";
import { aSettings, aTask } from "../../agent/runtime/reconciler/wanted.ts";

const node = { ...aSettings(), architecture: "x86_64", os: "linux" };
const task = aTask("t1", { serviceLabels: { tier: "db", "a.b": "dotted" } });
const context = taskTemplateContext(task, node);

describe("expandTemplate()", () => {
  test.each([
    ["plain", "plain"],
    ["{{.Service.Name}}-{{ .Task.Slot }}", "web-1"],
    ["{{.Service.ID}}/{{.Task.ID}}/{{.Task.Name}}", "service1/t1/web.1.t1"],
    ["{{.Node.ID}} {{.Node.Hostname}}", "node1 host1"],
    ["{{.Node.Platform.Architecture}} {{.Node.Platform.OS}}", "x86_64 linux"],
    ["{{.Service.Labels.tier}}", "db"],
    ['{{index .Service.Labels "a.b"}}', "dotted"],
    ['{{join "-" .Service.Name .Node.ID "x"}}', "web-node1-x"],
    ['{{"}}"}}', "}}"],
    ["a {{- .Service.Name -}} b", "awebb"],
    ["{{/* nothing */}}x", "x"],
    ['{{if eq .Service.Labels.tier "db"}}data{{else}}none{{end}}', "data"],
    ["{{range $key, $value := .Service.Labels}}{{$key}}:{{$value}} {{end}}", "a.b:dotted tier:db "],
    ['{{.Service.Name | printf "%s-%s" .Node.Hostname}}', "host1-web"],
  ])("expands %p to %p", (text, expected) => {
    expect(expandTemplate(text, context)).toBe(expected);
  });

  test.each([
    ["{{.Service.Nam}}", "unknown field: Nam"],
    ["a\nb{{.Service.Name", "at line 2, column 2: unclosed action"],
    ["{{if .Service.Name}}x", "missing {{end}}"],
    ["{{upper .Service.Name}}", "unknown function: upper"],
    ["{{}}", "empty command"],
    ["{{.constructor.name}}", "unknown field: constructor"],
    ["{{toString .Service.Name}}", "unknown function: toString"],
  ])("rejects %p: %s", (text, why) => {
    expect(() => expandTemplate(text, context)).toThrow(why);
  });

  test("does not quote the text around an invalid template", () => {
    const error = errorOf(() => expandTemplate("PASSWORD=hunter2 {{", context));
    expect(error).toContain("at line 1, column 18");
    expect(error).not.toContain("hunter2");
  });

  test.each([
    "{{hunter2",
    "{{hunter2}}",
    '{{"hunter2\\x"}}',
    "{{.hunter2}}",
    "{{.Service.hunter2}}",
    "{{.Service.Name hunter2}}",
    "{{join hunter2}}",
    "{{if hunter2}}",
    "{{hunter2|x}}",
    '{{index "a" "hunter2"}}',
  ])("reports only the secret's name and the position for %p in a payload", (template) => {
    const payload = `user\nhunter2 ${template}`;
    const error = errorOf(() =>
      expandTemplate(payload, { ...context, payloadOf: "secret db-password" }),
    );
    expect(error).toStartWith("Cannot expand template in secret db-password at line 2, column 9: ");
    expect(error).not.toContain("hunter2");
  });

  test("shares one step limit between all templates of a task", () => {
    const own = taskTemplateContext(task, node);
    const expand = () => expandVariable("A={{range 400000}}{{end}}", own);
    expect([expand(), expand()]).toEqual(["A=", "A="]);
    expect(expand).toThrow("of variable A: the template exceeds the execution limit");
  });

  test("names the variable that has the invalid template", () => {
    const error = errorOf(() => expandVariable("STAGE={{.Nope}}", context));
    expect(error).toContain('Cannot expand template "{{.Nope}}" of variable STAGE: ');
  });

  test("slots of jobs are counted from 0", () => {
    const context = taskTemplateContext({ ...task, slot: 1, jobIteration: 0 }, node);
    expect(expandTemplate("{{.Task.Slot}}", context)).toBe("0");
    expect(expandTemplate("{{.Task.Name}}", context)).toStartWith("web.0.");
  });

  test("a global task uses its node's ID as its slot", () => {
    const context = taskTemplateContext({ ...task, slot: 0 }, node);
    expect(expandTemplate("{{.Task.Slot}}", context)).toBe("node1");
  });
});

function errorOf(run: () => string): string {
  try {
    return `no error, but "${run()}"`;
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
}
