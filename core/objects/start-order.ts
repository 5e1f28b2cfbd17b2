/**
 * Parses the label `shoal.depends-on=<service>[:<condition>],…`, which lists the services that must be up before a
 * service starts. The conditions are:
 *
 * - `started` (default): one of the dependency's tasks has started.
 * - `healthy`: all of its tasks are running, and have passed their health check if they have one.
 * - `completed`: the dependency is a job, and its latest run has completed.
 *
 * core/placement/start-order.ts decides when a service waits.
 */
import type { Labels } from "./object-meta.ts";
import { isJob, type ServiceSpec } from "./service.ts";

export const DEPENDS_ON_LABEL = "shoal.depends-on";
/** The maximum number of dependencies per service. */
export const DEPENDENCIES_MAX = 50;

const CONDITIONS = ["started", "healthy", "completed"] as const;
export type StartCondition = (typeof CONDITIONS)[number];
export type Dependency = { serviceName: string; condition: StartCondition };

/**
 * Returns the dependencies listed in a service's labels. Returns an empty list for an invalid label, although the API
 * rejects such labels.
 */
export function dependenciesOf(labels: Labels | undefined): Dependency[] {
  const parsed = parse(labels?.[DEPENDS_ON_LABEL]);
  return typeof parsed === "string" ? [] : parsed;
}

/** Formats dependencies as the label's value. */
export function dependsOnText(dependencies: readonly Dependency[]): string {
  return dependencies.map(({ serviceName, condition }) => `${serviceName}:${condition}`).join(",");
}

/**
 * Validates the service's `shoal.depends-on` label against the specs of all other services. Returns an error message,
 * or undefined if the label is valid.
 */
export function dependencyProblem(
  spec: ServiceSpec,
  others: readonly ServiceSpec[],
): string | undefined {
  const parsed = parse(spec.Labels?.[DEPENDS_ON_LABEL]);
  if (typeof parsed === "string") return parsed;
  if (parsed.length === 0) return undefined;
  const byName = new Map(others.map((other) => [other.Name, other]));
  for (const dependency of parsed) {
    const other = byName.get(dependency.serviceName);
    const problem = other && whyUnsatisfiable(dependency, other);
    if (problem !== undefined) return problem;
  }
  const cycle = findCycle(spec, byName);
  if (cycle === undefined) return undefined;
  return `${cycle.join(" waits for ")}, so none of them would ever start: remove one of these dependencies`;
}

/**
 * Returns the reason why the service with this `spec` can never meet the dependency's condition, or undefined if it
 * can.
 */
export function whyUnsatisfiable({ condition }: Dependency, spec: ServiceSpec): string | undefined {
  const { Name: name } = spec;
  if (condition === "completed" && !isJob(spec)) {
    return `${name} is not a job, so it never completes: make it a job (mode replicated-job), or wait for it to be healthy`;
  }
  if (condition === "healthy" && isJob(spec)) {
    return `${name} is a job, so it never becomes healthy: use the condition completed`;
  }
  return undefined;
}

function parse(text: string | undefined): Dependency[] | string {
  if (text === undefined) return [];
  const dependencies = new Map<string, Dependency>();
  for (const part of text.split(",")) {
    const [serviceName = "", condition = "started", ...extra] = part.trim().split(":");
    const validCondition = CONDITIONS.find((name) => name === condition);
    if (serviceName === "" || extra.length > 0) {
      return `"${part}" is not a valid dependency: use a comma-separated list of <service> or <service>:<condition>`;
    }
    if (validCondition === undefined) {
      return `"${condition}" is not a valid condition: use ${CONDITIONS.join(", ")}`;
    }
    if (dependencies.has(serviceName))
      return `${serviceName} is listed twice: remove the duplicate`;
    dependencies.set(serviceName, { serviceName, condition: validCondition });
  }
  if (dependencies.size <= DEPENDENCIES_MAX) return [...dependencies.values()];
  return `the label lists ${dependencies.size} services, but the limit is ${DEPENDENCIES_MAX}`;
}

/** Checking a stack visits each service once for every service that waits for it. */
const dependencyCache = new WeakMap<ServiceSpec, Dependency[]>();

function cachedDependencies(spec: ServiceSpec): Dependency[] {
  return dependencyCache.getOrInsertComputed(spec, () => dependenciesOf(spec.Labels));
}

/**
 * Finds a dependency cycle that includes the service `spec`. Returns the service names along the cycle, starting and
 * ending with that service, or undefined if there is no cycle.
 */
function findCycle(
  spec: ServiceSpec,
  byName: ReadonlyMap<string, ServiceSpec>,
): string[] | undefined {
  const cameFrom = new Map<string, string>();
  const stack = [spec];
  for (let next = stack.pop(); next; next = stack.pop()) {
    for (const { serviceName } of cachedDependencies(next)) {
      if (serviceName === spec.Name) {
        const names = [spec.Name];
        for (let name = next.Name; name !== spec.Name; name = cameFrom.get(name) ?? spec.Name) {
          names.unshift(name);
        }
        return [spec.Name, ...names];
      }
      const other = byName.get(serviceName);
      if (!other || cameFrom.has(serviceName)) continue;
      cameFrom.set(serviceName, next.Name);
      stack.push(other);
    }
  }
  return undefined;
}
