/**
 * Parses and checks a Dockerfile. The engine gets only the canonical form that render.ts writes, so it cannot read an
 * instruction differently from the checks here (DESIGN.md).
 *
 * Source: Docker's Dockerfile reference.
 */
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { expandArguments, parseArgInstruction } from "./dockerfile-args.ts";
import {
  copyArguments,
  type HereDocument,
  readHereDocuments,
  requirePlainWords,
  scriptOf,
} from "./here-documents.ts";
import { basePlatform } from "./platform-name.ts";

/** An image by name, or an earlier stage by index. */
export type Source = { image: string } | { stage: number };

/** A `RUN --mount`. Its fields have their canonical names, and always include `type` and `target`. */
export type Mount = { fields: ReadonlyMap<string, string>; from?: Source };

export type Step = {
  keyword: string;
  flags: string[];
  from?: Source;
  mounts: Mount[];
  /** The arguments. They have several lines only if the instruction has a here-document. */
  rest: string;
  /** Replaces `rest`: the paths of COPY and ADD, or the command of a RUN in the exec form. */
  list?: string[];
  /** Whether `rest` is the script of a RUN with a here-document. */
  isScript?: boolean;
};
type Stage = { name?: string; base: Source; steps: Step[] };

export type Dockerfile = {
  escape: string;
  globalArgs: string[];
  stages: Stage[];
  needsBuildKit: boolean;
  /** Whether the engine reads here-documents. */
  hasHereDocuments: boolean;
};

export type DockerfileOptions = {
  args: Record<string, string>;
  target?: string | undefined;
  /** The node's platform, such as `linux/amd64`. */
  platform: string;
  /** Whether the user may use instructions that make the engine itself download a URL. */
  isAdmin: boolean;
  /** The version of the node's engine, which a client does not know. */
  engineVersion?: string;
};

export const SCRATCH = "scratch";
const GLOBAL_ARGS_MAX = 1_000;
const KEYWORDS = new Set(
  "ADD ARG CMD COPY ENTRYPOINT ENV EXPOSE FROM HEALTHCHECK LABEL MAINTAINER ONBUILD RUN SHELL STOPSIGNAL USER VOLUME WORKDIR".split(
    " ",
  ),
);
const CLASSIC_FLAGS: Record<string, readonly string[]> = {
  ADD: ["chown"],
  COPY: ["chown", "from"],
  FROM: ["platform"],
  RUN: [],
};
/** Other flags would give a step privileges or devices. */
const BUILDKIT_FLAGS: Record<string, readonly string[]> = {
  ADD: ["checksum", "chmod", "exclude", "keep-git-dir", "link", "unpack"],
  COPY: ["chmod", "exclude", "link", "parents"],
  RUN: ["mount", "network"],
};
const BOOLEAN_FLAGS = ["keep-git-dir", "link", "parents", "unpack"];
const MOUNT_TYPES = ["bind", "cache", "tmpfs"];
const MOUNT_FIELDS =
  "from gid id mode readonly readwrite ro rw sharing size source target type uid".split(" ");
const MOUNT_ALIASES = new Map([
  ["src", "source"],
  ["dst", "target"],
  ["destination", "target"],
]);
/** The first engine whose BuildKit has here-documents, `--link` and `--network`. */
const MODERN_ENGINE = 23;
const STANDARD_SYNTAX = /^(?:docker\.io\/)?docker\/dockerfile(?:-upstream)?(?:[:@]|$)/;
export const NOT_ON_NODES =
  "is not available in a build on a node. Remove it, or build on a machine with Docker and buildx";
export const ONBUILD_WITH_BUILDKIT =
  "cannot be combined with features of BuildKit in a build on a node. Remove either, or build on a machine with Docker and buildx";

/**
 * Parses the stages up to the target.
 * @throws {ClusterError} with code `invalid-argument` if a node cannot build the file, or `forbidden` if only an admin
 * may build it.
 */
