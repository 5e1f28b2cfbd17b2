/**
 * Resolves the names of large services' tasks, which the name table lacks. Does no I/O: `lookupFor` decides what to
 * request from the managers, and `answerFrom` builds the reply from their response.
 *
 * Only a name that such a task could have is requested, so other queries neither wait for the managers nor reach them.
 * The managers supply only the identity of a task. Its addresses and readiness come from the name table.
 */
import type { EndpointQuery } from "../../core/dispatcher/assignment.ts";
import {
  addressesOf,
  endpointAt,
  type EndpointRecord,
  type NameTable,
  type NetworkNames,
  ownersOf,
  type ServiceRecord,
  stackOfTask,
} from "../endpoints/name-table.ts";
import { addressesOn } from "../endpoints/name-lookup.ts";
import {
  addressReply,
  type DnsQuestion,
  type DnsReply,
  lowerCaseName,
  pointerReply,
  reverseLookupAddress,
} from "./answer.ts";

export type Lookup = {
  /** A `hostname` may also be a name outside the cluster. The other kinds cannot. */
  kind: "task" | "slot" | "hostname" | "address";
  query: EndpointQuery;
  /** The networks to search, in order. */
  networks: NetworkNames[];
};
/** A task that the managers found. `address` is its first address. */
export type FoundTask = { serviceId: string; name: string; address: string };

const TASK_NAME = /^([^.]+)\.[a-z\d]+\.[a-z\d]{25}$/;
const SLOT_NAME = /^(.+)-([1-9]\d*)$/;
const SHORT_ID = /^[\da-f]{12}$/;

/** Returns the lookup for a question that the name table could not answer, if an unnamed task may have the name. */
export function lookupFor(
  question: DnsQuestion,
  table: NameTable,
  client: { address: string; networks: NetworkNames[] },
): Lookup | undefined {
  if (table.large.size === 0) return undefined;
  const { networks } = client;
  const name = lowerCaseName(question);
  const address = reverseLookupAddress(name);
  if (address !== undefined) {
    const record = endpointAt(table, address);
    const leg = record?.name === "" ? legAt(record, address) : undefined;
    const network = networks.find(({ id }) => id === leg?.networkId);
    return network && { kind: "address", query: { address }, networks: [network] };
  }
  const stack = stackOfTask(table, client.address);
  for (const network of networks) {
    if (!name.endsWith(`.${network.name}`)) continue;
    const unqualified = name.slice(0, -`.${network.name}`.length);
    const lookup = nameLookup(table, unqualified, [network], stack);
    if (lookup) return lookup;
  }
  return nameLookup(table, name, networks, stack);
}

function legAt(record: EndpointRecord, address: string) {
  return addressesOf(record).find((leg) => leg.address === address || leg.address6 === address);
}

function nameLookup(
  table: NameTable,
  name: string,
  networks: NetworkNames[],
  stack: string | undefined,
): Lookup | undefined {
  const [, base, slot] = SLOT_NAME.exec(name) ?? [];
  const stateful = largeServicesNamed(base, networks).filter(({ body }) => body.isStateful);
  const owner = stateful.find(({ body }) => body.stack === stack) ?? stateful[0];
  if (owner) {
    return { kind: "slot", query: { name: `${owner.body.name.toLowerCase()}-${slot}` }, networks };
  }
  if (largeServicesNamed(TASK_NAME.exec(name)?.[1], networks).length > 0) {
    return { kind: "task", query: { name }, networks };
  }
  for (const { body, networkIds } of table.large) {
    if (!networks.some(({ id }) => networkIds.includes(id))) continue;
    if (SHORT_ID.test(name) || body.hostnames?.some((pattern) => mayMatch(pattern, name))) {
      return { kind: "hostname", query: { name }, networks };
    }
  }
  return undefined;
}

function largeServicesNamed(name: string | undefined, networks: NetworkNames[]): ServiceRecord[] {
  if (name === undefined) return [];
  return networks
    .flatMap(({ sources }) => ownersOf(sources, name))
    .filter((source) => source.kind === "service")
    .filter(({ body }) => body.subset !== undefined);
}

/**
 * Reports whether a hostname pattern may match the name. A `*` never stands for a dot, or a pattern of only `*` would
 * match every external name.
 */
function mayMatch(pattern: string, name: string): boolean {
  const parts = pattern.split("*");
  if (parts.length === 1) return name === pattern;
  return (
    name !== "" &&
    name.startsWith(parts[0] ?? "") &&
    name.endsWith(parts.at(-1) ?? "") &&
    name.split(".").length <= pattern.split(".").length
  );
}

/**
 * Returns the reply for the tasks that the managers found, or undefined if none of them is visible to the client. An
 * address that has passed to another task since the name table's `version` is ignored.
 */
export function answerFrom(
  question: DnsQuestion,
  table: NameTable,
  { kind, networks }: Lookup,
  found: { tasks: readonly FoundTask[]; version: number },
  random: () => number,
): DnsReply | undefined {
  const matches = found.tasks.flatMap(({ serviceId, name, address }) => {
    const record = endpointAt(table, address);
    if (record?.group.serviceId !== serviceId || record.sinceVersion > found.version) return [];
    if (kind === "hostname" && !record.isListed) return [];
    return kind === "slot" && record.isOutOfSlot ? [] : [{ name, record }];
  });
  const [first] = matches;
  const legs = [...new Set(matches.map(({ record }) => record))].flatMap(addressesOf);
  const network = networks.find(({ id }) => legs.some(({ networkId }) => networkId === id));
  if (!first || !network) return undefined;
  if (kind === "address") return pointerReply(question, first.name, network);
  const addresses = addressesOn(legs, network.id);
  return addressReply(question, { ...addresses, isList: kind !== "task" }, random);
}
