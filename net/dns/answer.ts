/**
 * Answers a DNS question from the index of the cluster's names, without I/O.
 *
 * A client can resolve only the names on its own networks. A task is "ready" if it has started and passes its health
 * check. The names resolve as follows:
 *
 * - `web`: the service's virtual IP on the client's network, or its ready tasks in dnsrr mode
 * - `tasks.web`: the service's ready tasks
 * - `web.1.<id>`: one task, ready or not
 * - `web-1`: the task in slot 1 of a stateful service, ready or not
 * - an alias: the services that have the alias; also works with `tasks.` and `-1`
 * - a hostname or short container ID: the matching ready containers
 * - `<name>.<network>`: any of the above, on that network only
 *
 * Cluster names have A records, and AAAA records on IPv6 networks. Other record types get an empty answer, because
 * NXDOMAIN would make resolvers discard the A or AAAA answer too. An unknown name without dots may be a host on the
 * LAN, so it is forwarded upstream.
 */
import { formatAddress6, parseAddress6, parseCidr6 } from "../../core/store/cidr6.ts";
import { isInBlock, parseIpv4 } from "../../core/ipv4.ts";
import { findNameOn, type FoundName } from "../endpoints/name-lookup.ts";
import {
  type NameTable,
  type NetworkNames,
  networksOfTask,
  ownerOn,
  stackOfTask,
} from "../endpoints/name-table.ts";

/** TTLs in seconds. Task lists can change at any time, while a virtual IP is stable. */
export const LIST_TTL_S = 3;
export const ADDRESS_TTL_S = 30;
/**
 * The space for the records of one answer. Lists are shuffled, so each answer omits different records. A TCP message
 * holds 65,535 bytes. The UDP figure exceeds every UDP response, so that the codec marks a long answer as truncated.
 */
const RECORDS_BYTES_MAX = { tcp: 64_000, udp: 2_600 };
const RECORD_BYTES = { A: 16, AAAA: 28 };

export type DnsQuestion = {
  name: string;
  type: string /** @default tcp */;
  transport?: "udp" | "tcp";
};
export type DnsReply = {
  type: "reply";
  code: "NOERROR" | "NXDOMAIN";
  records: { name: string; type: "A" | "AAAA" | "PTR"; ttlS: number; data: string }[];
};
/**
 * Either a reply, or an instruction to forward the query upstream. `isBare` is true if the name has no dots. Such a
 * name gets NXDOMAIN unless an upstream server resolves it.
 */
export type DnsAnswer = DnsReply | { type: "forward"; isBare?: true };

/**
 * Returns the answer for the client at `clientAddress`, or `forward` if the name is not a cluster name. `random`
 * returns values in [0, 1) and is used to shuffle records.
 */
export function answerQuestion(
  question: DnsQuestion,
  table: NameTable,
  clientAddress: string,
  random: () => number,
  networks = networksOfClient(table, clientAddress),
): DnsAnswer {
  const name = lowerCaseName(question);
  if (/\.(in-addr|ip6)\.arpa$/.test(name)) return answerPointer(question, name, table, networks);
  const found = findName(networks, name, stackOfTask(table, clientAddress));
  if (!found) {
    // A "bare" name has no dots. The root zone (an empty name) does not count: clients query it for NS records, so it
    // is always forwarded.
    const isBare = name !== "" && !name.includes(".");
    // If the name exists only on another overlay network, reply NXDOMAIN, so that it does not leak to upstream servers.
    // This does not apply to container hostnames, which are forwarded: a container may use its node's hostname
    // (`{{.Node.Hostname}}`), and clients on other networks must still be able to resolve that node.
    const isClusterName = isBare && table.ordered.some((network) => network.sources.has(name));
    if (isClusterName || /^tasks\.[^.]*$/.test(name)) {
      return { type: "reply", code: "NXDOMAIN", records: [] };
    }
    return isBare ? { type: "forward", isBare } : { type: "forward" };
  }
  // The service has no ready task, so reply NXDOMAIN. An empty answer would also be correct, but it has no TTL, so
  // c-ares (used by Node, Bun and curl) would cache it for an hour.
  if (found.v4.length === 0 && found.v6.length === 0) {
    return { type: "reply", code: "NXDOMAIN", records: [] };
  }
  return addressReply(question, found, random);
}

/** Returns the queried name in lower case and without a trailing dot. */
export function lowerCaseName({ name }: DnsQuestion): string {
  return name.toLowerCase().replace(/\.$/, "");
}

