/**
 * The messages with which a node fetches the certificates of its ingress proxy
 * (agent/features/ingress/certificates/DESIGN.md).
 */
import { z } from "zod";
import type { ProxySecret } from "../../core/objects/ingress.ts";

/** How long the leader holds a request while nothing changes. */
export const CERTIFICATE_POLL_MS = 300_000;
export const HELD_CERTIFICATES_MAX = 10_000;

export const certificateRequest = z.object({
  /** The IDs that the node has. It sends them once per connection, and the leader then responds immediately. */
  held: z.array(z.string().max(64)).max(HELD_CERTIFICATES_MAX).exactOptional(),
  /** True after a response with `hasMore`. The leader responds immediately. */
  isContinued: z.boolean().exactOptional(),
});

/** `hasMore` means that the update is incomplete, and must not reach the proxy yet. */
export type CertificateUpdate = { put: ProxySecret[]; removed: string[]; hasMore: boolean };
