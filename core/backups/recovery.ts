/** The steps of a recovery on new hosts, as store actions. See DESIGN.md. */
import { planAcceptance } from "../inventory/choose-copy.ts";
import { findUndecided } from "../inventory/undecided.ts";
import { filesBesideDumps, partlyDumped } from "./mounts.ts";
import { compareText } from "../text.ts";
import { refusal } from "../errors.ts";
import type { NodeId, UnixMs } from "../ids.ts";
import { isScheduled } from "../objects/job-schedule.ts";
import { dataBindPaths, localVolumeMounts } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import {
  ANCESTORS_MAX,
  type FormerNode,
  formerNodeOf,
  lineageOf,
  type Recovery,
} from "../objects/recovery.ts";
import { isJob, replicasOf, type Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { moveSlot } from "../objects/stateful.ts";
import { isTaskDead, taskStateAtLeast } from "../objects/task.ts";
import { isSameSlot, type Volume, type VolumeUser } from "../objects/volume.ts";
import { archiveLatestRun, latestRunOf } from "../placement/job-runs.ts";
import { shouldRun } from "../placement/slot.ts";
import { nameOf } from "../scheduler/home.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { awaitsData } from "../scheduler/held.ts";
import { awaitedVolumes, laterVolumes, laterVolumeText } from "../volumes/later-volumes.ts";
import { activeVolumesOf, isMounting } from "../volumes/task-volumes.ts";
import { replicasWithData } from "./slots.ts";

const AUTOLOCK_TEXT =
  'autolock is on, so a manager that restarts needs the unlock key of the saved state. Print it with "docker swarm unlock-key" as soon as the cluster exists';

export type RecoveryRequest = Pick<Recovery, "snapshotId" | "savedAtMs" | "isRehearsal">;

/** Removes all nodes but `selfId` from a restored state, and holds every service back. */
export function beginRecovery(
  view: ClusterView,
  request: RecoveryRequest,
  { selfId, managerIds, nowMs }: { selfId: NodeId; managerIds: readonly NodeId[]; nowMs: UnixMs },
): StoreAction[] {
  const { id = "", recovery: earlier, repositoryChecks: checks = [] } = view.cluster() ?? {};
  const former = view
    .nodes()
    .filter((node) => node.id !== selfId)
    .sort((a, b) => compareText(nameOf(a), nameOf(b)));
  const formerNodes = former.map(
    (node): FormerNode => ({
      id: node.id,
      hostname: nameOf(node),
      role: managerIds.includes(node.id) ? "manager" : "worker",
      labels: node.spec.Labels,
      ...earlierNodes(earlier, node.id),
    }),
  );
  const atMs = Math.max(nowMs, (earlier?.atMs ?? 0) + 1);
  const recovery: Recovery = {
    ...request,
    atMs,
    isRestoring: true,
    formerNodes,
    laterVolumes: laterVolumes(view),
    ancestorIds: lineageOf(view.cluster()),
  };
  const repositoryChecks = checks.map((it) => ({ ...it, startedAtMs: nowMs }));
  const running = view
    .tasks()
    .filter(
      ({ status }) => taskStateAtLeast(status.state, "assigned") && !isTaskDead(status.state),
    );
  return [
    // The backups that are overdue would stop tasks that have only just started.
    {
      type: "update",
      table: "cluster",
      id,
      set: { recovery, repositoryChecks },
      unset: ["backupTimer"],
    },
    ...view.services().map(
      ({ id }): StoreAction => ({
        type: "update",
        table: "service",
        id,
        set: { isHeld: true },
        unset: ["backupTimer"],
      }),
    ),
    ...running.map((task): StoreAction => {
      const status = {
        ...task.status,
        state: "orphaned",
        atMs: nowMs,
        message: "orphaned",
      } as const;
      // Such a task is replaced whatever the restart policy says.
      const stop = task.isStandby
        ? ({ desiredState: "remove" } as const)
        : ({ desiredState: "shutdown", isSuspended: true } as const);
      return {
        type: "update",
        table: "task",
        id: task.id,
        set: { status, ...(shouldRun(task) && stop) },
      };
    }),
    ...view.volumes().flatMap((copy): StoreAction[] => {
      const { id, lastBackup } = copy;
      const set = {
        ...(lastBackup && { lastBackup: { ...lastBackup, isInherited: true as const } }),
        ...(isOfReplacedHost(view, copy)
          ? { stale: { reason: "replaced" as const } }
          : leaveRemovedHost(view, copy)),
      };
      return Object.keys(set).length > 0 ? [{ type: "update", table: "volume", id, set }] : [];
    }),
    ...endStateBackup(view, request),
    ...former.map(({ id }): StoreAction => ({ type: "remove", table: "node", id })),
  ];
}

/** A host that has replaced a removed one of its name has taken over its global replicas, and their snapshots. */
function isOfReplacedHost(view: ClusterView, { nodeId, hostname, name, users, stale }: Volume) {
  if (stale || view.node(nodeId) || formerNodeOf(view.cluster(), nodeId)) return false;
  return (
    users.every(({ slot }) => slot === 0) &&
    view
      .volumesByName(name)
      .some((it) => it.hostname === hostname && !it.stale && view.node(it.nodeId))
  );
}

/** A global service that ran without a removed host does so again. Its snapshots can still be restored. */
function leaveRemovedHost(view: ClusterView, { nodeId, users }: Volume) {
  const isGone = ({ serviceName, hasLeft }: VolumeUser) => {
    const service = view.serviceByName(serviceName);
    return !hasLeft && service?.spec.Mode.Global && !service.isHeld;
  };
  if (view.node(nodeId) || formerNodeOf(view.cluster(), nodeId) || !users.some(isGone)) return {};
  const leave = (it: VolumeUser): VolumeUser => ({ ...it, hasLeft: true, isAccepted: true });
  return { users: users.map((it) => (isGone(it) ? leave(it) : it)) };
}

/** A state from a repository shows the backup that has saved it as running. */
function endStateBackup(view: ClusterView, { snapshotId }: RecoveryRequest): StoreAction[] {
  const { id } =
    view
      .operations()
      .find(({ state, details }) => state === "running" && details.kind === "cluster-backup") ?? {};
  if (id === undefined || snapshotId === "") return [];
  const message = `Saved snapshot ${snapshotId}, from which the cluster was recovered`;
  const unset = ["isCancelled", "cancelReason", "progress"];
  return [{ type: "update", table: "operation", id, set: { state: "done", message }, unset }];
}

function earlierNodes(earlier: Recovery | undefined, nodeId: NodeId) {
  const former = earlier?.formerNodes.find((it) => it.successorId === nodeId && !it.isMerged);
  return former && { earlierIds: [...(former.earlierIds ?? []), former.id].slice(-ANCESTORS_MAX) };
}

/** @throws {ClusterError} if the cluster was not recovered. */
export function requireRecovery(view: ClusterView): Recovery {
  const { recovery } = view.cluster() ?? {};
  if (recovery) return recovery;
  throw refusal('this cluster is not being recovered: see "shoal help recovery"');
}

/** Each step replaces the whole record, and two commands may run at once. */
export function setRecovery(view: ClusterView, recovery: Recovery): StoreAction {
  const { id = "", version: ifVersion = 0 } = view.cluster() ?? {};
  return { type: "update", table: "cluster", id, ifVersion, set: { recovery } };
}

/**
 * Gives each former node that has no successor the node with its hostname, else a free one, preferably of its role,
 * else the one with the fewest predecessors. While services are held, a merged node moves to one that has become free,
 * because its data of a global service has no other place. A successor gets the labels that it does not have yet.
 */
export function mapNodes(view: ClusterView): StoreAction[] {
  const recovery = requireRecovery(view);
  const nodes = view.nodes().toSorted((a, b) => compareText(nameOf(a), nameOf(b)));
  const formerNodes = recovery.formerNodes.map((it) => ({ ...it }));
  const counts = new Map(nodes.map((it) => [it.id, 0]));
  const labels = new Map<NodeObject, NodeObject["spec"]["Labels"]>();
  for (const { successorId = "" } of formerNodes)
    if (counts.has(successorId)) counts.set(successorId, (counts.get(successorId) ?? 0) + 1);
  const free = () => nodes.filter((it) => counts.get(it.id) === 0);
  const isHolding = view.services().some(({ isHeld }) => isHeld);
  const isUnmapped = (it: FormerNode) => !counts.has(it.successorId ?? "");
  const isMovable = (it: FormerNode) => isHolding && it.isMerged === true;
  type Choice = (former: FormerNode) => NodeObject | undefined;
  const ofRole: Choice = ({ role }) => free().find((it) => it.spec.Role === role);
  const choices: [typeof isUnmapped, Choice][] = [
    [isUnmapped, ({ hostname }) => nodes.find((it) => nameOf(it) === hostname)],
    [isMovable, ({ hostname }) => free().find((it) => nameOf(it) === hostname)],
    [isUnmapped, ofRole],
    [isUnmapped, () => free()[0]],
    [isMovable, ofRole],
    [isMovable, () => free()[0]],
    [
      isUnmapped,
      () => nodes.toSorted((a, b) => (counts.get(a.id) ?? 0) - (counts.get(b.id) ?? 0))[0],
    ],
  ];
  for (const [isOpen, choose] of choices) {
    for (const former of formerNodes.filter(isOpen)) {
      const node = choose(former);
      if (!node) continue;
      const count = counts.get(node.id) ?? 0;
      counts.set(node.id, count + 1);
      former.successorId = node.id;
      if (count > 0) former.isMerged = true;
      else delete former.isMerged;
      labels.set(node, { ...former.labels, ...(labels.get(node) ?? node.spec.Labels) });
    }
  }
  return [
    setRecovery(view, { ...recovery, formerNodes }),
    ...[...labels].map(
      ([{ id, version: ifVersion, spec }, Labels]): StoreAction => ({
        type: "update",
        table: "node",
        id,
        ifVersion,
        set: { spec: { ...spec, Labels } },
      }),
    ),
  ];
}

/** Returns the copies of the service's replicas that are lost or on removed nodes, unless they have been restored. */
export function lostCopies(view: ClusterView, service: Service): [Volume, VolumeUser][] {
  const { spec, slots } = service;
  const wanted = replicasWithData(view, service).map(({ slot }) => slot);
  const isWanted = ({ slot }: VolumeUser) =>
    replicasOf(spec) === undefined || wanted.includes(slot);
  // A slot inherits the copy of its former name.
  const isOwn = ({ serviceName, slot }: VolumeUser) =>
    serviceName === spec.Name || (slot > 0 && !isJob(spec) && !view.serviceByName(serviceName));
  const isGlobal = spec.Mode.Global ?? spec.Mode.GlobalJob;
  const isBack = (copy: Volume, user: VolumeUser) => {
    const pin = slots?.[user.slot];
    if (pin?.mayLackData && view.node(pin.nodeId ?? "")) return true;
    const former = formerNodeOf(view.cluster(), copy.nodeId);
    // A new host that has failed during the recovery had only restored files, which the former node's copy stands for.
    const isInterim =
      service.isHeld && copy.createdAtMs > (view.cluster()?.recovery?.atMs ?? Infinity);
    if (isGlobal && !former && isInterim) return true;
    // Each node has its own data of a global service.
    const isHeir = ({ nodeId }: Volume) =>
      view.node(nodeId) && (!isGlobal || (nodeId === former?.successorId && !former.isMerged));
    return view
      .volumesByName(copy.name)
      .filter((it) => isHeir(it) && !it.stale && !it.loss)
      .some(({ users }) =>
        users.some((it) => !it.hasLeft && isSameSlot(it, { ...user, serviceName: spec.Name })),
      );
  };
  const isMounted = (copy: Volume, { slot, serviceName }: VolumeUser) =>
    activeVolumesOf(service, slot).some(({ name }) => name === copy.name) ||
    (serviceName === spec.Name &&
      localVolumeMounts(spec.TaskTemplate).some(({ name }) => name.includes(".Node.")));
  return view
    .volumes()
    .filter(
      ({ nodeId, stale, loss }) =>
        (loss ?? !view.node(nodeId)) && (stale?.reason ?? "incomplete") === "incomplete",
    )
    .flatMap((copy) =>
      copy.users
        .filter((it) => isOwn(it) && !it.hasLeft && isWanted(it))
        .filter((it) => isMounted(copy, it) && !isBack(copy, it))
        .map((user): [Volume, VolumeUser] => [copy, user]),
    );
}

/** Returns the services that wait for a former node's data without being held, such as those renamed since. */
export function findHeirs(view: ClusterView): Service[] {
  const waiting = findUndecided(view, view.volumes()).filter(({ isWaiting }) => isWaiting);
  return view
    .services()
    .filter(({ id, isHeld }) => !isHeld && waiting.some(({ service }) => service.id === id))
    .filter((it) =>
      lostCopies(view, it).some(([copy]) => formerNodeOf(view.cluster(), copy.nodeId)),
    );
}

/** Reports whether the service starts only after `shoal cluster recover`, or a decision about a former node's data. */
export function awaitsRecovery(view: ClusterView, service: Service): boolean {
  if (awaitsData(view, service)) return true;
  // The search for heirs is costly, and a deployment asks several times a second.
  const mayWait =
    view.cluster()?.recovery !== undefined &&
    view.tasksByService(service.id).some((it) => shouldRun(it) && it.status.state === "pending");
  return mayWait && findHeirs(view).some(({ id }) => id === service.id);
}

/** Returns the former nodes' volumes that were filled for a job which has yet to run, and so has no entry in them. */
function unusedCopies(view: ClusterView, service: Service): Volume[] {
  return (isJob(service.spec) ? activeVolumesOf(service, 1) : []).flatMap(({ name }) => {
    const copies = view.volumesByName(name).filter(({ stale }) => !stale);
    const isUsed = (copy: Volume) =>
      view.node(copy.nodeId) ?? copy.users.find((it) => isMounting(view, it, copy));
    return copies.some(isUsed) ? [] : copies;
  });
}

/** Describes the data that the service had and would start without. `isComing` excuses a copy. */
export function missingData(
  view: ClusterView,
  service: Service,
  isComing: (copy: Volume) => boolean = () => false,
): string[] {
  const tasks = view.tasksByService(service.id);
  const paths = tasks.flatMap(({ status }) => status.unlistedPaths ?? []);
  const texts = [
    ...[...lostCopies(view, service).map(([it]) => it), ...unusedCopies(view, service)].flatMap(
      (it) => (isComing(it) ? [] : `volume ${it.name} of ${it.hostname}`),
    ),
    ...awaitedVolumes(view, service).map(laterVolumeText),
    ...[partlyDumped(view, service)].flatMap((it) =>
      it ? `any files in ${it} that are not in its dump` : [],
    ),
    ...filesBesideDumps(view, service),
    ...dataBindPaths(service.spec.TaskTemplate).map((path) => `the host directory ${path}`),
    ...paths.map((path) => `the data at ${path}`),
    ...(tasks.some(({ status }) => status.hasUnlistedData) ? ["a volume of its image"] : []),
  ];
  return [...new Set(texts)];
}

/** Describes what a recovery leaves to the user, although it holds no service back. */
export function recoveryCaveats(view: ClusterView): string[] {
  const wanted = new Set(
    view.services().flatMap((it) => lostCopies(view, it).map(([{ id }]) => id)),
  );
  const unwanted = view
    .volumes()
    .filter(({ id, nodeId }) => formerNodeOf(view.cluster(), nodeId) && !wanted.has(id))
    .filter(({ stale, users }) => !stale && users.some(({ hasLeft }) => !hasLeft))
    .map(({ name, hostname, lastBackup }) => {
      const fix = lastBackup
        ? 'To get it back, scale up or deploy its service, and run "shoal volume restore SERVICE --all"'
        : "It has no backup";
      return `volume ${name} of ${hostname} is not restored, because no replica mounts it. ${fix}`;
    });
  const autolock = view.cluster()?.spec.EncryptionConfig.AutoLockManagers ? [AUTOLOCK_TEXT] : [];
  return [...unwanted, ...autolock];
}

type Release = {
  withoutData: readonly string[];
  failed: readonly string[];
  /** The services that read host directories which the new hosts lack. */
  lacking?: readonly string[];
};

/** Releases the held services that have their data, except `failed` ones, and those named in `withoutData`. */
export function releaseServices(
  view: ClusterView,
  { withoutData, failed, lacking = [] }: Release,
  nowMs: UnixMs,
): StoreAction[] {
  const { isRestoring: _isRestoring, ...recovery } = requireRecovery(view);
  const isComplete = (it: Service) =>
    !lacking.includes(it.spec.Name) && missingData(view, it).length === 0;
  const heirs = findHeirs(view).filter(({ spec }) => withoutData.includes(spec.Name));
  const waived = [...view.services().filter(({ isHeld }) => isHeld), ...heirs]
    .filter(({ spec }) => !failed.includes(spec.Name))
    .filter((it) => withoutData.includes(it.spec.Name) || isComplete(it));
  // The loss of a copy on a present node is accepted for all its users, so each of them has to do without it.
  const isWaiting = ({ serviceName, hasLeft }: VolumeUser) =>
    !hasLeft &&
    view.serviceByName(serviceName)?.isHeld &&
    !waived.some(({ spec }) => spec.Name === serviceName);
  const released = waived.filter(
    (it) =>
      !lostCopies(view, it).some(([copy]) => view.node(copy.nodeId) && copy.users.some(isWaiting)),
  );
  const givenUp = Map.groupBy(
    released.flatMap((it) => lostCopies(view, it)),
    ([copy]) => copy.id,
  );
  // A later volume is given up once all services that wait for it do without it.
  const { content = [], others = [] } = Object.groupBy(view.services(), ({ spec: { Name } }) =>
    withoutData.includes(Name) && !failed.includes(Name) ? "content" : "others",
  );
  const keysOf = (services: Service[]) =>
    services.flatMap((it) => awaitedVolumes(view, it)).map((it) => `${it.name} ${it.slot}`);
  const dropped = new Set(keysOf(content)).difference(new Set(keysOf(others)));
  recovery.laterVolumes = laterVolumes(view).filter((it) => !dropped.has(`${it.name} ${it.slot}`));
  return [
    setRecovery(view, recovery),
    ...released.map((service): StoreAction => {
      const { id, version: ifVersion } = service;
      const set = { ...unpin(view, service), ...runAgain(view, service, nowMs) };
      return { type: "update", table: "service", id, ifVersion, set, unset: ["isHeld"] };
    }),
    ...[...givenUp].flatMap(([id, pairs]): StoreAction | StoreAction[] => {
      const copy = view.volume(id);
      if (!copy) return [];
      // A new host can be a former one without its disk.
      const options = {
        newId: `without-${copy.nodeId}-${nowMs}`,
        isForced: false,
        isAllowed: () => true,
      };
      // A second change of an object would conflict. A released slot finds the accepted copy without a pin.
      const changed = [...released.map((it) => it.id), ...givenUp.keys()].filter((it) => it !== id);
      const isOther = (it: StoreAction) => !("id" in it && changed.includes(it.id));
      if (view.node(copy.nodeId))
        return planAcceptance(view, copy, options).actions.filter(isOther);
      const { version: ifVersion, users: before } = copy;
      // The slot would inherit the copy again from its former name.
      const isGivenUp = (it: VolumeUser) =>
        pairs.some(
          ([, user]) =>
            user.slot === it.slot &&
            (user.serviceName === it.serviceName || !isMounting(view, it, copy)),
        );
      const users = before.map(
        (it): VolumeUser => (isGivenUp(it) ? { ...it, hasLeft: true, isAccepted: true } : it),
      );
      return { type: "update", table: "volume", id, ifVersion, set: { users } };
    }),
  ];
}

function unpin(view: ClusterView, service: Service): Pick<Service, "slots"> {
  let { slots } = service;
  // Nobody has decided about the data of a slot that was scaled away, so it waits if it returns.
  const wanted = replicasWithData(view, service).map(({ key }) => key);
  for (const [slot, { nodeId }] of Object.entries(service.slots ?? {}))
    if (nodeId !== undefined && !view.node(nodeId) && wanted.includes(slot))
      slots = moveSlot({ ...service, ...(slots && { slots }) }, Number(slot), undefined);
  return slots ? { slots } : {};
}

/** A migration has to run again on data that is older than its last run. */
function runAgain(view: ClusterView, job: Service, nowMs: UnixMs): Partial<Service> {
  const { spec, jobStatus } = job;
  const isAwaited = ({ spec: other }: Service) =>
    dependenciesOf(other.Labels).some(({ serviceName }) => serviceName === spec.Name);
  if (!isJob(spec) || !jobStatus || isScheduled(spec) || !view.services().some(isAwaited))
    return {};
  const ranAtMs = latestRunOf(view, job)?.endedAtMs ?? jobStatus.lastExecutionAtMs;
  const isOlder = ({ nodeId, stack, stale, users, lastBackup }: Volume) =>
    stack === spec.Labels?.[STACK_LABEL] &&
    !stale &&
    users.some(({ hasLeft }) => !hasLeft) &&
    (!view.node(nodeId) || (lastBackup?.atMs ?? 0) < ranAtMs);
  if (!view.volumes().some(isOlder)) return {};
  return {
    jobStatus: { iteration: jobStatus.iteration + 1, lastExecutionAtMs: nowMs },
    ...archiveLatestRun(view, job, nowMs),
  };
}
