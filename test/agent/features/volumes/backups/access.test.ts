import { expect, test } from "bun:test";
import { decodeKeys, repositoryEnv } from "../../../../../agent/features/volumes/backups/access.ts";

const CREDENTIALS = "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=key\n";

test.each([
  ["UTF-16", Buffer.from(`\uFEFF${CREDENTIALS.replaceAll("\n", "\r\n")}`, "utf16le")],
  ["CR line endings", Buffer.from(CREDENTIALS.replaceAll("\n", "\r"))],
])("credentials can be saved with %s", (_title, bytes) => {
  expect(repositoryEnv("s3:https://s3.invalid/b", "secret", decodeKeys("file", bytes))).toEqual({
    RESTIC_PASSWORD: "secret",
    AWS_ACCESS_KEY_ID: "id",
    AWS_SECRET_ACCESS_KEY: "key",
  });
});

test("a binary password is rejected", () => {
  expect(() => decodeKeys("secret key", Uint8Array.of(0x80))).toThrow(
    "secret key is not valid UTF-8",
  );
});

const envWith = (lines: string) =>
  repositoryEnv("s3:https://s3.invalid/b", "secret", CREDENTIALS + lines);

test.each([
  ['AWS_SESSION_TOKEN=""', {}],
  ["AWS_SESSION_TOKEN=''\r", {}],
  ["AWS_SESSION_TOKEN=", {}],
  ["AWS_SESSION_TOKEN= #none", {}],
  ['AWS_SESSION_TOKEN = "a#b=" # from SSO', { AWS_SESSION_TOKEN: "a#b=" }],
  ["AWS_SESSION_TOKEN = a", { AWS_SESSION_TOKEN: "a" }],
  ["AWS_REGION=eu\nAWS_DEFAULT_REGION=", { AWS_DEFAULT_REGION: "eu" }],
  ["AWS_REGION=eu\nAWS_DEFAULT_REGION=eu", { AWS_DEFAULT_REGION: "eu" }],
])("the credentials %j add %j", (lines, added) => {
  expect(envWith(lines)).toEqual({ ...envWith(""), ...added });
});

test.each([
  ['AWS_SECRET_ACCESS_KEY=""', "lacks the line AWS_SECRET_ACCESS_KEY"],
  ["AWS_REGION=eu\nAWS_DEFAULT_REGION=us", "different values"],
])("the credentials %j are refused", (lines, problem) => {
  expect(() => envWith(lines)).toThrow(problem);
});
