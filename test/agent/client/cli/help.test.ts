import { describe, expect, spyOn, test } from "bun:test";
import { Command } from "commander";
import { addClientCommands } from "../../../../agent/client/cli/commands.ts";
import { PAGES, printHelp } from "../../../../agent/client/cli/help.ts";
import { spawnWorker } from "../../../../agent/spawn-workers.ts";
import { TOPIC_ALIASES, TOPICS } from "../../../../agent/client/cli/topics.ts";

const TOPICS_0_2_0 =
  "install services stacks stateful jobs network options security trouble console api features figures";
const TOPICS_0_3_0 = `install cluster migration beside-swarm upgrade releases reboots maintenance deploy ingress
  services stacks certificates ingress-proxy builds canary images stateful volumes backups volume-moves jobs network
  container-options security troubleshooting console alerts notifications api features benchmarks cli configuration
  labels metrics compose ports files`;
/** Version 0.1.0 has no manual. */
const RELEASED_TOPICS = [...new Set(`${TOPICS_0_2_0} ${TOPICS_0_3_0}`.split(/\s+/))];

function createProgram(): Command {
  const program = new Command("shoal");
  addClientCommands(program, spawnWorker);
  return program;
}

function outputOf(print: () => void): string {
  const written = spyOn(process.stdout, "write").mockImplementation(() => true);
  try {
    print();
    return written.mock.calls.map(([text]) => String(text)).join("");
  } finally {
    written.mockRestore();
  }
}

/** Returns the output of `shoal help` with these arguments. */
function helpOf(...words: string[]): string {
  return outputOf(() => printHelp(createProgram(), words));
}

describe("shoal help", () => {
  test("fits a screen of 24 lines and 80 columns, with the next prompt", () => {
    const lines = helpOf().split("\n");
    expect(lines.length).toBeLessThanOrEqual(24);
    expect(lines.filter((line) => line.length > 80)).toEqual([]);
  });
  test("lists every topic, and common commands that exist", () => {
    const summary = helpOf();
    expect(summary.split(/[\s,]+/)).toEqual(expect.arrayContaining([...TOPICS]));
    const commands = summary.match(/(?<=^ {2})[a-z]\S*(?: \S+)?(?= {2})/gm) ?? [];
    expect(commands).toContain("cluster create");
    for (const command of commands)
      expect(helpOf(...command.split(" "))).toContain(`Usage: shoal ${command} `);
  });
  test("points to --help, which lists all commands and topics", () => {
    expect(helpOf()).toContain('"shoal --help" lists all commands');
    const program = createProgram();
    const names = program
      .createHelp()
      .visibleCommands(program)
      .map((it) => it.name());
    const text = outputOf(() => program.outputHelp());
    expect(text.split("\n").length).toBeLessThanOrEqual(24);
    const words = text.split(/[\s,]+/);
    expect(words).toEqual(expect.arrayContaining(["rebalance", ...names, ...TOPICS]));
  });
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
  test.each(RELEASED_TOPICS)("prints a page for the released topic %s", (name) => {
    expect(helpOf(name)).toMatch(/^# \w/m);
  });
  test.each([...TOPIC_ALIASES].filter(([, { section }]) => section !== undefined))(
    "prints only the section of the alias %s, and names its page",
    (alias, { topic, section }) => {
      const text = helpOf(alias);
      expect(text).toContain(`# ${section}\n\nThis is a section of \`shoal help ${topic}\`.\n\n`);
      expect(text).not.toMatch(/^## /m);
    },
  );
  test("includes the subsections of a section", () => {
    expect(helpOf("canary")).toContain("### While the canary waits");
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

  test("leads to the pages about a word that is no topic, or that names two things", () => {
    expect(() => helpOf("deployments")).toThrow("See the topics deploy");
    expect(helpOf("restore")).toContain('For volumes, see "shoal help backups"');
  });
});
