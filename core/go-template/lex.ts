/**
 * Splits a template into literal text and tokenized actions. Source: Go text/template/parse/lex.go and the package
 * description ("Text and spaces", "Actions").
 */
import { TemplateError } from "./value.ts";

export type Token =
  | { type: "dot" | "space" }
  /** A field access such as `.Name`. Unless a space precedes it, it applies to the previous operand. */
  | { type: "field"; name: string }
  /** A variable. The name includes the leading `$`. */
  | { type: "variable"; name: string }
  /** A keyword, a named constant such as `true`, or a function name. */
  | { type: "word"; name: string }
  | { type: "constant"; value: string | bigint | number }
  | { type: "sign"; sign: string };

export type Segment =
  | { type: "text"; text: string }
  /** `offset` is the position of the action's `{{`. */
  | { type: "action"; offset: number; tokens: Token[] };

/** Limits the tokens in one template, because parsing blocks the manager's main thread. */
const TOKENS_MAX = 50_000;

const NAME = "[\\p{L}_][\\p{L}\\p{Nd}_]*";
/** Each pattern has a function that returns the token. For an invalid one it returns undefined, or the reason. */
const TOKENS: readonly [RegExp, (text: string) => Token | string | undefined][] = [
  [/\s+/uy, () => ({ type: "space" })],
  [new RegExp(`\\.${NAME}`, "uy"), (text) => ({ type: "field", name: text.slice(1) })],
  [new RegExp(`\\$(?:${NAME})?`, "uy"), (name) => ({ type: "variable", name })],
  [new RegExp(NAME, "uy"), (name) => ({ type: "word", name })],
  [/"[^"\\\n]*(?:\\.[^"\\\n]*)*"/uy, (text) => constant(unquote(text.slice(1, -1)))],
  [/`[^`]*`/uy, (text) => constant(text.slice(1, -1).replaceAll("\r", ""))],
  [/'(?:\\.[^']*|[^'\\\n])'/uy, (text) => constant(codePointOf(unquote(text.slice(1, -1))))],
  [/[+-]?(?:\d[\w.]*(?:(?<=[eE])[+-]\d+)?|\.\d\w*(?:(?<=[eE])[+-]\d+)?)/uy, readNumber],
  [/\./uy, () => ({ type: "dot" })],
  [/:=|[=|(),]/uy, (sign) => ({ type: "sign", sign })],
];

/** @throws {TemplateError} when an action is malformed or the template has too many tokens. */
export function lexTemplate(text: string): Segment[] {
  const segments: Segment[] = [];
  // Drop empty text segments: inside a loop they would use CPU time without counting towards the output size limit.
  const addText = (literal: string) => {
    if (literal !== "") segments.push({ type: "text", text: literal });
  };
  let position = 0;
  let tokenCount = 0;
  while (true) {
    const offset = text.indexOf("{{", position);
    if (offset < 0) break;
    tokenCount += 1;
    const isTrimmedBefore = /^-\s/.test(text.slice(offset + 2, offset + 4));
    const before = text.slice(position, offset);
    addText(isTrimmedBefore ? before.trimEnd() : before);
    const from = offset + (isTrimmedBefore ? 3 : 2);
    const action = readAction(text, offset, from, TOKENS_MAX - tokenCount);
    tokenCount += action.tokens?.length ?? 0;
    if (action.tokens) segments.push({ type: "action", offset, tokens: action.tokens });
    position = action.end;
  }
  addText(text.slice(position));
  return segments;
}

/**
 * Reads one `{{…}}` action. The returned `end` is the position after the action and after any whitespace that `-}}`
 * trims. A template comment yields no tokens.
 */
function readAction(
  text: string,
  offset: number,
  from: number,
  tokensMax: number,
): { end: number; tokens?: Token[] } {
  const endAt = (position: number): number | undefined => {
    const close = /(\s-)?\}\}/uy;
    close.lastIndex = position;
    const match = close.exec(text);
    if (!match) return undefined;
    if (match[1] === undefined) return close.lastIndex;
    const rest = /\s*/uy;
    rest.lastIndex = close.lastIndex;
    rest.exec(text);
    return rest.lastIndex;
  };
  const comment = /\s*\/\*/uy;
  comment.lastIndex = from;
  if (comment.test(text)) {
    const close = text.indexOf("*/", comment.lastIndex);
    const end = close < 0 ? undefined : endAt(close + 2);
    if (end === undefined) throw new TemplateError("unclosed comment: add */}}", offset);
    return { end };
  }
  const tokens: Token[] = [];
  let position = from;
  while (true) {
    const end = endAt(position);
    if (end !== undefined) return { end, tokens };
    if (tokens.length >= tokensMax) {
      throw new TemplateError(`the template has more than ${TOKENS_MAX} tokens`, offset);
    }
    if (position >= text.length) throw new TemplateError("unclosed action: add }}", offset);
    position = readToken(text, position, offset, tokens);
  }
}

function readToken(text: string, position: number, offset: number, tokens: Token[]): number {
  for (const [pattern, make] of TOKENS) {
    pattern.lastIndex = position;
    const match = pattern.exec(text)?.[0];
    if (match === undefined) continue;
    const token = make(match);
    if (typeof token !== "object")
      throw new TemplateError(token ?? "invalid constant", offset, match);
    tokens.push(token);
    return position + match.length;
  }
  const word = /\S*/uy;
  word.lastIndex = position;
  const match = word.exec(text)?.[0] ?? "";
  const isUnclosed = /^["'`]/.test(match) && !text.slice(position).includes("}}");
  const reason = isUnclosed ? "unclosed action: add }}" : "unexpected text in action";
  throw new TemplateError(reason, offset, match.replace(/\}\}[\s\S]*$/, ""));
}

