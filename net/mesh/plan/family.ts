/**
 * The differences between IPv4 and IPv6 that rules depend on: tool syntax, special addresses and address formatting.
 * They allow each rule to be written once for both families.
 */
import { assert, unreachable } from "../../../core/assert.ts";
import { formatAddress6, parseAddress6 } from "../../../core/store/cidr6.ts";
import { formatIpv4, parseIpv4 } from "../../../core/ipv4.ts";
import type { Family } from "./plan.ts";

export type FamilySyntax = {
  family: Family;
  /** The family's name in messages to users. */
  title: string;
  bits: 32 | 128;
  /** The loopback range. */
  loopback: string;
  /**
   * The source addresses that a container may use besides its network's subnet: the unspecified address and link-local
   * addresses.
   */
  unsourced: readonly string[];
  /** The protocol number of ICMP. */
  icmp: 1 | 58;
  nft: {
    /** The table's family, which is also the prefix of header fields such as `ip saddr`. */
    family: "ip" | "ip6";
    addressType: "ipv4_addr" | "ipv6_addr";
    reject: string;
    unsourced: string;
  };
  iptables: {
    tool: "iptables" | "ip6tables";
    reject: string;
  };
};

const SYNTAX: Record<Family, FamilySyntax> = {
  ipv4: {
    family: "ipv4",
    title: "IPv4",
    bits: 32,
    loopback: "127.0.0.0/8",
    unsourced: ["0.0.0.0/32"],
    icmp: 1,
    nft: {
      family: "ip",
      addressType: "ipv4_addr",
      reject: "icmp type port-unreachable",
      unsourced: "0.0.0.0",
    },
    iptables: { tool: "iptables", reject: "icmp-port-unreachable" },
  },
  ipv6: {
    family: "ipv6",
    title: "IPv6",
    bits: 128,
    loopback: "::1/128",
    unsourced: ["::/128", "fe80::/10"],
    icmp: 58,
    nft: {
      family: "ip6",
      addressType: "ipv6_addr",
      reject: "icmpv6 type port-unreachable",
      unsourced: "{ ::, fe80::/10 }",
    },
    iptables: { tool: "ip6tables", reject: "icmp6-port-unreachable" },
  },
};

/** Link-local destinations, used by neighbour discovery. Bridges pass this traffic and routers do not. */
export const LINK_LOCAL_TARGETS = ["fe80::/10", "ff02::/16"] as const;
export const LINK_LOCAL_SOURCES = "fe80::/10";

export function syntaxOf(family: Family): FamilySyntax {
  return SYNTAX[family];
}

/** Formats an address as fixed-length hex, so that text order equals numeric order. */
export function addressDigits(family: Family, address: string): string {
  const value = family === "ipv4" ? parseIpv4(address) : parseAddress6(address);
  assert(
    value !== undefined,
    `"${address}" in the network plan must be an ${SYNTAX[family].title} address`,
  );
  return value.toString(16).padStart(SYNTAX[family].bits / 4, "0");
}

/** Formats hex digits as an address, padding with zeros on the right. */
export function formatDigits(family: Family, digits: string): string {
  return formatValue(family, BigInt(`0x${digits.padEnd(SYNTAX[family].bits / 4, "0")}`));
}

function formatValue(family: Family, value: bigint): string {
  switch (family) {
    case "ipv4":
      return formatIpv4(Number(value));
    case "ipv6":
      return formatAddress6(value);
  }
  return unreachable(family);
}

/** Parses `address` or `address/n` into a range. Returns undefined if it is malformed. */
function parseRange(family: Family, text: string): { first: bigint; last: bigint } | undefined {
  const { bits } = SYNTAX[family];
  const [address = "", lengthText = String(bits), rest] = text.split("/");
  const value = family === "ipv4" ? parseIpv4(address) : parseAddress6(address);
  const length = Number(lengthText);
  if (value === undefined || rest !== undefined || !/^\d{1,3}$/.test(lengthText)) return undefined;
  if (length > bits) return undefined;
  const size = 1n << BigInt(bits - length);
  const first = BigInt(value) - (BigInt(value) % size);
  return { first, last: first + size - 1n };
}

/** Returns true if two addresses or CIDR blocks have an address in common. Malformed input overlaps nothing. */
export function blocksOverlap(family: Family, a: string, b: string): boolean {
  const [left, right] = [parseRange(family, a), parseRange(family, b)];
  if (!left || !right) return false;
  return left.first <= right.last && right.first <= left.last;
}

/**
 * Merges addresses and blocks into the fewest CIDR blocks that cover the same addresses. Malformed input is skipped.
 */
export function mergeBlocks(family: Family, texts: readonly string[]): string[] {
  const ranges = texts
    .flatMap((text) => parseRange(family, text) ?? [])
    .sort((a, b) => (a.first < b.first ? -1 : a.first > b.first ? 1 : a.last > b.last ? -1 : 1));
  const merged: { first: bigint; last: bigint }[] = [];
  for (const { first, last } of ranges) {
    const previous = merged.at(-1);
    if (previous && first <= previous.last + 1n) {
      if (last > previous.last) previous.last = last;
    } else merged.push({ first, last });
  }
  const { bits } = SYNTAX[family];
  return merged.flatMap(({ first, last }) => {
    const blocks: string[] = [];
    let next = first;
    while (next <= last) {
      // Take the largest aligned block that starts at `next` and fits in the range.
      let length = bits;
      while (length > 0) {
        const size = 1n << BigInt(bits - length + 1);
        if (next % size !== 0n || next + size - 1n > last) break;
        length -= 1;
      }
      blocks.push(`${formatValue(family, next)}/${length}`);
      next += 1n << BigInt(bits - length);
    }
    return blocks;
  });
}
