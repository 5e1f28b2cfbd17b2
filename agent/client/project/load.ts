/**
 * Loads a Compose project from the client's disk. It runs the manager's converter and records every file and variable
 * that the converter asks for, so the request holds exactly those.
 */
import { realpathSync, statSync } from "node:fs";
import { relative } from "node:path";
import { invalid } from "../../../core/errors.ts";
import { hasSecretVariables } from "../../../core/objects/secret-variables.ts";
import type { StackRequestBody } from "../../api/routes/deploy/stack-request.ts";
import { readBuilds } from "../../specs/stacks/compose/build.ts";
import type { BuildSpec } from "../../specs/stacks/compose/build-spec.ts";
import { projectToModel } from "../../specs/stacks/compose/compose.ts";
import type { Lookup, ProjectPath, StackModel } from "../../specs/stacks/compose/model.ts";
import { type ProjectSources, readProjectFiles } from "../../specs/stacks/compose/project-files.ts";
import { isRemote } from "../../specs/stacks/compose/project-paths.ts";
import { newReport, type Report, throwProblems } from "../../specs/stacks/compose/report.ts";
import { IS_WINDOWS, withSlashes } from "../client-os.ts";
import { bindSources } from "./bind-sources.ts";
import type { Bundle } from "./pack-bundle.ts";
import { isInside } from "./walk-directory.ts";
import { discover, projectName, type ProjectOptions, STANDARD_INPUT } from "./discover.ts";
import { hostPathWarnings, pwdWarnings } from "./path-warnings.ts";
import { isFile, localPath, readBytes, readText, STDIN_PATH } from "./read-file.ts";

export type Project = {
  name: string;
  directory: string;
  request: Pick<StackRequestBody, "Files" | "Env" | "Contents" | "Project">;
  /** The files that must be sent before the request is applied. */
  bundles: Bundle[];
  builds: BuildSpec[];
  /** The builds of services whose profiles are not selected. */
  unselectedBuilds: BuildSpec[];
  /** The images that come from registries. */
  images: string[];
  hasSecretVariables: boolean;
  /** Warnings about the client's files. The plan has the warnings about their contents. */
  warnings: string[];
};

/**
 * Reads the project's Compose files. `load` reads the rest, for a cluster with or without bundles.
 * @throws {ClusterError} with code `invalid-argument` if the project cannot be found, read or converted.
 */
export function findProject(options: ProjectOptions) {
  const found = discover(options);
  const { directory } = found;
  if (!statSync(directory, { throwIfNoEntry: false })?.isDirectory()) {
    throw invalid(`Cannot read the project: the directory ${directory} does not exist`);
  }
  const files = found.files.map((path) =>
    path === STANDARD_INPUT
      ? { name: "standard input", text: readText(STDIN_PATH) }
      : { name: withSlashes(relative(directory, path)), text: readText(path) },
  );
  const report = newReport(files);
  const name = projectName(options.name, found, files, report);
  const { documents } = report;
  return {
    name,
    load: (hasBundles: boolean) => readProject({ found, files, name, hasBundles, documents }),
  };
}

