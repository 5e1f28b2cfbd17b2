/** Chooses the nodes for a task without data of its own, so that the services connected to it can join it there. */
import { tmpfsVolumeMounts } from "../objects/local-data.ts";
import type { UnixMs } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import type { Task } from "../objects/task.ts";
import type { DataPlaces } from "../placement/data-places.ts";
import { FILTERS, failedFilter, requirementsOf } from "../placement/filters.ts";
import type { NodeInfo } from "../placement/node-info.ts";
import type { ClusterView } from "../store/view.ts";
import { hypotheticalTask } from "./why.ts";

/** The filters whose result does not depend on which tasks are running. */
const LASTING_FILTERS = FILTERS.filter(({ name }) => ["constraint", "platform"].includes(name));

/** Returns the nodes that the placement settings of all the services allow. */
export function commonNodes(
  view: ClusterView,
  services: readonly Service[],
  infos: readonly NodeInfo[],
): NodeInfo[] {
  const all = services.map((it) => requirementsOf(hypotheticalTask(view, it, 1, 0), view));
  return infos.filter((info) =>
    all.every((requirements) => LASTING_FILTERS.every(({ check }) => check(requirements, info))),
  );
}

/** Returns the best nodes that can run the task: those with the others' data, or else those that suit them all. */
export function nodesNearOthers(
  { view, places, nowMs }: { view: ClusterView; places: DataPlaces; nowMs: UnixMs },
  task: Task,
  others: readonly Service[],
  infos: readonly NodeInfo[],
): readonly NodeInfo[] {
  const requirements = requirementsOf(task, view);
  const usable = infos.filter((info) => !failedFilter(requirements, info));
  if (usable.length <= 1) return infos;
  const holderIds = new Set(
    others
      .flatMap((it) => places.of(hypotheticalTask(view, it, 1, nowMs)))
      .filter(({ kind }) => kind === "own" || kind === "shared")
      .map(({ nodeId }) => nodeId),
  );
  // A volume in memory has no record, and exists only where a task uses it.
  const users = others.filter(({ spec }) => tmpfsVolumeMounts(spec.TaskTemplate).length > 0);
  const holders = usable.filter(
    ({ node, countByService }) =>
      holderIds.has(node.id) || users.some(({ id }) => countByService.get(id)),
  );
  const near = holders.length > 0 ? holders : usable;
  const common = commonNodes(view, others, near);
  return common.length > 0 ? common : near;
}
