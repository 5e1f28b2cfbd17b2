/** Records that all proxies have applied the stacks' protection (core/allocator/confirmed-protection.ts). */
import { backOffMs } from "../../../../core/back-off.ts";
import {
  protectionsOf,
  unconfirmedStacks,
} from "../../../../core/allocator/confirmed-protection.ts";
import { proxyServiceOf } from "../../../../core/ingress/proxy-service.ts";
import { routesDigest } from "../../../../core/ingress/digest.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { clusterLevel, nodeLevel, ROUTE_RULES_LEVEL } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Controller } from "../../../manager/controller.ts";
import type { Manager } from "../../../manager/manager.ts";
import type { ProxyReport } from "./proxy-status.ts";

const RETRY_DELAY_MS = { first: 100, max: 10_000 };

export function confirmationController(deps: {
  manager: Pick<Manager, "readLocal" | "propose">;
  askProxies(): Promise<readonly ProxyReport[]>;
}): Controller {
  const { manager } = deps;
  return {
    name: "route-protection",
    runsOn: "leader",
    failure: "Failed to record which routes the proxies have applied; retrying",
    isNeeded: (view) =>
      view.cluster()?.ingress !== undefined &&
      clusterLevel(view) >= ROUTE_RULES_LEVEL &&
      unconfirmedStacks(view).length > 0,
    wakesOn: ({ table }) => table === "service",
    start: async () => {
      const { proxyInfos } = await import("./proxy-status.ts");
      const actionsFor = (view: ClusterView, reports: readonly ProxyReport[]): StoreAction[] => {
        const digest = routesDigest(
          view
            .services()
            // The nodes get a service only with its endpoint.
            .filter(({ endpoint }) => endpoint)
            .map(({ spec, routing }) => ({ name: spec.Name, routes: routing?.routes ?? [] })),
        );
        const infos = proxyInfos(
          view,
          reports.filter((it) => it.routesDigest === digest),
        );
        const proxy = proxyServiceOf(view);
        if (!proxy || infos.some((it) => it.MayBeStale ?? it.State === "starting")) return [];
        const set = { confirmedStacks: [...protectionsOf(view)] };
        return [{ type: "update", table: "service", id: proxy.id, ifVersion: proxy.version, set }];
      };
      // A proxy that is out of reach, or too old, cannot say what it has applied.
      const lacksReport = (view: ClusterView) =>
        proxyInfos(view, []).some(({ NodeID, State, MayBeStale }) =>
          State === "unavailable"
            ? MayBeStale
            : nodeLevel(view.node(NodeID) ?? {}) < ROUTE_RULES_LEVEL,
        );
      let [attempts, dueMs, asked] = [0, 0, ""];
      return async () => {
        // Every change of a service starts a pass, but only another protection is worth asking all nodes early.
        const wanted = manager.readLocal((view) => [...protectionsOf(view)].join());
        if (wanted !== asked) [attempts, dueMs, asked] = [0, 0, wanted];
        if (performance.now() < dueMs) return dueMs - performance.now();
        const reports = manager.readLocal(lacksReport) ? [] : await deps.askProxies();
        const actions = manager.readLocal((view) => actionsFor(view, reports));
        if (actions.length > 0) await manager.propose(actions);
        const delayMs = backOffMs(attempts++, RETRY_DELAY_MS.first, RETRY_DELAY_MS.max);
        dueMs = performance.now() + delayMs;
        return delayMs;
      };
    },
  };
}
