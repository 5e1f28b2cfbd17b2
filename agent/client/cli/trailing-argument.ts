/** Arguments that stand behind an option which takes several values, as in `shoal stack deploy -c FILE NAME`. */
import { ClusterError } from "../../../core/errors.ts";

/**
 * The argument, or the last of the option's values where that is missing: the option has taken all words that follow,
 * and `docker` has taught people to write the name last. Takes it out of `values` then.
 * @throws {ClusterError} invalid-argument when there is none to take.
 */
export function lastWord(given: string | undefined, values: string[], what: string): string {
  if (given !== undefined) return given;
  const last = values.length > 1 ? values.pop() : undefined;
  if (last !== undefined) return last;
  throw new ClusterError("invalid-argument", `error: missing required argument '${what}'`);
}
