/** Parses the address ranges of allow lists and trusted proxies, in both families. */
import { parseIpv4Block } from "../ipv4.ts";
import { parseCidr6 } from "../store/cidr6.ts";

export const RANGES_MAX = 200;
export const RANGE_EXAMPLES = "203.0.113.7, 10.0.0.0/8 or 2001:db8::/32";

/** The IPv6 form of 0.0.0.0/0, in which a proxy with one socket for both families reports IPv4 clients. */
export const MAPPED_IPV4 = { first: 0xffffn << 32n, prefixLength: 96, bits: 128 } as const;

export type Range = { first: bigint; prefixLength: number; bits: 32 | 128 };

/** Parses an address or a CIDR block. Leading zeros are refused, because some programs read them as octal. */
export function parseRange(text: string): Range | undefined {
  const bits = text.includes(":") ? 128 : 32;
  if (text.length > 50 || (text.includes(".") && /(?:^|[.:])0\d/.test(text))) return undefined;
  const block = (bits === 32 ? parseIpv4Block : parseCidr6)(
    text.includes("/") ? text : `${text}/${bits}`,
  );
  if (!block) return undefined;
  const [first, { prefixLength }] = [BigInt(block.first), block];
  return first >> 32n === MAPPED_IPV4.first >> 32n
    ? { first: first - MAPPED_IPV4.first, prefixLength: prefixLength - 96, bits: 32 }
    : { first, prefixLength, bits };
}

/** Describes a new range whose prefix length seems to lack a digit, as `/2` instead of `/32`, or `/12` of `/128`. */
export function mistypedRange(
  ranges: readonly string[],
  known: readonly string[] = [],
): string | undefined {
  const isMistyped = (text: string) => {
    const [address = ""] = text.split("/");
    // Of IPv6, only global addresses are checked, because local ranges are often written as fd00::/7.
    const isShort = /^(?:[\d.]+\/[1-7]|[23][\da-f]{3}:.*\/(?:[1-9]|1[0-8]))$/i.test(text);
    return isShort && parseRange(text)?.first !== parseRange(address)?.first;
  };
  const text = ranges.find((it) => isMistyped(it) && !known.includes(it));
  return (
    text &&
    `${text} covers millions of addresses: correct its prefix length, or start the range at its first address`
  );
}

/** Returns the range in its IPv6 form. */
export const asIpv6 = (range: Range): Range =>
  range.bits === 128
    ? range
    : { first: range.first | MAPPED_IPV4.first, prefixLength: range.prefixLength + 96, bits: 128 };

/** Returns the ranges of each list that lie within the other, if any. That is `next` itself if all of it does. */
export function commonRanges(former: string, next: string): string | undefined {
  const parse = (list: string) =>
    list.split(/[\s,]+/).flatMap((text) => {
      const range = parseRange(text);
      return range ? { text, ...range } : [];
    });
  const within = (inner: ReturnType<typeof parse>, outer: typeof inner) =>
    inner.filter((it) =>
      outer.some(({ first, prefixLength, bits }) => {
        const shift = BigInt(bits - prefixLength);
        return (
          it.bits === bits &&
          it.prefixLength >= prefixLength &&
          it.first >> shift === first >> shift
        );
      }),
    );
  const [a, b] = [parse(former), parse(next)];
  const common = within(b, a);
  if (common.length === b.length) return next;
  const texts = new Set([...common, ...within(a, b)].map(({ text }) => text));
  return texts.size > 0 ? [...texts].join() : undefined;
}
