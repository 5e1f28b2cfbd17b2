/** What separates the dumps of one volume for retention. A mock engine describes the containers. */
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { identifyDirectories } from "../../../../../agent/features/volumes/backups/dump.ts";

test("an image's data directory identifies a dump, and its other variables do not", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-dump-directories-"));
  const socketPath = join(dir, "engine.sock");
  let Env: string[] = [];
  const engine = Bun.serve({
    unix: socketPath,
    fetch: () => Response.json({ ApiVersion: "1.43", State: { Pid: 0 }, Config: { Env } }),
  });
  const identify = (...env: string[]) => {
    Env = env;
    return identifyDirectories(socketPath, "db");
  };
  try {
    const first = await identify("PGDATA=/pg/18/docker", "PG_VERSION=18.0");
    expect(await identify("PGDATA=/pg/18/docker", "PG_VERSION=18.1")).toBe(first);
    expect(await identify("PGDATA=/pg/19/docker", "PG_VERSION=18.0")).not.toBe(first);
  } finally {
    await engine.stop(true);
    rmSync(dir, { recursive: true });
  }
});
