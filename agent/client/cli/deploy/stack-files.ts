/** Reads the files of `shoal stack deploy` and `shoal stack plan`. */
import { basename, dirname, join, resolve } from "node:path";
import type { StackRequestBody } from "../../../api/routes/deploy/stack-request.ts";
import { plainText } from "../../../platform/host/plain-text.ts";
import { decodeLoosely } from "../../../platform/host/text-file.ts";
import { neededContents, neededImages } from "../../../specs/stacks/compose/compose.ts";
import { parseEnvFile } from "../../../specs/stacks/compose/env-file.ts";
import { lookupIn } from "../../../specs/stacks/compose/model.ts";
import {
  localPath,
  readBytes,
  readText,
  statIfExists,
  STDIN_PATH,
} from "../../project/read-file.ts";
import { registryAuths } from "../../registry-auth.ts";

export type FileFlags = {
  composeFile: string[];
  envFile?: string;
  prune: boolean;
  resolveImage: "always" | "changed" | "never";
  withRegistryAuth?: boolean;
};
/**
 * Builds the request: the Compose files, the variables (from the environment and from `.env` or --env-file), and the
 * files that they reference. Relative paths are resolved against the first Compose file's directory.
 */
export function buildRequest(flags: FileFlags): StackRequestBody {
  const [first = ""] = flags.composeFile;
  const dir = first === "-" ? process.cwd() : dirname(resolve(first));
  const files = flags.composeFile.map((path) => ({
    name: path === "-" ? "standard input" : basename(path),
    text: readText(path === "-" ? STDIN_PATH : path),
  }));
  const envFile = flags.envFile ?? join(dir, ".env");
  const isEnvFile = flags.envFile !== undefined || statIfExists(envFile) !== undefined;
  const parsedEnv = isEnvFile
    ? parseEnvFile(readText(envFile, decodeLoosely), { path: envFile, env: lookupIn(process.env) })
    : { variables: {}, warnings: [] };
  for (const warning of parsedEnv.warnings) process.stderr.write(`${plainText(warning)}\n`);
  // Override PWD, so that relative bind mount sources are resolved against the first Compose file's directory.
  const env = Object.fromEntries(
    Object.entries<string | undefined>({
      ...parsedEnv.variables,
      ...process.env,
      PWD: dir,
    }).flatMap(([key, value]) => (value === undefined ? [] : [[key, value] as const])),
  );
  const Contents: Record<string, string> = {};
  for (const path of neededContents({ files, env })) {
    const found = localPath(dir, path);
    // Skip a missing file, which may be optional. If it is required, the manager reports the Compose file line that
    // names it.
    if (statIfExists(found)) Contents[path] = readBytes(found).toString("base64");
  }
  return {
    Files: files.map(({ name: Name, text: Text }) => ({ Name, Text })),
    Env: env,
    Contents,
    Prune: flags.prune,
    ResolveImage: flags.resolveImage,
    ...(flags.withRegistryAuth === true
      ? { RegistryAuth: registryAuths(neededImages({ files, env })) }
      : {}),
  };
}
