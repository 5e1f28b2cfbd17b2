/** Drives the operation that deletes one copy of a volume. Its lock and fence keep operations and tasks away. */
import { refusal } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import type { RemovalDetails } from "../../../../core/objects/volume-removal.ts";
import {
  isSameSlot,
  VOLUME_USERS_MAX,
  volumeId,
  type VolumeUser,
} from "../../../../core/objects/volume.ts";
import { currentUsers, removalObstacle } from "../../../../core/inventory/usage.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { editVolumes } from "../../../../core/volumes/edits.ts";
import { LOSS_TEXTS, lossOf } from "../../../../core/volumes/loss.ts";
import type { QueryResult } from "../../../../net/rpc/node-queries.ts";
import { waitUntil } from "../../../../net/wait.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";

/** How long the node may be unreachable, as during an election or a restart of its agent. */
const UNREACHABLE_MS_MAX = 30_000;
const RETRY_MS = 500;

export type AskToRemove = () => Promise<
  { result: QueryResult<"volume-remove"> } | { problem: string }
>;

export type AskToInspect = (
  nodeId: NodeId,
) => Promise<{ result: QueryResult<"volumes-here"> } | { problem: string }>;

export async function driveRemoval(
  run: OperationRun<RemovalDetails>,
  ask: AskToRemove,
  inspect: AskToInspect,
): Promise<void> {
  const { name, nodeId } = run.operation.details;
  const id = volumeId({ nodeId, name });
  const { hostname, isNodeRemoved, obstacle } = run.read((view) => {
    const volume = view.volume(id);
    return {
      hostname: volume?.hostname ?? nodeId,
      isNodeRemoved: !view.node(nodeId),
      obstacle: volume && removalObstacle(view, volume, Date.now()),
    };
  });
  // The API has checked this too, but before the fence was in place.
  if (obstacle) throw refusal("a task or slot has just been assigned to it");
  if (!isNodeRemoved) await requireSuccessor(run, inspect);
  run.cancelled.throwIfAborted();
  if (!isNodeRemoved) await deleteOnNode(run, checkingDisk(run, ask, inspect));
  await run.commit((view) => ({
    state: "done",
    message: isNodeRemoved
      ? `Removed the record of volume ${name}. No data was deleted, because node ${hostname} is no longer in the cluster`
      : `Deleted volume ${name} on ${hostname}`,
    actions: dropRecord(view, id),
  }));
}

/** The slots' present copies take over their former names, under which they may still have snapshots. */
function dropRecord(view: ClusterView, id: string): StoreAction[] {
  const gone = view.volume(id);
  if (!gone) return [];
  const former = gone.users.filter(({ serviceName }) => !view.serviceByName(serviceName));
  const copies = view.volumesByName(gone.name).filter((it) => it.id !== id && !it.stale);
  const edits = editVolumes(view);
  for (const copy of hasDataIdentity(view) ? copies : []) {
    const hasHeir = ({ slot }: VolumeUser) =>
      currentUsers(view, copy).some(
        (it) => it.slot === slot && !it.hasLeft && gone.users.some((was) => isSameSlot(was, it)),
      );
    const added = former
      .filter((it) => it.slot > 0 && hasHeir(it))
      .filter((it) => !copies.some(({ users }) => users.some((other) => isSameSlot(other, it))))
      .map(({ serviceName, slot, isReader }) => ({
        serviceName,
        slot,
        ...(isReader && { isReader }),
      }));
    if (added.length > 0)
      edits.set(copy, { users: [...added, ...copy.users].slice(-VOLUME_USERS_MAX) });
  }
  return [...edits.actions(), { type: "remove", table: "volume", id }];
}

/** The current copy may have been pruned or replaced since its node last reported. */
async function requireSuccessor(
  run: OperationRun<RemovalDetails>,
  inspect: AskToInspect,
): Promise<void> {
  const { name, successorId: nodeId } = run.operation.details;
  if (nodeId === undefined) return;
  const { marker: expected, hostname = nodeId } =
    run.read((view) => view.volume(volumeId({ nodeId, name }))) ?? {};
  const wait = { periodMs: RETRY_MS, timeoutMs: UNREACHABLE_MS_MAX, signal: run.cancelled };
  const response = await waitUntil(
    wait,
    () => inspect(nodeId),
    (it) => "result" in it,
  );
  const advice = "add --force to delete this one anyway";
  if ("problem" in response)
    throw refusal(
      `cannot check the current copy on ${hostname}: ${response.problem}; try again, or ${advice}`,
    );
  const found = response.result.volumes.find((it) => it.name === name);
  const loss = lossOf(expected, found && { marker: found.marker });
  if (loss) throw refusal(`its current copy on ${hostname} ${LOSS_TEXTS[loss]}; ${advice}`);
}

/** A copy is spare only on its own disk, which the node may lose while the deletion waits for it or its successor. */
function checkingDisk(
  run: OperationRun<RemovalDetails>,
  ask: AskToRemove,
  inspect: AskToInspect,
): AskToRemove {
  const { name, nodeId, successorId } = run.operation.details;
  const expected = run.read((view) => view.volume(volumeId({ nodeId, name }))?.marker);
  let needsCheck = successorId !== undefined && expected !== undefined;
  return async () => {
    const seen = needsCheck ? await inspect(nodeId) : undefined;
    if (seen && "problem" in seen) return seen;
    const found = seen?.result.volumes.find((it) => it.name === name);
    if (found && lossOf(expected, { marker: found.marker }) === "other")
      throw refusal(`it ${LOSS_TEXTS.other}; add --force to delete it anyway`);
    const response = await ask();
    needsCheck &&= "problem" in response;
    return response;
  };
}

/** A deletion cannot be undone, so a cancellation is ignored from here on. */
async function deleteOnNode(run: OperationRun<RemovalDetails>, ask: AskToRemove): Promise<void> {
  for (let reachedAtMs = performance.now(); ; await Bun.sleep(RETRY_MS)) {
    run.signal.throwIfAborted();
    const response = await ask();
    if ("problem" in response) {
      if (performance.now() - reachedAtMs < UNREACHABLE_MS_MAX) continue;
      throw refusal(
        `${response.problem}; once the node is back, check with "shoal volume ls" whether the volume still exists`,
      );
    }
    reachedAtMs = performance.now();
    const { state, detail = "" } = response.result;
    if (state === "removed") return;
    if (state === "failed") throw refusal(detail);
    // The message omits the container's name, because only administrators may see standalone containers.
    if (state === "in-use") {
      throw refusal(
        `a container uses it; find it with "docker ps --all --filter volume=${run.operation.details.name}" on that node, and remove it; shoal-hold-… may stay`,
      );
    }
  }
}
