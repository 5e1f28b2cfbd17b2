/** Lists what a recovery from the loss of all hosts would need, and whether the backups have it. No I/O. */
import { failedProofsOf } from "../../../../core/orchestrator/failed-proofs.ts";
import {
  hasOwnSubpath,
  leftToOthers,
  loadProblem,
  partlyDumped,
  sharedBySubpath,
  sharedSubpathText,
  UNSAVED_KINDS,
} from "../../../../core/backups/mounts.ts";
import { backupSecretIds, labelSecretProblem } from "../../../../core/objects/label-secrets.ts";
import {
  backedUpVolumes,
  liveVolumes,
  type Replica,
  replicasWithData,
} from "../../../../core/backups/slots.ts";
import {
  DUMP_LABEL,
  isDirectoryRepository,
  readBackupPolicy,
} from "../../../../core/objects/backup-labels.ts";
import { currentUsers } from "../../../../core/inventory/usage.ts";
import { writableMountsOf } from "../../../../core/objects/local-data.ts";
import {
  activeSpecsOf,
  isJob,
  replicasOf,
  type Service,
} from "../../../../core/objects/service.ts";
import { isRehearsal } from "../../../../core/objects/recovery.ts";
import {
  areInOneSubvolume,
  type Volume,
  volumeId,
  type VolumeUser,
} from "../../../../core/objects/volume.ts";
import { hasStarted } from "../../../../core/objects/task.ts";
import { checkOf } from "../../../../core/orchestrator/repository-checks.ts";
import { unlistedPathsOf } from "../../../../core/placement/data-places.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import { restoresSince } from "../../../../core/orchestrator/scheduled-backups.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { compareText } from "../../../../core/text.ts";
import { nextTaskOf, volumesOf } from "../../../../core/volumes/task-volumes.ts";
import {
  isLayoutOf,
  partChangeOf,
  layoutChangeOf,
} from "../../../features/volumes/backups/layout.ts";
import { dumpSourceOf } from "../../../features/volumes/backups/snapshot-tags.ts";
import type { CoverageItem } from "../../../specs/coverage.ts";
import { labelOf } from "../../../specs/images/image-name.ts";
import { isServiceInScope, scopedView } from "../../authz/stack-scope.ts";
import { isStackInScope } from "../../request/caller.ts";

type Verdict = Pick<CoverageItem, "IsCovered" | "LastBackup" | "Notes">;
type Texts = (string | false | undefined)[];

const RUN = 'run "shoal cluster-backup run"';
const LATER = "the last backup of the cluster state";

/** An item is covered if it has none of the `gaps`. */
function verdict(atMs: number | undefined, gaps: Texts, notes: Texts = []): Verdict {
  return {
    IsCovered: !gaps.some(Boolean),
    ...(atMs === undefined ? {} : { LastBackup: new Date(atMs).toISOString() }),
    Notes: [...gaps, ...notes].filter((text) => typeof text === "string"),
  };
}

export function listCoverage(view: ClusterView): CoverageItem[] {
  const visible = scopedView(view);
  const { backup } = view.cluster() ?? {};
  const { saved } = backup ?? {};
  const gapOfState = stateGap(view);
  const state = verdict(saved?.atMs, [gapOfState], backup ? settingsNotes(backup) : []);
  const images = visible.images().map((image): CoverageItem => {
    const isNew = image.createdAtMs >= (saved?.atMs ?? 0);
    const isUnsaved = saved?.unsavedImageIds?.includes(image.id) === true;
    const gap =
      gapOfState ??
      (isUnsaved
        ? `${LATER} could not save it: see "shoal operation ls"`
        : isNew && `stored after ${LATER}: ${RUN}`);
    return {
      Kind: "image",
      Name: labelOf(image),
      ...verdict(isNew || isUnsaved ? undefined : saved?.atMs, [gap]),
    };
  });
  const services = visible.services().toSorted((a, b) => compareText(a.spec.Name, b.spec.Name));
  return [
    ...(isStackInScope(undefined)
      ? [{ Kind: "cluster-state" as const, Name: "cluster", ...state }]
      : []),
    ...services.flatMap((service) => mountItems(view, service, gapOfState)),
    ...images.sort((a, b) => compareText(a.Name, b.Name)),
  ];
}

function stateGap(view: ClusterView): string | undefined {
  const { backup } = view.cluster() ?? {};
  if (!backup) return 'the cluster state is not backed up: run "shoal cluster-backup enable"';
  if (!hasDataIdentity(view))
    return "backups of the cluster state are complete only from feature level 4 on: finish the upgrade";
  if (!backup.saved) return `the cluster state has no complete backup yet: ${RUN}`;
  if (hasFailedSince(view, backup.saved.atMs))
    return 'a later backup of the cluster state has failed: see "shoal operation ls"';
  return checkGap(view, backup.repository, "the repository of the cluster state");
}

