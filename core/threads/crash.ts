/**
 * Crashes the thread with an error from background work. The error is thrown from a `setImmediate` callback, so no
 * promise can swallow it.
 */
export function crash(error: unknown): void {
  setImmediate(() => {
    throw error;
  });
}
