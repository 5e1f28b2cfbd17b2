/**
 * Computes the updates to send to the DNS thread when the endpoint table changes. They contain only the changed items,
 * and only the fields that DNS names depend on, so a full resync after a reconnect usually yields no updates.
 */
import { isDeepStrictEqual } from "node:util";
import { unreachable } from "../../core/assert.ts";
import type {
  AssignmentItem,
  EndpointEntry,
  ServiceEntry,
} from "../../core/dispatcher/assignment.ts";
import type { NetworkId } from "../../core/ids.ts";
import {
  applyAssignments,
  type AssignmentsChange,
  type MeshTable,
  type ResolverEntry,
  tableItems,
} from "./table.ts";

/** The fields that DNS needs from each kind of item. */
export type NameBodies = {
  network: {
    id: NetworkId;
    name: string;
    subnet?: string;
    subnet6?: string;
    isInternal: boolean;
    isIngress?: true;
  };
  service: Omit<ServiceEntry, "ports" | "balancing">;
  endpoint: Pick<
    EndpointEntry,
    "serviceId" | "name" | "addresses" | "aliases" | "hostnames" | "isOutOfSlot"
  > & {
    /**
     * True if the task is ready, or is only waiting for its ports to open. DNS then includes it in `tasks.<service>`
     * and resolves its hostnames.
     */
    isListed: boolean;
  };
  resolver: ResolverEntry;
};
export type NameKind = keyof NameBodies;
/** One entry of the DNS name index. `key` is unique across all kinds of entry. */
export type NameItem = { [K in NameKind]: { key: string; kind: K; body: NameBodies[K] } }[NameKind];
export type NameChange = { put: NameItem[]; removed: string[] };

/** Extracts the fields that DNS needs. Returns undefined for items that do not affect names. */
function nameItem(item: AssignmentItem): NameItem | undefined {
  const { key } = item;
  switch (item.kind) {
    case "network": {
      const { id, spec, subnet, subnet6 } = item.body;
      const body = {
        id,
        name: spec.Name,
        isInternal: spec.Internal,
        ...(spec.Ingress ? { isIngress: true as const } : {}),
        ...(subnet === undefined ? {} : { subnet }),
        ...(subnet6 === undefined ? {} : { subnet6 }),
      };
      return { key, kind: "network", body };
    }
    case "service": {
      const { serviceId, name, mode, virtualIps, aliases, stack, isStateful, subset, hostnames } =
        item.body;
      const body = {
        serviceId,
        name,
        mode,
        virtualIps,
        aliases,
        ...(stack === undefined ? {} : { stack }),
        ...(isStateful ? { isStateful } : {}),
        ...(subset === undefined ? {} : { subset }),
        ...(hostnames ? { hostnames } : {}),
      };
      return { key, kind: "service", body };
    }
    case "endpoint": {
      const { serviceId, name, addresses, aliases, hostnames, isOutOfSlot } = item.body;
      const body = {
        serviceId,
        name,
        addresses,
        isListed: item.body.isReady || item.body.isAwaitingPorts === true,
        ...(aliases ? { aliases } : {}),
        ...(hostnames ? { hostnames } : {}),
        ...(isOutOfSlot ? { isOutOfSlot } : {}),
      };
      return { key, kind: "endpoint", body };
    }
    case "settings":
    case "peer":
    case "task":
    case "secret":
    case "config":
    case "mesh-keys":
      return undefined;
    default:
      return unreachable(item);
  }
}

/** Returns all entries of the endpoint table that affect DNS names. */
export function nameItems(table: MeshTable): NameItem[] {
  const items = tableItems(table).flatMap((item) => nameItem(item) ?? []);
  for (const [key, body] of table.resolvers) items.push({ key, kind: "resolver", body });
  return items;
}

/**
 * Applies a change to the endpoint table. Returns whether the table changed, and the resulting updates for the DNS
 * thread.
 */
export function changeTable(
  table: MeshTable,
  change: AssignmentsChange,
): { isChanged: boolean; names: NameChange } {
  // A shallow copy is enough: a full resync replaces the maps instead of modifying them.
  const was = { ...table };
  const keys = change.isComplete ? itemKeys(table) : new Set(change.removed);
  for (const item of change.put) keys.add(item.key);
  const before = new Map<string, NameItem>();
  if (!change.isComplete) {
    for (const key of keys) {
      const item = nameItemOf(was, key);
      if (item) before.set(key, item);
    }
  }
  const isChanged = applyAssignments(table, change);
  const names: NameChange = { put: [], removed: [] };
  for (const key of keys) {
    const old = change.isComplete ? nameItemOf(was, key) : before.get(key);
    const item = nameItemOf(table, key);
    if (item && !isDeepStrictEqual(old, item)) names.put.push(item);
    else if (old && !item) names.removed.push(key);
  }
  return { isChanged, names };
}

function itemKeys(table: MeshTable): Set<string> {
  const { networks, services, endpoints, resolvers } = table;
  return new Set([networks, services, endpoints, resolvers].flatMap((map) => [...map.keys()]));
}

function nameItemOf(table: MeshTable, key: string): NameItem | undefined {
  const network = table.networks.get(key);
  if (network) return nameItem({ key, kind: "network", body: network });
  const service = table.services.get(key);
  if (service) return nameItem({ key, kind: "service", body: service });
  const endpoint = table.endpoints.get(key);
  if (endpoint) return nameItem({ key, kind: "endpoint", body: endpoint });
  const resolver = table.resolvers.get(key);
  return resolver && { key, kind: "resolver", body: resolver };
}
