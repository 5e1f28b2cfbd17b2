/** Generates the tables of Compose keys from the rules that the Compose parser applies. */
import { KEY_SECTIONS } from "../../agent/specs/stacks/compose/keys.ts";
import { capitalize, code, codeList, table } from "./markdown.ts";

export function composeKeyTables(): string {
  const supported: string[][] = [];
  const ignored: string[][] = [];
  const rejected: string[][] = [];
  const inProject: string[][] = [];
  for (const [section, rules] of Object.entries(KEY_SECTIONS)) {
    const path = yamlPath(section);
    const keys: string[] = [];
    for (const [key, rule] of Object.entries(rules)) {
      const name = code(path === "" ? key : `${path}.${key}`);
      if (rule.inProject !== undefined) {
        const inStack =
          "warning" in rule
            ? `Ignored with a warning: ${rule.warning}`
            : "error" in rule
              ? "Rejected"
              : "No effect";
        inProject.push([name, capitalize(rule.inProject), inStack]);
      } else if ("warning" in rule) ignored.push([name, capitalize(rule.warning)]);
      else if ("error" in rule) rejected.push([name, capitalize(rule.error)]);
      else keys.push(key);
    }
    supported.push([path === "" ? "Top level" : code(path), codeList(keys)]);
  }
  return [
    "## Supported keys",
    table(["Section", "Keys"], supported),
    "## Keys that depend on the command",
    table(["Key", "shoal deploy", "shoal stack deploy"], inProject),
    "## Keys that are ignored with a warning",
    table(["Key", "Reason"], ignored),
    "## Keys that are rejected",
    table(["Key", "What to do"], rejected),
  ].join("\n\n");
}

/** Converts a section name such as `service.deploy` to its path in a file, `services.*.deploy`. */
function yamlPath(section: string): string {
  if (section === "include[]") return section;
  return section === "file" ? "" : section.replace(/^\w+/, "$&s.*");
}
