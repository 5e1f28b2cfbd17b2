/** Remembers the jobs that upgrade a database within its storage or over the network. No mount shows that. */
import type { Conversion } from "../objects/cluster.ts";
import {
  databaseSourcesOf,
  dataSourcesOf,
  innerPathsOf,
  namedDataPaths,
} from "../objects/data-paths.ts";
import { writableMountsOf } from "../objects/local-data.ts";
import { endpointsOf, hostNamesOf, isCalling, settingsTextOf } from "../objects/named-hosts.ts";
import { isJob, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { copyEntryOf, startsOn } from "../objects/stateful.ts";
import { hasServed, hasStarted, isUnschedulable, type Task } from "../objects/task.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { checksumOf } from "../text.ts";
import {
  createdAtMsOf,
  feeds,
  isActive,
  isDatabase,
  mountedBy,
  pastWritersOf,
  reaches,
  revisedSpecsOf,
  runsOnce,
  servicesOfStack,
  specOf,
  writtenBy,
} from "./copy-jobs.ts";
import {
  areAlike,
  areRivals,
  names,
  outsideHostOf,
  outsideHostsOf,
  switches,
} from "./cut-overs.ts";
import { lastStarted } from "./data-places.ts";
import { directoryJobsOf, movedSourceOf, recordedPathsOf } from "./directory-jobs.ts";
import { directoriesAt } from "./host-directories.ts";
import { mayFinish } from "./may-restart.ts";
import { hasCompleted } from "./service-status.ts";
import { compareTasks, shouldRun } from "./slot.ts";
import { isSameSpec } from "./task-dirty.ts";

const CONVERSIONS_MAX = 200;
export const COPYING = /restore|dump|rsync|psql|\b(cp|mv|tar)\b/i;
const DUMPING = /(pg_|mysql|mariadb-|mongo)dump|pgcopydb|pgloader/;
const LOADING = /\b(psql|pg_restore|mysql|mariadb(?!-)|mongorestore|pgcopydb|pgloader)(?![\w:])/;
const UPGRADING = /upgrad|migrat|convert/i;

function textOf({ TaskTemplate: { ContainerSpec } }: ServiceSpec): string {
  const { Image, Command = [], Args = [] } = ContainerSpec;
  return [Image.split("@")[0], ...Command, ...Args].join(" ");
}

/** Identifies a job under another name too. Its variables or its image's tag may name the versions. */
const workOf = (job: ServiceSpec) =>
  checksumOf([textOf(job), ...(job.TaskTemplate.ContainerSpec.Env ?? [])].join("\n"));

/** A job that only sets the owner, or migrates the schema in the new directory, may run before each start. */
export function isConverting(
  job: ServiceSpec,
  { storage, from, to }: Omit<Conversion, "job" | "work">,
) {
  const text = `${job.Name} ${textOf(job)}`;
  const isOnNew =
    innerPathsOf({ spec: job.TaskTemplate }, storage).some((it) => to.includes(it)) &&
    !from.some((it) => settingsTextOf(job).includes(it));
  return COPYING.test(text) || (UPGRADING.test(text) && !isOnNew);
}

function conversionsFor(view: ClusterView, service: Service): Conversion[] {
  const { source, target } = service.awaitedCopy ?? {};
  const storage = source && source === target ? movedSourceOf(view, service) : undefined;
  if (storage === undefined) return [];
  const pathsOf = (name: string) => recordedPathsOf(view, storage, name);
  const own = pathsOf(service.spec.Name);
  const from = own[0] ? own : [...new Set(pastWritersOf(view, storage).flatMap(pathsOf))];
  const to = innerPathsOf({ spec: service.spec.TaskTemplate }, storage).filter(
    (it) => !from.includes(it),
  );
  // One that the former version has waited for too belongs to each release, unless it is left from an upgrade.
  const last = lastStarted(view, view.tasksByService(service.id));
  const isRegular = ({ spec: { Name } }: Service) =>
    dependenciesOf(last?.serviceLabels).some((it) => it.serviceName === Name) &&
    !view.cluster()?.conversions?.some((it) => it.job === Name);
  return (to[0] || from[0] ? directoryJobsOf(view, service) : [])
    .filter((job) => !isRegular(job))
    .map(({ spec }) => spec)
    .filter((job) => reaches(writtenBy(job), storage) && isConverting(job, { storage, from, to }))
    .map((job) => ({ job: job.Name, work: workOf(job), storage, from, to, isUnfinished: true }));
}

/** A new tag of the same image does not make a job that of the next upgrade. */
function commandOf(job: ServiceSpec): string {
  const { Command = [], Args = [], Env = [] } = job.TaskTemplate.ContainerSpec;
  return (Command[0] ?? Args[0])
    ? checksumOf([...Command, ...Args, ...Env].join("\n"))
    : workOf(job);
}

/** If the images set the data directory, only the tasks on either side of the upgrade show it. */
function impliedConversionsFor(view: ClusterView, { id, spec }: Service): Conversion[] {
  const stack = isDatabase(spec) && hasDataIdentity(view) ? spec.Labels?.[STACK_LABEL] : undefined;
  const tasks =
    stack === undefined ? [] : view.tasksByService(id).filter(hasStarted).sort(compareTasks);
  const next = tasks.findLast(({ status }) => status.dataPaths);
  const former =
    next && tasks.findLast((it) => it.specVersion < next.specVersion && it.slot === next.slot);
  if (!next || !former || namedDataPaths(next.spec.ContainerSpec.Env ?? [])[0]) return [];
  const [had, has] = [former, next].map((it) => ({ spec: it.spec, reported: it.status.dataPaths }));
  const [storage] = has ? dataSourcesOf(has) : [];
  if (!had || !has || !storage || !writtenBy(specOf(spec, former)).includes(storage)) return [];
  const from = innerPathsOf(had, storage);
  const to = innerPathsOf(has, storage).filter((it) => !from.includes(it));
  const isRegular = (job: ServiceSpec) =>
    dependenciesOf(former.serviceLabels).some((it) => it.serviceName === job.Name);
  return (to[0] ? servicesOfStack(view, stack ?? "") : [])
    .filter(
      (job) =>
        runsOnce(job.spec) &&
        job.specVersion > former.specVersion &&
        job.specVersion <= next.specVersion,
    )
    .map((job) => job.spec)
    .filter((job) => !isRegular(job) && !isCalling(job, spec) && reaches(writtenBy(job), storage))
    .filter((job) => isConverting(job, { storage, from, to }))
    .map((job) => ({
      job: job.Name,
      work: workOf(job),
      command: commandOf(job),
      storage,
      from,
      to,
    }));
}

/** Returns the volume or host directory that identifies a database. */
export const storageOf = (spec: ServiceSpec) =>
  databaseSourcesOf(spec.TaskTemplate)[0] ?? writtenBy(spec)[0] ?? "";

/** Reports whether the cluster knows of a node that has the volume or host directory. */
export const hasRecord = (view: ClusterView, storage: string) =>
  storage.startsWith("/")
    ? directoriesAt(view, [storage]).length > 0
    : view.volumesByName(storage.split("/")[0] ?? "").length > 0;

export type NetworkCopy = {
  /** Absent if the job dumps a host outside the cluster. */
  source?: ServiceSpec;
  from: string;
  service: ServiceSpec;
  storage: string;
  /** The job, after those whose dumps it loads. */
  jobs: ServiceSpec[];
  /** True if it only names both databases, as for a script. Then only a client's move shows its purpose. */
  isGuess: boolean;
};

/** Returns the databases between which a job copies. The source follows the dump's program, or else is the older. */
export function networkCopyOf(
  view: ClusterView,
  job: ServiceSpec,
  specs: readonly ServiceSpec[],
): NetworkCopy | undefined {
  const awaited = dependenciesOf(job.Labels).map(({ serviceName }) => serviceName);
  if (endpointsOf(job).length === 0 && awaited.length < 2) return undefined;
  const jobs = [...specs.filter((it) => runsOnce(it) && feeds(it, job, specs)), job];
  const text = jobs.map(textOf).join("\n");
  const start = LOADING.test(textOf(job)) ? text.search(DUMPING) : -1;
  const named = specs.filter((it) => isDatabase(it) && jobs.some((own) => names(own, it)));
  // A script may have both addresses.
  const all = named[0] ? named : specs.filter((it) => isDatabase(it) && awaited.includes(it.Name));
  const [command = ""] = start < 0 ? [] : text.slice(start).split(/[|;&\n]/);
  const dump = { ...job, TaskTemplate: { ContainerSpec: { Image: "", Command: [command] } } };
  const dumped = named.find((it) => names(dump, it) || !names(job, it));
  const arePair = named[0] ? areRivals : areAlike;
  const pair = all.filter((it) => all.some((other) => other !== it && arePair(it, other)));
  const isGuess = start < 0;
  if (pair.length === 0) {
    const service = all.find((it) => databaseSourcesOf(it.TaskTemplate)[0]);
    const [from] = dumped || isGuess ? [] : jobs.flatMap(outsideHostsOf);
    return service && from
      ? { from, service, storage: storageOf(service), jobs, isGuess }
      : undefined;
  }
  // A migration often gets all variables of its application.
  if (isGuess && specs.some((it) => !isJob(it) && pair.every((own) => names(it, own))))
    return undefined;
  const bornAtMs = (it: ServiceSpec) => createdAtMsOf(view, storageOf(it));
  const source = dumped ?? pair.reduce((a, b) => (bornAtMs(b) < bornAtMs(a) ? b : a));
  const [service, third] = pair.filter((it) => it !== source);
  return service && !third
    ? { source, from: source.Name, service, storage: storageOf(service), jobs, isGuess }
    : undefined;
}

/** Finds a client of the stack that has moved to the copy's target. A script may copy in either direction. */
export function findMove(
  view: ClusterView,
  stack: string,
  copy: NetworkCopy,
  clients = servicesOfStack(view, stack),
) {
  const { source, service, isGuess, jobs } = copy;
  const text = jobs.map(textOf).join("\n");
  if (!source || (DUMPING.test(text) && !LOADING.test(text))) return undefined;
  const ways = [{ from: source, to: service }, ...(isGuess ? [{ from: service, to: source }] : [])];
  const revised = Map.groupBy(revisedSpecsOf(view, stack), ({ Name }) => Name);
  const asIs = (it: ServiceSpec) => ({ present: it, next: it });
  for (const { id, spec, previousSpec = spec } of clients) {
    const ran = view.tasksByService(id).map((it) => specOf(spec, it));
    const earlier = isJob(spec) ? [] : [previousSpec, ...ran, ...(revised.get(spec.Name) ?? [])];
    const way = ways.find(({ from, to }) =>
      earlier.some((it) => switches(it, spec, asIs(from), asIs(to))),
    );
    if (way) return { client: spec.Name, ...way };
  }
  return undefined;
}

/** Like `names`. A client in another stack needs a common network, and no server of that name in its own. */
function resolves(view: ClusterView, client: ServiceSpec, server: ServiceSpec): boolean {
  const stack = client.Labels?.[STACK_LABEL] ?? "";
  if (!names(client, server)) return false;
  if (stack === server.Labels?.[STACK_LABEL]) return true;
  const networksOf = (it: ServiceSpec) => new Set(it.TaskTemplate.Networks?.map((n) => n.Target));
  const isNamesake = ({ spec }: Service) =>
    names(client, spec) && hostNamesOf(spec).some((it) => hostNamesOf(server).includes(it));
  return (
    !networksOf(client).isDisjointFrom(networksOf(server)) &&
    !servicesOfStack(view, stack).some(isNamesake)
  );
}

export const asJob = (spec: ServiceSpec) =>
  ({ ...spec, Mode: { ReplicatedJob: {} } }) as ServiceSpec;

/** Reports whether the service may copy a database once. Under Docker's commands, one that does need not be a job. */
export const isCopyStep = (spec: ServiceSpec) =>
  isJob(spec)
    ? runsOnce(spec)
    : mayFinish(spec.TaskTemplate) && [DUMPING, LOADING].every((it) => it.test(textOf(spec)));

const isWaitingForUser = (view: ClusterView, { id }: Service) =>
  view.tasksByService(id).some((it) => shouldRun(it) && isUnschedulable(it) && it.status.remedy);

/** A run that waits for a user would otherwise start as soon as the clients pause. */
function hasRunOrWaits(view: ClusterView, step: Service): boolean {
  const tasks = view.tasksByService(step.id);
  if (isWaitingForUser(view, step)) return true;
  return isJob(step.spec)
    ? hasCompleted(step, view)
    : lastStarted(view, tasks)?.status.state === "complete";
}

/** A job that refreshes a copy for tests leaves the clients where they are. */
function cutOversBy(view: ClusterView, job: Service): Conversion[] {
  const stack = isCopyStep(job.spec) && !job.oneOff ? job.spec.Labels?.[STACK_LABEL] : undefined;
  if (stack === undefined || !hasDataIdentity(view)) return [];
  const all = servicesOfStack(view, stack);
  const specs = all.map(({ spec }) => spec);
  const copy = networkCopyOf(view, job.spec, specs);
  if (!copy || !hasRunOrWaits(view, job)) return [];
  const clientsOf = (server: ServiceSpec) =>
    view
      .services()
      .filter(
        ({ id, spec }) =>
          id !== job.id && !isJob(spec) && spec !== server && resolves(view, spec, server),
      );
  const { source, service, storage } = copy;
  const isConfirmed = startsOn(service.Labels).includes(copyEntryOf(storage));
  const hasLeft = ({ spec, previousSpec = spec }: Service) =>
    source
      ? (!copy.isGuess && !clientsOf(source)[0]) ||
        switches(
          previousSpec,
          spec,
          { present: source, next: source },
          { present: service, next: service },
        )
      : outsideHostOf(spec, previousSpec, service) !== undefined;
  const hasMoved = (client: Service) =>
    ((isConfirmed && !copy.isGuess) || hasLeft(client)) &&
    view
      .tasksByService(client.id)
      .some((it) => hasServed(it) && isSameSpec(it.spec, client.spec.TaskTemplate));
  const clients = clientsOf(service);
  const isDone = clients[0]
    ? clients.some(hasMoved)
    : !copy.isGuess &&
      !(source && clientsOf(source)[0]) &&
      (isConfirmed || (source && service.EndpointSpec?.Ports?.[0]));
  const work = { job: job.spec.Name, work: workOf(job.spec) };
  const former = source && { source: storageOf(source) };
  const isHeld = isWaitingForUser(view, job) && { mayLackWrites: true as const };
  return isDone ? [{ ...work, ...former, ...isHeld, storage, from: [], to: [] }] : [];
}

/** Returns a function that reports whether a service other than a copy's own names the database on its source. */
function createSourceCheck(view: ClusterView) {
  let servers: Map<string, ServiceSpec[]> | undefined;
  return ({ source, job }: Conversion) => {
    if (source === undefined) return false;
    servers ??= Map.groupBy(
      view
        .services()
        .map(({ spec }) => spec)
        .filter(isDatabase),
      storageOf,
    );
    const isClient = (server: ServiceSpec, it: ServiceSpec) =>
      isActive(it) && it !== server && it.Name !== job && resolves(view, it, server);
    return (servers.get(source) ?? []).some((server) =>
      view.services().some(({ spec }) => isClient(server, spec)),
    );
  };
}

/** Returns the action that adds to `Cluster.conversions` the jobs that are upgrading a database, or just have. */
export function recordConversions(view: ClusterView): StoreAction[] {
  const { id, conversions: known = [] } = view.cluster() ?? {};
  const isRecorded = ({ storage }: Conversion) => hasRecord(view, storage);
  const isRemote = (it: Conversion) =>
    !isRecorded(it) &&
    view
      .services()
      .flatMap(({ spec }) => writableMountsOf(spec.TaskTemplate))
      .some(({ kind, source }) => kind === "remote" && reaches([source], it.storage));
  const found = view
    .services()
    .flatMap((it) => [
      ...cutOversBy(view, it),
      ...(isJob(it.spec) ? [] : [...conversionsFor(view, it), ...impliedConversionsFor(view, it)]),
    ])
    .map((it): Conversion => (isRemote(it) ? { ...it, isRemote: true } : it));
  const all = [...known.filter((it) => it.isRemote ?? isRecorded(it)), ...found];
  const keyOf = (it: Conversion) => [it.job, it.work, it.storage, ...it.from, ...it.to].join();
  const shared = new Set(known.filter((it) => it.mayLackWrites).map(keyOf));
  const served = new Set(known.filter((it) => it.hasServed).map(keyOf));
  const hasClients = createSourceCheck(view);
  const conversions = [...new Map(all.map((it) => [keyOf(it), it])).values()]
    .slice(-CONVERSIONS_MAX)
    .map(
      (it): Conversion =>
        shared.has(keyOf(it)) || hasClients(it) ? { ...it, mayLackWrites: true } : it,
    )
    .map(
      ({ hasServed: _hasServed, ...it }): Conversion =>
        (isOnNewDirectory(view, it) ?? served.has(keyOf(it))) ? { ...it, hasServed: true } : it,
    )
    .map(
      ({ isUnfinished, ...it }): Conversion =>
        isUnfinished && !hasGoneOn(view, it) ? { ...it, isUnfinished } : it,
    );
  if (id === undefined || isSameSpec(conversions, known)) return [];
  return [{ type: "update", table: "cluster", id, set: { conversions } }];
}

const isAwaited = (view: ClusterView, storage: string) =>
  view.services().some(({ spec, awaitedCopy }) => awaitedCopy && writtenBy(spec).includes(storage));

/** Reports whether a database has either directory, and waits for no job. */
const hasGoneOn = (view: ClusterView, { storage, from, to }: Conversion) =>
  view.services().some(({ spec, awaitedCopy }) => {
    if (awaitedCopy || !writtenBy(spec).includes(storage) || !isDatabase(spec)) return false;
    const paths = innerPathsOf({ spec: spec.TaskTemplate }, storage);
    if (paths[0]) return paths.some((it) => from.includes(it) || to.includes(it));
    // The former version may have had no setting. Any other service without one is a sidecar.
    return !from[0] && !isAwaited(view, storage);
  });

/** Says whether a database runs on the new directory, or else on the former one. Returns undefined for neither. */
function isOnNewDirectory(view: ClusterView, { storage, from, to }: Conversion) {
  const users = (from[0] && to[0] ? view.services() : []).filter(
    ({ spec }) => writtenBy(spec).includes(storage) && isDatabase(spec),
  );
  const isOn = (paths: readonly string[], spec: Task["spec"]) =>
    innerPathsOf({ spec }, storage).some((it) => paths.includes(it));
  const runsOn = (paths: readonly string[]) =>
    users.some(
      ({ id, spec }) =>
        isOn(paths, spec.TaskTemplate) &&
        view.tasksByService(id).some((it) => it.status.state === "running" && isOn(paths, it.spec)),
    );
  return runsOn(to) || (runsOn(from) ? false : undefined);
}

/** Returns `Task.hasTakenOver`. */
export function hasTakenOver(view: ClusterView, { spec }: Service): boolean {
  const { conversions = [] } = view.cluster() ?? {};
  const storage = conversions[0] && isDatabase(spec) ? storageOf(spec) : undefined;
  if (storage === undefined) return false;
  const last = conversions.findLast((it) => it.source === storage || it.storage === storage);
  return last?.storage === storage && last.source !== undefined && !last.mayLackWrites;
}

/** Finds the former directory that a job would convert again, although its database has run on the new one. */
export function findRepeatedConversion(
  view: ClusterView,
  job: ServiceSpec,
  specs: readonly ServiceSpec[],
) {
  const all = runsOnce(job) ? (view.cluster()?.conversions ?? []) : [];
  const work = all[0] && workOf(job);
  const networkCopy = all[0] && networkCopyOf(view, job, specs);
  const isFromLeft =
    networkCopy?.source !== undefined &&
    !networkCopy.isGuess &&
    createdAtMsOf(view, storageOf(networkCopy.source)) < createdAtMsOf(view, networkCopy.storage) &&
    !view.services().some(({ spec }) => !isJob(spec) && names(spec, networkCopy.source));
  for (const { storage, from, to, ...known } of all) {
    const copy = to[0] || from[0] ? undefined : networkCopy;
    // Under new names, only the source that its clients have left shows that it is the same copy.
    const isRenamed = copy?.storage === storage && isFromLeft;
    const isSame = known.command !== undefined && known.command === commandOf(job);
    if (known.job !== job.Name && known.work !== work && !isRenamed && !isSame) continue;
    // The next upgrade may use the same names.
    if (copy?.source && storageOf(copy.source) === storage) continue;
    // The database may have gone on to other storage since.
    if (
      copy &&
      (copy.storage === storage || pastWritersOf(view, storage).includes(copy.service.Name))
    )
      return { ...copy, source: copy.from, target: copy.storage, state: "used" as const };
    const loaded = specs.find((it) => isDatabase(it) && storageOf(it) === storage);
    // The job that made the dump may be gone, or the former database.
    if (
      !to[0] &&
      !from[0] &&
      known.work === work &&
      loaded &&
      names(job, loaded) &&
      mountedBy(job)[0]
    )
      return {
        service: loaded,
        source: mountedBy(job)[0] ?? "",
        target: storage,
        state: "used" as const,
      };
    if (!reaches(writtenBy(job), storage)) continue;
    const used = pastWritersOf(view, storage).flatMap((it) => recordedPathsOf(view, storage, it));
    for (const service of specs.filter((it) => isDatabase(it) && writtenBy(it).includes(storage))) {
      // The next upgrade may keep the job, and a retry may have gone back to the former directory.
      const own = recordedPathsOf(view, storage, service.Name);
      const wanted = innerPathsOf({ spec: service.TaskTemplate }, storage);
      // An image sets the new directory, and so may the next one, for which the job would change.
      const isImplied = from[0] && !to[0] && !wanted[0] && known.work === work;
      const present = (own[0] ? own : used).find((it) =>
        isImplied
          ? !from.includes(it)
          : to.includes(it) && (wanted[0] ? wanted.includes(it) : isSame),
      );
      if (present === undefined) continue;
      const [source, target] = [`${storage}${from[0] ?? ""}`, `${storage}${present}`];
      return { service, source, target, state: "used" as const };
    }
  }
  return undefined;
}
