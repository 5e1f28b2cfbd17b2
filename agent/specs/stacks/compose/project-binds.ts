/**
 * Replaces the relative bind mounts of a project with bundles, volumes and secrets, because the project's directory
 * does not exist on the nodes. DESIGN.md has the rules.
 */
import {
  BUNDLE_LABEL,
  CONFLICT_POLICIES,
  ON_CONFLICT_LABEL,
} from "../../../../core/objects/project-files.ts";
import { SINGLE_FILE } from "../../images/bundle.ts";
import { posix } from "node:path";
import { PROJECT_ACCESS_LABEL, PROJECT_PATH_LABEL } from "../../../../core/objects/stack.ts";
import { compareText } from "../../../../core/text.ts";
import { checkKeys } from "./keys.ts";
import type { PathUse, ProjectPath } from "./model.ts";
import { pathKey } from "./names.ts";
import {
  entriesOf,
  itemsOf,
  listNode,
  mapNode,
  type Mapping,
  type Node,
  textAt,
  textNode,
  textsNode,
  updateAt,
  withEntries,
} from "./node.ts";
import type { ProjectSources } from "./project-files.ts";
import { joinPath } from "./project-paths.ts";
import { child, isSet, readList, readMap } from "./read.ts";
import { failAt, type Report, reportInvalidValue, warn } from "./report.ts";

/** The maximum number of project files in one stack. Each is an object in the cluster and a mount in a container. */
export const PROJECT_FILES_MAX = 1_000;
/** A file counts once for each service that mounts it, because every mount adds to the stored revision. */
const MOUNTS_MAX = 5_000;
/** Configs are stored unencrypted and every role can read them, so files like these become secrets. */
const SECRET_NAME =
  /(?:^|\/)\.env(?:\.[^/]*)?$|\.(?:env|key|p12|pfx|jks)$|htpasswd$|(?:^|\/)\.?secrets?[/.]/i;
const PRIVATE_KEY = "PRIVATE KEY-----";

/** Reports whether a project file must be a secret. `read` returns its contents, unless they are too large. */
export function isConfidential(path: string, read: () => Buffer | undefined): boolean {
  return SECRET_NAME.test(path) || read()?.includes(PRIVATE_KEY) === true;
}

type Section = "configs" | "secrets";
/** `saysWritable` is true for an explicit `rw`. */
type Bind = {
  node: Mapping;
  path: string;
  target: string;
  isReadOnly: boolean;
  saysWritable: boolean;
  service?: string;
  /** All mounts of the service. */
  siblings?: Node | undefined;
};
/** A path that some service mounts. */
type Source = ProjectPath & { isVolume: boolean; onConflict?: string };
type Binding = {
  report: Report;
  sources: Map<string, Source>;
  /** Returns the volumes below a path, the shallowest first, each with its path relative to it. */
  volumesBelow(path: string): { other: string; rest: string }[];
  /** Returns the section and the key under which a file is declared. */
  declare(path: string, origin: Node, isMarked: boolean): { section: Section; key: string };
  onMount: () => void;
};

