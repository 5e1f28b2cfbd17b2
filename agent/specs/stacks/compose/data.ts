/**
 * Converts secrets and configs. Their data is immutable, so each name includes a digest of the data. Changing the data
 * creates a new object, which triggers a rolling update of the services that use it.
 */
import { REPORT_TEXTS } from "../../../../core/frozen.ts";
import { compareText } from "../../../../core/text.ts";
import { type Context, readDeclared } from "./context.ts";
import { checkKeys } from "./keys.ts";
import type { DataModel } from "./model.ts";
import { DATA_NAME_LENGTH_MAX, digestName } from "./names.ts";
import { isNull, type Mapping, type Node } from "./node.ts";
import { stackLabels } from "./order.ts";
import { child, readList, readMap, readText, readTextMap, readInteger } from "./read.ts";
import { type Report, reportInvalidValue, warn } from "./report.ts";

/** A secret or config cannot be empty, so an empty file is stored as a template that expands to nothing. */
const EMPTY_FILE = { data: Buffer.from('{{""}}'), templating: "golang" };
const MODE_DEFAULT = 0o444;
const MODE_MAX = 0o7777;
const SOURCES = ["file", "content", "environment"] as const;

export type DataSection = {
  /** The full name of each secret or config, by its key in the file. */
  names: Map<string, { name: string; isExternal: boolean }>;
  models: DataModel[];
  /** The names that end in a digest. */
  generated: string[];
};

export type DataInputs = Pick<Context, "report" | "stack" | "env" | "contents" | "isProject">;

/** Converts the file's top-level `secrets` or `configs` section. */
export function readData(
  inputs: DataInputs,
  kind: "secret" | "config",
  section: Mapping | undefined,
): DataSection {
  const { report, stack } = inputs;
  const names: DataSection["names"] = new Map();
  const models: DataModel[] = [];
  const generated: string[] = [];
  for (const [key, node] of section?.entries ?? []) {
    const { name, isExternal, map } = readDeclared(report, { stack, key }, node);
    if (map) checkKeys(report, kind, map);
    names.set(key, { name, isExternal });
    if (isExternal) continue;
    const contents = readContents(inputs, kind, node);
    if (!contents) continue;
    // CI systems pass a missing secret as an empty variable, and an empty password can turn authentication off.
    if (kind === "secret" && /^\s*$/.test(contents.toString("latin1")))
      warn(report, node, "the secret is empty: check its variable or file");
    const { data, templating } =
      inputs.isProject && contents.length === 0
        ? EMPTY_FILE
        : { data: contents, templating: readText(report, child(map, "template_driver")) };
    // An explicit `name:` is used unchanged, without a digest.
    const hasName = !isNull(child(map, "name"));
    const fullName = hasName ? name : digestName(name, data, templating);
    if (fullName.length > DATA_NAME_LENGTH_MAX) {
      reportInvalidValue(
        report,
        node,
        `the full name ${fullName} is longer than ${DATA_NAME_LENGTH_MAX} characters: set a shorter one with \`name\``,
      );
    }
    names.set(key, { name: fullName, isExternal });
    if (!hasName) generated.push(fullName);
    models.push({
      Name: fullName,
      Labels: stackLabels(stack, readTextMap(report, child(map, "labels"))),
      ...(templating ? { Templating: { Name: templating } } : {}),
      Data: data.toString("base64"),
    });
  }
  return { names, models, generated };
}

function readContents(
  { report, env, contents }: DataInputs,
  kind: "secret" | "config",
  node: Node,
): Buffer | undefined {
  const sources = SOURCES.filter((source) => !isNull(child(node, source)));
  const [source, other] = sources;
  const value = source && child(node, source);
  if (!value || other !== undefined) {
    const allowed = SOURCES.filter((it) => kind === "config" || it !== "content");
    const problem = other === undefined ? "has no data" : `has both ${source} and ${other}`;
    reportInvalidValue(
      report,
      node,
      `the ${kind} ${problem}: set exactly one of ${allowed.join(", ")}, or set external: true`,
    );
    return undefined;
  }
  const text = readText(report, value);
  if (text === undefined) return undefined;
  if (source === "content") return Buffer.from(text);
  if (source === "environment") {
    const variable = env(text, kind);
    if (variable !== undefined) return Buffer.from(variable);
    reportInvalidValue(report, value, REPORT_TEXTS.environmentUnset);
    return undefined;
  }
  const base64 = contents(text, kind);
  if (base64 !== undefined) return Buffer.from(base64, "base64");
  reportInvalidValue(report, value, `${REPORT_TEXTS.fileMissing}, or the client did not send it`);
  return undefined;
}

/** Builds ContainerSpec.Secrets or ContainerSpec.Configs. The IDs are left empty for the manager to resolve. */
export function readReferences(
  context: Context,
  section: "secrets" | "configs",
  node: Node | undefined,
): Record<string, unknown>[] {
  const { report } = context;
  const references: { name: string; File: Record<string, unknown> }[] = [];
  for (const item of readList(report, node)?.items ?? []) {
    const reference = readMap(report, item);
    if (!reference) continue;
    checkKeys(report, `service.${section}[]`, reference);
    const source = readText(report, child(reference, "source"));
    const name = source === undefined ? undefined : context.dataName(section, source);
    if (source === undefined || name === undefined) {
      const message =
        source === undefined ? "`source` is required" : undefinedReferenceMessage(section, source);
      reportInvalidValue(report, child(reference, "source") ?? reference, message);
      continue;
    }
    const text = (key: string) => readText(report, child(reference, key));
    references.push({
      name,
      File: {
        Name: text("target") || source,
        UID: text("uid") || "0",
        GID: text("gid") || "0",
        Mode: readMode(report, reference),
      },
    });
  }
  // Sort by name, so that reordering the file does not update the service.
  references.sort((a, b) => compareText(a.name, b.name));
  const [idField, nameField] =
    section === "secrets" ? ["SecretID", "SecretName"] : ["ConfigID", "ConfigName"];
  return references.map(({ name, File }) => ({ File, [idField]: "", [nameField]: name }));
}

function undefinedReferenceMessage(section: string, source: string): string {
  return `not defined: add \`${source}:\` to the top-level ${section}`;
}

function readMode(report: Report, reference: Mapping): number {
  return (
    readInteger(report, child(reference, "mode"), { min: 0, max: MODE_MAX, isMode: true }) ??
    MODE_DEFAULT
  );
}

/** Returns the `file:` paths in a secrets or configs section. */
export function dataFiles(report: Report, section: Mapping | undefined): string[] {
  return [...(section?.entries.values() ?? [])].flatMap((node) => {
    const path = isNull(child(node, "file")) ? undefined : readText(report, child(node, "file"));
    return path === undefined ? [] : [path];
  });
}
