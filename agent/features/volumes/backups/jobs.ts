/** Runs one restic job on this node. */
import { removeSpareRecord } from "../../../runtime/project-files/spare-record.ts";
import { lstat, mkdir, readdir, realpath } from "node:fs/promises";
import { join } from "node:path";
import { unreachable } from "../../../../core/assert.ts";
import { isSystemError, ClusterError, refusal } from "../../../../core/errors.ts";
import type { ExpectedVolume } from "../../../../core/objects/volume.ts";
import { lossOf, startProblem } from "../../../../core/volumes/loss.ts";
import { DUMP_LABEL, isDirectoryRepository } from "../../../../core/objects/backup-labels.ts";
import type {
  BackupJob,
  JobRequest,
  JobResult,
  JobVolume,
} from "../../../../net/rpc/backup-schemas.ts";
import { findAnonymousData } from "../../../platform/engine/anonymous-data.ts";
import { createEngine } from "../../../platform/engine/client.ts";
import { unlessStatus } from "../../../platform/engine/errors.ts";
import { holderName } from "../../../platform/engine/holders.ts";
import { hasUnsavedWrites, markSaved, unmarkSaved } from "../../../platform/engine/late-writes.ts";
import { requireUnmounted } from "../../../platform/engine/volume-users.ts";
import { hasMountedFiles, mountsIn, unlessMissing } from "../../../platform/engine/mount-points.ts";
import {
  asOverwritten,
  boundDirectory,
  changeMarker,
  dataPathOf,
  DISK_MARKERS,
  stampVolume,
  taggedDirectoryId,
  withPrivateBind,
} from "../../../platform/engine/volume-markers.ts";
import { engineVolume } from "../../../platform/engine/volume-schema.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { entriesOf } from "../../../platform/pool/btrfs.ts";
import { POOL_DIR } from "../../../platform/pool/pool.ts";
import { requireLinked, withSnapshots } from "../../../platform/pool/volume-files.ts";
import { checkVolumeOwner } from "../../../runtime/reconciler/volume-owner.ts";
import { removeStrayJobs } from "../../../platform/engine/stray-jobs.ts";
import { SANDBOX_LABEL } from "../../../platform/host/engine-labels.ts";
import { temporaryVolume } from "../../../runtime/reconciler/sandbox.ts";
import { localVolumeMounts } from "../../../../core/objects/local-data.ts";
import { SINGLE_FILE } from "../../../specs/images/bundle.ts";
import { checkRepository } from "./check-repository.ts";
import { callEngine } from "./container.ts";
import { type DumpContext, feedDump, identifyDirectories } from "./dump.ts";
import { despiteDumpLocks, leftLockText, withDumpRestic } from "./dump-locks.ts";
import { forgetSnapshots, listSnapshots, saveSnapshot } from "./repository.ts";
import { type Restic, type ResticOptions, withRestic } from "./restic.ts";
import { findDump, loadDump, requireSaved } from "./load.ts";
import { quoted, removeSandbox, type SandboxContext, withSandbox } from "./sandbox.ts";
import { restoreFiles } from "./restore-files.ts";
import { directoryTags, DUMP_SOURCE, tagValue, volumePath } from "./snapshot-tags.ts";
import { availableBytes, requireSpace, tooLarge } from "./space.ts";

const RESTORE_DIR = "/restore";
const FIRST_ENTRY = `find "$@" -mindepth 1 -maxdepth 1 | head -n 1`;
const EMPTY = `find "$@" -mindepth 1 -maxdepth 1 -exec rm -rf {} +`;
/** Lets the disk write while restic downloads, instead of only afterwards. */
const KEEP_SYNCING = `while sleep 1 && sync -f "$@"; do :; done`;

export type JobContext = DumpContext & SandboxContext & { nodeId: string };
type Job<Type extends BackupJob["type"]> = Extract<BackupJob, { type: Type }>;

/** Reports whether the job only reads the repository's list of snapshots, and so needs no lock. */
export function isListing(job: BackupJob): boolean {
  return job.type === "list" && !job.shouldPrepare;
}

