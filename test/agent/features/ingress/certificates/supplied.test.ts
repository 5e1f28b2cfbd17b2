/** Users' certificates as openssl creates them, and an admin's changes. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import {
  planRemoval,
  planRenewal,
} from "../../../../../agent/features/ingress/certificates/admin.ts";
import { readKeyPair } from "../../../../../agent/features/ingress/certificates/key-pair.ts";
import { listCertificates } from "../../../../../agent/features/ingress/certificates/list.ts";
import { createScenario, DAY_MS } from "./scenario.ts";

const s = createScenario();
afterAll(() => s.stop());

function openssl(...args: string[]): string {
  const { stdout, stderr, success } = Bun.spawnSync(["openssl", ...args], { cwd: s.dir });
  if (!success) throw new Error(stderr.toString());
  return stdout.toString();
}
const P256 = ["ec", "-pkeyopt", "ec_paramgen_curve:P-256"];
const SAN = "subjectAltName=DNS:*.Shop.test,DNS:shop.test,IP:10.0.0.1";
function create(name: string, { key = P256, extensions = [SAN], issuer = "" } = {}) {
  const signer = issuer ? ["-CA", `${issuer}.pem`, "-CAkey", `${issuer}.key`] : [];
  const options = extensions.flatMap((extension) => ["-addext", extension]);
  openssl(
    "req",
    "-x509",
    "-nodes",
    "-days",
    "30",
    "-subj",
    `/CN=${name}`,
    "-newkey",
    ...key,
    "-keyout",
    `${name}.key`,
    "-out",
    `${name}.pem`,
    ...signer,
    ...options,
  );
  return {
    chain: readFileSync(join(s.dir, `${name}.pem`), "utf8"),
    key: readFileSync(join(s.dir, `${name}.key`), "utf8"),
  };
}
const manyNames = (count: number) =>
  `subjectAltName=${Array.from({ length: count }, (_, index) => `DNS:${"x".repeat(50)}${index}.test`).join(",")}`;
const root = create("root", { extensions: [] });
const middle = create("middle", { extensions: [], issuer: "root" });
const leaf = create("leaf", { issuer: "middle" });
const full = leaf.chain + middle.chain;
const read = (chain: string, key = chain, nowMs = Date.now()) => readKeyPair(chain, key, nowMs);
const readCreated = (options: Parameters<typeof create>[1]) => {
  const { chain, key } = create("other", options);
  return read(chain, key);
};

test.each<[string, string, string?]>([
  ["two files", full, leaf.key],
  ["one file with the key first", leaf.key + full],
  [
    "one file without line breaks between the blocks",
    [leaf.chain, middle.chain, leaf.key].map((pem) => pem.trim()).join(""),
  ],
  ["CRLF and a byte order mark", `\ufeff${(full + leaf.key).replaceAll("\n", "\r\n")}`],
  [
    "indented blocks with comments",
    `Bag Attributes\n  name: x\n${(full + leaf.key).replaceAll("\n", "\n  ")}`,
  ],
  ["a repeated leaf", leaf.chain + full, leaf.key],
  ["a repeated intermediate", full + middle.chain.replaceAll("\n", "\r\n"), leaf.key],
  [
    "a traditional key after its parameters",
    full,
    openssl("ecparam", "-name", "prime256v1") + openssl("ec", "-in", "leaf.key"),
  ],
])("accepts %s", (_, chain, key = chain) => {
  expect(read(chain, key)).toMatchObject({
    chainPem: full,
    keyPem: leaf.key,
    names: ["*.shop.test", "shop.test"],
    issuer: "middle",
  });
});

test("accepts RSA and P-384", () => {
  for (const key of [["rsa:2048"], ["ec", "-pkeyopt", "ec_paramgen_curve:P-384"]])
    expect(readCreated({ key }).names).toHaveLength(2);
});

test.each<[string, () => unknown]>([
  ["does not belong to the certificate", () => read(full, root.key)],
  ["wrong order", () => read(middle.chain + leaf.chain, leaf.key)],
  ['not signed by "root"', () => read(leaf.chain + root.chain + middle.chain, leaf.key)],
  ["expired on", () => read(full, leaf.key, Date.now() + 31 * DAY_MS)],
  ["not valid before", () => read(full, leaf.key, Date.now() - DAY_MS)],
  [
    "openssl pkey",
    () => read(full, openssl("pkey", "-in", "leaf.key", "-aes128", "-passout", "pass:abcd")),
  ],
  [
    "is encrypted",
    () => read(full, openssl("ec", "-in", "leaf.key", "-aes128", "-passout", "pass:abcd")),
  ],
  ["Found no private key", () => read(full)],
  ["Found no certificate", () => read(leaf.key, full)],
  ["several private keys", () => read(full, leaf.key + root.key)],
  [
    "certificate request",
    () => read(openssl("req", "-new", "-key", "leaf.key", "-subj", "/CN=x"), leaf.key),
  ],
  ["incomplete", () => read(full.slice(0, -40), leaf.key)],
  ["Certificate 1 of the chain is corrupt", () => read(full.replace(/\nMI../, "\nAAAA"), leaf.key)],
  ["block is corrupt", () => read(full, leaf.key.replace(/\nMI../, "\nAAAA"))],
  ["rsa, 1024 bits", () => readCreated({ key: ["rsa:1024"] })],
  ["ed25519", () => readCreated({ key: ["ed25519"] })],
  ["subjectAltName=DNS", () => readCreated({ extensions: [] })],
  [
    "has no hostname",
    () => readCreated({ extensions: ["subjectAltName=DNS:a.test [alpn h2],DNS:*,DNS:!b.test"] }),
  ],
  ["8000 characters", () => readCreated({ extensions: [manyNames(140)] })],
  ["15000 bytes", () => readCreated({ extensions: [manyNames(200)] })],
  ["serverAuth", () => readCreated({ extensions: [SAN, "extendedKeyUsage=clientAuth"] })],
  ["the limit is 8", () => read(full.repeat(5), leaf.key)],
  ["larger than", () => read("x".repeat(70_000))],
])("refuses with: %s", (message, action) => {
  expect(action).toThrow(message);
});

test("a replacement or removal that would leave a hostname without a certificate needs force", async () => {
  s.route("a.shop.test", "none.test");
  expect(await s.add(["*.shop.test"])).toMatchObject({ Name: "*.shop.test", IsReplaced: false });
  expect(await s.add(["*.shop.test", "shop.test"], { lifetimeMs: 5 * DAY_MS })).toMatchObject({
    IsReplaced: true,
  });
  expect(listCertificates(s.view, s.nowMs())).toMatchObject([
    {
      Name: "*.shop.test",
      State: "valid",
      UsedBy: ["a.shop.test"],
      Problem: expect.stringContaining("expires in 4 days: replace it"),
    },
    { Name: "none.test", State: "none", Problem: expect.stringContaining("--acme-email") },
  ]);
  expect(await s.add(["b.test"], { name: "*.shop.test" }).catch(String)).toContain(
    "does not cover a.shop.test",
  );
  const remove = (name: string, isForced = false) =>
    s.commit(planRemoval(s.view, name, isForced, s.nowMs()).actions);
  expect(() => remove("*.shop.test")).toThrow("HTTPS for a.shop.test would fail");
  expect(() => remove("missing")).toThrow("No certificate is named missing");
  expect(() => planRenewal(s.view, "a.shop.test", s.nowMs())).toThrow(
    "automatic certificates are off",
  );
  await s.add(["a.shop.test"]);
  remove("*.shop.test");
  remove("a.shop.test", true);
  expect(s.view.certificates()).toEqual([]);
});
