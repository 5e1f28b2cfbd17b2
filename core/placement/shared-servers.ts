/**
 * Recognizes a single database server whose files other nodes may reach. Its lock file does not stop one on another
 * host, and two destroy each other's writes, so its replacement waits even if the service is not stateful.
 */
import { dataSourcesOf, DISPOSABLE_PATH } from "../objects/data-paths.ts";
import { engineOutageOf } from "../objects/engine-outage.ts";
import { fenceOf } from "../objects/lease.ts";
import {
  hasMounts,
  type Mount,
  mountsOf,
  plainPath,
  remoteVolumeMounts,
} from "../objects/local-data.ts";
import { hasLeft, type NodeObject } from "../objects/node.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { stopsAfterMs, WHEN_SILENT_LABEL } from "../objects/when-silent.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { storageOf, type VolumeTask, volumesOf } from "../volumes/task-volumes.ts";

const SERVER =
  /postg|pgdata|mysql|maria|mongo|percona|mssql|cockroach|clickhouse|couchdb|cassandra|scylla|neo4j|pgsql|influx|arango|redis|valkey|^\/data\/db$/i;
const KEY_VALUE = /redis|valkey|keydb/i;
const KEEPS_IN_DATA =
  /^(?!.*(commander|exporter|insight|[-_]workers?|\/riotx?)([:@][^/]*)?$).*(redis|valkey|keydb|neo4j)/i;
const OTHER_FILES = /backup|dump|archive|conf|init|admin|^\/etc\//i;

const DATA_TARGET =
  /^\/(pgdata|data\/db|cockroach\/cockroach-data|(var\/(lib|opt)|bitnami|opt)\/(postgresql|pgsql|mysql|mariadb(-galera)?|mongo(db(-sharded)?)?|mssql|clickhouse|couchdb|cassandra|scylla|influxdb\d?|neo4j|arangodb3|redis|valkey)(\/data(\/pgdata)?|\/\d+(\/(docker|main|data))?)?)$/;

const withMounts = (task: VolumeTask, isKept: (mount: Mount) => boolean): VolumeTask => {
  const { EngineOptions: _binds, ...kept } = task.spec.ContainerSpec;
  const Mounts = mountsOf(task.spec).filter(isKept);
  return { ...task, spec: { ...task.spec, ContainerSpec: { ...kept, Mounts } } };
};

/** Leaves out the host directories that the task's node has not reported as remote. */
export function withSharedMounts(task: Task): VolumeTask {
  const { remoteTargets = [], state } = task.status;
  const isRemote = ({ Target = "" }: Mount) => remoteTargets.includes(plainPath(Target));
  // That report comes only once the task runs, and a node that is cut off starts it all the same.
  const isUnknown = task.desiredState !== "ready" && !taskStateAtLeast(state, "running");
  const unknown = isUnknown && hasMounts(task.spec) ? dataMountsOf(task) : [];
  const shared = withMounts(
    task,
    (it) =>
      it.Type === "volume" || isRemote(it) || unknown.some(({ Target }) => Target === it.Target),
  );
  // Only the node knows the options of an external volume, so its name has to stand for its storage.
  const Mounts = mountsOf(shared.spec).map((it) =>
    it.Type === "volume" && !it.VolumeOptions?.DriverConfig?.Options && isRemote(it)
      ? { ...it, VolumeOptions: { DriverConfig: { Name: "external" } } }
      : it,
  );
  return {
    ...shared,
    spec: { ...shared.spec, ContainerSpec: { ...shared.spec.ContainerSpec, Mounts } },
  };
}

/** Reports whether the service runs one task, and has not asked for replacements beside it. */
export function isSolitary(view: ClusterView, { serviceId, serviceLabels, slot }: VolumeTask) {
  const { Labels = serviceLabels, Mode } = view.service(serviceId)?.spec ?? {};
  // One that has been removed or scaled to 0 may not know it.
  const isSingle = !Mode || (Mode.Replicated?.Replicas ?? Infinity) <= 1;
  return slot === 1 && isSingle && Labels[WHEN_SILENT_LABEL] !== "replace" && hasDataIdentity(view);
}

