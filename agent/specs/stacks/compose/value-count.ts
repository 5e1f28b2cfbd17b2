/**
 * Counts the values, levels, services and list entries of a YAML text without parsing it, because the YAML library
 * needs seconds to get to a limit. For a valid file, no result is above the exact one.
 */
import {
  DEPTH_MAX,
  ITEMS_MAX,
  SERVICES_MAX,
  TOO_DEEP,
  TOO_MANY_ITEMS,
  TOO_MANY_SERVICES,
} from "./limits.ts";

/** `size` is the number of values below the anchor, and stays 0 until its end is found. */
type Anchor = { size: number; startCount: number; depth: number; column: number; isOfKey: boolean };

const BLANKS = " \t\r\n";
const LINE_END = /\n/g;
const PROPERTY_END = /[ \t\r\n,[\]{}]/g;
const BLOCK_PLAIN_END = /:(?![^ \t\r\n])|[ \t]#|\n/g;
const FLOW_PLAIN_END = /:(?![^ \t\r\n,[\]{}])|[ \t\r\n]#|[,[\]{}]/g;
const BLANK_OR_INDENT = /\n( *)[ \t\r]*(\n)?/y;
const DOCUMENT_MARK = /(?:---|\.\.\.)(?![^ \t\r\n])|%[^\n]*/y;
const BEFORE_COLLECTION = /[ \t]*(?:([[{])|[#\r\n])/y;
const SERVICES_KEY = /^(["']?)services\1 ?:(?:\s|(?<=["']:))/;
const LIST_KEY = /^"?(ports|volumes|secrets|configs|env_file)"?:\s/;
const INCLUDE_KEY = /^"?(include)"?:\s/;

/** `aliased` is the part of `count` that aliases add. `excess` is the place of too many of the others. */
type Counts = { count: number; aliased: number; excess?: { offset: number; message: string } };

/** Stops past `max`, or at an excess. */
export function countValues(text: string, max: number): Counts {
  const anchors = new Map<string, Anchor>();
  const open: Anchor[] = [];
  /** The columns of the open block collections. `depth` is the number of open flow collections. */
  const columns: number[] = [];
  let [count, aliased, depth] = [1, 0, 0];
  /** The offsets of the services, while their section is being read. */
  let services: number[] | undefined;
  /** The limited list that is being read. */
  let list: { key: string; keyLevel: number; size: number; level?: number } | undefined;
  let excess: Counts["excess"];
  let at = text.startsWith("\ufeff") ? 1 : 0;
  let lineStart = at;
  /** The column of the block entry whose value is being read, and that of the node that may be the next key. */
  let [parent, nodeColumn] = [-1, -1];
  let [isOfKey, isItemDue, isAfterJson] = [false, false, false];

  const match = (pattern: RegExp) => {
    pattern.lastIndex = at;
    return pattern.exec(text);
  };
  const skipTo = (pattern: RegExp) => {
    at = match(pattern)?.index ?? text.length;
  };
  const closeWhile = (hasEnded: (anchor: Anchor) => boolean) => {
    for (let last = open.at(-1); last && hasEnded(last); last = open.at(-1)) {
      last.size = count - last.startCount;
      open.pop();
    }
  };
  /** The lines that are indented more than their entry continue a plain or block scalar. */
  const skipScalarLines = () => {
    for (;;) {
      skipTo(LINE_END);
      const [, indent, blank] = match(BLANK_OR_INDENT) ?? [];
      if (indent === undefined || (blank === undefined && indent.length <= parent)) return;
      at++;
    }
  };
  const addValue = (offset: number) => {
    count++;
    const level = columns.length + depth;
    if (level > DEPTH_MAX) excess = { offset, message: TOO_DEEP };
    if (level === 1) services = SERVICES_KEY.test(text.slice(offset, offset + 16)) ? [] : undefined;
    // A list may be indented as little as its key, so its first entry tells the level of the others.
    if (!list || level < list.keyLevel || (level === list.keyLevel && text[offset] !== "-")) {
      const pattern = level === 1 ? INCLUDE_KEY : services && level === 3 && LIST_KEY;
      const key = pattern && pattern.exec(text.slice(offset, offset + 16))?.[1];
      list = key ? { key, keyLevel: level, size: 0 } : undefined;
    } else if (level === (list.level ??= level) && ++list.size > ITEMS_MAX)
      excess = { offset, message: `${list.key}: ${TOO_MANY_ITEMS}` };
    if (level !== 2 || !services || text.startsWith("<<", offset)) return;
    if (services.push(offset) > SERVICES_MAX)
      excess = { offset: services[0] ?? 0, message: `services: ${TOO_MANY_SERVICES}` };
  };
  const startEntry = (indicator: string, column: number) => {
    // A list may be indented as little as its key.
    closeWhile(
      (it) => column < it.column || (column === it.column && !(indicator === "-" && it.isOfKey)),
    );
    while ((columns.at(-1) ?? -1) >= column) columns.pop();
    columns.push(column);
    if (indicator !== "?") addValue(lineStart + column);
    [parent, nodeColumn, isOfKey] = [column, -1, indicator !== "-"];
  };
  const readProperty = (char: string) => {
    const start = at;
    if (text.startsWith("!<", at - 1)) skipTo(/>/g);
    skipTo(PROPERTY_END);
    const name = text.slice(start, at);
    const size = char === "*" ? (anchors.get(name)?.size ?? 0) : 0;
    count += size;
    aliased += size;
    if (char !== "&") return;
    const [next, bracket] = match(BEFORE_COLLECTION) ?? [];
    const place = bracket ? { depth: depth + 1, column: Infinity } : { depth: 0, column: parent };
    const anchor = { size: 0, startCount: count, isOfKey, ...place };
    anchors.set(name, anchor);
    if (bracket || (next !== undefined && depth === 0)) open.push(anchor);
  };

  while (at < text.length && count <= max && !excess) {
    const column = at - lineStart;
    const mark = column === 0 && depth === 0 ? match(DOCUMENT_MARK)?.[0] : undefined;
    const char = mark ?? text.charAt(at);
    at += char.length;
    if (char === "\n") [lineStart, nodeColumn] = [at, -1];
    if (char === "#") skipTo(LINE_END);
    if (mark || char === "#" || BLANKS.includes(char)) continue;

    const isEnd = char === "]" || char === "}";
    const isSpaced = BLANKS.includes(text.charAt(at));
    const isKeyEnd = char === ":" && depth > 0 && isAfterJson;
    if (isItemDue && !isEnd) addValue(at - 1);
    isItemDue = char === "[" || char === "{" || (char === "," && depth > 0);
    isAfterJson = isEnd || char === '"' || char === "'";
    if (nodeColumn < 0) nodeColumn = column;

    if (isKeyEnd || (isSpaced && "-?:".includes(char))) {
      if (depth === 0) startEntry(char, nodeColumn);
    } else if (isItemDue) {
      if (char !== ",") depth++;
    } else if (isEnd && depth > 0) {
      depth--;
      closeWhile((it) => it.depth > depth);
    } else if (char === '"' || char === "'") {
      while (at < text.length && text[at] !== char) at += char === '"' && text[at] === "\\" ? 2 : 1;
      at++;
    } else if ("&*!".includes(char)) readProperty(char);
    else if (depth > 0) skipTo(FLOW_PLAIN_END);
    else {
      if (char !== "|" && char !== ">") skipTo(BLOCK_PLAIN_END);
      if (text[at] !== ":") skipScalarLines();
    }
  }
  return { count, aliased, ...(excess && { excess }) };
}
