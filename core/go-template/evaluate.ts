/**
 * Executes a Go template, with the option missingkey=error as in Docker Swarm. Source: Go text/template exec.go.
 *
 * Any user who can create a config can make a node execute a template, so steps, depth and output size are limited.
 */
import { unreachable } from "../assert.ts";
import { formatValue } from "./format.ts";
import { callFunction, FUNCTION_NAMES } from "./functions.ts";
import { type Node, type Operand, parseTemplate, type Pipe, type Template } from "./parse.ts";
import {
  ArgumentError,
  isStruct,
  isTrue,
  requireString,
  type Struct,
  TemplateError,
  TEXT_LENGTH_MAX,
  typeName,
  type Value,
} from "./value.ts";

/** Custom template functions, by name. Errors that they throw reach the caller unchanged. */
export type CustomFunctions = Readonly<Record<string, (args: readonly string[]) => string>>;

/**
 * The number of execution steps that a new `Budget` allows. Each command, operand, loop iteration and template call
 * costs one step.
 */
const STEPS_MAX = 1_000_000;
/** A function call costs one extra execution step per STEP_LENGTH characters of input or output. */
const STEP_LENGTH = 16;
/** A lookup costs one extra execution step per STEP_NAMES names that it compares. A long name counts as several. */
const STEP_NAMES = 64;
const CALL_DEPTH_MAX = 100;
/** Limits the blocks and template calls that are open at once, so that they fit on the stack. */
const BLOCK_DEPTH_MAX = 2_000;
/** These functions can turn a map or a struct into text. */
const PRINTING = new Set(["print", "println", "printf", "html", "js", "urlquery"]);
/** Limits the input of one function call, estimated as the longest argument's length times the argument count. */
const ARGUMENTS_LENGTH_MAX = 4 * TEXT_LENGTH_MAX;

/**
 * The execution steps that a group of templates may still use. The limit is shared because one service spec can contain
 * thousands of templates.
 */
export type Budget = { steps: number };

export function createBudget(): Budget {
  return { steps: STEPS_MAX };
}

/**
 * Executes a template and returns its output.
 * @throws {TemplateError} when the template is invalid, does not fit the data, or exceeds the budget.
 */
export function runTemplate(
  text: string,
  data: Struct,
  customFunctions: CustomFunctions = {},
  budget = createBudget(),
): string {
  const template = checkTemplate(text, data, customFunctions);
  const run = new Run(template, customFunctions, budget);
  run.write(template.body, data, [{ name: "$", value: data }]);
  return run.text();
}

/**
 * Parses a template without executing it, and checks that the struct fields it refers to exist in `data`. Map keys,
 * such as label names, are not checked.
 * @throws {TemplateError} if the template is invalid.
 */
export function checkTemplate(
  text: string,
  data: Struct,
  customFunctions: CustomFunctions = {},
): Template {
  const template = parseTemplate(
    text,
    new Set([...FUNCTION_NAMES, ...Object.keys(customFunctions)]),
  );
  for (const { names, offset } of template.rootFields) {
    let value: Value = data;
    for (const name of names) {
      if (value instanceof Map) break;
      value = fieldOf(value, name, offset);
    }
  }
  return template;
}

function fieldOf(value: Value, name: string, offset: number): Value {
  if (value instanceof Map) {
    const entry = value.get(name);
    if (entry !== undefined) return entry;
  } else if (isStruct(value) && Object.hasOwn(value, name)) return value[name] ?? null;
  throw new TemplateError("unknown field", offset, name);
}

type Variables = { name: string; value: Value }[];
type Flow = "on" | "break" | "continue";

class Run {
  readonly #template: Template;
  readonly #customFunctions: CustomFunctions;
  readonly #budget: Budget;
  readonly #parts: string[] = [];
  #length = 0;
  #depth = 0;
  #blockDepth = 0;

  constructor(template: Template, customFunctions: CustomFunctions, budget: Budget) {
    this.#template = template;
    this.#customFunctions = customFunctions;
    this.#budget = budget;
  }

  text(): string {
    return this.#parts.join("");
  }

  write(nodes: readonly Node[], dot: Value, variables: Variables): Flow {
    for (const node of nodes) {
      const flow = this.#writeNode(node, dot, variables);
      if (flow !== "on") return flow;
    }
    return "on";
  }

