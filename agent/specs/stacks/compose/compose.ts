/**
 * Converts Compose files to a stack model (the specs of the stack's services, networks, secrets and configs). The steps
 * are: parse, interpolate variables, expand short syntax, merge, and build the specs. This module does no I/O: the CLI
 * reads the files, and agent/specs/stacks/plan.ts checks the result against the cluster.
 */
import { hostNamesOf } from "../../../../core/objects/named-hosts.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { compareText } from "../../../../core/text.ts";
import { canonicalFile } from "./canonical.ts";
import { type Context, type Declared, readDeclared } from "./context.ts";
import { type DataInputs, dataFiles, readData } from "./data.ts";
import { checkStartOrder } from "./depends.ts";
import { checkEnvironmentFiles, environmentFiles } from "./environment.ts";
import { interpolateTree } from "./interpolate.ts";
import { checkKeys } from "./keys.ts";
import { count, counted, limitReads, SERVICES_MAX, TOO_MANY_SERVICES } from "./limits.ts";
import { mergeFiles } from "./merge.ts";
import {
  type ComposeInput,
  type ComposeResult,
  lookupIn,
  type NetworkModel,
  type ProjectPath,
} from "./model.ts";
import { serviceName } from "./names.ts";
import { DEFAULT_NETWORK, readNetwork } from "./networks.ts";
import type { Mapping, Node } from "./node.ts";
import { parseFile } from "./parse.ts";
import { adaptProject } from "./project-adapt.ts";
import { replaceProjectBinds } from "./project-binds.ts";
import { withClusterDefaults } from "./project-defaults.ts";
import { type ProjectSources, readProjectFiles } from "./project-files.ts";
import { child, readMap, readText } from "./read.ts";
import {
  failAt,
  NUL,
  NUL_PROBLEM,
  newReport,
  reportInvalidValue,
  reportProblem,
  type Report,
  throwProblems,
  warn,
} from "./report.ts";
import { readService } from "./service.ts";
import { checkCounts } from "./yaml-document.ts";

const SERVICE_KEY = /^[a-zA-Z0-9._-]+$/;

/**
 * Returns the stack model and the warnings for a set of Compose files.
 * @throws {ClusterError} with code `invalid-argument` if the files are invalid. The message has one line per problem,
 * with its position, key, value and remedy.
 */
export function composeToModel(
  input: ComposeInput,
  lookups = { env: lookupIn(input.env), contents: lookupIn(input.contents) },
  report = newReport(input.files),
): ComposeResult {
  const { stack, files, project } = input;
  if (project) {
    checkInput(report, input);
    const texts = new Map(files.map(({ name, text }) => [name, text]));
    const sources: ProjectSources = {
      ...lookups,
      stack,
      files: project.Files,
      profiles: project.Profiles,
      text: (name) => texts.get(name),
      path: (path) => lookupIn(project.Paths)(path),
    };
    report.files = [...project.Files];
    return projectToModel(sources, report).result;
  }
  const limited = limitReads(report, lookups);
  const file = readFiles(report, input, limited.env);
  checkKeys(report, "file", file);
  const name = child(file, "name");
  if (name && readText(report, name) !== stack) {
    warn(report, name, `ignored: the stack is deployed under the name ${stack}`);
  }
  const { model, generatedSecrets } = readModel(
    { ...limited, report, stack, isProject: false },
    file,
  );
  throwProblems(report);
  return { model, warnings: [...report.warnings], builtBy: {}, paths: [], generatedSecrets };
}

/**
 * Converts a project as the Compose specification reads it. The client calls this to learn which files and variables
 * the manager will need. `merged` is the project's tree before it was adapted to a cluster.
 * @throws {ClusterError} like composeToModel().
 */
