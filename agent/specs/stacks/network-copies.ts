/**
 * Checks a deployment that moves clients from one database to another. A job that copies over the network runs beside
 * them: it misses what they write to its source, and overwrites what they write to its target.
 */
import { refuseLeftSource } from "../../../core/placement/left-sources.ts";
import { refusal } from "../../../core/errors.ts";
import { INIT_SCRIPTS_PATH } from "../../../core/objects/data-paths.ts";
import type { Mount } from "../../../core/objects/local-data.ts";
import { endpointsOf, hostNamesOf, isClientOf } from "../../../core/objects/named-hosts.ts";
import { bundleOf } from "../../../core/objects/project-files.ts";
import {
  completionsOf,
  isJob,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { isGood, STACK_LABEL } from "../../../core/objects/stack.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import {
  copyEntryOf,
  oldEntryOf,
  START_ON_LABEL,
  startsOn,
} from "../../../core/objects/stateful.ts";
import type { Volume } from "../../../core/objects/volume.ts";
import { findReturns, returnsWith } from "../../../core/placement/client-returns.ts";
import { type NetworkCopy, networkCopyOf, storageOf } from "../../../core/placement/conversions.ts";
import {
  copiesOf,
  createdAtMsOf,
  imageNameOf,
  isActive,
  isDatabase,
  pastWritersOf,
  runsOnce,
  servicesOfStack,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import {
  addressesOf,
  areRivals,
  changesNetwork,
  exchangesOf,
  findLostServer,
  findSwitch,
  isNamedIn,
  isPooler,
  leftDatabaseOf,
  maySwitch,
  meets,
  names,
  outsideHostOf,
  type Server,
  specsNear,
  switchedSlotsOf,
  switches,
} from "../../../core/placement/cut-overs.ts";
import { hasCompleted, lastRun } from "../../../core/placement/service-status.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { listText } from "../../../core/text.ts";
import { loadsDump } from "./compose/one-off-copies.ts";
import type { Draft } from "./plan-draft.ts";
import { entrancesOf, servedVersionsOf } from "./successors.ts";

const CLIENTS_SHOWN_MAX = 10;
/** The volumes of one deployment are reported in any order. */
const SAME_AGE_MS = 30_000;

/** A service as it is or last was, and as the deployment makes it. `next` may have a new name. */
type Client = { spec: ServiceSpec; live?: Service; next: ServiceSpec };

type Change = ReturnType<typeof changeOf>;
function changeOf({ deployment, stack, warnings }: Draft, before: ClusterView) {
  const { services } = deployment.model;
  const live = servicesOfStack(before, stack).filter(({ spec }) => !isJob(spec));
  const present = live.map(({ spec }) => spec);
  const models = (before.stackByName(stack)?.revisions ?? []).map(({ model }) => model.services);
  const servers = services.filter((it) => !isJob(it));
  const databases = [...present, ...servers].filter(isDatabase);
  const isClient = (spec: ServiceSpec) => databases.some((it) => names(spec, it));
  const created = servers.filter((it) => !before.serviceByName(it.Name) && isClient(it));
  // Services that use their databases alike need to be compared only once.
  const kinds = new Map(
    created.map((it) => [[imageNameOf(it), isActive(it), addressesOf(it)].join(), it]),
  );
  const last = new Map(models.flat().map((it) => [it.Name, it]));
  const wanted = new Set(services.map(({ Name }) => Name));
  const images = new Set(present.filter((it) => !isDatabase(it)).map(imageNameOf));
  const isGone = (it: ServiceSpec) =>
    !wanted.has(it.Name) && !before.serviceByName(it.Name) && !images.has(imageNameOf(it));
  const gone = new Map(
    models
      .flat()
      .filter((it) => !isJob(it) && isGone(it))
      .map((it) => [imageNameOf(it), it]),
  );
  const clients = live
    .flatMap((it): Client[] => {
      const own = servers.find(({ Name }) => Name === it.spec.Name);
      const heirs = own ? [own] : isClient(it.spec) ? [...kinds.values()] : [];
      return heirs.map((next) => ({ spec: it.spec, live: it, next }));
    })
    .concat(
      created.flatMap((next) => {
        const spec = last.get(next.Name) ?? gone.get(imageNameOf(next));
        return spec ? { spec, next } : [];
      }),
    );
  // A database is its data, whose name in the file another one may take.
  const byStorage = new Map(present.filter(isDatabase).map((it) => [storageOf(it), it]));
  const serverOf = (next: ServiceSpec): Server => ({
    next,
    present: byStorage.get(storageOf(next)),
  });
  const keptOf = (spec: ServiceSpec) => servers.find((it) => storageOf(it) === storageOf(spec));
  const { revisions = [] } = before.stackByName(stack) ?? {};
  const converged = revisions.filter(isGood).flatMap(({ model }) => model.services);
  return { before, converged, services, present, models, clients, serverOf, keptOf, warnings };
}

const isOwn = ({ spec, next }: Client) =>
  spec.Name === next.Name || imageNameOf(spec) === imageNameOf(next);
const isReaddressed = ({ spec, next }: Client) => addressesOf(spec) !== addressesOf(next);

/** Returns the database that a client gains, and what it may have used instead. */
const gainOf = ({ services, present }: Change, client: Client) =>
  isOwn(client) && isReaddressed(client)
    ? findLostServer(client.next, client.spec, { present: services, next: present })
    : undefined;

/** Returns the clients that go from the copy's source to its target, and whether a port, route or name does. */
function movesOf(change: Change, { source, service, isGuess }: NetworkCopy) {
  const kept = source && change.keptOf(source);
  const [from, to] = [source && change.serverOf(kept ?? source), change.serverOf(service)];
  const isMoved = (client: Client) => {
    const { spec, next } = client;
    if (!from) return outsideHostOf(next, spec, service) !== undefined;
    if (isGuess || !isOwn(client))
      return (!isGuess || isOwn(client)) && switches(spec, next, from, to);
    if (maySwitch(spec, next, from, to)) return true;
    const gain = gainOf(change, client);
    return gain?.from.Name === service.Name && gain.to === from.present?.Name;
  };
  const stays = kept ? entrancesOf(kept) : [];
  const lost = from?.present ? entrancesOf(from.present).filter((it) => !stays.includes(it)) : [];
  return {
    clients: change.clients.filter(isMoved),
    isTaken: entrancesOf(service).some((it) => lost.includes(it)),
  };
}

const labelText = (entry: string, { Name, Labels }: ServiceSpec) =>
  `the label ${START_ON_LABEL}=${[...startsOn(Labels), entry].join()} of ${Name}`;

/** @param runs the jobs that have made the copy, as far as they still exist. */
function refuseOutdated(change: Change, copy: NetworkCopy, runs: Service[]): void {
  const { before, models, present } = change;
  const { source, service, storage, jobs } = copy;
  if (startsOn(service.Labels).includes(oldEntryOf(storage))) return;
  const { present: target } = change.serverOf(service);
  const hasMoved = (client: ServiceSpec) =>
    names(client, target) &&
    !names(client, source) &&
    models.flat().some((it) => it.Name === client.Name && names(it, source) && !names(it, target));
  const { clients, isTaken } = movesOf(change, copy);
  const hasReturned = ({ spec }: Client) =>
    models.flat().some((it) => it.Name === spec.Name && names(it, target) && !names(it, source));
  const isDone =
    before.cluster()?.conversions?.some((it) => it.storage === storage) || present.some(hasMoved);
  const name = jobs.at(-1)?.Name;
  const tasks = runs.flatMap((it) => lastRun(it, before.tasksByService(it.id)));
  const since = tasks[0]
    ? []
    : models.slice(models.findLastIndex((all) => all.some((it) => it.Name === name)));
  const mayHaveWritten = ({ spec, live }: Client) =>
    (live ? isActive(spec) : tasks[0]) ||
    tasks.some((it) => it.specVersion < (live?.specVersion ?? 0)) ||
    since.flat().some((it) => it.Name === spec.Name && isActive(it));
  const start = `service ${service.Name} could lack the latest writes to ${copy.from}, because`;
  const label = labelText(oldEntryOf(storage), service);
  if (isDone && !clients.some(hasReturned)) {
    // Another copy would overwrite the writes of the clients that have moved.
    const late = clients.find((it) => it.live && mayHaveWritten(it));
    if (late)
      throw refusal(
        `${start} ${late.spec.Name} may have used that since job ${name} copied it: if it only reads, or once you have transferred its writes, confirm that with ${label}`,
      );
  } else if (isTaken || clients.some(mayHaveWritten))
    throw refusal(
      `${start} job ${name} has run before this deployment: stop the clients, and give the job another name. If nothing has written there since, confirm that with ${label}`,
    );
}

/** Reports whether the service's next task waits for the job. An update waits only through other jobs. */
function awaits({ services, before }: Change, spec: ServiceSpec, job: ServiceSpec): boolean {
  const awaited = new Set([spec]);
  // A set's iteration also visits the entries that are added meanwhile.
  for (const { Name, Labels } of awaited)
    for (const { serviceName, condition } of dependenciesOf(Labels)) {
      const other = services.find((it) => it.Name === serviceName);
      if (other === job && condition === "completed") return true;
      const isAwaited =
        other && isJob(other) ? condition === "completed" : !before.serviceByName(Name);
      if (other && isAwaited) awaited.add(other);
    }
  return false;
}

function checkRun(change: Change, job: ServiceSpec, copy: NetworkCopy): void {
  const { before, services } = change;
  const { source, service, storage, isGuess } = copy;
  const { clients, isTaken } = movesOf(change, copy);
  const running = clients.find(({ live, spec }) => live && isActive(spec))?.spec;
  // If the restored state has the target already, the file that has moved its clients looks like a new one.
  const mayBeLater = ({ isUnproven, users }: Volume) =>
    users.some(({ serviceName, unmountedBy }) =>
      unmountedBy === "restore"
        ? !isGuess || running
        : isUnproven && (running ?? isTaken) && serviceName === service.Name,
    );
  if (copiesOf(before, storage).some(mayBeLater))
    throw refusal(
      `job ${job.Name} could overwrite volume ${storage}, which may have writes from after the restored cluster state: if the clients had moved to ${service.Name} by then, deploy without the job. Otherwise give that volume another name`,
    );
  const entry = copyEntryOf(storage);
  const start = `${copy.from} takes writes while job ${job.Name} reads from it, so ${service.Name} would lack the latest ones`;
  const entries = startsOn(service.Labels);
  // The job waits for the clients that this deployment stops.
  const writers = clients.filter(
    ({ live, spec, next }) => live && isActive(spec) && isActive(next),
  );
  const list = listText([...new Set(writers.map(({ spec }) => spec.Name))], CLIENTS_SHOWN_MAX);
  const needsEntry = isTaken && !entries.includes(entry);
  const also = needsEntry ? `, stop any others, and set ${labelText(entry, service)}` : "";
  if (writers[0] && !entries.includes(oldEntryOf(storage)))
    throw refusal(
      `${start}: first scale its clients to 0 (${list})${also}. If they do not write, confirm that with ${labelText(oldEntryOf(storage), service)}`,
    );
  if (needsEntry && !entries.includes(oldEntryOf(storage)))
    throw refusal(
      `${start}: stop its clients before the job runs, and confirm that with ${labelText(entry, service)}`,
    );
  const clientsOf = (server: ServiceSpec | undefined) =>
    services.filter((it) => isActive(it) && it !== server && names(it, server));
  const [writer] = clientsOf(source);
  // A copy for tests may have its own clients. A stack that has been removed shows no move.
  const isForAll =
    source && !isGuess && !writer && !clients[0] && !before.serviceByName(service.Name);
  const isMovedSchedule = (it: ServiceSpec) => {
    const former = isJob(it) && !runsOnce(it) ? before.serviceByName(it.Name)?.spec : undefined;
    const isOn = former && completionsOf(it)?.totalCount !== 0;
    return isOn && names(former, source) && !names(former, service) && names(it, service);
  };
  const early = (isForAll ? clientsOf(service) : clients.map(({ next }) => next))
    .flatMap((it) => (isPooler(it) && !awaits(change, it, job) ? clientsOf(it) : it))
    .concat(services.filter(isMovedSchedule))
    .find((it) => (isActive(it) || isJob(it)) && !awaits(change, it, job));
  if (early)
    throw refusal(
      `service ${early.Name} could write to ${service.Name} before job ${job.Name} has filled it, and lose those writes: let it depend on that job with the condition service_completed_successfully, or deploy it with 0 replicas`,
    );
  if (writer && !isGuess)
    change.warnings.push(`${start}: if it is to replace ${copy.from}, stop ${writer.Name} first`);
}

function checkCopies(change: Change, after: ClusterView): void {
  const { before, services, models } = change;
  const targets = new Set<string>();
  for (const job of services.filter(runsOnce)) {
    const copy = networkCopyOf(before, job, services);
    if (!copy) continue;
    targets.add(copy.storage);
    const done = copy.jobs
      .flatMap(({ Name }) => after.serviceByName(Name) ?? [])
      .filter((it) => hasCompleted(it, after));
    if (done.length < copy.jobs.length) checkRun(change, job, copy);
    if (done[0]) refuseOutdated(change, copy, done);
  }
  // Removing a job that has completed does not make its copy current.
  const seen = new Set(services.map(({ Name }) => Name));
  for (const specs of models.toReversed())
    for (const job of specs.filter((it) => runsOnce(it) && !seen.has(it.Name))) {
      seen.add(job.Name);
      const copy = networkCopyOf(before, job, specs);
      const service = copy && change.keptOf(copy.service);
      if (!copy || !service || copy.isGuess || targets.has(copy.storage)) continue;
      targets.add(copy.storage);
      const runs = copy.jobs.flatMap(({ Name }) => before.serviceByName(Name) ?? []);
      if (change.serverOf(service).present) refuseOutdated(change, { ...copy, service }, runs);
    }
}

/** A job with a schedule, or in another stack, is not part of the deployment that moves the clients to its target. */
function checkOtherCopies(change: Change, after: ClusterView, stack: string): void {
  const specs = after.services().map(({ spec }) => spec);
  const near = specsNear(stack, specs);
  const isOwn = (it: ServiceSpec) => it.Labels?.[STACK_LABEL] === stack;
  for (const job of near.filter((it) => isJob(it) && !(isOwn(it) && runsOnce(it)))) {
    const copy = networkCopyOf(change.before, job, near);
    if (!copy?.source || copy.isGuess) continue;
    const { source, service, storage } = copy;
    const from = { present: source, next: source };
    const moved = change.clients.filter(({ spec, next }) =>
      switches(spec, next, from, { present: service, next: service }),
    );
    const [client] = moved;
    if (!client || startsOn(service.Labels).includes(oldEntryOf(storage))) continue;
    const label = labelText(oldEntryOf(storage), service);
    if (!runsOnce(job))
      throw refusal(
        `job ${job.Name} would overwrite what ${client.next.Name} writes to ${service.Name} with its next run: stop the clients, let it run a last time, and remove it. If they only read, confirm that with ${label}`,
      );
    const live = after.serviceByName(job.Name);
    const runs =
      live && hasCompleted(live, after) ? lastRun(live, after.tasksByService(live.id)) : [];
    const isLate = ({ spec, live: own }: Client) =>
      isActive(spec) || !runs[0] || runs.some((it) => it.specVersion < (own?.specVersion ?? 0));
    const late = moved.find((it) => it.live && isLate(it));
    if (!late) continue;
    const fix = after.cluster()?.conversions?.some((it) => it.storage === storage)
      ? `if ${late.spec.Name} only reads, or once you have transferred its writes`
      : `scale ${late.spec.Name} to 0, and let job ${job.Name} run after that. If nothing has written there since its run`;
    throw refusal(
      `service ${service.Name} could lack the latest writes to ${source.Name}: ${fix}, confirm that with ${label}`,
    );
  }
}

/** Returns the project's files that a database's image loads into an empty data directory. */
function initFilesOf(
  { TaskTemplate: { ContainerSpec } }: ServiceSpec,
  dir = INIT_SCRIPTS_PATH,
): string[] {
  const { Configs = [], Secrets = [], Mounts = [] } = ContainerSpec;
  const isLoaded = (path: unknown) => String(path).startsWith(dir);
  const pathOf = (it: { File?: unknown }) => (it.File as { Name?: string } | undefined)?.Name;
  return [
    ...Configs.flatMap((it) => (isLoaded(pathOf(it)) ? String(it["ConfigName"]) : [])),
    ...Secrets.flatMap((it) => (isLoaded(pathOf(it)) ? String(it["SecretName"]) : [])),
    ...Mounts.flatMap((it: Mount) => (isLoaded(it.Target) ? (bundleOf(it) ?? []) : [])),
  ];
}

/** A dump that comes with the project was made before this deployment, and only the user knows when. */
function checkInitFiles(change: Change): void {
  const { before, services, present, models, clients, serverOf, keptOf } = change;
  const isLoader = (job: ServiceSpec) => {
    const { Command = [], Args = [] } = job.TaskTemplate.ContainerSpec;
    const isNew = runsOnce(job) && !before.serviceByName(job.Name) && initFilesOf(job, "")[0];
    return (
      isNew && completionsOf(job)?.totalCount !== 0 && loadsDump([...Command, ...Args].join(" "))
    );
  };
  const loaders = services.filter(isLoader);
  for (const service of services.filter(isDatabase)) {
    const loader = loaders.find((it) => names(it, service));
    const files = loader ? initFilesOf(loader, "") : initFilesOf(service);
    if (files.length === 0) continue;
    const [storage, to] = [storageOf(service), serverOf(service)];
    const entries = [copyEntryOf(storage), oldEntryOf(storage)];
    if (entries.some((it) => startsOn(service.Labels).includes(it))) continue;
    if (!to.present && pastWritersOf(before, storage).length > 0) continue;
    const hasLeft = (old: ServiceSpec) => (client: ServiceSpec) =>
      names(client, to.present) &&
      !names(client, old) &&
      models.flat().some((it) => it.Name === client.Name && names(it, old));
    const isReplaced = (old: ServiceSpec) =>
      (old.Name === service.Name && !writtenBy(service).includes(storageOf(old))) ||
      clients.some(({ spec, next }) =>
        switches(spec, next, { present: old, next: keptOf(old) ?? old }, to),
      );
    const isSource = (old: ServiceSpec) =>
      isDatabase(old) &&
      storageOf(old) !== storage &&
      areRivals(old, service) &&
      pastWritersOf(before, storageOf(old)).length > 0 &&
      files.some((it) => !initFilesOf(old).includes(it)) &&
      isReplaced(old) &&
      !present.some(hasLeft(old));
    const isFilled = () =>
      services.some(
        (job) =>
          runsOnce(job) &&
          (writtenBy(job).includes(storage) ||
            networkCopyOf(before, job, services)?.storage === storage),
      );
    const source = present.find(isSource);
    if (source && !isFilled())
      throw refusal(
        `service ${service.Name} starts from the files ${loader ? `of job ${loader.Name}` : `in ${INIT_SCRIPTS_PATH}`}, which lack any later writes to ${storageOf(source)}: stop the clients before you make a dump. Then, or if these files are no dump, set ${labelText(copyEntryOf(storage), service)}`,
      );
  }
}

/** Returns the earlier versions of a client that have converged, also under a name that is gone. */
function versionsThatRan(change: Change, { spec, live, next }: Client): ServiceSpec[] {
  const { before, models } = change;
  if (models.length === 0) return live?.previousSpec ? [live.previousSpec] : [];
  const isSelf = (it: ServiceSpec) =>
    [spec.Name, next.Name].includes(it.Name) ||
    (!before.serviceByName(it.Name) && !isJob(it) && imageNameOf(it) === imageNameOf(next));
  return change.converged.filter(isSelf);
}

const isAliasOf = (a: ServiceSpec, b: ServiceSpec) =>
  a.Name !== b.Name && !new Set(hostNamesOf(a)).isDisjointFrom(new Set(hostNamesOf(b)));

/** Reports whether a client goes from one database to another that is older, or that it has used before. */
function isReturn(
  change: Change,
  { spec, next: client }: Client,
  ran: readonly ServiceSpec[],
  { from, next }: { from: { present: ServiceSpec; next: ServiceSpec }; next: ServiceSpec },
): boolean {
  const [{ before, converged }, to, storage] = [change, change.serverOf(next), storageOf(next)];
  if (next === from.next || !areRivals(from.present, next) || !switches(spec, client, from, to))
    return false;
  if (!to.present && !pastWritersOf(before, storage)[0] && !copiesOf(before, storage)[0])
    return false;
  // A host directory has no record of its age, and so is of the age of any other.
  const aheadMs =
    createdAtMsOf(before, storage) - createdAtMsOf(before, storageOf(from.present)) || 0;
  if (aheadMs > SAME_AGE_MS) return false;
  if (!isAliasOf(from.present, next) || !names(spec, next))
    return (aheadMs <= 0 && names(client, next)) || ran.some((it) => switches(spec, it, from, to));
  // Either the client changes its network, or the alias passes from one to the other.
  return changesNetwork(spec, client, from, to)
    ? ran.some((it) => changesNetwork(spec, it, from, to))
    : converged.some((it) => storageOf(it) === storage && names(spec, it));
}

/** Returns the database or outside host that a client leaves, and the one that it goes to. */
function switchOf(change: Change, client: Client): { from: string; to: string } | undefined {
  const { before, services, present } = change;
  const { spec, next } = client;
  const hasServed = ({ Name }: ServiceSpec) => {
    const service = before.serviceByName(Name);
    return service !== undefined && servedVersionsOf(before, service).length > 0;
  };
  const bornAtMs = (it: ServiceSpec) => createdAtMsOf(before, storageOf(it));
  const databases = services.filter(isDatabase);
  const targets = databases.filter((it) => names(next, it));
  const ran = versionsThatRan(change, client);
  const mayUse = (it: ServiceSpec) =>
    names(spec, it) || exchangesOf(spec, next).some(({ lost }) => isNamedIn(lost, it));
  for (const old of present.filter((it) => isDatabase(it) && mayUse(it) && hasServed(it))) {
    const from = { present: old, next: change.keptOf(old) ?? old };
    const isFormer = (it: ServiceSpec) => isReturn(change, client, ran, { from, next: it });
    const to = databases.find(isFormer)?.Name ?? outsideHostOf(spec, next, old);
    if (to) return { from: old.Name, to };
  }
  for (const server of targets) {
    const slots = switchedSlotsOf(spec, next, server);
    if (slots && ran.some((it) => switchedSlotsOf(spec, it, server)?.to === slots.to)) return slots;
    const from = outsideHostOf(next, spec, server);
    if (from) return { from, to: server.Name };
  }
  if (!isReaddressed(client)) return undefined;
  const lost = findLostServer(spec, next, { present, next: services });
  const to = services.find(({ Name }) => Name === lost?.to);
  // The loop above has judged an alias that passes from one to the other.
  if (lost && to && isAliasOf(lost.from, to) && names(spec, to)) return undefined;
  const isOlder = !lost || !to || !(bornAtMs(to) > bornAtMs(lost.from));
  return lost && isOlder && hasServed(lost.from)
    ? { from: lost.from.Name, to: lost.to }
    : undefined;
}

/** An earlier file, as after `git revert`, would take clients back to the database that they have left. */
function checkReturns(change: Change): void {
  const { before, services, models, warnings } = change;
  const [conversions, databases] = [
    before.cluster()?.conversions ?? [],
    services.filter(isDatabase),
  ];
  const hasOtherNames = (it: ServiceSpec) => {
    const { present } = change.serverOf(it);
    return !present || hostNamesOf(present).join() !== hostNamesOf(it).join();
  };
  const areRenamed = databases.some(hasOtherNames);
  const mayBeRewired = ({ spec, next }: Client) =>
    areRenamed ||
    exchangesOf(spec, next).length > 0 ||
    databases.some((it) => {
      const { present } = change.serverOf(it);
      return meets(spec, present) !== meets(next, it);
    });
  for (const client of change.clients) {
    const { spec, live, next } = client;
    if (!isReaddressed(client) && !mayBeRewired(client)) continue;
    const isEarlier = (it: ServiceSpec) =>
      [spec.Name, next.Name].includes(it.Name) && isCloserTo(it, next, spec);
    // The record of a copy outlasts the revisions.
    const isLeft = (it: ServiceSpec) =>
      names(next, it) && conversions.some(({ source }) => source === storageOf(it));
    const hasRun = () => versionsThatRan(change, client).some((it) => isCloserTo(it, next, spec));
    if (!models.some((all) => all.some(isEarlier)) && !databases.some(isLeft) && !hasRun())
      continue;
    if (live && !servedVersionsOf(before, live).some((it) => isCloserTo(it, spec, next))) continue;
    const { from, to } = switchOf(change, client) ?? {};
    if (!from) continue;
    const former = services.find(({ Name }) => Name === to);
    const entry = former && oldEntryOf(storageOf(former));
    const isRefilled = (job: ServiceSpec) =>
      former && runsOnce(job) && networkCopyOf(before, job, services)?.service === former;
    if (services.some(isRefilled) || (entry && startsOn(former.Labels).includes(entry))) continue;
    const old = change.present.find(({ Name }) => Name === from);
    const text = `service ${next.Name} returns to ${to}, which lacks any writes to ${from === to && old ? storageOf(old) : from}`;
    // A client that has used both may only give up a cache or a replica for reading.
    if (!entry || (names(spec, former) && !(old && isAliasOf(old, former)))) warnings.push(text);
    else throw refusal(`${text}: if that is intended, confirm it with ${labelText(entry, former)}`);
  }
}

/** After the stack's removal, only the record of the copy shows that its source has been left. */
function checkRevival({ before, services, serverOf }: Change): void {
  const servers = services.filter(isActive);
  const conversions = before.cluster()?.conversions ?? [];
  for (const [index, { source, storage }] of conversions.entries()) {
    if (conversions.slice(index + 1).some((it) => it.storage === source)) continue;
    const former = servers.find((it) => isDatabase(it) && storageOf(it) === source);
    if (!former || serverOf(former).present || !pastWritersOf(before, storageOf(former))[0])
      continue;
    const entry = oldEntryOf(storageOf(former));
    const isKept = services.some((it) => writtenBy(it).includes(storage));
    if (!isKept && !startsOn(former.Labels).includes(entry))
      throw refusal(
        `service ${former.Name} returns to ${source}, which lacks any writes to its copy in ${storage}: if that is intended, confirm it with ${labelText(entry, former)}`,
      );
  }
}

function checkRecordedMoves({ before, services }: Change, after: ClusterView, stack: string): void {
  const specs = servicesOfStack(after, stack).map(({ spec }) => spec);
  for (const { client, server, from, to, isBack } of findReturns(before, stack, specs)) {
    if (isBack && !before.serviceByName(client.Name)?.mayReturn) continue;
    const isRefill = (job: ServiceSpec) =>
      runsOnce(job) && networkCopyOf(before, job, services)?.storage === from;
    if (!services.some(isRefill))
      throw refusal(
        `service ${client.Name} returns to ${server.Name}, which lacks any writes to ${to}: if that is intended, confirm it with ${labelText(oldEntryOf(from), server)}`,
      );
  }
}

/** A client's old tasks run until its databases are updated, and would write to whichever has the name by then. */
function checkReusedNames({ services, present, clients, keptOf }: Change): void {
  const databases = services.filter((it) => isDatabase(it) && isActive(it));
  const moving = clients.filter(
    (it) => it.live && isActive(it.spec) && isActive(it.next) && isReaddressed(it),
  );
  for (const old of moving[0] ? present.filter(isDatabase) : []) {
    const isSame = (it: ServiceSpec) => storageOf(it) === storageOf(old);
    const kept = databases.find((it) => it.Name === old.Name && isSame(it)) ?? keptOf(old);
    const lost = new Set(hostNamesOf(old)).difference(new Set(kept ? hostNamesOf(kept) : []));
    const taker = databases.find(
      (it) => !isSame(it) && areRivals(old, it) && hostNamesOf(it).some((name) => lost.has(name)),
    );
    if (!taker) continue;
    const isGained = ({ spec, next }: Client, it: ServiceSpec) =>
      it !== taker && areRivals(old, it) && isClientOf(next, it) && !isClientOf(spec, it);
    const { spec } =
      moving.find(
        (client) => isClientOf(client.spec, old) && databases.some((it) => isGained(client, it)),
      ) ?? {};
    if (spec)
      throw refusal(
        `service ${spec.Name} would write to ${storageOf(taker)} until it is updated, because ${taker.Name} takes the name at which it reaches ${storageOf(old)}: scale it to 0 first, or add ${taker.Name} in the next deployment`,
      );
  }
}

const hostsOf = (spec: ServiceSpec) => new Set(endpointsOf(spec).map(({ host }) => host));

/** Reports whether a version has a host that only `own` has, and lacks one that only `other` has, if there are any. */
function isCloserTo(version: ServiceSpec, own: ServiceSpec, other: ServiceSpec): boolean {
  const [hosts, a, b] = [hostsOf(version), hostsOf(own), hostsOf(other)];
  const [gained, lost] = [a.difference(b), b.difference(a)];
  return (
    (gained.size === 0 || !gained.isDisjointFrom(hosts)) &&
    (lost.size === 0 || !lost.isSubsetOf(hosts))
  );
}

/** @throws {ClusterError} if a deployment moves clients to a database that could lack, or overwrite, their writes. */
export function checkCutOvers(draft: Draft, before: ClusterView): void {
  if (draft.deployment.repeats !== undefined || !hasDataIdentity(before)) return;
  const change = changeOf(draft, before);
  checkCopies(change, draft.scratch.view);
  checkOtherCopies(change, draft.scratch.view, draft.stack);
  checkInitFiles(change);
  checkReturns(change);
  checkRevival(change);
  checkRecordedMoves(change, draft.scratch.view, draft.stack);
  checkReusedNames(change);
}

/**
 * `docker stack deploy` sends no plan, and its services in any order, so a label cannot confirm this in time.
 * @throws {ClusterError} if the update takes a client that has been ready to a database that is older than its own.
 */
export function refuseFormerDatabase(view: ClusterView, client: Service, spec: ServiceSpec): void {
  const found = hasDataIdentity(view) && !isJob(spec) && findSwitch(view, client.spec, spec);
  if (!found || !found.isCertain || !leftDatabaseOf(view, client, spec)) return;
  const [from, to] = [found.from, found.to].map((name) => view.serviceByName(name)?.spec);
  if (!from || !to || names(client.spec, to)) return;
  const bornAtMs = (it: ServiceSpec) => {
    const atMs = createdAtMsOf(view, storageOf(it));
    // A host directory has no record of its age.
    return Number.isFinite(atMs) ? atMs : (view.serviceByName(it.Name)?.createdAtMs ?? 0);
  };
  const aheadMs = bornAtMs(from) - bornAtMs(to);
  if (Math.abs(aheadMs) < SAME_AGE_MS ? names(client.previousSpec, to) : aheadMs > 0)
    throw refusal(
      `service ${spec.Name} would go back to ${to.Name}, which lacks any writes to ${from.Name}: if that is intended, make that change with docker service update first`,
    );
}

/**
 * `docker stack deploy` sends a client and its former database in any order. If it has removed the later one, it may be
 * about to give that one's data to the former, so the client only waits (`returnWait`).
 * @throws {ClusterError} if the service is the second of those two.
 */
export function refuseRecordedReturn(
  view: ClusterView,
  spec: ServiceSpec,
  { isRollback = false } = {},
): void {
  // The service's own rollback is refused for the data that it would leave.
  if (!isRollback)
    refuseLeftSource(view, spec, () =>
      view.services().flatMap((it) => (it.spec.Name === spec.Name ? [] : it.spec)),
    );
  const hasServer = (storage: string) =>
    servicesOfStack(view, spec.Labels?.[STACK_LABEL] ?? "").some(
      (it) => storageOf(it.spec) === storage,
    );
  const found = returnsWith(view, spec).find(
    ({ server, to, isBack }) => !isBack && (isRollback || server === spec || hasServer(to)),
  );
  if (!found) return;
  const { client, server, from, to } = found;
  const label = labelText(oldEntryOf(from), server);
  const fix = isRollback
    ? "if that is intended, make that change with docker service update"
    : server === spec
      ? `deploy the file with the later database again, if necessary after docker service rm ${client.Name}. If the return is intended, set ${label}`
      : `if that is intended, set ${label} in the file, and with docker service update --label-add`;
  throw refusal(
    `service ${client.Name} would go back to ${server.Name}, which lacks any writes to ${to}: ${fix}`,
  );
}