/** Returns the rewritten tree, and a function that describes what each path became once the names are known. */
export function replaceProjectBinds(
  report: Report,
  project: ProjectSources,
  file: Mapping,
): {
  file: Mapping;
  sources: ProjectPath[];
  paths(nameOf: (section: Section, key: string) => string): PathUse[];
} {
  const binds = entriesOf(child(file, "services")).flatMap(([key, service]) =>
    itemsOf(child(service, "volumes"))
      .flatMap((mount) => bindOf(report, mount) ?? [])
      .map((bind) => ({ ...bind, service: key, siblings: child(service, "volumes") })),
  );
  const sources = describeSources(report, project, binds);
  for (const [, service] of entriesOf(child(file, "services")))
    notePolicy(report, sources, service);
  const added = {
    configs: new Map<string, Node>(),
    secrets: new Map<string, Node>(),
    volumes: new Map<string, Node>(),
  };
  const files = new Map<string, { section: Section; key: string }>();
  const declare: Binding["declare"] = (path, origin, isMarked) =>
    files.getOrInsertComputed(path, () => {
      const isSecret =
        isMarked ||
        isConfidential(path, () => Buffer.from(project.contents(path, "secret") ?? "", "base64"));
      const declared = { section: isSecret ? "secrets" : "configs", key: pathKey(path) } as const;
      added[declared.section].set(declared.key, textsNode(origin, { file: path }));
      return declared;
    });
  for (const { node, path } of binds) {
    if (!sources.get(path)?.isVolume) continue;
    const { Access, IsUntracked, onConflict } = sources.get(path) ?? {};
    // Leaving it out, as in a directory, would empty a file of settings.
    if (IsUntracked && onConflict !== "keep")
      reportInvalidValue(
        report,
        node,
        `${displayPath(path)} may be local data, because git does not track it: put an empty file in its place, or, to send it as the content until a service changes it, set ${ON_CONFLICT_LABEL}=keep under deploy.labels. If no service writes to it, mount it with :ro`,
      );
    const labels = textsNode(node, {
      [PROJECT_PATH_LABEL]: displayPath(path),
      ...(Access && { [PROJECT_ACCESS_LABEL]: Access }),
    });
    added.volumes.set(pathKey(path), mapNode(node, [["labels", labels]]));
  }
  const mountCount = binds.reduce(
    (sum, { path }) => sum + 1 + (sources.get(path)?.Files.length ?? 0),
    0,
  );
  const checkMounts = (count: number, times: string) => {
    if (count <= MOUNTS_MAX) return;
    const message = `The services mount project files ${times} times, more than the limit of ${MOUNTS_MAX}: copy the files into the images with \`build\``;
    failAt(report, undefined, message);
  };
  checkMounts(mountCount, String(mountCount));
  // A directory's mount repeats the mounts of all volumes below it.
  let madeCount = 0;
  const onMount = () => checkMounts(++madeCount, `at least ${madeCount}`);
  const nested = new Map<string, ReturnType<Binding["volumesBelow"]>>();
  const volumesBelow = (path: string) =>
    nested.getOrInsertComputed(path, () =>
      [...sources].reverse().flatMap(([other, { isVolume }]) => {
        const rest = isVolume ? below(path, other) : undefined;
        return rest === undefined ? [] : { other, rest };
      }),
    );
  let result = updateAt(file, ["services", "*"], (service) =>
    service.kind === "map"
      ? bindService({ report, sources, volumesBelow, declare, onMount }, service)
      : service,
  );
  for (const [section, entries] of Object.entries(added)) {
    const before = entriesOf(readMap(report, child(result, section)));
    if (entries.size > 0)
      result = withEntries(result, { [section]: mapNode(file, [...before, ...entries]) });
  }
  const paths = (nameOf: (section: Section, key: string) => string) =>
    [...sources]
      .sort(([a], [b]) => compareText(a, b))
      .map(([path, { isVolume, Files, Bundle }]): PathUse => {
        const declared = Files.flatMap(({ Name }) => files.get(joinPath(path, Name)) ?? []);
        const names = (wanted: Section) =>
          declared
            .filter(({ section }) => section === wanted)
            .map(({ key }) => nameOf(wanted, key));
        return {
          Path: displayPath(path),
          ...(isVolume ? { Volume: `${project.stack}_${pathKey(path)}` } : {}),
          ...(Bundle === undefined ? {} : { Bundle }),
          Configs: names("configs"),
          Secrets: names("secrets"),
        };
      });
  return { file: result, sources: [...sources.values()], paths };
}

export function displayPath(path: string): string {
  return /^(?:\/|\.\.?(?:\/|$))/.test(path) ? path : `./${path}`;
}

