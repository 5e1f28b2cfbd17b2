/** Keeps a rollback, which names no volume, from switching a service to other data. */
import { refusal } from "../../../core/errors.ts";
import { writtenDataOf } from "../../../core/objects/local-data.ts";
import { isJob, type ServiceSpec } from "../../../core/objects/service.ts";
import type { StackRevision } from "../../../core/objects/stack.ts";
import { dataInUse } from "../../../core/orchestrator/spec-change.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";

type Use = readonly [service: string, data: readonly string[]];

/**
 * Checks an automatic rollback. It may leave only the data that the failed deployment itself has brought into use.
 * @throws {ClusterError} if the actions would leave any other data behind.
 */
export function refuseOtherData(
  view: ClusterView,
  { model, supervision }: StackRevision,
  actions: readonly StoreAction[],
): void {
  const declared = new Set(model.services.flatMap(writtenDataOf));
  const manual = model.services
    .flatMap(({ Name }) => view.serviceByName(Name) ?? [])
    .filter(({ spec }) => !isJob(spec))
    .map((it): Use => [it.spec.Name, dataInUse(view, it).filter((name) => !declared.has(name))]);
  const uses = [...Object.entries(supervision?.ran?.data ?? {}), ...manual];
  const problem = findLeft(specsAfter(view, actions), uses);
  if (problem !== undefined) throw refusal(problem);
}

/** Describes the data that a manual rollback would leave. A removed service counts only if other data replaces it. */
export function dataSwitchOf(
  view: ClusterView,
  actions: readonly StoreAction[],
): string | undefined {
  const after = specsAfter(view, actions);
  const live = view.services().filter(({ spec }) => !isJob(spec));
  const known = new Set(view.services().flatMap(({ spec }) => writtenDataOf(spec)));
  const addsData = [...after.values()].flatMap(writtenDataOf).some((name) => !known.has(name));
  const touched = new Set(actions.flatMap((action) => ("id" in action ? action.id : [])));
  const uses = live
    .filter(({ id, spec }) => touched.has(id) && (addsData || after.has(spec.Name)))
    .map((it): Use => [it.spec.Name, dataInUse(view, it)]);
  return findLeft(after, uses);
}

function specsAfter(view: ClusterView, actions: readonly StoreAction[]): Map<string, ServiceSpec> {
  const after = new Map(view.services().map(({ id, spec }) => [id, spec]));
  for (const action of actions) {
    if (action.type === "task-status" || action.table !== "service") continue;
    if (action.type === "remove") after.delete(action.id);
    else if (action.type === "create") after.set(action.object.id, action.object.spec);
    else if (action.set.spec) after.set(action.id, action.set.spec);
  }
  return new Map(after.values().map((spec) => [spec.Name, spec]));
}

function findLeft(
  specs: ReadonlyMap<string, ServiceSpec>,
  uses: readonly Use[],
): string | undefined {
  for (const [service, names] of uses) {
    // The rollback may undo a rename, after which another service has the data.
    const own = specs.get(service);
    const kept = (own ? [own] : [...specs.values()]).flatMap(writtenDataOf);
    const left = names.find((name) => !kept.includes(name));
    if (left === undefined) continue;
    const kind = left.startsWith("/") ? "directory" : "volume";
    return `service ${service} would lose sight of its data in ${kind} ${left}`;
  }
  return undefined;
}
