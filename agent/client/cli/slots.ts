/** `shoal slots`: where the slots of a stateful service live, moving and forgetting them. */
import type { SlotLine } from "../../api/routes/slots.ts";
import type { ApiClient } from "../api-client.ts";
import { print } from "./print.ts";
import { table } from "./table.ts";

const pathOf = (service: string) => `/shoal/v1/services/${encodeURIComponent(service)}/slots`;
const slotPath = (service: string, slot: string) =>
  `${pathOf(service)}/${encodeURIComponent(slot)}`;

/** @throws {ClusterError} what the agent refused. */
export async function listSlots(api: ApiClient, service: string): Promise<void> {
  const answer = await api.request(pathOf(service));
  const slots = (await answer.json()) as SlotLine[];
  const rows = slots.map((one) => [
    one.Name,
    one.Node?.Hostname ?? "",
    one.Node?.State ?? "",
    one.TaskState ?? (one.IsUsed ? "" : "(scaled down)"),
    Object.entries(one.Addresses)
      .map(([network, address]) => `${network} ${address}`)
      .join(", "),
  ]);
  print(table(["SLOT", "HOME", "NODE", "TASK", "ADDRESSES"], rows));
}

/** Without a node the scheduler chooses. @throws {ClusterError} as listSlots. */
export async function moveSlot(
  api: ApiClient,
  service: string,
  slot: string,
  flags: { node?: string; force?: boolean },
): Promise<void> {
  await api.request(slotPath(service, slot), {
    method: "POST",
    body: { Node: flags.node ?? "", Force: flags.force === true },
  });
  const where = flags.node === undefined ? "the next node that can have it" : flags.node;
  process.stdout.write(
    `Slot ${slot} of ${service} lives on ${where} now; its volumes stay where they were.\n`,
  );
}

/** @throws {ClusterError} as listSlots. */
export async function forgetSlot(api: ApiClient, service: string, slot: string): Promise<void> {
  await api.request(slotPath(service, slot), { method: "DELETE" });
  process.stdout.write(
    `Slot ${slot} of ${service} has no home and no addresses any more; its volumes stay where they are.\n`,
  );
}
