/** The leader's ACME controller and the real library, against a CA on loopback. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import {
  AcmeError,
  createAcmeClient,
} from "../../../../../agent/features/ingress/certificates/acme.ts";
import { planRenewal } from "../../../../../agent/features/ingress/certificates/admin.ts";
import { diagnose } from "../../../../../agent/features/ingress/certificates/failure.ts";
import { listCertificates } from "../../../../../agent/features/ingress/certificates/list.ts";
import { certificateSamples } from "../../../../../agent/features/ingress/certificates/metrics.ts";
import { ingressStatus } from "../../../../../agent/features/ingress/routes/status.ts";
import { createEntryBuilder } from "../../../../../agent/features/monitoring/event-log/entries.ts";
import { planReseal } from "../../../../../agent/platform/sealing/data-keys.ts";
import { waitFor } from "../../../../../scripts/lab/command.ts";
import { fullTest } from "../../../../fixtures/full.ts";
import { problem, startMockCa, type Step } from "./mock-ca.ts";
import { createScenario, DAY_MS, issuePair, type Scenario } from "./scenario.ts";

const HOST = "shop.test";
const HOUR_MS = 3_600_000;
/** Long enough for several rounds of the controller. */
const QUIET_MS = 600;
let s: Scenario;
let ca: Awaited<ReturnType<typeof startMockCa>>;

beforeEach(async () => {
  s = createScenario();
  ca = await startMockCa(s.nowMs);
});
afterEach(async () => {
  s.stop();
  await ca.stop();
});

const until = (what: string, condition: () => unknown) =>
  waitFor(what, () => Boolean(condition()), { intervalMs: 20 });
const untilState = (host: string, state: string) =>
  until(`${host} to be ${state}`, () => s.status(host).state === state);
const renew = (host?: string) => s.commit(planRenewal(s.view, host, s.nowMs()).actions);
function start(...hosts: string[]): void {
  s.route(...hosts);
  s.setAcme(ca.settings);
}
/** A new leader that has a certificate may read the directory, to look for renewal information. */
async function expectNoRequest(allowed?: "directory"): Promise<void> {
  const before = ca.steps.length;
  await Bun.sleep(QUIET_MS);
  expect(ca.steps.slice(before).filter((step) => step !== allowed)).toEqual([]);
}
function events(): string[] {
  const build = createEntryBuilder();
  return s.changes.flatMap((change) =>
    change.table === "certificate" ? (build(change)?.text ?? []) : [],
  );
}

test("each hostname is ordered once, with at most four orders at a time", async () => {
  const hosts = Array.from({ length: 10 }, (_, index) => `h${index}.test`);
  let openMax = 0;
  ca.override = () =>
    void (openMax = Math.max(openMax, ca.orders.filter(({ status }) => status !== "valid").length));
  start(...hosts, "*.wild.test", "10.0.0.1");
  for (const host of hosts) await untilState(host, "valid");
  s.changeLeader();
  await expectNoRequest("directory");
  expect(ca.orders.map(({ host }) => host).sort()).toEqual(hosts);
  expect(openMax).toBeLessThanOrEqual(4);
  expect(s.status("*.wild.test")).toMatchObject({
    state: "none",
    message: expect.stringContaining("wildcard"),
  });
  expect(s.status("10.0.0.1").message).toContain("IP addresses");
  expect(events()).toEqual(hosts.map(() => expect.stringMatching(/^issued by .*, valid until 20/)));
});

test("no order begins before a proxy can answer the challenge", async () => {
  s.isProxyServing = false;
  start(HOST);
  await until("the registration", () => s.view.cluster()?.acmeAccount?.registration);
  await expectNoRequest();
  s.isProxyServing = true;
  await untilState(HOST, "valid");
});

