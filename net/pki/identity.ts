import type { UnixMs } from "../../core/ids.ts";

/**
 * The key, certificate and CA by which a node shows who it is, as PEM texts. `clock`: by which time it judges the
 * certificates of others; absent where its host's clock is right. `heardAtMs`: when managers were heard last, where
 * none is in reach. Nobody renews certificates since: those that were good then count on
 * (agent/node/offline/last-contact.ts).
 */
export type TlsIdentity = {
  certificatePem: string;
  keyPem: string;
  caCertificatePem: string;
  clock?: ClockError;
  heardAtMs?: UnixMs;
};

/** What is wrong with a host's clock. */
export type ClockError = {
  /** By how much it is ahead of its cluster's time; below zero it is behind. */
  aheadMs: number;
  /** The cluster's time is the last one known here, and later by now: it is told to nobody. */
  isGuess?: boolean;
};

/** The cluster's time, as far as this host knows it. */
export function clusterTimeMs(clock: ClockError | undefined): UnixMs {
  return Math.round(Date.now() - (clock?.aheadMs ?? 0));
}

/** By that time it is judged whether the certificate of another has ended. */
export function judgingTimeMs({
  clock,
  heardAtMs = Infinity,
}: Pick<TlsIdentity, "clock" | "heardAtMs">): UnixMs {
  return Math.min(clusterTimeMs(clock), heardAtMs);
}

export function withClock(tls: TlsIdentity, clock: ClockError | undefined): TlsIdentity {
  const { clock: _, ...rest } = tls;
  return clock ? { ...rest, clock } : rest;
}
