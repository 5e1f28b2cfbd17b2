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
