import type { UnixMs } from "../../core/ids.ts";

/**
 * A node's certificate, private key and trusted CA certificates, in PEM.
 *
 * `clock` corrects the time used to validate peers' certificates, and is absent if the host's clock is right.
 * `heardAtMs` is the last contact with a manager, set while none is reachable. Certificates cannot be renewed then, so
 * those that were valid at that time remain accepted (agent/node/offline/last-contact.ts).
 */
export type TlsIdentity = {
  certificatePem: string;
  keyPem: string;
  caCertificatePem: string;
  clock?: ClockError;
  heardAtMs?: UnixMs;
};

/** The offset of a host's clock from the cluster's time. */
export type ClockError = {
  /** How far the host's clock is ahead. Negative if it is behind. */
  aheadMs: number;
  /**
   * The offset is estimated from the last known cluster time, so the corrected time must not be sent to other nodes.
   */
  isGuess?: boolean;
};

/** Returns the current cluster time: the host's clock corrected by its known offset. */
export function clusterTimeMs(clock: ClockError | undefined): UnixMs {
  return Math.round(Date.now() - (clock?.aheadMs ?? 0));
}

/** Returns the time against which the expiry of peers' certificates is checked. */
export function expiryCheckTimeMs({
  clock,
  heardAtMs = Infinity,
}: Pick<TlsIdentity, "clock" | "heardAtMs">): UnixMs {
  return Math.min(clusterTimeMs(clock), heardAtMs);
}

export function withClock(tls: TlsIdentity, clock: ClockError | undefined): TlsIdentity {
  const { clock: _, ...rest } = tls;
  return clock ? { ...rest, clock } : rest;
}
