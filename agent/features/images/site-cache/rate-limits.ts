/**
 * Remembers which registries have responded with status 429, and sends them no request until their Retry-After time.
 * The hosts of a site share one public address and therefore one quota, so they also share these pauses
 * (site-rate-limits.ts).
 */
import { ClusterError, hasReason, reasonDetails } from "../../../../core/errors.ts";
import type { LayerSource, RegistryPause } from "../../../../net/rpc/methods.ts";
import { createRecent } from "../../../platform/host/recent.ts";
import { RATE_LIMIT_PREFIX } from "../../../runtime/reconciler/pull-progress.ts";
import { decodeRegistryAuth } from "../../../runtime/reconciler/registry-auth.ts";
import { type Registry, RateLimitResponse } from "./registry.ts";

/** The range to which Retry-After is clamped, so that a wrong value cannot block a registry for days. */
const RETRY_AFTER_MS = { min: 1_000, max: 3_600_000 };
/** The range of the pause after a response without Retry-After. */
const BACKOFF_MS = { min: 15_000, max: 900_000 };
/** At least this many quotas are remembered, and at most twice as many. */
const QUOTAS_KEPT = 500;

export type RateLimits = {
  /** Records `pause`, if given, and returns the pause that is in effect for the quota. */
  merge(quota: string, pause?: RegistryPause): RegistryPause | undefined;
  /** Wraps a registry client. During a pause, its calls fail with the reason `rate-limited` and send no request. */
  guard(source: LayerSource, registry: Registry): Registry;
};

type Entry = {
  message: string;
  untilMs: number;
  /** When the first of the consecutive pauses began. */
  sinceMs: number;
};

export function createRateLimits(deps: {
  /** Sends this host's pause, if given, to the site, and returns the pauses that the site knows. Never rejects. */
  share(quota: string, pause?: RegistryPause): Promise<RegistryPause[]>;
  monotonicMs?: () => number;
}): RateLimits {
  const { monotonicMs = () => performance.now() } = deps;
  const entries = createRecent<Entry>(QUOTAS_KEPT);

  const pauseOf = (quota: string): RegistryPause | undefined => {
    const entry = entries.get(quota);
    const restMs = Math.ceil((entry?.untilMs ?? 0) - monotonicMs());
    return entry && restMs > 0 ? { message: entry.message, restMs } : undefined;
  };
  const limitedSinceMs = (quota: string): number => {
    const last = entries.get(quota);
    return last && monotonicMs() - last.untilMs < BACKOFF_MS.max ? last.sinceMs : monotonicMs();
  };
  const merge: RateLimits["merge"] = (quota, pause) => {
    const restMs = Math.min(pause?.restMs ?? 0, RETRY_AFTER_MS.max);
    if (pause && restMs > (pauseOf(quota)?.restMs ?? 0)) {
      const sinceMs = limitedSinceMs(quota);
      entries.set(quota, { message: pause.message, untilMs: monotonicMs() + restMs, sinceMs });
    }
    return pauseOf(quota);
  };

  const pauseAfter = (quota: string, { host, retryAfterMs, text }: RateLimitResponse) => {
    // Without Retry-After, pause for as long as the limit has lasted, which doubles the total each time.
    const restMs = Math.ceil(
      retryAfterMs === undefined
        ? clamp(monotonicMs() - limitedSinceMs(quota), BACKOFF_MS)
        : clamp(retryAfterMs, RETRY_AFTER_MS),
    );
    const until = new Date(Date.now() + restMs).toISOString().replace(/\.\d+/, "");
    const message = `${RATE_LIMIT_PREFIX}: ${host} responded with status 429; pulls are paused until ${until}`;
    return { restMs, message: text === "" ? message : `${message} (${text})` };
  };

  const request = async <T>(quota: string, send: () => Promise<T>): Promise<T> => {
    if (!pauseOf(quota)) for (const shared of await deps.share(quota)) merge(quota, shared);
    const current = pauseOf(quota);
    if (current) throw rateLimited(current);
    try {
      return await send();
    } catch (error) {
      if (!(error instanceof RateLimitResponse)) throw error;
      const own = pauseAfter(quota, error);
      const pause = merge(quota, own) ?? own;
      await deps.share(quota, pause);
      throw rateLimited(pause);
    }
  };

  return {
    merge,
    guard: (source, registry) => {
      const quota = quotaOf(source);
      return {
        digestOf: (version) => request(quota, () => registry.digestOf(version)),
        manifest: (version) => request(quota, () => registry.manifest(version)),
        layer: (digest, at, signal) => request(quota, () => registry.layer(digest, at, signal)),
      };
    },
  };
}

export function isRateLimited(error: unknown): error is ClusterError {
  return error instanceof ClusterError && hasReason(error, "rate-limited");
}

function rateLimited({ message }: RegistryPause): ClusterError {
  return new ClusterError("busy", message, { details: reasonDetails("rate-limited") });
}

/**
 * Identifies the quota that a request counts against. Registries count per account, and anonymous requests per address,
 * so an exhausted anonymous quota must not block a service that has credentials. The result is a hash, because it goes
 * to hosts that do not need the credentials.
 */
function quotaOf({ registry, auth }: LayerSource): string {
  const credentials = auth === undefined ? undefined : decodeRegistryAuth(auth);
  const fields = ["identitytoken", "registrytoken", "username", "auth"];
  const account = fields.map((field) => credentials?.[field]).find(Boolean) ?? "";
  return new Bun.CryptoHasher("sha256").update(`${registry} ${account}`).digest("hex");
}

function clamp(value: number, { min, max }: { min: number; max: number }): number {
  return Math.min(max, Math.max(min, value));
}