function bindOf(report: Report, node: Node): Bind | undefined {
  const source = child(node, "source");
  if (node.kind !== "map" || source?.kind !== "scalar" || !source.isProjectPath) return undefined;
  const target = textAt(node, "target");
  if (!target.startsWith("/"))
    reportInvalidValue(report, node, "`target` must be an absolute path");
  return {
    node,
    path: source.text,
    target: posix.resolve("/", target),
    isReadOnly: isSet(report, node, "read_only"),
    saysWritable: textAt(node, "read_only") === "false",
  };
}

/** Any service that mounts a directory may be the first to start, so all of them get the label of one. */
function notePolicy(report: Report, sources: Map<string, Source>, service: Node): void {
  const label = child(child(child(service, "deploy"), "labels"), ON_CONFLICT_LABEL);
  if (label?.kind !== "scalar") return;
  if (!CONFLICT_POLICIES.some((it) => it === label.text))
    reportInvalidValue(report, label, `must be ${CONFLICT_POLICIES.join(" or ")}`);
  for (const { path } of itemsOf(child(service, "volumes")).flatMap(
    (it) => bindOf(report, it) ?? [],
  )) {
    for (const [other, source] of sources) {
      if (other !== path && below(path, other) === undefined) continue;
      if ((source.onConflict ??= label.text) !== label.text)
        reportInvalidValue(
          report,
          label,
          `another service that mounts ${displayPath(other)} sets ${source.onConflict}: use one value`,
        );
    }
  }
}

/** Returns the rest of `path` if it lies below `directory`. */
export function below(directory: string, path: string): string | undefined {
  if (directory === ".") return /^(?:\/|\.\.?(?:\/|$))/.test(path) ? undefined : path;
  const isBelow = path[directory.length] === "/" && path.startsWith(directory);
  const rest = isBelow ? path.slice(directory.length + 1) : undefined;
  return rest === undefined || /^\.\.(?:\/|$)/.test(rest) ? undefined : rest;
}

/** Decides for each path whether it is a volume. Deeper paths come first, because their parents leave them out. */
function describeSources(
  report: Report,
  project: ProjectSources,
  binds: Bind[],
): Map<string, Source> {
  const sources = new Map<string, Source>();
  const byPath = [...Map.groupBy(binds, ({ path }) => path)];
  if (byPath.length > PROJECT_FILES_MAX && binds[0]) {
    reportInvalidValue(
      report,
      binds[0].node,
      `more than ${PROJECT_FILES_MAX} relative paths are mounted: split the stack`,
    );
    return sources;
  }
  const written = [
    ...new Set(binds.filter(({ isReadOnly }) => !isReadOnly).map(({ path }) => path)),
  ];
  const depth = (path: string) => (path === "." ? 0 : path.split("/").length);
  let fileCount = 0;
  for (const [path, uses] of byPath.sort(([a], [b]) => depth(b) - depth(a))) {
    const [bind] = uses;
    if (!bind) continue;
    const isKept = uses.some(({ saysWritable }) => saysWritable);
    const isWritten = written.includes(path);
    const isWritable = isWritten || written.some((parent) => below(parent, path) !== undefined);
    const excluded = [...sources].flatMap(([other, { isVolume }]) =>
      isVolume ? (below(path, other) ?? []) : [],
    );
    const isMounted = (relative: string) => binds.some((it) => leadsToMount(it, path, relative));
    const found = project.path(path, { isWritable, isKept, excluded, isMounted });
    fileCount += found?.Files.length ?? 0;
    if (!found || fileCount > PROJECT_FILES_MAX) {
      const problem = found
        ? `the bind mounts have more than ${PROJECT_FILES_MAX} files: copy them into the image with \`build\``
        : `the client did not describe ${displayPath(path)}: deploy the project with "shoal deploy"`;
      reportInvalidValue(report, bind.node, problem);
      continue;
    }
    const hasBundle = found.Bundle !== undefined;
    const isEmpty = found.Files.length === 0 && excluded.length === 0 && !hasBundle;
    const isVolume = found.Type === "file" ? isKept && hasBundle : isWritten || isEmpty;
    sources.set(path, { ...found, isVolume });
    if (found.Type === "missing" && /[^/.]\.(?!d$)[a-z]\w*$|(?:^|\/)\.env$|file$/i.test(path)) {
      warn(
        report,
        bind.node,
        `${displayPath(path)} does not exist, so it is mounted as a directory: if it should be a file, create it`,
      );
    } else if (!isVolume && isWrittenElsewhere(path, found, binds)) {
      warn(
        report,
        bind.node,
        `${displayPath(path)} has only the project's files, not what a service writes there through a parent directory: to share that, mount ${displayPath(path)} with :rw in that service`,
      );
    } else if (isEmpty && !isWritable) {
      warn(
        report,
        bind.node,
        `${displayPath(path)} has no files and no service writes to it, so it is empty unless one has done so before`,
      );
    }
  }
  return sources;
}

