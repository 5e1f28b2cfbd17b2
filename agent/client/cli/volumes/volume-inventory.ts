/** `shoal volume ls`, `accept` and `rm`. */
import { plainLine } from "../../../platform/host/plain-text.ts";
import type { ApiClient } from "../../api-client.ts";
import { requestAcceptance, requestVolumeRemoval } from "../../volume-api.ts";
import { volumeSizeText, volumeStatusText, volumeUserText } from "../../volume-text.ts";
import { followOperation } from "../common/operations.ts";
import { print, printJson } from "../common/print.ts";
import { ago } from "../common/table.ts";
import { printWithStandbys } from "./standby-table.ts";
import type { VolumeInfo, VolumeList } from "../../../specs/volumes.ts";

export type ListFlags = { node?: string; orphans?: boolean; json?: boolean };
export type CopyFlags = { node: string; force?: boolean };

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
      volumeSizeText(volume),
      usersOf(volume),
      volume.LastBackup ? ago(volume.LastBackup.Time, Date.now()) : "never",
      volumeStatusText(volume),
    ];
  });
  const titles = ["VOLUME", "NODE", "SIZE", "USERS", "LAST-BACKUP", "STATUS"];
  printWithStandbys(titles, rows, list.Volumes);
  for (const warning of list.Warnings) process.stderr.write(`Warning: ${plainLine(warning)}\n`);
}

export async function acceptVolume(api: ApiClient, name: string, flags: CopyFlags): Promise<void> {
  const accepted = await requestAcceptance(api, name, flags);
  const { Slots, Without, Remaining = [], Lost = [], Warnings = [] } = accepted;
  for (const warning of Warnings) process.stderr.write(`Warning: ${plainLine(warning)}\n`);
  const users = Slots.length > 0 ? ` for ${Slots.join(", ")}` : "";
  const without = Without ? `, without volume ${Without.join(", ")}` : "";
  print(
    Without?.includes(name)
      ? `Accepted that volume ${name} is no longer mounted${users}. The volume was kept.`
      : `Accepted volume ${name} on ${flags.node}${users}${without}. Other copies and all snapshots were kept.`,
  );
  for (const other of Remaining)
    print(
      `No task starts there until you accept volume ${other} too: shoal volume accept ${other} --node ${flags.node} --force`,
    );
  for (const other of Lost)
    print(
      `No task starts there yet, because volume ${other} is lost on ${flags.node}: restore it (see "shoal help backups"), or start without its data: shoal volume accept ${other} --node ${flags.node} --force`,
    );
}

export async function removeVolume(api: ApiClient, name: string, flags: CopyFlags): Promise<void> {
  await followOperation(api, await requestVolumeRemoval(api, name, flags));
}

function usersOf({ Users, Containers = [] }: VolumeInfo): string {
  const slots = Users.toSorted((a, b) => Number(a.HasLeft) - Number(b.HasLeft)).map(volumeUserText);
  const names = [...slots, ...Containers.map((name) => `container ${name}`)];
  const more = names.length > USERS_SHOWN_MAX ? ["..."] : [];
  return [...names.slice(0, USERS_SHOWN_MAX), ...more].join(", ") || "-";
}
