/**
 * Runs the YAML library one token at a time, so that a file past a limit is refused early. The library needs a second
 * for a large file, and recurses without a limit.
 */
import {
  Composer,
  CST,
  type Document,
  Lexer,
  type LineCounter,
  Parser,
  YAMLParseError,
} from "yaml";
import { DEPTH_MAX, SERVICES_MAX, TOO_MANY_SERVICES, VALUES_MAX } from "./limits.ts";
import { countValues } from "./value-count.ts";

/** A file with this many errors or directives outside its document is invalid, so the rest is not read. */
const STRAY_TOKENS_MAX = 100;
/** The checks here can overcount by this much. The exact ones follow when the document is complete. */
const MARGIN = 3;
/** A file with less punctuation is parsed quickly, and parse.ts can then name the value that passes the limit. */
const QUICK_PUNCTUATION_MAX = 25_000;

type Fail = (offset: number, message: string) => never;

/** Returns the file's document with its errors. Calls `fail` if the file exceeds a limit. */
export function readDocument(text: string, lines: LineCounter, fail: Fail): Document {
  checkValueCount(text, fail);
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

function checkValueCount(text: string, fail: Fail): void {
  if (text.split(/[-,:[{]/, QUICK_PUNCTUATION_MAX + 1).length <= QUICK_PUNCTUATION_MAX) return;
  const { count, aliased } = countValues(text, VALUES_MAX);
  if (count <= VALUES_MAX) return;
  const remedy = aliased > 0 ? " after expanding aliases: simplify the file" : ": split the stack";
  fail(0, `the file has more than ${VALUES_MAX} values${remedy}`);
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
    const { stack, offset } = parser;
    if (stack.length > DEPTH_MAX + MARGIN)
      fail(offset, `nested more than ${DEPTH_MAX} levels deep: simplify the file`);
    const [, top, section] = stack;
    if (!isMap(top) || !isMap(section) || section.items.length <= SERVICES_MAX + MARGIN) continue;
    if (CST.resolveAsScalar(top.items.at(-1)?.key, false, () => {})?.value === "services")
      fail(section.offset, `services: ${TOO_MANY_SERVICES}`);
  }
  return yield* parser.end();
}

function isMap(token: CST.Token | undefined): token is CST.BlockMap | CST.FlowCollection {
  return (
    token?.type === "block-map" || (token?.type === "flow-collection" && token.start.source === "{")
  );
}
