/** Remembers what each job has mounted on this node, which shows where the files in a directory can have come from. */
import { join } from "node:path";
import { z } from "zod";
import { SCHEDULE_LABEL } from "../../../core/objects/job-schedule.ts";
import { isOfHost, overlaps } from "../../../core/objects/local-data.ts";
import { calledHostsOf } from "../../../core/objects/named-hosts.ts";
import type { Task } from "../../../core/objects/task.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import { createRecordFiles } from "../../platform/engine/record-files.ts";
import { type Engine, type Mounted, rootsOf } from "./directory-uses.ts";
import type { ContainerDetails } from "./docker.ts";

const HOSTS_MAX = 32;

const runSchema = z.object({
  job: z.string(),
  /** Directories on the host. `mounted` includes `written`. */
  mounted: z.array(z.string()),
  written: z.array(z.string()),
  /** The names of the hosts to which it connects. */
  hosts: z.array(z.string()),
  isScheduled: z.boolean(),
  firstAtMs: z.number(),
  atMs: z.number(),
  containerId: z.string(),
});
export type JobRun = z.infer<typeof runSchema>;

export function createJobRuns(dataDir: string, docker: Engine) {
  const records = createRecordFiles(join(dataDir, "job-runs"), runSchema);
  const inTurn = oneAtATimeByKey();
  return {
    all: records.recallAll,
    async note(task: Task, { Id, HostConfig, State }: ContainerDetails): Promise<void> {
      const dirsOf = async (which: "written" | "all") =>
        (await rootsOf(docker, HostConfig as Mounted, which))
          .map(({ root }) => root)
          .filter((it) => it && !isOfHost(it));
      const written = await dirsOf("written");
      if (written.length === 0) return;
      const [job, mounted] = [(task.runsAs ?? task).serviceName, await dirsOf("all")];
      const hosts = calledHostsOf(task.spec);
      const [key, atMs] = [JSON.stringify([job, mounted, written]), Date.parse(State.StartedAt)];
      await inTurn(key, async () =>
        records.remember(key, {
          job,
          mounted,
          written,
          hosts: [...new Set(hosts)].slice(0, HOSTS_MAX),
          isScheduled: SCHEDULE_LABEL in task.serviceLabels,
          firstAtMs: (await records.recall(key))?.firstAtMs ?? atMs,
          atMs,
          containerId: Id,
        }),
      );
    },
  };
}

/** The jobs through which a service's data can have got into a directory. */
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

export function trace(
  runs: readonly JobRun[],
  from: { dir: string; service: string },
  to: { dir: string | undefined; scripts: readonly string[] },
): Chain {
  const isRelay = (dir: string) => !overlaps([from.dir, ...(to.dir ? [to.dir] : [])], dir);
  const reads = ({ mounted }: JobRun) => overlaps(mounted, from.dir);
  const calls = ({ hosts }: JobRun) =>
    hosts.some((it) => from.service === it || from.service.endsWith(`_${it}`));
  const informed = new Set(runs.filter((it) => reads(it) || calls(it)));
  // A set's iteration also visits the entries that are added meanwhile.
  for (const { written } of informed)
    for (const dir of written.filter(isRelay))
      for (const next of runs) if (overlaps(next.mounted, dir)) informed.add(next);
  const writersOf = (dir: string) => [...informed].filter((it) => overlaps(it.written, dir));
  const fillers = to.dir ? writersOf(to.dir) : [];
  const dirs = new Set([...to.scripts, ...fillers.flatMap(({ mounted }) => mounted)]);
  const relays: Chain["relays"] = [];
  for (const dir of dirs) {
    const makers = isRelay(dir) ? writersOf(dir) : [];
    if (makers.length > 0) relays.push({ dir, makers });
    for (const it of makers.flatMap(({ mounted }) => mounted)) dirs.add(it);
  }
  const all = [...fillers, ...relays.flatMap(({ makers }) => makers)];
  return {
    readers: all.filter(reads),
    callers: all.filter((it) => calls(it) && !reads(it)),
    fillers,
    relays,
    isLoaded: relays.some(({ dir }) => to.scripts.includes(dir)),
  };
}
