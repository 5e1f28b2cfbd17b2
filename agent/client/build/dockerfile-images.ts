/**
 * Lists the images that a Dockerfile uses, for any builder. Unlike the manager's parser, it rejects nothing, because
 * the builder reports what is wrong with the file.
 *
 * Source: Docker's Dockerfile reference.
 */
import { parseArgInstruction } from "../../features/images/builds/dockerfile-args.ts";
import { joinLines, platformArgs } from "../../features/images/builds/dockerfile.ts";
import { hereDocumentsIn } from "../../features/images/builds/here-documents.ts";
import { interpolate } from "../../specs/stacks/compose/interpolate.ts";

/** Stands for the rest of a name, from an expansion that only the builder can evaluate. */
export const UNKNOWN_REST = "\0";

/** `platform` is the one for which the builder looks the image up. */
export type ImageUse = { name: string; platform: string };

export type ScanOptions = {
  args: Record<string, string>;
  target?: string | undefined;
  platform: string;
  builderPlatform: string;
  /** BuildKit skips the stages that the target does not need. The classic builder runs all stages up to it. */
  skipsUnusedStages: boolean;
};

type Stage = { name: string | undefined; base: ImageUse; sources: string[] };

const VALUE_LENGTH_MAX = 4_096;

export function imagesUsedBy(text: string, options: ScanOptions): ImageUse[] {
  const stages = readStages(text, options);
  const indexes = new Map(stages.map(({ name }, index) => [name, index] as const).reverse());
  const indexOf = (name: string) => indexes.get(name.toLowerCase()) ?? -1;
  const target = options.target === undefined ? stages.length - 1 : indexOf(options.target);
  const needed = new Set(
    options.skipsUnusedStages ? [target] : [...stages.keys()].slice(0, target + 1),
  );
  const images: ImageUse[] = [];
  for (const index of needed) {
    const stage = stages[index];
    if (!stage) continue;
    const add = (use: ImageUse, other: number) => {
      if (other >= 0 && other < index) needed.add(other);
      else images.push(use);
    };
    add(stage.base, indexOf(stage.base.name));
    for (const name of stage.sources) {
      const other = /^\d+$/.test(name) ? Number(name) : indexOf(name);
      // Only BuildKit can copy from a later stage.
      if (other > index && options.skipsUnusedStages) needed.add(other);
      else add({ name, platform: options.platform }, other);
    }
  }
  return images.filter(({ name }) => name !== "scratch");
}

function readStages(text: string, { args, platform, builderPlatform }: ScanOptions): Stage[] {
  const variables = new Map([
    ...Object.entries(platformArgs(platform)),
    ...Object.entries(platformArgs(builderPlatform)).filter(([name]) => name.startsWith("BUILD")),
  ]);
  const expand = (word: string) => {
    const bare = word.replaceAll(/["']/g, "");
    const result = interpolate(bare, (name) => variables.get(name), {
      lengthMax: VALUE_LENGTH_MAX,
      isProject: true,
    });
    return "text" in result ? result.text : bare.replace(/\$.*/, UNKNOWN_REST);
  };
  const stages: Stage[] = [];
  for (const line of instructionsOf(text)) {
    const [, keyword = "", flags = "", rest = ""] =
      /^(?:ONBUILD\s+)?(\w+)\s+((?:--[^\s"]*(?:"[^"]*"[^\s"]*)*\s+)*)(.*)$/is.exec(line) ?? [];
    const values = (pattern: RegExp) =>
      [...flags.replaceAll(/["']/g, "").matchAll(pattern)].map(([value]) => expand(value));
    const stage = stages.at(-1);
    if (/^FROM$/i.test(keyword)) {
      const [image = "", , name] = rest.split(/\s+/);
      const [written] = values(/(?<=--platform=)\S+/g);
      const base = { name: expand(image), platform: written || platform };
      stages.push({ name: name?.toLowerCase(), base, sources: [] });
    } else if (stage) stage.sources.push(...values(/(?<=(?:--|--mount=|,)from=)[^\s,]+/gi));
    else if (/^ARG$/i.test(keyword)) {
      for (const [name, fallback] of parseArgInstruction(rest)) {
        const value = Object.hasOwn(args, name) ? args[name] : fallback && expand(fallback);
        if (value !== undefined) variables.set(name, value);
      }
    }
  }
  return stages;
}

/** Yields each instruction as one line, without the contents of its here-documents. */
function* instructionsOf(text: string): Generator<string> {
  const escape = /^(?:#\s*\w+\s*=.*\r?\n)*#\s*escape\s*=\s*`/i.test(text) ? "`" : "\\";
  const lines = text.split("\n");
  const lastIndexes = new Map(lines.map((line, index) => [line.trim(), index]));
  for (let next = 0; ;) {
    const [instruction] = joinLines(lines, escape, next);
    if (!instruction) return;
    const { line, lastNumber } = instruction;
    yield line;
    next = lastNumber;
    for (const { end } of /^(?:ONBUILD\s+)?(?:RUN|COPY|ADD)\s/i.test(line)
      ? hereDocumentsIn(line)
      : []) {
      if ((lastIndexes.get(end) ?? -1) < next) continue;
      while (lines[next]?.trim() !== end) next++;
      next++;
    }
  }
}
