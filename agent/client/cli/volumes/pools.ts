/** `shoal pool`: lists, creates and enlarges the nodes' pools. */
import { ClusterError } from "../../../../core/errors.ts";
import { plural, sizeText } from "../../../../core/text.ts";
import { waitUntil } from "../../../../net/wait.ts";
import type { PoolChange, PoolInfo } from "../../../specs/volumes.ts";
import type { ApiClient } from "../../api-client.ts";
import { print, printError, printJson } from "../common/print.ts";
import { table } from "../common/table.ts";

/** The node reads all of a device before it formats it. */
const CHANGE_WAIT = { periodMs: 100, timeoutMs: 48 * 3_600_000 };

type Flags = { node: string; size?: string; file?: string; device?: string; replace?: boolean };

const fetchPools = async (api: ApiClient) => (await api.json("/shoal/v1/pools")) as PoolInfo[];
const size = (bytes: number | undefined) => (bytes === undefined ? "" : sizeText(bytes));

export async function listPools(api: ApiClient, flags: { json?: boolean }): Promise<void> {
  const pools = await fetchPools(api);
  if (flags.json) return printJson(pools);
  const rows = pools.map(({ Node, State, SizeBytes, FreeBytes, Source = "", Problem = "" }) => [
    Node.Hostname,
    State,
    size(SizeBytes),
    size(FreeBytes),
    Source,
    Problem,
  ]);
  print(table(["NODE", "STATE", "SIZE", "FREE", "SOURCE", "PROBLEM"], rows));
}

async function change(api: ApiClient, node: string, suffix: string, body: object) {
  const path = `/shoal/v1/nodes/${encodeURIComponent(node)}/pool${suffix}`;
  let shown: string | undefined;
  const { IsDone, LostVolumes = 0 } = await waitUntil(
    CHANGE_WAIT,
    async () => {
      const result = (await (
        await api.request(path, { method: "POST", body })
      ).json()) as PoolChange;
      if (result.Progress !== undefined && result.Progress !== shown) printError(result.Progress);
      shown = result.Progress;
      return result;
    },
    (it) => it.IsDone,
  );
  if (!IsDone) throw new ClusterError("deadline", `${node} is still working: repeat this command`);
  return LostVolumes;
}

export async function createPool(api: ApiClient, flags: Flags): Promise<void> {
  const { node, size: Size, file: File, device: Device, replace: Replace } = flags;
  const lostCount = await change(api, node, "", { Size, File, Device, Replace });
  print(`The pool of ${node} is mounted.`);
  if (lostCount > 0)
    print(
      `It lacks the data of ${plural(lostCount, "volume")}, to restore or accept: see "shoal volume ls --node ${node}".`,
    );
}

export async function growPool(api: ApiClient, { node, size: Size }: Flags): Promise<void> {
  await change(api, node, "/grow", { Size });
  print(`The pool of ${node} now ${Size === undefined ? "fills its device" : `has ${Size}`}.`);
}
