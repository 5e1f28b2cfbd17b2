/** Generates shoal(1) from the binary's command tree. */
import type { Command, Option } from "commander";
import { TOPICS } from "../../agent/client/cli/topics.ts";
import { VERSION } from "../../agent/platform/host/version.ts";
import { program } from "../../agent/main.ts";
import {
  commandPath,
  describeParameter,
  endpointOptions,
  ownParameters,
  sortedCommands,
  summaryOf,
} from "../reference/cli.ts";

export function manPage(date: Date): string {
  const lines = [
    `.TH SHOAL 1 ${date.toISOString().slice(0, 10)} "shoal ${VERSION.version}" "User Commands"`,
    // Hyphenation and justification would distort flags and paths.
    ".nh",
    ".ad l",
    ".SH NAME",
    "shoal \\- run Docker hosts as one cluster",
    ".SH SYNOPSIS",
    `\\fBshoal\\fR ${roff(program.usage())}`,
    ".SH DESCRIPTION",
    roff(`${program.description()}.`),
    ".PP",
    roff(`The full manual is in the binary. Run \`shoal help TOPIC\` with one of these topics:`),
    roff(`${TOPICS.join(", ")}.`),
    ".SH OPTIONS",
    "These options select the cluster.",
    ...endpointOptions().flatMap((option) => entry(option.flags, describeOption(option))),
    ".SH COMMANDS",
    ...sortedCommands().flatMap(commandSection),
    ".SH SEE ALSO",
    "\\fBdocker\\fR(1)",
  ];
  return `${lines.join("\n")}\n`;
}

function commandSection(command: Command): string[] {
  const { operands, options } = ownParameters(command);
  return [
    `.SS ${roff(`${commandPath(command)} ${command.usage()}`)}`,
    roff(summaryOf(command)),
    ...operands.flatMap((operand) => entry(operand.name(), describeParameter(operand))),
    ...options.flatMap((option) => entry(option.flags, describeOption(option))),
  ];
}

function describeOption(option: Option): string {
  const variable = option.envVar === undefined ? "" : `. Variable: \`${option.envVar}\``;
  return `${describeParameter(option)}${variable}`;
}

function entry(term: string, description: string): string[] {
  return [".TP", `\\fB${roff(term)}\\fR`, roff(`${description}.`)];
}

/** Escapes one line of text, and sets Markdown code spans in bold. */
export function roff(text: string): string {
  return text
    .replaceAll(/\s+/g, " ")
    .replaceAll("\\", "\\e")
    .replaceAll("-", "\\-")
    .replaceAll('"', "\\(dq")
    .replaceAll("'", "\\(aq")
    .replaceAll(/[^ -~]/gu, (it) => {
      const hex = (it.codePointAt(0) ?? 0).toString(16).toUpperCase();
      return `\\[u${hex.padStart(4, "0")}]`;
    })
    .replaceAll(/`([^`]*)`/g, "\\fB$1\\fR")
    .replace(/^\./, "\\&.");
}
