import { expect, test } from "bun:test";
import { isLatestCertificate, isSuccessor } from "../../../core/ca/last-certificate.ts";

const MINUTE_MS = 60_000;
const DAY_MS = 86_400_000;
const known = { key: "k2", atMs: 60 * DAY_MS };

test.each([
  ["the same", known, false],
  ["a later one", { key: "k3", atMs: 120 * DAY_MS }, true],
  ["one signed right after by a clock that is behind", { key: "k3", atMs: known.atMs - 1 }, true],
  ["one that was replaced", { key: "k1", atMs: 0 }, false],
  ["one of a CA that dates back an hour", { key: "k3", atMs: known.atMs - 60 * MINUTE_MS }, true],
  ["one that was replaced a day before", { key: "k1", atMs: known.atMs - DAY_MS }, false],
])("decides whether %s replaces the known certificate", (_, shown, isRemembered) => {
  expect(isSuccessor(known, shown)).toBe(isRemembered);
});

test("an expired certificate is renewed only if it is the known one or a later one", () => {
  expect(isLatestCertificate(known, known)).toBe(true);
  expect(isLatestCertificate(known, { key: "k3", atMs: known.atMs + 1 })).toBe(true);
  expect(isLatestCertificate(known, { key: "k3", atMs: known.atMs - 60 * MINUTE_MS })).toBe(true);
  expect(isLatestCertificate(known, { key: "k1", atMs: known.atMs - DAY_MS })).toBe(false);
  expect([isSuccessor(undefined, known), isLatestCertificate(undefined, known)]).toEqual([
    true,
    true,
  ]);
});
