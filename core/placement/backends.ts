/** Judges whether a service still offers what the other services of its stack use. */
import { LISTEN_LABEL, listenMsOf } from "../objects/listen.ts";
import { localVolumeMounts, writableMountsOf } from "../objects/local-data.ts";
import { bundleOf } from "../objects/project-files.ts";
import {
  endpointsOf,
  hostNamesOf,
  isClientOf,
  mentionsOf,
  settingsTextOf,
} from "../objects/named-hosts.ts";
import { isJob, replicasOf, type Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { isStateful } from "../objects/stateful.ts";
import {
  hasFinished,
  isFixedPort,
  LISTENED_PORTS_MAX,
  SERVER_RUN_MS_MIN,
  type Task,
  type TaskSpec,
  UNIX_SOCKET,
} from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import { countsAsAttempt } from "./may-restart.ts";
import { endpointsInFiles, type FilesView, portsInFiles } from "./named-ports.ts";
import { slotsOf } from "./slot.ts";
import { isOutdated } from "./task-dirty.ts";

const OWN_HOSTS = ["localhost", "0.0.0.0", "127.0.0.1"];

type ServicesView = Pick<ClusterView, "services">;
/** Returns a service's tasks that get traffic. */
type ReadyTasks = (service: Service) => readonly Task[];

/** Returns the other services of the service's stack, without one-off commands. */
export function neighborsOf(view: ServicesView, { id, spec }: Service): Service[] {
  const stack = spec.Labels?.[STACK_LABEL];
  if (stack === undefined) return [];
  return view
    .services()
    .filter((it) => it.id !== id && !it.oneOff && it.spec.Labels?.[STACK_LABEL] === stack);
}

/** Reports whether two tasks mount the same volume or host path. */
export function sharesMount(a: TaskSpec, b: TaskSpec): boolean {
  const sourcesOf = ({ ContainerSpec: { Mounts = [], EngineOptions } }: TaskSpec) => [
    ...Mounts.map((mount) => mount["Source"]),
    ...(EngineOptions?.Binds ?? []).map((bind) => bind.split(":")[0]),
  ];
  return sourcesOf(a).some((source) => source && sourcesOf(b).includes(source));
}

export const isOnHostNetwork = (view: Pick<ClusterView, "network">, spec: TaskSpec) =>
  spec.ContainerSpec.EngineOptions?.NetworkMode === "host" ||
  spec.Networks?.some(({ Target }) => view.network(Target)?.spec.Name === "host") === true;

export const isPublic = ({ spec, routing }: Service) =>
  routing !== undefined || Boolean(spec.EndpointSpec?.Ports?.length);

/** A full list may lack some ports. */
const hasAllPorts = ({ status: { listensOn } }: Task) =>
  listensOn !== undefined && listensOn.length < LISTENED_PORTS_MAX;

const hasUdpPort = (tasks: readonly Task[], port: number) =>
  tasks.some(
    ({ status: { udpPorts = [] } }) =>
      udpPorts.includes(port) || udpPorts.length >= LISTENED_PORTS_MAX,
  );

const hasNumber = (text: string, port: number) =>
  new RegExp(`(?<![\\w.])${port}(?![\\w.])`).test(text);

export type PortChange = {
  task: Task;
  /** The TCP ports on which the previous version listened, and no up-to-date task does. */
  lost: number[];
  open: number[];
};

/** Compares the ports of the up-to-date tasks with those of their predecessors, if any port has ever been lost. */
export function portChangeOf(service: Service, readyOf: ReadyTasks): PortChange | undefined {
  const current = readyOf(service).filter((it) => hasAllPorts(it) && !isOutdated(service, it));
  const task = current.find(({ listenedBefore }) => listenedBefore);
  if (!task?.listenedBefore || listenMsOf(service.spec.Labels ?? {}) === 0) return undefined;
  // Of several replicas, only the elected one may listen.
  const open = [...new Set(current.flatMap(({ status }) => status.listensOn ?? []))];
  const lostOf = (ports: number[] = []) =>
    ports.filter((it) => it !== UNIX_SOCKET && !open.includes(it));
  if (task.listenedBefore.every(({ ports }) => lostOf(ports).length === 0)) return undefined;
  return { task, open, lost: lostOf(task.listenedBefore.at(-1)?.ports) };
}

/** Reports whether the version that gave up the port has opened another one. */
export function hasSuccessor({ task: { listenedBefore = [] }, open }: PortChange, port: number) {
  const versions = [...listenedBefore.map(({ ports }) => ports), open];
  const at = versions.findLastIndex((ports) => ports.includes(port));
  return versions[at + 1]?.some((it) => !versions[at]?.includes(it)) === true;
}

/** Returns what the server listened on when the client last changed, or nothing if they have changed together. */
function portsKnownTo(client: Service, { task }: PortChange, readyOf: ReadyTasks): number[] {
  const tasks = readyOf(client).filter((it) => !isOutdated(client, it));
  const version = Math.min(...tasks.map(({ specVersion }) => specVersion));
  if (version >= task.specVersion) return [];
  return task.listenedBefore?.findLast(({ sinceVersion }) => sinceVersion <= version)?.ports ?? [];
}

/** Finds a port that the service has given up, and a service that still appears to use it. */
export function findLeftClient(
  view: ServicesView & FilesView,
  service: Service,
  change: PortChange,
  readyOf: ReadyTasks,
): { client: Service; port: number } | undefined {
  const { spec } = service;
  const { task, open } = change;
  const isLost = (port = UNIX_SOCKET) =>
    port !== UNIX_SOCKET &&
    !open.includes(port) &&
    !hasUdpPort([task], port) &&
    task.listenedBefore?.some(({ ports }) => ports.includes(port));
  const neighbors = neighborsOf(view, service).filter((it) => replicasOf(it.spec) !== 0);
  for (const client of neighbors) {
    const { port } = mentionsOf(client.spec, spec).find((it) => isLost(it.port)) ?? {};
    if (port !== undefined) return { client, port };
  }
  const running = neighbors.filter((it) => !isJob(it.spec) && readyOf(it).length > 0);
  const inFiles = new Map(running.map((it) => [it, portsInFiles(view, it.spec, spec)]));
  const namesAny = (client: Service, ports: number[]) => {
    const own = readyOf(client).flatMap(({ status }) => status.listensOn ?? []);
    return ports.some(
      (it) =>
        inFiles.get(client)?.includes(it) ||
        mentionsOf(client.spec, spec).some(({ port }) => port === it) ||
        (it !== UNIX_SOCKET && !own.includes(it) && hasNumber(settingsTextOf(client.spec), it)),
    );
  };
  // A file may keep the old port as a default or a fallback, or for an optional feature that is now off.
  const hasAlternative = (client: Service, port: number) => {
    const beside = task.listenedBefore?.findLast(({ ports }) => ports.includes(port))?.ports ?? [];
    const gained = open.filter((it) => !beside.includes(it));
    return namesAny(client, gained.length > 0 && hasSuccessor(change, port) ? gained : open);
  };
  for (const [client, ports] of inFiles) {
    const port = ports.find((it) => isLost(it) && !hasAlternative(client, it));
    if (port !== undefined) return { client, port };
  }
  const named = [...inFiles.values()].flat();
  const leftOf = (client: Service) => {
    const known = portsKnownTo(client, change, readyOf);
    const isAllLost = known.every((it) => it === UNIX_SOCKET || isLost(it));
    // Unless a file tells, the lowest port is usually the main one, and the others serve metrics or administration.
    const port = known.find((it) => named.includes(it)) ?? known.find((it) => it !== UNIX_SOCKET);
    if (port === undefined || !isLost(port)) return undefined;
    // A port that goes without a successor, such as a debugger's, has usually had no client.
    const gained = open.filter((it) => !known.includes(it));
    if (gained.length === 0 || !(isAllLost || hasSuccessor(change, port))) return undefined;
    const knowsPort =
      mentionsOf(client.spec, spec).some((it) => it.port && open.includes(it.port)) ||
      namesAny(client, gained);
    return knowsPort ? undefined : { client, port };
  };
  // A worker often depends on the web application only to start after its migrations.
  const mayCall = (client: Service) =>
    !isPublic(service) ||
    mentionsOf(client.spec, spec).length > 0 ||
    readyOf(client).some(({ status }) => status.listensOn?.some((it) => it !== UNIX_SOCKET));
  const declared = running.filter((it) => isClientOf(it.spec, spec) && mayCall(it));
  // Proxies such as Traefik read the port from the labels.
  const labels = Object.values({ ...spec.Labels, ...spec.TaskTemplate.ContainerSpec.Labels });
  const isAnnounced = open.some((it) => it !== UNIX_SOCKET && labels.includes(`${it}`));
  if (declared.length > 0 || isPublic(service) || isAnnounced)
    return isAnnounced ? undefined : declared.map(leftOf).find(Boolean);
  const left = running.filter((it) => !isClientOf(spec, it.spec)).map(leftOf);
  return left.every(Boolean) ? left[0] : undefined;
}

/** Returns the servers that the client names only with closed ports, or with one in place of an open port. */
export function findWrongPorts(
  view: ServicesView & FilesView,
  client: Service,
  readyOf: ReadyTasks,
) {
  const { spec, previousSpec = spec } = client;
  const inFiles = endpointsInFiles(view, spec);
  const hasPort = inFiles.length > 0 || endpointsOf(spec).some(({ port }) => port !== undefined);
  return (hasPort ? neighborsOf(view, client) : []).flatMap((server) => {
    const named = mentionsOf(spec, server.spec).filter(({ port }) => port !== undefined);
    const filed = inFiles.filter(({ host }) => hostNamesOf(server.spec).includes(host));
    const all = [...named, ...filed];
    const current = all.length > 0 ? readyOf(server).filter((it) => !isOutdated(server, it)) : [];
    const open = [...new Set(current.flatMap(({ status }) => status.listensOn ?? []))];
    if (!current.every(hasAllPorts) || open.every((it) => it === UNIX_SOCKET)) return [];
    const isWrong = ({ port = 0 }) =>
      isFixedPort(port) && !open.includes(port) && !hasUdpPort(current, port);
    const before = mentionsOf(previousSpec, server.spec).flatMap(({ port }) => port ?? []);
    const filedBefore = portsInFiles(view, previousSpec, server.spec);
    const added = [
      ...filed.filter(({ port }) => !filedBefore.includes(port)),
      ...named.filter(({ port = 0 }) => !before.includes(port)),
    ];
    // A file may also name ports for other purposes, open or not, so only what has changed in it counts.
    const isReplaced =
      filedBefore.some((it) => open.includes(it) && !filed.some(({ port }) => port === it)) &&
      added.every(isWrong);
    const replacement =
      (named.every(isWrong) && before.some((it) => open.includes(it)) ? named[0] : undefined) ??
      (isReplaced ? added[0] : undefined);
    const used = named.length > 0 ? named : filed;
    const wrong = replacement ?? (used.every(isWrong) ? used[0] : undefined);
    if (!wrong) return [];
    return {
      text: `names ${wrong.host}:${wrong.port}, but ${server.spec.Name} listens on TCP ${openPortsText(open)}`,
      /** False if it may be a setting that is not used. */
      hasWorked: replacement !== undefined,
    };
  });
}

/** Reports whether the service listens on a Unix socket, and all its clients have changed to reach it there. */
export function hasMovedToSocket(
  view: ServicesView,
  service: Service,
  readyOf: ReadyTasks,
): boolean {
  const change = portChangeOf(service, readyOf);
  if (!change?.open.includes(UNIX_SOCKET)) return false;
  const shares = ({ spec }: Service) => sharesMount(spec.TaskTemplate, service.spec.TaskTemplate);
  const clients = neighborsOf(view, service).filter(
    (it) => !isJob(it.spec) && (isClientOf(it.spec, service.spec) || shares(it)),
  );
  const hasFollowed = (client: Service) =>
    shares(client) && portsKnownTo(client, change, readyOf).every((it) => change.open.includes(it));
  return clients.length > 0 && clients.every(hasFollowed);
}

export function openPortsText(open: readonly number[]): string {
  const ports = open.filter((it) => it !== UNIX_SOCKET);
  if (ports.length > 0) return `port ${ports.join(", ")}`;
  return open.length > 0 ? "a Unix socket" : "no port";
}

/** Explains why a service whose tasks have exited with 0 was meant to keep running, as a database that detaches was. */
export function whyStillNeeded(view: ServicesView, service: Service) {
  const { spec } = service;
  if (isJob(spec) || listenMsOf(spec.Labels ?? {}) === 0) return undefined;
  const neighbors = neighborsOf(view, service).filter((it) => replicasOf(it.spec) !== 0);
  // A one-off service works on something that others use: their volume, or a database. Its own volumes
  // usually hold the project's scripts, or come with its image.
  const { ContainerSpec } = spec.TaskTemplate;
  const withFiles = (ContainerSpec.Mounts ?? []).filter(bundleOf).map((it) => it["Source"]);
  const keepsOwnData =
    localVolumeMounts(spec.TaskTemplate).some(
      ({ name, isWritable, imagePath }) => isWritable && !imagePath && !withFiles.includes(name),
    ) &&
    endpointsOf(spec).every(({ host }) => [...OWN_HOSTS, ...hostNamesOf(spec)].includes(host)) &&
    !neighbors.some(
      (it) => sharesMount(it.spec.TaskTemplate, spec.TaskTemplate) || isClientOf(spec, it.spec),
    );
  const client =
    neighbors.find((it) => mentionsOf(it.spec, spec).length > 0) ??
    neighbors.find((it) => keepsOwnData && isClientOf(it.spec, spec));
  return (
    client && {
      text: `it has exited with code 0, although ${client.spec.Name} needs it`,
      remedy: `run the server in the foreground, or set ${LISTEN_LABEL}=none if it is meant to finish`,
    }
  );
}

/** Returns a task that has failed just before its slot's last one, of the same version, exited with 0. */
export function failedBeforeExit(tasks: readonly Task[]): Task | undefined {
  return slotsOf(tasks)
    .map((slot) => slot.tasks.slice(-2))
    .find(
      ([failed, last]) =>
        last?.status.state === "complete" &&
        failed?.status.state === "failed" &&
        failed.specVersion === last.specVersion &&
        countsAsAttempt(failed) &&
        !failed.status.hasNotRun,
    )?.[0];
}

/** Explains why a service that has failed and then exited with 0 is a worker, and not a retried one-off service. */
export function whyNoRetry(view: ServicesView, service: Service, tasks: readonly Task[]) {
  const { Labels = {}, TaskTemplate } = service.spec;
  if (isJob(service.spec) || !Labels[STACK_LABEL] || listenMsOf(Labels) === 0) return undefined;
  const failed = failedBeforeExit(tasks);
  if (!failed) return undefined;
  const earlier = tasks.filter((it) => it.specVersion < failed.specVersion);
  // An update has to stop a worker, but a one-off service only if that hangs.
  const hasKeptRunning =
    earlier.some(({ status }) => status.state === "shutdown" && status.wasReady) &&
    !earlier.some(hasFinished);
  // A one-off service works on a volume or a server, and may fail until that is ready.
  const { Secrets = [], Configs = [] } = TaskTemplate.ContainerSpec;
  const hasWork =
    Secrets.length + Configs.length > 0 ||
    endpointsOf(service.spec).length + dependenciesOf(Labels).length > 0 ||
    [service, ...neighborsOf(view, service)].some(
      ({ spec }) => isStateful(spec) || writableMountsOf(spec.TaskTemplate).length > 0,
    );
  const hasWorked = ({ specVersion, status, startAfterMs, createdAtMs }: Task) =>
    specVersion === failed.specVersion &&
    status.state === "complete" &&
    (status.ranMs ?? status.atMs - (startAfterMs ?? createdAtMs)) >= SERVER_RUN_MS_MIN;
  if (hasWork && (!hasKeptRunning || tasks.some(hasWorked))) return undefined;
  return {
    text: `a task has failed (${failed.status.err}), and the next one has exited with code 0`,
    remedy: `see the service's log. If it is meant to finish, set ${LISTEN_LABEL}=none or make it a job`,
  };
}