/** Reports whether the bind provides `path`, and `relative` leads from there into a mount of its service. */
function leadsToMount(bind: Bind, path: string, relative: string): boolean {
  const rest = bind.path === path ? "" : below(bind.path, path);
  if (rest === undefined) return false;
  const end = posix.resolve(bind.target, rest, relative);
  return itemsOf(bind.siblings).some((it) =>
    `${end}/`.startsWith(`${posix.resolve("/", textAt(it, "target"))}/`),
  );
}

/** Reports whether a service writes to a parent of the path, and no mount of its own covers the path there. */
function isWrittenElsewhere(path: string, { Type }: ProjectPath, binds: Bind[]): boolean {
  const readers = binds.filter((it) => it.path === path);
  return binds.some((writer) => {
    const rest = writer.isReadOnly ? undefined : below(writer.path, path);
    if (rest === undefined) return false;
    // A single file that the writer also mounts elsewhere holds its settings, as with `.:/app` and `./php.ini`.
    return !readers.some(
      ({ service, target }) =>
        service === writer.service &&
        (Type === "file" || target === posix.join(writer.target, rest)),
    );
  });
}

function bindService(
  { report, sources, volumesBelow, declare, onMount }: Binding,
  service: Mapping,
): Mapping {
  const list = child(service, "volumes");
  const binds = itemsOf(list).flatMap((mount) => bindOf(report, mount) ?? []);
  if (!list || binds.length === 0) return service;
  const mounts = itemsOf(list).filter((mount) => !bindOf(report, mount));
  const references = {
    configs: [...(readList(report, child(service, "configs"))?.items ?? [])],
    secrets: [...(readList(report, child(service, "secrets"))?.items ?? [])],
  };
  const targetOf = (directory: string) => (item: Node) =>
    posix.resolve(directory, textAt(item, "target") || textAt(item, "source"));
  const targets = [
    ...[...itemsOf(list), ...references.configs].map(targetOf("/")),
    ...references.secrets.map(targetOf("/run/secrets")),
    ...itemsOf(child(service, "tmpfs")).map((item) =>
      item.kind === "scalar" ? (item.text.split(":")[0] ?? "") : "",
    ),
  ];
  const mount = (bind: Bind, inherited: readonly string[]): void => {
    const { node, path, target } = bind;
    const source = sources.get(path);
    if (!source) return;
    onMount();
    // A deeper mount hides the files below its target, as it would on one host.
    const deeper = inherited.filter((other) => below(target, other) !== undefined);
    const isVisible = (at: string) =>
      !deeper.some((other) => other === at || below(other, at) !== undefined);
    for (const { other, rest } of volumesBelow(path)) {
      const at = posix.join(target, rest);
      if (!isVisible(at)) continue;
      mount({ ...bind, path: other, target: at }, deeper);
      deeper.push(at);
    }
    const files = source.Files.filter(({ Name }) => isVisible(posix.join(target, Name)));
    for (const { Name, IsExecutable, Mode, UID, GID, IsSecret = false } of files) {
      const { section, key } = declare(joinPath(path, Name), node, IsSecret);
      const fields = {
        source: key,
        target: posix.join(target, Name),
        mode: Mode?.toString(8) ?? (IsExecutable ? "555" : "444"),
        uid: UID?.toString(),
        gid: GID?.toString(),
      };
      references[section].push(textsNode(node, fields));
    }
    if (source.Bundle !== undefined) mounts.push(bundleMount(bind, source, source.Bundle));
    else if (source.Type !== "file")
      mounts.push(directoryMount(report, bind, source, files.length + deeper.length > 0));
    if (source.Type === "file" && !source.isVolume && !bind.isReadOnly) {
      const [{ Mode } = { Mode: 0 }] = source.Files;
      const isSecret = files.some(
        (it) => declare(path, node, it.IsSecret === true).section === "secrets",
      );
      const plain = bind.saysWritable || Mode === undefined ? "mount a directory" : "add :rw";
      const other = isSecret
        ? "mount this confidential file elsewhere and let the entrypoint copy it into a volume"
        : plain;
      warn(
        report,
        node,
        `${displayPath(path)} is mounted read-only: add :ro to confirm that, or ${other} if the service writes to the file`,
      );
    }
  };
  for (const bind of binds) {
    checkKeys(report, "service.volumes[]", bind.node);
    const options = readMap(report, child(bind.node, "bind"));
    if (options) checkKeys(report, "service.volumes[].bind", options);
    if (
      sources.get(bind.path)?.Type === "missing" &&
      textAt(options, "create_host_path") === "false"
    ) {
      reportInvalidValue(
        report,
        bind.node,
        `${displayPath(bind.path)} does not exist: create it, or remove create_host_path`,
      );
    }
    mount(bind, targets);
  }
  return withEntries(service, {
    volumes: listNode(list, mounts),
    configs: listNode(list, references.configs),
    secrets: listNode(list, references.secrets),
  });
}

