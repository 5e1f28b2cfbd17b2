/** Reads a container's environment and labels, including `env_file` and `label_file`. */
import { callsSecret } from "../../../../core/objects/secret-variables.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { REPORT_TEXTS } from "../../../../core/frozen.ts";
import { compareText } from "../../../../core/text.ts";
import { decodeLoosely, INVALID_ENCODING } from "../../../platform/host/text-file.ts";
import type { Context } from "./context.ts";
import { parseEnvFile } from "./env-file.ts";
import { checkKeys } from "./keys.ts";
import { count } from "./limits.ts";
import type { Lookup } from "./model.ts";
import { isNull, itemsOf, type Mapping, type Node, type Scalar, withEntries } from "./node.ts";
import {
  child,
  readBoolean,
  readEnum,
  readList,
  readMap,
  readNullableMap,
  readText,
} from "./read.ts";
import {
  NUL,
  NUL_PROBLEM,
  newReport,
  reportInvalidValue,
  type Report,
  throwProblems,
  warn,
} from "./report.ts";

type Variables = Map<string, string | null>;

/**
 * The total size limit for env_file and label_file contents. A file used by several services counts once for each,
 * because each service spec stores a copy.
 */
export const REFERENCED_FILES_BYTES_MAX = 2 * 1024 * 1024;

/** Returns sorted `NAME=value` entries, or just `NAME` for a variable without a value. */
export function readEnvironment(context: Context, service: Node): string[] {
  const { report, env, isProject } = context;
  const node = child(service, "environment");
  const explicit: Variables = new Map();
  for (const [name, value] of readNullableMap(report, node) ?? []) {
    explicit.set(name, value ?? env(name) ?? null);
  }
  const variables: Variables = new Map();
  const lookups = {
    env: (name: string) => env(name) ?? explicit.get(name) ?? undefined,
    earlier: (name: string) => variables.get(name) ?? undefined,
  };
  for (const item of readList(report, child(service, "env_file"))?.items ?? []) {
    for (const [name, value] of readEnvFile(context, item, lookups)) variables.set(name, value);
  }
  return [...new Map([...variables, ...explicit])]
    .map(([name, value]) => {
      if (value === null) return name;
      if (isProject) return `${name}=${escapeTemplates(value, service)}`;
      return `${name}=${value || fillEmpty(context, child(node, name) ?? service, name)}`;
    })
    .sort(compareText);
}

/**
 * Returns the client's value for a variable that is empty, as the Docker CLI does.
 * Source: docker/cli compose/loader, resolveEnvironment.
 */
function fillEmpty({ report, env }: Context, node: Node, name: string): string {
  const value = env(name) ?? "";
  if (value !== "") {
    const difference = `the empty variable ${name} takes its value from your environment or .env`;
    warn(report, node, `${difference}; Compose and shoal deploy keep it empty`);
  }
  return value;
}

