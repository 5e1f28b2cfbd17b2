/** Extends a node's first volume report with the changes to the records of former nodes. */
import type { NodeId } from "../ids.ts";
import type { NodeObject } from "../objects/node.ts";
import { volumeLock } from "../objects/operation.ts";
import type { Volume } from "../objects/volume.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { locksOf, planVolumeReport, type ReportPlan } from "./reports.ts";
import type { VolumeReport } from "../objects/volume-report.ts";
import { type Arrival, planAdoption } from "./adoption.ts";

/** The maximum number of records of removed nodes. The limit is enforced when a new node first reports. */
export const REMOVED_NODE_RECORDS_MAX = 5_000;

/** The node that a host was before, and the stateful slots that the host has taken over from it. */
export type AdoptedHost = { formerNodeId: NodeId; slots: string[] };

/** Like `planVolumeReport`, for a node that has not reported before. */
export function planFirstReport(
  view: ClusterView,
  node: NodeObject,
  report: VolumeReport,
  arrival: Arrival,
): ReportPlan & { adopted?: AdoptedHost } {
  // Any record that an operation has made for the node counts as newer, so the plan needs neither an ID nor the time.
  const unused = { newId: "", nowMs: 0 };
  const first = { ...report, listedAfter: 0 };
  const { actions: own, ...result } = planVolumeReport(view, node, first, unused);
  // A restore cancels the operations of the backup.
  const locks = new Set(arrival.type === "restore" ? [] : view.operations().flatMap(locksOf));
  const volumes = own.flatMap((action) => (isCreation(action) ? action.object.name : []));
  const { host } = report;
  const markers = new Map(
    report.volumes.flatMap(({ name, marker }) => (marker ? [[name, marker]] : [])),
  );
  const adoption = host && planAdoption(view, { ...host, node, volumes, markers, arrival });
  const actions = own.map((action) => {
    if (!isCreation(action)) return action;
    const inherited = adoption?.inherited.get(action.object.name);
    return { ...action, object: { ...action.object, ...inherited } };
  });
  actions.push(...(adoption?.actions ?? []));
  // An outdated state may know none of the host's volumes, so that it adopts nothing.
  const { unreportedSinceMs } =
    view
      .nodes()
      .find((it) => it.description?.Hostname === host?.hostname && it.unreportedSinceMs) ?? {};
  if (unreportedSinceMs !== undefined && markers.size > 0 && adoption?.formerId === undefined)
    actions.push({ type: "update", table: "node", id: node.id, set: { unreportedSinceMs } });
  actions.push(...pruneRemovedNodes(view, locks, actions));
  if (adoption?.formerId === undefined) return { ...result, actions };
  return {
    ...result,
    actions,
    adopted: { formerNodeId: adoption.formerId, slots: adoption.slots },
  };
}

function isCreation(
  action: StoreAction,
): action is Extract<StoreAction, { type: "create"; table: "volume" }> {
  return action.type === "create" && action.table === "volume";
}

/** Removes the surplus records of removed nodes: first those that no slot depends on, and then the oldest. */
function pruneRemovedNodes(
  view: ClusterView,
  locks: ReadonlySet<string>,
  planned: readonly StoreAction[],
): StoreAction[] {
  const nodeIds = new Set(view.nodes().map(({ id }) => id));
  const gone = new Set(planned.flatMap((action) => (action.type === "remove" ? action.id : [])));
  const rank = ({ users }: Volume) => Number(users.some(({ hasLeft }) => !hasLeft));
  const surplus = view
    .volumes()
    .filter((copy) => !nodeIds.has(copy.nodeId) && !gone.has(copy.id))
    .filter((copy) => !locks.has(volumeLock(copy)))
    .sort((a, b) => rank(b) - rank(a) || b.version - a.version)
    .slice(REMOVED_NODE_RECORDS_MAX);
  // The second limit keeps the proposal small. Later reports remove the rest.
  return surplus
    .slice(-REMOVED_NODE_RECORDS_MAX)
    .map(({ id, version }) => ({ type: "remove", table: "volume", id, ifVersion: version }));
}
