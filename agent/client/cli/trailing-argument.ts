/** Handles a positional argument that follows a variadic option, as in `shoal stack deploy -c FILE NAME`. */
import { ClusterError } from "../../../core/errors.ts";

/**
 * Returns the positional argument `given`. If it is missing, removes the last item from the option's `values` and
 * returns that instead: a variadic option consumes all following words, including a name written last.
 * @throws {ClusterError} `invalid-argument` if the option would be left without a value.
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
