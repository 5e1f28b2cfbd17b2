/**
 * Parses a Dockerfile for the engine's classic builder, and writes it out again in a canonical form. The engine gets
 * only that form, so it cannot read an instruction differently from the checks here (DESIGN.md).
 *
 * Source: Docker's Dockerfile reference.
 */
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { expandArguments, parseArgInstruction } from "./dockerfile-args.ts";
import { basePlatform } from "./platform-name.ts";

/** An image by name, or an earlier stage by index. */
export type Source = { image: string } | { stage: number };

type Step = { keyword: string; flags: string[]; from?: Source; rest: string };
type Stage = { name?: string; base: Source; steps: Step[] };

export type Dockerfile = { escape: string; globalArgs: string[]; stages: Stage[] };

export type DockerfileOptions = {
  args: Record<string, string>;
  target?: string | undefined;
  /** The node's platform, such as `linux/amd64`. */
  platform: string;
  /** Whether the user may use instructions that make the engine itself download a URL. */
  isAdmin: boolean;
};

const SCRATCH = "scratch";
const GLOBAL_ARGS_MAX = 1_000;
const KEYWORDS = new Set(
  "ADD ARG CMD COPY ENTRYPOINT ENV EXPOSE FROM HEALTHCHECK LABEL MAINTAINER ONBUILD RUN SHELL STOPSIGNAL USER VOLUME WORKDIR".split(
    " ",
  ),
);
/** The flags that the classic builder knows, for the instructions that have more of them in BuildKit. */
const CLASSIC_FLAGS: Record<string, readonly string[]> = {
  ADD: ["chown"],
  COPY: ["chown", "from"],
  FROM: ["platform"],
  RUN: [],
};
const SHELL_TOKEN =
  /\\.|"(?:\\.|[^"\\])*"|'[^']*'|\(\(?|\)|(?<=^|\s)\d?<<-?("[^"]*"|'[^']*'|\\?[A-Za-z_][\w.-]*)/g;
const STANDARD_SYNTAX = /^(?:docker\.io\/)?docker\/dockerfile(?:-upstream)?(?:[:@]|$)/;
export const NEEDS_BUILDKIT =
  "needs BuildKit, and builds on a node use the classic builder. Remove it, or build on a machine with Docker and buildx";

/**
 * Parses the stages up to the target.
 * @throws {ClusterError} with code `invalid-argument` if a node cannot build the file, or `forbidden` if only an admin
 * may build it.
 */
export function parseDockerfile(text: string, options: DockerfileOptions): Dockerfile {
  const lines = text.replace(/^\uFEFF/, "").split("\n");
  const file: Dockerfile = { escape: readDirectives(lines), globalArgs: [], stages: [] };
  const variables = new Map(Object.entries(platformArgs(options.platform)));
  const stageNames = new Map<string, number>();
  const target = options.target?.toLowerCase();
  const sourceOf = (name: string): Source => {
    const stage = stageNames.get(name.toLowerCase());
    return stage === undefined ? { image: name } : { stage };
  };

  const addStage = (flags: Map<string, string>, rest: string) => {
    const expand = (word: string) => expandArguments(word, variables);
    const [base = "", as, name, ...extra] = rest.split(/\s+/);
    if (extra.length > 0 || (as !== undefined && (as.toUpperCase() !== "AS" || !name))) {
      throw invalid("expected FROM IMAGE [AS NAME]");
    }
    const platform = expand(flags.get("platform") ?? "") || options.platform;
    if (basePlatform(platform) !== options.platform) {
      throw invalid(
        `FROM asks for ${platform}, but the node is ${options.platform}. Build on a machine with Docker and buildx`,
      );
    }
    const image = expand(base);
    if (image === "") throw invalid(`the image name ${base} is empty; set its build argument`);
    const stage: Stage = { base: sourceOf(image), steps: [] };
    if (name !== undefined) {
      stage.name = name.toLowerCase();
      stageNames.set(stage.name, file.stages.length);
    }
    file.stages.push(stage);
  };

  for (const { line, number } of joinLines(lines, file.escape)) {
    try {
      const { keyword, flags, rest } = splitInstruction(line, file.escape);
      const stage = file.stages.at(-1);
      if (keyword === "FROM") {
        if (target !== undefined && stage?.name === target) break;
        addStage(flags, rest);
      } else if (stage) {
        const from = flags.get("from");
        flags.delete("from");
        if (/^\d+$/.test(from ?? "") && Number(from) >= file.stages.length - 1) {
          throw invalid(`COPY --from=${from} does not name an earlier stage`);
        }
        stage.steps.push({
          keyword,
          flags: [...flags].map(([name, value]) => `--${name}=${value}`),
          ...(from === undefined
            ? {}
            : { from: /^\d+$/.test(from) ? { stage: Number(from) } : sourceOf(from) }),
          rest: checkArguments(keyword, rest, options.isAdmin),
        });
      } else if (keyword === "ARG") {
        file.globalArgs.push(rest);
        for (const [name, fallback] of parseArgInstruction(rest)) {
          const given = Object.hasOwn(options.args, name) ? options.args[name] : undefined;
          const value =
            given ?? (fallback === undefined ? undefined : expandArguments(fallback, variables));
          if (value !== undefined) variables.set(name, value);
          if (variables.size > GLOBAL_ARGS_MAX)
            throw invalid(`more than ${GLOBAL_ARGS_MAX} arguments come before FROM`);
        }
      } else throw invalid(`${keyword} comes before the first FROM`);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      throw new ClusterError(error.code, `Dockerfile line ${number}: ${error.message}`);
    }
  }
  if (file.stages.length === 0) throw invalid("The Dockerfile has no FROM instruction");
  if (target !== undefined && file.stages.at(-1)?.name !== target) {
    throw invalid(`The Dockerfile has no stage named ${JSON.stringify(options.target)}`);
  }
  return file;
}

