/** The handlers of the routes in ingress.ts. */
import type { Context } from "hono";
import { newId } from "../../../../core/ids.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { disableActions, enableActions } from "../../../features/ingress/routes/changes.ts";
import { problemsOf } from "../../../features/ingress/routes/problems.ts";
import { ingressStatus } from "../../../features/ingress/routes/status.ts";
import {
  ingressRequestSchema,
  settingsInfo,
  trustWarnings,
} from "../../../features/ingress/routes/settings.ts";
import type { ApiDeps } from "../../../node/lifecycle/node-api.ts";
import { readBody } from "../../../specs/request/body.ts";
import { sealedAuth } from "../../../specs/validate/service-change.ts";
import { scopedView } from "../../authz/stack-scope.ts";
import { currentCaller, isStackInScope } from "../../request/caller.ts";
import { type ApiContext, propose, proposeWithRetry, registryAuth } from "../common/context.ts";
import { resolveServiceImage } from "../common/image-names.ts";
import { isConfirmed } from "../../../../core/allocator/confirmed-protection.ts";
import { declaredRoutes, ROUTE_LABELS, routeName } from "../../../../core/ingress/labels.ts";
import { isProtected } from "../../../../core/ingress/rules.ts";
import { uncheckedPorts } from "../../../features/ingress/routes/unchecked-ports.ts";
import type { IngressStatus } from "../../../specs/ingress.ts";

export async function getIngress(c: Context, { deps }: ApiContext): Promise<Response> {
  const stack = c.req.query("stack");
  const select = (view: ClusterView) =>
    scopedView(view)
      .services()
      .filter(({ routing }) => routing && (!stack || routing.owner === stack));
  const protectionOf = (view: ClusterView) => {
    if (!stack || !isStackInScope(stack)) return {};
    const ProtectedServices = everProtected(view, stack);
    return {
      ...(isConfirmed(view, stack) && { IsProtectionConfirmed: true as const }),
      ...(ProtectedServices.length > 0 && { ProtectedServices }),
    };
  };
  // Every deployment asks for its stack's routes, and most stacks have none.
  const asksNodes = (view: ClusterView) => !stack || select(view).length > 0;
  return c.json(await readStatus(deps, { select, asksNodes, protectionOf }));
}

function everProtected(view: ClusterView, stack: string): string[] {
  const specs = (view.stackByName(stack)?.revisions ?? []).flatMap(({ model, lastRan }) =>
    model.services.flatMap((it) => [it, { ...it, ...lastRan?.[it.Name]?.changes }]),
  );
  const closed = specs.filter((it) => declaredRoutes(it).routes.some(isProtected));
  return [...new Set(closed.map(({ Name }) => Name))];
}

export async function enableIngress(c: Context, context: ApiContext): Promise<Response> {
  const { deps } = context;
  const request = await readBody(c, ingressRequestSchema);
  const auth = sealedAuth(deps.vault, registryAuth(c));
  const before = await deps.read((view) => view.cluster()?.ingress?.constraints);
  const isMove =
    before && request.Constraints?.length && !Bun.deepEquals(request.Constraints, before);
  const { nodes = [] } = isMove ? await deps.callLeader("proxies", {}) : {};
  const servingIds = new Set(nodes.flatMap((it) => (it.isServing ? it.nodeId : [])));
  await proposeWithRetry(context, () =>
    deps.read((view) =>
      enableActions(view, request, {
        auth,
        servingIds,
        vault: deps.vault,
        random: deps.random,
        nowMs: deps.nowMs(),
        newServiceId: newId(deps.random),
        resolveImage: (spec) => resolveServiceImage(view.images(), spec).spec,
      }),
    ),
  );
  const settings = await deps.read((view) => view.cluster()?.ingress);
  const Warnings = await deps.read(trustWarnings);
  return c.json({
    ...(settings && settingsInfo(settings)),
    ...(Warnings.length > 0 && { Warnings }),
  });
}

export async function disableIngress(c: Context, context: ApiContext): Promise<Response> {
  const actions = await context.deps.read(disableActions);
  if (actions.length > 0) await propose(context, actions);
  return c.body(null, 204);
}

/** Returns the problems of the service's routes and of the proxies, for `shoal why`. */
export async function ingressNotes(deps: ApiDeps, serviceId: string): Promise<string[]> {
  const select = (view: ClusterView) => [view.service(serviceId) ?? []].flat();
  return problemsOf(await readStatus(deps, { select }));
}

type StatusQuery = {
  select: (view: ClusterView) => Service[];
  asksNodes?: (view: ClusterView) => boolean;
  protectionOf?: (view: ClusterView) => Partial<IngressStatus>;
};

async function readStatus(
  deps: ApiDeps,
  { select, asksNodes = () => true, protectionOf }: StatusQuery,
): Promise<IngressStatus> {
  const isEnabled = (view: ClusterView) => view.cluster()?.ingress !== undefined;
  const isAsked = await deps.read((view) => isEnabled(view) && asksNodes(view));
  const response = isAsked ? await deps.callLeader("proxies", {}).catch(() => null) : undefined;
  const reports = response?.nodes;
  const isScoped = currentCaller()?.stacks !== undefined;
  const { status, unchecked } = await deps.read((view) => {
    const services = select(view);
    return {
      status: {
        ...ingressStatus(view, { services, reports, isScoped, nowMs: deps.nowMs() }),
        ...protectionOf?.(view),
      },
      unchecked: isEnabled(view) ? uncheckedPorts(view, services) : [],
    };
  });
  const refusals = await Promise.all(unchecked.map((it) => deps.isRefused(it)));
  for (const { service, route, port } of unchecked.filter((_, at) => refusals[at])) {
    const info = status.Routes.find(
      ({ Service, Host: host, Path: path }) =>
        Service === service && routeName({ host, path }) === route,
    );
    if (!info) continue;
    info.IsRefused = true;
    info.Problems.unshift(
      `A task of ${service} refuses connections on port ${port}: check the label ${ROUTE_LABELS.port}, and that the application does not listen only on 127.0.0.1`,
    );
  }
  if (response === null)
    status.Problems.push("The state of the proxies is unknown, because the leader did not respond");
  return status;
}
