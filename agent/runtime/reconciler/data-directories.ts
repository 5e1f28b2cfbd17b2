/**
 * Keeps a stateful task from starting if its image alone has changed the data directory, as PGDATA does between major
 * versions. Only the node can read every image, and it also remembers the directory through a rename or a removal.
 */
import { lstat, opendir, readdir, stat } from "node:fs/promises";
import { join, posix } from "node:path";
import { invalid, refusal } from "../../../core/errors.ts";
import { namedDataPaths } from "../../../core/objects/data-paths.ts";
import { hasLocalData, type Mount } from "../../../core/objects/local-data.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import { startOnCommand, STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import type { LeftData, Task } from "../../../core/objects/task.ts";
import { mountsIn } from "../../platform/engine/mount-points.ts";
import { removeMarker } from "../../platform/engine/volume-markers.ts";
import type { ContainerBody } from "./container-spec.ts";
import { isServer } from "./postgres-files.ts";
import { createSlotMounts } from "./slot-mounts.ts";
import { lastContainerOf, otherTargets, SERVICE_NAME_LABEL } from "./volume-takeover.ts";
import {
  createDirectoryUses,
  directoriesOf,
  firstUseMs,
  imageOf,
  knownDirectoriesOf,
  mayHaveDirectories,
  mountName,
  rootsOf,
  UnreadableDirectory,
  type Use,
  type Engine,
  type Mounted,
  type Last,
  type Root,
} from "./directory-uses.ts";

const ENTRIES_MAX = 1_000;
const CLOCK_SLACK_MS = 100;
const OUTDATED = "was filled before the last task ended";

export type DataDirectories = ReturnType<typeof createDataDirectories>;

const isStateful = ({ serviceLabels }: Task) => serviceLabels[STATEFUL_LABEL] === "true";
const awaitsJob = ({ serviceLabels, followsJob }: Task) =>
  followsJob ?? dependenciesOf(serviceLabels).some(({ condition }) => condition === "completed");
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

/** Copies keep the modification times, so only the change times of its entries say when a directory was filled. */
async function changeTimesOf(dir: string, isByBirth: boolean): Promise<number[]> {
  const names = (await readdir(dir)).filter((it) => it !== "lost+found").slice(0, ENTRIES_MAX);
  const entries = await Promise.all(names.map((name) => lstat(join(dir, name))));
  // A recursive chown changes every entry. Files may be hard links to the former ones, but directories are new.
  return entries.map((it) => (isByBirth && it.isDirectory() && it.birthtimeMs) || it.ctimeMs);
}

/** Reports whether the former directory still has files, apart from the new one and a shell's history. */
async function hasOtherFiles(former: string, dir = ""): Promise<boolean> {
  const isOther = (name: string) =>
    !/^(\.|lost\+found$)/.test(name) && !`${dir}/`.startsWith(`${former}/${name}/`);
  for await (const { name } of await opendir(former)) if (isOther(name)) return true;
  return false;
}

async function isSameDirectory(a: string, b: string): Promise<boolean> {
  const [first, second] = await Promise.all([stat(a), stat(b)]);
  return first.dev === second.dev && first.ino === second.ino;
}

/** Returns the latest time at which the directory is known to have been in use. */
function lastUseMs({ variable, path, atMs, endedAtMs = 0 }: Use, last: Last): number {
  const isOfLast =
    variable === mountName(path) || last?.Config.Env?.includes(`${variable}=${path}`);
  if (last?.State.Running && isOfLast) return Infinity;
  const finishedAtMs = (last && isOfLast && Date.parse(last.State.FinishedAt)) || 0;
  // The file system's clock is coarser, and the engine may notice an exit late.
  return Math.max(atMs, Math.max(endedAtMs, finishedAtMs) - CLOCK_SLACK_MS);
}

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
  return {
    ...checks,
    // Only a stateful task waits for a directory that cannot be read.
    admit: (task: Task, body: ContainerBody) =>
      checks.admit(task, body).catch((error: unknown) => {
        if (isStateful(task) || !(error instanceof UnreadableDirectory)) throw error;
        return undefined;
      }),
  };
}

