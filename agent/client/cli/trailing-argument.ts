/** Handles a positional argument that follows a variadic option, as in `shoal stack deploy -c FILE NAME`. */
import { ClusterError } from "../../../core/errors.ts";

/**
 * Returns a command's trailing positional argument, normally `given`. A variadic option consumes all following words,
 * including that argument. So if `given` is undefined, the last item is removed from the option's `values` and
 * returned.
 * @throws {ClusterError} with code `invalid-argument` if the option would be left without a value.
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
