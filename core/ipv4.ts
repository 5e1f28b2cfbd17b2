/** Parses and formats IPv4 addresses (for IPv6, see store/cidr6.ts). Malformed input returns undefined. */

/** An inclusive range of addresses, as unsigned 32-bit numbers. */
export type Ipv4Range = { first: number; last: number };
/** The address range of a CIDR block. */
export type Ipv4Block = Ipv4Range & { prefixLength: number };

/**
 * Parses a dotted IPv4 address into an unsigned 32-bit number, or returns undefined. It avoids a regular expression for
 * speed: planning 10,000 services parses several hundred thousand addresses.
 */
export function parseIpv4(text: string): number | undefined {
  let value = 0;
  let byte = 0;
  let digits = 0;
  let dots = 0;
  for (let position = 0; position < text.length; position += 1) {
    const code = text.charCodeAt(position);
    if (code === 46) {
      if (digits === 0 || dots === 3) return undefined;
      value = value * 256 + byte;
      byte = 0;
      digits = 0;
      dots += 1;
    } else {
      if (code < 48 || code > 57 || digits === 3) return undefined;
      byte = byte * 10 + code - 48;
      if (byte > 255) return undefined;
      digits += 1;
    }
  }
  return dots === 3 && digits > 0 ? value * 256 + byte : undefined;
}

export function isIpv4(text: string): boolean {
  return parseIpv4(text) !== undefined;
}

export function formatIpv4(value: number): string {
  return `${value >>> 24}.${(value >>> 16) & 0xff}.${(value >>> 8) & 0xff}.${value & 0xff}`;
}

/** Parses `a.b.c.d/n` into its address range, or returns undefined if it is malformed. */
export function parseIpv4Block(text: string): Ipv4Block | undefined {
  const slash = text.indexOf("/");
  const value = parseIpv4(text.slice(0, Math.max(slash, 0)));
  const length = text.slice(slash + 1);
  if (value === undefined || !/^\d{1,2}$/.test(length)) return undefined;
  const prefixLength = Number(length);
  if (prefixLength > 32) return undefined;
  // Avoid bitwise operators: they work on signed 32-bit integers, and `size` can be as large as 2 ** 32.
  const size = 2 ** (32 - prefixLength);
  const first = value - (value % size);
  return { first, last: first + size - 1, prefixLength };
}

export function isInBlock(block: Ipv4Range, address: number): boolean {
  return address >= block.first && address <= block.last;
}

export function blocksOverlap(left: Ipv4Range, right: Ipv4Range): boolean {
  return left.first <= right.last && right.first <= left.last;
}

/** Reports whether both strings are IPv4 CIDR blocks that share an address. */
export function cidrsOverlap(left: string, right: string): boolean {
  const [a, b] = [parseIpv4Block(left), parseIpv4Block(right)];
  return a !== undefined && b !== undefined && blocksOverlap(a, b);
}

/** Orders addresses by value, so that rendered text does not depend on arrival order. */
export function compareIpv4(a: string, b: string): number {
  return (parseIpv4(a) ?? 0) - (parseIpv4(b) ?? 0);
}

/** Removes the leading zeros from an address or CIDR block. The parsers here accept them, but Go's do not. */
export function withoutLeadingZeros(text: string): string {
  return text.replace(/\b0+(?=\d)/g, "");
}
