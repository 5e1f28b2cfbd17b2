/** Routes that list, move, stop and release the slots (replicas) of a stateful service. */
import { dataBindPaths } from "../../../../core/objects/local-data.ts";
import { z } from "zod";
import { ClusterError, invalid, refusal } from "../../../../core/errors.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import { replicasOf, type Service } from "../../../../core/objects/service.ts";
import {
  forgetSlot,
  isStateful,
  moveSlot,
  STATEFUL_LABEL,
} from "../../../../core/objects/stateful.ts";
import { settleDirectories } from "../../../../core/orchestrator/directory-records.ts";
import { taskName } from "../../../../core/objects/task.ts";
import { volumeId } from "../../../../core/objects/volume.ts";
import { volumeLock } from "../../../../core/objects/operation.ts";
import { orphanedCopyOf } from "../../../../core/placement/copy-waits.ts";
import { isLiveAndReachable } from "../../../../core/placement/data-places.ts";
import { mayStillRun, shouldRun } from "../../../../core/placement/slot.ts";
import { dependencyWaitOf } from "../../../../core/placement/start-order.ts";
import { desiredSlots } from "../../../../core/placement/stateful.ts";
import { otherUsersText, volumeObstacles } from "../../../../core/placement/volume-obstacles.ts";
import { moveCommand } from "../../../../core/scheduler/home.ts";
import { sharedWriterOf, unstoppedWriter } from "../../../../core/scheduler/silent-nodes.ts";
import { moveVerdicts } from "../../../../core/scheduler/why.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { hasDataIdentity, requireLevel, VOLUMES_LEVEL } from "../../../../core/store/levels.ts";
import { nextVolumesOf, serviceOfSlot } from "../../../../core/orchestrator/slot-version.ts";
import { acceptLosses, lostDirectoriesOf } from "../../../../core/volumes/directory-marks.ts";
import { activeVolumesOf, nextTaskOf } from "../../../../core/volumes/task-volumes.ts";
import { failoverHint } from "../../../../core/standby/advice.ts";
import type { StandbyInfo } from "../../../specs/volumes.ts";
import { readBody } from "../../../specs/request/body.ts";
import { proposeWithRetry } from "../common/context.ts";
import { findPresentNode, nodeName } from "../../../specs/request/lookup.ts";
import { findScopedService } from "../../authz/stack-scope.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";
import { readStandbys } from "./standby-info.ts";
import { directoriesIn } from "../../../../core/placement/host-directories.ts";
import { sharesData } from "../../../../core/placement/job-places.ts";

const moveSchema = z.strictObject({
  Node: z.string().default(""),
  Force: z.boolean().default(false),
});

/** Maximum number of alternative nodes that an error suggests. */
const NAMES_MAX = 3;
/** The highest slot number that can be pinned before the service has that many replicas. */
const NEW_SLOT_MAX = 1_000;

export type SlotInfo = {
  Slot: number;
  Name: string;
  /** The node that the slot is pinned to. Absent before the slot is first scheduled, and after it is unpinned. */
  Node?: { ID: string; Hostname: string; State: string };
  /** The slot's addresses, keyed by network name. */
  Addresses: Record<string, string>;
  /** State of the slot's current task. */
  TaskState?: string;
  /**
   * True if the slot is within the replica count. After a scale-down, an unused slot keeps its node and addresses for a
   * later scale-up.
   */
  IsUsed: boolean;
  /** True after `shoal slots stop`. */
  IsStopped?: true;
  /** True while a stopped slot's container may still be running. */
  IsStopping?: true;
  Standby?: StandbyInfo;
};

