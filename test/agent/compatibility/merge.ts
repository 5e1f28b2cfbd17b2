/** Combines the records of releases. Each record holds only what its release added. */

const isObject = (value: unknown): value is Record<string, unknown> =>
  typeof value === "object" && value !== null && !Array.isArray(value);

/** Joins lists and objects. For any other value, the earlier release counts. */
export function mergeRecords(earlier: unknown, later: unknown): unknown {
  if (Array.isArray(earlier) && Array.isArray(later)) return [...earlier, ...later];
  if (!isObject(earlier) || !isObject(later)) return earlier ?? later;
  const keys = Object.keys({ ...earlier, ...later });
  return Object.fromEntries(keys.map((key) => [key, mergeRecords(earlier[key], later[key])]));
}

/** Returns the parts of `all` that `earlier` lacks, or undefined if there are none. */
export function additionsTo(earlier: unknown, all: unknown): unknown {
  if (earlier === undefined) return all;
  if (Array.isArray(earlier) && Array.isArray(all)) {
    const added = all.filter((item) => !earlier.some((old) => Bun.deepEquals(old, item)));
    return added.length > 0 ? added : undefined;
  }
  if (!isObject(earlier) || !isObject(all)) return undefined;
  const added = Object.entries(all)
    .map(([key, value]) => [key, additionsTo(earlier[key], value)])
    .filter(([, value]) => value !== undefined);
  return added.length > 0 ? Object.fromEntries(added) : undefined;
}
