import { expect, test } from "bun:test";
import {
  repositoryEnv,
  requireAccessOn,
} from "../../../../../agent/features/volumes/backups/access.ts";
import { CA_VARIABLE } from "../../../../../agent/features/volumes/backups/connection.ts";
import { describeFailure } from "../../../../../agent/features/volumes/backups/restic.ts";
import { createRootCa } from "../../../../../net/pki/issue.ts";
import { aNode } from "../../../../fixtures/cluster.ts";

const REPOSITORY = "s3:https://s3.invalid/b";
const KEYS = "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=s3key\n";
const PROXY = "http://user:hunter%402@proxy.invalid:3128";
const pem = `${(await createRootCa({ nowMs: Date.now() })).certificatePem.trim()}\n`;
const envWith = (lines: string, repository = REPOSITORY) =>
  repositoryEnv(repository, "secret", KEYS + lines);

test("the credentials can have proxies and several certificates", () => {
  expect(envWith(`${pem}HTTPS_PROXY=${PROXY}\n${pem}NO_PROXY=.lan,10.0.0.0/8`)).toEqual({
    ...envWith(""),
    HTTPS_PROXY: PROXY,
    NO_PROXY: ".lan,10.0.0.0/8",
    [CA_VARIABLE]: pem + pem,
  });
});

test.each([
  ["a damaged certificate", pem.replace(/\n.{8}/, "\n"), "invalid certificate in line 3"],
  ["a truncated certificate", pem.slice(0, 200), "invalid in line 3"],
  ["a line after a certificate", `${pem}hunter`, `invalid in line ${2 + pem.split("\n").length}:`],
  ["too many certificates", pem.repeat(200), "more than 64 KiB"],
  ["the internal variable", `${CA_VARIABLE}=hunter`, "invalid in line 3"],
  ["a proxy without a scheme", "HTTPS_PROXY=user:hunter@proxy.invalid", "invalid HTTPS_PROXY"],
  ["an unescaped password", "HTTPS_PROXY=http://user:hunter%@proxy.invalid", "percent-encode"],
  ["a proxy for the other scheme", `HTTP_PROXY=${PROXY}`, "set HTTPS_PROXY"],
])("%s is refused without being quoted", (_title, lines, problem) => {
  expect(() => envWith(lines)).toThrow(new RegExp(`^(?!.*hunter).*${problem}`));
});

test("messages hide the proxy's password", () => {
  const access = { repository: REPOSITORY, env: envWith(`HTTPS_PROXY=${PROXY}`) };
  expect(describeFailure(`${PROXY} hunter@2`, access)).toBe(
    "restic failed: http://user:***@proxy.invalid:3128 ***",
  );
});

test("status 403 for a plain HTTP request may come from the proxy", () => {
  const repository = "s3:http://s3.invalid/b";
  const describe = (lines: string) =>
    describeFailure("Stat: Access Denied.", { repository, env: envWith(lines, repository) });
  expect(describe(`HTTP_PROXY=${PROXY}`)).toStartWith("the proxy refused the request, or");
  expect(describe("")).toStartWith("the S3 server rejected the credentials");
});

const STORED = `shoal.internal/amd64/restic@sha256:${"a".repeat(64)}`;
test.each([
  ["a proxy", { env: envWith(`HTTPS_PROXY=${PROXY}`) }],
  ["a CA", { env: envWith(pem) }],
  ["a stored image", { image: STORED }],
])("a node of 0.3.0 is not sent %s", (feature, settings) => {
  const plain = { repository: REPOSITORY, image: "restic", env: envWith("") };
  const node = (level: number) => ({ ...aNode({ id: "n1" }), level });
  requireAccessOn(node(3), plain);
  requireAccessOn(node(4), { ...plain, ...settings });
  expect(() => requireAccessOn(node(3), { ...plain, ...settings })).toThrow(feature);
});

test("a stored image must fit the node's CPU", () => {
  const node = { ...aNode({ id: "n1", arch: "aarch64" }), level: 4 };
  const access = { repository: REPOSITORY, image: STORED, env: {} };
  expect(() => requireAccessOn(node, access)).toThrow("cannot run the restic image");
});

test("a long failure keeps restic's verdict", () => {
  const stderr = `${"x".repeat(2_000)}\nFatal: repository contains errors\n`;
  const text = describeFailure(stderr, { repository: "/r", env: {} });
  expect(text).toEndWith("repository contains errors");
  expect(text.length).toBeLessThan(700);
});
