/** Builds the store actions that enable, change and disable ingress. The settings and the service change together. */
import { ClusterError } from "../../../../core/errors.ts";
import type { ServiceId, UnixMs } from "../../../../core/ids.ts";
import { declaredRoutes, routeName } from "../../../../core/ingress/labels.ts";
import { neededProxyLevel, proxyServiceOf } from "../../../../core/ingress/proxy-service.ts";
import { type IngressSettings, PROXY_SERVICE_NAME } from "../../../../core/objects/ingress.ts";
import {
  isUpdateActive,
  isUpdateUnfinished,
  type Service,
  type ServiceSpec,
} from "../../../../core/objects/service.ts";
import { unplaced } from "../../../../core/orchestrator/spec-change.ts";
import { isSameSpec, isSameVersion } from "../../../../core/placement/task-dirty.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import {
  INGRESS_LEVEL,
  nodeLevel,
  requireLevel,
  ROUTE_RULES_LEVEL,
} from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  createServiceAction,
  updateAction,
  withAuth,
} from "../../../specs/validate/service-change.ts";
import { validateServiceSpec } from "../../../specs/validate/validate.ts";
import { type SealingTools, withBinding } from "../certificates/binding.ts";
import { proxyServiceSpec } from "./proxy-service.ts";
import { type IngressRequest, mergeSettings } from "./settings.ts";
import { matchesConstraints } from "../../../../core/placement/constraint.ts";
import { isSchedulable, mayServe } from "../../../../core/objects/node.ts";
import { isReady } from "../../../../core/placement/route-health.ts";
import { listText } from "../../../../core/text.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import { increment } from "../../../../core/objects/int64.ts";

export type EnableTools = SealingTools & {
  nowMs: UnixMs;
  newServiceId: ServiceId;
  /** Encrypted registry credentials for the image. */
  auth: string | undefined;
  /** The nodes whose proxies have just been found serving. Needed only for new constraints. */
  servingIds?: ReadonlySet<string>;
  /** Replaces the name of an image that the cluster stores with its reference. */
  resolveImage(spec: ServiceSpec): ServiceSpec;
};

export function enableActions(
  view: ClusterView,
  request: IngressRequest,
  tools: EnableTools,
): StoreAction[] {
  requireLevel(view, INGRESS_LEVEL, "HTTP ingress");
  const { id = "", version = 0, ingress: current } = view.cluster() ?? {};
  const ingress = withBinding(view, mergeSettings(request, current), request.ACME || {}, tools);
  const service = proxyServiceOf(view);
  if (!service && view.serviceByName(PROXY_SERVICE_NAME)) {
    throw new ClusterError(
      "name-conflict",
      `Cannot enable ingress: the proxy needs the service name ${PROXY_SERVICE_NAME}, which is in use: remove that service`,
    );
  }
  if (ingress.trustedProxies) requireLevel(view, ROUTE_RULES_LEVEL, "trusted proxies");
  else if (current?.trustedProxies) requireOwnTls(view);
  requireFreePorts(view, ingress);
  const isPaused = service && isUpdateUnfinished(service) && !isUpdateActive(service);
  const wanted = specOf(ingress, request, service?.spec, tools);
  // The failed proxy must become outdated again, or the update would go past it and stop the next working one.
  const isRetry = isPaused && isSameVersion(unplaced(service.spec), unplaced(wanted));
  const spec = isRetry
    ? specOf(ingress, { ...request, Restart: true }, service.spec, tools)
    : wanted;
  validateServiceSpec(view, spec, service);
  if (
    service &&
    request.Constraints?.length &&
    !Bun.deepEquals(request.Constraints, current?.constraints)
  ) {
    requireMatchingNode(view, service.id, ingress);
    requireServingSuccessor(view, service.id, ingress, tools.servingIds);
  }
  if (isPaused && request.Image === undefined) requireImageChoice(view, service);
  const actions: StoreAction[] = [
    { type: "update", table: "cluster", id, ifVersion: version, set: { ingress } },
  ];
  if (!service)
    return [...actions, createServiceAction(view, tools.newServiceId, spec, tools.nowMs)];
  if (isSameSpec(service.spec, spec)) return actions;
  const options = { version: service.version, nowMs: tools.nowMs };
  return [...actions, updateAction(view, service, spec, options)];
}

export function disableActions(view: ClusterView): StoreAction[] {
  const { id = "", ingress } = view.cluster() ?? {};
  const service = proxyServiceOf(view);
  const actions: StoreAction[] = [];
  if (ingress) actions.push({ type: "update", table: "cluster", id, set: {}, unset: ["ingress"] });
  if (service) actions.push({ type: "remove", table: "service", id: service.id });
  return actions;
}