function readProject(input: {
  found: ReturnType<typeof discover>;
  files: { name: string; text: string }[];
  name: string;
  hasBundles: boolean;
  documents: Report["documents"];
}): Project {
  const { found, files, name, hasBundles, documents } = input;
  const { directory } = found;
  const warnings = [...found.warnings];
  const builtIn = new Map([
    ["COMPOSE_PROJECT_NAME", name],
    ["PWD", directory],
  ]);
  const env: Lookup = (variable) => builtIn.get(variable) ?? found.env(variable);
  const ifFile = (read: (path: string) => string) => (path: string) => {
    const local = localPath(directory, path);
    if (!isFile(local)) return undefined;
    if (isInside(directory, local) && !isInside(realpathSync(directory), realpathSync(local))) {
      warnings.push(
        `${path} is a symbolic link: sending ${realpathSync(local)}, which is outside the project`,
      );
    }
    return read(local);
  };

  const texts = new Map(files.map((file) => [file.name, file.text]));
  const variables = new Map<string, string>();
  const contents = new Map<string, string>();
  const paths = new Map<string, ProjectPath>();
  const composeFile = found.files[0] ?? "";
  const binds = bindSources({ stack: name, directory, composeFile, warnings, hasBundles });
  const roots = { files: files.map((file) => file.name), profiles: found.profiles };
  const sources: ProjectSources = {
    ...roots,
    stack: name,
    env: recording(variables, env),
    text: recording(texts, ifFile(readText)),
    contents: recording(
      contents,
      ifFile((path) => readBytes(path).toString("base64")),
    ),
    path: (path, use) => paths.getOrInsertComputed(path, () => binds.describe(path, use)),
  };
  const { result, merged } = projectToModel(sources, newReport(files, documents));
  const report = newReport(files);
  const builds = readBuilds({ report, stack: name, env, file: merged });
  throwProblems(report);
  // The problems of services that are not deployed do not matter.
  const ignored = newReport(files, documents);
  const { file: whole } = readProjectFiles(ignored, { ...sources, profiles: ["*"] });
  const unselectedBuilds = readBuilds({ report: ignored, stack: name, env, file: whole }).filter(
    ({ service }) => !builds.some((build) => build.service === service),
  );
  warnings.push(...pwdWarnings(found, texts), ...hostPathWarnings(found, merged));
  warnings.push(...modeWarnings(result.model, directory, contents));
  const pulled = result.model.services.filter(({ Name }) => !Object.hasOwn(result.builtBy, Name));
  return {
    name,
    directory,
    request: {
      Files: [...texts].map(([Name, Text]) => ({ Name, Text })),
      Env: Object.fromEntries(variables),
      Contents: Object.fromEntries(contents),
      Project: { Files: roots.files, Profiles: roots.profiles, Paths: Object.fromEntries(paths) },
    },
    bundles: binds.bundles,
    builds: builds.map((build) => withAbsolutePaths(directory, build)),
    unselectedBuilds,
    images: [...new Set(pulled.map((spec) => spec.TaskTemplate.ContainerSpec.Image))],
    hasSecretVariables: result.model.services.some((it) =>
      hasSecretVariables(it.TaskTemplate.ContainerSpec),
    ),
    warnings: [...new Set([...warnings, ...report.warnings])],
  };
}

/** Programs such as ssh and psql refuse these files if others can read them. */
const CHECKED_FILE = /pgpass|\.key$|(^|\/)id_\w+$|keyfile|netrc|ssh/i;

/** Compose mounts the file of a secret or config itself, so it keeps its mode. */
function modeWarnings(
  model: StackModel,
  directory: string,
  contents: Map<string, string>,
): string[] {
  type Reference = {
    SecretName?: string;
    ConfigName?: string;
    File?: { Name?: string; Mode?: number };
  };
  const references = model.services.flatMap(({ TaskTemplate: { ContainerSpec } }): Reference[] => [
    ...(ContainerSpec.Secrets ?? []),
    ...(ContainerSpec.Configs ?? []),
  ]);
  return (IS_WINDOWS ? [] : [...contents]).flatMap(([path, data]) => {
    const names = [...model.secrets, ...model.configs].flatMap((it) =>
      it.Data === data ? it.Name : [],
    );
    const { File } =
      references.find(
        (it) => it.File?.Mode === 0o444 && names.includes(it.SecretName ?? it.ConfigName ?? ""),
      ) ?? {};
    const mode = File ? statSync(localPath(directory, path)).mode & 0o777 : 0o444;
    const isChecked =
      (mode & 0o077) === 0 && [path, File?.Name ?? ""].some((it) => CHECKED_FILE.test(it));
    return isChecked || mode & 0o100
      ? `${path} has mode ${mode.toString(8)}, but its secret or config gets 444: if that matters, set mode and uid where the service lists it`
      : [];
  });
}

/** Wraps a lookup so that it stores its results in `record`, and answers from there if it can. */
function recording(record: Map<string, string>, lookup: Lookup): Lookup {
  return (name) => {
    const value = record.get(name) ?? lookup(name);
    if (value !== undefined) record.set(name, value);
    return value;
  };
}

function withAbsolutePaths(directory: string, build: BuildSpec): BuildSpec {
  const absolute = (path: string) => (isRemote(path) ? path : localPath(directory, path));
  const contexts = Object.entries(build.additionalContexts);
  return {
    ...build,
    context: absolute(build.context),
    additionalContexts: Object.fromEntries(contexts.map(([name, path]) => [name, absolute(path)])),
    secrets: build.secrets.map((secret) =>
      secret.file === undefined ? secret : { ...secret, file: localPath(directory, secret.file) },
    ),
    ssh: build.ssh.map((entry) => entry.replace(/(?<==).+/, (path) => localPath(directory, path))),
  };
}
