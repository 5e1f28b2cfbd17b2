/** Connects the pool (agent/platform/pool) to this node. Its code is loaded once the host has one. */
import { existsSync } from "node:fs";
import { within } from "../../../net/wait.ts";
import { listLocalVolumes } from "../../features/volumes/inventory/local-volumes.ts";
import type { Engine } from "../../platform/engine/client.ts";
import { POOL_RECORD } from "../../platform/host/default-paths.ts";
import type { Logger } from "../../platform/host/logger.ts";
import type { FirstStart } from "../../platform/pool/first-start.ts";
import type { PoolKeeper } from "../../platform/pool/keeper.ts";

/** After a longer wait the other tasks start, and those of the pool keep waiting. */
const MOUNT_WAIT_MS = 20_000;

export type LazyPool = ReturnType<typeof createLazyPool>;

export function createLazyPool(engine: Engine, onChange: () => void, log: Logger) {
  let keeper: Promise<PoolKeeper> | undefined;
  const exists = () => existsSync(POOL_RECORD);
  const poolDir = async () => (await import("../../platform/pool/pool.ts")).POOL_DIR;
  const volumeDirs = async () =>
    (await listLocalVolumes(engine)).map(({ location }) => location.Mountpoint);
  const get = () =>
    (keeper ??= import("../../platform/pool/keeper.ts").then(async ({ startPoolKeeper }) =>
      startPoolKeeper({ pool: await poolDir(), volumeDirs, onChange, log }),
    ));
  return {
    exists,
    get,
    start: async () => {
      if (exists()) await within((await get()).tried, MOUNT_WAIT_MS);
    },
    /** A copy that has been set aside has its directory under the former name, where no pass would find it. */
    groupOf: async (dir: string, name: string) => {
      const { pooledAt } = await import("../../platform/pool/pooled-volumes.ts");
      const place = await pooledAt(await poolDir(), dir);
      return place?.name === name ? place.group : undefined;
    },
    poolNewVolumes: async (task: FirstStart) => {
      const { poolNewVolumes } = await import("../../platform/pool/first-start.ts");
      await poolNewVolumes(await poolDir(), engine, task);
      // The leader should know before the task runs, or it would move the volumes into the pool itself.
      onChange();
    },
    stop: () => void keeper?.then((it) => it.stop()),
  };
}
