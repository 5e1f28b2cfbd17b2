/** Finds the volumes that a node must keep a prune from deleting while no task runs on them. */
import type { NodeId } from "../ids.ts";
import { REPOSITORY_LABEL } from "../objects/backup-labels.ts";
import { isStandInName, localVolumeMounts } from "../objects/local-data.ts";
import { activeSpecsOf, isJob, type Service } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import type { Volume } from "../objects/volume.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { activeVolumesOf } from "./task-volumes.ts";

function isGuarding(service: Service | undefined): boolean {
  if (!service || isJob(service.spec)) return false;
  return isStateful(service.spec) || service.spec.Labels?.[REPOSITORY_LABEL] !== undefined;
}

/** A prune skips the volumes that have a `device`, and cannot delete those of the pool. */
function isAtRisk({ hasDevice, poolGroup, loss, isAbsent, stale, users }: Volume): boolean {
  if (hasDevice || poolGroup !== undefined || loss === "missing" || isAbsent) return false;
  if (stale) return stale.reason === "incomplete";
  return users.length === 0 || users.some(({ isAccepted }) => !isAccepted);
}

function mountedBy(services: readonly Service[]) {
  const namesOf = (service: Service) =>
    activeSpecsOf(service).flatMap((it) => localVolumeMounts(it.TaskTemplate).map((m) => m.name));
  return {
    names: new Set(services.flatMap(namesOf)),
    templated: services.filter((it) => namesOf(it).some((name) => name.includes("{{"))),
  };
}

/**
 * Returns a function that gives a node's `NodeSettings.guardedVolumes`, until the view changes. The specs decide, and
 * not the tasks, because a node has none of a slot that waits, is scaled to 0 or has been renamed.
 */
export function guardedVolumesIn(view: ClusterView): (nodeId: NodeId) => string[] {
  let mounted: ReturnType<typeof mountedBy> | undefined;
  const isNeeded = ({ nodeId, name, users }: Volume) => {
    mounted ??= mountedBy(view.services().filter(isGuarding));
    if (mounted.names.has(name)) return true;
    const suffix = Number(/-(\d+)$/.exec(name)?.[1] ?? 0);
    const slots = [...new Set([0, suffix, ...users.map(({ slot }) => slot)])];
    // The spec may not name the volume that stands in for an image's.
    const owner = name.slice(0, name.lastIndexOf("_"));
    if (isStandInName(name, owner, suffix) && isGuarding(view.serviceByName(owner))) return true;
    const mounts = (service: Service, slot: number) =>
      activeVolumesOf(service, slot, view.node(nodeId)).some((it) => it.name === name);
    return (
      users.some((it) => it.unmountedBy && isGuarding(view.serviceByName(it.serviceName))) ||
      mounted.templated.some((service) => slots.some((slot) => mounts(service, slot)))
    );
  };
  return (nodeId) =>
    (hasDataIdentity(view) ? view.volumesByNode(nodeId) : [])
      .filter((copy) => isAtRisk(copy) && isNeeded(copy))
      .map(({ name }) => name)
      .sort();
}
