/** Decides how the source of each relative bind mount is sent: in a bundle, or as single configs and secrets. */
import { readFileSync, realpathSync, type Stats, statSync } from "node:fs";
import { devNull } from "node:os";
import { basename, join, relative, resolve } from "node:path";
import { ClusterError, invalid } from "../../../core/errors.ts";
import { sizeText } from "../../../core/text.ts";
import { BUNDLE_BYTES_MAX, PLACEHOLDERS, SINGLE_FILE } from "../../specs/images/bundle.ts";
import { DATA_KINDS } from "../../specs/validate/data-spec.ts";
import type { ProjectPath } from "../../specs/stacks/compose/model.ts";
import {
  displayPath,
  isConfidential,
  PROJECT_FILES_MAX,
} from "../../specs/stacks/compose/project-binds.ts";
import { joinPath } from "../../specs/stacks/compose/project-paths.ts";
import { IS_LINUX, permissionsOf, withSlashes } from "../client-os.ts";
import { readNamedPorts } from "./named-ports.ts";
import { type Bundle, type LocalEntry, packBundle } from "./pack-bundle.ts";
import {
  type Found,
  type Project,
  REMEDY,
  trackedFiles,
  type Use,
  walkDirectory,
} from "./walk-directory.ts";

/** A deployment is one proposal of at most 4 MiB, in which configs and secrets are encoded as base64. */
const TOTAL_BYTES_MAX = 2_500_000;
/** Single files go into bundles beyond this total, which leaves room for secrets. */
const CONFIG_BYTES_MAX = 1_500_000;

export type BindSources = {
  /** @throws {ClusterError} with code `invalid-argument` past a limit. */
  describe(path: string, use: Use): ProjectPath;
  bundles: Bundle[];
};