/** Returns the images that `FROM` and `COPY --from` name. */
export function imagesOf({ stages }: Dockerfile): string[] {
  const sources = stages.flatMap(({ base, steps }) => [
    base,
    ...steps.flatMap(({ from }) => from ?? []),
  ]);
  return [
    ...new Set(
      sources.flatMap((source) =>
        "image" in source && source.image !== SCRATCH ? source.image : [],
      ),
    ),
  ];
}

/** Returns the platform arguments that BuildKit predefines and the file declares. The classic builder lacks them. */
export function declaredPlatformArgs(file: Dockerfile, platform: string): Record<string, string> {
  const steps = file.stages
    .flatMap((stage) => stage.steps)
    .filter(({ keyword }) => keyword === "ARG");
  const declarations = [...file.globalArgs, ...steps.map(({ rest }) => rest)];
  const declared = new Set(declarations.flatMap(parseArgInstruction).map(([name]) => name));
  return Object.fromEntries(
    Object.entries(platformArgs(platform)).filter(([name]) => declared.has(name)),
  );
}

/** Writes the file with one instruction per line. Images become their IDs, and each stage starts with `firstStep`. */
export function renderDockerfile(
  file: Dockerfile,
  imageIds: ReadonlyMap<string, string>,
  firstStep: string,
): string {
  const nameOf = (source: Source) =>
    "stage" in source ? `stage-${source.stage}` : (imageIds.get(source.image) ?? SCRATCH);
  const stages = file.stages.flatMap(({ base, steps }, stage) => [
    `FROM ${nameOf(base)} AS ${nameOf({ stage })}`,
    firstStep,
    ...steps.map(({ keyword, flags, from, rest }) =>
      [keyword, ...(from ? [`--from=${nameOf(from)}`] : []), ...flags, rest].join(" "),
    ),
  ]);
  return [
    `# escape=${file.escape}`,
    ...file.globalArgs.map((rest) => `ARG ${rest}`),
    ...stages,
    "",
  ].join("\n");
}

export function platformArgs(platform: string): Record<string, string> {
  const [OS = "", ARCH = ""] = platform.split("/");
  const values = Object.entries({ PLATFORM: platform, OS, ARCH, VARIANT: "" });
  return Object.fromEntries(
    ["BUILD", "TARGET"].flatMap((side) => values.map(([name, value]) => [side + name, value])),
  );
}

/** Checks the parser directives at the top of the file, and returns the escape character. */
function readDirectives(lines: readonly string[]): string {
  let escape = "\\";
  for (const line of lines) {
    const [, name, value = ""] =
      /^#\s*(syntax|escape|check)\s*=\s*(\S.*)$/is.exec(line.trim()) ?? [];
    if (name === undefined) break;
    if (name.toLowerCase() === "escape") escape = value;
    if (name.toLowerCase() === "syntax" && !STANDARD_SYNTAX.test(value)) {
      throw invalid(`The Dockerfile's syntax directive ${NEEDS_BUILDKIT}`);
    }
  }
  if (escape !== "\\" && escape !== "`")
    throw invalid("The Dockerfile's escape directive must be \\ or `");
  return escape;
}

