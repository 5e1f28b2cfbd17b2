import { renewalTimeOf } from "../../../../../core/certificates/renewal.ts";
import { expect, test } from "bun:test";
import { hostFailure } from "../../../../../agent/features/ingress/certificates/failure.ts";
import {
  type PlanInput,
  planCertificates,
  UNUSED_KEPT_MS,
} from "../../../../../agent/features/ingress/certificates/plan.ts";
import { whyNotOrderable } from "../../../../../core/certificates/hostnames.ts";
import { STACK_CERTIFICATES_MAX } from "../../../../../core/certificates/limits.ts";
import { createSelector } from "../../../../../core/certificates/select.ts";
import { orderNameOf } from "../../../../../core/certificates/zones.ts";
import type { AcmeFailure, Certificate } from "../../../../../core/objects/certificate.ts";

const [HOUR_MS, DAY_MS] = [3_600_000, 86_400_000];
const NOW_MS = 1_000 * DAY_MS;
const settings = { email: "a@b.test", directoryUrl: "https://ca.test/dir" };
const REJECTED = { kind: "rejected", message: "no", retryAfterMs: undefined } as const;

function issued(daysLeft: number) {
  const notAfterMs = NOW_MS + daysLeft * DAY_MS;
  const notBeforeMs = notAfterMs - 90 * DAY_MS;
  const texts = { chainPem: "", sealedKey: "", digest: "", issuer: "" };
  return {
    ...texts,
    notBeforeMs,
    notAfterMs,
    storedAtMs: notBeforeMs,
    directoryUrl: settings.directoryUrl,
  };
}
function record(name: string, fields: Partial<Certificate> = {}): Certificate {
  const meta = {
    id: `${fields.source ?? "acme"}-${name}`,
    version: 1,
    createdAtMs: 0,
    updatedAtMs: 0,
  };
  return { ...meta, source: "acme", name, names: [name], stack: "shop", ...fields };
}
function plan(hosts: string[], certificates: Certificate[] = [], input: Partial<PlanInput> = {}) {
  const routed = new Map(hosts.map((host) => [host, host.startsWith("blog") ? "blog" : "shop"]));
  const result = planCertificates({
    settings,
    certificates,
    hosts: routed,
    busy: new Set(),
    ordersMax: 10_000,
    nowMs: NOW_MS,
    ...input,
  });
  return { ...result, hosts: result.orders.map(({ host }) => host) };
}
const many = (count: number, prefix = "h") =>
  Array.from({ length: count }, (_, index) => `${prefix}${index}.test`);
function failure(
  nowMs: number,
  previous?: AcmeFailure,
  orderedAtMs: number[] = [],
  expiresAtMs?: number,
) {
  return hostFailure(REJECTED, { settings, nowMs, previous, orderedAtMs, expiresAtMs });
}

test("renewals come first, then new hostnames, then retries", () => {
  const certificates = [
    record("retry.test", { failure: failure(NOW_MS - DAY_MS) }),
    record("old.test", { issued: issued(29) }),
    record("fresh.test", { issued: issued(31) }),
  ];
  const hosts = ["retry.test", "new.test", "busy.test", "fresh.test", "old.test"];
  expect(plan(hosts, certificates, { busy: new Set(["busy.test"]) }).hosts).toEqual([
    "old.test",
    "new.test",
    "retry.test",
  ]);
  expect(plan(hosts, certificates, { ordersMax: 1 }).hosts).toEqual(["old.test"]);
});

test("a user's certificate replaces orders until it expires, and a wildcard covers one label", () => {
  const wildcard = (daysLeft: number) => [
    record("*.a.test", { source: "user", issued: issued(daysLeft) }),
  ];
  const hosts = ["x.a.test", "a.test", "y.x.a.test"];
  expect(plan(hosts, wildcard(1)).hosts).toEqual(["a.test", "y.x.a.test"]);
  expect(plan(hosts, wildcard(-1)).hosts).toEqual(hosts);
  expect(plan(["x.a.test"], wildcard(1), { nowMs: NOW_MS + DAY_MS - 500 }).wakeAtMs).toBe(
    NOW_MS + DAY_MS,
  );
});

test("selection prefers a valid certificate, a user's, an exact name and the later expiry", () => {
  const user = (name: string, covered: string, daysLeft: number) =>
    record(name, { source: "user", names: [covered], issued: issued(daysLeft) });
  const ranked = [
    user("exact-late", "x.a.test", 9),
    user("exact", "x.a.test", 5),
    user("wildcard", "*.a.test", 50),
    record("x.a.test", { issued: issued(80) }),
    user("expired", "x.a.test", -1),
  ];
  for (const [index, best] of ranked.entries()) {
    for (const list of [ranked.slice(index), ranked.slice(index).reverse()])
      expect(createSelector(list, NOW_MS)("x.a.test")?.name).toBe(best.name);
  }
});

test("a short-lived, backdated certificate is renewed after two thirds of its remaining life", () => {
  const times = { notBeforeMs: NOW_MS - HOUR_MS, storedAtMs: NOW_MS, notAfterMs: NOW_MS + 600_000 };
  expect(renewalTimeOf({ ...issued(1), ...times })).toBe(NOW_MS + 400_000);
});

