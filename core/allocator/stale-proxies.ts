/**
 * Remembers where the proxies of nodes that are out of reach send their requests. Such a proxy would serve any task
 * that got one of these addresses, on whichever network, and without that task's rules.
 */
import { hasStopped, isProxyTask } from "../certificates/proxy-tasks.ts";
import { hasRouteLabels } from "../ingress/labels.ts";
import type { StaleProxies } from "../objects/ingress.ts";
import { hasLeft, type NodeObject } from "../objects/node.ts";
import type { PlanDraft } from "../placement/plan-draft.ts";
import { shouldRun } from "../placement/slot.ts";
import { holdsAddresses } from "../store/claims.ts";
import { clusterLevel, ROUTE_RULES_LEVEL } from "../store/levels.ts";

/** A node still counts as ready for a while after it has missed its first update. */
const UNNOTICED_MS = 60_000;
/** Further nodes share the last entry, whose addresses are then kept until all of them are back. */
const ENTRIES_MAX = 4;
const ADDRESSES_MAX = 10_000;

const isOutOfReach = (node: NodeObject) =>
  node.status.state === "ready"
    ? node.description?.meshProblem?.isStalled === true
    : !hasLeft(node);

/** Keeps `cluster.staleProxies` up to date, and returns its new value. */
export function trackStaleProxies(draft: PlanDraft): StaleProxies[] {
  const { view } = draft;
  const cluster = view.cluster();
  const before = cluster?.staleProxies ?? [];
  if (!cluster || clusterLevel(view) < ROUTE_RULES_LEVEL) return before;
  const away = new Set(view.nodes().flatMap((node) => (isOutOfReach(node) ? node.id : [])));
  const entries = before
    .map((entry) => ({ ...entry, nodeIds: entry.nodeIds.filter((id) => away.has(id)) }))
    .filter(({ nodeIds }) => nodeIds.length > 0);
  const known = new Set(entries.flatMap(({ nodeIds }) => nodeIds));
  const nodeIds = [...away.difference(known)].filter((id) =>
    view
      .tasksByNode(id)
      .some((task) => isProxyTask(task) && (shouldRun(task) || !hasStopped(task))),
  );
  if (nodeIds.length > 0) {
    const shared = entries.length >= ENTRIES_MAX ? entries.pop() : undefined;
    const addresses = new Set([...(shared?.addresses ?? []), ...routedAddresses(draft)]);
    entries.push({
      nodeIds: [...(shared?.nodeIds ?? []), ...nodeIds],
      addresses: [...addresses].slice(0, ADDRESSES_MAX),
    });
  } else if (known.size === before.flatMap((entry) => entry.nodeIds).length) return before;
  const change =
    entries.length > 0 ? { set: { staleProxies: entries } } : { set: {}, unset: ["staleProxies"] };
  const { id, version: ifVersion } = cluster;
  draft.actions.push({ type: "update", table: "cluster", id, ifVersion, ...change });
  return entries;
}

function routedAddresses({ view, nowMs }: PlanDraft): string[] {
  return view
    .tasks()
    .filter((task) => holdsAddresses(task) || nowMs - task.status.atMs < UNNOTICED_MS)
    .filter((task) => view.service(task.serviceId)?.routing ?? hasRouteLabels(task.serviceLabels))
    .flatMap(({ networks = [] }) => networks.flatMap(({ address }) => address ?? []));
}