/** Returns the task with only the mounts that have a database server's files. */
export function withServerMounts(task: VolumeTask): VolumeTask {
  const { spec } = task;
  const { Image, Env = [] } = spec.ContainerSpec;
  const isKnown = SERVER.test(Image) || Env.some((it) => it.startsWith("PGDATA="));
  const named = isKnown ? dataSourcesOf({ spec }) : [];
  return withMounts(
    task,
    ({ Source = "", Target = "" }) =>
      named.some((it) => `${it}/`.startsWith(`${Source}/`)) ||
      (Target === "/data" && KEY_VALUE.test(Image)) ||
      (SERVER.test(Target) && !OTHER_FILES.test(Target) && !DISPOSABLE_PATH.test(Target)),
  );
}

/** Like `withServerMounts`, but only those that surely have the data, and not its settings or plugins. */
export function dataMountsOf(task: VolumeTask): Mount[] {
  const { spec } = withServerMounts(task);
  const named = dataSourcesOf({ spec });
  const isInData = KEEPS_IN_DATA.test(spec.ContainerSpec.Image);
  return mountsOf(task.spec).filter(({ Source = "", Target = "" }) =>
    named[0]
      ? named.includes(Source)
      : DATA_TARGET.test(plainPath(Target)) || (isInData && plainPath(Target) === "/data"),
  );
}

/**
 * Returns the storage with a single server's files. That includes a `device` on a local disk: its host may export it,
 * and if it does not, a replacement would only start empty.
 */
export const serverStorageOf = (view: ClusterView, task: VolumeTask): string[] =>
  hasMounts(task.spec) && isSolitary(view, task) ? storageOf(view, withServerMounts(task)) : [];

/** Returns the storage that a new server may get for its files. Any volume may be on a share. */
export function claimsOf(view: ClusterView, task: VolumeTask): string[] {
  const server = withServerMounts(task);
  return [...storageOf(view, server), ...volumesOf(server).map(({ name }) => name)];
}

/** Reports whether the task is a server whose files are on network storage, as far as its own node can tell. */
export function isRemoteServer(task: VolumeTask, remoteTargets: readonly string[] = []): boolean {
  // Without constraints, no other node replaces a global task.
  const isSingle = task.slot === 1 || (task.slot === 0 && task.spec.Placement?.Constraints?.[0]);
  if (!isSingle || task.jobIteration !== undefined) return false;
  if (task.serviceLabels[WHEN_SILENT_LABEL] === "replace") return false;
  const { spec } = withServerMounts(task);
  return (
    remoteVolumeMounts(spec).length > 0 ||
    mountsOf(spec).some(({ Target = "" }) => remoteTargets.includes(plainPath(Target)))
  );
}

export const cannotStop = (node: NodeObject | undefined) =>
  node?.status.state === "down" || engineOutageOf(node) !== undefined;

/** Reports whether `former` may be running when `next` starts. A label that is added later does not reach its node. */
export function mayOutlast(view: ClusterView, former: Task, next: VolumeTask): boolean {
  const { state } = former.status;
  const node = view.node(former.nodeId ?? "");
  if (!node || hasLeft(node) || !taskStateAtLeast(state, "assigned") || isTaskDead(state))
    return false;
  const isStopping = fenceOf(former) === "held" || stopsAfterMs(former.serviceLabels) !== undefined;
  const isAwaited = isStopping && stopsAfterMs(next.serviceLabels) !== undefined;
  return fenceOf(former) !== "expired" && !isAwaited;
}

/** Returns the one of `others` that may still be such a server on the task's storage. */
export function findFormerServer(view: ClusterView, task: Task, others: readonly Task[]) {
  const own =
    others[0] && hasMounts(task.spec) && isSolitary(view, task) ? claimsOf(view, task) : [];
  return (own[0] ? others : []).find(
    (it) =>
      it.id !== task.id &&
      mayOutlast(view, it, task) &&
      serverStorageOf(view, withSharedMounts(it)).some((path) => own.includes(path)),
  );
}