export function bindSources(project: Project): BindSources {
  const bundles: Bundle[] = [];
  const sizes = new Map<string, number>();
  let totalBytes = 0;
  const describe = (path: string, use: Use, refuse: (reason: string) => never): ProjectPath => {
    const root = resolve(project.directory, path);
    const base = realpathSync(project.directory);
    const leadsToSecret = (name: string) =>
      isConfidential(withSlashes(relative(base, realpathSync(join(root, name)))), () => undefined);
    const single = ({ name: Name, stats }: Found): ProjectPath["Files"][number] => {
      const { size } = stats;
      const { dataBytesMax } = DATA_KINDS.configs;
      if (size >= dataBytesMax)
        refuse(
          `${Name || "it"} has ${size} bytes, but ${project.hasBundles ? "a confidential" : "a"} file must have fewer than ${dataBytesMax}; ${REMEDY}`,
        );
      totalBytes += size - (sizes.get(join(root, Name)) ?? 0);
      sizes.set(join(root, Name), size);
      if (totalBytes > TOTAL_BYTES_MAX || sizes.size > PROJECT_FILES_MAX) {
        refuse(
          `the ${project.hasBundles ? "single and confidential files" : "bind mounts"} exceed ${PROJECT_FILES_MAX} files or ${TOTAL_BYTES_MAX} bytes in total; ${REMEDY}`,
        );
      }
      const { mode, uid, gid } = attributesOf(stats, use);
      const exact = project.hasBundles && {
        Mode: mode & 0o777,
        UID: uid,
        GID: gid,
        ...(leadsToSecret(Name) && { IsSecret: true as const }),
      };
      return { Name, IsExecutable: (permissionsOf(stats) & 0o100) !== 0, ...exact };
    };
    const stats = statSync(root, { throwIfNoEntry: false });
    if (!stats) return { Type: "missing", Files: [] };
    if (!stats.isFile() && !stats.isDirectory())
      refuse(
        "it is neither a file nor a directory; use an absolute path for a socket or device on the node",
      );
    const Type = stats.isFile() ? "file" : "directory";
    const found =
      Type === "file" ? [{ name: "", stats }] : walkDirectory(project, path, use, refuse);
    const files = found.filter((it) => it.stats.isFile());
    if (!project.hasBundles) {
      const isEmpty = files.every(({ name }) => PLACEHOLDERS.has(basename(name)));
      return { Type, Files: isEmpty ? [] : files.map(single) };
    }
    // PostgreSQL refuses a directory that is not empty.
    if (Type === "directory" && found.every(({ name }) => name === "" || PLACEHOLDERS.has(name)))
      return { Type, Files: [], ...accessOf(stats, statSync(project.directory)) };
    const bytes = files.reduce((sum, it) => sum + it.stats.size, 0);
    if (bytes > BUNDLE_BYTES_MAX)
      refuse(
        `it has ${sizeText(bytes)}, and the limit is ${sizeText(BUNDLE_BYTES_MAX)}; ${REMEDY}`,
      );
    const secrets = new Set(
      files.filter(
        ({ name, stats: { size } }) =>
          leadsToSecret(name) ||
          isConfidential(joinPath(path, name), () =>
            size < DATA_KINDS.secrets.dataBytesMax ? readFileSync(join(root, name)) : undefined,
          ),
      ),
    );
    const isSmall =
      bytes < DATA_KINDS.configs.dataBytesMax && totalBytes + bytes <= CONFIG_BYTES_MAX;
    if (Type === "file" && (secrets.size > 0 || (isSmall && !use.isKept)))
      return { Type, Files: files.map(single) };
    const entries = found.flatMap((it) => {
      const entry = entryOf(root, it, use);
      if (!secrets.has(it)) return entry;
      // As a file of the bundle, the secret's mount point leaves a volume together with the secret.
      return use.isWritable ? { ...entry, size: 0, source: devNull } : [];
    });
    const { uid, gid } = attributesOf(statSync(project.directory), use);
    const tree: LocalEntry[] =
      Type === "file"
        ? [
            { type: "directory", path: "", mode: 0o755, uid: 0, gid: 0 },
            ...entries.map((it) => ({ ...it, path: SINGLE_FILE })),
          ]
        : entries;
    const bundle = packBundle(project.stack, path, { uid, gid }, tree);
    bundles.push(bundle);
    const NamedPorts = readNamedPorts(tree);
    const mayBeData = Type === "file" && use.isKept && bytes > 0;
    const isUntracked = mayBeData && trackedFiles(project, realpathSync(root)).names?.length === 0;
    return {
      Type,
      ...(isUntracked && { IsUntracked: true }),
      Files: [...secrets].map(single),
      Bundle: bundle.reference,
      ...(NamedPorts.length > 0 && { NamedPorts }),
    };
  };
  return {
    bundles,
    describe: (path, use) => {
      const refuse = (reason: string): never => {
        throw invalid(`Cannot send ${displayPath(path)} to the cluster: ${reason}`);
      };
      try {
        return describe(path, use, refuse);
      } catch (error) {
        if (error instanceof ClusterError || !(error instanceof Error && "code" in error))
          throw error;
        return refuse(error.message);
      }
    },
  };
}

/** READMEs ask for `chmod 777` or `chown` on a directory for uploads. Docker creates missing ones as root. */
function accessOf({ mode, uid, gid }: Stats, project: Stats): { Access?: string } {
  const owner = uid === 0 ? "" : `:${uid}:${gid}`;
  const isPrepared = IS_LINUX && ((uid !== 0 && uid !== project.uid) || (mode & 0o002) !== 0);
  return isPrepared ? { Access: `${(mode & 0o777).toString(8).padStart(3, "0")}${owner}` } : {};
}

function entryOf(root: string, { name, stats, link }: Found, use: Use): LocalEntry {
  const common = { path: name, ...attributesOf(stats, use) };
  if (link !== undefined) return { type: "link", ...common, mode: 0o777, target: link };
  if (stats.isDirectory()) return { type: "directory", ...common };
  return { type: "file", ...common, size: stats.size, source: join(root, name) };
}

/** On macOS and Windows, Docker lets every user of a container read a mounted directory and create files in it. */
function attributesOf(stats: Stats, { isWritable }: Use) {
  const mode = permissionsOf(stats);
  if (IS_LINUX) return { mode, uid: stats.uid, gid: stats.gid };
  const forAll = stats.isDirectory() ? (isWritable ? 0o777 : 0o555) : mode & 0o100 ? 0o555 : 0o444;
  return { mode: mode | forAll, uid: 0, gid: 0 };
}
