/** `shoal slots`: lists, moves, stops and releases slots, which are the numbered replicas of a stateful service. */
import { ClusterError } from "../../../../core/errors.ts";
import { waitUntil } from "../../../../net/wait.ts";
import type { SlotInfo } from "../../../api/routes/volumes/slots.ts";
import type { ApiClient } from "../../api-client.ts";
import { print, printError, printJson } from "../common/print.ts";
import { printWithStandbys } from "./standby-table.ts";

const STOP_WAIT = { periodMs: 250, timeoutMs: 600_000 };

const pathOf = (service: string) => `/shoal/v1/services/${encodeURIComponent(service)}/slots`;
const slotPath = (service: string, slot: string) =>
  `${pathOf(service)}/${encodeURIComponent(slot)}`;

export async function listSlots(
  api: ApiClient,
  service: string,
  flags: { json?: boolean },
): Promise<void> {
  const response = await api.request(pathOf(service));
  const slots = (await response.json()) as SlotInfo[];
  if (flags.json) return printJson(slots);
  const rows = slots.map((slot) => [
    slot.Name,
    slot.Node?.Hostname ?? "",
    slot.Node?.State ?? "",
    taskText(slot),
    Object.entries(slot.Addresses)
      .map(([network, address]) => `${network} ${address}`)
      .join(", "),
  ]);
  printWithStandbys(["SLOT", "NODE", "NODE-STATE", "TASK", "ADDRESSES"], rows, slots);
}

function taskText({ IsStopped, IsStopping, TaskState, IsUsed }: SlotInfo): string {
  if (IsStopped) return IsStopping ? "stopping" : "stopped";
  return TaskState ?? (IsUsed ? "" : "(scaled down)");
}

/** Stops a slot, and waits until its container has exited, so that its volume can be used next. */
export async function stopSlot(api: ApiClient, service: string, slot: string): Promise<void> {
  await api.request(`${slotPath(service, slot)}/stop`, { method: "POST" });
  const read = async () =>
    ((await api.json(pathOf(service))) as SlotInfo[]).find(({ Slot }) => Slot === Number(slot));
  const info = await waitUntil(
    STOP_WAIT,
    read,
    (it) => !it?.IsStopping || it.Node?.State === "down",
  );
  if (info?.IsStopping) {
    throw new ClusterError(
      "deadline",
      `Slot ${slot} of ${service} is marked as stopped, but its node ${info.Node?.Hostname} (${info.Node?.State}) has not confirmed that the container exited: check with shoal slots ls ${service}`,
    );
  }
  print(
    `Slot ${slot} of ${service} is stopped. Start it with: shoal slots start ${service} ${slot}`,
  );
}

export async function startSlot(api: ApiClient, service: string, slot: string): Promise<void> {
  await api.request(`${slotPath(service, slot)}/start`, { method: "POST" });
  const slots = (await api.json(pathOf(service))) as SlotInfo[];
  const isUnused = slots.some(({ Slot, IsUsed }) => Slot === Number(slot) && !IsUsed);
  print(
    isUnused
      ? `Slot ${slot} of ${service} is no longer stopped, but the service has too few replicas to start it. Scale it up with: docker service scale ${service}=${slot}`
      : `Slot ${slot} of ${service} is starting.`,
  );
}

/** Moves one replica (`slot`) of a stateful service to `flags.node`, or to a node that the scheduler chooses. */
export async function moveSlot(
  api: ApiClient,
  service: string,
  slot: string,
  flags: { node?: string; force?: boolean },
): Promise<void> {
  const response = (await api.json(slotPath(service, slot), {
    method: "POST",
    body: { Node: flags.node ?? "", Force: flags.force === true },
  })) as { Warnings?: string[]; IsPinned?: boolean } | undefined;
  for (const warning of response?.Warnings ?? []) printError(`Warning: ${warning}`);
  const target = flags.node === undefined ? "the next suitable node" : flags.node;
  process.stdout.write(
    response?.IsPinned === false
      ? `Slot ${slot} of ${service} continues with its host directories on ${target}. It is not stateful, so it is not pinned.\n`
      : `Slot ${slot} of ${service} is now pinned to ${target}. Its volumes were not moved.\n`,
  );
}

export async function forgetSlot(api: ApiClient, service: string, slot: string): Promise<void> {
  await api.request(slotPath(service, slot), { method: "DELETE" });
  process.stdout.write(
    `Released the pinned node and addresses of slot ${slot} of ${service}. Its volumes were not removed.\n`,
  );
}
