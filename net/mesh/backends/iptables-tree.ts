/**
 * Builds trees of iptables chains as a substitute for sets. Each chain has at most 16 rules, which branch on the next
 * hex digit of an address or port. Does no I/O.
 */
import { createHash } from "node:crypto";
import { addressDigits, formatDigits, syntaxOf } from "../plan/family.ts";
import type { Family } from "../plan/plan.ts";

/** A chain with more entries than this is split into child chains. */
const ENTRIES_PER_CHAIN_MAX = 16;

/** A key (an address or port, in hex) and the rules that apply to it. All keys in a tree have the same length. */
type TreeEntry = { digits: string; rules: string[] };
type TreeKind = {
  /** For each level of the tree, how many leading hex digits of the key it matches. */
  levels: readonly number[];
  /** True to skip a tree level if all entries have the same prefix at that level. */
  isAdaptive: boolean;
  /** Returns the chain name suffix for a prefix. */
  name(prefix: string): string;
  match(prefix: string): string;
};

/**
 * The number of hex digits in the hash that stands for an IPv6 address in a chain name. The full address would exceed
 * the 28-character limit on chain names.
 */
const NAME_DIGITS = 12;

/** Returns the part of a chain name that identifies an address. */
export function addressName(family: Family, digits: string): string {
  if (family === "ipv4") return digits.replace(/^0+(?=.)/, "");
  return createHash("sha256").update(digits).digest("hex").slice(0, NAME_DIGITS);
}

function addressKind(family: Family, flag: "-d" | "-s"): TreeKind {
  const count = syntaxOf(family).bits / 4;
  return {
    isAdaptive: family === "ipv6",
    levels:
      family === "ipv4" ? [4, 5, 6, 7] : Array.from({ length: count - 1 }, (_, index) => index + 1),
    name: (prefix) => `${addressName(family, prefix.padEnd(count, "0"))}.${prefix.length * 4}`,
    match: (prefix) => `${flag} ${formatDigits(family, prefix)}/${prefix.length * 4}`,
  };
}

const portKind = (protocol: string): TreeKind => ({
  levels: [1, 2, 3],
  isAdaptive: false,
  name: (prefix) => `${firstPort(prefix).toString(16)}.${prefix.length * 4}`,
  match: (prefix) =>
    `-p ${protocol} -m ${protocol} --dport ${firstPort(prefix)}:${firstPort(prefix) + 16 ** (4 - prefix.length) - 1}`,
});

function firstPort(prefix: string): number {
  return Number.parseInt(prefix.padEnd(4, "0"), 16);
}

/**
 * Builds a tree of iptables chains that routes each packet to the rules of its matching entry. Returns the rules of the
 * `root` chain, and adds the child chains to `chains`.
 */
function buildTree(
  chains: Map<string, string[]>,
  root: string,
  kind: TreeKind,
  entries: TreeEntry[],
  level = 0,
): string[] {
  const length = kind.levels[level];
  if (entries.length <= ENTRIES_PER_CHAIN_MAX || length === undefined) {
    return entries.flatMap((entry) => entry.rules);
  }
  const groups = Map.groupBy(entries, (entry) => entry.digits.slice(0, length));
  if (groups.size === 1 && kind.isAdaptive)
    return buildTree(chains, root, kind, entries, level + 1);
  return [...groups].map(([prefix, group]) => {
    const chain = `${root}.${kind.name(prefix)}`;
    chains.set(chain, buildTree(chains, root, kind, group, level + 1));
    return `${kind.match(prefix)} -j ${chain}`;
  });
}

function byDigits(a: TreeEntry, b: TreeEntry): number {
  return a.digits < b.digits ? -1 : a.digits > b.digits ? 1 : 0;
}

/** Groups the rules by address and sorts the groups. */
function addressEntries(
  family: Family,
  entries: readonly { address: string; rules: string[] }[],
): TreeEntry[] {
  const joined = new Map<string, string[]>();
  for (const { address, rules } of entries) {
    const digits = addressDigits(family, address);
    joined.getOrInsert(digits, []).push(...rules);
  }
  return [...joined].map(([digits, rules]) => ({ digits, rules })).sort(byDigits);
}

/**
 * Builds a tree of iptables chains that selects rules by address. Returns the rules of the chain `root`, and adds the
 * child chains to `chains`.
 */
export function buildAddressTree(
  chains: Map<string, string[]>,
  root: string,
  family: Family,
  entries: readonly { address: string; rules: string[] }[],
  flag: "-d" | "-s" = "-d",
): string[] {
  return buildTree(chains, root, addressKind(family, flag), addressEntries(family, entries));
}

/**
 * Builds a tree of iptables chains that selects rules by port, for one protocol. Returns the rules of the chain `root`,
 * and adds the child chains to `chains`.
 */
export function buildPortTree(
  chains: Map<string, string[]>,
  root: string,
  protocol: string,
  ports: readonly { port: number; rules: string[] }[],
): string[] {
  const entries = ports
    .map(({ port, rules }) => ({ digits: port.toString(16).padStart(4, "0"), rules }))
    .sort(byDigits);
  return buildTree(chains, root, portKind(protocol), entries);
}
