/**
 * Types and helpers for differential cases. A case is a list of steps that run against both clusters.
 *
 * In a command, path or body, `$name` is replaced by the value that an earlier step saved on that side (`{ save: "name"
 * }`). Predefined values: `$node` (host 1's node ID), `$worker` (host 2's node ID), `$reg` (the registry address) and
 * `$key` (the unlock key).
 */

export type StepOptions = {
  /** Saves the result under this name: the trimmed output or, for JSON, the field at `pick` (default `ID` or `Id`). */
  save?: string;
  /** Dot-separated path to the JSON field that `save` stores. */
  pick?: string;
  /** The step must succeed on both sides, and its output is not compared. */
  setup?: boolean;
  /** The step may fail and is not compared. Used for cleanup. */
  ignored?: boolean;
  /** Repeats the step on each side until its raw output matches. The last result is compared as usual. */
  until?: RegExp;
  /** Locations (see `Difference.where`) to ignore, because they vary between runs even on the same engine. */
  volatile?: RegExp;
  /** The host that runs the step, counted from 1. @default 1 */
  host?: number;
  timeoutMs?: number;
};

export type ShellStep = StepOptions & { kind: "sh"; line: string };
export type HttpStep = StepOptions & {
  kind: "http";
  method: string;
  path: string;
  /** A string is sent verbatim; any other value is sent as JSON. */
  body?: unknown;
  headers?: Record<string, string>;
};
export type Step = ShellStep | HttpStep;

export type Case = {
  /** A unique name of the form `group/subject: description`. */
  name: string;
  steps: Step[];
  /** Files to write into the working directory of the shell steps. */
  files?: Record<string, string>;
};

/** A shell command, in which `docker` is the unmodified CLI connected to that side's socket. */
export const sh = (line: string, options: StepOptions = {}): Step => ({
  kind: "sh",
  line,
  ...options,
});
/** A shell command that must succeed on both sides and is not compared. */
export const setup = (line: string, options: StepOptions = {}): Step =>
  sh(line, { ...options, setup: true });

export const http = (
  method: string,
  path: string,
  body?: unknown,
  options: StepOptions & { headers?: Record<string, string> } = {},
): Step => ({ kind: "http", method, path, ...(body === undefined ? {} : { body }), ...options });
export const get = (path: string, options: StepOptions = {}): Step =>
  http("GET", path, undefined, options);
export const post = (path: string, body?: unknown, options: StepOptions = {}): Step =>
  http("POST", path, body, options);
export const del = (path: string, options: StepOptions = {}): Step =>
  http("DELETE", path, undefined, options);

/**
 * Encodes the `filters` query parameter. `$` stays unescaped, so that saved values such as `$svc` are still
 * substituted.
 */
export const filters = (value: unknown): string => {
  const text = typeof value === "string" ? value : JSON.stringify(value);
  return `filters=${encodeURIComponent(text).replaceAll("%24", "$")}`;
};

/** Returns a `docker service create` command for the lab's image that does not contact a registry. */
export const create = (flags: string, rest = ""): string =>
  `docker service create -d --no-resolve-image ${flags} lab:latest ${rest}`.trimEnd();

/** Builds one case per entry: the key is the case name, and the value is a command or a list of steps. */
export function table(group: string, lines: Record<string, string | Step[]>): Case[] {
  return Object.entries(lines).map(([name, line]) => ({
    name: `${group}: ${name}`,
    steps: typeof line === "string" ? [sh(line)] : line,
  }));
}

type Json = Record<string, unknown>;
const asJson = (value: unknown): Json =>
  // The cast is safe: only object literals from the cases are passed in.
  (value ?? {}) as Json;

/**
 * Returns a minimal body for POST /services/create, with zero replicas. `set.container` is merged into ContainerSpec,
 * `set.template` into TaskTemplate, and other keys into the top level.
 */
export function spec(name: string, set: Json = {}): Json {
  const { container, template, ...rest } = set;
  return {
    Name: name,
    TaskTemplate: {
      ContainerSpec: { Image: "lab:latest", ...asJson(container) },
      ...asJson(template),
    },
    Mode: { Replicated: { Replicas: 0 } },
    ...rest,
  };
}
