/** Collects each manager's own report of its version, disk and certificates, for the cluster overview. */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";
import type { ManagerStatus } from "../../../net/rpc/methods.ts";
import type { Lifecycle } from "./context.ts";
import type { NodeHost } from "./node-host.ts";
import type { LocalNode, ManagerReport } from "./node-api.ts";
import type { Member } from "./state.ts";
import { localNode } from "./status.ts";

const QUERY_TIMEOUT_MS = 2_000;
const LAST_BACKUP = "state/last-backup";

/** Returns the node's status as `docker info` shows it. */
export function statusOf({ now }: Lifecycle, { options, lock, clock }: NodeHost): LocalNode {
  return localNode({
    now,
    isLocked: lock.isLocked(),
    bootstrapWaitReason: options.bootstrap?.waitReason(),
    apiCertificate: options.apiCertificate?.(),
    clock: clock.error(),
    nowMs: clock.nowMs(),
  });
}

/**
 * Records the time of this manager's last backup in a local file, so that taking a backup does not modify the cluster
 * state.
 */
export function recordBackupTime(dataDir: string, nowMs: UnixMs): void {
  try {
    writeFileSync(join(dataDir, LAST_BACKUP), String(nowMs), { mode: 0o600 });
  } catch (error) {
    // Ignore file system errors. The backup is valid without this file, and the disk space monitor reports a full disk.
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

/** Queries all managers concurrently, with a timeout of two seconds each. */
export function collectManagerReports(
  { pool, identity }: Pick<Member, "pool" | "identity">,
  members: RaftStatus["members"],
  ownStatus: ManagerStatus,
): Promise<ManagerReport[]> {
  const query = async ({
    nodeId,
    addr,
  }: {
    nodeId: string;
    addr: string;
  }): Promise<ManagerReport> => {
    if (nodeId === identity.nodeId) return { nodeId, status: ownStatus };
    try {
      const limits = { timeoutMs: QUERY_TIMEOUT_MS };
      return { nodeId, status: await pool.request(nodeId, addr, "manager-status", {}, limits) };
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      const isOld = error.code === "not-implemented";
      return {
        nodeId,
        problem: isOld
          ? "it runs an older shoal version that does not report its status"
          : error.message,
      };
    }
  };
  return Promise.all(members.map(query));
}
