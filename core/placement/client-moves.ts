/**
 * Remembers that a client has gone from one database to another. Revisions and services show that too, but a removal of
 * the stack or of the later database takes them along.
 */
import type { ClientMove } from "../objects/cluster.ts";
import { bareNameOf, hostNamesOf, mentionsOf } from "../objects/named-hosts.ts";
import { isJob, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { oldEntryOf, START_ON_LABEL, startsOn } from "../objects/stateful.ts";
import { hasServed, type Task } from "../objects/task.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { hasRecord, storageOf } from "./conversions.ts";
import {
  imageNameOf,
  isActive,
  isDatabase,
  servicesOfStack,
  specOf,
  writtenBy,
} from "./copy-jobs.ts";
import { areRivals, names, switches, wiringOf } from "./cut-overs.ts";
import { isOutdated, isSameSpec } from "./task-dirty.ts";

const MOVES_MAX = 200;

const rewired = new WeakMap<Service, boolean>();
const isRewired = (service: Service) =>
  rewired.getOrInsertComputed(
    service,
    ({ spec, previousSpec }) =>
      previousSpec !== undefined && !isJob(spec) && wiringOf(previousSpec) !== wiringOf(spec),
  );

const isReady = (view: ClusterView, client: Service) =>
  view.tasksByService(client.id).some((it) => hasServed(it) && !isOutdated(client, it));

const specsOf = (view: ClusterView, stack: string) =>
  servicesOfStack(view, stack).map(({ spec }) => spec);

const formerSpecsOf = (view: ClusterView, stack: string) =>
  view.stackByName(stack)?.revisions.at(-2)?.model.services ?? [];

const isDatabaseOn = (spec: ServiceSpec, storage: string) =>
  isDatabase(spec) && storageOf(spec) === storage;

const serverIn = (
  specs: readonly ServiceSpec[],
  client: ServiceSpec | undefined,
  storage: string,
) => specs.find((it) => isDatabaseOn(it, storage) && names(client, it));

/** Returns the moves that the latest updates of a stack's clients have made. */
function movesIn(view: ClusterView, stack: string, clients: readonly Service[]): ClientMove[] {
  const present = specsOf(view, stack).filter((it) => isDatabase(it) && storageOf(it) !== "");
  // The deployment may have removed the former database.
  const removed = formerSpecsOf(view, stack).filter(
    (it) => isDatabase(it) && !present.some(({ Name }) => Name === it.Name),
  );
  const servers = [...present, ...removed];
  const asIs = (it: ServiceSpec) => ({ present: it, next: it });
  return (servers[1] ? clients : []).flatMap((client) => {
    const { spec, previousSpec = spec } = client;
    const left = servers.filter(
      (it) => names(previousSpec, it) && !serverIn(present, spec, storageOf(it)),
    );
    return (left[0] && isReady(view, client) ? left : []).flatMap((from) => {
      const to = present.find(
        (it) =>
          it.Name !== spec.Name &&
          areRivals(from, it) &&
          !names(previousSpec, it) &&
          switches(previousSpec, spec, asIs(from), asIs(it)),
      );
      const own = { stack, client: spec.Name, image: imageNameOf(spec) };
      return to ? { ...own, from: storageOf(from), to: storageOf(to) } : [];
    });
  });
}

const gains = new WeakMap<Service, string[]>();
/** Returns the aliases that a database has got with its creation or latest update, other than its name in the file. */
const gainedAliasesOf = (service: Service) =>
  gains.getOrInsertComputed(service, ({ spec, previousSpec }) => {
    const had = hostNamesOf(
      previousSpec ?? { ...spec, TaskTemplate: { ...spec.TaskTemplate, Networks: [] } },
    );
    return isDatabase(spec) ? hostNamesOf(spec).filter((it) => !had.includes(it)) : [];
  });

/** Returns the moves of the clients that have followed an alias from another database to this one. */
function movesByAlias(view: ClusterView, server: Service): ClientMove[] {
  const stack = server.spec.Labels?.[STACK_LABEL];
  if (stack === undefined || !isReady(view, server)) return [];
  const [services, present] = [servicesOfStack(view, stack), specsOf(view, stack)];
  const earlier = [
    ...services.flatMap((it) => it.previousSpec ?? []),
    ...formerSpecsOf(view, stack),
  ];
  const to = storageOf(server.spec);
  return gainedAliasesOf(server).flatMap((alias) => {
    const holders = earlier.filter(
      (it) =>
        it.Name !== server.spec.Name &&
        areRivals(it, server.spec) &&
        hostNamesOf(it).includes(alias),
    );
    // `docker stack deploy --prune` leaves no trace of a service but in the records of its volumes.
    const name = `${stack}_${alias}`;
    const left = view.serviceByName(name)
      ? []
      : view.volumes().filter(({ users }) => users.some((it) => it.serviceName === name));
    const sources = new Set([...holders.map(storageOf), ...left.map((it) => it.name)]);
    return services
      .filter((it) => it !== server && !isJob(it.spec) && isReady(view, it))
      .filter(({ spec }) =>
        mentionsOf(spec, server.spec).some((it) => bareNameOf(it.host) === alias),
      )
      .flatMap(({ spec }) =>
        [...sources]
          .filter(
            (from) => !writtenBy(server.spec).includes(from) && !serverIn(present, spec, from),
          )
          .map((from) => ({ stack, client: spec.Name, image: imageNameOf(spec), from, to })),
      );
  });
}

/** Returns the action that updates `Cluster.clientMoves`. A move ends with either's data, or once it is undone. */
export function recordClientMoves(view: ClusterView): StoreAction[] {
  const { id, clientMoves: known = [] } = view.cluster() ?? {};
  if (id === undefined || !hasDataIdentity(view)) return [];
  const stacks = Map.groupBy(
    view.services().filter(isRewired),
    (it) => it.spec.Labels?.[STACK_LABEL],
  );
  const found = [...stacks].flatMap(([stack, all]) => (stack ? movesIn(view, stack, all) : []));
  for (const server of view.services())
    if (gainedAliasesOf(server)[0]) found.push(...movesByAlias(view, server));
  const isUndone = ({ stack, client, from }: ClientMove) => {
    const service = view.serviceByName(client);
    return service && serverIn(specsOf(view, stack), service.spec, from) && isReady(view, service);
  };
  const all = [...known, ...found].filter(
    (it) => hasRecord(view, it.from) && hasRecord(view, it.to) && !isUndone(it),
  );
  const byKey = new Map<string, ClientMove>();
  // The clients that have stayed are known only while the former database exists.
  const isPartial = ({ stack, from }: ClientMove) => {
    const services = servicesOfStack(view, stack).filter((it) => isActive(it.spec));
    const specs = services.map(({ spec }) => spec);
    return services.some(
      (it) => serverIn(specs, it.spec, from) && !isDatabaseOn(it.spec, from) && isReady(view, it),
    );
  };
  for (const move of all) {
    const key = `${move.client} ${move.from}`;
    const { isPartial: wasPartial } = byKey.get(key) ?? move;
    // Those that are still found come last, or they would displace each other for ever.
    byKey.delete(key);
    byKey.set(key, { ...move, ...((wasPartial ?? isPartial(move)) && { isPartial: true }) });
  }
  const clientMoves = [...byKey.values()].slice(-MOVES_MAX);
  if (isSameSpec(clientMoves, known)) return [];
  return [{ type: "update", table: "cluster", id, set: { clientMoves } }];
}

/**
 * Finds the clients that `specs`, as the stack's services, would take back to a database that they have left. `isBack`
 * says that the present specs do that too.
 */
export function findReturns(view: ClusterView, stack: string, specs: readonly ServiceSpec[]) {
  const moves = (view.cluster()?.clientMoves ?? []).filter((it) => it.stack === stack);
  return moves.flatMap(({ client: name, image, from, to }) => {
    const own = specs.filter(({ Name }) => Name === name);
    const isHeir = (it: ServiceSpec) => !isJob(it) && imageNameOf(it) === image;
    return (own[0] ? own : specs.filter(isHeir)).flatMap((client) => {
      const server = serverIn(specs, client, from);
      if (!server || startsOn(server.Labels).includes(oldEntryOf(from))) return [];
      const isBack = serverIn(specsOf(view, stack), view.serviceByName(client.Name)?.spec, from);
      const later = serverIn(specs, client, to);
      // A name that both have for a moment does not show that the client uses both.
      const usesBoth =
        later &&
        !mentionsOf(client, later).some(({ host }) =>
          hostNamesOf(server).includes(bareNameOf(host)),
        );
      return usesBoth ? [] : { client, server, from, to, isBack: isBack !== undefined };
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

/** Says why a client that `docker stack deploy` has taken back waits. Its database may yet get the later data. */
export function returnWait(view: ClusterView, client: Service, task: Pick<Task, "spec">) {
  const spec = client.mayReturn && specOf(client.spec, task);
  const found = spec && returnsWith(view, spec).find((it) => it.client === spec);
  if (!found) return undefined;
  const { server, from, to } = found;
  const entries = [...startsOn(server.Labels), oldEntryOf(from)].join();
  return {
    text: `service ${client.spec.Name} would go back to ${server.Name}, which lacks any writes to ${to}`,
    fix: `deploy a file in which it uses the database on ${to}. If the return is intended, confirm it (docker service update --label-add ${START_ON_LABEL}=${entries} ${server.Name})`,
    isTemporary: false,
  };
}

/** Reports whether the database has got all clients of another, so that it can have that one's name. */
export function hasAllClients(view: ClusterView, { spec }: Service): boolean {
  const { clientMoves = [] } = view.cluster() ?? {};
  const storage = clientMoves[0] && isDatabase(spec) ? storageOf(spec) : undefined;
  const own = clientMoves.filter(({ from, to }) => from === storage || to === storage);
  return own.length > 0 && own.every((it) => it.to === storage && !it.isPartial);
}
