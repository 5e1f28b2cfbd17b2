/**
 * Decides about the files in a project's anonymous volume when a deployment stops mounting one. They go with their
 * task, so a user who wants to keep them names the volume, and that step must not delete them.
 */
import { refusal } from "../../../core/errors.ts";
import {
  localVolumeMounts,
  TAKEOVER_LABEL,
  takeoverMounts,
  type WritableMount,
  writableMountsOf,
  type Mount,
} from "../../../core/objects/local-data.ts";
import { LEAVE_LABEL } from "../../../core/objects/project-files.ts";
import { isJob, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { isTaskAlive, type Task, type TaskSpec } from "../../../core/objects/task.ts";
import { nodeFit } from "../../../core/placement/node-fit.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { volumesOf } from "../../../core/volumes/task-volumes.ts";
import { withOwnData } from "./compose/project-defaults.ts";
import { nodeWithoutTakeover } from "./image-volumes.ts";
import { mountsOf, pathOf, withMounts } from "./mounts.ts";
import type { StackDeployment } from "./plan-draft.ts";

/** Returns the paths at which the spec mounts an anonymous volume. */
export const anonymousPaths = (spec: TaskSpec) =>
  writableMountsOf(spec).flatMap(({ kind, target }) =>
    kind === "anonymous" ? pathOf(target) : [],
  );

/**
 * Returns the deployment with TAKEOVER_LABEL on the mounts into which such files move. Call after withImageVolumes().
 * @throws {ClusterError} if a new mount could be meant to keep the files but cannot, unless a label accepts the loss.
 */
export function withAnonymousData(
  view: ClusterView,
  deployment: StackDeployment,
  warnings: string[],
): StackDeployment {
  const { model, repeats, rollbackOf } = deployment;
  if (rollbackOf !== undefined) {
    const services = model.services.map((it) => keepingTakeovers(view, it, model.services));
    return { ...deployment, model: { ...model, services } };
  }
  if (!model.keepsReplicas || repeats !== undefined) return deployment;
  const accepted = model.services.flatMap(({ Labels }) => Labels?.[LEAVE_LABEL]?.split(",") ?? []);
  const services = model.services.map((spec) => {
    const before = view.serviceByName(spec.Name);
    if (!before || isJob(before.spec)) return spec;
    // After a failed update, a task has other mounts than its service.
    const tasks = view
      .tasksByService(before.id)
      .filter((it) => isTaskAlive(it) && it.status.state === "running");
    const left = new Set(tasks.flatMap((it) => anonymousPaths(it.spec))).difference(
      new Set(anonymousPaths(spec.TaskTemplate)),
    );
    const gained = writableMountsOf(spec.TaskTemplate).filter(
      ({ kind, target }) =>
        kind !== "anonymous" &&
        tasks.some((task) =>
          writableMountsOf(task.spec).every(
            (it) => it.kind === "anonymous" || it.target !== target,
          ),
        ),
    );
    // Removing the label of an earlier takeover would replace the task.
    const taking = mountsOf(before.spec).flatMap(({ Target, VolumeOptions }) =>
      VolumeOptions?.Labels?.[TAKEOVER_LABEL] && !left.has(pathOf(Target)) ? pathOf(Target) : [],
    );
    for (const path of left) {
      const files = `the files in its anonymous volume at ${path}`;
      const id = `${spec.Name}:${path}`;
      if (gained.length === 0 || accepted.includes(id)) {
        warnings.push(`service ${spec.Name}: this deployment discards ${files}`);
        continue;
      }
      const mount = gained.find(({ target }) => pathOf(target) === path);
      const obstacle = mount
        ? findObstacle(view, { ...before, spec }, tasks, mount, model.services)
        : "no volume is mounted at that path";
      if (obstacle !== undefined)
        throw refusal(
          `service ${spec.Name} would discard ${files}, because ${obstacle}. If nothing there is needed, or you have copied it ("shoal help compose"), ${hasDataIdentity(view) ? `add ${id} to ${LEAVE_LABEL} under deploy.labels for this deployment` : "scale the service to 0 first"}`,
        );
      warnings.push(`service ${spec.Name}: ${files} move into the volume that replaces it`);
      taking.push(path);
    }
    return taking.length > 0 ? withTakeovers(spec, taking) : spec;
  });
  return { ...deployment, model: { ...model, services } };
}

/** Says why the node cannot rename the anonymous volume's directory to that of `mount`. `service` has the new spec. */
function findObstacle(
  view: ClusterView,
  service: Service,
  [task, ...others]: Task[],
  { kind, source, target }: WritableMount,
  all: readonly ServiceSpec[],
): string | undefined {
  const { spec } = service;
  const { Subpath, DriverConfig } =
    mountsOf(spec).find(({ Target }) => Target === target)?.VolumeOptions ?? {};
  if ((kind !== "volume" && kind !== "image-volume") || Subpath || DriverConfig)
    return "only a whole volume without driver options or project files can take them over";
  if (!task || others.length > 0 || !isStateful(spec))
    return "they move only for a single replica that becomes stateful";
  const oldNode = nodeWithoutTakeover(view, service.id);
  if (oldNode) return `they move only at feature level 4, and once node ${oldNode} is upgraded`;
  const node = view.node(task.nodeId ?? "");
  if (!node || nodeFit(service, node) === "barred") return "it may no longer run on their node";
  const sharer = all.find(
    (it) => it !== spec && localVolumeMounts(it.TaskTemplate).some(({ name }) => name === source),
  );
  if (sharer)
    return `service ${sharer.Name} mounts ${source} too: to keep them, add that mount in a later deployment`;
  const only = { ...spec.TaskTemplate.ContainerSpec, Mounts: [{ Type: "volume", Source: source }] };
  const [{ name } = { name: source }] = volumesOf({ ...task, spec: { ContainerSpec: only } });
  return view.volumesByName(name).length > 0
    ? `volume ${name} exists already: to keep them, mount a new one`
    : undefined;
}

/** An automatic rollback must not return to an empty anonymous volume after its files have moved. */
export function keepingTakeovers(
  view: ClusterView,
  spec: ServiceSpec,
  all: readonly ServiceSpec[],
): ServiceSpec {
  const before = view.serviceByName(spec.Name)?.spec ?? spec;
  const taken: Mount[] = takeoverMounts(before.TaskTemplate, spec.TaskTemplate);
  if (taken.length === 0) return spec;
  const Mounts = mountsOf(spec).map(
    (mount) => taken.find(({ Target }) => pathOf(Target) === pathOf(mount.Target)) ?? mount,
  );
  return withOwnData(withMounts(spec, Mounts), all);
}

function withTakeovers(spec: ServiceSpec, paths: readonly string[]): ServiceSpec {
  const Mounts = mountsOf(spec).map((mount) => {
    const { Source, Target, VolumeOptions } = mount;
    const isVolume = localVolumeMounts(spec.TaskTemplate).some(({ name }) => name === Source);
    if (!isVolume || !paths.includes(pathOf(Target))) return mount;
    const Labels = { ...VolumeOptions?.Labels, [TAKEOVER_LABEL]: "true" };
    return { ...mount, VolumeOptions: { ...VolumeOptions, Labels } };
  });
  return withMounts(spec, Mounts);
}
