/** Remembers which data directories the node's tasks have used in each mount, for `data-directories.ts`. */
import { opendir } from "node:fs/promises";
import { join, posix } from "node:path";
import { z } from "zod";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import { namedDataPaths, USUAL_DATA_PATH } from "../../../core/objects/data-paths.ts";
import {
  isBindOption,
  isOfHost,
  type Mount,
  writableMountsOf,
} from "../../../core/objects/local-data.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import type { Task } from "../../../core/objects/task.ts";
import { programOf } from "../../../core/volumes/task-volumes.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import { isEmpty } from "../../platform/engine/file-trees.ts";
import { unlessMissing } from "../../platform/engine/mount-points.ts";
import { createRecordFiles } from "../../platform/engine/record-files.ts";
import { isOnLocalDisk } from "../../platform/engine/volume-markers.ts";
import { createBoundedReads } from "../../platform/host/bounded-reads.ts";
import type { ContainerDetails, Docker } from "./docker.ts";
import { findDataDirectory, findLaterDirectory } from "./postgres-files.ts";

const USES_MAX = 16;
export const CLOCK_SLACK_MS = 100;

/** A variable that has named a data directory: `path` in the container, and `dir` on the host. */
const useSchema = z.object({
  variable: z.string(),
  path: z.string(),
  dir: z.string(),
  service: z.string(),
  image: z.string(),
  atMs: z.number(),
  firstAtMs: z.number().optional(),
  containerId: z.string().optional(),
  /** When that task ended. Its container, which knows that too, may be removed before the next one starts. */
  endedAtMs: z.number().optional(),
  /** The version of the service with which that task has started. */
  version: z
    .object({ serviceId: z.string(), slot: z.number(), specVersion: z.number() })
    .optional(),
  /** True if the cluster's state has gone back to a time before that version. */
  isAhead: z.boolean().optional(),
  /** True if a task that is not stateful has gone on without these files, and no user has decided about that. */
  isLeft: z.boolean().optional(),
  /** Identifies the volume's data, if the directory had files when its task has stopped, or a job has got it since. */
  filledData: z.string().optional(),
});
export type Use = z.infer<typeof useSchema>;

export const isStateful = ({ serviceLabels }: Task) => serviceLabels[STATEFUL_LABEL] === "true";

export type Engine = Pick<
  Docker,
  "inspectContainer" | "listContainers" | "imageEnv" | "findVolume" | "volumePath"
>;
export type Mounted = { Mounts?: Mount[] | null | undefined; Binds?: string[] | null | undefined };
export type Last = ContainerDetails | undefined;
export type Root = { target: string; root: string; source: string };

export function mountOfBind(bind: string): Mount {
  const [Source = "", Target = "", options = ""] = bind.split(":");
  const Type = Source.startsWith("/") ? "bind" : "volume";
  return { Type, Source, Target, ReadOnly: options.split(",").includes("ro") };
}

/** Returns the host's directory for each named mount, the deepest mount first. */
export async function rootsOf(
  docker: Engine,
  { Mounts, Binds }: Mounted,
  which: "written" | "all" = "written",
): Promise<Root[]> {
  const mounts = [...(Mounts ?? []), ...(Binds ?? []).map(mountOfBind)];
  const roots: Root[] = [];
  for (const { Source, Target = "", ReadOnly, VolumeOptions } of mounts) {
    if (!Source || (ReadOnly && which === "written")) continue;
    const { o, device } = VolumeOptions?.DriverConfig?.Options ?? {};
    // The engine creates a volume without options together with the container.
    const top = Source.startsWith("/")
      ? Source
      : ((isBindOption(o) ? device : undefined) ??
        ((await docker.findVolume(Source)) ? await docker.volumePath(Source) : ""));
    const root = top && posix.join(top, VolumeOptions?.Subpath ?? "", ".");
    roots.push({ target: posix.resolve("/", Target), root, source: Source });
  }
  return roots.sort((a, b) => b.target.length - a.target.length);
}

/** Returns the directory that a mount at `target` hides, and the mount around it. `roots` come from `rootsOf`. */
export function hiddenAt(roots: readonly Root[], target: string) {
  const outer = roots.find((it) => target.startsWith(`${it.target}/`));
  const rest = target.slice(outer?.target.length);
  return outer?.root ? { outer, dir: posix.join(outer.root, rest) } : undefined;
}

/** Returns the data directories that the variables name. One that is in no existing mount has no `dir`. */
export function directoriesOf(env: readonly string[], roots: readonly Root[]) {
  return env.flatMap((setting) => {
    const [variable = "", value = ""] = setting.split("=");
    const [path] = value.startsWith("/") ? namedDataPaths([setting]) : [];
    if (path === undefined) return [];
    const { root, target = "" } = roots.find((it) => `${path}/`.startsWith(`${it.target}/`)) ?? {};
    return { variable, path, root, dir: root && posix.join(root, path.slice(target.length)) };
  });
}

