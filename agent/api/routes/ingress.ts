/** Routes that enable, describe and disable the HTTP ingress (../../ingress/DESIGN.md). */
import { newId } from "../../../core/ids.ts";
import { proxyServiceOf } from "../../../core/ingress/proxy-service.ts";
import { disableActions, enableActions } from "../../ingress/changes.ts";
import { type ProxyInfo, proxyInfos, proxyProblems } from "../../ingress/proxy-status.ts";
import { type RouteInfo, routeInfos } from "../../ingress/route-status.ts";
import {
  ingressRequestSchema,
  type IngressSettingsInfo,
  settingsInfo,
} from "../../ingress/settings.ts";
import type { ApiDeps } from "../../node/lifecycle/node-api.ts";
import { readBody } from "../../specs/request/body.ts";
import { sealedAuth } from "../../specs/validate/service-change.ts";
import { scopedView } from "../authz/stack-scope.ts";
import { currentCaller } from "../request/caller.ts";
import { propose, proposeWithRetry, registryAuth } from "./context.ts";
import { resolveServiceImage } from "./image-names.ts";
import { json } from "./openapi.ts";
import { route } from "./route.ts";
import type { WhyReport } from "./why.ts";

const PATH = "/shoal/v1/ingress";
const DISABLED = 'Ingress is disabled, so no route is served: run "shoal ingress enable"';

export type IngressStatus = {
  Enabled: boolean;
  /** Absent while ingress is disabled, and for users who are limited to some stacks. */
  Settings?: IngressSettingsInfo;
  Proxies: ProxyInfo[];
  Routes: RouteInfo[];
  /** Problems that affect all routes. */
  Problems: string[];
};

export const INGRESS_ROUTES = [
  route({
    method: "GET",
    path: PATH,
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getIngress",
      summary: "List the HTTP routes and the proxies, with their problems",
      query: { stack: "List only the routes of this stack" },
      responses: { 200: json("Enabled, Settings, Proxies, Routes and Problems") },
    },
    handler: async (c, { deps }) => {
      const stack = c.req.query("stack");
      const { settings, Routes } = await deps.read((view) => {
        const services = scopedView(view)
          .services()
          .filter(({ routing }) => !stack || routing?.owner === stack);
        return {
          settings: view.cluster()?.ingress,
          Routes: routeInfos(view, services, deps.nowMs()),
        };
      });
      // Every deployment asks for its stack's routes, and most stacks have none.
      const isWanted = settings !== undefined && (!stack || Routes.length > 0);
      const Proxies = isWanted ? await readProxies(deps) : [];
      return c.json({
        Enabled: settings !== undefined,
        ...(settings && !currentCaller()?.stacks && { Settings: settingsInfo(settings) }),
        Proxies,
        Routes,
        Problems: settings ? (isWanted ? proxyProblems(Proxies) : []) : [DISABLED],
      } satisfies IngressStatus);
    },
  }),

  route({
    method: "PUT",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "enableIngress",
      summary: "Enable the HTTP ingress, or change its settings",
      requestBody: {
        required: true,
        ...json(
          "Fields that are left out keep their values. ACME is false, or has Email, Directory and CA (PEM). The header X-Registry-Auth can carry credentials for the image",
          {
            type: "object",
            properties: {
              Image: { type: "string" },
              HTTPPort: { type: "integer" },
              HTTPSPort: { type: "integer" },
              ReloadGraceSeconds: { type: "integer" },
              MaxOldWorkers: { type: "integer" },
              AccessLog: { type: "boolean" },
              Constraints: { type: "array", items: { type: "string" } },
              ACME: { type: ["object", "boolean"] },
              Restart: { type: "boolean" },
            },
          },
        ),
      },
      responses: {
        200: json("The settings in effect"),
        400: "A setting is invalid",
        409: "A service has one of the ports, or the proxy's name",
      },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const request = await readBody(c, ingressRequestSchema);
      const auth = sealedAuth(deps.vault, registryAuth(c));
      await proposeWithRetry(context, () =>
        deps.read((view) =>
          enableActions(view, request, {
            auth,
            nowMs: deps.nowMs(),
            newServiceId: newId(deps.random),
            resolveImage: (spec) => resolveServiceImage(view.images(), spec).spec,
          }),
        ),
      );
      const settings = await deps.read((view) => view.cluster()?.ingress);
      return c.json(settings ? settingsInfo(settings) : {});
    },
  }),

  route({
    method: "DELETE",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "disableIngress",
      summary: "Stop the proxies and forget the settings; routes and certificates are kept",
      responses: { 204: "Ingress is disabled" },
    },
    handler: async (c, context) => {
      const actions = await context.deps.read(disableActions);
      if (actions.length > 0) await propose(context, actions);
      return c.body(null, 204);
    },
  }),
];

/** Adds the problems of the service's routes and of the proxies to a report of `shoal why`. */
export async function explainIngress(deps: ApiDeps, report: WhyReport): Promise<void> {
  if (report.kind !== "service") return;
  const { isEnabled, isProxy, routes } = await deps.read((view) => {
    const service = view.service(report.id);
    return {
      isEnabled: view.cluster()?.ingress !== undefined,
      isProxy: proxyServiceOf(view)?.id === report.id,
      routes: routeInfos(view, service ? [service] : [], deps.nowMs()),
    };
  });
  if (routes.length === 0 && !isProxy) return;
  const notes = isEnabled
    ? [...routes.flatMap(({ Problems }) => Problems), ...proxyProblems(await readProxies(deps))]
    : [DISABLED];
  report.notes.push(...new Set(notes));
}

async function readProxies(deps: ApiDeps): Promise<ProxyInfo[]> {
  // Without a leader, the tasks still show which proxies were running.
  const { nodes } = await deps.callLeader("proxies", {}).catch(() => ({ nodes: [] }));
  const proxies = await deps.read((view) => proxyInfos(view, nodes));
  return currentCaller()?.stacks ? proxies.map(withoutDetails) : proxies;
}

/** A node's report can name the routes, certificates and containers of any stack. */
function withoutDetails({ Problem, ...proxy }: ProxyInfo): ProxyInfo {
  if (Problem === undefined || proxy.State === "serving") return proxy;
  return { ...proxy, Problem: proxy.State === "failed" ? "ask an admin for the reason" : Problem };
}
