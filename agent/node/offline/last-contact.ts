/**
 * When managers were heard last, over restarts and power cuts. While none is in reach nobody renews certificates, and a
 * site may be on its own for longer than they live. So its nodes judge each other by that time: who was a good node
 * then is one until managers say otherwise.
 *
 * What somebody gains by it who has a certificate from an old disk or backup:
 *
 * 1. Nothing by one that had ended before, nor by that of a node that had been removed: those are refused as ever.
 * 2. Nothing by one that its node has replaced, as soon as that node has shown its newer one (`createNewest`).
 * 3. By the newest one as much as within its life, no more: to say for that one node which of its tasks serve, and
 *    where it is. Neighbours serve nothing else. It ends when managers are heard, who judge by the time that it is.
 */
import { rmSync } from "node:fs";
import type { NodeId, UnixMs } from "../../../core/ids.ts";
import { readText, writeAtomically } from "../../../net/pki/atomic-file.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type { Logger } from "../../host/logger.ts";

export type LastHeard = {
  /** The identity by which others are judged at the moment. */
  judging(tls: TlsIdentity): TlsIdentity;
  managersHeard(): void;
  managersLost(): void;
  /** They are gone for longer than a change of leader takes: written down. */
  keep(): void;
};

/** `confirmedMs`: as NodeClock has it. */
export function createLastHeard(options: {
  path: string;
  confirmedMs(): UnixMs;
  log: Pick<Logger, "warn">;
}): LastHeard {
  const { path, confirmedMs } = options;
  let areThere = false;
  let heardAtMs: UnixMs | undefined;
  let isKept = false;
  /** What is in the file is from before managers were heard, where it could not be removed. */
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
        // A disk that takes no writes any more. Managers are heard: the time counts only without them.
        options.log.warn({ err: String(cause) }, "The time without managers was not forgotten");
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
          "It was not written down when managers were heard",
        );
      }
    },
  };
}

/** Whether a node has shown no newer certificate than the one that began then. */
export type IsNewest = (nodeId: NodeId, beginMs: UnixMs) => boolean;

export function createNewest(): IsNewest {
  const newest = new Map<NodeId, UnixMs>();
  return (nodeId, beginMs) => {
    if (beginMs < (newest.get(nodeId) ?? beginMs)) return false;
    newest.set(nodeId, beginMs);
    return true;
  };
}
