/** DNS-01 orders with the leader's controller. The job container is replaced, and replays lego's log. */
import { afterEach, beforeEach, expect, mock, spyOn, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { addZone } from "../../../../../agent/client/cli/ingress/ingress-zones.ts";
import {
  followOrders,
  listCertificates as printCertificates,
} from "../../../../../agent/client/cli/ingress/ingress-certs.ts";
import * as output from "../../../../../agent/client/cli/common/print.ts";
import type { ApiClient } from "../../../../../agent/client/api-client.ts";
import { createLegoLog } from "../../../../../agent/features/ingress/certificates/lego-log.ts";
import { listCertificates } from "../../../../../agent/features/ingress/certificates/list.ts";
import {
  planZoneAddition,
  planZoneRemoval,
} from "../../../../../agent/features/ingress/certificates/zone-admin.ts";
import { observeCertificates } from "../../../../../agent/features/monitoring/health/observe-state.ts";
import * as container from "../../../../../agent/features/volumes/backups/container.ts";
import * as commands from "../../../../../agent/features/volumes/backups/execute.ts";
import { planReseal } from "../../../../../agent/platform/sealing/data-keys.ts";
import { LETS_ENCRYPT_DIRECTORY } from "../../../../../core/certificates/hostnames.ts";
import { renewalTimeOf } from "../../../../../core/certificates/renewal.ts";
import { readCertificateStatuses } from "../../../../../core/ingress/certificate-status.ts";
import { SEAL_CONTEXTS } from "../../../../../core/frozen.ts";
import { waitFor } from "../../../../../scripts/lab/command.ts";
import { problem, startMockCa } from "./mock-ca.ts";
import { createScenario, DAY_MS, issuePair, type Scenario } from "./scenario.ts";

const NAME = "*.shop.test";
const VALIDATED = `[INFO] [${NAME}] acme: Validations succeeded; requesting certificates`;
const LIMITED =
  "acme: error: 429 :: urn:ietf:params:acme:error:rateLimited :: Service busy; retry later.";
let s: Scenario;
let ca: Awaited<ReturnType<typeof startMockCa>>;
/** Without `exit`, lego runs until it is killed. */
let lego: { lines: string[]; exit?: { code: number; stdout?: string } };
let runs: AbortSignal[];

beforeEach(async () => {
  s = createScenario();
  ca = await startMockCa(s.nowMs);
  s.commit([{ type: "update", table: "cluster", id: "cluster", set: { level: 4 } }]);
  [lego, runs] = [{ lines: [] }, []];
  spyOn(container, "provideStoredImage").mockResolvedValue(undefined);
  spyOn(container, "startJobContainer").mockResolvedValue({ id: "lego", remove: async () => {} });
  spyOn(commands, "execute").mockImplementation(async (_socket, _id, _args, options) => {
    const { signal, feed, consumeErrorLine } = options;
    if (feed) return { code: 0, stdout: Buffer.alloc(0), stderr: "" };
    runs.push(signal);
    for (const line of lego.lines) {
      consumeErrorLine?.(`2027/01/02 03:04:05 ${line}`);
      signal.throwIfAborted();
    }
    if (!lego.exit) await new Promise((_, reject) => signal.addEventListener("abort", reject));
    return { code: lego.exit?.code ?? 1, stdout: Buffer.from(lego.exit?.stdout ?? ""), stderr: "" };
  });
});
afterEach(async () => {
  s.stop();
  await ca.stop();
  mock.restore();
});

const until = (what: string, condition: () => unknown) =>
  waitFor(what, () => Boolean(condition()), { intervalMs: 20 });
function start(settings: Parameters<Scenario["setAcme"]>[0] = ca.settings): void {
  const request = { Name: "shop.test", Provider: "exec", Credentials: "A_KEY=hunter2" };
  s.commit(planZoneAddition(s.view, request, s.deps, s.nowMs()).actions);
  s.setAcme(settings);
}
async function failedRecord() {
  start();
  await until("the failure", () => s.record(NAME)?.failure);
  const record = s.record(NAME)!;
  return { ...record, delayMs: record.failure!.retryAtMs - record.updatedAtMs };
}

test("a rate limit before the validation ends lego", async () => {
  lego = { lines: [`[WARN] retry: ${LIMITED}`] };
  expect((await failedRecord()).failure?.message).toContain("rate limit");
});

test("a rate limit after the download does not end lego", async () => {
  const stdout = (await issuePair([NAME])).certificatePem;
  lego = { lines: [VALIDATED, `[WARN] retry: ${LIMITED}`], exit: { code: 0, stdout } };
  // This chain has another key, so the reason shows that it was read.
  expect((await failedRecord()).failure?.message).toContain("unusable certificate");
});

test("a rate limit on the download keeps the certificate's URL", async () => {
  const url = ca.settings.directoryUrl.replace("directory", "certificate/0");
  ca.override = (step) =>
    step === "certificate" ? problem(429, "rateLimited", "Service busy") : undefined;
  const error = `Could not obtain certificates: Post "${url}": POST ${url} giving up after 6 attempt(s): ${LIMITED}`;
  lego = { lines: [VALIDATED, `[WARN] retry: ${LIMITED}`, error], exit: { code: 1 } };
  expect((await failedRecord()).order).toMatchObject({ url, isIssued: true });
});

test("an outage during lego's order counts, and waits like a rejection", async () => {
  const error = "acme: error: 500 :: urn:ietf:params:acme:error:serverInternal :: down";
  lego = { lines: [VALIDATED, error], exit: { code: 1 } };
  const { orderedAtMs, delayMs } = await failedRecord();
  expect(orderedAtMs).toHaveLength(1);
  expect(delayMs).toBeGreaterThan(30_000);
});

test("an attempt that cannot reach the CA does not count, and is repeated soon", async () => {
  lego = { lines: ["Could not create client: get directory: refused"], exit: { code: 1 } };
  const { orderedAtMs, delayMs } = await failedRecord();
  expect(orderedAtMs).toEqual([]);
  expect(delayMs).toBeLessThan(30_000);
});

test("an attempt whose container cannot start does not count either", async () => {
  spyOn(container, "startJobContainer").mockRejectedValue(new Error("Cannot connect"));
  const { orderedAtMs, delayMs, failure } = await failedRecord();
  expect([orderedAtMs, failure?.message]).toEqual([[], expect.stringContaining("run lego")]);
  expect(delayMs).toBeLessThan(30_000);
});

function stopEngines(...ids: string[]): void {
  const engineOutage = { reason: "unreachable", detail: "refused" };
  for (const id of ids) {
    const description = { ...s.view.node(id)!.description!, engineOutage };
    s.commit([{ type: "update", table: "node", id, set: { description } }]);
  }
}

test("a leader whose engine is down leaves the order to another manager", async () => {
  stopEngines("n1");
  start();
  await until("the transfer", () => s.transfers.length);
  expect([s.transfers[0], s.record(NAME)]).toEqual(["n2", undefined]);
});

test("the order fails with its alert if the leadership comes back", async () => {
  stopEngines("n1");
  spyOn(container, "startJobContainer").mockRejectedValue(new Error("Cannot connect"));
  start();
  await until("the transfer", () => s.transfers.length);
  s.changeLeader();
  await until("the failure", () => s.record(NAME)?.failure);
  expect(s.transfers).toEqual(["n2"]);
});

test("the leader stays if no other manager has an engine", async () => {
  stopEngines("n1", "n2");
  spyOn(container, "startJobContainer").mockRejectedValue(new Error("Cannot connect"));
  expect((await failedRecord()).failure?.message).toContain("Docker Engine");
  expect(s.transfers).toEqual([]);
});

test("the hostnames under a failing wildcard share one alert", async () => {
  s.route("b.shop.test", "a.shop.test", "c.shop.test");
  lego = { lines: ["error presenting token"], exit: { code: 1 } };
  await failedRecord();
  expect(observeCertificates(s.view, s.nowMs()).ingress).toMatchObject([
    {
      id: expect.stringContaining(NAME),
      host: "a.shop.test",
      message: expect.stringMatching(/affects b\.shop.* c\.shop/),
    },
  ]);
});

test.each([
  ["is repeated without a predecessor that the CA refuses", [], 2],
  ["is not repeated once the CA has taken its order", [`[INFO] [${NAME}] AuthURL: x`], 1],
])("a renewal %s", async (_title, lines, runCount) => {
  s.setAcme(ca.settings);
  s.route("shop.test");
  await until("the certificate", () => s.record("shop.test")?.issued);
  const error = "acme: error: 400 :: urn:ietf:params:acme:error:malformed :: no known issuer";
  lego = { lines: [...lines, error], exit: { code: 1 } };
  await failedRecord();
  runs = [];
  const id = s.record("shop.test")?.id ?? "";
  s.commit([{ type: "update", table: "certificate", id, set: { isRenewalRequested: true } }]);
  await until("the failure", () => s.record("shop.test")?.failure);
  expect(runs).toHaveLength(runCount);
});

test("a lego that is killed is not blamed on the zone", async () => {
  lego = { lines: ["[INFO] Wait for propagation"], exit: { code: 137 } };
  expect((await failedRecord()).failure?.message).toContain("stopped by signal 9");
});

test("a key rotation does not end lego", async () => {
  const sealedKey = s.vault.seal(SEAL_CONTEXTS.acmeBindingKey, Buffer.alloc(32));
  start({ ...ca.settings, binding: { keyId: "ops", sealedKey, revision: "1" } });
  await until("lego", () => runs.length);
  s.vault.setKeyIds({ sealingId: s.vault.createNextKey(Date.now()) });
  s.commit(planReseal(s.view, s.vault, (error) => expect(error).toBeUndefined()));
  s.route("other.test");
  await until("another certificate", () => s.record("other.test")?.issued);
  expect(runs.map(({ aborted }) => aborted)).toEqual([false]);
});

test("after an outage, other orders do not wait for lego", async () => {
  start();
  await until("lego", () => runs.length);
  ca.override = (step) =>
    step === "new-order" ? problem(503, "serverInternal", "down") : undefined;
  s.route("other.test");
  await until("the failure", () => s.record("other.test")?.failure);
  ca.override = undefined;
  s.skewMs += 60_000;
  s.route("other.test", "new.test");
  await until("the certificate", () => s.record("other.test")?.issued);
  expect(runs.map(({ aborted }) => aborted)).toEqual([false]);
});

test("a zone's wildcard is listed as ordered beside an admin's expired one", async () => {
  await s.add([NAME], { lifetimeMs: DAY_MS });
  s.skewMs = 2 * DAY_MS;
  start();
  expect(listCertificates(s.view, s.nowMs())).toMatchObject([
    { Name: NAME, Source: "user", State: "expired" },
    { Name: NAME, State: "pending", IsOrdering: true },
  ]);
});

test("the CLI does not list a removed zone's failed order", async () => {
  lego = { lines: [`[WARN] retry: ${LIMITED}`] };
  await failedRecord();
  const api = { json: async () => listCertificates(s.view, s.nowMs()) } as unknown as ApiClient;
  const print = spyOn(output, "print").mockImplementation(() => undefined);
  await printCertificates(api, {});
  expect(print.mock.calls.join()).toContain(NAME);
  print.mockClear();
  s.commit(planZoneRemoval(s.view, "shop.test", true, s.nowMs()).actions);
  await printCertificates(api, {});
  expect(print.mock.calls.join()).not.toContain(NAME);
});

test("the CLI waits for a name that is not listed yet", async () => {
  const lists = [[], [{ Name: NAME, IsOrdering: false, Problem: "wrong token" }]];
  const api = { json: async () => lists.shift() } as unknown as ApiClient;
  await expect(followOrders(api, new Set([NAME]), {}, {})).rejects.toThrow("wrong token");
});

test("the CLI fails if the zone is removed during its order", async () => {
  start();
  await until("lego", () => runs.length > 0);
  s.commit([{ type: "update", table: "cluster", id: "cluster", set: { dnsZones: [] } }]);
  const api = { json: async () => listCertificates(s.view, s.nowMs()) } as unknown as ApiClient;
  await expect(followOrders(api, new Set([NAME]), {}, {})).rejects.toThrow("Stopped waiting");
});

test("adding a zone does not take the outcome of other settings for its own", async () => {
  const responses = [
    { Name: "shop.test", Revision: "own", IsOrdered: true, Warnings: [] },
    [{ Name: NAME, IsOrdering: false, RenewsAt: "" }],
    [{ Name: "shop.test", Revision: "other" }],
  ];
  const api = { json: async () => responses.shift() } as unknown as ApiClient;
  const dir = mkdtempSync(join(tmpdir(), "shoal-zone-"));
  using _ = { [Symbol.dispose]: () => rmSync(dir, { recursive: true }) };
  writeFileSync(join(dir, "credentials"), "A_KEY=hunter2");
  const flags = { provider: "exec", credentialsFile: join(dir, "credentials") };
  await expect(addZone(api, "shop.test", flags)).rejects.toThrow("another command has changed");
});

test("a certificate of the former CA is listed as being ordered", async () => {
  s.setAcme(ca.settings);
  s.route("old.test");
  await until("the certificate", () => s.record("old.test")?.issued);
  const isOrdering = () => listCertificates(s.view, s.nowMs())[0]?.IsOrdering;
  expect(isOrdering()).toBe(false);
  s.setAcme({ ...ca.settings, directoryUrl: `${ca.settings.directoryUrl}?other` });
  expect(isOrdering()).toBe(true);
  // That CA issues nothing for .test.
  const ingress = {
    ...s.view.cluster()!.ingress!,
    acme: { ...ca.settings, directoryUrl: LETS_ENCRYPT_DIRECTORY },
  };
  const view = Object.assign(Object.create(s.view) as typeof s.view, {
    cluster: () => ({ ...s.view.cluster()!, ingress }),
  });
  expect(listCertificates(view, s.nowMs())[0]?.IsOrdering).toBe(false);
});

test("a kept order does not stand in for the test of a zone's new credentials", async () => {
  const url = ca.settings.directoryUrl.replace("directory", "certificate/0");
  ca.override = (step) => (step === "certificate" ? problem(500, "serverInternal", "") : undefined);
  lego = { lines: [VALIDATED, `Post "${url}": giving up`], exit: { code: 1 } };
  await failedRecord();
  const request = { Name: "shop.test", Provider: "exec", Credentials: "A_KEY=wrong" };
  s.commit(planZoneAddition(s.view, request, s.deps, s.nowMs()).actions);
  expect(s.record(NAME)).toMatchObject({ isRenewalRequested: true, order: { isOutdated: true } });
});

test("an outage of the CA does not concern a certificate that is not due", async () => {
  s.setAcme(ca.settings);
  s.route("old.test");
  await until("the certificate", () => s.record("old.test")?.issued);
  ca.override = (step) => (step === "new-order" ? problem(503, "serverInternal", "") : undefined);
  s.route("old.test", "new.test");
  await until("the failure", () => s.view.cluster()?.acmeAccount?.failure);
  const needsAttention = (nowMs: number) =>
    readCertificateStatuses(s.view, nowMs)("old.test").needsAttention;
  const dueMs = renewalTimeOf(s.record("old.test")!.issued!);
  expect([s.nowMs(), dueMs].map(needsAttention)).toEqual([undefined, true]);
});

test("an order for which the CA has asked for no challenge does not pass as a test", async () => {
  const subject = {
    zone: { name: "shop.test" },
    host: NAME,
    credentials: new Map(),
    ...ca.settings,
  };
  const log = createLegoLog(subject as unknown as Parameters<typeof createLegoLog>[0]);
  log.add(`[INFO] [${NAME}] acme: authorization already valid; skipping challenge`);
  const json = async () => [
    { Name: NAME, RenewsAt: "", IsOrdering: false, IsUnchallenged: log.isReused() },
  ];
  const api = { json } as unknown as ApiClient;
  await expect(followOrders(api, new Set([NAME]), {}, {}, async () => {})).rejects.toThrow(
    "untested",
  );
});

test("a zone's wildcard is ordered beside an admin's valid one, which does not hide a failure", async () => {
  await s.add([NAME]);
  lego = { lines: ["error presenting token"], exit: { code: 1 } };
  await failedRecord();
  expect(listCertificates(s.view, s.nowMs()).find((it) => it.Source === "acme")).toMatchObject({
    State: "failed",
    Problem: expect.stringContaining("did not accept the TXT record"),
  });
});
