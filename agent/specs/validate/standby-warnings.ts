/** States what a service's standby copies promise and cost, and warns if the cluster cannot keep that promise. */
import { localVolumeMounts } from "../../../core/objects/local-data.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { Service, ServiceSpec } from "../../../core/objects/service.ts";
import {
  STANDBY_INTERVAL_LABEL,
  type StandbyPolicy,
  standbyPolicyOf,
} from "../../../core/objects/standby-copy.ts";
import { nodeFit } from "../../../core/placement/node-fit.ts";
import { nameOf } from "../../../core/scheduler/home.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { plural, showDuration } from "../../../core/text.ts";

export function standbyWarnings(view: ClusterView, spec: ServiceSpec): string[] {
  const policy = standbyPolicyOf(spec.Labels);
  if (!policy) return [];
  if (localVolumeMounts(spec.TaskTemplate).length === 0)
    return [
      `label ${STANDBY_INTERVAL_LABEL} copies nothing, because the service has no named local volume: mount one where it keeps its data`,
    ];
  const before = view.serviceByName(spec.Name);
  const blank = { id: "", version: 0, createdAtMs: 0, updatedAtMs: 0, specVersion: 0 };
  const service: Service = { ...(before ?? blank), spec };
  const suitable = view.nodes().filter((node) => nodeFit(service, node) !== "barred");
  const pinned = Object.values(service.slots ?? {}).flatMap(
    ({ nodeId = "" }) => view.node(nodeId) ?? [],
  );
  const warnings = [termsOf(policy)];
  const isOutsidePool = ({ id }: NodeObject) => {
    const own = view
      .volumesByNode(id)
      .filter(({ users }) => users.some((it) => it.serviceName === spec.Name && !it.hasLeft));
    const [group, ...others] = new Set(own.map(({ poolGroup }) => poolGroup));
    return group === undefined || others.length > 0;
  };
  if (before && !standbyPolicyOf(before.spec.Labels) && pinned.some(isOutsidePool))
    warnings.push(
      "after the update, each running task restarts once, with those that share its volumes, while these move into its node's pool",
    );
  const create = (node: string) => `"shoal pool create --node ${node} --size SIZE"`;
  const poolCount = suitable.filter(({ hasPool }) => hasPool).length;
  const bare = pinned.find(({ hasPool }) => !hasPool);
  if (poolCount < 2)
    warnings.push(
      `it gets no standby copy until two nodes that may run it have a pool, and ${poolCount === 0 ? "none" : "only one"} has: run ${create(bare ? nameOf(bare) : "NODE")}`,
    );
  else if (bare)
    warnings.push(
      `its replica on ${nameOf(bare)} gets no standby copy until that node has a pool: run ${create(nameOf(bare))}`,
    );
  return [...warnings, ...leaderWarnings(view, pinned, suitable)];
}

function termsOf({ intervalMs, isAutomatic, leaseMs }: StandbyPolicy): string {
  const failover = isAutomatic ? "automatic" : 'manual ("shoal slots failover")';
  const lease =
    leaseMs === undefined
      ? "Its tasks hold no lease, so you must power the host off first, and add --force"
      : `A task, and any stateful one that shares its volumes, is killed after ${showDuration(leaseMs)} without its agent, or without contact to both the leader and the standby's node`;
  return `its standby copy is asynchronous: a failover loses up to ${showDuration(intervalMs)} of writes, plus the time of a transfer${leaseMs === undefined ? "" : ", and the lease if the host is only cut off"}. Failover is ${failover}. ${lease}`;
}

function leaderWarnings(view: ClusterView, pinned: NodeObject[], suitable: NodeObject[]): string[] {
  const isManager = ({ role }: NodeObject) => role === "manager";
  const count = view.nodes().filter(isManager).length;
  const manager = (pinned.length > 0 ? pinned : suitable).find(isManager);
  if (!manager || count >= 3) return [];
  return [
    `a replica ${pinned.length > 0 ? "runs" : "may run"} on the manager ${nameOf(manager)}, and cannot fail over from there, because a cluster of ${plural(count, "manager")} has no leader without it: have three managers, or keep the service on workers`,
  ];
}
