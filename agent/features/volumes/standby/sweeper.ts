/** Ends the assignments that no slot needs, and removes the snapshots of ended ones from the nodes' pools. */
import { reasonOf } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import type { Task } from "../../../../core/objects/task.ts";
import type { StandbyRef, Volume } from "../../../../core/objects/volume.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import type { HeldCopy } from "../../../../core/standby/failover.ts";
import {
  assignedVolumesOf,
  displacedTasks,
  endGrants,
} from "../../../../core/placement/source-tasks.ts";
import { endAssignments, planDisposal } from "../../../../core/standby/plan.ts";
import { standbySets } from "../../../../core/standby/sets.ts";
import { editVolumes } from "../../../../core/volumes/edits.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { ControllerContext } from "../../../manager/controller.ts";
import type { Manager } from "../../../manager/manager.ts";
import type { StandbyNodes } from "./protocol.ts";

const RETRY_MS = 15_000;
const TIMEOUT_MS = 10 * 60_000;
const NODES_AT_ONCE = 8;

type Deps = {
  manager: Pick<Manager, "readLocal" | "propose">;
  standby: StandbyNodes;
  monotonicMs(): number;
};
type Knowledge = {
  /** Reports whether an assignment is known to have a complete copy. */
  isReplaced(id: string): boolean;
  found(id: string, copy: HeldCopy | undefined): void;
};

/** Starts work that reads the state itself, which it must not do within the caller's read. `work` never rejects. */
export const afterRead = (work: () => Promise<unknown>) => queueMicrotask(() => void work());

/** Returns the IDs of the assignments of which the node is the source, and of which it is the standby. */
function assignmentsOf(view: ClusterView, nodeId: NodeId) {
  const idsOf = (refs: ({ id: string } | undefined)[]) =>
    [...new Set(refs.flatMap((it) => it?.id ?? []))].sort();
  const held = view.volumes().filter(({ standby }) => standby?.nodeId === nodeId);
  return {
    sentIds: idsOf(view.volumesByNode(nodeId).map(({ standby }) => standby)),
    heldIds: idsOf(held.map(({ standby }) => standby)),
  };
}