test.each<Step>(["order", "challenge", "finalize", "certificate"])(
  "a new leader resumes an order that stopped at %s",
  async (held) => {
    ca.override = (step) => (step === held ? new Promise(() => {}) : undefined);
    start(HOST);
    await until(held, () => ca.steps.includes(held));
    ca.override = undefined;
    s.changeLeader();
    await untilState(HOST, "valid");
    expect(ca.orders).toHaveLength(1);
  },
);

test("an order continues after transient errors", async () => {
  const errors = new Map<Step, Response>([
    ["challenge", problem(404, "malformed", "No such challenge")],
    ["finalize", problem(403, "orderNotReady", "Order's status is pending")],
    ["certificate", problem(404, "malformed", "Certificate not found")],
  ]);
  ca.override = (step) =>
    ca.steps.indexOf(step) === ca.steps.length - 1 ? errors.get(step) : undefined;
  start(HOST);
  await until("the outcome", () => events().length);
  expect(events()).toEqual([expect.stringMatching(/^issued/)]);
  expect(ca.orders).toHaveLength(1);
});

for (const [attempts, orderCount] of [
  [3, 1],
  [4, 2],
] as const) {
  fullTest(
    `a CA that lacks an order in ${attempts} attempts gets ${orderCount} in all`,
    async () => {
      ca.override = (step) =>
        step === "order" ? problem(404, "malformed", "no such order") : undefined;
      start(HOST);
      for (let count = 1; count <= attempts; count += 1) {
        await until(`failure ${count}`, () => s.record(HOST)?.failure?.count === count);
        if (count === attempts) ca.override = undefined;
        s.changeLeader(2 * HOUR_MS);
      }
      await untilState(HOST, "valid");
      expect(ca.orders).toHaveLength(orderCount);
    },
  );
}

