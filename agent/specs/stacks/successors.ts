/** Keeps a rollback from taking the clients of one service back to another that has other data. */
import {
  declaredRoutes,
  hasRouteLabels,
  isRouteLabel,
  routeName,
} from "../../../core/ingress/labels.ts";
import { databaseSourcesOf } from "../../../core/objects/data-paths.ts";
import { mentionsOf } from "../../../core/objects/named-hosts.ts";
import { isJob, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { imageNameOf, isDatabase, writtenBy } from "../../../core/placement/copy-jobs.ts";
import { isSameSpec } from "../../../core/placement/task-dirty.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { mayHaveServed, pathOf } from "./copied-data.ts";
import type { Draft } from "./plan-draft.ts";
import { hasCommonPath } from "./twins.ts";

const portsOf = (spec: ServiceSpec) =>
  spec.EndpointSpec?.Ports?.flatMap((port) => port.PublishedPort || []) ?? [];

const dataPathsOf = (spec: ServiceSpec) =>
  databaseSourcesOf(spec.TaskTemplate).flatMap((source) => pathOf(spec, source) ?? []);
const areAlike = (a: ServiceSpec, b: ServiceSpec) =>
  imageNameOf(a) === imageNameOf(b) || dataPathsOf(a).some((it) => dataPathsOf(b).includes(it));

/** Reports whether a restored service may need its port or route back from `spec`. */
const hasClientsOf = (view: ClusterView, spec: ServiceSpec, restored: ServiceSpec) =>
  portsOf(restored).some((port) => portsOf(spec).includes(port)) ||
  (hasRouteLabels(spec.Labels) &&
    Object.entries(restored.Labels ?? {}).some(
      ([key, value]) =>
        isRouteLabel(key) && view.serviceByName(restored.Name)?.spec.Labels?.[key] !== value,
    ));

/** Reports whether `spec` may have taken over from a service with other data, which a rollback keeps or restores. */
function maySucceed(view: ClusterView, spec: ServiceSpec, former: ServiceSpec): boolean {
  if (former.Labels?.[STACK_LABEL] !== spec.Labels?.[STACK_LABEL] || !writtenBy(former)[0])
    return false;
  const hasImage = imageNameOf(former) === imageNameOf(spec);
  if (isStateful(spec) && isStateful(former) && hasImage) return true;
  // If the rollback undoes a rename, the service that returns gets an alert.
  if (!view.serviceByName(former.Name)) return false;
  const areDatabases = isDatabase(spec) && isDatabase(former);
  return hasClientsOf(view, spec, former) || (areDatabases && areAlike(spec, former));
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

/** Finds a database that stays, and whose port, route or client a rollback would give back to one with other data. */
export function findLeftDatabase(
  view: ClusterView,
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  const hasServedAsIs = ({ id, spec }: Service) =>
    view
      .tasksByService(id)
      .some((it) => mayHaveServed(view, it) && isSameSpec(it.spec, spec.TaskTemplate));
  const routesOf = (spec: ServiceSpec) => declaredRoutes(spec).routes.map(routeName);
  const servers = view.services().filter(({ spec }) => !isJob(spec));
  const databases = [...after.values()].filter((it) => isDatabase(it) && writtenBy(it)[0]);
  for (const live of servers.filter(({ spec }) => isDatabase(spec) && writtenBy(spec)[0])) {
    const { spec } = live;
    const next = after.get(spec.Name);
    if (!next || !view.tasksByService(live.id).some((it) => mayHaveServed(view, it))) continue;
    const lost = <T>(of: (it: ServiceSpec) => T[]) =>
      of(spec).filter((it) => !of(next).includes(it));
    const callers = servers
      .filter((it) => mentionsOf(it.spec, spec)[0] && it.id !== live.id && hasServedAsIs(it))
      .flatMap(({ spec: now }) => {
        const restored = after.get(now.Name);
        return restored && !mentionsOf(restored, next)[0] ? { now, restored } : [];
      });
    const getsCaller = (other: ServiceSpec) => {
      const present = view.serviceByName(other.Name)?.spec;
      return callers.some(
        ({ now, restored }) =>
          mentionsOf(restored, other)[0] && !(present && mentionsOf(now, present)[0]),
      );
    };
    const former = databases.find(
      (other) =>
        writtenBy(other).every((it) => !writtenBy(spec).includes(it)) &&
        (lost(portsOf).some((it) => portsOf(other).includes(it)) ||
          lost(routesOf).some((it) => routesOf(other).includes(it)) ||
          (areAlike(spec, other) && getsCaller(other))),
    );
    if (former)
      return `the clients of service ${spec.Name} would return to ${former.Name}, which lacks their writes in ${writtenBy(spec)[0]}`;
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
  if (restored.some((it) => hasClientsOf(view, spec, it) || (writtenBy(it)[0] && isReplaced(it))))
    return false;
  warnings.push(
    `service ${spec.Name} is left as it is until the next deployment, because it has data in ${own}`,
  );
  return true;
}
