/** This node's handlers for the leader's requests to inspect and delete volumes. */
import { hasLateWrites, LATE_WRITES_TEXT } from "../../../platform/engine/late-writes.ts";
import { z } from "zod";
import { reasonOf, refusal } from "../../../../core/errors.ts";
import type { QueryParams, QueryResult } from "../../../../net/rpc/node-queries.ts";
import { CONTAINER_NAMES_MAX, DETAIL_LENGTH_MAX } from "../../../../net/rpc/volume-schemas.ts";
import { within } from "../../../../net/wait.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { createHolders } from "../../../platform/engine/holders.ts";
import { usesOtherDirectory } from "../../../platform/engine/pin-volumes.ts";
import { mountsIn } from "../../../platform/engine/mount-points.ts";
import { DISK_MARKERS } from "../../../platform/engine/volume-markers.ts";
import { POOL_DIR } from "../../../platform/pool/pool.ts";
import { danglingProblem, removePooledVolume } from "../../../platform/pool/volume-files.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import {
  listLocalVolumes,
  listVolumeContainers,
  type LocalVolume,
  selectVolumes,
  type VolumeContainer,
} from "./local-volumes.ts";
import { createSizes } from "./sizes.ts";

/** How long a request waits for a measurement or a deletion, which then continues in the background. */
const WAIT_MS = 1_500;
const DELETE_TIMEOUT_MS = 3_600_000;
const RESULT_KEPT_MS = 60_000;
const STOPPED_STATES: ReadonlySet<string> = new Set(["created", "exited", "dead"]);
const errorSchema = z.object({ message: z.string() });

type Removal = QueryResult<"volume-remove">;
export type VolumeQueries = {
  inspect(params: QueryParams<"volumes-here">): Promise<QueryResult<"volumes-here">>;
  remove(params: QueryParams<"volume-remove">): Promise<Removal>;
};

export function createVolumeQueries(engine: Engine, log: Logger): VolumeQueries {
  const sizes = createSizes();
  /** The deletion of each operation. Its result is kept for a while, because the leader polls for it. */
  const removals = new Map<string, Promise<Removal>>();
  return {
    inspect: async ({ name, hasMarker }) => {
      const [all, containers] = await Promise.all([
        listLocalVolumes(engine),
        listVolumeContainers(engine),
      ]);
      sizes.retain(new Set(all.flatMap(({ path }) => path ?? [])));
      const matching = all.filter((volume) => name === undefined || volume.name === name);
      const volumes = await selectVolumes(engine, matching);
      const paths = volumes.flatMap(({ path }) => path ?? []);
      const measured = await sizes.of(paths, WAIT_MS);
      const marker = hasMarker && volumes[0] && (await DISK_MARKERS.read(volumes[0].location));
      const poolProblem =
        hasMarker &&
        volumes[0] &&
        (await danglingProblem(POOL_DIR, volumes[0].location.Mountpoint));
      const isSwapped =
        hasMarker &&
        volumes[0] &&
        !poolProblem &&
        (await hasSwappedTask(engine, volumes[0], containers));
      const standalone = containers.filter(({ isTask }) => !isTask);
      return {
        volumes: volumes.map((volume) => ({
          name: volume.name,
          ...measured.get(volume.path ?? ""),
          ...(marker && { marker }),
          ...(isSwapped && { isSwapped }),
          ...(poolProblem && { poolProblem }),
          containers: standalone
            .filter((container) => container.volumes.includes(volume.name))
            .slice(0, CONTAINER_NAMES_MAX)
            .map((container) => container.name.slice(0, DETAIL_LENGTH_MAX)),
        })),
      };
    },
    remove: async ({ name, operationId, isSpare = false }) => {
      const removal = removals.getOrInsertComputed(operationId, async () => {
        const result = await removeVolume(engine, name, isSpare).catch((error: unknown) =>
          failure(reasonOf(error)),
        );
        if (result.state === "removed") log.info({ volume: name }, "Deleted a volume");
        setTimeout(() => removals.delete(operationId), RESULT_KEPT_MS).unref();
        return result;
      });
      return (await within(removal, WAIT_MS)) ?? { state: "removing" };
    },
  };
}

/** Markers and backups follow the mount that containers use only for a `device`. */
async function hasSwappedTask(
  engine: Engine,
  { name, path, hasDevice }: LocalVolume,
  containers: VolumeContainer[],
): Promise<boolean> {
  if (hasDevice || path === undefined) return false;
  for (const { id, isTask, state, volumes } of containers) {
    if (!isTask || STOPPED_STATES.has(state) || !volumes.includes(name)) continue;
    if (await usesOtherDirectory(engine, id, { name, path })) return true;
  }
  return false;
}

/** Deletes a volume, with its files in the pool if it has any. */
export async function removeVolume(
  engine: Engine,
  name: string,
  isSpare: boolean,
): Promise<Removal> {
  const containers = await listVolumeContainers(engine);
  const users = containers.filter(({ volumes }) => volumes.includes(name));
  const isInUse = users.some(({ isTask, state }) => !isTask || !STOPPED_STATES.has(state));
  if (isInUse) return { state: "in-use" };
  const { path: dir, hasDevice } =
    (await listLocalVolumes(engine)).find((it) => it.name === name) ?? {};
  // The engine would erase that disk, and then fail to remove its mount point.
  const [mount] = dir === undefined || hasDevice ? [] : await mountsIn(dir);
  if (mount !== undefined)
    return failure(`a disk is mounted at ${dir}${mount}; unmount it, and its files stay on it`);
  if (isSpare && dir !== undefined && (await hasLateWrites(dir)))
    return failure(`it ${LATE_WRITES_TEXT}; add --force to delete it permanently`);
  // Nothing is forced, so the engine rejects the deletion if a container has started or been created meanwhile.
  // The containers' anonymous volumes stay, because the command does not name them.
  const remove = async (path: string) => {
    const response = await engine.request(path, { method: "DELETE", timeoutMs: DELETE_TIMEOUT_MS });
    if (response.ok || response.status === 404) return;
    const body = errorSchema.safeParse(await response.json().catch(() => undefined));
    throw refusal(body.data?.message ?? `the Docker Engine returned status ${response.status}`);
  };
  const removeItself = () => remove(`/volumes/${name}`);
  try {
    for (const { id } of users) await remove(`/containers/${id}`);
    const holders = createHolders(engine);
    if ((await holders.list()).some(({ volume }) => volume === name)) await holders.remove(name);
    await (dir === undefined || hasDevice
      ? removeItself()
      : removePooledVolume(POOL_DIR, dir, removeItself));
  } catch (error) {
    return failure(reasonOf(error));
  }
  return { state: "removed" };
}

function failure(reason: string): Removal {
  return { state: "failed", detail: reason.slice(0, DETAIL_LENGTH_MAX) };
}
