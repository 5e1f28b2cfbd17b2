/**
 * The compact encoding of large services' endpoints, and its expansion on the node.
 *
 * Endpoints are grouped by service and networks, and sorted by their first address. Each field is stored in a column of
 * its own, as the difference from the previous endpoint. Addresses are allocated consecutively, so most differences are
 * small or equal, and compress to almost nothing (../leader/worker-update.ts). The node column dominates.
 *
 * An update can be expanded without the endpoints that the node already has. It needs only the peers' indexes.
 */
import { assert } from "../assert.ts";
import type { NetworkId, NodeId, ServiceId } from "../ids.ts";
import { formatIpv4, parseIpv4 } from "../ipv4.ts";
import { formatAddress6, parseAddress6 } from "../store/cidr6.ts";
import {
  type AssignmentItem,
  type EndpointEntry,
  type SharedUpdate,
  type UnnamedColumns,
  type UnnamedGroup,
  unnamedId,
} from "./assignment.ts";

/** The position in this list is the state's code on the wire. */
const STATES = ["not-ready", "ready", "awaiting-ports", "out-of-slot"] as const;
export type EndpointState = (typeof STATES)[number];

export type UnnamedEndpoint = {
  serviceId: ServiceId;
  /** The node's index if the node is a peer, and otherwise its ID. */
  node: number | NodeId;
  addresses: EndpointEntry["addresses"];
  state: EndpointState;
};
export type FirstAddress = { networkId: NetworkId; address: string };
/** The IDs of the peers by their index. Entries of removed peers may remain. */
export type PeerIds = ReadonlyMap<number, NodeId>;

type Row = { addresses: number[]; node: number; state: number };
type GroupRows = { group: Omit<UnnamedGroup, "count">; rows: Row[] };

/** Encodes the endpoints to put, and the first addresses of those to remove. */
export function encodeUnnamed(
  put: Iterable<UnnamedEndpoint>,
  removed: Iterable<FirstAddress>,
): UnnamedColumns {
  const groups = new Map<string, GroupRows>();
  let last: GroupRows | undefined;
  const add = (group: GroupRows["group"], row: Row) => {
    // Consecutive endpoints are usually in the same group, and comparing is faster than building the key.
    if (!last || !isSameGroup(last.group, group)) {
      const key = JSON.stringify(group);
      last = groups.get(key) ?? { group, rows: [] };
      groups.set(key, last);
    }
    last.rows.push(row);
  };
  for (const { serviceId, node, addresses, state } of put) {
    const networks = addresses.map(groupNetwork);
    add(
      typeof node === "string" ? { serviceId, networks, nodeId: node } : { serviceId, networks },
      {
        addresses: addresses.map(({ address }) => ipv4Of(address)),
        node: typeof node === "string" ? 0 : node,
        state: STATES.indexOf(state),
      },
    );
  }
  for (const { networkId, address } of removed) {
    add({ networks: [{ networkId }] }, { addresses: [ipv4Of(address)], node: 0, state: 0 });
  }
  const columns = { first: [], others: [], nodes: [], states: [] } as Record<Column, number[]>;
  for (const { rows } of groups.values()) appendRows(columns, rows);
  const list = [...groups.values()].map(({ group, rows }) => ({ ...group, count: rows.length }));
  return mapColumns({ groups: list, ...columns }, (values) => Uint32Array.from(values));
}

/** Converts each column to another representation. */
export function mapColumns<From, To>(
  { groups, first, others, nodes, states }: UnnamedColumns<From>,
  convert: (column: From) => To,
): UnnamedColumns<To> {
  return {
    groups,
    first: convert(first),
    others: convert(others),
    nodes: convert(nodes),
    states: convert(states),
  };
}

function isSameGroup(a: GroupRows["group"], b: GroupRows["group"]): boolean {
  if (a.serviceId !== b.serviceId || a.nodeId !== b.nodeId) return false;
  if (a.networks.length !== b.networks.length) return false;
  return a.networks.every(
    ({ networkId, offset6 }, at) =>
      networkId === b.networks[at]?.networkId && offset6 === b.networks[at].offset6,
  );
}

type Column = Exclude<keyof UnnamedColumns, "groups">;

function appendRows(columns: Record<Column, number[]>, rows: Row[]): void {
  rows.sort((a, b) => (a.addresses[0] ?? 0) - (b.addresses[0] ?? 0));
  let before: number[] = [];
  for (const { addresses, node, state } of rows) {
    const gap = (addresses[0] ?? 0) - (before[0] ?? 0);
    columns.first.push(gap);
    // A task's other addresses usually advance by the same gap as its first.
    for (let at = 1; at < addresses.length; at += 1) {
      columns.others.push(zigzag((addresses[at] ?? 0) - (before[at] ?? 0) - gap));
    }
    columns.nodes.push(node);
    columns.states.push(state);
    before = addresses;
  }
}

