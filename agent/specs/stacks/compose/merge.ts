/**
 * Merges Compose files in long syntax (canonical.ts). Later files override earlier files.
 *
 * Maps are merged by key, lists are concatenated without duplicates, and other values are replaced. A list item with an
 * identity (a port, a mount's target, a secret's source) replaces the item with the same identity. `!override` replaces
 * a whole value and `!reset` removes it. Merging a file with itself changes nothing. `docker stack deploy` and Compose
 * differ in the identities, and in the meaning of an empty value.
 *
 * Source: Compose specification, Merge.
 */
import { posix } from "node:path";
import { assert } from "../../../../core/assert.ts";
import { compareText } from "../../../../core/text.ts";
import {
  entriesOf,
  isNull,
  listNode,
  mapNode,
  type List,
  type Mapping,
  type Node,
  plain,
  textAt,
  updateAt,
} from "./node.ts";
import { child } from "./read.ts";
import { type Report, warn } from "./report.ts";

/** In the paths of these rules, `*` stands for a user-defined name. */
type Rules = {
  isProject: boolean;
  /** By the path of a list, a function that returns an item's identity. */
  identities: Readonly<Record<string, (item: Node) => string>>;
  /** Lists and maps that are replaced as a whole instead of merged. */
  replaced: ReadonlySet<string>;
};

const COMMANDS = ["services.*.command", "services.*.entrypoint", "services.*.healthcheck.test"];
/** Source: docker/cli compose/loader/merge.go. */
const STACK_RULES: Rules = {
  isProject: false,
  identities: {
    "services.*.ports": portKey,
    "services.*.volumes": (item) => textAt(item, "target"),
    "services.*.secrets": (item) => textAt(item, "source"),
    "services.*.configs": (item) => textAt(item, "source"),
    "services.*.devices": deviceTarget,
  },
  replaced: new Set([...COMMANDS, "services.*.ulimits.*", "services.*.networks.*.aliases"]),
};
/** Source: compose-go, override. */
const PROJECT_RULES: Rules = {
  isProject: true,
  identities: {
    "services.*.ports": (item) =>
      `${textAt(item, "host_ip") || "0.0.0.0"}:${textAt(item, "target")}:${portKey(item)}`,
    "services.*.volumes": (item) => posix.resolve("/", textAt(item, "target")),
    "services.*.secrets": (item) => fileTarget("/run/secrets", item),
    "services.*.configs": (item) => fileTarget("/", item),
    "services.*.devices": deviceTarget,
    "services.*.env_file": (item) => textAt(item, "path"),
    "networks.*.ipam.config": (item) => textAt(item, "subnet"),
  },
  replaced: new Set([...COMMANDS, "services.*.ulimits.*"]),
};
/** Sections whose keys are user-defined names. */
const NAME_KEYED_SECTIONS = new Set(["services", "networks", "volumes", "secrets", "configs"]);
const NAME_KEYED_SERVICE_MAPS = new Set(["services.*.networks", "services.*.ulimits"]);
/** Maps in which a null value is a value of its own, such as "take this variable from the environment". */
const NULLABLE_MAPS = /\.(?:environment|args|labels|annotations|sysctls)$/;
/**
 * The Compose key that marks a resource as external. If a later file adds this key, the resource's earlier definition
 * is discarded, because its settings no longer apply.
 */
const EXTERNAL_KEY = "external";

/** Merges one or more files returned by canonicalFile() as `docker stack deploy` does. */
export function mergeFiles(report: Report, files: readonly Mapping[]): Mapping {
  const merged = mergeAll(STACK_RULES, files);
  if (files.length === 1) return merged;
  const inCompose = child(mergeProjectFiles(files), "services");
  for (const [key, service] of entriesOf(child(merged, "services"))) {
    for (const [name, value] of entriesOf(service)) {
      const other = child(child(inCompose, key), name);
      if (!other || unordered(value) === unordered(other)) continue;
      warn(report, value, "Compose and shoal deploy would merge the files to a different value");
    }
  }
  return sortMounts(merged);
}

/** Merges one or more files returned by canonicalFile() as Compose does. */
export function mergeProjectFiles(files: readonly Mapping[]): Mapping {
  const merged = mergeAll(PROJECT_RULES, files);
  // Compose also drops duplicates within one file.
  return Object.entries(PROJECT_RULES.identities).reduce(
    (file, [path, identityOf]) =>
      updateAt(file, path.split("."), (list) =>
        list.kind === "list" ? withoutDuplicates(list, list.items, identityOf) : list,
      ),
    merged,
  );
}

/**
 * Merges `override` into `base` as Compose does, and keeps its `!reset` and `!override` tags for a later merge. `path`
 * is "" for files and `services.*` for services.
 */
export function mergeKeepingTags(base: Mapping, override: Mapping, path: string): Mapping {
  return mergeMaps(PROJECT_RULES, withoutTags(base), override, path, true);
}

