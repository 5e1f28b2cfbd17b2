/** The server's part of the node, manager and event pages. */
import { z } from "zod";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { REPORT_TEXTS } from "../../../../core/frozen.ts";
import { MAX_UNAVAILABLE_LABEL } from "../../../../core/objects/max-unavailable.ts";
import { describeVolumes } from "../../../../core/operations/move-request.ts";
import type { RetireResponse } from "../../../api/routes/maintenance/maintenance.ts";
import type { NodeUsage } from "../../../../net/rpc/methods.ts";
import { relayedTextMap } from "../../../platform/host/shape.ts";
import type { ClusterApi } from "../../api-client.ts";
import type { ClusterUsage, NodeAction, NodeDetails, NodeImpact } from "../messages/nodes.ts";
import { action, type Area, nameField } from "./area.ts";

type Labels = Record<string, string>;
type NodeSpec = { Availability: string; Role: string; Labels?: Labels | null };
type DockerNode = {
  CreatedAt: string;
  Status: { Message?: string };
  Description?: { Platform?: { OS?: string; Architecture?: string }; Engine?: { Labels?: Labels } };
};

const labelsField = relayedTextMap.refine(
  (labels) => !Object.hasOwn(labels, ""),
  "a label has no name",
);

function nodePath(id: string): string {
  return `/nodes/${encodeURIComponent(id)}`;
}

/** Reads a node, changes its spec and writes it back. Fields that `change` leaves alone are preserved. */
async function updateNode(api: ClusterApi, id: string, change: (spec: NodeSpec) => void) {
  const path = nodePath(id);
  const { Version, Spec } = (await api.json(path)) as {
    Version: { Index: number };
    Spec: NodeSpec;
  };
  change(Spec);
  await api.json(`${path}/update?version=${Version.Index}`, { method: "POST", body: Spec });
}

async function detailsOf(api: ClusterApi, id: string): Promise<NodeDetails> {
  const { CreatedAt, Status, Description } = (await api.json(nodePath(id))) as DockerNode;
  const { OS, Architecture } = Description?.Platform ?? {};
  return {
    message: Status.Message ?? "",
    platform: [OS, Architecture].filter(Boolean).join("/"),
    joinedAtMs: Date.parse(CreatedAt),
    engineLabels: Description?.Engine?.Labels ?? {},
  };
}

async function impactOf(api: ClusterApi, id: string): Promise<NodeImpact> {
  const filters = encodeURIComponent(JSON.stringify({ label: [MAX_UNAVAILABLE_LABEL] }));
  const [limited, status, plan] = await Promise.all([
    api.json(`/services?filters=${filters}`) as Promise<{ ID: string }[]>,
    api.json("/shoal/v1/status") as Promise<{ node: { nodeId?: string } }>,
    // Managers below feature level 3 cannot plan a retirement, but they can drain and remove a node.
    plannedImpact(api, id).catch((error: unknown) => ({
      stranded: [],
      slotsWithData: [],
      otherData: [],
      problem: reasonOf(error),
    })),
  ]);
  const limitedServiceIds = limited.map(({ ID }) => ID);
  return { ...plan, limitedServiceIds, isLocal: status.node.nodeId === id };
}

/** Uses a dry run of `shoal node retire`, which finds the node's data and the tasks that no other node can run. */
async function plannedImpact(api: ClusterApi, id: string) {
  const { Moves, Problems, Warnings, LeftBehind, Immovable, Stranded } = (await api.json(
    `/shoal/v1${nodePath(id)}/retire`,
    { method: "POST", body: { DryRun: true } },
  )) as RetireResponse;
  const movable = Moves.map(({ Slots, Volumes }) =>
    Volumes.length === 0 ? Slots : `${Slots} with ${describeVolumes(Volumes)}`,
  );
  const immovable =
    Immovable ??
    Problems.flatMap((text) => text.match(`^(.*?)${REPORT_TEXTS.cannotMove}`)?.[1] ?? []);
  return {
    // The other warnings are about the steps of a retirement that a drain does not have.
    stranded: Stranded ?? Warnings.filter((text) => text.includes(REPORT_TEXTS.stranded)),
    slotsWithData: [...movable, ...immovable],
    otherData: LeftBehind,
  };
}

/** The update carries the version that was read, so the cluster rejects a change that lands after this check. */
function replaceLabels(spec: NodeSpec, before: Labels, labels: Labels): void {
  if (!Bun.deepEquals(spec.Labels ?? {}, before)) {
    throw new ClusterError(
      "failed-precondition",
      "The labels were not saved, because someone else changed them while you were editing. Load the current labels and repeat your change.",
    );
  }
  spec.Labels = labels;
}

export const NODES: Area<NodeAction> = {
  routes: (pages, api) => {
    pages.get("/managers", async (c) => c.json((await api.json("/shoal/v1/managers")) as object));
    pages.get("/nodes/:id", async (c) => c.json(await detailsOf(api, c.req.param("id"))));
    pages.get("/nodes/:id/impact", async (c) => c.json(await impactOf(api, c.req.param("id"))));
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
    "node-labels": action(
      { node: nameField, before: z.record(z.string(), z.string()), labels: labelsField },
      (api, { node, before, labels }) =>
        updateNode(api, node, (spec) => replaceLabels(spec, before, labels)),
    ),
    "remove-node": action({ node: nameField, force: z.boolean() }, async (api, { node, force }) => {
      await api.json(`${nodePath(node)}?force=${force}`, { method: "DELETE" });
    }),
  },
};