function specOf(
  settings: IngressSettings,
  request: IngressRequest,
  current: ServiceSpec | undefined,
  { auth, resolveImage }: EnableTools,
): ServiceSpec {
  const { Image, PullOptions } = current?.TaskTemplate.ContainerSpec ?? {};
  // Only an explicit name selects a stored image. A deployer can push any name, and the proxy has the private keys.
  const spec =
    request.Image === undefined
      ? proxyServiceSpec({ ...settings, image: Image ?? settings.image })
      : resolveImage(proxyServiceSpec(settings));
  const restarts = current?.TaskTemplate.ForceUpdate ?? 0;
  const ForceUpdate = request.Restart ? increment(restarts) : restarts;
  // The host's network needs no mapping. The entries reserve the ports in the store and in the scheduler.
  const Ports = [settings.httpPort, settings.httpsPort].map(
    (port) =>
      ({ Protocol: "tcp", TargetPort: port, PublishedPort: port, PublishMode: "host" }) as const,
  );
  return withAuth(
    {
      ...spec,
      TaskTemplate: { ...spec.TaskTemplate, Runtime: "container", ForceUpdate },
      EndpointSpec: { Ports },
    },
    auth ?? PullOptions?.RegistryAuth,
  );
}

/** If no node matches, the present proxies have no successor to wait for, and stop at once. */
function requireMatchingNode(
  view: ClusterView,
  proxyId: ServiceId,
  settings: IngressSettings,
): void {
  const { constraints } = settings;
  const hosts = new Set(
    view
      .tasksByService(proxyId)
      .filter(shouldRun)
      .map((it) => it.nodeId),
  );
  // A paused node keeps its proxy, but gets no new one.
  const usable = view
    .nodes()
    .filter((node) => isSchedulable(node) || (mayServe(node) && hosts.has(node.id)));
  const matching = usable.filter((node) => matchesConstraints(constraints, node));
  const level = neededProxyLevel(view, settings);
  if (matching.some((node) => nodeLevel(node) >= level)) return;
  if (matching.length > 0)
    throw new ClusterError(
      "failed-precondition",
      `Cannot change the ingress: the nodes that match ${constraints.join(", ")} run a shoal that is too old to serve all routes: upgrade one of them first`,
    );
  throw new ClusterError(
    "failed-precondition",
    `Cannot change the ingress: no available node matches ${constraints.join(", ")}, so all proxies would stop: label a node first, or run "shoal ingress disable"`,
  );
}

/** The excluded proxies give way to any other whose task runs, although that may hang or have just lost its node. */
function requireServingSuccessor(
  view: ClusterView,
  proxyId: ServiceId,
  { constraints }: IngressSettings,
  servingIds: ReadonlySet<string> = new Set(),
): void {
  const staying = view
    .tasksByService(proxyId)
    .flatMap((it) => (isReady(view, it) && view.node(it.nodeId ?? "")) || [])
    .filter((node) => matchesConstraints(constraints, node));
  if (staying.length === 0 || servingIds.size === 0) return;
  if (staying.some(({ id }) => servingIds.has(id))) return;
  throw new ClusterError(
    "failed-precondition",
    `Cannot change the ingress: ${constraints.join(", ")} would stop all proxies that serve, and leave only ${listText(staying.map(nodeName), 5)}: see "shoal ingress ls", and repair that first`,
  );
}

/** A retry can pass an image that has failed on to the proxies that still work, so the user must ask for it. */
function requireImageChoice(view: ClusterView, { id, spec }: Service): void {
  const { Image } = spec.TaskTemplate.ContainerSpec;
  const former = view
    .tasksByService(id)
    .find(
      (it) =>
        shouldRun(it) && it.status.state === "running" && it.spec.ContainerSpec.Image !== Image,
    );
  if (!former) return;
  throw new ClusterError(
    "failed-precondition",
    `Cannot change the ingress: the update to ${Image} has paused, and would continue: add "--image ${former.spec.ContainerSpec.Image}" to go back, or name the new image to try it again`,
  );
}

/** Without a trusted proxy, no request to such a route counts as HTTPS, so no client could log in. */
function requireOwnTls(view: ClusterView): void {
  for (const { spec } of view.services()) {
    const plain = declaredRoutes(spec).routes.find(
      ({ rules, tls }) => rules?.auth && tls === "off",
    );
    if (plain)
      throw new ClusterError(
        "failed-precondition",
        `Cannot remove the trusted proxies: route ${routeName(plain)} of service ${spec.Name} needs them for basic authentication: remove its tls=off first`,
      );
  }
}

/** The routing mesh would take the connections before they reach the proxy. */
function requireFreePorts(view: ClusterView, { httpPort, httpsPort }: IngressSettings): void {
  for (const { spec, endpoint } of view.services()) {
    const taken = endpoint?.ports.find(
      ({ Protocol, PublishMode, PublishedPort }) =>
        Protocol === "tcp" &&
        PublishMode === "ingress" &&
        [httpPort, httpsPort].includes(PublishedPort),
    );
    if (!taken) continue;
    const flag = taken.PublishedPort === httpPort ? "--http-port" : "--https-port";
    throw new ClusterError(
      "name-conflict",
      `Cannot enable ingress: service ${spec.Name} publishes port ${taken.PublishedPort}: unpublish it, or choose another port with ${flag}`,
    );
  }
}
