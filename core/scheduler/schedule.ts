/**
 * The scheduler, which assigns pending tasks to nodes.
 *
 * Tasks of one service version are scheduled together: each goes to the best remaining node that passes the filters
 * (spread.ts). Tasks that wait for dependencies are skipped (placement/start-order.ts). For a
 * global task or a pinned stateful slot, only its own node is checked. A task with local volumes goes to its data if it
 * can (near-data.ts), or else to that of the services connected to it (connected.ts). An unschedulable task stays
 * pending, with the reason in `status.err`.
 *
 * Cost: O(groups × nodes) to order the nodes, and O(log nodes) per task and rejected node. Source: SwarmKit
 * manager/scheduler/scheduler.go.
 */
import { addressPlaces } from "./host-address.ts";
import { directoryAdvice, ownerWait } from "./directory-wait.ts";
import { recoveryWait } from "./held.ts";
import { leaseWait, returnedServerWait, silentNodeWait } from "./silent-nodes.ts";
import { takeoverWait } from "./takeover.ts";
import { hasDataIdentity } from "../store/levels.ts";
import { copiesToRejoin, nodeToReturnTo } from "../volumes/readers.ts";
import { hasWaitingTwin } from "../placement/foreign-twins.ts";
import { findContest } from "../placement/contest.ts";
import { convergedVersionOf, type Service } from "../objects/service.ts";
import { isInProject } from "../objects/stack.ts";
import type { Task } from "../objects/task.ts";
import { isSlotStopped, ownDirectoriesOf, STATEFUL_LABEL } from "../objects/stateful.ts";
import { findConnected, followsWriter, isSingle } from "../placement/connected-volumes.ts";
import { hasAllClients } from "../placement/client-returns.ts";
import { hasTakenOver } from "../placement/conversions.ts";
import { dataNotice } from "../placement/data-notice.ts";
import {
  type DataPlaces,
  expectedPathsOf,
  unlistedPathsOf,
  findDataPlaces,
  type Place,
} from "../placement/data-places.ts";
import { formerDataOf, preparingJobsOf } from "../placement/directory-jobs.ts";
import {
  closeDraft,
  isFull,
  openDraft,
  type PlanDraft,
  updateTask,
  wakeAt,
} from "../placement/plan-draft.ts";
import { waitingTasks } from "../placement/slot.ts";
import { dependencyWaitOf, taskWaitOf, type Wait } from "../placement/start-order.ts";
import { givenUpBy, pinnedNodeOf } from "../placement/stateful.ts";
import { type Advice, dataElsewhere } from "../placement/volume-obstacles.ts";
import type { Planner } from "../store/plan.ts";
import {
  explain,
  type Filter,
  failedFilter,
  type TaskRequirements,
  requirementsOf,
} from "../placement/filters.ts";
import { expectedDirectoriesOf } from "../volumes/directory-marks.ts";
import { expectedVolumesOf } from "../volumes/loss.ts";
import { volumesOf } from "../volumes/task-volumes.ts";
import {
  explainPinnedNode,
  explainRemovedNode,
  moveCommand,
  explainReturnNode,
  explainStoppedSlot,
} from "./home.ts";
import { devicesOf, directoryPlaces } from "../placement/host-directories.ts";
import { nodesNearOthers } from "./connected.ts";
import { chooseNearData, nounOf, remedyOf, waitForReports } from "./near-data.ts";
import { observeCapacity, releaseSlotReservation } from "./reserved-capacity.ts";
import {
  FAILURES_MAX,
  failureKey,
  type NodeInfo,
  occupy,
  takeGenericResources,
} from "../placement/node-info.ts";
import { buildTree, type Candidate, choose, discard, place } from "./spread.ts";
import { copyObstacle, arrivalMsOf, copyJobOf } from "../placement/copy-waits.ts";
import { jobPlaces } from "../placement/job-places.ts";

const PENDING_MESSAGE = "pending task scheduling";

/** `isClosed` leaves the other tasks to the next run, which sees the assignments of this one. */
type Draft = PlanDraft & { places: DataPlaces; isClosed?: true };