export const SLOT_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/services/:id/slots",
    role: "look",
    scope: "object",
    openapi: {
      operationId: "listSlots",
      summary:
        "List the slots of a stateful service and the nodes they are pinned to (managers only)",
      responses: {
        200: "Each slot's name, pinned node, addresses, task state and standby copy",
        400: "The service is not stateful",
      },
    },
    handler: async (c, { deps }) => {
      const { id, slots } = await deps.read((view) => {
        const service = findStateful(view, c.req.param("id"));
        return { id: service.id, slots: listSlots(view, service) };
      });
      for (const { slot, info } of (await readStandbys(deps, id)).slots) {
        const listed = slots.find(({ Slot }) => Slot === slot);
        if (listed) listed.Standby = info;
      }
      return c.json(slots);
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/services/:id/slots/:slot",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "moveSlot",
      summary:
        "Pin a slot to another node. Its task stops and a new one starts there. Volumes are not moved",
      params: { slot: { schema: { type: "integer" } } },
      requestBody: {
        required: true,
        ...json(
          "Node: name or ID, or empty to let the scheduler choose. Force: move even if the node cannot run the task now, a failover is possible, or the present task may still write to shared storage",
          {
            type: "object",
            properties: { Node: { type: "string" }, Force: { type: "boolean", default: false } },
          },
        ),
      },
      responses: {
        200: "The move has started. Warnings, if there is a body, names the other slots whose volumes it will share. IsPinned is false if the service is not stateful, and only its alert about a host directory has ended",
        400: "The service is not stateful, or the node cannot run the task; the message suggests a fix",
        404: "No such service, slot or node",
      },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const { Node, Force } = await readBody(c, moveSchema);
      let Warnings: string[] = [];
      let isAccepted = false;
      await proposeWithRetry(context, () =>
        deps.read((view) => {
          const accepted = acceptDirectory(view, c.req.param("id"), c.req.param("slot"), Node);
          isAccepted = accepted !== undefined;
          if (accepted) return accepted;
          const service = findStateful(view, c.req.param("id"));
          const node = Node === "" ? undefined : findPresentNode(view, Node);
          // A slot can be pinned ahead of its first start. Next to running slots, an unknown number is probably a typo.
          const mayBeNew = node !== undefined && (Force || replicasOf(service.spec) === 0);
          const slot = parseSlot(service, c.req.param("slot"), mayBeNew);
          const isHere = node && service.slots?.[slot]?.nodeId === node.id;
          const decisions = isHere ? acceptLosses(view, service, slot, node.id) : [];
          if (decisions.length > 0) {
            Warnings = [
              `${service.spec.Name}.${slot} continues with what its host directories hold now`,
            ];
            return decisions;
          }
          const copy = orphanedCopyOf(view, service);
          if (copy && node && (isHere || service.slots?.[slot]?.nodeId === undefined)) {
            Warnings = [
              `${service.spec.Name}.${slot} continues with what ${copy.target} holds now`,
            ];
            const { id, version: ifVersion } = service;
            const set = { slots: moveSlot(service, slot, node.id) };
            return [
              { type: "update", table: "service", id, ifVersion, set, unset: ["awaitedCopy"] },
            ];
          }
          if (!node) refuseUnpinning(view, service, slot);
          refuseMoveDuringOperation(view, service, slot);
          if (!Force) refuseSkippingFailover(view, service, slot);
          if (node) refuseUnusableVolume(view, service, slot, node);
          if (!Force) refuseUnschedulableMove(view, { service, slot, node, nowMs: deps.nowMs() });
          const unstopped = unstoppedWriter(view, service, slot, node);
          if (unstopped?.isShared && !Force)
            throw refusal(
              `cannot move slot ${slot}: ${unstopped.text}. Power that host off, and add --force`,
            );
          const slots = moveSlot(service, slot, node?.id);
          const hasRun = view.tasksByService(service.id).some((task) => task.slot === slot);
          if (!hasRun && !service.slots?.[slot]) slots[slot] = { ...slots[slot], isNew: true };
          const hasVolumes = nextVolumesOf(view, service, slot).length > 0;
          const hasDirectories = dataBindPaths(service.spec.TaskTemplate).length > 0;
          if ((hasVolumes || hasDirectories) && hasDataIdentity(view))
            slots[slot] = { ...slots[slot], mayLackData: true };
          const formerTaskId = Force ? undefined : sharedWriterOf(view, service, slot, node?.id);
          if (formerTaskId) slots[slot] = { ...slots[slot], formerTaskId };
          Warnings = node ? sharingWarnings(view, service, slot, node) : [];
          if (unstopped) Warnings.push(`${unstopped.text}: power that host off`);
          return [setSlots(service, slots), ...settleDirectories(view, service, slot)];
        }),
      );
      if (isAccepted) return c.json({ IsPinned: false });
      return Warnings.length > 0 ? c.json({ Warnings }) : c.body(null, 200);
    },
  }),

  stopRoute("stop", "Stop a slot's task. The slot keeps its node, volumes and addresses"),
  stopRoute("start", "Start a slot that was stopped"),

  route({
    method: "DELETE",
    path: "/shoal/v1/services/:id/slots/:slot",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "forgetSlot",
      summary:
        "Release the pinned node and addresses of a slot that is unused after scaling down. Volumes are kept",
      params: { slot: { schema: { type: "integer" } } },
      responses: {
        200: "The slot was released",
        400: "The slot is still in use, or its task has not stopped",
        404: "No such service or slot",
      },
    },
    handler: async (c, context) => {
      const { deps } = context;
      await proposeWithRetry(context, () =>
        deps.read((view) => {
          const service = findStateful(view, c.req.param("id"));
          const slot = parseSlot(service, c.req.param("slot"));
          refuseReleasing(view, service, slot);
          return setSlots(service, forgetSlot(service, slot));
        }),
      );
      return c.body(null, 200);
    },
  }),
];

