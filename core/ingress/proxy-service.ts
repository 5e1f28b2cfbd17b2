import { PROXY_LABEL, PROXY_SERVICE_NAME } from "../objects/ingress.ts";
import type { Service } from "../objects/service.ts";
import { INGRESS_LEVEL, ROUTE_RULES_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";

/** Returns the service that runs the proxies. The name is not enough, because a user's service may have it. */
export function proxyServiceOf(view: Pick<ClusterView, "serviceByName">): Service | undefined {
  const service = view.serviceByName(PROXY_SERVICE_NAME);
  return service?.spec.Labels?.[PROXY_LABEL] === undefined ? undefined : service;
}

export const isProxyService = (view: ClusterView, { id }: Service) =>
  proxyServiceOf(view)?.id === id;

/** Returns the feature level that a node needs for its proxy to serve all requests. */
export function neededProxyLevel(
  view: Pick<ClusterView, "cluster" | "services">,
  settings = view.cluster()?.ingress,
): number {
  const usesRules =
    settings?.trustedProxies !== undefined ||
    view.services().some(({ routing }) => routing?.routes.some(({ rules }) => rules));
  return usesRules ? ROUTE_RULES_LEVEL : INGRESS_LEVEL;
}
