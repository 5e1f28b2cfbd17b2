/**
 * Plans `shoal cluster create --restore`. restic runs in a temporary container on the first host, before shoal is
 * installed there, and the cluster's own planners run here on a copy of the saved state.
 */
import { remoteVolumeMounts, readBindPaths } from "../../../core/objects/local-data.ts";
import { type LaterVolume, formerNodeOf, lineageOf } from "../../../core/objects/recovery.ts";
import { isSaved } from "../../features/volumes/backups/image-snapshots.ts";
import {
  beginRecovery,
  mapNodes,
  missingData,
  recoveryCaveats,
} from "../../../core/backups/recovery.ts";
import { ClusterError, invalid, reasonOf, refusal } from "../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../core/frozen.ts";
import { isDirectoryRepository, readBackupPolicy } from "../../../core/objects/backup-labels.ts";
import { type RestoreSlot, shortId } from "../../../core/objects/backup.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { Volume } from "../../../core/objects/volume.ts";
import { matchesConstraints } from "../../../core/placement/constraint.ts";
import { hostnameOf } from "../../../core/scheduler/home.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { apply } from "../../../core/store/apply.ts";
import { IDENTITY_LEVEL } from "../../../core/store/levels.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { decodeSnapshot } from "../../../core/store/sqlite-snapshot.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import {
  awaitedVolumes,
  laterVolumes,
  laterVolumeText,
} from "../../../core/volumes/later-volumes.ts";
import { type RepositoryAccess, type Snapshot } from "../../../net/rpc/backup-schemas.ts";
import { serviceAccess } from "../../features/volumes/backups/access.ts";
import {
  fetchClusterState,
  type FetchedState,
  readerOptions,
  withClusterState,
} from "../../features/volumes/backups/cluster-state.ts";
import {
  isSelected,
  restoreQuery,
  sortSnapshots,
} from "../../features/volumes/backups/former-names.ts";
import { noteLaterVolumes } from "../../features/volumes/backups/later-volumes.ts";
import { listSnapshots } from "../../features/volumes/backups/repository.ts";
import { type Reopen, type Restic, withRestic } from "../../features/volumes/backups/restic.ts";
import { planRestore } from "../../features/volumes/backups/restore-plan.ts";
import { tagValue, withoutSuperseded } from "../../features/volumes/backups/snapshot-tags.ts";
import { listLocalVolumes } from "../../features/volumes/inventory/local-volumes.ts";
import { type Backup, decodeBackup } from "../../node/state-archive/archive.ts";
import { createEngine } from "../../platform/engine/client.ts";
import { createHolders, holderName } from "../../platform/engine/holders.ts";
import { openByKeys } from "../../platform/sealing/vault.ts";
import { openSshSocket } from "../ssh.ts";
import type { Host } from "./facts.ts";
import { onEachHost, type Problem } from "./remote.ts";
import type { RestoreSource, Role } from "./request.ts";

const ENGINE_SOCKET = "/var/run/docker.sock";
const LIST_TIMEOUT_MS = 600_000;

type NewNode = Host & { role: Role };
type Engine = { socketPath: string; reopen: Reopen };

export type RecoveryPlan = {
  state: { snapshotId: string; atMs: number; clusterId: string; bytes: Uint8Array };
  serviceCount: number;
  nodes: { former: string; hostname: string; labels: Record<string, string> }[];
  slots: (RestoreSlot & { serviceName: string; hostname: string })[];
  imageCount: number;
  /** By service, the snapshots that its restore has to consider, if every node would list the same. */
  listings: Map<string, Snapshot[]>;
  /** What will not come back. */
  warnings: string[];
};

const engineOf = ({ root }: Host) => openSshSocket({ ...root, path: ENGINE_SOCKET });

/** A repeated command gives the cluster these keys too. @throws {ClusterError} unless they open the snapshot. */
export async function requireState(
  { access }: RestoreSource,
  host: Host,
  snapshot: string | undefined,
) {
  await fetchClusterState(engineOf(host), access, snapshot);
}

