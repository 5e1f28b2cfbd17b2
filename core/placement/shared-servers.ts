/**
 * Recognizes a single database server whose files other nodes may reach. Its lock file does not stop one on another
 * host, and two destroy each other's writes, so its replacement waits even if the service is not stateful.
 */
import { dataSourcesOf, DISPOSABLE_PATH } from "../objects/data-paths.ts";
import { fenceOf } from "../objects/lease.ts";
import { mayShareData, type Mount } from "../objects/local-data.ts";
import { hasLeft } from "../objects/node.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { stopsAfterMs, WHEN_SILENT_LABEL } from "../objects/when-silent.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { storageOf, type VolumeTask } from "../volumes/task-volumes.ts";

const SERVER =
  /postg|pgdata|mysql|maria|mongo|percona|mssql|cockroach|clickhouse|couchdb|cassandra|scylla|neo4j|^\/data\/db$/i;
const OTHER_FILES = /backup|dump|archive|conf|init|admin|^\/etc\//i;

/** Returns the storage with the server's data directory, unless its service asks for replacements beside it. */
export function serverStorageOf(view: ClusterView, task: VolumeTask): string[] {
  const { serviceId, serviceLabels, slot, spec } = task;
  if (slot !== 1 || !mayShareData(spec) || !hasDataIdentity(view)) return [];
  const { Labels = serviceLabels, Mode } = view.service(serviceId)?.spec ?? {};
  // A server that has been removed or scaled to 0 may not know it.
  const isSingle = !Mode || (Mode.Replicated?.Replicas ?? Infinity) <= 1;
  if (!isSingle || Labels[WHEN_SILENT_LABEL] === "replace") return [];
  const { Image, Env = [], Mounts: all = [] } = spec.ContainerSpec;
  const isKnown = SERVER.test(Image) || Env.some((it) => it.startsWith("PGDATA="));
  const named = isKnown ? dataSourcesOf({ spec }) : [];
  const Mounts = all.filter(
    ({ Source = "", Target = "" }: Mount) =>
      named.some((it) => `${it}/`.startsWith(`${Source}/`)) ||
      (SERVER.test(Target) && !OTHER_FILES.test(Target) && !DISPOSABLE_PATH.test(Target)),
  );
  const data = { ...task, spec: { ...spec, ContainerSpec: { ...spec.ContainerSpec, Mounts } } };
  // A host may export its local disk, and if it does not, a replacement would only start empty.
  return storageOf(view, data, { hasDirectories: false });
}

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
  const own = serverStorageOf(view, task);
  return (own[0] ? others : []).find(
    (it) =>
      it.id !== task.id &&
      mayOutlast(view, it, task) &&
      serverStorageOf(view, it).some((path) => own.includes(path)),
  );
}