describe("renewal information", () => {
  const suggest = (startDays: number, endDays: number) => {
    const at = (days: number) => new Date(s.nowMs() + days * DAY_MS).toISOString();
    ca.window = { start: at(startDays), end: at(endDays) };
    s.changeLeader(60_000);
  };
  const daysLeft = () =>
    (Date.parse(listCertificates(s.view, s.nowMs())[0]?.RenewsAt ?? "") - s.nowMs()) / DAY_MS;
  beforeEach(async () => {
    start(HOST);
    await untilState(HOST, "valid");
  });

  test("moves a renewal, but neither past the expiry nor into a loop", async () => {
    suggest(100, 101);
    await until("the latest time", () => Math.round(daysLeft()) === 75);
    suggest(40, 41);
    await until("the suggested time", () => daysLeft() > 39.9 && daysLeft() < 41);
    suggest(-2, -1);
    await until("the renewal", () => events().at(-1)?.startsWith("renewed"));
    expect(events().at(-2)).toStartWith("the CA asks for an earlier renewal");
    expect(ca.orders[1]?.replaces).toMatch(/^[\w-]+\.[\w-]+$/);
    suggest(-2, -1);
    await until("the next window", () => daysLeft() < 1);
    expect(daysLeft() * 24).toBeCloseTo(3, 0);
  });

  test("is not postponed by attempts that have failed", async () => {
    const orderedAtMs = [s.nowMs(), s.nowMs()];
    s.commit([
      { type: "update", table: "certificate", id: s.record(HOST)!.id, set: { orderedAtMs } },
    ]);
    suggest(-2, -1);
    await until("the renewal", () => events().at(-1)?.startsWith("renewed"));
    expect(ca.orders).toHaveLength(2);
  });

  fullTest("is ignored if it is invalid or unavailable", async () => {
    for (const response of [undefined, problem(503, "serverInternal", "down")]) {
      ca.steps.length = 0;
      ca.override = (step) => (step === "renewal-info" ? response : undefined);
      suggest(-1, -2);
      await until("the request", () => ca.steps.includes("renewal-info"));
      await expectNoRequest();
      expect(daysLeft()).toBeCloseTo(60, 0);
      expect(s.status(HOST).needsAttention).toBeUndefined();
    }
  });

  fullTest("is not used while an older manager could become the leader", async () => {
    s.commit([{ type: "update", table: "cluster", id: "cluster", set: { level: 3 } }]);
    suggest(-2, -1);
    await expectNoRequest();
  });

  fullTest("is left out of the third attempt, in case the CA fails on it", async () => {
    ca.override = (step) =>
      step === "new-order" ? problem(500, "serverInternal", "no such serial") : undefined;
    suggest(-2, -1);
    for (const count of [1, 2]) {
      await until(`failure ${count}`, () => s.record(HOST)?.failure?.count === count);
      if (count === 2) ca.override = undefined;
      s.changeLeader(HOUR_MS);
    }
    await until("the renewal", () => events().at(-1)?.startsWith("renewed"));
    expect(ca.orders[1]?.replaces).toBeUndefined();
  });

  test("is kept through attempts that the CA has not received", async () => {
    ca.override = (step) =>
      step === "new-order" ? problem(503, "serverInternal", "down") : undefined;
    suggest(-2, -1);
    for (const count of [1, 2]) {
      await until(`failure ${count}`, () => s.record(HOST)?.failure?.count === count);
      if (count === 2) ca.override = undefined;
      s.changeLeader(HOUR_MS);
    }
    await until("the renewal", () => events().at(-1)?.startsWith("renewed"));
    expect(ca.orders[1]?.replaces).toBeDefined();
  });

  fullTest("is left out of an admin's third attempt too", async () => {
    ca.override = (step) =>
      step === "finalize" ? problem(400, "malformed", "no such serial") : undefined;
    suggest(40, 41);
    await until("the suggested time", () => daysLeft() < 41);
    for (const count of [1, 2, 3]) {
      // Otherwise the CA would refuse to replace the certificate twice.
      for (const order of ca.orders) delete order.replaces;
      renew(HOST);
      await until(`failure ${count}`, () => s.record(HOST)?.failure);
      expect(ca.orders[count]?.replaces !== undefined).toBe(count < 3);
    }
  });

  fullTest("does not block the retry of a failed renewal", async () => {
    ca.unresolvable.add(HOST);
    suggest(-2, -1);
    await until("the failure", () => s.record(HOST)?.failure);
    ca.unresolvable.clear();
    s.changeLeader(HOUR_MS);
    await until("the renewal", () => events().at(-1)?.startsWith("renewed"));
    expect(ca.orders.map(({ replaces }) => replaces !== undefined)).toEqual([false, true, false]);
  });
});

test("a certificate is renewed when a third of its lifetime is left", async () => {
  start(HOST);
  await untilState(HOST, "valid");
  s.changeLeader(59 * DAY_MS);
  await expectNoRequest("directory");
  s.changeLeader(2 * DAY_MS);
  await until("the renewal", () => events().at(-1)?.startsWith("renewed"));
  expect(s.status(HOST).expiresAtMs).toBeGreaterThan(s.nowMs() + 89 * DAY_MS);
});

test("a renewal that is still pending in the last sixth of the lifetime needs attention", async () => {
  start(HOST);
  await untilState(HOST, "valid");
  s.isProxyServing = false;
  s.changeLeader(74 * DAY_MS);
  expect(s.status(HOST).needsAttention).toBeUndefined();
  s.changeLeader(2 * DAY_MS);
  expect(s.status(HOST)).toMatchObject({ state: "valid", needsAttention: true });
});

test.each([
  ["unauthorized", "192.0.2.1: Invalid response from https://shop.test/x: 502", "their HTTP port"],
  ["connection", "Fetching https://shop.test/x: tls: unrecognized name", "their HTTP port"],
  ["unauthorized", "192.0.2.1: Invalid response from http://shop.test/a-502: 404", "AAAA record"],
])("the advice for %s (%s) names %s", (type, detail, advice) => {
  expect(diagnose(new AcmeError({ type, detail }, ""), HOST).message).toContain(advice);
});

