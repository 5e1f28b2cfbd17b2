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
/** A counted repetition, such as `{2,5}`. The first group is set if the repetition may apply to a whole group. */
const REPETITION = /(\)|\\E)?\{(\d+)(?:,(\d*))?\}/g;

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

/** Estimates the compile cost without parsing. The estimate is pessimistic: it treats all repeated groups as nested. */
function isCheapToCompile(source: string): boolean {
  if (source.length > SOURCE_LENGTH_MAX) return false;
  const unicodeClasses = source.match(UNICODE_CLASS)?.length ?? 0;
  if (unicodeClasses > UNICODE_CLASSES_MAX) return false;
  let size = source.length;
  let factor = unicodeClasses > 0 ? UNICODE_COST_FACTOR : 1;
  for (const [, groupEnd, min, max] of source.matchAll(REPETITION)) {
    const count = Math.max(1, Number(max || min));
    if (groupEnd) factor *= count;
    else size += count;
  }
  return size * factor <= ESTIMATED_INSTRUCTIONS_MAX;
}
