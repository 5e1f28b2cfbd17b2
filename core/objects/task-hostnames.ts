/** The hostnames of a task's container, which its peers must be able to resolve. */
import type { Task } from "./task.ts";

/** Docker's short container ID, which is also the default hostname. */
export const SHORT_ID_LENGTH = 12;
/** Linux refuses a longer hostname, so such a container never runs. */
const HOSTNAME_LENGTH_MAX = 64;

/** Returns whether the node has to report this hostname: managers read all others from the spec. */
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

function isTemplated({ spec }: Pick<Task, "spec">): boolean {
  return spec.ContainerSpec.Hostname?.includes("{{") === true;
}