/**
 * Returns the options for a job's container. Jobs that use the same repository get the same container name. A job
 * therefore ends its predecessor on this node, and can then remove that job's lock.
 */
export function resticOptions(
  { socketPath, nodeId, signal }: Pick<JobContext, "socketPath" | "nodeId" | "signal">,
  access: JobRequest["access"],
  name = access.repository,
): ResticOptions {
  const containerName = `shoal-backup-${Bun.SHA256.hash(name, "hex").slice(0, 12)}`;
  const hostname = `shoal-${nodeId}`;
  return { socketPath, access, containerName, hostname, canWrite: true, mounts: [], signal };
}

export async function runJob(
  context: JobContext,
  { id, access, job, timeoutMs }: JobRequest,
): Promise<JobResult> {
  const { socketPath, onProgress } = context;
  const options = resticOptions(context, access, isListing(job) ? id : undefined);
  switch (job.type) {
    case "list":
      return withRestic({ ...options, canWrite: job.shouldPrepare }, (restic) =>
        listSnapshots(restic, job),
      );
    case "check":
      return withRestic({ ...options, canWrite: false }, (restic) => checkRepository(restic, job));
    case "forget":
      return withRestic(options, async (restic) => {
        await restic.run(["unlock"]);
        return despiteDumpLocks(options, restic, () => forgetSnapshots(restic, job)).catch(
          (error: unknown) => {
            const warning = leftLockText(error);
            if (warning === undefined) throw error;
            return { warning };
          },
        );
      });
    case "save-dump": {
      const source = { fileName: job.fileName, feed: feedDump(context, job, timeoutMs) };
      await requireExpected(socketPath, job.expected);
      const directories = await identifyDirectories(socketPath, job.containerId);
      const series = { ...job.series, tags: [...job.series.tags, ...directoryTags(directories)] };
      const saved = await withDumpRestic(
        resticOptions(context, access, `${access.repository} ${job.series.host}`),
        (restic) => saveSnapshot(restic, series, source, onProgress),
      );
      return directories === undefined ? saved : { ...saved, directories };
    }
    case "save-files": {
      await requireVolumes(socketPath, job.volumes);
      await requireExpected(socketPath, job.expected);
      await requireApart(options, job.volumes);
      if (job.isStopped) await requireNoWriter(socketPath, job.volumes);
      const paths = job.volumes.map(({ name }) => volumePath(name));
      let anonymousPath: string | undefined;
      const { serviceId } = job;
      const known = job.volumes.map(({ name }) => name);
      for (const name of serviceId === undefined ? [] : known)
        anonymousPath ??= await findAnonymousData(createEngine(socketPath), name, {
          serviceId,
          known,
        });
      const saved = await withSourceMounts(socketPath, job, (mounts) =>
        withRestic({ ...options, mounts, isStopped: job.isStopped }, async (restic) => {
          // From here on, the container keeps the disks that it has got.
          await requireExpected(socketPath, job.expected);
          // A leader that has given up on this job may have let a task start meanwhile.
          if (job.isStopped) await requireNoWriter(socketPath, job.volumes);
          return saveSnapshot(restic, job.series, { paths }, onProgress);
        }),
      );
      return anonymousPath === undefined ? saved : { ...saved, anonymousPath };
    }
    case "prepare-restore":
      return prepareRestore(context, options, job);
    case "restore":
      return restore(context, options, job);
    case "load":
    case "verify":
      await removeSandbox(context, job.sandbox);
      try {
        return await (job.type === "load"
          ? load(context, options, job)
          : verify(context, options, job));
      } finally {
        await removeSandbox(context, job.sandbox);
      }
    default:
      return unreachable(job);
  }
}

function mountOf(name: string, target: string, isReadOnly: boolean): object {
  const VolumeOptions = { NoCopy: true };
  return { Type: "volume", Source: name, Target: target, ReadOnly: isReadOnly, VolumeOptions };
}

