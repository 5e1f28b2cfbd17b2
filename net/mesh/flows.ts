/**
 * Lists and deletes conntrack entries (flows) over netlink. Flows to a removed task must be deleted, so that clients
 * get an error on their next packet and UDP traffic does not reach the address's next owner.
 *
 * The `conntrack` tool and Docker list flows and then delete each by its original tuple. A busy client reuses a source
 * port within seconds, so that can delete a new, live connection to another task. This code deletes by the reply tuple
 * instead, which contains the task's address. The conntrack ID would not help: it is derived from the original tuple
 * and a memory address, and both get reused.
 *
 * Constants are from linux/netfilter/nfnetlink_conntrack.h. Attribute values are big-endian, except in the dump filter
 * attribute.
 */
import { ClusterError } from "../../core/errors.ts";
import { addressDigits, formatDigits } from "./plan/family.ts";
import { isInBlock, parseIpv4, parseIpv4Block } from "../../core/ipv4.ts";
import {
  ADDRESS_FAMILY,
  attribute,
  errorNumber,
  nestedAttribute,
  NETLINK_NETFILTER,
  netlinkMessage,
  type NetlinkSocket,
  NLM_F_ACK,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  NLMSG_DONE,
  NLMSG_ERROR,
  openNetlink,
  parseAttributes,
  u32Attribute,
} from "./kernel/netlink.ts";
import { PROTOCOL_NUMBERS } from "./plan/names.ts";
import type { Family, MeshPlan } from "./plan/plan.ts";
import { isIpv6 } from "./plan/ipv6-plan.ts";

const GET = (1 << 8) | 1;
const DELETE = (1 << 8) | 2;
const FLOW = { original: 1, reply: 2, protocol: 4, zone: 18, filter: 25 } as const;
const TUPLE_IP = 1;
const TUPLE_PROTOCOL = 2;
const PROTOCOL_NUMBER = 1;
const PROTOCOL_TARGET_PORT = 3;
const PROTOCOL_TCP = 1;
const TCP_STATE = 1;
/** The conntrack states of a closed TCP connection: TIME_WAIT and CLOSE. */
const TCP_CLOSED_STATES: readonly number[] = [7, 8];
const FILTER_REPLY = 2;
const FILTER_SOURCE = 1;
const SOURCE_ATTRIBUTE: Record<Family, number> = { ipv4: 1, ipv6: 3 };
const TARGET_ATTRIBUTE: Record<Family, number> = { ipv4: 2, ipv6: 4 };
const ENOENT = 2;

const FLOWS_MAX = 65_536;
/**
 * The maximum number of addresses for which conntrack is queried one address at a time. With more addresses, the whole
 * table is dumped instead.
 */
const FILTERED_DUMPS_MAX = 8;
/** The number of deletions per netlink datagram. The code yields to the event loop after each datagram. */
const DELETIONS_PER_BATCH = 64;
/** While reading a conntrack dump, yield to the event loop after this many datagrams. Each has up to 32 KiB. */
const DATAGRAMS_PER_YIELD = 8;

/**
 * Access to a network namespace's conntrack table. On failure, the methods throw a `ClusterError` with code
 * `unavailable`.
 */
export type Flows = {
  /**
   * Returns up to 65,536 flows whose replies come from one of the addresses. The number of table scans is small and
   * does not grow with the number of addresses.
   */
  find(addresses: ReadonlySet<string>): Promise<Flow[]>;
  /** Returns the flows with the given original destinations. Scans all flows of the address family. */
  findByDestination(query: FlowQuery): Promise<Flow[]>;
  /** Deletes the flows that still exist and returns how many it deleted. */
  delete(found: readonly Flow[]): Promise<number>;
  /** Returns the reply source addresses of all IPv4 flows with DNAT. Scans the whole table. */
  translatedSources(): Promise<Set<string>>;
  /** Waits for pending requests and closes the socket. */
  close(): Promise<void>;
};

export type FlowQuery = {
  family: Family;
  /** Destination addresses, formatted by `addressDigits`. */
  addresses: ReadonlySet<string>;
  /** Destination ports, formatted by `portKey`. */
  ports: ReadonlySet<string>;
  /** Virtual IPs. All UDP flows to these addresses match, whatever their port. */
  services?: ReadonlySet<string>;
  isTranslated: boolean;
};

export function portKey(protocol: keyof typeof PROTOCOL_NUMBERS, port: number): string {
  return `${PROTOCOL_NUMBERS[protocol]} ${port}`;
}

