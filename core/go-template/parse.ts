/**
 * Parses a template into a tree. Reports the errors that do not depend on the data: bad syntax, undefined variables and
 * unknown functions. Source: Go text/template/parse/parse.go.
 */
import { type Segment, lexTemplate, type Token } from "./lex.ts";
import { TemplateError, type Value } from "./value.ts";

export type Operand =
  | { type: "dot" }
  | { type: "constant"; value: Value }
  | { type: "variable"; name: string }
  | { type: "function"; name: string }
  | { type: "pipe"; pipe: Pipe }
  | { type: "fields"; of: Operand; names: string[] };

/**
 * A pipeline. Each command is an operand with its arguments, and its result becomes the next command's last argument.
 */
export type Pipe = {
  offset: number;
  /** The variables that receive the result. A range can have two: the key and the value. */
  variables: string[];
  /** True for `=`, which assigns to existing variables; false for `:=`, which declares them. */
  isAssignment: boolean;
  commands: Operand[][];
};

export type Node =
  | { type: "text"; text: string }
  | { type: "print"; pipe: Pipe }
  | { type: "if" | "with" | "range"; pipe: Pipe; body: Node[]; otherwise: Node[] }
  | { type: "template"; name: string; offset: number; pipe?: Pipe }
  | { type: "break" | "continue" };

export type Template = {
  body: Node[];
  /** The templates declared with `define` or `block`. */
  named: Map<string, Node[]>;
  /** Field paths that start at the root data, and so can be checked without executing the template. */
  rootFields: { names: string[]; offset: number }[];
};

/** The maximum nesting of blocks, such as `{{ if }}`, and parentheses. */
const DEPTH_MAX = 100;
/** Each `{{else if}}` is a block inside the one before it, so their number is limited too. */
const CHAIN_MAX = 1_000;

/**
 * Parses a template that may call the given functions.
 * @throws {TemplateError} if the template is invalid.
 */
export function parseTemplate(text: string, functions: ReadonlySet<string>): Template {
  const parser = new Parser(lexTemplate(text), functions);
  const body = parser.readAll();
  return { body, named: parser.named, rootFields: parser.rootFields };
}

type Action = Extract<Segment, { type: "action" }>;

class Parser {
  readonly named = new Map<string, Node[]>();
  readonly rootFields: Template["rootFields"] = [];
  readonly #functions: ReadonlySet<string>;
  readonly #segments: readonly Segment[];
  #next = 0;
  /** Variables in scope. */
  #variables = ["$"];
  #depth = 0;
  #chainLength = 0;
  #rangeDepth = 0;
  /**
   * The number of enclosing `with` and `range` blocks. Inside them, `.` is not the root data. The value is Infinity
   * inside a `define` block, where neither `.` nor `$` is the root data.
   */
  #dotRebindDepth = 0;

  constructor(segments: readonly Segment[], functions: ReadonlySet<string>) {
    this.#segments = segments;
    this.#functions = functions;
  }

  readAll(): Node[] {
    const { nodes, end } = this.#readNodes();
    if (end) throw new TemplateError(`unexpected {{${end.word}}}`, end.offset);
    return nodes;
  }

