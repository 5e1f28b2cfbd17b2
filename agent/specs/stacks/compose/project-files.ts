/**
 * Reads the files of a project into one tree: applies `extends` and `include` to each file, merges the files, and
 * drops the services whose profiles are not selected.
 *
 * Source: Compose specification, Extends, Include and Profiles; compose-go, loader.
 */
import { posix } from "node:path";
import { decodeLoosely, INVALID_ENCODING } from "../../../platform/host/text-file.ts";
import { canonicalFile } from "./canonical.ts";
import { parseEnvFile } from "./env-file.ts";
import { interpolateTree } from "./interpolate.ts";
import { checkKeys } from "./keys.ts";
import {
  checkLength,
  count,
  FILES_MAX,
  SERVICES_MAX,
  sizeOf,
  TOO_MANY_SERVICES,
} from "./limits.ts";
import { mergeKeepingTags, mergeProjectFiles } from "./merge.ts";
import type { ComposeFile, Lookup, ProjectPath } from "./model.ts";
import {
  entriesOf,
  isNull,
  itemsOf,
  mapChildren,
  mapNode,
  type Mapping,
  type Node,
  textAt,
  textNode,
  textsNode,
  updateAt,
  withEntries,
} from "./node.ts";
import { parseFile } from "./parse.ts";
import { isRemote, joinPath, resolvePaths, withRelativeSources } from "./project-paths.ts";
import { child, readBoolean, readList, readMap, readText, readTexts } from "./read.ts";
import { type Report, reportInvalidValue, reportProblem, throwProblems } from "./report.ts";
import { checkCounts } from "./yaml-document.ts";

/** The maximum depth of `include` and of `extends`. */
const DEPTH_MAX = 30;
/** Even an empty file takes time to read, so the limit on their length is not enough. */
const READS_MAX = 2_000;
const SECTIONS = ["services", "networks", "volumes", "secrets", "configs", "models"];

/** A project and the means to read it. Paths are relative to the project directory, unless they are absolute. */
export type ProjectSources = {
  stack: string;
  /** The Compose files to merge, in order. */
  files: string[];
  profiles: string[];
  env: Lookup;
  /** Returns the text of a Compose file. */
  text: Lookup;
  /** Returns the base64 contents of any other file. */
  contents: Lookup;
  /**
   * Describes the source of a relative bind mount. `excluded` lists the paths below it that are volumes. `isKept` means
   * that a mount says `rw`, which gives a single file a volume too. `isMounted` reports whether a service has a
   * mount at a path that is relative to its mount of this one.
   */
  path(
    path: string,
    use: {
      isWritable: boolean;
      isKept: boolean;
      excluded: string[];
      isMounted(relative: string): boolean;
    },
  ): ProjectPath | undefined;
};

/** The totals of what was read so far. A file that is included twice counts twice. */
type Loading = { report: Report; sources: ProjectSources; length: number; readCount: number };
/** The main project or an included one. `extended` caches the files that its services extend. */
type Scope = { directory: string; env: Lookup; parents: string[]; extended: Map<string, Mapping> };

/**
 * `unselected` has the keys of the services that `file` lacks because of their profiles.
 * @throws {ClusterError} with code `invalid-argument` if a file is missing, too large or cannot be parsed.
 */
export function readProjectFiles(
  report: Report,
  sources: ProjectSources,
): { file: Mapping; unselected: string[] } {
  const texts = sources.files.map((name) => ({ name, text: sources.text(name) ?? "" }));
  if (texts.length > 1) checkCounts(report, texts);
  const loading = { report, sources, length: 0, readCount: 0 };
  const scope = { directory: ".", env: sources.env, parents: [], extended: new Map() };
  const files = sources.files.map((name) => loadFile(loading, scope, name, undefined));
  const whole = mergeProjectFiles(files);
  const file = selectProfiles(report, whole, sources.profiles);
  const keys = entriesOf(child(whole, "services")).map(([key]) => key);
  return { file, unselected: keys.filter((key) => !child(child(file, "services"), key)) };
}

