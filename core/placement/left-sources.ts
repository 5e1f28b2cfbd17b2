/**
 * Keeps an older file from taking a database back to the storage from which a job has copied it. The record outlasts the
 * job, the service's name and the stack.
 */
import { refusal } from "../errors.ts";
import type { LeftSource } from "../objects/cluster.ts";
import { isJob, type Service, type ServiceSpec } from "../objects/service.ts";
import { oldEntryOf, START_ON_LABEL, startsOn } from "../objects/stateful.ts";
import { hasServed } from "../objects/task.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { hasRecord } from "./conversions.ts";
import { isDatabase, specOf, writtenBy } from "./copy-jobs.ts";
import { isSameSpec } from "./task-dirty.ts";

const SOURCES_MAX = 200;

const writes = (spec: ServiceSpec, storage: string) =>
  !isJob(spec) && writtenBy(spec).includes(storage);

/** Returns the action that updates `Cluster.leftSources`. An entry ends with either's data, or with a return. */
export function recordLeftSources(view: ClusterView): StoreAction[] {
  const { id, leftSources: known = [] } = view.cluster() ?? {};
  const awaited = view.services().flatMap(({ spec, awaitedCopy }): LeftSource[] => {
    if (!awaitedCopy || awaitedCopy.source === awaitedCopy.target || !isDatabase(spec)) return [];
    const { source: from, target: to } = awaitedCopy;
    const isKnown = known.some((it) => it.isPending && it.from === from && it.to === to);
    return isKnown ? [] : [{ from, to, isPending: true }];
  });
  if (id === undefined || known.length + awaited.length === 0) return [];
  const databases = new Map<string, Service[]>();
  for (const service of view.services().filter(({ spec }) => isDatabase(spec)))
    for (const it of writtenBy(service.spec)) databases.getOrInsert(it, []).push(service);
  const isServed = (storage: string) =>
    databases
      .get(storage)
      ?.some(({ id, spec }) =>
        view.tasksByService(id).some((it) => hasServed(it) && writes(specOf(spec, it), storage)),
      );
  // Those beyond the limit wait for room, or they would displace each other for ever.
  const room = SOURCES_MAX - known.filter((it) => it.isPending).length;
  const all = [...known, ...awaited.slice(0, room)];
  const pending = all.filter((it) => it.isPending && databases.has(it.to));
  const isAwaited = ({ from, to }: LeftSource) =>
    view.services().some(({ awaitedCopy: it }) => it?.source === from && it.target === to);
  const arrived = pending.filter(
    (it) => isServed(it.to) && hasRecord(view, it.to) && !isAwaited(it),
  );
  const done = [...all.filter((it) => !it.isPending), ...arrived]
    // The storage in between may be deleted after the next upgrade.
    .map(({ from, to }) => ({ from, to: arrived.find((it) => it.from === to)?.to ?? to }))
    .filter(({ from, to }) => from !== to && hasRecord(view, from) && hasRecord(view, to))
    .filter(({ from }) => !isServed(from));
  const leftSources = [
    ...[...new Map(done.map((it) => [it.from, it])).values()].slice(-SOURCES_MAX),
    ...pending.filter((it) => !arrived.includes(it)),
  ];
  if (isSameSpec(leftSources, known)) return [];
  return [{ type: "update", table: "cluster", id, set: { leftSources } }];
}

/**
 * @param others the services that will exist beside this one.
 * @throws {ClusterError} if a database would go on with such a source, and none with its copy.
 */
export function refuseLeftSource(
  view: ClusterView,
  spec: ServiceSpec,
  others: () => readonly ServiceSpec[],
): void {
  const present = view.serviceByName(spec.Name)?.spec;
  const found = view
    .cluster()
    ?.leftSources?.find(
      ({ from, to, isPending }) =>
        !isPending &&
        writes(spec, from) &&
        !(present && writes(present, from)) &&
        !startsOn(spec.Labels).includes(oldEntryOf(from)) &&
        ![spec, ...others()].some((it) => writes(it, to)),
    );
  if (!found || !isDatabase(spec)) return;
  const entries = [...startsOn(spec.Labels), oldEntryOf(found.from)].join();
  throw refusal(
    `service ${spec.Name} would return to ${found.from}, which lacks any writes to its copy in ${found.to}: deploy the file that has that copy. If the return is intended, give the service the label ${START_ON_LABEL}=${entries}`,
  );
}