const isDone = (draft: Draft) => draft.isClosed ?? isFull(draft);

export const planSchedule: Planner = (input) => {
  const draft = { ...openDraft(input), places: findDataPlaces(input.view) };
  const pending = waitingTasks(input, "pending");
  if (pending.length === 0) return closeDraft(draft);

  const infos = observeCapacity(input.view, input.nowMs);
  const groups = new Map<string, [Task, ...Task[]]>();
  const waits = new Map<string, Wait | undefined>();
  const reports = waitForReports(input.view, input.nowMs);
  if (reports?.untilMs !== undefined) wakeAt(draft, reports.untilMs);
  for (const task of pending) {
    if (isDone(draft)) break;
    // A later update may have given a stateful slot its first volume.
    const mayHaveData = volumesOf(task).length > 0 || task.serviceLabels[STATEFUL_LABEL] === "true";
    if (reports && task.slot > 0 && mayHaveData) {
      markUnschedulable(draft, task, reports.wait);
      continue;
    }
    const service = input.view.service(task.serviceId);
    const advice =
      recoveryWait(input.view, service, task.slot) ??
      silentNodeWait(input.view, task) ??
      (service && directoryAdvice(input.view, service, task.slot)) ??
      ownerWait(input.view, task) ??
      takeoverWait(input.view, task);
    if (advice && "wait" in advice) {
      markUnschedulable(draft, task, advice.wait);
      continue;
    }
    if (advice) {
      awaitDecision(draft, task, advice);
      continue;
    }
    const copying = service && copyObstacle(input.view, service, task);
    if (copying?.isTemporary === false) {
      awaitDecision(draft, task, copying);
      continue;
    }
    const arrivalMs = (service && arrivalMsOf(input.view, service, task)) ?? 0;
    if (input.nowMs < arrivalMs && task.createdAtMs <= input.nowMs) {
      wakeAt(draft, arrivalMs);
      markUnschedulable(draft, task, "waiting a moment for the other services of its stack");
      continue;
    }
    const lease = leaseWait(input.view, task);
    const former = lease ? `${lease.text}: ${lease.fix}` : returnedServerWait(input.view, task);
    if (former !== undefined) {
      markUnschedulable(draft, task, former);
      continue;
    }
    if (service && !waits.has(service.id)) {
      waits.set(service.id, dependencyWaitOf(input.view, service));
    }
    const isStopped = service && isSlotStopped(service, task.slot);
    // A task that keeps the old spec during a canary does not need the dependencies of the new spec.
    const isStable =
      service?.canary && task.specVersion === convergedVersionOf(service)?.specVersion;
    const wait = isStopped
      ? explainStoppedSlot(task)
      : isStable
        ? undefined
        : service && taskWaitOf(input.view, service, task, waits.get(service.id));
    if (wait !== undefined) {
      markUnschedulable(draft, task, wait);
      continue;
    }
    if (task.nodeId !== undefined) {
      confirmNode(draft, task, infos.get(task.nodeId));
      continue;
    }
    const pinnedNodeId = service && pinnedNodeOf(input.view, service, task.slot, input.nowMs);
    if (service && pinnedNodeId !== undefined) {
      placeOnPinnedNode(draft, service, task, infos.get(pinnedNodeId));
      continue;
    }
    const contest = findContest(input.view, draft.places, task);
    if (contest) {
      awaitDecision(draft, task, contest);
      continue;
    }
    // A task that has data of its own goes first, before other tasks take the capacity of its node.
    const isJob = task.jobIteration !== undefined;
    const own = isJob ? jobPlaces(input.view, draft.places, task) : draft.places.own(task);
    // A reader's own copy may be an empty one, which it should leave.
    const isReturning =
      !isJob &&
      own.length > 0 &&
      copiesToRejoin(input.view, task).some(
        (it) => !own.some(({ nodeId }) => nodeId === it.nodeId),
      );
    if (!isReturning && placeNearData(draft, task, infos, own)) continue;
    const key = groupKey(draft, task);
    const group = groups.get(key);
    if (group) group.push(task);
    else groups.set(key, [task]);
  }
  const allNodes = [...infos.values()];
  const connectedTo = findConnected(input.view);
  const unscheduled = [...groups.values()].flatMap((group) => {
    if (isDone(draft)) return [];
    const service = input.view.service(group[0]?.serviceId ?? "");
    const connected =
      service && isInProject(input.view, service.spec.Labels) && connectedTo(service);
    const isReader = connected && followsWriter(service, connected);
    const [first, ...rest] = group.filter(
      (task) =>
        !(isReader && placeWithWriter(draft, task, infos, connected)) &&
        !placeNearData(draft, task, infos, draft.places.of(task)) &&
        !placeNearData(draft, task, infos, directoryPlaces(input.view, task)) &&
        !placeNearData(draft, task, infos, addressPlaces(input.view, task)),
    );
    if (!first) return [];
    const others = service && isSingle(service.spec) ? connected || connectedTo(service) : [];
    const nodes = others.length > 0 ? nodesNearOthers(draft, first, others, allNodes) : allNodes;
    return [placeGroup(draft, [first, ...rest], nodes)];
  });
  // Build the failure messages last, so that they account for the capacity taken by all tasks scheduled in this run.
  for (const { requirements, tasks } of unscheduled) {
    if (tasks.length === 0) continue;
    const hint = volumeHint(requirements, allNodes);
    const message = `${explain(countFailures(requirements, allNodes))}${hint ? `; ${hint.text}: ${hint.fix}` : ""}`;
    for (const task of tasks) markUnschedulable(draft, task, message, remedyOf(input.view, hint));
  }
  return closeDraft(draft);
};

