/** Provides the project files that a task mounts. See DESIGN.md. */
import { PROJECT_ACCESS } from "../../../core/objects/stack.ts";
import {
  readSpareRecord,
  removeSpareRecord,
  replaceRecords,
  saveSpareRecord,
} from "./spare-record.ts";
import { existsSync } from "node:fs";
import {
  appendFile,
  link,
  lstat,
  mkdir,
  realpath,
  rename,
  rm,
  stat,
  symlink,
} from "node:fs/promises";
import { dirname, join } from "node:path";
import { unpackTar } from "modern-tar";
import { z } from "zod";
import { ClusterError, invalid, reasonOf, refusal } from "../../../core/errors.ts";
import { parseClusterReference } from "../../../core/objects/image.ts";
import type { Engine } from "../../platform/engine/client.ts";
import { fileLinkBeside } from "../../platform/engine/file-link.ts";
import { checkShape } from "../../platform/host/shape.ts";
import { type Entry, type Owner, SINGLE_FILE } from "../../specs/images/bundle.ts";
import { blobsDir, expire, openBundle, requireSpace, touch } from "./cache.ts";
import { hasResolvedFile, leftoversText } from "./leftovers.ts";
import { fill, merge, type MergeRecord, readRecord, removeMerged } from "./merge.ts";
import {
  type EmptyMount,
  type MountPoint,
  type ProjectMount,
  type TreeMount,
  treePath,
  treesDir,
  type VolumeMount,
} from "./mounts.ts";
import { openTree, type Tree } from "./tree.ts";

/** Files that no container mounts are kept this long, for the next task or a rollback. */
const UNUSED_KEPT_MS = 3_600_000;
const PASSWD_BYTES_MAX = 1024 * 1024;

const containersSchema = z.array(
  z.object({ Mounts: z.array(z.object({ Source: z.string().nullish() })).nullish() }),
);
const containerSchema = z.object({ Config: z.object({ User: z.string().nullish() }) });
const volumeSchema = z.object({
  Mountpoint: z.string(),
  Driver: z.string(),
  Options: z.record(z.string(), z.string()).nullish(),
});

export type ProjectFiles = {
  dir: string;
  /**
   * Downloads the files before a container is created, and returns the further mounts that it needs. It changes no
   * data, because the old task may still run.
   */
  prepare(mounts: readonly ProjectMount[]): Promise<Record<string, unknown>[]>;
  /** Merges the files into the volumes, just before the container starts. Returns a warning if some could not be. */
  apply(mounts: readonly ProjectMount[], containerId: string): Promise<string | undefined>;
  /** Deletes the files that have not been used for a while. */
  collect(nowMs: number): Promise<void>;
};

type Deps = { dir: string; engine: Engine; download(reference: string): Promise<void> };

export function createProjectFiles(deps: Deps): ProjectFiles {
  const { dir, engine } = deps;
  const queues = new Map<string, Promise<unknown>>();
  /** Runs the work for each mount, after that of other tasks for the same tree or volume. */
  const each = async (
    mounts: readonly ProjectMount[],
    work: (mount: VolumeMount | EmptyMount, tree: Tree, path: string) => Promise<void>,
  ) => {
    for (const mount of mounts) {
      const run = async () => {
        if ("key" in mount) return provideTree(deps, mount);
        const path = await pathOf(engine, mount.volume);
        return withTree(path, (tree) => work(mount, tree, path));
      };
      const key = "key" in mount ? mount.key : mount.volume;
      const done = (queues.get(key) ?? Promise.resolve()).then(run, run);
      queues.set(key, done);
      try {
        await done;
      } catch (error) {
        // Users write the bundles, the mounts and the volumes, so no error may stop the agent.
        if (error instanceof ClusterError && error.code === "unavailable") throw error;
        const code = error instanceof ClusterError ? error.code : "docker";
        throw new ClusterError(
          code,
          `Cannot provide the files of ${mount.label}: ${reasonOf(error)}`,
        );
      } finally {
        if (queues.get(key) === done) queues.delete(key);
      }
    }
  };
  return {
    dir,
    prepare: async (mounts) => {
      const binds: Record<string, unknown>[] = [];
      await each(mounts, async (mount, tree, path) => {
        if (!("reference" in mount)) return;
        const { reference, fileTarget: Target, isWritable } = mount;
        if ((await readRecord(tree))?.id !== idOf(reference)) await bundleOf(deps, reference);
        if (Target === undefined) return;
        // The link may lead into a subvolume that the volume has left.
        if (!existsSync(fileLinkOf(path))) await rm(fileLinkOf(path), { force: true });
        await appendFile(fileLinkOf(path), "");
        binds.push({ Type: "bind", Source: fileLinkOf(path), Target, ReadOnly: !isWritable });
      });
      return binds;
    },
    apply: async (mounts, containerId) => {
      let warning: string | undefined;
      await each(mounts, async (mount, tree, path) => {
        if (!("reference" in mount))
          return provideEmpty(mount, tree, path, () => userOf(engine, containerId));
        const record = await mergeVolume(deps, mount, tree, path, undefined);
        warning ??= record && (await leftoversText(tree, record, mount));
        if (mount.fileTarget !== undefined) await linkFile(path);
        if (!mount.isWritable) return addMountPoints(tree, mount);
        const user = await userOf(engine, containerId);
        if (user) await mergeVolume(deps, mount, tree, path, user);
      });
      return warning;
    },
    collect: async (nowMs) => {
      if (!existsSync(dir)) return;
      const containers = checkShape(
        await engine.getJson("/containers/json?all=1"),
        containersSchema,
      );
      for (const { Source } of containers.flatMap(({ Mounts }) => Mounts ?? [])) {
        const key = /\/trees\/([0-9a-f]{64})\/root/.exec(Source ?? "")?.[1];
        if (key !== undefined) await touch(join(treesDir(dir), key));
      }
      for (const path of [treesDir(dir), blobsDir(dir)]) await expire(path, nowMs - UNUSED_KEPT_MS);
    },
  };
}