export function projectToModel(
  project: ProjectSources,
  report = newReport(project.files.map((name) => ({ name }))),
): {
  result: ComposeResult;
  merged: Mapping;
} {
  const sources = { ...project, ...limitReads(report, project) };
  const { stack, env, contents } = sources;
  const { file: merged, unselected } = readProjectFiles(report, sources);
  checkServiceCount(report, child(merged, "services"));
  const adapted = adaptProject(report, stack, merged);
  const { file, paths, sources: mounted } = replaceProjectBinds(report, sources, adapted.file);
  checkKeys(report, "file", file);
  const { model, dataName, generatedSecrets } = readModel(
    { report, stack, env, contents, isProject: true },
    file,
  );
  throwProblems(report);
  const services = model.services.map((spec) => withClusterDefaults(report, spec, model.services));
  const result: ComposeResult = {
    model: { ...model, services, keepsReplicas: true, ...namedPortsOf(mounted, services) },
    warnings: [...report.warnings],
    builtBy: adapted.builtBy,
    generatedSecrets,
    paths: paths((section, key) => dataName(section, key) ?? key),
    startsFirst: model.services
      .filter((it) => [it.UpdateConfig, it.RollbackConfig].some((c) => c?.Order === "start-first"))
      .map(({ Name }) => Name),
    unselected: unselected.map((key) => serviceName({ stack, isProject: true }, key)),
  };
  return { result, merged };
}

/** Keeps only the stack's own names, because every role may read a revision, and `user:1234` may be a password. */
function namedPortsOf(mounted: readonly ProjectPath[], services: readonly ServiceSpec[]) {
  const hosts = new Set(services.flatMap(hostNamesOf));
  const entries = mounted.flatMap(({ Bundle, NamedPorts = [] }) => {
    const own = NamedPorts.filter((it) => hosts.has(it.replace(/:\d+$/, "")));
    return Bundle !== undefined && own.length > 0 ? [[Bundle, own] as const] : [];
  });
  return entries.length > 0 && { namedPorts: Object.fromEntries(entries) };
}

/**
 * Returns the paths of the env, label, secret and config files that the Compose files refer to. The paths are returned
 * as written.
 * @throws {ClusterError} with code `invalid-argument` if the Compose files cannot be parsed.
 */
export function neededContents(input: Omit<ComposeInput, "contents" | "stack">): string[] {
  // Invalid values go into a report that is discarded, because composeToModel() reports them later with all other
  // problems.
  const ignored = newReport(input.files);
  const file = readFiles(ignored, input);
  const services = sectionOf(ignored, file, "services");
  const paths = [...(services?.entries.values() ?? [])].flatMap((service) =>
    environmentFiles(service).map(({ text }) => text),
  );
  for (const section of ["secrets", "configs"]) {
    paths.push(...dataFiles(ignored, sectionOf(ignored, file, section)));
  }
  return [...new Set(paths)];
}

/**
 * Returns the images of all services.
 * @throws {ClusterError} with code `invalid-argument` if the files cannot be read.
 */
export function neededImages(input: Omit<ComposeInput, "contents" | "stack">): string[] {
  const ignored = newReport(input.files);
  const services = sectionOf(ignored, readFiles(ignored, input), "services");
  return [...(services?.entries.values() ?? [])].flatMap(
    (service) => readText(ignored, child(readMap(ignored, service), "image")) ?? [],
  );
}

/** @throws {ClusterError} with code `invalid-argument` for missing or oversized files, or a bad variable. */
function checkInput(report: Report, { files, env }: Pick<ComposeInput, "files" | "env">): void {
  checkCounts(report, files);
  for (const [name, value] of Object.entries(env)) {
    if (value.includes(NUL)) reportProblem(report, undefined, `Variable ${name}: ${NUL_PROBLEM}`);
  }
  if (files.length === 0)
    reportProblem(report, undefined, "No Compose file was provided: specify at least one");
  throwProblems(report);
}

/**
 * Parses, interpolates, expands and merges the files as `docker stack deploy` does. Invalid values are added to
 * `report`.
 * @throws {ClusterError} with code `invalid-argument` if a file cannot be parsed.
 */
function readFiles(
  report: Report,
  { files, env }: Pick<ComposeInput, "files" | "env">,
  lookup = lookupIn(env),
): Mapping {
  checkInput(report, { files, env });
  const parsed = files.flatMap((file) => parseFile(report, file) ?? []);
  for (const file of parsed) checkServiceCount(report, child(file, "services"));
  throwProblems(report);
  const expanded = parsed.map((file) =>
    canonicalFile(report, interpolateTree(report, lookup, file)),
  );
  return mergeFiles(report, expanded);
}

function sectionOf(report: Report, file: Mapping | undefined, name: string): Mapping | undefined {
  return readMap(report, child(file, name));
}

