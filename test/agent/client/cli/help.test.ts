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

/** Returns the output of `shoal help` with these arguments. */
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
  test("has a topic for each page, and README.md links to every page", () => {
    const files = readdirSync(MANUAL).filter((name) => name.endsWith(".md"));
    expect(files.toSorted()).toEqual(TOPICS.map((topic) => `${topic}.md`).toSorted());
    const readme = readFileSync(join(ROOT, "README.md"), "utf8");
    for (const topic of TOPICS) expect(readme).toContain(`(agent/manual/${topic}.md)`);
  });

  test("refers only to files and topics that exist", () => {
    const pages = [join(ROOT, "README.md"), ...TOPICS.map((topic) => join(MANUAL, `${topic}.md`))];
    for (const page of pages) {
      const text = readFileSync(page, "utf8");
      for (const [, link = ""] of text.matchAll(/\]\(([^)#]+)\)/g)) {
        if (!link.includes(":"))
          expect([page, link, existsSync(join(dirname(page), link))]).toEqual([page, link, true]);
      }
      for (const [, topic = ""] of text.matchAll(/shoal help ([a-z-]+)/g)) {
        expect([...TOPICS]).toContain(topic as (typeof TOPICS)[number]);
      }
    }
  });
});

describe("shoal help", () => {
  test("prints an embedded page", () => {
    expect(helpOf("jobs")).toBe(`${PAGES.jobs.trimEnd()}\n`);
  });
  test.each([
    ["trouble", "troubleshooting"],
    ["figures", "benchmarks"],
    ["options", "container-options"],
  ])("accepts %s as an alias of %s", (alias, topic) => {
    expect(helpOf(alias)).toBe(helpOf(topic));
  });
  test("omits the markers of generated sections", () => {
    expect(PAGES.labels).toContain("<!--");
    expect(helpOf("labels")).not.toContain("<!--");
  });
  test("prints the usage of a subcommand", () => {
    expect(helpOf("stack", "deploy")).toContain("Usage: shoal stack deploy");
    expect(helpOf()).toContain("Manual: shoal help <topic>");
  });
  test("suggests the closest name for an unknown topic", () => {
    expect(() => helpOf("jbos")).toThrow('topic or command "jbos". Did you mean "jobs"?');
  });
});
