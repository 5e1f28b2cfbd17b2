/**
 * Writes `<version>.json` with the public names and replicated fields that this checkout adds to the recorded ones. Run
 * it on the commit of a release: bun test/agent/compatibility/record.ts
 */
import { Glob } from "bun";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Option } from "commander";
import { ALL_ROUTES } from "../../../agent/api/routes/all.ts";
import { EXIT_CODES } from "../../../agent/client/cli/common/exit-codes.ts";
import { program } from "../../../agent/main.ts";
import { VERSION } from "../../../agent/platform/host/version.ts";
import { CONTAINER_OPTIONS } from "../../../agent/specs/options/container-options.ts";
import { run } from "../../../scripts/lab/command.ts";
import { allCommands, commandPath } from "../../../scripts/reference/cli.ts";
import { LABELS } from "../../../scripts/reference/labels.ts";
import { exportedMetrics } from "../../../scripts/reference/metrics.ts";
import { VARIABLES } from "../../../scripts/reference/variables.ts";
import { additionsTo, mergeRecords } from "./merge.ts";
import { readTypedFields } from "./typed-fields.ts";

const ROOT = join(import.meta.dir, "../../..");
const LINE_WIDTH = 120;
const read = (path: string) => readFileSync(join(ROOT, path), "utf8");

function flagOf(option: Option) {
  const takesValue = option.required || option.optional;
  return {
    names: [option.short, option.long].filter((name) => name !== undefined),
    ...(takesValue && { values: option.argChoices ?? ["1"] }),
    ...(option.variadic && { isList: true }),
    ...(option.mandatory && { isRequired: true }),
    ...(option.envVar !== undefined && { variable: option.envVar }),
  };
}

/** Formats JSON with as much on each line as fits. */
function format(value: unknown, indent = ""): string {
  const flat = JSON.stringify(value, null, 1)
    .replaceAll(/(?<=[[{])\n *|\n *(?=[\]}])/g, "")
    .replaceAll(/\n */g, " ");
  if (typeof value !== "object" || value === null || flat.length < LINE_WIDTH - 30) return flat;
  const inner = `${indent}  `;
  if (!Array.isArray(value)) {
    const lines = Object.entries(value).map(
      ([key, it]) => `${inner}${JSON.stringify(key)}: ${format(it, inner)}`,
    );
    return `{\n${lines.join(",\n")}\n${indent}}`;
  }
  const lines: string[] = [];
  for (const item of value) {
    const text = format(item, inner);
    const last = lines.at(-1);
    const fits = last !== undefined && last.length + text.length + 3 <= LINE_WIDTH;
    lines.push(fits ? `${lines.pop()}, ${text}` : `${inner}${text}`);
  }
  return `[\n${lines.join(",\n")}\n${indent}]`;
}

const target = `${VERSION.version}.json`;
const earlier = [...new Glob("*.json").scanSync(import.meta.dir)]
  .filter((name) => name !== target)
  .map((name): unknown => JSON.parse(readFileSync(join(import.meta.dir, name), "utf8")))
  .reduce(mergeRecords, {});
const labelsOf = (scope: string) =>
  Object.entries(LABELS).flatMap(([name, label]) => (label.scope === scope ? [name] : []));
/** A new label has no example value, so its test fails until one is filled in. */
const newLabelsOf = (scope: string) =>
  labelsOf(scope)
    .map((name) => `${name}=`)
    .filter((start) => !JSON.stringify(earlier).includes(start));
const typed = await readTypedFields(ROOT);

const all = {
  commands: Object.fromEntries(
    allCommands(program)
      .filter((command) => command.commands.length === 0)
      .map((command) => [
        commandPath(command).replace("shoal ", ""),
        {
          arguments: command.registeredArguments.filter(({ required }) => required).length,
          choices: command.registeredArguments[0]?.argChoices,
          flags: command.options.filter(({ long }) => long !== "--version").map(flagOf),
        },
      ]),
  ),
  exitCodes: EXIT_CODES,
  variables: Object.keys(VARIABLES).filter((name) => VARIABLES[name]?.scope !== "build"),
  routes: ALL_ROUTES.filter(({ method }) => method !== "ALL")
    .map(({ method, path }) => `${method} ${path}`)
    .toSorted(),
  operations: Object.fromEntries(
    ALL_ROUTES.flatMap(({ method, path, openapi }) => {
      if (!openapi) return [];
      const operation = { id: openapi.operationId, query: Object.keys(openapi.query ?? {}) };
      return [[`${method} ${path.replaceAll(/:(\w+)/g, "{$1}")}`, operation]];
    }),
  ),
  typedFields: typed.operations,
  metrics: Object.fromEntries(
    exportedMetrics().map(({ name, type, labels }) => [name, { type, labels }]),
  ),
  containerOptions: Object.fromEntries(
    Object.entries(CONTAINER_OPTIONS).map(([field, { label }]) => [field, `shoal.${label}=`]),
  ),
  serviceLabels: newLabelsOf("service"),
  nodeLabels: newLabelsOf("node"),
  internalLabels: labelsOf("internal"),
  scripts: [...new Glob("scripts/*.{ts,sh}").scanSync(ROOT)]
    .filter(
      (path) => path.endsWith(".sh") || /Usage|bun scripts\/|import\.meta\.main/.test(read(path)),
    )
    .toSorted(),
  npmScripts: Object.keys(JSON.parse(read("package.json")).scripts),
  installerFlags: [
    ...read("scripts/install.sh").matchAll(/^ {4}(--[a-z][\w| -]*)\)( need_value)?/gm),
  ].flatMap(([, names = "", value]) =>
    names.split(" | ").map((name) => (value ? `${name} 1` : name)),
  ),
  replicatedFields: typed.replicated,
};
const commit = await run(["git", "-C", ROOT, "rev-parse", "--short=8", "HEAD"]);
// The round trip drops undefined values.
const record = mergeRecords({ commit }, additionsTo(earlier, JSON.parse(JSON.stringify(all))));
writeFileSync(join(import.meta.dir, target), `${format(record)}\n`);
console.log(
  `Wrote ${target}. Give each new label an example value, and add the release to RELEASES.`,
);
