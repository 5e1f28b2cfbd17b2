/**
 * Patterns of clients, as Go's regexp reads the usual ones, in time that is linear in the text: JavaScript's own
 * backtrack, so that one pattern of twenty characters can hold up a manager for minutes. Pure.
 *
 * A pattern becomes states with the characters that lead on from them, and the text is read once with all states that
 * are possible at a time. What has no place here (named classes, flags, look-around) makes it none.
 *
 * Source: R. Cox, Regular Expression Matching Can Be Simple And Fast.
 */

/** How many states a pattern may have, with all repetitions written out. */
const STATES_MAX = 1_000;
const REPEAT_MAX = 1_000;

type State =
  | { type: "character"; accepts(code: number): boolean; next: number }
  | { type: "split"; next: number[] }
  | { type: "assert"; holds(text: string, at: number): boolean; next: number }
  | { type: "end" };
/** A part of a pattern: writes its states so that they lead to `next`; gives the first of them. */
type Part = (next: number) => number;

/** True for a text in which the pattern is found; `undefined` when the pattern is none, or too large. */
export function compilePattern(source: string): ((text: string) => boolean) | undefined {
  const states: State[] = [{ type: "end" }];
  try {
    const reader = { source, at: 0, depth: 0, states };
    const part = readAlternatives(reader);
    if (reader.at < source.length) return undefined;
    const first = part(0);
    return (text) => isFound(states, first, text);
  } catch (error) {
    if (error instanceof SyntaxError) return undefined;
    throw error;
  }
}

function isFound(states: readonly State[], first: number, text: string): boolean {
  let current = new Set<number>();
  /** Adds a state with all that can be reached from it without a character; true at the end of the pattern. */
  const enter = (into: Set<number>, from: number, at: number): boolean => {
    const open = [from];
    for (let index = open.pop(); index !== undefined; index = open.pop()) {
      if (into.has(index)) continue;
      into.add(index);
      const state = states[index];
      if (state?.type === "end") return true;
      if (state?.type === "split") open.push(...state.next);
      else if (state?.type === "assert" && state.holds(text, at)) open.push(state.next);
    }
    return false;
  };
  for (let at = 0; ; at += 1) {
    if (enter(current, first, at)) return true;
    if (at === text.length) return false;
    const code = text.charCodeAt(at);
    const following = new Set<number>();
    for (const index of current) {
      const state = states[index];
      if (state?.type !== "character" || !state.accepts(code)) continue;
      if (enter(following, state.next, at + 1)) return true;
    }
    current = following;
  }
}

// ---- reading ------------------------------------------------------------------------------------

type Reader = { source: string; at: number; depth: number; states: State[] };

function add({ states }: Reader, state: State): number {
  if (states.length >= STATES_MAX) throw new SyntaxError("The pattern is too large");
  return states.push(state) - 1;
}

function readAlternatives(reader: Reader): Part {
  const options = [readSequence(reader)];
  while (reader.source[reader.at] === "|") {
    reader.at += 1;
    options.push(readSequence(reader));
  }
  const [only] = options;
  if (only && options.length === 1) return only;
  return (next) => add(reader, { type: "split", next: options.map((option) => option(next)) });
}

function readSequence(reader: Reader): Part {
  const parts: Part[] = [];
  for (;;) {
    const char = reader.source[reader.at];
    if (char === undefined || char === "|" || char === ")") break;
    parts.push(readRepeated(reader));
  }
  return (next) => parts.reduceRight((after, part) => part(after), next);
}

function readRepeated(reader: Reader): Part {
  const part = readAtom(reader);
  const rest = reader.source.slice(reader.at, reader.at + 12);
  const [written, simple, least, comma, most] =
    /^(?:([*+?])|\{(\d{1,4})(,?)(\d{0,4})\})\??/.exec(rest) ?? [];
  if (written === undefined) return part;
  reader.at += written.length;
  if (/^[*+?]/.test(reader.source.slice(reader.at))) throw new SyntaxError("Repeated twice");
  const min = simple ? Number(simple === "+") : Number(least);
  const max = simple === "?" ? 1 : simple || (comma && !most) ? undefined : Number(most || least);
  if (min > REPEAT_MAX || (max ?? 0) > REPEAT_MAX || (max ?? min) < min) {
    throw new SyntaxError("It is repeated too often");
  }
  return (next) => {
    let first = next;
    if (max === undefined) {
      const loop = { type: "split" as const, next: [next] };
      first = add(reader, loop);
      loop.next.push(part(first));
    }
    for (let i = min; i < (max ?? min); i += 1) {
      first = add(reader, { type: "split", next: [part(first), next] });
    }
    for (let i = 0; i < min; i += 1) first = part(first);
    return first;
  };
}

