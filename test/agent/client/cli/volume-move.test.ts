import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createClusterApi } from "../../../../agent/client/api-client.ts";
import { reasonOf } from "../../../../core/errors.ts";

const MAIN = join(import.meta.dir, "../../../../agent/main.ts");
const REASON = "another operation is in progress";
const message = `rpc error: code = FailedPrecondition desc = ${REASON}`;

const Spec = { ContainerSpec: { Mounts: [{ Source: "other" }] } };
const RESPONSES = {
  "/free/": {
    ID: "op1",
    TargetID: "n2",
    Volumes: ["free"],
    Slots: [{ ServiceID: "db", Name: "db", Slot: 1 }],
  },
  "/operations/op1": { ID: "op1", State: "done", Message: "Moved" },
  "/tasks": [{ Slot: 1, NodeID: "n3", Spec, Status: { State: "running" } }],
};

const dir = mkdtempSync(join(tmpdir(), "shoal-move-"));
const path = join(dir, "api.sock");
const server = Bun.serve({
  unix: path,
  fetch: ({ url }) => {
    const [, body] = Object.entries(RESPONSES).find(([part]) => url.includes(part)) ?? [];
    return body ? Response.json(body) : Response.json({ message }, { status: 400 });
  },
});
afterAll(async () => {
  await server.stop(true);
  rmSync(dir, { recursive: true });
});

test.each([
  ["volume move free --node h2 -d", "op1"],
  ["slots move free 1 --node h2 --with-data -d", "op1"],
  ["volume move free --node h2", expect.stringContaining("db.1 has been given another volume")],
  ["volume move busy --node h2", REASON],
  ["node retire h2 --yes", REASON],
])("shoal %s prints %j", async (args, expected) => {
  const command = [process.execPath, MAIN, ...args.split(" "), "--socket", path];
  const { stdout, stderr } = Bun.spawn(command, { env: { HOME: dir }, stderr: "pipe" });
  expect((await Promise.all([stdout.text(), stderr.text()])).join("").trim()).toEqual(expected);
});

test("the errors of Docker's routes keep their prefix", async () => {
  const api = createClusterApi({ type: "unix", path });
  expect(await api.json("/nodes/h2").catch(reasonOf)).toBe(message);
});
