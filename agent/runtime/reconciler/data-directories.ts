/**
 * Keeps a stateful task from starting if its image alone has changed the data directory, as PGDATA does between major
 * versions. Only the node can read every image, and it also remembers the directory through a rename or a removal.
 */
import { stat } from "node:fs/promises";
import { relative } from "node:path";
import { posix } from "node:path";
import { invalid, refusal } from "../../../core/errors.ts";
import { DISPOSABLE_PATH, namedDataPaths } from "../../../core/objects/data-paths.ts";
import { hasLocalData, type Mount } from "../../../core/objects/local-data.ts";
import { startOnCommand } from "../../../core/objects/stateful.ts";
import type { LeftData, Task } from "../../../core/objects/task.ts";
import { isEmpty } from "../../platform/engine/file-trees.ts";
import { mountsIn, unlessMissing } from "../../platform/engine/mount-points.ts";
import {
  isServerGone,
  noteDatabase,
  noteFiles,
  noteWriter,
} from "../../platform/engine/database-volumes.ts";
import { removeMarker } from "../../platform/engine/volume-markers.ts";
import type { ContainerBody } from "./container-spec.ts";
import type { ContainerDetails } from "./docker.ts";
import type { Observed } from "./observed.ts";
import { awaitsJob, OUTDATED } from "./copy-age.ts";
import { changeTimesOf } from "./fill-times.ts";
import { createJobRuns } from "./job-runs.ts";
import { createMovedDataCheck, requireNotRemounted } from "./moved-data.ts";
import { createCopyCheck } from "./outdated-copies.ts";
import { isServer } from "./postgres-files.ts";
import { createSlotMounts } from "./slot-mounts.ts";
import { lastContainerOf, otherTargets, SERVICE_NAME_LABEL } from "./volume-takeover.ts";
import {
  createDirectoryUses,
  directoriesOf,
  imageOf,
  isDatabaseDirectory,
  isStateful,
  usedDirectoriesOf,
  type Directory,
  lastUseMs,
  rootsOf,
  UnreadableDirectory,
  mayHaveDirectories,
  type Use,
  type Engine,
  type Mounted,
  type Last,
  type Root,
} from "./directory-uses.ts";

export type DataDirectories = ReturnType<typeof createDataDirectories>;

const isWatched = (task: Task) =>
  task.jobIteration === undefined && (isStateful(task) || hasLocalData(task.spec));

/** @throws {ClusterError} if the spec moves PostgreSQL's files into the container, which the next task replaces. */
function requireMountedData(task: Task, body: ContainerBody, last: Last): void {
  const { Env = [] } = task.spec.ContainerSpec;
  if (!isServer(task.spec)) return;
  const setting = Env.findLast((it) => it.startsWith("PGDATA=")) ?? "";
  const [path] = namedDataPaths([setting]);
  const mounted = body.HostConfig.Mounts.map(({ Target = "" }: Mount) => Target);
  const targets = [...mounted, ...otherTargets(task, body)].map((it) => posix.resolve("/", it));
  const isIn = (target: string) => `${path}/`.startsWith(`${target}/`);
  if (path === undefined || targets.some(isIn)) return;
  // A slot may go on as it has run so far.
  if (last?.Config.Env?.includes(setting) && !last.Mounts.some((it) => isIn(it.Destination)))
    return;
  throw invalid(
    `PGDATA is ${path}, which is in no volume, so the data would be lost with the task: mount a volume there, or a tmpfs if that is intended`,
  );
}

const LEFT = "the service has left";
const nameOf = (setting: string) => setting.split("=")[0];

/** @throws {ClusterError} if the task has a spec from before the service went on to another directory. */
async function requireLatest(
  task: Task,
  directories: ReturnType<typeof directoriesOf>,
  uses: Use[],
  record: {
    hasRemains(former: string, dir?: string): Promise<boolean | undefined>;
    markAhead(use: Use): Promise<void>;
  },
): Promise<void> {
  for (const { variable, path, dir } of directories) {
    const latest = uses.findLast(
      (it) =>
        it.variable === variable &&
        it.service === task.serviceName &&
        it.version?.slot === task.slot,
    );
    if (!latest?.version || latest.path === path || latest.dir === dir) continue;
    // Every update, and every rollback, has a higher version. Only a restored cluster state has a lower one.
    const isAhead = latest.isAhead ?? latest.version.specVersion > task.specVersion;
    const command = startOnCommand(task.serviceName, task.serviceLabels, path);
    if (!isAhead || !command) continue;
    if (!(await record.hasRemains(latest.dir, dir))) continue;
    // The restored state's versions catch up, and an unrelated update is no decision.
    await record.markAhead(latest);
    throw invalid(
      `${variable} is ${path}, but a later version of the service has used ${latest.path} on this node: deploy that version again. To start on ${path} as it is, run "${command}"`,
    );
  }
}

