/** Signals a broken invariant. It is never caught: the thread dies, and systemd restarts the agent. */
export class AssertionError extends Error {
  override name = "AssertionError";
}

/** @throws {AssertionError} when `condition` does not hold. */
export function assert(condition: unknown, message: string): asserts condition {
  if (!condition) throw new AssertionError(message);
}

/** Marks the default case of an exhaustive switch, so that the compiler rejects unhandled union members. */
export function unreachable(value: never): never {
  throw new AssertionError(`Unreachable: ${JSON.stringify(value)}`);
}