test("a failed validation is explained and backs off, and an admin can retry at once", async () => {
  ca.unresolvable.add(HOST);
  start(HOST, "other.test");
  await untilState(HOST, "failed");
  await untilState("other.test", "valid");
  const { message } = s.status(HOST);
  expect(message).toMatch(
    /NXDOMAIN.*A and AAAA record of shop.test.*shoal ingress cert renew shop.test/,
  );
  expect(message).not.toContain("\u001b");
  expect(events()).toContainEqual(expect.stringMatching(/^order failed: .*NXDOMAIN/));
  expect(certificateSamples(s.view, s.nowMs())[0]).toEqual({
    labels: { service: "web", host: HOST },
    expirySeconds: 0,
    failures: 1,
  });
  // Neither a new leader nor a new deployment resets the delay.
  s.route("other.test");
  await until("the record to be unused", () => s.record(HOST)?.unusedSinceMs);
  s.route(HOST, "other.test");
  s.changeLeader();
  await expectNoRequest("directory");
  ca.unresolvable.clear();
  renew();
  await untilState(HOST, "valid");
  expect(ca.orders).toHaveLength(3);
});

test("a domain's rate limit holds across leaders and against an admin, and delays no other hostname", async () => {
  const limited = problem.bind(
    null,
    429,
    "rateLimited",
    "too many certificates already issued",
    "7200",
  );
  ca.override = (step, host) => (step === "new-order" && host === HOST ? limited() : undefined);
  start(HOST);
  await untilState(HOST, "failed");
  ca.override = undefined;
  s.route(HOST, "other.test");
  await untilState("other.test", "valid");
  expect(() => renew(HOST)).toThrow(
    /asked shoal to wait another (?:119 minutes|2 hours).*too many certificates/,
  );
  s.setAcme({ ...ca.settings, email: "new@shop.test" });
  await until("the new address", () => ca.contact[0] === "mailto:new@shop.test");
  s.changeLeader(1.9 * HOUR_MS);
  await Bun.sleep(QUIET_MS);
  expect(ca.orders).toHaveLength(1);
  s.changeLeader(0.2 * HOUR_MS);
  await untilState(HOST, "valid");
});

test.each<[string, Step, () => Response]>([
  [
    "the account's order limit",
    "new-order",
    () => problem(429, "rateLimited", "too many new orders", "3600"),
  ],
  [
    "a rate limit on registration",
    "account",
    () => problem(429, "rateLimited", "slow down", "3600"),
  ],
  [
    "maintenance until a date",
    "finalize",
    () => problem(503, "serverInternal", "down", new Date(Date.now() + HOUR_MS).toUTCString()),
  ],
  [
    "a load balancer's 429",
    "nonce",
    () => new Response("<html>", { status: 429, headers: { "Retry-After": "3600" } }),
  ],
])("%s pauses all requests until Retry-After", async (_, failing, response) => {
  ca.override = (step) => (step === failing ? response() : undefined);
  start(HOST);
  await untilState(HOST, "failed");
  ca.override = undefined;
  s.route(HOST, "other.test");
  s.changeLeader(0.9 * HOUR_MS);
  await expectNoRequest();
  expect(s.status("other.test").message).toContain("the CA has asked shoal to wait");
  expect(() => renew()).toThrow("asked shoal to wait");
  s.changeLeader(0.2 * HOUR_MS);
  for (const host of [HOST, "other.test"]) await untilState(host, "valid");
  expect(ca.orders).toHaveLength(2);
  await until("the pause to be forgotten", () => !s.view.cluster()?.acmeAccount?.failure);
});

