/** Handles a positional argument that follows a variadic option, as in `shoal stack deploy -c FILE NAME`. */
import { ClusterError } from "../../../core/errors.ts";

/**
 * Returns the positional argument. If it is missing, removes and returns the option's last value: a variadic option
 * consumes all following words, and Docker users write the name last.
 * @throws {ClusterError} invalid-argument if the option has no spare value.
 */
export function takeTrailingArgument(
  given: string | undefined,
  values: string[],
  what: string,
): string {
  if (given !== undefined) return given;
  const last = values.length > 1 ? values.pop() : undefined;
  if (last !== undefined) return last;
  throw new ClusterError("invalid-argument", `error: missing required argument '${what}'`);
}
