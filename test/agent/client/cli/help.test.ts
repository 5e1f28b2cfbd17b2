import { describe, expect, spyOn, test } from "bun:test";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { Command } from "commander";
import { addClientCommands } from "../../../../agent/client/cli/commands.ts";
import { PAGES, printHelp } from "../../../../agent/client/cli/help.ts";
import { spawnWorker } from "../../../../agent/spawn-workers.ts";
import { TOPICS } from "../../../../agent/client/cli/topics.ts";

const ROOT = join(import.meta.dir, "../../../..");
const MANUAL = join(ROOT, "agent/manual");

/** What `shoal help …words` prints. */
function helpOf(...words: string[]): string {
  const program = new Command("shoal");
  addClientCommands(program, spawnWorker);
  const written = spyOn(process.stdout, "write").mockImplementation(() => true);
  try {
    printHelp(program, words);
    return written.mock.calls.map(([text]) => String(text)).join("");
  } finally {
    written.mockRestore();
  }
}

describe("the manual", () => {
  test("has a topic for each page, and README.md leads to all of them", () => {
    const files = readdirSync(MANUAL).filter((name) => name.endsWith(".md"));
    expect(files.toSorted()).toEqual(TOPICS.map((topic) => `${topic}.md`).toSorted());
    const readme = readFileSync(join(ROOT, "README.md"), "utf8");
    for (const topic of TOPICS) expect(readme).toContain(`(agent/manual/${topic}.md)`);
  });

  test("names no file and no topic that is not there", () => {
    const pages = [join(ROOT, "README.md"), ...TOPICS.map((topic) => join(MANUAL, `${topic}.md`))];
    for (const page of pages) {
      const text = readFileSync(page, "utf8");
      for (const [, link = ""] of text.matchAll(/\]\(([^)#]+)\)/g)) {
        if (!link.includes(":"))
          expect([page, link, existsSync(join(dirname(page), link))]).toEqual([page, link, true]);
      }
      for (const [, topic = ""] of text.matchAll(/shoal help ([a-z]+)/g)) {
        expect([...TOPICS]).toContain(topic as (typeof TOPICS)[number]);
      }
    }
  });
});

describe("shoal help", () => {
  test("prints a page as it stands in the binary", () => {
    expect(helpOf("jobs")).toBe(`${PAGES.jobs.trimEnd()}\n`);
  });
  test("prints a command's options, also of one below another", () => {
    expect(helpOf("stack", "deploy")).toContain("Usage: shoal stack deploy");
    expect(helpOf()).toContain("Manual: shoal help <topic>");
  });
  test("says what was perhaps meant", () => {
    expect(() => helpOf("jbos")).toThrow('no topic or command "jbos". Did you mean "jobs"?');
  });
});
