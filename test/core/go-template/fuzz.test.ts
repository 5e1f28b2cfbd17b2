import { expandTemplate, sampleTemplateContext } from "../../../core/objects/template.ts";
import { fuzz } from "../../fixtures/fuzz.ts";

const LABELS = { a: "b", large: "x".repeat(50_000) };
const LIMIT = /execution limit of 1000000 steps/;
const loop = (action: string) => `{{range 400000}}${action}{{end}}`;

fuzz("Go templates", {
  run: (input) => expandTemplate(input, sampleTemplateContext("web", LABELS)),
  samples: [
    'a {{.Service.Name}}-{{- .Task.Slot -}} {{/* b */}}{{index .Service.Labels "a" | html}}\n',
    '{{if eq .Task.Slot "2"}}a{{else if not (lt 1 2)}}b{{else}}{{len `c`}}{{end}}\n',
    "{{$a := 0x1f}}\n{{range $k, $v := .Service.Labels}}{{$a = $k}}{{continue}}{{end}}{{$a}}\n",
    '{{define "a"}}{{with .}}{{.ID}}{{end}}{{end}}\n{{template "a" .Node}}{{block "b" 1}}{{.}}{{end}}',
    '{{range 3}}{{printf "%05d %-8.2f %q %[1]x %v" . 1.5e3 "a\\x41\\u00e9" \'a\' | js}}{{end}}\n',
    '{{join "," (slice "abc" 1 2) (urlquery "a b") (or "" (println 1 nil true))}}\n',
  ],
  words: [
    ..."{{ }} {{- -}} ( ) | $ $a := . .Service .Labels /* */ ` % %v %*d %.999999f %999999d".split(
      " ",
    ),
    ..."1e999 999999 0x _ e \\U00110000 \ud800 \u{1f600} {{end}} {{else}} {{break}}".split(" "),
    "{{if 1}}",
    "{{else if 0}}",
    "{{range 999}}",
    '{{template "a" .}}',
    "{{$a := 1}}",
    "(print ",
    " $",
    " | print",
    " | js",
    ' | printf "%q"',
    " .Service.Labels.large",
  ],
  cases: 1_000,
  extremes: {
    "a long chain of else if": [
      () => `{{if 0}}${"{{else if 0}}".repeat(8_000)}{{end}}`,
      /more than 1000 /,
    ],
    "recursion through a chain of else if": [
      () =>
        `{{define "a"}}{{if 0}}${"{{else if 0}}".repeat(999)}{{else}}{{template "a"}}{{end}}{{end}}{{template "a"}}`,
      /nested more than 2000 deep/,
    ],
    "a huge integer in a loop": [() => loop(`{{$a := print ${"9".repeat(100_000)}}}`), /64 bits/],
    "a large struct as many arguments": [() => `{{print ${"$ ".repeat(20_000)}}}`, /limit/],
    "a loop that pads text": [() => loop('{{$a := printf "%.0s%.999999d" "" 1 | len}}'), LIMIT],
    "a loop that formats and discards a struct": [() => loop("{{$a := printf `%.0s` $}}"), LIMIT],
  },
  fullExtremes: {
    "many verbs that each cut a long text": [
      () => loop(`{{$a := printf "${"%.0[1]s".repeat(5_000)}" $.Service.Labels.large}}`),
      LIMIT,
    ],
  },
});
