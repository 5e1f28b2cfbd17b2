/** Plans and drives the operation that proves snapshots, by restoring each into a sandbox. */
import { backedUpVolumes, replicasWithData } from "../../../../core/backups/slots.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { shortId, type VerifyDetails } from "../../../../core/objects/backup.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import type { Volume } from "../../../../core/objects/volume.ts";
import { matchesConstraints } from "../../../../core/placement/constraint.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import type { Draft } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { BackupJob } from "../../../../net/rpc/backup-schemas.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";
import { refuseUnlistedBackup } from "./later-backups.ts";
import { latestWanted, snapshotOfChoice } from "./owners.ts";
import { recordedBackup } from "./recorded-backups.ts";
import { layoutChangeOf, refuseOtherLayout } from "./layout.ts";
import { refuseOtherCluster, refuseOtherDatabase } from "./restore-guards.ts";
import type { RestoreRequest } from "./restore-request.ts";
import { requireLoadCommand, requireSandbox, sandboxOf } from "./sandbox-jobs.ts";
import { findSnapshot, isDump, tagValue, tagValues } from "./snapshot-tags.ts";
import {
  acquireLocks,
  type DriverDeps,
  nodeProblem,
  repositoryLock,
  requireService,
  resultsText,
  runStep,
} from "./steps.ts";

/** Returns the snapshot that the request names, or else the latest of each slot. */
export function chooseSnapshots(view: ClusterView, request: RestoreRequest) {
  const { service, snapshots, snapshotRef, slotKey } = request;
  const replicas = replicasWithData(view, service);
  const named = snapshotRef === undefined ? undefined : findSnapshot(snapshots, snapshotRef);
  const only = slotKey ?? (named && tagValue(named, "slot"));
  const keys = only === undefined ? replicas.map(({ key }) => key) : [only];
  if (keys.length === 0)
    throw refusal(
      `service ${service.spec.Name} has no replicas: choose a snapshot with --snapshot`,
    );
  return keys.map((key) => {
    const replica = replicas.find((it) => it.key === key) ?? { key, slot: Number(key) || 0 };
    const volumes = backedUpVolumes(service, replica.slot, view.node(replica.nodeId ?? ""));
    const latest = latestWanted(snapshots, key, volumes);
    const place = { ...replica, nodeId: replica.nodeId ?? "", volumes };
    const choice = latest && snapshotOfChoice(view, { latest, snapshots }, place);
    const snapshot = named ?? choice?.snapshot ?? latest;
    if (snapshot && !named) {
      // The default advice is a restore, which would overwrite the volume of a user who only wants to read.
      const chooser = "--snapshot";
      refuseOtherCluster(view, snapshots, snapshot, chooser);
      if (!choice) refuseOtherDatabase(view, request, snapshot);
      refuseOtherLayout(
        view,
        service,
        snapshot,
        layoutChangeOf,
        "take a new backup, or name it with --snapshot",
      );
      // Another service may save a shared volume elsewhere, which says nothing about this repository.
      const isHere = (copy: Volume) => recordedBackup(view, copy, request.policy) !== undefined;
      const saved = volumes.filter((name) => view.volumesByName(name).some(isHere));
      refuseUnlistedBackup(view, request, snapshot, { ...place, volumes: saved }, chooser);
    }
    if (snapshot) return { ...replica, snapshot };
    throw refusal(`the repository has no complete snapshot of ${service.spec.Name}.${key}`);
  });
}

/** @throws {ClusterError} if a slot has no snapshot, or no node can run the sandbox. */
export function verifyOperation(
  view: ClusterView,
  id: string,
  request: RestoreRequest & { check: string | undefined },
): Draft<"operation"> {
  const { service, policy, check } = request;
  const { Name: serviceName, Labels, TaskTemplate } = service.spec;
  const nodes = view
    .nodes()
    .filter((it) => nodeProblem(it) === undefined)
    .filter((it) => matchesConstraints(TaskTemplate.Placement?.Constraints ?? [], it));
  const pending = chooseSnapshots(view, request).map(({ slot, key, nodeId, snapshot }) => {
    const node = request.node ?? nodes.find((it) => it.id === nodeId) ?? nodes[0];
    if (!node) throw refusal(`no ready node meets the constraints of ${serviceName}: use --node`);
    requireSandbox(view, node.id, "verifying a snapshot");
    if (isDump(snapshot)) requireLoadCommand(service, policy, snapshot);
    const [saved, volumes] = [tagValues(snapshot, "volume"), backedUpVolumes(service, slot, node)];
    const missing = volumes.find((name) => !saved.includes(name));
    if (missing !== undefined)
      throw refusal(
        `snapshot ${shortId(snapshot.id)} lacks volume ${missing}, which ${serviceName} mounts now: take a new backup`,
      );
    const kind = isDump(snapshot) && { isDump: true as const };
    const { id: snapshotId, atMs: snapshotAtMs } = snapshot;
    return { slot, key, nodeId: node.id, volumes, snapshotId, snapshotAtMs, ...kind };
  });
  const stack = Labels?.[STACK_LABEL];
  const subject = { serviceId: service.id, serviceName, policy, ...(check && { check }) };
  return {
    id,
    details: { kind: "verify", ...subject, pending, results: [] },
    title: `verify a backup of ${serviceName}`,
    state: "running",
    message: "Starting",
    ...(stack === undefined ? {} : { stack }),
    // A restore uses a sandbox of the same name.
    locks: [`restore/${service.id}`],
    fenced: [],
  };
}

export async function driveVerify(deps: DriverDeps, run: OperationRun<VerifyDetails>) {
  const { policy, serviceId, serviceName, check } = run.operation.details;
  await acquireLocks(run, () => ({ locks: [repositoryLock(policy.repository)] }));
  for (const slot of run.operation.details.pending) {
    const { snapshotId, volumes } = slot;
    const job: BackupJob = {
      type: "verify",
      snapshotId,
      volumes,
      sandbox: run.read((view) =>
        sandboxOf(view, deps.vault, requireService(view, serviceId), slot),
      ),
      ...(slot.isDump && { load: policy.load ?? "" }),
      ...(check && { check }),
    };
    const name = `${serviceName}.${slot.key}`;
    const step = `snapshot ${shortId(snapshotId)} on ${run.read((view) => hostnameOf(view, slot.nodeId))}`;
    const { output } = await runStep(deps, run, slot, job, `Verifying ${step}`).catch(
      (error: unknown) => {
        if (!(error instanceof ClusterError) || run.signal.aborted) throw error;
        throw refusal(`${name}, ${step}: ${error.message}`);
      },
    );
    const checked = check ? `, and the check passed${output ? ` with: ${output}` : ""}` : "";
    const result = `${name}: the service started from ${step}${checked}`;
    await run.commit((_view, { details }) => ({
      details: {
        ...details,
        pending: details.pending.slice(1),
        passed: [...(details.passed ?? []), { key: slot.key, snapshotAtMs: slot.snapshotAtMs }],
        results: [...details.results, result],
      },
    }));
  }
  await run.commit({ state: "done", message: resultsText(run.operation.details.results) });
}
