import { plainText } from "../../host/plain-text.ts";
import { endLiveProgress } from "./progress.ts";

/**
 * Prints a line with its control characters replaced. Do not use this for JSON or file contents, which it would alter.
 */
export function print(text: string): void {
  endLiveProgress();
  process.stdout.write(`${plainText(text)}\n`);
}

export function printJson(value: unknown): void {
  endLiveProgress();
  process.stdout.write(`${JSON.stringify(value, null, 2)}\n`);
}

/** Prints one record of a stream as a line of JSON. */
export function printJsonLine(value: unknown): void {
  process.stdout.write(`${JSON.stringify(value)}\n`);
}

/** Prints a warning or an error on standard error, with its control characters replaced. */
export function printError(text: string): void {
  endLiveProgress();
  process.stderr.write(`${plainText(text)}\n`);
}
