/**
 * Releases resident pages of the binary, most of which are needed only at startup. The kernel would otherwise keep them
 * mapped until memory runs short. Pages that are needed again are faulted back in, usually from the page cache.
 *
 * Only read-only mappings that are identical to the file (`Anonymous: 0`) are released, so no data can be lost. Source:
 * madvise(2), MADV_DONTNEED; proc_pid_smaps(5).
 */
import { dlopen, FFIType } from "bun:ffi";
import { readFileSync, readlinkSync } from "node:fs";

const MADV_DONTNEED = 4;
/**
 * The delay before the binary's memory pages are released for the first time. Startup has finished by then. Later
 * releases are infrequent, because each takes a few milliseconds.
 */
const FIRST_AFTER_MS = 15_000;
const PERIOD_MS = 300_000;

export type Mapping = { begin: bigint; end: bigint };

/** Finds the read-only, unmodified mappings of the binary in the text of /proc/PID/smaps. */
export function binaryMappings(smaps: string, program: string): Mapping[] {
  const found: Mapping[] = [];
  for (const entry of smaps.split(/^(?=[0-9a-f]+-[0-9a-f]+ )/m)) {
    const head = /^([0-9a-f]+)-([0-9a-f]+) r-[x-]p \S+ \S+ \d+ +(.*)$/m.exec(entry);
    if (head?.[3] !== program || !/^Anonymous: +0 kB$/m.test(entry)) continue;
    found.push({ begin: BigInt(`0x${head[1]}`), end: BigInt(`0x${head[2]}`) });
  }
  return found;
}

export function releaseBinaryPages(): void {
  const smaps = readFileSync("/proc/self/smaps", "utf8");
  const mappings = binaryMappings(smaps, readlinkSync("/proc/self/exe"));
  const libc = dlopen("libc.so.6", {
    madvise: { args: [FFIType.u64, FFIType.u64, FFIType.i32], returns: FFIType.i32 },
  });
  // Errors are ignored: the pages then simply stay resident.
  for (const { begin, end } of mappings) libc.symbols.madvise(begin, end - begin, MADV_DONTNEED);
  libc.close();
}

export function keepReleasingBinaryPages(): void {
  setTimeout(releaseBinaryPages, FIRST_AFTER_MS).unref();
  setInterval(releaseBinaryPages, PERIOD_MS).unref();
}