/** Drops comments and empty lines, and joins continued lines. The numbers are those of the first and last line. */
export function* joinLines(
  lines: readonly string[],
  escape: string,
  start = 0,
): Generator<{ line: string; number: number; lastNumber: number }> {
  let parts: string[] = [];
  let number = 0;
  for (let index = start; index < lines.length; index++) {
    const line = lines[index] ?? "";
    if (line.trim() === "" || line.trimStart().startsWith("#")) continue;
    if (parts.length === 0) number = index + 1;
    const isContinued = line.trimEnd().endsWith(escape);
    parts.push(isContinued ? line.trimEnd().slice(0, -1) : line);
    if (isContinued) continue;
    yield { line: parts.join("").trim(), number, lastNumber: index + 1 };
    parts = [];
  }
  if (parts.length > 0) yield { line: parts.join("").trim(), number, lastNumber: lines.length };
}

function splitInstruction(line: string, escape: string) {
  const [first = ""] = line.split(/\s/, 1);
  const keyword = /^[a-z]+$/i.test(first) ? first.toUpperCase() : "";
  if (!KEYWORDS.has(keyword))
    throw invalid(`unknown instruction ${JSON.stringify(first.slice(0, 40))}`);
  if (line.endsWith(escape)) throw invalid(`the instruction ends with ${escape}`);
  let rest = line.slice(first.length).trimStart();
  const flags = new Map<string, string>();
  const known = CLASSIC_FLAGS[keyword];
  while (known && rest.startsWith("--")) {
    const [word = ""] = rest.split(/\s/, 1);
    const [name = ""] = word.slice(2).split("=", 1);
    if (!known.includes(name)) throw invalid(`${keyword} --${name} ${NEEDS_BUILDKIT}`);
    const value = word.slice(name.length + 3).replaceAll(/["']/g, "");
    if (!/^[\w${}:.@/+-]+$/.test(value))
      throw invalid(`${keyword} has an invalid value for --${name}`);
    flags.set(name, value);
    rest = rest.slice(word.length).trimStart();
  }
  return { keyword, flags, rest };
}

/** Returns an instruction's arguments in their canonical form. */
function checkArguments(keyword: string, rest: string, isAdmin: boolean): string {
  if (keyword === "ONBUILD" && !isAdmin) {
    throw adminOnly("ONBUILD", "Put the instruction in the stage that needs it");
  }
  if (keyword !== "RUN" && keyword !== "COPY" && keyword !== "ADD") return rest;
  const list = jsonList(rest);
  // Newer classic builders accept a here-document and silently drop its lines.
  if (!list && hereDocumentsIn(rest).length > 0)
    throw invalid(`a here-document (<<) ${NEEDS_BUILDKIT}`);
  if (keyword === "RUN") return rest;
  const paths = list ?? rest.split(/[ \t\v\f\r]+/);
  // Every URL has a colon. A variable could supply one.
  if (keyword === "ADD" && !isAdmin && paths.slice(0, -1).some((path) => /[:$]/.test(path))) {
    throw adminOnly(
      "ADD with a URL or a variable as its source",
      "The engine would download it from the host's network. Use COPY, or RUN with curl or wget",
    );
  }
  return JSON.stringify(paths);
}

/** Returns the words that end an instruction's here-documents. In quotes and in arithmetic, `<<` starts none. */
export function hereDocumentsIn(text: string): string[] {
  const ends: string[] = [];
  let arithmeticDepth = 0;
  for (const [token, end] of text.matchAll(SHELL_TOKEN)) {
    if (token === "((" || (token === "(" && arithmeticDepth > 0)) arithmeticDepth += token.length;
    else if (token === ")") arithmeticDepth = Math.max(0, arithmeticDepth - 1);
    else if (end !== undefined && arithmeticDepth === 0) ends.push(end.replaceAll(/["'\\]/g, ""));
  }
  return ends;
}

function jsonList(text: string): string[] | undefined {
  if (!text.startsWith("[")) return undefined;
  // As in Docker, text that is not JSON is the shell form.
  const list = parseJson(text) as unknown[] | undefined;
  return list?.every((item) => typeof item === "string") ? list : undefined;
}

export function adminOnly(subject: string, remedy: string): ClusterError {
  return new ClusterError(
    "forbidden",
    `${subject} requires the admin role in a build on a node. ${remedy}, or build on a machine with Docker`,
  );
}
