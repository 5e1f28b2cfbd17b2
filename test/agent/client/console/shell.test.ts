import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ClusterError } from "../../../../core/errors.ts";
import { createClusterApi } from "../../../../agent/client/api-client.ts";
import { openShell } from "../../../../agent/client/console/shell.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { type FakeExec, startFakeExec } from "./fake-exec.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-shell-"));
let exec: FakeExec;
beforeAll(async () => {
  exec = await startFakeExec(join(dir, "exec.sock"));
});
afterAll(() => {
  exec.server.close();
  rmSync(dir, { recursive: true, force: true });
});

function open(path: string) {
  const seen = { text: "", reason: "" };
  const shell = openShell(createClusterApi({ type: "unix", path }), "web.1", {
    send: (bytes) => void (seen.text += Buffer.from(bytes).toString()),
    waitingBytes: () => 0,
    close: (reason) => void (seen.reason = reason),
  });
  return { shell, seen };
}

test("a shell buffers early input, applies its size and reports its exit code", async () => {
  const { shell, seen } = open(join(dir, "exec.sock"));
  shell.resize({ rows: 30, columns: 100 });
  shell.input(Buffer.from("echo $((6*7)); exit 3\n"));
  await waitFor("the end", () => seen.reason !== "");
  expect(seen.text).toStartWith("welcome\r\n");
  expect(seen.text).toEndWith("42\n");
  expect(seen.reason).toBe("The shell exited with code 3");
  expect(exec.sizes).toContain("h=30&w=100");
});

test("an unreachable cluster closes the shell with the reason", async () => {
  const { seen } = open(join(dir, "nothing.sock"));
  await waitFor("the end", () => seen.reason !== "");
  expect(seen.reason).toContain("Cannot reach the cluster");
});

test("a stream request without a response times out", async () => {
  const path = join(dir, "silent.sock");
  const silent = createServer(() => undefined).listen(path);
  try {
    const api = createClusterApi({ type: "unix", path }, 50);
    const refused = await api.hijack("/exec/e1/start").catch((error: unknown) => error);
    expect(refused).toBeInstanceOf(ClusterError);
    expect(String(refused)).toContain("no response within 50 ms");
  } finally {
    silent.close();
  }
});