export function createDataDirectories(dataDir: string, docker: Engine) {
  const checks = createChecks(dataDir, docker);
  let running = new Set<string>();
  return {
    ...checks,
    /** Calls `stopped` for each container that has exited since the last call, as after a crash. */
    async sync(containers: Observed["containers"], tasks: ReadonlyMap<string, Task>) {
      const before = running;
      running = new Set(
        containers.values().flatMap(({ id, state }) => (state === "running" ? [id] : [])),
      );
      for (const [taskId, { id, state }] of containers) {
        const task = state === "exited" && before.has(id) && tasks.get(taskId);
        if (task && isWatched(task)) await checks.stopped(task, id).catch(() => {});
      }
    },
    // Only a stateful task waits for a directory that cannot be read.
    admit: (task: Task, body: ContainerBody) =>
      checks.admit(task, body).catch((error: unknown) => {
        if (isStateful(task) || !(error instanceof UnreadableDirectory)) throw error;
        return undefined;
      }),
  };
}

async function isRunning(docker: Engine, service: string): Promise<boolean> {
  for (const { id } of await docker.listContainers(`${SERVICE_NAME_LABEL}=${service}`))
    if ((await docker.inspectContainer(id))?.State.Running) return true;
  return false;
}

/** Returns the uses by PostgreSQL servers that have stopped. Both the name and the image may have changed since. */
async function endedServersOf(docker: Engine, task: Task, uses: readonly Use[]): Promise<Use[]> {
  const ended: Use[] = [];
  for (const use of isServer(task.spec) ? uses : [])
    if (use.variable === "PGDATA" && !(await isRunning(docker, use.service))) ended.push(use);
  return ended;
}

/** Without a database's directory, as with Redis, any other may have a stateful task's data. */
function watchedOf(directories: Directory[]): Directory[] {
  const known = directories.filter(isDatabaseDirectory);
  return known[0] ? known : directories.filter(({ path }) => !DISPOSABLE_PATH.test(path));
}

/** Notices that a job or a user has emptied the data directory of a service that is stopped. */
function createEmptyChecks(
  docker: Engine,
  { usesIn, hasFiles, read, edit }: ReturnType<typeof createDirectoryUses>,
) {
  const dataIdOf = async ({ source }: Root) => {
    const { marker } = (!source.startsWith("/") && (await docker.findVolume(source))) || {};
    return marker && `${marker.data.id}/${marker.data.epoch}`;
  };

  const isGone = async (dir: string) =>
    (await read(dir, () =>
      stat(dir).then(
        () => isEmpty(dir),
        (error: unknown) => unlessMissing(error) ?? true,
      ),
    )) === true;

  const noteFilled = async (roots: Root[]) => {
    for (const it of roots)
      for (const { dir, service } of await usesIn([it])) {
        // A running service may empty a directory itself, and may be all that keeps a device mounted.
        const isAtRest =
          !(await isRunning(docker, service)) && !(await mountsIn(it.root)).includes("");
        const filledData = isAtRest && (await hasFiles(dir)) ? await dataIdOf(it) : undefined;
        if (filledData)
          await edit(it.root, (uses) =>
            uses.map((use) => (use.dir === dir ? { ...use, filledData } : use)),
          );
      }
  };

  /**
   * A job that has failed halfway may have moved the files away. Without its marker, the volume counts as lost.
   * @throws {ClusterError} if so.
   */
  const requireNotEmptied = async (directories: Directory[], roots: Root[], uses: Use[]) => {
    for (const { dir, path, root } of directories.filter(isDatabaseDirectory)) {
      const { filledData } = uses.findLast((it) => it.dir === dir && it.filledData) ?? {};
      const volume = roots.find((it) => it.root === root);
      const dataId = volume && (await dataIdOf(volume));
      if (!dir || !volume || !dataId) continue;
      const mountPoint = await docker.volumePath(volume.source);
      const isEmptied =
        (filledData === dataId && (await isGone(dir))) ||
        (await read(mountPoint, () => isServerGone(mountPoint)));
      if (!isEmptied) continue;
      await removeMarker(mountPoint);
      // A restore may bring the same data back.
      await edit(volume.root, (all) => all.map((it) => ({ ...it, filledData: undefined })));
      throw refusal(`${path} has been emptied: see "shoal volume ls ${volume.source}"`);
    }
  };

  /** The marker then shows an emptied volume, also to backups and moves. Looking the volume up reads it first. */
  const noteState = async (directories: Directory[], roots: Root[], isStopped: boolean) => {
    const sourceOf = ({ root }: Directory) => roots.find((it) => it.root === root)?.source ?? "/";
    for (const [source, own] of Map.groupBy(watchedOf(directories), sourceOf)) {
      const isFound = !source.startsWith("/") && (await docker.findVolume(source));
      const path = isFound ? await docker.volumePath(source) : "";
      // The files of a `device` are elsewhere.
      const dirs = own.flatMap(({ dir }) =>
        path && dir?.startsWith(path) ? relative(path, dir) : [],
      );
      if (dirs.length === 0) continue;
      if (own.some(isDatabaseDirectory))
        await read(path, () => noteDatabase(path, dirs, isStopped));
      else await read(path, () => (isStopped ? noteFiles(path, dirs) : noteWriter(path)));
    }
  };

  const noteWriters = async (roots: Root[]) => {
    for (const source of new Set(roots.filter((it) => it.root).map((it) => it.source))) {
      const path = !source.startsWith("/") && (await docker.volumePath(source));
      if (path) await read(path, () => noteWriter(path));
    }
  };

  return { noteFilled, noteState, noteWriters, requireNotEmptied };
}

