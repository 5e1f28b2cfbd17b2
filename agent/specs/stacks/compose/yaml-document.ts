/**
 * Runs the YAML library one token at a time, so that a file past a limit is refused early. The library needs a second
 * for a large file, and recurses without a limit.
 */
import {
  Composer,
  type CST,
  type Document,
  Lexer,
  type LineCounter,
  Parser,
  YAMLParseError,
} from "yaml";
import { checkLength, DEPTH_MAX, TOO_DEEP, VALUES_MAX } from "./limits.ts";
import type { ComposeFile } from "./model.ts";
import { failAt, type Report } from "./report.ts";
import { countValues } from "./value-count.ts";

/** A file with this many errors or directives outside its document is invalid, so the rest is not read. */
const STRAY_TOKENS_MAX = 100;
/** The parser's stack can overstate the depth by this much. The exact check follows when the document is complete. */
const MARGIN = 3;
/** A file with less punctuation is parsed quickly, and parse.ts can then name the value that passes the limit. */
const QUICK_PUNCTUATION_MAX = 25_000;

type Fail = (offset: number, message: string) => never;

/** Returns the file's document with its errors. Calls `fail` if the file exceeds a limit. */
export function readDocument(text: string, lines: LineCounter, fail: Fail): Document {
  lines.addNewLine(0);
  // The library's duplicate key check is quadratic, so it is disabled and parse.ts checks instead.
  const composer = new Composer({ merge: true, version: "1.2", uniqueKeys: false });
  const [document, second] = composer.compose(tokensOf(text, lines, fail), true, text.length);
  if (!document) return fail(0, "invalid YAML: the file has no document");
  if (second) {
    const message = "the file contains multiple documents: remove `---`, or split the file";
    document.errors.push(
      new YAMLParseError([second.range[0], second.range[1]], "MULTIPLE_DOCS", message),
    );
  }
  return document;
}

/**
 * Checks files that are about to be parsed, together with those that have been.
 * @throws {ClusterError} with code `invalid-argument` if they have too many characters, values, levels or services.
 */
export function checkCounts(report: Report, files: readonly ComposeFile[]): void {
  checkLength(
    report,
    files.reduce((sum, { text }) => sum + text.length, 0),
  );
  let total = report.totals["aliases"]?.values ?? 0;
  for (const { name: file, text } of files) {
    const fail: Fail = (offset, message) => {
      const lines = text.slice(0, offset).split("\n");
      return failAt(
        report,
        { file, line: lines.length, column: (lines.at(-1)?.length ?? 0) + 1 },
        message,
      );
    };
    const isQuick = text.split(/[-,:[{]/, QUICK_PUNCTUATION_MAX).length < QUICK_PUNCTUATION_MAX;
    const { count, aliased, excess } = countValues(text, VALUES_MAX);
    if (excess) fail(excess.offset, excess.message);
    total += count;
    if (total <= VALUES_MAX) continue;
    if (isQuick && count > VALUES_MAX) return;
    const subject = count > VALUES_MAX ? "the file has" : "the files have";
    const remedy =
      aliased > 0 ? " after expanding aliases: simplify the file" : ": split the stack";
    fail(0, `${subject} more than ${VALUES_MAX} values${remedy}`);
  }
}

function* tokensOf(text: string, lines: LineCounter, fail: Fail): Generator<CST.Token> {
  const parser = new Parser(lines.addNewLine);
  let strayCount = 0;
  for (const lexeme of new Lexer().lex(text)) {
    for (const token of parser.next(lexeme)) {
      yield token;
      const isStray = token.type === "error" || token.type === "directive";
      if (isStray && ++strayCount > STRAY_TOKENS_MAX) return yield* parser.end();
    }
    if (parser.stack.length > DEPTH_MAX + MARGIN) fail(parser.offset, TOO_DEEP);
  }
  return yield* parser.end();
}
