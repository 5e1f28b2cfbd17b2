/** Routes that plan and start the retirement of a node and the rebalancing of tasks. */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { MAINTENANCE_LOCK, type MaintenanceDetails } from "../../../../core/objects/maintenance.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { hostnameOf, nameOf } from "../../../../core/scheduler/home.ts";
import { requireLevel, VOLUMES_LEVEL } from "../../../../core/store/levels.ts";
import { scopeDeniedMessage } from "../../../specs/access.ts";
import { labelOf } from "../../../specs/images/image-name.ts";
import { readBody } from "../../../specs/request/body.ts";
import { findNode } from "../../../specs/request/lookup.ts";
import { findScopedService, scopedView } from "../../authz/stack-scope.ts";
import { currentCaller } from "../../request/caller.ts";
import { type ApiContext, propose } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

export type RetireResponse = {
  NodeID: string;
  Node: string;
  IsManager: boolean;
  /** True if the node is the one that served this request. */
  IsLocal: boolean;
  Moves: { Slots: string; Volumes: string[]; To: string }[];
  DrainedTasks: number;
  LeftBehind: string[];
  Warnings: string[];
  Problems: string[];
  /** These two are absent before version 0.4.0. See RetirePlan. */
  Immovable?: string[];
  Stranded?: string[];
  /** The stored images that are copied to other nodes first. Absent if the manager is too old to do that. */
  Images?: string[];
  OperationID?: string;
};

export type RebalanceResponse = {
  Moves: { Task: string; From: string; To: string }[];
  Skipped: { Service: string; Reason: string }[];
  /** Absent for a dry run, and if no task has to move. */
  OperationID?: string;
};

/** The maximum number of services that one request names. */
const SERVICES_MAX = 1_000;

const retireSchema = z.strictObject({ DryRun: z.boolean().default(false) });
const rebalanceSchema = retireSchema.extend({
  Services: z.array(z.string().min(1)).max(SERVICES_MAX).default([]),
});
const DRY_RUN = { DryRun: { type: "boolean", default: false } } as const;