/** Returns undefined if the state cannot be read. The reason is then in `problems`. */
export async function planRecovery(
  source: RestoreSource,
  hosts: readonly [NewNode, ...NewNode[]],
  problems: Problem[],
): Promise<RecoveryPlan | undefined> {
  const socketPath = engineOf(hosts[0]);
  let isFetched = false;
  return withClusterState(socketPath, source.access, source.snapshot, (fetched, reopen) => {
    isFetched = true;
    return planFrom(fetched, { socketPath, reopen }, source, hosts, problems);
  }).catch((error: unknown) => {
    if (isFetched) throw error;
    problems.push(unreadable(hosts[0], source.access.repository, error));
    return undefined;
  });
}

function unreadable({ name }: Host, repository: string, error: unknown, hint = ""): Problem {
  if (!(error instanceof ClusterError)) throw error;
  return { host: name, message: `Cannot read repository ${repository}: ${error.message}${hint}` };
}

async function planFrom(
  fetched: FetchedState,
  engine: Engine,
  source: RestoreSource,
  hosts: readonly [NewNode, ...NewNode[]],
  problems: Problem[],
): Promise<RecoveryPlan> {
  const backup = decodeBackup(fetched.bytes);
  const { view, run } = recoveredView(backup, hosts);
  for (const name of source.withoutData.filter((it) => !view.serviceByName(it)))
    problems.push({ message: `--without-data ${name}: the saved state has no such service` });

  const leftovers = onEachHost(hosts, problems, (it) => refuseLeftovers(view, it));
  // It is awaited below, after the listings.
  leftovers.catch(() => {});

  const plan: RecoveryPlan = {
    // The snapshot is dated after the transfer of the images, which can take hours.
    state: {
      ...fetched,
      atMs: Date.parse(backup.header.createdAt),
      clusterId: backup.header.clusterId,
    },
    serviceCount: view.services().length,
    nodes: (view.cluster()?.recovery?.formerNodes ?? []).map((it) => ({
      former: it.hostname,
      hostname: hostnameOf(view, it.successorId),
      labels: it.labels,
    })),
    slots: [],
    listings: new Map(),
    imageCount: view.images().length,
    warnings: view
      .images()
      .filter((it) => !isSaved(it, fetched.blobs))
      .map(
        (it) =>
          `the repository lacks the stored image ${it.repository} (${it.id.slice(0, 12)}): push or deploy it again`,
      ),
  };
  plan.warnings.unshift(...fetched.warnings);
  const vault = {
    open: (context: string, text: string) => openByKeys(backup.dataKeys, context, text),
  };
  const { savedAtMs = 0 } = view.cluster()?.recovery ?? {};
  const unread = new Set<Service>();
  const refused = new Set<Service>();
  const listings = new Map<string, Promise<Snapshot[]>>();
  const services = view.services().toSorted((a, b) => a.spec.Name.localeCompare(b.spec.Name));
  for (const service of services) {
    const { Name: serviceName, Labels } = service.spec;
    const policy = readBackupPolicy(Labels);
    if (typeof policy !== "object") continue;
    try {
      const { repository, env } = serviceAccess(view, vault, service, policy);
      const access = { repository, env, image: source.access.image };
      const key = JSON.stringify(access);
      const listed = await listings
        .getOrInsertComputed(key, () => listAll(engine, access))
        .catch((error: unknown) => {
          if (!isUnused(view, service, error)) throw error;
          if (isDirectoryRepository(repository))
            plan.warnings.push(
              `${serviceName}: ${repository} has no repository: if a backup has gone there since the state was saved, mount its storage first`,
            );
          return [];
        });
      const query = restoreQuery(view, service);
      run(noteLaterVolumes(view, listed));
      const isRelevant = (it: Snapshot) => isSelected(query, it) || it.atMs > savedAtMs;
      if (!isDirectoryRepository(repository))
        plan.listings.set(serviceName, listed.filter(isRelevant));
      const isMatching = (it: Snapshot) => tagValue(it, "slot") !== "" && isSelected(query, it);
      const matching = withoutSuperseded(listed, lineageOf(view.cluster()).slice(0, -1)).filter(
        isMatching,
      );
      const request = {
        service,
        policy,
        isLostOnly: true,
        unfiltered: sortSnapshots(view, service, listed.filter(isMatching)).snapshots,
        ...sortSnapshots(view, service, matching),
      };
      const { slots, problems: gaps, unsaved = [] } = planRestore(view, request);
      if (gaps.length > unsaved.length) refused.add(service);
      plan.slots.push(
        ...slots.map((it) => ({ ...it, serviceName, hostname: hostnameOf(view, it.nodeId) })),
      );
      for (const { id, isRewritten } of matching)
        if (isRewritten && slots.some(({ snapshotId }) => snapshotId === id))
          plan.warnings.push(
            `${serviceName}: snapshot ${shortId(id)} has been rewritten: if "restic repair" did that, its files may be cut short`,
          );
      plan.warnings.push(...gaps.map((it) => `${serviceName}: ${it}`));
    } catch (error) {
      // The flag excuses a repository that is certainly empty, but not one that may only be out of reach.
      const isEmpty = reasonOf(error).includes(PEER_ERROR_TEXTS.noRepository);
      if (source.withoutData.includes(serviceName) && error instanceof ClusterError) {
        if (!isEmpty) unread.add(service);
        plan.warnings.push(
          isEmpty
            ? `${serviceName}: cannot read its repository: ${error.message}`
            : `${serviceName} will stay stopped, because its repository cannot be read: ${error.message}. If it is gone for good, remove the shoal.backup labels afterwards, and run "shoal cluster recover --without-data ${serviceName}"`,
        );
        continue;
      }
      const hint = isEmpty
        ? `. Only if it is gone for good, add --without-data ${serviceName}, which starts ${serviceName} on empty volumes`
        : `. To recover the rest first, add --without-data ${serviceName}: it then stays stopped while its repository cannot be read, but starts on empty volumes if the address has no repository`;
      problems.push(unreadable(hosts[0], policy.repository, error, hint));
    }
  }
  await leftovers;
  const readable = services.filter((it) => !unread.has(it));
  plan.warnings.push(
    ...readable.flatMap((it) => warningsFor(view, it, plan, source, refused.has(it))),
    ...laterVolumes(view)
      .filter((it) => !isRestored(plan.slots, it))
      .map(
        (it) =>
          `the saved state lacks ${laterVolumeText(it)}: afterwards, deploy the later version, which will wait for its data, and run "shoal cluster recover"`,
      ),
    ...recoveryCaveats(view),
  );
  return plan;
}

