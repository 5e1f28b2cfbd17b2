/**
 * Keeps a prune from deleting the node's guarded volumes (core/volumes/guarded.ts). They are held while their tasks run
 * too: no container can start once a full disk has ended a task, and that is when users prune.
 */
import { reasonOf } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { oneAtATime, within } from "../../../net/wait.ts";
import type { Holder, Holders } from "../../platform/engine/holders.ts";

/** A task stops after this time even if its holders are not running yet. */
const STOP_DELAY_MS_MAX = 10_000;
/** How often a failed change is repeated, and a holder that someone has stopped or removed is replaced. */
const CHECK_PERIOD_MS = 10_000;
/** How often the node looks for a guarded volume that does not exist yet, such as a move's target. */
const ABSENT_PERIOD_MS = 500;
/** A failure that follows another within this time is not reported. */
const REPORT_GAP_MS = 5 * 60_000;
/** For this long, the managers may not know of a volume that this node has created. */
const NEW_MS = 30_000;

export type VolumeHolds = {
  /**
   * Call after each observation of the engine, once the assignments are known. Returns when to call it again.
   * With `keepsOthers`, no holder is removed.
   */
  sync(guarded: readonly string[], keepsOthers?: boolean): UnixMs | undefined;
  /** Resolves once a container can be stopped that has these volumes. */
  beforeStop(volumes: readonly string[]): Promise<void>;
  /** Holds a volume that has just been created, until the managers can have guarded it. */
  holdNew(this: void, volume: string): Promise<void>;
  /** Reports whether no holder is being started or removed. */
  isSettled(): boolean;
};

type Options = {
  holders: Holders;
  nowMs(): UnixMs;
  onFailure(message: string): void;
  /** Called when changes have ended, because others may have become necessary meanwhile. */
  onSettled(): void;
};

export function createVolumeHolds({ holders, nowMs, onFailure, onSettled }: Options): VolumeHolds {
  const inTurn = oneAtATime();
  let wanted = new Set<string>();
  /** Undefined until the engine has been asked. */
  let held: Set<string> | undefined;
  /** These stay while they are wanted. A full disk allows no other, and they still stop `docker volume prune`. */
  let stopped = new Set<string>();
  /** The wanted volumes that were not at risk, each with the time at which to ask again. */
  const spared = new Map<string, UnixMs>();
  const created = new Map<string, UnixMs>();
  let checkedAtMs = Number.NEGATIVE_INFINITY;
  /** When a volume was last added to `wanted`. */
  let grownAtMs = Number.NEGATIVE_INFINITY;
  let failedAtMs = Number.NEGATIVE_INFINITY;
  let isQueued = false;
  let isKeeping = false;
  const isRecent = (atMs: UnixMs) => Math.abs(nowMs() - atMs) < CHECK_PERIOD_MS;
  const isMissing = (volume: string) =>
    wanted.has(volume) && !held?.has(volume) && !spared.has(volume);

  const load = async () => {
    const all = await holders.list();
    const volumesOf = (state: Holder["state"]) =>
      new Set(all.flatMap((it) => (it.state === state ? it.volume : [])));
    for (const volume of volumesOf("unusable")) await holders.remove(volume);
    stopped = volumesOf("stopped");
    held = volumesOf("running");
    return held;
  };
  /** After a failed change, only a new listing tells which containers are left. */
  const forget = (error: unknown) => {
    held = undefined;
    throw error;
  };
  const hold = async (volume: string) => {
    const known = held ?? (await load());
    if (!isMissing(volume)) return;
    const isAtRisk = await holders.isAtRisk(volume);
    // A lost volume can be missing for days.
    const isExpected = isAtRisk === undefined && Math.abs(nowMs() - grownAtMs) < NEW_MS;
    if (!isAtRisk) spared.set(volume, nowMs() + (isExpected ? ABSENT_PERIOD_MS : CHECK_PERIOD_MS));
    if (!isMissing(volume)) return;
    await holders.start(volume).catch(forget);
    stopped.delete(volume);
    known.add(volume);
  };
  const release = async () => {
    const known = held ?? (await load());
    for (const volume of known.union(stopped)) {
      if (wanted.has(volume) || isKeeping) continue;
      // A task that is stopped meanwhile must not rely on this holder.
      known.delete(volume);
      stopped.delete(volume);
      await holders.remove(volume).catch(forget);
    }
  };
  const attempt = (change: () => Promise<unknown>) =>
    inTurn(change).catch((error: unknown) => {
      // A full disk can last for days.
      if (nowMs() - failedAtMs > REPORT_GAP_MS) onFailure(reasonOf(error));
      failedAtMs = nowMs();
    });
  const settle = () => {
    const isCheckDue = wanted.size > 0 && !isRecent(checkedAtMs);
    const isReleased = isKeeping || held?.union(stopped).isSubsetOf(wanted);
    if (!isCheckDue && isReleased && !wanted.values().some(isMissing)) return;
    if (isCheckDue) {
      checkedAtMs = nowMs();
      spared.clear();
    }
    isQueued = true;
    const holds = [...wanted].map((volume) => () => hold(volume));
    const keepReserve = async () => held?.size && holders.keepReserve();
    const steps = isCheckDue ? [load, ...holds, release, keepReserve] : [...holds, release];
    void Promise.all(steps.map(attempt)).then(() => {
      isQueued = false;
      onSettled();
    });
  };
  const beforeStop = async (volumes: readonly string[]) => {
    const holds = volumes.filter(isMissing).map((it) => attempt(() => hold(it)));
    if (holds.length > 0) await within(Promise.all(holds), STOP_DELAY_MS_MAX);
  };

  return {
    sync: (guarded, keepsOthers = false) => {
      isKeeping = keepsOthers;
      for (const [volume, atMs] of created)
        if (Math.abs(nowMs() - atMs) > NEW_MS) created.delete(volume);
      if (guarded.some((it) => !wanted.has(it))) grownAtMs = nowMs();
      wanted = new Set([...guarded, ...created.keys()]);
      for (const [volume, untilMs] of spared)
        if (!wanted.has(volume) || untilMs <= nowMs()) spared.delete(volume);
      if (!isQueued && !isRecent(failedAtMs)) settle();
      if (wanted.size === 0 || isQueued) return undefined;
      if (isRecent(failedAtMs)) return failedAtMs + CHECK_PERIOD_MS;
      return Math.min(checkedAtMs + CHECK_PERIOD_MS, ...spared.values());
    },
    beforeStop,
    holdNew: (volume) => {
      created.set(volume, nowMs());
      wanted.add(volume);
      spared.delete(volume);
      return beforeStop([volume]);
    },
    isSettled: () => !isQueued,
  };
}
