/**
 * Project rules that the linter cannot check, applied to tracked files and new files that are not ignored. Each test
 * lists its violations as `file:line: text`.
 */
import { Glob } from "bun";
import { describe, expect, test } from "bun:test";
import { readFileSync, statSync } from "node:fs";
import { dirname, join, normalize } from "node:path";

const ROOT = join(import.meta.dir, "..");

const listed =
  Bun.which("git") === null
    ? undefined
    : Bun.spawnSync(["git", "ls-files", "-co", "--exclude-standard", "-z"], { cwd: ROOT });
// Without git (an unpacked archive), check every file that is not installed or built.
const paths = listed?.success
  ? listed.stdout.toString().split("\0")
  : [...new Glob("**/*").scanSync({ cwd: ROOT, dot: true })].filter(
      (path) => !/^(?:node_modules|dist|\.tools)(?:\/|$)|\.log$/.test(path),
    );
const files = paths.filter((path) => path !== "" && isFile(join(ROOT, path))).toSorted();
const sources = files.filter((path) => /\.tsx?$/.test(path));

function isFile(path: string): boolean {
  // A file that was removed but not yet committed is still listed.
  return statSync(path, { throwIfNoEntry: false })?.isFile() ?? false;
}

const texts = new Map<string, string>();
function text(path: string): string {
  let found = texts.get(path);
  if (found === undefined) {
    found = readFileSync(join(ROOT, path), "utf8");
    texts.set(path, found);
  }
  return found;
}

/** Returns `file:line: text` for each match in the files. */
function matches(paths: readonly string[], pattern: RegExp, read = text): string[] {
  return paths.flatMap((path) =>
    read(path)
      .split("\n")
      .flatMap((line, index) => {
        const match = pattern.exec(line);
        return match ? [`${path}:${index + 1}: ${match[0].trim()}`] : [];
      }),
  );
}

