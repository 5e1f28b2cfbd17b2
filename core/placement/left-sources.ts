/**
 * Keeps an older file from taking a database back to the storage from which a job has copied it. The record outlasts
 * the job, the service's name and the stack.
 */
import { refusal } from "../errors.ts";
import type { LeftSource } from "../objects/cluster.ts";
import { innerPathsOf } from "../objects/data-paths.ts";
import { remoteVolumeMounts, replacedSourcesOf } from "../objects/local-data.ts";
import { isJob, type Service, type ServiceSpec } from "../objects/service.ts";
import { copyEntryOf, oldEntryOf, START_ON_LABEL, startsOn } from "../objects/stateful.ts";
import { hasServed, hasStarted } from "../objects/task.ts";
import type { Volume } from "../objects/volume.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { matchesConstraints } from "./constraint.ts";
import { hasRecord, isConverting } from "./conversions.ts";
import {
  copiesOf,
  feedsImage,
  isDatabase,
  mountedBy,
  mountSourceOf,
  pastWritersOf,
  reaches,
  specOf,
  writtenBy,
} from "./copy-jobs.ts";
import { directoriesAt, presentNodeOf, stackOf } from "./host-directories.ts";
import { isSameSpec } from "./task-dirty.ts";

const SOURCES_MAX = 200;

const writes = (spec: ServiceSpec, storage: string) =>
  !isJob(spec) && writtenBy(spec).includes(storage);

/** Other nodes have other files at the same path. */
function mayUse(view: ClusterView, spec: ServiceSpec, storage: string, nodeId = ""): boolean {
  const node = view.node(nodeId);
  const { Constraints = [] } = spec.TaskTemplate.Placement ?? {};
  return writes(spec, storage) && (!node || matchesConstraints(Constraints, node));
}

const switches = new WeakMap<Service, [string, string][]>();
const switchesOf = (service: Service) =>
  switches.getOrInsertComputed(service, ({ spec, previousSpec }) =>
    previousSpec ? replacedSourcesOf(previousSpec.TaskTemplate, spec.TaskTemplate) : [],
  );

/** Reports whether a job with the former volume, or a user, has filled the new one before the service's first use. */
function isPrepared(view: ClusterView, { id, spec }: Service, from: string, to: string): boolean {
  const jobs = copiesOf(view, to).flatMap((it) => it.preparedBy ?? []);
  const hasRead = ({ users }: Volume) => users.some((it) => jobs.includes(it.serviceName));
  // The node may report the files of the service's own task before the volume has a user.
  const isByHand = ({ hasFiles, isOfCommand, users }: Volume) =>
    (hasFiles ?? isOfCommand) &&
    users.length === 0 &&
    !view.tasksByService(id).some((it) => hasStarted(it) && writes(specOf(spec, it), to));
  return (
    (copiesOf(view, from).some(hasRead) || copiesOf(view, to).some(isByHand)) &&
    !pastWritersOf(view, to).includes(spec.Name)
  );
}

/** Returns the copies on which a database is about to start: one that it awaits, or that an earlier job has made. */
function copiesAhead(view: ClusterView, service: Service): LeftSource[] {
  const { spec, awaitedCopy } = service;
  const pairs = awaitedCopy
    ? [[awaitedCopy.source, awaitedCopy.target] as const]
    : switchesOf(service).filter(([from, to]) => isPrepared(view, service, from, to));
  return (pairs[0] && isDatabase(spec) ? pairs : []).flatMap(([from, to]): LeftSource[] => {
    const directory = directoriesAt(view, from.startsWith("/") ? [from] : []).findLast(
      (it) => it.path === from && it.stack === stackOf(spec),
    );
    const isRemote =
      !hasRecord(view, from) || remoteVolumeMounts(spec.TaskTemplate).some((it) => it.name === to);
    const facts = {
      ...(directory && { nodeId: presentNodeOf(view, directory) }),
      ...(isRemote && { isRemote }),
      ...(awaitedCopy && { isUnfinished: true as const }),
    };
    return from === to ? [] : [{ from, to, ...facts, isPending: true }];
  });
}

