import type { UnixMs } from "../../core/ids.ts";

/**
 * A node's certificate, private key and trusted CA certificates, in PEM.
 *
 * `clock` is the known error of the host's clock, or absent if the clock is right. Certificate validation corrects for
 * this error.
 *
 * `heardAtMs` is the time of the last contact with a manager. It is set only while no manager is reachable. Peer
 * certificates that were valid at that time are still accepted, because they cannot be renewed without a manager
 * (agent/node/offline/last-contact.ts).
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
   * True if the offset is only an estimate based on the last known cluster time. The corrected time must then not be
   * sent to other nodes.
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