function createChecks(dataDir: string, docker: Engine) {
  const records = createDirectoryUses(dataDir, docker);
  const { read, hasFiles, hasRemains, usesIn, edit, note, noteEnd, noteArrival } = records;
  const runs = createJobRuns(dataDir, docker);
  const requireFreshCopy = createCopyCheck(docker, records, runs.all);
  const requireNotMoved = createMovedDataCheck(records);
  const { noteFilled, noteState, noteWriters, requireNotEmptied } = createEmptyChecks(
    docker,
    records,
  );
  const slotMounts = createSlotMounts(dataDir, hasFiles);

  const noteContainer = async (task: Task, container: ContainerDetails, isStopped: boolean) => {
    const env = container.Config.Env ?? [];
    if (!mayHaveDirectories(task, env)) return;
    const roots = await rootsOf(docker, container.HostConfig as Mounted);
    if (isStopped && isStateful(task)) await noteFilled(roots);
    await noteState(usedDirectoriesOf(task, env, roots), roots, isStopped);
  };

  /** A job may skip the copy that an earlier attempt has made, and change only some of its files. */
  const isOutdated = async (task: Task, dir: string, sinceMs: number) => {
    const times = (await read(dir, () => changeTimesOf(dir, awaitsJob(task)))) ?? [];
    return times.length > 0 && (awaitsJob(task) ? Math.min : Math.max)(...times) < sinceMs;
  };

  /** Says why a directory cannot have the writes that another has got until `sinceMs`. */
  const problemOf = async (task: Task, dir: string | undefined, uses: Use[], sinceMs: number) => {
    if (!dir || (await hasFiles(dir)) === false) return "is empty";
    if (uses.some((it) => it.dir === dir)) return LEFT;
    return (await isOutdated(task, dir, sinceMs)) ? OUTDATED : undefined;
  };

  return {
    /** Call when the task's container has started. */
    async started(task: Task, containerId: string): Promise<void> {
      const container =
        hasLocalData(task.spec) || isWatched(task)
          ? await docker.inspectContainer(containerId)
          : undefined;
      const { serviceId, slot, specVersion } = task;
      if (!container) return;
      if (!isWatched(task)) return runs.note(task, container);
      await note(task, container, { serviceId, slot, specVersion });
      // The engine has created a new volume only now.
      await noteContainer(task, container, false);
      const roots = await rootsOf(docker, container.HostConfig as Mounted);
      if (isStateful(task)) await slotMounts.started(task, roots);
      await noteWriters(roots);
    },
    /** Call when it has been stopped. */
    async stopped(task: Task, containerId: string): Promise<void> {
      const container = isWatched(task) && (await docker.inspectContainer(containerId));
      if (!container) return;
      await note(task, container);
      await noteContainer(task, container, true);
    },
    /** Call before a container is removed. */
    async removing(containerId: string): Promise<void> {
      const container = await docker.inspectContainer(containerId);
      if (container) await Promise.all([noteEnd(container), runs.noteEnd(container)]);
    },
    /**
     * Returns the data that the slot has left because its image names another directory, until the spec names one.
     * @throws {ClusterError} instead if a stateful task is about to leave it.
     */
    async admit(task: Task, body: ContainerBody): Promise<LeftData | undefined> {
      const { Env = [], Command = [], Args = [], Image } = task.spec.ContainerSpec;
      if (task.jobIteration !== undefined && !task.runsAs)
        await noteFilled(await rootsOf(docker, body.HostConfig));
      if (isWatched(task) && isStateful(task))
        await slotMounts.admit(task, await rootsOf(docker, body.HostConfig));
      if (!isWatched(task)) return undefined;
      const ofImage = await docker.imageEnv(body.Image);
      const implied = ofImage.filter((it) => !Env.map(nameOf).includes(nameOf(it)));
      const roots = await rootsOf(docker, body.HostConfig);
      const start = { task, Env: body.Env ?? Env, implied, roots };
      // Other programs may have directories of their own in a shared volume.
      const isOwn = (it: Use) => it.service === task.serviceName || it.image === imageOf(Image);
      const known = (await usesIn(roots)).filter(isOwn);
      const formers = await endedServersOf(docker, task, known);
      const own = known.filter((it) => it.service === task.serviceName || formers.includes(it));
      await requireNotRemounted(records, start, own);
      if (!mayHaveDirectories(task, [...ofImage, ...Env, ...Command, ...Args])) return undefined;
      const last = await lastContainerOf(docker, task);
      // A slot may go on as it has run so far, also beside another version of its image.
      const isNew = (setting: string) => !last?.Config.Env?.includes(setting);
      if (isStateful(task) && ofImage.some((it) => it.startsWith("PGDATA=")))
        requireMountedData(task, body, last);
      // An earlier version of the agent, or one that has died, may have started it.
      if (last) await note(task, last);
      const mark = async (isMeant: (use: Use) => boolean, set: Pick<Use, "isLeft" | "isAhead">) => {
        for (const { root } of roots)
          await edit(root, (uses) => uses.map((it) => (isMeant(it) ? { ...it, ...set } : it)));
      };
      const chosen = directoriesOf(Env, roots).map(({ variable }) => variable);
      await mark((it) => it.service === task.serviceName && chosen.includes(it.variable), {
        isLeft: undefined,
      });
      if (isServer(task.spec)) await noteArrival(task, implied, roots);
      const all = await usesIn(roots);
      const env = [...implied, ...Env];
      if (isStateful(task)) {
        await requireNotEmptied(usedDirectoriesOf(task, env, roots), roots, all);
        const markAhead = ({ dir }: Use) => mark((it) => it.dir === dir, { isAhead: true });
        await requireLatest(task, directoriesOf(env, roots), all, { hasRemains, markAhead });
        await noteState(usedDirectoriesOf(task, env, roots), roots, false);
      }
      await requireNotMoved(start);
      await requireFreshCopy({ task, env, roots, mounted: body.HostConfig, last });
      for (const { variable, path, dir, root } of directoriesOf(implied, roots)) {
        const uses = all.filter((it) => it.variable === variable);
        const isOther = (it: Use) => it.path !== path && it.dir !== dir;
        const setting = `${variable}=${path}`;
        const describe = (state: string, data: Use) =>
          `the image sets ${variable} to ${path}, ${state} is in ${data.dir} on this node, last used as ${data.path}`;
        const others = uses.filter((it) => !isOwn(it) && isOther(it));
        const ended = await endedServersOf(docker, task, others);
        const latest = uses.findLast(isOwn) ?? ended.at(-1);
        const isChanged = implied.some((it) => nameOf(it) === variable && isNew(it));
        if (isChanged && latest && isOther(latest) && (await hasRemains(latest.dir, dir))) {
          // Another service may run another version of the image beside this one.
          const sinceMs = latest.service === task.serviceName ? lastUseMs(latest, last) : 0;
          const state = await problemOf(task, dir, uses, sinceMs);
          // The managers notice such a change of the spec within one mount, so the rollback has needed `--force`.
          const isUndone =
            task.rollback === "manual" &&
            last?.Config.Image === body.Image &&
            latest.dir.startsWith(`${root}/`);
          if (state !== undefined && !(isUndone && state === LEFT)) {
            const text = describe(`which ${state}, but the data`, latest);
            if (isStateful(task))
              throw invalid(
                `${text}: go back to the image that has used it, or migrate the data while the service is stopped. To start on ${path} as it is, set ${setting} in the service's environment`,
              );
            await mark((it) => it.dir === latest.dir && it.variable === variable, { isLeft: true });
            return { text, setting };
          }
        }
        const left = uses.findLast(
          (it) => it.isLeft && (isOwn(it) || ended.includes(it)) && isOther(it),
        );
        if (left && (await hasFiles(left.dir)))
          return { text: describe("but earlier data", left), setting };
      }
      return undefined;
    },
  };
}
