/**
 * Selects the nodes, tasks, ports and networks to probe. Each list has a size limit. If there are more candidates, each
 * run takes a different sample, based on the run counter `turn`, so that repeated runs cover every target.
 */
import type { EndpointEntry, Peer } from "../../../../core/dispatcher/assignment.ts";
import { isEncrypted } from "../../../../core/objects/network.ts";
import { isMarked } from "../../../../core/objects/node.ts";
import { bridgeName, encryptedProbeAddress } from "../../../../net/mesh/plan/names.ts";
import {
  mappedNodes,
  type NodeLocation,
  pathTo,
  usesNatTunnel,
} from "../../../../net/mesh/plan/nat-tunnel-plan.ts";
import type { MeshTable } from "../../../../net/endpoints/table.ts";
import { publishAddressOf } from "../../../../net/mesh/plan/planner.ts";
import type {
  DnsTarget,
  EndpointTarget,
  ManagerTarget,
  NodeFacts,
  PeerTarget,
  PortTarget,
} from "./facts.ts";

export const PEERS_MAX = 100;
/** The limit on the peers pinged in one run. */
export const PINGS_MAX = 32;
export const ENDPOINTS_MAX = 100;
export const PORTS_MAX = 100;
export const NETWORKS_MAX = 32;
const MANAGERS_MAX = 16;

export type Targets = {
  self?: PeerTarget;
  encryption?: NonNullable<NodeFacts["encryption"]>;
  peers: PeerTarget[];
  managers: ManagerTarget[];
  endpoints: EndpointTarget[];
  ports: PortTarget[];
  dns: DnsTarget[];
  /** The service name for each published TCP port. No host process should listen on these ports. */
  published: Map<number, string>;
  leftOut: NodeFacts["leftOut"];
};

/**
 * Chooses the addresses and ports that one `shoal net doctor` run probes, from the cluster's network configuration.
 * `devices` holds the names of this host's network interfaces.
 */
export function chooseTargets(
  told: MeshTable,
  devices: ReadonlySet<string>,
  turn: number,
): Targets {
  const { settings } = told;
  const all = [...told.peers.values()];
  const me = all.find((peer) => peer.nodeId === settings?.nodeId);
  const encryption = encryptionOf(told, me);
  // If this node does not support encryption, skip the encrypted networks. The missing support is then reported once,
  // instead of once per task.
  const table = encryption?.lack === undefined ? told : withoutEncrypted(told);
  const hostnames = new Map(all.map((peer) => [peer.nodeId, peer.hostname || peer.nodeId]));
  const nameOf = (nodeId: string) => hostnames.get(nodeId) ?? nodeId;
  const mapped = mappedNodes(told);
  const target = (peer: Peer): PeerTarget => ({
    nodeId: peer.nodeId,
    hostname: nameOf(peer.nodeId),
    dataPathAddr: peer.dataPathAddr,
    ...(peer.publicAddr === undefined ? {} : { publicAddr: peer.publicAddr }),
    meshAddress: peer.meshAddress,
    ...natSideOf(me, peer, mapped),
    ...(isMarked(peer) ? {} : { hidesClients: true as const }),
    // Encrypted packets cannot cross NAT, so such peers are not probed. `checkPartitionedNetworks` reports the affected
    // networks.
    ...(encryption && encryption.lack === undefined && mayBeEncrypted(me, peer)
      ? { encryptedAddress: encryptedProbeAddress(peer.index) }
      : {}),
  });
  const peers = byKey(
    all.filter((peer) => peer.nodeId !== me?.nodeId),
    (peer) => peer.nodeId,
  );
  const endpoints = endpointTargets(table, nameOf);
  const ports = portTargets(table, me?.dataPathAddr);
  const dns = dnsTargets(table, devices);
  const some = <T>(list: T[], max: number) => window(list, max, turn);
  const chosen = {
    peers: some(peers, PEERS_MAX).map(target),
    endpoints: some(endpoints, ENDPOINTS_MAX),
    ports: some(ports, PORTS_MAX),
    dns: some(dns, NETWORKS_MAX),
  };
  return {
    ...(me ? { self: target(me) } : {}),
    ...(encryption ? { encryption } : {}),
    ...chosen,
    managers: (settings?.managers ?? [])
      .filter(({ nodeId }) => nodeId !== settings?.nodeId)
      .slice(0, MANAGERS_MAX)
      .map(({ nodeId, addr }) => ({ nodeId, hostname: nameOf(nodeId), addr })),
    published: publishedTcp(table),
    leftOut: {
      peers: peers.length - chosen.peers.length,
      endpoints: endpoints.length - chosen.endpoints.length,
      ports: ports.length - chosen.ports.length,
      networks: dns.length - chosen.dns.length,
    },
  };
}

function mayBeEncrypted(me: Peer | undefined, peer: Peer): boolean {
  return me !== undefined && peer !== me && canEncrypt(peer) && !usesNatTunnel(me, peer);
}

function natSideOf(
  me: Peer | undefined,
  peer: Peer,
  mapped: readonly NodeLocation[],
): Pick<PeerTarget, "translation"> {
  if (!me || me === peer) return {};
  const path = pathTo(me, peer, mapped);
  if (path === "dial") return { translation: "here" };
  if (path === "listen") return { translation: "there" };
  if (path === "direct" && (me.isMapped || peer.isMapped)) return { translation: "mapped" };
  return me.behind && peer.behind ? { translation: "both" } : {};
}

