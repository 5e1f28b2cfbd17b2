/**
 * Gives back the memory of program code that was needed once, as to start, and is not any more: the kernel keeps the
 * pages of a program mapped until some other program is short of memory. What is needed again it maps again, by far the
 * most without reading the disk.
 *
 * Only mappings that nobody can write to, and of which no page differs from the file (`Anonymous: 0`), are given back:
 * nothing can be lost with them. Source: madvise(2), MADV_DONTNEED; proc_pid_smaps(5).
 */
import { dlopen, FFIType } from "bun:ffi";
import { readFileSync, readlinkSync } from "node:fs";

const MADV_DONTNEED = 4;
/** When what a start needs is done with; then as often as is worth some milliseconds. */
const FIRST_AFTER_MS = 15_000;
const PERIOD_MS = 300_000;

export type Mapping = { begin: bigint; end: bigint };

/** The mappings in this text of /proc/PID/smaps whose pages are the program's file, and no more. */
export function programMappings(smaps: string, program: string): Mapping[] {
  const found: Mapping[] = [];
  for (const entry of smaps.split(/^(?=[0-9a-f]+-[0-9a-f]+ )/m)) {
    const head = /^([0-9a-f]+)-([0-9a-f]+) r-[x-]p \S+ \S+ \d+ +(.*)$/m.exec(entry);
    if (head?.[3] !== program || !/^Anonymous: +0 kB$/m.test(entry)) continue;
    found.push({ begin: BigInt(`0x${head[1]}`), end: BigInt(`0x${head[2]}`) });
  }
  return found;
}

/** For this process, now. */
export function releaseProgramPages(): void {
  const smaps = readFileSync("/proc/self/smaps", "utf8");
  const mappings = programMappings(smaps, readlinkSync("/proc/self/exe"));
  const libc = dlopen("libc.so.6", {
    madvise: { args: [FFIType.u64, FFIType.u64, FFIType.i32], returns: FFIType.i32 },
  });
  // A kernel that refuses keeps the pages, which is no harm.
  for (const { begin, end } of mappings) libc.symbols.madvise(begin, end - begin, MADV_DONTNEED);
  libc.close();
}

/** For as long as the process runs. */
export function keepReleasingProgramPages(): void {
  setTimeout(releaseProgramPages, FIRST_AFTER_MS).unref();
  setInterval(releaseProgramPages, PERIOD_MS).unref();
}
