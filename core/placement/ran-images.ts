/**
 * Lets a rollback return to the images that ran. A tag that no registry has pinned can be rebuilt in the engines, so
 * each revision records the IDs that its tasks reported, and the tasks of a rollback ask their nodes for those.
 */
import type { UnixMs } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import { STACK_LABEL, type StackRevision } from "../objects/stack.ts";
import { isTaskAlive, type RanImage, type Task } from "../objects/task.ts";
import { clusterLevel, READINESS_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";

/** Each node may have built its own. */
const IDS_MAX = 16;

/** Adds the images of the tasks that have been up since `sinceMs`. Other services keep their record. */
export function withRanImages<R extends StackRevision>(
  view: ClusterView,
  revision: R,
  sinceMs: UnixMs = Number.POSITIVE_INFINITY,
): R {
  if (clusterLevel(view) < READINESS_LEVEL) return revision;
  const entries = revision.model.services.flatMap(({ Name }) => {
    const service = view.serviceByName(Name);
    if (!service) return [];
    const image = service.spec.TaskTemplate.ContainerSpec.Image;
    const live = view
      .tasksByService(service.id)
      .filter((it) => isTaskAlive(it) && it.spec.ContainerSpec.Image === image);
    const tasks = live.filter(({ status }) => status.atMs <= sinceMs);
    if (tasks.length === 0) return [];
    // A tag can have another ID on each node, which must not be forgotten because the task there is younger.
    const known = ranImageIn(revision, service)?.ids ?? [];
    const proven = live.filter(
      ({ status }) => status.atMs <= sinceMs || known.includes(status.imageId ?? ""),
    );
    const ids = [...new Set(proven.flatMap(({ status }) => status.imageId ?? []))].slice(
      0,
      IDS_MAX,
    );
    const atMs = Math.max(...tasks.map((it) => it.ranImage?.atMs ?? it.createdAtMs));
    return ids.length > 0 ? [[Name, { image, ids, atMs }] as const] : [];
  });
  if (entries.length === 0) return revision;
  return { ...revision, ranImages: { ...revision.ranImages, ...Object.fromEntries(entries) } };
}

export function ranImageIn(revision: StackRevision | undefined, { spec }: Service) {
  const ran = revision?.ranImages?.[spec.Name];
  return ran?.image === spec.TaskTemplate.ContainerSpec.Image ? ran : undefined;
}

/** Returns the image that a new task must return to. It is passed on until the service's template changes. */
export function ranImageFor(
  view: ClusterView,
  service: Service,
  predecessor: Task | undefined,
): RanImage | undefined {
  const owner = service.oneOff?.replica && view.serviceByName(service.oneOff.replica.serviceName);
  if (owner) {
    const tasks = view.tasksByService(owner.id).toSorted((a, b) => a.createdAtMs - b.createdAtMs);
    return ranImageFor(
      view,
      owner,
      tasks.findLast((it) => it.ranImage),
    );
  }
  const { Labels = {}, TaskTemplate } = service.spec;
  const stack = Labels[STACK_LABEL];
  if (stack === undefined || TaskTemplate.ContainerSpec.Image.includes("@")) return undefined;
  const revision = view.stackByName(stack)?.revisions.at(-1);
  if (revision?.supervision && revision.repeats !== undefined) return ranImageIn(revision, service);
  const last = predecessor ?? view.tasksByService(service.id).find(isTaskAlive);
  const isSame = last?.ranImage && JSON.stringify(last.spec) === JSON.stringify(TaskTemplate);
  return isSame ? last.ranImage : undefined;
}

/** Returns a new task's `rollback`. */
export function rollbackFor(view: ClusterView, { spec }: Service): Task["rollback"] {
  const stack = spec.Labels?.[STACK_LABEL];
  if (stack === undefined || clusterLevel(view) < READINESS_LEVEL) return undefined;
  const { supervision, repeats, rollbackOf } = view.stackByName(stack)?.revisions.at(-1) ?? {};
  if (!supervision || repeats === undefined) return undefined;
  return rollbackOf === undefined ? "manual" : "automatic";
}
