import { plainText } from "../../../platform/host/plain-text.ts";
import { EXIT_CODES } from "./exit-codes.ts";
import { endLiveProgress } from "../../progress.ts";

export type JsonFlag = { json?: boolean };

/**
 * Prints a line with its control characters replaced. Do not use this for JSON or file contents, which it would alter.
 */
export function print(text: string): void {
  endLiveProgress();
  process.stdout.write(`${plainText(text)}\n`);
}

/** Serializes a value. Unlike JSON.stringify, this also escapes DEL and the C1 controls, which terminals act on. */
export function jsonText(value: unknown, indent = 0): string {
  return JSON.stringify(value, null, indent).replaceAll(
    /[\u007f-\u009f]/g,
    (char) => `\\u00${char.charCodeAt(0).toString(16)}`,
  );
}

export function printJson(value: unknown): void {
  endLiveProgress();
  process.stdout.write(`${jsonText(value, 2)}\n`);
}

/** Prints one record of a stream as a line of JSON. */
export function printJsonLine(value: unknown): void {
  process.stdout.write(`${jsonText(value)}\n`);
}

/** Prints a warning or an error on standard error, with its control characters replaced. */
export function printError(text: string): void {
  endLiveProgress();
  process.stderr.write(`${plainText(text)}\n`);
}

/** Ends the process without a stack trace when its output cannot be written, as in `shoal events | head`. */
export function exitOnOutputError(error: NodeJS.ErrnoException): void {
  if (error.code === "EPIPE") process.exit(EXIT_CODES.closedPipe);
  process.stderr.write(`Cannot write to standard output: ${error.message}\n`);
  process.exit(EXIT_CODES.failed);
}
