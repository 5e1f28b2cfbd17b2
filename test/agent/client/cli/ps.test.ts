import { expect, test } from "bun:test";
import { join } from "node:path";
import { serveCluster } from "./served-cluster.ts";

test("ps fails if the manager has no leader, and so only an old state", async () => {
  const cluster = await serveCluster();
  const node = { isManager: true, managers: [], leaderLostMs: 60_000 };
  const server = Bun.serve({
    unix: join(cluster.dir, "stale.sock"),
    fetch: (request) =>
      request.url.endsWith("/status") ? Response.json({ node }) : cluster.lab.app.fetch(request),
  });
  try {
    expect(await cluster.run("shoal ps -p shop")).toMatchObject({ code: 0, stderr: "" });
    expect(await cluster.run("shoal ps -p shop --socket stale.sock")).toMatchObject({
      code: 1,
      stderr: expect.stringContaining("has no leader"),
    });
  } finally {
    await server.stop(true);
    await cluster.stop();
  }
});