/** Returns a key that is equal for tasks to which the filters give the same results. */
function groupKey({ view }: Draft, task: Task): string {
  // With a per-node replica limit, the suitable nodes depend on which old task is being replaced.
  const replaces = task.spec.Placement?.MaxReplicas ? (task.replaces ?? "") : "";
  // Each slot can have its own volume names, and a known volume can be stale or fenced on some nodes.
  const known = volumesOf(task).filter(({ name }) => view.volumesByName(name).length > 0);
  const names = known.map(({ name }) => name).join();
  return `${failureKey(task.serviceId, task.specVersion)}/${replaces}/${names}`;
}

/** Returns true if the task was assigned to one of `places`, or has to wait for one. */
function placeNearData(
  draft: Draft,
  task: Task,
  infos: ReadonlyMap<string, NodeInfo>,
  places: readonly Place[],
): boolean {
  const choice = chooseNearData(draft.view, infos, task, places, draft.nowMs);
  if (!choice) return false;
  if ("wait" in choice && choice.untilMs !== undefined) wakeAt(draft, choice.untilMs);
  if ("wait" in choice) markUnschedulable(draft, task, choice.wait, choice.remedy);
  else
    assign(
      draft,
      task,
      choice.info,
      `scheduler assigned task to the node of its ${nounOf(places[0]?.name ?? "")}`,
    );
  return true;
}

/** Returns true if the task was assigned to the node on which the writer of its volumes is, or will be. */
function placeWithWriter(
  draft: Draft,
  task: Task,
  infos: ReadonlyMap<string, NodeInfo>,
  others: readonly Service[],
): boolean {
  const requirements = requirementsOf(task, draft.view);
  const key = failureKey(task.serviceId, task.specVersion);
  const shared = draft.places.of(task).filter(({ kind }) => kind === "shared");
  // A writer that has no node yet follows its readers.
  const nodes =
    shared.length > 0
      ? shared.slice(0, 1).flatMap(({ nodeId }) => infos.get(nodeId) ?? [])
      : nodesNearOthers(draft, task, others, [...infos.values()]);
  const [best] = nodes
    .filter((info) => !failedFilter(requirements, info))
    .map((info) => candidateOf(info, requirements, key))
    .filter(({ failureCount }) => failureCount < FAILURES_MAX)
    .sort((a, b) => b.serviceCount - a.serviceCount || a.info.count - b.info.count);
  if (best) assign(draft, task, best.info, "scheduler assigned task to the node of its volume");
  return best !== undefined;
}

