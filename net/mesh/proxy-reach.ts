/**
 * Finds out, while no manager is reachable, whether this node's proxy can reach the tasks. A node that is cut off looks
 * like the last one that is up, so silent peers alone must not take it out of a load balancer.
 */
import type { NodeId } from "../../core/ids.ts";
import type { MeshTable } from "../endpoints/table.ts";
import { tryTcp } from "../sockets/try-tcp.ts";
import { publishAddressOf } from "./plan/planner.ts";

const PROBE_MS = 2_000;
/** A new agent knows by then which of its peers are silent. */
const RESTART_MS = 30_000;
/** Each node with a task gets at least one of them. */
const PROBE_COUNT = 32;

/** That so many peers have failed together is less likely than that this node is cut off. */
const SILENT_MIN = 2;

type Target = { host: string; port: number };

export type ReachWatch = {
  /** Records whether a peer answers. */
  heard(nodeId: NodeId, isSilent: boolean): void;
  /** Forgets the silent peers, because the managers know better. */
  reset(): void;
  stop(): void;
};

/**
 * Calls `onResult` with true while a peer is silent, and no task with a route can be reached. If no peer answers, one
 * service on several nodes whose tasks cannot be reached is enough. `wasStranded` is the result until the peers have
 * had time to answer.
 */
export function createReachWatch(
  table: MeshTable,
  onResult: (isStranded: boolean) => void,
  { wasStranded = false, probe = answers } = {},
): ReachWatch {
  const [silent, answering] = [new Set<NodeId>(), new Set<NodeId>()];
  let timer: Timer | undefined;
  let [isStopped, isHeld] = [false, wasStranded];
  const check = async () => {
    isHeld = false;
    // A firewall may block only the peers' reports.
    const isAlone = answering.size === 0 && silent.size >= SILENT_MIN;
    const probes = new Map<NodeId, Promise<boolean[]>>();
    const isLost = async (nodes: Map<NodeId, Target[]>) => {
      const all = [...nodes].map(([id, targets]) =>
        probes.getOrInsertComputed(id, () => Promise.all(targets.map(probe))),
      );
      return !(await Promise.all(all)).flat().includes(true);
    };
    const results = await Promise.all(doubtfulTargets(table, answering, isAlone).map(isLost));
    if (isStopped) return;
    onResult(silent.size > 0 && results.includes(true));
    timer = silent.size > 0 ? setTimeout(() => void check(), PROBE_MS) : undefined;
  };
  const release = () => {
    if (isHeld) {
      clearTimeout(timer);
      [timer, isHeld] = [undefined, false];
    }
    onResult(false);
  };
  if (wasStranded) timer = setTimeout(() => void check(), RESTART_MS);
  return {
    heard: (nodeId, isSilent) => {
      (isSilent ? silent : answering).add(nodeId);
      (isSilent ? answering : silent).delete(nodeId);
      if (isHeld && !isSilent && doubtfulTargets(table, answering).length === 0) release();
      if (silent.size > 0 && !isStopped) timer ??= setTimeout(() => void check(), 0);
    },
    reset: () => {
      silent.clear();
      answering.clear();
      release();
    },
    stop: () => {
      isStopped = true;
      clearTimeout(timer);
    },
  };
}

/**
 * Returns a sample of the tasks with a route by node, for all together and optionally for each service. Leaves out a
 * group that has a task on this node or on one that answers.
 */
function doubtfulTargets(
  table: MeshTable,
  answering: ReadonlySet<NodeId>,
  isByService = false,
): Map<NodeId, Target[]>[] {
  const { nodeId: self, ingress } = table.settings ?? {};
  if (!ingress) return [];
  const networks = new Map(table.networks.values().map((it) => [it.id, it]));
  const tasks = [...table.endpoints.values()].flatMap((endpoint) => {
    const { serviceId, nodeId, isReady, isOutOfSlot } = endpoint;
    const [route] = table.services.get(`service/${serviceId}`)?.routes ?? [];
    const host = route && isReady && !isOutOfSlot && publishAddressOf(endpoint, networks);
    return host ? { serviceId, nodeId, host, port: route.port } : [];
  });
  // A service on one node is lost with it for every proxy, and must not take the last healthy one out.
  const spread = [...Map.groupBy(isByService ? tasks : [], (it) => it.serviceId).values()].filter(
    (group) => new Set(group.map(({ nodeId }) => nodeId)).size > 1,
  );
  return [tasks, ...spread]
    .filter((group) => group.length > 0)
    .filter((group) => !group.some(({ nodeId }) => nodeId === self || answering.has(nodeId)))
    .map((group) => {
      const byNode = Map.groupBy(group, ({ nodeId }) => nodeId);
      const share = Math.ceil(PROBE_COUNT / byNode.size);
      return new Map(byNode.entries().map(([id, all]) => [id, all.slice(0, share)]));
    });
}

/** A refusal also shows that the path works. */
async function answers({ host, port }: Target): Promise<boolean> {
  const { type } = await tryTcp(host, port, PROBE_MS);
  return type === "connected" || type === "refused";
}
