/**
 * Checks a deployment that moves clients from one database to another. A job that copies over the network runs beside
 * them: it misses what they write to its source, and overwrites what they write to its target.
 */
import { refusal } from "../../../core/errors.ts";
import { isJob, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import {
  copyEntryOf,
  oldEntryOf,
  START_ON_LABEL,
  startsOn,
} from "../../../core/objects/stateful.ts";
import type { Volume } from "../../../core/objects/volume.ts";
import { type NetworkCopy, networkCopyOf, storageOf } from "../../../core/placement/conversions.ts";
import {
  copiesOf,
  createdAtMsOf,
  imageNameOf,
  isActive,
  isDatabase,
  runsOnce,
  servicesOfStack,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import {
  addressesOf,
  areRivals,
  findLostServer,
  maySwitch,
  names,
  outsideHostOf,
  type Server,
  switches,
} from "../../../core/placement/cut-overs.ts";
import { hasCompleted, lastRun } from "../../../core/placement/service-status.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { Draft } from "./plan-draft.ts";
import { entrancesOf, servedVersionsOf } from "./successors.ts";

/** A service as it is, and as the deployment makes it. `next` may have a new name. */
type Client = { live: Service; next: ServiceSpec };

function clientsOf({ deployment, stack }: Draft, before: ClusterView): Client[] {
  const specs = deployment.model.services.filter((it) => !isJob(it));
  const created = specs.filter((it) => !before.serviceByName(it.Name));
  return servicesOfStack(before, stack).flatMap((live) => {
    const own = specs.find(({ Name }) => Name === live.spec.Name);
    return isJob(live.spec) ? [] : (own ? [own] : created).map((next) => ({ live, next }));
  });
}

/** A database is its data, whose name in the file another one may take. */
const serverOf = ({ stack }: Draft, before: ClusterView, next: ServiceSpec): Server => ({
  next,
  present: servicesOfStack(before, stack).find(
    ({ spec }) => isDatabase(spec) && writtenBy(spec).includes(storageOf(next)),
  )?.spec,
});

/** Returns the clients that go from the copy's source to its target, and whether a port or route does. */
function movesOf(draft: Draft, before: ClusterView, copy: NetworkCopy) {
  const from = copy.source && serverOf(draft, before, copy.source);
  const to = serverOf(draft, before, copy.service);
  const present = servicesOfStack(before, draft.stack).map(({ spec }) => spec);
  const around = { present: draft.deployment.model.services, next: present };
  const isMoved = ({ live: { spec }, next }: Client) => {
    const isOwn = spec.Name === next.Name || imageNameOf(spec) === imageNameOf(next);
    if (!from) return outsideHostOf(next, spec, to.next) !== undefined;
    if (copy.isGuess) return isOwn && switches(spec, next, from, to);
    if (!isOwn || addressesOf(spec) === addressesOf(next)) return switches(spec, next, from, to);
    return (
      maySwitch(spec, next, from, to) ||
      findLostServer(next, spec, around)?.from.Name === to.next.Name
    );
  };
  const lost = from?.present
    ? entrancesOf(from.present).filter((it) => !entrancesOf(from.next).includes(it))
    : [];
  return {
    clients: clientsOf(draft, before).filter(isMoved),
    isTaken: entrancesOf(to.next).some((it) => lost.includes(it)),
  };
}

const labelText = (entry: string, { Name, Labels }: ServiceSpec) =>
  `the label ${START_ON_LABEL}=${[...startsOn(Labels), entry].join()} of ${Name}`;

/** @param runs the jobs that have made the copy, as far as they still exist. */
function refuseOutdated(draft: Draft, before: ClusterView, copy: NetworkCopy, runs: Service[]) {
  const { service, storage, jobs } = copy;
  if (startsOn(service.Labels).includes(oldEntryOf(storage))) return;
  const { clients, isTaken } = movesOf(draft, before, copy);
  const tasks = runs.flatMap((it) => lastRun(it, before.tasksByService(it.id)));
  const mayHaveWritten = ({ live }: Client) =>
    isActive(live.spec) || tasks.some((it) => it.specVersion < live.specVersion);
  if (isTaken || clients.some(mayHaveWritten))
    throw refusal(
      `service ${service.Name} could lack the latest writes to ${copy.from}, because job ${jobs.at(-1)?.Name} has run before this deployment: stop the clients, and give the job another name. If nothing has written there since, confirm that with ${labelText(oldEntryOf(storage), service)}`,
    );
}

function awaits(spec: ServiceSpec, job: ServiceSpec, specs: readonly ServiceSpec[]): boolean {
  const awaited = new Set([spec]);
  // A set's iteration also visits the entries that are added meanwhile.
  for (const { Labels } of awaited)
    for (const { serviceName, condition } of dependenciesOf(Labels)) {
      if (serviceName === job.Name && condition === "completed") return true;
      const other = specs.find((it) => it.Name === serviceName && isJob(it));
      if (other && condition === "completed") awaited.add(other);
    }
  return false;
}

function checkRun(draft: Draft, before: ClusterView, job: ServiceSpec, copy: NetworkCopy): void {
  const { service, storage } = copy;
  const { services } = draft.deployment.model;
  const { clients, isTaken } = movesOf(draft, before, copy);
  const running = clients.find(({ live }) => isActive(live.spec))?.live.spec;
  // If the restored state has the target already, the file that has moved its clients looks like a new one.
  const mayBeLater = ({ isUnproven, users }: Volume) =>
    users.some(({ serviceName, unmountedBy }) =>
      unmountedBy === "restore"
        ? !copy.isGuess || running
        : isUnproven && (running ?? isTaken) && serviceName === service.Name,
    );
  if (copiesOf(before, storage).some(mayBeLater))
    throw refusal(
      `job ${job.Name} could overwrite volume ${storage}, which may have writes from after the restored cluster state: if the clients had moved to ${service.Name} by then, deploy without the job. Otherwise give that volume another name`,
    );
  const entry = copyEntryOf(storage);
  const isConfirmed = startsOn(service.Labels).includes(entry);
  const start = `${copy.from} takes writes while job ${job.Name} reads from it, so ${service.Name} would lack the latest ones`;
  if ((running ?? isTaken) && !isConfirmed)
    throw refusal(
      `${start}: stop its clients${running ? `, such as ${running.Name},` : ""} before the job runs, and confirm that with ${labelText(entry, service)}`,
    );
  const writer = services.find(
    (it) => isActive(it) && it !== copy.source && names(it, copy.source),
  );
  // A copy for tests may have its own clients. A stack that has been removed shows no move.
  const isForAll = copy.source && !copy.isGuess && !writer && !before.serviceByName(service.Name);
  const early = [
    ...clients.map(({ next }) => next),
    ...services.filter((it) => isForAll && it !== service && names(it, service)),
  ].find((it) => isActive(it) && !awaits(it, job, services));
  if (early)
    throw refusal(
      `service ${early.Name} could write to ${service.Name} before job ${job.Name} has filled it, and lose those writes: let it depend on that job with the condition service_completed_successfully, or deploy it with 0 replicas`,
    );
  if (writer && !copy.isGuess && !clients[0])
    draft.warnings.push(`${start}: if it is to replace ${copy.from}, stop ${writer.Name} first`);
}

/** @throws {ClusterError} if a deployment moves clients to a copy that could lack, or overwrite, their writes. */
export function refuseLiveCutOver(draft: Draft, before: ClusterView): void {
  const { deployment, scratch, stack } = draft;
  if (deployment.repeats !== undefined || !hasDataIdentity(before)) return;
  const { services } = deployment.model;
  const targets = new Set<string>();
  for (const job of services.filter(runsOnce)) {
    const copy = networkCopyOf(before, job, services);
    if (!copy) continue;
    targets.add(copy.storage);
    const done = copy.jobs
      .flatMap(({ Name }) => scratch.view.serviceByName(Name) ?? [])
      .filter((it) => hasCompleted(it, scratch.view));
    if (done.length < copy.jobs.length) checkRun(draft, before, job, copy);
    if (done[0]) refuseOutdated(draft, before, copy, done);
  }
  // Removing a job that has completed does not make its copy current.
  const { revisions = [] } = before.stackByName(stack) ?? {};
  const servers = services.filter((it) => !isJob(it));
  const hasMove = clientsOf(draft, before).some(
    ({ live, next }) => addressesOf(live.spec) !== addressesOf(next),
  );
  for (const { model } of hasMove ? revisions.toReversed() : [])
    for (const job of model.services.filter(runsOnce)) {
      const copy = networkCopyOf(before, job, model.services);
      const service = copy && servers.find((it) => storageOf(it) === copy.storage);
      if (!copy || !service || copy.isGuess || targets.has(copy.storage)) continue;
      targets.add(copy.storage);
      const runs = copy.jobs.flatMap(({ Name }) => before.serviceByName(Name) ?? []);
      if (serverOf(draft, before, service).present)
        refuseOutdated(draft, before, { ...copy, service }, runs);
    }
}

/** @throws {ClusterError} if an earlier file would take clients back to the database that they have left. */
export function refuseReturn(draft: Draft, before: ClusterView): void {
  const { deployment, stack } = draft;
  if (deployment.repeats !== undefined || !hasDataIdentity(before)) return;
  const { services } = deployment.model;
  const { revisions = [] } = before.stackByName(stack) ?? {};
  const clients = clientsOf(draft, before).filter(
    ({ live, next }) =>
      addressesOf(live.spec) !== addressesOf(next) &&
      servedVersionsOf(before, live).some((it) => addressesOf(it) === addressesOf(live.spec)),
  );
  const present = servicesOfStack(before, stack).filter(({ spec }) => isDatabase(spec));
  for (const { live, next } of clients)
    for (const server of present.filter(({ spec }) => names(live.spec, spec))) {
      const { spec } = server;
      const kept = services.find((it) => !isJob(it) && storageOf(it) === storageOf(spec));
      const from = { present: spec, next: kept ?? spec };
      const hasLeft = (former: ServiceSpec) =>
        !(createdAtMsOf(before, storageOf(former)) > createdAtMsOf(before, storageOf(spec))) &&
        revisions.some(({ model }) => {
          const client = model.services.find(({ Name }) => Name === next.Name);
          const was = model.services.find((it) => storageOf(it) === storageOf(former));
          return names(client, was) && !names(client, spec);
        });
      const isRefilled = (former: ServiceSpec) =>
        services.some(
          (it) => runsOnce(it) && networkCopyOf(before, it, services)?.service === former,
        );
      const former = services.find(
        (it) =>
          isDatabase(it) &&
          it !== kept &&
          areRivals(spec, it) &&
          switches(live.spec, next, from, serverOf(draft, before, it)) &&
          hasLeft(it) &&
          !isRefilled(it) &&
          !startsOn(it.Labels).includes(oldEntryOf(storageOf(it))),
      );
      if (former && servedVersionsOf(before, server).length > 0)
        throw refusal(
          `service ${next.Name} would return to ${former.Name}, which lacks its writes to ${spec.Name}: if that is intended, confirm it with ${labelText(oldEntryOf(storageOf(former)), former)}`,
        );
    }
}
