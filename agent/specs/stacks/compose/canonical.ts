/**
 * Converts Compose short syntax to long syntax: `KEY=value` lists become maps, single strings become lists, and ports
 * and volumes become maps. This runs before files are merged, so that either syntax can override the other. Values of
 * an unexpected type are left unchanged and reported later.
 */
import { counted, ITEMS_MAX, TOO_MANY_ITEMS } from "./limits.ts";
import { lookupIn } from "./model.ts";
import {
  isNull,
  listNode,
  mapChildren,
  mapNode,
  type Mapping,
  type Node,
  nullNode,
  textNode,
  textsNode,
} from "./node.ts";
import { expandPort } from "./ports.ts";
import { type Report, reportInvalidValue } from "./report.ts";
import { expandVolume } from "./volumes.ts";

type Expand = (report: Report, node: Node) => Node;
type Fields = Readonly<Record<string, Expand>>;

const SERVICE_VALUES: Fields = {
  annotations: pairsToMap,
  cap_add: asList,
  cap_drop: asList,
  configs: (report, node) => mapItems(report, node, fileReference),
  depends_on: (report, node) => namesToMap(report, node, "a service"),
  deploy: (report, node) => expandFields(report, node, { labels: pairsToMap }),
  dns: asList,
  dns_opt: asList,
  dns_search: asList,
  env_file: (report, node) => mapItems(report, asList(report, node), envFile),
  environment: pairsToMap,
  extra_hosts: hostsToList,
  label_file: asList,
  labels: pairsToMap,
  logging: (report, node) => expandFields(report, node, { options: pairsToMap }),
  networks: (report, node) => namesToMap(report, node, "a network"),
  ports: (report, node) => mapItems(report, node, expandPort),
  secrets: (report, node) => mapItems(report, node, fileReference),
  storage_opt: pairsToMap,
  sysctls: pairsToMap,
  tmpfs: asList,
  volumes: (report, node) => mapItems(report, node, expandVolume),
};
/** The values that the Compose specification expands differently, or that only a project uses. */
const PROJECT_SERVICE_VALUES: Fields = {
  ...SERVICE_VALUES,
  build: (report, node) =>
    node.kind === "scalar"
      ? textsNode(node, { context: node.text })
      : expandFields(report, node, BUILD_VALUES),
  // The list form states its condition, so that it overrides the condition of an earlier file.
  depends_on: (report, node) =>
    node.kind === "list"
      ? mapChildren(namesToMap(report, node, "a service"), (item) =>
          textsNode(item, { condition: "service_started", required: "true" }),
        )
      : node,
  ports: (report, node) => mapItems(report, node, (_, item) => expandPort(report, item, true)),
  volumes: (report, node) => mapItems(report, node, (_, item) => expandVolume(report, item, true)),
};
const BUILD_VALUES: Fields = {
  additional_contexts: pairsToMap,
  args: pairsToMap,
  extra_hosts: hostsToList,
  labels: pairsToMap,
  secrets: (report, node) => mapItems(report, node, fileReference),
  ssh: pairsToMap,
};
const LABELLED = { labels: pairsToMap, driver_opts: pairsToMap };
const SECTION_VALUES: Readonly<Record<string, Fields>> = {
  services: SERVICE_VALUES,
  networks: LABELLED,
  volumes: LABELLED,
  secrets: LABELLED,
  configs: LABELLED,
};

export function canonicalFile(report: Report, file: Mapping, isProject = false): Mapping {
  const sections = {
    ...SECTION_VALUES,
    ...(isProject ? { services: PROJECT_SERVICE_VALUES } : {}),
  };
  const entries = [...file.entries].map(([name, section]): [string, Node] => {
    const fields = lookupIn<Fields>(sections)(name);
    if (!fields || section.kind !== "map") return [name, section];
    const items = [...section.entries].map(([key, item]): [string, Node] => [
      key,
      expandFields(report, item, fields),
    ]);
    return [name, mapNode(section, items)];
  });
  return mapNode(file, entries);
}

function expandFields(report: Report, node: Node, fields: Fields): Node {
  if (node.kind !== "map") return node;
  const entries = [...node.entries].map(([key, value]): [string, Node] => {
    const expand = Object.hasOwn(fields, key) ? fields[key] : undefined;
    if (!expand || isNull(value)) return [key, value];
    const expanded = expand(report, value);
    return [key, value.keyAt ? { ...expanded, keyAt: value.keyAt } : expanded];
  });
  return mapNode(node, entries);
}

/** Converts a list of `KEY=value` and `KEY` items to a map. */
function pairsToMap(report: Report, node: Node): Node {
  if (node.kind !== "list") return node;
  const entries = new Map<string, Node>();
  for (const item of node.items) {
    if (item.kind !== "scalar") {
      reportInvalidValue(report, item, "must be KEY=value");
      continue;
    }
    const separator = item.text.indexOf("=");
    const key = separator < 0 ? item.text : item.text.slice(0, separator);
    const path = `${node.path}.${key}`;
    entries.set(
      key,
      separator < 0 ? nullNode(item, path) : textNode(item, item.text.slice(separator + 1), path),
    );
  }
  return mapNode(node, entries);
}

function namesToMap(report: Report, node: Node, description: string): Node {
  if (node.kind !== "list") return node;
  const entries = new Map<string, Node>();
  for (const item of node.items) {
    if (item.kind !== "scalar")
      reportInvalidValue(report, item, `must be the name of ${description}`);
    else if (entries.has(item.text)) reportInvalidValue(report, item, "duplicate entry: remove it");
    else entries.set(item.text, nullNode(item, `${node.path}.${item.text}`));
  }
  return mapNode(node, entries);
}

/** Wraps a single value in a list. */
function asList(_report: Report, node: Node): Node {
  return node.kind === "scalar" ? listNode(node, [textNode(node, node.text)]) : node;
}

function mapItems(
  report: Report,
  node: Node,
  expand: (report: Report, item: Node) => Node[],
): Node {
  if (node.kind !== "list") return node;
  const items: Node[] = [];
  for (const item of node.items) {
    const expanded = expand(report, item);
    if (expanded.length > 1) counted(report, "ranges", listNode(item, expanded));
    items.push(...expanded);
    if (items.length <= ITEMS_MAX) continue;
    reportInvalidValue(report, item, TOO_MANY_ITEMS);
    break;
  }
  return listNode(node, items);
}

function fileReference(_report: Report, node: Node): Node[] {
  return [node.kind === "scalar" ? textsNode(node, { source: node.text }) : node];
}

function envFile(_report: Report, node: Node): Node[] {
  return [node.kind === "scalar" ? textsNode(node, { path: node.text }) : node];
}

/** Converts a map from hosts to addresses into a list of `host:address` strings. */
function hostsToList(report: Report, node: Node): Node {
  if (node.kind !== "map") return asList(report, node);
  const items: Node[] = [];
  for (const [host, value] of node.entries) {
    for (const address of value.kind === "list" ? value.items : [value]) {
      if (address.kind === "scalar") items.push(textNode(address, `${host}:${address.text}`));
      else reportInvalidValue(report, address, "must be an IP address");
    }
  }
  return listNode(node, items);
}