test("a wrong setting is explained, and its correction takes effect immediately", async () => {
  const { caPem: _, ...untrusted } = ca.settings;
  s.route(HOST);
  s.setAcme(untrusted);
  await untilState(HOST, "failed");
  expect(s.status(HOST).message).toContain("--acme-ca");
  ca.override = (step) =>
    step === "account" ? problem(400, "invalidContact", "forbidden domain") : undefined;
  s.setAcme(ca.settings);
  await until("the rejection", () => /forbidden domain.*--acme-email/.test(s.status(HOST).message));
  ca.override = undefined;
  s.setAcme({ ...ca.settings, email: "new@shop.test" });
  await untilState(HOST, "valid");
});

test("another directory issues the certificates again, and the old ones serve until then", async () => {
  start(HOST);
  await untilState(HOST, "valid");
  const production = await startMockCa();
  try {
    production.unresolvable.add(HOST);
    s.setAcme(production.settings);
    await until("the failure", () => s.record(HOST)?.failure);
    expect(s.status(HOST)).toMatchObject({ state: "valid", needsAttention: true });
    production.unresolvable.clear();
    renew(HOST);
    await until(
      "the new certificate",
      () => s.record(HOST)?.issued?.directoryUrl === production.settings.directoryUrl,
    );
  } finally {
    await production.stop();
  }
});

test("a valid certificate needs attention while the account cannot be registered", async () => {
  start(HOST);
  await untilState(HOST, "valid");
  s.setAcme({
    ...ca.settings,
    directoryUrl: ca.settings.directoryUrl.replace("directory", "wrong"),
  });
  await until("the warning", () => s.status(HOST).needsAttention);
  expect(s.status(HOST).message).toMatch(/not being renewed: failed to register.*--acme-directory/);
  expect(certificateSamples(s.view, s.nowMs())[0]?.failures).toBeGreaterThan(0);
  s.setAcme(ca.settings);
  await until("the warning to end", () => !s.status(HOST).needsAttention);
  expect(ca.orders).toHaveLength(1);
});

test.each([
  [400, "invalidContact", true as const],
  [503, "serverInternal", undefined],
])("the status reports a registration that fails with %d", async (code, type, isRefused) => {
  s.commit([{ type: "update", table: "cluster", id: "cluster", set: { level: 4 } }]);
  const account = (isScoped = false) =>
    ingressStatus(s.view, { services: [], reports: [], isScoped, nowMs: s.nowMs() })
      .UnregisteredAccount;
  ca.override = (step) => (step === "account" ? problem(code, type, "no such domain") : undefined);
  start();
  await until("the problem", () => account()?.Problem);
  expect(account()?.Problem).toContain("no such domain");
  expect([account()?.IsRefused, account(true)]).toEqual([isRefused, undefined]);
  ca.override = undefined;
  s.setAcme({ ...ca.settings, email: "other@shop.test" });
  expect(account()).toEqual({});
  await until("the registration", () => !account());
});

test("a failed order is not listed as valid because a removed zone's wildcard is served", async () => {
  await s.add(["*.shop.test"]);
  const [{ id } = expect.unreachable()] = s.view.certificates();
  s.commit([{ type: "update", table: "certificate", id, set: { source: "acme" } }]);
  ca.override = (step) => (step === "new-order" ? problem(403, "caa", "forbidden") : undefined);
  start("a.shop.test");
  await until("the failure", () => s.record("a.shop.test")?.failure);
  const states = listCertificates(s.view, s.nowMs()).map(({ Name, State }) => `${Name} ${State}`);
  expect(states).toEqual(["*.shop.test valid", "a.shop.test failed"]);
});

test("an outage is forgotten once no order is needed", async () => {
  ca.override = (step) =>
    step === "new-order" ? problem(500, "serverInternal", "down") : undefined;
  start(HOST);
  await until("the failure", () => s.record(HOST)?.failure);
  expect(s.record(HOST)?.orderedAtMs).toEqual([]);
  s.route();
  s.changeLeader(HOUR_MS);
  await until("the cleanup", () => !s.view.cluster()?.acmeAccount?.failure && !s.record(HOST));
});

