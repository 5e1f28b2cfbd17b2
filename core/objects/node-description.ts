/**
 * Limits the size of a node's description. Every manager stores it and every scheduler run reads it, so one node with
 * thousands of engine labels would slow down the whole cluster.
 *
 * An oversized description is truncated, because rejecting it would stop the node's containers. The longest list items
 * are dropped first, since the ones used in constraints tend to be short. The `cut` field records what was dropped, and
 * `docker node inspect` shows it.
 */
import type { NodeDescription } from "./node.ts";

/** The maximum size of a node's description, as JSON. */
export const DESCRIPTION_BYTES_MAX = 64 * 1024;
/**
 * The minimum space in a node description for its labels, plugins and resources. They get this space even if the other
 * fields are large.
 */
const LISTS_BYTES_MIN = 16 * 1024;

/** Returns the description, truncated to the size limit if necessary. */
export function boundDescription(description: NodeDescription): NodeDescription {
  if (sizeOf(description) <= DESCRIPTION_BYTES_MAX) return description;
  const { Resources, Engine, cut: _, ...rest } = description;
  const { Labels = {}, Plugins = [], ...engine } = Engine;
  const { GenericResources = [], ...resources } = Resources;
  const fixedBytes = sizeOf({ ...rest, Resources: resources, Engine: engine });
  let budgetBytes = Math.max(DESCRIPTION_BYTES_MAX - CUT_BYTES - fixedBytes, LISTS_BYTES_MIN);
  const omitted: string[] = [];
  const keep = <T>(items: readonly T[], noun: string): T[] => {
    const { kept, bytes } = shortestItems(items, budgetBytes);
    budgetBytes -= bytes;
    if (kept.length < items.length) {
      omitted.push(`${items.length - kept.length} of ${items.length} ${noun}`);
    }
    return kept;
  };
  // Keep resources and plugins first: without them tasks cannot be scheduled at all.
  const keptResources = keep(GenericResources, "generic resources");
  const keptPlugins = keep(Plugins, "plugins");
  const keptLabels = keep(Object.entries(Labels), "engine labels");
  return {
    ...rest,
    Resources: {
      ...resources,
      ...(keptResources.length > 0 ? { GenericResources: keptResources } : {}),
    },
    Engine: {
      ...engine,
      ...(keptLabels.length > 0 ? { Labels: Object.fromEntries(keptLabels) } : {}),
      ...(Plugins.length > 0 ? { Plugins: keptPlugins } : {}),
    },
    cut: `${omitted.join(", ")} were omitted, longest first: a node's description is limited to ${DESCRIPTION_BYTES_MAX} bytes`,
  };
}

/** The number of bytes reserved for the description's `cut` field, which says what was omitted. */
const CUT_BYTES = 512;

/** Returns the shortest items that together fit in `budgetBytes` bytes, in their original order. */
function shortestItems<T>(items: readonly T[], budgetBytes: number): { kept: T[]; bytes: number } {
  const sized = items.map((item, at) => ({ item, at, bytes: sizeOf(item) + 1 }));
  sized.sort((a, b) => a.bytes - b.bytes || a.at - b.at);
  let bytes = 0;
  const kept = sized.filter((entry) => {
    if (bytes + entry.bytes > budgetBytes) return false;
    bytes += entry.bytes;
    return true;
  });
  kept.sort((a, b) => a.at - b.at);
  return { kept: kept.map(({ item }) => item), bytes };
}

function sizeOf(value: unknown): number {
  return new TextEncoder().encode(JSON.stringify(value)).length;
}
