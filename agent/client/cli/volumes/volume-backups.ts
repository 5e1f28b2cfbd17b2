/** `shoal volume backup`, `snapshots`, `restore`, `verify` and `dump`. */
import { DUMP_SIZE_HEADER, type VolumeList } from "../../../specs/volumes.ts";
import { shortId } from "../../../../core/objects/backup.ts";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { REPOSITORY_LABEL } from "../../../../core/objects/backup-labels.ts";
import type { ApiClient } from "../../api-client.ts";
import { backupPath, fetchSnapshots, requestBackup, requestRestore } from "../../volume-api.ts";
import { followOperation } from "../common/operations.ts";
import { print, printJson } from "../common/print.ts";
import { table, timeText } from "../common/table.ts";

export type VolumeBackupFlags = { slot?: string; force?: boolean; detach?: boolean };
export type VolumeRestoreFlags = {
  snapshot?: string;
  slot?: string;
  node?: string;
  as?: string;
  load?: string;
  check?: string;
  force?: boolean;
  all?: boolean;
  detach?: boolean;
};

export async function backUpVolumes(
  api: ApiClient,
  ref: string,
  flags: VolumeBackupFlags,
): Promise<void> {
  const id = await requestBackup(api, ref, { Slot: flags.slot, Force: flags.force });
  await followOperation(api, id, flags);
}

export async function listVolumeSnapshots(
  api: ApiClient,
  ref: string,
  flags: { node?: string; json?: boolean },
): Promise<void> {
  const snapshots = await fetchSnapshots(api, ref, flags.node);
  if (flags.json) return printJson(snapshots);
  const rows = snapshots.map(({ ID, Time, Slot, Kind, Node, Volumes, IsIncomplete }) => [
    shortId(ID),
    timeText(Time),
    Slot,
    IsIncomplete ? `${Kind} (incomplete)` : Kind,
    Node,
    Volumes.join(", "),
  ]);
  print(table(["ID", "TIME", "SLOT", "KIND", "NODE", "VOLUMES"], rows));
}

export async function restoreVolumes(
  api: ApiClient,
  ref: string | undefined,
  flags: VolumeRestoreFlags,
): Promise<void> {
  if (ref === undefined && (!flags.all || (flags.load ?? flags.slot) !== undefined)) {
    const flag = flags.load === undefined ? "--slot" : "--load";
    const fix = flags.all ? `${flag} needs a service` : "Specify a service or volume, or --all";
    throw new ClusterError("invalid-argument", fix);
  }
  if (ref === undefined || flags.all) return restoreLostVolumes(api, ref, flags);
  const body = { ...choiceOf(flags), As: flags.as, Force: flags.force };
  const { ID = "" } = await requestRestore(api, ref, body);
  await followOperation(api, ID, flags);
}

const choiceOf = ({ snapshot, slot, node, load }: VolumeRestoreFlags) => ({
  Snapshot: snapshot,
  Slot: slot,
  Node: node,
  Load: load,
});

export async function verifySnapshots(api: ApiClient, ref: string, flags: VolumeRestoreFlags) {
  const body = { ...choiceOf(flags), Check: flags.check };
  const response = await api.request(`${backupPath(ref)}/verify`, { method: "POST", body });
  await followOperation(api, ((await response.json()) as { ID: string }).ID, flags);
}

export async function writeDump(api: ApiClient, ref: string, flags: VolumeRestoreFlags) {
  const request = { method: "POST", body: choiceOf(flags) } as const;
  const { body, headers } = await api.request(`${backupPath(ref)}/dump`, request);
  const size = Number(headers.get(DUMP_SIZE_HEADER));
  let [doneBytes, reason] = [
    0,
    'the manager could not read the rest. Try again; if the repository is the cause, "shoal alerts" has the reason',
  ];
  try {
    for await (const chunk of body ?? []) {
      await new Promise<void>((resolve, reject) => {
        process.stdout.write(chunk, (error) => (error ? reject(error) : resolve()));
      });
      doneBytes += chunk.length;
    }
  } catch (error) {
    reason = reasonOf(error);
  }
  if (doneBytes !== size)
    throw new ClusterError(
      "docker",
      `The dump ends after ${doneBytes} of ${size} bytes: ${reason}`,
    );
}

/** Returns the services with backups, and those that have lost a volume which none of these shares. */
async function servicesToRestore(api: ApiClient): Promise<string[]> {
  const filters = encodeURIComponent(JSON.stringify({ label: [REPOSITORY_LABEL] }));
  const services = (await api.json(`/services?filters=${filters}`)) as { Spec: { Name: string } }[];
  const names = services.map(({ Spec }) => Spec.Name);
  const { Volumes } = (await api.json("/shoal/v1/volumes")) as VolumeList;
  const others = Volumes.filter(
    ({ Loss, Stale, Node }) => !Stale && (Loss ?? Node.State === "removed"),
  )
    .map(({ Users }) => Users.flatMap((it) => (it.HasLeft ? [] : it.Service)))
    .filter((users) => !users.some((it) => names.includes(it)));
  return [...new Set([...names, ...others.flat()])].sort();
}

/** Restores one service after the other, and continues after a failure. */
async function restoreLostVolumes(
  api: ApiClient,
  only: string | undefined,
  flags: VolumeRestoreFlags,
): Promise<void> {
  const names = only === undefined ? await servicesToRestore(api) : [only];
  if (names.length === 0) return print(`No service has the label ${REPOSITORY_LABEL}`);
  const failed = new Set<string>();
  for (const name of names) {
    const report = (problem: string) => {
      failed.add(name);
      const needsCommand = problem.includes("--snapshot") && !problem.includes("volume restore");
      const how = needsCommand
        ? ` (without --all: "shoal volume restore ${name} --snapshot ID")`
        : "";
      print(`${name}: not restored: ${problem}${how}`);
    };
    try {
      const { ID, Problems } = await requestRestore(api, name, {
        ...choiceOf(flags),
        LostOnly: true,
      });
      for (const problem of Problems) report(problem);
      if (ID !== undefined) await followOperation(api, ID);
      else if (Problems.length === 0) print(`${name}: no volume is lost`);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      report(error.message);
    }
  }
  if (failed.size === 0) return;
  throw new ClusterError(
    "docker",
    `Failed to restore the volumes of ${[...failed].join(", ")}: see the messages above`,
  );
}
