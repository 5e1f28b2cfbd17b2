/** Keeps a prune from deleting the volumes of a stateful or backed-up slot while none of its tasks runs. */
import { reasonOf } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { REPOSITORY_LABEL } from "../../../core/objects/backup-labels.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import type { Task } from "../../../core/objects/task.ts";
import { oneAtATime, within } from "../../../net/wait.ts";
import type { Holders } from "../../platform/engine/holders.ts";
import type { ObservedContainer } from "./observed.ts";

/** A task stops after this time even if its holder is not running yet. */
const STOP_DELAY_MS_MAX = 10_000;
/** How often a failed change is repeated, and a held volume is checked for having been moved. */
const CHECK_PERIOD_MS = 10_000;
const ATTEMPTS_MAX = 5;

export type VolumeHolds = {
  /** Call after each observation of the engine, once the assigned tasks are known. */
  sync(tasks: ReadonlyMap<string, Task>, containers: ReadonlyMap<string, ObservedContainer>): void;
  /** Resolves once the task's container can be stopped. */
  beforeStop(task: Task | undefined): Promise<void>;
  /** Reports whether this node is known to have no holder. */
  isEmpty(): boolean;
};

type Options = {
  holders: Holders;
  nowMs(): UnixMs;
  onFailure(message: string): void;
  /** Called when changes have ended, because others may have become necessary meanwhile. */
  onSettled(): void;
};

const slotOf = ({ serviceName, slot }: Task) => `${serviceName}.${slot}`;

const isGuarded = ({ serviceLabels, jobIteration, runsAs }: Task) =>
  (serviceLabels[STATEFUL_LABEL] === "true" || serviceLabels[REPOSITORY_LABEL] !== undefined) &&
  jobIteration === undefined &&
  !runsAs;

/** Returns the slots without a task that runs and should, each with the volumes of its stopped or stopping ones. */
function idleSlots(
  tasks: ReadonlyMap<string, Task>,
  containers: ReadonlyMap<string, ObservedContainer>,
): Map<string, string[]> {
  const guarded = tasks.values().filter((it) => isGuarded(it) && it.desiredState !== "remove");
  const idle = new Map<string, string[]>();
  for (const [slot, ofSlot] of Map.groupBy(guarded, slotOf)) {
    const isServing = ({ id, desiredState }: Task) =>
      desiredState === "running" && containers.get(id)?.state === "running";
    if (ofSlot.some(isServing)) continue;
    const started = ofSlot
      .flatMap(({ id }) => containers.get(id) ?? [])
      .filter((it) => it.startedAtMs);
    idle.set(slot, [...new Set(started.flatMap(({ volumes }) => volumes ?? []))]);
  }
  return idle;
}

export function createVolumeHolds({ holders, nowMs, onFailure, onSettled }: Options): VolumeHolds {
  const inTurn = oneAtATime();
  let idle = new Map<string, string[]>();
  /** A holder that a user has removed stays in here, so that it does not come back before the slot has run again. */
  let held: Map<string, string[]> | undefined;
  /** For each idle slot, how often its holder may still be started. It is 0 if no volume is at risk. */
  const attemptsLeft = new Map<string, number>();
  let checkedAtMs = Number.NEGATIVE_INFINITY;
  let failedAtMs = Number.NEGATIVE_INFINITY;
  let isQueued = false;
  const isRecent = (atMs: UnixMs) => Math.abs(nowMs() - atMs) < CHECK_PERIOD_MS;

  const isMissing = (slot: string) =>
    Boolean(idle.get(slot)?.length) && !held?.has(slot) && attemptsLeft.get(slot) !== 0;

  const load = async () => {
    if (held) return held;
    const found = await holders.list();
    for (const { slot, isRunning } of found) if (!isRunning) await holders.remove(slot);
    held = new Map(found.filter((it) => it.isRunning).map(({ slot, volumes }) => [slot, volumes]));
    return held;
  };
  const hold = async (slot: string) => {
    const known = await load();
    if (!isMissing(slot)) return;
    const volumes = await holders.atRisk(idle.get(slot) ?? []);
    attemptsLeft.set(slot, volumes.length > 0 ? (attemptsLeft.get(slot) ?? ATTEMPTS_MAX) - 1 : 0);
    if (volumes.length === 0) return;
    try {
      await holders.start(slot, volumes);
      known.set(slot, volumes);
    } catch (error) {
      // A container may be left, which the next listing finds.
      held = undefined;
      throw error;
    }
  };
  const release = async (isCheckDue: boolean) => {
    const known = await load();
    for (const [slot, volumes] of known) {
      if (idle.has(slot) && (!isCheckDue || (await holders.atRisk(volumes)).length > 0)) continue;
      await holders.remove(slot);
      known.delete(slot);
    }
  };
  const attempt = (change: () => Promise<void>) =>
    inTurn(change).catch((error: unknown) => {
      failedAtMs = nowMs();
      onFailure(reasonOf(error));
    });

  return {
    sync: (tasks, containers) => {
      idle = idleSlots(tasks, containers);
      for (const slot of attemptsLeft.keys()) if (!idle.has(slot)) attemptsLeft.delete(slot);
      const slots = held?.keys().toArray() ?? [];
      const isCheckDue = slots.length > 0 && !isRecent(checkedAtMs);
      const missing = [...idle.keys()].filter(isMissing);
      const isSettled = held && missing.length === 0 && slots.every((slot) => idle.has(slot));
      if (isQueued || isRecent(failedAtMs) || (isSettled && !isCheckDue)) return;
      isQueued = true;
      if (isCheckDue) checkedAtMs = nowMs();
      const changes = missing.map((slot) => attempt(() => hold(slot)));
      void Promise.all([...changes, attempt(() => release(isCheckDue))]).then(() => {
        isQueued = false;
        onSettled();
      });
    },
    beforeStop: async (task) => {
      if (task?.desiredState !== "shutdown" || !isMissing(slotOf(task))) return;
      await within(
        attempt(() => hold(slotOf(task))),
        STOP_DELAY_MS_MAX,
      );
    },
    isEmpty: () => held?.size === 0 && !isQueued,
  };
}
