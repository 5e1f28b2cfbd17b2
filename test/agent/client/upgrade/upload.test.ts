import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { sha256 } from "../../../../agent/platform/blobs/store.ts";
import { createUploader } from "../../../../agent/client/upgrade/upload.ts";
import type { BinaryReport } from "../../../../agent/node/upgrade/host-upgrade.ts";
import { createPatchStore } from "../../../../agent/node/upgrade/staging.ts";
import type { NodeCalls } from "../../../../agent/client/upgrade/node-calls.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { seededRandom } from "../../../fixtures/random.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-carry-"));
afterAll(() => rmSync(dir, { recursive: true }));

const program = Buffer.from(seededRandom(3).bytes(400_000));
const report: BinaryReport = {
  version: "1",
  commit: "a",
  level: 1,
  sha256: "0".repeat(64),
  architecture: "x86-64",
  received: 0,
};

/** A real staging store behind a link that fails on every third chunk, alternately before and after delivery. */
function poorLine() {
  let count = 0;
  let sentBytes = 0;
  const store = createPatchStore(dir);
  const calls: NodeCalls = {
    call: async (_, { path = "", body = new Uint8Array() }) => {
      const [, id = "", at = ""] = /patches\/(\w+)\?at=(\d+)/.exec(path) ?? [];
      count += 1;
      sentBytes += body.length;
      if (count % 6 === 3) throw new ClusterError("unavailable", "broken");
      const received = await store.put({ id, at: Number(at), bytes: body });
      if (count % 6 === 0) throw new ClusterError("unavailable", "broken");
      return { received };
    },
    report: async (_, patch) => ({ ...report, received: await store.length(patch ?? "") }),
    close: () => undefined,
  };
  return { store, calls, sent: () => sentBytes };
}

test("an upload resumes after link failures", async () => {
  const { store, calls, sent } = poorLine();
  const known = { read: () => expect.unreachable(), sha256: "" };
  const carrier = createUploader(calls, { bytes: program, sha256: sha256(program) }, known);
  const { id } = await carrier.upload("n1", report, () => undefined);
  expect(sha256(readFileSync(store.pathOf(id)))).toBe(id);
  expect(sent()).toBeLessThan(program.length * 2);

  // A later run finds the upload complete.
  const before = sent();
  await createUploader(calls, { bytes: program, sha256: sha256(program) }, known).upload(
    "n1",
    report,
    () => undefined,
  );
  expect(sent()).toBe(before);
});

test("a chunk is appended once, and a different patch starts from zero", async () => {
  const store = createPatchStore(dir);
  const [one, other] = ["1".repeat(64), "2".repeat(64)];
  const bytes = Buffer.from("abc");
  expect(await store.put({ id: one, at: 0, bytes })).toBe(3);
  const twice = [store.put({ id: one, at: 3, bytes }), store.put({ id: one, at: 3, bytes })];
  expect(await Promise.all(twice)).toEqual([6, 6]);
  expect(await store.put({ id: one, at: 9, bytes })).toBe(6);
  expect(await store.put({ id: other, at: 0, bytes })).toBe(3);
  expect(await store.length(one)).toBe(0);
  const large = new Uint8Array(2 * 1024 * 1024);
  await expect(store.put({ id: other, at: 3, bytes: large })).rejects.toThrow(
    "the limit is 1048576 bytes",
  );
});
