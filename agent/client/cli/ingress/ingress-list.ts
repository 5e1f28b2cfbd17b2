/** Implements `shoal ingress ls`. */
import { listText } from "../../../../core/text.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import type { ApiClient } from "../../api-client.ts";
import { readIngress } from "../../ingress-api.ts";
import { print, printJson } from "../common/print.ts";
import { table } from "../common/table.ts";
import { problemsOf } from "../../../features/ingress/routes/problems.ts";
import type { IngressStatus, RouteInfo } from "../../../specs/ingress.ts";

export async function listIngress(api: ApiClient, flags: { json?: boolean }): Promise<void> {
  const status = await readIngress(api);
  if (flags.json === true) printJson(status);
  else print(renderIngress(status));
}

export function renderIngress(status: IngressStatus): string {
  const { Enabled, Proxies, Routes } = status;
  const serving = Proxies.filter(({ State }) => State === "serving").length;
  const waiting = Proxies.flatMap((it) => (it.State === "starting" ? plainLine(it.Hostname) : []));
  // During an update, the others may be serving too.
  const state =
    waiting.length > 0
      ? `up to date; starting, or not updated yet: ${listText(waiting, 5)}`
      : "serving";
  const hasRules = Routes.some(({ Rules }) => Rules);
  const rows = Routes.map((route) => [
    route.URL,
    `${route.Service}:${route.Port}`,
    route.IsActive ? String(route.ReadyTasks) : "waiting",
    certificateText(route),
    ...(hasRules ? [route.Rules?.join(", ") ?? "-"] : []),
  ]);
  const problems = problemsOf(status);
  return [
    rows.length > 0
      ? table(["ROUTE", "SERVICE", "TASKS", "CERTIFICATE", ...(hasRules ? ["RULES"] : [])], rows)
      : "No service has a route. See shoal help ingress.",
    ...(Enabled && Proxies.length > 0 ? [`Proxies: ${serving} of ${Proxies.length} ${state}`] : []),
    ...(problems.length > 0 ? [problems.map(plainLine).join("\n")] : []),
  ].join("\n\n");
}

function certificateText({ Certificate }: RouteInfo): string {
  if (!Certificate) return "-";
  const { State, ExpiresAt } = Certificate;
  return State === "valid" && ExpiresAt ? `valid until ${ExpiresAt.slice(0, 10)}` : State;
}
