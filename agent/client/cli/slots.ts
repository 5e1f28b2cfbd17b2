/** `shoal slots`: lists, moves and releases slots, which are the numbered replicas of a stateful service. */
import type { SlotInfo } from "../../api/routes/slots.ts";
import type { ApiClient } from "../api-client.ts";
import { print } from "./print.ts";
import { table } from "./table.ts";

const pathOf = (service: string) => `/shoal/v1/services/${encodeURIComponent(service)}/slots`;
const slotPath = (service: string, slot: string) =>
  `${pathOf(service)}/${encodeURIComponent(slot)}`;

export async function listSlots(api: ApiClient, service: string): Promise<void> {
  const response = await api.request(pathOf(service));
  const slots = (await response.json()) as SlotInfo[];
  const rows = slots.map((slot) => [
    slot.Name,
    slot.Node?.Hostname ?? "",
    slot.Node?.State ?? "",
    slot.TaskState ?? (slot.IsUsed ? "" : "(scaled down)"),
    Object.entries(slot.Addresses)
      .map(([network, address]) => `${network} ${address}`)
      .join(", "),
  ]);
  print(table(["SLOT", "NODE", "NODE-STATE", "TASK", "ADDRESSES"], rows));
}

/** Moves one replica (`slot`) of a stateful service to `flags.node`, or to a node that the scheduler chooses. */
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
  const target = flags.node === undefined ? "the next suitable node" : flags.node;
  process.stdout.write(
    `Slot ${slot} of ${service} is now pinned to ${target}. Its volumes were not moved.\n`,
  );
}

export async function forgetSlot(api: ApiClient, service: string, slot: string): Promise<void> {
  await api.request(slotPath(service, slot), { method: "DELETE" });
  process.stdout.write(
    `Released the pinned node and addresses of slot ${slot} of ${service}. Its volumes were not removed.\n`,
  );
}
