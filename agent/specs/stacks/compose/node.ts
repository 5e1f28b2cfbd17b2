/**
 * The parsed tree of a Compose file. Each value records its position for error messages. YAML aliases and merge keys
 * are already resolved, and all keys are strings.
 */
export type SourcePosition = { file: string; line: number; column: number };

type Common = {
  at: SourcePosition;
  /** The path shown in messages, such as `services.web.ports[0]`. */
  path: string;
  /** For a value in a map, the position of its key. */
  keyAt?: SourcePosition;
  /** When files are merged, `!override` replaces the earlier value and `!reset` removes it. */
  tag?: "override" | "reset";
};

export type Scalar = Common & {
  kind: "scalar";
  value: string | number | boolean | null;
  /** The source text, without quotes. */
  text: string;
  /** True for the source of a bind mount that names a path of the project instead of a path on the node. */
  isProjectPath?: true;
};
export type List = Common & { kind: "list"; items: Node[] };
export type Mapping = Common & { kind: "map"; entries: Map<string, Node> };
export type Node = Scalar | List | Mapping;

/** Creates a string node with the same source position as `origin`. */
export function textNode(origin: Node, text: string, path = origin.path): Scalar {
  return { kind: "scalar", value: text, text, at: origin.at, path };
}

export function nullNode(origin: Node, path = origin.path): Scalar {
  return { kind: "scalar", value: null, text: "", at: origin.at, path };
}

export function listNode(origin: Node, items: Node[]): List {
  return withMetadata(origin, { at: origin.at, path: origin.path, kind: "list", items });
}

export function mapNode(origin: Node, entries: Iterable<[string, Node]>): Mapping {
  return withMetadata(origin, {
    at: origin.at,
    path: origin.path,
    kind: "map",
    entries: new Map(entries),
  });
}

/** Creates a map node of strings with the same source position as `origin`. Undefined fields are omitted. */
export function textsNode(origin: Node, fields: Record<string, string | undefined>): Mapping {
  const defined = Object.entries(fields).filter((field) => field[1] !== undefined);
  return mapNode(
    origin,
    defined.map(([key, text = ""]) => [key, textNode(origin, text, `${origin.path}.${key}`)]),
  );
}

/** Returns a copy of the map with the given entries replaced. An undefined value removes the entry. */
export function withEntries(map: Mapping, changes: Record<string, Node | undefined>): Mapping {
  const entries = new Map(map.entries);
  for (const [key, value] of Object.entries(changes)) {
    if (value) entries.set(key, value);
    else entries.delete(key);
  }
  return mapNode(map, entries);
}

/** Replaces each value of a map, or each item of a list. A scalar is returned unchanged. */
export function mapChildren(node: Node, change: (child: Node, key: string) => Node): Node {
  if (node.kind === "scalar") return node;
  if (node.kind === "list")
    return listNode(
      node,
      node.items.map((item) => change(item, "")),
    );
  return mapNode(
    node,
    [...node.entries].map(([key, value]) => [key, change(value, key)]),
  );
}

/** Replaces the values at a path of keys, in which `*` stands for every entry or item. Missing values are skipped. */
export function updateAt<T extends Node>(
  node: T,
  [key, ...rest]: readonly string[],
  change: (value: Node) => Node,
): T {
  const update = (value: Node) => (rest.length > 0 ? updateAt(value, rest, change) : change(value));
  // The cast is safe because mapChildren() keeps the kind of the node.
  return mapChildren(node, (value, name) =>
    key === "*" || key === name ? update(value) : value,
  ) as T;
}

export function entriesOf(node: Node | undefined): [string, Node][] {
  return node?.kind === "map" ? [...node.entries] : [];
}

export function itemsOf(node: Node | undefined): Node[] {
  return node?.kind === "list" ? node.items : [];
}

/** Returns the text of a scalar entry of a map, or "" if there is none. */
export function textAt(map: Node | undefined, key: string): string {
  const node = map?.kind === "map" ? map.entries.get(key) : undefined;
  return node?.kind === "scalar" ? node.text : "";
}

export function isNull(node: Node | undefined): boolean {
  return node === undefined || (node.kind === "scalar" && node.value === null);
}

/** Strips the positions from a tree, so that values can be compared. */
export function plain(node: Node): unknown {
  if (node.kind === "scalar") return node.value;
  if (node.kind === "list") return node.items.map(plain);
  return Object.fromEntries([...node.entries].map(([key, value]) => [key, plain(value)]));
}

function withMetadata<T extends Node>({ keyAt, tag }: Node, node: T): T {
  if (keyAt) node.keyAt = keyAt;
  if (tag) node.tag = tag;
  return node;
}
