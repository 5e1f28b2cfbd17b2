import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Docker } from "../../../../agent/runtime/reconciler/docker.ts";
import { removeKeepingData } from "../../../../agent/runtime/reconciler/volume-takeover.ts";

test("an anonymous volume that cannot be read is not deleted as empty", async () => {
  const root = mkdtempSync(join(tmpdir(), "shoal-takeover-"));
  const Source = join(root, "_data");
  symlinkSync(Source, Source);
  const Mounts = [{ Name: "a".repeat(64), Source, Destination: "/data", RW: true }];
  const removals: unknown[] = [];
  const docker = {
    listContainers: async () => [],
    inspectContainer: async () => ({ Id: "c", Config: { Labels: {} }, HostConfig: {}, Mounts }),
    removeContainer: async (_id: string, options: unknown) => void removals.push(options),
  } as unknown as Docker;
  const failure = await removeKeepingData(docker, "c").catch((error: unknown) => error);
  rmSync(root, { recursive: true });
  expect(removals).toEqual([]);
  expect(failure).toMatchObject({ code: "ELOOP" });
});