/** Notices that a job has emptied the data directory of a service that is stopped. */
function createJobChecks(
  docker: Engine,
  { usesIn, hasFiles, edit }: ReturnType<typeof createDirectoryUses>,
) {
  const dataIdOf = async ({ source }: Root) => {
    const { marker } = (!source.startsWith("/") && (await docker.findVolume(source))) || {};
    return marker && `${marker.data.id}/${marker.data.epoch}`;
  };

  const isRunning = async (service: string) => {
    for (const { id } of await docker.listContainers(`${SERVICE_NAME_LABEL}=${service}`))
      if ((await docker.inspectContainer(id))?.State.Running) return true;
    return false;
  };

  const noteJob = async (roots: Root[]) => {
    for (const it of roots)
      for (const { dir, service } of await usesIn([it])) {
        // A running service may empty a directory itself, and may be all that keeps a device mounted.
        const isAtRest = !(await isRunning(service)) && !(await mountsIn(it.root)).includes("");
        const beforeJob = isAtRest && (await hasFiles(dir)) ? await dataIdOf(it) : undefined;
        if (beforeJob)
          await edit(it.root, (uses) =>
            uses.map((use) => (use.dir === dir ? { ...use, beforeJob } : use)),
          );
      }
  };

  /**
   * A job that has failed halfway may have moved the files away. Without its marker, the volume counts as lost.
   * @throws {ClusterError} if so.
   */
  const requireNotEmptied = async (env: readonly string[], roots: Root[], uses: Use[]) => {
    for (const { dir, path, root } of directoriesOf(env, roots)) {
      const { beforeJob } = uses.findLast((it) => it.dir === dir && it.beforeJob) ?? {};
      const volume = roots.find((it) => it.root === root);
      if (!dir || !volume || !beforeJob || (await hasFiles(dir)) !== false) continue;
      if (beforeJob !== (await dataIdOf(volume))) continue;
      await removeMarker(await docker.volumePath(volume.source));
      throw refusal(`a job has emptied ${path}: see "shoal volume ls ${volume.source}"`);
    }
  };

  return { noteJob, requireNotEmptied };
}

