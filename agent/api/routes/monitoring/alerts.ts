/** Serves the alerts of the health model (agent/features/monitoring/health). */
import { proxyServiceOf } from "../../../../core/ingress/proxy-service.ts";
import { isSchedulable } from "../../../../core/objects/node.ts";
import { hasSlowHeartbeat } from "../../../../core/objects/node-absence.ts";
import { isTaskAlive } from "../../../../core/objects/task.ts";
import {
  ALL_PROXIES_HUNG,
  oldProxyAlertId,
  routeAlertId,
  serviceAlertId,
} from "../../../features/monitoring/health/check.ts";
import { ClusterError } from "../../../../core/errors.ts";
import type { Alert, HealthReport } from "../../../features/monitoring/health/alert.ts";
import {
  renderAlertMetrics,
  renderStandbyMetrics,
} from "../../../features/monitoring/health/metrics.ts";
import type { HealthMonitor } from "../../../features/monitoring/health/monitor.ts";
import { currentCaller, isStackInScope } from "../../request/caller.ts";
import type { ApiContext } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { redact } from "../common/response-filter.ts";
import { route } from "../common/route.ts";
import { readStandbys } from "../volumes/standby-info.ts";

export const ALERT_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/alerts",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "listAlerts",
      summary:
        "List the firing alerts, grouped by root cause, and the checks that could not run (managers only)",
      query: {
        wait: "true: wait up to 6 s for the nodes' reports, instead of listing their checks as unknown",
      },
      responses: {
        200: json(
          "alerts, most urgent first: id, kind, severity (critical or warning), subject (type, id, name, stack), title, reason, remedy, restores (how to fail over or restore the slots whose node is down), sinceMs, failedTaskId, silencedUntilMs, and consequences (alerts). unknown: kinds, subject and reason.",
        ),
        400: "wait is neither true nor false",
      },
    },
    handler: async (c, { deps }) => {
      const wait = c.req.query("wait") ?? "false";
      if (wait !== "true" && wait !== "false")
        throw new ClusterError("invalid-argument", `invalid wait "${wait}": use true or false`);
      const monitor = await deps.health();
      const stacks = currentCaller()?.stacks;
      const report = await withSilences(
        deps,
        await monitor.report({ stacks, shouldWait: wait === "true" }),
      );
      return c.json(stacks ? await redactReport(monitor, report) : report);
    },
  }),
];

/**
 * Describes the alerts on those of the services whose routes answer only with errors or have no proxy, by service ID.
 * Only the proxies know how clients' requests have fared, so a service's verdict lacks this.
 */
export async function routeAlertsOf(
  deps: ApiContext["deps"],
  serviceIds: readonly string[],
): Promise<Map<string, string>> {
  if (serviceIds.length === 0) return new Map();
  const { alerts } = await (await deps.health()).report({ shouldWait: true });
  const byId = new Map(
    alerts.flatMap((root) => [root, ...root.consequences]).map((it) => [it.id, it]),
  );
  const proxyId = deps.logs.readLocal((view) => proxyServiceOf(view)?.id);
  const outage =
    [byId.get(serviceAlertId(proxyId ?? ""))].find((it) => it?.severity === "critical") ??
    [byId.get(routeAlertId(proxyId ?? ""))].find((it) => it?.title === ALL_PROXIES_HUNG) ??
    (await findHungProxies(deps, proxyId));
  const tooOld = [byId.get(oldProxyAlertId(proxyId ?? ""))].find(
    (it) => it?.severity === "critical",
  );
  const hasRules = (id: string) =>
    deps.logs.readLocal((view) => view.service(id)?.routing?.routes.some(({ rules }) => rules));
  return new Map(
    serviceIds.flatMap((id) => {
      const alert =
        byId.get(routeAlertId(id)) ?? outage ?? (tooOld && hasRules(id) ? tooOld : undefined);
      return alert ? [[id, `${alert.title}. ${alert.reason}`] as const] : [];
    }),
  );
}

/** Asks the proxies now, because their alert waits for minutes. One that serves saves asking the others. */
async function findHungProxies(
  deps: ApiContext["deps"],
  proxyId = "",
): Promise<Pick<Alert, "title" | "reason"> | undefined> {
  const nodes = deps.logs.readLocal((view) =>
    view
      .tasksByService(proxyId)
      .flatMap((it) => (isTaskAlive(it) && view.node(it.nodeId ?? "")) || []),
  );
  const first = nodes.find((it) => isSchedulable(it) && !hasSlowHeartbeat(it)) ?? nodes[0];
  if (!first) return undefined;
  const ask = async (params: { nodeId?: string }) =>
    (await deps.callLeader("proxies", params).catch(() => undefined))?.nodes ?? [];
  let reports = await ask({ nodeId: first.id });
  if (nodes.length > 1 && !reports.some((it) => it.isServing)) reports = await ask({});
  const reasonIn = (all: typeof reports) =>
    all.some((it) => it.isServing) ? undefined : all.find((it) => it.isHung)?.problem;
  // A busy host can be slow once.
  const reason = reasonIn(reports) && reasonIn(await ask({}));
  return reason ? { title: ALL_PROXIES_HUNG, reason } : undefined;
}

/** Uses the local state, which the report has just brought up to date, so that this also works without a leader. */
async function withSilences(deps: ApiContext["deps"], report: HealthReport): Promise<HealthReport> {
  if (report.alerts.length === 0) return report;
  const silences = deps.logs.readLocal((view) => view.silences());
  const { applySilences } = await import("../../../features/monitoring/notifications/silences.ts");
  return applySilences(report, silences, deps.nowMs());
}

/** Hides the names of other stacks' services, which a scheduler message or a dependency may mention. */
async function redactReport(monitor: HealthMonitor, report: HealthReport): Promise<HealthReport> {
  if (report.alerts.length === 0) return report;
  const { services } = await monitor.overview();
  const hidden = new Set(
    services.flatMap(({ id, name, stack }) => (isStackInScope(stack) ? [] : [id, name])),
  );
  const hide = <T extends Alert>(alert: T): T =>
    alert.subject.type === "node"
      ? alert
      : {
          ...alert,
          reason: redact(alert.reason, hidden),
          ...(alert.restores && { restores: alert.restores.map((it) => redact(it, hidden)) }),
        };
  const alerts = report.alerts.map((root) => ({
    ...hide(root),
    consequences: root.consequences.map(hide),
  }));
  return { ...report, alerts };
}

/** Returns the metrics of the alerts and standby copies that the caller may see. Only a running manager has any. */
export async function alertMetrics(deps: ApiContext["deps"]): Promise<string> {
  if (!deps.localNode().isManager) return "";
  try {
    const monitor = await deps.health();
    const [report, { slots }] = await Promise.all([
      monitor.report({ stacks: currentCaller()?.stacks }),
      readStandbys(deps),
    ]);
    return renderAlertMetrics(report) + renderStandbyMetrics(slots);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return "";
  }
}
