/** Reads a container's environment and labels, including `env_file` and `label_file`. */
import { decodeText, INVALID_ENCODING } from "../text-file.ts";
import type { Context } from "./context.ts";
import { checkKeys } from "./keys.ts";
import type { Node } from "./node.ts";
import { compareTexts } from "./order.ts";
import { child, readBoolean, readList, readMap, readNullableMap, readText } from "./read.ts";
import { NUL, NUL_PROBLEM, reportInvalidValue, type Report, warn } from "./report.ts";

type Variables = Map<string, string | null>;

/**
 * The total size limit for env_file and label_file contents. A file used by several services counts once for each,
 * because each service spec stores a copy.
 */
export const REFERENCED_FILES_BYTES_MAX = 2 * 1024 * 1024;

/**
 * Returns sorted `NAME=value` entries, or just `NAME` for a variable without a value. As in the Docker CLI, a missing
 * or empty value is filled in from the client's environment.
 * Source: docker/cli compose/loader, resolveEnvironment.
 */
export function readEnvironment(context: Context, service: Node): string[] {
  const { report, env } = context;
  const result: Variables = new Map();
  const add = (variables: Variables) => {
    for (const [name, value] of variables) {
      const usesClientValue = !value && Object.hasOwn(env, name);
      result.set(name, usesClientValue ? (env[name] ?? "") : value);
    }
  };
  for (const item of readList(report, child(service, "env_file"))?.items ?? []) {
    const file = readMap(report, item);
    if (!file) continue;
    checkKeys(report, "service.env_file[]", file);
    const isRequired = readBoolean(report, child(file, "required")) ?? true;
    const text = contentsOf(context, child(file, "path") ?? file, isRequired);
    if (text !== undefined) add(parseLines(context, child(file, "path") ?? file, text));
  }
  add(readNullableMap(report, child(service, "environment")) ?? new Map());
  return [...result]
    .map(([name, value]) => (value === null ? name : `${name}=${value}`))
    .sort(compareTexts);
}

/** Reads the labels from the files listed in `label_file`. */
export function readLabelFiles(context: Context, node: Node | undefined): Record<string, string> {
  const labels = new Map<string, string>();
  for (const item of readList(context.report, node)?.items ?? []) {
    const text = contentsOf(context, item, true);
    for (const [name, value] of parseLines(context, item, text ?? ""))
      labels.set(name, value ?? "");
  }
  return Object.fromEntries(labels);
}

function contentsOf(context: Context, node: Node, isRequired: boolean): string | undefined {
  const { report, contents, referencedFiles: namedFiles } = context;
  const path = readText(report, node);
  if (path === undefined || !Object.hasOwn(contents, path)) {
    if (isRequired)
      reportInvalidValue(report, node, "the file does not exist, or the client did not send it");
    return undefined;
  }
  const base64 = contents[path] ?? "";
  namedFiles.bytes += Buffer.byteLength(base64, "base64");
  if (namedFiles.bytes > REFERENCED_FILES_BYTES_MAX) {
    const problem = `env_file and label_file contents exceed ${REFERENCED_FILES_BYTES_MAX} bytes across all services`;
    reportInvalidValue(report, node, `${problem}: shrink the files or split the stack`);
    return undefined;
  }
  const text = decodeText(Buffer.from(base64, "base64"));
  if (text === undefined) reportInvalidValue(report, node, INVALID_ENCODING);
  return text;
}

/**
 * Parses `NAME=value` lines, without unquoting. A bare `NAME` takes its value from the client's environment, and `#`
 * starts a comment line. Source: docker/cli pkg/kvfile.
 */
function parseLines({ report, env }: Context, node: Node, text: string): Variables {
  const result: Variables = new Map();
  for (const [index, raw] of text.split(/\r?\n/).entries()) {
    const line = raw.trimStart();
    if (line === "" || line.startsWith("#")) continue;
    const separator = line.indexOf("=");
    const name = separator < 0 ? line : line.slice(0, separator);
    const value = separator < 0 ? undefined : line.slice(separator + 1);
    if (name === "" || /\s/.test(name)) {
      reportInvalidValue(report, node, `line ${index + 1} of the file must be NAME=value`);
      continue;
    }
    if (line.includes(NUL))
      reportInvalidValue(report, node, `line ${index + 1} of the file ${NUL_PROBLEM}`);
    if (value !== undefined && /^(["']).*\1$/.test(value)) {
      warn(
        report,
        node,
        `the quotes around the value of ${name} become part of the value: remove them from the file`,
      );
    }
    if (value !== undefined) result.set(name, value);
    else if (Object.hasOwn(env, name)) result.set(name, env[name] ?? "");
  }
  return result;
}

/** Returns the `env_file` and `label_file` paths of a service. */
export function environmentFiles(report: Report, service: Node): string[] {
  const files = readList(report, child(service, "env_file"))?.items ?? [];
  const labels = readList(report, child(service, "label_file"))?.items ?? [];
  return [...files.map((file) => child(file, "path")), ...labels].flatMap((node) => {
    const path = readText(report, node);
    return path === undefined ? [] : [path];
  });
}
