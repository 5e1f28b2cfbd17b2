import { plainText } from "../../host/plain-text.ts";

/**
 * Prints a line with its control characters replaced. Do not use this for JSON or file contents, which it would alter.
 */
export function print(text: string): void {
  process.stdout.write(`${plainText(text)}\n`);
}

export function printJson(value: unknown): void {
  process.stdout.write(`${JSON.stringify(value, null, 2)}\n`);
}