function stopRoute(action: "stop" | "start", summary: string) {
  return route({
    method: "POST",
    path: `/shoal/v1/services/:id/slots/:slot/${action}`,
    role: "run",
    scope: "object",
    openapi: {
      operationId: `${action}Slot`,
      summary,
      params: { slot: { schema: { type: "integer" } } },
      responses: {
        200: "The request was recorded",
        400: "The service is not stateful, or the slot has no node yet",
        404: "No such service or slot",
      },
    },
    handler: async (c, context) => {
      await proposeWithRetry(context, () =>
        context.deps.read((view) => {
          const service = findStateful(view, c.req.param("id"));
          const slot = parseSlot(service, c.req.param("slot"));
          requireLevel(view, VOLUMES_LEVEL, `shoal slots ${action}`);
          const { isStopped: _before, ...record } = service.slots?.[slot] ?? noNode(service, slot);
          const next = action === "stop" ? { ...record, isStopped: true as const } : record;
          return setSlots(service, { ...service.slots, [slot]: next });
        }),
      );
      return c.body(null, 200);
    },
  });
}

function noNode({ spec }: Service, slot: number): never {
  throw refusal(
    `slot ${slot} of ${spec.Name} has not been placed on a node yet: pin it first (${moveCommand(spec.Name, slot)})`,
  );
}

/** An operation that moves or restores the slot's volumes pins the slot itself when it ends. */
function refuseMoveDuringOperation(view: ClusterView, service: Service, slot: number): void {
  const nodeId = service.slots?.[slot]?.nodeId ?? "";
  const locks = activeVolumesOf(service, slot, view.node(nodeId)).map(({ name }) =>
    volumeLock({ nodeId, name }),
  );
  const operation = view
    .operations()
    .find(({ state, locks: held }) => state === "running" && held.some((l) => locks.includes(l)));
  if (!operation) return;
  throw refusal(
    `slot ${slot} of ${service.spec.Name} cannot move during an operation on its volume: wait for it, or cancel it (shoal operation cancel ${operation.id})`,
  );
}

function refuseSkippingFailover(view: ClusterView, service: Service, slot: number): void {
  const { Name: serviceName } = service.spec;
  const copies = view
    .volumesByNode(service.slots?.[slot]?.nodeId ?? "")
    .filter(({ users }) => users.some((it) => it.serviceName === serviceName && it.slot === slot));
  const hint = failoverHint(view, copies, { serviceName, slot });
  if (hint !== undefined)
    throw refusal(`${hint}, or add --force to move the slot without its data`);
}

/** Unlike a lack of capacity, a stale copy does not go away by waiting, so `Force` does not override this check. */
function refuseUnusableVolume(
  view: ClusterView,
  service: Service,
  slot: number,
  node: NodeObject,
): void {
  const task = nextTaskOf(serviceOfSlot(view, service, { slot }), slot);
  const obstacle = volumeObstacles(view, task)?.(node);
  if (!obstacle || obstacle.isTemporary || obstacle.isLeft) return;
  const bring = obstacle.isSpare ? "Add --with-data to bring the current data, or" : "Instead,";
  throw refusal(
    `slot ${slot} of ${service.spec.Name} cannot move to ${nodeName(node)}: ${obstacle.text}. ${bring} ${obstacle.fix}`,
  );
}