/** A pooled volume that may be written to is read from a snapshot of its subvolume. */
async function withSourceMounts<T>(
  socketPath: string,
  { volumes, isStopped }: Job<"save-files">,
  use: (mounts: object[]) => Promise<T>,
): Promise<T> {
  const local = isStopped ? [] : await localVolumes(socketPath, volumes);
  const dirs = local.map(({ volume }) => volume.Mountpoint);
  return withSnapshots(POOL_DIR, dirs, (paths) =>
    use(
      volumes.map(({ name }) => {
        const [Source, Target] = [
          paths[local.findIndex((it) => it.name === name)],
          volumePath(name),
        ];
        return Source
          ? { Type: "bind", Source, Target, ReadOnly: true }
          : mountOf(name, Target, true);
      }),
    ),
  );
}

/** @throws {ClusterError} with the engine's message if the volume does not exist. */
async function inspectVolume(socketPath: string, name: string) {
  const info = await callEngine(socketPath, "GET", `/volumes/${encodeURIComponent(name)}`);
  return checkShape(info, engineVolume);
}

const findVolume = (socketPath: string, name: string) =>
  unlessStatus([404], () => inspectVolume(socketPath, name));

/** Reports whether the volume exists. @throws {ClusterError} if it belongs to another stack, or its pool is gone. */
async function hasVolume(socketPath: string, { name, labels }: JobVolume): Promise<boolean> {
  const info = await findVolume(socketPath, name);
  if (info === undefined) return false;
  checkVolumeOwner({ Name: name, Labels: labels }, info.Labels);
  await requireLinked(POOL_DIR, info.Mountpoint);
  return true;
}

/** Checks that the volumes exist, because the engine would create empty ones. */
async function requireVolumes(socketPath: string, volumes: readonly JobVolume[]): Promise<void> {
  for (const volume of volumes) {
    if (await hasVolume(socketPath, volume)) continue;
    throw new ClusterError("not-found", `volume ${volume.name} does not exist on the node`);
  }
}

/** A restore would delete a repository inside its volume, and each backup would save the earlier ones again. */
async function requireApart({ socketPath, access }: ResticOptions, volumes: readonly JobVolume[]) {
  if (!isDirectoryRepository(access.repository)) return;
  const real = (path: string) => realpath(path).catch(() => path);
  const repository = await real(access.repository);
  for (const { name } of volumes) {
    const path = dataPathOf(await inspectVolume(socketPath, name));
    if (path === undefined || !join(repository, "/").startsWith(join(await real(path), "/")))
      continue;
    throw refusal(
      `the repository ${access.repository} is inside volume ${name}, whose restore would delete it: move the repository out of ${path}`,
    );
  }
}

/** Checks for containers that fences do not stop, such as those of `docker run`. */
async function requireUnused(
  { socketPath, containerName }: ResticOptions,
  volumes: readonly JobVolume[],
): Promise<void> {
  const engine = createEngine(socketPath);
  for (const { name } of volumes)
    await requireUnmounted(engine, name, { allowsTasks: false, except: containerName });
}

/** The files of a running database would not be consistent. */
async function requireNoWriter(socketPath: string, volumes: readonly JobVolume[]): Promise<void> {
  for (const { name } of volumes)
    await requireUnmounted(createEngine(socketPath), name, {
      allowsTasks: false,
      allowsReaders: true,
    });
}

/** Checks that the volumes are those whose data the snapshot's tags will name. */
async function requireExpected(socketPath: string, volumes: readonly ExpectedVolume[] = []) {
  for (const expected of volumes) {
    const volume = await findVolume(socketPath, expected.name);
    const problem = startProblem(expected, volume && { marker: await DISK_MARKERS.read(volume) });
    if (problem !== undefined) throw refusal(`${problem}: see "shoal volume ls ${expected.name}"`);
  }
}

async function refuseReturned(socketPath: string, volumes: readonly ExpectedVolume[] = []) {
  for (const { name, marker } of volumes) {
    const volume = await findVolume(socketPath, name);
    if (!lossOf(marker, volume && { marker: await DISK_MARKERS.read(volume) }))
      throw refusal(
        `the disk of volume ${name} has come back, and may have later writes than the snapshot: see "shoal volume ls ${name}", and repeat the restore only if it is still needed`,
      );
  }
}

