/** The hostnames of a task's container, which its peers must be able to resolve. */
import { retainedSpecsOf, type Service } from "./service.ts";
import type { Task } from "./task.ts";

/** The length of Docker's short container ID, which is also a container's default hostname. */
export const SHORT_ID_LENGTH = 12;
/** The longest hostname that Linux accepts. A container with a longer hostname never runs. */
const HOSTNAME_LENGTH_MAX = 64;
/** A longer hostname template is not turned into a pattern, because every node receives the pattern. */
const TEMPLATE_LENGTH_MAX = 512;

/**
 * Reports whether the node must include the container's hostname in the task's status. That is necessary only if the
 * spec's hostname is a template; managers read a literal hostname from the spec.
 */
export function reportsHostname(task: Pick<Task, "spec">, hostname: string): boolean {
  return isTemplated(task) && hostname.length <= HOSTNAME_LENGTH_MAX;
}

/** Returns the container's short ID and hostname, as far as they are known. Source: moby, buildEndpointDNSNames. */
export function hostnamesOf(task: Pick<Task, "spec" | "status">): string[] {
  const { container, hostname } = task.status;
  const names = [
    container?.id.slice(0, SHORT_ID_LENGTH),
    isTemplated(task) ? hostname : task.spec.ContainerSpec.Hostname,
  ];
  return names.flatMap((name) => name || []);
}

/**
 * Returns the hostnames that a service's tasks may have, in lower case and with `*` in place of template actions. The
 * earlier specs count too, because their tasks keep running during an update.
 */
export function hostnamePatternsOf(service: Service): string[] {
  const patterns = retainedSpecsOf(service).flatMap((spec) => {
    const { Hostname = "" } = spec.TaskTemplate.ContainerSpec;
    if (Hostname.length > TEMPLATE_LENGTH_MAX) return "*";
    const pattern = Hostname.replaceAll("{{.Service.Name}}", spec.Name).replaceAll(
      /\s*\{\{.*?\}\}\s*/gs,
      "*",
    );
    return pattern === "" ? [] : pattern.toLowerCase();
  });
  return [...new Set(patterns)];
}

function isTemplated({ spec }: Pick<Task, "spec">): boolean {
  return spec.ContainerSpec.Hostname?.includes("{{") === true;
}
