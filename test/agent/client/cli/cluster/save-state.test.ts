import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ApiClient } from "../../../../../agent/client/api-client.ts";
import { runBackup } from "../../../../../agent/client/cli/cluster/save-state.ts";
import { reasonOf } from "../../../../../core/errors.ts";

test("a passphrase that is too short is refused before the state is downloaded", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-save-state-"));
  const passphraseFile = join(dir, "passphrase");
  writeFileSync(passphraseFile, "abc");
  const api = { request: () => expect.unreachable() } as unknown as ApiClient;
  const failure = await runBackup(api, { passphraseFile, output: join(dir, "out") }).catch(
    reasonOf,
  );
  rmSync(dir, { recursive: true });
  expect(failure).toContain("the passphrase has 3 characters");
});
