/**
 * Tracks the stacks whose protection every proxy has applied. A node that goes out of reach afterwards still enforces
 * it. A heartbeat would not prove that, because a proxy can be behind while its node is ready.
 */
import { type Route, type ServiceRouting, wildcardOf } from "../objects/ingress.ts";
import { type PlanDraft, updateService } from "../placement/plan-draft.ts";
import type { ClusterView } from "../store/view.ts";
import { checksumOf } from "../text.ts";
import { ownerOf } from "../ingress/ownership.ts";
import { proxyServiceOf } from "../ingress/proxy-service.ts";
import { routesDigest } from "../ingress/digest.ts";
import { isProtected } from "../ingress/rules.ts";

/** Never equals a digest, so a protection that comes back must be confirmed again. */
const REVOKED = "(revoked)";

/** The allocator asks in every round. */
const digests = new WeakMap<ServiceRouting, string>();
const digestOf = ({ name, routing }: { name: string; routing: ServiceRouting }) =>
  digests.getOrInsertComputed(routing, ({ routes }) => routesDigest([{ name, routes }]));

/**
 * Returns a digest for each stack with a protected route. It covers the services with which an open route could lead
 * around the protection: those that have one, or share its hostname.
 */
export function protectionsOf(view: ClusterView): Map<string, string> {
  const routed = view
    .services()
    // The nodes get a service only with its endpoint.
    .flatMap(({ spec, routing, endpoint }) =>
      routing && endpoint ? { name: spec.Name, routing } : [],
    );
  const hosts = new Set(
    routed.flatMap(({ routing }) => routing.routes.filter(isProtected).map(({ host }) => host)),
  );
  if (hosts.size === 0) return new Map();
  const isShared = ({ host }: Route) => hosts.has(host) || hosts.has(wildcardOf(host));
  const covered = routed.filter(({ routing }) => routing.routes.some(isShared));
  return new Map(
    [...Map.groupBy(covered, ({ routing }) => routing.owner)].map(([stack, own]) => [
      stack,
      checksumOf(own.map(digestOf).sort().join()),
    ]),
  );
}

/** Returns the stacks whose protection differs from the one that all proxies have applied. */
export function unconfirmedStacks(view: ClusterView): string[] {
  const confirmed = new Map(proxyServiceOf(view)?.confirmedStacks);
  const present = protectionsOf(view);
  return [...new Set(confirmed.keys()).union(present)].filter(
    (stack) => confirmed.get(stack) !== present.get(stack),
  );
}

/** Reports whether every proxy has the protection that the stack's specs ask for. */
export const isConfirmed = (view: ClusterView, stack: string) =>
  proxyServiceOf(view)?.confirmedStacks !== undefined &&
  view
    .services()
    .every((it) => ownerOf(it.spec) !== stack || it.endpoint?.specVersion === it.specVersion) &&
  !unconfirmedStacks(view).includes(stack);

/** Revokes the confirmation of the stacks that have changed, because a node may go out of reach with any version. */
export function revokeConfirmations(draft: PlanDraft): void {
  const proxy = proxyServiceOf(draft.view);
  if (!proxy?.confirmedStacks) return;
  const stacks = new Map(proxy.confirmedStacks);
  const changed = unconfirmedStacks(draft.view).filter((it) => stacks.get(it) !== REVOKED);
  for (const stack of changed) stacks.set(stack, REVOKED);
  if (changed.length > 0) updateService(draft, proxy, { confirmedStacks: [...stacks] });
}