const keyOf = ({ from, nodeId = "" }: LeftSource) => `${nodeId} ${from}`;
const pairOf = (it: LeftSource) => `${keyOf(it)} ${it.to}`;

/** Returns the action that updates `Cluster.leftSources`. An entry ends with either's data, or with a return. */
export function recordLeftSources(view: ClusterView): StoreAction[] {
  const { id, leftSources: known = [] } = view.cluster() ?? {};
  const ahead = (hasDataIdentity(view) ? view.services() : []).flatMap((it) =>
    copiesAhead(view, it),
  );
  if (id === undefined || known.length + ahead.length === 0) return [];
  const databases = new Map<string, Service[]>();
  for (const service of view.services().filter(({ spec }) => isDatabase(spec)))
    for (const it of writtenBy(service.spec)) databases.getOrInsert(it, []).push(service);
  const usersOf = (storage: string, nodeId: string | undefined) =>
    (databases.get(storage) ?? []).filter(({ spec }) => mayUse(view, spec, storage, nodeId));
  const isServed = (storage: string, nodeId: string | undefined) =>
    usersOf(storage, nodeId).some(({ id, spec }) =>
      view
        .tasksByService(id)
        .filter((it) => hasServed(it) && (nodeId ?? it.nodeId) === it.nodeId)
        .some((it) => writes(specOf(spec, it), storage)),
    );
  const exists = ({ from, to, isRemote }: LeftSource) =>
    isRemote ?? (hasRecord(view, from) && hasRecord(view, to));
  const awaited = new Set(ahead.map(pairOf));
  // The wait for an unfinished copy ends with its service, so the entry outlasts that.
  const isAbandoned = (it: LeftSource) =>
    it.isUnfinished && (it.isRemote ?? hasRecord(view, it.from)) && !databases.has(it.from);
  // The first ones keep their place, or those beyond the limit would displace each other for ever.
  const candidates = [...known.filter((it) => it.isPending), ...ahead];
  const pending = [...new Map(candidates.map((it) => [pairOf(it), it])).values()]
    .flatMap((it): LeftSource[] => {
      const { isUnfinished: _isUnfinished, ...finished } = it;
      if (!databases.has(it.to)) return isAbandoned(it) ? [it] : [];
      return [awaited.has(pairOf(it)) ? it : finished];
    })
    .sort((a, b) => Number(databases.has(b.to)) - Number(databases.has(a.to)))
    .slice(0, SOURCES_MAX);
  const arrived = pending.filter(
    (it) => !awaited.has(pairOf(it)) && isServed(it.to, undefined) && exists(it),
  );
  const done = [...known.filter((it) => !it.isPending), ...arrived]
    // The storage in between may be deleted after the next upgrade.
    .map(({ isPending: _isPending, ...it }): LeftSource => {
      const next = arrived.find((other) => keyOf(other) === keyOf({ ...it, from: it.to }));
      return next ? { ...it, to: next.to, ...(next.isRemote && { isRemote: true }) } : it;
    })
    .filter((it) => it.from !== it.to && exists(it))
    .filter(({ from, to, nodeId }) => usersOf(to, nodeId)[0] ?? !isServed(from, nodeId));
  const leftSources = [
    ...[...new Map(done.map((it) => [keyOf(it), it])).values()].slice(-SOURCES_MAX),
    ...pending.filter((it) => !arrived.includes(it)),
  ];
  if (isSameSpec(leftSources, known)) return [];
  return [{ type: "update", table: "cluster", id, set: { leftSources } }];
}

/** Finds the directory from which a job has upgraded a database within one storage. */
function findLeftDirectory(
  view: ClusterView,
  spec: ServiceSpec,
  others: () => readonly ServiceSpec[],
) {
  const present = view.serviceByName(spec.Name)?.spec;
  const served = (view.cluster()?.conversions ?? []).filter((it) => it.hasServed);
  for (const { storage, from, to } of served) {
    const pathIn = (paths: readonly string[], it: ServiceSpec | undefined) =>
      it && !isJob(it)
        ? innerPathsOf({ spec: it.TaskTemplate }, storage).find((path) => paths.includes(path))
        : undefined;
    const former = pathIn(from, spec);
    if (former === undefined || pathIn(from, present)) continue;
    const later = [...to];
    for (const next of served)
      if (next.storage === storage && next.from.some((it) => later.includes(it)))
        later.push(...next.to);
    if (![spec, ...others()].some((it) => pathIn(later, it)))
      return { source: storage, from: storage + former, to: storage + (later.at(-1) ?? "") };
  }
  return undefined;
}

