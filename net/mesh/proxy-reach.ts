/**
 * Finds out, while no manager is reachable, whether this node's proxy can reach any task. A node that is cut off looks
 * like the last one that is up, so silent peers alone must not take it out of a load balancer.
 */
import { connect } from "node:net";
import type { NodeId } from "../../core/ids.ts";
import { unsealRoute } from "../../core/ingress/rules.ts";
import type { MeshTable } from "../endpoints/table.ts";
import { publishAddressOf } from "./plan/planner.ts";

const PROBE_MS = 2_000;

type Target = { host: string; port: number };

export type ReachWatch = {
  /** Records whether a peer answers. */
  heard(nodeId: NodeId, isSilent: boolean): void;
  /** Forgets the silent peers, because the managers know better. */
  reset(): void;
  stop(): void;
};

/** Calls `onResult` with true while every task with a route is on a silent peer, and none answers a connection. */
export function createReachWatch(
  table: MeshTable,
  onResult: (isStranded: boolean) => void,
  probe = answers,
): ReachWatch {
  const silent = new Set<NodeId>();
  let timer: Timer | undefined;
  let isStopped = false;
  const check = async () => {
    // A firewall may block only the peers' reports.
    const results = await Promise.all(silentTargets(table, silent).map(probe));
    if (isStopped) return;
    onResult(silent.size > 0 && results.length > 0 && !results.includes(true));
    timer = silent.size > 0 ? setTimeout(() => void check(), PROBE_MS) : undefined;
  };
  return {
    heard: (nodeId, isSilent) => {
      if (isSilent) silent.add(nodeId);
      else silent.delete(nodeId);
      if (isSilent && !isStopped) timer ??= setTimeout(() => void check(), 0);
    },
    reset: () => silent.clear(),
    stop: () => {
      isStopped = true;
      clearTimeout(timer);
    },
  };
}

/** Returns one task with a route for each node, or none if any such task is on a node that is not silent. */
function silentTargets(table: MeshTable, silent: ReadonlySet<NodeId>): Target[] {
  if (!table.settings?.ingress) return [];
  const networks = new Map(table.networks.values().map((it) => [it.id, it]));
  const targets = new Map<NodeId, Target>();
  for (const endpoint of table.endpoints.values()) {
    const [route] = table.services.get(`service/${endpoint.serviceId}`)?.routes ?? [];
    if (!route || !endpoint.isReady || endpoint.isOutOfSlot) continue;
    if (!silent.has(endpoint.nodeId)) return [];
    const host = publishAddressOf(endpoint, networks);
    if (host !== undefined) targets.set(endpoint.nodeId, { host, port: unsealRoute(route).port });
  }
  return [...targets.values()];
}

/** A refusal also shows that the path works. */
function answers(target: Target): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(target);
    const end = (isAnswered: boolean) => {
      clearTimeout(timer);
      socket.destroy();
      resolve(isAnswered);
    };
    const timer = setTimeout(end, PROBE_MS, false);
    socket.on("connect", () => end(true));
    socket.on("error", ({ code }: NodeJS.ErrnoException) => end(code === "ECONNREFUSED"));
  });
}
