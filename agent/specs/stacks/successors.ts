/** Keeps a rollback from taking the clients of one service back to another that has other data. */
import { declaredRoutes, routeName } from "../../../core/ingress/labels.ts";
import { databaseSourcesOf } from "../../../core/objects/data-paths.ts";
import { mentionsOf } from "../../../core/objects/named-hosts.ts";
import { isJob, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import {
  imageNameOf,
  isDatabase,
  servicesOfStack,
  specOf,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { lastStarted } from "../../../core/placement/data-places.ts";
import { isSameSpec } from "../../../core/placement/task-dirty.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { mayHaveServed, pathOf } from "./copied-data.ts";
import type { Draft } from "./plan-draft.ts";
import { hasCommonPath } from "./twins.ts";

/** Returns the ports and routes through which clients from outside reach a service. */
const entrancesOf = (spec: ServiceSpec) => [
  ...(spec.EndpointSpec?.Ports ?? []).flatMap(({ PublishedPort, Protocol = "tcp" }) =>
    PublishedPort ? `${PublishedPort}/${Protocol}` : [],
  ),
  ...declaredRoutes(spec).routes.map(routeName),
];
const hasCommonEntrance = (a: ServiceSpec, b: ServiceSpec) =>
  !new Set(entrancesOf(a)).isDisjointFrom(new Set(entrancesOf(b)));

const dataPathsOf = (spec: ServiceSpec) =>
  databaseSourcesOf(spec.TaskTemplate).flatMap((source) => pathOf(spec, source) ?? []);
const areAlike = (a: ServiceSpec, b: ServiceSpec) =>
  imageNameOf(a) === imageNameOf(b) || dataPathsOf(a).some((it) => dataPathsOf(b).includes(it));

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

/** Finds a new service that has served on data of its own in the place of another, and that a rollback would remove. */
export function findServedSuccessor(
  view: ClusterView,
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  const kept = [...after.values()].filter((it) => !isJob(it));
  const keptData = new Set(kept.flatMap(writtenBy));
  for (const { id, spec } of view.services()) {
    if (after.has(spec.Name) || isJob(spec)) continue;
    const own = writtenBy(spec).find((it) => !keptData.has(it));
    const hasClients = own && view.tasksByService(id).some((it) => mayHaveServed(view, it));
    const former = hasClients && kept.find((it) => maySucceed(view, spec, it));
    if (former)
      return `service ${spec.Name} already runs on ${own}, which may have later writes than the data of ${former.Name}`;
  }
  return undefined;
}

/** Returns the part of a client's settings that differs from those with which it has run. */
function changedSettings(client: ServiceSpec, ran: ServiceSpec): ServiceSpec {
  const [own, other] = [client.TaskTemplate.ContainerSpec, ran.TaskTemplate.ContainerSpec];
  const isSame = isSameSpec([own.Command, own.Args], [other.Command, other.Args]);
  const Env = (own.Env ?? []).filter((it) => !other.Env?.includes(it));
  const ContainerSpec = { ...own, Env, ...(isSame && { Command: [], Args: [] }) };
  return { ...client, TaskTemplate: { ...client.TaskTemplate, ContainerSpec } };
}

/** Finds a database that stays, and whose port, route or client a rollback would give back to one with other data. */
export function findLeftDatabase(
  view: ClusterView,
  stack: string,
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  const restored = [...after.values()].filter(
    (it) => !isJob(it) && it.Labels?.[STACK_LABEL] === stack,
  );
  const databases = restored.filter(isDatabase);
  if (databases.length < 2) return undefined;
  const created = restored.filter(({ Name }) => !view.serviceByName(Name));
  const served = servicesOfStack(view, stack).flatMap(({ id, spec }) => {
    const tasks = isJob(spec)
      ? []
      : view.tasksByService(id).filter((it) => mayHaveServed(view, it));
    const task = lastStarted(view, tasks) ?? tasks[0];
    return task ? { spec, ran: specOf(spec, task), next: after.get(spec.Name) } : [];
  });
  for (const { spec, next } of served.filter((it) => isDatabase(it.spec))) {
    if (!next) continue;
    const lost = entrancesOf(spec).filter((it) => !entrancesOf(next).includes(it));
    const callers = served
      .filter((it) => it.spec !== spec && mentionsOf(it.ran, spec)[0])
      // A client may get its former name back.
      .flatMap(({ ran, next: own }) => (own ? [own] : created).map((client) => ({ ran, client })))
      .filter(({ client }) => !mentionsOf(client, next)[0]);
    const getsCaller = (other: ServiceSpec) => {
      const present = view.serviceByName(other.Name)?.spec;
      return callers.some(({ ran, client }) => {
        const hadBoth = present && mentionsOf(ran, present)[0];
        return mentionsOf(hadBoth ? changedSettings(client, ran) : client, other)[0];
      });
    };
    const data = [...databaseSourcesOf(spec.TaskTemplate), ...writtenBy(spec)];
    for (const other of databases.filter((it) => it !== next && writtenBy(it)[0])) {
      const own = data.find((it) => !writtenBy(other).includes(it));
      const getsEntrance = entrancesOf(other).some((it) => lost.includes(it));
      if (own && (getsEntrance || (areAlike(spec, other) && getsCaller(other))))
        return `the clients of service ${spec.Name} would return to ${other.Name}, which lacks their writes in ${own}`;
    }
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
  const isReplaced = (it: ServiceSpec) =>
    view.serviceByName(it.Name)
      ? maySucceed(view, spec, it)
      : imageNameOf(it) === imageNameOf(spec) || hasCommonPath(it, spec);
  if (restored.some((it) => hasCommonEntrance(spec, it) || (writtenBy(it)[0] && isReplaced(it))))
    return false;
  warnings.push(
    `service ${spec.Name} is left as it is until the next deployment, because it has data in ${own}`,
  );
  return true;
}
