/**
 * Parses YAML 1.2 with merge keys (`<<`) into nodes with positions. `22:22` and `yes` stay strings. Numbers follow
 * Docker's YAML parser, so `0440` is octal.
 *
 * Depth and node count are limited after alias expansion, so that a small file cannot produce a huge tree.
 */
import {
  type Alias,
  type Document,
  isAlias,
  isMap,
  isNode,
  isScalar,
  isSeq,
  LineCounter,
} from "yaml";
import { count, DEPTH_MAX } from "./limits.ts";
import type { ComposeFile } from "./model.ts";
import type { Mapping, Node, SourcePosition } from "./node.ts";
import { failAt, NUL, NUL_PROBLEM, type Report, reportProblem, shortened } from "./report.ts";
import { checkCounts, readDocument } from "./yaml-document.ts";

/** Only the first few YAML errors are reported, because later errors are usually caused by the first. */
const YAML_ERRORS_MAX = 3;
const MERGE_KEY = "<<";

type Parsing = {
  report: Report;
  targets: ReadonlyMap<Alias, unknown>;
  positionOf(offset: number | undefined): SourcePosition;
};

/**
 * Returns the file's top-level map. If the file is invalid, reports the problem and returns `undefined`.
 * @throws {ClusterError} with code `invalid-argument` if the file exceeds a limit.
 */
export function parseFile(report: Report, { name: file, text }: ComposeFile): Mapping | undefined {
  checkCounts(report, [{ name: file, text }]);
  const known = report.documents.get(text);
  const lines = known?.lines ?? new LineCounter();
  const placeOf = (offset = 0): SourcePosition => {
    const { line, col } = lines.linePos(offset);
    return { file, line: Math.max(line, 1), column: Math.max(col, 1) };
  };
  const document =
    known?.document ??
    readDocument(text, lines, (offset, message) => failAt(report, placeOf(offset), message));
  report.documents.set(text, { document, lines });
  const unusualWhitespace = findUnusualWhitespace(file, text);
  if (document.errors.length === 0) report.unusualWhitespace.push(...unusualWhitespace);
  else report.problems.push(...unusualWhitespace);
  const errors = [...document.errors, ...document.warnings.filter(isUnknownTag)].filter(
    ({ message }) => unusualWhitespace.length === 0 || !message.startsWith("Tabs are not allowed"),
  );
  for (const error of errors.slice(0, YAML_ERRORS_MAX)) {
    reportProblem(report, placeOf(error.pos[0]), `invalid YAML: ${error.message}`);
  }
  if (document.errors.length > 0) return undefined;
  const parsing = { report, targets: aliasTargets(document), positionOf: placeOf };
  const top = toNode(parsing, document.contents, "", 0);
  if (top?.kind === "map") return top;
  reportProblem(report, placeOf(0), "the top level must be a map: start the file with `services:`");
  return undefined;
}

/** Whitespace that often comes from editors and web pages. YAML rejects tabs and treats the others as ordinary text. */
const UNUSUAL_WHITESPACE = /[\t\u00a0\u1680\u2000-\u200b\u202f\u205f\u3000\ufeff]/;
const UNUSUAL_WHITESPACE_MAX = 3;

