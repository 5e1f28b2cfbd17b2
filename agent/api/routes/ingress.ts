/** Routes that enable, describe and disable the HTTP ingress (../../ingress/DESIGN.md). */
import { newId } from "../../../core/ids.ts";
import { proxyServiceOf } from "../../../core/ingress/proxy-service.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { disableActions, enableActions } from "../../ingress/changes.ts";
import { problemsOf } from "../../ingress/problems.ts";
import { type IngressStatus, ingressStatus } from "../../ingress/status.ts";
import { ingressRequestSchema, settingsInfo } from "../../ingress/settings.ts";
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
      const select = (view: ClusterView) =>
        scopedView(view)
          .services()
          .filter(({ routing }) => routing && (!stack || routing.owner === stack));
      // Every deployment asks for its stack's routes, and most stacks have none.
      const asksNodes = !stack || (await deps.read(select)).length > 0;
      return c.json(await readStatus(deps, select, asksNodes));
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
  const select = (view: ClusterView) => [view.service(report.id) ?? []].flat();
  const isRelevant = await deps.read(
    (view) =>
      view.service(report.id)?.routing !== undefined || proxyServiceOf(view)?.id === report.id,
  );
  if (!isRelevant) return;
  report.notes.push(...problemsOf(await readStatus(deps, select, true)));
}

async function readStatus(
  deps: ApiDeps,
  select: (view: ClusterView) => Service[],
  asksNodes: boolean,
): Promise<IngressStatus> {
  const isEnabled = await deps.read((view) => view.cluster()?.ingress !== undefined);
  const response =
    isEnabled && asksNodes ? await deps.callLeader("proxies", {}).catch(() => null) : undefined;
  const reports = response?.nodes;
  const isScoped = currentCaller()?.stacks !== undefined;
  const status = await deps.read((view) =>
    ingressStatus(view, { services: select(view), reports, isScoped, nowMs: deps.nowMs() }),
  );
  if (response === null)
    status.Problems.push("The state of the proxies is unknown, because the leader did not respond");
  return status;
}