  #writeNode(node: Node, dot: Value, variables: Variables): Flow {
    switch (node.type) {
      case "text":
        this.#emit(node.text, 0);
        return "on";
      case "print": {
        const value = this.#evaluate(node.pipe, dot, variables);
        const { variables: targets, offset } = node.pipe;
        if (targets.length === 0)
          this.#emit(value === null ? "<no value>" : formatValue(value), offset);
        return "on";
      }
      case "template":
        this.#writeNamed(node, dot, variables);
        return "on";
      case "if":
      case "with":
      case "range":
        return this.#writeControl(node, dot, variables);
      case "break":
      case "continue":
        return node.type;
      default:
        return unreachable(node);
    }
  }

  #writeControl(
    { type, pipe, body, otherwise }: Extract<Node, { pipe: Pipe; body: Node[] }>,
    dot: Value,
    variables: Variables,
  ): Flow {
    if (++this.#blockDepth > BLOCK_DEPTH_MAX) {
      const reason = `blocks are nested more than ${BLOCK_DEPTH_MAX} deep across template calls`;
      throw new TemplateError(reason, pipe.offset);
    }
    const scope = variables.length;
    const value = this.#evaluate(pipe, dot, variables, type === "range");
    let flow: Flow;
    if (type !== "range") {
      const isTruthy = isTrue(value);
      const inner = isTruthy && type === "with" ? value : dot;
      flow = this.write(isTruthy ? body : otherwise, inner, variables);
    } else {
      let isEmpty = true;
      for (const [key, item] of this.#entriesOf(value, pipe.offset)) {
        isEmpty = false;
        const names = pipe.variables;
        const values = names.length === 1 ? [item] : [key, item];
        names.forEach((name, i) => this.#setVariable(variables, name, values[i] ?? null, pipe));
        const end = this.write(body, item, variables);
        variables.length = scope;
        if (end === "break") break;
      }
      flow = isEmpty ? this.write(otherwise, dot, variables) : "on";
    }
    variables.length = scope;
    this.#blockDepth--;
    return flow;
  }

  /**
   * Returns the entries that `{{range}}` iterates over: a map's entries in key order, or the integers below a number.
   * Every entry counts towards the execution limit, even if the loop breaks early.
   */
  *#entriesOf(value: Value, offset: number): Generator<[Value, Value]> {
    if (value === null) return;
    if (!(value instanceof Map) && typeof value !== "bigint") {
      throw new TemplateError(`{{range}} cannot iterate over ${typeName(value)}`, offset);
    }
    const length = value instanceof Map ? value.size : Math.max(0, Number(value));
    this.#chargeSteps(offset, length);
    if (value instanceof Map) yield* [...value].sort(([a], [b]) => (a < b ? -1 : 1));
    else for (let i = 0n; i < value; i++) yield [i, i];
  }

  #writeNamed(
    { name, offset, pipe }: Extract<Node, { type: "template" }>,
    dot: Value,
    variables: Variables,
  ): void {
    const body = this.#template.named.get(name);
    if (!body) throw new TemplateError("undefined template", offset, name);
    if (this.#depth >= CALL_DEPTH_MAX) {
      throw new TemplateError(`template calls are nested more than ${CALL_DEPTH_MAX} deep`, offset);
    }
    this.#chargeSteps(offset);
    this.#chargeLookup(offset, name);
    const data = pipe ? this.#evaluate(pipe, dot, variables) : null;
    this.#depth++;
    this.write(body, data, [{ name: "$", value: data }]);
    this.#depth--;
  }

  /**
   * Evaluates a pipeline. If `isRange` is true, the pipeline's variables are not assigned here, because the caller
   * assigns them on each iteration.
   */
  #evaluate(pipe: Pipe, dot: Value, variables: Variables, isRange = false): Value {
    let value: Value = null;
    pipe.commands.forEach((operands, i) => {
      this.#chargeSteps(pipe.offset);
      const input = i === 0 ? [] : [value];
      value = this.#call(operands, input, { dot, variables, offset: pipe.offset });
    });
    if (!isRange)
      for (const name of pipe.variables) this.#setVariable(variables, name, value, pipe);
    return value;
  }

  #call([first, ...rest]: readonly Operand[], input: Value[], at: Scope): Value {
    if (!first) return null;
    if (first.type !== "function") return this.#valueOf(first, at);
    const { name } = first;
    this.#chargeSteps(at.offset, rest.length);
    if (name === "and" || name === "or") return this.#shortCircuit(name, rest, input, at);
    const args = [...rest.map((operand) => this.#valueOf(operand, at)), ...input];
    const lengthOf = (value: Value) => {
      if (typeof value === "string") return value.length;
      return PRINTING.has(name) ? printedLength(value) : 0;
    };
    const longest = args.reduce<number>((length, value) => Math.max(length, lengthOf(value)), 0);
    if (longest * args.length > ARGUMENTS_LENGTH_MAX) throw limitError(at.offset);
    this.#chargeSteps(at.offset, Math.floor((longest * args.length) / STEP_LENGTH));
    const custom = Object.hasOwn(this.#customFunctions, name)
      ? this.#customFunctions[name]
      : undefined;
    let result: Value;
    try {
      result = custom ? custom(args.map(requireString)) : callFunction(name, args);
    } catch (error) {
      if (!(error instanceof ArgumentError)) throw error;
      throw new TemplateError(error.message, at.offset);
    }
    if (typeof result !== "string") return result;
    if (result.length > TEXT_LENGTH_MAX) throw limitError(at.offset);
    // Count the output too, because padding and escapes can make it far longer than the arguments.
    this.#chargeSteps(at.offset, Math.floor(result.length / STEP_LENGTH));
    return result;
  }

  /** Evaluates `and` or `or` with short-circuiting. Returns the deciding operand, or else the last operand. */
  #shortCircuit(
    name: "and" | "or",
    operands: Operand[],
    input: readonly Value[],
    at: Scope,
  ): Value {
    const isDecided = (value: Value) => isTrue(value) === (name === "or");
    let value: Value | undefined;
    for (const operand of operands) {
      value = this.#valueOf(operand, at);
      if (isDecided(value)) return value;
    }
    if (input.length > 0) [value] = input;
    if (value === undefined)
      throw new TemplateError(`${name} requires at least one argument`, at.offset);
    return value;
  }

  #valueOf(operand: Operand, at: Scope): Value {
    switch (operand.type) {
      case "dot":
        return at.dot;
      case "constant":
        return operand.value;
      case "variable":
        return this.#findVariable(at, operand.name)?.value ?? null;
      case "function":
        return this.#call([operand], [], at);
      case "pipe":
        return this.#evaluate(operand.pipe, at.dot, at.variables);
      case "fields":
        return operand.names.reduce(
          (value, name) => {
            this.#chargeLookup(at.offset, name);
            return fieldOf(value, name, at.offset);
          },
          this.#valueOf(operand.of, at),
        );
      default:
        return unreachable(operand);
    }
  }

  #setVariable(variables: Variables, name: string, value: Value, pipe: Pipe): void {
    const existing =
      pipe.isAssignment && this.#findVariable({ variables, offset: pipe.offset }, name);
    if (existing) existing.value = value;
    else variables.push({ name, value });
  }

  #findVariable({ variables, offset }: Pick<Scope, "variables" | "offset">, name: string) {
    this.#chargeLookup(offset, name, variables.length);
    return variables.findLast((variable) => variable.name === name);
  }

  #emit(text: string, offset: number): void {
    this.#length += text.length;
    if (this.#length > TEXT_LENGTH_MAX) throw limitError(offset);
    this.#parts.push(text);
  }

  #chargeLookup(offset: number, name: string, nameCount = 1): void {
    const weight = Math.ceil(name.length / STEP_NAMES);
    this.#chargeSteps(offset, Math.floor((nameCount * weight) / STEP_NAMES));
  }

  #chargeSteps(offset: number, count = 1): void {
    this.#budget.steps -= count;
    if (this.#budget.steps < 0) throw limitError(offset);
  }
}

type Scope = { dot: Value; variables: Variables; offset: number };

const printedLengths = new WeakMap<object, number>();

function printedLength(value: Value): number {
  if (typeof value !== "object" || value === null) return 0;
  return printedLengths.getOrInsertComputed(value, () => formatValue(value).length);
}

function limitError(offset: number): TemplateError {
  return new TemplateError(
    `the template exceeds the execution limit of ${STEPS_MAX} steps and ${TEXT_LENGTH_MAX} characters: reduce its loops or its output`,
    offset,
  );
}