/** A network's IPv6 addresses follow its IPv4 addresses (../allocator/address6.ts), so a group stores one offset. */
function groupNetwork({ networkId, address, address6 }: EndpointEntry["addresses"][number]) {
  if (address6 === undefined) return { networkId };
  const value = parseAddress6(address6);
  assert(value !== undefined, `The stored address ${address6} is not an IPv6 address`);
  return { networkId, offset6: String(value - BigInt(ipv4Of(address))) };
}

function ipv4Of(address: string): number {
  const value = parseIpv4(address);
  assert(value !== undefined, "A task's stored address is not an IPv4 address");
  return value;
}

/**
 * Turns an update's unnamed endpoints into ordinary items. `peerIds` must belong to the version that the update builds
 * on. The result has the peers of the new version.
 * @throws {Error} if the columns are malformed.
 */
export function expandUnnamed(
  { unnamed, ...update }: SharedUpdate,
  peerIdsBefore: PeerIds,
): { update: SharedUpdate; peerIds: PeerIds } {
  const peerIds = withPeers(update.from === undefined ? new Map() : peerIdsBefore, update.put);
  if (!unnamed) return { update, peerIds };
  const put = [...update.put];
  const removed = [...update.removed];
  const nextGap = readColumn(unnamed.first);
  const nextOther = readColumn(unnamed.others);
  const nextNode = readColumn(unnamed.nodes);
  const nextState = readColumn(unnamed.states);
  for (const { serviceId, nodeId: groupNodeId, networks, count } of unnamed.groups) {
    const cursors = networks.map(({ networkId, offset6 }) => ({
      networkId,
      offset6: offset6 === undefined ? undefined : BigInt(offset6),
      value: 0,
    }));
    for (let row = 0; row < count; row += 1) {
      const gap = nextGap();
      const addresses = cursors.map((cursor, at) => {
        cursor.value = (cursor.value + gap + (at === 0 ? 0 : unzigzag(nextOther()))) >>> 0;
        return addressAt(cursor);
      });
      const [first] = addresses;
      const peerId = peerIds.get(nextNode());
      const state = STATES[nextState()];
      if (!first || !state) throw new Error("An unnamed endpoint has no address or no valid state");
      if (serviceId === undefined) {
        removed.push(`endpoint/${unnamedId(first)}`);
        continue;
      }
      const nodeId = groupNodeId ?? peerId;
      if (nodeId === undefined) throw new Error("An unnamed endpoint is on an unknown peer");
      put.push(unnamedItem(unnamedId(first), { serviceId, nodeId, addresses }, state));
    }
  }
  return { update: { ...update, put, removed }, peerIds };
}

function addressAt(cursor: { networkId: NetworkId; offset6: bigint | undefined; value: number }) {
  const { networkId, offset6, value } = cursor;
  const address = formatIpv4(value);
  if (offset6 === undefined) return { networkId, address };
  return { networkId, address, address6: formatAddress6(offset6 + BigInt(value)) };
}

function unnamedItem(
  taskId: string,
  { serviceId, nodeId, addresses }: Pick<EndpointEntry, "serviceId" | "nodeId" | "addresses">,
  state: EndpointState,
): AssignmentItem {
  const isReady = state === "ready";
  const body: EndpointEntry = {
    taskId,
    serviceId,
    name: "",
    nodeId,
    addresses,
    isReady,
    isUnnamed: true,
  };
  if (state === "awaiting-ports") body.isAwaitingPorts = true;
  if (state === "out-of-slot") body.isOutOfSlot = true;
  return { key: `endpoint/${taskId}`, kind: "endpoint", body };
}

function withPeers(before: PeerIds, put: readonly AssignmentItem[]): PeerIds {
  let after: Map<number, NodeId> | undefined;
  for (const { kind, body } of put) {
    if (kind !== "peer") continue;
    after ??= new Map(before);
    after.set(body.index, body.nodeId);
  }
  return after ?? before;
}

/** Maps a signed 32-bit difference to an unsigned number that is small if the difference is near zero. */
function zigzag(value: number): number {
  return ((value << 1) ^ (value >> 31)) >>> 0;
}

function unzigzag(value: number): number {
  return (value >>> 1) ^ -(value & 1);
}

/** Returns a function that yields the column's values in order, and throws after the last. */
function readColumn(values: Uint32Array): () => number {
  let position = 0;
  return () => {
    const value = values[position++];
    if (value === undefined) throw new Error("A column of unnamed endpoints is too short");
    return value;
  };
}
