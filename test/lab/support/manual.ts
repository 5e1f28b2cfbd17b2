/** Reads examples from the manual, so that tests run what users copy. */
import { readFileSync } from "node:fs";
import { join } from "node:path";

/** Returns the page's first code block in that language. */
export function exampleOf(page: string, language: string): string {
  const text = readFileSync(join(import.meta.dir, `../../../agent/manual/${page}.md`), "utf8");
  const example = text.split(`\`\`\`${language}\n`)[1]?.split("```")[0];
  if (example === undefined) throw new Error(`Cannot find a ${language} example in ${page}.md`);
  return example;
}
