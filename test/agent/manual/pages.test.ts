/** Checks the size of the manual, and the references to its pages from the manual, the README and the source. */
import { Glob } from "bun";
import { describe, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { TOPIC_GROUPS, TOPICS } from "../../../agent/client/cli/topics.ts";

const ROOT = join(import.meta.dir, "../../..");
const GUIDE_WORDS_MAX = 36_000;

const read = (path: string) => readFileSync(join(ROOT, path), "utf8");
const pageOf = (topic: string) => `agent/manual/${topic}.md`;
const PAGES = TOPICS.map(pageOf);
const SOURCES = [...new Glob("{agent,core,net,scripts}/**/*.{ts,tsx,sh,md}").scanSync(ROOT)];

/** Returns a Markdown file without its code blocks. */
function proseOf(path: string): string {
  return read(path).replaceAll(/^ *```[\s\S]*?^ *```$/gm, "");
}

function headingsOf(path: string): string[] {
  return proseOf(path).match(/(?<=^#+ ).*/gm) ?? [];
}

/** Returns the anchor that GitHub gives a heading. */
function anchorOf(heading: string): string {
  return heading
    .toLowerCase()
    .replaceAll(/[^\w -]/g, "")
    .replaceAll(" ", "-");
}

/** Returns `file: match` for each match of the pattern that is not valid. Line breaks count as spaces. */
function invalid(
  paths: readonly string[],
  pattern: RegExp,
  isValid: (groups: Partial<Record<string, string>>, path: string) => boolean,
): string[] {
  const found = paths.flatMap((path) => {
    const text = (path.endsWith(".md") ? proseOf(path) : read(path)).replaceAll(/\s+/g, " ");
    return [...text.matchAll(pattern)].map((match) => ({ path, match }));
  });
  expect(found).not.toEqual([]);
  return found
    .filter(({ path, match }) => !isValid(match.groups ?? {}, path))
    .map(({ path, match }) => `${path}: ${match[0]}`);
}

describe("the manual", () => {
  test("has a topic for each page, and README.md links to every page", () => {
    const files = readdirSync(join(ROOT, "agent/manual")).filter((name) => name.endsWith(".md"));
    expect(files.toSorted()).toEqual(TOPICS.map((topic) => `${topic}.md`).toSorted());
    for (const page of PAGES) expect(read("README.md")).toContain(`(${page})`);
  });

  test(`has at most ${GUIDE_WORDS_MAX} words outside the reference, as wc counts them`, () => {
    const reference: readonly string[] = TOPIC_GROUPS.Reference;
    const guide = TOPICS.filter((topic) => !reference.includes(topic));
    const words = guide.flatMap((topic) => read(pageOf(topic)).match(/\S+/g) ?? []);
    const hint = "Cut repetition, or move details that are only looked up to a reference page";
    expect(words.length, hint).toBeLessThanOrEqual(GUIDE_WORDS_MAX);
  });
});

describe("references", () => {
  test("links lead to files and headings that exist", () => {
    const documents = ["README.md", ...SOURCES.filter((path) => path.endsWith(".md"))];
    const link = /\]\((?<file>[^)#:]*)(?:#(?<anchor>[^)]*))?\)/g;
    const broken = invalid(documents, link, ({ file, anchor }, path) => {
      const target = file ? join(dirname(path), file) : path;
      if (!existsSync(join(ROOT, target))) return false;
      return anchor === undefined || headingsOf(target).map(anchorOf).includes(anchor);
    });
    expect(broken).toEqual([]);
  });

  test("quoted section names are headings of the page that they refer to", () => {
    const section = /"(?<heading>[A-Z][^"]*)" in `shoal help (?<topic>[a-z-]+)`/g;
    const ownSection = /\b(?:[Ss]ee|follow|in) "(?<heading>[A-Z][^"]*)"(?! in `shoal help)/g;
    const broken = [section, ownSection].flatMap((pattern) =>
      invalid(PAGES, pattern, ({ heading = "", topic }, path) =>
        headingsOf(topic === undefined ? path : pageOf(topic)).includes(heading),
      ),
    );
    expect(broken).toEqual([]);
  });

  test("`shoal help` is given a current topic, not an alias", () => {
    const broken = invalid(
      ["README.md", ...SOURCES],
      /shoal help (?<topic>[a-z-]+)/g,
      ({ topic }) => TOPICS.some((it) => it === topic),
    );
    expect(broken).toEqual([]);
  });

  test("comments and design documents name pages that exist", () => {
    const broken = invalid(SOURCES, /manual\/(?<topic>[a-z-]+)\.md/g, ({ topic = "" }) =>
      PAGES.includes(pageOf(topic)),
    );
    expect(broken).toEqual([]);
  });
});
