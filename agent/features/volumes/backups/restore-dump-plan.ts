/** Decides which of a slot's volumes a dump is loaded into. No I/O. */
import { refusal } from "../../../../core/errors.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import { volumeId } from "../../../../core/objects/volume.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  leftToOthers,
  sharedBySubpath,
  sharedSubpathText,
  writersBeside,
} from "../../../../core/backups/mounts.ts";
import { backedUpVolumes, type Replica } from "../../../../core/backups/slots.ts";
import { VOLUME_PREFIX } from "../../../../core/volumes/restore-advice.ts";
import { nextTaskOf, volumesOf } from "../../../../core/volumes/task-volumes.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { SINGLE_FILE } from "../../../specs/images/bundle.ts";
import { requireLoadCommand, requireSandbox } from "./sandbox-jobs.ts";
import { latestOfVolume } from "./owners.ts";
import { dataOf, isDump, tagValue, tagValues } from "./snapshot-tags.ts";
import { isLost } from "./restore-guards.ts";
import type { RestoreRequest, SlotInput } from "./restore-request.ts";

const hasFileSnapshot = ({ others = [] }: RestoreRequest, name: string) =>
  others.some((it) => tagValue(it, "kind") === "files" && tagValues(it, "volume").includes(name));

/** Returns the dumps that other replicas have taken of the same data as `dump`. One load replaces it for all. */
export function sharedDumps(
  snapshots: readonly Snapshot[],
  replicas: readonly Replica[],
  { key, nodeId }: Replica,
  dump: Snapshot,
): Snapshot[] {
  const names = tagValues(dump, "volume");
  const hasSameData = (it: Snapshot) =>
    tagValues(it, "volume").length === names.length &&
    names.every((name) => dataOf(it, name) && dataOf(it, name)?.id === dataOf(dump, name)?.id);
  return (isDump(dump) && nodeId !== undefined ? replicas : [])
    .filter((it) => it.key !== key && it.nodeId === nodeId)
    .flatMap((it) => latestOfVolume(snapshots, it.key, names[0] ?? "") ?? [])
    .filter((it) => isDump(it) && hasSameData(it));
}

/** @throws {ClusterError} if a template may give each of the replicas on one copy a database of its own. */
export function refuseSeparateDatabases(
  { service: { spec } }: RestoreRequest,
  { key }: Replica,
  [other]: readonly Snapshot[],
): void {
  const { Env = [], Mounts = [], Hostname } = spec.TaskTemplate.ContainerSpec;
  if (!other || !JSON.stringify([Env, Mounts, Hostname]).includes(".Task.")) return;
  throw refusal(
    `${spec.Name}.${key} shares its volume with slot ${tagValue(other, "slot")}, but each may have its own database there, and a load empties it: restore one with "shoal volume restore ${spec.Name} --slot ${key}", then write out the other dumps with "shoal volume dump ${spec.Name} --slot SLOT", and load them yourself`,
  );
}

/** Describes the lost volumes among `saved` if a dump may be loaded into none of them. */
export function unloadableTexts(
  view: ClusterView,
  request: RestoreRequest,
  replica: Replica,
  saved: string[],
): string[] {
  const { service } = request;
  const { Name } = service.spec;
  const node = view.node(replica.nodeId ?? "");
  const left = leftToOthers(view, service, replica.slot, node);
  const shared = sharedBySubpath(view, service, replica.slot, node);
  const isSavedElsewhere = (name: string) => left.includes(name) || hasFileSnapshot(request, name);
  const hasOwn = !backedUpVolumes(service, replica.slot, node).every(isSavedElsewhere);
  const lost = saved.filter((name) => isLost(view, request, replica, [name]));
  if (lost.some((name) => !shared.includes(name) && !(hasOwn && isSavedElsewhere(name)))) return [];
  return lost.map((name) =>
    isSavedElsewhere(name)
      ? `the dump of ${Name}.${replica.key} lacks the files of volume ${name}: restore the service that saves them`
      : `${sharedSubpathText(name)}: once ${Name} runs without its data, write the dump out with "shoal volume dump ${Name}", and load it yourself`,
  );
}

/** Returns the volumes that a load empties first. Nothing shows which of them the dump has the data of. */
export function volumesToLoad(
  view: ClusterView,
  request: RestoreRequest,
  { replica, snapshot, target, volumes }: SlotInput & { target: NodeObject; volumes: string[] },
): string[] {
  const { service, policy, volume, isForced } = request;
  requireLoadCommand(service, policy, snapshot);
  requireSandbox(view, target.id, "loading a dump");
  const mounts = volumesOf(nextTaskOf(service, replica.slot), target);
  const subpathOf = (name: string) => mounts.find((it) => it.name === name && it.subpath)?.subpath;
  const isIntact = (name: string) => !isLost(view, request, replica, [name]);
  const left = leftToOthers(view, service, replica.slot, target);
  const shared = sharedBySubpath(view, service, replica.slot, target);
  const isKept = (name: string) =>
    isIntact(name)
      ? (request.isLostOnly || subpathOf(name) === SINGLE_FILE) && target.id === replica.nodeId
      : left.includes(name) || shared.includes(name) || hasFileSnapshot(request, name);
  const own = volumes.every(isKept) ? volumes : volumes.filter((name) => !isKept(name));
  const { Name } = service.spec;
  const partial = own
    .filter((name) => isIntact(name) || shared.includes(name))
    .find((name) => (subpathOf(name) ?? SINGLE_FILE) !== SINGLE_FILE);
  if (partial !== undefined)
    throw refusal(
      `${Name} mounts only a subpath of volume ${partial}, all of which a load would empty: write the dump out with "shoal volume dump ${Name}", and load it yourself`,
    );
  const hasOtherData = own.some((name) => isIntact(name) || left.includes(name));
  if (own.length > 1 && hasOtherData && volume === undefined && !isForced)
    throw refusal(
      `loading a dump would empty all of ${own.join(", ")}: restore the one that has the database with "shoal volume restore ${own.some((it) => view.serviceByName(it)) ? VOLUME_PREFIX : ""}VOLUME --slot ${replica.key}", or all of them with "shoal volume restore ${Name} --slot ${replica.key} --force"`,
    );
  // A recovery holds such a service back by itself.
  const directories = own.filter((name) => subpathOf(name) !== SINGLE_FILE);
  const isRepeated = own.every(
    (name) => view.volume(volumeId({ nodeId: target.id, name }))?.stale?.reason === "incomplete",
  );
  const isDecided = volume !== undefined || isForced === true || isRepeated;
  const force = request.isLostOnly
    ? `go ahead with "shoal volume restore ${Name} --slot ${replica.key} --force"`
    : "add --force";
  if (directories.length > 1 && !isDecided && !service.isHeld)
    throw refusal(
      `a dump brings back only the database, so ${Name}.${replica.key} would start without the other files of ${directories.join(", ")}: bring their disk back, or ${force}`,
    );
  for (const name of isForced || isRepeated || service.isHeld ? [] : own) {
    if (writersBeside(view, service, replica.slot, name).length > 0)
      throw refusal(
        `a load empties volume ${name}, and the dump lacks any files that another service has written there${hasFileSnapshot(request, name) ? ", although that one's snapshots have them" : ""}: to do without them, ${force}`,
      );
  }
  return own;
}
