import { describe, expect, test } from "bun:test";
import { checkTemplate, runTemplate } from "../../../core/go-template/evaluate.ts";
import { TemplateError } from "../../../core/go-template/value.ts";
import golden from "./golden.json" with { type: "json" };

const data = {
  Name: "web",
  Labels: new Map([
    ["tier", "db"],
    ["stage", "prod"],
  ]),
  Many: new Map(Array.from({ length: 10_000 }, (_, number) => [`label${number}`, "x"])),
};
const run = (text: string) => runTemplate(text, data);

/** `golden.json` holds the output of Go's text/template for these templates, from `docker context inspect --format`. */
describe("runTemplate() matches Go's text/template", () => {
  test.each(golden.good as [string, string][])("%j gives %j", (text, expected) => {
    expect(run(text)).toBe(expected);
  });

  test.each(golden.wrong)("rejects %j", (text) => {
    expect(() => run(text)).toThrow(TemplateError);
  });
});

describe("runTemplate()", () => {
  test.each([
    ["{{range $k, $v := .Labels}}{{$k}}={{$v}};{{end}}", "stage=prod;tier=db;"],
    ["{{range .Labels}}{{.}}{{$.Name}} {{end}}", "prodweb dbweb "],
    ["{{with .Labels.tier}}{{.}}{{end}}", "db"],
    ['{{if index .Labels "none"}}a{{else}}b{{end}}', "b"],
    ["{{.Labels}}", "map[stage:prod tier:db]"],
    ["{{(print .Name) | len}} {{len .Labels}}", "3 2"],
  ])("%j gives %j", (text, expected) => {
    expect(run(text)).toBe(expected);
  });

  test("comments in a loop take no time", () => {
    expect(run(`{{range 900000}}${"{{/**/}}".repeat(40_000)}{{end}}`)).toBe("");
  });

  test("a missing map key is an error, as in Docker Swarm", () => {
    expect(() => run("{{.Labels.none}}")).toThrow("unknown field");
  });

  test.each([
    "{{range 1000000}}{{range 1000000}}{{end}}{{end}}",
    "{{range 999999999999}}{{end}}",
    "{{range 900000}}{{range 900000}}{{break}}{{end}}{{end}}",
    `{{range 900000}}{{$x := and ${"1 ".repeat(10_000)}}}{{end}}`,
    `{{range 900000}}{{$x := eq 1 ${"2 ".repeat(20_000)}}}{{end}}`,
    `{{define "x"}}{{end}}{{range 900000}}${'{{template "x"}}'.repeat(10_000)}{{end}}`,
    `${"{{$a := 1}}".repeat(9_000)}{{range 900000}}{{$x := $}}{{$x = $}}{{end}}`,
    "{{range 900000}}{{$x := print $.Many}}{{end}}",
    "{{range 900000}}{{range $.Many}}{{break}}{{end}}{{end}}",
    '{{define "a"}}{{template "a"}}{{end}}{{template "a"}}',
    '{{$x := "aaaaaaaa"}}{{range 100}}{{$x = print $x $x}}{{end}}',
    `{{printf "${"%999999[1]d".repeat(1_000)}" 1}}`,
    `{{$x := printf "%999999d" 1}}{{print ${"$x ".repeat(10_000)}}}`,
    '{{$x := printf "%999999d" 1}}{{range 100000}}{{len $x}}{{end}}',
    "{{1}}".repeat(200_000),
    `{{print ${"1 ".repeat(400_000)}}}`,
    "{{if 1}}".repeat(1_000),
    `{{${"(".repeat(10_000)}`,
  ])("aborts a template that exceeds the limits: %.60s", (text) => {
    expect(() => run(text)).toThrow(TemplateError);
  });
});

describe("checkTemplate()", () => {
  test.each([
    ["{{if false}}{{.Nam}}{{end}}", "unknown field"],
    ["{{with 1}}{{$.Nam}}{{end}}", "unknown field"],
    ["{{if false}}{{upper 1}}{{end}}", "unknown function"],
    ["{{if true}}", "missing {{end}}"],
  ])("finds the error in %j without executing it", (text, why) => {
    expect(() => checkTemplate(text, data)).toThrow(why);
  });

  test("does not check fields that depend on the data", () => {
    expect(() => checkTemplate("{{.Labels.x}}{{with .Labels}}{{.y}}{{end}}", data)).not.toThrow();
  });
});