/** Returns this node's encryption support, or undefined if the cluster has no encrypted network. */
function encryptionOf(table: MeshTable, me: Peer | undefined): Targets["encryption"] {
  if (!me || ![...table.networks.values()].some(isEncrypted)) return undefined;
  if (!me.encryption)
    return { lack: "the node has not reported its encryption support to the managers yet" };
  const { lack } = me.encryption;
  return lack === undefined ? {} : { lack };
}

function withoutEncrypted(table: MeshTable): MeshTable {
  const networks = [...table.networks.values()].filter(isEncrypted);
  const secret = new Set(networks.map(({ id }) => id));
  const endpoints = [...table.endpoints].flatMap(([key, endpoint]) => {
    const addresses = endpoint.addresses.filter(({ networkId }) => !secret.has(networkId));
    return addresses.length > 0 ? [[key, { ...endpoint, addresses }] as const] : [];
  });
  return { ...table, endpoints: new Map(endpoints) };
}

function canEncrypt({ encryption }: Peer): boolean {
  return encryption !== undefined && encryption.lack === undefined;
}

/**
 * Returns a sample of at most `max` consecutive items. Each increment of the run counter `turn` moves the sample
 * forward by `max` items, wrapping around at the end.
 */
export function window<T>(list: readonly T[], max: number, turn: number): T[] {
  if (list.length <= max) return [...list];
  const start = (turn * max) % list.length;
  return [...list.slice(start), ...list.slice(0, start)].slice(0, max);
}

/**
 * Returns the ready tasks of services that publish TCP ports. Each task is listed with the address to which the
 * published ports forward.
 */
function endpointTargets(table: MeshTable, nameOf: (nodeId: string) => string): EndpointTarget[] {
  const networkById = new Map([...table.networks.values()].map((one) => [one.id, one]));
  const targets: EndpointTarget[] = [];
  const readyOf = readyByService(table);
  for (const service of byKey([...table.services.values()], (one) => one.serviceId)) {
    const targetPorts = new Set(
      service.ports.flatMap((port) => (port.protocol === "tcp" ? [port.targetPort] : [])),
    );
    if (targetPorts.size === 0) continue;
    for (const endpoint of readyOf.get(service.serviceId) ?? []) {
      const address = publishAddressOf(endpoint, networkById);
      if (address === undefined) continue;
      for (const port of targetPorts) {
        targets.push({
          name: endpoint.isUnnamed ? `a task of ${service.name}` : endpoint.name,
          taskId: endpoint.taskId,
          service: service.name,
          hostname: nameOf(endpoint.nodeId),
          isLocal: endpoint.nodeId === table.settings?.nodeId,
          address,
          port,
        });
      }
    }
  }
  return targets;
}

/** Returns the published TCP ports of services with ready tasks, at this node's address. */
function portTargets(table: MeshTable, address: string | undefined): PortTarget[] {
  if (address === undefined) return [];
  const readyOf = readyByService(table);
  return byKey([...table.services.values()], (one) => one.serviceId)
    .filter((service) => readyOf.has(service.serviceId))
    .flatMap((service) =>
      service.ports
        .filter((port) => port.protocol === "tcp")
        .map(({ publishedPort }) => ({ service: service.name, address, publishedPort })),
    );
}

/** Returns the DNS server address of each local network, with a ready task to query from if there is one. */
function dnsTargets(table: MeshTable, devices: ReadonlySet<string>): DnsTarget[] {
  const services = new Map([...table.services.values()].map((one) => [one.serviceId, one.name]));
  const tasks = new Map<string, DnsTarget["task"]>();
  for (const {
    nodeId,
    isReady,
    serviceId,
    name,
    addresses,
    isUnnamed,
  } of table.endpoints.values()) {
    const service = services.get(serviceId);
    if (nodeId !== table.settings?.nodeId || !isReady || service === undefined) continue;
    for (const { networkId, address } of addresses) {
      const container = isUnnamed
        ? { container: `a task of ${service}`, address }
        : { container: name };
      tasks.set(networkId, { ...container, name: service });
    }
  }
  return byKey([...table.networks.values()], (network) => network.id).flatMap((network) => {
    if (network.gateway === undefined || !devices.has(bridgeName(network.id))) return [];
    const task = tasks.get(network.id);
    return [{ network: network.spec.Name, gateway: network.gateway, ...(task ? { task } : {}) }];
  });
}

function publishedTcp(table: MeshTable): Map<number, string> {
  const published = new Map<number, string>();
  for (const { name, ports } of table.services.values()) {
    for (const { protocol, publishedPort } of ports) {
      if (protocol === "tcp") published.set(publishedPort, name);
    }
  }
  return published;
}

function readyByService(table: MeshTable): Map<string, EndpointEntry[]> {
  const ready = byKey(
    [...table.endpoints.values()].filter((one) => one.isReady && one.serviceId !== ""),
    (one) => one.taskId,
  );
  return Map.groupBy(ready, (one) => one.serviceId);
}

function byKey<T>(list: T[], keyOf: (one: T) => string): T[] {
  const keyed = list.map((one) => [keyOf(one), one] as const);
  keyed.sort(([a], [b]) => (a < b ? -1 : a > b ? 1 : 0));
  return keyed.map(([, one]) => one);
}