function checkGap(view: ClusterView, repository: string, name = "the repository") {
  const { failure } = checkOf(view, repository) ?? {};
  if (!failure?.partsLeft) return failure && `${name} has failed its check`;
  return `some data in ${name} could not be read: see "shoal alerts"`;
}

const isOfCopy = (key: string, copy: Volume | undefined) =>
  key === copy?.hostname || copy?.users.some(({ slot }) => `${slot}` === key);

/** The reason may be that the repository has vanished. A retry says nothing about the slots that it leaves out. */
const hasFailedSince = (view: ClusterView, atMs: number, serviceId?: string, copy?: Volume) =>
  view.operations().some(({ details, state, isCancelled, createdAtMs }) => {
    const isOwn =
      details.kind === "backup"
        ? details.serviceId === serviceId &&
          (details.retried?.some((key) => isOfCopy(key, copy)) ?? true)
        : details.kind === "cluster-backup" && serviceId === undefined;
    return isOwn && state === "failed" && !isCancelled && createdAtMs > atMs;
  });

/** A load command is the same for all slots, and a global replica may have moved to a host of another name. */
const hasFailedProof = (view: ClusterView, service: Service, copy?: Volume) =>
  failedProofsOf(view, service).some(
    ({ slot: { isDump, slot, key } }) => isDump ?? (slot === 0 || isOfCopy(key, copy)),
  );

/** Reports whether a backup of another volume has since found or created another repository at the same address. */
function hasReplacedRepository(view: ClusterView, copy: Volume): boolean {
  const { repository = "", repositoryId, nodeId, lastBackup } = copy;
  const isPerNode = isDirectoryRepository(repository);
  return (isPerNode ? view.volumesByNode(nodeId) : view.volumes()).some(
    (it) =>
      it.repository === repository &&
      repositoryId !== undefined &&
      (it.repositoryId ?? repositoryId) !== repositoryId &&
      // A move brings the record of another node's directory along.
      (it.lastBackup?.atMs ?? 0) > Math.max(lastBackup?.atMs ?? 0, isPerNode ? it.createdAtMs : 0),
  );
}

const settingsNotes = ({
  schedule,
  repository,
}: {
  schedule?: string;
  repository: string;
}): Texts => [
  schedule === undefined && "no schedule",
  isDirectoryRepository(repository) &&
    "the repository is a directory, which must outlive the hosts",
];

/** A recovery restores only the slots, mounts and backup settings that the saved state has, with its secrets. */
function serviceGap(
  view: ClusterView,
  { id, spec, specVersion, createdAtMs }: Service,
): string | undefined {
  const { atMs = 0, index = 0 } = view.cluster()?.backup?.saved ?? {};
  const hasNewKey = backupSecretIds(view, spec).some(
    (id) => (view.secret(id)?.createdAtMs ?? 0) > atMs,
  );
  const change = `the service was ${createdAtMs > atMs ? "created" : "changed"} after ${LATER}: ${RUN}`;
  if (specVersion > index || hasNewKey) return change;
  // A recovery would take the snapshot that was the latest before.
  const isChosen = ({ users }: Volume) =>
    users.some((it) => it.isChosen && it.serviceName === spec.Name);
  const isRestored =
    !isRehearsal(view.cluster()) &&
    restoresSince(view, index).some((it) => it.serviceId === id) &&
    view.volumes().some(isChosen);
  return isRestored ? `the service was restored after ${LATER}: ${RUN}` : undefined;
}

