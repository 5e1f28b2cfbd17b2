/** Refuses to run a service on one volume with its former self, which a rename of it or of its project has left. */
import { refusal } from "../../../core/errors.ts";
import { mountSourcesOf } from "../../../core/objects/mount-sources.ts";
import {
  allowingCommand,
  isJob,
  replicasOf,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { isStateful, ownDirectoriesOf } from "../../../core/objects/stateful.ts";
import { isReplacedBy, mayHaveTakenOver, type Sender } from "../../../core/scheduler/takeover.ts";
import type { StoreAction, WritersCondition } from "../../../core/store/action.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import {
  canMeet,
  commonStorage,
  imageOf,
  renamedVolume,
  runsSameProgram,
  writtenBy,
  writtenText,
} from "../../../core/placement/written-storage.ts";
import type { Draft, StackDeployment } from "./plan-draft.ts";
import {
  hasCommonPath,
  isForeignTwin,
  keepsToData,
  keyOf,
} from "../../../core/placement/foreign-twins.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import { stackOf } from "../../../core/placement/host-directories.ts";

/** Returns the volumes that the service begins to write to, because it is new, gains them or scales up from 0. */
function addedVolumes(before: ClusterView, spec: ServiceSpec): string[] {
  const old = before.serviceByName(spec.Name)?.spec;
  if (!old) return writtenBy(spec);
  const known = replicasOf(old) === 0 && replicasOf(spec) !== 0 ? [] : writtenBy(old);
  return writtenBy(spec).filter((it) => !known.includes(it));
}

/**
 * Returns the condition under which the checks of `spec` against other writers still hold. Another request may be
 * committed first, on any manager. A `docker stack deploy` must also see those that begin to wait for its service.
 */
export function guardingWriters(
  view: ClusterView,
  spec: ServiceSpec,
  { deploymentId, isByHand }: Sender = {},
): WritersCondition {
  const stack = deploymentId !== undefined && !isByHand ? stackOf(spec) : undefined;
  const volumes = stack === undefined ? addedVolumes(view, spec) : writtenBy(spec);
  if (volumes.length === 0 || isJob(spec) || !hasDataIdentity(view)) return {};
  const sources = [...new Set([...volumes, ...mountSourcesOf(spec.TaskTemplate)])];
  return { ifWriters: { version: view.index, sources, ...(stack !== undefined && { stack }) } };
}

/** Adds that condition to an action of a plan. */
export function withWritersGuard(before: ClusterView, action: StoreAction): StoreAction {
  if ((action.type !== "create" && action.type !== "update") || action.table !== "service")
    return action;
  const { spec } = action.type === "create" ? action.object : action.set;
  return spec ? { ...action, ...guardingWriters(before, spec) } : action;
}

/**
 * Reports whether an edit of the files has put `spec` in the place of `old`, whatever each of them runs. Files that ask
 * for a shared volume list both, or are others than those that had `old`.
 */
function isReplacement(
  view: ClusterView,
  { name, files, unselected = [], rollbackOf }: StackDeployment,
  spec: ServiceSpec,
  old: ServiceSpec,
): boolean {
  if (rollbackOf !== undefined || unselected.includes(old.Name)) return false;
  if (isJob(spec) || isJob(old)) return false;
  const last = view
    .stackByName(name)
    ?.revisions.findLast(({ model }) => model.services.some(({ Name }) => Name === old.Name));
  return (
    last?.files.every((file) => files.some((it) => it.name === file.name)) === true &&
    [spec, old].some(keepsToData)
  );
}

/** Like `isReplacement`, for a service of `docker stack deploy`. No revision tells which files have had that. */
function mayReplaceAdopted(
  view: ClusterView,
  { name, unselected = [], rollbackOf }: StackDeployment,
  spec: ServiceSpec,
  old: ServiceSpec,
): boolean {
  if (rollbackOf !== undefined || unselected.includes(old.Name) || [spec, old].some(isJob))
    return false;
  const { revisions = [] } = view.stackByName(name) ?? {};
  if (revisions.some(({ model }) => model.services.some(({ Name }) => Name === old.Name)))
    return false;
  const mayHaveExpired = (revisions.at(-1)?.number ?? 0) > revisions.length;
  if (mayHaveExpired && view.serviceByName(old.Name)?.sentBy === undefined) return false;
  const count = [spec, old].filter(isStateful).length;
  return count === 2 || (count === 1 && imageOf(spec) === imageOf(old));
}

