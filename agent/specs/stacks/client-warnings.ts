/** Says what a deployment may break, or leave broken, without its supervision noticing. */
import { isMissingPage } from "../../../core/ingress/ports.ts";
import { hasRouteLabels } from "../../../core/ingress/labels.ts";
import { listenMsOf } from "../../../core/objects/listen.ts";
import { type FormerVip, isJob, replicasOf, type Service } from "../../../core/objects/service.ts";
import type { Stack } from "../../../core/objects/stack.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { isTaskAlive, type Task } from "../../../core/objects/task.ts";
import {
  failedBeforeExit,
  findWrongPorts,
  openPortsText,
  portChangeOf,
} from "../../../core/placement/backends.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import type { FilesView } from "../../../core/placement/named-ports.ts";
import { isInRange, targetNameOf } from "../../../core/placement/port-history.ts";
import { isReady, probedRoutesOf, type RouteView } from "../../../core/placement/route-health.ts";
import { hasSameTasks, isOutdated } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { hasRecycled, isPeriodic } from "../repeated-exits.ts";
import type { Draft } from "./plan-draft.ts";

/** Warns about the addresses that the stack's services lose. `view` is the state before the plan. */
export function clientWarnings({ changes, scratch, deployment }: Draft, view: ClusterView) {
  const after = servicesOfStack(scratch.view, deployment.name);
  const hasNeighbors = deployment.model.keepsReplicas && deployment.model.services.length > 1;
  const changed = new Set(changes.flatMap((it) => (it.action === "keep" ? [] : it.name)));
  const unbalanced = (hasNeighbors ? after : []).filter(
    ({ spec }) => changed.has(spec.Name) && spec.EndpointSpec?.Mode === "dnsrr" && !isJob(spec),
  );
  return unbalanced.flatMap((it) => addressWarnings(view.service(it.id), it));
}

function addressWarnings(before: Service | undefined, { spec }: Service): string[] {
  const advice = "restart the programs that resolve its name only once, such as nginx";
  const mayChange = spec.Mode.Global || spec.UpdateConfig?.Order === "start-first";
  if (!before)
    return isStateful(spec)
      ? []
      : [
          `service ${spec.Name} has no virtual IP, and a task gets another address when ${mayChange ? "it is replaced" : "its node fails or is drained"}: ${advice}, after that`,
        ];
  const isReplaced = mayChange && !isStateful(spec) && !hasSameTasks(before.spec, spec);
  const isShrunk = (replicasOf(spec) ?? 0) < (replicasOf(before.spec) ?? 0);
  return before.endpoint?.mode === "dnsrr" && (isReplaced || isShrunk)
    ? [`service ${spec.Name} has no virtual IP, and gives up its tasks' addresses: ${advice}`]
    : [];
}

/** Returns the stack's services that can fail their requests unnoticed, because nothing sends them any. */
export function uncheckedServices({ deployment, scratch: { view } }: Draft): string[] {
  return deployment.model.services.flatMap((spec) => {
    const { Test = [] } = spec.TaskTemplate.ContainerSpec.Healthcheck ?? {};
    const tasks = view.tasksByService(view.serviceByName(spec.Name)?.id ?? "");
    const hasCheck =
      Test.length > 0 ? Test[0] !== "NONE" : tasks.some((it) => it.status.checkedFor !== undefined);
    return hasCheck || isJob(spec) || hasRouteLabels(spec.Labels) ? [] : spec.Name;
  });
}

/** Reports whether the service's tasks run without a sign that they have booted: no check, port or completed run. */
export function isUnprovenWorker(view: RouteView, service: Service): boolean {
  if (isJob(service.spec) || isPeriodic(service)) return false;
  const current = view.tasksByService(service.id).filter((it) => !isOutdated(service, it));
  const ready = current.filter((it) => isReady(view, it));
  const isSilent = ({ status }: Task) =>
    status.checkedFor === undefined && status.listensOn?.length === 0 && !status.udpPorts?.length;
  return ready.length > 0 && ready.every(isSilent) && !current.some(hasRecycled);
}

/** Nothing else tells a worker that has given up from a one-off service whose retry has succeeded. */
export function retryWarnings(view: RouteView, { id, spec }: Service, { revisions }: Stack) {
  const failed = isJob(spec) ? undefined : failedBeforeExit(view.tasksByService(id));
  const isNews = failed && failed.createdAtMs >= (revisions.at(-1)?.atMs ?? 0);
  if (!isNews || listenMsOf(spec.Labels ?? {}) === 0) return [];
  return [
    `has failed (${failed.status.err}) and then exited with code 0, which counts as completed: if it should keep running, see its log and set "restart: always"`,
  ];
}

/** Names the services whose virtual IP has changed since a task of the client started. */
export function staleVipWarnings(
  view: Pick<ClusterView, "services" | "tasksByService">,
  client: Service,
): string[] {
  const mayHaveResolved = ({ networkId, lostAtMs }: FormerVip) =>
    view
      .tasksByService(client.id)
      .some(
        (task) =>
          isTaskAlive(task) &&
          task.createdAtMs < lostAtMs &&
          task.networks?.some((it) => it.networkId === networkId),
      );
  return view
    .services()
    .filter(({ id, endpoint }) =>
      endpoint?.formerVips?.some(
        (former) =>
          id !== client.id &&
          endpoint.virtualIps.some((it) => it.networkId === former.networkId) &&
          mayHaveResolved(former),
      ),
    )
    .map(
      ({ spec }) =>
        `may still use the former virtual IP of ${spec.Name}, which was no longer free: if it resolves names only once, as nginx does, run docker service update --force ${client.spec.Name}`,
    );
}

/** Describes the closed ports and server errors of a service that is up, which only its users can judge. */
export function portWarnings(
  view: RouteView & FilesView & Pick<ClusterView, "services">,
  service: Service,
  { revisions }: Stack,
): string[] {
  const readyOf = ({ id }: Service) => view.tasksByService(id).filter((it) => isReady(view, it));
  const seen = readyOf(service).flatMap(({ status }) => status.portsSeen ?? []);
  const names = (service.spec.EndpointSpec?.Ports ?? []).map(targetNameOf);
  const isClosed = (name: string) =>
    name.endsWith("/tcp") &&
    !isInRange(names, name) &&
    !seen.some(({ port, isOpen }) => isOpen && port === name);
  // A node reads only the first ports of a long list.
  const closed = seen.length > 0 && names.length <= 16 ? [...new Set(names)].filter(isClosed) : [];
  const { lost = [], open = [], task } = portChangeOf(service, readyOf) ?? {};
  const { atMs = 0, repeats } = revisions.at(-1) ?? {};
  // No client relies on the ports of a revision that has failed and is undone.
  const isBack = task?.listenedBefore?.at(-2)?.ports.every((it) => open.includes(it));
  const isUndone = (repeats !== undefined || isBack) && revisions.at(-2)?.outcome === "failed";
  const isNews =
    lost.length > 0 && !isUndone && task?.runningAtMs !== undefined && task.createdAtMs >= atMs;
  return [
    ...closed.map(
      (name) => `does not listen on port ${Number.parseInt(name, 10)} so far, which is published`,
    ),
    ...probedRoutesOf(view, service).flatMap(({ route, status }) =>
      status && !isMissingPage(status)
        ? `passes its health check, but answers GET ${route} with status ${status}`
        : [],
    ),
    ...findWrongPorts(view, service, readyOf).map(({ text }) => text),
    ...(isNews ? [`listens on ${openPortsText(open)}, and no longer on ${lost.join(", ")}`] : []),
  ];
}
