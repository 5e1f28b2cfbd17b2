/**
 * Releases resident pages of the binary, most of which are needed only at startup. The kernel would otherwise keep them
 * mapped until memory runs short. Pages that are needed again are faulted back in, usually from the page cache.
 *
 * Only mappings that are identical to the file (`Anonymous: 0`) and are never written are released, so no data can be
 * lost. These are the read-only ones and the bundle of shoal's own bytecode, which the runtime maps writable but only
 * reads. Source: madvise(2), MADV_DONTNEED; proc_pid_smaps(5).
 */
import { dlopen, FFIType } from "bun:ffi";
import { readFileSync, readlinkSync } from "node:fs";
import { findElfSection } from "./elf-section.ts";

const MADV_DONTNEED = 4;
const MADV_DONTDUMP = 16;
const BINARY = "/proc/self/exe";
const BUNDLE_SECTION = ".bun";
/** A multiple of every page size of x86-64 and arm64. */
const PAGE_ALIGNMENT = 65_536n;
/**
 * The delay before the binary's memory pages are released for the first time. Startup has finished by then. Later
 * releases are infrequent, because each takes a few milliseconds.
 */
const FIRST_AFTER_MS = 15_000;
const PERIOD_MS = 300_000;

export type Mapping = { begin: bigint; end: bigint };

/** Finds the unmodified mappings of the binary that are read-only or in `bundle`, in the text of /proc/PID/smaps. */
export function binaryMappings(smaps: string, program: string, bundle?: Mapping): Mapping[] {
  const found: Mapping[] = [];
  for (const entry of smaps.split(/^(?=[0-9a-f]+-[0-9a-f]+ )/m)) {
    const head = /^([0-9a-f]+)-([0-9a-f]+) r([w-])[x-]p \S+ \S+ \d+ +(.*)$/m.exec(entry);
    if (head?.[4] !== program || !/^Anonymous: +0 kB$/m.test(entry)) continue;
    const [begin, end] = [BigInt(`0x${head[1]}`), BigInt(`0x${head[2]}`)];
    const isInBundle = bundle !== undefined && begin >= bundle.begin && end <= bundle.end;
    if (head[3] === "-" || isInBundle) found.push({ begin, end });
  }
  return found;
}

/** Returns the whole pages of the bundle. A binary that was not compiled by scripts/build.ts has none. */
function bundlePages(): Mapping | undefined {
  const section = findElfSection(BINARY, BUNDLE_SECTION);
  if (!section) return undefined;
  const roundDown = (address: bigint) => address - (address % PAGE_ALIGNMENT);
  const begin = roundDown(section.address + PAGE_ALIGNMENT - 1n);
  const end = roundDown(section.address + section.bytes);
  return begin < end ? { begin, end } : undefined;
}

export function releaseBinaryPages(): void {
  const libc = dlopen("libc.so.6", {
    madvise: { args: [FFIType.u64, FFIType.u64, FFIType.i32], returns: FFIType.i32 },
  });
  // Errors are ignored: the pages then simply stay resident.
  const advise = ({ begin, end }: Mapping, advice: number) =>
    libc.symbols.madvise(begin, end - begin, advice);
  const bundle = bundlePages();
  // The bundle shares a mapping with the runtime's variables. A flag of its own gives it its own entry in smaps.
  if (bundle) advise(bundle, MADV_DONTDUMP);
  const smaps = readFileSync("/proc/self/smaps", "utf8");
  for (const mapping of binaryMappings(smaps, readlinkSync(BINARY), bundle))
    advise(mapping, MADV_DONTNEED);
  libc.close();
}

export function keepReleasingBinaryPages(): void {
  setTimeout(releaseBinaryPages, FIRST_AFTER_MS).unref();
  setInterval(releaseBinaryPages, PERIOD_MS).unref();
}
