/** Handles a positional argument that follows a variadic option, as in `shoal stack deploy -c FILE NAME`. */
import { ClusterError } from "../../../../core/errors.ts";

/**
 * Returns a command's last positional argument. Normally that is `given`. However, an option that takes several values
 * (`-c a.yml b.yml`) also swallows a positional argument that follows it. In that case `given` is undefined, and this
 * function removes the last item from the option's `values` and returns it.
 * @throws {ClusterError} with code `invalid-argument` if the option would be left without a value.
 */
export function takeTrailingArgument(
  given: string | undefined,
  values: string[],
  argumentName: string,
): string {
  if (given !== undefined) return given;
  const last = values.length > 1 ? values.pop() : undefined;
  if (last !== undefined) return last;
  throw new ClusterError("invalid-argument", `error: missing required argument '${argumentName}'`);
}
