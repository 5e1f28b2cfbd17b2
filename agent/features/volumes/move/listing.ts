/** Summarizes a directory tree in constant memory, independently of rsync. */
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { runProgram } from "./program.ts";

const BLOCK_BYTES = 512;
/**
 * Each entry starts with its blocks and link count, which are not compared. A directory's size and the fractions of a
 * second depend on the file system, so they are left out.
 */
const FIND = [
  ["find", ".", "-ignore_readdir_race"],
  ["-type", "d", "-printf", String.raw`%b 1 0 d %m %U %G %Ts %P\0`],
  ["-o", "-printf", String.raw`%b %n %s %y %m %U %G %Ts %P//%l\0`],
].flat();

export type Listing = {
  entryCount: number;
  /** Covers each entry's name, type, size, mode, owner, modification time and link target, in any order. */
  digest: string;
  usedBytes: number;
  largestBytes: number;
  apparentBytes: number;
};

/** Lists `dir`. With `isLive`, entries that cannot be read are skipped, because a task may just have removed them. */
export async function listTree(
  dir: string,
  { isLive, signal }: { isLive: boolean; signal: AbortSignal },
): Promise<Listing> {
  const totals = { entryCount: 0, usedBytes: 0, largestBytes: 0, apparentBytes: 0 };
  let [sum, rest] = [0n, ""];
  const onOutput = (chunk: Buffer) => {
    // File names need not be valid UTF-8.
    const entries = (rest + chunk.toString("latin1")).split("\0");
    rest = entries.pop() ?? "";
    for (const entry of entries) {
      const [blocks = "", links = "", size = ""] = entry.split(" ", 3);
      const usedBytes = Number(blocks) * BLOCK_BYTES;
      const linkCount = Number(links) || 1;
      totals.entryCount += 1;
      totals.usedBytes += usedBytes / linkCount;
      totals.apparentBytes += Number(size) / linkCount;
      totals.largestBytes = Math.max(totals.largestBytes, usedBytes);
      if (!isLive) sum += Bun.hash.xxHash64(entry.slice(blocks.length + links.length + 2));
    }
  };
  const { code, stderr } = await runProgram(FIND, { dir, signal, onOutput });
  if (code === undefined) throw new ClusterError("unavailable", "find was killed");
  if (code !== 0 && !(isLive && totals.entryCount > 0)) {
    const [reason] = stderr.split("\n");
    throw refusal(`cannot list the volume's files: ${reason}`);
  }
  return {
    ...totals,
    usedBytes: Math.ceil(totals.usedBytes),
    apparentBytes: Math.ceil(totals.apparentBytes),
    digest: sum.toString(16),
  };
}
