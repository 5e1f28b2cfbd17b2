/**
 * The API requests about volumes, backups and operations that the CLI and the web console share. Those that read a
 * repository have no timeout, because the node may first have to pull the restic image.
 */
import { ClusterError } from "../../core/errors.ts";
import { volumeName } from "../../net/rpc/volume-schemas.ts";
import type { AcceptedVolume, RestoreResponse, SnapshotInfo } from "../specs/volumes.ts";
import type { ClusterApi } from "./api-client.ts";

export const backupPath = (ref: string) => `/shoal/v1/backups/${encodeURIComponent(ref)}`;
export const operationPath = (ref: string) => `/shoal/v1/operations/${encodeURIComponent(ref)}`;

/** Starts a backup of a service, or of the slot that has a volume. Returns the operation's ID. */
export async function requestBackup(
  api: ClusterApi,
  ref: string,
  body: { Slot: string | undefined; Force: boolean | undefined },
): Promise<string> {
  const { ID } = (await api.json(backupPath(ref), { method: "POST", body })) as { ID: string };
  return ID;
}

export async function fetchSnapshots(
  api: ClusterApi,
  ref: string,
  node?: string,
): Promise<SnapshotInfo[]> {
  const query = node === undefined ? "" : `?node=${encodeURIComponent(node)}`;
  const response = await api.request(`${backupPath(ref)}/snapshots${query}`);
  return (await response.json()) as SnapshotInfo[];
}

export async function requestRestore(
  api: ClusterApi,
  ref: string,
  body: object,
): Promise<RestoreResponse> {
  const response = await api.request(`${backupPath(ref)}/restore`, { method: "POST", body });
  return (await response.json()) as RestoreResponse;
}

type CopyFlags = { node: string; force?: boolean };

/** Starts to delete one copy of a volume. Returns the operation's ID. */
export async function requestVolumeRemoval(
  api: ClusterApi,
  name: string,
  flags: CopyFlags,
): Promise<string> {
  const response = await api.request(copyPath(name, "", flags), { method: "DELETE" });
  return ((await response.json()) as { ID: string }).ID;
}

export async function requestAcceptance(api: ClusterApi, name: string, flags: CopyFlags) {
  return (await api.json(copyPath(name, "/accept", flags), { method: "POST" })) as AcceptedVolume;
}

function copyPath(name: string, suffix: string, { node, force }: CopyFlags): string {
  // Names such as ".." would change the request's path.
  if (!volumeName.safeParse(name).success) {
    const message = `invalid volume name ${JSON.stringify(name)}: see "shoal volume ls" for the names`;
    throw new ClusterError("invalid-argument", message);
  }
  const query = new URLSearchParams({ node, force: String(force === true) });
  return `/shoal/v1/volumes/${name}${suffix}?${query.toString()}`;
}

export async function requestCancel(api: ClusterApi, ref: string): Promise<void> {
  await api.request(`${operationPath(ref)}/cancel`, { method: "POST" });
}
