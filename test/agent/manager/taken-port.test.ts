import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { explainTakenPort } from "../../../agent/manager/taken-port.ts";
import { ClusterError } from "../../../core/errors.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-taken-"));
const socket = join(dir, "engine.sock");
let state = "active";
const engine = Bun.serve({
  unix: socket,
  fetch: () => Response.json({ Swarm: { LocalNodeState: state } }),
});
afterAll(async () => {
  await engine.stop(true);
  rmSync(dir, { recursive: true });
});
const taken = new ClusterError("unavailable", "Cannot listen on 0.0.0.0:2377: listen EADDRINUSE");

test("a port held by the engine's own swarm gets a remedy, and other errors are unchanged", async () => {
  const told = await explainTakenPort(taken, socket);
  expect(String(told)).toMatch(/--listen-addr 0.0.0.0:2387.*deletes its secrets.*shoal import/);
  state = "inactive";
  expect(await explainTakenPort(taken, socket)).toBe(taken);
  expect(await explainTakenPort(taken, join(dir, "none.sock"))).toBe(taken);
  const other = new ClusterError("unavailable", "Cannot listen on 0.0.0.0:2377: EACCES");
  state = "active";
  expect(await explainTakenPort(other, socket)).toBe(other);
});
