/**
 * The route that ends a disaster recovery. If the paused nodes were activated one by one, all pending tasks would start
 * on the first, whether or not it holds their volumes.
 */
import { ClusterError } from "../../../../core/errors.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { scopeDeniedMessage } from "../../../specs/access.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { currentCaller } from "../../request/caller.ts";
import { proposeWithRetry } from "../common/context.ts";
import { route } from "../common/route.ts";

export const RESUME_NODES_ROUTE = route({
  method: "POST",
  path: "/shoal/v1/nodes/resume",
  role: "steer",
  scope: "cluster",
  openapi: {
    operationId: "resumeNodes",
    summary: "Make all paused nodes active in one step",
    responses: { 200: "Nodes: the names of the nodes that were paused" },
  },
  handler: async (c, context) => {
    const caller = currentCaller();
    if (caller?.stacks) {
      throw new ClusterError("forbidden", scopeDeniedMessage(caller, "you cannot resume nodes"));
    }
    const readPaused = () =>
      context.deps.read((view) => view.nodes().filter(({ spec }) => spec.Availability === "pause"));
    const paused = await readPaused();
    if (paused.length > 0)
      await proposeWithRetry(context, async () => (await readPaused()).map(activation));
    return c.json({ Nodes: paused.map(nodeName).sort() });
  },
});

function activation({ id, version, spec }: NodeObject): StoreAction {
  const set = { spec: { ...spec, Availability: "active" as const } };
  return { type: "update", table: "node", id, ifVersion: version, set };
}
