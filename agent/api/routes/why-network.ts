/**
 * The `shoal why` notes about host processes that listen on a port which the service publishes. Only the nodes can see
 * such processes, so the notes come from a `shoal net doctor` check. The service takes over the port, and the process
 * no longer gets outside connections. Swarm does the same, and only logs "could not bind" on that node.
 */
import type { Service } from "../../../core/objects/service.ts";
import type { NetReport } from "../../../net/rpc/methods.ts";

/** Returns the TCP ports that the service publishes through the routing mesh. */
export function meshPortsOf(service: Service): number[] {
  return (service.endpoint?.ports ?? []).flatMap(({ Protocol, PublishedPort, PublishMode }) =>
    Protocol === "tcp" && PublishMode === "ingress" && PublishedPort ? [PublishedPort] : [],
  );
}

/** Returns one note for each node and conflicting port. */
export function listenerNotes(report: NetReport, ports: readonly number[]): string[] {
  const wanted = new Set(ports.map((port) => `${port}/tcp`));
  return report.nodes.flatMap(({ hostname, findings }) =>
    findings
      .filter(({ check, about }) => check === "listeners" && wanted.has(about))
      .map(({ seen, fix }) => `${hostname}: ${seen}${fix === undefined ? "" : `: ${fix}`}`),
  );
}
