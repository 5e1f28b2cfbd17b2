/**
 * Finds the services that have to run on one node, because local volumes connect them. Two services that share no
 * volume are connected too if a third mounts a volume of each.
 */
import { localVolumeMounts, tmpfsVolumeMounts } from "../objects/local-data.ts";
import { replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import type { ClusterView } from "../store/view.ts";
import { mustSpread } from "../volumes/readers.ts";

/** Bounds the work for one task. A group this large has outgrown one node anyway. */
const GROUP_SIZE_MAX = 100;

/** Returns the mounts that can connect services. A device may be shared storage, and a template names many volumes. */
export const connectingMounts = (spec: ServiceSpec) =>
  isOnEachNode(spec) ? [] : ownNodeMounts(spec);

export const isOnEachNode = ({ Mode }: ServiceSpec) =>
  (Mode.Global ?? Mode.GlobalJob) !== undefined;

export function ownNodeMounts({ TaskTemplate }: ServiceSpec) {
  return [...localVolumeMounts(TaskTemplate), ...tmpfsVolumeMounts(TaskTemplate)].filter(
    ({ name, device }) => !device && !name.includes("{{"),
  );
}

/** Reports whether all of the service's tasks can be on one node without giving up its spread. */
export const isSingle = (spec: ServiceSpec) => (replicasOf(spec) ?? 1) <= 1;

/**
 * Reports whether new replicas of a Compose project's service give up their spread, because elsewhere they would find
 * nothing to read. They do if they only read, and if the writers among `others` have one replica each.
 */
export function followsWriter({ spec }: Service, others: readonly Service[]): boolean {
  if (isSingle(spec) || mustSpread(spec)) return false;
  if (localVolumeMounts(spec.TaskTemplate).some(({ isWritable }) => isWritable)) return false;
  const names = new Set(connectingMounts(spec).map(({ name }) => name));
  const writers = others.filter((other) =>
    connectingMounts(other.spec).some(({ name, isWritable }) => isWritable && names.has(name)),
  );
  return writers.length > 0 && writers.every((it) => isSingle(it.spec));
}

/** Returns a lookup of the other services of a service's group. It is valid while the view does not change. */
export function findConnected(view: Pick<ClusterView, "services">) {
  let users: Map<string, Service[]> | undefined;
  const usersOf = (name: string) => {
    if (!users) {
      users = new Map();
      for (const service of view.services())
        for (const mount of connectingMounts(service.spec))
          users.getOrInsert(mount.name, []).push(service);
    }
    return users.get(name) ?? [];
  };
  return (first: Service): Service[] => {
    const group = new Map([[first.id, first]]);
    const seen = new Set<string>();
    // A map's iteration also visits the entries that are added meanwhile.
    for (const { spec } of group.values()) {
      for (const { name } of connectingMounts(spec).filter((it) => !seen.has(it.name))) {
        seen.add(name);
        for (const other of usersOf(name).slice(0, GROUP_SIZE_MAX - group.size))
          group.set(other.id, other);
      }
    }
    return [...group.values()].slice(1);
  };
}
