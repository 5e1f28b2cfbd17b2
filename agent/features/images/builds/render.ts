/** Writes a parsed Dockerfile in its canonical form, for the classic builder or for BuildKit (DESIGN.md). */
import {
  type Dockerfile,
  isUrl,
  type Mount,
  SCRATCH,
  type Source,
  type Step,
} from "./dockerfile.ts";
import { asHereDocument } from "./here-documents.ts";

/** BuildKit applies no .dockerignore to an uploaded archive, so the context is a directory beside the Dockerfile. */
export const CONTEXT_DIR = "context";

export type RenderOptions = {
  /** The engine's name for each image of the file. */
  images: ReadonlyMap<string, string>;
  /** The instructions that start every stage. */
  firstSteps: readonly string[];
  buildKit?: { stack: string; hasHereDocuments: boolean };
};

export function renderDockerfile(file: Dockerfile, options: RenderOptions): string {
  const { images, firstSteps, buildKit } = options;
  const nameOf = (source: Source) =>
    "stage" in source ? `stage-${source.stage}` : (images.get(source.image) ?? SCRATCH);

  const mountFlag = (mount: Mount) => {
    const fields = new Map(mount.fields);
    if (mount.from) fields.set("from", nameOf(mount.from));
    else if (fields.get("type") === "bind")
      fields.set("source", inContext(fields.get("source") ?? ""));
    if (fields.get("type") === "cache")
      fields.set("id", `shoal/${buildKit?.stack}/${fields.get("id") ?? fields.get("target")}`);
    return `--mount=${[...fields].map((field) => field.join("=")).join(",")}`;
  };

  const argumentsOf = ({ keyword, flags, from, rest, list, isScript }: Step) => {
    if (!buildKit) return list ? JSON.stringify(list) : rest;
    if (!list) {
      const mayStartDocument =
        keyword === "RUN" && rest.includes("<<") && buildKit.hasHereDocuments;
      return isScript || mayStartDocument ? asHereDocument(rest) : rest;
    }
    const keepsParents = flags.some((flag) => /^--parents(?:=true)?$/i.test(flag));
    const isInContext = (word: string, index: number) =>
      keyword !== "RUN" && !from && index < list.length - 1 && !(keyword === "ADD" && isUrl(word));
    const words = list.map((word, index) =>
      isInContext(word, index) ? inContext(word, keepsParents) : word,
    );
    return JSON.stringify(words).replaceAll("<<", "\\u003c\\u003c");
  };

  const stages = file.stages.flatMap(({ base, steps }, stage) => [
    `FROM ${nameOf(base)} AS ${nameOf({ stage })}`,
    ...firstSteps,
    ...steps.map((step) =>
      [
        step.keyword,
        ...(step.from ? [`--from=${nameOf(step.from)}`] : []),
        ...step.mounts.map(mountFlag),
        ...step.flags,
        argumentsOf(step),
      ].join(" "),
    ),
  ]);
  return [
    `# escape=${file.escape}`,
    ...file.globalArgs.map((rest) => `ARG ${rest}`),
    ...stages,
    "",
  ].join("\n");
}

/** `COPY --parents` keeps the directories after the first `/./` of a source. */
function inContext(source: string, keepsParents = false): string {
  const path = source.replace(/^(?:\.{0,2}\/)+/, "").replace(/^\.\.$/, ".");
  return `${CONTEXT_DIR}/${keepsParents && !path.includes("/./") ? "./" : ""}${path}`;
}
