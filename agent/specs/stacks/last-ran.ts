/** Keeps the manual changes and replica counts with which a revision ran, so that a user's rollback returns to them. */
import { imageVolumePaths } from "../../../core/objects/local-data.ts";
import { replicasOf } from "../../../core/objects/service.ts";
import type { RanService, StackRevision, Supervision } from "../../../core/objects/stack.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { mountingPaths } from "./image-volumes.ts";

/** Adds `ran` to the revision that it describes, without what the revision says anyway. */
export function withLastRan(
  view: ClusterView,
  revision: StackRevision,
  ran: Supervision["ran"],
): StackRevision {
  if (ran?.revision !== revision.number) return revision;
  const entries = revision.model.services.flatMap((spec) => {
    const { replicas = 1, changes, held } = ran.services[spec.Name] ?? {};
    const facts: RanService = {
      ...(replicas !== 1 && replicas !== replicasOf(spec) && { replicas }),
      ...(changes && { changes: withNetworkNames(view, changes) }),
      ...(held && { held }),
    };
    return Object.keys(facts).length > 0 ? [[spec.Name, facts] as const] : [];
  });
  const { lastRan: _earlier, ...rest } = revision;
  return entries.length > 0 ? { ...rest, lastRan: Object.fromEntries(entries) } : rest;
}

/** A rollback may have to create a network again, which then has another ID. */
function withNetworkNames(view: ClusterView, changes: NonNullable<RanService["changes"]>) {
  const Networks = changes.TaskTemplate.Networks?.map((it) => ({
    ...it,
    Target: view.network(it.Target)?.spec.Name ?? it.Target,
  }));
  return { ...changes, TaskTemplate: { ...changes.TaskTemplate, ...(Networks && { Networks }) } };
}

/** Returns the revision with its manual changes as a part of the model, and the names of the changed services. */
export function withChanges(revision: StackRevision): { revision: StackRevision; names: string[] } {
  const { model, lastRan = {} } = revision;
  const images = { ...revision.images };
  const names: string[] = [];
  const services = model.services.map((spec) => {
    const { changes } = lastRan[spec.Name] ?? {};
    if (!changes) return spec;
    names.push(spec.Name);
    images[spec.Name] = changes.TaskTemplate.ContainerSpec.Image;
    const kept = imageVolumePaths(spec.TaskTemplate);
    return mountingPaths({ ...spec, ...changes }, kept, model.services);
  });
  return { revision: { ...revision, images, model: { ...model, services } }, names };
}
