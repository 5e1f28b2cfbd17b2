/**
 * Lets a host take over the volume records and stateful slots of the node that it was before it rejoined the cluster or
 * restored a backup. See agent/features/volumes/inventory/DESIGN.md.
 */
import type { NodeId } from "../ids.ts";
import { hasLeft, type NodeObject } from "../objects/node.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead } from "../objects/task.ts";
import {
  bornAtMsOf,
  type Marker,
  type Volume,
  VOLUME_USERS_MAX,
  type VolumeUser,
  volumeId,
} from "../objects/volume.ts";
import { lastStarted } from "../placement/data-places.ts";
import { pinSlots, suspendTask } from "../placement/slot-actions.ts";
import { slotKeyOf } from "../placement/slot.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import type { HostIdentity } from "../objects/volume-report.ts";
import { nextVolumesOf } from "../orchestrator/slot-version.ts";
import { volumesOf } from "../volumes/task-volumes.ts";
import { isOfLaterState } from "./markers.ts";

/** A host either restores a backup, which had these managers, or joins a cluster whose leader has sessions. */
export type Arrival =
  | { type: "restore"; formerManagerIds: readonly NodeId[] }
  | { type: "join"; isConnected(nodeId: NodeId): boolean };

export type NewHost = HostIdentity & {
  node: NodeObject;
  /** The names of the volumes in the node's first report. */
  volumes: readonly string[];
  /** The marker of each volume, by the volume's name. */
  markers: ReadonlyMap<string, Marker>;
  arrival: Arrival;
};

export type Inheritance = Pick<
  Volume,
  | "users"
  | "stale"
  | "lastBackup"
  | "repository"
  | "repositoryId"
  | "dump"
  | "data"
  | "marker"
  | "loss"
  | "isUnproven"
  | "bornAtMs"
  | "preparedBy"
  | "resumed"
>;

export type Adoption = {
  /** The node that the host was before. Absent if the host takes over nothing. */
  formerId?: NodeId;
  /** The fields of the new records, by volume name. */
  inherited: Map<string, Inheritance>;
  /** These actions remove the former records and pin the slots to the new node. */
  actions: StoreAction[];
  /** The slots that are now pinned to the new node, as `<service>.<slot>`. */
  slots: string[];
};

