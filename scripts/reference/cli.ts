/** Generates the command reference and the agent's flag table from the binary's command tree. */
import type { Argument, Command, Option } from "commander";
import { program } from "../../agent/main.ts";
import { capitalize, code, codeList, table } from "./markdown.ts";

/** Most commands accept these flags, so the page describes them once. */
const ENDPOINT_FLAGS: ReadonlySet<string | undefined> = new Set([
  "--host",
  "--context",
  "--socket",
]);

/** Returns a command and all commands below it, including hidden ones. */
export function allCommands(command: Command): Command[] {
  return [command, ...command.commands.flatMap(allCommands)];
}

/** Returns the full name of a command, such as `shoal stack deploy`. */
export function commandPath(command: Command): string {
  return command.parent ? `${commandPath(command.parent)} ${command.name()}` : command.name();
}

export function agentCommand(): Command {
  const agent = program.commands.find((command) => command.name() === "agent");
  if (!agent) throw new Error('The command tree has no "agent" command');
  return agent;
}

export function sortedCommands(): Command[] {
  return documentedCommands(program).toSorted((a, b) =>
    commandPath(a).localeCompare(commandPath(b), "en"),
  );
}

export function endpointOptions(): Option[] {
  return sortedCommands().find(hasEndpointFlags)?.options.filter(isEndpointFlag) ?? [];
}

export function commandReference(): string {
  return [
    "## Options that select the cluster",
    table(["Option", "Description"], endpointOptions().map(optionRow)),
    ...sortedCommands().map(commandSection),
  ].join("\n\n");
}

export function agentFlagTable(): string {
  const rows = visibleOptions(agentCommand()).map((option) => [
    code(option.flags),
    option.envVar === undefined ? "" : code(option.envVar),
    describeParameter(option),
  ]);
  return table(["Flag", "Variable", "Description"], rows);
}

/** Returns the visible commands that can be run, leaving out groups such as `shoal stack`. */
export function documentedCommands(command: Command): Command[] {
  if (command.commands.length === 0) return [command];
  const visible = command.createHelp().visibleCommands(command);
  // Commander also lists its implicit help command, which is not in `commands`.
  return command.commands.filter((child) => visible.includes(child)).flatMap(documentedCommands);
}

/** These commands accept the endpoint flags only to refuse a remote cluster. */
const LOCAL_COMMANDS = new Set(["restore"]);

/** Returns the documented arguments and options of a command, without the options that select the cluster. */
export function ownParameters(command: Command): { operands: Argument[]; options: Option[] } {
  const hasEndpoint = hasEndpointFlags(command);
  return {
    operands: command.registeredArguments.filter((it) => it.description !== ""),
    options: visibleOptions(command).filter((it) => !(hasEndpoint && isEndpointFlag(it))),
  };
}

export function summaryOf(command: Command): string {
  const description = `${capitalize(command.description()).replace(/\.$/, "")}.`;
  return hasEndpointFlags(command) && !LOCAL_COMMANDS.has(command.name())
    ? `${description} Use \`--context\`, \`--host\` or \`--socket\` to select the cluster.`
    : description;
}

function commandSection(command: Command): string {
  const { operands, options } = ownParameters(command);
  const rows = [...operands.map(argumentRow), ...options.map(optionRow)];
  const parts = [
    `## ${commandPath(command)}`,
    summaryOf(command),
    `\`\`\`text\n${commandPath(command)} ${command.usage()}\n\`\`\``,
  ];
  if (command === agentCommand()) parts.push("For the options, see `shoal help configuration`.");
  else if (rows.length > 0) parts.push(table(["Argument or option", "Description"], rows));
  return parts.join("\n\n");
}

function visibleOptions(command: Command): Option[] {
  return command.options.filter((option) => !option.hidden);
}

function hasEndpointFlags(command: Command): boolean {
  return command.options.some((option) => option.long === "--context");
}

function isEndpointFlag(option: Option): boolean {
  return ENDPOINT_FLAGS.has(option.long);
}

function argumentRow(argument: Argument): string[] {
  const name = argument.required ? `<${argument.name()}>` : `[${argument.name()}]`;
  return [code(name), describeParameter(argument)];
}

function optionRow(option: Option): string[] {
  return [code(option.flags), describeParameter(option)];
}

export function describeParameter(parameter: Option | Argument): string {
  const { description, argChoices, defaultValue } = parameter;
  return [
    capitalize(description).replace(/\.$/, ""),
    ...(argChoices ? [`Values: ${codeList(argChoices)}`] : []),
    ...(typeof defaultValue === "string" ? [`Default: ${code(defaultValue)}`] : []),
    ...("mandatory" in parameter && parameter.mandatory ? ["Required"] : []),
  ].join(". ");
}