const isRestored = (slots: readonly RestoreSlot[], { name, slot }: LaterVolume) =>
  slots.some((it) => it.slot === slot && it.volumes.includes(name));

/** A service would start on such a volume instead of its snapshot. */
async function refuseLeftovers(view: ClusterView, host: Host): Promise<void> {
  const engine = createEngine(engineOf(host));
  const names = (await listLocalVolumes(engine))
    .map(({ name }) => name)
    .filter((name) => view.volumesByName(name).some(({ users }) => users.length > 0));
  if (names.length === 0) return;
  const held = (await createHolders(engine).list()).filter(({ volume }) => names.includes(volume));
  const holders = held.map(({ volume }) => holderName(volume));
  const release = holders.length > 0 ? `docker rm -f ${holders.join(" ")}; ` : "";
  throw refusal(
    `This host already has volumes of the cluster's services. If they are left from a rehearsal or are otherwise outdated, run "${release}docker volume rm ${names.join(" ")}" there. To go on with their data instead, see "Recover by hand" in "shoal help recovery"`,
  );
}

/** Returns the state as it will be once all hosts have joined. */
function recoveredView({ snapshot, header }: Backup, hosts: readonly NewNode[]) {
  const { index, rows: saved } = decodeSnapshot(snapshot);
  const rows = createMemoryRows();
  rows.replaceAll(saved, index);
  const [cluster, [model]] = [rows.cluster(), rows.nodes()];
  if (!cluster || !model)
    throw invalid("The snapshot has no cluster: choose another with --snapshot");
  rows.put("cluster", { ...cluster, level: IDENTITY_LEVEL });
  let count = 0;
  const run = (actions: StoreAction[]) =>
    apply(rows, { id: `plan/${++count}`, atMs: Date.now(), mode: "each", actions }, index + count);
  const managerIds = rows.nodes().flatMap(({ id, role }) => (role === "manager" ? id : []));
  const request = { snapshotId: "", savedAtMs: Date.parse(header.createdAt) };
  run(beginRecovery(rows, request, { selfId: "", managerIds, nowMs: Date.now() }));
  for (const [at, { role, facts }] of hosts.entries()) {
    const node: NodeObject = {
      id: `new${at}`,
      index: at + 1,
      meshAddress: `new${at}`,
      dataPathAddr: `new${at}`,
      version: index,
      createdAtMs: 0,
      updatedAtMs: 0,
      role,
      level: IDENTITY_LEVEL,
      spec: { Labels: {}, Role: role, Availability: "active" },
      status: { state: "ready", message: "", addr: "" },
      ...(model.description && { description: { ...model.description, Hostname: facts.hostname } }),
    };
    rows.put("node", node);
  }
  run(mapNodes(rows));
  return { view: rows satisfies ClusterView, run };
}

