/** Runs the image cleanup periodically while the node's settings enable it. Until then, its code is not loaded. */
import { isDeepStrictEqual } from "node:util";
import type { AssignmentsMessage } from "../../../../core/dispatcher/assignment.ts";
import { reasonOf } from "../../../../core/errors.ts";
import type { ImageCleanup } from "../../../../core/objects/image-cleanup.ts";
import type { CleanerDeps, createCleaner } from "./cleaner.ts";

const PERIOD_MS = 30_000;

export type ImageCleanupSchedule = { take(message: AssignmentsMessage): void; stop(): void };

/** `isMember` turns false when the node leaves the cluster, which ends the schedule. */
export function scheduleImageCleanup(
  deps: CleanerDeps & { isMember(): boolean },
): ImageCleanupSchedule {
  let current: { settings: ImageCleanup; stop: AbortController } | undefined;
  let timer: Timer | undefined;
  let clean: ReturnType<typeof createCleaner> | undefined;
  let last = Promise.resolve();
  let lastError: string | undefined;

  const stop = () => {
    clearTimeout(timer);
    current?.stop.abort();
    current = undefined;
  };
  const check = async (settings: ImageCleanup, signal: AbortSignal) => {
    if (signal.aborted) return;
    if (!deps.isMember()) return stop();
    try {
      clean ??= (await import("./cleaner.ts")).createCleaner(deps);
      await clean(settings, signal);
      lastError = undefined;
    } catch (error) {
      const err = reasonOf(error);
      if (err !== lastError) deps.log.warn({ err }, "Failed to remove unused images; will retry");
      lastError = err;
    }
    if (!signal.aborted) timer = setTimeout(() => enqueue(settings, signal), PERIOD_MS).unref();
  };
  const enqueue = (settings: ImageCleanup, signal: AbortSignal) => {
    last = last.then(() => check(settings, signal));
  };

  return {
    take: ({ put }) => {
      for (const { kind, body } of put) {
        if (kind !== "settings" || isDeepStrictEqual(body.imageCleanup, current?.settings))
          continue;
        stop();
        if (!body.imageCleanup) continue;
        current = { settings: body.imageCleanup, stop: new AbortController() };
        enqueue(current.settings, current.stop.signal);
      }
    },
    stop,
  };
}
