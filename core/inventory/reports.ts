/**
 * Compares a node's report of its volumes with the cluster's records. See agent/features/volumes/inventory/DESIGN.md.
 */
import type { UnixMs } from "../ids.ts";
import { currentUsers } from "./usage.ts";
import type { ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import type { NodeObject } from "../objects/node.ts";
import { type Operation, volumeLock } from "../objects/operation.ts";
import {
  RECORDS_PER_NODE_MAX,
  type ReportedVolume,
  type ReportResult,
  type VolumeReport,
} from "../objects/volume-report.ts";
import {
  isSameSlot,
  type Volume,
  VOLUME_USERS_MAX,
  volumeId,
  type VolumeUser,
} from "../objects/volume.ts";
import { userKey } from "../placement/data-places.ts";
import type { StoreAction } from "../store/action.ts";
import {
  clusterLevel,
  hasDataIdentity,
  IDENTITY_LEVEL,
  nodeLevel,
  STANDBY_COPIES_LEVEL,
  VOLUMES_LEVEL,
} from "../store/levels.ts";
import type { Task } from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import { editVolumes } from "../volumes/edits.ts";
import { givenUpVolumes } from "../volumes/guarded.ts";
import { awaitedSources } from "../volumes/owners.ts";
import { closesSharers } from "../volumes/shared-storage.ts";
import { isMounting, nextTaskOf, volumesOf, writersOf } from "../volumes/task-volumes.ts";
import { isOfLaterState, planMarker } from "./markers.ts";
import { distrustActions } from "./outdated-state.ts";

/** How long a node usually takes to report a deletion. */
const REPORT_DELAY_MS = 3_000;
/** A service this young may have been created just after its volume was deleted, but before the node reported that. */
const NEW_SERVICE_MS = 10_000;

/** Propose the actions in mode `all`, and plan again after a conflict. */
export type ReportPlan = Omit<ReportResult, "index"> & {
  actions: StoreAction[];
  /** True if the report has shown that the state has gone back, as with a snapshot of the only manager's disk. */
  isAhead?: true;
};

/** Treats a state that has gone back unannounced like a restored one. The node's next report is then compared. */
function planDistrust(
  view: ClusterView,
  node: NodeObject,
  { volumes }: VolumeReport,
  nowMs: UnixMs,
): ReportPlan | undefined {
  const isTrusted = node.unreportedSinceMs === undefined && nodeLevel(node) >= VOLUMES_LEVEL;
  if (!hasDataIdentity(view) || !isTrusted) return undefined;
  const names = view.volumesByNode(node.id).map(({ name }) => name);
  const isKnown = node.volumeReport !== undefined && names.length < RECORDS_PER_NODE_MAX;
  const isAhead = volumes.some(({ name, marker, lostMarker }) => {
    const record = view.volume(volumeId({ nodeId: node.id, name }));
    // A volume that the state lacks was created after it. A node's first report may have those of another cluster.
    // One that stands in for a lost volume has no marker, so only the node's memory of that one dates it.
    if (!record) return isKnown && ((marker ?? lostMarker)?.version ?? 0) > view.index;
    return marker && isOfLaterState(record, marker);
  });
  if (!isAhead) return undefined;
  const reason = "the cluster's state has gone back to a time at which it was running";
  // A node that has reported no volume since the manager's start has no reason to report again.
  const isEmpty = ({ id, status, volumeReport, uncheckedSinceMs }: NodeObject) =>
    id !== node.id &&
    status.state === "ready" &&
    volumeReport !== undefined &&
    uncheckedSinceMs === undefined &&
    view.volumesByNode(id).length === 0;
  return {
    actions: distrustActions(view, reason, nowMs, isEmpty),
    kept: names,
    isUnsettled: true,
    isAhead,
  };
}

/** Returns the actions that make the node's records match its report. `newId` is random. */
export function planVolumeReport(
  view: ClusterView,
  node: NodeObject,
  report: VolumeReport,
  { newId, nowMs }: { newId: string; nowMs: UnixMs },
): ReportPlan {
  const distrust = planDistrust(view, node, report, nowMs);
  if (distrust) return distrust;
  const records = new Map(view.volumesByNode(node.id).map((record) => [record.name, record]));
  const reported = new Map(report.volumes.map((volume) => [volume.name, volume]));
  const absent = report.truncated && new Set(report.truncated.absent);
  const remote = new Set(report.remote);
  const locks = new Set(view.operations().flatMap(locksOf));
  const locksOfKind = (kind: Operation["details"]["kind"]) =>
    new Set(view.operations().flatMap((it) => (it.details.kind === kind ? locksOf(it) : [])));
  const backupLocks = locksOfKind("backup");
  const restoreLocks = locksOfKind("restore");
  const host = node.volumeReport === undefined ? report.host : undefined;
  const hostname = node.description?.Hostname ?? report.host?.hostname ?? node.id;
  const hasIdentity = hasDataIdentity(view);
  const knowsPools = clusterLevel(view) >= STANDBY_COPIES_LEVEL;
  const edits = editVolumes(view);
  const storageOf = ({
    hasDevice,
    isOfCommand,
    isOfCompose,
    projectPath,
    hasFiles,
    directory,
  }: ReportedVolume) =>
    hasIdentity
      ? {
          hasDevice,
          isOfCommand,
          isOfCompose,
          projectPath,
          hasFiles,
          ...((directory ?? !hasDevice) && { directory }),
          isUnlisted: undefined,
        }
      : {};
  const fieldsOf = (volume: ReportedVolume) => ({
    hostname,
    stack: volume.stack,
    ...storageOf(volume),
  });
  const plan: ReportPlan = { actions: [], kept: [], ...(hasIdentity ? { markers: [] } : {}) };
  // A first report may still adopt the record of a former node, so its markers are compared in the next one.
  let isCompared = node.volumeReport !== undefined;
  for (const record of records.values()) {
    const { id, name, version } = record;
    const volume = reported.get(name);
    const isLocked = locks.has(volumeLock(record));
    const isNewer = version > report.listedAfter;
    // A backup deletes no volume, and a restore only an incomplete one. Both may outlast the services that would miss it.
    const isLostInOperation = () =>
      record.marker &&
      (restoreLocks.has(volumeLock(record))
        ? !record.stale
        : backupLocks.has(volumeLock(record))) &&
      isMissed(view, record, report, nowMs);
    if (volume) {
      edits.set(record, isLocked ? storageOf(volume) : fieldsOf(volume));
      // A share that is not mounted yet must not look like separate data that its slot has left.
      const { directory } = record;
      if (directory?.isLocal === false && volume.marker === null && record.marker)
        edits.set(record, { directory });
      // An operation may have moved the volume into the pool since the listing.
      if (knowsPools && !isNewer) edits.set(record, { poolGroup: volume.poolGroup });
      else if (knowsPools && volume.poolGroup !== record.poolGroup) plan.isUnsettled = true;
      if (!hasIdentity) continue;
      if (volume.marker === undefined) {
        if (record.data && !record.stale && nodeLevel(node) < IDENTITY_LEVEL) {
          edits.set(record, { isUnproven: true });
          // This node would not notice the loss of its copy, so the stale ones are no longer spare.
          for (const twin of edits.copies(name))
            if (twin.stale && twin.data?.id === record.data.id) edits.setData(twin, newId);
        }
        if (!isNewer && record.loss === "missing") edits.set(record, { loss: undefined });
        if (!isNewer) edits.set(record, { isAbsent: undefined });
        continue;
      }
      if (isLocked || isNewer || awaitsUser(view, record)) plan.isUnsettled = true;
      isCompared &&= !isNewer;
      if (isNewer && report.isDue) plan.isStillDue = true;
      if (isNewer) continue;
      const input = { view, edits, newId, nowMs, isDue: report.isDue === true };
      const marker = planMarker(input, record, {
        marker: volume.marker ?? undefined,
        lastWritten: volume.lostMarker,
      });
      if (marker) plan.markers?.push({ name, marker });
      // Only the lost state may have known that this disk has gone back, and that snapshots have later writes.
      const isNews = node.unreportedSinceMs !== undefined || (!record.data && volume.marker);
      if (isNews && edits.get(record)?.data && !record.stale)
        edits.set(record, { isUnproven: true });
    } else if (isNewer || absent?.has(name) === false || (isLocked && !isLostInOperation()))
      plan.kept.push(name);
    else if (!hasIdentity || !isMissed(view, record, report, nowMs))
      plan.actions.push({ type: "remove", table: "volume", id, ifVersion: version });
    // A backup or restore has recorded a volume that is on a network file system, or has another driver.
    else if (record.isUnlisted ?? (!record.marker && remote.has(name)))
      edits.set(record, { isUnlisted: true, hasDevice: true, loss: undefined });
    else if (!record.isAbsent)
      edits.set(record, {
        loss: "missing",
        ...(node.unreportedSinceMs !== undefined && { isUnproven: true }),
      });
  }
  const room = RECORDS_PER_NODE_MAX - records.size + plan.actions.length;
  const deleted = deletedSince(view, node, report);
  if ([...deleted].some((name) => reported.has(name))) plan.isUnsettled = true;
  const added = [...reported.values()].filter(
    ({ name }) => !records.has(name) && !deleted.has(name),
  );
  for (const volume of added.slice(0, Math.max(0, room))) {
    const poolGroup = knowsPools ? volume.poolGroup : undefined;
    edits.set({ nodeId: node.id, name: volume.name }, { ...fieldsOf(volume), poolGroup });
    if (!hasIdentity || volume.marker === undefined) continue;
    plan.isUnsettled = true;
    isCompared = false;
  }
  plan.actions.push(...edits.actions());
  const volumeReport = absent ? "truncated" : "complete";
  if (node.volumeReport !== volumeReport) {
    const set = { volumeReport, ...(host ? { engineId: host.engineId } : {}) } as const;
    plan.actions.push({ type: "update", table: "node", id: node.id, set });
  }
  const setFlag = (flag: "hasPool" | "hasUnknownWriters", isSet: boolean) => {
    const change = isSet ? { set: { [flag]: true } } : { set: {}, unset: [flag] };
    if (isSet !== (node[flag] ?? false))
      plan.actions.push({ type: "update", table: "node", id: node.id, ...change });
  };
  if (knowsPools) setFlag("hasPool", report.hasPool === true);
  const isStopping =
    (node.unreportedSinceMs !== undefined || node.hasUnknownWriters === true) &&
    (report.writers ?? []).some((id) => view.task(id)?.nodeId !== node.id);
  if (isStopping) plan.isUnsettled = true;
  setFlag("hasUnknownWriters", isStopping);
  const unset = (["unreportedSinceMs", "uncheckedSinceMs"] as const).filter((it) => it in node);
  if (unset.length === 0) return plan;
  if (isCompared) plan.actions.push({ type: "update", table: "node", id: node.id, set: {}, unset });
  else plan.isUnsettled = true;
  return plan;
}

/** A listing from before a deletion would bring the record back, as a copy that is not stale and then goes missing. */
const deletedSince = (view: ClusterView, { id }: NodeObject, { listedAfter }: VolumeReport) =>
  new Set(
    view
      .operations()
      .flatMap(({ details, version }) =>
        details.kind === "removal" && details.nodeId === id && version > listedAfter
          ? details.name
          : [],
      ),
  );

/** A slot is recorded once its task runs, which causes no report. Its marker must not wait for the next period. */
function awaitsUser(view: ClusterView, record: Volume): boolean {
  if (record.stale || record.users.length >= VOLUME_USERS_MAX) return false;
  const listed = new Set(record.users.filter(({ hasLeft }) => !hasLeft).map(userKey));
  return writersOf(view, record).some(
    (it) =>
      it.desiredState === "running" && it.slot > 0 && !it.isStandby && !listed.has(userKey(it)),
  );
}

/** Reports whether a volume that is gone held data that a slot would miss. Its record then shows the loss. */
function isMissed(
  view: ClusterView,
  record: Volume,
  { deleted }: VolumeReport,
  nowMs: UnixMs,
): boolean {
  // Deleting the volume leaves the partial files on its device.
  if (closesSharers(record)) return true;
  if (record.stale && record.stale.reason !== "incomplete") return false;
  const elsewhere = view
    .volumesByName(record.name)
    .flatMap(({ id, stale, users }) => (id === record.id || stale ? [] : users));
  const current = new Set(currentUsers(view, record).map(userKey));
  const isDeleted = !record.loss && (deleted?.includes(record.name) ?? true);
  // Its disk may return, and no marker may say that the files are partial.
  const isRestored = record.stale?.restore !== undefined;
  const isUnmarked = record.stale && !record.marker && !record.isUnlisted;
  if ((isRestored || isUnmarked) && !isDeleted) return true;
  // An outdated state may be from just before the volume's first user was recorded.
  const isOutdated =
    view.node(record.nodeId)?.unreportedSinceMs !== undefined || (record.loss && record.isUnproven);
  const isOfReplica = (task: Task) =>
    task.slot > 0 &&
    volumesOf(task, view.node(record.nodeId)).some(
      (it) => it.name === record.name && it.isWritable,
    );
  if (isOutdated && !record.users[0] && !record.stale && !isDeleted)
    return view.tasksByNode(record.nodeId).some(isOfReplica);
  return record.users.some((user) => {
    const entries = elsewhere.filter((it) => user.slot > 0 && isSameSlot(it, user));
    // The record of a copy that was left keeps up the alert, and keeps the slot away if the disk returns.
    if (user.hasLeft)
      return (
        (!record.stale || isRestored) &&
        (!isDeleted || (current.has(userKey(user)) && !user.isAccepted))
      );
    if (record.stale && entries.some(({ hasLeft }) => !hasLeft)) return false;
    // Without the record, the slot would return to a copy that it has left.
    if (!isDeleted || entries.length > 0) return true;
    // Deleting the volumes of a removed service is the usual way to start afresh.
    const createdAtMs = view.serviceByName(user.serviceName)?.createdAtMs ?? 0;
    const isNew = createdAtMs > record.updatedAtMs && nowMs - createdAtMs < NEW_SERVICE_MS;
    if (!current.has(userKey(user)))
      return (
        hasJustLeft(view, record, user, nowMs) ||
        hasHeir(view, record, user, { elsewhere, nowMs }) ||
        awaitedSources(view).has(record.name) ||
        (view.serviceByName(user.serviceName) && givenUpVolumes(view).has(record.name))
      );
    return !isNew || mayBeRenamedBack(view, record, user);
  });
}

/** Reports whether the service may still have mounted the volume when that was deleted. */
function hasJustLeft(
  view: ClusterView,
  copy: Volume,
  { serviceName, slot }: VolumeUser,
  nowMs: UnixMs,
): boolean {
  const service = view.serviceByName(serviceName);
  if (!service?.previousSpec || nowMs - service.updatedAtMs > REPORT_DELAY_MS) return false;
  const former = nextTaskOf({ ...service, spec: service.previousSpec }, slot);
  return volumesOf(former, view.node(copy.nodeId)).some(({ name }) => name === copy.name);
}

/** A service that gets its former name back is new, although its stack has never stopped using the volume. */
function mayBeRenamedBack(view: ClusterView, copy: Volume, user: VolumeUser): boolean {
  const name = view.serviceByName(user.serviceName)?.spec.Labels?.[STACK_LABEL];
  const stack = name === undefined ? undefined : view.stackByName(name);
  return (
    stack !== undefined &&
    stack.createdAtMs <= copy.updatedAtMs &&
    copy.users.some((it) => it.slot === user.slot && !view.serviceByName(it.serviceName))
  );
}

/** One deployment leaves no time to delete a volume between the two names, so nobody has meant to start afresh. */
function hasJustReplaced(view: ClusterView, { Labels }: ServiceSpec, formerName: string): boolean {
  const { supervision } = view.stackByName(Labels?.[STACK_LABEL] ?? "")?.revisions.at(-1) ?? {};
  return !view.serviceByName(formerName) && supervision?.ran?.data?.[formerName] !== undefined;
}

/** Reports whether a renamed service would find the user's data here, although none of its tasks has done so yet. */
function hasHeir(
  view: ClusterView,
  copy: Volume,
  { serviceName, slot }: VolumeUser,
  { elsewhere, nowMs }: { elsewhere: VolumeUser[]; nowMs: UnixMs },
): boolean {
  return (
    slot > 0 &&
    view.services().some(({ spec, createdAtMs }) => {
      const heir = { serviceName: spec.Name, slot };
      const hasCopy = [...elsewhere, ...copy.users].some((it) => isSameSlot(it, heir));
      return (
        spec.Mode.Replicated &&
        !hasCopy &&
        (nowMs - createdAtMs >= NEW_SERVICE_MS || hasJustReplaced(view, spec, serviceName)) &&
        isMounting(view, heir, copy)
      );
    })
  );
}

/** Returns the locks that an operation holds now. A fenced copy counts as locked. */
export function locksOf({ state, locks, fenced }: Operation): string[] {
  return state === "running" ? [...locks, ...fenced.map(volumeLock)] : [];
}