export type Directory = ReturnType<typeof directoriesOf>[number];

export const mountName = (path: string) => `the mount at ${path}`;

/** Without a variable, a mount at a database's usual path is its data directory. */
export const isDatabaseDirectory = ({ variable, path }: Pick<Use, "variable" | "path">) =>
  variable !== mountName(path) || USUAL_DATA_PATH.test(path);

/** Returns a task's data directories. For a stateful one, each other mount counts as such. */
export function usedDirectoriesOf(task: Task, env: readonly string[], roots: readonly Root[]) {
  const named = directoriesOf(env, roots);
  const others = roots
    .filter(({ target }) => !named.some(({ path }) => `${path}/`.startsWith(`${target}/`)))
    .filter(({ root }) => !isOfHost(root))
    .map(
      ({ target, root }): Directory => ({
        variable: mountName(target),
        path: target,
        root,
        dir: root,
      }),
    );
  return [...named, ...others.filter((it) => isStateful(task) || isDatabaseDirectory(it))];
}

/** Saves looking up the volumes of a task that has no data directory. */
export const mayHaveDirectories = (task: Task, env: readonly string[]) =>
  isStateful(task) ||
  namedDataPaths(env).length > 0 ||
  writableMountsOf(task.spec).some(({ target }) =>
    USUAL_DATA_PATH.test(posix.resolve("/", target)),
  );

/** Returns the latest time at which the directory is known to have been in use. */
export function lastUseMs({ variable, path, atMs, endedAtMs = 0 }: Use, last: Last): number {
  const isOfLast =
    variable === mountName(path) || last?.Config.Env?.includes(`${variable}=${path}`);
  if (last?.State.Running && isOfLast) return Infinity;
  const finishedAtMs = (last && isOfLast && Date.parse(last.State.FinishedAt)) || 0;
  // The file system's clock is coarser, and the engine may notice an exit late.
  return Math.max(atMs, Math.max(endedAtMs, finishedAtMs) - CLOCK_SLACK_MS);
}

/** Reports whether the former directory still has files, apart from the new one and a shell's history. */
async function hasOtherFiles(former: string, dir = ""): Promise<boolean> {
  const isOther = (name: string) =>
    !/^(\.|lost\+found$)/.test(name) && !`${dir}/`.startsWith(`${former}/${name}/`);
  for await (const { name } of await opendir(former)) if (isOther(name)) return true;
  return false;
}

export const firstUseMs = ({ firstAtMs, atMs }: Pick<Use, "firstAtMs" | "atMs">) =>
  firstAtMs ?? atMs;
export const imageOf = (Image: string) => programOf({ ContainerSpec: { Image } });

export class UnreadableDirectory extends ClusterError {
  constructor(dir: string, cause: unknown) {
    super(
      "failed-precondition",
      `cannot check the data directory ${dir}: ${reasonOf(cause)}: repair or unmount its disk`,
    );
  }
}

function endOf({ State }: ContainerDetails) {
  const endedAtMs = State.Running ? Number.NaN : Date.parse(State.FinishedAt);
  return endedAtMs > Date.parse(State.StartedAt) && { endedAtMs };
}

