/** Parses the flags of a benchmark. Every benchmark accepts `--json`, `--quick` and `--rounds N`. */
import { parseArgs, type ParseArgsOptionsConfig } from "node:util";

/** The command line is invalid. The message is printed without a stack trace. */
export class UsageError extends Error {}

const COMMON = {
  json: { type: "boolean" },
  quick: { type: "boolean" },
  rounds: { type: "string" },
} as const;

/** @throws {UsageError} for an unknown flag, a missing value or a positional argument. */
export function parseFlags<const T extends ParseArgsOptionsConfig>(
  flags: readonly string[],
  own: T,
) {
  const options = { ...COMMON, ...own };
  try {
    return parseArgs({ args: [...flags], options }).values;
  } catch (error) {
    const known = Object.keys(options).map((name) => `--${name}`);
    const problem = error instanceof Error ? error.message : String(error);
    throw new UsageError(`${problem}\nThis benchmark accepts ${known.join(", ")}`);
  }
}

/** Returns the flag's value as a positive integer, or `fallback` if the flag is absent. */
export function countOf(flag: string, given: string | undefined, fallback: number): number {
  if (given === undefined) return fallback;
  if (/^[1-9]\d*$/.test(given)) return Number(given);
  throw new UsageError(`Invalid --${flag} "${given}": use a positive integer`);
}

/** Like {@link countOf}, for a comma-separated list. */
export function countsOf(
  flag: string,
  given: string | undefined,
  fallback: readonly number[],
): readonly number[] {
  return given?.split(",").map((each) => countOf(flag, each, 0)) ?? fallback;
}

/** Returns the choices that the flag's comma-separated list names, or all of them if the flag is absent. */
export function choicesOf<const T extends string>(
  flag: string,
  given: string | undefined,
  choices: readonly T[],
): T[] {
  const names = given?.split(",") ?? choices;
  const unknown = names.find((name) => !choices.some((choice) => choice === name));
  if (unknown === undefined) return choices.filter((choice) => names.includes(choice));
  throw new UsageError(`Invalid --${flag} "${unknown}": use ${choices.join(", ")}`);
}
