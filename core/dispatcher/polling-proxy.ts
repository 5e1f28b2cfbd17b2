/**
 * Recognizes services behind a reverse proxy that polls the API for task addresses. Such a proxy bypasses the load
 * balancer, so it keeps sending requests to a stopping task until its next poll.
 * Source: Traefik's documentation of its Swarm provider.
 */
import type { Labels } from "../objects/object-meta.ts";

/**
 * The drain time for a task behind a reverse proxy that polls the API. Traefik polls every 15 s, and the other 10 s
 * cover its configuration reload. Traefik delays each reload by 2 s and then generates an RSA key for its default
 * certificate, which takes several seconds on a busy host.
 */
export const PROXY_DRAIN_MS = 25_000;

/** Labels that make Traefik 3, 2 and 1 send requests to the VIP. */
const VIP_LABELS = [
  "traefik.swarm.lbswarm",
  "traefik.docker.lbswarm",
  "traefik.backend.loadbalancer.swarm",
];

/**
 * Reports whether the labels make Traefik route directly to task addresses. The label `traefik.enable` need not be set,
 * because Traefik exposes services by default.
 */
export function isBehindPollingProxy(labels: Labels | undefined): boolean {
  let isLabelled = false;
  for (const [name, value] of Object.entries(labels ?? {})) {
    const key = name.toLowerCase();
    if (!key.startsWith("traefik.")) continue;
    // Accept the same spellings of booleans as Go's strconv.ParseBool.
    if (key === "traefik.enable" && /^(?:0|f|false)$/i.test(value)) return false;
    if (VIP_LABELS.includes(key) && /^(?:1|t|true)$/i.test(value)) return false;
    isLabelled = true;
  }
  return isLabelled;
}
