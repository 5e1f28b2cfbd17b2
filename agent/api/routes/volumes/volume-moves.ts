/** Routes that start a move of volumes to another node. The operation routes report its progress. */
import type { Context } from "hono";
import { z } from "zod";
import { ClusterError, invalid, refusal } from "../../../../core/errors.ts";
import { type NodeId, newId } from "../../../../core/ids.ts";
import { isStateful, STATEFUL_LABEL } from "../../../../core/objects/stateful.ts";
import { newVolumeMove, unlistedDataProblem } from "../../../../core/operations/move-request.ts";
import { slotsWithDataOn, usersOfVolumes } from "../../../../core/operations/move-users.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import { pinnedNodeOf } from "../../../../core/placement/stateful.ts";
import { moveCommand } from "../../../../core/scheduler/home.ts";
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
const RESPONSES = {
  201: "The move has started. ID names its operation",
  400: "The move is impossible, or another operation uses one of the volumes; the message says why",
};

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
];

async function startMove(
  c: Context,
  context: ApiContext,
  targetRef: string,
  findSubject: (view: ClusterView) => Subject,
): Promise<Response> {
  const { deps } = context;
  const caller = currentCaller();
  const { object, started } = await deps.read((view) => {
    const subject = findSubject(view);
    const targetId = findPresentNode(view, targetRef).id;
    const object = newVolumeMove(view, {
      ...subject,
      id: newId(deps.random),
      targetId,
      nowMs: deps.nowMs(),
      by: caller?.name,
      stacks: caller?.stacks,
    });
    const Volumes = object.fenced.map(({ name }) => name);
    const Slots = usersOfVolumes(view, subject.sourceId, Volumes)
      .filter(({ service, slot }) => !service.jobStatus && isRunning(view, service.id, slot))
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

function findSlotVolumes(
  view: ClusterView,
  { ref, slotText, nowMs }: { ref: string; slotText: string; nowMs: number },
): Subject {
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