function confirmNode(draft: Draft, task: Task, info: NodeInfo | undefined): void {
  const failed =
    info === undefined ? undefined : failedFilter(requirementsOf(task, draft.view), info);
  if (info === undefined || failed !== undefined) {
    const reason =
      info && failed && task.isPinned
        ? explainReturnNode(task, info.node, failed)
        : explain(new Map(failed ? [[failed, 1]] : []));
    markUnschedulable(draft, task, reason);
    return;
  }
  assign(draft, task, info, "scheduler confirmed task can run on preassigned node");
}

function placeOnPinnedNode(
  draft: Draft,
  service: Service,
  task: Task,
  pinnedNode: NodeInfo | undefined,
): void {
  const { view, places, nowMs } = draft;
  if (!pinnedNode) {
    // Otherwise the record of a named volume raises the alert, with the advice to restore it.
    const directories = hasDataIdentity(view)
      ? [...ownDirectoriesOf(service.spec), ...devicesOf(task.spec)]
      : [];
    const [path] = [...unlistedPathsOf(view, service.id, task.slot), ...directories];
    if (
      path === undefined ||
      places.own(task).some(({ name }) => view.volumesByName(name).length > 0)
    )
      return markUnschedulable(draft, task, explainRemovedNode(task));
    return awaitDecision(draft, task, {
      text: `the node of ${task.serviceName}.${task.slot}, which had its data at ${path}, was removed`,
      fix: `run "${moveCommand(task.serviceName, task.slot)}", which starts it without that data, unless NODE is the same host and has joined again`,
    });
  }
  const isGivenUp = givenUpBy(view, service, task.slot, nowMs);
  const missing = dataElsewhere(view, places, task, pinnedNode.node, isGivenUp);
  const restoreReservation = releaseSlotReservation(pinnedNode, task);
  const requirements = requirementsOf(task, draft.view);
  const failed = failedFilter(requirements, pinnedNode);
  if (!failed && missing === undefined)
    return assign(draft, task, pinnedNode, "scheduler assigned task to the slot's pinned node");
  restoreReservation();
  const obstacle = requirements.volumeObstacle?.(pinnedNode.node);
  const problem = failed && explainPinnedNode(task, pinnedNode.node, failed);
  // Deleting the spare copy would not end the wait.
  const isSpareOnly = failed?.name === "volume" && obstacle?.isSpare;
  // Nor would other constraints, on a node that has only a copy which the slot has left.
  const isLeftOnly = missing?.isUnreported && !service.slots?.[task.slot] && !obstacle;
  if (missing && (!failed || isSpareOnly || isLeftOnly)) return awaitDecision(draft, task, missing);
  if (obstacle?.isSplit) return awaitDecision(draft, task, obstacle);
  const isBeyondReach = obstacle?.isSpare && pinnedNode.node.status.state === "down";
  const reason = obstacle && !isBeyondReach ? `${obstacle.text}: ${obstacle.fix}` : (problem ?? "");
  markUnschedulable(draft, task, reason, isBeyondReach ? undefined : remedyOf(view, obstacle));
}

/** Schedules a group of equivalent tasks, and returns the ones that no node can take. */
function placeGroup(
  draft: Draft,
  group: readonly [Task, ...Task[]],
  infos: readonly NodeInfo[],
): { requirements: TaskRequirements; tasks: Task[] } {
  const [first] = group;
  const requirements = requirementsOf(first, draft.view);
  const key = failureKey(first.serviceId, first.specVersion);
  const descriptors = (first.spec.Placement?.Preferences ?? []).map(
    (preference) => preference.Spread.SpreadDescriptor,
  );
  const tree = buildTree(
    descriptors,
    infos.map((info) => ({ candidate: candidateOf(info, requirements, key), isSuitable: true })),
  );
  const unscheduled: Task[] = [];
  for (const task of group) {
    if (isFull(draft)) break;
    // The filters run only on the nodes that come up, so a small service does not pay for all nodes.
    let chosen = choose(tree);
    while (chosen && failedFilter(requirements, chosen.info)) {
      discard(tree, descriptors, chosen);
      chosen = choose(tree);
    }
    if (chosen === undefined) {
      unscheduled.push(task);
      continue;
    }
    assign(draft, task, chosen.info, "scheduler assigned task to node");
    place(tree, descriptors, chosen, true);
  }
  return { requirements, tasks: unscheduled };
}

