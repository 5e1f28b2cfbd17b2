/**
 * Completes a command line from the command tree. The placeholder of an argument or option, such as `<file>` or
 * `<node>`, decides which values are offered, so a new command needs no code here.
 */
import type { Argument, Command, Option } from "commander";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { within } from "../../../net/wait.ts";
import type { EndpointFlags } from "../endpoint.ts";
import { TOPICS } from "./topics.ts";

/** How long the shell waits for names from the cluster. An SSH login must fit into it. */
const LOOKUP_TIMEOUT_MS = 3_000;
/** Other names are not offered, because bash inserts them into the command line unquoted. */
const SAFE_NAME = /^\w[\w.-]*$/;

type NameKind = "stack" | "service" | "node";
type Candidate = { word: string; description?: string };
export type Completion = { kind: "files" | "directories" } | { kind: "words"; words: Candidate[] };
/** Lists names in the cluster. `stack` restricts services to one stack. */
export type NameLookup = (
  kind: NameKind,
  endpoint: EndpointFlags,
  stack?: string,
) => Promise<string[]>;

/** The words before the cursor, as the command would parse them. */
type Parsed = {
  command: Command;
  operands: string[];
  endpoint: EndpointFlags;
  /** The option that the next word is a value of. A variadic option with a value may also be followed by an option. */
  open: { option: Option; hasValue: boolean } | undefined;
  hasEndedOptions: boolean;
};

/** Prints the completions of the last word in the format that completion-scripts.ts describes, and exits. */
export async function printCompletions(program: Command, words: string[]): Promise<void> {
  const completion = await complete(program, words, lookUpNames);
  const candidates = completion.kind === "words" ? completion.words : [];
  const lines = candidates.map(({ word, description }) =>
    description ? `${word}\t${description}` : word,
  );
  // Exit explicitly, because a request that timed out may still hold a connection.
  process.stdout.write(`${[completion.kind, ...lines].join("\n")}\n`, () => process.exit(0));
}

export async function complete(
  program: Command,
  words: readonly string[],
  lookUp: NameLookup,
): Promise<Completion> {
  const parsed = parse(program, words.slice(0, -1));
  const { command, operands, open, hasEndedOptions } = parsed;
  const current = words.at(-1) ?? "";
  if (current.startsWith("-") && !hasEndedOptions && open?.hasValue !== false) {
    const [flag, value] = splitOption(current);
    if (value === undefined) return matching(optionsOf(command), current);
    return valuesOf(findOption(command, flag), value, parsed, lookUp);
  }
  if (open) return valuesOf(open.option, current, parsed, lookUp);
  if (command.commands.length > 0)
    return matching(operands.length === 0 ? subcommandsOf(command) : [], current);
  if (command.name() === "help") return matching(helpSubjects(program, operands), current);
  const last = command.registeredArguments.at(-1);
  const argument =
    command.registeredArguments[operands.length] ?? (last?.variadic ? last : undefined);
  return valuesOf(argument, current, parsed, lookUp);
}

function parse(program: Command, words: readonly string[]): Parsed {
  const parsed: Parsed = {
    command: program,
    operands: [],
    endpoint: {},
    open: undefined,
    hasEndedOptions: false,
  };
  const takeValue = (option: Option, value: string) => {
    const name = option.name();
    if (name === "host" || name === "context" || name === "socket") parsed.endpoint[name] = value;
    parsed.open = option.variadic ? { option, hasValue: true } : undefined;
  };
  for (const word of words) {
    const { command, open } = parsed;
    const isOption = /^-./.test(word) && !parsed.hasEndedOptions;
    if (open && !(isOption && open.hasValue)) takeValue(open.option, word);
    else if (isOption) {
      const [flag, value] = splitOption(word);
      const option = findOption(command, flag);
      if (option && value !== undefined) takeValue(option, value);
      parsed.open =
        option?.required && value === undefined ? { option, hasValue: false } : undefined;
      parsed.hasEndedOptions = word === "--";
    } else {
      const child = parsed.operands.length === 0 ? findCommand(command, word) : undefined;
      if (child) parsed.command = child;
      else parsed.operands.push(word);
    }
  }
  return parsed;
}

