import { clusterLevel, LONG_INTEGERS_LEVEL, requireLevel } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { hasLongInteger, LONG_NUMBER } from "../../platform/host/exact-json.ts";

/**
 * An older manager would return such an integer as a string, or, if it is round, refuse every update that repeats it.
 * @throws {ClusterError} with code `failed-precondition` if the spec adds an integer above 2^53 too early.
 */
export function requireLongIntegers(view: ClusterView, spec: object, previous: object = {}): void {
  if (clusterLevel(view) >= LONG_INTEGERS_LEVEL) return;
  const numbers = unsafeNumbers(spec);
  const isAdded = numbers.size > 0 && !numbers.isSubsetOf(unsafeNumbers(previous));
  if (isAdded || hasLongInteger(spec))
    requireLevel(view, LONG_INTEGERS_LEVEL, "an integer above 2^53");
}

/** Returns each number above 2^53 with the name of its field. */
function unsafeNumbers(spec: object): Set<string> {
  const found = new Set<string>();
  if (!LONG_NUMBER.test(JSON.stringify(spec))) return found;
  JSON.stringify(spec, (key, value: unknown) => {
    if (typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER)
      found.add(`${key}=${value}`);
    return value;
  });
  return found;
}
