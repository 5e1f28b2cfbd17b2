/**
 * The service label `shoal.max-unavailable=N`: updates, drains and moves stop a running task only while fewer than N of
 * the service's slots are unavailable. core/placement/availability.ts counts the slots.
 */
import type { Labels } from "./object-meta.ts";
import { modeOf, type ServiceSpec, TASKS_PER_SERVICE_MAX } from "./service.ts";

export const MAX_UNAVAILABLE_LABEL = "shoal.max-unavailable";

/** Returns the label's value, or undefined if it is absent or invalid. */
export function maxUnavailableOf(labels: Labels | undefined): number | undefined {
  const text = labels?.[MAX_UNAVAILABLE_LABEL];
  if (text === undefined || !/^[1-9]\d{0,5}$/.test(text)) return undefined;
  return Number(text) <= TASKS_PER_SERVICE_MAX ? Number(text) : undefined;
}

/** Validates the label. Returns an error message, or undefined if the label is valid or absent. */
export function maxUnavailableProblem(spec: ServiceSpec): string | undefined {
  const text = spec.Labels?.[MAX_UNAVAILABLE_LABEL];
  if (text === undefined) return undefined;
  if (modeOf(spec) !== "replicated") {
    return `label ${MAX_UNAVAILABLE_LABEL} does not apply to a ${modeOf(spec)} service: use replicated mode, or remove the label`;
  }
  if (maxUnavailableOf(spec.Labels) !== undefined) return undefined;
  return `label ${MAX_UNAVAILABLE_LABEL}: "${text}" is not valid: use a number of replicas from 1 to ${TASKS_PER_SERVICE_MAX}`;
}

/** Returns a warning if the label keeps an update or a rollback from using its parallelism. */
export function maxUnavailableWarning(spec: ServiceSpec): string | undefined {
  const limit = maxUnavailableOf(spec.Labels);
  if (limit === undefined) return undefined;
  const configs = { update: spec.UpdateConfig, rollback: spec.RollbackConfig };
  for (const [name, { Parallelism = 1, Order } = {}] of Object.entries(configs)) {
    if (Order === "start-first" || Number(Parallelism) <= limit) continue;
    return `${name} parallelism ${Parallelism} is limited to ${limit} by the label ${MAX_UNAVAILABLE_LABEL}: raise the label or lower --${name}-parallelism`;
  }
  return undefined;
}
