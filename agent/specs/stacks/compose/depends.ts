/** Converts `depends_on` to the label that controls start order (core/objects/start-order.ts). */
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import {
  type Dependency,
  DEPENDS_ON_LABEL,
  dependencyProblem,
  dependsOnText,
  type StartCondition,
} from "../../../../core/objects/start-order.ts";
import { checkKeys } from "./keys.ts";
import { type Naming, serviceName } from "./names.ts";
import type { Mapping, Node } from "./node.ts";
import { child, readBoolean, readMap, readEnum } from "./read.ts";
import { type Report, reportInvalidValue, suggest, warn } from "./report.ts";

const CONDITIONS = {
  service_started: "started",
  service_healthy: "healthy",
  service_completed_successfully: "completed",
} as const satisfies Record<string, StartCondition>;
// The cast is safe: Object.keys() is typed as string[], but returns exactly the keys of CONDITIONS.
const CONDITION_NAMES = Object.keys(CONDITIONS) as (keyof typeof CONDITIONS)[];
const RESTART_WARNING = "ignored: a service is not restarted when its dependencies are updated";

/**
 * Returns the `shoal.depends-on` label for a service, or an empty object if the service has no dependencies. `services`
 * is the Compose file's `services` section.
 */
export function dependsOnLabel(
  report: Report,
  naming: Naming,
  services: Mapping,
  node: Node | undefined,
): Record<string, string> {
  const dependencies: Dependency[] = [];
  for (const [key, item] of readMap(report, node)?.entries ?? []) {
    const map = readMap(report, item);
    if (map) checkKeys(report, "service.depends_on.*", map);
    const conditionName =
      readEnum(report, child(map, "condition"), CONDITION_NAMES) ?? "service_started";
    const restart = child(map, "restart");
    if (restart && readBoolean(report, restart)) warn(report, restart, RESTART_WARNING);
    if (services.entries.has(key)) {
      dependencies.push({
        serviceName: serviceName(naming, key),
        condition: CONDITIONS[conditionName],
      });
    } else if (readBoolean(report, child(map, "required")) ?? true) {
      const known = [...services.entries.keys()];
      const hint = suggest(report, key, known, "remove the dependency, or add the service");
      reportInvalidValue(report, item, `service ${key} is not defined: ${hint}`);
    }
  }
  return dependencies.length > 0 ? { [DEPENDS_ON_LABEL]: dependsOnText(dependencies) } : {};
}

/**
 * Reports dependencies that could never be satisfied, such as cycles. `specs` are the service specs built from the
 * `services` section.
 */
export function checkStartOrder(
  report: Report,
  naming: Naming,
  services: Mapping,
  specs: readonly ServiceSpec[],
): void {
  const byName = new Map(specs.map((spec) => [spec.Name, spec]));
  for (const [key, service] of services.entries) {
    const node = child(service, "depends_on");
    const spec = byName.get(serviceName(naming, key));
    if (!node || !spec) continue;
    const others = specs.filter((other) => other !== spec);
    const problem = dependencyProblem(spec, others);
    if (problem !== undefined) reportInvalidValue(report, node, problem);
  }
}
