/** Collects changes to volume records, so that several steps can change one record in a single proposal. */
import type { NodeId } from "../ids.ts";
import { isJob } from "../objects/service.ts";
import {
  bornAtMsOf,
  type DataRef,
  isSameSlot,
  type Volume,
  type VolumeCopy,
  volumeId,
  type VolumeUser,
} from "../objects/volume.ts";
import type { Draft, StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { isMounting } from "./task-volumes.ts";

export type VolumeRecord = Draft<"volume">;
/** A field that is undefined is removed. */
export type VolumeChange = {
  [Field in Exclude<keyof VolumeRecord, "id" | keyof VolumeCopy>]?: VolumeRecord[Field] | undefined;
};

export type VolumeEdits = {
  /** Returns the record with the changes so far. */
  get(copy: VolumeCopy): VolumeRecord | undefined;
  /** Returns all copies of a name, with the changes so far. */
  copies(name: string): VolumeRecord[];
  /** Changes a record, or creates it. */
  set(copy: VolumeCopy, change: VolumeChange): VolumeRecord;
  /** Gives the copy an epoch above that of every other copy of its name, that of its marker, and `floor`. */
  setData(copy: VolumeCopy, id: string, floor?: number): DataRef;
  /** Each update names the record's version, so propose the actions in mode `all`. */
  actions(): StoreAction[];
};

/** Returns the fields of a record that no report has made. */
export const unlisted = (view: ClusterView) =>
  hasDataIdentity(view) ? { isUnlisted: true as const } : {};

/** Starts a set of changes. It is valid while the view does not change. */
export function editVolumes(view: ClusterView): VolumeEdits {
  const edited = new Map<string, { stored: Volume | undefined; record: VolumeRecord }>();
  const get = (copy: VolumeCopy) =>
    edited.get(volumeId(copy))?.record ?? view.volume(volumeId(copy));
  const copies = (name: string) => {
    const changed = [...edited.values()].flatMap(({ record }) =>
      record.name === name ? record : [],
    );
    return [...view.volumesByName(name).filter(({ id }) => !edited.has(id)), ...changed];
  };
  const hostnameOf = (nodeId: NodeId) => view.node(nodeId)?.description?.Hostname ?? nodeId;
  const set = ({ nodeId, name }: VolumeCopy, change: VolumeChange) => {
    const id = volumeId({ nodeId, name });
    const stored = view.volume(id);
    const before = edited.get(id)?.record ??
      stored ?? { id, nodeId, name, hostname: hostnameOf(nodeId), users: [], ...unlisted(view) };
    const fields = Object.entries({ ...before, ...change }).filter(([, it]) => it !== undefined);
    // The cast is safe as long as a change removes only optional fields.
    const record = Object.fromEntries(fields) as VolumeRecord;
    edited.set(id, { stored, record });
    return record;
  };
  return {
    get,
    copies,
    set,
    setData: (copy, id, floor = 0) => {
      const epochs = copies(copy.name).map(({ data }) => data?.epoch ?? 0);
      const data = { id, epoch: Math.max(floor, get(copy)?.marker?.epoch ?? 0, ...epochs) + 1 };
      set(copy, { data });
      return data;
    },
    actions: () =>
      [...edited.values()].flatMap(({ stored, record }): StoreAction[] => {
        if (!stored) return [{ type: "create", table: "volume", object: record }];
        const old = new Map(Object.entries(stored));
        const changed = Object.entries(record).filter(
          ([field, value]) => JSON.stringify(old.get(field)) !== JSON.stringify(value),
        );
        const unset = [...old.keys()].filter((field) => !(field in record));
        if (changed.length + unset.length === 0) return [];
        const { id, version: ifVersion } = stored;
        const set = Object.fromEntries(changed);
        return [{ type: "update", table: "volume", id, ifVersion, set, unset }];
      }),
  };
}

/**
 * Reports whether an entry may be a former name of the slot: its service no longer mounts the volume, or has been
 * created again and still waits to take the volume back.
 */
export function isFormerName(
  view: ClusterView,
  entry: VolumeUser,
  { serviceName, slot }: VolumeUser,
  copy: VolumeCopy,
): boolean {
  if (entry.slot !== slot) return false;
  const service = view.serviceByName(entry.serviceName);
  if (!service || !isMounting(view, entry, copy)) return true;
  const presentId = view.serviceByName(serviceName)?.id;
  return (
    (service.takeovers ?? []).some(({ serviceId }) => serviceId === presentId) &&
    !view.tasksByService(service.id).some(({ nodeId }) => nodeId !== undefined)
  );
}

/** Records that a slot has left the copy. So have its former names, which would find it after a rename back. */
export function leaveCopy(
  view: ClusterView,
  edits: VolumeEdits,
  copy: VolumeCopy,
  left: VolumeUser & { hasLeft: true },
): void {
  const { users = [] } = edits.get(copy) ?? {};
  const self = users.find((it) => isSameSlot(it, left));
  if (!self) return;
  // A service that has stayed when the slot left is no former name of it.
  const spec = view.serviceByName(left.serviceName)?.spec;
  // Nor does a job that has strayed take the data of a database's former name along.
  const hasStayed = (it: VolumeUser) => (self.hasLeft ?? (spec && isJob(spec))) && !it.hasLeft;
  const leave = (it: VolumeUser) =>
    isSameSlot(it, left) || (isFormerName(view, it, left, copy) && !hasStayed(it))
      ? { ...left, serviceName: it.serviceName, ...(it.isReader && { isReader: it.isReader }) }
      : it;
  edits.set(copy, { users: users.map(leave) });
}

/** Returns the fields that say how old a volume is, and who has prepared it, for the copy that continues it. */
export function originOf(view: ClusterView, source: VolumeCopy): VolumeChange {
  const record = hasDataIdentity(view) ? view.volume(volumeId(source)) : undefined;
  return record
    ? { bornAtMs: bornAtMsOf(record), preparedBy: record.preparedBy, resumed: record.resumed }
    : {};
}