const DEPTH_MAX = 50;

function readAtom(reader: Reader): Part {
  const char = reader.source[reader.at++] ?? "";
  const one =
    (accepts: (code: number) => boolean): Part =>
    (next) =>
      add(reader, { type: "character", accepts, next });
  const assertion =
    (holds: (text: string, at: number) => boolean): Part =>
    (next) =>
      add(reader, { type: "assert", holds, next });
  switch (char) {
    case "(": {
      if (reader.source.startsWith("?:", reader.at)) reader.at += 2;
      if (reader.source[reader.at] === "?" || ++reader.depth > DEPTH_MAX) {
        throw new SyntaxError("A group of this kind is not known");
      }
      const part = readAlternatives(reader);
      if (reader.source[reader.at++] !== ")") throw new SyntaxError("A group is not closed");
      reader.depth -= 1;
      return part;
    }
    case "^":
      return assertion((_text, at) => at === 0);
    case "$":
      return assertion((text, at) => at === text.length);
    case ".":
      return one((code) => code !== 10);
    case "[":
      return one(readClass(reader));
    case "\\": {
      const letter = reader.source[reader.at] ?? "";
      if (letter === "b" || letter === "B") {
        reader.at += 1;
        const isWord = (text: string, at: number) => WORD(text.charCodeAt(at));
        return assertion(
          (text, at) => (isWord(text, at - 1) !== isWord(text, at)) === (letter === "b"),
        );
      }
      return one(readEscape(reader));
    }
    case "*":
    case "+":
    case "?":
      throw new SyntaxError("There is nothing to repeat");
    default:
      return one(is(char));
  }
}

type Accepts = (code: number) => boolean;
const is = (char: string): Accepts => {
  const wanted = char.charCodeAt(0);
  return (code) => code === wanted;
};
const between = (from: string, to: string): Accepts => {
  const [first, last] = [from.charCodeAt(0), to.charCodeAt(0)];
  return (code) => code >= first && code <= last;
};
const not =
  (accepts: Accepts): Accepts =>
  (code) =>
    !accepts(code);
const any =
  (...options: Accepts[]): Accepts =>
  (code) =>
    options.some((accepts) => accepts(code));
const DIGIT = between("0", "9");
const WORD = any(DIGIT, between("a", "z"), between("A", "Z"), is("_"));
const SPACE = any(is(" "), is("\t"), is("\n"), is("\r"), is("\f"));
const ESCAPES: Record<string, Accepts> = {
  d: DIGIT,
  D: not(DIGIT),
  w: WORD,
  W: not(WORD),
  s: SPACE,
  S: not(SPACE),
  t: is("\t"),
  n: is("\n"),
  r: is("\r"),
  f: is("\f"),
  v: is("\v"),
};

/** What follows a backslash: a letter with a meaning, or a sign that stands for itself. */
function readEscape(reader: Reader): Accepts {
  const char = reader.source[reader.at++] ?? "";
  const known = Object.hasOwn(ESCAPES, char) ? ESCAPES[char] : undefined;
  if (known) return known;
  if (char === "" || /[\w\u0080-\uffff]/.test(char)) throw new SyntaxError("An unknown escape");
  return is(char);
}

function readClass(reader: Reader): Accepts {
  const isNegated = reader.source[reader.at] === "^";
  if (isNegated) reader.at += 1;
  const options: Accepts[] = [];
  for (;;) {
    const char = reader.source[reader.at++];
    if (char === undefined) throw new SyntaxError("A class is not closed");
    // As the first it stands for itself.
    if (char === "]" && options.length > 0) break;
    if (char === "[" && reader.source[reader.at] === ":") throw new SyntaxError("A named class");
    const isRange = reader.source[reader.at] === "-" && reader.source[reader.at + 1] !== "]";
    if (char === "\\") options.push(readEscape(reader));
    else if (isRange) {
      const last = reader.source[reader.at + 1] ?? "";
      if (last <= char || last === "\\") throw new SyntaxError("A range that is none");
      options.push(between(char, last));
      reader.at += 2;
    } else options.push(is(char));
  }
  const accepts = any(...options);
  return isNegated ? not(accepts) : accepts;
}