/** A conntrack entry, with enough data to delete exactly this entry. */
export type Flow = {
  family: Family;
  /** The source address of replies, in hex. */
  replySource: string;
  /**
   * The original destination address, in hex. `destinationPort` is the original destination port, or 0 for protocols
   * without ports.
   */
  destination: string;
  destinationPort: number;
  protocol: number;
  /** True if DNAT was applied, so that replies come from an address other than the original destination. */
  isTranslated: boolean;
  /** True if the flow is a closed TCP connection. The kernel keeps such entries for two minutes. */
  isClosed: boolean;
  /** The netlink attributes that identify the flow for deletion. */
  name: Buffer;
};

/** Parses the attributes of a conntrack message. Returns undefined if it has no addresses of this family. */
export function parseFlow(family: Family, attributes: Buffer): Flow | undefined {
  const parts = parseAttributes(attributes);
  const within = (bytes: Buffer | undefined, type: number) =>
    bytes && parseAttributes(bytes).get(type);
  const reply = parts.get(FLOW.reply);
  const source = within(within(reply, TUPLE_IP), SOURCE_ATTRIBUTE[family]);
  const original = parts.get(FLOW.original);
  const asked = within(within(original, TUPLE_IP), TARGET_ATTRIBUTE[family]);
  const protocol = within(original, TUPLE_PROTOCOL);
  if (!reply || !source || !asked) return undefined;
  const zone = parts.get(FLOW.zone);
  const state = within(within(parts.get(FLOW.protocol), PROTOCOL_TCP), TCP_STATE)?.[0] ?? 0;
  return {
    family,
    replySource: source.toString("hex"),
    destination: asked.toString("hex"),
    destinationPort: within(protocol, PROTOCOL_TARGET_PORT)?.readUInt16BE(0) ?? 0,
    protocol: within(protocol, PROTOCOL_NUMBER)?.[0] ?? 0,
    isTranslated: !source.equals(asked),
    isClosed: TCP_CLOSED_STATES.includes(state),
    name: Buffer.concat([
      nestedAttribute(FLOW.reply, [reply]),
      ...(zone ? [attribute(FLOW.zone, zone)] : []),
    ]),
  };
}

/**
 * Returns the conntrack table of the current network namespace, or of `namespacePath`. The socket is opened on first
 * use.
 */