export function createDirectoryUses(dataDir: string, docker: Engine) {
  const records = createRecordFiles(join(dataDir, "data-directories"), z.array(useSchema));
  const reads = createBoundedReads();
  const inTurn = oneAtATimeByKey();
  /** Returns undefined if the directory is missing, or is a network share that root may not read. */
  const read = <T>(dir: string, action: () => Promise<T>) =>
    inTurn(dir, () => reads.read(dir, action))
      .catch(unlessMissing)
      .catch((error: unknown) => {
        if (error instanceof Error && "code" in error && error.code === "EACCES") return undefined;
        throw new UnreadableDirectory(dir, error);
      });
  const hasFiles = (dir: string) => read(dir, async () => !(await isEmpty(dir)));
  const hasRemains = (former: string, dir?: string) =>
    read(former, () => hasOtherFiles(former, dir));

  const inOrder = (lists: (Use[] | undefined)[]) =>
    lists.flatMap((it) => it ?? []).sort((a, b) => a.atMs - b.atMs);
  const usesIn = async (roots: Root[]) =>
    inOrder(await Promise.all(roots.map((it) => records.recall(it.root))));
  const allUses = async () => inOrder(await records.recallAll());

  // A full disk must not keep the task from starting. The record then stays in memory.
  const edit = (root: string, change: (uses: Use[]) => Use[]) =>
    inTurn(`uses of ${root}`, async () => {
      const uses = (await records.recall(root)) ?? [];
      const next = change(uses);
      if (!Bun.deepEquals(uses, next)) await records.remember(root, next);
    }).catch(() => {});

  const note = async (task: Task, container: ContainerDetails, version?: Use["version"]) => {
    const { serviceName: service, spec } = task;
    const { Id: containerId, Config, HostConfig, State } = container;
    const [image, atMs] = [imageOf(spec.ContainerSpec.Image), Date.parse(State.StartedAt)];
    const env = Config.Env ?? [];
    const end = endOf(container);
    // The engine returns the mounts as they were requested, and dockerode's type lacks some of their options.
    const roots = mayHaveDirectories(task, env) ? await rootsOf(docker, HostConfig as Mounted) : [];
    for (const { root, dir, variable, path } of usedDirectoriesOf(task, env, roots)) {
      if (!root || !dir) continue;
      await edit(root, (uses) => {
        const isHere = (it: Use) => it.dir === dir && it.variable === variable;
        const same = uses.find((it) => isHere(it) && it.service === service);
        if (same && same.atMs >= atMs)
          return uses.map((it) => (it === same && it.atMs === atMs ? { ...it, ...end } : it));
        // A sidecar must not displace its database's record, but the directory is in use again.
        const cleared = { isAhead: undefined, isLeft: undefined, filledData: undefined };
        const others = uses.flatMap((it) =>
          it === same ? [] : isHere(it) && it.atMs < atMs ? { ...it, ...cleared } : it,
        );
        const use = {
          variable,
          path,
          dir,
          service,
          image,
          atMs,
          containerId,
          ...end,
          version,
          firstAtMs: Math.min(atMs, ...uses.filter(isHere).map(firstUseMs)),
        };
        return [...others, use].slice(-USES_MAX);
      });
    }
  };

  /** A container that has ended by itself may be removed after its task. */
  const noteEnd = async (container: ContainerDetails) => {
    for (const { root } of await rootsOf(docker, container.HostConfig as Mounted))
      await edit(root, (uses) =>
        uses.map((it) => (it.containerId === container.Id ? { ...it, ...endOf(container) } : it)),
      );
  };

  /** An upgrade on another node has left the former directory beside the new one. */
  const noteUpgrade = async (home: Root, own: Use) => {
    const { root, target } = home;
    const seen = (await usesIn([home])).filter((it) => it.dir === own.dir);
    const endedAtMs = seen[0] && Math.max(...seen.map((it) => it.endedAtMs ?? 0));
    const found = await read(root, async () =>
      findLaterDirectory(root, own.dir, { endedAtMs, mayBeShared: !(await isOnLocalDisk(root)) }),
    );
    if (!found) return;
    const [path, dir] = [posix.join(target, found.rest), posix.join(root, found.rest)];
    const added = [
      ...(seen[0] ? [] : [own]),
      { ...own, path, dir, atMs: Math.min(found.atMs, Date.now()) },
    ];
    await edit(root, (uses) =>
      uses.some((it) => it.dir === dir) ? uses : [...uses, ...added].slice(-USES_MAX),
    );
  };

  /** A move or restore brings the files, but not the record of the directory that they were used in. */
  const noteArrival = async (
    { serviceName: service, spec }: Task,
    env: readonly string[],
    roots: Root[],
  ) => {
    const own = directoriesOf(env, roots).find(({ variable }) => variable === "PGDATA");
    if (!own) return;
    const image = imageOf(spec.ContainerSpec.Image);
    const useOf = (path: string, dir: string) => ({
      variable: own.variable,
      path,
      dir,
      service,
      image,
      atMs: 0,
    });
    const home = roots.find((it) => it.root === own.root);
    if (own.dir && (await hasFiles(own.dir)))
      return home && noteUpgrade(home, useOf(own.path, own.dir));
    for (const { variable, dir } of await usesIn(roots))
      if (variable === own.variable && (await hasFiles(dir))) return;
    const isNear = (it: Root) =>
      it.root === own.root || /^\/var\/lib\/postgresql(\/data|\/\d\d(\/docker)?)?$/.test(it.target);
    for (const { root, target } of roots.filter((it) => it.root && isNear(it))) {
      const rest = await read(root, () => findDataDirectory(root));
      if (rest === undefined) continue;
      const [path, dir] = [posix.join(target, rest), posix.join(root, rest)];
      await edit(root, (uses) =>
        uses.some((it) => it.dir === dir) ? uses : [useOf(path, dir), ...uses].slice(0, USES_MAX),
      );
    }
  };

  return { read, hasFiles, hasRemains, usesIn, allUses, edit, note, noteEnd, noteArrival };
}
