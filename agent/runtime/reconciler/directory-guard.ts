/** Checks the tasks' host directories before each start and while they run, and reports the result in their status. */
import type { AssignedTask } from "../../../core/dispatcher/assignment.ts";
import { reasonOf, refusal } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { hostDataPathsOf } from "../../../core/objects/data-paths.ts";
import { DIRECTORY_LOSS_TEXTS, latestMark } from "../../../core/objects/directory-mark.ts";
import { plainPath } from "../../../core/objects/local-data.ts";
import { isTaskDead } from "../../../core/objects/task.ts";
import { expandTemplate, taskTemplateContext } from "../../../core/objects/template.ts";
import { directoryStatesOf } from "../../../core/volumes/directory-marks.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import type { DirectoryDisk } from "../../platform/engine/directory-disk.ts";
import type { DesiredSet } from "./desired-set.ts";
import { checkDirectory, type DirectoryUse } from "./directory-check.ts";
import type { Docker } from "./docker.ts";
import type { EngineLink } from "./engine-link.ts";
import type { DirectoryChecks } from "./execute.ts";
import type { ObservedContainer } from "./observed.ts";
import type { ReconcilerOutput } from "./protocol.ts";
import type { TaskRecords } from "./task-records.ts";

/** A disk that goes back by less than this may not be recognized as older. */
const MARK_PERIOD_MS = 30_000;

export type DirectoryGuard = DirectoryChecks & {
  /** Checks the running containers that are due, and returns when the next one is. */
  sync(containers: ReadonlyMap<string, ObservedContainer>): UnixMs | undefined;
};

type Deps = {
  disk: DirectoryDisk;
  docker: Pick<Docker, "stopContainer">;
  set: Pick<DesiredSet, "now">;
  records: Pick<TaskRecords, "all" | "report">;
  engine: Pick<EngineLink, "platform">;
  nowMs(): UnixMs;
  output(output: ReconcilerOutput): void;
  isStopped(): boolean;
};

export function createDirectoryGuard(deps: Deps): DirectoryGuard {
  const { disk, set, records, nowMs, output } = deps;
  const sinceMs = nowMs();
  const inTurn = oneAtATimeByKey();
  const onFailure = (path: string, error: unknown) =>
    output({ type: "mark-failed", path, message: reasonOf(error) });
  const expanded = (task: AssignedTask, paths: readonly string[] = []) => {
    const { settings } = set.now();
    const context =
      settings && taskTemplateContext(task, { ...settings, ...deps.engine.platform() });
    return context ? paths.map((path) => plainPath(expandTemplate(path, context))) : [];
  };

  /** Returns why the task must not run, if it must not. */
  const check = async (
    task: AssignedTask,
    when: Pick<DirectoryUse, "startedAtMs" | "hasStopped" | "isPreparing">,
  ) => {
    const { role = "other", serviceIds = [], trusted = [] } = task.guardedDirectories ?? {};
    const directories = [];
    const dataPaths = expanded(task, role === "stateful" ? hostDataPathsOf(task.spec) : []);
    for (const path of expanded(task, task.guardedDirectories?.paths)) {
      const expected = latestMark(directoryStatesOf(task), path);
      const { acceptedLosses: accepted = [] } = task;
      const use = {
        path,
        role,
        serviceIds,
        expected,
        accepted,
        ...when,
        isTrusted: trusted.includes(path),
        dataPaths: dataPaths.filter((it) => `${it}/`.startsWith(`${path}/`)),
      };
      try {
        directories.push(
          await inTurn(path, () => checkDirectory({ disk, nowMs, sinceMs, onFailure }, use)),
        );
      } catch (error) {
        // Root may not be allowed to read a network share, but a mount point without its disk is readable.
        const isDenied = error instanceof Error && "code" in error && error.code === "EACCES";
        if (!isDenied && role !== "other" && when.startedAtMs === undefined)
          throw refusal(`cannot check the host directory ${path}: ${reasonOf(error)}`);
        if (!isDenied) onFailure(path, error);
        const last = records.all.get(task.id)?.status.directories?.find((it) => it.path === path);
        directories.push(last && !last.loss?.isWaiting ? last : { path });
      }
    }
    // A one-off command fails instead of waiting.
    const record = task.runsAs || deps.isStopped() ? undefined : records.all.get(task.id);
    const isLive = record && !isTaskDead(record.status.state);
    if (isLive && !Bun.deepEquals(record.status.directories, directories))
      records.report(task.id, { ...record, status: { ...record.status, directories } });
    const { path, loss } = directories.find((it) => it.loss?.isWaiting) ?? {};
    return loss && `the host directory ${path} ${DIRECTORY_LOSS_TEXTS[loss.kind]}`;
  };

  /** A user or the engine can start a container, and the managers can know of a later state than this node. */
  const checkRunning = async (task: AssignedTask, container: ObservedContainer) => {
    const problem = await check(task, { startedAtMs: container.startedAtMs ?? 0 });
    if (problem === undefined) return;
    output({ type: "wrong-volume", taskId: task.id, problem });
    await deps.docker.stopContainer(container.id, container.stopGraceSeconds);
  };

  const checked = new Map<string, { key: string; atMs: UnixMs; isBusy: boolean }>();
  return {
    admit: async (task, step) => {
      const { role } = task.guardedDirectories ?? {};
      // The engine may yet refuse to create the container, which then has used no directory.
      if (!role || (role === "other" && step === "prepare")) return;
      const problem = await check(task, {
        startedAtMs: undefined,
        isPreparing: step === "prepare",
      });
      if (problem !== undefined)
        throw refusal(`${problem}: bring its disk back, or see "shoal alerts"`);
    },
    afterStop: async (task) => {
      if (task.guardedDirectories && task.guardedDirectories.role !== "guest")
        await check(task, { startedAtMs: 0, hasStopped: true });
    },
    sync: (containers) => {
      let wakeAtMs: UnixMs | undefined;
      for (const id of checked.keys()) if (!containers.has(id)) checked.delete(id);
      for (const [id, container] of containers) {
        const task = container.state === "running" ? set.now().tasks.get(id) : undefined;
        const { role = "guest", paths = [], isPeriodic } = task?.guardedDirectories ?? {};
        if (!task || role === "guest") continue;
        const key = JSON.stringify([
          container.pid,
          role,
          task.acceptedLosses,
          task.status.directories,
        ]);
        let last = checked.get(id) ?? { key: "", atMs: 0, isBusy: false };
        const isDue = isPeriodic && Math.abs(nowMs() - last.atMs) >= MARK_PERIOD_MS;
        if (!last.isBusy && (last.key !== key || isDue)) {
          const run = { key, atMs: nowMs(), isBusy: true };
          checked.set(id, run);
          last = run;
          void checkRunning(task, container)
            .catch((error: unknown) => onFailure(paths.join(", "), error))
            .finally(() => (run.isBusy = false));
        }
        if (!isPeriodic && last.key === key) continue;
        const nextMs = Math.max(last.key === key ? last.atMs + MARK_PERIOD_MS : 0, nowMs() + 1_000);
        wakeAtMs = Math.min(nextMs, wakeAtMs ?? nextMs);
      }
      return wakeAtMs;
    },
  };
}
