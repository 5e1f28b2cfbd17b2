import { plainText } from "../../host/plain-text.ts";

/** Prints text with control characters made harmless. Do not use it for JSON or file content. */
export function print(text: string): void {
  process.stdout.write(`${plainText(text)}\n`);
}
