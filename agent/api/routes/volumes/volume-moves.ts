/** Routes that start a move of volumes to another node. The operation routes report its progress. */
import type { Context } from "hono";
import { z } from "zod";
import { assert } from "../../../../core/assert.ts";
import { ClusterError, invalid, refusal } from "../../../../core/errors.ts";
import { type NodeId, newId } from "../../../../core/ids.ts";
import { replicasOf } from "../../../../core/objects/service.ts";
import { STANDBY_INTERVAL_LABEL, standbyPolicyOf } from "../../../../core/objects/standby-copy.ts";
import { isSlotStopped, isStateful, STATEFUL_LABEL } from "../../../../core/objects/stateful.ts";
import {
  type MoveRequest,
  newVolumeMove,
  unlistedDataProblem,
} from "../../../../core/operations/move-request.ts";
import {
  type SlotWithData,
  slotsWithDataOn,
  usersOfVolumes,
} from "../../../../core/operations/move-users.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import { pinnedNodeOf } from "../../../../core/placement/stateful.ts";
import { moveCommand } from "../../../../core/scheduler/home.ts";
import { hasReturned, newFailover } from "../../../../core/standby/failover.ts";
import { ownersText, type StandbySet, standbySets } from "../../../../core/standby/sets.ts";
import type { Draft } from "../../../../core/store/action.ts";
import { requireLevel, VOLUMES_LEVEL } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { readBody } from "../../../specs/request/body.ts";
import { findPresentNode } from "../../../specs/request/lookup.ts";
import { findScopedService } from "../../authz/stack-scope.ts";
import { currentCaller, isStackInScope } from "../../request/caller.ts";
import { type ApiContext, propose } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

export type StartedMove = {
  /** The operation's ID. */
  ID: string;
  TargetID: string;
  Volumes: string[];
  /** The slots whose running tasks the move restarts on the target. */
  Slots: { ServiceID: string; Name: string; Slot: number }[];
};

const slotMoveSchema = z.strictObject({ Node: z.string().min(1) });
const volumeMoveSchema = slotMoveSchema.extend({ From: z.string().min(1).optional() });
const failoverSchema = z.strictObject({
  Force: z.boolean().optional(),
  NoSync: z.boolean().optional(),
});
const RESPONSES = {
  201: "The move has started. ID names its operation",
  400: "The move is impossible, or another operation uses one of the volumes; the message says why",
};

type SlotRef = { ref: string; slotText: string; nowMs: number };
type Subject = { sourceId: NodeId; names: string[] };

export const VOLUME_MOVE_ROUTES = [
  route({
    method: "POST",
    path: "/shoal/v1/volumes/:id/move",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "moveVolume",
      summary: "Move a volume to another node, with the tasks that use it and their other volumes",
      requestBody: {
        required: true,
        ...json("Node: the target. From: the source, if several nodes have such a volume", {
          type: "object",
          required: ["Node"],
          properties: { Node: { type: "string" }, From: { type: "string" } },
        }),
      },
      responses: { ...RESPONSES, 404: "No such volume or node" },
    },
    handler: async (c, context) => {
      const { Node, From } = await readBody(c, volumeMoveSchema);
      return startMove(c, context, Node, (view) => findVolume(view, c.req.param("id"), From));
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/services/:id/slots/:slot/move",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "moveSlotWithData",
      summary: "Move a slot of a stateful service to another node, with its volumes",
      params: { slot: { schema: { type: "integer" } } },
      requestBody: {
        required: true,
        ...json("Node: the target's name or ID", {
          type: "object",
          required: ["Node"],
          properties: { Node: { type: "string" } },
        }),
      },
      responses: { ...RESPONSES, 404: "No such service, slot or node" },
    },
    handler: async (c, context) => {
      const { Node } = await readBody(c, slotMoveSchema);
      const { id, slot } = c.req.param();
      return startMove(c, context, Node, (view) =>
        findSlotVolumes(view, { ref: id, slotText: slot, nowMs: context.deps.nowMs() }),
      );
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/services/:id/slots/:slot/failover",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "failOverSlot",
      summary: "Promote the standby copy of a slot, with its latest writes if its node is ready",
      params: { slot: { schema: { type: "integer" } } },
      requestBody: {
        required: true,
        ...json(
          "Force: also promote a copy that is too old, or whose task holds no lease. NoSync: send nothing from a node that is ready",
          {
            type: "object",
            properties: { Force: { type: "boolean" }, NoSync: { type: "boolean" } },
          },
        ),
      },
      responses: { ...RESPONSES, 404: "No such service or slot" },
    },
    handler: async (c, context) => {
      const { Force = false, NoSync = false } = await readBody(c, failoverSchema);
      const { id: ref, slot: slotText } = c.req.param();
      if (NoSync && !Force)
        throw invalid("--no-sync gives up the writes since the last pass: add --force");
      return startOperation(c, context, (view, request) => {
        const set = findStandbySet(view, { ref, slotText, nowMs: request.nowMs });
        const { sourceId, names, standby } = set;
        if (standby && !NoSync && hasReturned(view, set))
          return newVolumeMove(view, { ...request, sourceId, targetId: standby.nodeId, names });
        if (standby)
          return newFailover(view, set, { ...request, isForced: Force, skipsPass: NoSync });
        throw refusal(`${ownersText(set)} has no standby copy; "shoal volume ls" shows why`);
      });
    },
  }),
];

