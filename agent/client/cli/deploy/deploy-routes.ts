/** Checks a stack's routes after a deployment, and prints their URLs once the certificates have been issued. */
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { isRouteLabel } from "../../../../core/ingress/labels.ts";
import { listText } from "../../../../core/text.ts";
import { waitUntil } from "../../../../net/wait.ts";
import type { PlanResponse } from "../../../api/routes/deploy/stack-responses.ts";
import type { ApiClient } from "../../api-client.ts";
import type { Progress } from "../../progress.ts";
import { ingressPath, readIngress } from "../../ingress-api.ts";
import { problemsOf } from "../../../features/ingress/routes/problems.ts";
import type { IngressStatus, ProxyInfo, RouteInfo } from "../../../specs/ingress.ts";

/** An order usually takes a few seconds. After this time, the command reports the certificate as pending. */
const CERTIFICATE_WAIT = { periodMs: 500, timeoutMs: 60_000 };
const URLS_MAX = 20;
/** A failed proxy is restarted within this time, and the deployment may have freed its port. */
const PROXY_RETRY_MS = 15_000;
const PROXY_WAIT = { periodMs: 500, timeoutMs: PROXY_RETRY_MS };

const staleHostnames = (proxies: IngressStatus["Proxies"]) =>
  proxies.flatMap(({ MayBeStale, Hostname }) => (MayBeStale ? Hostname : []));

export type RouteChanges = PlanResponse["Changes"] | "any";

/**
 * Waits while the first proxy is starting. The leader does not, because no rollback of the stack would bring one.
 * @throws {ClusterError} if ingress is enabled, but no proxy serves the routes, if `changes` protect a route that a
 * proxy may still be serving without that protection, if they remove one that it may still serve, if a task refuses
 * connections on its route's port, or if the cluster stays unreachable.
 */
export async function requireProxy(
  read: (path: string) => Promise<IngressStatus>,
  stack: string,
  {
    progress,
    timeoutSeconds,
    changes = [],
  }: { progress: Progress; timeoutSeconds: number; changes?: RouteChanges },
): Promise<void> {
  /** Since when no proxy has been starting. One reading proves little: during an election, it lists no proxies. */
  let failedAtMs: number | undefined;
  const isUnserved = ({ Enabled, Routes, Proxies }: IngressStatus) => {
    const hasRules = Routes.some(({ Rules = [] }) => Rules.length > 0);
    const serves = ({ State, IsTooOld }: ProxyInfo) =>
      State === "serving" && !(IsTooOld && hasRules);
    return Enabled && Routes.length > 0 && !Proxies.some(serves);
  };
  let staleAtMs: number | undefined;
  const isDone = (status: IngressStatus) => {
    if (!isUnserved(status)) {
      // A proxy that is just being started or reloaded catches up.
      const Proxies = status.Proxies.filter(({ State }) => State !== "unavailable");
      if (
        (unenforcedProblem({ ...status, Proxies }, changes) ?? closedPortProblem(status)) ===
        undefined
      )
        return true;
      return performance.now() - (staleAtMs ??= performance.now()) >= PROXY_RETRY_MS;
    }
    progress.update("proxies", "Waiting for an ingress proxy");
    const isStarting = status.Proxies.some(({ State }) => State === "starting");
    failedAtMs = isStarting ? undefined : (failedAtMs ?? performance.now());
    return failedAtMs !== undefined && performance.now() - failedAtMs >= PROXY_RETRY_MS;
  };
  const wait = { periodMs: 500, timeoutMs: timeoutSeconds * 1_000 };
  const poll = async () => {
    const own = await read(ingressPath(stack));
    // The status of a stack without routes lists no proxies.
    const needsAll = own.Routes.length === 0 && unprotectedServices(own, changes).length > 0;
    return needsAll ? { ...own, Proxies: await readProxies(read) } : own;
  };
  const status = await waitUntil(wait, poll, isDone).catch((error: unknown) => {
    if (!(error instanceof ClusterError)) throw error;
    // An older agent has no routes. Version 0.2.0 answers a limited role with 403 for a path that it does not know.
    if (error.code === "not-found" || error.details["status"] === 403) return undefined;
    throw error;
  });
  if (!status) return;
  const unenforced = unenforcedProblem(status, changes);
  if (!isUnserved(status)) {
    const problem = unenforced ?? closedPortProblem(status);
    if (problem !== undefined) throw refusal(problem);
    const away = staleHostnames(status.Proxies.filter(({ State }) => State === "unavailable"));
    if (away.length > 0 && status.Routes.length > 0)
      progress.log(
        `warning: ${listText(away, 5)} may still send requests to former tasks: bring its agent, engine and proxy back, or take that host out of DNS and the load balancer`,
      );
    return;
  }
  const text = `Stack ${stack} is deployed, but no ingress proxy serves its routes: see "shoal ingress ls"`;
  throw refusal(
    [text, ...problemsOf(status).slice(0, URLS_MAX), unenforced ?? []].flat().join("\n"),
  );
}

/** The deployment has already succeeded, so other problems of the cluster are only warnings. */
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

