/** Groups the services that have the same build, and orders the groups by their `service:` contexts. */
import { ClusterError } from "../../../core/errors.ts";
import type { BuildSpec } from "../../specs/stacks/compose/build-spec.ts";
import { SERVICE_CONTEXT } from "./build-command.ts";

/** `spec` is built, and its image serves all `services`, including its own. */
export type BuildGroup = { spec: BuildSpec; services: BuildSpec[] };

/** @throws {ClusterError} with code `invalid-argument` if a context names a service without a build, or a cycle. */
export function orderBuilds(builds: readonly BuildSpec[]): BuildGroup[] {
  const groups = new Map<string, BuildGroup>();
  const visited = new Set<BuildSpec>();
  const visit = (spec: BuildSpec, path: readonly string[]) => {
    if (path.includes(spec.service)) {
      throw new ClusterError(
        "invalid-argument",
        `The "additional_contexts" of these services form a cycle: ${[...path, spec.service].join(" -> ")}`,
      );
    }
    if (visited.has(spec)) return;
    visited.add(spec);
    for (const name of servicesNeededBy(spec)) {
      const needed = builds.find(({ service }) => service === name);
      if (!needed) {
        throw new ClusterError(
          "invalid-argument",
          `Cannot build service ${spec.service}: "additional_contexts" names service ${name}, which has no "build" or is not enabled`,
        );
      }
      visit(needed, [...path, spec.service]);
    }
    const key = JSON.stringify({ ...spec, service: "", image: "" });
    const group = groups.get(key) ?? { spec, services: [] };
    group.services.push(spec);
    groups.set(key, group);
  };
  for (const spec of builds) visit(spec, []);
  return [...groups.values()];
}

export function servicesNeededBy({ additionalContexts }: BuildSpec): string[] {
  return Object.values(additionalContexts).flatMap((context) =>
    context.startsWith(SERVICE_CONTEXT) ? context.slice(SERVICE_CONTEXT.length) : [],
  );
}