function sharingWarnings(view: ClusterView, service: Service, slot: number, node: NodeObject) {
  const { Name: serviceName } = service.spec;
  return activeVolumesOf(service, slot, node).flatMap(({ name, isWritable }) => {
    const copy = view.volume(volumeId({ nodeId: node.id, name }));
    const others = isWritable && otherUsersText({ serviceName, slot }, copy);
    return others
      ? `volume ${name} on ${nodeName(node)} holds the data of ${others}, to which ${serviceName}.${slot} now writes too`
      : [];
  });
}

function setSlots({ id, version }: Service, slots: NonNullable<Service["slots"]>): StoreAction {
  return { type: "update", table: "service", id, ifVersion: version, set: { slots } };
}

/** A slot that is not stateful has no pin, so naming the node on which it runs only ends its alert. */
function acceptDirectory(view: ClusterView, ref: string, slot: string, nodeRef: string) {
  const service = findScopedService(view, ref);
  if (isStateful(service.spec) || nodeRef === "") return undefined;
  const actions = settleDirectories(view, service, Number(slot));
  if (actions.length + lostDirectoriesOf(view, service).length === 0) return undefined;
  const { id: nodeId, description } = findPresentNode(view, nodeRef);
  const decisions = acceptLosses(view, service, Number(slot), nodeId);
  if (decisions.length > 0) return decisions;
  if (actions.length === 0) return undefined;
  const placed = view
    .tasksByService(service.id)
    .filter((it) => shouldRun(it) && isLiveAndReachable(view, it));
  // Naming a node that the slot has left asks for its files, even while no task runs.
  const isLeft = directoriesIn(view).some(
    (it) => it.service === service.spec.Name && it.leftOn?.includes(description?.Hostname ?? ""),
  );
  const isThere = placed.some((it) => it.nodeId === nodeId);
  if (!isThere && (placed.length > 0 || isLeft)) return undefined;
  // The update of the service is what the caller needs the permission for.
  const { id, version: ifVersion } = service;
  const update: StoreAction = { type: "update", table: "service", id, ifVersion, set: {} };
  return [update, ...actions];
}

function findStateful(view: ClusterView, ref: string): Service {
  const service = findScopedService(view, ref);
  if (isStateful(service.spec)) return service;
  throw invalid(
    `service ${service.spec.Name} is not stateful, so its tasks are not pinned to nodes: add the label ${STATEFUL_LABEL}=true to pin them`,
  );
}

/**
 * Rejects a slot move that names no target node. Such a move is allowed only if the slot's task has no node, or if its
 * node is down or drained.
 */
function refuseUnpinning(view: ClusterView, service: Service, slot: number): void {
  const task = view
    .tasksByService(service.id)
    .find((candidate) => candidate.slot === slot && shouldRun(candidate));
  const node = view.node(task?.nodeId ?? "");
  if (!node || node.status.state === "down" || node.spec.Availability === "drain") return;
  throw refusal(
    `cannot move slot ${slot} of ${service.spec.Name} without a target node, because its current node ${nodeName(node)} is still available: specify the node to move it to (--node)`,
  );
}

/**
 * Rejects a slot move if the replacement task could not be scheduled. Otherwise the move would stop the old task and
 * leave the slot without a running task. Checks `node`, or all nodes if `node` is undefined.
 */
function refuseUnschedulableMove(
  view: ClusterView,
  move: { service: Service; slot: number; node: NodeObject | undefined; nowMs: UnixMs },
): void {
  const { service, slot, node, nowMs } = move;
  // A migration may itself be waiting for this decision.
  const isAwaited = view
    .tasks()
    .some(
      (it) =>
        shouldRun(it) &&
        it.nodeId === undefined &&
        it.jobIteration !== undefined &&
        sharesData(view, it, service),
    );
  const dependencyWait = isAwaited ? undefined : dependencyWaitOf(view, service);
  if (dependencyWait) {
    throw refusal(
      `slot ${slot} of ${service.spec.Name} cannot move now: the new task would have to wait for a dependency (${dependencyWait.message}). Try again later, or use --force to move the slot anyway`,
    );
  }
  const verdicts = moveVerdicts(view, service, slot, nowMs);
  const candidates = node ? verdicts.filter(({ nodeId }) => nodeId === node.id) : verdicts;
  if (candidates.some(({ reasons }) => reasons.length === 0)) return;
  const [best] = candidates;
  if (!best)
    throw refusal(
      `slot ${slot} of ${service.spec.Name} cannot move: no node is available. Check the nodes with "docker node ls"`,
    );
  const { hostname } = best;
  const where = node ? `to ${hostname}` : `to any node; the best candidate is ${hostname}`;
  const details = best.reasons.map(({ filter, text, fix }) => `${text} (${filter}: ${fix})`);
  const suitable = verdicts
    .filter(({ reasons }) => reasons.length === 0)
    .map((verdict) => verdict.hostname);
  const suggestion =
    suitable.length > 0 ? `. Suitable nodes: ${suitable.slice(0, NAMES_MAX).join(", ")}` : "";
  throw refusal(
    `slot ${slot} of ${service.spec.Name} cannot move ${where}: ${details.join("; ")}${suggestion}. Use --force to move it anyway; its task stays pending until it can be scheduled`,
  );
}

