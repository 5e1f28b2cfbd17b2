/**
 * Builds the warnings that `shoal why` prints when a process on a host listens on a port that the service publishes.
 * The service takes over the port, and the process no longer gets outside connections. Swarm does the same, and only
 * logs "could not bind" on that node. Only the nodes can see such processes, so the data comes from a `shoal net
 * doctor` check.
 */
import type { Service } from "../../../../core/objects/service.ts";
import type { NetReport } from "../../../../net/rpc/methods.ts";

/** Returns the TCP ports that the service publishes through the routing mesh. */
export function meshPortsOf(service: Service): number[] {
  return (service.endpoint?.ports ?? []).flatMap(({ Protocol, PublishedPort, PublishMode }) =>
    Protocol === "tcp" && PublishMode === "ingress" && PublishedPort ? [PublishedPort] : [],
  );
}

/** Returns one warning for each node and published port on which a host process also listens. */
export function listenerNotes(report: NetReport, ports: readonly number[]): string[] {
  const portKeys = new Set(ports.map((port) => `${port}/tcp`));
  return report.nodes.flatMap(({ hostname, findings }) =>
    findings
      .filter(({ check, about }) => check === "listeners" && portKeys.has(about))
      .map(({ seen, fix }) => `${hostname}: ${seen}${fix === undefined ? "" : `: ${fix}`}`),
  );
}
