import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { KEY_SECTIONS } from "../../../../../agent/specs/stacks/compose/keys.ts";
import { nearestName } from "../../../../../agent/specs/nearest-name.ts";

const DESIGN = join(import.meta.dir, "../../../../../agent/specs/stacks/compose/DESIGN.md");

/**
 * Builds the rows of the key table in DESIGN.md. To update it, run this file with UPDATE_TABLE=1 and paste the output.
 */
function keyTable(): string[] {
  return Object.entries(KEY_SECTIONS).flatMap(([section, rules]) =>
    Object.entries(rules).map(([key, rule]) => {
      const path = section === "file" ? key : `${section}.${key}`;
      const project = rule.inProject === undefined ? "" : `. In a project: ${rule.inProject}`;
      if ("to" in rule) return `| \`${path}\` | → ${rule.to}${project} |`;
      return "warning" in rule
        ? `| \`${path}\` | warning: ${rule.warning}${project} |`
        : `| \`${path}\` | **error**: ${rule.error}${project} |`;
    }),
  );
}

test("the key table in DESIGN.md matches the code", () => {
  if (process.env["UPDATE_TABLE"]) process.stdout.write(`${keyTable().join("\n")}\n`);
  const rows = readFileSync(DESIGN, "utf8")
    .split("\n")
    .filter((line) => /^\| `[^`]+` \| (?:→|warning:|\*\*error\*\*:)/.test(line));
  expect(rows).toEqual(keyTable());
});

test.each([
  ["imagee", "image"],
  ["enviroment", "environment"],
  ["PORTS", "ports"],
  ["volume", "volumes"],
  ["zzzzzz", undefined],
])("the name nearest to %s is %s", (given, expected) => {
  expect(nearestName(given, Object.keys(KEY_SECTIONS["service"] ?? {}))).toBe(expected);
});
