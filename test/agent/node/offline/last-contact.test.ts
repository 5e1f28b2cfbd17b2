import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "bun:test";
import {
  createLastContact,
  createNewestCertificateCheck,
} from "../../../../agent/node/offline/last-contact.ts";

const TLS = { certificatePem: "", keyPem: "", caCertificatePem: "" };
let dir = "";
let nowMs = 0;
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "shoal-heard-"));
  nowMs = 1_000_000;
});
afterEach(() => rmSync(dir, { recursive: true }));

const path = () => join(dir, "alone-since");
const start = () =>
  createLastContact({ path: path(), confirmedMs: () => nowMs, log: { warn: () => undefined } });

test("peers are validated as of the last manager contact, across restarts, until a manager is reachable", () => {
  const first = start();
  first.managersHeard();
  expect(first.judging(TLS)).toEqual(TLS);
  nowMs = 2_000_000;
  first.managersLost();
  nowMs = 3_000_000;
  first.managersLost();
  first.keep();
  expect(first.judging(TLS).heardAtMs).toBe(2_000_000);
  const second = start();
  expect(second.judging(TLS).heardAtMs).toBe(2_000_000);
  second.managersHeard();
  expect(existsSync(path())).toBe(false);
  second.managersLost();
  expect(second.judging(TLS).heardAtMs).toBe(3_000_000);
});

test("createNewestCertificateCheck() rejects an older certificate after seeing a newer one", () => {
  const isNewest = createNewestCertificateCheck();
  expect([1, 1, 3, 2, 3].map((beginMs) => isNewest("a", beginMs))).toEqual([
    true,
    true,
    true,
    false,
    true,
  ]);
  expect(isNewest("b", 1)).toBe(true);
});
