/**
 * Keeps a database from answering to a name at which a client's old tasks expect another. A plan is refused for that,
 * but Docker's commands have none.
 */
import { hostNamesOf } from "../objects/named-hosts.ts";
import { isUpdateActive, type Service, type ServiceSpec } from "../objects/service.ts";
import { ARRIVAL_MS, STACK_LABEL } from "../objects/stack.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { isReturning } from "./client-returns.ts";
import { storageOf } from "./conversions.ts";
import { isDatabase, servicesOfStack, specOf } from "./copy-jobs.ts";
import { areRivals, names, switches } from "./cut-overs.ts";
import { lastStarted } from "./data-places.ts";
import { mayStillRun, shouldRun } from "./slot.ts";
import { awaitedOf } from "./start-order.ts";
import { isOutdated } from "./task-dirty.ts";

/** Reports whether a database's task has an alias that its last one lacked, and that a client names. */
export function takesAlias(view: ClusterView, server: Service, task: Pick<Task, "spec">): boolean {
  const { spec, previousSpec, id } = server;
  if (!previousSpec || !isDatabase(spec) || !hasDataIdentity(view)) return false;
  if (hostNamesOf(spec).every((it) => hostNamesOf(previousSpec).includes(it))) return false;
  const last = lastStarted(view, view.tasksByService(id));
  return servicesOfStack(view, spec.Labels?.[STACK_LABEL] ?? "").some((client) =>
    [client.spec, client.previousSpec].some(
      (it) => last && names(it, specOf(spec, task)) && !names(it, specOf(spec, last)),
    ),
  );
}

/** Says why a database's first task on other data, or with a new alias, waits for a client that is leaving. */
export function reusedNameWait(view: ClusterView, server: Service, task: Pick<Task, "spec">) {
  const stack = isDatabase(server.spec) ? server.spec.Labels?.[STACK_LABEL] : undefined;
  if (stack === undefined || server.oneOff || !hasDataIdentity(view)) return undefined;
  const own = specOf(server.spec, task);
  const last = lastStarted(view, view.tasksByService(server.id));
  const former = last && specOf(own, last);
  const kept = former && storageOf(former) === storageOf(own) ? former : undefined;
  const hasNewName = !kept || hostNamesOf(own).some((it) => !hostNamesOf(kept).includes(it));
  if (storageOf(own) === "" || !hasNewName) return undefined;
  const others = servicesOfStack(view, stack).filter(({ id }) => id !== server.id);
  const rivals = others
    .map(({ spec }) => spec)
    .filter((it) => isDatabase(it) && areRivals(own, it));
  const sinceMs = (server.updateStatus?.startedAtMs ?? server.createdAtMs) - ARRIVAL_MS;
  for (const client of rivals[0] ? others : []) {
    const { id, spec } = client;
    const tasks = view.tasksByService(id);
    // The client may have been rolled back since.
    const tried = tasks
      .filter(({ status }) => !isTaskDead(status.state) || status.atMs >= sinceMs)
      .filter((it) => isOutdated(client, it))
      .sort((a, b) => a.createdAtMs - b.createdAtMs);
    const versions = [...new Map(tried.map((it) => [it.specVersion, it])).values()].filter(
      (it) => !isReturning(view, specOf(spec, it)),
    );
    for (const old of tasks) {
      const ran = specOf(spec, old);
      // A task that is younger than a new service has never reached anything else by that name.
      const isEarlier = last !== undefined || old.createdAtMs < server.createdAtMs;
      if (!isEarlier || !mayStillRun(view, old) || !names(ran, own) || names(ran, kept)) continue;
      const goesTo = (version: ServiceSpec, it: ServiceSpec) =>
        switches(ran, version, { present: own, next: own }, { present: it, next: it });
      // An earlier version whose tasks have only just stopped is one that the client has left on purpose.
      const later = versions.filter((it) => it.createdAtMs >= Math.min(sinceMs, old.createdAtMs));
      const meant = [spec, ...later.map((it) => specOf(spec, it))];
      const to = rivals.find((it) => meant.some((version) => goesTo(version, it)));
      if (!to) continue;
      const pause = `stop it until ${own.Name} has started (docker service scale ${spec.Name}=0)`;
      const isAwaited = awaitedOf(view, client).includes(server);
      return {
        text: `service ${spec.Name} has yet to go to ${to.Name}, and would write to ${storageOf(own)} until then, because it still uses the name of ${own.Name}`,
        fix: goesTo(spec, to)
          ? `let its update complete (shoal why ${spec.Name}), or ${pause}`
          : `it has been rolled back, so point it at ${to.Name} again, or deploy the former file. Only if it is to go on with ${storageOf(own)}, ${pause}`,
        isTemporary: !shouldRun(old) || (goesTo(spec, to) && isUpdateActive(client) && !isAwaited),
      };
    }
  }
  return undefined;
}
