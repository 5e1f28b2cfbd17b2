/**
 * Computes the desired VXLAN device, IPsec policies and security associations (SAs) of encrypted networks, without I/O.
 *
 * - Encrypted networks use a separate VXLAN device and UDP port. The policies require ESP on that port for each peer
 *   and block all other traffic on it, so a missing SA drops packets instead of exposing them.
 * - An SA's key is derived from a cluster key and a random value chosen by the sender, its "generation" (esp.ts). A
 *   node has inbound SAs for every combination of cluster key and peer generation. It sends with the newest cluster key
 *   that the peer reports having installed (core/encryption/mesh-keys.ts).
 */
import { isEncrypted, type Network } from "../../../core/objects/network.ts";
import type { MeshKeys, Peer } from "../../../core/dispatcher/assignment.ts";
import { type Association, deriveEsp, encryptedMtu, type EspParties } from "./esp.ts";
import { ENCRYPTED_VNI, encryptedMac, encryptedPort, encryptedProbeAddress } from "./names.ts";
import type { EncryptionPlan, EncryptionPolicy, Outbound } from "./plan.ts";

type MeshKey = MeshKeys["keys"][number];

/**
 * The number of key generations that each node reports: the newest and the previous one. A generation is a random value
 * from which the node derives its outbound IPsec keys.
 */
export const GENERATIONS_MAX = 2;

export type EncryptionInput = {
  networks: readonly Pick<Network, "spec">[];
  self: Peer;
  peers: readonly Peer[];
  keys: MeshKeys | undefined;
  dataPathPort: number;
  underlayMtu: number;
};

/**
 * Returns the desired VXLAN device and IPsec configuration for encrypted networks, or undefined if the cluster has no
 * encrypted network.
 */
export function planEncryption(input: EncryptionInput): EncryptionPlan | undefined {
  const { self, peers, keys } = input;
  if (!input.networks.some(isEncrypted)) return undefined;
  const port = encryptedPort(input.dataPathPort);
  const localAddress = self.dataPathAddr;
  const generations = (self.encryption?.generations ?? []).slice(-GENERATIONS_MAX);
  const plan: EncryptionPlan = {
    link: {
      mac: encryptedMac(localAddress),
      mtu: encryptedMtu(input.underlayMtu),
      vni: ENCRYPTED_VNI,
      local: localAddress,
      port,
    },
    addresses: [self.meshAddress, encryptedProbeAddress(self.index)],
    peers: peers.map(({ dataPathAddr }) => ({
      address: dataPathAddr,
      mac: encryptedMac(dataPathAddr),
    })),
    policies: [
      { direction: "out", port },
      { direction: "in", port },
      ...peers.flatMap(({ dataPathAddr: peer }): EncryptionPolicy[] => [
        { direction: "out", port, between: { source: localAddress, target: peer } },
        { direction: "in", port, between: { source: peer, target: localAddress } },
      ]),
    ],
    generations,
  };
  if (keys) plan.keyed = planAssociations(self, peers, keys.keys, generations);
  return plan;
}

function planAssociations(
  self: Peer,
  peers: readonly Peer[],
  keys: MeshKeys["keys"],
  generations: string[],
): NonNullable<EncryptionPlan["keyed"]> {
  const inbound: Association[] = [];
  const outbound: Outbound[] = [];
  const allowed: Association[] = [];
  const associationFor = (
    key: MeshKey,
    sender: Peer,
    receiver: Peer,
    generation: string,
  ): Association => ({
    source: sender.dataPathAddr,
    target: receiver.dataPathAddr,
    ...cachedEsp(key, { sender, receiver, generation }),
  });
  for (const peer of peers) {
    const { encryption } = peer;
    if (!encryption || encryption.lack !== undefined) continue;
    for (const clusterKey of keys) {
      for (const generation of encryption.generations.slice(-GENERATIONS_MAX)) {
        inbound.push(associationFor(clusterKey, peer, self, generation));
      }
      for (const generation of generations)
        allowed.push(associationFor(clusterKey, self, peer, generation));
    }
    const key = keys.findLast(({ id }) => encryption.keyIds.includes(id));
    if (!key) continue;
    outbound.push({
      peerId: peer.nodeId,
      keyId: key.id,
      target: peer.dataPathAddr,
      byGeneration: generations.map((generation) => ({
        generation,
        association: associationFor(key, self, peer, generation),
      })),
    });
  }
  return { keyIds: keys.map(({ id }) => id), inbound, outbound, allowed };
}

/** Caches derived IPsec keys. The desired state is recomputed often, while the keys stay the same for hours. */
const espCache = new Map<string, Pick<Association, "spi" | "key">>();
const ESP_CACHE_MAX = 20_000;

function cachedEsp(key: MeshKey, parties: EspParties): Pick<Association, "spi" | "key"> {
  const { sender, receiver, generation } = parties;
  const name = `${key.id} ${key.secret} ${sender.nodeId} ${sender.index} ${receiver.nodeId} ${generation}`;
  const cached = espCache.get(name);
  if (cached) return cached;
  if (espCache.size >= ESP_CACHE_MAX) espCache.clear();
  const derived = deriveEsp(key, parties);
  espCache.set(name, derived);
  return derived;
}