function readModel(
  inputs: DataInputs,
  file: Mapping,
): Required<Pick<ComposeResult, "model" | "generatedSecrets">> & Pick<Context, "dataName"> {
  const { report, stack } = inputs;
  const data = {
    secrets: readData(inputs, "secret", sectionOf(report, file, "secrets")),
    configs: readData(inputs, "config", sectionOf(report, file, "configs")),
  };
  const declared = {
    networks: readSection(report, stack, file, "networks"),
    volumes: readSection(report, stack, file, "volumes"),
  };
  if (!declared.networks.has(DEFAULT_NETWORK)) {
    const name = `${stack}_${DEFAULT_NETWORK}`;
    declared.networks.set(DEFAULT_NETWORK, { name, isExternal: false, map: undefined });
  }
  const externals = { secrets: new Set<string>(), configs: new Set<string>() };
  const countName = (section: string, name = "") =>
    count(report, "specs", child(file, section) ?? file, 0, name.length);
  const context: Context = {
    ...inputs,
    // Each use copies the resource's name into a spec, and a volume's options too.
    declared: (section, key) => {
      const resource = declared[section].get(key);
      if (section === "volumes" && resource?.map) counted(report, "specs", resource.map);
      else countName(section, resource?.name);
      return resource;
    },
    dataName: (section, key) => {
      const resource = data[section].names.get(key);
      countName(section, resource?.name);
      if (resource?.isExternal) externals[section].add(resource.name);
      return resource?.name;
    },
  };
  const { services, networkKeys } = readServices(context, file);
  const networks: NetworkModel[] = [];
  const externalNetworks = new Set<string>();
  for (const [key, network] of declared.networks) {
    if (!networkKeys.has(key)) continue;
    if (network.isExternal) externalNetworks.add(network.name);
    else networks.push(readNetwork(context, network));
  }
  const model = {
    services,
    networks: byName(networks),
    externals: {
      networks: [...externalNetworks].sort(compareText),
      secrets: [...externals.secrets].sort(compareText),
      configs: [...externals.configs].sort(compareText),
    },
    secrets: byName(data.secrets.models),
    configs: byName(data.configs.models),
  };
  return { model, dataName: context.dataName, generatedSecrets: data.secrets.generated };
}

function readSection(
  report: Report,
  stack: string,
  file: Mapping,
  section: "networks" | "volumes",
): Map<string, Declared> {
  const declarations = new Map<string, Declared>();
  for (const [key, node] of sectionOf(report, file, section)?.entries ?? []) {
    // On an external network, the keys in `ignored` cause a warning instead of an error. `docker stack deploy` ignores
    // them, and many existing files have them.
    const ignored = section === "networks" ? ["driver", "driver_opts", "ipam"] : [];
    const declared = readDeclared(report, { stack, key, ignored }, node);
    if (declared.map) checkKeys(report, section.slice(0, -1), declared.map);
    declarations.set(key, declared);
  }
  return declarations;
}

/** Converts all services, and collects the keys of the networks that they use. */
function readServices(
  context: Context,
  file: Mapping,
): { services: ServiceSpec[]; networkKeys: Set<string> } {
  const { report } = context;
  const services: ServiceSpec[] = [];
  const networkKeys = new Set<string>();
  const section = sectionOf(report, file, "services");
  if (!section?.entries.size) {
    reportInvalidValue(
      report,
      section ?? file,
      "no services are defined: add a service under `services:`",
    );
    return { services, networkKeys };
  }
  checkServiceCount(report, section);
  checkEnvironmentFiles(context, section);
  for (const [key, node] of section.entries) {
    if (node.kind !== "map") {
      reportInvalidValue(report, node, "must be a map that includes `image`");
      continue;
    }
    if (!SERVICE_KEY.test(key))
      reportInvalidValue(
        report,
        node,
        'a service name may contain only letters, digits, ".", "_" and "-"',
      );
    const service = readService(context, key, node, section);
    services.push(service.spec);
    for (const network of service.networkKeys) networkKeys.add(network);
  }
  checkStartOrder(report, context, section, services);
  return { services: byName(services), networkKeys };
}

function checkServiceCount(report: Report, services: Node | undefined): void {
  if (services?.kind !== "map" || services.entries.size <= SERVICES_MAX) return;
  failAt(report, services.at, `${services.path}: ${TOO_MANY_SERVICES}`);
}

function byName<T extends { Name: string }>(list: T[]): T[] {
  return list.sort((a, b) => compareText(a.Name, b.Name));
}
