/**
 * Has a stack's routes probed and its health checks run again at the end of the stability period, because a backend can
 * break an unchanged service, and a new task can break after its first answer. A deployment that changes nothing has
 * no such period, so its client asks for them.
 */
import { answerOf } from "../../../core/ingress/ports.ts";
import { engineOutageOf } from "../../../core/objects/engine-outage.ts";
import type { RouteTarget } from "../../../core/objects/ingress.ts";
import { hasSlowHeartbeat } from "../../../core/objects/node-absence.ts";
import type { Service } from "../../../core/objects/service.ts";
import { STACK_LABEL, type Stack } from "../../../core/objects/stack.ts";
import type { Task } from "../../../core/objects/task.ts";
import { declaredTargetsOf, isReady } from "../../../core/placement/route-health.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { clusterLevel, nodeLevel, READINESS_LEVEL } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { findBrokenRoute } from "./broken-routes.ts";
import { vipHintOf } from "./sample.ts";
import type { ServiceSample } from "./verdict.ts";

/** The replicas of a service share their backends, and each request is a write. Canaries come first. */
const TASKS_MAX = 3;
const UNCHECKED =
  "its tasks cannot be checked, because the Docker Engine of their nodes is not working";

const UNPASSED = "its health check has not passed again";

const hasCheck = ({ status, jobIteration }: Task) =>
  status.checkedFor !== undefined && jobIteration === undefined;

/** Returns the tasks that answer for the service. */
function chooseTasks(
  view: ClusterView,
  service: Service | undefined,
  mayAsk = (_task: Task) => true,
) {
  const targets = service && view.cluster()?.ingress ? declaredTargetsOf(service) : [];
  // An older node, or one that cannot read a task's ports, has reported no answer.
  const hasAnswers = (task: Task) =>
    targets.length > 0 && targets.every((it) => answerOf(task, it));
  const able = (service ? view.tasksByService(service.id) : [])
    .filter(mayAsk)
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
  return { targets, tasks, hasAnswers, isMute };
}

const unansweredText = ({ host, path, others }: RouteTarget) =>
  `its route ${host}${path}${others ? ", or another one to that port," : ""} has not answered its last probe`;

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
    const { targets, tasks, hasAnswers, isMute } = chooseTasks(view, service);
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
    const reason = open ? unansweredText(open) : UNPASSED;
    return { ...sample, state: "starting", reason };
  });
  return { actions, samples: judged };
}

/**
 * Returns the tasks that an unchanged deployment has probed, each with the target that has yet to answer. A
 * node repeats a failed probe until it passes, or until it reports the route as closed.
 */
function recheckedTasks(view: ClusterView, service: Service) {
  // A metered node stays ready for minutes while its link is down.
  const mayAsk = ({ nodeId = "" }: Task) => {
    const node = view.node(nodeId);
    return node !== undefined && !hasSlowHeartbeat(node) && !engineOutageOf(node);
  };
  const { targets, tasks, hasAnswers } = chooseTasks(view, service, mayAsk);
  return tasks.map((task) => ({
    task,
    awaited: targets.find(
      (it) => task.probeId && hasAnswers(task) && answerOf(task, it)?.probeId !== task.probeId,
    ),
  }));
}

/** Returns the requests that have a stack probed now, unless the leader supervises it. */
export function requestRecheck(
  view: ClusterView,
  { revisions, spec: { Name: stackName } }: Stack,
  probeId: string,
): StoreAction[] {
  const { model, supervision } = revisions.at(-1) ?? {};
  if (supervision || clusterLevel(view) < READINESS_LEVEL) return [];
  return (
    (model?.services ?? [])
      .flatMap(({ Name }) => view.serviceByName(Name) ?? [])
      .filter(({ spec }) => spec.Labels?.[STACK_LABEL] === stackName)
      .flatMap((service) => recheckedTasks(view, service))
      // Another request would restart the time for which the node lets a route fail.
      .filter(({ awaited }) => !awaited)
      .map(({ task: { id } }) => ({ type: "update", table: "task", id, set: { probeId } }))
  );
}

/** Returns undefined if no probe of the service has been requested. */
export function recheckOf(
  view: ClusterView,
  service: Service,
): { unanswered?: string } | undefined {
  const asked = recheckedTasks(view, service).filter(({ task }) => task.probeId);
  const [target] = asked.flatMap(({ awaited }) => awaited ?? []);
  if (target) return { unanswered: unansweredText(target) };
  // A route's errors are excused while its task counts as healthy.
  if (asked.some(({ task }) => hasCheck(task) && task.status.checkedFor !== task.probeId))
    return { unanswered: UNPASSED };
  return asked.length > 0 ? {} : undefined;
}
