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

/** Creates a string node with the same source position as the node `like`. */
export function textNode(like: Node, text: string, path = like.path): Scalar {
  return { kind: "scalar", value: text, text, at: like.at, path };
}

export function nullNode(like: Node, path = like.path): Scalar {
  return { kind: "scalar", value: null, text: "", at: like.at, path };
}

export function listNode(like: Node, items: Node[]): List {
  return { ...placeOf(like), kind: "list", items };
}

export function mapNode(like: Node, entries: Iterable<[string, Node]>): Mapping {
  return { ...placeOf(like), kind: "map", entries: new Map(entries) };
}

/** Creates a map node of strings with the same source position as the node `like`. Undefined fields are omitted. */
export function textsNode(like: Node, fields: Record<string, string | undefined>): Mapping {
  const given = Object.entries(fields).filter((field) => field[1] !== undefined);
  return mapNode(
    like,
    given.map(([key, text = ""]) => [key, textNode(like, text, `${like.path}.${key}`)]),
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

function placeOf({ at, path, keyAt, tag }: Node): Common {
  return { at, path, ...(keyAt ? { keyAt } : {}), ...(tag ? { tag } : {}) };
}