function findLeftSource(
  view: ClusterView,
  spec: ServiceSpec,
  others: () => readonly ServiceSpec[],
) {
  const present = view.serviceByName(spec.Name)?.spec;
  const found = view
    .cluster()
    ?.leftSources?.find(
      ({ from, to, nodeId, isPending }) =>
        !isPending &&
        mayUse(view, spec, from, nodeId) &&
        !(present && writes(present, from)) &&
        ![spec, ...others()].some((it) => mayUse(view, it, to, nodeId)),
    );
  return found && { ...found, source: found.from };
}

/** Returns the unfinished copies that a database would get: to other storage, or within one. */
function unfinishedCopiesFor(view: ClusterView, spec: ServiceSpec) {
  const present = view.serviceByName(spec.Name)?.spec;
  const { leftSources = [], conversions = [] } = view.cluster() ?? {};
  const between = leftSources
    .filter(({ to, nodeId, isUnfinished }) => isUnfinished && mayUse(view, spec, to, nodeId))
    .filter(({ to }) => !(present && writes(present, to)))
    .map(({ from, to }) => ({ source: from, target: to, from, to, mayCopy: isJob }));
  const within = conversions.flatMap((known) => {
    const {
      storage,
      from: [former = ""],
      to,
      isUnfinished,
    } = known;
    // Every job in that storage mounts both directories.
    const mayCopy = (job: ServiceSpec) => isJob(job) && isConverting(job, known);
    const pathIn = ({ TaskTemplate }: ServiceSpec) =>
      innerPathsOf({ spec: TaskTemplate }, storage).find((it) => to.includes(it));
    const path = isUnfinished && !(present && pathIn(present)) && pathIn(spec);
    return path
      ? { source: storage, target: storage, from: storage + former, to: storage + path, mayCopy }
      : [];
  });
  return [...between, ...within];
}

/** @throws {ClusterError} if a database would start on what a job has begun to copy, without any job or a label. */
function refuseUnfinishedCopy(
  view: ClusterView,
  spec: ServiceSpec,
  others: () => readonly ServiceSpec[],
) {
  for (const { source, target, from, to, mayCopy } of unfinishedCopiesFor(view, spec)) {
    const entry = copyEntryOf(mountSourceOf(spec, target));
    const jobs = others().filter(mayCopy);
    const isFilled =
      jobs.some((it) => reaches(mountedBy(it), source)) &&
      jobs.some((it) => reaches(writtenBy(it), target) || feedsImage(it, spec));
    if (isFilled || startsOn(spec.Labels).includes(entry)) continue;
    throw refusal(
      `service ${spec.Name} would start on ${to}, to which a job has not finished copying ${from}: deploy it on ${from}, or copy again to other storage. To start on ${to} as it is, give the service the label ${START_ON_LABEL}=${[...startsOn(spec.Labels), entry].join()}`,
    );
  }
}

/**
 * @param others the services that will exist beside this one.
 * @throws {ClusterError} if a database would go on with the source of a copy, and none with the copy.
 */
export function refuseLeftSource(
  view: ClusterView,
  spec: ServiceSpec,
  others: () => readonly ServiceSpec[],
): void {
  if (!isDatabase(spec)) return;
  refuseUnfinishedCopy(view, spec, others);
  const found = findLeftSource(view, spec, others) ?? findLeftDirectory(view, spec, others);
  if (!found) return;
  const entry = oldEntryOf(mountSourceOf(spec, found.source));
  if (startsOn(spec.Labels).includes(entry)) return;
  const entries = [...startsOn(spec.Labels), entry].join();
  throw refusal(
    `service ${spec.Name} would return to ${found.from}, which lacks any writes to its copy in ${found.to}: deploy the file that has that copy. If the return is intended, give the service the label ${START_ON_LABEL}=${entries}`,
  );
}
