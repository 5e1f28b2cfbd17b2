/** Decides what a failed ACME request means for its order and for the account, and when to try again. */
import { backOffMs } from "../../../../core/back-off.ts";
import { reasonOf } from "../../../../core/errors.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import type { AcmeFailure } from "../../../../core/objects/certificate.ts";
import type { AcmeSettings } from "../../../../core/objects/ingress.ts";
import { AcmeError, shorten } from "./acme.ts";
import { settingsDigestOf } from "./plan.ts";

const HOUR_MS = 3_600_000;
const OUTAGE_DELAY_MS = { first: 5_000, max: 600_000 };
/** These delays quadruple: 1, 4, 16 and 64 minutes, and so on. */
const REJECTION_DELAY_MS = { first: 60_000, max: 6 * HOUR_MS };
/** Let's Encrypt allows five failed validations per hostname and hour. The fifth is left for an admin's retry. */
const ORDERS_PER_HOUR_MAX = 4;

/**
 * - `outage`: the CA is unreachable or unavailable for the whole account. The order is resumed later.
 * - `account-lost`: the CA does not know the account, which must be registered again.
 * - `delayed`: only this order must wait, and is resumed later.
 * - `rejected`: the order has failed, and the next attempt needs a new one.
 */
export type FailureKind = "outage" | "account-lost" | "delayed" | "rejected";
export type Diagnosis = {
  kind: FailureKind;
  message: string;
  retryAfterMs: number | undefined;
  detail?: string;
  /** Whether the CA may have received lego's order. That order cannot be resumed, so it counts whatever the kind. */
  isReceived?: boolean;
};

/** A failure whose meaning is already known. */
export class DiagnosedError extends Error {
  override name = "DiagnosedError";
  readonly diagnosis: Diagnosis;

  constructor(diagnosis: Diagnosis) {
    super(diagnosis.message);
    this.diagnosis = diagnosis;
  }
}

/**
 * Reports whether an error about an existing order may end by itself. Let's Encrypt reads from replicas, which can lack
 * a new object or have an order's earlier status.
 */
export function isTransient(error: unknown): error is AcmeError {
  if (!(error instanceof AcmeError) || error.type === "accountDoesNotExist") return false;
  return [404, 408, 409].includes(error.status ?? 0) || error.type === "orderNotReady";
}

export function diagnose(error: unknown, host: string): Diagnosis {
  if (error instanceof DiagnosedError) return error.diagnosis;
  if (!(error instanceof AcmeError)) {
    const remedy =
      "check that the managers can reach --acme-directory, and for a private CA, --acme-ca";
    return {
      kind: "outage",
      message: `the request to the CA failed (${shorten(reasonOf(error))}); ${remedy}`,
      retryAfterMs: undefined,
    };
  }
  const { type, status, retryAfterMs, message: detail } = error;
  const result = (kind: FailureKind, message: string) => ({ kind, message, retryAfterMs });
  if (status === undefined)
    return result(
      "rejected",
      `the CA could not validate the hostname (${detail})${remedyOf(error, host)}`,
    );
  if (status === 429 || type === "rateLimited") {
    // A limit on a domain must not delay other domains. Only the text tells it from a limit on the account.
    const isForHost =
      type === "rateLimited" &&
      !/new orders|new registrations|new accounts|service busy/i.test(detail);
    return result(isForHost ? "delayed" : "outage", `the CA's rate limit was reached (${detail})`);
  }
  if (status >= 500) return result("outage", `the CA is unavailable (${detail})`);
  if (type === "accountDoesNotExist")
    return result("account-lost", `the CA does not know the account (${detail})`);
  return result(
    "rejected",
    `the CA rejected the request (${detail})${type === "caa" ? remedyOf(error, host) : ""}`,
  );
}

function remedyOf({ type, message }: AcmeError, host: string): string {
  if (type === "caa") return `; allow this CA in the CAA records of ${host}`;
  // Only another proxy gives these answers to a challenge. Cloudflare reports a failed handshake as 525 or 526.
  if (type === "tls" || /unrecognized name|\s(?:502|52[56])\b/.test(message))
    return `; check that ${host} leads to the nodes. They refuse TLS for it while it has no certificate, so make a proxy in front of them pass /.well-known/acme-challenge/ to their HTTP port (shoal help load-balancers)`;
  return `; check that every A and AAAA record of ${host} leads to a node with a proxy, and that its port 80 is reachable`;
}

export function isAccountWide({ kind }: Diagnosis): boolean {
  return kind === "outage" || kind === "account-lost";
}

/** Reports whether another attempt uses up none of the CA's limits. */
export function isFreeToRepeat(diagnosis: Diagnosis): boolean {
  return diagnosis.isReceived === undefined ? isAccountWide(diagnosis) : !diagnosis.isReceived;
}

type Circumstances = { settings: AcmeSettings; nowMs: UnixMs; previous: AcmeFailure | undefined };

/** Returns the failure that pauses all orders. */
export function accountFailure(diagnosis: Diagnosis, circumstances: Circumstances): AcmeFailure {
  const { previous, nowMs } = circumstances;
  // Concurrent orders report the same outage.
  if (previous && previous.retryAtMs > nowMs + (diagnosis.retryAfterMs ?? 0)) return previous;
  const delayMs = backOffMs(previous?.count ?? 0, OUTAGE_DELAY_MS.first, OUTAGE_DELAY_MS.max);
  return failureOf(diagnosis, circumstances, nowMs + delayMs);
}

/** Returns the failure of one hostname. `expiresAtMs` is the expiry of its current certificate. */
export function hostFailure(
  diagnosis: Diagnosis,
  circumstances: Circumstances & {
    orderedAtMs: readonly UnixMs[];
    expiresAtMs: UnixMs | undefined;
  },
): AcmeFailure {
  const { previous, nowMs, orderedAtMs, expiresAtMs = 0 } = circumstances;
  const count = previous?.count ?? 0;
  const receivedCount = count - (previous?.unreceivedCount ?? 0);
  const isFree = isFreeToRepeat(diagnosis);
  const backOff = isFree
    ? backOffMs(count, OUTAGE_DELAY_MS.first, OUTAGE_DELAY_MS.max)
    : backOffMs(2 * receivedCount, REJECTION_DELAY_MS.first, REJECTION_DELAY_MS.max);
  // A short-lived certificate gets several attempts before it expires.
  const untilExpiryMs =
    expiresAtMs > nowMs ? Math.max((expiresAtMs - nowMs) / 4, REJECTION_DELAY_MS.first) : backOff;
  const limitEndMs = isFree ? 0 : (orderedAtMs.at(-ORDERS_PER_HOUR_MAX) ?? -HOUR_MS) + HOUR_MS;
  return failureOf(
    diagnosis,
    circumstances,
    Math.max(nowMs + Math.min(backOff, untilExpiryMs), limitEndMs),
  );
}

function failureOf(
  { message, retryAfterMs, detail }: Diagnosis,
  { settings, nowMs, previous }: Circumstances,
  retryAtMs: UnixMs,
): AcmeFailure {
  return {
    message,
    ...(detail && { detail }),
    count: (previous?.count ?? 0) + 1,
    retryAtMs: Math.ceil(Math.max(retryAtMs, nowMs + (retryAfterMs ?? 0))),
    ...(retryAfterMs === undefined ? {} : { mustWaitUntilMs: nowMs + retryAfterMs }),
    directoryUrl: settings.directoryUrl,
    settingsDigest: settingsDigestOf(settings),
  };
}