/** Rejects releasing a slot that is in use or whose task may still be running. */
function refuseReleasing(view: ClusterView, service: Service, slot: number): void {
  const tasks = view.tasksByService(service.id);
  const { Name } = service.spec;
  if (desiredSlots(service, tasks).has(slot)) {
    throw refusal(
      `cannot release slot ${slot} of ${Name}: it is still in use. Scale the service down (docker service scale ${Name}=${slot - 1}), or move the slot to another node (${moveCommand(Name, slot)})`,
    );
  }
  const task = tasks.find((candidate) => candidate.slot === slot);
  if (!task) return;
  const node = view.node(task.nodeId ?? "");
  const where = node ? ` on ${nodeName(node)}, which is ${node.status.state}` : "";
  const fix =
    node?.status.state === "down"
      ? "bring the node back, or remove it (docker node rm)"
      : "try again when it has stopped";
  throw refusal(
    `cannot release slot ${slot} of ${Name}: its task ${taskName(task)} is ${task.status.state}${where}; ${fix}`,
  );
}

/**
 * Parses a slot number of the service.
 * @throws {ClusterError} with code `not-found` if the service has no such slot.
 */
function parseSlot(service: Service, text: string, mayBeNew = false): number {
  const slot = Number(text);
  const isAllowed = isKnown(service, slot) || (mayBeNew && slot <= NEW_SLOT_MAX);
  if (/^[1-9]\d{0,5}$/.test(text) && isAllowed) return slot;
  throw noSlot(service, text);
}

function isKnown(service: Service, slot: number): boolean {
  return slot <= (replicasOf(service.spec) ?? 0) || service.slots?.[slot] !== undefined;
}

function noSlot(service: Service, text: string): ClusterError {
  return new ClusterError(
    "not-found",
    `service ${service.spec.Name} has no slot ${JSON.stringify(text)}: its slots are 1 to ${replicasOf(service.spec) ?? 0}`,
  );
}

function listSlots(view: ClusterView, service: Service): SlotInfo[] {
  const replicas = replicasOf(service.spec) ?? 0;
  const used = Array.from({ length: replicas }, (_, index) => index + 1);
  const remembered = Object.keys(service.slots ?? {}).map(Number);
  const all = view.tasksByService(service.id);
  const tasks = all.filter(shouldRun);
  return [...new Set([...used, ...remembered])]
    .sort((a, b) => a - b)
    .map((slot): SlotInfo => {
      const { nodeId, addresses = {}, isStopped } = service.slots?.[slot] ?? {};
      const isStopping =
        isStopped && all.some((task) => task.slot === slot && mayStillRun(view, task, nodeId));
      const node = nodeId === undefined ? undefined : view.node(nodeId);
      const state = tasks.findLast((task) => task.slot === slot)?.status.state;
      return {
        Slot: slot,
        Name: `${service.spec.Name}-${slot}`,
        ...(node
          ? { Node: { ID: node.id, Hostname: nodeName(node), State: node.status.state } }
          : {}),
        Addresses: Object.fromEntries(
          Object.entries(addresses).map(([id, address]) => [
            view.network(id)?.spec.Name ?? id,
            address,
          ]),
        ),
        ...(state === undefined ? {} : { TaskState: state }),
        IsUsed: slot <= replicas,
        ...(isStopped ? { IsStopped: true } : {}),
        ...(isStopping ? { IsStopping: true } : {}),
      };
    });
}