test("an account that the CA has lost is registered again", async () => {
  ca.override = (step) =>
    step === "new-order" ? problem(400, "accountDoesNotExist", "unknown") : undefined;
  start(HOST);
  await until("the failure", () => s.record(HOST)?.failure);
  expect(s.view.cluster()?.acmeAccount?.boundKeyIds).toEqual({});
  ca.override = undefined;
  s.changeLeader(HOUR_MS);
  await untilState(HOST, "valid");
  expect(ca.steps.filter((step) => step === "account")).toHaveLength(2);
});

test.each([3, 4])("at level %d, a registration is recorded only if it may be", async (level) => {
  s.commit([{ type: "update", table: "cluster", id: "cluster", set: { level } }]);
  start();
  await until("the account", () => s.view.cluster()?.acmeAccount?.registration);
  expect(s.view.cluster()?.acmeAccount?.boundKeyIds).toEqual(
    level === 4 ? { [ca.settings.directoryUrl]: "" } : undefined,
  );
});

test.each<[string, Step, () => Response | Promise<Response>, string]>([
  [
    "another key's certificate",
    "certificate",
    async () => new Response((await issuePair([HOST])).certificatePem),
    "unusable certificate",
  ],
  ["a web page as its directory", "directory", () => new Response("<html>"), "--acme-directory"],
  ["an order without fields", "order", () => Response.json({}), "invalid"],
  ["an endless response", "authz", () => new Response("x".repeat(300_000)), "exceeds"],
  ["only bad nonces", "new-order", () => problem(400, "badNonce", "stale nonce"), "stale nonce"],
])("a CA that returns %s causes a failure with a reason", async (_, failing, response, reason) => {
  ca.override = (step) => (step === failing ? response() : undefined);
  start(HOST);
  await untilState(HOST, "failed");
  expect(s.status(HOST).message).toContain(reason);
});

test("a request times out", async () => {
  ca.override = () => new Promise(() => {});
  const accountKey = Buffer.from((await issuePair([HOST])).keyPem);
  const { client } = createAcmeClient({
    settings: ca.settings,
    accountKey,
    signal: new AbortController().signal,
    requestTimeoutMs: 100,
  });
  expect(await client.createAccount().catch(String)).toContain("no response within 0.1 s");
});

test("a key rotation re-encrypts all keys without an event, and no key is stored or listed in plaintext", async () => {
  await s.add(["own.test"]);
  ca.override = (step, host) =>
    step === "finalize" && host === "slow.test" ? new Promise(() => {}) : undefined;
  start(HOST, "slow.test");
  await untilState(HOST, "valid");
  const eventCount = events().length;
  s.vault.setKeyIds({ sealingId: s.vault.createNextKey(Date.now()) });
  s.commit(planReseal(s.view, s.vault, (error) => expect(error).toBeUndefined()));
  const stored = JSON.stringify([s.view.certificates(), s.view.cluster()]);
  const sealed = [...stored.matchAll(/"sealedKey":"([^"]+)"/g)].map(([, value = ""]) =>
    s.vault.isCurrent(value),
  );
  expect(sealed).toEqual([true, true, true, true]);
  expect(stored).not.toContain("PRIVATE KEY");
  expect(JSON.stringify(listCertificates(s.view, s.nowMs()))).not.toMatch(/key/i);
  expect(events()).toHaveLength(eventCount);
  ca.override = undefined;
  s.changeLeader();
  await untilState("slow.test", "valid");
});

test("a CA that refuses connections is reported without the runtime's advice", async () => {
  await ca.stop();
  s.setAcme(ca.settings);
  s.route("a.test");
  const failure = () => s.view.cluster()?.acmeAccount?.failure;
  await waitFor("the failure", () => failure() !== undefined, { intervalMs: 20 });
  expect(failure()?.message).toContain("Unable to connect); check that");
});
