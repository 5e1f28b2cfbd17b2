/** Remembers the jobs that upgrade a database within its own storage. Their mounts alone do not show that. */
import { innerPathsOf } from "../objects/data-paths.ts";
import type { ServiceSpec } from "../objects/service.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { checksumOf } from "../volumes/task-volumes.ts";
import { isDatabase, pastWritersOf, reaches, runsOnce, writtenBy } from "./copy-jobs.ts";
import { directoryJobsOf, movedSourceOf, recordedPathsOf } from "./directory-jobs.ts";
import { isSameSpec } from "./task-dirty.ts";

const CONVERSIONS_MAX = 200;
/** A job that only creates the directory, or sets its owner, may run before each start. */
const CONVERTING = /upgrad|migrat|convert|restore|dump|rsync|psql|\b(cp|mv|tar)\b/i;

function textOf({ TaskTemplate: { ContainerSpec } }: ServiceSpec): string {
  const { Image = "", Command = [], Args = [] } = ContainerSpec;
  return [Image.replace(/[:@][^/]*$/, ""), ...Command, ...Args].join(" ");
}

/** Identifies a job under another name too. Its variables or its image's tag may name the versions. */
function workOf(job: ServiceSpec): string {
  const { Image = "", Env = [] } = job.TaskTemplate.ContainerSpec;
  return checksumOf([textOf(job), Image.split("@")[0], ...Env].join("\n"));
}

/** Returns the action that adds to `Cluster.conversions` the jobs for which a database is waiting. */
export function recordConversions(view: ClusterView): StoreAction[] {
  const { id, conversions: known = [] } = view.cluster() ?? {};
  const found = view.services().flatMap((service) => {
    const { source, target } = service.awaitedCopy ?? {};
    const storage = source && source === target ? movedSourceOf(view, service) : undefined;
    if (storage === undefined) return [];
    const pathsOf = (name: string) => recordedPathsOf(view, storage, name);
    const own = pathsOf(service.spec.Name);
    const from = own[0] ? own : [...new Set(pastWritersOf(view, storage).flatMap(pathsOf))];
    return directoryJobsOf(view, service)
      .map(({ spec }) => spec)
      .filter(
        (it) => reaches(writtenBy(it), storage) && CONVERTING.test(`${it.Name} ${textOf(it)}`),
      )
      .map((it) => ({ job: it.Name, work: workOf(it), storage, from }));
  });
  const keyOf = ({ job, storage }: (typeof known)[number]) => `${job} ${storage}`;
  const added = found.filter((it) => !known.some((old) => isSameSpec(old, it)));
  const byKey = new Map([...known, ...added].map((it) => [keyOf(it), it]));
  const conversions = [...byKey.values()].slice(-CONVERSIONS_MAX);
  if (id === undefined || isSameSpec(conversions, known)) return [];
  return [{ type: "update", table: "cluster", id, set: { conversions } }];
}

/** Finds the former directory that a job would convert again, although its database has run on the new one. */
export function findRepeatedConversion(
  view: ClusterView,
  job: ServiceSpec,
  specs: readonly ServiceSpec[],
) {
  for (const { storage, from, ...known } of runsOnce(job)
    ? (view.cluster()?.conversions ?? [])
    : []) {
    if (!reaches(writtenBy(job), storage)) continue;
    if (known.job !== job.Name && known.work !== workOf(job)) continue;
    const used = pastWritersOf(view, storage).flatMap((it) => recordedPathsOf(view, storage, it));
    for (const service of specs.filter((it) => isDatabase(it) && writtenBy(it).includes(storage))) {
      // The next upgrade may keep the job, and a retry may have gone back to the former directory.
      const own = recordedPathsOf(view, storage, service.Name);
      const present = innerPathsOf({ spec: service.TaskTemplate }, storage).find(
        (it) => (own[0] ? own : used).includes(it) && !from.includes(it),
      );
      if (present === undefined) continue;
      const source = [storage, ...from.slice(0, 1)].join("/");
      return { service, source, target: `${storage}/${present}`, state: "used" as const };
    }
  }
  return undefined;
}
