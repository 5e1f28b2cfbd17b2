/**
 * Expands Go templates (core/go-template), such as `{{.Service.Name}}`, in environment variables, hostnames and
 * mounts, and in secrets and configs that have a template driver.
 *
 * An error is stored in the task's status, which every user who can list tasks can read. Errors therefore quote only
 * the failing `{{…}}` action, and never any part of a secret's or config's payload.
 *
 * Source: SwarmKit template/context.go, template/expand.go (option missingkey=error).
 */
import { ClusterError } from "../errors.ts";
import type { Labels } from "./object-meta.ts";
import { shownSlot, type Task, taskName } from "./task.ts";
import {
  type Budget,
  createBudget,
  type CustomFunctions,
  checkTemplate,
  runTemplate,
} from "../go-template/evaluate.ts";
import { type Struct, TemplateError } from "../go-template/value.ts";

/** The data and functions available to a template. */
export type TemplateContext = {
  fields: Struct;
  /** The limit on execution steps, shared by all templates of the task. */
  budget: Budget;
  /** Functions in addition to `join` and Go's built-ins. They receive evaluated arguments. */
  functions?: CustomFunctions;
  /** Where the template comes from, such as `variable FOO`, for use in error messages. */
  of?: string;
  /** Names the secret or config whose payload is being expanded. When set, errors quote no template text. */
  payloadOf?: string;
};

const join = ([separator = "", ...texts]: readonly string[]) => texts.join(separator);

/** The fields of a task that templates can read. */
export type TemplateTask = Pick<
  Task,
  | "id"
  | "serviceId"
  | "serviceName"
  | "serviceLabels"
  | "slot"
  | "nodeId"
  | "jobIteration"
  | "runsAs"
>;

/** Returns the template context of a task on this node. Source: SwarmKit template/context.go NewContext. */
export function taskTemplateContext(
  task: TemplateTask,
  node: { nodeId: string; hostname: string; architecture: string; os: string },
): TemplateContext {
  const { serviceId: id, serviceName: name, serviceLabels: labels } = task.runsAs ?? task;
  const slot = task.runsAs ? task.runsAs.slot || undefined : shownSlot(task);
  return contextOf({
    service: { id, name, labels },
    node,
    // As in Swarm, a task of a global service uses the node ID as its slot.
    task: { id: task.id, name: taskName(task), slot: String(slot ?? node.nodeId) },
  });
}

/** Returns the context of a placeholder task, used to validate templates before any task exists. */
export function sampleTemplateContext(name = "service", labels: Labels = {}): TemplateContext {
  return contextOf({
    service: { id: "id", name, labels },
    node: { nodeId: "id", hostname: "host", architecture: "x86_64", os: "linux" },
    task: { id: "id", name: `${name}.1.id`, slot: "1" },
  });
}

function contextOf(subject: {
  service: { id: string; name: string; labels: Labels };
  node: { nodeId: string; hostname: string; architecture: string; os: string };
  task: { id: string; name: string; slot: string };
}): TemplateContext {
  const { service, node, task } = subject;
  const Labels = new Map(Object.entries(service.labels));
  const Platform = { Architecture: node.architecture, OS: node.os };
  return {
    budget: createBudget(),
    fields: {
      Service: { ID: service.id, Name: service.name, Labels },
      Node: { ID: node.nodeId, Hostname: node.hostname, Platform },
      Task: { ID: task.id, Name: task.name, Slot: task.slot },
    },
  };
}

/**
 * Evaluates every `{{…}}` action in the text.
 * @throws {ClusterError} with code `invalid-argument` if the template is malformed or refers to an unknown field.
 */
export function expandTemplate(text: string, context: TemplateContext): string {
  if (!text.includes("{{")) return text;
  try {
    return runTemplate(text, context.fields, { join, ...context.functions }, context.budget);
  } catch (error) {
    if (error instanceof TemplateError) throw templateError(text, error, context);
    throw error;
  }
}

/** Expands a `NAME=value` entry, naming the variable in any error. */
export function expandVariable(line: string, context: TemplateContext): string {
  return expandTemplate(line, { ...context, of: `variable ${line.split("=", 1)[0]}` });
}

const payloadFunctions = { secret: () => "", config: () => "", env: () => "" };

/**
 * Checks a secret's or config's template for errors that would occur with any task.
 * @throws {ClusterError} with code `invalid-argument` if the template is invalid. If `payloadOf` is set, the message
 * gives the error's position without quoting the template.
 */
export function checkPayloadTemplate(
  text: string,
  names: Pick<TemplateContext, "of" | "payloadOf">,
): void {
  const context = sampleTemplateContext();
  try {
    checkTemplate(text, context.fields, { join, ...payloadFunctions });
  } catch (error) {
    if (error instanceof TemplateError) throw templateError(text, error, { ...context, ...names });
    throw error;
  }
}

function templateError(text: string, error: TemplateError, context: TemplateContext): ClusterError {
  const { reason, offset, word } = error;
  const before = text.slice(0, offset);
  const line = before.split("\n").length;
  const position = `line ${line}, column ${offset - before.lastIndexOf("\n")}`;
  if (context.payloadOf !== undefined) {
    return new ClusterError(
      "invalid-argument",
      `Cannot expand template in ${context.payloadOf} at ${position}: ${reason}`,
    );
  }
  const close = text.indexOf("}}", offset);
  const action = close < 0 ? `at ${position}` : `"${text.slice(offset, close + 2)}"`;
  const origin = context.of === undefined ? "" : ` of ${context.of}`;
  const problem = word === undefined ? reason : `${reason}: ${word}`;
  return new ClusterError(
    "invalid-argument",
    `Cannot expand template ${action}${origin}: ${problem}; use fields such as .Service.Name, .Node.Hostname, .Task.Slot`,
  );
}
