/**
 * Finds a project's Compose files, variables and name, as `docker compose` does.
 *
 * Source: compose-go, cli/options.go; the Docker Compose manual, "Pre-defined environment variables".
 */
import { basename, delimiter, dirname, join, resolve } from "node:path";
import { invalid } from "../../../core/errors.ts";
import { decodeLoosely } from "../../platform/host/text-file.ts";
import { parseEnvFile } from "../../specs/stacks/compose/env-file.ts";
import { type ComposeFile, type Lookup, lookupIn } from "../../specs/stacks/compose/model.ts";
import { nameIn } from "../../specs/stacks/compose/project-files.ts";
import { newReport, throwProblems } from "../../specs/stacks/compose/report.ts";
import { isFile, readText, statIfExists } from "./read-file.ts";

const FILE_NAMES = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDE_NAMES = ["compose", "docker-compose"].flatMap((name) => [
  `${name}.override.yml`,
  `${name}.override.yaml`,
]);
const NAME_LENGTH_MAX = 63;
export const STANDARD_INPUT = "-";

export type ProjectOptions = {
  /** The Compose files. If there are none, COMPOSE_FILE or the default names apply. */
  files: string[];
  name?: string | undefined;
  envFiles: string[];
  profiles: string[];
  /** The project directory. The default is the directory of the first file. */
  directory?: string | undefined;
  /** These default to those of the process. */
  cwd?: string;
  env?: Readonly<Record<string, string | undefined>>;
};

export type Discovered = {
  directory: string;
  /** Absolute paths, or STANDARD_INPUT. */
  files: string[];
  env: Lookup;
  profiles: string[];
  /** The shell's directory. */
  cwd: string;
  /** The value that `${PWD}` got in a variables file, if one uses it. */
  expandedPwd: string | undefined;
  warnings: string[];
};

/** @throws {ClusterError} with code `invalid-argument` if there is no Compose file, or a variables file is invalid. */
export function discover(options: ProjectOptions): Discovered {
  const { cwd = process.cwd() } = options;
  const absolute = (path: string) => (path === STANDARD_INPUT ? path : resolve(cwd, path));
  const directoryOf = ([first = STANDARD_INPUT]: string[]) => {
    if (options.directory !== undefined) return resolve(cwd, options.directory);
    return first === STANDARD_INPUT ? cwd : dirname(first);
  };
  const warnings: string[] = [];
  let env = lookupIn(options.env ?? process.env);
  let expandedPwd: string | undefined;
  const addVariables = (paths: string[]) => {
    const outer = env;
    const variables = new Map<string, string>();
    for (const path of paths) {
      const parsed = parseEnvFile(readText(path, decodeLoosely), {
        path,
        env: (name) => {
          if (name === "PWD") expandedPwd = outer(name);
          return outer(name);
        },
        earlier: (name) => variables.get(name),
      });
      warnings.push(...parsed.warnings);
      for (const [name, value] of Object.entries(parsed.variables)) variables.set(name, value);
    }
    env = (name) => outer(name) ?? variables.get(name);
  };
  const envFiles =
    options.envFiles.length > 0 ? options.envFiles : listIn(env("COMPOSE_ENV_FILES"), ",");
  const usesDefault =
    envFiles.length === 0 && !/^(?:1|t|true)$/i.test(env("COMPOSE_DISABLE_ENV_FILE") ?? "");
  const addDefault = (directory: string) => {
    if (usesDefault) addVariables([join(directory, ".env")].filter(isFile));
  };

  // The first .env can set COMPOSE_FILE, and so lead to another directory with a second one.
  let files = options.files.map(absolute);
  const start = directoryOf(files);
  addVariables(envFiles.map((path) => resolve(cwd, path)));
  addDefault(start);
  if (files.length === 0)
    files = listIn(env("COMPOSE_FILE"), env("COMPOSE_PATH_SEPARATOR") || delimiter).map(absolute);
  if (files.length === 0) files = defaultFiles(start, warnings);
  const directory = directoryOf(files);
  if (directory !== start) addDefault(directory);
  const profiles =
    options.profiles.length > 0 ? options.profiles : listIn(env("COMPOSE_PROFILES"), ",");
  return { directory, files, env, profiles, cwd, expandedPwd, warnings };
}

function listIn(text: string | undefined, separator: string): string[] {
  return (text ?? "")
    .split(separator)
    .map((item) => item.trim())
    .filter(Boolean);
}

function defaultFiles(start: string, warnings: string[]): string[] {
  for (let directory = start; ; directory = dirname(directory)) {
    const firstOf = (names: string[]) => {
      const found = names.filter((name) => statIfExists(join(directory, name)));
      if (found.length > 1)
        warnings.push(`Found ${found.join(" and ")} in ${directory}: using ${found[0]}`);
      return found.slice(0, 1).map((name) => join(directory, name));
    };
    const main = firstOf(FILE_NAMES);
    if (main.length > 0) return [...main, ...firstOf(OVERRIDE_NAMES)];
    if (directory !== dirname(directory)) continue;
    throw invalid(
      `Cannot find compose.yaml in ${start} or its parents: change to the project's directory, or name the file with -f`,
    );
  }
}

/**
 * Returns the first of these: the given name, COMPOSE_PROJECT_NAME, the files' `name`, and the directory's name.
 * @throws {ClusterError} with code `invalid-argument` if that is not a valid name.
 */
export function projectName(
  given: string | undefined,
  { directory, env }: Pick<Discovered, "directory" | "env">,
  files: ComposeFile[],
  report = newReport(files),
): string {
  const explicit = given || env("COMPOSE_PROJECT_NAME") || undefined;
  const written = explicit ?? nameIn(report, files, env) ?? basename(directory);
  throwProblems(report);
  // Unlike a project name, a stack name cannot end with a separator.
  const name = (written.toLowerCase().match(/[a-z0-9]+|[_-]/g) ?? [])
    .join("")
    .replace(/^[_-]+/, "")
    .replace(/(?<![_-])[_-]+$/, "");
  if (name !== "" && name.length <= NAME_LENGTH_MAX && name === (explicit ?? name)) return name;
  throw invalid(
    `Invalid project name ${JSON.stringify(written)}: use -p with at most ${NAME_LENGTH_MAX} lowercase letters, digits, "-" and "_", starting and ending with a letter or digit`,
  );
}