const idOf = (reference: string) => parseClusterReference(reference)?.id ?? "";

async function bundleOf({ dir, download }: Deps, reference: string) {
  const cached = await openBundle(dir, idOf(reference));
  if (cached) return cached;
  await download(reference);
  const bundle = await openBundle(dir, idOf(reference));
  if (!bundle) throw refusal("they were deleted from this node during their download");
  return bundle;
}

async function withTree(path: string, work: (tree: Tree) => Promise<void>): Promise<void> {
  // The directory of a pooled volume is a link, which a tree does not follow.
  const tree = openTree(await realpath(path));
  try {
    await work(tree);
  } finally {
    await tree.close();
  }
}

const onHost = (entry: Entry, root: Owner): Entry => ({
  ...entry,
  uid: root.uid + entry.uid,
  gid: root.gid + entry.gid,
});

async function provideTree(deps: Deps, mount: TreeMount): Promise<void> {
  const path = treePath(deps.dir, mount.key);
  const home = dirname(path);
  if (!(await touch(home))) {
    const { entries, read } = await bundleOf(deps, mount.reference);
    const bytes = entries.reduce((sum, it) => sum + (it.type === "file" ? it.size : 0), 0);
    await requireSpace(deps.dir, bytes);
    const temporary = treePath(deps.dir, `${mount.key}.tmp`);
    await rm(dirname(temporary), { recursive: true, force: true });
    await mkdir(temporary, { recursive: true, mode: 0o700 });
    await withTree(temporary, async (tree) => {
      await fill(tree, { entries: entries.map((it) => onHost(it, mount.root)), read });
      await addMountPoints(tree, mount);
    });
    await flush(temporary);
    await rename(dirname(temporary), home);
  }
  // The engine would follow a link on the host.
  if (mount.isFile && !(await lstat(join(path, SINGLE_FILE))).isFile())
    throw invalid('they are not a single file: run "shoal deploy" again');
}

/** Removes the files that the project has had, and lets the task's user write to a volume that is still unused. */
async function provideEmpty(
  { root, access = "" }: EmptyMount,
  tree: Tree,
  path: string,
  user: () => Promise<Owner | undefined>,
): Promise<void> {
  await removeMerged(tree, () => flush(path));
  await removeSpareRecord(path);
  const present = await tree.stat("");
  if (present?.uid !== root.uid || (await tree.list("")).length > 0) return;
  const [, octal, ...ids] = PROJECT_ACCESS.exec(access) ?? [];
  const given = ids[0] === undefined ? undefined : { uid: Number(ids[0]), gid: Number(ids[1]) };
  const { uid = 0, gid = 0 } = given ?? (await user()) ?? {};
  const mode = octal === undefined ? present.mode : Number.parseInt(octal, 8);
  if (uid > 0 || mode !== present.mode)
    await tree.setAttributes("", present, { mode, uid: root.uid + uid, gid: root.gid + gid });
}

/** `claimant` is the task's user, who gets the files of the project's owner unless another task's user has them. */
async function mergeVolume(
  deps: Deps,
  { reference, root, onConflict, fileTarget, rollback }: VolumeMount,
  tree: Tree,
  path: string,
  claimant: Owner | undefined,
): Promise<MergeRecord | undefined> {
  const id = idOf(reference);
  const record = (await readRecord(tree)) ?? (await readSpareRecord(tree, path));
  const isOwner = claimant !== undefined && claimant.uid === record?.owner.uid;
  const user = isOwner ? claimant : (record?.user ?? claimant);
  if (
    record?.id === id &&
    record.user?.uid === user?.uid &&
    !(await hasResolvedFile(tree, record))
  ) {
    // A later return to the previous bundle would still overwrite the service's files.
    if (record.onConflict === "replace" && onConflict !== "replace")
      await replaceRecords(tree, path, { ...record, onConflict });
    return record;
  }
  const { owner, entries, read } = await bundleOf(deps, reference);
  const isGiven = ({ uid }: Entry) => user && uid === owner.uid && uid !== user.uid;
  const owned = entries.map((it) => onHost(isGiven(it) ? { ...it, ...user } : it, root));
  const input = { id, owner, user, record, onConflict, rollback, flush: () => flush(path) };
  await merge(tree, { entries: owned, read }, { ...input, isInPlace: fileTarget !== undefined });
  await saveSpareRecord(tree, path);
  return readRecord(tree);
}

