/** Implements `shoal ingress enable` and `shoal ingress disable`. */
import { readFileSync, statSync } from "node:fs";
import { ClusterError, reasonOf, refusal } from "../../../../core/errors.ts";
import { parseGoDurationMs } from "../../../../core/objects/go-duration.ts";
import { listText, plural } from "../../../../core/text.ts";
import { waitUntil } from "../../../../net/wait.ts";
import { stillServingProblem } from "../../../features/ingress/routes/problems.ts";
import { decodeText } from "../../../platform/host/text-file.ts";
import type { IngressRequest } from "../../../features/ingress/routes/settings.ts";
import type { ApiClient } from "../../api-client.ts";
import { createProgress, type Progress } from "../../progress.ts";
import { registryAuths } from "../../registry-auth.ts";
import { confirm } from "../common/confirm.ts";
import { INGRESS_PATH, readIngress } from "../../ingress-api.ts";
import { print, printJson } from "../common/print.ts";
import { readCredentials } from "./credentials-file.ts";
import { waitSecondsOf } from "../deploy/stack-wait.ts";
import {
  OLD_WORKERS_MAX,
  RELOAD_GRACE_SECONDS_MAX,
  STOP_NOTICE_SECONDS,
} from "../../../../core/objects/ingress.ts";
import type { IngressSettingsInfo, IngressStatus } from "../../../specs/ingress.ts";

export type EnableFlags = {
  acmeEmail?: string;
  acmeDirectory?: string;
  acmeCa?: string;
  acmeEabKid?: string;
  acmeEabKeyFile?: string;
  acme?: boolean;
  image?: string;
  withRegistryAuth?: boolean;
  httpPort?: string;
  httpsPort?: string;
  constraint?: string[] | false;
  reloadGrace?: string;
  maxOldWorkers?: string;
  trustedProxy?: string[] | false;
  proxyProtocol?: boolean;
  stopNotice?: string;
  accessLog?: boolean;
  restart?: boolean;
  timeout?: string;
  detach?: boolean;
  json?: boolean;
};

const PORT_MAX = 65_535;
const POLL_MS = 300;
/** A proxy that has just started can report a problem that ends by itself, so a failure must last this long. */
const FAILED_AFTER_MS = 25_000;
/** A pause is final. This only lets the nodes report their problems. */
const PAUSED_AFTER_MS = 2_000;
/** Longer than a proxy needs to be withdrawn, and to finish its open requests. */
const STOP_WAIT = { periodMs: POLL_MS, timeoutMs: 30_000 };
const ACCOUNT_WAIT = { periodMs: POLL_MS, timeoutMs: 15_000 };
const CA_FILE_BYTES_MAX = 32 * 1024;

export async function runEnable(api: ApiClient, flags: EnableFlags): Promise<void> {
  const progress = createProgress(flags.json === true ? process.stderr : process.stdout);
  const status = await enableIngress(api, flags, progress);
  if (flags.json === true) printJson(status);
}

/**
 * Enables ingress or changes its settings, and waits until the proxies serve.
 * @throws {ClusterError} with code `failed-precondition` if a proxy fails, or `deadline` after the timeout.
 */
export async function enableIngress(
  api: ApiClient,
  flags: EnableFlags,
  progress: Progress = createProgress(),
): Promise<IngressStatus> {
  const timeoutSeconds = waitSecondsOf(flags);
  const request = {
    method: "PUT",
    body: ingressRequestOf(flags),
    headers: authHeader(flags),
  } as const;
  const { Enabled: wasEnabled } = await readIngress(api);
  const settings = (await api.json(INGRESS_PATH, request)) as IngressSettingsInfo & {
    Warnings?: string[];
  };
  for (const warning of settings.Warnings ?? []) progress.log(`warning: ${warning}`);
  const status =
    flags.detach === true
      ? await readIngress(api)
      : await waitForProxies(api, timeoutSeconds, progress).finally(() => progress.end());
  const stale = status.Proxies.flatMap(({ MayBeStale, Hostname }) => (MayBeStale ? Hostname : []));
  const setsTrust = (flags.trustedProxy ?? flags.proxyProtocol) !== undefined;
  if (setsTrust && wasEnabled && flags.detach !== true && stale.length > 0)
    throw new ClusterError(
      "failed-precondition",
      `The ingress settings were saved, but ${listText(stale, 5)} may still trust the former proxies: bring its agent, engine and proxy back, or take that host out of DNS and the load balancer and remove its node`,
    );
  const isWaiting = flags.detach !== true && status.UnregisteredAccount;
  const final = isWaiting ? await waitForAccount(api, flags, progress) : status;
  const { HTTPPort, HTTPSPort, ACME } = settings;
  const hasHttps = status.Routes.some(({ Certificate }) => Certificate?.State === "valid");
  const hint = hasHttps ? "" : ' For HTTPS, add --acme-email or run "shoal ingress cert add".';
  const source = ACME ? ` Certificates come from ${ACME.Directory}.` : hint;
  progress.log(`Ingress is enabled on ports ${HTTPPort} and ${HTTPSPort}.${source}`);
  return final;
}