function createChecks(dataDir: string, docker: Engine) {
  const records = createDirectoryUses(dataDir, docker);
  const { read, hasFiles, usesIn, edit, note, noteArrival } = records;
  const { noteJob, requireNotEmptied } = createJobChecks(docker, records);
  const slotMounts = createSlotMounts(dataDir, hasFiles);

  const hasRemains = (former: string, dir?: string) =>
    read(former, () => hasOtherFiles(former, dir));

  /** A job may skip the copy that an earlier attempt has made, and change only some of its files. */
  const isOutdated = async (task: Task, dir: string, sinceMs: number) => {
    const times = (await read(dir, () => changeTimesOf(dir, awaitsJob(task)))) ?? [];
    return times.length > 0 && (awaitsJob(task) ? Math.min : Math.max)(...times) < sinceMs;
  };

  /** Says why a directory cannot have the writes that another has got until `sinceMs`. */
  const problemOf = async (task: Task, dir: string | undefined, uses: Use[], sinceMs: number) => {
    if (!dir || (await hasFiles(dir)) === false) return "is empty";
    if (uses.some((it) => it.dir === dir)) return "the service has left";
    return (await isOutdated(task, dir, sinceMs)) ? OUTDATED : undefined;
  };

  /** @throws {ClusterError} if the task gets a new directory, and its job has left an earlier copy there. */
  const requireFreshCopy = async (task: Task, env: string[], roots: Root[], last: Last) => {
    const former = last
      ? await rootsOf(docker, last.HostConfig as Mounted)
      : await slotMounts.lastRootsOf(task);
    for (const { variable, path, dir, root } of knownDirectoriesOf(env, roots)) {
      // The managers know when another volume was filled, but not when a host directory was.
      const isOnHost = roots.some((it) => it.root === root && it.source.startsWith("/"));
      const uses = await usesIn(isOnHost ? [...roots, ...former] : roots);
      const latest = uses.findLast(
        (it) => it.service === task.serviceName && it.variable === variable,
      );
      if (!dir || !latest || latest.dir === dir || (latest.path === path && !isOnHost)) continue;
      if (await read(dir, () => isSameDirectory(dir, latest.dir))) continue;
      // That is a rollback.
      if (uses.some((it) => it.dir === dir && firstUseMs(it) < firstUseMs(latest))) continue;
      if (
        (await hasRemains(latest.dir, dir)) &&
        (await isOutdated(task, dir, lastUseMs(latest, last)))
      )
        throw invalid(
          `${variable} leads to ${dir}, which ${OUTDATED}, but the data is in ${latest.dir} on this node: copy it to another directory, or let the job replace that one. To start on it as it is, remove the job, also from the file`,
        );
    }
  };

  return {
    /** Call when the task's container has started. */
    async started(task: Task, containerId: string): Promise<void> {
      const container = isWatched(task) && (await docker.inspectContainer(containerId));
      const { serviceId, slot, specVersion } = task;
      if (!container) return;
      await note(task, container, { serviceId, slot, specVersion });
      if (isStateful(task))
        await slotMounts.started(task, await rootsOf(docker, container.HostConfig as Mounted));
    },
    /** Call when it has been stopped. */
    async stopped(task: Task, containerId: string): Promise<void> {
      const container = isWatched(task) && (await docker.inspectContainer(containerId));
      if (container) await note(task, container);
    },
    /**
     * Returns the data that the slot has left because its image names another directory, until the spec names one.
     * @throws {ClusterError} instead if a stateful task is about to leave it.
     */
    async admit(task: Task, body: ContainerBody): Promise<LeftData | undefined> {
      const { Env = [], Image } = task.spec.ContainerSpec;
      if (task.jobIteration !== undefined && !task.runsAs)
        await noteJob(await rootsOf(docker, body.HostConfig));
      if (isWatched(task) && isStateful(task))
        await slotMounts.admit(task, await rootsOf(docker, body.HostConfig));
      const ofImage = isWatched(task) ? await docker.imageEnv(body.Image) : [];
      if (!isWatched(task) || !mayHaveDirectories([...ofImage, ...Env], task.spec))
        return undefined;
      const last = await lastContainerOf(docker, task);
      // A slot may go on as it has run so far, also beside another version of its image.
      const isNew = (setting: string) => !last?.Config.Env?.includes(setting);
      if (isStateful(task) && ofImage.some((it) => it.startsWith("PGDATA=")))
        requireMountedData(task, body, last);
      const implied = ofImage.filter((it) => !Env.some((own) => nameOf(own) === nameOf(it)));
      // An earlier version of the agent, or one that has died, may have started it.
      if (last) await note(task, last);
      const roots = await rootsOf(docker, body.HostConfig);
      // Other programs may have directories of their own in a shared volume.
      const isOwn = (it: Use) => it.service === task.serviceName || it.image === imageOf(Image);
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
      if (isStateful(task)) {
        const env = [...implied, ...Env];
        await requireNotEmptied(env, roots, all);
        const markAhead = ({ dir }: Use) => mark((it) => it.dir === dir, { isAhead: true });
        await requireLatest(task, directoriesOf(env, roots), all, { hasRemains, markAhead });
        if (awaitsJob(task) && !task.rollback) await requireFreshCopy(task, env, roots, last);
      }
      for (const { variable, path, dir } of directoriesOf(implied, roots)) {
        const uses = all.filter((it) => it.variable === variable);
        const isOther = (it: Use) => it.path !== path && it.dir !== dir;
        const setting = `${variable}=${path}`;
        const describe = (state: string, data: Use) =>
          `the image sets ${variable} to ${path}, ${state} is in ${data.dir} on this node, last used as ${data.path}`;
        const latest = uses.findLast(isOwn);
        const isChanged = implied.some((it) => nameOf(it) === variable && isNew(it));
        if (isChanged && latest && isOther(latest) && (await hasRemains(latest.dir, dir))) {
          // Another service may run another version of the image beside this one.
          const sinceMs = latest.service === task.serviceName ? lastUseMs(latest, last) : 0;
          const state = await problemOf(task, dir, uses, sinceMs);
          if (state !== undefined) {
            const text = describe(`which ${state}, but the data`, latest);
            if (isStateful(task))
              throw invalid(
                `${text}: go back to the image that has used it, or migrate the data while the service is stopped. To start on ${path} as it is, set ${setting} in the service's environment`,
              );
            await mark((it) => it.dir === latest.dir && it.variable === variable, { isLeft: true });
            return { text, setting };
          }
        }
        const left = uses.findLast((it) => it.isLeft && isOwn(it) && isOther(it));
        if (left && (await hasFiles(left.dir)))
          return { text: describe("but earlier data", left), setting };
      }
      return undefined;
    },
  };
}
