/** The server's part of the node, manager and event pages. */
import { z } from "zod";
import type { NodeUsage } from "../../../../net/rpc/methods.ts";
import type { ClusterApi } from "../../api-client.ts";
import type { ClusterUsage, NodeAction } from "../messages/nodes.ts";
import { action, type Area, nameField, updateSpec } from "./area.ts";

type NodeSpec = { Availability: string; Role: string };

function updateNode(api: ClusterApi, id: string, change: (spec: NodeSpec) => void) {
  return updateSpec(api, `/nodes/${encodeURIComponent(id)}`, change);
}

export const NODES: Area<NodeAction> = {
  routes: (pages, api) => {
    pages.get("/managers", async (c) => c.json((await api.json("/shoal/v1/managers")) as object));
    pages.get("/use", async (c) => {
      const nodes = (await api.json("/shoal/v1/use")) as NodeUsage[];
      // Drop the per-task usage: the nodes page does not need it, and there may be 10,000 tasks.
      return c.json({
        nodes: nodes.map((node) => ({ ...node, tasks: [] })),
      } satisfies ClusterUsage);
    });
    pages.get("/use/:kind{nodes|tasks}/:id", async (c) => {
      const { kind, id } = c.req.param();
      return c.json((await api.json(`/shoal/v1/${kind}/${encodeURIComponent(id)}/use`)) as object);
    });
    pages.get("/journal", async (c) => {
      const query = new URLSearchParams({
        about: c.req.query("about") ?? "",
        since: c.req.query("since") ?? "",
        until: c.req.query("until") ?? "",
      });
      return c.json({ entries: await api.json(`/shoal/v1/journal?${query.toString()}`) });
    });
    pages.get("/past/:time", async (c) => {
      const time = encodeURIComponent(c.req.param("time"));
      return c.json((await api.json(`/shoal/v1/journal/at/${time}`)) as object);
    });
  },
  actions: {
    availability: action(
      { node: nameField, to: z.enum(["active", "pause", "drain"]) },
      (api, { node, to }) => updateNode(api, node, (spec) => void (spec.Availability = to)),
    ),
    role: action({ node: nameField, to: z.enum(["manager", "worker"]) }, (api, { node, to }) =>
      updateNode(api, node, (spec) => void (spec.Role = to)),
    ),
  },
};