/**
 * The engine follows links in the source of a bind mount, so it gets a hard link beside the volume's directory, which
 * no container can replace. A volume's `Subpath` would need Docker Engine 26.
 */
const fileLinkOf = (volumePath: string) => join(dirname(volumePath), "shoal-file");

async function linkFile(volumePath: string): Promise<void> {
  const source = fileLinkOf(volumePath);
  // A hard link cannot leave the subvolume of a pooled volume.
  const isPooled = (await lstat(volumePath)).dev !== (await stat(volumePath)).dev;
  const path = isPooled ? fileLinkBeside(await realpath(volumePath)) : source;
  const temporary = `${path}.tmp`;
  await rm(temporary, { force: true });
  await link(join(volumePath, SINGLE_FILE), temporary);
  if (!(await lstat(temporary)).isFile()) throw invalid("its volume no longer has a regular file");
  await rename(temporary, path);
  // A rename between two links to one file keeps both.
  await rm(temporary, { force: true });
  if (!isPooled) return;
  await rm(`${source}.tmp`, { force: true });
  await symlink(path, `${source}.tmp`);
  await rename(`${source}.tmp`, source);
}

async function addMountPoints(
  tree: Tree,
  { mountPoints, root }: TreeMount | VolumeMount,
): Promise<void> {
  for (const point of mountPoints) {
    const names = point.path.split("/");
    for (let depth = 1; depth <= names.length; depth++) {
      const path = names.slice(0, depth).join("/");
      const present = await tree.stat(path);
      if (present && present.type !== "directory") break;
      if (present) continue;
      if (depth === names.length && (await isFilePoint(point)))
        await tree.write(path, { ...root, mode: 0o644 }, []);
      else await tree.makeDirectory(path, { ...root, mode: 0o755 });
    }
  }
}

async function isFilePoint({ isFile, hostPath = "" }: MountPoint): Promise<boolean> {
  const stats = hostPath.startsWith("/") ? await stat(hostPath).catch(() => undefined) : undefined;
  return isFile ?? stats?.isDirectory() === false;
}

async function pathOf(engine: Engine, name: string): Promise<string> {
  const body = await engine.getJson(`/volumes/${encodeURIComponent(name)}`);
  const { Mountpoint, Driver, Options } = checkShape(body, volumeSchema);
  if (Driver === "local" && Options?.["device"] === undefined) return Mountpoint;
  throw invalid(`volume ${name} is not a directory of the engine: mount it by its name instead`);
}

/** One call for the file system is much faster than one for each file. */
async function flush(path: string): Promise<void> {
  const child = Bun.spawn(["sync", "-f", path], { stdout: "ignore", stderr: "pipe" });
  const [code, stderr] = await Promise.all([child.exited, child.stderr.text()]);
  if (code !== 0) throw new ClusterError("docker", `sync failed: ${stderr.trim()}`);
}

/** Returns the user as whom the container runs, unless that is root. */
async function userOf(engine: Engine, containerId: string): Promise<Owner | undefined> {
  const body = await engine.getJson(`/containers/${containerId}/json`);
  const [name = "", group = ""] = (checkShape(body, containerSchema).Config.User ?? "").split(":");
  if (["", "0", "root"].includes(name)) return undefined;
  const lookUp = async (file: string, key: string) => {
    const response = await engine.request(`/containers/${containerId}/archive?path=/etc/${file}`);
    const header = response.headers.get("x-docker-container-path-stat") ?? "";
    const size = /"size":(\d+),"mode":\d{1,4},/.exec(Buffer.from(header, "base64").toString())?.[1];
    if (!(Number(size) <= PASSWD_BYTES_MAX)) {
      await response.body?.cancel();
      return undefined;
    }
    const [entry] = await unpackTar(await response.arrayBuffer());
    const lines = new TextDecoder().decode(entry?.data).split("\n");
    return lines.map((line) => line.split(":")).find((it) => it[0] === key || it[2] === key);
  };
  const numeric = (text: string | undefined) =>
    /^\d{1,9}$/.test(text ?? "") ? Number(text) : undefined;
  const account = await lookUp("passwd", name);
  const uid = numeric(name) ?? numeric(account?.[2]);
  const gid =
    group === ""
      ? numeric(account?.[3])
      : (numeric(group) ?? numeric((await lookUp("group", group))?.[2]));
  return uid ? { uid, gid: gid ?? 0 } : undefined;
}
