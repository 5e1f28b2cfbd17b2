/**
 * Keeps a final pass from mirroring a prune. Its source has no running container, so the engine may delete it, and
 * rsync would then delete the same files on the target.
 */
import { stat } from "node:fs/promises";
import { join } from "node:path";
import { Writable } from "node:stream";
import { finished } from "node:stream/promises";
import { refusal } from "../../../../core/errors.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { mountsIn, unlessMissing } from "../../../platform/engine/mount-points.ts";
import { entriesOf } from "../../../platform/pool/btrfs.ts";
import { findVolume } from "./engine-volumes.ts";
import type { RsyncEnd } from "./rsync.ts";

/** The output that collects during one check, and that the next one covers. */
const BATCH_BYTES = 8 * 2 ** 20;

/** Returns a function that reports whether the directory still has all of its present entries. */
async function watchEntries(dir: string): Promise<() => Promise<boolean>> {
  const before = await stat(dir).catch(unlessMissing);
  const entries = new Set(before?.isDirectory() ? await entriesOf(dir) : []);
  return async () =>
    entries.size === 0 ||
    (await stat(dir).catch(unlessMissing))?.mtimeMs === before?.mtimeMs ||
    entries.isSubsetOf(new Set(await entriesOf(dir)));
}

/**
 * Runs `send` with an output that passes bytes on only if the volume is still there after they were written. The engine
 * does not answer for a volume while it deletes it, so those bytes are from before any deletion.
 */
export async function withSourceGuard<T>(
  engine: Engine,
  name: string,
  { dir, pipes, signal }: RsyncEnd,
  send: (end: RsyncEnd) => Promise<T>,
): Promise<T> {
  // A prune leaves the volume if a disk is mounted in it, but deletes all except the way to that disk.
  const ways = (await mountsIn(dir)).flatMap((mount) =>
    mount.split("/").map((_part, at, parts) => join(dir, ...parts.slice(0, at + 1))),
  );
  const checks = await Promise.all([...new Set([dir, ...ways])].map(watchEntries));
  const requireVolume = async () => {
    const volume = await findVolume(engine, name);
    if (volume && (await Promise.all(checks.map((check) => check()))).every(Boolean)) return;
    throw refusal(
      `volume ${name} was removed or emptied during the move: check that the volume's disk is mounted, and that nothing prunes volumes there`,
    );
  };
  const failure = new AbortController();
  const output = new Writable({
    highWaterMark: BATCH_BYTES,
    writev(chunks: { chunk: Buffer }[], done) {
      requireVolume().then(() => {
        for (const { chunk } of chunks) pipes.output.write(chunk);
        if (pipes.output.writableNeedDrain) pipes.output.once("drain", done);
        else done();
      }, done);
    },
    final(done) {
      pipes.output.end();
      done();
    },
  }).on("error", (error) => failure.abort(error));
  const either = AbortSignal.any([signal, failure.signal]);
  try {
    const result = await send({ dir, pipes: { ...pipes, output }, signal: either });
    // The receiver needs rsync's last bytes.
    await finished(output, { signal }).catch(() => either.throwIfAborted());
    return result;
  } finally {
    output.destroy();
  }
}