/**
 * An empty volume needs no snapshot, so the restore would succeed as if it had lost nothing. Returns the names of the
 * volumes that have files. `filled` is an earlier result, because a mounted disk keeps its marker when it is emptied.
 */
async function refuseVanished(
  socketPath: string,
  { expected = [] }: Job<"prepare-restore">,
  filled: readonly string[] = [],
): Promise<string[]> {
  const names: string[] = [];
  for (const { name, marker } of expected) {
    const volume = await findVolume(socketPath, name);
    const hasFiles = async (dir: string) =>
      (await hasMountedFiles(dir)) ?? (await entriesOf(dir)).length > 0;
    if (volume && (await hasFiles(volume.Mountpoint))) names.push(name);
    else if (
      filled.includes(name) ||
      lossOf(marker, volume && { marker: await DISK_MARKERS.read(volume) })
    )
      throw refusal(
        `volume ${name} has been deleted or emptied, so its content cannot be saved: check its disk, or restore again to do without the writes since the snapshot`,
      );
  }
  return names;
}

async function prepareRestore(
  { socketPath, onProgress }: JobContext,
  options: ResticOptions,
  job: Job<"prepare-restore">,
): Promise<JobResult> {
  const { snapshotId, volumes, mustBeNew, safety, intact, unsaved, isHeld } = job;
  const tag = tagValue(safety, "operation");
  const missing: JobVolume[] = [];
  for (const volume of volumes) if (!(await hasVolume(socketPath, volume))) missing.push(volume);
  const filled = await refuseVanished(socketPath, job);
  const existing = volumes.find((volume) => !missing.includes(volume));
  if (mustBeNew && existing) {
    throw new ClusterError(
      "name-conflict",
      `volume ${existing.name} already exists: choose another name`,
    );
  }
  // This operation has the volumes' locks, so no other job needs them.
  await removeStrayJobs(createEngine(socketPath), { volumes: volumes.map(({ name }) => name) });
  await requireUnused(options, volumes);
  await refuseReturned(socketPath, job.hidden);
  const paths = volumes.map(({ name }) => volumePath(name));
  const mounts = volumes.map(({ name }) => mountOf(name, volumePath(name), true));
  try {
    for (const { name: Name, labels: Labels, options: requested } of missing) {
      await callEngine(socketPath, "POST", "/volumes/create", {
        body: { Name, Labels, DriverOpts: withPrivateBind(requested) },
      });
    }
    await requireApart(options, volumes);
    for (const { name, volume } of await locate(socketPath, volumes)) {
      const path = volume.Options?.["device"] && dataPathOf(volume);
      if (path && !(await boundDirectory(volume)))
        throw refusal(
          `the directory ${path} of volume ${name} does not exist: mount its disk or create the directory, and restore again`,
        );
    }
    for (const dir of await plainDirectories(socketPath, volumes)) {
      // Until its restart, the engine still lists a volume whose directory has been deleted.
      if (!(await lstat(dir).catch(unlessMissing))) await mkdir(dir, { recursive: true });
      await markSaved(dir);
    }
    const unopenedId = isHeld && (await diskIdOf(socketPath, volumes, tag));
    if (unopenedId && (await areEmpty(socketPath, volumes))) return { diskId: unopenedId };
    return await withRestic({ ...options, mounts, canWrite: !unsaved }, async (restic) => {
      // From here on, the container keeps the volumes from a prune.
      await refuseVanished(socketPath, job, filled);
      const diskId = await diskIdOf(socketPath, volumes, tag);
      const hasContent =
        unsaved !== "discard" && (await restic.shell(FIRST_ENTRY, ...paths)) !== "";
      if (hasContent && unsaved)
        throw refusal(
          "a rehearsal writes to no repository, so it cannot save the volume's present content: restore with --as or --node",
        );
      if (hasContent && intact) await refuseIntact(socketPath, restic, volumes, intact);
      if (hasContent) await restic.run(["unlock"]);
      await requireSpace(restic, snapshotId, volumes);
      if (!hasContent) return { diskId };
      const saved = await saveSnapshot(restic, safety, { paths }, onProgress);
      if (saved.warning !== undefined)
        throw new ClusterError(
          "docker",
          `cannot save all of the current content: ${saved.warning}. Repair or remove those files, or restore with --as or --node`,
        );
      await requireReadable(restic, saved.snapshotId ?? "");
      return { ...saved, diskId };
    });
  } catch (error) {
    for (const volume of missing) {
      const { name, options: requested } = volume;
      // The engine takes over a directory that was put back while it ran.
      const isBare =
        "device" in requested || (await areEmpty(socketPath, [volume]).catch(() => false));
      if (!isBare) continue;
      const paths = [
        `/containers/${holderName(name)}?force=1`,
        `/volumes/${encodeURIComponent(name)}`,
      ];
      for (const path of paths)
        await callEngine(socketPath, "DELETE", path, { allowed: [404, 409] });
    }
    throw error;
  }
}

