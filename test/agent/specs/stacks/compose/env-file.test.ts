import { describe, expect, test } from "bun:test";
import { parseEnvFile } from "../../../../../agent/specs/stacks/compose/env-file.ts";
import { lookupIn } from "../../../../../agent/specs/stacks/compose/model.ts";

const env = { HOME: "/users/me", USER: "me" };
const parse = (text: string) => parseEnvFile(text, { path: ".env", env: lookupIn(env) });

describe("parseEnvFile()", () => {
  test.each([
    ["A=b", "b"],
    ["  export A = b  ", "b"],
    ["A: b", "b"],
    ["A=", ""],
    ["A=abc#def", "abc#def"],
    ["A=abc #def", "abc"],
    ["A='a #b'", "a #b"],
    ['A="a #b" # c', "a #b"],
    ["A=${USER}-$USER", "me-me"],
    ["A='$USER'", "$USER"],
    ['A="$USER"', "me"],
    ["A=${NONE:-x}", "x"],
    ["A=a$$b", "a$b"],
    ['A="a\\$USER"', "a$USER"],
    ['A="a\\"b\\\\c\\nd\\te"', 'a"b\\c\nd\te'],
    ['A="\\0101\\x"', "A\\x"],
    ["A='it\\'s a\\b'", "it's a\\b"],
    ['A="one\ntwo"', "one\ntwo"],
    ["A=a b  c\t", "a b  c"],
    ["A='a' B=c", "a"],
    ["# c\r\n\r\nA=b\r\n", "b"],
    ["B=1\nA=${B}2\n", "12"],
    ["HOME=/other\nA=$HOME", "/users/me"],
  ])("reads %j as compose does", (text, value) => {
    expect(parse(text).variables["A"]).toBe(value);
  });

  test("takes a bare name from the environment, and accepts a name that starts with a digit", () => {
    expect(parse("USER\nNONE\n1A=b\nC=d").variables).toEqual({ USER: "me", "1A": "b", C: "d" });
  });

  test("warns of variables that are not set", () => {
    expect(parse("A=$NONE$NONE").warnings).toEqual([
      ".env: the variable NONE is not set; using an empty string",
    ]);
  });

  test.each([
    ["A=b\nB C=d", "line 2: expected NAME=value"],
    ["A=b\n\nB='hunter2", "line 3: the value of B has no closing '"],
    ["A=b\nB=hunter2${", "line 2: B: unclosed ${: add }, or write $$ for a literal dollar sign"],
    ["A=b\n=hunter2", "line 2: expected NAME=value"],
  ])("rejects %j with its line number and without its value", (text, why) => {
    let message = "";
    try {
      parse(text);
    } catch (error) {
      message = String(error);
    }
    expect(message).toContain(`Cannot read .env: ${why}`);
    expect(message).not.toContain("hunter2");
  });
});

test("refuses a file of too many variables without reading the rest", () => {
  expect(() => parse(`${"A=\n".repeat(200_001)}"`)).toThrow("more than 200000 variables");
});
