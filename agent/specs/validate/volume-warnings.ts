/** Warns if the tasks of a new or updated service would miss their data, or share it with a second writer. */
import { waitsForHost } from "../../../core/placement/host-shutdown.ts";
import { findContest } from "../../../core/placement/contest.ts";
import { dataElsewhere } from "../../../core/placement/volume-obstacles.ts";
import { matchesConstraints } from "../../../core/placement/constraint.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { backupWarnings } from "../../../core/backups/mounts.ts";
import { isNamedAfterSlot } from "../../../core/volumes/task-volumes.ts";
import {
  remoteVolumeMounts,
  localVolumeMounts,
  writtenDataOf,
} from "../../../core/objects/local-data.ts";
import { replicasOf, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { isStateful, ownDirectoriesOf, STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { type Volume, volumeId } from "../../../core/objects/volume.ts";
import { holderName } from "../../../core/placement/data-notice.ts";
import { findDataPlaces, type Place } from "../../../core/placement/data-places.ts";
import { failedFilter, requirementsOf } from "../../../core/placement/filters.ts";
import { observeNodes } from "../../../core/placement/node-info.ts";
import { givenUpBy, pinnedNodeOf } from "../../../core/placement/stateful.ts";
import { hypotheticalTask } from "../../../core/scheduler/why.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { commonDataOf } from "./second-server.ts";

/** Only this many slots are checked, and only WARNINGS_MAX are reported. The scheduler announces every task. */
const SLOTS_MAX = 100;
const WARNINGS_MAX = 5;

export function volumeWarnings(view: ClusterView, spec: ServiceSpec): string[] {
  const replicas = replicasOf(spec);
  const mounts = localVolumeMounts(spec.TaskTemplate);
  const writable = mounts.find(({ isWritable }) => isWritable);
  // Only a single replica prefers the node of its directory.
  const [directory] = replicas === 1 ? ownDirectoriesOf(spec) : [];
  const written = writable ? `volume ${writable.name}` : directory;
  const warnings =
    replicas !== undefined && mounts.length > 0 ? missedData(view, spec, replicas) : [];
  if (written && [spec.UpdateConfig, spec.RollbackConfig].some((c) => c?.Order === "start-first")) {
    warnings.push(
      `with the order start-first, the old and the new task write to ${written} at the same time: use stop-first unless the application supports that`,
    );
  }
  const shared = mounts.find(({ isWritable, name }) => isWritable && !name.includes("{{"));
  if (shared && isStateful(spec) && (replicas ?? 0) > 1)
    warnings.push(
      `slots on one node write to volume ${shared.name} at the same time, and others have a copy of their own: put {{.Task.Slot}} in its name`,
    );
  const data = commonDataOf(spec);
  if (data)
    warnings.push(
      `its replicas are separate database servers, and those that reach the same ${data.Source} destroy each other's writes: run one replica, or put {{.Task.Slot}} in that name`,
    );
  const passing = mounts.find(
    ({ isWritable, name }) => isWritable && /\.Task\.(ID|Name)/.test(name),
  );
  if (passing && isStateful(spec))
    warnings.push(
      `each task starts on a new, empty volume ${passing.name}: to keep its data, name it after {{.Task.Slot}}`,
    );
  const ofId = remoteVolumeMounts(spec.TaskTemplate).find((it) =>
    it.storage.includes(".Service.ID"),
  );
  if (ofId && isStateful(spec))
    warnings.push(
      `if you create it again, it gets a new ID, and starts without its data in ${ofId.storage}: use a fixed name`,
    );
  const before = view.serviceByName(spec.Name)?.spec;
  if (before && isStateful(before) && !isStateful(spec) && writtenDataOf(spec).length > 0)
    warnings.push(
      `it is no longer stateful, so it starts without its data if its node is drained or down: to prevent that, set ${STATEFUL_LABEL}=true under deploy.labels`,
    );
  if (writable && spec.Mode.Global) warnings.push(...leftByGlobal(view, spec, writable.name));
  return [...warnings, ...backupWarnings(spec)];
}

/** A global service has separate data on each node, so only a change that excludes all of it is worth a warning. */
function leftByGlobal(
  view: ClusterView,
  { Name, TaskTemplate }: ServiceSpec,
  name: string,
): string[] {
  const copies = view
    .volumesByName(name)
    .filter(({ stale, users }) => !stale && users.some((it) => it.serviceName === Name));
  const isEligible = ({ nodeId }: Volume) => {
    const node = view.node(nodeId);
    return node && matchesConstraints(TaskTemplate.Placement?.Constraints ?? [], node);
  };
  const [copy] = copies;
  if (!copy) return [];
  if (copies.some(isEligible)) {
    const isOfReplica = copies.every(({ users }) => users.every(({ slot }) => slot > 0));
    const hasOthers = view
      .nodes()
      .some(
        ({ id }) => isEligible({ ...copy, nodeId: id }) && copies.every((it) => it.nodeId !== id),
      );
    return isOfReplica && hasOthers
      ? [
          `volume ${name} is on ${copy.hostname}, so the tasks on other nodes will start without that data (see shoal help volumes)`,
        ]
      : [];
  }
  return [
    `volume ${name} is on ${copy.hostname}, where the service can no longer run, so its tasks will start without that data (see shoal help volumes)`,
  ];
}

function missedData(view: ClusterView, spec: ServiceSpec, replicas: number): string[] {
  // The time matters only for recent failures and for `replace-after`, and the warning is the same either way.
  const nowMs: UnixMs = 0;
  const blank = { id: "", version: 0, createdAtMs: 0, updatedAtMs: 0, specVersion: 0 };
  const service: Service = { ...(view.serviceByName(spec.Name) ?? blank), spec };
  const dataPlaces = findDataPlaces(view);
  const slots = Array.from({ length: Math.min(replicas, SLOTS_MAX) }, (_, index) => index + 1);
  const placed = slots.flatMap((slot) => {
    const task = hypotheticalTask(view, service, slot, nowMs);
    const places = dataPlaces.of(task);
    const [best] = places;
    // Each of several replicas has its own copy, so only that copy counts as its data.
    if (!best || (replicas > 1 && best.kind !== "own" && !isNamedAfterSlot(task, best.name)))
      return [];
    return [{ task, best, equals: places.filter(({ kind }) => kind === best.kind) }];
  });
  if (placed.length === 0) return [];

  const infos = observeNodes(view, nowMs, ({ serviceName }) => serviceName !== spec.Name);
  const warnings = placed.flatMap(({ task, best, equals }) => {
    const requirements = requirementsOf(task, view);
    const obstacleAt = ({ nodeId }: Place) => {
      const info = infos.get(nodeId);
      if (!info) return "is no longer in the cluster";
      const { status, spec: nodeSpec } = info.node;
      if (status.state === "down") return "is down";
      if (nodeSpec.Availability !== "active")
        return `has the availability ${nodeSpec.Availability}`;
      // The scheduler waits for a node that is briefly unreachable, and for a volume that an operation has locked.
      const node = { ...info.node, status: { ...status, state: "ready" as const } };
      const failed = failedFilter(requirements, { ...info, node });
      return failed && failed.name !== "volume" ? `fails the ${failed.name} filter` : undefined;
    };
    const name = `${spec.Name}.${task.slot}`;
    const pinnedId = pinnedNodeOf(view, service, task.slot, nowMs);
    const pinned = view.node(pinnedId ?? "");
    const wait = pinned
      ? dataElsewhere(view, dataPlaces, task, pinned, givenUpBy(view, service, task.slot, nowMs))
      : findContest(view, dataPlaces, task);
    if (wait) return [`a new task of ${name} will stay pending, because ${wait.text}: ${wait.fix}`];
    if (equals.some((place) => obstacleAt(place) === undefined)) return [];
    const cause = `volume ${best.name} is on ${holderName(view, best)}, which ${obstacleAt(best)}`;
    const holder = view.node(best.nodeId);
    const isAway =
      holder && (holder.status.state === "down" || holder.spec.Availability !== "active");
    const isAwaited =
      ["shared", "unused"].includes(best.kind) &&
      pinnedId === undefined &&
      isAway &&
      matchesConstraints(spec.TaskTemplate.Placement?.Constraints ?? [], holder);
    const waits = isStateful(spec)
      ? pinnedId === best.nodeId || isAwaited
      : best.kind === "own" && holder?.status.state === "down" && waitsForHost(holder, task);
    const { hasDevice, directory } = view.volume(volumeId(best)) ?? {};
    const unless = hasDevice && !directory?.isLocal ? ", unless the nodes share its device" : "";
    // The nodes that remain may all have copies that the slot has left.
    const obstacles = [...infos.values()]
      .filter((info) => !failedFilter({ ...requirements, volumeObstacle: undefined }, info))
      .map(({ node }) => requirements.volumeObstacle?.(node));
    const isClosed = obstacles.length > 0 && obstacles.every((it) => it?.isTemporary === false);
    const outcome = waits || isClosed ? "stay pending" : `start without that data${unless}`;
    return [`${cause}, so a new task of ${name} will ${outcome} (see shoal help volumes)`];
  });
  const more = warnings.length - WARNINGS_MAX;
  if (more <= 0) return warnings;
  return [
    ...warnings.slice(0, WARNINGS_MAX),
    `${more} more slots cannot run next to their volumes`,
  ];
}