/**
 * Removes a stack by calling `remove`.
 * @throws {ClusterError} if a proxy may still be serving one of its protected routes.
 */
export async function removeWithRoutes(
  read: (path: string) => Promise<IngressStatus>,
  stack: string,
  { remove, warn }: { remove: () => Promise<void>; warn: (text: string) => void },
): Promise<void> {
  // An older agent has no routes. Any other failure might hide a protected one.
  const before = await read(ingressPath(stack)).catch((error: unknown) => {
    if (!(error instanceof ClusterError)) throw error;
    const isAbsent = [403, 404, 501].some((it) => it === error.details["status"]);
    if (!isAbsent && error.code !== "not-found") throw error;
  });
  await remove();
  if (!before?.Enabled) return;
  const wasProtected = before.ProtectedServices ?? before.Routes.find(hasProtection);
  if (!wasProtected) {
    const { Proxies = [] } =
      before.Routes.length > 0 ? await read(ingressPath()).catch(() => before) : {};
    const away = staleHostnames(Proxies.filter(({ State }) => State === "unavailable"));
    if (away.length > 0) warn(`warning: ${staleText("removed", away, "its routes")}`);
    return;
  }
  const proxies = await waitUntil(
    PROXY_WAIT,
    () => readProxies(read),
    (all) => all.every(({ MayBeStale, State }) => !MayBeStale || State === "unavailable"),
  );
  const nodes = staleHostnames(proxies);
  if (nodes.length > 0) throw refusal(staleText("removed", nodes, "its protected routes"));
}

/** @throws {ClusterError} if the status keeps listing no proxies, as it does without a leader. */
async function readProxies(read: (path: string) => Promise<IngressStatus>) {
  const isKnown = ({ Enabled, Proxies }: IngressStatus) => !Enabled || Proxies.length > 0;
  const status = await waitUntil(PROXY_WAIT, () => read(ingressPath()), isKnown);
  if (isKnown(status)) return status.Proxies;
  const text =
    'The change is applied, but a proxy may still serve the stack\'s former protected routes: see "shoal ingress ls"';
  throw refusal([text, ...status.Problems].join("\n"));
}

const staleText = (state: string, nodes: string[], what: string) =>
  `The stack is ${state}, but ${listText(nodes, 5)} may still serve ${what}: see "shoal ingress ls", and bring its agent, engine and proxy back, or take that host out of DNS and the load balancer and remove its node`;

const hasProtection = ({ Rules = [] }: RouteInfo) =>
  Rules.some((it) => it === "allow" || it === "basic-auth");

/** A retry's plan no longer shows what the first attempt has removed. */
const unprotectedServices = (
  { ProtectedServices = [] }: Pick<IngressStatus, "ProtectedServices">,
  changes: RouteChanges,
) =>
  changes === "any"
    ? ProtectedServices
    : changes.flatMap((it) => (it.DropsProtection ? it.Name : []));

function closedPortProblem({ Routes }: IngressStatus): string | undefined {
  const { URL, Problems = [] } = Routes.find(({ IsRefused }) => IsRefused) ?? {};
  return URL && `The stack is deployed, but ${URL} does not work. ${Problems[0]}`;
}

export function unenforcedProblem(
  status: Pick<IngressStatus, "Routes" | "Proxies" | "ProtectedServices" | "IsProtectionConfirmed">,
  changes: RouteChanges,
): string | undefined {
  const { Routes, Proxies } = status;
  const nodes = staleHostnames(Proxies);
  // A deployment that changes nothing may repeat one that has failed here.
  const isChanged = (service: string) =>
    changes === "any" ||
    changes.some(
      ({ Kind, Name, Action, Fields = [] }) =>
        Kind === "service" &&
        Name === service &&
        (Action === "create" ||
          Fields.some(({ Path }) => isRouteLabel(Path.replace(/^Labels\./, "")))),
    );
  const behind = staleHostnames(Proxies.filter(({ State }) => State === "serving"));
  if (behind.length > 0 && Routes.some(({ Service }) => isChanged(Service)))
    return `The stack is deployed, but the proxy on ${listText(behind, 5)} has not applied its latest routes and rules: see "shoal ingress ls"`;
  const isConfirmed = status.IsProtectionConfirmed === true;
  if (nodes.length === 0 || (changes === "any" && isConfirmed)) return undefined;
  // So may one that changes something else, as a pipeline's retry does with a new image.
  const routes = Routes.filter(
    (it) => hasProtection(it) && (!isConfirmed || isChanged(it.Service)),
  );
  const dropping = unprotectedServices(status, changes).concat(
    isConfirmed || changes === "any" ? [] : unprotectedServices(status, "any"),
  );
  if (routes.length + dropping.length === 0) return undefined;
  const urls = listText(
    routes.map(({ URL }) => URL),
    5,
  );
  const what =
    routes.length > 0
      ? `${urls} without the latest protection`
      : `the former protected routes of ${listText([...new Set(dropping)], 5)}`;
  return staleText("deployed", nodes, what);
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
