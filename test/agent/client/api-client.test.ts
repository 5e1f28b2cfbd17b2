import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createClusterApi } from "../../../agent/client/api-client.ts";

test("a change whose connection closes is not reported as having had no effect", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-api-"));
  const path = join(dir, "socket");
  const server = Bun.listen({ unix: path, socket: { data: (socket) => void socket.end() } });
  const api = createClusterApi({ type: "unix", path });
  const errorOf = (method: "GET" | "POST") => api.call("/x", { method }).then(() => "", String);
  try {
    expect(await errorOf("POST")).toContain("may have been carried out");
    expect(await errorOf("GET")).not.toContain("carried out");
    server.stop(true);
    expect(await errorOf("POST")).not.toContain("carried out");
  } finally {
    server.stop(true);
    rmSync(dir, { recursive: true });
  }
});
