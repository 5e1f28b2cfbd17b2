/** Host directories, which are disks that the engine does not list. The check of each one is the real code. */
import type {
  DirectoryDisk,
  DirectoryRecord,
} from "../../../agent/platform/engine/directory-disk.ts";
import { checkDirectory } from "../../../agent/runtime/reconciler/directory-check.ts";
import {
  type DirectoryState,
  latestMark,
  mergeDirectories,
} from "../../../core/objects/directory-mark.ts";
import { isTaskDead, type Task } from "../../../core/objects/task.ts";
import { directoryStatesOf, guardedDirectoriesOf } from "../../../core/volumes/directory-marks.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import type { Host, Sim } from "./types.ts";

const MARK_PERIOD_MS = 30_000;
/** A start follows its check in the next tick. */
const FRESH_MS = 500;

function diskOf(host: Host): DirectoryDisk {
  const records = new Map<string, DirectoryRecord>();
  return {
    find: async (path, copy = "") => {
      const found = host.volumes.get(path);
      const disk = host.unmounted ? "root" : "data";
      const generation = found?.marks?.[copy];
      return { disk, dir: found && disk, isEmpty: !found?.content, isLocal: !!found, generation };
    },
    hasChanged: async () => true,
    create: async (path) => void host.volumes.getOrInsert(path, { content: undefined }),
    mark: async (path, _found, { copy, generation }) => {
      const found = host.volumes.get(path);
      if (found) found.marks = { ...found.marks, [copy]: generation };
      return found !== undefined;
    },
    recall: async (key) => records.get(key),
    remember: async (key, record) => void records.set(key, record),
  };
}

type Check = { atMs: number; key: string; volumes: Host["volumes"]; states: DirectoryState[] };

export function createDirectories(sim: Sim) {
  const disks = new Map<Host, DirectoryDisk>();
  const checks = new Map<string, Check>();
  const inTurn = oneAtATimeByKey();
  const onFailure = (_path: string, error: unknown) => sim.violation("bug", String(error));
  const check = (host: Host, task: Task, key = "", startedAtMs?: number) => {
    const guarded = guardedDirectoriesOf(sim.view, task);
    if (!guarded) return;
    const deps = {
      disk: disks.getOrInsertComputed(host, diskOf),
      nowMs: Date.now,
      sinceMs: host.agentAtMs,
      onFailure,
    };
    void inTurn(host.name, async () => {
      const states = [];
      for (const path of guarded.paths) {
        const expected = latestMark(directoryStatesOf(task), path);
        const accepted = task.acceptedLosses ?? [];
        states.push(
          await checkDirectory(deps, { ...guarded, path, expected, accepted, startedAtMs }),
        );
      }
      checks.set(task.id, { atMs: sim.nowMs(), key, volumes: host.volumes, states });
    });
  };
  const isWaiting = ({ states }: Check) => states.some(({ loss }) => loss?.isWaiting);

  return {
    mayStart(host: Host, task: Task): boolean {
      if (!guardedDirectoriesOf(sim.view, task)) return true;
      const last = checks.get(task.id);
      const isFresh = last?.key === "" && sim.nowMs() - last.atMs <= FRESH_MS;
      if (isFresh && last.volumes === host.volumes && !isWaiting(last)) return true;
      check(host, task);
      return false;
    },
    /** Checks the running containers that are due, and reports the results. */
    run(host: Host): void {
      for (const container of host.reporter ? host.containers.values() : []) {
        const { task, isRunning, startedAtMs } = container;
        const { role = "guest", isPeriodic } =
          (isRunning && guardedDirectoriesOf(sim.view, task)) || {};
        if (role === "guest") continue;
        const [last, key] = [checks.get(task.id), JSON.stringify([role, task.acceptedLosses])];
        const isDue = isPeriodic && sim.nowMs() - (last?.atMs ?? 0) >= MARK_PERIOD_MS;
        if (last?.key !== key || isDue) check(host, task, key, startedAtMs);
        else if (isWaiting(last)) container.endsAtMs ??= sim.nowMs();
      }
      for (const { id, status } of host.session.isOpen ? sim.view.tasksByNode(host.id) : []) {
        const directories = isTaskDead(status.state) ? undefined : checks.get(id)?.states;
        const { directories: known = [] } = status;
        if (!directories || Bun.deepEquals(mergeDirectories(known, directories), known)) continue;
        sim.propose([
          { type: "task-status", id, nodeId: host.id, status: { ...status, directories } },
        ]);
      }
    },
  };
}