/** Builds the reply for a name that has these addresses. */
export function addressReply(
  question: DnsQuestion,
  found: FoundName,
  random: () => number,
): DnsReply {
  const ttlS = found.isList ? LIST_TTL_S : ADDRESS_TTL_S;
  const bytes = RECORDS_BYTES_MAX[question.transport ?? "tcp"] / (question.type === "ANY" ? 2 : 1);
  const records = (type: "A" | "AAAA", addresses: string[]): DnsReply["records"] =>
    question.type === type || question.type === "ANY"
      ? sample(addresses, Math.floor(bytes / RECORD_BYTES[type]), random).map((data) => ({
          name: question.name,
          type,
          ttlS,
          data,
        }))
      : [];
  return {
    type: "reply",
    code: "NOERROR",
    records: [...records("A", found.v4), ...records("AAAA", found.v6)],
  };
}

/**
 * Returns the overlay networks of the DNS client at `clientAddress`. For a task, these are all networks that the task
 * is attached to. For a client that is not a task, it is the network whose subnet contains the address.
 */
export function networksOfClient(table: NameTable, clientAddress: string): NetworkNames[] {
  const taskNetworks = networksOfTask(table, clientAddress);
  if (taskNetworks) return taskNetworks;
  return table.ordered.filter((network) => isInSubnet(network, clientAddress));
}

/** Reports whether the IPv4 or IPv6 address is in the network's subnet. */
function isInSubnet({ block, subnet6 }: NetworkNames, address: string): boolean {
  const value = parseIpv4(address);
  if (value !== undefined) return block !== undefined && isInBlock(block, value);
  const value6 = subnet6 === undefined ? undefined : parseAddress6(address);
  const range = subnet6 === undefined ? undefined : parseCidr6(subnet6);
  if (!range || value6 === undefined) return false;
  return value6 >= range.first && value6 <= range.last;
}

/** Parses a reverse-lookup name into an address. Returns undefined for other names. */
export function reverseLookupAddress(name: string): string | undefined {
  const [kind, labels] = name.endsWith(".in-addr.arpa")
    ? ["v4", name.slice(0, -".in-addr.arpa".length).split(".").reverse()]
    : name.endsWith(".ip6.arpa")
      ? ["v6", name.slice(0, -".ip6.arpa".length).split(".").reverse()]
      : [];
  if (!labels) return undefined;
  if (kind === "v4") {
    const address = labels.join(".");
    return parseIpv4(address) === undefined ? undefined : address;
  }
  // Each label is one hex digit (RFC 3596 §2.5).
  if (labels.length !== 32 || !labels.every((label) => /^[0-9a-f]$/.test(label))) return undefined;
  return formatAddress6(BigInt(`0x${labels.join("")}`));
}

function findName(
  networks: NetworkNames[],
  name: string,
  stack: string | undefined,
): FoundName | undefined {
  const unqualified = findNameOn(networks, name, stack);
  if (unqualified || !name.includes(".")) return unqualified;
  for (const network of networks) {
    if (network.name === undefined || !name.endsWith(`.${network.name}`)) continue;
    const found = findNameOn([network], name.slice(0, -network.name.length - 1), stack);
    if (found) return found;
  }
  return undefined;
}

function answerPointer(
  question: DnsQuestion,
  name: string,
  table: NameTable,
  networks: NetworkNames[],
): DnsAnswer {
  const address = reverseLookupAddress(name);
  if (address === undefined || !table.ordered.some((network) => isInSubnet(network, address))) {
    return { type: "forward" };
  }
  for (const network of networks) {
    const owner = ownerOn(table, network, address);
    if (owner !== undefined) return pointerReply(question, owner, network);
  }
  return { type: "reply", code: "NXDOMAIN", records: [] };
}

/** Builds the reply to a reverse lookup of an address that `owner` has on the network. */
export function pointerReply(
  question: DnsQuestion,
  owner: string,
  network: NetworkNames,
): DnsReply {
  const { name, type } = question;
  const record = { name, type: "PTR", ttlS: LIST_TTL_S, data: `${owner}.${network.name}` } as const;
  return {
    type: "reply",
    code: "NOERROR",
    records: type === "PTR" || type === "ANY" ? [record] : [],
  };
}

/** Returns up to `count` of the addresses in random order. The cost depends on `count`, not on the list's length. */
function sample(addresses: readonly string[], count: number, random: () => number): string[] {
  // A Fisher-Yates shuffle that records the swapped positions instead of copying the list.
  const swapped = new Map<number, number>();
  const chosen: string[] = [];
  for (let last = addresses.length - 1; last >= 0 && chosen.length < count; last -= 1) {
    const index = Math.floor(random() * (last + 1));
    chosen.push(addresses[swapped.get(index) ?? index] ?? "");
    swapped.set(index, swapped.get(last) ?? last);
  }
  return chosen.reverse();
}