function bundleMount(bind: Bind, source: Source, reference: string): Mapping {
  const { node, path, target, isReadOnly } = bind;
  const subpath = source.Type === "file" ? SINGLE_FILE : undefined;
  if (!source.isVolume) {
    const image = textsNode(node, { type: "image", source: reference, target, read_only: "true" });
    return withEntries(image, { image: textsNode(node, { subpath }) });
  }
  const labels = textsNode(node, {
    [BUNDLE_LABEL]: reference,
    [ON_CONFLICT_LABEL]: source.onConflict,
  });
  const fields = { type: "volume", source: pathKey(path), target, read_only: String(isReadOnly) };
  return withEntries(textsNode(node, fields), {
    volume: withEntries(textsNode(node, { nocopy: "true", subpath }), { labels }),
  });
}

function directoryMount(
  report: Report,
  bind: Bind,
  source: Source,
  hasMountsInside: boolean,
): Mapping {
  const { node, path, target, isReadOnly } = bind;
  if (!source.isVolume) {
    // The empty tmpfs hides the image's own files, as a bind mount would.
    const tmpfs = textsNode(node, { type: "tmpfs", target, read_only: String(isReadOnly) });
    return withEntries(tmpfs, { tmpfs: textsNode(node, { mode: "755" }) });
  }
  if (isReadOnly && hasMountsInside) {
    warn(
      report,
      node,
      `${displayPath(path)} is mounted writable, because Docker has to create mount points in its volume`,
    );
  }
  const volume = textsNode(node, { type: "volume", source: pathKey(path), target });
  return withEntries(volume, {
    read_only: textNode(node, String(isReadOnly && !hasMountsInside)),
    // A data directory takes its owner from the image, so that a user other than root can write to it.
    volume: textsNode(node, { nocopy: String(source.Files.length > 0) }),
  });
}
