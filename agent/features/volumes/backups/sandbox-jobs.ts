/** Builds the jobs that run a service in a sandbox, on the leader. No I/O. */
import { payloadItems } from "../../../../core/dispatcher/assignments.ts";
import { refusal } from "../../../../core/errors.ts";
import { LOAD_LABEL } from "../../../../core/objects/backup-labels.ts";
import { type BackupPolicy, type BackupSlot, shortId } from "../../../../core/objects/backup.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import { IDENTITY_LEVEL, keepsMarkers, requireLevel } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { nextTaskOf } from "../../../../core/volumes/task-volumes.ts";
import type { Sandbox, Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { openAssignments, type Vault } from "../../../platform/sealing/vault.ts";

/** Each slot has one name, so that a job removes what an interrupted one has left. */
export function sandboxOf(
  view: ClusterView,
  vault: Vault,
  service: Service,
  { slot, nodeId }: BackupSlot,
): Sandbox {
  const name = `shoal-sandbox-${service.id}-${slot}`;
  const { version, createdAtMs, updatedAtMs, specVersion } = service;
  const body: Task = {
    ...nextTaskOf(service, slot),
    id: "sandbox",
    version,
    createdAtMs,
    updatedAtMs,
    specVersion,
    nodeId,
    desiredState: "running",
    status: { state: "assigned", atMs: updatedAtMs, message: "" },
  };
  const items = [{ key: name, kind: "task", body } as const, ...payloadItems(view, body)];
  const message = { type: "complete", generation: 1, put: items, removed: [] as string[] } as const;
  const { put } = openAssignments(vault, message, (error) => {
    throw error;
  });
  return {
    name,
    task: put.find((it) => it.kind === "task")?.body ?? body,
    secrets: put.flatMap((it) => (it.kind === "secret" ? it.body : [])),
    configs: put.flatMap((it) => (it.kind === "config" ? it.body : [])),
  };
}

/** @throws {ClusterError} if the managers or the node are too old for a sandbox. */
export function requireSandbox(view: ClusterView, nodeId: string, purpose: string): void {
  requireLevel(view, IDENTITY_LEVEL, purpose);
  if (!keepsMarkers(view, nodeId))
    throw refusal(`${purpose} needs a newer shoal on ${hostnameOf(view, nodeId)}: upgrade it`);
}

/** @throws {ClusterError} if the service has no load command. */
export function requireLoadCommand({ spec }: Service, { load }: BackupPolicy, dump: Snapshot) {
  if (load !== undefined) return;
  throw refusal(
    `snapshot ${shortId(dump.id)} of ${spec.Name} is a dump, which only the application can load: give the command with --load or the label ${LOAD_LABEL}, or restore it into a new volume with --as (see "shoal help backups")`,
  );
}
