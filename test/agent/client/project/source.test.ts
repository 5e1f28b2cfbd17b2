import { expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { sourceOf } from "../../../../agent/client/project/source.ts";

test("warns if git cannot read the repository that a project is in", () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-source-"));
  const warnings: string[] = [];
  mkdirSync(join(dir, "shop"));
  sourceOf(dir, (it) => warnings.push(it));
  writeFileSync(join(dir, ".git"), "gitdir: missing");
  sourceOf(join(dir, "shop"), (it) => warnings.push(it));
  rmSync(dir, { recursive: true });
  expect(warnings).toEqual([expect.stringContaining("no commit")]);
});
