import { PROXY_LABEL, PROXY_SERVICE_NAME } from "../objects/ingress.ts";
import type { Service } from "../objects/service.ts";
import type { ClusterView } from "../store/view.ts";

/** Returns the service that runs the proxies. The name is not enough, because a user's service may have it. */
export function proxyServiceOf(view: Pick<ClusterView, "serviceByName">): Service | undefined {
  const service = view.serviceByName(PROXY_SERVICE_NAME);
  return service?.spec.Labels?.[PROXY_LABEL] === undefined ? undefined : service;
}

export const isProxyService = (view: ClusterView, { id }: Service) =>
  proxyServiceOf(view)?.id === id;