/** Returns the last top-level `name` of the Compose files, ignoring those that are invalid. */
export function nameIn(report: Report, files: ComposeFile[], env: Lookup): string | undefined {
  checkCounts(report, files);
  const names = files.map((file) => {
    const name = child(parseFile(report, file), "name");
    const top = name && interpolateTree(report, env, mapNode(name, [["name", name]]), true);
    return readText(report, child(top, "name"));
  });
  return names.findLast(Boolean);
}

/** Reports a problem after which the project cannot be read further. */
function fail(report: Report, node: Node | undefined, message: string): never {
  if (node) reportInvalidValue(report, node, message);
  else reportProblem(report, undefined, message);
  throwProblems(report);
  throw new Error(message);
}

/** Parses, interpolates and expands one file. `origin` is the value that names the file. */
function readFile(
  loading: Loading,
  { directory, env }: Pick<Scope, "directory" | "env">,
  name: string,
  origin: Node | undefined,
): Mapping {
  const { report, sources } = loading;
  const text = sources.text(name);
  if (text === undefined) fail(report, origin, `the Compose file ${name} does not exist`);
  checkTotals(loading, [name], origin);
  loading.length += text.length + 1;
  loading.readCount++;
  if (!report.files.includes(name)) report.files.push(name);
  const parsed = parseFile(report, { name, text });
  if (!parsed) fail(report, undefined, `Cannot read ${name}`);
  const interpolated = interpolateTree(report, env, withRelativeSources(parsed, directory), true);
  const file = updateAt(
    canonicalFile(report, interpolated, true),
    ["services", "*", "environment"],
    (map) =>
      // A variable without a value is resolved now, because an included project has its own variables.
      mapChildren(map, (value, key) => {
        const text = isNull(value) && !value.tag ? env(key) : undefined;
        return text === undefined ? value : textNode(value, text);
      }),
  );
  return resolvePaths(file, directory);
}

/** Checks that the project stays within its limits if these files are read too, and returns those that exist. */
function checkTotals(
  { report, sources, length, readCount }: Loading,
  names: string[],
  origin: Node | undefined,
): ComposeFile[] {
  if (new Set([...report.files, ...names]).size > FILES_MAX)
    fail(report, origin, `the project has more than ${FILES_MAX} Compose files: combine some`);
  if (readCount + names.length > READS_MAX)
    fail(
      report,
      origin,
      `files are included more than ${READS_MAX} times: remove the repetitions, or split the stack`,
    );
  return names.flatMap((name) => {
    const text = sources.text(name);
    if (text === undefined) return [];
    length += text.length + 1;
    checkLength(report, length - 1);
    return { name, text };
  });
}

/** Checks all files that a file names before any is parsed, which could take seconds. */
function checkNamedFiles(loading: Loading, scope: Scope, file: Mapping): void {
  const resolve = (paths: string[]) =>
    paths.flatMap((path) => (path === "" || isRemote(path) ? [] : joinPath(scope.directory, path)));
  const services = child(file, "services");
  const extended = resolve(
    entriesOf(services).map(([, it]) => textAt(child(it, "extends"), "file")),
  );
  const included = itemsOf(child(file, "include"))
    .map((item) => child(item, "path") ?? item)
    .flatMap((path) => (path.kind === "list" ? path.items : path))
    .flatMap((path) => (path.kind === "scalar" ? path.text : []));
  const names = [...new Set(extended).difference(scope.extended), ...resolve(included)];
  checkCounts(loading.report, checkTotals(loading, names, child(file, "include") ?? services));
}