function candidateOf(info: NodeInfo, requirements: TaskRequirements, key: string): Candidate {
  return {
    info,
    failureCount: info.failures.get(key) ?? 0,
    serviceCount: info.countByService.get(requirements.serviceId) ?? 0,
  };
}

function countFailures(
  requirements: TaskRequirements,
  infos: readonly NodeInfo[],
): Map<Filter, number> {
  const counts = new Map<Filter, number>();
  for (const info of infos) {
    const filter = failedFilter(requirements, info);
    if (filter) counts.set(filter, (counts.get(filter) ?? 0) + 1);
  }
  return counts;
}

/** Returns what the tasks wait for, if a node's volume is all that keeps them from running there. */
function volumeHint(requirements: TaskRequirements, infos: readonly NodeInfo[]) {
  if (!requirements.volumeObstacle) return undefined;
  const others = { ...requirements, volumeObstacle: undefined };
  for (const info of infos) {
    const obstacle = requirements.volumeObstacle(info.node);
    if (obstacle && !failedFilter(others, info)) return obstacle;
  }
  return undefined;
}

function assign(draft: Draft, task: Task, info: NodeInfo, message: string): void {
  const genericResources = takeGenericResources(info, task);
  const resourceField = genericResources.length > 0 ? { genericResources } : {};
  if (!task.isStandby) occupy(draft.view, info, { ...task, ...resourceField });
  const notice = dataNotice(draft.view, draft.places, task, info.node);
  const expectedVolumes = expectedVolumesOf(draft.view, task, info.node.id);
  const expectedPaths = expectedPathsOf(draft.view, task, info.node.id);
  const expectedDirectories = expectedDirectoriesOf(draft.view, task, info.node.id);
  const returnsTo = hasDataIdentity(draft.view) && nodeToReturnTo(draft.view, task, info.node.id);
  const service = draft.view.service(task.serviceId);
  const followsJob = service && preparingJobsOf(draft.view, service).length > 0;
  const formerData = service && formerDataOf(draft, service, task, info.node.id);
  const copyJob = service && copyJobOf(draft.view, service.spec);
  if (!task.isStandby) draft.places.add(task, info.node.id);
  if (service && hasWaitingTwin(draft.view, service)) draft.isClosed = true;
  updateTask(draft, task, {
    nodeId: info.node.id,
    ...resourceField,
    ...(notice === undefined ? {} : { dataNotice: notice }),
    ...(expectedVolumes.length > 0 ? { expectedVolumes } : {}),
    ...(expectedPaths && { expectedPaths }),
    ...(expectedDirectories.length > 0 && { expectedDirectories }),
    ...(followsJob && { followsJob }),
    ...(copyJob && { copyJob }),
    ...(formerData && { formerData }),
    ...(service &&
      (hasTakenOver(draft.view, service) || hasAllClients(draft.view, service)) && {
        hasTakenOver: true,
      }),
    ...(returnsTo && { returnsTo }),
    status: { state: "assigned", atMs: draft.nowMs, message },
  });
}

function awaitDecision(draft: Draft, task: Task, { text, fix }: Advice): void {
  markUnschedulable(draft, task, `${text}: ${fix}`, fix);
}

function markUnschedulable(draft: Draft, task: Task, err: string, remedy?: string): void {
  draft.reasons.push({ objectId: task.id, message: err });
  if (task.status.err === err) return;
  updateTask(draft, task, {
    status: {
      state: "pending",
      atMs: draft.nowMs,
      message: PENDING_MESSAGE,
      err,
      ...(remedy && { remedy }),
    },
  });
}