  /** Reads nodes up to the enclosing block's `end` or `else`, or to the end of the template. */
  #readNodes(): { nodes: Node[]; end?: { word: string; offset: number; rest: Tokens } } {
    const nodes: Node[] = [];
    while (this.#next < this.#segments.length) {
      const segment = this.#segments[this.#next++];
      if (segment?.type === "text") nodes.push(segment);
      if (segment?.type !== "action") continue;
      const rest = new Tokens(segment);
      const word = rest.takeKeyword();
      if (word === "end" || word === "else") {
        return { nodes, end: { word, offset: segment.offset, rest } };
      }
      const node = this.#readNode(word, rest);
      if (node) nodes.push(node);
    }
    return { nodes };
  }

  #readNode(word: string | undefined, rest: Tokens): Node | undefined {
    switch (word) {
      case undefined: {
        const pipe = this.#readPipe(rest);
        rest.mustEnd();
        return { type: "print", pipe };
      }
      case "if":
      case "with":
      case "range":
        return this.#readControl(word, rest);
      case "break":
      case "continue":
        if (this.#rangeDepth === 0) rest.fail(`{{${word}}} is only allowed inside {{range}}`);
        rest.mustEnd();
        return { type: word };
      case "define":
        if (this.#depth > 0) rest.fail("{{define}} is not allowed inside another block");
        this.#readDefinition(rest.takeName(), rest);
        return undefined;
      case "block": {
        const name = rest.takeName();
        const pipe = this.#readPipe(rest);
        this.#readDefinition(name, rest);
        return { type: "template", name, offset: rest.offset, pipe };
      }
      default: {
        const name = rest.takeName();
        const pipe = rest.isAtEnd() ? {} : { pipe: this.#readPipe(rest) };
        rest.mustEnd();
        return { type: "template", name, offset: rest.offset, ...pipe };
      }
    }
  }

  #readControl(type: "if" | "with" | "range", rest: Tokens): Node {
    const variables = this.#variables.length;
    const pipe = this.#readPipe(rest, type === "range");
    rest.mustEnd();
    const rebindsDot = type !== "if";
    this.#dotRebindDepth += rebindsDot ? 1 : 0;
    this.#rangeDepth += type === "range" ? 1 : 0;
    const { nodes: body, end } = this.#readInner(rest);
    this.#dotRebindDepth -= rebindsDot ? 1 : 0;
    this.#rangeDepth -= type === "range" ? 1 : 0;
    const otherwise = end.word === "else" ? this.#readElse(type, end.rest) : [];
    if (end.word === "end") end.rest.mustEnd();
    this.#variables.length = variables;
    return { type, pipe, body, otherwise };
  }

  /** Reads an else branch. A chained `{{else if …}}` or `{{else with …}}` shares the outer block's `{{end}}`. */
  #readElse(type: "if" | "with" | "range", rest: Tokens): Node[] {
    const word = rest.takeKeyword();
    if (word !== undefined) {
      if (word !== type || type === "range") rest.fail(`unexpected {{else ${word}}}`);
      if (++this.#chainLength > CHAIN_MAX)
        rest.fail(`more than ${CHAIN_MAX} {{else ${word}}} in a row`);
      const node = this.#readControl(word, rest);
      this.#chainLength--;
      return [node];
    }
    rest.mustEnd();
    const { nodes, end } = this.#readInner(rest);
    if (end.word !== "end") end.rest.fail("duplicate {{else}}");
    end.rest.mustEnd();
    return nodes;
  }

  #readDefinition(name: string, rest: Tokens): void {
    rest.mustEnd();
    const saved = [this.#variables, this.#rangeDepth, this.#dotRebindDepth] as const;
    this.#variables = ["$"];
    this.#rangeDepth = 0;
    this.#dotRebindDepth = Number.POSITIVE_INFINITY;
    const { nodes, end } = this.#readInner(rest);
    if (end.word !== "end") end.rest.fail("{{else}} is not allowed in a definition");
    [this.#variables, this.#rangeDepth, this.#dotRebindDepth] = saved;
    this.named.set(name, nodes);
  }

  #readInner(opened: Tokens) {
    if (++this.#depth > DEPTH_MAX) opened.fail(`blocks are nested more than ${DEPTH_MAX} deep`);
    const variables = this.#variables.length;
    const { nodes, end } = this.#readNodes();
    this.#variables.length = variables;
    this.#depth--;
    return { nodes, end: end ?? opened.fail("missing {{end}}") };
  }

  /** Reads a pipeline. Only the pipeline of a range may declare two variables. */
  #readPipe(rest: Tokens, isRange = false): Pipe {
    const { variables, isAssignment } = rest.takeDeclaration(isRange);
    const commands: Operand[][] = [];
    do {
      commands.push(this.#readCommand(rest, commands.length > 0));
      // Also stop at the end of the action, because Go accepts a trailing `|` with no command after it.
    } while (rest.takeSign("|") && !rest.isAtEnd());
    if (isAssignment) for (const name of variables) this.#requireVariable(name, rest);
    else this.#variables.push(...variables);
    return { offset: rest.offset, variables, isAssignment, commands };
  }

  #readCommand(rest: Tokens, hasInput: boolean): Operand[] {
    const operands: Operand[] = [];
    rest.skipSpace();
    while (!rest.isAtEnd() && !rest.isAtSign("|") && !rest.isAtSign(")")) {
      operands.push(this.#readOperand(rest));
      if (!rest.skipSpace() && !rest.isAtEnd() && !rest.isAtSign("|") && !rest.isAtSign(")")) {
        rest.fail("missing space between operands");
      }
    }
    const [first] = operands;
    if (!first) return rest.fail("empty command");
    const isCalled = operands.length > 1 || hasInput;
    if (isCalled && first.type !== "function") {
      const description = first.type === "constant" ? "a constant" : "a field";
      rest.fail(`${description} cannot take arguments`);
    }
    if (first.type === "constant" && first.value === null) rest.fail("nil is not a command");
    return operands;
  }

  #readOperand(rest: Tokens): Operand {
    const token = rest.take();
    let operand: Operand;
    const names: string[] = [];
    if (token?.type === "field") {
      operand = { type: "dot" };
      names.push(token.name);
    } else if (token?.type === "dot") operand = { type: "dot" };
    else if (token?.type === "constant") operand = token;
    else if (token?.type === "word") operand = this.#readWord(token.name, rest);
    else if (token?.type === "variable") {
      this.#requireVariable(token.name, rest);
      operand = token;
    } else if (token?.type === "sign" && token.sign === "(") {
      if (++this.#depth > DEPTH_MAX)
        rest.fail(`parentheses are nested more than ${DEPTH_MAX} deep`);
      operand = { type: "pipe", pipe: this.#readPipe(rest) };
      if (!rest.takeSign(")")) rest.fail("unclosed parenthesis");
      this.#depth--;
    } else return rest.fail("expected an operand");
    for (let name = rest.takeField(); name !== undefined; name = rest.takeField()) names.push(name);
    if (names.length === 0) return operand;
    if (operand.type === "constant") rest.fail("a constant has no fields");
    const isRoot =
      (operand.type === "dot" && this.#dotRebindDepth === 0) ||
      (operand.type === "variable" && operand.name === "$" && this.#dotRebindDepth < Infinity);
    if (isRoot) this.rootFields.push({ names, offset: rest.offset });
    return { type: "fields", of: operand, names };
  }

  #readWord(name: string, rest: Tokens): Operand {
    if (name === "true" || name === "false") return { type: "constant", value: name === "true" };
    if (name === "nil") return { type: "constant", value: null };
    if (!this.#functions.has(name)) rest.fail("unknown function", name);
    return { type: "function", name };
  }

  #requireVariable(name: string, rest: Tokens): void {
    if (!this.#variables.includes(name)) rest.fail("undefined variable", name);
  }
}

const KEYWORDS = new Set("if with range else end define block template break continue".split(" "));

/** The tokens of one action, read from left to right. */
class Tokens {
  readonly offset: number;
  readonly #tokens: readonly Token[];
  #next = 0;

  constructor({ offset, tokens }: Action) {
    this.offset = offset;
    this.#tokens = tokens;
  }

  fail(reason: string, word?: string): never {
    throw new TemplateError(reason, this.offset, word);
  }

  take(): Token | undefined {
    return this.#tokens[this.#next++];
  }

  skipSpace(): boolean {
    const isPresent = this.#tokens[this.#next]?.type === "space";
    if (isPresent) this.#next++;
    return isPresent;
  }

  isAtEnd(): boolean {
    // A run of whitespace is a single token, so at most one needs skipping.
    const isSpace = this.#tokens[this.#next]?.type === "space";
    return this.#next + (isSpace ? 1 : 0) >= this.#tokens.length;
  }

  mustEnd(): void {
    if (!this.isAtEnd()) this.fail("unexpected text at the end of the action");
  }

  isAtSign(sign: string): boolean {
    const token = this.#tokens[this.#next];
    return token?.type === "sign" && token.sign === sign;
  }

  takeSign(sign: string): boolean {
    this.skipSpace();
    const isPresent = this.isAtSign(sign);
    if (isPresent) this.#next++;
    return isPresent;
  }

  takeKeyword(): string | undefined {
    this.skipSpace();
    const token = this.#tokens[this.#next];
    if (token?.type !== "word" || !KEYWORDS.has(token.name)) return undefined;
    this.#next++;
    return token.name;
  }

  takeField(): string | undefined {
    const token = this.#tokens[this.#next];
    if (token?.type !== "field") return undefined;
    this.#next++;
    return token.name;
  }

  /** Reads the quoted template name after `define`, `block` or `template`. */
  takeName(): string {
    this.skipSpace();
    const token = this.take();
    const name = token?.type === "constant" ? token.value : undefined;
    return typeof name === "string" ? name : this.fail("missing template name");
  }

  /** Reads `$x :=`, `$x =` or, for a range, `$key, $value :=`. Consumes nothing if there is no declaration. */
  takeDeclaration(isRange: boolean): { variables: string[]; isAssignment: boolean } {
    const from = this.#next;
    const variables: string[] = [];
    do {
      this.skipSpace();
      const token = this.take();
      if (token?.type !== "variable") break;
      variables.push(token.name);
    } while (variables.length < (isRange ? 2 : 1) && this.takeSign(","));
    const isDeclaration = variables.length > 0 && this.takeSign(":=");
    if (isDeclaration || (variables.length > 0 && this.takeSign("="))) {
      return { variables, isAssignment: !isDeclaration };
    }
    this.#next = from;
    return { variables: [], isAssignment: false };
  }
}