export const MAINTENANCE_ROUTES = [
  route({
    method: "POST",
    path: "/shoal/v1/nodes/:id/retire",
    role: "steer",
    scope: "cluster",
    openapi: {
      operationId: "retireNode",
      summary:
        "Start an operation that moves a node's data, and then drains, demotes and removes the node",
      requestBody: {
        required: true,
        ...json("DryRun: only return the plan", { type: "object", properties: DRY_RUN }),
      },
      responses: {
        200: "The plan and, unless it is a dry run, the operation's ID",
        400: "Data cannot move, or the managers would lose their quorum. A dry run lists these in Problems",
        404: "No such node",
      },
    },
    handler: async (c, context) => {
      // A dry run writes nothing, so the write policy does not see it, but its plan names the services of all stacks.
      const caller = currentCaller();
      if (caller?.stacks)
        throw new ClusterError("forbidden", scopeDeniedMessage(caller, "you cannot retire nodes"));
      const { DryRun } = await readBody(c, retireSchema);
      const plan = await retirementPlan(context, c.req.param("id"));
      if (DryRun) return c.json(plan);
      const title = `retire node ${plan.Node}`;
      if (plan.Problems.length > 0) {
        throw new ClusterError(
          "failed-precondition",
          `cannot ${title}: ${plan.Problems.join("; ")}`,
        );
      }
      const details = { kind: "retire", nodeId: plan.NodeID } as const;
      return c.json({ ...plan, OperationID: await start(context, { title, details }) });
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/rebalance",
    role: "steer",
    scope: "filtered",
    openapi: {
      operationId: "rebalance",
      summary: "Start an operation that spreads stateless tasks evenly over the nodes",
      requestBody: {
        required: true,
        ...json("Services: names or IDs, or empty for all. DryRun: only return the plan", {
          type: "object",
          properties: { Services: { type: "array", items: { type: "string" } }, ...DRY_RUN },
        }),
      },
      responses: {
        200: "The plan and, if tasks are being moved, the operation's ID",
        400: "A named service cannot be rebalanced",
        404: "No such service",
      },
    },
    handler: async (c, context) => {
      const { DryRun, Services } = await readBody(c, rebalanceSchema);
      const { plan, services, moved } = await rebalancePlan(context, Services);
      if (DryRun || plan.Moves.length === 0) return c.json(plan);
      return c.json({
        ...plan,
        OperationID: await start(context, rebalancing(Services, services, moved)),
      });
    },
  }),
];

async function retirementPlan({ deps }: ApiContext, ref: string): Promise<RetireResponse> {
  const { demotionProblem, planRetirement, slotNames } = await import(
    "../../../../core/maintenance/retire-plan.ts"
  );
  const { planEvacuation } = await import("../../../specs/images/retirement.ts");
  const raft = await deps.clusterStatus();
  return deps.read((view) => {
    requireLevel(view, VOLUMES_LEVEL, "shoal node retire");
    const node = findNode(view, ref);
    const plan = planRetirement(view, node, deps.nowMs());
    const { moves, drainedCount, leftBehind, warnings, problems } = plan;
    const demotion = demotionProblem(view, node, raft);
    const evacuation = planEvacuation(view, node);
    const IsManager = node.spec.Role === "manager";
    const others = view
      .nodes()
      .filter(({ id, spec }) => id !== node.id && spec.Role === "manager").length;
    if (IsManager && demotion === undefined && others < 3) {
      warnings.push(
        `${others === 1 ? "1 manager remains" : "2 managers remain"}, so the cluster cannot tolerate a manager failure: promote another node (docker node promote NODE)`,
      );
    }
    return {
      NodeID: node.id,
      Node: nameOf(node),
      IsManager,
      IsLocal: node.id === deps.localNode().nodeId,
      Moves: moves.map(({ slots, volumes, targetId }) => ({
        Slots: slotNames(slots),
        Volumes: volumes,
        To: hostnameOf(view, targetId),
      })),
      DrainedTasks: drainedCount,
      LeftBehind: leftBehind,
      Warnings: warnings,
      Problems: [demotion, ...problems, evacuation.problem].filter((text) => text !== undefined),
      Immovable: plan.immovable,
      Stranded: plan.stranded,
      Images: evacuation.images.map(labelOf),
    };
  });
}

async function rebalancePlan({ deps }: ApiContext, refs: readonly string[]) {
  const { planRebalance } = await import("../../../../core/maintenance/rebalance-plan.ts");
  return deps.read((view) => {
    requireLevel(view, VOLUMES_LEVEL, "shoal rebalance");
    const named = new Map(
      refs.map((ref) => findScopedService(view, ref)).map((service) => [service.id, service]),
    );
    const services = refs.length > 0 ? [...named.values()] : scopedView(view).services();
    const { moves, skipped } = planRebalance(view, services, deps.nowMs());
    const [refused] = refs.length > 0 ? skipped : [];
    if (refused) {
      throw new ClusterError(
        "failed-precondition",
        `cannot rebalance service ${refused.service.spec.Name}: ${refused.reason}. See "shoal help maintenance"`,
      );
    }
    const plan: RebalanceResponse = {
      Moves: moves.map(({ task, targetId }) => ({
        Task: `${task.serviceName}.${task.slot}`,
        From: hostnameOf(view, task.nodeId),
        To: hostnameOf(view, targetId),
      })),
      Skipped: skipped.map(({ service, reason }) => ({
        Service: service.spec.Name,
        Reason: reason,
      })),
    };
    return { plan, services, moved: moves[0] && view.service(moves[0].task.serviceId) };
  });
}

type NewOperation = { title: string; details: MaintenanceDetails; stack?: string };

function rebalancing(
  refs: readonly string[],
  services: readonly Service[],
  moved: Service | undefined,
): NewOperation {
  const stack = moved?.spec.Labels?.[STACK_LABEL];
  const isOneStack =
    stack !== undefined && services.every(({ spec }) => spec.Labels?.[STACK_LABEL] === stack);
  const isScoped = currentCaller()?.stacks !== undefined;
  // An operation belongs to one stack, whose users can read its messages.
  if (isScoped && !isOneStack) {
    throw new ClusterError(
      "invalid-argument",
      "a stack-scoped user can rebalance only one stack at a time: name the services of one stack",
    );
  }
  const isAll = refs.length === 0 && !isScoped;
  const subject =
    services.length === 1 ? `service ${services[0]?.spec.Name}` : `${services.length} services`;
  return {
    title: `rebalance ${isAll ? "all services" : subject}`,
    details: {
      kind: "rebalance",
      ...(isAll ? {} : { serviceIds: services.map(({ id }) => id) }),
      batch: [],
      movedCount: 0,
      failures: [],
    },
    ...(isOneStack && !isAll ? { stack } : {}),
  };
}

async function start(context: ApiContext, fields: NewOperation): Promise<string> {
  const [id, by] = [newId(context.deps.random), currentCaller()?.name];
  const object = {
    id,
    ...fields,
    state: "running" as const,
    message: `Starting to ${fields.title}`,
    ...(by === undefined ? {} : { by }),
    locks: [MAINTENANCE_LOCK],
    fenced: [],
  };
  await propose(context, [{ type: "create", table: "operation", object }]);
  return id;
}
