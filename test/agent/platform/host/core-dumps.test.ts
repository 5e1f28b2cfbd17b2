import { join } from "node:path";
import { expect, test } from "bun:test";

test("child processes inherit a core limit that is too small for a dump", async () => {
  const file = join(import.meta.dir, "../../../../agent/platform/host/core-dumps.ts");
  const script = `const { forbidCoreDumps } = await import(${JSON.stringify(file)});
    forbidCoreDumps();
    forbidCoreDumps();
    console.log(Bun.spawnSync(["cat", "/proc/self/limits"]).stdout.toString());`;
  const child = Bun.spawn([process.execPath, "-e", script], { stdout: "pipe" });
  const text = await new Response(child.stdout).text();
  // The limit stays zero if it was zero, because it cannot be raised.
  expect(text).toMatch(/^Max core file size +[01] +[01] /m);
});
