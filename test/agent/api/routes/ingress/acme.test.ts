/** DNS zones, external account binding and the weekly limit, through the API. No controller runs, so no CA is asked. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { openCredentials } from "../../../../../agent/features/ingress/certificates/dns-credentials.ts";
import { settingsDigestOf } from "../../../../../agent/features/ingress/certificates/plan.ts";
import { planReseal } from "../../../../../agent/platform/sealing/data-keys.ts";
import { neededReferences } from "../../../../../agent/specs/images/needed-images.ts";
import { LETS_ENCRYPT_DIRECTORY } from "../../../../../core/certificates/hostnames.ts";
import { DEFAULT_LEGO_IMAGE } from "../../../../../core/certificates/zones.ts";
import { makeNode, NODE_ID } from "../../fake-ports.ts";
import { type ApiLab, createLab } from "../../lab.ts";

const PATH = "/shoal/v1/ingress";
const KEY = "aHVudGVyMmh1bnRlcjJodW50ZXIy";
const BOUND = { Directory: "https://ca.test/dir", EABKeyID: "ops", EABKey: KEY };
let lab: ApiLab;

const cluster = () => lab.ports.rows.cluster()!;
const enable = (acme = {}) => lab.call("PUT", PATH, { ACME: { Email: "ops@shop.test", ...acme } });
const addZone = (fields = {}) =>
  lab.call("POST", `${PATH}/zones`, {
    Name: "Shop.test.",
    Provider: "rfc2136",
    Credentials: `A_KEY=${KEY}`,
    ...fields,
  });

beforeEach(() => {
  lab = createLab();
  lab.ports.put("cluster", { ...cluster(), level: 4 });
  const description = { ...makeNode("", "alpha").description!, knows: ["stack"] };
  lab.ports.put("node", makeNode(NODE_ID, "alpha", { role: "manager", level: 4, description }));
});
afterEach(() => lab.engine.stop());

test("zones and bindings need feature level 4", async () => {
  lab.ports.put("cluster", { ...cluster(), level: 3 });
  for (const { text } of [await addZone(), await enable(BOUND)])
    expect(text).toContain("feature level 4");
  expect((await enable()).status).toBe(200);
});

test("invalid zones are refused", async () => {
  await enable();
  for (const [fields, reason] of [
    [{ Name: "*.shop.test" }, "Invalid zone"],
    [{ Name: "10.0.0.1" }, "Invalid zone"],
    [{ Provider: "manual" }, "Invalid provider"],
    [{ Provider: "a --http" }, "Invalid provider"],
    [{ Resolvers: ["192.0.2.1:0"] }, "Invalid resolver"],
    [{ Image: "a b" }, "Invalid image"],
    [{ Credentials: "x".repeat(9_000) }, "more than 8192 bytes"],
    [{}, "only for public domain names"],
  ] as const)
    expect((await addZone(fields)).text).toContain(reason);
  expect(cluster().dnsZones).toBeUndefined();
});

test("a zone can precede ingress, keeps its image, and changes only with its settings", async () => {
  expect((await addZone()).body).toMatchObject({
    Name: "shop.test",
    IsOrdered: false,
    Warnings: [expect.stringContaining("--acme-email")],
  });
  expect(neededReferences(lab.ports.rows)).toContain(DEFAULT_LEGO_IMAGE);
  const { dnsZones } = cluster();
  expect((await addZone()).body).toMatchObject({ Revision: dnsZones?.[0]?.revision });
  expect(cluster().dnsZones).toEqual(dnsZones);
  const Resolvers = ["2001:db8::1", "[2001:db8::1]:54", "192.0.2.1"];
  await addZone({ Resolvers });
  expect((await lab.call("GET", `${PATH}/zones`)).body).toMatchObject([{ Resolvers }]);
  for (const status of [200, 404])
    expect((await lab.call("DELETE", `${PATH}/zones?name=shop.test`)).status).toBe(status);
});

test("a binding belongs to one directory, and cannot change once it is registered", async () => {
  expect((await enable({ EABKeyID: "ops" })).text).toContain("needs both");
  expect((await enable({ ...BOUND, EABKey: `key: ${KEY}` })).text).toContain("base64url");
  await enable(BOUND);
  const registration = { url: "", settingsDigest: settingsDigestOf(cluster().ingress!.acme!) };
  lab.ports.put("cluster", {
    ...cluster(),
    acmeAccount: { sealedKey: "", thumbprint: "", registration },
  });
  expect((await enable({ ...BOUND, EABKeyID: "other" })).text).toContain("binds only new accounts");
  for (const acme of [BOUND, {}])
    expect((await enable(acme)).body).toMatchObject({ ACME: { HasEAB: true } });
  await enable({ Directory: "https://other.test/dir" });
  expect(cluster().ingress?.acme?.binding).toBeUndefined();
});

test.each([
  ["--no-acme", () => lab.call("PUT", PATH, { ACME: false })],
  ["disabling ingress", () => lab.call("DELETE", PATH)],
  ["another CA", () => enable({ Directory: "https://other.test/dir" })],
])("after %s, only the account's own binding is accepted", async (_, forget) => {
  await enable(BOUND);
  const boundKeyIds = { [BOUND.Directory]: BOUND.EABKeyID };
  lab.ports.put("cluster", {
    ...cluster(),
    acmeAccount: { sealedKey: "", thumbprint: "", boundKeyIds },
  });
  await forget();
  expect(cluster().ingress?.acme?.binding).toBeUndefined();
  expect((await enable({ ...BOUND, EABKeyID: "other" })).text).toContain("binds only new accounts");
  expect((await enable(BOUND)).body).toMatchObject({ ACME: { HasEAB: true } });
});

test("after --no-acme, an account of an earlier release gets no binding", async () => {
  await enable({ Directory: BOUND.Directory });
  const registration = { url: "", settingsDigest: settingsDigestOf(cluster().ingress!.acme!) };
  lab.ports.put("cluster", {
    ...cluster(),
    acmeAccount: { sealedKey: "", thumbprint: "", registration },
  });
  await lab.call("PUT", PATH, { ACME: false });
  expect((await enable(BOUND)).text).toContain("binds only new accounts");
});

test("credentials are never returned, and follow a key rotation", async () => {
  const responses = [await enable(BOUND), await addZone()];
  for (const path of [PATH, `${PATH}/zones`, `${PATH}/certificates`, "/swarm", "/secrets"])
    responses.push(await lab.call("GET", path));
  for (const { status, text } of responses) {
    expect(status).toBe(200);
    expect(text).not.toMatch(new RegExp(`${KEY}|sealedKey`));
  }
  const { vault, rows, nowMs } = lab.ports;
  vault.setKeyIds({ sealingId: vault.createNextKey(nowMs()) });
  lab.ports.applyEach(
    planReseal(rows, vault, (error) => expect(error).toBeUndefined()),
    nowMs(),
  );
  const [zone, binding] = [cluster().dnsZones![0]!, cluster().ingress!.acme!.binding!];
  expect([zone, binding].map(({ sealedKey }) => vault.isCurrent(sealedKey))).toEqual([true, true]);
  expect(openCredentials(vault, zone)).toEqual({ A_KEY: KEY });
});

test("a deployment warns before a domain reaches Let's Encrypt's weekly limit", async () => {
  let remedy: string | undefined;
  const deploy = async (count: number, hostOf = (index: number) => `h${index}.example.co.uk`) => {
    const labels = {
      "shoal.ingress.host": Array.from({ length: count }, (_, index) => hostOf(index)).join(","),
    };
    const Text = JSON.stringify({ services: { web: { image: "app", deploy: { labels } } } });
    const body = { Files: [{ Name: "c.yaml", Text }], ResolveImage: "never" };
    const { status, text } = await lab.call("PUT", "/shoal/v1/stacks/shop", body);
    expect(status).toBeLessThan(300);
    remedy = /202 minutes: (.*)/.exec(text)?.[1];
    return /needs (.*?) within a week/.exec(text)?.[1];
  };
  const issue = (name: string, daysAgo: number, ageDays = daysAgo) => {
    const atMs = lab.ports.nowMs() - daysAgo * 86_400_000;
    const texts = { chainPem: "", sealedKey: "", digest: "", issuer: "" };
    const times = { notBeforeMs: atMs, storedAtMs: atMs, notAfterMs: atMs + 90 * 86_400_000 };
    const issued = { ...texts, ...times, directoryUrl: LETS_ENCRYPT_DIRECTORY };
    const object = { id: name, source: "acme" as const, name, names: [name], issued };
    const createdAtMs = lab.ports.nowMs() - ageDays * 86_400_000;
    lab.ports.put("certificate", { ...object, version: 1, createdAtMs, updatedAtMs: atMs });
  };
  await enable(BOUND);
  expect(await deploy(60)).toBeUndefined();
  await enable({ Directory: LETS_ENCRYPT_DIRECTORY });
  expect(await deploy(60, (index) => `example${index}.co.uk`)).toBeUndefined();
  issue("h0.example.co.uk", 8);
  issue("removed.example.co.uk", 6);
  expect(await deploy(39)).toBeUndefined();
  expect(await deploy(40)).toBe("39 new certificates under example.co.uk, which makes 40");
  expect(remedy).toContain("zone add example.co.uk");
  issue("renewed.example.co.uk", 1, 61);
  issue("after-staging.example.co.uk", 1, 10);
  expect(await deploy(40)).toEndWith("makes 41");
  await addZone({ Name: "example.co.uk" });
  expect(await deploy(60)).toBeUndefined();
  expect(await deploy(60, (index) => `app.t${index}.example.co.uk`)).toBeDefined();
  expect(remedy).toStartWith("a wildcard covers one label");
});