/** Returns the part of a former node's records and slots that a new node takes over. */
export function planAdoption(view: ClusterView, host: NewHost): Adoption {
  const nothing: Adoption = { inherited: new Map(), actions: [], slots: [] };
  const formerId = findFormerNode(view, host);
  if (formerId === undefined) return nothing;
  const former = view.node(formerId);
  const isSameEngine = host.engineId !== "" && former?.engineId === host.engineId;
  // A task of the new node may have created its volume, which then is not the former node's data.
  const mounted = view.tasksByNode(host.node.id).flatMap((task) => volumesOf(task, host.node));
  const present = new Set(host.volumes).difference(new Set(mounted.map(({ name }) => name)));
  const recordOf = (name: string) => view.volume(volumeId({ nodeId: formerId, name }));
  const isMarked = (name: string) => present.has(name) && hasMarkerOf(recordOf(name), host);
  // A replacement host can have volumes of the same names, but nothing has written to them yet.
  const unproven = new Set(isSameEngine ? [] : host.emptyVolumes.filter((name) => !isMarked(name)));
  const proven = present.difference(unproven);
  const isMissing = (name: string) => recordOf(name)?.marker && !host.volumes.includes(name);
  // If its engine or a marker proves the host, the slot's other volumes are lost there, and can be restored in place.
  const pinned = pinnedSlots(view, formerId, host).filter(({ names }) =>
    names.every(
      (name) => present.has(name) || (isMissing(name) && (isSameEngine || names.some(isMarked))),
    ),
  );
  const withData = pinned.filter(({ names }) =>
    names.some((name) => isSameEngine || proven.has(name)),
  );
  const history = usersInHistory(view, formerId);
  const inherited = new Map<string, Inheritance>();
  const actions: StoreAction[] = [];
  // A record that stayed with the former node would have the same hostname, which no command could tell apart.
  const lost = (isSameEngine ? view.volumesByNode(formerId) : []).filter(
    ({ name, stale }) => !stale && isMissing(name),
  );
  const adopted = new Set([
    ...proven,
    ...withData.flatMap(({ names }) => names),
    ...lost.map(({ name }) => name),
  ]);
  for (const record of [...adopted.difference(present)].flatMap((name) => recordOf(name) ?? [])) {
    const { version: ifVersion, createdAtMs: _created, updatedAtMs: _updated, ...fields } = record;
    const copy = { nodeId: host.node.id, name: record.name };
    const age = ageOf(view, record);
    const object = { ...fields, ...age, ...copy, id: volumeId(copy), loss: "missing" } as const;
    actions.push({ type: "remove", table: "volume", id: record.id, ifVersion });
    actions.push({ type: "create", table: "volume", object });
  }
  for (const name of present) {
    const record = recordOf(name);
    if (!adopted.has(name)) continue;
    const users = record?.users.length ? record.users : history.get(name);
    if (!record && !users) continue;
    // Nothing shows any more that the state of a removed node was outdated.
    const isOvertaken =
      !former && (host.markers.get(name)?.data.epoch ?? 0) > (record?.data?.epoch ?? Infinity);
    const { stale, lastBackup, repository, repositoryId, dump, data, marker, loss, isUnproven } =
      (isOvertaken ? undefined : record) ?? {};
    const identity = { ...(data && { data }), ...(marker && { marker }), ...(loss && { loss }) };
    inherited.set(name, {
      users: users ?? [],
      ...(stale && { stale }),
      ...(lastBackup && { lastBackup }),
      ...(repository === undefined ? {} : { repository }),
      ...(repositoryId && { repositoryId }),
      ...(dump && { dump }),
      ...identity,
      ...(isUnproven && { isUnproven }),
      ...(record && ageOf(view, record)),
    });
    if (!record) continue;
    actions.push({ type: "remove", table: "volume", id: record.id, ifVersion: record.version });
  }
  // The inherited records are as outdated as the former node's.
  const isAhead = [...host.markers].some(([name, marker]) => {
    const record = inherited.has(name) && !former ? recordOf(name) : undefined;
    return record && inherited.get(name)?.marker && isOfLaterState(record, marker);
  });
  const { unreportedSinceMs = isAhead ? host.node.createdAtMs : undefined } = former ?? {};
  if (unreportedSinceMs !== undefined && host.markers.size > 0)
    actions.push({ type: "update", table: "node", id: host.node.id, set: { unreportedSinceMs } });
  if (host.arrival.type === "join") actions.push(...cancelRestores(view, formerId, host, adopted));
  const hasTaskData = [...inherited.values()].some(({ users }) => users.length > 0);
  if (!isSameEngine && !hasTaskData && withData.length === 0) {
    return { ...nothing, inherited, actions };
  }
  // A slot without named volumes may keep its data in a bind mount, so it follows the host.
  const moving = [...withData, ...pinned.filter(({ names }) => names.length === 0)];
  actions.push(...pinAll(view, moving, host.node.id));
  actions.push(...retireTasks(view, formerId, inherited));
  if (former && former.status.state !== "down") {
    // Otherwise the replacement tasks would wait until the node's heartbeats time out.
    const message = `replaced by node ${host.node.id}`;
    const status = { ...former.status, state: "down", message } as const;
    actions.push({
      type: "update",
      table: "node",
      id: formerId,
      ifVersion: former.version,
      set: { status },
    });
  }
  const slots = moving.map(
    ({ serviceId, slot }) => `${view.service(serviceId)?.spec.Name}.${slot}`,
  );
  return { formerId, inherited, actions, slots };
}

/** Without these, the new records of an upgrade job's source and target would not show that it has run. */
const ageOf = (view: ClusterView, record: Volume) =>
  hasDataIdentity(view) && {
    bornAtMs: bornAtMsOf(record),
    ...(record.preparedBy && { preparedBy: record.preparedBy }),
    ...(record.resumed && { resumed: record.resumed }),
  };

/** A restore on another node continues without the former node, and would take the slot away from its newer writes. */
function cancelRestores(
  view: ClusterView,
  formerId: NodeId,
  { hostname }: NewHost,
  adopted: ReadonlySet<string>,
): StoreAction[] {
  return view.operations().flatMap(({ id, version, state, details, isCancelled }) => {
    if (state !== "running" || isCancelled) return [];
    if (details.kind !== "restore" || details.newVolume !== undefined) return [];
    const name = details.pending
      .filter(({ sourceId, nodeId }) => sourceId === formerId && nodeId !== formerId)
      .flatMap(({ volumes }) => volumes)
      .find((it) => adopted.has(it));
    if (name === undefined) return [];
    const cancelReason = `host ${hostname} has joined again with volume ${name}: repeat the restore if it is still needed`;
    const set = { isCancelled: true, cancelReason } as const;
    return { type: "update", table: "operation", id, ifVersion: version, set } as const;
  });
}

