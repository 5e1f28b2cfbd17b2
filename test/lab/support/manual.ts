/** Reads examples from the manual, so that tests run what users copy. */
import { readFileSync } from "node:fs";
import { join } from "node:path";

/** Returns the page's first code block in that language that contains `part`. */
export function exampleOf(page: string, language: string, part = ""): string {
  const text = readFileSync(join(import.meta.dir, `../../../agent/manual/${page}.md`), "utf8");
  const blocks = text.split(`\`\`\`${language}\n`).slice(1);
  const example = blocks.map((it) => it.split("```")[0]).find((it) => it?.includes(part));
  if (example === undefined) throw new Error(`Cannot find a ${language} example in ${page}.md`);
  return example;
}
