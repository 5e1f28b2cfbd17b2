/**
 * Remembers the virtual IPs that services have lost, because programs such as nginx resolve a name only once. A service
 * keeps its own in its endpoint, and a stack those of its removed services.
 */
import type { UnixMs } from "../ids.ts";
import type { FormerVip, Service, ServiceEndpoint } from "../objects/service.ts";
import { STACK_LABEL, type Stack } from "../objects/stack.ts";
import type { StoreAction } from "../store/action.ts";
import { clusterLevel, READINESS_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";

const removedVipsOf = (stack: Stack | undefined) =>
  (stack?.revisions ?? [])
    .flatMap(({ formerVips = [], atMs }) => formerVips.map((it) => ({ ...it, lostAtMs: atMs })))
    .concat(stack?.formerVips ?? [])
    .sort((a, b) => a.lostAtMs - b.lostAtMs);

/** Returns the addresses that a stack's revision keeps for a service that is removed. */
export const vipsToKeep = ({ spec: { Name: service }, endpoint }: Service) =>
  [...(endpoint?.formerVips ?? []), ...(endpoint?.virtualIps ?? [])].map(
    ({ networkId, address }) => ({ service, networkId, address }),
  );

/** Returns the actions that keep the VIPs of a stack's service which is removed without a deployment. */
export function keepVips(view: ClusterView, service: Service, lostAtMs: UnixMs): StoreAction[] {
  const { Name, Labels } = service.spec;
  const stack = view.stackByName(Labels?.[STACK_LABEL] ?? "");
  const lost = vipsToKeep(service).map((it) => ({ ...it, lostAtMs }));
  if (!stack || lost.length === 0 || clusterLevel(view) < READINESS_LEVEL) return [];
  // Only a service of a revision is deployed again, which also bounds the list.
  const names = new Set(
    stack.revisions.flatMap(({ model }) => model.services.map((it) => it.Name)),
  );
  if (!names.delete(Name)) return [];
  const formerVips = [...(stack.formerVips ?? []).filter((it) => names.has(it.service)), ...lost];
  const { id, version: ifVersion } = stack;
  return [{ type: "update", table: "stack", id, ifVersion, set: { formerVips } }];
}

/** Returns the addresses that a service may still want back. */
export function allFormerVips(view: ClusterView): FormerVip[] {
  return [
    ...view.services().flatMap(({ endpoint }) => endpoint?.formerVips ?? []),
    ...view.stacks().flatMap(removedVipsOf),
  ];
}

/** Returns the service's own former VIP, or else that of a removed service whose name or alias it has. */
export function formerVipOf(
  view: ClusterView,
  { spec, endpoint }: Service,
  networkId: string,
): FormerVip | undefined {
  const own = endpoint?.formerVips?.find((it) => it.networkId === networkId);
  if (own) return own;
  const stack = spec.Labels?.[STACK_LABEL] ?? "";
  const { Aliases = [] } =
    spec.TaskTemplate.Networks?.find(({ Target }) => Target === networkId) ?? {};
  const names = [spec.Name, ...Aliases.flatMap((alias) => [alias, `${stack}_${alias}`])];
  const removed = removedVipsOf(view.stackByName(stack)).findLast(
    (it) => names.includes(it.service) && it.networkId === networkId,
  );
  return removed && { networkId, address: removed.address, lostAtMs: removed.lostAtMs };
}

/** Adds the VIPs that the service loses with its new endpoint, or has not got back. */
export function withFormerVips(
  { view, nowMs }: { view: ClusterView; nowMs: UnixMs },
  service: Service,
  endpoint: ServiceEndpoint,
): ServiceEndpoint {
  if (clusterLevel(view) < READINESS_LEVEL) return endpoint;
  const { virtualIps: before = [], formerVips: known = [] } = service.endpoint ?? {};
  const byNetwork = new Map(known.map((it) => [it.networkId, it]));
  for (const { networkId, address } of before)
    if (!endpoint.virtualIps.some((it) => it.networkId === networkId))
      byNetwork.set(networkId, { networkId, address, lostAtMs: nowMs });
  for (const { networkId, address } of endpoint.virtualIps) {
    if (before.some((it) => it.networkId === networkId)) continue;
    const former = formerVipOf(view, service, networkId);
    if (former && former.address !== address) byNetwork.set(networkId, former);
    else byNetwork.delete(networkId);
  }
  // No name resolves to an address on the ingress network.
  const formerVips = [...byNetwork.values()].filter(({ networkId }) => {
    const network = view.network(networkId);
    return network && !network.spec.Ingress;
  });
  return formerVips.length > 0 ? { ...endpoint, formerVips } : endpoint;
}