function mountItems(view: ClusterView, service: Service, gapOfState?: string): CoverageItem[] {
  const Service = service.spec.Name;
  const items = new Map<string, CoverageItem>();
  const add = (item: CoverageItem) => items.set(`${item.Kind} ${item.Name} ${item.Slot}`, item);
  for (const spec of activeSpecsOf(service)) {
    const mounts = writableMountsOf(spec.TaskTemplate);
    const places = mounts.some(({ kind }) => !UNSAVED_KINDS[kind]) ? placesOf(view, service) : [];
    for (const { kind: Kind, source, target } of mounts) {
      const unsaved = UNSAVED_KINDS[Kind] && "only named local volumes are saved";
      if (unsaved) add({ Kind, Name: source || target, Service, ...verdict(undefined, [unsaved]) });
      for (const { slot, key, nodeId } of unsaved ? [] : places) {
        const ContainerSpec = { Image: "", Mounts: [{ Type: "volume", Source: source }] };
        const task = { ...nextTaskOf(service, slot), spec: { ContainerSpec } };
        const Name = volumesOf(task, view.node(nodeId ?? ""))[0]?.name ?? source;
        // A job follows the data, so before its first run any copy is the one that it will use.
        const copy =
          nodeId === undefined && isJob(spec)
            ? view.volumesByName(Name).find((it) => !it.stale)
            : view.volume(volumeId({ nodeId: nodeId ?? "", name: Name }));
        const judged = judgeCopy(view, service, copy, gapOfState);
        add({ Kind, Name, Service, ...(key && { Slot: key }), ...judged });
      }
    }
  }
  for (const { name: Name, hostname, lastBackup, slot } of scaledAwayCopies(view, service)) {
    const gap = `a recovery does not restore a slot that is scaled away: scale the service up, or delete the copy on ${hostname} with "shoal volume rm"`;
    add({ Kind: "volume", Name, Service, Slot: `${slot}`, ...verdict(lastBackup?.atMs, [gap]) });
  }
  for (const task of view.tasksByService(service.id).filter(shouldRun)) {
    const { status, slot } = task;
    const gap = "its image declares this volume, but the service mounts no named volume there";
    for (const Name of status.unlistedPaths ??
      (status.hasUnlistedData
        ? ["(VOLUME of its image)"]
        : hasStarted(task)
          ? []
          : unlistedPathsOf(view, service.id, slot)))
      add({ Kind: "anonymous", Name, Service, ...verdict(undefined, [gap]) });
  }
  return [...items.values()];
}

/** Returns the copies whose only writers are slots that the service no longer has. */
function scaledAwayCopies(view: ClusterView, service: Service) {
  if (replicasOf(service.spec) === undefined) return [];
  const slots = replicasWithData(view, service).map(({ slot }) => slot);
  return view.volumes().flatMap((copy) => {
    if (!copy.users.some(({ serviceName }) => serviceName === service.spec.Name)) return [];
    const users = currentUsers(view, copy).filter(({ hasLeft }) => !hasLeft);
    const isAway = ({ serviceName, slot }: VolumeUser) =>
      serviceName === service.spec.Name &&
      !slots.includes(slot) &&
      backedUpVolumes(service, slot, view.node(copy.nodeId)).includes(copy.name);
    const [first] = users;
    const isThere = view.node(copy.nodeId) && !copy.stale && !copy.loss;
    return first && isThere && users.every(isAway) ? { ...copy, slot: first.slot } : [];
  });
}

/** Unlike a backup, this includes the copies of jobs and global services on nodes that are not ready. */
function placesOf(view: ClusterView, service: Service): Replica[] {
  const held = () =>
    view
      .volumes()
      .flatMap(({ users, nodeId, stale }) =>
        users
          .filter(
            (it) =>
              it.serviceName === service.spec.Name && !it.hasLeft && !stale && view.node(nodeId),
          )
          .map(({ slot }) => ({ slot, nodeId })),
      );
  const places =
    replicasOf(service.spec) === undefined
      ? [...held(), ...view.tasksByService(service.id).filter(shouldRun)].flatMap(
          ({ slot, nodeId }) =>
            nodeId === undefined ? [] : { slot, nodeId, key: hostnameOf(view, nodeId) },
        )
      : replicasWithData(view, service);
  return places.length > 0 ? places : [{ slot: 1, key: "" }];
}

