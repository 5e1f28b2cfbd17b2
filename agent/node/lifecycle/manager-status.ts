/** How each manager is, as it says itself: its version, disk and certificates. For people who look at all of them. */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";
import type { ManagerStatus } from "../../../net/rpc/methods.ts";
import type { Life } from "./context.ts";
import type { NodeHost } from "./node-host.ts";
import type { LocalNode } from "./node-api.ts";
import type { Member } from "./state.ts";
import { localNode } from "./status.ts";

const ASK_TIMEOUT_MS = 2_000;
const LAST_BACKUP = "state/last-backup";

/** `status` absent: it did not say, for the reason in `problem`. */
export type ManagerLine = { nodeId: string; status?: ManagerStatus; problem?: string };

/** As `docker info` has it. */
export function statusOf({ now }: Life, { options, lock, clock }: NodeHost): LocalNode {
  return localNode({
    now,
    isLocked: lock.isLocked(),
    waitsFor: options.formation?.waitsFor(),
    apiCertificate: options.apiCertificate?.(),
    clock: clock.error(),
    nowMs: clock.nowMs(),
  });
}

/**
 * Keeps the time of the last backup that was made here, beside the state that it was made of. Not in the cluster's own
 * state: to ask for a backup changes nothing there.
 */
export function noteBackup(dataDir: string, nowMs: UnixMs): void {
  try {
    writeFileSync(join(dataDir, LAST_BACKUP), String(nowMs), { mode: 0o600 });
  } catch (error) {
    // The backup is good without it; a full disk is told elsewhere.
    if (!(error instanceof Error && "code" in error)) throw error;
  }
}

function lastBackupMs(dataDir: string): UnixMs | undefined {
  const path = join(dataDir, LAST_BACKUP);
  return existsSync(path) ? Number(readFileSync(path, "utf8")) || undefined : undefined;
}

export function managerStatus(
  { options, dataDir }: Pick<NodeHost, "options" | "dataDir">,
  node: LocalNode,
): ManagerStatus {
  const { disk, certificate, apiCertificate, error } = node;
  const backedUpAtMs = lastBackupMs(dataDir);
  return {
    version: options.version,
    ...(backedUpAtMs === undefined ? {} : { backedUpAtMs }),
    ...(disk ? { disk } : {}),
    ...(certificate ? { certificateEndMs: certificate.notAfterMs } : {}),
    ...(apiCertificate ? { apiCertificateEndMs: apiCertificate.notAfterMs } : {}),
    ...(error === undefined ? {} : { error }),
  };
}

/** All at once, each within two seconds. */
export function askForStatus(
  { pool, identity }: Pick<Member, "pool" | "identity">,
  members: RaftStatus["members"],
  own: ManagerStatus,
): Promise<ManagerLine[]> {
  const ask = async ({ nodeId, addr }: { nodeId: string; addr: string }): Promise<ManagerLine> => {
    if (nodeId === identity.nodeId) return { nodeId, status: own };
    try {
      const limits = { timeoutMs: ASK_TIMEOUT_MS };
      return { nodeId, status: await pool.request(nodeId, addr, "manager-status", {}, limits) };
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      const isOld = error.code === "not-implemented";
      return { nodeId, problem: isOld ? "its shoal is older, and does not say" : error.message };
    }
  };
  return Promise.all(members.map(ask));
}
