/** Loads the image store's code on first use, and runs its periodic work on nodes that have any. */
import { existsSync } from "node:fs";
import { ClusterError, isSystemError, reasonOf } from "../../../core/errors.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { Controller } from "../../manager/controller.ts";
import type { Manager } from "../../manager/manager.ts";
import type { ClusterImages, createClusterImages } from "./cluster-images.ts";

const PERIOD_MS = 10_000;

export type LazyImageStore = {
  get(): Promise<ClusterImages>;
  /** Why the nodes have refused the copies of an image in the last repair pass, by image ID. */
  refusals: Map<string, string>;
  stop(): void;
};

export function startImageStore(
  deps: Omit<Parameters<typeof createClusterImages>[0], "refusals">,
): LazyImageStore {
  let loaded: Promise<ClusterImages> | undefined;
  const refusals = new Map<string, string>();
  const get = () =>
    (loaded ??= import("./cluster-images.ts").then((module) =>
      module.createClusterImages({ ...deps, refusals }),
    ));
  let isRunning = false;
  const maintain = async () => {
    if (isRunning || !existsSync(deps.dir)) return;
    isRunning = true;
    try {
      await (await get()).maintain();
    } catch (error) {
      if (!(error instanceof ClusterError) && !isSystemError(error)) throw error;
      deps.log.debug({ err: reasonOf(error) }, "Failed to maintain the image store; retrying");
    } finally {
      isRunning = false;
    }
  };
  const timer = setInterval(() => void maintain().catch(crash), PERIOD_MS).unref();
  return { get, refusals, stop: () => clearInterval(timer) };
}

export function imageRepairController(manager: Manager, images: LazyImageStore): Controller {
  const repair = async (signal: AbortSignal) => {
    if (manager.readLocal((view) => view.images().length === 0)) return;
    await (await images.get()).manager().repair(signal);
  };
  return {
    name: "images",
    runsOn: "leader",
    failure: "Failed to check the copies of the stored images; retrying",
    periodMs: PERIOD_MS,
    // The nodes that hold the copies must first reconnect to the new leader.
    firstAfterMs: PERIOD_MS,
    start:
      ({ signal }) =>
      () =>
        repair(signal),
  };
}