/** Splits `--name=value` and `-nvalue`. */
function splitOption(word: string): [string, string | undefined] {
  const match = /^(--[^=]+)=(.*)$/s.exec(word) ?? /^(-[^-])(.+)$/s.exec(word);
  return [match?.[1] ?? word, match?.[2]];
}

function findOption(command: Command, flag: string): Option | undefined {
  return command.options.find(({ short, long }) => short === flag || long === flag);
}

function findCommand(parent: Command, name: string): Command | undefined {
  return parent.commands.find((it) => it.name() === name || it.aliases().includes(name));
}

function optionsOf(command: Command): Candidate[] {
  const options = command.createHelp().visibleOptions(command);
  return options.map(({ long, short = "", description }) => ({ word: long ?? short, description }));
}

function subcommandsOf(command: Command): Candidate[] {
  const commands = command.createHelp().visibleCommands(command);
  return commands.map((it) => ({ word: it.name(), description: it.description() }));
}

function helpSubjects(program: Command, operands: readonly string[]): Candidate[] {
  let command: Command | undefined = program;
  for (const word of operands) command = command && findCommand(command, word);
  const topics =
    operands.length === 0 ? TOPICS.filter((topic) => !findCommand(program, topic)) : [];
  return [
    ...(command ? subcommandsOf(command) : []),
    ...topics.map((word) => ({ word, description: "Manual page" })),
  ];
}

function matching(candidates: readonly Candidate[], prefix: string): Completion {
  return { kind: "words", words: candidates.filter(({ word }) => word.startsWith(prefix)) };
}

async function valuesOf(
  target: Option | Argument | undefined,
  prefix: string,
  { command, operands, endpoint }: Parsed,
  lookUp: NameLookup,
): Promise<Completion> {
  const offer = (words: readonly string[]) =>
    matching(
      words.map((word) => ({ word })),
      prefix,
    );
  if (!target || target.argChoices) return offer(target?.argChoices ?? []);
  const isInStack = command.parent?.name() === "stack";
  const kind = kindOf(target, isInStack);
  if (kind === "files" || kind === "directories") return { kind };
  if (kind === undefined) return offer([]);
  const names = await lookUp(
    kind,
    endpoint,
    isInStack && kind === "service" ? operands[0] : undefined,
  );
  return offer([...new Set(names)].filter((name) => SAFE_NAME.test(name)).sort());
}

function kindOf(
  target: Option | Argument,
  isInStack: boolean,
): NameKind | "files" | "directories" | undefined {
  const isOption = "flags" in target;
  const placeholder = (
    isOption ? /[<[](\w+)/.exec(target.flags) : /^(\w+)/.exec(target.name())
  )?.[1];
  const isStack = isOption ? ["--stack", "--project-name"].includes(target.long ?? "") : isInStack;
  if (placeholder === "name" && isStack) return "stack";
  if (placeholder === "file" || placeholder === "path") return "files";
  if (placeholder === "dir") return "directories";
  if (placeholder === "host") return "node";
  return (["stack", "service", "node"] as const).find((kind) => kind === placeholder);
}

type Listed = {
  Spec?: { Name?: string; Labels?: Record<string, string> };
  Description?: { Hostname?: string };
};

/** Reads only Docker's lists, which every role and every version may use. Any failure gives no names. */
const lookUpNames: NameLookup = async (kind, endpoint, stack) => {
  const read = async () => {
    const { connect } = await import("./common/connect.ts");
    // The message about another manager would garble the command line.
    const api = await connect(endpoint, "reads", { isAboutNode: true });
    const objects = (await api.json(kind === "node" ? "/nodes" : "/services")) as Listed[];
    return objects.flatMap(({ Spec, Description }) => {
      const ownStack = Spec?.Labels?.[STACK_LABEL];
      if (kind !== "service") return (kind === "node" ? Description?.Hostname : ownStack) ?? [];
      if (stack === undefined) return Spec?.Name ?? [];
      return ownStack === stack ? (Spec?.Name?.replace(`${stack}_`, "") ?? []) : [];
    });
  };
  return (await within(read(), LOOKUP_TIMEOUT_MS).catch(() => [])) ?? [];
};