/** @throws {ClusterError} if the CA refuses the ACME settings that the flags have set. */
async function waitForAccount(
  api: ApiClient,
  flags: EnableFlags,
  progress: Progress,
): Promise<IngressStatus> {
  const isDone = ({ UnregisteredAccount: it }: IngressStatus) => !it || it.Problem !== undefined;
  const status = await waitUntil(ACCOUNT_WAIT, () => readIngress(api), isDone);
  if (!status.UnregisteredAccount) return status;
  const {
    Problem = 'the CA has not confirmed the account yet: see "shoal ingress ls"',
    IsRefused,
  } = status.UnregisteredAccount;
  const setsAccount = Object.entries(flags).some(([flag, value]) => /^acme./.test(flag) && value);
  if (IsRefused && setsAccount) throw refusal(`The ingress settings were saved. ${Problem}`);
  progress.log(`warning: ${Problem}`);
  return status;
}

/** @throws {ClusterError} with code `invalid-argument` if a flag has the wrong syntax, or its file is unreadable. */
export function ingressRequestOf(flags: EnableFlags): IngressRequest {
  const { acmeEmail: Email, acmeDirectory: Directory, acmeCa, constraint } = flags;
  const CA = acmeCa === undefined ? undefined : readCaFile(acmeCa);
  const { acmeEabKid: EABKeyID, acmeEabKeyFile: keyFile } = flags;
  const EABKey =
    keyFile === undefined ? undefined : readCredentials("--acme-eab-key-file", keyFile);
  const acme = { Email, Directory, CA, EABKeyID, EABKey };
  const hasAcme = Object.values(acme).some((value) => value !== undefined);
  return {
    Image: flags.image,
    HTTPPort: integerOf("--http-port", flags.httpPort, PORT_MAX),
    HTTPSPort: integerOf("--https-port", flags.httpsPort, PORT_MAX),
    ReloadGraceSeconds: secondsOf("--reload-grace", flags.reloadGrace, 1, RELOAD_GRACE_SECONDS_MAX),
    StopNoticeSeconds: secondsOf("--stop-notice", flags.stopNotice, 0, STOP_NOTICE_SECONDS.max),
    TrustedProxies:
      flags.trustedProxy === false
        ? []
        : flags.trustedProxy?.flatMap((text) => text.trim().split(/[\s,]+/)),
    ProxyProtocol: flags.proxyProtocol,
    MaxOldWorkers: integerOf("--max-old-workers", flags.maxOldWorkers, OLD_WORKERS_MAX),
    AccessLog: flags.accessLog,
    Constraints: constraint === false ? [] : constraint,
    ACME: flags.acme === false ? false : hasAcme ? acme : undefined,
    Restart: flags.restart,
  };
}

function invalid(flag: string, value: string, problem: string): ClusterError {
  return new ClusterError(
    "invalid-argument",
    `Invalid ${flag} ${JSON.stringify(value)}: ${problem}`,
  );
}

function integerOf(flag: string, text: string | undefined, max: number): number | undefined {
  if (text === undefined) return undefined;
  if (/^[1-9]\d*$/.test(text) && Number(text) <= max) return Number(text);
  throw invalid(flag, text, `expected a whole number from 1 to ${max}`);
}

function secondsOf(
  flag: string,
  text: string | undefined,
  min: number,
  max: number,
): number | undefined {
  if (text === undefined) return undefined;
  const seconds = (parseGoDurationMs(text) ?? -1) / 1_000;
  if (seconds >= min && seconds <= max && Number.isInteger(seconds)) return seconds;
  const end = max < 3_600 ? `${max}s` : `${max / 3_600}h, such as 10m`;
  throw invalid(flag, text, `expected a duration in whole seconds from ${min}s to ${end}`);
}

