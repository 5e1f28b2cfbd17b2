/** Computes the runtime commands that take a worker from its current routes to the desired ones. Does no I/O. */
import type { AssignedRoute } from "./model.ts";
import { MAPS, type Maps, serversOf } from "./render.ts";
import type { WorkerState } from "./runtime.ts";

export type Changes = {
  /** Ordered so that every route has its servers before it gets requests, and keeps them until it gets none. */
  commands: string[];
  /** Deletes withdrawn servers. HAProxy refuses while a server has connections, so these are repeated later. */
  cleanup: string[];
};

/** Returns no commands if the worker already has these routes and maps. */
export function changesFor(
  state: WorkerState,
  routes: readonly AssignedRoute[],
  maps: Maps,
): Changes {
  const commands: string[] = [];
  const desired = new Set<string>();
  for (const route of routes) {
    for (const [name, options] of serversOf(route)) {
      const id = `${route.backend}/${name}`;
      desired.add(id);
      if (!state.servers.has(id)) commands.push(`add server ${id} ${options}`);
      if (state.servers.get(id) !== true) commands.push(`enable server ${id}`);
    }
  }
  const withdrawn = [...state.servers].filter(
    ([id]) => !desired.has(id) && !id.startsWith("relay-"),
  );
  const served = new Set(routes.flatMap((it) => (it.addresses.length > 0 ? it.backend : [])));
  const {
    early = [],
    late = [],
    cleanup = [],
  } = Object.groupBy(withdrawn, ([id, isEnabled]) => {
    if (!isEnabled) return "cleanup";
    return served.has(id.slice(0, id.indexOf("/"))) ? "early" : "late";
  });
  // A route may lose its protection together with the last task that needs it.
  commands.push(...early.map(([id]) => `disable server ${id}`));
  for (const name of MAPS) {
    const current = state.maps[name];
    // Longer prefixes come first. Otherwise their requests would briefly match a new, shorter one.
    const changed = [...maps[name]].filter(([key, value]) => current.get(key) !== value);
    for (const [key, value] of changed.sort(([a], [b]) => b.length - a.length)) {
      commands.push(`${current.has(key) ? "set" : "add"} map ${name} ${key} ${value}`);
    }
    const removed = [...current.keys()].filter((key) => !maps[name].has(key));
    for (const key of removed.sort((a, b) => a.length - b.length)) {
      commands.push(`del map ${name} ${key}`);
    }
  }
  commands.push(...late.map(([id]) => `disable server ${id}`));
  return { commands, cleanup: cleanup.map(([id]) => `del server ${id}`) };
}
