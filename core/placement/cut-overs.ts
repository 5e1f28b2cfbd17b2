/** Notices that a client's settings take it from one database to another. */
import { databaseSourcesOf } from "../objects/data-paths.ts";
import { overlaps, writableMountsOf } from "../objects/local-data.ts";
import {
  bareNameOf,
  endpointsOf,
  hostNamesOf,
  isClientOf,
  settingsTextOf,
} from "../objects/named-hosts.ts";
import { isJob, replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { DEPENDS_ON_LABEL } from "../objects/start-order.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasServed, type Task } from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import { imageNameOf, isDatabase, writtenBy } from "./copy-jobs.ts";
import { isOutdated } from "./task-dirty.ts";

const NODE_ADDRESS = /^([\d.]+|host\.docker\.internal)$/;

/** A service's tasks, its name on a stack's network, or the container itself. */
const INSIDE = /^(tasks\.|127\.|0\.0\.0\.0$)|\.(localhost|[^.]*_[^.]*)$/;

const POOLER = /bouncer|pool|pgcat|odyssey|proxysql|maxscale|haproxy|(db|sql)[_-]?(proxy|router)/i;

const ADDRESS_SECRET = /^(?!.*pass).*(url|(?<![a-z])uri|dsn|conn|db|database|env)/i;
/** The command, and the variables that may hold an address in a spelling that `endpointsOf` does not know. */
const ADDRESS_SETTING =
  /^$|host|addr|(?<![a-z])(port|opt)|ur[il](?![a-z])|dsn|db|data|server|endpoint|seed|node|conn|conf|pg|postg|sql|mongo|redis/i;
const OTHER_SETTING = /((?<!(host|server|service|node)_?)name|user|dialect|driver|type)$/i;
const PATH_PART = /(?<!\/)\/(?!\/)[\w-]+/g;
const DIGEST = /-[0-9a-f]{10}$/;

/** Dashboards, queues and logs have data directories too, but take the place of no database. */
const ENGINE =
  /postg|pg|sql|maria|mongo|percona|cockroach|clickhouse|couch|cassandra|scylla|neo4j|db\b/i;

/** A database as it is and as it is to be. `present` is absent if it has yet to be created. */
export type Server = { present: ServiceSpec | undefined; next: ServiceSpec };

const dataPathsOf = ({ TaskTemplate }: ServiceSpec) =>
  writableMountsOf(TaskTemplate).flatMap(({ source, target }) =>
    databaseSourcesOf(TaskTemplate).includes(source) ? target : [],
  );

/** Reports whether two databases have the same image, or mount their data at the same path or within it. */
export const areAlike = (a: ServiceSpec, b: ServiceSpec) =>
  imageNameOf(a) === imageNameOf(b) || dataPathsOf(a).some((it) => overlaps(dataPathsOf(b), it));

/** A client can also change the kind of its database. Other stateful services may be caches or queues. */
export const areRivals = (a: ServiceSpec, b: ServiceSpec) =>
  areAlike(a, b) || (isEngine(a) && isEngine(b));

const engines = new WeakMap<ServiceSpec, boolean>();
export const isEngine = (spec: ServiceSpec) =>
  engines.getOrInsertComputed(spec, () => {
    const { Env = [] } = spec.TaskTemplate.ContainerSpec;
    const signs = [
      imageNameOf(spec),
      ...dataPathsOf(spec),
      ...Env.filter((it) => it.startsWith("PGDATA=")),
    ];
    return isDatabase(spec) && dataPathsOf(spec).length > 0 && ENGINE.test(signs.join(" "));
  });

/** Returns a client with only its command, and with each of its variables alone, by that variable's name. */
export function settingsOf(client: ServiceSpec): Map<string, ServiceSpec> {
  const { Env = [], ...rest } = client.TaskTemplate.ContainerSpec;
  const only = (ContainerSpec: Task["spec"]["ContainerSpec"]) => ({
    ...client,
    TaskTemplate: { ContainerSpec },
  });
  return new Map([
    ["", only(rest)],
    ...Env.map((it) => [it.split("=")[0] ?? "", only({ Image: rest.Image, Env: [it] })] as const),
  ]);
}

const publishes = (server: ServiceSpec | undefined, port: number | undefined) =>
  port !== undefined && server?.EndpointSpec?.Ports?.some((it) => it.PublishedPort === port);

/** A host that a client keeps, with the published port of another database, is a node under any name. */
const changesPort = (before: ServiceSpec, after: ServiceSpec, from: Server, to: Server) =>
  endpointsOf(before).some(
    ({ host, port }) =>
      publishes(from.present, port) &&
      !endpointsOf(after).some((it) => it.host === host && it.port === port) &&
      endpointsOf(after).some((it) => it.host === host && publishes(to.next, it.port)),
  );

/** Reports whether the client's settings name the server, one of its slots or containers, or its published port. */
export function names(client: ServiceSpec | undefined, server: ServiceSpec | undefined): boolean {
  const endpoints = client ? endpointsOf(client) : [];
  if (!server || endpoints.length === 0) return false;
  const own = hostNamesOf(server);
  const container = containerOf(server);
  return endpoints.some(({ host, port }) => {
    if (own.includes(bareNameOf(host))) return true;
    const [, base] = /^(.+)-\d+$/.exec(bareNameOf(host)) ?? [];
    if (base && (base === container || (isStateful(server) && own.includes(base)))) return true;
    return NODE_ADDRESS.test(host) && publishes(server, port);
  });
}

type Exchange = { lost: Set<string>; gained: Set<string> };
const exchanges = new WeakMap<ServiceSpec, WeakMap<ServiceSpec, Exchange[]>>();
const wordsOf = (setting: ServiceSpec | undefined) =>
  new Set(
    setting
      ? settingsTextOf(setting)
          .replace(PATH_PART, "")
          .split(/[^\w-]+/)
      : [],
  );

const hostsIn = (setting: ServiceSpec | undefined) =>
  new Set(setting ? endpointsOf(setting).map(({ host }) => bareNameOf(host)) : []);

/** Returns the words that differ in each setting which has lost some and gained others. */
export const exchangesOf = (before: ServiceSpec, after: ServiceSpec) =>
  exchanges.getOrInsert(before, new WeakMap()).getOrInsertComputed(after, () => {
    const next = settingsOf(after);
    return [...settingsOf(before)].flatMap(([key, setting]) => {
      const read = ADDRESS_SETTING.test(key) && !OTHER_SETTING.test(key) ? wordsOf : hostsIn;
      const [had, has] = [read(setting), read(next.get(key))];
      const [lost, gained] = [had.difference(has), has.difference(had)];
      return lost.size > 0 && gained.size > 0 ? { lost, gained } : [];
    });
  });

const containerOf = ({ Name, Labels }: ServiceSpec) => {
  const stack = Labels?.[STACK_LABEL] ?? "";
  return `${stack}-${Name.slice(stack.length + 1)}`;
};

export const isNamedIn = (words: Set<string>, server: ServiceSpec) =>
  [...hostNamesOf(server), `${containerOf(server)}-1`].some((it) => words.has(it)) ||
  (server.EndpointSpec?.Ports ?? []).some((it) => words.has(`${it.PublishedPort}`));

/** Programs spell an address in many ways, so it is enough that one setting exchanges their names or ports. */
export const changesName = (before: ServiceSpec, after: ServiceSpec, from: Server, to: Server) =>
  exchangesOf(before, after).some(
    ({ lost, gained }) =>
      from.present && isNamedIn(lost, from.present) && isNamedIn(gained, to.next),
  );

const networksOf = (spec: ServiceSpec | undefined) =>
  spec?.TaskTemplate.Networks?.map((it) => it.Target) ?? [];
export const meets = (client: ServiceSpec, server: ServiceSpec | undefined) =>
  networksOf(client).some((id) => networksOf(server).includes(id));

/** Two databases may have the same alias, each on a network of its own. */
export const changesNetwork = (before: ServiceSpec, after: ServiceSpec, from: Server, to: Server) =>
  to.present !== undefined &&
  meets(before, from.present) &&
  !meets(after, from.next) &&
  meets(after, to.next) &&
  !meets(before, to.present) &&
  names(before, from.present) &&
  names(after, to.next);

/** Returns the slots of one database that a client exchanges. Each has data of its own. */
export function switchedSlotsOf(before: ServiceSpec, after: ServiceSpec, server: ServiceSpec) {
  const slotIn = (words: Set<string>) =>
    words
      .values()
      .map((it) => /^(.+)-(\d+)$/.exec(it) ?? [])
      .find(
        ([, name = "", slot]) =>
          hostNamesOf(server).includes(name) && Number(slot) <= (replicasOf(server) || Infinity),
      )?.[2];
  for (const { lost, gained } of isStateful(server) && isEngine(server)
    ? exchangesOf(before, after)
    : []) {
    const [from, to] = [slotIn(lost), slotIn(gained)];
    if (from && to && from !== to)
      return { from: `${server.Name}.${from}`, to: `${server.Name}.${to}` };
  }
  return undefined;
}

/** Returns those of `specs` that are in the stack, or on a network of one of its services. */
export function specsNear(stack: string, specs: readonly ServiceSpec[]): ServiceSpec[] {
  const isOwn = (spec: ServiceSpec) => spec.Labels?.[STACK_LABEL] === stack;
  const networks = new Set(specs.filter(isOwn).flatMap(networksOf));
  return specs.filter((it) => isOwn(it) || networksOf(it).some((id) => networks.has(id)));
}

export const databasesNear = (stack: string, specs: readonly ServiceSpec[]) =>
  specsNear(stack, specs).filter((it) => isDatabase(it) && writtenBy(it).length > 0);

/** Reports whether a setting that names `from` is to name `to` instead, or the client as a whole is. */
export function switches(
  before: ServiceSpec,
  after: ServiceSpec,
  from: Server,
  to: Server,
): boolean {
  if ([changesPort, changesName, changesNetwork].some((it) => it(before, after, from, to)))
    return true;
  if (!names(before, from.present) || !names(after, to.next)) return false;
  if (!names(after, from.next) && !names(before, to.present)) return true;
  const next = settingsOf(after);
  return settingsOf(before)
    .entries()
    .some(
      ([key, it]) =>
        names(it, from.present) &&
        names(next.get(key), to.next) &&
        !names(next.get(key), from.next),
    );
}

/** Like `switches`, but also if the address may be in a secret. */
export function maySwitch(
  ran: ServiceSpec,
  restored: ServiceSpec,
  from: Server,
  to: Server,
): boolean {
  if (switches(ran, restored, from, to)) return true;
  if (!areAlike(from.next, to.next)) return false;
  const secretsOf = ({ TaskTemplate }: ServiceSpec) =>
    (TaskTemplate.ContainerSpec.Secrets ?? [])
      .map((it) => String(it["SecretName"]).replace(`${ran.Labels?.[STACK_LABEL]}_`, ""))
      .filter((name) => ADDRESS_SECRET.test(name.replace(DIGEST, "")));
  const isSilent = [from, to].every(
    (it) =>
      it.next.Name !== ran.Name &&
      it.next.Labels?.[STACK_LABEL] === ran.Labels?.[STACK_LABEL] &&
      !names(restored, it.next),
  );
  const [had, has] = [new Set(secretsOf(restored)), new Set(secretsOf(ran))];
  return isSilent && !had.isSubsetOf(has) && !has.isSubsetOf(had);
}

/** Returns the hosts outside the cluster that the settings name. A name without a dot is more likely misspelt. */
export const outsideHostsOf = (spec: ServiceSpec) =>
  endpointsOf(spec).flatMap(({ host }) => (host.includes(".") && !INSIDE.test(host) ? host : []));

/** Returns the host that `outside` has in a setting in which `inside` names a server with a data directory. */
export function outsideHostOf(inside: ServiceSpec, outside: ServiceSpec, server: ServiceSpec) {
  if (!names(inside, server) || !isEngine(server)) return undefined;
  const others = settingsOf(outside);
  for (const [key, setting] of settingsOf(inside)) {
    const other = names(setting, server) ? others.get(key) : undefined;
    const hosts = other && !names(other, server) ? outsideHostsOf(other) : [];
    const host = hosts.find((it) => !outsideHostsOf(setting).includes(it));
    if (host !== undefined) return host;
  }
  return undefined;
}

/** Returns the databases that a client names, also through a pooler, and those that it depends on. */
function serversOf(client: ServiceSpec, specs: readonly ServiceSpec[]) {
  const servers = specs.filter((it) => it.Name !== client.Name && isEngine(it));
  const relays = specs.filter((it) => isPooler(it) && names(client, it) && !isEngine(it));
  const named = servers.filter(
    (it) => names(client, it) || relays.some((relay) => isClientOf(relay, it)),
  );
  return { named, awaited: servers.filter((it) => isClientOf(client, it)) };
}

/** An application that calls another does not use that one's database. */
export const isPooler = (spec: ServiceSpec) => POOLER.test(`${spec.Name} ${imageNameOf(spec)}`);

/** The services around a client as they are, and as a rollback leaves them. */
export type Surroundings = { present: readonly ServiceSpec[]; next: readonly ServiceSpec[] };

/**
 * A client's former address may be a default of its program, or a file. So it is enough that it loses a database, and
 * has another place to write to.
 */
export function findLostServer(ran: ServiceSpec, restored: ServiceSpec, around: Surroundings) {
  const [had, has] = [serversOf(ran, around.present), serversOf(restored, around.next)];
  const [used, kept] = [
    had.named[0] ? had.named : had.awaited,
    has.named[0] ? has.named : has.awaited,
  ];
  const isAmong = (specs: readonly ServiceSpec[], { Name, TaskTemplate }: ServiceSpec) =>
    specs.some(
      (it) => it.Name === Name || overlaps(writtenBy(it), databaseSourcesOf(TaskTemplate)[0] ?? ""),
    );
  const from = used.find((it) => !isAmong(kept, it));
  if (!from) return undefined;
  // A client that still depends on a database of another kind has only added this one.
  const isGivenUp = (it: ServiceSpec) =>
    !isAmong(used, it) && (areAlike(from, it) || !isAmong(had.awaited, it));
  // A new dependency alone may only put the start in order.
  const mayBeDefault = (server: ServiceSpec) =>
    had.named.length > 0 &&
    server.Name !== restored.Name &&
    server.Labels?.[STACK_LABEL] === restored.Labels?.[STACK_LABEL] &&
    isEngine(server) &&
    isGivenUp(server) &&
    (!kept[0] || areAlike(from, server)) &&
    !around.next.some((it) => !isJob(it) && it !== server && names(it, server));
  const file = had.named[0] && !kept[0] ? writtenBy(restored)[0] : undefined;
  const to = (kept.find(isGivenUp) ?? around.next.find(mayBeDefault))?.Name ?? file;
  return to === undefined ? undefined : { from, to };
}

const addresses = new WeakMap<ServiceSpec, string>();
/** Returns what tells which databases a client uses. */
export const addressesOf = (spec: ServiceSpec) =>
  addresses.getOrInsertComputed(spec, () =>
    JSON.stringify([
      endpointsOf(spec),
      spec.TaskTemplate.ContainerSpec.Secrets?.map((it) => it["SecretName"]),
      spec.Labels?.[DEPENDS_ON_LABEL],
    ]),
  );

/** Like `addressesOf`, but with all that `switches` compares. */
export const wiringOf = (spec: ServiceSpec) =>
  [addressesOf(spec), settingsTextOf(spec), networksOf(spec)].join("\n");

/** Says so if a client that has been ready would return to another database with `restored`. */
export function leftDatabaseOf(view: ClusterView, service: Service, restored: ServiceSpec) {
  const isReady = (task: Task) => hasServed(task) && !isOutdated(service, task);
  const hasClients = view.tasksByService(service.id).some(isReady);
  const left = hasClients ? findSwitch(view, service.spec, restored) : undefined;
  return left && `${left.from}, and ${left.isCertain ? "" : "could "}return to ${left.to}`;
}

/** Returns the database that one version of a client uses, and the one that another would use instead. */
export function findSwitch(view: ClusterView, used: ServiceSpec, restored: ServiceSpec) {
  const stack = used.Labels?.[STACK_LABEL];
  if (stack === undefined || wiringOf(used) === wiringOf(restored)) return undefined;
  const specs = view.services().map(({ spec }) => spec);
  const servers = databasesNear(stack, specs)
    .filter((it) => it.Labels?.[STACK_LABEL] === stack || names(used, it) || names(restored, it))
    .flatMap((spec) => (spec.Name === used.Name ? [] : { present: spec, next: spec }));
  for (const { next } of servers) {
    const former = outsideHostOf(used, restored, next);
    if (former) return { from: next.Name, to: former, isCertain: true };
    const later = outsideHostOf(restored, used, next);
    if (later) return { from: later, to: next.Name, isCertain: true };
    const slots = switchedSlotsOf(used, restored, next);
    if (slots) return { ...slots, isCertain: true };
  }
  for (const from of servers) {
    const to = servers.find(
      (it) => it !== from && areRivals(from.next, it.next) && maySwitch(used, restored, from, it),
    );
    if (to) return { from: from.next.Name, to: to.next.Name, isCertain: true };
  }
  if (addressesOf(used) === addressesOf(restored)) return undefined;
  const present = specsNear(stack, specs);
  const lost = findLostServer(used, restored, { present, next: present });
  return lost && { from: lost.from.Name, to: lost.to, isCertain: false };
}
