/** Chooses one node for a set of slots, with the scheduler's filters and ranking. */
import type { NodeId, UnixMs } from "../ids.ts";
import type { NodeObject } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { explain, type Filter, failedFilter, requirementsOf } from "../placement/filters.ts";
import { nodeFit } from "../placement/node-fit.ts";
import { type NodeInfo, occupy } from "../placement/node-info.ts";
import { desiredSlots } from "../placement/stateful.ts";
import { buildTree, choose } from "../scheduler/spread.ts";
import { hypotheticalTask } from "../scheduler/why.ts";
import type { ClusterView } from "../store/view.ts";
import { plural } from "../text.ts";

export type ServiceSlot = { service: Service; slot: number };

/** The number of nodes that `veto` may reject. Each call reads all tasks, and its reason is rarely about the node. */
const VETOES_MAX = 5;

const NO_ROOM: Filter = {
  name: "copy",
  check: () => false,
  explain: (count) => `${plural(count, "node has", "nodes have")} another volume of the same name`,
};
const NOT_ELIGIBLE: Filter = {
  name: "eligible",
  check: () => false,
  explain: (count) =>
    `${plural(count, "node is", "nodes are")} unavailable or excluded by constraints`,
};

type Checks = {
  /** Reports whether the node can take the slots' volumes. */
  hasRoom?(node: NodeObject): boolean;
  /** Returns a reason to reject a node that passed all other checks. */
  veto?(node: NodeObject): string | undefined;
};

/**
 * Returns the best node for the slots and deducts their tasks from its capacity in `infos`, so that later calls see
 * them. Returns the reason if there is no such node.
 */
export function placeTogether(
  {
    view,
    infos,
    nowMs,
  }: { view: ClusterView; infos: ReadonlyMap<NodeId, NodeInfo>; nowMs: UnixMs },
  slots: readonly ServiceSlot[],
  { hasRoom = () => true, veto }: Checks = {},
): NodeObject | string {
  // Jobs and slots that are scaled down need an eligible node, but no capacity.
  const tasks = slots
    .filter(({ service, slot }) => desiredSlots(service, view.tasksByService(service.id)).has(slot))
    .map(({ service, slot }) => hypotheticalTask(view, service, slot, nowMs))
    // A move replaces an earlier stale copy on its target, so the volume filter does not apply.
    .map((task) => ({ task, needs: { ...requirementsOf(task, view), volumeObstacle: undefined } }));
  const failureOn = (given: NodeInfo): Filter | undefined => {
    const info = tasks.length > 1 ? copyOf(given) : given;
    for (const { task, needs } of tasks) {
      const failed = failedFilter(needs, info);
      if (failed) return failed;
      if (info !== given) occupy(view, info, task);
    }
    if (slots.some(({ service }) => nodeFit(service, info.node) !== "open")) return NOT_ELIGIBLE;
    return hasRoom(info.node) ? undefined : NO_ROOM;
  };
  const failures = new Map<Filter, number>();
  const service = slots[0]?.service;
  const nodes = [...infos.values()].map((info) => {
    const failed = failureOn(info);
    if (failed) failures.set(failed, (failures.get(failed) ?? 0) + 1);
    const serviceCount = info.countByService.get(service?.id ?? "") ?? 0;
    return { candidate: { info, serviceCount, failureCount: 0 }, isSuitable: !failed };
  });
  const preferences = service?.spec.TaskTemplate.Placement?.Preferences ?? [];
  const descriptors = preferences.map(({ Spread }) => Spread.SpreadDescriptor);
  let reason: string | undefined;
  for (let attempt = 0; attempt < VETOES_MAX; attempt += 1) {
    const chosen = choose(buildTree(descriptors, nodes));
    if (!chosen) break;
    const problem = veto?.(chosen.info.node);
    if (problem === undefined) {
      for (const { task } of tasks) occupy(view, chosen.info, task);
      return chosen.info.node;
    }
    reason ??= problem;
    for (const entry of nodes) entry.isSuitable &&= entry.candidate !== chosen;
  }
  return reason ?? explain(failures);
}

function copyOf(info: NodeInfo): NodeInfo {
  return {
    ...info,
    free: new Map(info.free),
    hostPorts: new Set(info.hostPorts),
    countByService: new Map(info.countByService),
  };
}