async function listAll(
  { socketPath, reopen }: Engine,
  access: RepositoryAccess,
): Promise<Snapshot[]> {
  const list = async (restic: Restic) => {
    const query = { tags: ["shoal"], shouldPrepare: false, countMax: Infinity };
    return (await listSnapshots(restic, query)).snapshots ?? [];
  };
  const reopened = await reopen(access);
  if (reopened) return list(reopened);
  return withRestic(readerOptions(socketPath, access, AbortSignal.timeout(LIST_TIMEOUT_MS)), list);
}

/** The first backup creates a repository. */
function isUnused(view: ClusterView, { spec }: Service, error: unknown): boolean {
  const hasSnapshot = ({ users, lastBackup }: Volume) =>
    lastBackup && users.some(({ serviceName }) => serviceName === spec.Name);
  return (
    error instanceof ClusterError &&
    error.message.startsWith(PEER_ERROR_TEXTS.noRepository) &&
    !view.volumes().some(hasSnapshot)
  );
}

function warningsFor(
  view: ClusterView,
  service: Service,
  { slots }: RecoveryPlan,
  { withoutData }: RestoreSource,
  isRefused: boolean,
): string[] {
  const { Name, TaskTemplate, Mode } = service.spec;
  const isSuccessor = (id: string, formerId: string) => {
    const { successorId, isMerged } = formerNodeOf(view.cluster(), formerId) ?? {};
    return successorId === id && !isMerged;
  };
  const isComing = ({ name, nodeId, hostname, users }: Volume) =>
    slots
      .filter(({ volumes }) => volumes.includes(name))
      .some(({ sourceId, key, slot, serviceName, nodeId: targetId }) =>
        slot === 0
          ? key === hostname || isSuccessor(targetId, nodeId)
          : sourceId === nodeId ||
            users.some((it) => it.serviceName === serviceName && it.slot === slot),
      );
  const coming = awaitedVolumes(view, service)
    .filter((later) => isRestored(slots, later))
    .map(laterVolumeText);
  const missing = missingData(view, service, isComing)
    .filter((it) => !coming.includes(it))
    .join(", ");
  const { Constraints = [] } = TaskTemplate.Placement ?? {};
  const fix = isRefused
    ? "Follow the advice above: --without-data excuses only the data that no snapshot has"
    : `To start it without that data, add --without-data ${Name}`;
  const hasNode = Mode.Global ?? view.nodes().some((it) => matchesConstraints(Constraints, it));
  return [
    missing &&
      (withoutData.includes(Name) && !isRefused
        ? `${Name} will start without ${missing}`
        : `${Name} will stay stopped, because nothing restores ${missing}. ${fix}`),
    ...remoteVolumeMounts(TaskTemplate).map(
      ({ name }) =>
        `${Name} writes to the network or plugin volume ${name}, which nothing restores: it starts empty unless the new hosts reach the same storage`,
    ),
    ...readBindPaths(TaskTemplate).map(
      (path) =>
        `${Name} reads ${path} on its host, which nothing restores: copy it to the new hosts first, or ${Name} will ${withoutData.includes(Name) ? "start without it" : "stay stopped"}`,
    ),
    hasNode
      ? ""
      : `no new host meets the constraints of ${Name} (${Constraints.join(", ")}): rename a host, or change them afterwards with "docker service update --detach" and run "shoal cluster recover"`,
  ].filter((it) => it !== "");
}
