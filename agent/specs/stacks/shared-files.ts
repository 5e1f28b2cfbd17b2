/** Keeps the project files in a volume at the stack's revision, although each task merges those of its own spec. */
import { refusal } from "../../../core/errors.ts";
import { bundleOf, ON_CONFLICT_LABEL } from "../../../core/objects/project-files.ts";
import { isJob, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { PROJECT_PATH_LABEL, STACK_LABEL, type Stack } from "../../../core/objects/stack.ts";
import { isTaskAlive } from "../../../core/objects/task.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import { isOutdated } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { Draft } from "./plan-draft.ts";
import { mountsOf } from "./mounts.ts";

/** Returns the service's volumes that stand for a path of the project. */
export function projectVolumesOf(spec: ServiceSpec) {
  return mountsOf(spec).flatMap((mount) => {
    const { Labels, Subpath } = mount.VolumeOptions ?? {};
    const path = Labels?.[PROJECT_PATH_LABEL];
    if (path === undefined) return [];
    const policy = Labels?.[ON_CONFLICT_LABEL];
    const isFile = Subpath !== undefined;
    const { Source: name = "", Target: target = "", ReadOnly } = mount;
    return { name, path, target, bundle: bundleOf(mount), isFile, isWritable: !ReadOnly, policy };
  });
}

/**
 * Call before the services are planned.
 * @throws {ClusterError} if a volume would change between a file and a directory, or a kept service has other files.
 */
export function checkProjectVolumes({ scratch, deployment, stack }: Draft): void {
  const { model, prune, repeats } = deployment;
  const wanted = new Map(model.services.flatMap(projectVolumesOf).map((it) => [it.name, it]));
  if (wanted.size === 0 || repeats !== undefined) return;
  const listed = new Set(model.services.map(({ Name }) => Name));
  for (const { spec } of servicesOfStack(scratch.view, stack)) {
    for (const { name, path, bundle, isFile } of projectVolumesOf(spec)) {
      const next = wanted.get(name);
      if (next && next.isFile !== isFile)
        throw refusal(
          `service ${spec.Name} would lose sight of its data in ${path}, which is no longer a ${isFile ? "file" : "directory"}: create it again, or mount another path`,
        );
      if (next && bundle !== next.bundle && !prune && !listed.has(spec.Name))
        throw refusal(
          `service ${spec.Name} would be kept with the former files of ${path}, and bring them back at its next start: deploy it too, or remove it`,
        );
    }
  }
}

/** Warns of a deployment that a node takes for a rollback, such as that of a `git revert`: it sees only the bundles. */
export function warnOfReturns({ deployment, warnings }: Draft, stack: Stack | undefined): void {
  const { model, repeats } = deployment;
  if (!stack || repeats !== undefined) return;
  const wanted = new Map(model.services.flatMap(projectVolumesOf).map((it) => [it.name, it]));
  const history = stack.revisions.flatMap((it) => it.model.services.flatMap(projectVolumesOf));
  for (const { name, path, bundle, policy } of wanted.values()) {
    if (bundle === undefined || policy !== undefined) continue;
    const versions = history.filter((it) => it.name === name && it.bundle !== undefined);
    // Follows `previousId` in the node's record of the merges.
    let current: string | undefined;
    let previous: string | undefined;
    for (const { bundle: next } of versions)
      if (next !== current) [previous, current] = [next === previous ? undefined : current, next];
    if (bundle !== previous) continue;
    const result =
      versions.at(-1)?.policy === "replace" ? "is overwritten" : "keeps the service's version";
    warnings.push(
      `${path} returns to its previous files, so as in a rollback, a file that a service has also changed ${result}: to choose, set ${ON_CONFLICT_LABEL} to replace or keep under deploy.labels`,
    );
  }
}

/** Reports whether a rollback must restart the service, because no other task would take the volume's files back. */
export function keepsNewerFiles(
  view: ClusterView,
  stack: Stack,
  service: Service,
  restored: readonly ServiceSpec[],
): boolean {
  const tasks = view.tasksByService(service.id).filter(isTaskAlive);
  if (isJob(service.spec) || tasks.some((task) => isOutdated(service, task))) return false;
  const undone = (stack.revisions.at(-1)?.model.services ?? [])
    .filter((it) => isJob(it) || !restored.some(({ Name }) => Name === it.Name))
    .flatMap(projectVolumesOf);
  return projectVolumesOf(service.spec).some(({ name, bundle }) =>
    undone.some((it) => it.name === name && it.bundle !== bundle),
  );
}

/** @throws {ClusterError} if the rollback of one service would take back the files that another one uses. */
export function refuseSharedFiles(view: ClusterView, service: Service, to: ServiceSpec): void {
  const current = projectVolumesOf(service.spec);
  for (const { name, path, bundle } of projectVolumesOf(to)) {
    if (bundle === undefined || current.some((it) => it.name === name && it.bundle === bundle))
      continue;
    const other = view
      .services()
      .find(
        ({ id, spec }) =>
          id !== service.id &&
          !isJob(spec) &&
          projectVolumesOf(spec).some((it) => it.name === name && it.bundle !== bundle),
      );
    if (other)
      throw refusal(
        `service ${to.Name} would bring back the former files of ${path}, which service ${other.spec.Name} also uses: roll back both with "shoal stack rollback ${to.Labels?.[STACK_LABEL]}"`,
      );
  }
}
