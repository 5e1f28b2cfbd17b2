/** Keeps a standby copy of each set, and starts the operations that need no user. See core/standby/DESIGN.md. */
import { backOffMs } from "../../../../core/back-off.ts";
import { ClusterError, reasonOf, refusal } from "../../../../core/errors.ts";
import { type NodeId, newId, type UnixMs } from "../../../../core/ids.ts";
import { fenceOf } from "../../../../core/objects/lease.ts";
import { standbyPolicyOf } from "../../../../core/objects/standby-copy.ts";
import type { StandbyRef } from "../../../../core/objects/volume.ts";
import { newVolumeMove } from "../../../../core/operations/move-request.ts";
import type { Random } from "../../../../core/random.ts";
import {
  copyProblem,
  exclusiveWriters,
  failoverProblem,
  type HeldCopy,
  newFailover,
} from "../../../../core/standby/failover.ts";
import {
  assign,
  endAssignments,
  failedFailovers,
  failuresOf,
  formerAssignment,
  inPlaceWait,
  isBackingOff,
  isInPlace,
  isWanted,
  needsSwitch,
  newMoveInPlace,
} from "../../../../core/standby/plan.ts";
import {
  chooseTarget,
  groupOf,
  isSourceLost,
  nameProblem,
  operationsOn,
  ownersText,
  sourceName,
  type StandbySet,
  standbySets,
  targetProblem,
} from "../../../../core/standby/sets.ts";
import { type SetFacts, statusOf } from "../../../../core/standby/status.ts";
import type { Draft, StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { ControllerContext } from "../../../manager/controller.ts";
import type { Manager } from "../../../manager/manager.ts";
import type { MoveNodes } from "../move/nodes.ts";
import { runPass } from "./pass.ts";
import type { StandbyNodes } from "./protocol.ts";
import { afterRead, createSweeper } from "./sweeper.ts";

const PERIOD_MS = 5_000;
/** The period while a failover may become possible, whose conditions wake nothing. */
const WATCH_MS = 500;
const RETRY_MS = 2_000;
/** Each check of a node reads all tasks. */
const RECHECK_MS = 15_000;
/** A standby's node may reboot within this time without losing its copy to another. */
const REASSIGN_AFTER_MS = 5 * 60_000;
const PASSES_MAX = 16;
/** A pass that makes no progress for this long is abandoned. */
const STALL_MS = 10 * 60_000;
const QUERY_TIMEOUT_MS = 10_000;

export type DutyDeps = {
  manager: Pick<Manager, "readLocal" | "propose">;
  nodes: Pick<MoveNodes, "pull">;
  standby: StandbyNodes;
  random: Random;
  nowMs(): UnixMs;
  monotonicMs(): number;
};

type Passing = { abort: AbortController; progressAtMs: number };

/** What this leader knows about a set beyond the cluster's state. All times are monotonic. */
type Memory = SetFacts & {
  /** The assignment that the other fields describe. */
  id?: string | undefined;
  passing?: Passing | undefined;
  dueAtMs: number;
  failureCount: number;
  checkedAtMs: number;
  /** Since when the standby's node has been unable to take or to use the copy. */
  unusableSinceMs?: number | undefined;
  isTargetFailing?: boolean;
  lostSinceMs?: number | undefined;
  pulledImages?: string;
  pulledAtMs?: number;
  /** The state of the nodes with pools at the last check. */
  nodes?: string;
  isAsking?: boolean;
  askAtMs?: number;
  listedAtMs?: number;
  isConfirming?: boolean;
  /** When the source last confirmed its data, as of the request. */
  confirmedAtMs?: number;
};

type Duty = DutyDeps &
  Pick<ControllerContext, "signal" | "log" | "wake"> & { set: StandbySet; memory: Memory };

export function startDuties(deps: DutyDeps, context: ControllerContext) {
  const { manager, monotonicMs } = deps;
  const { signal, wake } = context;
  const memories = new Map<string, Memory>();
  const memoryOf = ({ key, standby }: StandbySet) => {
    const known = memories.get(key);
    if (known && known.id === standby?.id) return known;
    known?.passing?.abort.abort(refusal("the assignment has ended"));
    // Trying one broken node after another must not postpone the alert.
    const sinceMs = known?.isTargetFailing && !known.copy ? known.sinceMs : monotonicMs();
    const memory: Memory = {
      id: standby?.id,
      sinceMs,
      dueAtMs: 0,
      failureCount: 0,
      checkedAtMs: -Infinity,
    };
    memories.set(key, memory);
    return memory;
  };
  const memoryById = (id: string) => memories.values().find((it) => it.id === id);
  const sweeper = createSweeper(deps, context, {
    isReplaced: (id) => memoryById(id)?.copy !== undefined,
    found: (id, copy) => {
      const memory = memoryById(id);
      if (memory && !memory.copy) remember(memory, copy, monotonicMs());
    },
  });
  context.onChanges((changes) => {
    if (changes.some((it) => it.table === "operation" && it.object.details.kind === "move")) wake();
    else if (changes.some((it) => it.table === "volume" && it.object.poolGroup)) wake(WATCH_MS);
  });

  const pass = async () => {
    const sets = manager.readLocal((view) => standbySets(view));
    for (const [key, { passing }] of memories) {
      if (sets.some((set) => set.key === key)) continue;
      passing?.abort.abort(refusal("the volumes no longer need a standby"));
      memories.delete(key);
    }
    const ended = manager.readLocal((view) => endAssignments(view, sets));
    if (ended.actions.length > 0) return manager.propose(ended.actions).then(() => 0);
    sweeper.release(ended.unneeded);
    sweeper.revoke();
    const proposals: { memory: Memory; actions: StoreAction[] }[] = [];
    // A set appears with its first volume record, which wakes nothing.
    const isAsked = manager.readLocal((view) =>
      view.services().some(({ spec }) => standbyPolicyOf(spec.Labels)),
    );
    let delayMs = isAsked || ended.unneeded.length > 0 ? PERIOD_MS : Infinity;
    manager.readLocal((view) => {
      for (const set of sets) {
        const memory = memoryOf(set);
        // Two sets have one assignment after a service has stopped sharing a volume.
        const { id } = set.standby ?? formerAssignment(set) ?? {};
        const isTaken = sets.some(
          (it) => it.key < set.key && it.records.some((r) => id && r.standby?.id === id),
        );
        const isBusy = [...memories.values()].filter((it) => it.passing).length >= PASSES_MAX;
        const actions = advance(view, { ...deps, ...context, set, memory }, { isTaken, isBusy });
        if (actions.length > 0) proposals.push({ memory, actions });
        const untilDueMs = memory.dueAtMs - monotonicMs();
        if (untilDueMs > 0) delayMs = Math.min(delayMs, untilDueMs);
        if (memory.lostSinceMs !== undefined && set.policy.isAutomatic)
          delayMs = Math.min(delayMs, WATCH_MS);
      }
    });
    for (const { memory, actions } of proposals) {
      await manager.propose(actions).catch((error: unknown) => {
        if (!(error instanceof ClusterError) || signal.aborted) throw error;
        memory.checkedAtMs = -Infinity;
      });
      delayMs = Math.min(delayMs, WATCH_MS);
    }
    delayMs = Math.min(delayMs, sweeper.sweep());
    return delayMs === Infinity ? undefined : delayMs;
  };
  const statuses = () =>
    manager.readLocal((view) =>
      standbySets(view).map((set) => statusOf(view, set, memoryOf(set), monotonicMs())),
    );
  return { pass, statuses };
}

function remember(memory: Memory, copy: HeldCopy | undefined, atMs: number): void {
  memory.isKnown = true;
  memory.copy = copy && {
    ...copy,
    takenAtMs: copy.ageMs === undefined ? undefined : atMs - copy.ageMs,
  };
}

function start({ details, ...rest }: Draft<"operation">): StoreAction[] {
  const marked = details.kind === "move" ? { ...details, isAutomatic: true as const } : details;
  return [{ type: "create", table: "operation", object: { ...rest, details: marked } }];
}

/** Returns the actions of the set's next step, or starts its pass. */
function advance(
  view: ClusterView,
  duty: Duty,
  { isTaken, isBusy }: { isTaken: boolean; isBusy: boolean },
): StoreAction[] {
  const { set, memory, random, nowMs, monotonicMs } = duty;
  const [operation] = operationsOn(view, set);
  const isLost = isSourceLost(view, set);
  if (!isLost) memory.lostSinceMs = undefined;
  const isStalled = monotonicMs() - (memory.passing?.progressAtMs ?? Infinity) > STALL_MS;
  if (isStalled) memory.passing?.abort.abort(refusal("the transfer has made no progress"));
  if (operation) memory.passing?.abort.abort(new ClusterError("busy", "an operation has begun"));
  if (isLost) return watchLostSource(view, duty);
  memory.failoverProblem = undefined;
  const source = view.node(set.sourceId);
  if (operation || !source || set.records.some(({ stale, marker }) => stale ?? !marker)) return [];
  if (set.standby && groupOf(set) !== undefined && needsSwitch(view, set, nowMs())) {
    const request = { sourceId: source.id, targetId: set.standby.nodeId, names: set.names };
    try {
      return start(newVolumeMove(view, { ...request, id: newId(random), nowMs: nowMs() }));
    } catch (error) {
      // The checks of the standby's node report the usual reasons.
      if (!(error instanceof ClusterError)) throw error;
    }
  }
  if (source.status.state !== "ready" || source.unreportedSinceMs !== undefined) return [];
  if (groupOf(set) === undefined) {
    const isHeld =
      inPlaceWait(view, set) ?? isBackingOff(failuresOf(view, set, isInPlace), nowMs());
    return source.hasPool && !isHeld ? start(newMoveInPlace(view, set, newId(random))) : [];
  }
  const next = nextAssignment(view, duty, isTaken);
  if (next) return assign(view, set, next);
  const isReachable = view.node(set.standby?.nodeId ?? "")?.status.state === "ready";
  const isDue = !memory.passing && monotonicMs() >= memory.dueAtMs;
  if (!isDue || !isReachable || isBusy || isTaken) return [];
  const passing = { abort: new AbortController(), progressAtMs: monotonicMs() };
  memory.passing = passing;
  const { index } = view;
  afterRead(() => passOnce(duty, passing, index));
  return [];
}

/** Returns the assignment that the set should get instead of its present one. */
function nextAssignment(view: ClusterView, duty: Duty, isTaken: boolean): StandbyRef | undefined {
  const { set, memory, random, nowMs, monotonicMs } = duty;
  const former = set.standby || isTaken ? undefined : formerAssignment(set);
  if (former) return former;
  const target = isTaken ? undefined : view.node(set.standby?.nodeId ?? "");
  // A pool or a node that has appeared must not wait for the next check.
  const nodes = view
    .nodes()
    .map((it) => it.hasPool && `${it.status.state}${it.spec.Availability}`)
    .join();
  if (nodes === memory.nodes && monotonicMs() - memory.checkedAtMs < RECHECK_MS) return undefined;
  Object.assign(memory, { nodes, checkedAtMs: monotonicMs() });
  if (target) {
    memory.targetProblem = targetProblem(view, set, target, { nowMs: nowMs() });
    const isUsable = memory.targetProblem === undefined && !memory.isTargetFailing;
    memory.unusableSinceMs = isUsable ? undefined : (memory.unusableSinceMs ?? monotonicMs());
    // Only a complete copy is worth waiting for.
    const isEmpty = !memory.copy && (memory.isKnown ?? memory.isTargetFailing);
    const graceMs = isEmpty ? RECHECK_MS : REASSIGN_AFTER_MS;
    const isOver = monotonicMs() - (memory.unusableSinceMs ?? Infinity) >= graceMs;
    const isLasting = target.spec.Availability === "drain" || nameProblem(view, set, target);
    if (!isOver && !isLasting) return undefined;
  }
  const chosen = chooseTarget(view, set, nowMs(), target?.id);
  if (typeof chosen === "string") {
    if (!target) memory.targetProblem = chosen;
    return undefined;
  }
  const isConfirmed = monotonicMs() - (memory.confirmedAtMs ?? -Infinity) < PERIOD_MS;
  if (!target || isConfirmed) return { id: newId(random), nodeId: chosen.id };
  if (!memory.isConfirming) afterRead(() => confirmSource(duty));
  memory.isConfirming = true;
  return undefined;
}

/** A source that has just died, or has returned without its data, still counts as ready, and needs its present copy. */
async function confirmSource({ set, memory, standby, monotonicMs, ...duty }: Duty): Promise<void> {
  const signal = AbortSignal.any([duty.signal, AbortSignal.timeout(QUERY_TIMEOUT_MS)]);
  const confirmedAtMs = monotonicMs();
  try {
    for (const { name, data } of set.records)
      if (data) await standby.call(set.sourceId, "confirm", { name, data }, signal);
    Object.assign(memory, { confirmedAtMs, checkedAtMs: -Infinity });
    duty.wake();
  } catch (error) {
    duty.log.debug({ err: reasonOf(error) }, "Failed to confirm the source of a standby copy");
  } finally {
    memory.isConfirming = false;
  }
}

async function passOnce(duty: Duty, passing: Passing, index: number): Promise<void> {
  const { set, memory, standby, random, monotonicMs, log, wake } = duty;
  const startedAtMs = monotonicMs();
  const signal = AbortSignal.any([duty.signal, passing.abort.signal]);
  let sentBytes = 0;
  try {
    const copy = await runPass(standby, {
      set,
      index,
      newId: newId(random),
      signal,
      onOpened: (held) => remember(memory, held, monotonicMs()),
      onBytes: (count) => {
        sentBytes += count;
        passing.progressAtMs = monotonicMs();
      },
    });
    remember(memory, { ...copy, ageMs: 0 }, startedAtMs);
    memory.pass = { durationMs: Math.round(monotonicMs() - startedAtMs), sentBytes };
    memory.dueAtMs = startedAtMs + set.policy.intervalMs;
    Object.assign(memory, { failureCount: 0, passProblem: undefined, isTargetFailing: false });
    pullImages(duty, set.standby?.nodeId ?? "");
  } catch (error) {
    const reason = reasonOf(error);
    const isCluster = error instanceof ClusterError;
    if (reason !== memory.passProblem && !signal.aborted)
      log.warn({ slots: ownersText(set), err: reason }, "Failed to update a standby copy");
    memory.passProblem = reason;
    memory.isTargetFailing = isCluster && error.details["nodeId"] === set.standby?.nodeId;
    const limitMs = Math.max(set.policy.intervalMs, 60_000);
    memory.dueAtMs = monotonicMs() + backOffMs(memory.failureCount++, RETRY_MS, limitMs);
  } finally {
    memory.passing = undefined;
    wake();
  }
}

/** Spares a failover the wait for its images. A failure is repeated after the next pass. */
function pullImages({ set, memory, nodes, signal, monotonicMs }: Duty, nodeId: NodeId): void {
  const specs = set.users.map(({ service }) => service.spec.TaskTemplate.ContainerSpec);
  const images = specs.map(({ Image }) => Image).join();
  const isPulled = memory.pulledImages === images;
  if (isPulled && monotonicMs() - (memory.pulledAtMs ?? 0) < RECHECK_MS) return;
  Object.assign(memory, { pulledImages: images, pulledAtMs: monotonicMs() });
  // No container uses the images there, so a prune removes them. Only then is the registry asked again.
  const pull = (spec: (typeof specs)[number]) =>
    isPulled && spec.EngineOptions?.PullPolicy !== "never"
      ? nodes.pull(nodeId, { ...spec, EngineOptions: { PullPolicy: "missing" } }, signal)
      : nodes.pull(nodeId, spec, signal);
  Promise.all(specs.map(pull)).then(
    () => (memory.imageProblem = undefined),
    (error: unknown) => Object.assign(memory, { pulledImages: "", imageProblem: reasonOf(error) }),
  );
}

/** Starts an automatic failover once it would not have to wait for the leader's leases. */
function watchLostSource(view: ClusterView, duty: Duty): StoreAction[] {
  const { set, memory, nowMs, monotonicMs } = duty;
  const { policy, sourceId, names } = set;
  memory.lostSinceMs ??= monotonicMs();
  // Without passes, nothing else would show that the standby's node has lost its copy.
  if (monotonicMs() - Math.max(memory.lostSinceMs, memory.listedAtMs ?? 0) >= RECHECK_MS) {
    memory.listedAtMs = monotonicMs();
    const { standby } = set;
    if (standby) afterRead(() => askForCopy(duty, standby).catch(() => {}));
  }
  if (!policy.isAutomatic || !isWanted(view, set) || !set.standby) return [];
  const writers = exclusiveWriters(view, sourceId, names);
  const isLongLost = monotonicMs() - memory.lostSinceMs >= (policy.leaseMs ?? 0);
  const isExpired = writers.length > 0 && writers.every((task) => fenceOf(task) === "expired");
  if ((!isExpired && !isLongLost) || writers.some((task) => fenceOf(task) === "held")) return [];
  // A move needs its source, and would only wait for it.
  const operations = operationsOn(view, set);
  if (operations.length > 0)
    return operations.flatMap(({ id, details, isCancelled }): StoreAction[] => {
      if (details.kind !== "move" || details.standby?.failover || isCancelled) return [];
      const set = { isCancelled: true, cancelReason: "its source has failed" } as const;
      return [{ type: "update", table: "operation", id, set }];
    });
  const failures = failedFailovers(view, set);
  if (memory.isAsking || monotonicMs() < (memory.askAtMs ?? 0) || isBackingOff(failures, nowMs()))
    return [];
  memory.isAsking = true;
  const { standby } = set;
  afterRead(() =>
    failOverOnce(duty, standby)
      .catch((error: unknown) => void (memory.failoverProblem = reasonOf(error)))
      .finally(() => Object.assign(memory, { isAsking: false, askAtMs: monotonicMs() + RETRY_MS })),
  );
  return [];
}

async function askForCopy(duty: Duty, { id, nodeId }: StandbyRef) {
  const { standby, memory, monotonicMs } = duty;
  const signal = AbortSignal.any([duty.signal, AbortSignal.timeout(QUERY_TIMEOUT_MS)]);
  const { copies } = await standby.call(nodeId, "list", {}, signal);
  const { copy } = copies.find((it) => it.id === id) ?? {};
  remember(memory, copy, monotonicMs());
  return copy;
}

/** Asks for the copy first, so that one that cannot be promoted causes no operation. */
async function failOverOnce(duty: Duty, assignment: StandbyRef): Promise<void> {
  const { manager, memory, random, nowMs, log } = duty;
  const { id } = assignment;
  const current = (view: ClusterView) => {
    const set = standbySets(view, duty.set.sourceId).find((it) => it.standby?.id === id);
    if (!set || !isSourceLost(view, set)) throw refusal("its source is back");
    const problem =
      view.node(set.sourceId)?.unreportedSinceMs === undefined
        ? failoverProblem(view, set, { nowMs: nowMs() })
        : `the cluster's state may be outdated, and ${sourceName(set)} has not reported since`;
    if (problem !== undefined) throw refusal(problem);
    return set;
  };
  manager.readLocal(current);
  const copy = await askForCopy(duty, assignment);
  const object = manager.readLocal((view) => {
    const set = current(view);
    const problem = copyProblem(copy, set.records, set.policy.ageMsMax);
    if (problem !== undefined) throw refusal(problem);
    return newFailover(view, set, { id: newId(random), nowMs: nowMs() });
  });
  duty.signal.throwIfAborted();
  await manager.propose(start(object));
  memory.failoverProblem = undefined;
  log.warn({ slots: ownersText(duty.set), ageMs: copy?.ageMs }, "Started an automatic failover");
}