export function parseDockerfile(text: string, options: DockerfileOptions): Dockerfile {
  const lines = text.replace(/^\uFEFF/, "").split("\n");
  const isOld = Number.parseInt(options.engineVersion ?? "", 10) < MODERN_ENGINE;
  const file: Dockerfile = {
    escape: readDirectives(lines),
    globalArgs: [],
    stages: [],
    needsBuildKit: false,
    hasHereDocuments: !isOld,
  };
  const variables = new Map(Object.entries(platformArgs(options.platform)));
  const stageNames = new Map<string, number>();
  const target = options.target?.toLowerCase();
  const sourceOf = (name: string): Source => {
    const stage = stageNames.get(name.toLowerCase());
    return stage === undefined ? { image: name } : { stage };
  };

  const stepSourceOf = (name: string): Source => {
    if (!/^\d+$/.test(name)) return sourceOf(name);
    if (Number(name) < file.stages.length - 1) return { stage: Number(name) };
    throw invalid(`from=${name} does not name an earlier stage`);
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

  for (let next = 0; ;) {
    const [joined] = joinLines(lines, file.escape, next);
    if (!joined) break;
    const { line, number } = joined;
    next = joined.lastNumber;
    try {
      const instruction = splitInstruction(line, file.escape);
      const { keyword, flags, rest } = instruction;
      const stage = file.stages.at(-1);
      if (keyword === "FROM") {
        if (target !== undefined && stage?.name === target) break;
        addStage(new Map(flags), rest);
      } else if (stage) {
        let documents: HereDocument[] = [];
        if (keyword in BUILDKIT_FLAGS && !jsonList(rest))
          ({ documents, next } = readHereDocuments(rest, lines, next));
        const [modern] = flags.find(([name]) => name === "link" || name === "network") ?? [];
        if (isOld && (modern !== undefined || documents.length > 0)) {
          throw invalid(
            `${modern ? `${keyword} --${modern}` : "a here-document (<<)"} needs Docker Engine ${MODERN_ENGINE}, and the manager has ${options.engineVersion}. Upgrade its engine, or build on a machine with Docker and buildx`,
          );
        }
        file.needsBuildKit ||=
          documents.length > 0 || flags.some(([name]) => BUILDKIT_FLAGS[keyword]?.includes(name));
        stage.steps.push(parseStep(instruction, documents, stepSourceOf, options.isAdmin));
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
  if (file.needsBuildKit) checkForBuildKit(file.stages.flatMap(({ steps }) => steps));
  return file;
}

/** BuildKit gets the context under another path, so every source in the context must be known. */
function checkForBuildKit(steps: readonly Step[]): void {
  for (const { keyword, list = [] } of steps) {
    if (keyword === "ONBUILD") throw invalid(`ONBUILD ${ONBUILD_WITH_BUILDKIT}`);
    const source = list.slice(0, -1).find((path) => /^["']?\$/.test(path));
    if (keyword !== "ADD" || source === undefined) continue;
    throw invalid(
      `A build on a node cannot tell whether ADD ${source} names a file or a URL. Start it with ./ or with the URL's scheme`,
    );
  }
}

export function isUrl(source: string): boolean {
  return /^["']?(?:[a-z]+:\/\/|[\w.-]+@[\w.-]+:)/.test(source);
}

/** Returns the images that `FROM`, `COPY --from` and `RUN --mount` name. */
export function imagesOf({ stages }: Dockerfile): string[] {
  const sources = stages.flatMap(({ base, steps }) => [
    base,
    ...steps.flatMap((step) => [step, ...step.mounts]).flatMap(({ from }) => from ?? []),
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
      throw invalid(`The Dockerfile's syntax directive ${NOT_ON_NODES}`);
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
  const flags: [name: string, value: string][] = [];
  const known = CLASSIC_FLAGS[keyword];
  while (known && rest.startsWith("--")) {
    const [word = ""] = rest.split(/\s/, 1);
    const [name = ""] = word.slice(2).split("=", 1);
    if (!known.includes(name) && !BUILDKIT_FLAGS[keyword]?.includes(name))
      throw invalid(`${keyword} --${name} ${NOT_ON_NODES}`);
    const isBare = word === `--${name}` && BOOLEAN_FLAGS.includes(name);
    const value = isBare ? "true" : word.slice(name.length + 3).replaceAll(/["']/g, "");
    if (!/^[\w${}:.@/+*?!~=,-]+$/.test(value))
      throw invalid(`${keyword} has an invalid value for --${name}`);
    flags.push([name, value]);
    rest = rest.slice(word.length).trimStart();
  }
  // Go takes U+0085 for a space, and so could find a flag after it.
  if (keyword === "RUN" && rest.startsWith("\u0085")) throw invalid("RUN starts with U+0085");
  return { keyword, flags, rest };
}

function parseStep(
  { keyword, flags, rest }: ReturnType<typeof splitInstruction>,
  documents: readonly HereDocument[],
  sourceOf: (name: string) => Source,
  isAdmin: boolean,
): Step {
  if (keyword === "ONBUILD" && !isAdmin)
    throw adminOnly("ONBUILD", "Put the instruction in the stage that needs it");
  const step: Step = { keyword, flags: [], mounts: [], rest };
  for (const [name, value] of flags) {
    if (name === "network" && value !== "none" && value !== "default" && !isAdmin)
      throw adminOnly(`RUN --network=${value}`, "Remove the flag");
    if (name === "from") step.from = sourceOf(value);
    else if (name === "mount") step.mounts.push(parseMount(value, sourceOf));
    else step.flags.push(`--${name}=${value}`);
  }
  if (!(keyword in BUILDKIT_FLAGS)) return step;
  const list = jsonList(rest);
  if (documents.length > 0 || (keyword === "RUN" && !list && rest.includes("<<")))
    requirePlainWords(flags.map(([, value]) => value));
  if (documents.length > 0) {
    return keyword === "RUN"
      ? { ...step, rest: scriptOf(rest, documents), isScript: true }
      : { ...step, rest: copyArguments(rest, documents) };
  }
  if (keyword === "RUN") return list ? { ...step, list } : step;
  const paths = list ?? rest.split(/[ \t\v\f\r]+/);
  // Every URL has a colon. A variable could supply one.
  if (keyword === "ADD" && !isAdmin && paths.slice(0, -1).some((path) => /[:$]/.test(path))) {
    throw adminOnly(
      "ADD with a URL or a variable as its source",
      "The engine would download it from the host's network. Use COPY, or RUN with curl or wget",
    );
  }
  return { ...step, list: paths };
}

function parseMount(text: string, sourceOf: (name: string) => Source): Mount {
  const fields = new Map([["type", "bind"]]);
  for (const field of text.split(",")) {
    const [written = "", ...value] = field.split("=");
    const name = MOUNT_ALIASES.get(written.toLowerCase()) ?? written.toLowerCase();
    fields.set(name, value.length > 0 ? value.join("=") : "true");
  }
  const [type = "", from] = [fields.get("type"), fields.get("from")];
  if (!MOUNT_TYPES.includes(type)) throw invalid(`RUN --mount=type=${type} ${NOT_ON_NODES}`);
  const unknown = fields.keys().find((name) => !MOUNT_FIELDS.includes(name));
  if (unknown !== undefined) throw invalid(`RUN --mount has no option ${JSON.stringify(unknown)}`);
  if (!fields.has("target")) throw invalid("RUN --mount needs a target");
  fields.delete("from");
  return from ? { fields, from: sourceOf(from) } : { fields };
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
