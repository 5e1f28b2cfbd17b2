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
  return { ...metadataOf(origin), kind: "list", items };
}

export function mapNode(origin: Node, entries: Iterable<[string, Node]>): Mapping {
  return { ...metadataOf(origin), kind: "map", entries: new Map(entries) };
}

/** Creates a map node of strings with the same source position as `origin`. Undefined fields are omitted. */
export function textsNode(origin: Node, fields: Record<string, string | undefined>): Mapping {
  const defined = Object.entries(fields).filter((field) => field[1] !== undefined);
  return mapNode(
    origin,
    defined.map(([key, text = ""]) => [key, textNode(origin, text, `${origin.path}.${key}`)]),
  );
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

function metadataOf({ at, path, keyAt, tag }: Node): Common {
  return { at, path, ...(keyAt ? { keyAt } : {}), ...(tag ? { tag } : {}) };
}
