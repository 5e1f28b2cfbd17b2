/**
 * Caches the managers' responses to lookups of unnamed tasks (`unnamed.ts`). A response is reused for a few seconds.
 * After that it is kept for the times when the managers do not respond.
 */
import type { EndpointQuery } from "../../core/dispatcher/assignment.ts";
import type { NameTable } from "../endpoints/name-table.ts";
import { within } from "../wait.ts";
import type { FoundTask } from "./unnamed.ts";

const FRESH_MS = 3_000;
/** How long a missing name is not requested again. It is short, because the task may be starting. */
const MISSING_MS = 1_000;
/** Below the time after which resolvers retry, so that the client still gets a cached answer. */
const TIMEOUT_MS = 1_000;
/** After a failed request, queries are answered from the cache for this long, without waiting. */
const BACKOFF_MS = 2_000;
export const CACHED_TASKS_MAX = 16_384;
const MISSING_MAX = 1_024;
export const REQUESTS_MAX = 256;

/** Requests the matching tasks from the managers. Resolves to undefined if the request fails. */
export type FindTasks = (query: EndpointQuery) => Promise<FoundTask[] | undefined>;

export type CachedTasks = {
  tasks: readonly FoundTask[];
  /** The version of the name table up to which the tasks' addresses are known to be theirs. */
  version: number;
  /** False if the managers did not respond, so that an absent task may still exist. */
  isCurrent: boolean;
};

/** Returns the lookup function. It never rejects, and concurrent lookups of one name share a request. */
export function createNameCache(
  table: Pick<NameTable, "version">,
  find: FindTasks,
  nowMs: () => number = () => performance.now(),
): (query: EndpointQuery) => Promise<CachedTasks> {
  /** Ordered from least to most recently fetched. */
  const found = new Map<string, { tasks: FoundTask[]; version: number; atMs: number }>();
  let taskCount = 0;
  /** Separate from `found`, so that queries for unknown names cannot evict known names. */
  const missing = new Map<string, number>();
  const requests = new Map<string, Promise<boolean>>();
  let failedAtMs = Number.NEGATIVE_INFINITY;

  const forget = (key: string) => {
    taskCount -= found.get(key)?.tasks.length ?? 0;
    found.delete(key);
    missing.delete(key);
  };
  const store = (key: string, tasks: FoundTask[]) => {
    forget(key);
    if (tasks.length === 0) missing.set(key, nowMs());
    else found.set(key, { tasks, version: table.version, atMs: nowMs() });
    taskCount += tasks.length;
    for (const oldest of found.keys()) {
      if (taskCount <= CACHED_TASKS_MAX) break;
      forget(oldest);
    }
    const [oldest] = missing.keys();
    if (oldest !== undefined && missing.size > MISSING_MAX) missing.delete(oldest);
  };
  const request = async (key: string, query: EndpointQuery): Promise<boolean> => {
    const tasks = await within(find(query), TIMEOUT_MS);
    requests.delete(key);
    if (tasks) store(key, tasks);
    else failedAtMs = nowMs();
    return tasks !== undefined;
  };
  const refresh = (key: string, query: EndpointQuery): Promise<boolean> | boolean => {
    const ageOf = (atMs = Number.NEGATIVE_INFINITY) => nowMs() - atMs;
    if (ageOf(found.get(key)?.atMs) < FRESH_MS || ageOf(missing.get(key)) < MISSING_MS) return true;
    if (!requests.has(key) && ageOf(failedAtMs) >= BACKOFF_MS && requests.size < REQUESTS_MAX) {
      requests.set(key, request(key, query));
    }
    return requests.get(key) ?? false;
  };

  return async (query) => {
    const key = "name" in query ? `name ${query.name}` : `address ${query.address}`;
    const isCurrent = await refresh(key, query);
    const { tasks = [], version = 0 } = found.get(key) ?? {};
    // A current response can be ahead of the name table, so it also applies to endpoints that arrived after it.
    return { tasks, version: isCurrent ? table.version : version, isCurrent };
  };
}
