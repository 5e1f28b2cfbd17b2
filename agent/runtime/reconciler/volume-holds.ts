/** Keeps a prune from deleting the volumes of a stateful or backed-up slot while none of its tasks runs. */
import type { AssignedTask } from "../../../core/dispatcher/assignment.ts";
import { reasonOf } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { volumesOf } from "../../../core/volumes/task-volumes.ts";
import { oneAtATime, within } from "../../../net/wait.ts";
import type { Holders } from "../../platform/engine/holders.ts";
import { isAnonymousVolume } from "../../platform/engine/volume-markers.ts";
import type { ObservedContainer } from "./observed.ts";

/** A task stops after this time even if its holders are not running yet. */
const STOP_DELAY_MS_MAX = 10_000;
/** How often a failed change is repeated, and the volumes of idle slots are checked for having been moved. */
const CHECK_PERIOD_MS = 10_000;
/** A failure that follows another within this time is not reported. */
const REPORT_GAP_MS = 5 * 60_000;

type Tasks = ReadonlyMap<string, AssignedTask>;
type Containers = ReadonlyMap<string, ObservedContainer>;

export type VolumeHolds = {
  /** Call after each observation of the engine, once the assigned tasks are known. */
  sync(tasks: Tasks, containers: Containers): void;
  /** Resolves once the task's container can be stopped. */
  beforeStop(task: AssignedTask | undefined): Promise<void>;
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

const slotOf = ({ serviceName, slot }: AssignedTask) => `${serviceName}.${slot}`;

/** Returns the slots without a task that runs and should, each with the named volumes of its other tasks. */
function idleSlots(tasks: Tasks, containers: Containers): Map<string, string[]> {
  const kept = tasks.values().filter(({ desiredState }) => desiredState !== "remove");
  const isServing = ({ id, desiredState }: AssignedTask) =>
    desiredState === "running" && containers.get(id)?.state === "running";
  const idle = new Map<string, string[]>();
  for (const [slot, own] of Map.groupBy(kept, slotOf)) {
    if (!own.some(({ holdsVolumes }) => holdsVolumes) || own.some(isServing)) continue;
    const started = own
      .flatMap(({ id }) => containers.get(id) ?? [])
      .filter((it) => it.startedAtMs);
    const pruned = own.filter((it) => it.desiredState === "shutdown" && !containers.has(it.id));
    const volumes = [
      ...started.flatMap((it) => it.volumes ?? []),
      ...pruned.flatMap((it) => volumesOf(it).map(({ name }) => name)),
    ];
    idle.set(slot, [...new Set(volumes.filter((it) => !isAnonymousVolume(it)))]);
  }
  return idle;
}

export function createVolumeHolds({ holders, nowMs, onFailure, onSettled }: Options): VolumeHolds {
  const inTurn = oneAtATime();
  let idle = new Map<string, string[]>();
  /** The slot of each held volume. A holder that a user has removed stays in here, so that it does not come back. */
  let held: Map<string, string> | undefined;
  /** The volumes that were not at risk at the last check. */
  const spared = new Set<string>();
  let checkedAtMs = Number.NEGATIVE_INFINITY;
  let failedAtMs = Number.NEGATIVE_INFINITY;
  let isQueued = false;
  const isRecent = (atMs: UnixMs) => Math.abs(nowMs() - atMs) < CHECK_PERIOD_MS;
  const missingIn = (slot: string) =>
    (idle.get(slot) ?? []).filter((it) => !held?.has(it) && !spared.has(it));

  const load = async () => {
    if (held) return held;
    const { running = [], stopped = [] } = Object.groupBy(await holders.list(), (it) =>
      it.isRunning ? "running" : "stopped",
    );
    for (const { volume } of stopped) await holders.remove(volume);
    held = new Map(running.map(({ volume, slot }) => [volume, slot]));
    return held;
  };
  const start = async (known: Map<string, string>, volume: string, slot: string) => {
    // If this fails, a container may be left, which only a new listing finds.
    await holders.start(volume, slot).catch((error: unknown) => {
      held = undefined;
      throw error;
    });
    known.set(volume, slot);
  };
  const hold = async (slot: string) => {
    const known = await load();
    for (const volume of missingIn(slot)) {
      if (await holders.isAtRisk(volume)) await start(known, volume, slot);
      else spared.add(volume);
    }
  };
  const release = async (isCheckDue: boolean) => {
    const known = await load();
    for (const [volume, slot] of known) {
      if (idle.has(slot) && (!isCheckDue || (await holders.isAtRisk(volume)))) continue;
      await holders.remove(volume);
      known.delete(volume);
    }
  };
  const attempt = (change: () => Promise<void>) =>
    inTurn(change).catch((error: unknown) => {
      // A full disk can last for days.
      if (nowMs() - failedAtMs > REPORT_GAP_MS) onFailure(reasonOf(error));
      failedAtMs = nowMs();
    });

  return {
    sync: (tasks, containers) => {
      idle = idleSlots(tasks, containers);
      const volumes = new Set([...idle.values()].flat());
      for (const volume of spared.difference(volumes)) spared.delete(volume);
      if (isQueued || isRecent(failedAtMs)) return;
      const isCheckDue = idle.size > 0 && !isRecent(checkedAtMs);
      if (isCheckDue) {
        checkedAtMs = nowMs();
        spared.clear();
      }
      const missing = [...idle.keys()].filter((slot) => missingIn(slot).length > 0);
      const isSettled = missing.length === 0 && held?.values().every((slot) => idle.has(slot));
      if (isSettled && !isCheckDue) return;
      isQueued = true;
      const changes = missing.map((slot) => attempt(() => hold(slot)));
      void Promise.all([...changes, attempt(() => release(isCheckDue))]).then(() => {
        isQueued = false;
        onSettled();
      });
    },
    beforeStop: async (task) => {
      if (task?.desiredState !== "shutdown" || missingIn(slotOf(task)).length === 0) return;
      const isHeld = attempt(() => hold(slotOf(task)));
      await within(isHeld, STOP_DELAY_MS_MAX);
    },
    isEmpty: () => held?.size === 0 && !isQueued,
  };
}
