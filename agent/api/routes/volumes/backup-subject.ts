/** Finds the service or volume that a request names, checks the caller's rights, and lists its snapshots. */
import { lineageOf } from "../../../../core/objects/recovery.ts";
import type { Volume } from "../../../../core/objects/volume.ts";
import { isMounting } from "../../../../core/volumes/task-volumes.ts";
import { z } from "zod";
import { ClusterError, invalid, reasonOf, refusal } from "../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../core/frozen.ts";
import {
  COMMAND_LENGTH_MAX,
  isDirectoryRepository,
  readBackupPolicy,
  REPOSITORY_LABEL,
} from "../../../../core/objects/backup-labels.ts";
import type { BackupPolicy, RestoreSlot } from "../../../../core/objects/backup.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { liveVolumes, replicasWithData } from "../../../../core/backups/slots.ts";
import {
  FORMER_NAMES_MAX,
  type Snapshot,
  SNAPSHOTS_MAX,
} from "../../../../net/rpc/backup-schemas.ts";
import { serviceAccess } from "../../../features/volumes/backups/access.ts";
import {
  isSelected,
  restoreQuery,
  type SnapshotQuery,
  snapshotQuery,
  sortSnapshots,
} from "../../../features/volumes/backups/former-names.ts";
import {
  formerClusterTags,
  noteLaterVolumes,
} from "../../../features/volumes/backups/later-volumes.ts";
import {
  lastBackupsOf,
  missingText,
  usersOfRepository,
} from "../../../features/volumes/backups/recorded-backups.ts";
import type { RestoreRequest } from "../../../features/volumes/backups/restore-request.ts";
import { tagValue, withoutSuperseded } from "../../../features/volumes/backups/snapshot-tags.ts";
import { nodeProblem, requireBackupNode } from "../../../features/volumes/backups/steps.ts";
import { scopeDeniedMessage } from "../../../specs/access.ts";
import { VOLUME_PREFIX } from "../../../../core/volumes/restore-advice.ts";
import { findPresentNode } from "../../../specs/request/lookup.ts";
import { findHostPrivilege } from "../../../specs/validate/host-privileges.ts";
import { foreignUseProblem } from "../../../specs/policy/stack-ownership.ts";
import { findScopedService, scopedView } from "../../authz/stack-scope.ts";
import { currentCaller, requireAdmin } from "../../request/caller.ts";
import { noteDamage, readSnapshots } from "./backup-snapshots.ts";
import { type ApiContext, proposeWithRetry } from "../common/context.ts";

/** The engine's rule for volume names. */
const VOLUME_NAME = /^[a-zA-Z0-9][\w.-]{1,254}$/;

export const text = z.string().min(1).max(255).optional();
const command = z.string().trim().min(1).max(COMMAND_LENGTH_MAX).optional();
export const snapshotChoice = z.strictObject({
  Snapshot: text,
  Slot: text,
  Node: text,
  Load: command,
});
export const verifySchema = snapshotChoice.extend({ Check: command });

/** A service with backup labels. `volume` and `slotKey` are set if it was named by one of its volumes. */
type Subject = { service: Service; policy: BackupPolicy; volume?: string; slotKey?: string };
type RecoveryListing = { listed: Snapshot[] | undefined };

/** Checks that the caller may use the service's data, and lists its snapshots. */
export async function readRequest(
  context: ApiContext,
  ref: string,
  body: z.output<typeof snapshotChoice> & { As?: string | undefined },
  recovery?: RecoveryListing,
): Promise<RestoreRequest> {
  await context.deps.read((view) =>
    authorizeRestore(view, findSubject(view, ref).service, body.As),
  );
  const subject = await readSubject(context, ref, body.Node, {
    recovery,
    mayBePartial: body.Snapshot !== undefined,
  });
  const lineage = await context.deps.read((view) => lineageOf(view.cluster()));
  // A held service takes the latest snapshot even if the new hosts' clocks are behind those of the former ones.
  const valid = (snapshots: Snapshot[]) =>
    body.Snapshot === undefined
      ? withoutSuperseded(snapshots, subject.service.isHeld ? lineage.slice(0, -1) : lineage)
      : snapshots;
  return {
    ...subject,
    snapshots: valid(subject.snapshots),
    unfiltered: subject.snapshots,
    others: valid(subject.others),
    policy: { ...subject.policy, ...(body.Load && { load: body.Load }) },
    isLostOnly: false,
    snapshotRef: body.Snapshot,
    slotKey: body.Slot ?? subject.slotKey,
  };
}

