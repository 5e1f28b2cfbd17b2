/**
 * Disables core dumps, which would contain the cluster's CA key and secret keys. The systemd unit disables them too
 * (scripts/install.sh); this covers an agent that is started in another way.
 *
 * The limit is one byte rather than zero: if kernel.core_pattern is a pipe, the kernel ignores a limit of zero but
 * treats a limit of one as "no dump". Source: setrlimit(2), core(5); Linux fs/coredump.c, do_coredump.
 */
import { dlopen, FFIType, ptr } from "bun:ffi";

const RLIMIT_CORE = 4;
const LIMIT_BYTES = 1n;

/** Disables core dumps for this process and its children. */
export function forbidCoreDumps(): void {
  const libc = dlopen("libc.so.6", {
    setrlimit: { args: [FFIType.i32, FFIType.ptr], returns: FFIType.i32 },
  });
  // struct rlimit: soft limit and hard limit.
  const limit = new BigUint64Array([LIMIT_BYTES, LIMIT_BYTES]);
  // The result is ignored: the call fails if the hard limit is already zero, in which case no dump files are written
  // anyway.
  libc.symbols.setrlimit(RLIMIT_CORE, ptr(limit));
  libc.close();
}