/** Returns a file's text with comments blanked out and line numbers preserved. */
function code(path: string): string {
  return text(path)
    .replaceAll(/\/\*[\s\S]*?\*\//g, (comment) => comment.replaceAll(/[^\n]/g, " "))
    .replaceAll(/(^|[^:"'`\w])\/\/.*$/gm, "$1");
}

const IMPORT =
  /(?:^|\n)\s*(?:import|export)\s[^;"'`]*?from\s+"([^"]+)"|\bimport\(\s*"([^"]+)"\s*\)|(?:^|\n)\s*import\s+"([^"]+)"/g;

function imports(path: string): string[] {
  return [...code(path).matchAll(IMPORT)].map((match) => match[1] ?? match[2] ?? match[3] ?? "");
}

/**
 * Returns import cycles as `a -> b -> a`, at least one for each group of units that depend on each other. `unitOf` maps
 * a file to its unit, such as its folder.
 */
function importCycles(paths: readonly string[], unitOf: (path: string) => string): string[] {
  const graph = new Map<string, Set<string>>();
  for (const path of paths) {
    const unit = unitOf(path);
    const others = graph.getOrInsert(unit, new Set());
    for (const target of imports(path).filter((one) => one.startsWith("."))) {
      others.add(unitOf(join(dirname(path), target)));
    }
    others.delete(unit);
  }
  const visited = new Set<string>();
  const visit = (unit: string, trail: readonly string[]): string[] => {
    if (trail.includes(unit)) return [[...trail.slice(trail.indexOf(unit)), unit].join(" -> ")];
    if (visited.has(unit)) return [];
    visited.add(unit);
    return [...(graph.get(unit) ?? [])].flatMap((other) => visit(other, [...trail, unit]));
  };
  return [...graph.keys()].flatMap((unit) => visit(unit, []));
}

describe("tidy", () => {
  test("git lists the sources", () => {
    expect(sources.length).toBeGreaterThan(20);
  });

  test("the top level is fixed", () => {
    const settings = ["package.json", "package-lock.json", "tsconfig.json", "bunfig.toml"];
    const allowed = [...settings, "README.md", "LICENSE"];
    const folders = ["agent", "core", "net", "scripts", "test"];
    const strangers = files.filter((path) => {
      const [top = ""] = path.split("/");
      if (top.startsWith(".")) return false;
      return path.includes("/") ? !folders.includes(top) : !allowed.includes(top);
    });
    expect(strangers).toEqual([]);
  });

  test("layers: core imports core, net also net, agent also agent; none imports scripts or test", () => {
    const mayImport: Record<string, readonly string[]> = {
      core: ["core"],
      net: ["core", "net"],
      agent: ["agent", "core", "net"],
      scripts: ["agent", "core", "net", "scripts", "test"],
      test: ["agent", "core", "net", "scripts", "test"],
    };
    const wrong = sources.flatMap((path) => {
      const from = path.split("/")[0] ?? "";
      return (
        imports(path)
          .filter((target) => target.startsWith("."))
          .map((target) => normalize(join(dirname(path), target)))
          // The client embeds the installer as text.
          .filter((target) => target !== "scripts/install.sh")
          .filter((target) => !(mayImport[from] ?? []).includes(target.split("/")[0] ?? ""))
          .map((target) => `${path}: imports ${target}`)
      );
    });
    expect(wrong).toEqual([]);
  });

  // Each may import only those before it. A new folder needs its place here and in agent/DESIGN.md.
  const agentLayers = [
    "platform",
    "specs",
    "runtime",
    "manager",
    "features/images",
    "features/deploy",
    "features/import",
    "features/volumes",
    "features/maintenance",
    "features/ingress",
    "features/monitoring",
    "node",
    "api",
    "manual",
    "client",
  ];
  const layerOf = (path: string) =>
    agentLayers.findIndex((layer) => path.startsWith(`agent/${layer}/`));

  test("every folder of agent is in a layer, and test/agent mirrors them", () => {
    const nested = files.filter((path) => /^(?:test\/)?agent\/(?!compatibility\/).+\//.test(path));
    expect(nested.filter((path) => layerOf(path.replace(/^test\//, "")) < 0)).toEqual([]);
  });

  test("a layer of agent imports only the layers below it, and only main.ts imports the client", () => {
    const top = agentLayers.length - 1;
    const entryLayer = (path: string) => (path === "agent/main.ts" ? top : top - 1);
    const rankOf = (path: string) => (layerOf(path) < 0 ? entryLayer(path) : layerOf(path));
    const wrong = sources
      .filter((path) => path.startsWith("agent/"))
      .flatMap((path) =>
        imports(path)
          .filter((target) => target.startsWith("."))
          .map((target) => join(dirname(path), target))
          .filter((target) => target.startsWith("agent/") && rankOf(target) > rankOf(path))
          .map((target) => `${path}: imports ${target}`),
      );
    expect(wrong).toEqual([]);
  });

  test("folders have no import cycles", () => {
    const product = sources.filter((path) => /^(?:agent|core|net)\//.test(path));
    expect(importCycles(product, dirname)).toEqual([]);
  });

  test("files have no import cycles, counting type imports and dynamic imports", () => {
    expect(importCycles(sources, (path) => path)).toEqual([]);
  });

  test("relative imports name an existing file with its extension", () => {
    const wrong = sources.flatMap((path) =>
      imports(path)
        .filter((target) => target.startsWith("."))
        .filter((target) => !isFile(join(ROOT, dirname(path), target)))
        .map((target) => `${path}: imports ${target}`),
    );
    expect(wrong).toEqual([]);
  });

  // core must be deterministic: the simulator runs it with a virtual clock, and all replicas must compute the same
  // state.
  const isShell = (path: string) => /\/(?:worker|worker-[^/]*|sqlite-[^/]*)\.ts$/.test(path);
  const threads = [
    "core/threads/worker-server.ts",
    "core/threads/crash.ts",
    "core/threads/heap-trimmer.ts",
  ];
  const pure = sources.filter(
    (path) => path.startsWith("core/") && !isShell(path) && !threads.includes(path),
  );

  test("core imports no runtime outside of its worker shells", () => {
    const wrong = pure.flatMap((path) =>
      imports(path)
        .filter((target) => /^(?:bun|bun:.*|node:.*)$/.test(target))
        .map((target) => `${path}: imports ${target}`),
    );
    expect(wrong).toEqual([]);
  });

  test("core uses no clock, timer or randomness outside its worker shells", () => {
    const impure =
      /\bDate\b|\bset(?:Timeout|Interval|Immediate)\s*\(|\bMath\.random\b|\bperformance\b|\brandomUUID\b|\bgetRandomValues\b|\bfetch\s*\(|\bprocess\.|\bBun\.|\blocaleCompare\b/;
    expect(matches(pure, impure, code)).toEqual([]);
  });

  test("nothing is exported by default", () => {
    expect(matches(sources, /^export default\b/, code)).toEqual([]);
  });

  // Use instead: again, repair, peer discovery, Swarm, NAT tunnel, CPU, in flight, continues, reachable, timeout, cron.
  test("comments and documents use standard terms", () => {
    const terms =
      "anew|mend(?:s|ed|ing)?|whereabouts|stock|passage|processors?|under way|goes on|in reach|patience|jobs at times";
    // A term in code quotes or in a path is a released name, which has to stay.
    const word = `(?<![\\w\`/."-])(?:${terms})(?![\\w\`/"-])`;
    const product = sources.filter((path) => /^(?:agent|core|net)\//.test(path));
    expect(matches(product, new RegExp(`^\\s*(?://|/?\\*).*${word}`, "i"))).toEqual([]);
    const documents = files.filter((path) => path.endsWith(".md"));
    expect(matches(documents, new RegExp(word, "i"))).toEqual([]);
  });

  test("every to-do comment references an issue", () => {
    const comment = /(?:\/\/|\/\*|^\s*\*).*\b(?:TODO(?!\(#\d+\))|FIXME|XXX)\b.*/;
    expect(matches(sources, comment)).toEqual([]);
  });

  test("no test uses .only", () => {
    const paths = sources.filter((path) => path !== "test/tidy.test.ts");
    expect(matches(paths, /\b(?:test|describe|it)\.only\b/, code)).toEqual([]);
  });

  test("no test sets its own timeout; test/preload.ts sets the shared one", () => {
    const paths = sources.filter((path) => path.endsWith(".test.ts"));
    expect(matches(paths, /^\s*\}, \d[\d_]{3,}\);$/, code)).toEqual([]);
  });

  // Biome wraps code at 100 columns. Long strings stay on one line, so that they can be searched for.
  test("comments and shell scripts have at most 120 columns", () => {
    expect(matches(sources, /^\s*(?:\/\/|\/\*|\*).{119,}/)).toEqual([]);
    const scripts = files.filter((path) => path.endsWith(".sh"));
    expect(matches(scripts, /^.{121,}/)).toEqual([]);
  });

  // The formatter guarantees the indentation, so a function ends at the next closing brace with the same indent.
  test("no function of agent, core and net is longer than 160 lines", () => {
    const linesMax = 160;
    const paths = sources.filter((path) => /^(?:agent|core|net)\//.test(path));
    const long = paths.flatMap((path) => {
      const lines = text(path).split("\n");
      return lines.flatMap((line, index) => {
        const indent = /^( *)(?:.*\bfunction\b.*|\).*|.*=>) \{$/.exec(line)?.[1];
        if (indent === undefined) return [];
        const lineCount = lines.slice(index).findIndex((each) => each.startsWith(`${indent}}`)) + 1;
        return lineCount > linesMax ? [`${path}:${index + 1}: ${lineCount} lines`] : [];
      });
    });
    expect(long).toEqual([]);
  });

  // A short function's name is usually documentation enough.
  test("exported functions of core and net longer than five lines are documented", () => {
    const paths = sources.filter((path) => /^(?:core|net)\//.test(path));
    const bare = paths.flatMap((path) => {
      const lines = text(path).split("\n");
      return lines.flatMap((line, index) => {
        const name = /^export (?:async )?function\*? (\w+)/.exec(line)?.[1];
        if (name === undefined) return [];
        const before = (lines[index - 1] ?? "").trimEnd();
        // Overload signatures share the first signature's comment.
        const isOverload = before.startsWith(line.slice(0, line.indexOf(name) + name.length));
        const lineCount = lines.slice(index).findIndex((each) => each === "}") + 1;
        const isBare = !before.endsWith("*/") && !isOverload && lineCount > 5;
        return isBare ? [`${path}:${index + 1}: ${name}() has ${lineCount} lines`] : [];
      });
    });
    expect(bare).toEqual([]);
  });

  test("no file names a path of a developer's machine or the address of a package registry", () => {
    // The brackets keep this file from matching its own pattern.
    const forbidden = /\/wor[k]\/|\/home\/[a-z]|npmj[s]\.(?:org|com)|deb\.debia[n]\.org/;
    const paths = files.filter((path) => !/\.(?:png|ico|tar|gz|db)$/.test(path));
    expect(matches(paths, forbidden)).toEqual([]);
  });

  test("the lock file pins every package by its hash, and names no address", () => {
    expect(files).toContain("package-lock.json");
    expect(matches(["package-lock.json"], /https?:.*/)).toEqual([]);
    const { packages } = JSON.parse(text("package-lock.json")) as {
      packages: Record<string, { integrity?: string }>;
    };
    const places = Object.keys(packages).filter((place) => place !== "");
    expect(places.filter((place) => packages[place]?.integrity === undefined)).toEqual([]);
  });

  test("scripts for the shell can be run and stop at the first error", () => {
    const scripts = [...files.filter((path) => path.endsWith(".sh")), ".ci/run"];
    const wrong = scripts.filter((path) => {
      const mode = statSync(join(ROOT, path)).mode & 0o111;
      return mode === 0 || !/^set -e/m.test(text(path));
    });
    expect(wrong).toEqual([]);
  });
});
