/** Renews the leases of a source that reaches no leader, on its standby's node. See core/standby/DESIGN.md. */
import { mkdir, readFile, rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { z } from "zod";
import type { StandbyRef } from "../../../../core/objects/volume.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { createGrantBook, type GrantBook } from "../../../../core/standby/grant-book.ts";
import { oneAtATimeByKey } from "../../../../net/wait.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { unlessMissing } from "../../../platform/engine/mount-points.ts";
import { writeDurably } from "../../../platform/engine/volume-markers.ts";
import { POOL_DIR } from "../../../platform/pool/pool.ts";
import { findVolume } from "../move/engine-volumes.ts";

/** Names the assignment under which the volume was last sent. It is next to the marker. */
const SENT_FILE_NAME = "shoal-standby";
export const standbyId = z.string().regex(/^\w{1,64}$/);
export const standbyRef = z.object({ id: standbyId, nodeId: z.string() });
const entrySchema = z.object({
  sourceId: z.string(),
  leaseMs: z.number(),
  refusedAt: z.number().exactOptional(),
});

/** The entries are outside the pool, so that a full or missing pool stops no task on another node. */
export const grantsDir = (pool: string) => join(dirname(pool), "grants");

const textOf = (path: string) => readFile(path, "utf8").catch(unlessMissing);
const books = new Map<string, GrantBook>();

export function grantBookOf(pool: string): GrantBook {
  const dir = grantsDir(pool);
  return books.getOrInsertComputed(pool, () =>
    createGrantBook({
      load: async (id) =>
        entrySchema.safeParse(parseJson((await textOf(join(dir, id))) ?? "")).data,
      save: async (id, entry) => {
        if (!entry) return rm(join(dir, id), { force: true });
        await mkdir(dir, { recursive: true, mode: 0o700 });
        await writeDurably(dir, id, JSON.stringify(entry));
      },
      inTurn: oneAtATimeByKey(),
      runningMs: () => process.uptime() * 1_000,
    }),
  );
}

/** Answers a source's request for a lease. `sourceId` is the authenticated caller. */
export async function grantLease(request: { id: string; sourceId: string; leaseMs: number }) {
  return standbyId.safeParse(request.id).success && grantBookOf(POOL_DIR).grant(request);
}

/** Call before anything of the volume is sent to this standby. */
export async function recordSent(dir: string, { id, nodeId }: StandbyRef): Promise<void> {
  const text = JSON.stringify({ id, nodeId });
  if ((await textOf(join(dirname(dir), SENT_FILE_NAME))) !== text)
    await writeDurably(dirname(dir), SENT_FILE_NAME, text);
}

/**
 * Returns who may renew the lease of a task with these volumes in the leader's absence. "self" means that they have no
 * standby copy yet, and undefined that nobody may.
 */
export async function grantorOf(
  engine: Engine,
  names: readonly string[],
): Promise<StandbyRef | "self" | undefined> {
  const texts = new Set<string | undefined>();
  for (const name of names) {
    const volume = await findVolume(engine, name, { allowsOptions: true });
    if (!volume) return undefined;
    texts.add(await textOf(join(dirname(volume.dir), SENT_FILE_NAME)));
  }
  // A copy can be promoted only if it has every volume, and so only if all of them name it.
  texts.delete(undefined);
  const [text, other] = texts;
  if (text === undefined) return "self";
  return other === undefined ? standbyRef.safeParse(parseJson(text)).data : undefined;
}
