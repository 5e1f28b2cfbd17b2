/** Loads the image store's code on first use, and runs its periodic work on nodes that have any. */
import { existsSync } from "node:fs";
import { ClusterError, isSystemError, reasonOf } from "../../../core/errors.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { ClusterImages, createClusterImages } from "./cluster-images.ts";
import { managerOf } from "./state.ts";

const PERIOD_MS = 10_000;

export type LazyImageStore = { get(): Promise<ClusterImages>; stop(): void };

export function startImageStore(deps: Parameters<typeof createClusterImages>[0]): LazyImageStore {
  let loaded: Promise<ClusterImages> | undefined;
  const get = () =>
    (loaded ??= import("./cluster-images.ts").then((module) => module.createClusterImages(deps)));
  /** Runs `work` in every period in which it is due and not still running. */
  const repeat = (isDue: () => boolean, work: (images: ClusterImages) => Promise<void>) => {
    let isRunning = false;
    const run = async () => {
      if (isRunning) return;
      isRunning = true;
      try {
        if (isDue()) await work(await get());
      } catch (error) {
        if (!(error instanceof ClusterError) && !isSystemError(error)) throw error;
        deps.log.debug({ err: reasonOf(error) }, "Failed to maintain the image store; retrying");
      } finally {
        isRunning = false;
      }
    };
    return setInterval(() => void run().catch(crash), PERIOD_MS).unref();
  };
  const leadsWithImages = () => {
    const manager = managerOf(deps.now.state)?.manager;
    return (
      manager?.status().isLeader === true && manager.readLocal((view) => view.images().length > 0)
    );
  };
  const timers = [
    repeat(leadsWithImages, (images) => images.manager().repair()),
    repeat(
      () => existsSync(deps.dir),
      (images) => images.maintain(),
    ),
  ];
  return {
    get,
    stop: () => {
      for (const timer of timers) clearInterval(timer);
    },
  };
}
