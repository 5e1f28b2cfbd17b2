import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { wipeHost } from "../../../../../agent/client/cli/cluster/wipe.ts";
import { ClusterError, reasonOf } from "../../../../../core/errors.ts";

const dataDir = mkdtempSync(join(tmpdir(), "shoal-wipe-"));
afterAll(() => rmSync(dataDir, { recursive: true, force: true }));

/** Real threads would change this host's firewall. */
function spawn(): never {
  throw new ClusterError("unavailable", "no threads in this test");
}
const wipe = (engine: string) =>
  wipeHost({ dataDir, engine, socket: join(dataDir, "agent.sock") }, spawn).catch(reasonOf);

test("a wipe fails if the engine is down, and says what remains", async () => {
  const engine = join(dataDir, "engine.sock");
  expect(await wipe(engine)).toContain(
    "Cannot remove this host's task containers and cluster networks",
  );
  using _server = Bun.serve({ unix: engine, fetch: () => Response.json([]) });
  expect(await wipe(engine)).toBeUndefined();
});
