/**
 * Keeps some space on the engine's disk for the holders (holders.ts). After a reboot, no container starts on a full
 * disk, and that is when users prune.
 */
import { randomBytes } from "node:crypto";
import { rm, stat, statfs, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { z } from "zod";
import { checkShape } from "../host/shape.ts";
import type { Engine } from "./client.ts";

const FILE_NAME = "shoal-reserve";
const CHUNK_BYTES = 2 ** 20;
const RESERVE_BYTES = 16 * CHUNK_BYTES;
/** The reserve must not take back the room that it has just made. */
const FREE_BYTES_MIN = 4 * RESERVE_BYTES;

export type Reserve = {
  /** Creates the reserve, if the disk has room for it. */
  keep(): Promise<void>;
  /** Deletes the reserve if the disk is full, and reports whether that has made room. */
  spend(): Promise<boolean>;
  remove(): Promise<void>;
};

/** The methods do not throw: holders work without a reserve, and report a full disk themselves. */
export function createReserve(engine: Pick<Engine, "getJson">): Reserve {
  let dir: string | undefined;
  const locate = async () => {
    const schema = z.object({ DockerRootDir: z.string() });
    dir ??= checkShape(await engine.getJson("/info"), schema).DockerRootDir;
    const { bavail, bsize } = await statfs(dir);
    return { path: join(dir, FILE_NAME), freeBytes: bavail * bsize };
  };
  const keep = async () => {
    const { path, freeBytes } = await locate();
    const { size } = await stat(path).catch(() => ({ size: 0 }));
    if (size === RESERVE_BYTES || freeBytes < FREE_BYTES_MIN) return;
    // A file system that compresses would keep no space for zeros.
    const chunks = Array.from({ length: RESERVE_BYTES / CHUNK_BYTES }).values();
    await writeFile(
      path,
      chunks.map(() => randomBytes(CHUNK_BYTES)),
      { mode: 0o600, flush: true },
    );
  };
  const spend = async () => {
    const { path, freeBytes } = await locate();
    if (freeBytes >= RESERVE_BYTES) return false;
    await rm(path);
    return true;
  };
  const remove = async () => rm((await locate()).path);
  return {
    keep: () => keep().catch(() => undefined),
    spend: () => spend().catch(() => false),
    remove: () => remove().catch(() => undefined),
  };
}
