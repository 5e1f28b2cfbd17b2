/** Keeps the clients of one service from being taken to another that lacks their writes. */
import { refusal } from "../../../core/errors.ts";
import { declaredRoutes, routeName } from "../../../core/ingress/labels.ts";
import { databaseSourcesOf } from "../../../core/objects/data-paths.ts";
import { hostNamesOf, isClientOf } from "../../../core/objects/named-hosts.ts";
import {
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { isGood, STACK_LABEL, type StackRevision } from "../../../core/objects/stack.ts";
import type { Task } from "../../../core/objects/task.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import {
  imageNameOf,
  isActive,
  isDatabase,
  servicesOfStack,
  specOf,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import {
  addressesOf,
  areAlike,
  areRivals,
  changesName,
  databasesNear,
  findLostServer,
  specsNear,
  maySwitch,
  names,
  outsideHostOf,
  type Server,
  switchedSlotsOf,
  wiringOf,
} from "../../../core/placement/cut-overs.ts";
import { isSameSpec } from "../../../core/placement/task-dirty.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { mayHaveServed } from "./copied-data.ts";
import type { Draft } from "./plan-draft.ts";
import { hasCommonPath } from "../../../core/placement/foreign-twins.ts";

/** Returns the ports, routes and names through which clients reach a service. */
export const entrancesOf = (spec: ServiceSpec) => [
  ...(spec.EndpointSpec?.Ports ?? []).flatMap(({ PublishedPort, Protocol = "tcp" }) =>
    PublishedPort ? `${PublishedPort}/${Protocol}` : [],
  ),
  ...declaredRoutes(spec).routes.map(routeName),
  ...hostNamesOf(spec).map((name) => `//${name}`),
];
const hasCommonEntrance = (a: ServiceSpec, b: ServiceSpec) =>
  !new Set(entrancesOf(a)).isDisjointFrom(new Set(entrancesOf(b)));

/** Reports whether `spec` may have taken over from a service with other data, which a rollback keeps or restores. */
function maySucceed(view: ClusterView, spec: ServiceSpec, former: ServiceSpec): boolean {
  if (former.Labels?.[STACK_LABEL] !== spec.Labels?.[STACK_LABEL] || !writtenBy(former)[0])
    return false;
  const hasImage = imageNameOf(former) === imageNameOf(spec);
  if (isStateful(spec) && isStateful(former) && hasImage) return true;
  // If the rollback undoes a rename, the service that returns gets an alert.
  if (!view.serviceByName(former.Name)) return false;
  const areDatabases = isDatabase(spec) && isDatabase(former);
  return hasCommonEntrance(spec, former) || (areDatabases && areAlike(spec, former));
}

/** Reports whether a new database belongs to a new application, while the kept one's clients still name that. */
function isApart(view: ClusterView, spec: ServiceSpec, former: ServiceSpec, kept: ServiceSpec[]) {
  const live = servicesOfStack(view, spec.Labels?.[STACK_LABEL] ?? "").map((it) => it.spec);
  const isKept = (it: ServiceSpec) =>
    kept.some(
      (own) => own.Name === it.Name || (!isDatabase(own) && imageNameOf(own) === imageNameOf(it)),
    );
  const own = live.filter((it) => it !== spec && isClientOf(it, spec));
  // The new application may itself replace another.
  const takesOver = (app: ServiceSpec) =>
    kept.some((it) => hasCommonEntrance(app, it)) ||
    live.some((it) => isKept(it) && isClientOf(it, app)) ||
    kept.some((it) => !view.serviceByName(it.Name) && names(it, former));
  return (
    !own.some(takesOver) &&
    own.some((it) => !isJob(it) && names(it, spec)) &&
    own.every((it) => !isKept(it) && !isClientOf(it, former)) &&
    live.some((it) => it.Name !== former.Name && isKept(it) && names(it, former)) &&
    !hasCommonEntrance(spec, former)
  );
}

/** Returns the versions of a service that may have had clients. Scaling down deletes the tasks that show it. */
export function servedVersionsOf(view: ClusterView, service: Service): ServiceSpec[] {
  const { id, spec, lastConverged, previousSpec } = service;
  if (isJob(spec)) return [];
  if (lastConverged === undefined) return [spec];
  const ran = view.tasksByService(id).filter((it) => mayHaveServed(view, it));
  const isOwn = (task: Task) => isSameSpec(task.spec, spec.TaskTemplate);
  const task = ran.find(isOwn) ?? ran.at(-1);
  const converged = lastConverged === "none" ? undefined : (lastConverged.spec ?? previousSpec);
  const isScaledAway =
    replicasOf(spec) === 0 &&
    previousSpec &&
    isActive(previousSpec) &&
    isSameSpec(previousSpec.TaskTemplate, spec.TaskTemplate);
  const latest = isScaledAway ? spec : task && specOf(spec, task);
  return [latest, converged].flatMap((it) => it ?? []);
}

/** Finds a new service that has served on data of its own in the place of another, and that a rollback would remove. */
export function findServedSuccessor(
  view: ClusterView,
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  const kept = [...after.values()].filter((it) => !isJob(it));
  const keptData = new Set(kept.flatMap(writtenBy));
  for (const service of view.services().filter(({ spec }) => !after.has(spec.Name))) {
    const { spec } = service;
    const own = writtenBy(spec).find((it) => !keptData.has(it));
    // A service without replicas converges without a task.
    const isUnused = replicasOf(spec) === 0 && !service.previousSpec;
    const hasClients = own && !isUnused && servedVersionsOf(view, service).length > 0;
    const former =
      hasClients && kept.find((it) => maySucceed(view, spec, it) && !isApart(view, spec, it, kept));
    if (former)
      return `service ${spec.Name} already runs on ${own}, which may have later writes than the data of ${former.Name}`;
  }
  return undefined;
}

/** A client as it has run, and as the rollback restores it. */
type Client = { ran: ServiceSpec; restored: ServiceSpec };
/** Finds a database that stays, and whose port, route or client a rollback would give back to one with other data. */
export function findLeftDatabase(
  view: ClusterView,
  { stack, number }: { stack: string; number: number },
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  const specs = [...after.values()].filter(
    (it) => !isJob(it) && it.Labels?.[STACK_LABEL] === stack,
  );
  const created = specs.filter(({ Name }) => !view.serviceByName(Name));
  const all = servicesOfStack(view, stack).flatMap((service) => {
    const own = after.get(service.spec.Name);
    // A client may get its former name back.
    const versions = own ? [own] : created;
    return servedVersionsOf(view, service).flatMap((ran) =>
      versions.map((restored): Client => ({ ran, restored })),
    );
  });
  const { revisions = [] } = view.stackByName(stack) ?? {};
  const hasStayed = (it: StackRevision) => isGood(it) || it.failure?.rollbackError !== undefined;
  // The tasks of the revisions in between may be gone, even with their service.
  const undone = revisions.filter((it) => it.number > number && hasStayed(it));
  for (const ran of undone.flatMap(({ model }) => model.services).filter(isActive)) {
    const restored = after.get(ran.Name);
    if (restored) all.push({ ran, restored });
  }
  const keyOf = ({ ran, restored }: Client) =>
    [ran.Name, restored.Name, wiringOf(ran), wiringOf(restored)].join();
  const changed = all.filter(({ ran, restored }) => wiringOf(ran) !== wiringOf(restored));
  const clients = [...new Map(changed.map((it) => [keyOf(it), it])).values()];
  // The rollback may take the stack off the network of a database in another.
  const live = view.services().map(({ spec }) => spec);
  const near = [...databasesNear(stack, live), ...databasesNear(stack, [...after.values()])];
  const isConcerned = (it: ServiceSpec) =>
    it.Labels?.[STACK_LABEL] === stack ||
    all.some(({ ran, restored }) => names(ran, it) || names(restored, it));
  // The rollback may undo a rename.
  const presentOf = (next: ServiceSpec) =>
    view.serviceByName(next.Name)?.spec ??
    near.find(
      (it) => !after.has(it.Name) && writtenBy(it).some((name) => writtenBy(next).includes(name)),
    );
  const databases = [...new Set(near.flatMap(({ Name }) => after.get(Name) ?? []))]
    .filter(isConcerned)
    .map((next): Server => ({ next, present: presentOf(next) }));
  for (const { ran, restored } of clients)
    for (const server of near.filter((it) => names(ran, it) || names(restored, it))) {
      const service = view.serviceByName(server.Name);
      const hasServed = service && servedVersionsOf(view, service).length > 0;
      const former = hasServed && outsideHostOf(ran, restored, server);
      const later = outsideHostOf(restored, ran, server);
      if (former || later)
        return `service ${ran.Name} would return to ${former || server.Name}, which lacks its writes to ${former ? server.Name : later}`;
    }
  for (const { ran, restored } of clients.filter((it) => it.ran.Name === it.restored.Name))
    for (const { next } of databases) {
      const slots = switchedSlotsOf(ran, restored, next);
      if (slots)
        return `service ${ran.Name} would return to ${slots.to}, which may lack its writes to ${slots.from}`;
    }
  for (const from of databases) {
    const service = view.serviceByName(from.present?.Name ?? "");
    if (!service || servedVersionsOf(view, service).length === 0) continue;
    const { spec } = service;
    const lost = entrancesOf(spec).filter((it) => !entrancesOf(from.next).includes(it));
    const data = [...databaseSourcesOf(spec.TaskTemplate), ...writtenBy(spec)];
    // A client that names another database has not left this one.
    const users = clients.filter(
      ({ ran, restored }) =>
        names(ran, spec) ||
        !databases.some((it) => it !== from && names(ran, it.present)) ||
        databases.some((it) => changesName(ran, restored, from, it)),
    );
    for (const to of lost[0] || users[0] ? databases.filter((it) => it !== from) : []) {
      const own = data.find((it) => !writtenBy(to.next).includes(it));
      const isLeft =
        entrancesOf(to.next).some((it) => lost.includes(it)) ||
        (areRivals(spec, to.next) && users.some((it) => maySwitch(it.ran, it.restored, from, to)));
      if (own && isLeft)
        return `the clients of service ${spec.Name} could return to ${to.next.Name}, which lacks their writes in ${own}`;
    }
  }
  const around = { present: specsNear(stack, live), next: specsNear(stack, [...after.values()]) };
  for (const { ran, restored } of clients) {
    const isOwn = ran.Name === restored.Name || imageNameOf(ran) === imageNameOf(restored);
    const isReaddressed = isOwn && addressesOf(ran) !== addressesOf(restored);
    const lost = isReaddressed ? findLostServer(ran, restored, around) : undefined;
    const service = view.serviceByName(lost?.from.Name ?? "");
    if (lost && service && servedVersionsOf(view, service).length > 0)
      return `service ${ran.Name} could return to ${lost.to}, which lacks its writes to ${lost.from.Name}`;
  }
  return undefined;
}

/** Reports whether an automatic rollback leaves in place a new database, which may have had clients. */
export function outlastsWithData({ scratch, deployment, warnings }: Draft, { id, spec }: Service) {
  const { view } = scratch;
  const restored = deployment.model.services.filter((it) => !isJob(it));
  const own = writtenBy(spec).find((it) => !restored.flatMap(writtenBy).includes(it));
  const isServing = view.tasksByService(id).some(({ status }) => status.state === "running");
  if (!own || !isServing || !isDatabase(spec) || !hasDataIdentity(view)) return false;
  // One that has replaced a service, or may have, decides whether there is a rollback at all.
  const clients = servicesOfStack(view, spec.Labels?.[STACK_LABEL] ?? "").filter(
    (it) => isActive(it.spec) && it.id !== id && names(it.spec, spec),
  );
  const isBeside = (server: ServiceSpec) =>
    clients.length > 0 && clients.every((it) => names(it.spec, server));
  const isReplaced = (it: ServiceSpec) =>
    view.serviceByName(it.Name)
      ? maySucceed(view, spec, it) && !isBeside(it) && !isApart(view, spec, it, restored)
      : imageNameOf(it) === imageNameOf(spec) || hasCommonPath(it, spec);
  if (restored.some((it) => hasCommonEntrance(spec, it) || (writtenBy(it)[0] && isReplaced(it))))
    return false;
  warnings.push(
    `service ${spec.Name} is left as it is until the next deployment, because it has data in ${own}`,
  );
  return true;
}

/** @throws {ClusterError} if a canary would write to another database than its service's other tasks. */
export function refuseSplitCanary(
  { deployment, scratch, stack }: Draft,
  before: ClusterView,
): void {
  const { canaryTasks, model } = deployment;
  if (canaryTasks === undefined || !hasDataIdentity(before)) return;
  const servers = model.services
    .filter(isDatabase)
    .map((next): Server => ({ next, present: before.serviceByName(next.Name)?.spec }));
  const around = {
    present: servicesOfStack(before, stack).map(({ spec }) => spec),
    next: model.services,
  };
  const splitOf = (ran: ServiceSpec, spec: ServiceSpec) => {
    for (const from of servers) {
      const isOther = (it: Server) => it !== from && areRivals(from.next, it.next);
      const other =
        servers.find((it) => isOther(it) && maySwitch(ran, spec, from, it))?.next.Name ??
        outsideHostOf(ran, spec, from.next) ??
        outsideHostOf(spec, ran, from.next);
      if (other) return `${from.next.Name} and ${other}`;
    }
    const lost = findLostServer(spec, ran, { present: around.next, next: around.present });
    return lost && `${lost.to} and ${lost.from.Name}`;
  };
  for (const { id, spec } of servicesOfStack(scratch.view, stack)) {
    const old = before.service(id);
    if (!old || isJob(spec) || (replicasOf(spec) ?? Infinity) <= canaryTasks) continue;
    for (const ran of servedVersionsOf(before, old)) {
      const split = addressesOf(ran) !== addressesOf(spec) && splitOf(ran, spec);
      if (split)
        throw refusal(
          `the canary of service ${spec.Name} and its other tasks could write to different databases, ${split}: change the database in a deployment without --canary`,
        );
    }
  }
}
