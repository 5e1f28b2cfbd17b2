import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fetchClusterState } from "../../../../../agent/features/volumes/backups/cluster-state.ts";

test("two recoveries that read the state on one host do not remove each other's container", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-state-"));
  const [unix, removed] = [join(dir, "engine.sock"), new Set<string>()];
  using _engine = Bun.serve({
    unix,
    fetch({ method, url }) {
      if (method === "DELETE") removed.add(url);
      const status = url.includes("/containers/") ? 404 : 200;
      return Response.json({ ApiVersion: "1.41", message: "refused" }, { status });
    },
  });
  const access = { repository: "/backups", env: {}, image: "restic" };
  await Promise.allSettled([1, 2].map(() => fetchClusterState(unix, access, undefined)));
  rmSync(dir, { recursive: true });
  expect(removed.size).toBe(2);
});
