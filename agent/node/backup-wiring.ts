/** Connects backups (agent/features/volumes/backups) to this node. Their code is imported when it is first needed. */
import type { SendJob } from "../features/volumes/backups/job-client.ts";
import { afterReport } from "../manager/report-gate.ts";
import { reasonOf, refusal } from "../../core/errors.ts";
import type { ClusterView } from "../../core/store/view.ts";
import type { DriverDeps } from "../features/volumes/backups/steps.ts";
import type { JobTable } from "../features/volumes/backups/job-table.ts";
import { askNode } from "../manager/ask-nodes.ts";
import type { Drivers } from "../manager/operation-runner.ts";
import { recordBackupTime } from "./lifecycle/manager-status.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import type { ManagerComponents, Member } from "./lifecycle/state.ts";

/** A node has one table of jobs, whether the leader polls it locally or through a session. */
const jobTables = new WeakMap<Member, Promise<JobTable>>();

export const imageLoader = (host: NodeHost) => async (reference: string) =>
  (await host.images.get()).load(reference);

export function backupJobHandler(host: NodeHost, member: Member): JobTable {
  const load = async () => {
    const { createJobTable } = await import("../features/volumes/backups/job-table.ts");
    return createJobTable({
      socketPath: host.options.engineSocket,
      nodeId: member.identity.nodeId,
      sandboxStep: (step) => member.local.sandboxStep(step),
      loadImage: imageLoader(host),
    });
  };
  return async (request) => {
    const table = jobTables.get(member) ?? load();
    jobTables.set(member, table);
    return (await table)(request);
  };
}

export function backupDrivers(
  host: NodeHost,
  member: Member,
  { manager, rpc }: Pick<ManagerComponents, "manager" | "rpc">,
): Drivers {
  const { vault, clock, options, dataDir } = host;
  const { nodeId, clusterId } = member.identity;
  const local = { "backup-job": backupJobHandler(host, member) };
  const nodes = { selfId: nodeId, local, sessionOf: rpc.sessionOf };
  const send: SendJob = (target, request) =>
    askNode<"backup-job">(nodes, target, "backup-job", request);
  const deps: DriverDeps = {
    vault,
    nowMs: clock.nowMs,
    send: afterReport(send, rpc.reports),
  };
  const encodeState = async () => {
    const { encodeBackup } = await import("./state-archive/archive.ts");
    let isStale = false;
    const { index, data } = await manager.snapshot(() => {
      isStale = true;
    });
    const createdAt = new Date(clock.nowMs()).toISOString();
    const header = { createdAt, shoalVersion: options.version, clusterId, nodeId, index, isStale };
    return encodeBackup({ header, snapshot: data, dataKeys: vault.keys() });
  };
  const images = async () => {
    const { withStaging, manager: side } = await host.images.get();
    return { ...side(), withStaging };
  };
  const resticImageOf = (view: ClusterView) => view.cluster()?.backup?.image ?? "";
  const provideImage = async (image: string) => {
    const { provideStoredImage } = await import("../features/volumes/backups/container.ts");
    await provideStoredImage(options.engineSocket, image, imageLoader(host));
  };
  const leader = { vault, socketPath: options.engineSocket, nodeId, images };
  return {
    "image-restore": async (run) => {
      const { driveImageRestore } = await import("../features/volumes/backups/image-restore.ts");
      const image = run.operation.details.image ?? run.read(resticImageOf);
      await provideImage(image).catch((error: unknown) => {
        throw refusal(`${reasonOf(error)}: if that image is lost too, name another with --image`);
      });
      return driveImageRestore(leader, run);
    },
    backup: async (run) =>
      (await import("../features/volumes/backups/backup-driver.ts")).driveBackup(deps, run),
    restore: async (run) =>
      (await import("../features/volumes/backups/restore-driver.ts")).driveRestore(deps, run),
    verify: async (run) =>
      (await import("../features/volumes/backups/verify.ts")).driveVerify(deps, run),
    "repository-check": async (run) => {
      const { driveCheck } = await import("../features/volumes/backups/check-driver.ts");
      return driveCheck({ ...deps, leaderId: nodeId }, run);
    },
    "cluster-backup": async (run) => {
      const { driveClusterBackup } = await import("../features/volumes/backups/cluster-state.ts");
      await provideImage(run.read(resticImageOf));
      const onSaved = () => recordBackupTime(dataDir, clock.nowMs());
      return driveClusterBackup({ ...leader, encodeState, onSaved }, run);
    },
  };
}
