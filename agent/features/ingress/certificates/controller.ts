/** The leader's loop that registers the ACME account and starts the orders that are due. */
import { isLiveProxyTask } from "../../../../core/certificates/proxy-tasks.ts";
import { zoneOf } from "../../../../core/certificates/zones.ts";
import { AssertionError } from "../../../../core/assert.ts";
import { crash } from "../../../../core/threads/crash.ts";
import { ClusterError } from "../../../../core/errors.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import { PROXY_SERVICE_NAME } from "../../../../core/objects/ingress.ts";
import { mayServe } from "../../../../core/objects/node.ts";
import type { Pass } from "../../../manager/controller.ts";
import {
  type AcmeContext,
  createAccountKey,
  pauseEndOf,
  registerAccount,
  resumeAccount,
} from "./account.ts";
import { runOrder } from "./order.ts";
import { pause } from "./pause.ts";
import { planCertificates, settingsDigestOf } from "./plan.ts";
import { createRenewalCheck } from "./renewal-info.ts";

const CONCURRENT_ORDERS_MAX = 4;
/** The pause between two rounds, which collects changes. */
const ROUND_DELAY_MS = 100;
const RETRY_DELAY_MS = 2_000;
const PROXY_POLL_MS = 500;
/** How long orders wait for the remaining proxies, once one of them can answer challenges. */
const PROXY_WAIT_MS = 60_000;
const PROXIES_ASKED_MAX = 64;
const STALE_FAILURE_MS = 900_000;
const SLEEP_MS_MAX = 60_000;

export function createAcmePass(context: AcmeContext, wake: () => void): Pass {
  const { signal, nowMs } = context;
  const round = createRound(context, wake);
  void followRenewalInfo(context);
  return async () => {
    await pause(ROUND_DELAY_MS, signal);
    if (signal.aborted) return undefined;
    return Math.min(Math.max((await round()) - nowMs(), 0), SLEEP_MS_MAX);
  };
}

/** Runs beside the rounds, so that a slow response delays no order. */
async function followRenewalInfo(context: AcmeContext): Promise<void> {
  const check = createRenewalCheck(context);
  while (!context.signal.aborted) {
    await check().catch((error: unknown) => recover(context, error));
    await pause(SLEEP_MS_MAX, context.signal);
  }
}

/** Delays the next attempt of an order that has thrown, without delaying the other orders. */
async function recover({ log, signal }: AcmeContext, error: unknown): Promise<void> {
  if (error instanceof AssertionError) crash(error);
  const isExpected = error instanceof ClusterError && error.code !== "internal";
  const err = error instanceof Error && !isExpected ? error.stack : String(error);
  log[isExpected ? "debug" : "error"]({ err }, "Failed to advance the ACME orders; retrying");
  await pause(isExpected ? RETRY_DELAY_MS : SLEEP_MS_MAX, signal);
}

/** Returns a function that takes the next steps, and returns when it must run again. */
function createRound(context: AcmeContext, wake: () => void): () => Promise<UnixMs> {
  const { catalog, manager, settings, signal, nowMs } = context;
  const busy = new Set<string>();
  const areProxiesReady = createProxyCheck(context);
  const plan = (isDnsOnly = false) => {
    const account = catalog.cluster()?.acmeAccount;
    const pauseEndMs = account ? pauseEndOf(account, context) : 0;
    const zones = catalog.cluster()?.dnsZones;
    // After an outage, a single order finds out whether the CA is back. lego can take too long to wait for.
    const probeCount = [...busy].filter((host) => !zoneOf(host, zones)).length;
    const freeCount = account?.failure ? 1 - probeCount : CONCURRENT_ORDERS_MAX - busy.size;
    const ordersMax = pauseEndMs > nowMs() ? 0 : freeCount;
    const state = {
      certificates: catalog.certificates(),
      hosts: catalog.hosts(),
      zones,
      isDnsOnly,
    };
    return {
      account,
      pauseEndMs,
      ...planCertificates({ ...state, settings, busy, ordersMax, nowMs: nowMs() }),
    };
  };

  return async () => {
    const { account, pauseEndMs, cleanup, orders, wakeAtMs } = plan();
    if (!account) return createAccountKey(context).then(() => 0);
    if (cleanup.length > 0) await manager.propose(cleanup, "each");
    if (pauseEndMs > nowMs()) return Math.min(wakeAtMs, pauseEndMs);
    if (account.failure && pauseEndMs === 0) return resumeAccount(context).then(() => 0);
    if (account.registration?.settingsDigest !== settingsDigestOf(settings))
      return registerAccount(context, account).then(() => 0);
    if (orders.length === 0) {
      // Only a successful order clears the account's failure, and none may be needed any more.
      if (account.failure && nowMs() - pauseEndMs > STALE_FAILURE_MS) await resumeAccount(context);
      return wakeAtMs;
    }
    if (orders.some(({ zone }) => zone) && (await context.stepAside()))
      return nowMs() + RETRY_DELAY_MS;
    const needsProxies = orders.some(({ zone }) => !zone);
    const isReady = needsProxies && (await areProxiesReady(account.thumbprint));
    // A running order may have met a rate limit while the proxies were queried.
    for (const due of signal.aborted ? [] : plan(!isReady).orders) {
      busy.add(due.host);
      void runOrder(context, account, due)
        .catch((error: unknown) => recover(context, error))
        .finally(() => {
          busy.delete(due.host);
          wake();
        });
    }
    return needsProxies && !isReady ? nowMs() + PROXY_POLL_MS : wakeAtMs;
  };
}

/**
 * Returns a function that reports whether challenges will be answered. The CA may connect to any proxy, and a failed
 * validation counts against a rate limit. A broken proxy delays orders only once.
 */
function createProxyCheck({
  manager,
  askProxy,
}: AcmeContext): (thumbprint: string) => Promise<boolean> {
  let partlyReadySinceMs: number | undefined;
  return async (thumbprint) => {
    const nodeIds = manager.readLocal((view) => {
      const tasks = view.tasksByService(view.serviceByName(PROXY_SERVICE_NAME)?.id ?? "");
      const ids = tasks.filter(isLiveProxyTask).flatMap(({ nodeId }) => nodeId ?? []);
      return [...new Set(ids)].filter((id) => mayServe(view.node(id))).slice(0, PROXIES_ASKED_MAX);
    });
    const reports = await Promise.all(nodeIds.map(askProxy));
    const readyCount = reports.filter(
      (report) => report?.isServing && report.acmeThumbprint === thumbprint,
    ).length;
    if (readyCount === 0 || readyCount === reports.length) {
      partlyReadySinceMs = undefined;
      return readyCount > 0;
    }
    partlyReadySinceMs ??= performance.now();
    return performance.now() - partlyReadySinceMs >= PROXY_WAIT_MS;
  };
}
