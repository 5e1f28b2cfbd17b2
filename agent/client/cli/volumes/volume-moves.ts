/** `shoal volume move`, `shoal slots move --with-data` and `shoal slots failover`. */
import { ClusterError } from "../../../../core/errors.ts";
import { waitUntil } from "../../../../net/wait.ts";
import type { StartedMove } from "../../../api/routes/volumes/volume-moves.ts";
import type { ApiClient } from "../../api-client.ts";
import { followOperation } from "../common/operations.ts";
import { print } from "../common/print.ts";

const POLL_MS = 100;
/** How long the command waits for the tasks to run on the target. */
const START_MS_MAX = 120_000;

type TaskInfo = {
  Slot?: number;
  NodeID?: string;
  Spec: { ContainerSpec: { Mounts?: { Source?: string }[] } };
  Status: { State: string };
};

export async function moveVolume(
  api: ApiClient,
  name: string,
  flags: { node: string; from?: string; detach?: boolean },
): Promise<void> {
  const body = { Node: flags.node, From: flags.from };
  await move(api, `/shoal/v1/volumes/${encodeURIComponent(name)}/move`, body, flags);
}

export async function moveSlotWithData(
  api: ApiClient,
  service: string,
  slot: string,
  flags: { node?: string; force?: boolean; detach?: boolean; withData?: boolean },
): Promise<void> {
  const problem = flagProblem(flags);
  if (problem !== undefined) throw new ClusterError("invalid-argument", problem);
  const path = `/shoal/v1/services/${encodeURIComponent(service)}/slots/${encodeURIComponent(slot)}/move`;
  await move(api, path, { Node: flags.node }, flags);
}

export async function failOverSlot(
  api: ApiClient,
  service: string,
  slot: string,
  flags: { force?: boolean; sync: boolean; detach?: boolean },
): Promise<void> {
  const path = `/shoal/v1/services/${encodeURIComponent(service)}/slots/${encodeURIComponent(slot)}/failover`;
  await move(api, path, { Force: flags.force, NoSync: !flags.sync }, flags);
}

function flagProblem(flags: Parameters<typeof moveSlotWithData>[3]): string | undefined {
  if (!flags.withData) return "--detach applies only to a move with --with-data";
  if (flags.node === undefined) return "--with-data needs a target node: add --node NODE";
  if (!flags.force) return undefined;
  return "--force cannot be combined with --with-data: the target must be able to run the task";
}

async function move(
  api: ApiClient,
  path: string,
  body: object,
  flags: { detach?: boolean },
): Promise<void> {
  const started = (await api.json(path, { method: "POST", body })) as StartedMove;
  if (flags.detach) return print(started.ID);
  print(`Started operation ${started.ID}. It continues if you interrupt this command.`);
  await followOperation(api, started.ID);
  const deadlineMs = performance.now() + START_MS_MAX;
  for (const slot of started.Slots) {
    const name = `${slot.Name}.${slot.Slot}`;
    const wait = { periodMs: POLL_MS, timeoutMs: deadlineMs - performance.now() };
    const outcome = await waitUntil(wait, () => outcomeOf(api, slot, started));
    if (!outcome) {
      throw new ClusterError(
        "deadline",
        `The data has moved, but ${name} is not running after ${START_MS_MAX / 1_000} s. Run "shoal why ${name}" for the reason`,
      );
    }
    print(`${name} ${outcome}.`);
  }
}

async function outcomeOf(
  api: ApiClient,
  { ServiceID, Slot }: StartedMove["Slots"][number],
  { TargetID, Volumes }: StartedMove,
): Promise<string | undefined> {
  const filters = encodeURIComponent(JSON.stringify({ service: [ServiceID] }));
  // The managers may be electing a leader, so a failed request counts as "not yet".
  const response = await api.call(`/tasks?filters=${filters}`).catch(() => undefined);
  if (response?.status === 404) return "has been renamed or removed meanwhile";
  const tasks = response?.ok ? ((await response.json()) as TaskInfo[]) : [];
  const running = tasks.filter((task) => task.Slot === Slot && task.Status.State === "running");
  if (running.some(({ NodeID }) => NodeID === TargetID)) return "is running again";
  const mayMount = ({ Spec }: TaskInfo) =>
    Spec.ContainerSpec.Mounts?.some(
      ({ Source = "" }) => Volumes.includes(Source) || Source.includes("{{"),
    ) ?? true;
  return running.length > 0 && !running.some(mayMount)
    ? "has been given another volume meanwhile"
    : undefined;
}
