/** Reads directories that may be on a network file system, which blocks for as long as its server is away. */
import { withTimeout } from "../../../net/wait.ts";

const READ_MS = 5_000;

export function createBoundedReads() {
  /** The keys of the reads that have not returned. Each holds a thread, so no second one is started. */
  const hung = new Set<string>();
  const read = async <T>(key: string, work: () => Promise<T>): Promise<T> => {
    if (hung.has(key)) throw new Error("its directory still does not respond");
    hung.add(key);
    const result = work().finally(() => hung.delete(key));
    return withTimeout(result, READ_MS, () => new Error("its directory does not respond"));
  };
  return { hung, read };
}
