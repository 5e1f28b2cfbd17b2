/** Helpers for sorting and formatting IPv4 and IPv6 addresses. */
import { parseIpv4 } from "../../../core/ipv4.ts";
import { compareText } from "../../../core/text.ts";

/** Returns the address as a /32 or /128 block. */
export function hostBlock(address: string): string {
  return `${address}/${address.includes(":") ? 128 : 32}`;
}

/** Orders IPv4 addresses numerically and IPv6 addresses as text. */
export function compareAddress(a: string, b: string): number {
  return (parseIpv4(a) ?? 0) - (parseIpv4(b) ?? 0) || compareText(a, b);
}

/** Sorts like `compareAddress`, but parses each address only once. */
export function sortByAddress<Item>(
  items: readonly Item[],
  addressOf: (item: Item) => string,
): Item[] {
  return items
    .map((item) => ({ item, address: addressOf(item), value: parseIpv4(addressOf(item)) ?? 0 }))
    .sort((a, b) => a.value - b.value || compareText(a.address, b.address))
    .map(({ item }) => item);
}

/** Lists up to this length, such as one service's tasks, are sorted without pre-parsing the addresses. */
const SHORT_LIST_MAX = 16;

/** Sorts addresses and removes duplicates. */
export function uniqueAddresses(addresses: readonly string[]): string[] {
  const sorted =
    addresses.length <= SHORT_LIST_MAX
      ? [...addresses].sort(compareAddress)
      : sortByAddress(addresses, (address) => address);
  return sorted.filter((address, index) => address !== sorted[index - 1]);
}
