/** Implements `shoal ingress ls`. */
import { ClusterError } from "../../../core/errors.ts";
import type { IngressStatus } from "../../ingress/status.ts";
import { plainLine } from "../../host/plain-text.ts";
import type { RouteInfo } from "../../ingress/route-status.ts";
import { type ApiClient, textOf } from "../api-client.ts";
import { print, printJson } from "./print.ts";
import { table } from "./table.ts";
import { problemsOf } from "../../ingress/problems.ts";

export const INGRESS_PATH = "/shoal/v1/ingress";

/** @throws {ClusterError} with code `failed-precondition` if the agent is too old. */
export async function readIngress(api: ApiClient, stack?: string): Promise<IngressStatus> {
  const path = `${INGRESS_PATH}${stack === undefined ? "" : `?stack=${encodeURIComponent(stack)}`}`;
  const response = await api.call(path);
  const text = await textOf(response);
  if (response.ok) return JSON.parse(text) as IngressStatus;
  if (response.status !== 404) return (await api.json(path)) as IngressStatus;
  throw new ClusterError(
    "failed-precondition",
    `The agent at ${api.name} is too old for HTTP ingress. Upgrade the cluster (shoal help upgrade)`,
  );
}

export async function listIngress(api: ApiClient, flags: { json?: boolean }): Promise<void> {
  const status = await readIngress(api);
  if (flags.json === true) printJson(status);
  else print(renderIngress(status));
}

export function renderIngress(status: IngressStatus): string {
  const { Enabled, Proxies, Routes } = status;
  const serving = Proxies.filter(({ State }) => State === "serving").length;
  const rows = Routes.map((route) => [
    route.URL,
    `${route.Service}:${route.Port}`,
    route.IsActive ? String(route.ReadyTasks) : "waiting",
    certificateText(route),
  ]);
  const problems = problemsOf(status);
  return [
    rows.length > 0
      ? table(["ROUTE", "SERVICE", "TASKS", "CERTIFICATE"], rows)
      : "No service has a route. See shoal help ingress.",
    ...(Enabled && Proxies.length > 0 ? [`Proxies: ${serving} of ${Proxies.length} serving`] : []),
    ...(problems.length > 0 ? [problems.map(plainLine).join("\n")] : []),
  ].join("\n\n");
}

function certificateText({ Certificate }: RouteInfo): string {
  if (!Certificate) return "-";
  const { State, ExpiresAt } = Certificate;
  return State === "valid" && ExpiresAt ? `valid until ${ExpiresAt.slice(0, 10)}` : State;
}
