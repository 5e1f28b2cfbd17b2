/** Tests the command runner against shell scripts that imitate the networking tools. */
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { commandReaders, commandRunner } from "../../../../net/mesh/backends/backend.ts";

/**
 * Imitates an interrupted `ip` dump: partial output, a warning and exit code 0. The dump succeeds after `times` runs.
 */
const lister = (countPath: string, times: number) => [
  "sh",
  "-c",
  `n=$(cat "$1" 2>/dev/null || echo 0); echo $((n + 1)) > "$1"; echo a
   if [ "$n" -lt ${times} ]; then echo "Dump was interrupted and may be inconsistent." >&2; else echo b; fi`,
  "sh",
  countPath,
];

test.each([
  ["is read again", 2, "a\nb\n"],
  ["is used as is after the last attempt", 1_000, "a\n"],
])("an interrupted dump %s", async (_what, times, wanted) => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-command-"));
  try {
    const { read } = commandReaders(commandRunner());
    expect(await read(lister(join(dir, "count"), times))).toBe(wanted);
  } finally {
    rmSync(dir, { recursive: true });
  }
});

test("a missing command has exit code 127, and a failure reports its error output", async () => {
  const { read } = commandReaders(commandRunner());
  expect((await commandRunner()(["no-such-tool"])).code).toBe(127);
  await expect(read(["sh", "-c", "echo no device >&2; exit 2"])).rejects.toThrow("no device");
});
