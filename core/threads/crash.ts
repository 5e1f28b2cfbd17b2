/** Crashes the thread with an error from background work. It throws from a new task, so no promise can swallow it. */
export function crash(error: unknown): void {
  setImmediate(() => {
    throw error;
  });
}
