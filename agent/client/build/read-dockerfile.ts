/** Finds and reads the Dockerfile of a build whose context is a directory. */
import { join, resolve } from "node:path";
import { decodeLoosely } from "../../platform/host/text-file.ts";
import type { BuildSpec } from "../../specs/stacks/compose/build-spec.ts";
import { readOptionalFile } from "../docker-config.ts";

/** `text` is undefined if the file does not exist. It is decoded with `decodeLoosely`. */
export function readDockerfile(spec: BuildSpec): { path: string; text: string | undefined } {
  const path = resolve(spec.context, spec.dockerfile ?? "Dockerfile");
  const read = (file: string) => readOptionalFile(file, decodeLoosely);
  const text =
    spec.dockerfileInline ??
    read(path) ??
    (spec.dockerfile === undefined ? read(join(spec.context, "dockerfile")) : undefined);
  return { path, text };
}
