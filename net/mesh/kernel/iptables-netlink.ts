/**
 * Reads iptables-nft rule counters over netlink. `iptables-save` prints the whole table, which takes over a second with
 * 10,000 services, while only the rules that lead to services are needed. The caller owns the socket.
 *
 * Constants are from linux/netfilter/nf_tables.h. Numbers in these messages are big-endian.
 */
import {
  ADDRESS_FAMILY,
  attribute,
  attributeList,
  errorNumber,
  netlinkMessage,
  type NetlinkSocket,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  NLMSG_DONE,
  NLMSG_ERROR,
  parseAttributes,
} from "./netlink.ts";
import type { Family } from "../plan/plan.ts";

const GET_RULE = (10 << 8) | 7;
const RULE = { table: 1, chain: 2, expressions: 4 } as const;
const EXPRESSION = { name: 1, data: 2 } as const;
const COUNTER_PACKETS = 2;
const IMMEDIATE_DATA = 2;
const DATA_VERDICT = 2;
const VERDICT_CHAIN = 2;
/**
 * A safety limit on the number of chains visited. Shoal never creates this many chains, so exceeding the limit means
 * that the traversal has reached other software's chains.
 */
const CHAINS_MAX = 65_536;
/** Yield to the event loop after this many chains, which take about 5 ms. */
const CHAINS_PER_YIELD = 64;

/** A rule's packet counter and the chain that it jumps to. */
export type CountedRule = { packets: number; target: string };

/** Parses the attributes of a `GET_RULE` response. Returns undefined if the rule does not jump to a chain. */
export function parseCountedRule(attributes: Buffer): CountedRule | undefined {
  let packets = 0;
  let target: string | undefined;
  const none = Buffer.alloc(0);
  const list = parseAttributes(attributes).get(RULE.expressions) ?? none;
  for (const { value } of attributeList(list)) {
    const expression = parseAttributes(value);
    const name = text(expression.get(EXPRESSION.name));
    const data = parseAttributes(expression.get(EXPRESSION.data) ?? none);
    if (name === "counter") {
      packets = Number(data.get(COUNTER_PACKETS)?.readBigUInt64BE(0) ?? 0);
    } else if (name === "immediate") {
      const verdict = parseAttributes(data.get(IMMEDIATE_DATA) ?? none).get(DATA_VERDICT);
      const chain = verdict && parseAttributes(verdict).get(VERDICT_CHAIN);
      if (chain) target = text(chain);
    }
  }
  return target === undefined ? undefined : { packets, target };
}

/**
 * Walks the nat table from `roots` and returns the packet count for each leaf chain. Returns undefined if nf_tables has
 * no such chains, as with iptables-legacy.
 */
export async function readChainCounts(
  socket: NetlinkSocket,
  family: Family,
  roots: readonly string[],
  isLeaf: (chain: string) => boolean,
): Promise<Map<string, number> | undefined> {
  const counts = new Map<string, number>();
  const seen = new Set<string>(roots);
  let sequence = 0;
  for (const chain of seen) {
    if (seen.size > CHAINS_MAX) return undefined;
    sequence += 1;
    // Yield, so that a long traversal does not delay mesh updates.
    if (sequence % CHAINS_PER_YIELD === 0) await new Promise((resolve) => setImmediate(resolve));
    const rules = listRules(socket, family, chain, sequence);
    if (!rules) return undefined;
    for (const { packets, target } of rules) {
      if (isLeaf(target)) counts.set(target, (counts.get(target) ?? 0) + packets);
      else seen.add(target);
    }
  }
  // Treat an empty result as "no such chains", because for a missing chain the kernel returns an empty list rather than
  // an error.
  return counts.size === 0 ? undefined : counts;
}

/** Returns the chain's rules that jump to other chains, or undefined if the kernel rejects the request. */
function listRules(
  socket: NetlinkSocket,
  family: Family,
  chain: string,
  sequence: number,
): CountedRule[] | undefined {
  const header = Buffer.from([ADDRESS_FAMILY[family], 0, 0, 0]);
  const named = (type: number, name: string) => attribute(type, Buffer.from(`${name}\0`));
  const body = Buffer.concat([header, named(RULE.table, "nat"), named(RULE.chain, chain)]);
  const flags = NLM_F_REQUEST | NLM_F_DUMP;
  socket.send(netlinkMessage({ type: GET_RULE, flags, sequence, body }));
  const rules: CountedRule[] = [];
  for (;;) {
    for (const response of socket.receive()) {
      if (response.sequence !== sequence) continue;
      if (response.type === NLMSG_DONE) return rules;
      if (response.type === NLMSG_ERROR) return errorNumber(response) === 0 ? rules : undefined;
      const rule = parseCountedRule(response.payload.subarray(4));
      if (rule) rules.push(rule);
    }
  }
}

function text(bytes: Buffer | undefined): string {
  return bytes?.toString().replace(/\0.*$/, "") ?? "";
}
