import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { existsSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { makeApiCertificates } from "../../../../../agent/client/cli/cluster/credentials.ts";

let dir = "";
let said: ReturnType<typeof spyOn>;
beforeEach(() => {
  dir = join(mkdtempSync(join(tmpdir(), "shoal-certs-")), "api");
  said = spyOn(console, "log").mockImplementation(() => undefined);
});
afterEach(() => {
  said.mockRestore();
  rmSync(join(dir, ".."), { recursive: true, force: true });
});

test("creates the CA once, keeps keys private and does not overwrite a certificate", async () => {
  await makeApiCertificates(dir, { host: ["h1", "192.0.2.1"], client: "alice", days: "30" });
  const ca = readFileSync(join(dir, "ca.pem"), "utf8");
  await makeApiCertificates(dir, { client: "bob", days: "30" });
  expect(readFileSync(join(dir, "ca.pem"), "utf8")).toBe(ca);
  for (const path of ["ca-key.pem", "server-h1/key.pem", "client-bob/key.pem"]) {
    expect(statSync(join(dir, path)).mode & 0o777).toBe(0o600);
  }
  const again = makeApiCertificates(dir, { client: "alice", days: "30" });
  expect(await again.catch(String)).toContain("it already exists");
});

test("rejects invalid input without creating files", async () => {
  const make = (flags: { host?: string[]; client?: string; days?: string }) =>
    makeApiCertificates(dir, { days: "30", ...flags }).catch(String);
  expect(await make({})).toContain("pass --host");
  expect(await make({ client: "../x" })).toContain('--client "../x"');
  expect(await make({ host: ["a b"] })).toContain('--host "a b"');
  expect(await make({ client: "a", days: "0" })).toContain('--days "0"');
  expect(existsSync(dir)).toBe(false);
});

test("reports a CA with a missing or damaged key", async () => {
  await makeApiCertificates(dir, { client: "alice", days: "30" });
  writeFileSync(join(dir, "ca-key.pem"), "torn");
  const made = makeApiCertificates(dir, { client: "bob", days: "30" });
  expect(await made.catch(String)).toMatch(
    /Cannot use the CA in ".*": .*failed to parse its private key/,
  );
});

test.each([
  ["viewer", "look"],
  ["operator", "run"],
  ["deployer", "steer"],
  ["admin", "all"],
] as const)("--role %s issues the same subject as --access %s", async (role, access) => {
  const subjectOf = async (name: string, flags: { role: string } | { access: typeof access }) => {
    await makeApiCertificates(join(dir, name), { client: "alice", days: "30", ...flags });
    return new X509Certificate(readFileSync(join(dir, name, "client-alice/cert.pem"))).subject;
  };
  const subject = await subjectOf("new", { role });
  expect(subject).toBe(await subjectOf("old", { access }));
  expect(subject.includes("O=")).toBe(role !== "admin");
});

test("--role without a user, or with an unknown name, is rejected", async () => {
  const make = (flags: { host?: string[]; client?: string; role: string }) =>
    makeApiCertificates(dir, { days: "30", ...flags }).catch(String);
  expect(await make({ host: ["h1"], role: "viewer" })).toContain("pass --client");
  expect(await make({ client: "alice", role: "root" })).toContain("viewer, operator, deployer");
  expect(existsSync(dir)).toBe(false);
});
