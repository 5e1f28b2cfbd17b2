import { describe, expect, test } from "bun:test";
import { cidrsOverlap, formatIpv4, parseIpv4, parseIpv4Block } from "../../core/ipv4.ts";

describe("IPv4 parsing", () => {
  test("addresses are parsed and formatted", () => {
    for (const text of ["0.0.0.0", "10.101.0.2", "192.168.77.254", "255.255.255.255"]) {
      expect(formatIpv4(parseIpv4(text) ?? -1)).toBe(text);
    }
    expect(parseIpv4("10.0.0.1")).toBe(0x0a00_0001);
  });

  test.each([
    "",
    "1.2.3",
    "1.2.3.4.5",
    "1.2.3.256",
    "1.2.3.0004",
    "1..2.3",
    "1.2.3.",
    "a.b.c.d",
    "1.2.3.4 ",
    "::1",
  ])("%p is not an address", (text) => {
    expect(parseIpv4(text)).toBeUndefined();
  });

  test.each([
    ["10.0.1.7/24", { first: 0x0a000100, last: 0x0a0001ff, prefixLength: 24 }],
    ["0.0.0.0/0", { first: 0, last: 0xffffffff, prefixLength: 0 }],
    ["255.255.255.255/32", { first: 0xffffffff, last: 0xffffffff, prefixLength: 32 }],
    ["10.0.1/24", undefined],
    ["10.0.1.256/24", undefined],
    ["10.0.1.0/33", undefined],
    ["10.0.1.0/24/8", undefined],
    ["10.0.1.0", undefined],
    ["fd00::/64", undefined],
  ])("%s is parsed as a block or rejected", (text, block) => {
    expect(parseIpv4Block(text)).toEqual(block);
  });
});

test.each([
  ["10.0.0.0/8", "10.255.0.0/16", true],
  ["10.0.1.0/24", "10.0.2.0/24", false],
  ["10.0.1.0/24", "10.0.1.255/32", true],
  ["fd00::/64", "fd00::/64", false],
])("cidrsOverlap(%s, %s) is %s", (one, other, expected) => {
  expect(cidrsOverlap(one, other)).toBe(expected);
  expect(cidrsOverlap(other, one)).toBe(expected);
});
