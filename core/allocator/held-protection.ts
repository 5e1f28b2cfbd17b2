/**
 * Holds the protections that a service's pages have had from other services, while it runs a spec that its stack no
 * longer asks for: after a rename, a rollback of this service alone, or the removal of its routes. Nobody
 * has said that these pages may be open.
 */
import {
  type HeldProtection,
  type Route,
  type ServiceRouting,
  wildcardOf,
} from "../objects/ingress.ts";
import { convergedVersionOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { isSameVersion } from "../placement/task-dirty.ts";
import type { ClusterView } from "../store/view.ts";
import { isPlanned } from "../ingress/dropped-routes.ts";
import { pathsUpFrom } from "../ingress/former-pages.ts";
import { declaredRoutes, routeName } from "../ingress/labels.ts";
import { ownerOf, withoutSplits } from "../ingress/ownership.ts";
import { isProtected } from "../ingress/rules.ts";

/** Returns the last protected route of each name. One that refuses all clients only stands in for another. */
export function latestProtections(routes: readonly Route[]): Route[] {
  const byName = Map.groupBy(routes.filter(isProtected), routeName);
  return [...byName.values()].flatMap(
    (all) => all.findLast(({ rules }) => rules?.allow?.length !== 0) ?? all.slice(-1),
  );
}

/** Returns the stored protections that the service's labels have not brought. */
function borrowedBy({ routing, protection }: Service): Route[] {
  const { routes = [], granted = routes, shields = [], keptUntilMs = {} } = routing ?? {};
  const kept = withoutSplits(granted, routing).filter((it) =>
    Object.hasOwn(keptUntilMs, routeName(it)),
  );
  return latestProtections([...(protection?.held ?? []), ...kept, ...shields]);
}

/** Returns those of each spec that a rollback can restore. The routing is still that of the endpoint's version. */
function earlierOf(service: Service): NonNullable<HeldProtection["earlier"]> {
  const { endpoint, protection, previousSpecVersion, specVersion: current } = service;
  const versions = new Set([convergedVersionOf(service)?.specVersion, previousSpecVersion]);
  return [...versions].flatMap((specVersion) => {
    if (specVersion === undefined) return [];
    const known = protection?.earlier?.find((it) => it.specVersion === specVersion);
    if (known || specVersion < (endpoint?.specVersion ?? current)) return known ?? [];
    return { specVersion, routes: borrowedBy(service) };
  });
}

/** Returns those that a rollback to the stack's present revision has to hold, because its labels lack them. */
export function unplannedProtections(view: ClusterView, service: Service): Route[] {
  const { routing, protection, spec } = service;
  const others = routing?.shields?.filter((it) => !isPlanned(view, ownerOf(spec), it)) ?? [];
  return latestProtections([...(protection?.held ?? []), ...others]);
}

const lastRevisionOf = (view: ClusterView, { spec }: Service) =>
  view.stackByName(ownerOf(spec))?.revisions.at(-1);

/** Returns the field to set together with a rollback to `spec`. */
export function protectionAfterRollback(
  view: ClusterView,
  service: Service,
  spec: ServiceSpec,
): Pick<Service, "protection"> {
  const { specVersion, previousSpec, previousSpecVersion } = service;
  const target =
    spec === previousSpec ? previousSpecVersion : convergedVersionOf(service)?.specVersion;
  const { routes = [] } = earlierOf(service).find((it) => it.specVersion === target) ?? {};
  // Another service may have taken one of the spec's own paths.
  const held = latestProtections([
    ...routes,
    ...(service.protection?.held ?? []),
    ...declaredRoutes(spec).routes,
  ]);
  const revision = lastRevisionOf(view, service)?.number ?? 0;
  const earlier = [{ specVersion, routes: borrowedBy(service) }];
  return held.length > 0 ? { protection: { held, revision, earlier } } : {};
}

/**
 * Returns the protections that may end although a user has asked for them: those of a failed update that has just been
 * undone, unless the restored spec has the route too, and those that a renamed service has from its successor.
 */
export function revokedRoutes(view: ClusterView, services: readonly Service[]): Set<string> {
  const isUndone = ({ updateStatus, endpoint, specVersion }: Service) =>
    updateStatus?.state === "rollback_started" &&
    !updateStatus.isManual &&
    endpoint?.specVersion !== specVersion;
  const routes = services.filter(isUndone).flatMap(({ routing, spec }) => {
    const open = openPathsOf(spec);
    return (routing?.granted ?? routing?.routes ?? []).filter((it) => !open.has(routeName(it)));
  });
  const lent = services.flatMap(({ routing, protection }) =>
    routing?.isRetiring
      ? (protection?.held ?? []).filter((it) => isPlanned(view, routing.owner, it))
      : [],
  );
  return new Set([...routes, ...lent].filter(isProtected).map(routeName));
}

/** Reports whether one of `routes` gets the requests for the route's path, or for another spelling of it. */
export const isBelow = (routes: readonly Route[], { host, path }: Route) =>
  routes.some(
    (it) => [host, wildcardOf(host)].includes(it.host) && pathsUpFrom(path).includes(it.path),
  );

/** Returns the stored protections that the service loses in this round, although no user has ended them. */
function lostBy({ routing }: Service, wanted: readonly Route[], revoked: ReadonlySet<string>) {
  const { routes = [], shields = [], former = [] } = routing ?? {};
  // Its tasks would get requests again with its next route.
  if (wanted.length === 0)
    return [
      ...former.flatMap((it) => [...(it.shields ?? []), ...it.routes]),
      ...shields,
      ...routes,
    ];
  return shields.filter((it) => revoked.has(routeName(it)) || !isBelow(wanted, it));
}

const openPathsOf = (spec: ServiceSpec) =>
  new Set(declaredRoutes(spec).routes.flatMap((it) => (isProtected(it) ? [] : routeName(it))));

/** Returns the service's next `protection`. `closed` names the granted routes that labels protect. */
export function nextProtection(
  view: ClusterView,
  service: Service,
  { routes: wanted = [], isRetiring, problems }: Partial<ServiceRouting>,
  { closed, revoked }: Record<"closed" | "revoked", ReadonlySet<string>>,
): HeldProtection | undefined {
  const { spec, previousSpec = spec, specVersion, endpoint, protection, routing } = service;
  if (!protection && !routing) return undefined;
  const { number = 0, model } = lastRevisionOf(view, service) ?? {};
  const { held: stored = [], revision: since = 0 } = protection ?? {};
  const isListed = () => model?.services.some(({ Name }) => Name === spec.Name);
  const isDeployed = stored.length > 0 && number > since && isListed();
  // The tasks of a service that waits for its route have the pages already.
  const awaited = problems && isListed() ? declaredRoutes(spec).routes : [];
  const promised = (awaited.length > 0 ? (model?.services ?? []) : [])
    .flatMap((it) => declaredRoutes(it).routes)
    .filter((it) => isBelow(awaited, it) && !isBelow(wanted, it));
  const lost = latestProtections([...lostBy(service, wanted, revoked), ...promised]);
  const isEnded = isDeployed && (wanted.length > 0 || problems);
  const own = isRetiring ? [...borrowedBy(service), ...wanted] : isEnded ? [] : stored;
  const all = latestProtections([...own, ...lost]);
  const isChanged = all.length > 0 && endpoint?.specVersion !== specVersion;
  const opened = isChanged ? openPathsOf(spec).difference(openPathsOf(previousSpec)) : undefined;
  // The routing then records them for the former tasks.
  const isReplaced = isChanged && wanted.length > 0 && !isSameVersion(previousSpec, spec);
  const held = all.filter((it) =>
    isBelow(wanted, it) ? !closed.has(routeName(it)) && !opened?.has(routeName(it)) : !isReplaced,
  );
  const earlier = earlierOf(service).filter(({ routes }) => routes.length > 0);
  if (held.length + earlier.length === 0) return undefined;
  const revision = lost.length > 0 ? number : since;
  return { ...(held.length > 0 && { held, revision }), ...(earlier.length > 0 && { earlier }) };
}