export function kernelFlows(namespacePath?: string): Flows {
  let socket: NetlinkSocket | undefined;
  let sequence = 0;
  const close = () => {
    socket?.close();
    socket = undefined;
  };
  // Requests share one socket, so they run one at a time.
  let tail: Promise<unknown> = Promise.resolve();
  const serialized = <T>(work: (socket: NetlinkSocket) => Promise<T>): Promise<T> => {
    const result = tail.then(async () => {
      socket ??= openNetlink(NETLINK_NETFILTER, namespacePath);
      try {
        return await work(socket);
      } catch (error) {
        // Close the socket, or late responses would be mistaken for those of the next request.
        close();
        throw error;
      }
    });
    tail = result.catch(() => undefined);
    return result;
  };
  const header = (family: Family) => Buffer.from([ADDRESS_FAMILY[family], 0, 0, 0]);

  const list = async (
    netlink: NetlinkSocket,
    family: Family,
    filter: Buffer,
    onFlow: (flow: Flow) => void,
  ) => {
    sequence += 1;
    const body = Buffer.concat([header(family), filter]);
    const flags = NLM_F_REQUEST | NLM_F_DUMP;
    netlink.send(netlinkMessage({ type: GET, flags, sequence, body }));
    for (let datagrams = 1; ; datagrams++) {
      for (const response of netlink.receive()) {
        if (response.sequence !== sequence) continue;
        if (response.type === NLMSG_DONE) return;
        if (response.type === NLMSG_ERROR)
          throw netlinkError("list conntrack entries", errorNumber(response));
        const flow = parseFlow(family, response.payload.subarray(4));
        if (flow) onFlow(flow);
      }
      // The kernel pauses the dump until it is read, so it is safe to yield to other work here.
      if (datagrams % DATAGRAMS_PER_YIELD === 0)
        await new Promise((resolve) => setImmediate(resolve));
    }
  };
  const deleteAll = async (netlink: NetlinkSocket, found: readonly Flow[]) => {
    let count = 0;
    for (let start = 0; start < found.length; start += DELETIONS_PER_BATCH) {
      const batch = found.slice(start, start + DELETIONS_PER_BATCH);
      const first = sequence + 1;
      sequence += batch.length;
      const flags = NLM_F_REQUEST | NLM_F_ACK;
      const messages = batch.map(({ family, name }, index) => {
        const body = Buffer.concat([header(family), name]);
        return netlinkMessage({ type: DELETE, flags, sequence: first + index, body });
      });
      netlink.send(Buffer.concat(messages));
      for (let remaining = batch.length; remaining > 0;) {
        for (const response of netlink.receive()) {
          if (response.type !== NLMSG_ERROR || response.sequence < first) continue;
          remaining -= 1;
          const error = errorNumber(response);
          if (error === 0) count += 1;
          // ENOENT means that the flow has expired or was replaced.
          else if (error !== ENOENT) throw netlinkError("delete a conntrack entry", error);
        }
      }
      await new Promise((resolve) => setImmediate(resolve));
    }
    return count;
  };

  return {
    find: (addresses) =>
      serialized(async (netlink) => {
        const found: Flow[] = [];
        for (const family of ["ipv4", "ipv6"] as const) {
          const sources = new Set(
            [...addresses]
              .filter((address) => isIpv6(address) === (family === "ipv6"))
              .map((address) => addressDigits(family, address)),
          );
          for (const filter of dumpFilters(family, sources)) {
            await list(netlink, family, filter, (flow) => {
              if (sources.has(flow.replySource) && found.length < FLOWS_MAX) found.push(flow);
            });
          }
        }
        return found;
      }),
    findByDestination: ({ family, addresses, ports, services, isTranslated }) =>
      serialized(async (netlink) => {
        const found: Flow[] = [];
        await list(netlink, family, Buffer.alloc(0), (flow) => {
          if (flow.isTranslated !== isTranslated || found.length >= FLOWS_MAX) return;
          const { protocol, destinationPort: askedPort, destination: asked } = flow;
          const isMatch =
            (addresses.has(asked) && ports.has(`${protocol} ${askedPort}`)) ||
            (protocol === PROTOCOL_NUMBERS.udp && services?.has(asked) === true);
          if (isMatch) found.push(flow);
        });
        return found;
      }),
    delete: (found) => serialized((netlink) => deleteAll(netlink, found)),
    translatedSources: () =>
      serialized(async (netlink) => {
        const digits = new Set<string>();
        await list(netlink, "ipv4", Buffer.alloc(0), (flow) => {
          if (flow.isTranslated) digits.add(flow.replySource);
        });
        return new Set([...digits].map((source) => formatDigits("ipv4", source)));
      }),
    close: async () => {
      await tail;
      close();
    },
  };
}

/**
 * Returns the netlink filters for dumping the flows of these addresses. Linux 5.8 and later can filter in the kernel,
 * at a tenth of the cost of a full dump. IPv6 is always dumped in full because of a kernel bug: up to at least 6.18,
 * the IPv6 filter omits the matching flows instead of selecting them.
 */
function dumpFilters(family: Family, sources: ReadonlySet<string>): Buffer[] {
  if (sources.size === 0) return [];
  if (family !== "ipv4" || sources.size > FILTERED_DUMPS_MAX) return [Buffer.alloc(0)];
  return [...sources].map((digits) => {
    const source = attribute(SOURCE_ATTRIBUTE[family], Buffer.from(digits, "hex"));
    return Buffer.concat([
      nestedAttribute(FLOW.reply, [nestedAttribute(TUPLE_IP, [source])]),
      nestedAttribute(FLOW.filter, [u32Attribute(FILTER_REPLY, FILTER_SOURCE)]),
    ]);
  });
}

/** Returns the source address of the flow's replies. */
export function flowSource({ family, replySource }: Flow): string {
  return formatDigits(family, replySource);
}

function netlinkError(operation: string, error: number): ClusterError {
  return new ClusterError("unavailable", `Failed to ${operation} over netlink: errno ${error}`);
}

/** Returns the IPv4 addresses in `sources` that are in an overlay subnet but no longer in use. */
export function strayFlowSources(plan: MeshPlan, sources: Iterable<string>): string[] {
  const blocks = plan.filter.subnets.flatMap((subnet) => parseIpv4Block(subnet) ?? []);
  const live = new Set([
    ...plan.legs.map((leg) => leg.split("@")[0] ?? ""),
    ...plan.filter.gateways,
    ...plan.filter.virtualIps.map(({ address }) => address),
  ]);
  return [...sources].filter((source) => {
    const value = parseIpv4(source);
    if (value === undefined || live.has(source)) return false;
    return blocks.some((block) => isInBlock(block, value));
  });
}
