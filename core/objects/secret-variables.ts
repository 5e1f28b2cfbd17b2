/**
 * Variables that come from secrets, such as `PASSWORD={{secret "db"}}`. The spec holds only the template, and the node
 * expands it. A template needs no new field, which the Docker CLI would drop in an update, and a node that lacks the
 * function rejects the task instead of running it without the variable.
 */
import { invalid } from "../errors.ts";
import { callFunction, FUNCTION_NAMES } from "../go-template/functions.ts";
import { parseTemplate } from "../go-template/parse.ts";
import { requireString, TemplateError } from "../go-template/value.ts";
import type { ContainerSpec, TaskSpec } from "./task.ts";
import { expandTemplate, expandVariable, type TemplateContext } from "./template.ts";

/** The maximum size of one argument or environment variable, including its NUL. Source: Linux, MAX_ARG_STRLEN. */
export const TEXT_BYTES_MAX = 128 * 1024;

/** Reports whether a `NAME=value` entry calls the template function `secret`. */
export function callsSecret(line: string): boolean {
  if (!line.includes("{{") || !line.includes("secret")) return false;
  try {
    parseTemplate(line, new Set([...FUNCTION_NAMES, "join"]));
    return false;
  } catch (error) {
    if (!(error instanceof TemplateError)) throw error;
    return error.word === "secret";
  }
}

export const hasSecretVariables = ({ Env = [] }: Pick<ContainerSpec, "Env">) =>
  Env.some(callsSecret);

export const secretVariableNames = ({ Env = [] }: Pick<ContainerSpec, "Env">) =>
  Env.filter(callsSecret).map((line) => line.split("=", 1)[0] ?? "");

/** The engine attaches the variables that these log options select to each line, which viewers can read. */
export function refuseLoggedSecrets({ ContainerSpec, LogDriver }: TaskSpec): void {
  const { env = "", "env-regex": pattern } = LogDriver?.Options ?? {};
  const name = secretVariableNames(ContainerSpec).find(
    (it) => pattern !== undefined || env.split(",").includes(it),
  );
  if (name !== undefined)
    throw invalid(
      `the log option ${pattern === undefined ? "env" : "env-regex"} could reveal variable ${name}, which comes from a secret: list only other variables in the option env`,
    );
}

/** Go's function writes a space as `+`, which stays a plus sign in a URL's password. */
const urlquery = (args: readonly string[]) =>
  requireString(callFunction("urlquery", [...args])).replaceAll("+", "%20");

/**
 * Expands a `NAME=value` entry. `read` returns the data of the task's secret with the given target.
 * @throws {ClusterError} with code `invalid-argument`. Viewers can read the message, so it has no part of a secret.
 */
export function expandWithSecrets(
  line: string,
  context: TemplateContext,
  read: (target: string) => Uint8Array | undefined,
): string {
  if (!callsSecret(line)) return expandVariable(line, context);
  const variable = `variable ${line.split("=", 1)[0]}`;
  const secret = ([target = "", ...rest]: readonly string[]) => {
    if (rest.length > 0) throw invalid(`Cannot set ${variable}: "secret" takes one name`);
    // A computed name could hold another secret's data.
    const name = line.includes(target) ? `"${target}"` : "that it names";
    const data = read(target);
    if (!data)
      throw invalid(
        `Cannot set ${variable}: the service has no secret with the target ${name}; add the secret to the service`,
      );
    const text = Buffer.from(data).toString();
    if (text.includes("\0") || !Buffer.from(text).equals(data))
      throw invalid(
        `Cannot set ${variable}: the secret ${name} is not text; read its file instead`,
      );
    // An editor or `echo` ends a file with a line break, which is no part of a password.
    return text.replace(/\r?\n$/, "");
  };
  const expanded = expandTemplate(line, {
    ...context,
    payloadOf: variable,
    functions: { secret, urlquery },
  });
  if (Buffer.byteLength(expanded) < TEXT_BYTES_MAX) return expanded;
  throw invalid(
    `Cannot set ${variable}: Linux requires fewer than ${TEXT_BYTES_MAX} bytes; read the secret's file instead`,
  );
}
