/**
 * Finds the tasks of large services by name or address, for nodes that have only their unnamed endpoints. The index is
 * built at the first search, so a cluster that never looks such names up does not pay for it.
 */
import type { ServiceId, TaskId } from "../ids.ts";
import { formatAddress6, parseAddress6 } from "../store/cidr6.ts";
import type { EndpointEntry, EndpointQuery, ServiceEntry } from "./assignment.ts";
import { namedEntry, type TaskEndpoint } from "./task-endpoint.ts";

/** All tasks of a service can share a hostname. A DNS response has room for fewer addresses than this anyway. */
export const FOUND_PER_SERVICE_MAX = 64;
export const FOUND_MAX = 1_024;

/** A lower-case name, an address or a slot number. */
type Term = string | number;
/** Nearly every term belongs to one task, which is stored without a set to save memory. */
type Terms = Map<Term, TaskId | Set<TaskId>>;
export type SearchIndex = Map<ServiceId, Terms>;

/** The parts of the shared table that a search reads. */
export type Searched = {
  index: SearchIndex;
  endpoints: ReadonlyMap<TaskId, TaskEndpoint>;
  service(id: ServiceId): ServiceEntry | undefined;
};

/** Makes the endpoint findable by its current names and addresses. */
export function addToIndex(index: SearchIndex, endpoint: TaskEndpoint): void {
  const { id, serviceId } = endpoint.task;
  const terms = index.get(serviceId) ?? (new Map() as Terms);
  index.set(serviceId, terms);
  for (const term of termsOf(endpoint)) {
    const known = terms.get(term);
    if (known instanceof Set) known.add(id);
    else terms.set(term, known === undefined || known === id ? id : new Set([known, id]));
  }
}

/** Undoes `addToIndex`. It must be passed the same version of the endpoint. */
export function removeFromIndex(index: SearchIndex, endpoint: TaskEndpoint): void {
  const { id, serviceId } = endpoint.task;
  const terms = index.get(serviceId);
  if (!terms) return;
  for (const term of termsOf(endpoint)) {
    const known = terms.get(term);
    if (known instanceof Set) known.delete(id);
    if (known instanceof Set ? known.size === 0 : known === id) terms.delete(term);
  }
  if (terms.size === 0) index.delete(serviceId);
}

/** A task's own name needs no term, because it ends with the task's ID. */
function termsOf(endpoint: TaskEndpoint): Term[] {
  const { addresses, aliases = [], hostnames = [], isOutOfSlot } = namedEntry(endpoint);
  const terms: Term[] = [...aliases, ...hostnames].map((name) => name.toLowerCase());
  for (const { address, address6 } of addresses) {
    terms.push(address);
    if (address6 !== undefined) terms.push(address6);
  }
  if (!isOutOfSlot) terms.push(endpoint.task.slot);
  return terms;
}

/** Returns the full entries of the indexed tasks that match. The cost grows with the number of large services. */
export function search(searched: Searched, query: EndpointQuery): EndpointEntry[] {
  const { index, endpoints } = searched;
  const text = "name" in query ? query.name.toLowerCase() : canonicalAddress(query.address);
  const found = new Map<TaskId, EndpointEntry>();
  const add = (owners: TaskId | Set<TaskId> | undefined) => {
    let room = Math.min(FOUND_PER_SERVICE_MAX, FOUND_MAX - found.size);
    for (const id of typeof owners === "string" ? [owners] : (owners ?? [])) {
      if (room-- <= 0) return;
      const endpoint = endpoints.get(id);
      if (endpoint) found.set(id, namedEntry(endpoint));
    }
  };
  const named = endpoints.get(text.slice(text.lastIndexOf(".") + 1));
  if (named && index.has(named.task.serviceId) && namedEntry(named).name.toLowerCase() === text) {
    add(named.task.id);
  }
  const [, base, slot] = /^(.+)-([1-9]\d*)$/.exec(text) ?? [];
  for (const [serviceId, terms] of index) {
    add(terms.get(text));
    if (base !== undefined && hasSlotNames(searched.service(serviceId), base)) {
      add(terms.get(Number(slot)));
    }
  }
  return [...found.values()];
}

/** Reports whether `<base>-<slot>` names the service's slots. */
function hasSlotNames(service: ServiceEntry | undefined, base: string): boolean {
  if (!service?.isStateful) return false;
  const names = [service.name, ...service.aliases.flatMap((alias) => alias.names)];
  return names.some((name) => name.toLowerCase() === base);
}

function canonicalAddress(text: string): string {
  const value = text.includes(":") ? parseAddress6(text) : undefined;
  return value === undefined ? text : formatAddress6(value);
}
