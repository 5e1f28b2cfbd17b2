import { afterEach, expect, test } from "bun:test";
import { Hono } from "hono";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { serveApp } from "../../../agent/api/inner-server.ts";

/** Longer than Bun's default idle timeout of 10 s, which it checks every few seconds. */
const SLOW_MS = 14_000;

const dir = mkdtempSync(join(tmpdir(), "shoal-slow-"));
let server: ReturnType<typeof serveApp> | undefined;
afterEach(async () => {
  await server?.stop(true);
  rmSync(dir, { recursive: true, force: true });
});

test("a slow request without a body does not time out", async () => {
  const app = new Hono();
  app.post("/swarm/leave", async (c) => {
    await Bun.sleep(SLOW_MS);
    return c.text("left");
  });
  const unix = join(dir, "inner.sock");
  server = serveApp(app, unix);
  const response = await fetch("http://shoal/swarm/leave", { method: "POST", unix });
  expect(await response.text()).toBe("left");
});
