/**
 * Compiles the regular expressions in API filters, in Go's syntax. Matching takes linear time. JavaScript's RegExp
 * backtracks instead, so a pattern of twenty characters could block a manager for minutes.
 */
import type * as Re2 from "re2js";

const SOURCE_LENGTH_MAX = 1_000;
/** The matching time is proportional to the number of instructions in the compiled program. */
const INSTRUCTIONS_MAX = 2_000;
/** re2js reports a program's size only after compiling it, and compiles programs of over a million instructions. */
const ESTIMATED_INSTRUCTIONS_MAX = 10_000;
/** Each Unicode class or range takes up to a few milliseconds to compile when case is ignored. */
const UNICODE_CLASSES_MAX = 4;
/** Each repetition of a Unicode class can copy its table of several hundred ranges. */
const UNICODE_COST_FACTOR = 50;
const UNICODE_CLASS = /\\[pP]|-(?:\\x\{|\P{ASCII})/gu;
/** A counted repetition, such as `{2,5}`. */
const REPETITION = /\{(?<min>\d+)(?:,(?<max>\d*))?\}/g;
/** Splits a pattern so that parentheses that are quoted, escaped or in a character class do not count as groups. */
const TOKEN = new RegExp(
  [
    /\\Q(?<quoted>.*?)(?:\\E|$)/,
    /\\[pPx]\{\^?\w*\}|\\./,
    /\[\^?\]?(?:\[:\^?[a-z]+:\]|\\.|[^\]])*\]?/,
    /(?<flags>\(\?[a-zA-Z-]*\))/,
    REPETITION,
    /./,
  ]
    .map((part) => part.source)
    .join("|"),
  "gs",
);

/**
 * Returns a function that tests whether a text contains a match, or `undefined` if the pattern is invalid or too large.
 */
export function compilePattern(source: string): ((text: string) => boolean) | undefined {
  if (!isCheapToCompile(source)) return undefined;
  // Loaded on first use, because it takes about 7 MB and most agents never see a pattern.
  const { RE2JS, RE2JSException } = require("re2js") as typeof Re2;
  try {
    const pattern = RE2JS.compile(source);
    if (pattern.programSize() > INSTRUCTIONS_MAX) return undefined;
    // Unlike test(), find() builds no DFA cache, which could grow to 8 MB per pattern.
    return (text) => pattern.matcher(text).find();
  } catch (error) {
    if (error instanceof RE2JSException) return undefined;
    throw error;
  }
}

function isCheapToCompile(source: string): boolean {
  if (source.length > SOURCE_LENGTH_MAX) return false;
  const unicodeClasses = source.match(UNICODE_CLASS)?.length ?? 0;
  if (unicodeClasses > UNICODE_CLASSES_MAX) return false;
  const factor = unicodeClasses > 0 ? UNICODE_COST_FACTOR : 1;
  return estimateInstructions(source) * factor <= ESTIMATED_INSTRUCTIONS_MAX;
}

const countOf = ({ groups }: RegExpExecArray) =>
  Math.max(1, Number(groups?.["max"] || groups?.["min"]));

/** Estimates the program's size. A repetition multiplies only the size of the preceding atom or group. */
function estimateInstructions(source: string): number {
  // In "-[:", the bracket ends a range or starts a named class. TOKEN cannot tell which, so assume all is nested.
  if (source.includes("-[:")) {
    return [...source.matchAll(REPETITION)].reduce(
      (size, match) => size * countOf(match),
      source.length,
    );
  }
  const groupStarts: number[] = [];
  let size = 0;
  /** The value of `size` before the last atom or group. */
  let operandStart = 0;
  for (const match of source.matchAll(TOKEN)) {
    const [token] = match;
    const { quoted, flags, min } = match.groups ?? {};
    // These compile to nothing, so a repetition after them applies to the operand before them.
    if (flags !== undefined || quoted === "") continue;
    if (min !== undefined) {
      size += (size - operandStart) * (countOf(match) - 1);
      continue;
    }
    size += quoted?.length ?? 1;
    if (token === "(") groupStarts.push(size - 1);
    if (token === ")") operandStart = groupStarts.pop() ?? 0;
    else if (!["*", "+", "?"].includes(token)) operandStart = size - 1;
  }
  return size;
}
