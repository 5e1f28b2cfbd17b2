/**
 * Has a stack's routes probed again at the end of the stability period, because a backend can break an unchanged proxy,
 * and a new task can break after its first answer.
 */
import { answerOf } from "../../../core/ingress/ports.ts";
import { declaredTargetsOf, isReady } from "../../../core/placement/route-health.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { ServiceSample } from "./verdict.ts";

/** The replicas of a service share their backends, and each request is a write. Canaries come first. */
const TASKS_MAX = 3;

/** Returns the requests that are due, and the samples with the services that still have to answer one as starting. */
export function requestProbes(
  view: ClusterView,
  stackVersion: number,
  samples: ServiceSample[],
): { actions: StoreAction[]; samples: ServiceSample[] } {
  const actions: StoreAction[] = [];
  if (!view.cluster()?.ingress) return { actions, samples };
  const upTasks = samples.flatMap((sample) => sample.upTasks.toSorted());
  const probeId = Bun.hash([stackVersion, ...upTasks].join()).toString(36);
  const judged = samples.map((sample): ServiceSample => {
    const service = view.serviceByName(sample.name);
    const targets = service ? declaredTargetsOf(service) : [];
    // An older node, or one that cannot read a task's ports, has reported no answer.
    const tasks = (service && targets.length > 0 ? view.tasksByService(service.id) : [])
      .filter((task) => isReady(view, task) && targets.every((it) => answerOf(task, it)))
      .sort((a, b) => b.specVersion - a.specVersion)
      .slice(0, TASKS_MAX);
    for (const { id } of tasks.filter((task) => task.probeId !== probeId))
      actions.push({ type: "update", table: "task", id, set: { probeId } });
    const open = targets.find((it) =>
      tasks.some((task) => answerOf(task, it)?.probeId !== probeId),
    );
    if (!open) return sample;
    const reason = `its route ${open.host}${open.path} has not answered its last probe`;
    return { ...sample, state: "starting", reason };
  });
  return { actions, samples: judged };
}