/** Finds a service of the caller's stacks by its name or ID, or by the name of one of its volumes. */
export function findSubject(view: ClusterView, ref: string): Subject {
  const visible = scopedView(view);
  const named = visible.serviceByName(ref);
  const volume = ref.startsWith(VOLUME_PREFIX) ? ref.slice(VOLUME_PREFIX.length) : ref;
  const candidates = named?.spec.Labels?.[REPOSITORY_LABEL] === undefined ? visible.services() : [];
  const users = candidates.flatMap((service) => {
    if (service.spec.Labels?.[REPOSITORY_LABEL] === undefined) return [];
    const keys = replicasWithData(view, service)
      .filter((replica) => liveVolumes(view, service, replica).includes(volume))
      .map(({ key }) => key);
    const [slotKey, other] = keys;
    if (slotKey === undefined) return [];
    return [{ service, volume, ...(other === undefined ? { slotKey } : {}) }];
  });
  if (users.length > 1) {
    const names = users.map(({ service }) => service.spec.Name).join(", ");
    throw invalid(`several services back up volume ${volume}: name one of ${names}`);
  }
  if (users.length === 0 && volume !== ref)
    throw new ClusterError(
      "not-found",
      `no service backs up a volume ${volume}: see "shoal volume ls"`,
    );
  const found = users[0] ?? { service: findNamedService(view, ref) };
  const policy = readBackupPolicy(found.service.spec.Labels);
  if (typeof policy === "object") return { ...found, policy };
  throw refusal(
    policy ??
      `service ${found.service.spec.Name} has no label ${REPOSITORY_LABEL}: see "shoal help backups"`,
  );
}

function findNamedService(view: ClusterView, ref: string): Service {
  try {
    return findScopedService(view, ref);
  } catch (error) {
    if (!(error instanceof ClusterError) || error.code !== "not-found") throw error;
    const heir = heirOf(scopedView(view), view.volumes(), ref);
    if (heir) return heir;
    throw new ClusterError(
      "not-found",
      `service or volume ${ref} not found: name a service with the label ${REPOSITORY_LABEL}, or one of its volumes`,
    );
  }
}

/** Returns the service that has replaced the one which the advice about a failed restore names. */
function heirOf(
  view: Pick<ClusterView, "services" | "node" | "serviceByName">,
  volumes: readonly Volume[],
  name: string,
): Service | undefined {
  const damaged = volumes.filter(
    ({ stale }) => stale?.reason === "incomplete" && stale.restore?.args.startsWith(`${name} `),
  );
  const [heir, other] = view
    .services()
    .filter(
      ({ spec: { Name: serviceName, Labels } }) =>
        Labels?.[REPOSITORY_LABEL] !== undefined &&
        damaged.some((copy) =>
          [1, ...copy.users.map((it) => it.slot)].some((slot) =>
            isMounting(view, { serviceName, slot }, copy),
          ),
        ),
    );
  return other ? undefined : heir;
}

/** Finds the service, and lists its snapshots. For a held service, `recovery` also notes the later volumes. */
export async function readSubject(
  context: ApiContext,
  ref: string,
  nodeRef: string | undefined,
  {
    recovery,
    mayBePartial = false,
  }: { recovery?: RecoveryListing | undefined; mayBePartial?: boolean } = {},
): Promise<Subject & { node: NodeObject | undefined; snapshots: Snapshot[]; others: Snapshot[] }> {
  const { deps } = context;
  const { subject, node, nodes, access, query, ownQuery, formerTags } = await deps.read((view) => {
    const subject = findSubject(view, ref);
    const node = nodeRef ? requireBackupNode(view, findPresentNode(view, nodeRef).id) : undefined;
    const access = serviceAccess(view, deps.vault, subject.service, subject.policy);
    const [query, ownQuery] = [
      restoreQuery(view, subject.service),
      snapshotQuery(view, subject.service),
    ];
    return {
      subject,
      node,
      nodes: node ? [node] : readersOf(view, subject),
      access,
      query,
      ownQuery,
      formerTags: recovery && subject.service.isHeld ? formerClusterTags(view) : undefined,
    };
  });
  const listWithFormer = async (tags: string[]) => {
    // One listing serves both purposes if it has room.
    const sets = [query.tags, ...(query.alternatives ?? [])];
    const fits = recovery?.listed !== undefined || sets.length <= FORMER_NAMES_MAX;
    const found =
      recovery?.listed ??
      (await readSnapshots(deps, nodes, access, {
        tags,
        ...(fits && { alternatives: sets }),
      }));
    const note = (view: ClusterView) => noteLaterVolumes(view, found);
    if ((await deps.read(note)).length > 0) await proposeWithRetry(context, () => deps.read(note));
    return fits && found.length < SNAPSHOTS_MAX
      ? found.filter((it) => isSelected(query, it))
      : undefined;
  };
  const list = (it: SnapshotQuery) => readSnapshots(deps, nodes, access, { ...it, mayBePartial });
  const all =
    (formerTags && (await listWithFormer(formerTags))) ??
    (await notingMissing(context, subject, nodes, () => list(query)));
  // Those of other services may have displaced the service's own.
  const rest = all.length < SNAPSHOTS_MAX ? [] : await list(ownQuery);
  const listed = [...new Map([...rest, ...all].map((it) => [it.id, it])).values()]
    .filter((it) => tagValue(it, "slot") !== "")
    .sort((a, b) => a.atMs - b.atMs);
  return {
    ...subject,
    node,
    ...(await deps.read((view) => sortSnapshots(view, subject.service, listed))),
  };
}

