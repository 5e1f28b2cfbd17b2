/** Remembers what each job has mounted on this node, which shows where the files in a directory can have come from. */
import { join } from "node:path";
import { z } from "zod";
import { copiesNothing } from "../../../core/objects/job-commands.ts";
import { SCHEDULE_LABEL } from "../../../core/objects/job-schedule.ts";
import { isOfHost, overlaps } from "../../../core/objects/local-data.ts";
import type { Task } from "../../../core/objects/task.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import { createRecordFiles } from "../../platform/engine/record-files.ts";
import { type Engine, hiddenAt, type Mounted, type Root, rootsOf } from "./directory-uses.ts";
import type { ContainerDetails } from "./docker.ts";

const RUNS_MAX = 8;

const runSchema = z.object({
  job: z.string(),
  specVersion: z.number(),
  isScheduled: z.boolean(),
  copiesNothing: z.boolean().optional(),
  /** The directories inside `mounted` that the job's own inner mounts have hidden from it. */
  hidden: z.array(z.string()).optional(),
  containerId: z.string(),
  atMs: z.number(),
  /** Set when its container is removed. */
  end: z.object({ atMs: z.number(), exitCode: z.number() }).optional(),
});
/** The runs with one set of directories on the host. `mounted` includes `written`. */
const recordSchema = z.object({
  mounted: z.array(z.string()),
  written: z.array(z.string()),
  runs: z.array(runSchema),
});
type Run = z.infer<typeof runSchema>;
export type JobRun = Run & { mounted: string[]; written: string[] };

export const exitOf = ({ State }: ContainerDetails): Run["end"] =>
  State.Running ? undefined : { atMs: Date.parse(State.FinishedAt), exitCode: State.ExitCode };

export function createJobRuns(dataDir: string, docker: Engine) {
  const records = createRecordFiles(join(dataDir, "job-runs"), recordSchema);
  const inTurn = oneAtATimeByKey();
  const edit = async ({ HostConfig }: ContainerDetails, change: (runs: Run[]) => Run[]) => {
    const dirsOf = async (which: "written" | "all") =>
      (await rootsOf(docker, HostConfig as Mounted, which))
        .map(({ root }) => root)
        .filter((it) => it && !isOfHost(it));
    const written = await dirsOf("written");
    if (written.length === 0) return;
    const mounted = await dirsOf("all");
    const key = JSON.stringify([mounted, written]);
    await inTurn(key, async () => {
      const { runs: before = [] } = (await records.recall(key)) ?? {};
      const runs = change(before);
      if (!Bun.deepEquals(runs, before)) await records.remember(key, { mounted, written, runs });
    });
  };
  return {
    all: async (): Promise<JobRun[]> =>
      (await records.recallAll()).flatMap(({ runs, ...dirs }) =>
        runs.map((run) => ({ ...run, ...dirs })),
      ),
    async note(task: Task, container: ContainerDetails): Promise<void> {
      const roots = await rootsOf(docker, container.HostConfig as Mounted, "all");
      const isMountedOnce = ({ root }: Root) => roots.filter((it) => it.root === root).length === 1;
      const run = {
        job: (task.runsAs ?? task).serviceName,
        specVersion: task.specVersion,
        isScheduled: SCHEDULE_LABEL in task.serviceLabels,
        copiesNothing: copiesNothing(task.spec),
        hidden: roots
          .flatMap(({ target }) => hiddenAt(roots, target) ?? [])
          .flatMap(({ outer, dir }) => (isMountedOnce(outer) ? dir : [])),
        containerId: container.Id,
        atMs: Date.parse(container.State.StartedAt),
      };
      // A job that skips finished work has done it in its first run.
      return edit(container, (runs) => [...runs, run].toSpliced(1, runs.length < RUNS_MAX ? 0 : 1));
    },
    noteEnd(container: ContainerDetails): Promise<void> {
      const end = exitOf(container);
      return edit(container, (runs) =>
        runs.map((it) => (end && it.containerId === container.Id ? { ...it, end } : it)),
      );
    },
  };
}

/** The runs through which data can have got into a directory. */
export type Chain = {
  /** Those that have mounted the former directory, or the output of one that has. */
  informed: Set<JobRun>;
  /** Those that have written to the new directory. */
  fillers: JobRun[];
  /** Returns the other directories that runs have mounted, such as one for a dump, and so on backwards. */
  relaysOf(runs: readonly JobRun[]): string[];
  makersOf(dir: string): JobRun[];
  /** True if an informed run has written to the scripts that the service's image loads. */
  isLoaded: boolean;
};

/** @param served the directories that services have had as their data, which are no dumps */
export function trace(
  runs: readonly JobRun[],
  from: string,
  to: { dir: string | undefined; scripts: readonly string[] },
  served: readonly string[],
): Chain {
  const data = [from, ...(to.dir ? [to.dir] : []), ...served];
  const relayed = new Map<string, boolean>();
  const isRelay = (dir: string) => relayed.getOrInsertComputed(dir, () => !overlaps(data, dir));
  const makersOf = (dir: string) => runs.filter(({ written }) => overlaps(written, dir));
  const informed = new Set(runs.filter(({ mounted }) => overlaps(mounted, from)));
  const reached = new Set<string>();
  // A set's iteration also visits the entries that are added meanwhile.
  for (const { written } of informed)
    for (const dir of written.filter((it) => isRelay(it) && !reached.has(it))) {
      reached.add(dir);
      for (const next of runs)
        if (overlaps(next.mounted, dir) && isReading(next, dir)) informed.add(next);
    }
  const fillers = to.dir ? makersOf(to.dir) : [];
  const inputsOf = (list: readonly JobRun[]) =>
    list.flatMap(({ mounted }) => mounted.filter(isRelay));
  const relaysOf = (list: readonly JobRun[]) => {
    const relays = new Set(inputsOf(list));
    for (const dir of relays) for (const it of inputsOf(makersOf(dir))) relays.add(it);
    return [...relays];
  };
  const isLoaded = to.scripts.some((dir) => makersOf(dir).some((it) => informed.has(it)));
  return { informed, fillers, relaysOf, makersOf, isLoaded };
}

/** A job with no other mount only writes there, as when it makes a dump over the network. */
const isReading = ({ written }: JobRun, dir: string) => written.some((it) => !overlaps([it], dir));
