import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DUMP_SIZE_HEADER } from "../../../../agent/specs/volumes.ts";

const MAIN = join(import.meta.dir, "../../../../agent/main.ts");
const DUMP = "all rows";

const dir = mkdtempSync(join(tmpdir(), "shoal-dump-"));
const path = join(dir, "api.sock");
// A manager that cannot read the rest ends its response without an error.
const server = Bun.serve({
  unix: path,
  fetch: ({ url }) =>
    new Response(url.includes("/short/") ? DUMP.slice(0, 3) : DUMP, {
      headers: { [DUMP_SIZE_HEADER]: `${DUMP.length}` },
    }),
});
afterAll(async () => {
  await server.stop(true);
  rmSync(dir, { recursive: true });
});

test.each([
  ["whole", 0, DUMP, ""],
  ["short", 1, "all", expect.stringContaining("The dump ends after 3 of 8 bytes")],
])("shoal volume dump of a %s dump exits with %d", async (service, code, output, error) => {
  const command = [process.execPath, MAIN, "volume", "dump", service, "--socket", path];
  const { exited, stdout, stderr } = Bun.spawn(command, { env: { HOME: dir }, stderr: "pipe" });
  expect(await Promise.all([exited, stdout.text(), stderr.text()])).toEqual([code, output, error]);
});
