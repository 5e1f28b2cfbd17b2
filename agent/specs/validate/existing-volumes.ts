/** Refuses the specs that would not give a service the data that they ask for, because of volumes that exist. */
import { isUnwritten } from "../../../core/volumes/readers.ts";
import { type Volume, type VolumeUser } from "../../../core/objects/volume.ts";
import { posix } from "node:path";
import { refusal } from "../../../core/errors.ts";
import { localVolumeMounts, remoteVolumeMounts } from "../../../core/objects/local-data.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { Service, ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { hasDataIdentity, keepsMarkers } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { acceptCommand } from "../../../core/volumes/loss.ts";

/** The engine ignores the options of a volume that exists, so the task would find other data on each node. */
export function refuseLocalNamesake(view: ClusterView, spec: ServiceSpec, service?: Service): void {
  const former = service ? localVolumeMounts(service.spec.TaskTemplate) : [];
  for (const { name } of remoteVolumeMounts(spec.TaskTemplate)) {
    if (!former.some((it) => it.name === name)) continue;
    const copy = view.volumesByName(name).find(({ hasDevice }) => !hasDevice);
    if (!copy) continue;
    throw refusal(
      `volume ${name} exists on the disk of ${copy.hostname}, where its new driver options would have no effect: give the new volume another name, and copy the data`,
    );
  }
  // Only a volume that the stack declares itself gets the stack's label.
  const isOfStack = (name: string) =>
    (spec.TaskTemplate.ContainerSpec.Mounts ?? []).some(
      (it) =>
        it["Source"] === name &&
        (it["VolumeOptions"] as { Labels?: Labels } | undefined)?.Labels?.[STACK_LABEL],
    );
  for (const { name, device } of localVolumeMounts(spec.TaskTemplate)) {
    const before = former.find((it) => it.name === name);
    if (
      device === undefined &&
      before?.device !== undefined &&
      isOfStack(name) &&
      view.volumesByName(name).some(({ hasDevice, loss }) => hasDevice && !loss)
    )
      throw refusal(
        `volume ${name} would stay in ${before.device} although it no longer has driver options: declare it as external to keep that, or give the new volume another name`,
      );
    if (device === undefined || before?.device === device || !(before ?? isStateful(spec)))
      continue;
    const differs = (path = device) =>
      !device.includes("{{") && posix.resolve("/", path) !== posix.resolve("/", device);
    // The engine still has a volume whose disk is missing, as when that has come back under another name.
    const mayExist = (it: Volume) =>
      (it.hasDevice && isStateful(spec)) || (it.loss !== "missing" && !it.isAbsent);
    const copy = view
      .volumesByName(name)
      .filter((it) => keepsMarkers(view, it.nodeId) && !it.isUnlisted && mayExist(it))
      .find(({ hasDevice, directory }) => !hasDevice || differs(directory?.path ?? before?.device));
    if (copy)
      throw refusal(
        `volume ${name} exists on ${copy.hostname} with other storage than ${device}, and would keep that: give the new volume another name, and copy the data${copy.hasDevice ? " unless it is there already" : ""}`,
      );
  }
}

/** A read-only mount creates an empty copy on its node, which must not become a stateful service's data unnoticed. */
export function refuseUnwrittenCopy(view: ClusterView, spec: ServiceSpec, service?: Service): void {
  if (!service || !isStateful(spec) || !hasDataIdentity(view)) return;
  const former = localVolumeMounts(service.spec.TaskTemplate);
  for (const { name, isWritable } of localVolumeMounts(spec.TaskTemplate)) {
    const before = former.filter((it) => it.name === name);
    if (!isWritable || before.length === 0 || before.some((it) => it.isWritable)) continue;
    const copies = view
      .volumesByName(name)
      .filter(
        ({ stale, loss, hasDevice, nodeId }) => !stale && !loss && !hasDevice && view.node(nodeId),
      );
    const isOwn = ({ serviceName }: VolumeUser) => serviceName === spec.Name;
    // Entries from before feature level 4 do not say whether their slots have written.
    const onlyReads = ({ serviceName, isReader, isChosen }: VolumeUser) => {
      const template = view.serviceByName(serviceName)?.spec.TaskTemplate;
      const mounts = template ? localVolumeMounts(template).filter((it) => it.name === name) : [];
      return isReader ?? (!isChosen && mounts.length > 0 && !mounts.some((it) => it.isWritable));
    };
    const read = copies.find(
      ({ users }) => users.some((it) => isOwn(it) && !it.hasLeft) && users.every(onlyReads),
    );
    const writerOf = ({ users }: Volume) =>
      users.find((it) => !it.isAccepted && (isOwn(it) ? !it.isReader : !onlyReads(it)));
    const written = copies.find((it) => it !== read && writerOf(it));
    const writer = written && writerOf(written);
    if (!read || !written || !writer) continue;
    const unless = isUnwritten(read) ? "" : " if that is empty";
    const fix =
      isOwn(writer) && writer.hasLeft
        ? `return to that with "${acceptCommand(written)} --force"`
        : `first deploy it without that mount and delete the copy on ${read.hostname}${unless}`;
    throw refusal(
      `service ${spec.Name} would write to the copy of volume ${name} on ${read.hostname}, which it only reads so far, while ${writer.serviceName} has its data on ${written.hostname}: ${fix}, or continue without that data with "${acceptCommand(read)}"`,
    );
  }
}
