/**
 * Describes the elements of nftables sets and maps. One description yields both the `nft` declaration and the netlink
 * encoding. Does no I/O.
 *
 * Elements are stored and compared in `nft` syntax, such as `10.0.0.2 . 1 : 10.0.0.3`. In the binary encoding, packet
 * fields are big-endian, while marks, zones and generated numbers are in host byte order.
 */
import { assert, AssertionError, unreachable } from "../../../core/assert.ts";
import { addressDigits, syntaxOf } from "../plan/family.ts";
import { PROTOCOL_NUMBERS } from "../plan/names.ts";
import type { Family } from "../plan/plan.ts";

/**
 * The type of a field in an nftables set element. The type `turn` is a number that selects one of a service's tasks: a
 * load-balancing rule generates the number and looks it up in a map.
 */
export type NftField =
  "address" | "device" | "mac" | "mark" | "port" | "protocol" | "turn" | "verdict" | "zone";

/** The fields of a set's or map's elements. Multiple fields in a key or value are concatenated. */
export type NftShape = {
  key: readonly NftField[];
  /** The fields of the value. Present for maps and absent for sets. */
  value?: readonly NftField[];
  /** True if each element counts the packets that match it. */
  hasCounter?: boolean;
};

/** A key and, in a map, its value. */
export type NftElement = readonly [key: string, value: string | undefined];

/** Elements to add to or delete from one set. */
export type NftElementChange = {
  kind: "add" | "delete";
  family: Family;
  set: string;
  shape: NftShape;
  elements: readonly NftElement[];
};

const SEPARATOR = " . ";
const DEVICE_BYTES = 16;
/**
 * The nft expression that declares, through `typeof`, the type of a map key that selects one of a service's tasks. Its
 * range is large enough for any number of tasks.
 */
const TARGET_INDEX_EXPRESSION = "numgen random mod 65536";

/**
 * Returns the `nft` syntax that declares a field: its type name, and an expression for use with `typeof`. Some fields
 * have only one of the two.
 */
function fieldSyntax(field: NftField, family: Family): { type?: string; expression?: string } {
  const { family: ip, addressType } = syntaxOf(family).nft;
  switch (field) {
    case "address":
      return { type: addressType, expression: `${ip} daddr` };
    case "device":
      return { type: "ifname", expression: "iifname" };
    case "mac":
      return { type: "ether_addr", expression: "ether saddr" };
    case "mark":
      return { type: "mark", expression: "meta mark" };
    case "port":
      return { type: "inet_service", expression: "th dport" };
    case "protocol":
      return { type: "inet_proto", expression: "meta l4proto" };
    case "turn":
      return { expression: TARGET_INDEX_EXPRESSION };
    case "verdict":
      return { type: "verdict" };
    case "zone":
      return { expression: "ct zone" };
  }
  return unreachable(field);
}

/** Returns the `nft` type and flags declaration for a set of this shape. */
export function nftDeclaration(family: Family, shape: NftShape): string {
  const { key, value = [], hasCounter } = shape;
  const form = [...key, ...value].every((field) => fieldSyntax(field, family).type !== undefined)
    ? "type"
    : "expression";
  const join = (fields: readonly NftField[]) =>
    fields
      .map((field) => {
        const syntax = fieldSyntax(field, family)[form];
        assert(syntax !== undefined, `nftables set field ${field} has no ${form} syntax`);
        return syntax;
      })
      .join(SEPARATOR);
  return (
    `${form === "type" ? "type" : "typeof"} ${join(key)}` +
    `${value.length === 0 ? "" : ` : ${join(value)}`}${hasCounter ? "; counter" : ""}`
  );
}

/** Formats an element in `nft` syntax. */
export function nftElementText([key, value]: NftElement): string {
  return value === undefined ? key : `${key} : ${value}`;
}

/** Encodes a key or value for the kernel. Verdicts are encoded separately, in `nft-netlink.ts`. */
export function nftElementBytes(family: Family, fields: readonly NftField[], text: string): Buffer {
  const parts = text.split(SEPARATOR);
  assert(
    parts.length === fields.length,
    `nftables element "${text}" must consist of ${fields.join(SEPARATOR)}`,
  );
  const bytes = parts.map((part, index) => fieldBytes(family, fields[index] ?? "verdict", part));
  // Each field of a concatenation is padded to the four-byte register size.
  return bytes.length === 1 ? (bytes[0] ?? Buffer.alloc(0)) : Buffer.concat(bytes.map(padded));
}

function padded(bytes: Buffer): Buffer {
  const rest = -bytes.length & 3;
  return rest === 0 ? bytes : Buffer.concat([bytes, Buffer.alloc(rest)]);
}

function fieldBytes(family: Family, field: NftField, text: string): Buffer {
  switch (field) {
    case "address":
      return Buffer.from(addressDigits(family, text), "hex");
    case "device": {
      const bytes = Buffer.alloc(DEVICE_BYTES);
      bytes.write(text.replaceAll('"', ""));
      return bytes;
    }
    case "mac":
      return Buffer.from(text.replaceAll(":", ""), "hex");
    case "mark":
    case "turn": {
      const bytes = Buffer.alloc(4);
      bytes.writeUInt32LE(Number(text));
      return bytes;
    }
    case "zone": {
      const bytes = Buffer.alloc(2);
      bytes.writeUInt16LE(Number(text));
      return bytes;
    }
    case "port": {
      const bytes = Buffer.alloc(2);
      bytes.writeUInt16BE(Number(text));
      return bytes;
    }
    case "protocol": {
      const number = new Map<string, number>(Object.entries(PROTOCOL_NUMBERS)).get(text);
      assert(number !== undefined, `Unknown protocol "${text}" in the network plan`);
      return Buffer.from([number]);
    }
    case "verdict":
      throw new AssertionError("An nftables verdict cannot be encoded as a data field");
  }
  return unreachable(field);
}
