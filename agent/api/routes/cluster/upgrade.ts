/** Routes that upload and activate a new shoal binary on this node (agent/node/upgrade). */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import type { ActivateRequest, HostUpgrade } from "../../../node/upgrade/host-upgrade.ts";
import type { Context } from "hono";
import type { ApiContext } from "../common/context.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

const digest = z.string().regex(/^[0-9a-f]{64}$/, "expected a SHA-256 digest in hexadecimal");
const activateSchema = z.object({
  id: digest,
  sha256: digest,
  base: digest.exactOptional(),
  level: z.int().min(1),
} satisfies { [K in keyof ActivateRequest]: z.ZodType });

export const UPGRADE_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/program",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "getProgram",
      summary:
        "Get the version and checksum of this node's shoal binary, and the outcome of its last upgrade",
      query: {
        patch:
          "SHA-256 of a patch that is being uploaded; the response reports how many bytes have arrived",
      },
      responses: {
        200: json(
          "The running binary's version, commit, level (feature level), sha256 and architecture. received: bytes of the patch uploaded so far. trial: the upgrade that is being health-checked, or the last one that failed.",
        ),
      },
    },
    handler: async (c, context) => {
      const id = c.req.query("patch");
      return c.json(
        await upgradeOf(context).report(id === undefined ? id : checkShape(id, digest)),
      );
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/program/patches/:id",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "sendPatch",
      summary: "Upload the next chunk of a new binary to this node",
      query: {
        at: "Byte offset of the chunk. The chunk is ignored unless this equals the number of bytes received so far",
      },
      requestBody: { required: true, content: { "application/octet-stream": {} } },
      responses: { 200: json("received: the number of bytes received so far") },
    },
    handler: async (c, context) => {
      const received = await upgradeOf(context).putChunk({
        id: checkShape(c.req.param("id"), digest),
        at: checkShape(Number(c.req.query("at")), z.int().min(0)),
        bytes: new Uint8Array(await c.req.arrayBuffer()),
      });
      return c.json({ received });
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/program/exchange",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "exchangeProgram",
      summary: "Activate an uploaded binary. Used by shoal upgrade",
      requestBody: {
        required: true,
        ...json(
          "id: SHA-256 of the uploaded patch. sha256: SHA-256 of the resulting binary. base: SHA-256 of the binary that the patch applies to; absent if the patch contains the whole binary. level: the cluster's feature level.",
        ),
      },
      responses: {
        202: "The agent is restarting with the new binary",
        400: "The binary was rejected; the message gives the reason",
      },
    },
    handler: async (c, context) => {
      const body: unknown = await c.req.json().catch(() => undefined);
      await upgradeOf(context).activate(checkShape(body, activateSchema));
      return c.json({}, 202);
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/nodes/:id/program",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "getNodeProgram",
      summary:
        "Call /shoal/v1/program, or a route below it, on any node of the cluster (managers only)",
      responses: {
        200: json("The node's response"),
        503: "The node is unreachable; the message gives the reason",
      },
    },
    handler: rejectUnforwarded,
  }),

  route({
    method: "ALL",
    path: "/shoal/v1/nodes/:id/program/:call/*",
    role: "all",
    scope: "cluster",
    handler: rejectUnforwarded,
  }),
];

function upgradeOf({ upgrade }: ApiContext): HostUpgrade {
  if (upgrade) return upgrade;
  throw new ClusterError(
    "not-implemented",
    "This node's shoal binary cannot be upgraded remotely: install the new version on the host itself",
  );
}

/**
 * Rejects a request to upgrade another node. Normally the API proxy (agent/api/remote) forwards such a request to that
 * node. The request reaches this handler only if the local node is not a manager or is not ready yet.
 */
async function rejectUnforwarded(_c: Context, { deps }: ApiContext): Promise<never> {
  await deps.read((view) => view.index);
  throw new ClusterError(
    "unavailable",
    "Cannot upgrade other nodes yet: this manager is not ready; try again in a few seconds",
  );
}