/** A disk can be mounted, or the host can boot with another, between the preparation and the restore. */
async function diskIdOf(socketPath: string, volumes: readonly JobVolume[], tag?: string) {
  const ids: string[] = [];
  for (const { name } of volumes) {
    const info = await findVolume(socketPath, name);
    ids.push(info === undefined ? "" : await taggedDirectoryId(info, tag));
  }
  return Bun.hash(ids.join()).toString(36);
}

const isSwapped = async (socketPath: string, { volumes, diskId }: Job<"restore" | "load">) =>
  diskId !== undefined && diskId !== (await diskIdOf(socketPath, volumes));

/** @throws {ClusterError} if a disk is mounted inside a volume, which could be emptied but not removed. */
async function plainDirectories(socketPath: string, volumes: readonly JobVolume[]) {
  const dirs = (await localVolumes(socketPath, volumes)).map(({ volume }) => volume.Mountpoint);
  for (const dir of dirs) {
    const inner = (await mountsIn(dir)).find(Boolean);
    if (inner)
      throw refusal(
        `a disk is mounted at ${dir}${inner}: unmount it, and restore again. To go on using that disk, then stop the service, and move the restored files onto it`,
      );
  }
  return dirs;
}

/** Reports whether the volumes still have only the content that the preparation has saved. Call it before emptying. */
async function mayOverwrite({ socketPath, signal }: ResticOptions, job: Job<"restore" | "load">) {
  if (await isSwapped(socketPath, job)) return false;
  const dirs = await plainDirectories(socketPath, job.volumes);
  // Without a `diskId`, the leader would not prepare again.
  for (const dir of job.diskId === undefined ? [] : dirs)
    if (await hasUnsavedWrites(dir, signal)) return false;
  for (const dir of dirs) await unmarkSaved(dir);
  return true;
}

async function areEmpty(socketPath: string, volumes: readonly JobVolume[]): Promise<boolean> {
  const local = await localVolumes(socketPath, volumes);
  const lists = await Promise.all(
    local.map(({ volume }) => readdir(volume.Mountpoint).catch(() => undefined)),
  );
  return local.length === volumes.length && lists.every((names) => names?.length === 0);
}

/** A disk can outlive its host, and be attached to another. */
async function refuseIntact(
  socketPath: string,
  restic: Restic,
  volumes: readonly JobVolume[],
  { directoryIds, fix }: NonNullable<Job<"prepare-restore">["intact"]>,
): Promise<void> {
  for (const { name } of volumes) {
    const directory = await boundDirectory(await inspectVolume(socketPath, name));
    if (!directory || !directoryIds.includes(directory.id)) continue;
    if ((await restic.shell(FIRST_ENTRY, volumePath(name))) === "") continue;
    throw refusal(
      `volume ${name} mounts ${directory.path}, which is the directory that the slot has last used, and may have newer data: ${fix}`,
    );
  }
}

/** restic does not store data again that the repository's index lists, even if its file is damaged or gone. */
export async function requireReadable(restic: Restic, snapshotId: string): Promise<void> {
  const dump = (format: string) =>
    restic.run(["--no-lock", "--no-cache", "dump", `--archive=${format}`, snapshotId, "/"], {
      allowed: "any",
      isOutputDropped: true,
    });
  if ((await dump("tar")).code === 0) return;
  // tar cannot hold an extended attribute with "=" in its name. zip omits attributes, but can be slower.
  const outcome = await dump("zip");
  if (outcome.code === 0) return;
  const { message, details } = restic.failure(outcome);
  throw new ClusterError(
    "failed-precondition",
    `the repository cannot give back the current content, so check it with "restic check --read-data": ${message}`,
    { details },
  );
}

