/** Keeps the replicas of a database server off one data directory, whose lock file does not work across containers. */
import { refusal } from "../../../core/errors.ts";
import { namedDataPaths } from "../../../core/objects/data-paths.ts";
import { type Mount, plainPath, remoteVolumeMounts } from "../../../core/objects/local-data.ts";
import { replicasOf, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { WHEN_SILENT_LABEL } from "../../../core/objects/when-silent.ts";
import { dataMountsOf } from "../../../core/placement/shared-servers.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nextTaskOf } from "../../../core/volumes/task-volumes.ts";

const MYSQL_SERVER =
  /^\S*(mysql|maria|percona)|\b(mysqld|mariadbd)\b|\b(MYSQL|MARIADB)_(ROOT|ALLOW|RANDOM)/;

/** Returns the mount with the data directory, if the service has several replicas and they all name the same. */
export function commonDataOf(spec: ServiceSpec): Mount | undefined {
  if ((replicasOf(spec) ?? 0) <= 1) return undefined;
  const { Image, Env = [], Command = [], Args = [] } = spec.TaskTemplate.ContainerSpec;
  const settings = [...Env, ...Command, ...Args].map((it) => it.replaceAll(/{{\s+/g, "{{"));
  // Clients mount the directory of the host's MySQL for its socket.
  const isClient = ({ Type, Target = "" }: Mount) =>
    Type === "bind" &&
    plainPath(Target) === "/var/lib/mysql" &&
    !MYSQL_SERVER.test([Image, ...settings].join(" "));
  return dataMountsOf(nextTaskOf({ id: "", spec }, 1)).find(
    (it) =>
      it.Source &&
      !isClient(it) &&
      !it.ReadOnly &&
      ![it.Source, it.VolumeOptions?.Subpath, ...namedDataPaths(settings)]
        .join()
        .includes(".Task."),
  );
}

/** @throws {ClusterError} if the change lets two servers reach one data directory. */
export function refuseSecondServer(view: ClusterView, spec: ServiceSpec, before?: Service): void {
  if (!hasDataIdentity(view) || spec.Labels?.[WHEN_SILENT_LABEL] === "replace") return;
  const reported = view
    .tasksByService(before?.id ?? "")
    .flatMap(({ status }) => status.remoteTargets ?? []);
  const meetingOf = (it: ServiceSpec) => {
    const { Source = "", Target = "", VolumeOptions } = commonDataOf(it) ?? {};
    const isRemote =
      !JSON.stringify([Source, VolumeOptions]).includes(".Node.") &&
      (remoteVolumeMounts(it.TaskTemplate).some(({ name }) => name === Source) ||
        reported.includes(plainPath(Target)));
    const pins = Array.from({ length: Source ? (replicasOf(it) ?? 0) : 0 }, (_, at) =>
      isStateful(it) ? before?.slots?.[at + 1]?.nodeId : undefined,
    );
    const arePinnedApart = new Set(pins.filter(Boolean)).size === pins.length;
    const isApart = !isRemote && (it.TaskTemplate.Placement?.MaxReplicas === 1 || arePinnedApart);
    return Source && !isApart ? { Source, isRemote } : undefined;
  };
  const meeting = meetingOf(spec);
  // A service that an earlier release has accepted can still be updated.
  if (!meeting || (before && meetingOf(before.spec)?.Source === meeting.Source)) return;
  const apart = meeting.isRemote
    ? ""
    : ". If it is on each node's own disk, you can instead set max_replicas_per_node: 1";
  const beside = isStateful(spec)
    ? ""
    : `. If they are only clients, mount it read-only. If they can share it, give the service the label ${WHEN_SILENT_LABEL}=replace`;
  throw refusal(
    `service ${spec.Name} would run ${replicasOf(spec)} database servers, and those that reach the same ${meeting.Source} destroy each other's writes: run one replica, or put {{.Task.Slot}} in that name${apart}${beside}`,
  );
}