function readCaFile(path: string): string {
  let text: string | undefined;
  try {
    const stats = statSync(path);
    if (stats.isFile() && stats.size <= CA_FILE_BYTES_MAX) text = decodeText(readFileSync(path));
  } catch (error) {
    throw invalid("--acme-ca", path, reasonOf(error));
  }
  if (text !== undefined) return text;
  throw invalid(
    "--acme-ca",
    path,
    `expected a PEM file of at most ${CA_FILE_BYTES_MAX / 1024} KiB`,
  );
}

function authHeader({ withRegistryAuth, image }: EnableFlags): Record<string, string> {
  if (withRegistryAuth !== true) return {};
  if (image === undefined) {
    throw new ClusterError("invalid-argument", "--with-registry-auth requires --image");
  }
  const [auth] = Object.values(registryAuths([image]));
  return auth === undefined ? {} : { "X-Registry-Auth": auth };
}

async function waitForProxies(
  api: ApiClient,
  timeoutSeconds: number,
  progress: Progress,
): Promise<IngressStatus> {
  const deadlineMs = performance.now() + timeoutSeconds * 1_000;
  let failedSinceMs: number | undefined;
  for (;;) {
    const status = await readIngress(api);
    const { Enabled, Problems, IsUpdatePaused = false } = status;
    const Proxies = status.Proxies.filter(({ IsExcluded }) => !IsExcluded);
    const count = (state: string) => Proxies.filter(({ State }) => State === state).length;
    const expected = Proxies.length - count("unavailable");
    const isServing = expected > 0 && count("serving") === expected;
    const isDone = isServing && !IsUpdatePaused;
    // During an update, the others may be serving too.
    const state = isServing || IsUpdatePaused ? "serving" : "up to date";
    progress.update("ingress", `Ingress proxies: ${count("serving")} of ${expected} ${state}`);
    if (isDone) {
      for (const problem of Problems) progress.log(`warning: ${problem}`);
      return status;
    }
    const nowMs = performance.now();
    failedSinceMs =
      expected === 0 || count("failed") > 0 || IsUpdatePaused
        ? (failedSinceMs ?? nowMs)
        : undefined;
    const patienceMs = IsUpdatePaused ? PAUSED_AFTER_MS : FAILED_AFTER_MS;
    if (!Enabled || nowMs - (failedSinceMs ?? nowMs) > patienceMs) {
      const fault =
        IsUpdatePaused && count("failed") === 0 ? "the update has paused" : "a proxy is missing";
      const lines = [`The ingress settings were saved, but ${fault}:`, ...Problems];
      throw new ClusterError("failed-precondition", lines.join("\n  "));
    }
    // Each replacement gives notice, and is followed by a pause of the same length.
    const noticesMs = 2_000 * (status.Settings?.StopNoticeSeconds ?? 0) * (count("serving") + 1);
    if (nowMs > deadlineMs + noticesMs) {
      throw new ClusterError(
        "deadline",
        [
          `The ingress settings were saved, but only ${count("serving")} of ${expected} proxies are up to date after ${timeoutSeconds} s. The update continues; see "shoal why shoal-ingress"`,
          ...Problems,
        ].join("\n  "),
      );
    }
    await Bun.sleep(POLL_MS);
  }
}

export async function disableIngress(
  api: ApiClient,
  flags: { yes?: boolean; json?: boolean },
): Promise<void> {
  const { Enabled, Routes } = await readIngress(api);
  if (Enabled && Routes.length > 0 && flags.yes !== true) {
    const routes = plural(Routes.length, "route");
    await confirm(`Stop serving ${routes} on ${api.name}?`);
  }
  await api.request(INGRESS_PATH, { method: "DELETE" });
  const { StillServing } = await waitUntil(
    STOP_WAIT,
    () => readIngress(api),
    (status) => !status.StillServing,
  );
  if (StillServing) throw refusal(stillServingProblem(StillServing));
  if (flags.json === true) printJson({ Enabled: false });
  else print(Enabled ? "Ingress is disabled." : "Ingress was already disabled.");
}