function loadFile(loading: Loading, scope: Scope, name: string, origin: Node | undefined): Mapping {
  const { report } = loading;
  const read = readFile(loading, scope, name, origin);
  checkNamedFiles(loading, scope, read);
  const file = extendServices(loading, scope, { name, directory: scope.directory, file: read });
  const inner = { ...scope, parents: [...scope.parents, name] };
  const names = new Set<string>();
  const included = (readList(report, child(file, "include"))?.items ?? []).map((item) => {
    const project = include(loading, inner, item);
    // Counting now saves reading the other files.
    const services = child(project, "services");
    for (const [key, service] of services?.kind === "map" ? services.entries : [])
      if (service.kind === "map" && !child(service, "profiles")) names.add(key);
    if (names.size > SERVICES_MAX) fail(report, item, TOO_MANY_SERVICES);
    return project;
  });
  const own = withEntries(file, { include: undefined });
  return included.length === 0 ? own : mergeKeepingTags(mergeProjectFiles(included), own, "");
}

/** Returns the services and resources of an included project. */
function include(loading: Loading, parent: Scope, item: Node): Mapping {
  const { report } = loading;
  const entry = item.kind === "map" ? item : mapNode(item, [["path", item]]);
  checkKeys(report, "include[]", entry);
  const pathsAt = (key: string) =>
    (readTexts(report, child(entry, key)) ?? []).map((path) => {
      if (isRemote(path))
        fail(report, item, "remote files are not supported: copy them into the project");
      return joinPath(parent.directory, path);
    });
  const names = pathsAt("path");
  const [first] = names;
  if (first === undefined) fail(report, item, "`path` is required");
  const repeated = names.find((name) => parent.parents.includes(name));
  if (repeated !== undefined || parent.parents.length > DEPTH_MAX) {
    const chain = [...parent.parents, repeated ?? first].join(" includes ");
    fail(report, item, `${chain}: remove the cycle, or nest at most ${DEPTH_MAX} files`);
  }
  const [directory = posix.dirname(first)] = pathsAt("project_directory");
  const envFiles = pathsAt("env_file");
  const variables = new Map<string, string>();
  const env: Lookup = (name) => parent.env(name) ?? variables.get(name);
  for (const path of envFiles.length > 0 ? envFiles : [joinPath(directory, ".env")]) {
    // The main project's .env is already part of the variables, and need not be sent.
    const base64 =
      path === ".env" && envFiles.length === 0 ? undefined : loading.sources.contents(path);
    if (base64 === undefined && envFiles.length > 0) fail(report, item, `${path} does not exist`);
    const text = decodeLoosely(Buffer.from(base64 ?? "", "base64"));
    if (text === undefined) fail(report, item, `${path}: ${INVALID_ENCODING}`);
    loading.length += text.length;
    checkLength(report, loading.length - 1);
    const parsed = parseEnvFile(text, {
      path,
      env: parent.env,
      earlier: (name) => variables.get(name),
      onExpand: (length) => count(report, "variables", item, 0, length),
    });
    for (const warning of parsed.warnings) report.warnings.add(warning);
    for (const [name, value] of Object.entries(parsed.variables)) variables.set(name, value);
  }
  const scope = { directory, env, parents: parent.parents, extended: new Map() };
  const merged = mergeProjectFiles(names.map((name) => loadFile(loading, scope, name, item)));
  checkKeys(report, "file", merged);
  const sections = mapNode(
    merged,
    entriesOf(merged).filter(([key]) => SECTIONS.includes(key)),
  );
  // The default build context is the directory of the included project.
  return updateAt(sections, ["services", "*", "build"], (build) =>
    build.kind === "map" && isNull(child(build, "context"))
      ? withEntries(build, { context: textNode(build, directory) })
      : build,
  );
}

type Source = { name: string; directory: string; file: Mapping };