async function restore(
  { socketPath, onProgress }: JobContext,
  options: ResticOptions,
  job: Job<"restore">,
): Promise<JobResult> {
  const { snapshotId, volumes, shouldStamp } = job;
  await requireVolumes(socketPath, volumes);
  await requireUnused(options, volumes);
  // A dump is a file at the snapshot's root.
  const paths = volumes.map(({ source }) => (source === DUMP_SOURCE ? "" : volumePath(source)));
  const targets = paths.map((path) => `${RESTORE_DIR}${path}`);
  const mounts = volumes.map(({ name }, index) => mountOf(name, targets[index] ?? "", false));
  const includes = paths.filter((path) => path !== "").map((path) => `--include=${path}`);
  const full = new AbortController();
  const signal = AbortSignal.any([options.signal, full.signal]);
  return withRestic({ ...options, signal, mounts, canWrite: false }, async (restic) => {
    const roomBytes = await availableBytes(restic, targets);
    if (!(await mayOverwrite(options, job))) return { isSwapped: true };
    for (const { volume } of shouldStamp ? await localVolumes(socketPath, volumes) : [])
      await changeMarker(DISK_MARKERS, volume, asOverwritten);
    await restic.shell(EMPTY, ...targets);
    const args = [`--target=${RESTORE_DIR}`, ...includes, snapshotId];
    // This ends with the container, and the final sync covers its failure.
    restic.shell(KEEP_SYNCING, ...targets).catch(() => {});
    // The preparation may have been skipped, or the space taken since.
    const result = await restoreFiles(restic, args, (progress) => {
      const { totalBytes = 0 } = progress;
      if (totalBytes > roomBytes) full.abort(tooLarge(totalBytes, roomBytes));
      onProgress(progress);
    });
    await restic.shell('sync -f "$@" || sync', ...targets);
    // A container that has started meanwhile has seen a part of the files, and would run beside the task.
    await requireUnused(options, volumes);
    return shouldStamp ? { ...result, stamps: await stampVolumes(socketPath, job) } : result;
  });
}

async function load(
  context: JobContext,
  options: ResticOptions,
  job: Job<"load">,
): Promise<JobResult> {
  const { snapshotId, volumes, sandbox, load: command } = job;
  const { socketPath, onProgress } = context;
  await requireVolumes(socketPath, volumes);
  await requireUnused(options, volumes);
  const mounts = volumes.map(({ name }) => mountOf(name, volumePath(name), false));
  const paths = volumes.map(({ name }) => volumePath(name));
  const parts = localVolumeMounts(sandbox.task.spec).filter(
    (it) => it.isWritable && it.subpath !== SINGLE_FILE,
  );
  const mountedPath = ({ name, source }: { name: string; source: string }) =>
    join(volumePath(name), join("/", parts.find((it) => it.name === source)?.subpath ?? ""));
  return withRestic({ ...options, mounts, canWrite: false }, async (restic) => {
    const dump = await findDump(restic, snapshotId);
    if (!(await mayOverwrite(options, job))) return { isSwapped: true };
    for (const { volume } of await localVolumes(socketPath, volumes)) {
      await changeMarker(DISK_MARKERS, volume, asOverwritten);
      await removeSpareRecord(volume.Mountpoint);
    }
    await restic.shell(EMPTY, ...paths);
    // The engine does not create the subpath that it mounts.
    await restic.shell('mkdir -p "$@"', ...volumes.map(mountedPath));
    const given = Object.fromEntries(volumes.map(({ name, source }) => [source, name]));
    const { isLoaded, isOrderly } = await withSandbox(
      context,
      { sandbox, volumes: given },
      async (running) => {
        // The sandbox has mounted the volumes itself, and may have got a disk that was not saved.
        const isSame = !(await isSwapped(socketPath, job));
        const input = { dump, command, volumes: Object.values(given), spec: sandbox.task.spec };
        if (isSame) await loadDump({ restic, sandbox: running }, input, onProgress);
        return { isLoaded: isSame, isOrderly: await running.stop() };
      },
    );
    if (!isLoaded) return { isSwapped: true };
    const emptyVolumes: string[] = [];
    for (const volume of volumes)
      if ((await restic.shell(FIRST_ENTRY, mountedPath(volume))) === "")
        emptyVolumes.push(volume.source);
    if (emptyVolumes.length === volumes.length)
      throw refusal(
        `the service has written nothing to ${emptyVolumes.join(", ")}: check the load command, and the path at which the volume is mounted`,
      );
    const dumpCommand = sandbox.task.serviceLabels[DUMP_LABEL];
    if (!isOrderly && dumpCommand !== undefined)
      await withSandbox(context, { sandbox, volumes: given }, (running) =>
        requireSaved(running, dump, dumpCommand),
      );
    await restic.shell('sync -f "$@" || sync', ...paths);
    await requireUnused(options, volumes);
    return { stamps: await stampVolumes(socketPath, job), emptyVolumes };
  });
}

