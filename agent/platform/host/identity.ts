/**
 * Reads and writes node.json, the node's identity (its certificate is in `pki/`). The file is written last when a
 * cluster is created or joined, and removed first on leave. Its presence is therefore the commit point: without it the
 * node is in no cluster, whatever other files exist.
 */
import { mkdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { ClusterError } from "../../../core/errors.ts";
import { unsupportedFormatError } from "../../../core/other-format.ts";
import type { ManagerList } from "../../../core/threads/protocol.ts";
import type { Proposal } from "../../../core/store/action.ts";
import { readText, syncDirectory, writeAtomically } from "../../../net/pki/atomic-file.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";

const FORMAT_VERSION = 1;

export type NodeIdentity = {
  formatVersion: typeof FORMAT_VERSION;
  nodeId: string;
  clusterId: string;
  /** `host:port` on which a manager listens. */
  listenAddr: string;
  /** `host:port` advertised to other nodes. The host part is this node's own address. */
  advertiseAddr: string;
  /** The host's IPv4 address for VXLAN overlay traffic. */
  dataPathAddr: string;
  /**
   * The network interface on which `dataPathAddr` was found, or absent if it has not been found yet. If this interface
   * gets a new address, a worker switches to that address.
   */
  dataPathDevice?: string;
  /** True if this worker's address has changed and the managers have not been notified yet. */
  hasMoved?: boolean;
  /** The last known managers, used to reconnect to the cluster. */
  managers: ManagerAddress[];
  /** The IDs of the managers in the Raft group, as last reported by a leader, with the Raft index of that report. */
  named?: ManagerList;
  /**
   * On the node that ran `swarm init`: the Raft proposal that creates the initial cluster, node and network objects. It
   * is kept here until it is applied, so that a crash cannot leave the cluster without these objects.
   */
  pendingInit?: Proposal;
  /** True if --force-new-cluster has not completed yet, so that it must be repeated at the next start. */
  isForcePending?: boolean;
  /** Managers removed by --force-new-cluster. Their Raft messages are ignored; see manager.ts. */
  formerManagers?: string[];
};

/**
 * Reads node.json. Returns undefined if the node is not in a cluster.
 * @throws {ClusterError} if the file is damaged, or was written in a newer format.
 */
export function loadIdentity(dataDir: string): NodeIdentity | undefined {
  const text = readText(join(dataDir, "node.json"));
  if (text === undefined) return undefined;
  const damaged = (cause?: unknown) =>
    new ClusterError(
      "internal",
      `Cannot read "${dataDir}/node.json": the file is damaged. Restore it, or remove it to take this node out of the cluster`,
      { cause },
    );
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch (error) {
    throw damaged(error);
  }
  if (typeof value !== "object" || value === null || !("formatVersion" in value)) throw damaged();
  if (value.formatVersion !== FORMAT_VERSION) {
    throw unsupportedFormatError(
      `Cannot use "${dataDir}/node.json": it has format ${String(value.formatVersion)}, but this shoal supports format ${FORMAT_VERSION}. Start the version that wrote it`,
    );
  }
  // The cast is safe: saveIdentity() wrote this format atomically.
  return value as NodeIdentity;
}

/** Replaces node.json atomically, so that a crash leaves either the old file or the new file. */
export function saveIdentity(dataDir: string, identity: Omit<NodeIdentity, "formatVersion">): void {
  mkdirSync(dataDir, { recursive: true, mode: 0o700 });
  const text = JSON.stringify({ formatVersion: FORMAT_VERSION, ...identity }, null, 2);
  writeAtomically(join(dataDir, "node.json"), text, 0o600);
  syncDirectory(dataDir);
}

/** Deletes the node's cluster data, starting with node.json. */
export function removeIdentity(dataDir: string): void {
  rmSync(join(dataDir, "node.json"), { force: true });
  syncDirectory(dataDir);
  for (const name of ["pki", "raft", "raft.rebuild", "raft.damaged", "state", "node", "mesh"]) {
    rmSync(join(dataDir, name), { recursive: true, force: true });
  }
}