test("an unused certificate is kept for 30 days and is not renewed", () => {
  const unused = (sinceMs: number, daysLeft: number) => [
    record("a.test", { issued: issued(daysLeft), unusedSinceMs: NOW_MS - sinceMs }),
  ];
  expect(plan([], [record("a.test", { issued: issued(5) })]).cleanup).toMatchObject([
    { set: { unusedSinceMs: NOW_MS } },
  ]);
  expect(plan([], unused(UNUSED_KEPT_MS - 1, 5))).toMatchObject({ cleanup: [], orders: [] });
  expect(plan([], unused(UNUSED_KEPT_MS, 5)).cleanup).toMatchObject([{ type: "remove" }]);
  expect(plan([], unused(1, -1)).cleanup).toMatchObject([{ type: "remove" }]);
  expect(plan(["a.test"], unused(DAY_MS, 50))).toMatchObject({
    cleanup: [{ unset: ["event", "unusedSinceMs"] }],
    orders: [],
  });
  expect(plan([], [record("own", { source: "user", issued: issued(-400) })]).cleanup).toEqual([]);
});

test("one stack's hostnames block neither another stack nor renewals", () => {
  expect(plan(many(5_000)).hosts).toHaveLength(200);
  const ordered = many(200).map((name) =>
    record(name, { issued: issued(90), orderedAtMs: [NOW_MS - HOUR_MS] }),
  );
  const certificates = [...ordered, record("old.test", { issued: issued(1) })];
  const hosts = [...many(5_000), "old.test", ...many(100, "blog")];
  expect(plan(hosts, certificates).hosts).toEqual(["old.test", ...many(49, "blog")]);
  expect(plan(hosts, certificates, { nowMs: NOW_MS + 2 * HOUR_MS }).hosts).toHaveLength(250);
});

test("the number of certificates is limited", () => {
  const full = (prefix: string, stack: string) =>
    many(STACK_CERTIFICATES_MAX, prefix).map((name) => record(name, { stack, issued: issued(90) }));
  expect(plan(["new.test", "blog.test"], full("h", "shop")).hosts).toEqual(["blog.test"]);
  expect(plan(["blog.test"], [...full("h", "shop"), ...full("w", "wiki")]).hosts).toEqual([]);
});

test.each([undefined, 600_000, 6 * HOUR_MS])(
  "a failing hostname that expires in %p ms gets at most four orders an hour",
  (leftMs) => {
    const times = [NOW_MS];
    let last: AcmeFailure | undefined;
    while (times.length < 30) {
      last = failure(times.at(-1) ?? 0, last, times, leftMs && NOW_MS + leftMs);
      times.push(last.retryAtMs);
    }
    for (const [index, atMs] of times.slice(4).entries())
      expect(atMs - (times[index] ?? 0)).toBeGreaterThanOrEqual(HOUR_MS);
    expect(times[1]).toBe(NOW_MS + 60_000);
    expect((times[29] ?? 0) - (times[28] ?? 0)).toBe(6 * HOUR_MS);
  },
);

test("private names are ordered only from a private CA", () => {
  const letsEncrypt = "https://acme-v02.api.letsencrypt.org/directory";
  for (const host of ["intranet", "a.local", "db.internal", "shop.example.com", "a.test"]) {
    expect(whyNotOrderable(host, letsEncrypt)).toContain("public domain");
    expect(whyNotOrderable(host, settings.directoryUrl)).toBeUndefined();
  }
  for (const host of ["localhost", "a.localhost", "*.a.com", "192.0.2.1"])
    expect(whyNotOrderable(host, settings.directoryUrl)).toBeDefined();
  for (const host of ["myexample.com", "test.de", "1.2.3.4.example.io"])
    expect(whyNotOrderable(host, letsEncrypt)).toBeUndefined();
});

const zonesOf = (...names: string[]) =>
  names.map((name) => ({ name, provider: "p", sealedKey: "", resolvers: [], revision: name }));
const namesOf = (...args: Parameters<typeof plan>) => plan(...args).orders.map(({ host }) => host);

test.each([
  ["a.shop.test", "*.shop.test"],
  ["*.shop.test", "*.shop.test"],
  ["a.b.shop.test", "*.b.shop.test"],
  ["shop.test", "shop.test"],
  ["eu.shop.test", "eu.shop.test"],
  ["a.myshop.test", "a.myshop.test"],
])("with zones, %s uses the certificate %s", (host, name) => {
  expect(orderNameOf(host, zonesOf("shop.test", "eu.shop.test"))).toBe(name);
});

test("DNS-01 orders need no proxy, and run one per zone and two at a time", () => {
  const [hosts, zones] = [
    ["x.a.test", "y.a.test", "a.test", "web.test"],
    zonesOf("a.test", "b.test", "c.test"),
  ];
  expect(namesOf(hosts, [], { zones })).toEqual(["*.a.test", "web.test", "*.b.test"]);
  expect(namesOf(hosts, [], { zones, busy: new Set(["a.test"]), isDnsOnly: true })).toEqual([
    "*.b.test",
  ]);
});

test("a hostname keeps its own certificate until the wildcard exists", () => {
  const zones = zonesOf("a.test");
  const own = record("x.a.test", { issued: issued(10), unusedSinceMs: NOW_MS - UNUSED_KEPT_MS });
  const both = [own, record("*.a.test", { issued: issued(80) })];
  expect(plan([own.name], [own], { zones })).toMatchObject({
    cleanup: [],
    orders: [{ host: "*.a.test" }],
  });
  expect(plan([own.name], both, { zones })).toMatchObject({
    cleanup: [{ type: "remove", id: own.id }],
    orders: [],
  });
});

test("the number of certificates does not block the wildcard that replaces them", () => {
  const full = (domain: string, stack: string) =>
    many(STACK_CERTIFICATES_MAX).map((name) =>
      record(name.replace("test", domain), { stack, issued: issued(1), unusedSinceMs: 0 }),
    );
  const certificates = [...full("eu.a.test", "shop"), ...full("wiki.test", "wiki")];
  const hosts = ["h0.us.a.test", "h0.eu.a.test"];
  expect(namesOf(hosts, certificates, { zones: zonesOf("a.test") })).toEqual(["*.eu.a.test"]);
});