/** Runs the listing, and records it as a failed check if it lacks a slot's last backup. */
async function notingMissing(
  { deps }: ApiContext,
  { service, policy: { repository } }: Subject,
  nodes: readonly NodeObject[],
  list: () => Promise<Snapshot[]>,
): Promise<Snapshot[]> {
  const isSeen = ({ nodeId }: Volume) =>
    !isDirectoryRepository(repository) || nodes.some(({ id }) => id === nodeId);
  const readUsers = () =>
    deps.read((view) =>
      usersOfRepository(view, repository).filter(
        (it) => it.service.id === service.id && isSeen(it.copy),
      ),
    );
  // A backup may save one snapshot and expire another during the listing.
  const before = new Set((await readUsers()).map(({ last }) => last?.snapshotId));
  const compare = async (listed: Snapshot[], describe = missingText) => {
    // A restored state does not know the later backups, which may have expired its last one.
    const isOutdated = (slot: string, atMs = 0) =>
      listed.some(
        (it) => it.atMs > atMs && `${tagValue(it, "service")}.${tagValue(it, "slot")}` === slot,
      );
    const users = (await readUsers()).filter(({ slot, last }) => !isOutdated(slot, last?.atMs));
    const missing = lastBackupsOf(users).find(
      ({ id }) => before.has(id) && !listed.some((it) => it.id.startsWith(id)),
    );
    if (missing && listed.length < SNAPSHOTS_MAX)
      await noteDamage(deps, repository, describe(missing), 0);
    return listed;
  };
  return list().then(compare, async (error: unknown) => {
    const reason = reasonOf(error);
    if (reason.includes(PEER_ERROR_TEXTS.noRepository)) await compare([], () => reason);
    throw error;
  });
}

/** Chooses the nodes that list the snapshots. A directory may differ between nodes, so each slot's node reads it. */
function readersOf(view: ClusterView, { service, policy }: Subject): NodeObject[] {
  const usable = view.nodes().filter((node) => nodeProblem(node) === undefined);
  const holderIds = replicasWithData(view, service).map(({ nodeId }) => nodeId);
  const holders = usable.filter(({ id }) => holderIds.includes(id));
  if (isDirectoryRepository(policy.repository) && holders.length > 0) return holders;
  const node = holders[0] ?? usable.find(({ role }) => role === "manager") ?? usable[0];
  if (!node) throw refusal("no node is ready to read the repository");
  return [node];
}

/** An administrator may have let the service mount another stack's volume, which a restore would replace. */
export function requireOwnVolumes(view: ClusterView, slots: readonly RestoreSlot[]): void {
  const caller = currentCaller();
  if (!caller?.stacks) return;
  for (const { nodeId, sourceId = nodeId, volumes } of slots) {
    const copies = volumes
      .flatMap((name) => view.volumesByName(name))
      .filter((it) => it.nodeId === nodeId || it.nodeId === sourceId);
    const foreign = copies.find(
      ({ stack }) => stack !== undefined && !caller.stacks?.includes(stack),
    );
    if (!foreign) continue;
    throw new ClusterError(
      "forbidden",
      `cannot restore volume ${foreign.name}: it belongs to a stack outside yours. Ask an administrator to restore it`,
    );
  }
}

/** A restore writes data that a container will use, so it needs the rights to deploy such a container. */
function authorizeRestore(
  view: ClusterView,
  { spec }: Service,
  newVolume: string | undefined,
): void {
  const privilege = findHostPrivilege(view, spec.TaskTemplate);
  if (privilege !== undefined)
    requireAdmin(`restoring service ${spec.Name} with host access (${privilege})`);
  if (newVolume === undefined) return;
  if (!VOLUME_NAME.test(newVolume)) {
    throw invalid(
      `"${newVolume}" is not a valid volume name: use 2 to 255 letters, digits, "_", "." and "-", starting with a letter or digit`,
    );
  }
  const caller = currentCaller();
  if (caller?.stacks) {
    const mount = { Type: "volume", Source: newVolume, VolumeOptions: { Labels: spec.Labels } };
    const user = {
      Name: spec.Name,
      Mode: {},
      TaskTemplate: { ContainerSpec: { Image: "", Mounts: [mount] } },
    };
    const problem = foreignUseProblem({ view, stacks: caller.stacks, actions: [] }, user);
    if (problem !== undefined)
      throw new ClusterError("forbidden", scopeDeniedMessage(caller, problem));
  }
  if (view.volumesByName(newVolume).length === 0) return;
  throw new ClusterError(
    "name-conflict",
    `volume ${newVolume} already exists: choose another name, or delete it with "shoal volume rm"`,
  );
}
