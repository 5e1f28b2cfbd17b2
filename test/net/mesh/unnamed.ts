import { type EndpointEntry, unnamedId } from "../../../core/dispatcher/assignment.ts";

/** Returns the endpoint as a node receives it if the service is large. */
export function unnamed(named: EndpointEntry): EndpointEntry {
  const { aliases: _aliases, hostnames: _hostnames, ...entry } = named;
  const [first] = entry.addresses;
  if (!first) throw new Error("An unnamed endpoint needs an address");
  return { ...entry, taskId: unnamedId(first), name: "", isUnnamed: true };
}
