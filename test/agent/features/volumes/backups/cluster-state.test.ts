import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  chooseState,
  fetchClusterState,
} from "../../../../../agent/features/volumes/backups/cluster-state.ts";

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

test("a state that a later recovery has replaced is no default, and its choice names that recovery", () => {
  const states = (...clusters: string[]) =>
    clusters.map((id, atMs) => ({ id: `${atMs}`.repeat(64), atMs, tags: [`cluster=${id}`] }));
  const returned = states("c", "c~5", "c");
  expect(() => chooseState(returned, undefined)).toThrow("several clusters");
  expect(() => chooseState(states("staging", "c"), undefined)).toThrow("several clusters");
  for (const ref of ["00", "22"])
    expect(chooseState(returned, ref).warnings).toEqual([
      expect.stringMatching(/\(cluster c, .*11111111 \(cluster c~5, /),
    ]);
  expect(chooseState(returned, "11").warnings).toEqual([]);
  expect(chooseState(states("c", "staging~5"), "00").warnings).toEqual([]);
  expect(chooseState(states("c", "c~5"), undefined)).toMatchObject({
    snapshot: { atMs: 1 },
    warnings: [],
  });
});