function constant(value: string | bigint | number | undefined): Token | undefined {
  return value === undefined ? undefined : { type: "constant", value };
}

const ESCAPES: Record<string, string> = {
  a: "\x07",
  b: "\b",
  f: "\f",
  n: "\n",
  r: "\r",
  t: "\t",
  v: "\v",
  "\\": "\\",
  "'": "'",
  '"': '"',
};

/** Decodes Go escape sequences. Returns undefined for an invalid escape. Source: strconv.Unquote. */
function unquote(text: string): string | undefined {
  let isValid = true;
  const escapes = /\\(?:x([\da-fA-F]{2})|u([\da-fA-F]{4})|U([\da-fA-F]{8})|([0-7]{3})|([\s\S]))/gu;
  const result = text.replace(escapes, (_all, byte, short, long, octal, letter) => {
    const hex: unknown = byte ?? short ?? long;
    const code = typeof hex === "string" ? Number.parseInt(hex, 16) : Number.parseInt(octal, 8);
    const escaped = Object.hasOwn(ESCAPES, letter) ? ESCAPES[letter] : undefined;
    if (letter === undefined && code <= 0x10ffff) return String.fromCodePoint(code);
    if (letter === undefined || escaped === undefined) isValid = false;
    return escaped ?? "";
  });
  return isValid ? result : undefined;
}

/** Returns the code point of a character constant. Returns undefined if the text is not exactly one character. */
function codePointOf(text: string | undefined): bigint | undefined {
  const [first, ...more] = text ?? "";
  const code = first?.codePointAt(0);
  return code === undefined || more.length > 0 ? undefined : BigInt(code);
}

/** Parses a number, except complex numbers and hexadecimal floats. Source: Go text/template/parse/node.go newNumber. */
function readNumber(text: string): Token | string | undefined {
  const digits = text.replace(/^[+-]/, "").replaceAll("_", "");
  const sign = text.startsWith("-") ? -1 : 1;
  if (/^(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?$/.test(digits) && /[.eE]/.test(digits)) {
    return constant(sign * Number(digits));
  }
  const octal = /^0[0-7]+$/.test(digits) ? `0o${digits}` : digits;
  if (!/^(?:0|[1-9]\d*|0[xX][\da-fA-F]+|0[oO][0-7]+|0[bB][01]+)$/.test(octal)) return undefined;
  if (Number(octal) > 2 ** 64) return "the integer has more than 64 bits";
  return constant(BigInt(sign) * BigInt(octal));
}
