/** `shoal volume ls` and `shoal volume rm`. */
import { ClusterError } from "../../../core/errors.ts";
import { sizeText } from "../../../core/size-text.ts";
import { volumeName } from "../../../net/rpc/volume-schemas.ts";
import type { VolumeInfo, VolumeList } from "../../api/routes/volume-list.ts";
import { plainLine } from "../../host/plain-text.ts";
import type { ApiClient } from "../api-client.ts";
import { followOperation } from "./operations.ts";
import { print, printJson } from "./print.ts";
import { ago, table } from "./table.ts";

export type ListFlags = { node?: string; orphans?: boolean; json?: boolean };
export type RemoveFlags = { node: string; force?: boolean };

const USERS_SHOWN_MAX = 3;
const SHORT_ID_LENGTH = 12;

export async function listVolumes(
  api: ApiClient,
  name: string | undefined,
  flags: ListFlags,
): Promise<void> {
  const query = new URLSearchParams();
  if (name !== undefined) query.set("name", name);
  if (flags.node !== undefined) query.set("node", flags.node);
  if (flags.orphans) query.set("orphans", "true");
  const list = (await api.json(`/shoal/v1/volumes?${query.toString()}`)) as VolumeList;
  if (flags.json) return printJson(list);
  const nodes = Map.groupBy(
    new Map(list.Volumes.map(({ Node }) => [Node.ID, Node])).values(),
    ({ Hostname }) => Hostname,
  );
  const rows = list.Volumes.map((volume) => {
    const { ID, Hostname } = volume.Node;
    const isAmbiguous = nodes.get(Hostname)?.length !== 1;
    return [
      volume.Name,
      isAmbiguous ? `${Hostname} (${ID.slice(0, SHORT_ID_LENGTH)})` : Hostname,
      sizeOf(volume),
      usersOf(volume),
      volume.LastBackup ? ago(volume.LastBackup.Time, Date.now()) : "never",
      statusOf(volume),
    ];
  });
  print(table(["VOLUME", "NODE", "SIZE", "USERS", "LAST-BACKUP", "STATUS"], rows));
  for (const warning of list.Warnings) process.stderr.write(`Warning: ${plainLine(warning)}\n`);
}

export async function removeVolume(
  api: ApiClient,
  name: string,
  flags: RemoveFlags,
): Promise<void> {
  // Names such as ".." would change the request's path.
  if (!volumeName.safeParse(name).success) {
    const message = `invalid volume name ${JSON.stringify(name)}: see "shoal volume ls" for the names`;
    throw new ClusterError("invalid-argument", message);
  }
  const query = new URLSearchParams({ node: flags.node, force: String(flags.force === true) });
  const response = await api.request(`/shoal/v1/volumes/${name}?${query.toString()}`, {
    method: "DELETE",
  });
  const { ID } = (await response.json()) as { ID: string };
  await followOperation(api, ID);
}

function sizeOf({ SizeBytes, IsMeasuring }: VolumeInfo): string {
  if (SizeBytes === undefined) return IsMeasuring ? "measuring" : "-";
  return `${sizeText(SizeBytes)}${IsMeasuring ? " (measuring)" : ""}`;
}

function usersOf({ Users, Containers = [] }: VolumeInfo): string {
  const slots = Users.toSorted((a, b) => Number(a.HasLeft) - Number(b.HasLeft)).map(
    ({ Service, Slot, HasLeft }) =>
      `${Service}${Slot === 0 ? "" : `.${Slot}`}${HasLeft ? " (left)" : ""}`,
  );
  const names = [...slots, ...Containers.map((name) => `container ${name}`)];
  const more = names.length > USERS_SHOWN_MAX ? ["..."] : [];
  return [...names.slice(0, USERS_SHOWN_MAX), ...more].join(", ") || "-";
}

function statusOf({ Status, Stale, Node }: VolumeInfo): string {
  const reason = Stale?.Reason === "moved" ? `moved to ${Stale.MovedTo}` : Stale?.Reason;
  const status = reason === undefined ? Status.replace("-", " ") : `stale (${reason})`;
  if (Node.State === "ready" || Node.State === "unknown") return status;
  const isImplied = Status === "unknown" || (Status === "in-use" && Node.State !== "disconnected");
  return isImplied ? `node ${Node.State}` : `${status}, node ${Node.State}`;
}
