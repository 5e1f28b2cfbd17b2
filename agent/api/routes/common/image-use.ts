/** Keeps a cluster image from being removed while a request puts it into a service's spec. */
import { referencesOf } from "../../../../core/objects/project-files.ts";
import { parseClusterReference } from "../../../../core/objects/image.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { UnixMs } from "../../../../core/ids.ts";

/**
 * Returns an update of every cluster image that the actions use, for the same proposal. If a removal is applied first,
 * the update fails, and the proposal with it. If the update is applied first, the removal has an outdated version.
 */
export function imageUseActions(actions: readonly StoreAction[], usedAtMs: UnixMs): StoreAction[] {
  const ids = actions.flatMap((action) => {
    if (action.type === "task-status" || action.type === "remove" || action.table !== "service")
      return [];
    const spec = action.type === "create" ? action.object.spec : action.set.spec;
    const references = spec ? referencesOf(spec.TaskTemplate.ContainerSpec) : [];
    return references.flatMap((reference) => parseClusterReference(reference)?.id ?? []);
  });
  return [...new Set(ids)].map((id) => ({ type: "update", table: "image", id, set: { usedAtMs } }));
}
