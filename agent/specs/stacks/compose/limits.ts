/**
 * Limits the size of a whole conversion. Aliases, variables, port ranges, `extends` and `include` each multiply their
 * input, so a limit on each file or value would still let a small stack take minutes and gigabytes.
 */
import type { Lookup } from "./model.ts";
import type { Node } from "./node.ts";
import { failAt, type Report } from "./report.ts";

/** The maximum total length of a stack's Compose files. */
const FILES_LENGTH_MAX = 1024 * 1024;
/** The maximum number of Compose files, including those that are included or extended. */
export const FILES_MAX = 200;
export const DEPTH_MAX = 60;
export const TOO_DEEP = `nested more than ${DEPTH_MAX} levels deep: simplify the file`;
export const SERVICES_MAX = 500;
export const TOO_MANY_SERVICES = `more than ${SERVICES_MAX} services are defined: split the stack`;
/** The maximum length of a list after port ranges are expanded. */
export const ITEMS_MAX = 2_000;
export const TOO_MANY_ITEMS = `the list has more than ${ITEMS_MAX} entries: use fewer entries or smaller ranges`;
export const VALUES_MAX = 200_000;
const LENGTH_MAX = 8 * 1024 * 1024;
/** Higher than LENGTH_MAX, because a conversion reads some variables and files several times. */
const READ_LENGTH_MAX = 4 * LENGTH_MAX;

/** The steps that can multiply values, as messages name them. Each has its own totals. */
const STEPS = {
  aliases: "after expanding aliases: simplify the file",
  variables: "after interpolation: shorten the variables",
  ranges: "after expanding port ranges: use smaller ranges",
  specs: "in the commands and in the resources that services use: split the stack",
  copies: "after extends, include, links and volumes_from: split the stack",
};

/** @throws {ClusterError} with code `invalid-argument` if Compose files of this total length are too long to parse. */
export function checkLength(report: Report, length: number): void {
  if (length <= FILES_LENGTH_MAX) return;
  const message = `The Compose files have ${length} characters, more than the limit of ${FILES_LENGTH_MAX}: split the stack`;
  failAt(report, undefined, message);
}

/**
 * Adds values and characters to the totals of a step.
 * @throws {ClusterError} with code `invalid-argument` if a total exceeds its limit.
 */
export function count(
  report: Report,
  step: keyof typeof STEPS,
  { at, path }: Pick<Node, "at" | "path">,
  values: number,
  length: number,
): void {
  const total = (report.totals[step] ??= { values: 0, length: 0 });
  total.values += values;
  total.length += length;
  if (total.values > VALUES_MAX)
    failAt(report, at, `${path}: more than ${VALUES_MAX} values ${STEPS[step]}`);
  if (total.length > LENGTH_MAX)
    failAt(report, at, `${path}: the values exceed ${LENGTH_MAX} characters ${STEPS[step]}`);
}

/** Counts a node with everything below it, and returns it. */
export function counted<T extends Node>(report: Report, step: keyof typeof STEPS, top: T): T {
  count(report, step, top, ...sizeOf(top));
  return top;
}

export function sizeOf(top: Node): [values: number, length: number] {
  let [values, length] = [0, 0];
  const visit = (node: Node, key = "") => {
    values++;
    length += key.length + (node.kind === "scalar" ? node.text.length : 0);
    if (node.kind === "list") for (const item of node.items) visit(item);
    if (node.kind === "map") for (const [name, value] of node.entries) visit(value, name);
  };
  visit(top);
  return [values, length];
}

/** Returns lookups that stop the conversion if it uses large variables or files too often. */
export function limitReads(
  report: Report,
  { env, contents }: { env: Lookup; contents: Lookup },
): { env: Lookup; contents: Lookup } {
  let length = 0;
  const limited =
    (lookup: Lookup): Lookup =>
    (name, use) => {
      const value = lookup(name, use);
      length += value?.length ?? 0;
      if (length <= READ_LENGTH_MAX) return value;
      const message = `${name}: the variables and files exceed ${READ_LENGTH_MAX} characters, counted once per use: shrink them or split the stack`;
      return failAt(report, undefined, message);
    };
  return { env: limited(env), contents: limited(contents) };
}
