import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createClusterApi } from "../../../../agent/client/api-client.ts";
import { reasonOf } from "../../../../core/errors.ts";

const MAIN = join(import.meta.dir, "../../../../agent/main.ts");
const REASON = "another operation is in progress";
const message = `rpc error: code = FailedPrecondition desc = ${REASON}`;

const dir = mkdtempSync(join(tmpdir(), "shoal-move-"));
const path = join(dir, "api.sock");
const server = Bun.serve({
  unix: path,
  fetch: ({ url }) =>
    url.includes("/free/")
      ? Response.json({ ID: "op1" })
      : Response.json({ message }, { status: 400 }),
});
afterAll(async () => {
  await server.stop(true);
  rmSync(dir, { recursive: true });
});

test.each([
  ["volume move free --node h2 -d", "op1"],
  ["slots move free 1 --node h2 --with-data -d", "op1"],
  ["volume move busy --node h2", REASON],
  ["node retire h2 --yes", REASON],
])("shoal %s prints %j", async (args, expected) => {
  const command = [process.execPath, MAIN, ...args.split(" "), "--socket", path];
  const { stdout, stderr } = Bun.spawn(command, { env: { HOME: dir }, stderr: "pipe" });
  expect((await Promise.all([stdout.text(), stderr.text()])).join("").trim()).toBe(expected);
});

test("the errors of Docker's routes keep their prefix", async () => {
  const api = createClusterApi({ type: "unix", path });
  expect(await api.json("/nodes/h2").catch(reasonOf)).toBe(message);
});
