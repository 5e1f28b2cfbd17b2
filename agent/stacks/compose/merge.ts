/**
 * Merges Compose files in long syntax (canonical.ts). Later files override earlier files.
 *
 * Maps are merged by key, lists are concatenated without duplicates, and other values are replaced. A list item with an
 * identity (a port, a mount's target, a secret's source) replaces the item with the same identity. `!override` replaces
 * a whole value and `!reset` removes it. Merging a file with itself changes nothing.
 *
 * Source: Compose specification, Merge.
 */
import { assert } from "../../../core/assert.ts";
import { listNode, mapNode, type List, type Mapping, type Node, plain } from "./node.ts";
import { compareTexts } from "./order.ts";

/**
 * Maps the path of a list to a function that returns an item's identity. When files are merged, items with the same
 * identity replace each other. `*` stands for a user-defined name.
 */
const KEYED_LISTS: Readonly<Record<string, (item: Mapping) => string>> = {
  "services.*.ports": portKey,
  "services.*.volumes": (item) => textOf(item, "target"),
  "services.*.secrets": (item) => textOf(item, "source"),
  "services.*.configs": (item) => textOf(item, "source"),
};
/** Lists and maps that are replaced as a whole instead of merged. */
const REPLACED = new Set([
  "services.*.command",
  "services.*.entrypoint",
  "services.*.healthcheck.test",
  "services.*.ulimits.*",
  "services.*.networks.*.aliases",
]);
/** Sections whose keys are user-defined names. */
const NAME_KEYED_SECTIONS = new Set(["services", "networks", "volumes", "secrets", "configs"]);
const NAME_KEYED_SERVICE_MAPS = new Set(["services.*.networks", "services.*.ulimits"]);
/**
 * The Compose key that marks a resource as external. If a later file adds this key, the resource's earlier definition
 * is discarded, because its settings no longer apply.
 */
const EXTERNAL_KEY = "external";

/** Merges one or more files returned by canonicalFile(). */
export function mergeFiles(files: readonly Mapping[]): Mapping {
  const [first, ...rest] = files;
  assert(first, "mergeFiles() needs at least one file");
  let merged: Mapping = resetFirst(first);
  for (const file of rest) merged = mergeMaps(merged, file, "");
  return sortMounts(merged, files.length > 1);
}

function mergeNodes(base: Node, override: Node, path: string): Node {
  if (override.tag === "override" || REPLACED.has(path)) return override;
  if (base.kind === "map" && override.kind === "map") return mergeMaps(base, override, path);
  if (base.kind === "list" && override.kind === "list") return mergeLists(base, override, path);
  // An empty value in the later file, such as a bare `web:`, keeps the map from the earlier file.
  const isEmptyOverride =
    override.kind === "scalar" && override.value === null && base.kind === "map";
  return isEmptyOverride ? base : override;
}

function mergeMaps(base: Mapping, override: Mapping, path: string): Mapping {
  const discardsBase =
    (path === "services.*.logging" && isOtherDriver(base, override)) ||
    (override.entries.has(EXTERNAL_KEY) &&
      !path.startsWith("services.") &&
      !base.entries.has(EXTERNAL_KEY));
  const entries = new Map(discardsBase ? [] : base.entries);
  for (const [key, value] of override.entries) {
    const before = entries.get(key);
    if (value.tag === "reset") entries.delete(key);
    else entries.set(key, before ? mergeNodes(before, value, childPath(path, key)) : value);
  }
  return { ...mapNode(override, entries), at: base.at };
}

function mergeLists(base: List, override: List, path: string): List {
  const keyOf = KEYED_LISTS[path];
  const identityOf = (item: Node) =>
    keyOf && item.kind === "map" ? keyOf(item) : JSON.stringify(plain(item));
  if (keyOf) {
    const replaced = new Set(override.items.map(identityOf));
    return listNode(override, [
      ...base.items.filter((item) => !replaced.has(identityOf(item))),
      ...override.items,
    ]);
  }
  const baseIdentities = new Set(base.items.map(identityOf));
  return listNode(override, [
    ...base.items,
    ...override.items.filter((item) => !baseIdentities.has(identityOf(item))),
  ]);
}

function childPath(path: string, key: string): string {
  const segment = NAME_KEYED_SECTIONS.has(path) || NAME_KEYED_SERVICE_MAPS.has(path) ? "*" : key;
  return path === "" ? segment : `${path}.${segment}`;
}

function isOtherDriver(base: Mapping, override: Mapping): boolean {
  const driver = textOf(override, "driver");
  return driver !== "" && driver !== textOf(base, "driver");
}

/** Drops the `!reset` entries of the first file, which has no earlier values to reset. */
function resetFirst(map: Mapping): Mapping {
  const entries = [...map.entries]
    .filter(([, value]) => value.tag !== "reset")
    .map(([key, value]): [string, Node] => [key, value.kind === "map" ? resetFirst(value) : value]);
  return mapNode(map, entries);
}

/**
 * Sorts each service's mounts by target if several files were merged, as Docker does. Source: docker/cli
 * compose/loader/merge.go.
 */
function sortMounts(file: Mapping, isMerged: boolean): Mapping {
  const services = file.entries.get("services");
  if (!isMerged || services?.kind !== "map") return file;
  const sorted = [...services.entries].map(([name, service]): [string, Node] => {
    const volumes = service.kind === "map" ? service.entries.get("volumes") : undefined;
    if (service.kind !== "map" || volumes?.kind !== "list") return [name, service];
    const target = (node: Node) => (node.kind === "map" ? textOf(node, "target") : "");
    const items = [...volumes.items].sort((a, b) => compareTexts(target(a), target(b)));
    return [name, mapNode(service, [...service.entries, ["volumes", listNode(volumes, items)]])];
  });
  return mapNode(file, [...file.entries, ["services", mapNode(services, sorted)]]);
}

function portKey(item: Mapping): string {
  const published = textOf(item, "published");
  const port = published === "" ? `:${textOf(item, "target")}` : published;
  return `${port}/${textOf(item, "protocol") || "tcp"}`;
}

function textOf(map: Mapping, key: string): string {
  const node = map.entries.get(key);
  return node?.kind === "scalar" ? node.text : "";
}