export function createSweeper(
  { manager, standby, monotonicMs }: Deps,
  context: ControllerContext,
  { isReplaced, found }: Knowledge,
) {
  const { log, wake } = context;
  /** Each change of a node's assignments needs two sweeps, because a pass may still be ending during the first. */
  type State = { signature?: string; dueCount: number; isRunning?: boolean; dueAtMs: number };
  const nodes = new Map<NodeId, State>();

  /** Returns false if a copy has to stay for now. */
  const sweepNode = async (nodeId: NodeId, sentIds: string[]): Promise<boolean> => {
    const signal = AbortSignal.any([context.signal, AbortSignal.timeout(TIMEOUT_MS)]);
    const { copies } = await standby.call(nodeId, "list", { sentIds }, signal);
    let isClean = true;
    for (const { id, copy } of copies) {
      const disposal = manager.readLocal((view) => {
        if (assignmentsOf(view, nodeId).heldIds.includes(id)) return "assigned";
        // The operation's handover decides whether the copy has been promoted.
        const isInUse = view
          .operations()
          .some(
            ({ state, details }) =>
              state === "running" && details.kind === "move" && details.standby?.id === id,
          );
        if (isInUse) return undefined;
        return copy ? planDisposal(view, nodeId, copy, isReplaced) : { kept: [], spare: [] };
      });
      if (disposal === "assigned") found(id, copy);
      else if (disposal === undefined) isClean = false;
      else {
        const { kept, spare } = disposal;
        for (const { nodeId: sourceId, ...volume } of spare)
          await standby.call(sourceId, "confirm", volume, signal);
        const { names } = await standby.call(
          nodeId,
          "drop",
          { id, kept, snapshot: copy?.snapshot },
          signal,
        );
        if (names.length === 0) continue;
        const node = manager.readLocal((view) => hostnameOf(view, nodeId));
        log.warn(
          { node, volumes: names },
          "Kept a standby copy as volumes, because its source has lost that data",
        );
      }
    }
    return isClean;
  };

  /** Starts the sweeps that are due, and returns the delay until the next one. */
  const sweep = () =>
    manager.readLocal((view) => {
      let delayMs = Infinity;
      for (const id of nodes.keys()) if (view.node(id)?.status.state !== "ready") nodes.delete(id);
      for (const { id, hasPool, status, unreportedSinceMs } of view.nodes()) {
        if (!hasPool || status.state !== "ready" || unreportedSinceMs !== undefined) continue;
        const state = nodes.getOrInsert(id, { dueCount: 0, dueAtMs: 0 });
        const assignments = assignmentsOf(view, id);
        const signature = JSON.stringify(assignments);
        if (state.signature !== signature)
          Object.assign(state, { signature, dueCount: 2, dueAtMs: 0 });
        if (state.dueCount === 0 || state.isRunning) continue;
        const waitMs = state.dueAtMs - monotonicMs();
        if (waitMs > 0) delayMs = Math.min(delayMs, waitMs);
        const isBusy = [...nodes.values()].filter((it) => it.isRunning).length >= NODES_AT_ONCE;
        if (waitMs > 0 || isBusy) continue;
        state.isRunning = true;
        state.dueCount -= 1;
        afterRead(async () => {
          const isClean = await sweepNode(id, assignments.sentIds).catch((error: unknown) =>
            log.debug(
              { nodeId: id, err: reasonOf(error) },
              "Failed to tidy a node's standby copies",
            ),
          );
          state.isRunning = false;
          if (!isClean) state.dueCount ||= 1;
          if (state.dueCount < 2) state.dueAtMs = monotonicMs() + RETRY_MS;
          wake();
        });
      }
      return delayMs;
    });

  const releasing = new Set<string>();
  /** Ends the assignments of these copies if their nodes still have the data. A failure is left to the next call. */
  const release = (unneeded: readonly Volume[]) => {
    for (const [id, copies] of Map.groupBy(unneeded, (it) => it.standby?.id ?? "")) {
      const isReady = ({ nodeId, loss }: Volume) =>
        !loss && manager.readLocal((view) => view.node(nodeId)?.status.state === "ready");
      if (releasing.has(id) || !copies.every(isReady)) continue;
      releasing.add(id);
      void releaseOne(copies)
        .catch((error: unknown) => log.debug({ err: reasonOf(error) }, "Failed to end a standby"))
        .finally(() => releasing.delete(id));
    }
  };
  const releaseOne = async (copies: Volume[]) => {
    const signal = AbortSignal.any([context.signal, AbortSignal.timeout(TIMEOUT_MS)]);
    for (const { nodeId, name, data } of copies)
      if (data) await standby.call(nodeId, "confirm", { name, data }, signal);
    const actions = manager.readLocal((view) => {
      const edits = editVolumes(view);
      for (const copy of endAssignments(view, standbySets(view)).unneeded)
        if (copies.some(({ id }) => id === copy.id)) edits.set(copy, { standby: undefined });
      return edits.actions();
    });
    if (actions.length > 0) await manager.propose(actions);
  };

  /** Lets the successors of displaced tasks start. A failure or a valid grant is left to the next call. */
  const revoke = () =>
    manager.readLocal((view) => {
      for (const task of displacedTasks(view)) {
        const assigned = assignedVolumesOf(view, task)[0]?.standby;
        if (!assigned || task.lease?.state !== "expired" || shouldRun(task)) continue;
        if (releasing.has(task.id) || view.node(assigned.nodeId)?.status.state !== "ready")
          continue;
        releasing.add(task.id);
        const { index } = view;
        afterRead(() =>
          revokeOne(task, assigned, index)
            .catch((error: unknown) => log.debug({ err: reasonOf(error) }, "Failed to end a lease"))
            .finally(() => releasing.delete(task.id)),
        );
      }
    });
  const revokeOne = async (task: Task, { id, nodeId }: StandbyRef, index: number) => {
    const signal = AbortSignal.any([context.signal, AbortSignal.timeout(RETRY_MS)]);
    const { waitMs, copy } = await standby.call(nodeId, "refuse", { id, index }, signal);
    // Only a copy shows that the source knows the assignment, and so asks that node.
    if (copy && waitMs === 0) await manager.propose(endGrants([task]));
  };
  return { sweep, release, revoke };
}