async function verify(
  context: JobContext,
  options: ResticOptions,
  { snapshotId, sandbox, check, ...job }: Job<"verify">,
): Promise<JobResult> {
  const labels = { [SANDBOX_LABEL]: sandbox.name };
  const volumes = job.volumes.map((source) => {
    return { name: temporaryVolume(sandbox.name, source), source, labels, options: {} };
  });
  for (const { name: Name } of volumes)
    await callEngine(context.socketPath, "POST", "/volumes/create", {
      body: { Name, Labels: labels },
    });
  const mounts = volumes.map(({ name }) => mountOf(name, volumePath(name), true));
  // The live service may need the same disk.
  await withRestic({ ...options, mounts, canWrite: false }, (restic) =>
    requireSpace(restic, snapshotId, volumes),
  );
  await (job.load === undefined
    ? restore(context, options, { type: "restore", snapshotId, volumes })
    : load(context, options, { type: "load", snapshotId, volumes, sandbox, load: job.load }));
  const given = Object.fromEntries(volumes.map(({ name, source }) => [source, name]));
  return withSandbox(context, { sandbox, volumes: given }, async (running) => {
    const lack = await running.untilReady();
    if (lack !== undefined) throw refusal(`without a network, the service ${lack}`);
    if (check === undefined) return {};
    const { code, output } = await running.shell([check]);
    if (code !== 0) throw refusal(`the check exited with code ${code}${quoted(output)}`);
    return { output };
  });
}

async function locate(socketPath: string, volumes: readonly JobVolume[]) {
  const found = [];
  for (const { name } of volumes)
    found.push({ name, volume: await inspectVolume(socketPath, name) });
  return found.filter(({ volume }) => volume.Driver === "local");
}

const localVolumes = async (socketPath: string, volumes: readonly JobVolume[]) =>
  (await locate(socketPath, volumes)).filter((it) => it.volume.Options?.["device"] === undefined);

/** A stamp names the directory that was written, so that no task starts on another if its disk goes away later. */
async function stampVolumes(socketPath: string, job: Job<"restore" | "load">) {
  const stamps: NonNullable<JobResult["stamps"]> = [];
  for (const { name, volume } of await locate(socketPath, job.volumes)) {
    if (dataPathOf(volume) === undefined) continue;
    await removeSpareRecord(volume.Mountpoint);
    const marker = await stampVolume(volume).catch((error: unknown) => {
      if (!isSystemError(error)) throw error;
      throw refusal(
        `cannot write the marker of volume ${name} (${error.message}): check that the disk of ${volume.Mountpoint} works and has room`,
      );
    });
    stamps.push({ name, marker });
  }
  if (await isSwapped(socketPath, job))
    throw refusal(
      `the disk of ${job.volumes.map(({ name }) => name).join(", ")} was unmounted or replaced during the restore: mount it, and restore again`,
    );
  return stamps;
}
