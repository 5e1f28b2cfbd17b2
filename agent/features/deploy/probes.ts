/**
 * Has a stack's routes probed and its health checks run again at the end of the stability period, because a backend can
 * break an unchanged service, and a new task can break after its first answer.
 */
import { answerOf } from "../../../core/ingress/ports.ts";
import { engineOutageOf } from "../../../core/objects/engine-outage.ts";
import type { Stack } from "../../../core/objects/stack.ts";
import type { Task } from "../../../core/objects/task.ts";
import { declaredTargetsOf, isReady } from "../../../core/placement/route-health.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { nodeLevel, READINESS_LEVEL } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { findBrokenRoute } from "./broken-routes.ts";
import { vipHintOf } from "./sample.ts";
import type { ServiceSample } from "./verdict.ts";

/** The replicas of a service share their backends, and each request is a write. Canaries come first. */
const TASKS_MAX = 3;
const UNCHECKED =
  "its tasks cannot be checked, because the Docker Engine of their nodes is not working";

/** Returns the requests that are due, and the samples with the services that still have to answer one as starting. */
export function requestProbes(
  view: ClusterView,
  { version, revisions }: Stack,
  samples: ServiceSample[],
): { actions: StoreAction[]; samples: ServiceSample[] } {
  const actions: StoreAction[] = [];
  const upTasks = samples.flatMap((sample) => sample.upTasks.toSorted());
  const probeId = Bun.hash([version, ...upTasks].join()).toString(36);
  const working = revisions.at(-1)?.workingRoutes ?? {};
  const judged = samples.map((sample): ServiceSample => {
    const service = view.serviceByName(sample.name);
    const targets = service && view.cluster()?.ingress ? declaredTargetsOf(service) : [];
    // An older node, or one that cannot read a task's ports, has reported no answer.
    const hasAnswers = (task: Task) =>
      targets.length > 0 && targets.every((it) => answerOf(task, it));
    const hasCheck = ({ status, jobIteration }: Task) =>
      status.checkedFor !== undefined && jobIteration === undefined;
    const able = (service ? view.tasksByService(service.id) : [])
      .filter((task) => isReady(view, task) && (hasAnswers(task) || hasCheck(task)))
      // A task keeps its answers if the upgrade of its node is rolled back, but gets no new ones.
      .filter(({ nodeId = "" }) => nodeLevel(view.node(nodeId) ?? {}) >= READINESS_LEVEL);
    // A node without its engine probes nothing, so other replicas answer for the service.
    const isMute = ({ nodeId = "" }: Task) => engineOutageOf(view.node(nodeId)) !== undefined;
    const newest = able.reduce((max, it) => Math.max(max, it.specVersion), 0);
    // The old replicas prove nothing for a canary.
    const needed = service?.canary ? able.filter((it) => it.specVersion === newest) : able;
    const tasks = (needed.every(isMute) ? needed : able.filter((it) => !isMute(it)))
      .sort((a, b) => b.specVersion - a.specVersion)
      .slice(0, TASKS_MAX);
    for (const { id } of tasks.filter((task) => task.probeId !== probeId))
      actions.push({ type: "update", table: "task", id, set: { probeId } });
    const open = targets.find((it) =>
      tasks.some((task) => hasAnswers(task) && answerOf(task, it)?.probeId !== probeId),
    );
    if (!open && !tasks.some((it) => hasCheck(it) && it.status.checkedFor !== probeId)) {
      const broken = service && findBrokenRoute(service, tasks.filter(hasAnswers), working);
      return broken ? { ...sample, ...broken, ...vipHintOf(view, service) } : sample;
    }
    // A rollback could not be checked either, and would withdraw a new protection.
    if (tasks.every(isMute))
      return { ...sample, state: "starting", reason: UNCHECKED, isOnlyCutOff: true };
    const reason = open
      ? `its route ${open.host}${open.path}${open.others ? ", or another one to that port," : ""} has not answered its last probe`
      : "its health check has not passed again";
    return { ...sample, state: "starting", reason };
  });
  return { actions, samples: judged };
}
