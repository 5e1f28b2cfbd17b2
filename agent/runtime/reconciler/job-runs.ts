/** Remembers what each job has mounted on this node, which shows where the files in a directory can have come from. */
import { join } from "node:path";
import { z } from "zod";
import { SCHEDULE_LABEL } from "../../../core/objects/job-schedule.ts";
import { isOfHost, overlaps } from "../../../core/objects/local-data.ts";
import { calledHostsOf, endpointsOf } from "../../../core/objects/named-hosts.ts";
import type { Task } from "../../../core/objects/task.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import { createRecordFiles } from "../../platform/engine/record-files.ts";
import { type Engine, type Mounted, rootsOf } from "./directory-uses.ts";
import type { ContainerDetails } from "./docker.ts";

const HOSTS_MAX = 32;
const RUNS_MAX = 8;

const runSchema = z.object({
  job: z.string(),
  /** The hosts that its command names, and those that any of its variables do. */
  called: z.array(z.string()),
  named: z.array(z.string()),
  isScheduled: z.boolean(),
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
    note(task: Task, container: ContainerDetails): Promise<void> {
      const some = (hosts: string[]) => [...new Set(hosts)].slice(0, HOSTS_MAX);
      const run = {
        job: (task.runsAs ?? task).serviceName,
        called: some(calledHostsOf(task.spec)),
        named: some(endpointsOf({ TaskTemplate: task.spec }).map(({ host }) => host)),
        isScheduled: SCHEDULE_LABEL in task.serviceLabels,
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

/** The runs through which a service's data can have got into a directory. */
export type Chain = {
  /** Those that have mounted the former directory, and those that have connected to its service instead. */
  readers: JobRun[];
  callers: JobRun[];
  /** Those that have written to the new directory. */
  fillers: JobRun[];
  /** The directories in between, such as one for a dump. */
  relays: { dir: string; makers: JobRun[] }[];
  /** True if the service's image loads a relay. */
  isLoaded: boolean;
};

/** @param served the directories that services have had as their data, which are no dumps */
export function trace(
  runs: readonly JobRun[],
  from: { dir: string; service: string },
  to: { dir: string | undefined; scripts: readonly string[] },
  served: readonly string[],
): Chain {
  const data = [from.dir, ...(to.dir ? [to.dir] : []), ...served];
  const relayed = new Map<string, boolean>();
  const isRelay = (dir: string) => relayed.getOrInsertComputed(dir, () => !overlaps(data, dir));
  const reads = ({ mounted }: JobRun) => overlaps(mounted, from.dir);
  const fills = ({ written }: JobRun) => Boolean(to.dir && overlaps(written, to.dir));
  // A project may give its variables to a job that only seeds a new database.
  const calls = (run: JobRun) =>
    [...run.called, ...(fills(run) ? [] : run.named)].some(
      (it) => from.service === it || from.service.endsWith(`_${it}`),
    );
  const informed = new Set(runs.filter((it) => reads(it) || calls(it)));
  const reached = new Set<string>();
  // A set's iteration also visits the entries that are added meanwhile.
  for (const { written } of informed)
    for (const dir of written.filter((it) => isRelay(it) && !reached.has(it))) {
      reached.add(dir);
      for (const next of runs) if (overlaps(next.mounted, dir)) informed.add(next);
    }
  const fillers = [...informed].filter(fills);
  const dirs = new Set([...to.scripts, ...fillers.flatMap(({ mounted }) => mounted)]);
  const relays: Chain["relays"] = [];
  for (const dir of dirs) {
    const makers = isRelay(dir) ? [...informed].filter((it) => overlaps(it.written, dir)) : [];
    if (makers.length > 0) relays.push({ dir, makers });
    for (const it of makers.flatMap(({ mounted }) => mounted)) dirs.add(it);
  }
  const all = [...new Set([...fillers, ...relays.flatMap(({ makers }) => makers)])];
  return {
    readers: all.filter(reads),
    callers: all.filter((it) => calls(it) && !reads(it)),
    fillers,
    relays,
    isLoaded: relays.some(({ dir }) => to.scripts.includes(dir)),
  };
}
