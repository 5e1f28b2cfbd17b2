/** Work whose cost follows the size of the state. It yields regularly, so that the thread can do other work between. */
export type Steps<T> = Generator<undefined, T, undefined>;

/** Runs the remaining steps at once. */
export function finish<T>(steps: Steps<T>): T {
  for (;;) {
    const result = steps.next();
    if (result.done) return result.value;
  }
}
