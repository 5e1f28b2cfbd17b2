/** Collects the errors and warnings for a set of Compose files, so that the user sees them all at once. */
import type { Document, LineCounter } from "yaml";
import { ClusterError } from "../../../../core/errors.ts";
import { nearestName } from "../../nearest-name.ts";
import type { Node, SourcePosition } from "./node.ts";

/** NUL terminates C strings, so a value that contains it would be truncated or fail container creation. */
export const NUL = "\0";
export const NUL_PROBLEM = "contains a NUL character: remove it";
const PROBLEMS_SHOWN_MAX = 20;
/** The conversion stops at this many problems, because aliases can repeat one without end. */
const PROBLEMS_MAX = 1_000;
/** Finding a similar name is slow, so only the first problems get one. */
const SUGGESTIONS_MAX = 2 * PROBLEMS_SHOWN_MAX;
/** Values longer than this are truncated in messages. */
const VALUE_LENGTH_MAX = 80;

export type Report = {
  /** The file names in merge order, used to sort the problems. */
  files: string[];
  problems: { at: SourcePosition | undefined; text: string }[];
  /**
   * Unusual whitespace, such as non-breaking spaces, found in files that are still valid YAML. It is reported only if
   * there are other problems, as their likely cause.
   */
  unusualWhitespace: { at: SourcePosition; text: string }[];
  /** The warning messages. This is a set, so that a warning is not repeated when the same value is read twice. */
  warnings: Set<string>;
  /** What each step of the conversion has produced so far (limits.ts). */
  totals: Partial<Record<string, { values: number; length: number }>>;
  /** The YAML documents by their text. Reports on the same files share them, because parsing is the slowest step. */
  documents: Map<string, { document: Document; lines: LineCounter }>;
};

export function newReport(
  files: readonly { name: string }[] = [],
  documents: Report["documents"] = new Map(),
): Report {
  return {
    files: files.map(({ name }) => name),
    problems: [],
    unusualWhitespace: [],
    warnings: new Set(),
    totals: {},
    documents,
  };
}

/** Reports an invalid value. `message` explains the problem and the remedy. */
export function reportInvalidValue(report: Report, node: Node, message: string): void {
  const valueText = node.kind === "scalar" && node.value !== null ? ` is ${quote(node.text)}` : "";
  reportProblem(report, node.at, `${node.path}${valueText}: ${message}`);
}

export function reportInvalidKey(report: Report, node: Node, message: string): void {
  reportProblem(report, node.keyAt ?? node.at, `${node.path}: ${message}`);
}

export function reportProblem(report: Report, at: SourcePosition | undefined, text: string): void {
  if (report.problems.push({ at, text }) >= PROBLEMS_MAX) throwProblems(report);
}

/** Reports a problem after which the conversion cannot continue, and throws like throwProblems(). */
export function failAt(report: Report, at: SourcePosition | undefined, text: string): never {
  reportProblem(report, at, text);
  throwProblems(report);
  throw new Error(text);
}

/** Returns the hint for an unknown name: a known name that is similar, or else `fallback`. */
export function suggest(report: Report, name: string, known: string[], fallback: string): string {
  const nearest = report.problems.length < SUGGESTIONS_MAX ? nearestName(name, known) : undefined;
  return nearest === undefined ? fallback : `did you mean ${nearest}?`;
}

export function warn(report: Report, node: Node, message: string): void {
  report.warnings.add(`${positionPrefix(node.keyAt ?? node.at)}${node.path}: ${message}`);
}

/**
 * Throws if any problems were reported. If a value has several problems, only the first is shown.
 * @throws {ClusterError} with code `invalid-argument`. The message lists one problem per line, in file order.
 */
export function throwProblems({ files, problems, unusualWhitespace }: Report): void {
  if (problems.length === 0) return;
  const sorted = [...unusualWhitespace, ...problems].toSorted((a, b) =>
    comparePositions(files, a.at, b.at),
  );
  const texts = new Map<string, string>();
  for (const { at, text } of sorted) {
    const subject = positionPrefix(at) + text.slice(0, text.indexOf(": "));
    if (!texts.has(subject)) texts.set(subject, positionPrefix(at) + text);
  }
  const lines = [...texts.values()].slice(0, PROBLEMS_SHOWN_MAX);
  const more = texts.size - lines.length;
  const count = `${problems.length < PROBLEMS_MAX ? "" : "at least "}${more + 1}`;
  if (more > 0)
    lines[PROBLEMS_SHOWN_MAX - 1] = `… and ${count} more problems: fix the problems above first`;
  throw new ClusterError("invalid-argument", lines.join("\n"));
}

function comparePositions(
  files: string[],
  a: SourcePosition | undefined,
  b: SourcePosition | undefined,
): number {
  if (!a || !b) return Number(Boolean(a)) - Number(Boolean(b));
  const byFile = files.indexOf(a.file) - files.indexOf(b.file);
  return byFile || a.line - b.line || a.column - b.column;
}

/** Shortens a key or a value for a message. */
export function shortened(text: string): string {
  return text.length > VALUE_LENGTH_MAX ? `${text.slice(0, VALUE_LENGTH_MAX)}…` : text;
}

function quote(text: string): string {
  return JSON.stringify(shortened(text));
}

function positionPrefix(at: SourcePosition | undefined): string {
  return at ? `${at.file}:${at.line}:${at.column}: ` : "";
}
