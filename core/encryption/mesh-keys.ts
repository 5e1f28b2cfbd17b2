/**
 * Decides when to rotate the key of encrypted networks. A key exists while there is such a network, and is replaced
 * every 12 hours without packet loss. Progress is driven by the nodes' reports (NodeObject.encryption):
 *
 * 1. The new key is sent to all nodes alongside the old one. Each node prepares to receive with it and reports that in
 *    `keyIds`.
 * 2. A sender uses the newest key that the receiver has reported. A node that is cut off from the managers keeps using
 *    the old key.
 * 3. The old key is dropped after an hour if every encrypting node has reported the new one, and at the latest when the
 *    next key is created.
 *
 * The leader's agent generates and encrypts the key material. A node that is cut off from the managers for longer than
 * a key's lifetime cannot use encrypted networks until it reconnects.
 */
import type { UnixMs } from "../ids.ts";
import type { MeshKey } from "../objects/cluster.ts";
import { isEncrypted } from "../objects/network.ts";
import { hasLeft, type NodeObject } from "../objects/node.ts";
import type { ClusterView } from "../store/view.ts";

/** The age at which a key is replaced. Source: SwarmKit manager/keymanager, DefaultKeyRotationInterval. */
export const MESH_KEY_LIFETIME_MS = 12 * 3_600_000;
/** The minimum time for which an old key is kept after its successor was created. */
export const MESH_KEY_OVERLAP_MS = 3_600_000;

export type MeshKeysStep = {
  /** The keys to keep. */
  kept: MeshKey[];
  /** True if a new key must be generated and appended to `kept`. */
  needsNewKey: boolean;
  /** True if the stored keys must change: a key has to be added or dropped. */
  hasChanges: boolean;
};

/**
 * Decides which keys for encrypted networks to keep and whether to create a new one. Once the result has been stored, a
 * repeated call returns `hasChanges: false`.
 */
export function planMeshKeys(
  view: Pick<ClusterView, "cluster" | "networks" | "nodes">,
  nowMs: UnixMs,
): MeshKeysStep {
  const keys = view.cluster()?.meshKeys ?? [];
  const step = (kept: MeshKey[], isNewWanted: boolean): MeshKeysStep => ({
    kept,
    needsNewKey: isNewWanted,
    hasChanges: isNewWanted || kept.length !== keys.length,
  });
  if (!view.cluster() || !view.networks().some(isEncrypted)) return step([], false);
  const newest = keys.at(-1);
  if (!newest) return step([], true);
  const ageMs = nowMs - newest.createdAtMs;
  if (ageMs >= MESH_KEY_LIFETIME_MS) return step([newest], true);
  const isOnAllNodes = view.nodes().every((node) => !mayEncrypt(node) || hasKey(node, newest.id));
  if (ageMs >= MESH_KEY_OVERLAP_MS && isOnAllNodes) return step([newest], false);
  return step(keys, false);
}

function hasKey(node: NodeObject, keyId: string): boolean {
  return node.encryption?.keyIds.includes(keyId) === true;
}

/** Reports whether the node takes part in encryption. Down nodes count, because they may return with old keys. */
function mayEncrypt(node: NodeObject): boolean {
  return node.encryption !== undefined && node.encryption.lack === undefined && !hasLeft(node);
}

/** Returns the reason why a node cannot use encrypted networks, or undefined if it can. */
export function whyCannotEncrypt({
  encryption,
}: Pick<NodeObject, "encryption">): string | undefined {
  if (!encryption) return "it has not reported encryption support";
  return encryption.lack;
}