function mergeAll(rules: Rules, files: readonly Mapping[]): Mapping {
  const [first, ...rest] = files;
  assert(first, "merging needs at least one file");
  return rest.reduce((base, file) => mergeMaps(rules, base, file, "", false), withoutTags(first));
}

function mergeMaps(
  rules: Rules,
  base: Mapping,
  override: Mapping,
  path: string,
  keepsTags: boolean,
): Mapping {
  const discardsBase =
    (path === "services.*.logging" && isOtherDriver(rules, base, override)) ||
    (override.entries.has(EXTERNAL_KEY) &&
      !path.startsWith("services.") &&
      !base.entries.has(EXTERNAL_KEY));
  const entries = new Map(discardsBase ? [] : base.entries);
  for (const [key, value] of override.entries) {
    const before = entries.get(key);
    const valuePath = childPath(path, key);
    const isMerged = before !== undefined && !value.tag && !rules.replaced.has(valuePath);
    if (isMerged && before.kind === "map" && value.kind === "map") {
      entries.set(key, mergeMaps(rules, before, value, valuePath, keepsTags));
    } else if (isMerged && before.kind === "list" && value.kind === "list") {
      entries.set(
        key,
        mergeLists(rules, before, keepsTags ? value : withoutTags(value), valuePath),
      );
    } else if (isMerged && isNull(value) && keepsEarlierValue(rules, before, path)) continue;
    else if (keepsTags) entries.set(key, value);
    else if (value.tag === "reset") entries.delete(key);
    else entries.set(key, withoutTags(value));
  }
  return { ...mapNode(override, entries), at: base.at };
}

/** Reports whether an empty value in a later file, such as a bare `web:`, keeps the value of the earlier file. */
function keepsEarlierValue({ isProject }: Rules, before: Node, parentPath: string): boolean {
  return before.kind === "map" || (isProject && !NULLABLE_MAPS.test(parentPath));
}

function mergeLists(rules: Rules, base: List, override: List, path: string): List {
  const identityOf = rules.identities[path];
  if (identityOf && rules.isProject) {
    return withoutDuplicates(override, [...base.items, ...override.items], identityOf);
  }
  if (identityOf) {
    const replaced = new Set(override.items.map(identityOf));
    return listNode(override, [
      ...base.items.filter((item) => !replaced.has(identityOf(item))),
      ...override.items,
    ]);
  }
  const valueOf = (item: Node) => JSON.stringify(plain(item));
  const baseValues = new Set(base.items.map(valueOf));
  return listNode(override, [
    ...base.items,
    ...override.items.filter((item) => !baseValues.has(valueOf(item))),
  ]);
}

/** Keeps the last item of each identity, at the position of the first. */
function withoutDuplicates(list: List, items: Node[], identityOf: (item: Node) => string): List {
  return listNode(list, [...new Map(items.map((item) => [identityOf(item), item])).values()]);
}

function childPath(path: string, key: string): string {
  const segment = NAME_KEYED_SECTIONS.has(path) || NAME_KEYED_SERVICE_MAPS.has(path) ? "*" : key;
  return path === "" ? segment : `${path}.${segment}`;
}

function isOtherDriver({ isProject }: Rules, base: Mapping, override: Mapping): boolean {
  const [before, driver] = [textAt(base, "driver"), textAt(override, "driver")];
  return driver !== "" && driver !== before && !(isProject && before === "");
}

/** Applies the tags of a value that has no earlier value: drops its `!reset` entries, and forgets `!override`. */
function withoutTags<T extends Node>(node: T): T {
  const copy = { ...node };
  delete copy.tag;
  const isKept = (value: Node) => value.tag !== "reset";
  if (copy.kind === "list") copy.items = copy.items.filter(isKept).map(withoutTags);
  if (copy.kind === "map") {
    const kept = [...copy.entries].filter(([, value]) => isKept(value));
    copy.entries = new Map(kept.map(([key, value]) => [key, withoutTags(value)]));
  }
  return copy;
}

function unordered(node: Node): string {
  const values = node.kind === "list" ? node.items : [node];
  return [...new Set(values.map((value) => JSON.stringify(plain(value))))].sort().join();
}

/** Sorts each service's mounts by target, as Docker does if several files were merged. */
function sortMounts(file: Mapping): Mapping {
  const byTarget = (a: Node, b: Node) => compareText(textAt(a, "target"), textAt(b, "target"));
  return updateAt(file, ["services", "*", "volumes"], (volumes) =>
    volumes.kind === "list" ? listNode(volumes, volumes.items.toSorted(byTarget)) : volumes,
  );
}

function portKey(item: Node): string {
  const published = textAt(item, "published");
  const port = published === "" ? `:${textAt(item, "target")}` : published;
  return `${port}/${textAt(item, "protocol") || "tcp"}`;
}

function deviceTarget(item: Node): string {
  if (item.kind !== "scalar") return textAt(item, "target") || textAt(item, "source");
  const [source = "", target] = item.text.split(":");
  return target || source;
}

function fileTarget(directory: string, item: Node): string {
  return posix.resolve(directory, textAt(item, "target") || textAt(item, "source"));
}
