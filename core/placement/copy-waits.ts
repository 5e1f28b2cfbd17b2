/** Decides where and when the jobs of `copy-jobs.ts`, and their services, may start. */
import type { NodeId } from "../ids.ts";
import { databaseSourcesOf, dataSourcesOf, otherDataPath } from "../objects/data-paths.ts";
import { localVolumeMounts } from "../objects/local-data.ts";
import {
  completionsOf,
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../objects/service.ts";
import { ARRIVAL_MS, STACK_LABEL } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import {
  copyEntryOf,
  isStateful,
  mayRoam,
  oldEntryOf,
  START_ON_LABEL,
  startsOn,
} from "../objects/stateful.ts";
import { hasStarted, isTaskAlive, type Task, taskName } from "../objects/task.ts";
import type { VolumeUser } from "../objects/volume.ts";
import { seemsShared } from "../volumes/shared-storage.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { isNamedAfterSlot, type VolumeTask, volumesOf } from "../volumes/task-volumes.ts";
import { matchesConstraints } from "./constraint.ts";
import { findMove, networkCopyOf, storageOf } from "./conversions.ts";
import { lastStarted } from "./data-places.ts";
import { directoryJobsOf, fillingJobsOf, movedSourceOf } from "./directory-jobs.ts";
import { directoriesAt, directoriesIn } from "./host-directories.ts";
import { findLeftoverJob } from "./leftover-jobs.ts";
import { returnWait } from "./client-returns.ts";
import { reusedNameWait, takesAlias } from "./reused-names.ts";
import { mayStillRun, shouldRun } from "./slot.ts";
import { awaitedOf, isPlaced } from "./start-order.ts";
import {
  fillingWait,
  findCopyUnderClient,
  findRepeatedByService,
  isReturningStep,
} from "./unplanned-copies.ts";
import { hasCompleted, lastRun } from "./service-status.ts";
import {
  feeds,
  accessHint,
  copiesOf,
  createdAtMsOf,
  findFormerCopy,
  findJobCopies,
  hasCopied,
  imageNameOf,
  isActive,
  isDatabase,
  isFormerName,
  isNamesake,
  mountedBy,
  mountSourceOf,
  outlasts,
  pastWritersOf,
  reaches,
  repeatedCopyText,
  revisedSpecsOf,
  runsOnce,
  servicesOfStack,
  specOf,
  writtenBy,
  type JobCopy,
} from "./copy-jobs.ts";

const known = new WeakMap<readonly Service[], { index: number; byStack: Map<string, JobCopy[]> }>();

/** Returns the copies that the stack's present jobs make, computed once for each state. */
export function copiesIn(view: ClusterView, stack: string): JobCopy[] {
  const all = view.services();
  let entry = known.get(all);
  if (entry?.index !== view.index)
    known.set(all, (entry = { index: view.index, byStack: new Map() }));
  return entry.byStack.getOrInsertComputed(stack, () =>
    findJobCopies(view, stack, specsIn(view, stack)),
  );
}

/** Returns `Task.copyJob`. One job does not reach the data of several replicas. */
export function copyJobOf(view: ClusterView, spec: ServiceSpec): string | undefined {
  const stack = isStateful(spec) && replicasOf(spec) !== 1 ? spec.Labels?.[STACK_LABEL] : undefined;
  const copies = stack === undefined ? [] : copiesIn(view, stack);
  return copies.find(({ service }) => service.Name === spec.Name)?.job.Name;
}

const specsIn = (view: ClusterView, stack: string) =>
  servicesOfStack(view, stack).map(({ spec }) => spec);

const removalOf = (job: string) => `remove the job (docker service rm ${job}), also from the file`;
const repetitionOf = (job: ServiceSpec, copy: Parameters<typeof repeatedCopyText>[0]) => ({
  text: `job ${job.Name} ${repeatedCopyText(copy)}`,
  fix: `if ${copy.target} has the latest data, ${removalOf(job.Name)}${accessHint(job, copy.source)}; otherwise copy to another volume or directory`,
  isTemporary: false,
});

/** Reports whether the job mounts the former data itself, and so would overwrite what the service writes meanwhile. */
export const replacesFiles = ({ job, source }: JobCopy) => mountedBy(job).includes(source);

/** Unlike `hasCopied`, this overlooks a task that a failover has left on a node that is down. */
function isCopiedAtRest(view: ClusterView, { id, spec }: Service, job: Service, source: string) {
  const writers = view
    .tasksByService(id)
    .filter((it) => hasStarted(it) && writtenBy(specOf(spec, it)).includes(source))
    .filter((it) => view.node(it.nodeId ?? "")?.status.state !== "down");
  return (
    hasCompleted(job, view) &&
    writers.length > 0 &&
    lastRun(job, view.tasksByService(job.id)).every(
      (fill) => !writers.some((it) => outlasts(it, fill)),
    )
  );
}

/** A schedule runs a copy without a deployment, also after the clients have moved to its target. */
function scheduledCopyOf(view: ClusterView, job: ServiceSpec, stack: string) {
  const isChecked = isJob(job) && !runsOnce(job) && hasDataIdentity(view);
  const copy = isChecked ? networkCopyOf(view, job, specsIn(view, stack)) : undefined;
  const { client, from, to } = (copy && findMove(view, stack, copy)) ?? {};
  const entry = to && oldEntryOf(storageOf(to));
  if (!client || !from || !entry || startsOn(to.Labels).includes(entry)) return undefined;
  return {
    text: `job ${job.Name} could overwrite ${to.Name}, to which ${client} has moved from ${from.Name}`,
    fix: `${removalOf(job.Name)}. If it may run, give ${to.Name} the label ${START_ON_LABEL}=${entry}`,
    isTemporary: false,
  };
}

/** A service that is no database does not wait for any other job unless it depends on it, and so may start first. */
function isOvertaken(view: ClusterView, job: Service, copy: JobCopy): boolean {
  const { service, target, state } = copy;
  if (state !== "used" || isDatabase(service) || replacesFiles(copy)) return false;
  const sinceMs = (job.jobStatus?.lastExecutionAtMs ?? 0) - ARRIVAL_MS;
  const tasks = view.tasksByService(view.serviceByName(service.Name)?.id ?? "");
  return (
    createdAtMsOf(view, target) >= sinceMs &&
    tasks.every(
      (it) => it.createdAtMs >= sinceMs || !writtenBy(specOf(service, it)).includes(target),
    )
  );
}

const isOnSharedStorage = (view: ClusterView, name: string) =>
  copiesOf(view, name).some((it) => it.hasDevice && !it.directory?.isLocal);

const hasFailed = ({ status }: Task) => status.state === "failed" || status.state === "rejected";

/** Returns the copy that the service has waited for, if its job or its source has gone before it was complete. */
export function orphanedCopyOf(view: ClusterView, { spec, awaitedCopy }: Service) {
  const job = awaitedCopy && view.serviceByName(awaitedCopy.job)?.spec;
  if (!awaitedCopy || !job) return awaitedCopy;
  const { source, target } = awaitedCopy;
  const isKnown = copiesIn(view, spec.Labels?.[STACK_LABEL] ?? "").some(
    (it) => it.job.Name === job.Name && it.service.Name === spec.Name,
  );
  // Only a local volume has records.
  const isLocal = localVolumeMounts(job.TaskTemplate).some(({ name }) => name === source);
  const isGone = isLocal && source !== target && copiesOf(view, source).length === 0;
  return isGone && !isKnown ? awaitedCopy : undefined;
}

function abandonedCopyOf(view: ClusterView, service: Service, task: VolumeTask) {
  const { spec, slots } = service;
  const copy = orphanedCopyOf(view, service);
  if (!copy || !writtenBy(specOf(spec, task)).includes(copy.target)) return undefined;
  const { job, source, target } = copy;
  const isDependent = dependenciesOf(spec.Labels).some((it) => it.serviceName === job);
  // Without a pin, only a label can record the decision.
  const [entries, entry] = [startsOn(spec.Labels), copyEntryOf(mountSourceOf(spec, target))];
  const isOpen = isDatabase(spec) && !entries.includes(entry);
  if (!isStateful(spec) && !isDependent && !isOpen) return undefined;
  const node = view.node(slots?.[1]?.nodeId ?? "")?.description?.Hostname ?? "NODE";
  const work = source === target ? `converted ${source}` : `copied ${source} to ${target}`;
  const label = `${START_ON_LABEL}=${[...entries, entry].join()}`;
  const steps = [
    ...(isDependent ? ["deploy a file without that dependency"] : []),
    ...(isOpen ? [`run "docker service update --label-add ${label} ${spec.Name}"`] : []),
  ];
  const confirm = isStateful(spec)
    ? `run "shoal slots move ${spec.Name} 1 --node ${node}"`
    : steps.join(", and ");
  if (view.serviceByName(job))
    return {
      text: `job ${job} has not ${work}, and ${source} is gone`,
      fix: `bring it back, or go back to the former version and restore it. To start on ${target} as it is, ${confirm}`,
      isTemporary: false,
    };
  return {
    text: `job ${job} was removed before it had ${work}`,
    fix: `deploy the job again, or go back to the former version. To start on ${target} as it is, ${confirm}`,
    isTemporary: false,
  };
}

/** Returns why a task of such a job, or of its database, must not start. */
export function copyObstacle(view: ClusterView, own: Service, task: VolumeTask) {
  const { spec, oneOff } = own;
  const stack = spec.Labels?.[STACK_LABEL];
  const isConcerned = (isDatabase(spec) || runsOnce(spec)) && writtenBy(spec).length > 0;
  const copies = stack !== undefined && writtenBy(spec).length > 0 ? copiesIn(view, stack) : [];
  for (const copy of isConcerned ? copies : copies.filter(replacesFiles)) {
    const {
      job: { Name },
      source,
      target,
      state,
    } = copy;
    const job = view.serviceByName(Name);
    if (!job) continue;
    const remove = removalOf(Name);
    if (Name === spec.Name && state !== "new" && !isOvertaken(view, job, copy))
      return repetitionOf(spec, copy);
    const isLost = view.volumesByName(source).length > 0 && copiesOf(view, source).length === 0;
    if (Name === spec.Name && isLost && hasOneHome(copy.service))
      return {
        text: `job ${Name} is to copy volume ${source}, which is lost or on a removed node`,
        fix: `bring its disk back, go back to the former version of ${copy.service.Name} and restore it, or ${remove}`,
        isTemporary: false,
      };
    const excluded = Name === spec.Name && (leftSourceOf(view, copy) ?? excludedHomeOf(view, copy));
    if (excluded) return { text: excluded.text, fix: excluded.fix, isTemporary: false };
    const kept = Name === spec.Name && copy.keptName;
    if (kept)
      return {
        text: `service ${kept} still writes to ${source}, which job ${Name} is to copy for ${copy.service.Name}`,
        fix: `remove that service if it has been replaced (docker service rm ${kept}), or scale it to 0. To run both, list them in one file`,
        isTemporary: false,
      };
    const isOfSlot = (name: string) =>
      volumesOf(task).some((it) => it.name === name) && isNamedAfterSlot(task, name);
    const isOfOthers = (name: string) =>
      volumesOf(task).every((it) => it.name !== name) &&
      Array.from({ length: replicasOf(spec) ?? 0 }).some((_, at) =>
        volumesOf({ ...task, slot: at + 1 }).some((it) => it.name === name),
      );
    const isFirst = copy.service.Name === spec.Name && state !== "used" && !isOfOthers(target);
    if (!isFirst || !writtenBy(specOf(spec, task)).includes(target)) continue;
    if (state === "new" && hasCopied(view, job, copy)) continue;
    if (!isConcerned && isCopiedAtRest(view, own, job, source)) continue;
    // The job waits for the other replicas, and their update for this one.
    const isCommon =
      replicasOf(spec) !== 1 && (!isOfSlot(target) || writtenBy(job.spec).some(isOfOthers));
    const isBlocking =
      isCommon &&
      state === "new" &&
      completionsOf(job.spec)?.totalCount !== 0 &&
      !view.tasksByService(job.id).some(isPlaced) &&
      view.tasksByService(own.id).some((it) => shouldRun(it) && isTaskAlive(it) && isPlaced(it));
    if (isBlocking)
      return {
        text: `job ${Name} is to copy the data of several replicas, which must all stop first`,
        fix: `deploy a file in which the service depends on the completed job, or stop them at once (docker service update --update-parallelism 0${spec.UpdateConfig?.Order === "start-first" ? " --update-order stop-first" : ""} ${spec.Name}) and set that back afterwards`,
        isTemporary: dependenciesOf(spec.Labels).some((it) => it.serviceName === Name),
      };
    const text = `job ${Name} has not copied ${state === "new" ? "" : "the latest writes in "}${source} to ${target}`;
    const otherwise = `or ${remove}, ${isDatabase(spec) ? "and confirm the" : "to"} start on ${target} as it is`;
    const start =
      state === "outdated"
        ? "copy to another volume or directory"
        : completionsOf(job.spec)?.totalCount === 0
          ? `start it (docker service scale ${Name}=1)`
          : hasCompleted(job, view)
            ? `run it again (docker service update --force ${Name})`
            : lastRun(job, view.tasksByService(job.id)).some(hasFailed) &&
              `fix it and run it again (docker service update --force ${Name})`;
    return start
      ? { text, fix: `${start}, ${otherwise}`, isTemporary: false }
      : { text, fix: `wait until it has completed (shoal why ${Name})`, isTemporary: true };
  }
  const runAtMs = (own.jobStatus?.lastExecutionAtMs ?? 0) - ARRIVAL_MS;
  const leftover =
    stack !== undefined &&
    !oneOff &&
    ((runsOnce(spec)
      ? findLeftoverJob(view, spec, specsIn(view, stack), runAtMs)
      : findRepeatedByService(view, own)) ??
      findCopyUnderClient(view, own));
  if (leftover) return repetitionOf(spec, leftover);
  const filling =
    fillingWait(view, own, task) ?? reusedNameWait(view, own, task) ?? returnWait(view, own, task);
  if (filling) return filling;
  const scheduled = stack !== undefined && !oneOff && scheduledCopyOf(view, spec, stack);
  if (scheduled) return scheduled;
  const client = stack !== undefined && !oneOff && stoppingClientOf(view, spec, stack);
  if (client) {
    const isTemporary = mayStillRun(view, client);
    const host = view.node(client.nodeId ?? "")?.description?.Hostname ?? client.nodeId;
    return {
      text: `task ${taskName(client)} may still write to the database that job ${spec.Name} is to copy`,
      fix: isTemporary
        ? "wait until it has stopped"
        : `bring node ${host} back, or power it off and remove it (docker node rm ${host})`,
      isTemporary,
    };
  }
  const isCopier = stack !== undefined && isConcerned && !oneOff && runsOnce(spec);
  const former = isCopier && findFormerCopy(view, spec, specsIn(view, stack));
  if (former) return repetitionOf(spec, former);
  const [first, ...others] =
    isCopier && !spec.Mode.GlobalJob
      ? Map.groupBy(copySourcesOf(view, task), (it) => it.name).values()
      : [];
  const apart = others.find((places) =>
    places.every(
      (it) =>
        !isOnSharedStorage(view, it.name) &&
        first?.every(({ nodeId, name }) => nodeId !== it.nodeId && !isOnSharedStorage(view, name)),
    ),
  );
  if (first && apart)
    return {
      text: `job ${spec.Name} is to copy ${first[0]?.name} and ${apart[0]?.name}, which are on different nodes`,
      fix: "give each service a job of its own",
      isTemporary: false,
    };
  // A task that keeps the former spec during an update has the former directory.
  const isNext = otherDataPath(task, { spec: spec.TaskTemplate }) === undefined;
  const isUnlinked = (it: Service) =>
    copiesIn(view, stack ?? "").every(({ job }) => job.Name !== it.spec.Name);
  const isSwitching =
    databaseSourcesOf(task.spec).join() === databaseSourcesOf(spec.TaskTemplate).join();
  const [job] =
    isConcerned && isNext
      ? [
          ...directoryJobsOf(view, own),
          ...(isSwitching ? fillingJobsOf(view, own).filter(isUnlinked) : []),
        ]
      : [];
  if (!job) return isNext ? abandonedCopyOf(view, own, task) : undefined;
  const { Name } = job.spec;
  const text = `job ${Name} has not finished with the service's former data`;
  const remove = `remove it (docker service rm ${Name}), and confirm the start without it. If it needs the running service, let it depend on that, or name that as the host in its command`;
  return lastRun(job, view.tasksByService(job.id)).some(hasFailed)
    ? { text, fix: `check that data, and run the job again or ${remove}`, isTemporary: false }
    : { text, fix: `wait until it has completed, or ${remove}`, isTemporary: true };
}

/** A client that is being stopped keeps writing for its grace period. Its address may be in any setting. */
function stoppingClientOf(view: ClusterView, job: ServiceSpec, stack: string): Task | undefined {
  const isCopy =
    runsOnce(job) && hasDataIdentity(view) && networkCopyOf(view, job, specsIn(view, stack));
  return (isCopy ? view.tasks() : []).find((task) => {
    if (task.serviceLabels[STACK_LABEL] !== stack || task.jobIteration !== undefined) return false;
    const spec = view.service(task.serviceId)?.spec;
    // A node that is down may only have lost its agent.
    const mayRun = mayStillRun(view, task, task.nodeId);
    return (!spec || !isActive(spec) || !shouldRun(task)) && mayRun;
  });
}

/** Reports whether `writer` is the service, or its former name. Other stacks may use the same path or name. */
const isNameOf = (view: ClusterView, { job, service, keptName }: JobCopy, writer: string) =>
  [service.Name, keptName].includes(writer) ||
  isNamesake(view, job.Labels?.[STACK_LABEL] ?? "", service, writer) ||
  (writer.startsWith(`${job.Labels?.[STACK_LABEL]}_`) &&
    !isActive(view.serviceByName(writer)?.spec ?? job) &&
    writer !== job.Name);

const hasOneHome = (spec: ServiceSpec) => isStateful(spec) || replicasOf(spec) === 1;

/** Says so if the service has failed over to another copy of the source. Its alert would end with the update. */
export function leftSourceOf(view: ClusterView, copy: JobCopy) {
  const { job, service, source } = copy;
  const copies = hasOneHome(service) ? view.volumesByName(source) : [];
  const isOwn = (it: VolumeUser) => !it.isReader && isNameOf(view, copy, it.serviceName);
  const own = copies.find(
    ({ stale, users }) => !stale && users.some((it) => isOwn(it) && !it.hasLeft),
  );
  const left = (own ? copies : [])
    .filter((it) => !it.stale && !it.hasNotServed && !seemsShared(it, own))
    .find(({ users }) => users.some((it) => isOwn(it) && it.hasLeft && !it.isAccepted));
  const [host = left?.hostname] = directoriesAt(
    view,
    hasOneHome(service) && !mayRoam(service) && source.startsWith("/") ? [source] : [],
  ).flatMap((it) => (it.path === source && isNameOf(view, copy, it.service) && it.leftOn) || []);
  return host === undefined
    ? undefined
    : {
        text: `job ${job.Name} is to copy ${source}, but the service has left data behind in its copy on ${host}`,
        fix: `with the former version of ${service.Name}, first choose a copy as "shoal alerts" says`,
      };
}

/** Returns the nodes on which a job would find its source. */
function homesOf(view: ClusterView, copy: JobCopy): NodeId[] {
  const { job, service, source: name } = copy;
  if (!reaches(mountedBy(job), name)) return [];
  const live = view.serviceByName(service.Name);
  const pin = live?.slots?.[1];
  const isOwn = (writer: string) => isNameOf(view, copy, writer);
  const found = name.startsWith("/")
    ? directoriesAt(view, mayRoam(job) ? [] : [name]).filter(
        (it) => it.path === name && isOwn(it.service),
      )
    : copiesOf(view, name).filter(({ users }) =>
        users.some((it) => !it.hasLeft && !it.isReader && isOwn(it.serviceName)),
      );
  // A replica that has been scaled away has left a copy of its own.
  const tasks = replicasOf(service) === 1 ? view.tasksByService(live?.id ?? "") : [];
  const last = lastStarted(
    view,
    tasks.filter((it) => writtenBy(specOf(service, it)).includes(name)),
  );
  const pinned = found.filter(({ nodeId }) => nodeId === (pin ?? last)?.nodeId);
  const hasFirstSlot = (it: (typeof found)[number]) =>
    "users" in it ? it.users.some(({ slot, hasLeft }) => slot === 1 && !hasLeft) : it.slot === 1;
  const first = replicasOf(service) === 1 ? found.filter(hasFirstSlot) : [];
  return (pinned.length > 0 || pin?.mayLackData ? pinned : first.length > 0 ? first : found)
    .map(({ nodeId }) => nodeId)
    .filter((it) => view.node(it));
}

/** Says so if constraints keep the job from its source, or its service from the copy that the job would make there. */
export function excludedHomeOf(view: ClusterView, copy: JobCopy) {
  const { job, service, source, target } = copy;
  const isSingle = replicasOf(service) === 1;
  const homes = hasOneHome(service) ? homesOf(view, copy) : [];
  const nodes = isOnSharedStorage(view, source) ? [] : homes.flatMap((it) => view.node(it) ?? []);
  const [first] = nodes;
  const isExcluded = ({ TaskTemplate: { Placement } }: ServiceSpec) =>
    !nodes.some((it) => matchesConstraints(Placement?.Constraints ?? [], it));
  const isLocal = target.startsWith("/")
    ? !mayRoam(service)
    : localVolumeMounts(service.TaskTemplate).some((it) => it.name === target && !it.device);
  const whose = isExcluded(job)
    ? "its constraints"
    : isSingle && isLocal && isExcluded(service) && `the constraints of ${service.Name}`;
  if (!first || !whose) return undefined;
  return {
    text: `job ${job.Name} is to copy ${source}, but ${whose} exclude node ${first.description?.Hostname ?? first.id}, which has that data`,
    fix: "upgrade the service on that node, and move it in a step of its own",
    isOfService: !isExcluded(job),
  };
}

const isLocalFeed = (job: ServiceSpec, next: ServiceSpec) =>
  !mayRoam(next) &&
  localVolumeMounts(job.TaskTemplate).some(
    ({ name, isWritable, device }) => isWritable && !device && mountedBy(next).includes(name),
  );

/** Returns where the data is that the job copies. Elsewhere, it would get an empty source or dump. */
export function copySourcesOf(view: ClusterView, task: VolumeTask) {
  const { spec } = view.service(task.serviceId) ?? {};
  const stack = spec?.Labels?.[STACK_LABEL];
  if (!spec || stack === undefined || !runsOnce(spec) || writtenBy(spec).length === 0) return [];
  // In a chain, an earlier job mounts the source.
  const isPart = ({ job: { Name }, state }: JobCopy) => {
    const last = state === "new" ? view.serviceByName(Name) : undefined;
    return (
      Name === spec.Name ||
      (last &&
        (awaitedOf(view, last).some(({ id }) => id === task.serviceId) ||
          feeds(spec, last.spec, specsIn(view, stack))))
    );
  };
  // The job that loads a dump belongs on the node where that is made.
  const readerOf = ({ source }: JobCopy) =>
    [spec, ...specsIn(view, stack).filter((it) => runsOnce(it) && isLocalFeed(it, spec))].find(
      (it) => reaches(mountedBy(it), source),
    ) ?? spec;
  return copiesIn(view, stack)
    .filter((it) => hasOneHome(it.service) && isPart(it))
    .flatMap((copy) =>
      homesOf(view, { ...copy, job: readerOf(copy) }).map((nodeId) => ({
        name: copy.source,
        nodeId,
        kind: "shared" as const,
        owner: copy.service.Name,
      })),
    );
}

/** Returns until when a task waits for the other half of such an upgrade, unless a revision has brought both. */
export function arrivalMsOf(view: ClusterView, service: Service, task: Task) {
  const { spec, previousSpec, jobStatus } = service;
  const stack = spec.Labels?.[STACK_LABEL];
  if (isReturningStep(view, service)) return service.createdAtMs + ARRIVAL_MS;
  if (stack === undefined || service.oneOff || !(isDatabase(spec) || runsOnce(spec)))
    return undefined;
  const has = hasDataIdentity(view) ? writtenBy(spec) : [];
  const had = previousSpec && isDatabase(spec) ? writtenBy(previousSpec) : [];
  const isNew = (storage: string) =>
    !had.includes(storage) &&
    !pastWritersOf(view, storage).includes(spec.Name) &&
    !revisedSpecsOf(view, stack).some(
      (it) => it.Name === spec.Name && writtenBy(it).includes(storage),
    );
  const { atMs: revisedAtMs = 0 } = view.stackByName(stack)?.revisions.at(-1) ?? {};
  const isOfRevision = (jobStatus?.lastExecutionAtMs ?? 0) <= revisedAtMs;
  if (
    task.createdAtMs > revisedAtMs + ARRIVAL_MS &&
    (movedSourceOf(view, service) !== undefined || takesAlias(view, service, task))
  )
    return task.createdAtMs + ARRIVAL_MS;
  if (isJob(spec) ? isOfRevision || has.length === 0 : !has.some(isNew)) return undefined;
  const databases = servicesOfStack(view, stack).filter(
    ({ spec: it }) =>
      (isJob(spec) ? hasOneHome(it) && writtenBy(it)[0] : isDatabase(it)) && it.Name !== spec.Name,
  );
  const isFormer = (name: string, storage: string) =>
    name === spec.Name ? !has.includes(storage) : isFormerName(view, stack, spec, name);
  const isUnused = (storage: string) =>
    pastWritersOf(view, storage).every((it) => view.serviceByName(it)?.jobStatus);
  // It may be about to load a dump, whose job and service have yet to arrive.
  const mayLoad = () => new Set(mountedBy(spec).filter(isUnused)).size > 1;
  const mayCopy = () =>
    mayLoad() ||
    mountedBy(spec).some((it) =>
      pastWritersOf(view, it).some((name) => !view.serviceByName(name)),
    ) ||
    databases.some(
      ({ spec: it, previousSpec: former = it }) =>
        ([it, former].flatMap(writtenBy).some((own) => reaches(mountedBy(spec), own)) &&
          has.some((own) => !writtenBy(it).includes(own))) ||
        dataSourcesOf({ spec: it.TaskTemplate }).some((own) => reaches(has, own)),
    );
  const mayBeRenamed = () =>
    databases.some(
      (it) =>
        imageNameOf(it.spec) === imageNameOf(spec) &&
        it.createdAtMs + ARRIVAL_MS < task.createdAtMs,
    ) ||
    view.volumes().some(({ name, users }) => users.some((it) => isFormer(it.serviceName, name))) ||
    directoriesIn(view).some((it) => isFormer(it.service, it.path));
  const isUpgrade = isJob(spec)
    ? mayCopy()
    : previousSpec
      ? had.some((it) => !has.includes(it))
      : mayBeRenamed();
  return isUpgrade ? task.createdAtMs + ARRIVAL_MS : undefined;
}
