import { plainText } from "../../host/plain-text.ts";

/** Writes for people. What is for programs or files (JSON, a user's own text) is written as it is. */
export function print(text: string): void {
  process.stdout.write(`${plainText(text)}\n`);
}
