/** The reconciler's part in pooled volumes (agent/platform/pool/DESIGN.md). It is loaded only on a host with a pool. */
import { lchown, chown, lstat, readdir, stat, writeFile } from "node:fs/promises";
import { refusal } from "../../../core/errors.ts";
import { standbyPolicyOf } from "../../../core/objects/standby-copy.ts";
import type { Task } from "../../../core/objects/task.ts";
import { unlessStatus } from "../../platform/engine/errors.ts";
import { unlessMissing } from "../../platform/engine/mount-points.ts";
import type { FirstStart } from "../../platform/pool/first-start.ts";
import { POOL_DIR } from "../../platform/pool/pool.ts";
import { newSignOf, pooledAt } from "../../platform/pool/pooled-volumes.ts";
import { requireLinked } from "../../platform/pool/volume-files.ts";
import type { ContainerBody } from "./container-spec.ts";
import type { Docker } from "./docker.ts";
import type { ObservedContainer } from "./observed.ts";

export type VolumePool = {
  createContainer: Docker["createContainer"];
  /** Call once the task's container exists. From its start on, the markers name its slot even if it has not run. */
  noteNew(task: Task, names: string[]): Promise<void>;
  /** Calls `start` once the task's new volumes are in the pool. `names` are the local volumes of its spec. */
  start(
    task: Task,
    container: Pick<ObservedContainer, "state" | "volumes"> | undefined,
    names: string[],
    start: () => Promise<void>,
  ): Promise<void>;
  take(input: { taskId: string; error?: string }): void;
};

/** Returns a function that runs work after the earlier work on its volumes, unless neither is exclusive. */
function createTurns() {
  const turns = new Set<{ names: string[]; isExclusive: boolean; done: Promise<unknown> }>();
  return <T>(names: string[], isExclusive: boolean, work: () => Promise<T>): Promise<T> => {
    const earlier = [...turns].filter(
      (it) => (isExclusive || it.isExclusive) && it.names.some((name) => names.includes(name)),
    );
    const done = Promise.allSettled(earlier.map((it) => it.done)).then(work);
    const turn = { names, isExclusive, done };
    turns.add(turn);
    return done.finally(() => turns.delete(turn));
  };
}

function volumeNamesOf({ HostConfig: { Mounts, Binds = [] } }: ContainerBody): string[] {
  const mounted = Mounts.flatMap(({ Type, Source }) => (Type === "volume" ? [Source] : []));
  return [...mounted, ...Binds.map((bind) => bind.split(":")[0])].flatMap((name) =>
    typeof name === "string" && /^[^/]+$/.test(name) ? name : [],
  );
}

export function createVolumePool(
  docker: Pick<Docker, "createContainer" | "volumePath" | "findVolume">,
  send: (request: FirstStart) => void,
  pool = POOL_DIR,
): VolumePool {
  const inTurn = createTurns();
  const pending = new Map<string, PromiseWithResolvers<void>>();
  const ask = (request: FirstStart) => {
    const answer = Promise.withResolvers<void>();
    pending.set(request.taskId, answer);
    send(request);
    return answer.promise;
  };
  /** Returns the links of those volumes that are in the pool. @throws {ClusterError} if one leads nowhere. */
  const linksOf = async (names: string[]) => {
    const links: string[] = [];
    for (const name of names) {
      const dir = await unlessStatus([404], () => docker.volumePath(name));
      if (!dir || !(await pooledAt(pool, dir))) continue;
      await requireLinked(pool, dir);
      links.push(dir);
    }
    return links;
  };
  return {
    // The engine gives an empty volume the owner of the image's directory, but sets it on the link.
    createContainer: async (name, body) => {
      const names = volumeNamesOf(body);
      return inTurn(names, true, async () => {
        const empty: { link: string; uid: number; gid: number }[] = [];
        for (const link of await linksOf(names)) {
          if ((await readdir(link)).length > 0) continue;
          const { uid, gid } = await stat(link);
          await lchown(link, uid, gid);
          empty.push({ link, uid, gid });
        }
        const id = await docker.createContainer(name, body);
        for (const { link, ...before } of empty) {
          const { uid, gid } = await lstat(link);
          if (uid !== before.uid || gid !== before.gid) await chown(link, uid, gid);
        }
        return id;
      });
    },
    noteNew: async ({ serviceLabels, expectedVolumes = [] }, names) => {
      for (const name of standbyPolicyOf(serviceLabels) ? names : []) {
        const found = await docker.findVolume(name);
        const isUsed = expectedVolumes.some((it) => it.name === name && it.user);
        if (!found || isUsed || found.marker?.users.length) continue;
        const dir = await docker.volumePath(name);
        // Another driver may have no directory.
        if (dir && !(await pooledAt(pool, dir)))
          await writeFile(newSignOf(dir), "").catch(unlessMissing);
      }
    },
    start: ({ id: taskId, serviceLabels }, container, names, start) => {
      const mounted = container?.volumes ?? [];
      const isFirst =
        container?.state === "created" && standbyPolicyOf(serviceLabels) !== undefined;
      return inTurn(mounted, isFirst, async () => {
        await linksOf(mounted);
        const volumes = names.filter((name) => mounted.includes(name));
        if (isFirst) await ask({ taskId, volumes });
        await start();
      });
    },
    take: ({ taskId, error }) => {
      const answer = pending.get(taskId);
      pending.delete(taskId);
      if (error === undefined) answer?.resolve();
      else answer?.reject(refusal(error));
    },
  };
}