/** Returns the ID of the node that the host was before, unless there is none or several are equally likely. */
function findFormerNode(view: ClusterView, host: NewHost): NodeId | undefined {
  const { node, hostname, engineId, arrival } = host;
  const namesakes = view
    .nodes()
    .filter(({ id, description }) => id !== node.id && description?.Hostname === hostname);
  // Hosts behind different NAT routers can have the same private address, so the public address must match too.
  const atSameAddress = namesakes.filter(
    ({ id, dataPathAddr, status }) =>
      dataPathAddr === node.dataPathAddr &&
      (arrival.type === "restore" ||
        (status.addr === node.status.addr && !arrival.isConnected(id))),
  );
  // An outdated state cannot know that a node has left.
  const mayHaveLeft = ({ id, unreportedSinceMs }: NodeObject) =>
    arrival.type === "restore"
      ? arrival.formerManagerIds.includes(id)
      : unreportedSinceMs !== undefined && !arrival.isConnected(id) && hasMarker(view, id, host);
  const departed = namesakes.filter((other) => hasLeft(other) || mayHaveLeft(other));
  const removedIds = view
    .volumes()
    .filter((volume) => volume.hostname === hostname && !view.node(volume.nodeId))
    .map(({ nodeId }) => nodeId);
  const idsOf = (nodes: readonly NodeObject[]) => nodes.map(({ id }) => id);
  const sameEngine = [...atSameAddress, ...departed].filter((other) => other.engineId === engineId);
  const groups = [idsOf(sameEngine), idsOf(atSameAddress), [...idsOf(departed), ...removedIds]];
  for (const group of groups) {
    const ids = [...new Set(group)];
    // A host that has rejoined before has several former nodes, of which only the last one still holds anything.
    const holders = ids.length > 1 ? ids.filter((id) => holdsAnything(view, id, host)) : ids;
    // An earlier machine of the same name has left records too, but with other markers.
    const proved = holders.length > 1 ? holders.filter((id) => hasMarker(view, id, host)) : holders;
    if (holders.length > 0) return proved.length === 1 ? proved[0] : undefined;
  }
  return undefined;
}

const hasMarkerOf = (record: Volume | undefined, { markers }: NewHost) =>
  record?.marker !== undefined && record.marker.copy === markers.get(record.name)?.copy;

const hasMarker = (view: ClusterView, nodeId: NodeId, host: NewHost) =>
  view.volumesByNode(nodeId).some((record) => hasMarkerOf(record, host));

function holdsAnything(view: ClusterView, nodeId: NodeId, host: NewHost): boolean {
  const names = new Set(host.volumes);
  return (
    view.volumesByNode(nodeId).some(({ name }) => names.has(name)) ||
    pinnedSlots(view, nodeId, host).length > 0 ||
    [...usersInHistory(view, nodeId).keys()].some((name) => names.has(name))
  );
}

type PinnedSlot = { serviceId: string; slot: number; names: string[] };

/** Returns the slots that are pinned to a former node, with the names that their volumes have on the new node. */
function pinnedSlots(view: ClusterView, formerId: NodeId, host: NewHost): PinnedSlot[] {
  // The new node has no description before its first session, but templates in volume names may need one.
  const description = view.node(formerId)?.description ?? {
    Hostname: host.hostname,
    Platform: { Architecture: "", OS: "" },
    Resources: { NanoCPUs: 0, MemoryBytes: 0 },
    Engine: { EngineVersion: "" },
  };
  const node = { description, ...host.node };
  return view.services().flatMap((service) =>
    Object.entries(isStateful(service.spec) ? (service.slots ?? {}) : {})
      .filter(([, { nodeId }]) => nodeId === formerId)
      .map(([number]) => ({
        serviceId: service.id,
        slot: Number(number),
        names: nextVolumesOf(view, service, Number(number), node).map(({ name }) => name),
      })),
  );
}

function pinAll(view: ClusterView, slots: readonly PinnedSlot[], nodeId: NodeId): StoreAction[] {
  return [...Map.groupBy(slots, ({ serviceId }) => serviceId)].flatMap(([id, group]) => {
    const service = view.service(id);
    const numbers = group.map(({ slot }) => slot);
    return service ? pinSlots(service, numbers, nodeId) : [];
  });
}

/** Ends the former node's tasks, which would otherwise still count as the current users of the volumes. */
function retireTasks(
  view: ClusterView,
  formerId: NodeId,
  inherited: Adoption["inherited"],
): StoreAction[] {
  const former = view.node(formerId);
  return view
    .tasksByNode(formerId)
    .filter((task) => task.desiredState === "running" && !isTaskDead(task.status.state))
    .filter((task) => volumesOf(task, former).some(({ name }) => inherited.has(name)))
    .map(suspendTask);
}

/** Finds the slots that last ran on the node, by volume name. A node of version 0.2.0 has no volume records. */
function usersInHistory(view: ClusterView, nodeId: NodeId): Map<string, VolumeUser[]> {
  const users = new Map<string, VolumeUser[]>();
  for (const serviceId of new Set(view.tasksByNode(nodeId).map((task) => task.serviceId))) {
    for (const tasks of Map.groupBy(view.tasksByService(serviceId), slotKeyOf).values()) {
      const task = lastStarted(view, tasks);
      if (task?.nodeId !== nodeId) continue;
      for (const name of new Set(volumesOf(task, view.node(nodeId)).map((mount) => mount.name))) {
        const list = users.getOrInsert(name, []);
        if (list.length === VOLUME_USERS_MAX) continue;
        list.push({ serviceName: task.serviceName, slot: task.slot });
      }
    }
  }
  return users;
}
