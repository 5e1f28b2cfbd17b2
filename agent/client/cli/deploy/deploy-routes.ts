/** Prints the URLs of a stack after `shoal deploy`, once their certificates have been issued. */
import { ClusterError } from "../../../../core/errors.ts";
import { waitUntil } from "../../../../net/wait.ts";
import type { ApiClient } from "../../api-client.ts";
import type { Progress } from "../../progress.ts";
import { readIngress } from "../../ingress-api.ts";
import { problemsOf } from "../../../features/ingress/routes/problems.ts";
import type { IngressStatus, RouteInfo } from "../../../specs/ingress.ts";

/** An order usually takes a few seconds. After this time, the command reports the certificate as pending. */
const CERTIFICATE_WAIT = { periodMs: 500, timeoutMs: 60_000 };
const URLS_MAX = 20;

/** Never throws for a problem of the cluster, because the deployment has already succeeded. */
export async function reportRoutes(
  api: ApiClient,
  stack: string,
  progress: Progress,
): Promise<RouteInfo[]> {
  let status: IngressStatus;
  try {
    status = await waitForCertificates(api, stack, progress);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    // An older agent has no routes.
    if (error.code !== "failed-precondition")
      progress.log(`warning: cannot list the stack's routes: ${error.message}`);
    return [];
  } finally {
    progress.end();
  }
  const { Enabled, Routes } = status;
  if (!Enabled && Routes.length > 0)
    progress.log(
      'warning: nothing serves the stack\'s routes until you run "shoal ingress enable"',
    );
  if (!Enabled) return Routes;
  const active = Routes.filter(({ IsActive }) => IsActive);
  for (const { URL, Service } of active.slice(0, URLS_MAX)) progress.log(`  ${URL} -> ${Service}`);
  if (active.length > URLS_MAX) progress.log(`  and ${active.length - URLS_MAX} more routes`);
  for (const problem of problemsOf(status).slice(0, URLS_MAX)) progress.log(`warning: ${problem}`);
  return Routes;
}

function waitForCertificates(
  api: ApiClient,
  stack: string,
  progress: Progress,
): Promise<IngressStatus> {
  let hasWaited = false;
  const isDone = ({ Routes, Proxies }: IngressStatus) => {
    const pending = Routes.filter(({ Certificate }) => Certificate?.State === "pending");
    const count = new Set(pending.map(({ Host }) => Host)).size;
    hasWaited ||= count > 0;
    if (hasWaited) progress.update("certificates", `Certificates: ${count} pending`);
    const canFinish = Proxies.some(({ State }) => State === "serving");
    return count === 0 || !canFinish;
  };
  return waitUntil(CERTIFICATE_WAIT, () => readIngress(api, stack), isDone);
}
