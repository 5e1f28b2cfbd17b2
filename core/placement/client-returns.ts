/** Keeps a client from returning to a database that it has left. client-moves.ts keeps the record. */
import { isJob, isUpdateActive, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { oldEntryOf, START_ON_LABEL, startsOn } from "../objects/stateful.ts";
import { type Task } from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import { storageOf } from "./conversions.ts";
import { imageNameOf, isDatabase, specOf } from "./copy-jobs.ts";
import { isSameSpec } from "./task-dirty.ts";

import { serverIn, specsOf, usesApart } from "./client-moves.ts";

/**
 * Finds the clients that `specs`, as the stack's services, would take back to a database that they have left. `isBack`
 * says that the present specs do that too.
 */
export function findReturns(view: ClusterView, stack: string, specs: readonly ServiceSpec[]) {
  const moves = (view.cluster()?.clientMoves ?? []).filter(
    (it) => it.stack === stack && !it.isPending,
  );
  if (moves.length === 0) return [];
  const [present, next] = [specsOf(view, stack).filter(isDatabase), specs.filter(isDatabase)];
  const byName = new Map(specs.map((it) => [it.Name, it]));
  return moves.flatMap(({ client: name, image, from, to, stayed = [] }) => {
    const own = byName.get(name);
    const isHeir = (it: ServiceSpec) =>
      !isJob(it) && imageNameOf(it) === image && !stayed.includes(it.Name);
    return (own ? [own] : specs.filter(isHeir)).flatMap((client) => {
      const server = serverIn(next, client, from);
      if (!server || startsOn(server.Labels).includes(oldEntryOf(from))) return [];
      if (usesApart(client, serverIn(next, client, to), server)) return [];
      const live = view.serviceByName(client.Name)?.spec;
      const used = serverIn(present, live, from);
      const isBack = live && used && !usesApart(live, serverIn(present, live, to), used);
      return { client, server, from, to, isBack: isBack === true };
    });
  });
}

/** Finds the returns in which a service would have a part if it got this spec. */
export function returnsWith(view: ClusterView, spec: ServiceSpec) {
  const stack = view.cluster()?.clientMoves?.[0] && spec.Labels?.[STACK_LABEL];
  if (stack === undefined) return [];
  const others = specsOf(view, stack).filter(({ Name }) => Name !== spec.Name);
  return findReturns(view, stack, [...others, spec]).filter(
    ({ client, server }) => client === spec || server === spec,
  );
}

export const isReturning = (view: ClusterView, client: ServiceSpec) =>
  returnsWith(view, client).some((it) => it.client === client);

/** Says why a client that `docker stack deploy` has taken back waits. Its database may yet get the later data. */
export function returnWait(view: ClusterView, client: Service, task: Pick<Task, "spec">) {
  if (!view.cluster()?.clientMoves?.[0]) return undefined;
  // The update that takes the client on again reaches one slot at a time.
  const isReplaced =
    !isSameSpec(task.spec, client.spec.TaskTemplate) && !isReturning(view, client.spec);
  const spec = (client.mayReturn ?? isReplaced) ? specOf(client.spec, task) : undefined;
  const found = spec && returnsWith(view, spec).find((it) => it.client === spec);
  if (!found) return undefined;
  const { server, from, to } = found;
  const entries = [...startsOn(server.Labels), oldEntryOf(from)].join();
  return {
    text: `service ${client.spec.Name} would go back to ${server.Name}, which lacks any writes to ${to}`,
    fix: `deploy a file in which it uses the database on ${to}. If the return is intended, confirm it (docker service update --label-add ${START_ON_LABEL}=${entries} ${server.Name})`,
    isTemporary: isReplaced && isUpdateActive(client),
  };
}

/** Reports whether the database has got all clients of another, so that it can have that one's name. */
export function hasAllClients(view: ClusterView, { spec }: Service): boolean {
  const { clientMoves = [] } = view.cluster() ?? {};
  const storage = clientMoves[0] && isDatabase(spec) ? storageOf(spec) : undefined;
  const own = clientMoves.filter(
    (it) => !it.isPending && (it.from === storage || it.to === storage),
  );
  return own.length > 0 && own.every((it) => it.to === storage && !it.stayed);
}
