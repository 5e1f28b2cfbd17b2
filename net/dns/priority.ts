/** Raises the scheduling priority of a single thread. */
import { dlopen, FFIType } from "bun:ffi";

const PRIO_PROCESS = 0;
/** Selects the calling thread: on Linux, nice values are per thread. Source: setpriority(2), NOTES. */
const CALLER = 0;

/**
 * Sets the nice value of the calling thread. Does nothing if the process lacks the privilege or glibc is unavailable.
 */
export function setThreadNice(nice: number): void {
  try {
    const libc = dlopen("libc.so.6", {
      setpriority: { args: [FFIType.i32, FFIType.u32, FFIType.i32], returns: FFIType.i32 },
    });
    libc.symbols.setpriority(PRIO_PROCESS, CALLER, nice);
    libc.close();
  } catch {
    // Without glibc, the thread keeps its default priority.
  }
}