/** Reports whether an older file brings back a service that `kept` has replaced. */
function isFormerName(view: ClusterView, spec: ServiceSpec, kept: ServiceSpec): boolean {
  const [service, other] = [spec, kept].map(({ Name }) => view.serviceByName(Name));
  if (!other || isJob(spec) || isJob(kept) || ![spec, kept].some(isStateful)) return false;
  if (service) return replicasOf(service.spec) === 0 && isReplacedBy(view, service, other);
  // Another file's service that merely shares the volume may have been removed too.
  const isUser = (name: string) =>
    view.volumesByName(name).some(({ users }) => users.some((it) => it.serviceName === spec.Name));
  return (
    imageOf(spec) === imageOf(kept) &&
    hasCommonPath(spec, kept) &&
    mayHaveTakenOver(view, { id: "", spec }, other) &&
    commonStorage(view, spec, kept).some(isUser)
  );
}

/**
 * Checks the deployment's services against those that it keeps although its files do not have them, and against those
 * of other stacks.
 * @throws {ClusterError} if a service would begin to write to one volume with its former self.
 */
export function refuseTwins({ deployment, scratch, stack }: Draft, before: ClusterView): void {
  const { services } = deployment.model;
  const kept = servicesOfStack(scratch.view, stack)
    .map(({ spec }) => spec)
    .filter((spec) => !services.some(({ Name }) => Name === spec.Name));
  for (const declared of services) {
    // A rollback restores manual changes too, which may name other volumes.
    const spec = scratch.view.serviceByName(declared.Name)?.spec ?? declared;
    refuseForeignTwin(before, spec);
    const isNew = !before.serviceByName(spec.Name);
    const added = kept.length > 0 ? addedVolumes(before, spec) : [];
    for (const old of kept) {
      const renamed = isNew && renamedVolume(old, spec);
      const isAdopted = mayReplaceAdopted(before, deployment, spec, old);
      const isAlike = isAdopted && imageOf(spec) === imageOf(old);
      if (renamed && (isAlike || isReplacement(before, deployment, spec, old)))
        throw refusal(
          `service ${spec.Name} would start without volume ${renamed.name} of ${old.Name}, which the Compose files no longer have: mount that volume by name and remove ${old.Name}, or list both services in the files`,
        );
      // Nobody reviews the plan of an automatic rollback.
      const isUnasked = isNew && deployment.rollbackOf !== undefined;
      const common = isUnasked && !isJob(old) && !isJob(spec) ? ownDirectoriesOf(old) : [];
      const name = [...commonStorage(before, spec, old), ...common].find((it) =>
        added.includes(it),
      );
      if (name === undefined || (!isNew && (isJob(old) || replicasOf(old) === 0))) continue;
      const isTwin = isUnasked || runsSameProgram(spec, old);
      const isReplaced =
        replicasOf(old) !== 0 &&
        (isReplacement(before, deployment, spec, old) ||
          isAdopted ||
          isFormerName(before, spec, old)) &&
        canMeet(before, [spec, old]);
      if (isTwin || isReplaced)
        throw refusal(
          `service ${spec.Name} would write to ${writtenText(name)} at the same time as ${old.Name}, which the Compose files do not have: remove ${old.Name} first, or list both services in the files`,
        );
    }
  }
}

/**
 * Checks a service against those of other stacks, or of none. A project gets another stack's name with its
 * directory, while a volume that is external or has a `name` stays the same.
 * @throws {ClusterError} if it would begin to write to one volume with its former self, and either is stateful.
 */
export function refuseForeignTwin(view: ClusterView, spec: ServiceSpec): void {
  if (isJob(spec) || replicasOf(spec) === 0) return;
  const added = addedVolumes(view, spec);
  for (const service of added.length > 0 ? view.services() : []) {
    if (!isForeignTwin(view, spec, service)) continue;
    const [other, stack] = [service.spec, stackOf(service.spec)];
    const name = commonStorage(view, spec, other).find((it) => added.includes(it));
    if (name === undefined || !canMeet(view, [spec, other])) continue;
    const reader = name.startsWith("/") ? ", or mount that path read-only" : "";
    // Deployed as that stack, a project of backup tools would prune the database.
    const isRenamed = keyOf(other) === keyOf(spec) || runsSameProgram(other, spec);
    const fix = !isRenamed
      ? `mount it read-only if it only reads there, or remove ${other.Name} first if it replaces that`
      : stack === undefined || stackOf(spec) === undefined
        ? `remove ${other.Name} first`
        : `deploy it as stack ${stack}, or remove that stack first`;
    throw refusal(
      `service ${spec.Name} would write to ${writtenText(name)} at the same time as ${other.Name}: ${fix}. If both should run, allow that (${allowingCommand(spec.Name, service)})${isRenamed ? reader : ""}`,
    );
  }
}
