import type { UnixMs } from "../../core/ids.ts";

/**
 * A node's certificate, private key and trusted CA certificates, in PEM.
 *
 * `clock` is the known error of the host's clock, which is corrected when validating peers' certificates. It is absent
 * if the clock is right.
 * `heardAtMs` is the time of the last contact with a manager, and is set only while no manager is reachable.
 * Certificates cannot be renewed during an outage, so peer certificates that were valid at that time remain accepted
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
