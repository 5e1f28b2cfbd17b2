/**
 * Stores the time of the last contact with a manager. Certificates cannot be renewed without a manager, and a group of
 * nodes may be cut off for longer than the certificates' lifetime. Those nodes therefore validate each other's
 * certificates as of that time.
 *
 * The risk from a certificate taken from an old disk or backup is limited:
 *
 * 1. It is rejected if it had expired, or its node had been removed, before the last contact.
 * 2. It is rejected once its node has presented a newer one (`createNewestCertificateCheck`).
 * 3. Otherwise it allows only what it allowed during its lifetime: reporting that node's task health and address. This
 *    ends shortly after a manager is reachable again.
 */
import { rmSync } from "node:fs";
import type { NodeId, UnixMs } from "../../../core/ids.ts";
import { readText, writeAtomically } from "../../../net/pki/atomic-file.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type { Logger } from "../../platform/host/logger.ts";

export type LastContact = {
  /**
   * While no manager is reachable, returns `tls` with the time of the last manager contact attached, so that other
   * nodes' certificates are validated as of that time. Otherwise returns `tls` unchanged.
   */
  judging(tls: TlsIdentity): TlsIdentity;
  managersHeard(): void;
  managersLost(): void;
  /** Persists the time of the last contact. Call once the outage has lasted longer than a leader election. */
  keep(): void;
};

/**
 * Starts tracking the time of the last contact with a manager, which is stored at `path`. `confirmedMs` returns the
 * latest trustworthy time (see `NodeClock`).
 */
export function createLastContact(options: {
  path: string;
  confirmedMs(): UnixMs;
  log: Pick<Logger, "warn">;
}): LastContact {
  const { path, confirmedMs } = options;
  let areThere = false;
  let heardAtMs: UnixMs | undefined;
  let isKept = false;
  /**
   * True once a manager has been reached. The last contact time stored on disk is then outdated, so it is ignored even
   * if its file could not be deleted.
   */
  let isOld = false;
  const atMs = (): UnixMs => {
    if (heardAtMs !== undefined) return heardAtMs;
    const keptMs = isOld ? Number.NaN : Date.parse(readText(path)?.trim() ?? "");
    isKept = Number.isFinite(keptMs);
    heardAtMs = isKept ? keptMs : confirmedMs();
    return heardAtMs;
  };
  return {
    judging: (tls) => (areThere ? tls : { ...tls, heardAtMs: atMs() }),
    managersHeard: () => {
      areThere = true;
      heardAtMs = undefined;
      isKept = false;
      isOld = true;
      try {
        rmSync(path, { force: true });
      } catch (cause) {
        // The disk may be read-only. This is harmless for now, because the time is used only while disconnected.
        options.log.warn(
          { err: String(cause) },
          "Reconnected to the managers, but failed to remove pki/alone-since, the file that records when contact with them was lost",
        );
      }
    },
    managersLost: () => {
      areThere = false;
      atMs();
    },
    keep: () => {
      const text = `${new Date(atMs()).toISOString()}\n`;
      if (isKept || areThere) return;
      isKept = true;
      try {
        writeAtomically(path, text, 0o644);
      } catch (cause) {
        options.log.warn(
          { err: String(cause) },
          "Failed to record when this node lost contact with the managers (file pki/alone-since)",
        );
      }
    },
  };
}

/**
 * Returns false if the node has already presented a newer certificate than this one. `beginMs` is the time at which
 * this certificate was issued.
 */
export type IsNewest = (nodeId: NodeId, beginMs: UnixMs) => boolean;

export function createNewestCertificateCheck(): IsNewest {
  const newest = new Map<NodeId, UnixMs>();
  return (nodeId, beginMs) => {
    if (beginMs < (newest.get(nodeId) ?? beginMs)) return false;
    newest.set(nodeId, beginMs);
    return true;
  };
}
