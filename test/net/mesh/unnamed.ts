import { type EndpointEntry, unnamedId } from "../../../core/dispatcher/assignment.ts";

/** Returns the endpoint as a node receives it if the service is large. */
export function unnamed({ aliases: _, hostnames: __, ...entry }: EndpointEntry): EndpointEntry {
  const [first] = entry.addresses;
  if (!first) throw new Error("An unnamed endpoint needs an address");
  return { ...entry, taskId: unnamedId(first), name: "", isUnnamed: true };
}
