/**
 * Compiles the regular expressions in API filters, which use Go's syntax. Matching takes linear time. JavaScript's
 * RegExp is not used because it backtracks: a pattern of twenty characters could block a manager for minutes.
 */
import type * as Re2 from "re2js";

const SOURCE_LENGTH_MAX = 1_000;
/** Limits the size of a compiled pattern, because matching time is proportional to its number of instructions. */
const INSTRUCTIONS_MAX = 2_000;
/**
 * Limits a pattern's estimated size, which is checked before compiling. The estimate is needed because re2js reports
 * the real size only afterwards, and would compile even a pattern of over a million instructions.
 */
const ESTIMATED_INSTRUCTIONS_MAX = 10_000;
/** Limits the Unicode classes and ranges in a pattern. Each can take milliseconds to compile if case is ignored. */
const UNICODE_CLASSES_MAX = 4;
/**
 * Multiplies the estimated size of a pattern that has Unicode classes, because each repetition of a class can copy
 * hundreds of ranges.
 */
const UNICODE_COST_FACTOR = 50;
const UNICODE_CLASS = /\\[pP]|-(?:\\x\{|\P{ASCII})/gu;
/** A counted repetition, such as `{2,5}`. */
const REPETITION = /\{(?<min>\d+)(?:,(?<max>\d*))?\}/g;
/** Matches one token of a pattern. Parentheses that are quoted, escaped or in a character class are not groups. */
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
 * Compiles a regular expression into a function that tests a text for a match. Returns `undefined` if the pattern is
 * invalid or too large.
 */
export function compilePattern(source: string): ((text: string) => boolean) | undefined {
  if (!isCheapToCompile(source)) return undefined;
  // Load re2js on first use, because it needs about 7 MB of memory and most agents never receive a pattern.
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

/** Estimates the size of the compiled pattern. A repetition multiplies only the size of the preceding atom or group. */
function estimateInstructions(source: string): number {
  // In "-[:", the bracket may end a range or start a named class such as [:alpha:]. The tokenizer cannot tell which.
  // Assume the worst case: every repetition applies to the whole pattern.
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
    // Skip flags such as (?i) and an empty \Q\E. They compile to nothing, so a repetition that follows them applies to
    // the preceding atom or group.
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