/** Also matches a name in the wrong quotes, which must be an error and not become the password. */
const SECRET_CALL = /\{\{-?\s*secret(?:\s*["'`]|\s+[\w.-]+\s*\}\})/;

/** Compose has no templates, so `{{` is literal unless the value refers to a secret, the service, node or task. */
function escapeTemplates(value: string, service: Node): string {
  // Vault's templates have a function of the same name, which takes a path.
  const isForVault = !child(service, "secrets") && /\{\{-?\s*secret\s+"[\w.-]+\//.test(value);
  if (SECRET_CALL.test(value) && !isForVault) return value;
  if (child(service, "secrets") && callsSecret(value)) return value;
  const isTemplate =
    /\{\{[^{}]*?(?<![\w)])\.(?:Service|Node|Task)\.(?:ID|Name|Labels|Hostname|Platform|Slot)\b/.test(
      value,
    );
  return isTemplate ? value : value.replaceAll("{{", '{{"{{"}}');
}

type Lookups = { env: Lookup; earlier?: Lookup };

function readEnvFile(context: Context, item: Node, lookups: Lookups): Variables {
  const { report, isProject } = context;
  const file = readMap(report, item);
  if (!file) return new Map();
  checkKeys(
    report,
    "service.env_file[]",
    isProject ? withEntries(file, { format: undefined }) : file,
  );
  const node = child(file, "path") ?? file;
  const text = contentsOf(context, node, readBoolean(report, child(file, "required")) ?? true);
  if (text === undefined) return new Map();
  if (isProject) {
    const isRaw = readEnum(report, child(file, "format"), ["raw"]) !== undefined;
    return isRaw ? parseLines(context, node, text) : parseAsCompose(report, node, text, lookups);
  }
  return parseAsStack(context, node, text, lookups);
}

/** Parses the file as `docker stack deploy` does, and warns of each value that Compose would read differently. */
function parseAsStack(context: Context, node: Node, text: string, lookups: Lookups): Variables {
  const { report } = context;
  const variables = parseLines(context, node, text);
  const inCompose = parseAsCompose({ ...newReport(), totals: report.totals }, node, text, lookups);
  for (const [name, value] of variables) {
    if (value === null || (inCompose.get(name) ?? value) === value) continue;
    const difference = /^(["']).*\1$/.test(value)
      ? `the quotes around the value of ${name} become part of the value: remove them from the file`
      : `the value of ${name} is used literally; Compose and shoal deploy would expand variables and drop quotes, comments and surrounding spaces`;
    warn(report, node, difference);
  }
  return variables;
}

function parseAsCompose(report: Report, node: Node, text: string, lookups: Lookups): Variables {
  const path = readText(report, node) ?? "";
  if (text.includes(NUL)) reportInvalidValue(report, node, `the file ${NUL_PROBLEM}`);
  let expandedLength = 0;
  const onExpand = (length: number) => void (expandedLength += length);
  try {
    const { variables, warnings } = parseEnvFile(text, { path, ...lookups, onExpand });
    for (const warning of warnings) report.warnings.add(warning);
    return new Map(Object.entries(variables));
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    reportInvalidValue(report, node, error.message.replace(`Cannot read ${path}: `, ""));
    return new Map();
  } finally {
    count(report, "variables", node, 0, expandedLength);
  }
}

/** Reads the labels from the files listed in `label_file`. */
export function readLabelFiles(context: Context, node: Node | undefined): Record<string, string> {
  const labels = new Map<string, string>();
  for (const item of readList(context.report, node)?.items ?? []) {
    const text = contentsOf(context, item, true);
    const lookups = { env: (name: string) => labels.get(name) };
    const variables = context.isProject
      ? parseAsCompose(context.report, item, text ?? "", lookups)
      : parseAsStack(context, item, text ?? "", lookups);
    for (const [name, value] of variables) labels.set(name, value ?? "");
  }
  return Object.fromEntries(labels);
}

function contentsOf(context: Context, node: Node, isRequired: boolean): string | undefined {
  const { report, contents } = context;
  const path = readText(report, node);
  const base64 = path === undefined ? undefined : contents(path);
  if (base64 === undefined) {
    if (isRequired)
      reportInvalidValue(
        report,
        node,
        `${REPORT_TEXTS.fileMissing}, or the client did not send it`,
      );
    return undefined;
  }
  const text = decodeLoosely(Buffer.from(base64, "base64"));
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
    if (!line.isWellFormed()) reportInvalidValue(report, node, INVALID_ENCODING);
    if (line.includes(NUL))
      reportInvalidValue(report, node, `line ${index + 1} of the file ${NUL_PROBLEM}`);
    const resolved = value ?? env(name);
    if (resolved !== undefined) result.set(name, resolved);
  }
  return result;
}

/** Returns the `env_file` and `label_file` paths of a service. */
export function environmentFiles(service: Node): Scalar[] {
  const files = itemsOf(child(service, "env_file")).map((file) => child(file, "path"));
  return [...files, ...itemsOf(child(service, "label_file"))].flatMap((node) =>
    node?.kind === "scalar" && !isNull(node) ? node : [],
  );
}

/** @throws {ClusterError} with code `invalid-argument` if the services' env and label files are too large to parse. */
export function checkEnvironmentFiles({ report, contents }: Context, services: Mapping): void {
  let bytes = 0;
  for (const path of [...services.entries.values()].flatMap(environmentFiles)) {
    bytes += Buffer.byteLength(contents(path.text) ?? "", "base64");
    if (bytes <= REFERENCED_FILES_BYTES_MAX) continue;
    const problem = `env_file and label_file contents exceed ${REFERENCED_FILES_BYTES_MAX} bytes across all services`;
    reportInvalidValue(report, path, `${problem}: shrink the files or split the stack`);
    throwProblems(report);
  }
}
