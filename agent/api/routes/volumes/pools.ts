/** Routes that list, create and enlarge the nodes' pools (agent/platform/pool/DESIGN.md). */
import { posix } from "node:path";
import type { Context } from "hono";
import { z } from "zod";
import { ClusterError, invalid, refusal } from "../../../../core/errors.ts";
import { nodeLevel, requireLevel, STANDBY_COPIES_LEVEL } from "../../../../core/store/levels.ts";
import { compareText, sizeText } from "../../../../core/text.ts";
import type { QueryParams } from "../../../../net/rpc/node-queries.ts";
import { waitUntil } from "../../../../net/wait.ts";
import { readBody } from "../../../specs/request/body.ts";
import { findPresentNode, nodeName } from "../../../specs/request/lookup.ts";
import { parseSizeBytes } from "../../../specs/stacks/compose/units.ts";
import type { PoolChange, PoolInfo } from "../../../specs/volumes.ts";
import { currentCaller } from "../../request/caller.ts";
import type { ApiContext } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

const LIMITS = { timeoutMs: 15_000 };
const REPORT_WAIT = { periodMs: 100, timeoutMs: 15_000 };
const FULL_TEXT = 'it has no room for snapshots: delete volumes, or run "shoal pool grow"';

const text = z.string().max(1_024).exactOptional();
const growSchema = z.strictObject({ Size: text });
const createSchema = growSchema.extend({
  File: text,
  Device: text,
  Replace: z.boolean().default(false),
});
const RESPONSES = {
  200: json(
    "IsDone: false while the node is working, so repeat the request. Progress: what it is doing. LostVolumes: how many volumes a replaced pool had",
  ),
  400: "The node has refused; the message suggests a fix",
  404: "No such node",
};

export const POOL_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/pools",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "listPools",
      summary: "List the pools in which nodes keep volumes with standby copies (managers only)",
      responses: { 200: json("Each pool's Node, State, Source, SizeBytes, FreeBytes and Problem") },
    },
    handler: async (c, context) => c.json(await listPools(context)),
  }),

  route({
    method: "POST",
    path: "/shoal/v1/nodes/:id/pool",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "createPool",
      summary: "Create a node's pool in a new file or on an empty device",
      requestBody: {
        required: true,
        ...json(
          "Size, such as 20g, and optionally File; or Device. Replace: give up a pool that cannot be mounted",
        ),
      },
      responses: RESPONSES,
    },
    handler: async (c, context) => {
      const { Size, File, Device, Replace } = await readBody(c, createSchema);
      if (Device === undefined ? Size === undefined : (Size ?? File) !== undefined)
        throw invalid("give either --size, optionally with --file, or --device");
      return changePool(c, context, {
        action: "create",
        ...sizeOf(Size),
        ...(File !== undefined && { file: pathOf(File) }),
        ...(Device !== undefined && { device: pathOf(Device) }),
        shouldReplace: Replace,
      });
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/nodes/:id/pool/grow",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "growPool",
      summary: "Enlarge a node's pool while it is in use",
      requestBody: { required: true, ...json("Size: the new size of a pool that is a file") },
      responses: RESPONSES,
    },
    handler: async (c, context) =>
      changePool(c, context, { action: "grow", ...sizeOf((await readBody(c, growSchema)).Size) }),
  }),
];

function sizeOf(size: string | undefined) {
  if (size === undefined) return {};
  const sizeBytes = parseSizeBytes(size);
  if (sizeBytes) return { sizeBytes };
  throw invalid(`invalid size ${JSON.stringify(size)}: use a number with a unit, such as 20g`);
}

function pathOf(path: string): string {
  if (/^\/\P{Cc}*[^/\p{Cc}]$/u.test(path)) return posix.normalize(path);
  throw invalid(`invalid path ${JSON.stringify(path)}: use an absolute path on the node`);
}

async function listPools({ deps }: ApiContext): Promise<PoolInfo[]> {
  const nodes = await deps.read((view) => view.nodes().filter(({ hasPool }) => hasPool));
  const results = nodes.length > 0 ? (await deps.callLeader("pools", {}, LIMITS)).nodes : [];
  const byNode = new Map(results.map((it) => [it.nodeId, it]));
  return nodes
    .map((node): PoolInfo => {
      const result = byNode.get(node.id);
      const { state = "unknown", source, sizeBytes, freeBytes, problem, detail } = result ?? {};
      const Problem = problem ?? (state === "full" ? FULL_TEXT : detail);
      return {
        Node: { ID: node.id, Hostname: nodeName(node) },
        State: state,
        ...(source !== undefined && { Source: source }),
        ...(sizeBytes !== undefined && { SizeBytes: sizeBytes, FreeBytes: freeBytes ?? 0 }),
        ...(Problem !== undefined && { Problem }),
      };
    })
    .sort((a, b) => compareText(a.Node.Hostname, b.Node.Hostname));
}

async function changePool(c: Context, { deps }: ApiContext, change: QueryParams<"pool-change">) {
  const node = await deps.read((view) => {
    requireLevel(view, STANDBY_COPIES_LEVEL, "pools");
    return findPresentNode(view, c.req.param("id") ?? "");
  });
  const [id, name] = [node.id, nodeName(node)];
  const fail = (reason: string) =>
    refusal(`cannot ${change.action} the pool of ${name}: ${reason}`);
  if (nodeLevel(node) < STANDBY_COPIES_LEVEL) throw fail("it runs an older shoal; upgrade it");
  const [result] = (await deps.callLeader("pool-change-on", { nodeId: id, ...change }, LIMITS))
    .nodes;
  if (result?.isStarted) {
    const by = currentCaller()?.name;
    const entry = { type: "node", id, name, text: auditText(change), ...(by && { by }) };
    deps.writeEventLog({ atMs: deps.nowMs(), ...entry });
  }
  if (!result || result.state === "failed") throw fail(result?.problem ?? result?.detail ?? "");
  const { state, detail, lostCount } = result;
  if (state === "working")
    return c.json({ IsDone: false, ...(detail && { Progress: detail }) } satisfies PoolChange);
  if (!(await waitUntil(REPORT_WAIT, () => deps.read((view) => view.node(id)?.hasPool)))) {
    const message = `${name} has its pool, but has not reported it yet: check its Docker Engine, and repeat this command`;
    throw new ClusterError("deadline", message);
  }
  return c.json({ IsDone: true, LostVolumes: lostCount ?? 0 } satisfies PoolChange);
}

function auditText({ action, sizeBytes, file, device, shouldReplace }: QueryParams<"pool-change">) {
  const what = action === "grow" ? "enlargement" : shouldReplace ? "replacement" : "creation";
  const facts = [device ?? file, sizeBytes && sizeText(sizeBytes)].filter(Boolean).join(", ");
  return `pool ${what} requested${facts && ` (${facts})`}`;
}