/** Any service that writes to the copy may save it. The best of their backups counts. */
function judgeCopy(
  view: ClusterView,
  service: Service,
  copy?: Volume,
  gapOfState?: string,
): Verdict {
  const others = (copy?.users ?? []).flatMap(({ serviceName, slot, hasLeft }) => {
    const other = hasLeft ? undefined : view.serviceByName(serviceName);
    const isWriter =
      copy && other && liveVolumes(view, other, { slot, nodeId: copy.nodeId }).includes(copy.name);
    return isWriter && other.id !== service.id ? other : [];
  });
  const { nodeId = "" } = copy ?? {};
  const node = view.node(nodeId);
  const slotOf = ({ spec }: Service) =>
    copy?.users.find((it) => it.serviceName === spec.Name)?.slot ?? 1;
  const isAmong = (find: typeof leftToOthers, saver: Service) =>
    copy && find(view, saver, slotOf(saver), node).includes(copy.name);
  const holdsDatabase = () => {
    const slot = slotOf(service);
    if (!service.spec.Labels?.[DUMP_LABEL]) return false;
    const own = backedUpVolumes(service, slot, node);
    return own.length === 1 || own.length === leftToOthers(view, service, slot, node).length;
  };
  const isSnapshot = (saver: Service) => {
    const names = backedUpVolumes(saver, slotOf(saver), node);
    return areInOneSubvolume(names.map((name) => view.volume(volumeId({ nodeId, name }))));
  };
  const isBesideDump = (saver: Service) =>
    saver === service
      ? others.some(({ spec }) => spec.Labels?.[DUMP_LABEL])
      : !isJob(service.spec) || hasOwnSubpath(service, saver, copy?.name ?? "");
  let none = isJob(service.spec)
    ? "a job has no backups, and no service saves this volume"
    : "the service has no backup labels: see shoal help backups";
  const verdicts = [service, ...others].flatMap((saver) => {
    const policy = readBackupPolicy(saver.spec.Labels);
    if (typeof policy !== "object") return [];
    const isDump = policy.dump !== undefined;
    if (isDump && isAmong(leftToOthers, saver)) {
      none =
        "a dump does not stand for this volume, and the service that saves its files does not use this copy: run both on one node";
      return [];
    }
    const { lastBackup: last, loss, stale } = copy ?? {};
    const name = isServiceInScope(saver) ? saver.spec.Name : "SERVICE";
    const run = `run "shoal volume backup ${name}"`;
    const isChosen = copy?.users.some((it) => it.isChosen);
    const unsaved = isChosen ? "not backed up since you chose this copy" : "never backed up";
    if (!last) return verdict(undefined, [`${unsaved}: ${run}`, loadProblem(saver.spec)]);
    const isCurrent =
      (last.repository ?? copy?.repository ?? policy.repository) === policy.repository &&
      (last.isDump ?? isDump) === isDump &&
      (!last.source || last.source === dumpSourceOf(saver.spec.TaskTemplate, policy.dump ?? ""));
    // A restore records no secrets.
    const hasNewKey = backupSecretIds(view, saver.spec).some((id) =>
      last.secretIds
        ? !last.secretIds.includes(id)
        : (view.secret(id)?.createdAtMs ?? 0) > last.atMs,
    );
    const changeOf = isLayoutOf(view, saver, last.layout) ? layoutChangeOf : partChangeOf;
    const isMoved = changeOf(view, saver, last.layout?.paths) !== undefined;
    const gaps = [
      !isCurrent && `last saved with other backup settings: ${run}`,
      last.isIncomplete && `restored from an incomplete snapshot, which no recovery takes: ${run}`,
      isMoved && `last saved before its data directory changed: ${run}`,
      (loss ?? stale) && `the volume is lost, stale or incomplete: see "shoal volume ls"`,
      labelSecretProblem(view, saver.spec) && "a secret of the backup labels is missing",
      hasNewKey &&
        `the secret with the password or credentials has been replaced since the last backup: ${run}`,
      last.isInherited &&
        !isRehearsal(view.cluster()) &&
        `last saved before the recovery, and the former hosts may remove that snapshot if they return: ${run}`,
      hasFailedSince(view, last.atMs, saver.id, copy) &&
        'a later backup has failed: see "shoal operation ls"',
      hasFailedProof(view, saver, copy) &&
        'a verification has failed: see "shoal operation ls", fix the cause, and verify again without --load, and with --check if that one had it',
      copy &&
        hasReplacedRepository(view, copy) &&
        `the repository has been replaced since the last backup: bring it back, or run "shoal volume backup ${name} --force"`,
      checkGap(view, policy.repository),
      loadProblem(saver.spec),
      !isDump &&
        !policy.shouldStop &&
        holdsDatabase() &&
        !isSnapshot(saver) &&
        `a recovery would take the files of the running database, which may be inconsistent: add the label shoal.backup.stop to ${name}`,
      isDump &&
        copy &&
        isAmong(sharedBySubpath, saver) &&
        `${sharedSubpathText(copy.name)}: give the database a volume of its own, or let another service save the files`,
      isDump &&
        isBesideDump(saver) &&
        `the dump of ${saver === service ? "another service" : name} lacks any files that this service writes there: give those a volume of their own, or mount this one read-only`,
      partlyDumped(view, saver) &&
        "one dump stands for several volumes: make the others read-only, or let another service save their files",
      gapOfState ?? serviceGap(view, service) ?? serviceGap(view, saver),
    ];
    const by = saver !== service && `saved by ${isServiceInScope(saver) ? name : "another stack"}`;
    return verdict(last.atMs, gaps, [
      by,
      isDump && "only the dump is saved, not the files",
      ...settingsNotes(policy),
    ]);
  });
  return verdicts.find(({ IsCovered }) => IsCovered) ?? verdicts[0] ?? verdict(undefined, [none]);
}