/** Merges each service into the one that it extends. Merging is slow, so all limits are checked first. */
function extendServices(loading: Loading, scope: Scope, source: Source): Mapping {
  const bases = new Map<Mapping, Mapping>();
  const sizes = new Map<Mapping, ReturnType<typeof sizeOf>>();
  const ownOf = (service: Mapping) => withEntries(service, { extends: undefined });
  for (const [key, service] of entriesOf(child(source.file, "services"))) {
    if (service.kind !== "map") continue;
    let derived: Mapping | undefined;
    for (const link of lineageOf(loading, scope, source, service, [`${source.name}: ${key}`])) {
      const size = sizes.getOrInsertComputed(link, () => sizeOf(ownOf(link)));
      count(loading.report, "copies", link, ...size);
      if (derived) bases.set(derived, link);
      derived = link;
    }
  }
  const results = new Map<Mapping, Mapping>();
  const extend = (service: Mapping): Mapping =>
    results.getOrInsertComputed(service, () => {
      const base = bases.get(service);
      if (!base) return ownOf(service);
      return { ...mergeKeepingTags(extend(base), ownOf(service), "services.*"), at: service.at };
    });
  return updateAt(source.file, ["services", "*"], (it) => (it.kind === "map" ? extend(it) : it));
}

/** Returns a service, the one that it extends, and so on. `chain` lists the services that led to it. */
function lineageOf(
  loading: Loading,
  scope: Scope,
  source: Source,
  service: Mapping,
  chain: string[],
): Mapping[] {
  const { report } = loading;
  const node = child(service, "extends");
  if (!node || isNull(node)) return [service];
  const reference =
    node.kind === "scalar" ? textsNode(node, { service: node.text }) : readMap(report, node);
  if (reference) checkKeys(report, "service.extends", reference);
  const key = readText(report, child(reference, "service"));
  if (key === undefined) fail(report, node, "`service` is required");
  const path = readText(report, child(reference, "file"));
  let from = source;
  if (path !== undefined) {
    const name = joinPath(source.directory, path);
    const directory = posix.dirname(name);
    const file = scope.extended.getOrInsertComputed(name, () =>
      readFile(loading, { directory, env: scope.env }, name, node),
    );
    from = { name, directory, file };
  }
  const base = child(child(from.file, "services"), key);
  if (!base) fail(report, node, `service ${key} is not defined in ${from.name}`);
  const link = `${from.name}: ${key}`;
  if (chain.includes(link) || chain.length > DEPTH_MAX) {
    const text = [...chain, link].join(" extends ");
    fail(report, node, `${text}: remove the cycle, or chain at most ${DEPTH_MAX} services`);
  }
  if (base.kind !== "map") return [service];
  return [service, ...lineageOf(loading, scope, from, base, [...chain, link])];
}

function selectProfiles(report: Report, file: Mapping, selected: readonly string[]): Mapping {
  const section = child(file, "services");
  if (section?.kind !== "map") return file;
  const profiles = new Map(
    entriesOf(section).map(([key, service]) => [
      key,
      readTexts(report, child(service, "profiles")) ?? [],
    ]),
  );
  const known = new Set([...profiles.values()].flat());
  for (const name of selected) {
    if (name !== "*" && !known.has(name)) report.warnings.add(`No service has the profile ${name}`);
  }
  const isActive = (key: string) => {
    const names = profiles.get(key) ?? [];
    return (
      names.length === 0 || selected.includes("*") || names.some((name) => selected.includes(name))
    );
  };
  const active = entriesOf(section).filter(([key]) => isActive(key));
  if (active.length === 0 && known.size > 0) {
    fail(
      report,
      section,
      `every service has a profile: select one with --profile (${[...known].join(", ")})`,
    );
  }
  for (const [, service] of active) {
    for (const [key, item] of entriesOf(child(service, "depends_on"))) {
      if (isActive(key) || readBoolean(report, child(item, "required")) === false) continue;
      const hint = `add --profile ${profiles.get(key)?.[0]}, or set required: false`;
      reportInvalidValue(report, item, `the profile of service ${key} is not selected: ${hint}`);
    }
  }
  const services = mapChildren(mapNode(section, active), (service) =>
    service.kind === "map" ? withEntries(service, { profiles: undefined }) : service,
  );
  return withEntries(file, { services });
}
