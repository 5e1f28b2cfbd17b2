/**
 * A patch on its way to this host (patch.ts), in a file that is as long as what has come. So a line that breaks, or a
 * power cut, costs what was under way, and whoever goes on asks for the length. One patch at a time.
 */
import { appendFile, mkdir, readdir, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import { ClusterError } from "../../core/errors.ts";

/** A whole program of today takes 54 MB. */
export const PATCH_BYTES_MAX = 256 * 1024 * 1024;
export const PART_BYTES_MAX = 1024 * 1024;
const SUFFIX = ".patch";

/** `id`: the patch's SHA-256. */
export type Part = { id: string; at: number; bytes: Uint8Array };

export type Intake = {
  /** How much of that patch is here. */
  length(id: string): Promise<number>;
  /**
   * Takes a part that begins where the last one ended; of any other nothing. How much is here afterwards.
   * @throws {ClusterError} invalid-argument for one that is too large.
   */
  take(part: Part): Promise<number>;
  pathOf(id: string): string;
  clear(): Promise<void>;
};

export function createIntake(dir: string): Intake {
  /** One after the other: a part that was sent again may come while the first one is written. */
  let last: Promise<unknown> = Promise.resolve();
  const pathOf = (id: string) => join(dir, `${id}${SUFFIX}`);
  const length = async (id: string): Promise<number> => {
    const found = await stat(pathOf(id)).catch(() => undefined);
    return found?.size ?? 0;
  };
  const clear = async (kept?: string) => {
    await mkdir(dir, { recursive: true, mode: 0o700 });
    for (const name of await readdir(dir)) {
      if (name.endsWith(SUFFIX) && name !== `${kept}${SUFFIX}`)
        await rm(join(dir, name), { force: true });
    }
  };
  const write = async ({ id, at, bytes }: Part): Promise<number> => {
    const known = await length(id);
    if (at !== known) return known;
    if (bytes.length > PART_BYTES_MAX || at + bytes.length > PATCH_BYTES_MAX) {
      throw new ClusterError(
        "invalid-argument",
        `Cannot take ${bytes.length} bytes at ${at}: a part has at most ${PART_BYTES_MAX}, and all of them ${PATCH_BYTES_MAX}`,
      );
    }
    if (at === 0) await clear(id);
    await appendFile(pathOf(id), bytes, { mode: 0o600 });
    return at + bytes.length;
  };
  const inTurn = <T>(act: () => Promise<T>): Promise<T> => {
    const turn = last.then(act);
    last = turn.catch(() => undefined);
    return turn;
  };
  return {
    length,
    take: (part) => inTurn(() => write(part)),
    pathOf,
    clear: () => inTurn(() => clear()),
  };
}