/** Finds unusual whitespace in indentation and directly after a `-` or `key:`. */
function findUnusualWhitespace(file: string, text: string): Report["unusualWhitespace"] {
  if (!UNUSUAL_WHITESPACE.test(text)) return [];
  const findings: Report["unusualWhitespace"] = [];
  for (const [index, line] of text.split(/\r?\n/).entries()) {
    const indent = /^\s*/.exec(line)?.[0] ?? "";
    const prefix = /^\s*(?:-|[^\s#"':]+:)(?=[^\s\t ]|[^\S\t ])/.exec(line)?.[0] ?? "";
    const inIndent = indent.length === line.length ? -1 : indent.search(UNUSUAL_WHITESPACE);
    const afterPrefix =
      prefix !== "" && /^[^\S\t ]/.test(line.slice(prefix.length)) ? prefix.length : -1;
    const column = inIndent >= 0 ? inIndent : afterPrefix;
    if (column < 0) continue;
    const code = line.charCodeAt(column);
    const name = { 9: "a tab", 0xa0: "a non-breaking space" }[code] ?? "a Unicode space";
    const number = code === 9 ? "" : ` (U+${code.toString(16).toUpperCase().padStart(4, "0")})`;
    const where = inIndent >= 0 ? "in the indentation" : "before the value";
    const at = { file, line: index + 1, column: column + 1 };
    findings.push({ at, text: `found ${name}${number} ${where}: use plain spaces` });
    if (findings.length >= UNUSUAL_WHITESPACE_MAX) break;
  }
  return findings;
}

/**
 * Maps each YAML alias to the node that it refers to. The document is walked once, in file order, because an anchor can
 * be redefined. The YAML library's own lookup is too slow: it searches the whole file for each alias, and copies the
 * path of every node that it visits.
 */
function aliasTargets(document: Document): Map<Alias, unknown> {
  const anchored = new Map<string, unknown>();
  const targets = new Map<Alias, unknown>();
  const stack: unknown[] = [document.contents];
  while (stack.length > 0) {
    const node = stack.pop();
    if (isAlias(node)) {
      const target = anchored.get(node.source);
      if (target !== undefined) targets.set(node, target);
      continue;
    }
    const isCollection = isMap(node) || isSeq(node);
    if ((isCollection || isScalar(node)) && node.anchor) anchored.set(node.anchor, node);
    const children = isMap(node) ? node.items.flatMap(({ key, value }) => [key, value]) : [];
    for (const child of isSeq(node) ? node.items.toReversed() : children.reverse())
      stack.push(child);
  }
  return targets;
}

function isUnknownTag({ message }: { message: string }): boolean {
  return !/!(?:override|reset)\b/.test(message);
}

function toNode(
  parsing: Parsing,
  yamlNode: unknown,
  path: string,
  depth: number,
): Node | undefined {
  const position = parsing.positionOf(rangeOf(yamlNode));
  const place = { at: position, path };
  if (depth > DEPTH_MAX) {
    const problem = `nested more than ${DEPTH_MAX} levels deep after expanding aliases`;
    failAt(parsing.report, position, `${path}: ${problem}: simplify the file`);
  }
  if (isAlias(yamlNode)) {
    const target = parsing.targets.get(yamlNode);
    if (target) return toNode(parsing, target, path, depth + 1);
    reportProblem(
      parsing.report,
      position,
      `${path}: anchor &${yamlNode.source} is not defined before this alias`,
    );
    return undefined;
  }
  count(parsing.report, "aliases", place, 1, 0);
  if (isMap(yamlNode)) {
    const entries = new Map<string, Node>();
    const inherited = new Map<string, Node>();
    const lines = new Map<string, number>();
    for (const pair of yamlNode.items) {
      const keyAt = parsing.positionOf(rangeOf(pair.key));
      const key = keyText(parsing, pair.key);
      if (key === undefined) {
        reportProblem(
          parsing.report,
          keyAt,
          `${path}: a key must be a string, not a map or a list`,
        );
        continue;
      }
      count(parsing.report, "aliases", place, 0, key.length);
      const childPath = path === "" ? shortened(key) : `${path}.${shortened(key)}`;
      if (key.includes(NUL))
        reportProblem(parsing.report, keyAt, `${path}: a key contains a NUL character: remove it`);
      if (isPlain(pair.key) && /^\s/.test(key)) {
        const name = path === "" ? key.trim() : `${path}.${key.trim()}`;
        const problem =
          "the key starts with a Unicode space, which YAML does not treat as indentation: use plain spaces";
        reportProblem(parsing.report, keyAt, `${name}: ${problem}`);
      }
      const firstLine = lines.get(key);
      if (firstLine !== undefined) {
        const problem = `${childPath}: duplicate key, first defined on line ${firstLine}: remove one`;
        reportProblem(parsing.report, keyAt, problem);
        continue;
      }
      lines.set(key, keyAt.line);
      if (key === MERGE_KEY && isPlain(pair.key)) {
        for (const [name, node] of mergedEntries(parsing, pair.value, path, depth + 1)) {
          if (!inherited.has(name)) inherited.set(name, node);
        }
        continue;
      }
      const child = toNode(parsing, pair.value, childPath, depth + 1);
      if (!child) continue;
      child.keyAt = keyAt;
      entries.set(key, child);
    }
    for (const [name, node] of inherited) if (!entries.has(name)) entries.set(name, node);
    return tagged(yamlNode, { at: position, path, kind: "map", entries });
  }
  if (isSeq(yamlNode)) {
    const items: Node[] = [];
    for (const [index, item] of yamlNode.items.entries()) {
      const child = toNode(parsing, item, `${path}[${index}]`, depth + 1);
      if (child) items.push(child);
    }
    return tagged(yamlNode, { at: position, path, kind: "list", items });
  }
  const value = isScalar(yamlNode) ? yamlNode.value : null;
  if (typeof value === "object" && value !== null) {
    const tag = isScalar(yamlNode) ? yamlNode.tag : "";
    reportProblem(parsing.report, position, `${path}: the tag ${tag} is not supported: remove it`);
  }
  const source = isScalar(yamlNode) && isPlain(yamlNode) ? (yamlNode.source ?? "") : undefined;
  const scalar = scalarValue(value, source);
  if (typeof scalar.value === "string" && scalar.value.includes(NUL)) {
    reportProblem(parsing.report, position, `${path}: ${NUL_PROBLEM}`);
  }
  count(parsing.report, "aliases", place, 0, scalar.text.length);
  return tagged(yamlNode, {
    at: position,
    path,
    kind: "scalar",
    value: scalar.value,
    text: scalar.text,
  });
}

/** Returns the entries that a merge key (`<<`) imports from a map or a list of maps. Earlier maps take precedence. */
function mergedEntries(
  parsing: Parsing,
  yamlNode: unknown,
  path: string,
  depth: number,
): [string, Node][] {
  const node = toNode(parsing, yamlNode, path, depth);
  const maps = node?.kind === "list" ? node.items : node ? [node] : [];
  const entries: [string, Node][] = [];
  for (const map of maps) {
    if (map.kind === "map") for (const entry of map.entries) entries.push(entry);
    else reportProblem(parsing.report, map.at, `${path}.${MERGE_KEY}: only maps can be merged`);
  }
  return entries;
}

function scalarValue(value: unknown, source: string | undefined) {
  if (typeof value === "string" && source !== undefined) {
    const number = yaml11Number(source);
    if (number !== undefined) return { value: number, text: source };
  }
  if (typeof value === "number") {
    return { value: yaml11Number(source ?? "") ?? value, text: source ?? String(value) };
  }
  if (typeof value === "string" || typeof value === "boolean") {
    return { value, text: source ?? String(value) };
  }
  return { value: null, text: "" };
}

/** Parses the YAML 1.1 integer forms that Docker accepts and YAML 1.2 does not. Source: go-yaml v3, resolve. */
function yaml11Number(source: string): number | undefined {
  if (!/^[-+\d_]/.test(source)) return undefined;
  const text = source.replaceAll("_", "");
  const octal = /^([-+]?)0o?([0-7]+)$/.exec(text);
  if (octal) return (octal[1] === "-" ? -1 : 1) * Number.parseInt(octal[2] ?? "", 8);
  if (/^0b[01]+$/.test(text)) return Number(text);
  return text !== source && /^[-+]?[1-9]\d*$/.test(text) ? Number(text) : undefined;
}

function tagged(yamlNode: unknown, node: Node): Node {
  const tag = isNode(yamlNode) ? yamlNode.tag : undefined;
  if (tag === "!override") node.tag = "override";
  if (tag === "!reset") node.tag = "reset";
  return node;
}

function rangeOf(yamlNode: unknown): number | undefined {
  return isNode(yamlNode) ? yamlNode.range?.[0] : undefined;
}

/**
 * Returns a YAML key as a string. Returns `undefined` if the key is a map or a list, because converting such a key
 * could expand aliases without limit.
 */
function keyText({ targets }: Parsing, yamlNode: unknown): string | undefined {
  const key = isAlias(yamlNode) ? targets.get(yamlNode) : yamlNode;
  if (!isScalar(key)) return undefined;
  return isPlain(key) ? (key.source ?? String(key.value)) : String(key.value);
}

function isPlain(yamlNode: unknown): boolean {
  return isScalar(yamlNode) && yamlNode.type === "PLAIN";
}
