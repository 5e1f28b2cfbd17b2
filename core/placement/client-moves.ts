/**
 * Remembers that a client has gone from one database to another. Revisions and services show that too, but a removal of
 * the stack or of the later database takes them along.
 */
import type { ClientMove } from "../objects/cluster.ts";
import { bareNameOf, hostNamesOf, mentionsOf } from "../objects/named-hosts.ts";
import { isJob, replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { hasServed, isTaskDead, type Task } from "../objects/task.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { hasRecord, storageOf } from "./conversions.ts";
import { imageNameOf, isDatabase, servicesOfStack, specOf, writtenBy } from "./copy-jobs.ts";
import { directoriesIn } from "./host-directories.ts";
import {
  areRivals,
  exchangesOf,
  isEngine,
  isNamedIn,
  meets,
  names,
  settingsOf,
  switches,
  wiringOf,
} from "./cut-overs.ts";
import { isOutdated, isSameSpec } from "./task-dirty.ts";

const MOVES_MAX = 200;
const NAMES_MAX = 20;
const SIDE_SETTING =
  /read|replica|standby|second|slave|old|new|next|legacy|report|archive|(^|_)ro(_|$)/i;

const rewired = new WeakMap<Service, boolean>();
const isRewired = (service: Service) =>
  rewired.getOrInsertComputed(
    service,
    ({ spec, previousSpec }) =>
      previousSpec !== undefined && !isJob(spec) && wiringOf(previousSpec) !== wiringOf(spec),
  );

/** A task that has ended may be from an earlier time with the same template. */
const isReady = (view: ClusterView, service: Service) =>
  view
    .tasksByService(service.id)
    .filter((it) => !isTaskDead(it.status.state) || it.specVersion === service.specVersion)
    .some((it) => hasServed(it) && !isOutdated(service, it));

/** The next update of a stopped client hides its move, before that can have had any effect. */
const mayHaveMoved = (view: ClusterView, client: Service) =>
  replicasOf(client.spec) === 0 || isReady(view, client);

export const specsOf = (view: ClusterView, stack: string) =>
  servicesOfStack(view, stack).map(({ spec }) => spec);

const formerSpecsOf = (view: ClusterView, stack: string) =>
  view.stackByName(stack)?.revisions.at(-2)?.model.services ?? [];

export const serverIn = (
  databases: readonly ServiceSpec[],
  client: ServiceSpec | undefined,
  storage: string,
) => databases.find((it) => storageOf(it) === storage && names(client, it));

/** A name that both databases have for a moment does not show that the client uses both. */
export const usesApart = (
  client: ServiceSpec,
  later: ServiceSpec | undefined,
  former: ServiceSpec,
) =>
  later !== undefined &&
  !mentionsOf(client, later).some(({ host }) => hostNamesOf(former).includes(bareNameOf(host)));

/** What one pass of the planner looks up more than once. */
type Lookups = ReturnType<typeof lookupsOf>;
function lookupsOf(view: ClusterView) {
  const databases = new Map<string, ServiceSpec[]>();
  const clients = new Map<string, string[]>();
  let volumes: Map<string, { name: string }[]> | undefined;
  const databasesOf = (stack: string) =>
    databases.getOrInsertComputed(stack, () =>
      specsOf(view, stack).filter((it) => isDatabase(it) && storageOf(it) !== ""),
    );
  const clientsOf = (stack: string, storage: string) =>
    clients.getOrInsertComputed(`${stack} ${storage}`, () => {
      const servers = databasesOf(stack).filter((it) => storageOf(it) === storage);
      return (servers[0] ? specsOf(view, stack) : [])
        .filter((spec) => !isJob(spec) && servers.some((it) => it !== spec && names(spec, it)))
        .map(({ Name }) => Name);
    });
  const sourcesOf = (serviceName: string) => {
    volumes ??= Map.groupBy(
      [
        ...view.volumes().flatMap(({ name, users }) => users.map((it) => ({ ...it, name }))),
        ...directoriesIn(view).map(({ service, path }) => ({ serviceName: service, name: path })),
      ],
      (it) => it.serviceName,
    );
    return volumes.get(serviceName)?.map(({ name }) => name) ?? [];
  };
  return { view, databasesOf, clientsOf, sourcesOf };
}

/** Returns the moves that the latest updates of a stack's clients have made. */
function movesIn({ view, databasesOf }: Lookups, stack: string, clients: readonly Service[]) {
  const present = databasesOf(stack);
  // The deployment may have removed the former database.
  const removed = formerSpecsOf(view, stack).filter(
    (it) => isDatabase(it) && !present.some(({ Name }) => Name === it.Name),
  );
  const servers = [...present, ...removed];
  const asIs = (it: ServiceSpec) => ({ present: it, next: it });
  return (servers[1] ? clients : []).flatMap((client) => {
    const { spec, previousSpec = spec } = client;
    // A new setting may keep the former database at hand, as for reading old rows.
    const isKept = (server: ServiceSpec) => {
      const kept = serverIn(present, spec, storageOf(server));
      const next = kept && settingsOf(spec);
      return settingsOf(previousSpec)
        .entries()
        .some(([key, it]) => names(next?.get(key), kept) && names(it, server));
    };
    // When a primary and its replica change places, only the setting for writes counts.
    const isSideMove = (from: ServiceSpec, to: ServiceSpec) =>
      names(previousSpec, to) &&
      serverIn(present, spec, storageOf(from)) !== undefined &&
      settingsOf(previousSpec)
        .entries()
        .every(([key, it]) => !names(it, from) || SIDE_SETTING.test(key));
    const left = servers.filter((it) => names(previousSpec, it) && !isKept(it));
    return (left[0] && mayHaveMoved(view, client) ? left : []).flatMap((from): ClientMove[] => {
      const to = present.find(
        (it) =>
          it.Name !== spec.Name &&
          storageOf(it) !== storageOf(from) &&
          areRivals(from, it) &&
          !isSideMove(from, it) &&
          switches(previousSpec, spec, asIs(from), asIs(it)),
      );
      const own = { stack, client: spec.Name, image: imageNameOf(spec) };
      return to ? [{ ...own, from: storageOf(from), to: storageOf(to) }] : [];
    });
  });
}

/** Like `movesIn`, for a database that `docker stack deploy --prune` has removed before the client was updated. */
function movesFromPruned(
  { view, databasesOf, sourcesOf }: Lookups,
  stack: string,
  client: Service,
) {
  const { spec, previousSpec = spec } = client;
  const present = databasesOf(stack);
  return (present[0] ? exchangesOf(previousSpec, spec) : []).flatMap(({ lost, gained }) => {
    const server = present.find(
      (it) => it.Name !== spec.Name && isEngine(it) && isNamedIn(gained, it),
    );
    const sources = (server ? [...lost] : [])
      .flatMap((word) => [word, `${stack}_${word}`])
      .filter((name) => name.startsWith(`${stack}_`) && !view.serviceByName(name))
      .filter((name) => !formerSpecsOf(view, stack).some(({ Name }) => Name === name))
      .flatMap(sourcesOf)
      .filter((it) => !present.some((own) => writtenBy(own).includes(it) && names(spec, own)));
    if (!server || !sources[0] || !mayHaveMoved(view, client)) return [];
    const own = { stack, client: spec.Name, image: imageNameOf(spec), to: storageOf(server) };
    return sources.map((from): ClientMove => ({ ...own, from }));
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
function movesByAlias({ view, databasesOf, sourcesOf }: Lookups, server: Service): ClientMove[] {
  const { spec: own } = server;
  const stack = own.Labels?.[STACK_LABEL];
  if (stack === undefined) return [];
  // A pruned service's tasks outlast it for a moment.
  const pruned = (isReady(view, server) ? [] : view.tasks())
    .filter((it) => it.serviceLabels[STACK_LABEL] === stack && !view.service(it.serviceId))
    .map((it) => specOf({ ...own, Name: it.serviceName }, it));
  const [services, to] = [servicesOfStack(view, stack), storageOf(own)];
  return gainedAliasesOf(server).flatMap((alias) => {
    const hasAlias = (it: ServiceSpec) => hostNamesOf(it).includes(alias) && areRivals(it, own);
    const revised = formerSpecsOf(view, stack).filter(hasAlias);
    const updated = [...services.flatMap((it) => it.previousSpec ?? []), ...pruned].filter(
      hasAlias,
    );
    // `docker stack deploy --prune` leaves no trace of a service but in the records of its volumes.
    const name = `${stack}_${alias}`;
    const sources = [
      ...(revised.some(({ Name }) => Name === own.Name) ? [] : revised.map(storageOf)),
      ...(view.serviceByName(name) ? [] : sourcesOf(name)),
    ];
    const uses = ({ spec }: Service) =>
      !isJob(spec) &&
      mentionsOf(spec, own).some((it) => bareNameOf(it.host) === alias) &&
      meets(spec, own);
    return ((sources[0] ?? updated[0]) ? services : [])
      .filter((it) => it !== server && uses(it) && mayHaveMoved(view, it))
      .flatMap(({ spec }) =>
        [...new Set([...sources, ...updated.filter((it) => meets(spec, it)).map(storageOf)])]
          .filter((it) => !writtenBy(own).includes(it) && !serverIn(databasesOf(stack), spec, it))
          .map((from) => ({ stack, client: spec.Name, image: imageNameOf(spec), from, to })),
      );
  });
}

/** Reports whether the client is ready on its former database again, and no longer uses the later one. */
function isUndone({ view, databasesOf }: Lookups, { stack, client, from, to }: ClientMove) {
  const service = view.serviceByName(client);
  const server = service && serverIn(databasesOf(stack), service.spec, from);
  if (!service || !server) return false;
  const later = serverIn(databasesOf(stack), service.spec, to);
  return !usesApart(service.spec, later, server) && isReady(view, service);
}

/** Returns a move that has yet to take effect as it is now, or undefined if it has been called off. */
function settle({ view, databasesOf }: Lookups, recorded: ClientMove): ClientMove | undefined {
  const { isPending: _, ...move } = recorded;
  const client = view.serviceByName(move.client);
  const { Name = "" } = serverIn(databasesOf(move.stack), client?.spec, move.to) ?? {};
  const server = view.serviceByName(Name);
  if (!client || !server) return undefined;
  // The database may be serving from a task that an update has yet to replace.
  const serves = (task: Task) =>
    hasServed(task) && serverIn([specOf(server.spec, task)], client.spec, move.to) !== undefined;
  const isDone =
    hasRecord(view, move.to) &&
    isReady(view, client) &&
    view.tasksByService(server.id).some(serves);
  return isDone ? move : { ...move, isPending: true as const };
}

const keyOf = ({ client, from }: Pick<ClientMove, "client" | "from">) => `${client} ${from}`;

/** A client whose databases only change places has left none, and a pending move would follow them for ever. */
function withoutRotations(moves: readonly ClientMove[]): ClientMove[] {
  const next = Map.groupBy(moves, keyOf);
  return moves.filter(({ client, from, to }) => {
    const reached = new Set([to]);
    for (const storage of reached)
      for (const it of next.get(keyOf({ client, from: storage })) ?? []) reached.add(it.to);
    return !reached.has(from);
  });
}

/** Returns the action that updates `Cluster.clientMoves`. A move ends with either's data, or once it is undone. */
export function recordClientMoves(view: ClusterView): StoreAction[] {
  const { id, clientMoves: known = [] } = view.cluster() ?? {};
  if (id === undefined || !hasDataIdentity(view)) return [];
  const lookups = lookupsOf(view);
  const stacks = Map.groupBy(
    view.services().filter(isRewired),
    (it) => it.spec.Labels?.[STACK_LABEL],
  );
  const found = withoutRotations([
    ...[...stacks].flatMap(([stack, all]) =>
      stack
        ? [
            ...all.flatMap((it) => movesFromPruned(lookups, stack, it)),
            ...movesIn(lookups, stack, all),
          ]
        : [],
    ),
    ...view.services().flatMap((it) => (gainedAliasesOf(it)[0] ? movesByAlias(lookups, it) : [])),
  ]);
  const byKey = new Map<string, ClientMove>();
  const latest = new Map(found.map((it) => [keyOf(it), it.to]));
  const settled = [
    ...known.map((move) => {
      const to = latest.get(keyOf({ client: move.client, from: move.to })) ?? move.to;
      if (move.isPending) return to === move.from ? undefined : settle(lookups, { ...move, to });
      // A client that still names both has gone back if it has made the opposite move.
      const back = to === move.from && settle(lookups, { ...move, from: move.to, to });
      return back && !back.isPending && !latest.has(keyOf(move)) ? undefined : move;
    }),
    ...found.map((it) => settle(lookups, it)),
  ].filter((it): it is ClientMove => it !== undefined);
  const pending = new Map(
    settled.flatMap((it) => (it.isPending && hasRecord(view, it.from) ? [[keyOf(it), it]] : [])),
  );
  for (const { via: passed = [], ...recorded } of settled.filter((it) => !it.isPending)) {
    // Any of the later databases may be deleted.
    const via = [...passed, recorded.to].filter((it) => hasRecord(view, it));
    const to = via.pop();
    if (to === undefined || !hasRecord(view, recorded.from)) continue;
    const move = { ...recorded, to, ...(via[0] && { via }) };
    if (isUndone(lookups, move)) continue;
    const { stayed } = byKey.get(keyOf(move)) ?? move;
    // Those that are still found come last, or they would displace each other for ever.
    byKey.delete(keyOf(move));
    byKey.set(keyOf(move), { ...move, ...(stayed && { stayed }) });
  }
  const done = [...byKey.values()].slice(-MOVES_MAX).map(({ stayed: had = [], ...move }) => {
    // A client with 0 replicas can follow without having been ready. Getting the former name is no such move.
    const hasFormer = lookups.databasesOf(move.stack).some((it) => storageOf(it) === move.from);
    const moved = had[0] && hasFormer ? lookups.clientsOf(move.stack, move.to) : [];
    const behind = had.filter((it) => !moved.includes(it));
    const stayed = [...new Set([...behind, ...lookups.clientsOf(move.stack, move.from)])]
      .filter((client) => !byKey.has(keyOf({ client, from: move.from })))
      .slice(0, NAMES_MAX);
    const onward = byKey.get(keyOf({ client: move.client, from: move.to }))?.to;
    const isOnward = onward !== undefined && !byKey.has(keyOf({ ...move, from: onward }));
    const via = [...new Set([...(move.via ?? []), move.to])].filter((it) => it !== onward);
    return {
      ...move,
      ...(isOnward && { to: onward, via: via.slice(-NAMES_MAX) }),
      ...(stayed[0] && { stayed }),
    };
  });
  const waiting = [...pending].flatMap(([key, it]) => (byKey.has(key) ? [] : it));
  const clientMoves = [...done, ...waiting.slice(-MOVES_MAX)];
  if (isSameSpec(clientMoves, known)) return [];
  return [{ type: "update", table: "cluster", id, set: { clientMoves } }];
}
