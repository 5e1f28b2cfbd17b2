/**
 * Remembers the services and nodes for which a planner had nothing to do, so that later rounds can skip them.
 *
 * Planners are pure functions of the view and the time. The cache records every read that a planner made, and the store
 * returns identical objects and lists until they change. If all reads still give identical results and the planner's
 * wake-up time has not come, planning again would find nothing to do either. No planner has to declare its inputs.
 */
import type { UnixMs } from "../ids.ts";
import type { ClusterView } from "./view.ts";

type Method = (argument?: string) => unknown;
type Read = { method: Method; argument: string | undefined; result: unknown };

/** The outcome of planning one object. */
export type Idleness = { isIdle: boolean; wakeAtMs: UnixMs | undefined };

export type IdleCache = {
  /**
   * Calls `plan` with a view that records its reads, unless the last call for this `planner` and `object` was idle and
   * its inputs are unchanged. Returns the wake-up time.
   */
  plan(
    key: { planner: object; object: object; nowMs: UnixMs },
    plan: (view: ClusterView) => Idleness,
  ): UnixMs | undefined;
  /** Keeps the running call from being remembered. Call it when using state that was not read from the given view. */
  bypass(): void;
};

/** Creates the cache for a live view whose objects are replaced, never mutated (memory-rows.ts). */
export function createIdleCache(view: ClusterView): IdleCache {
  type Entry = { reads: Read[]; sinceMs: UnixMs; wakeAtMs: UnixMs | undefined };
  /** A changed or removed object is a different key, so its entry is collected with it. */
  const entries = new Map<object, WeakMap<object, Entry>>();
  let reads: Read[] = [];
  const argumentsSeen = new Map<Method, Set<string | undefined>>();
  let isBypassed = false;

  const recording =
    (method: Method): Method =>
    (argument) => {
      const result = method(argument);
      const seen = argumentsSeen.getOrInsertComputed(method, () => new Set());
      if (seen.size < seen.add(argument).size) reads.push({ method, argument, result });
      return result;
    };
  // The casts are safe: every method of a view takes at most one string, and keeps its name.
  const methods = Object.entries(view)
    .filter(([, value]) => typeof value === "function")
    .map(([name, method]) => [name, recording(method as Method)]);
  const recordingView = Object.defineProperty(Object.fromEntries(methods), "index", {
    get: recording(() => view.index),
  }) as ClusterView;
  // A large service looks up a node for each task. Depending on all nodes is much cheaper than recording each lookup.
  let hasReadNodes = false;
  recordingView.node = (id) => {
    if (!hasReadNodes) recordingView.nodes();
    hasReadNodes = true;
    return view.node(id);
  };

  const isValid = ({ reads, sinceMs, wakeAtMs = Number.POSITIVE_INFINITY }: Entry, nowMs: UnixMs) =>
    nowMs >= sinceMs &&
    nowMs < wakeAtMs &&
    reads.every(({ method, argument, result }) => method(argument) === result);

  return {
    plan: ({ planner, object, nowMs }, plan) => {
      const byObject = entries.getOrInsertComputed(planner, () => new WeakMap());
      const entry = byObject.get(object);
      if (entry && isValid(entry, nowMs)) return entry.wakeAtMs;
      reads = [];
      argumentsSeen.clear();
      hasReadNodes = false;
      isBypassed = false;
      const { isIdle, wakeAtMs } = plan(recordingView);
      if (isIdle && !isBypassed) byObject.set(object, { reads, sinceMs: nowMs, wakeAtMs });
      else byObject.delete(object);
      return wakeAtMs;
    },
    bypass: () => {
      isBypassed = true;
    },
  };
}