function findStandbySet(view: ClusterView, subject: SlotRef): StandbySet {
  const { spec } = findScopedService(view, subject.ref);
  const { sourceId, names } = findSlotVolumes(view, subject);
  const set = standbySets(view, sourceId).find((it) =>
    names.some((name) => it.names.includes(name)),
  );
  if (set) return set;
  if (standbyPolicyOf(spec.Labels))
    throw refusal(`slot ${subject.slotText} of ${spec.Name} has no data yet`);
  throw invalid(
    `service ${spec.Name} has no standby copies: it lacks the label ${STANDBY_INTERVAL_LABEL}`,
  );
}

function startMove(
  c: Context,
  context: ApiContext,
  targetRef: string,
  findSubject: (view: ClusterView) => Subject,
): Promise<Response> {
  return startOperation(c, context, (view, request) => {
    const subject = findSubject(view);
    return newVolumeMove(view, {
      ...request,
      ...subject,
      targetId: findPresentNode(view, targetRef).id,
    });
  });
}

async function startOperation(
  c: Context,
  context: ApiContext,
  build: (
    view: ClusterView,
    request: Pick<MoveRequest, "id" | "nowMs" | "by" | "stacks">,
  ) => Draft<"operation">,
): Promise<Response> {
  const { deps } = context;
  const { name: by, stacks } = currentCaller() ?? {};
  const { object, started } = await deps.read((view) => {
    const object = build(view, { id: newId(deps.random), nowMs: deps.nowMs(), by, stacks });
    assert(object.details.kind === "move", "the operation is not a move");
    const { sourceId, targetId, volumes: Volumes, standby } = object.details;
    // A slot whose node is down or drained is not running, and the user still wants to know when it is.
    const isAwaited = ({ service, slot }: SlotWithData) =>
      isRunning(view, service.id, slot) ||
      (standby &&
        service.slots?.[slot] &&
        !isSlotStopped(service, slot) &&
        slot <= (replicasOf(service.spec) ?? 0));
    const Slots = usersOfVolumes(view, sourceId, Volumes)
      .filter((user) => !user.service.jobStatus && isAwaited(user))
      .map(({ service, slot }) => ({ ServiceID: service.id, Name: service.spec.Name, Slot: slot }));
    const started: StartedMove = { ID: object.id, TargetID: targetId, Volumes, Slots };
    return { object, started };
  });
  await propose(context, [{ type: "create", table: "operation", object }]);
  return c.json(started, 201);
}

function isRunning(view: ClusterView, serviceId: string, slot: number): boolean {
  return view
    .tasksByService(serviceId)
    .some((task) => task.slot === slot && shouldRun(task) && task.status.state === "running");
}

function findVolume(view: ClusterView, name: string, from: string | undefined): Subject {
  const copies = view.volumesByName(name).filter(({ stack }) => isStackInScope(stack));
  const sourceId = from === undefined ? undefined : findPresentNode(view, from).id;
  const candidates = copies.filter((copy) => (sourceId ?? copy.nodeId) === copy.nodeId);
  const current = candidates.filter(({ stale, nodeId }) => !stale && view.node(nodeId));
  if (current.length > 1) {
    const hosts = current.map(({ hostname }) => hostname).sort();
    throw invalid(
      `several nodes have a volume named ${name} (${hosts.join(", ")}): choose one with --from`,
    );
  }
  // If only stale copies are left, newVolumeMove explains that.
  const copy = current[0] ?? candidates[0];
  if (copy) return { sourceId: copy.nodeId, names: [name] };
  requireLevel(view, VOLUMES_LEVEL, "volume moves");
  const where = from === undefined ? "" : ` on node ${from}`;
  throw new ClusterError("not-found", `volume ${name} not found${where}; see "shoal volume ls"`);
}

function findSlotVolumes(view: ClusterView, { ref, slotText, nowMs }: SlotRef): Subject {
  const service = findScopedService(view, ref);
  const { Name } = service.spec;
  if (!isStateful(service.spec)) {
    throw invalid(
      `service ${Name} does not have the label ${STATEFUL_LABEL}=true: move its data with "shoal volume move"`,
    );
  }
  const slot = /^[1-9]\d{0,5}$/.test(slotText) ? Number(slotText) : 0;
  const sourceId = slot > 0 ? pinnedNodeOf(view, service, slot, nowMs) : undefined;
  if (sourceId === undefined) {
    throw new ClusterError(
      "not-found",
      `service ${Name} has no slot ${JSON.stringify(slotText)} that is pinned to a node; see "shoal slots ls ${Name}"`,
    );
  }
  const names = slotsWithDataOn(view, sourceId).find(
    (user) => user.service.id === service.id && user.slot === slot,
  )?.volumes;
  if (names) return { sourceId, names };
  const unlisted = unlistedDataProblem(view, { service, slot });
  if (unlisted !== undefined) throw refusal(unlisted);
  throw refusal(
    `slot ${slot} of ${Name} has no named local volume on its node: move it without --with-data (${moveCommand(Name, slot)})`,
  );
}
