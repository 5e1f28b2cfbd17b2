/** Translates a Compose `build` section to the arguments of `docker build`. No I/O. */
import { resolve } from "node:path";
import type { BuildSpec } from "../../specs/stacks/compose/build-spec.ts";

export type BuildCommand = { args: string[]; env: Record<string, string>; stdin: string };

export type CommandOptions = {
  hasBuildx: boolean;
  platform: string;
  /** The file to which Docker writes the image's ID. */
  idFile: string;
  /** The local image name of each service that is built, for `service:` contexts. */
  imageOf: (service: string) => string;
};

export const SERVICE_CONTEXT = "service:";

export function isRemoteContext(context: string): boolean {
  return /^(?:[a-z][a-z\d+.-]*:\/\/|git@|github\.com\/)/i.test(context);
}

/** Returns the Compose keys of the spec that the classic builder cannot apply. */
export function buildKitOnlyKeys(spec: BuildSpec): string[] {
  const used = {
    additional_contexts: Object.keys(spec.additionalContexts).length > 0,
    cache_from: spec.cacheFrom.some((source) => source.includes("=")),
    cache_to: spec.cacheTo.length > 0,
    secrets: spec.secrets.length > 0,
    ssh: spec.ssh.length > 0,
  };
  return Object.entries(used).flatMap(([key, isUsed]) => (isUsed ? `build.${key}` : []));
}

export function buildCommand(spec: BuildSpec, options: CommandOptions): BuildCommand {
  // An attestation records the time of the build, so every build would give a new image.
  const env: Record<string, string> = { BUILDX_NO_DEFAULT_ATTESTATIONS: "1" };
  // Without --load, a builder that runs in a container keeps the image to itself.
  const args = options.hasBuildx
    ? ["buildx", "build", "--load", "--progress=plain"]
    : ["build", "--force-rm"];
  const add = (flag: string, ...values: (string | number | undefined)[]) => {
    for (const value of values) if (value !== undefined) args.push(`--${flag}=${value}`);
  };
  const pairs = (record: Record<string, string>) =>
    Object.entries(record).map(([name, value]) => `${name}=${value}`);

  add("tag", spec.image);
  add("iidfile", options.idFile);
  add("platform", options.platform);
  add("file", dockerfileArgument(spec));
  add("target", spec.target);
  add("build-arg", ...pairs(spec.args));
  add("label", ...pairs(spec.labels));
  add("cache-from", ...spec.cacheFrom);
  add("cache-to", ...spec.cacheTo);
  add("network", spec.network);
  add("add-host", ...spec.extraHosts);
  add("shm-size", spec.shmSizeBytes);
  add("ssh", ...spec.ssh);
  if (spec.noCache) args.push("--no-cache");
  if (spec.pull) args.push("--pull");
  for (const [name, context] of Object.entries(spec.additionalContexts)) {
    const source = context.startsWith(SERVICE_CONTEXT)
      ? `docker-image://${options.imageOf(context.slice(SERVICE_CONTEXT.length))}`
      : context;
    add("build-context", `${name}=${source}`);
  }
  for (const [index, { id, file, value = "" }] of spec.secrets.entries()) {
    // Other users of the machine can read a command line, but not an environment.
    const variable = `SHOAL_BUILD_SECRET_${index}`;
    if (file === undefined) env[variable] = value;
    add(
      "secret",
      [`id=${id}`, file === undefined ? `env=${variable}` : `src=${file}`].map(csvField).join(","),
    );
  }
  return { args: [...args, "--", spec.context], env, stdin: spec.dockerfileInline ?? "" };
}

function dockerfileArgument({
  context,
  dockerfile,
  dockerfileInline,
}: BuildSpec): string | undefined {
  if (dockerfileInline !== undefined) return "-";
  // The CLI resolves a relative path against its working directory, unless the context is remote.
  return dockerfile === undefined || isRemoteContext(context)
    ? dockerfile
    : resolve(context, dockerfile);
}

function csvField(text: string): string {
  return /[",\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
}
