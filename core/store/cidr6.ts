/**
 * Parses and formats IPv6 addresses and CIDR blocks as 128-bit bigints. Malformed input returns undefined. IPv4 has
 * separate code (../ipv4.ts), so only IPv6 networks pay the cost of bigints.
 */

/** An inclusive range of addresses. */
export type AddressRange6 = { first: bigint; last: bigint; prefixLength: number };

const GROUPS = 8;
const GROUP = /^[0-9a-f]{1,4}$/i;
const TAIL_IPV4 = /^(.*:)(\d{1,3})\.(\d{1,3})\.(\d{1,3})\.(\d{1,3})$/;

/** Parses an address without a zone, or returns undefined if it is invalid. Source: RFC 4291 §2.2. */
export function parseAddress6(text: string): bigint | undefined {
  const plain = withoutIpv4Tail(text);
  if (plain === undefined) return undefined;
  const halves = plain.split("::");
  if (halves.length > 2) return undefined;
  const [head = [], tail = []] = halves.map((half) => (half === "" ? [] : half.split(":")));
  const missing = GROUPS - head.length - tail.length;
  // A double colon stands for at least one group.
  if (halves.length === 2 ? missing < 1 : missing !== 0) return undefined;
  let value = 0n;
  for (const group of [...head, ...Array<string>(missing).fill("0"), ...tail]) {
    if (!GROUP.test(group)) return undefined;
    value = (value << 16n) | BigInt(Number.parseInt(group, 16));
  }
  return value;
}

/** Rewrites a trailing dotted IPv4 address as two hexadecimal groups. */
function withoutIpv4Tail(text: string): string | undefined {
  const match = TAIL_IPV4.exec(text);
  if (!match) return text;
  const [a = 256, b = 256, c = 256, d = 256] = match.slice(2).map(Number);
  if (a > 255 || b > 255 || c > 255 || d > 255) return undefined;
  return `${match[1]}${(a * 256 + b).toString(16)}:${(c * 256 + d).toString(16)}`;
}

/** Formats an address canonically: in lower case, with `::` for the longest run of zero groups (RFC 5952). */
export function formatAddress6(value: bigint): string {
  const groups: number[] = [];
  for (let position = 0; position < GROUPS; position += 1) {
    groups.unshift(Number((value >> BigInt(16 * position)) & 0xffffn));
  }
  const best = { start: 0, length: 1 };
  let start = 0;
  for (let position = 0; position <= GROUPS; position += 1) {
    if (groups[position] === 0) continue;
    if (position - start > best.length) Object.assign(best, { start, length: position - start });
    start = position + 1;
  }
  const text = (subset: number[]) => subset.map((group) => group.toString(16)).join(":");
  if (best.length < 2) return text(groups);
  return `${text(groups.slice(0, best.start))}::${text(groups.slice(best.start + best.length))}`;
}

/** Parses `address/n` into a range, ignoring host bits. Returns undefined if it is not an IPv6 CIDR block. */
export function parseCidr6(text: string): AddressRange6 | undefined {
  const [address = "", length = "", rest] = text.split("/");
  const value = parseAddress6(address);
  if (value === undefined || rest !== undefined || !/^\d{1,3}$/.test(length)) return undefined;
  const prefixLength = Number(length);
  if (prefixLength > 128) return undefined;
  const size = 1n << BigInt(128 - prefixLength);
  const first = value - (value % size);
  return { first, last: first + size - 1n, prefixLength };
}

/** Reports whether both strings are IPv6 CIDR blocks that share an address. */
export function cidrs6Overlap(left: string, right: string): boolean {
  const a = parseCidr6(left);
  const b = parseCidr6(right);
  return a !== undefined && b !== undefined && a.first <= b.last && b.first <= a.last;
}
