/**
 * A node's program, and how it is exchanged (../../upgrade): `/shoal/v1/program` of the node itself. On a manager
 * `/shoal/v1/nodes/<id>/program` is that of any node; remote-containers.ts leads there.
 */
import { Hono } from "hono";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { checkShape } from "../../host/shape.ts";
import type { ApiPorts } from "../../node/lifecycle/node-api.ts";
import type { Exchange, HostUpgrade } from "../../upgrade/host-upgrade.ts";
import { routedPath } from "../request/paths.ts";

const digest = z.string().regex(/^[0-9a-f]{64}$/, "it is no SHA-256 in hexadecimal digits");
const exchangeSchema = z.object({
  id: digest,
  sha256: digest,
  base: digest.exactOptional(),
  level: z.int().min(1),
} satisfies { [K in keyof Exchange]: z.ZodType });

export function programRoutes(ports: ApiPorts, upgrade: HostUpgrade | undefined): Hono {
  const app = new Hono();
  const mine = (): HostUpgrade => {
    if (upgrade) return upgrade;
    throw new ClusterError("not-implemented", "This node's program cannot be exchanged");
  };
  app.get("/program", async (c) => {
    const id = c.req.query("patch");
    return c.json(await mine().report(id === undefined ? id : checkShape(id, digest)));
  });
  app.post("/program/patches/:id", async (c) => {
    const received = await mine().take({
      id: checkShape(c.req.param("id"), digest),
      at: checkShape(Number(c.req.query("at")), z.int().min(0)),
      bytes: new Uint8Array(await c.req.arrayBuffer()),
    });
    return c.json({ received });
  });
  app.post("/program/exchange", async (c) => {
    const body: unknown = await c.req.json().catch(() => undefined);
    await mine().exchange(checkShape(body, exchangeSchema));
    return c.json({}, 202);
  });
  // Those that a manager can lead to their node do not come here.
  const notHere = async (): Promise<never> => {
    await ports.read((view) => view.index);
    throw new ClusterError("unavailable", "This manager is not ready yet: try again");
  };
  app.get("/nodes/:id/program", notHere);
  app.all("/nodes/:id/program/:call/*", notHere);
  return app;
}

const PROGRAM = /^\/shoal\/v1\/program(?:\/exchange|\/patches\/[0-9a-f]{64})?$/;
const OF_NODE = /^\/shoal\/v1\/nodes\/([^/]+)(\/program(?:\/.*)?)$/;

export function isProgramCall(target: string): boolean {
  return PROGRAM.test(routedPath(target));
}

/** The node that is meant, and what it is to be asked. */
export function nodeProgramCall(
  target: string,
): { nodeId: string; target: string; isExchange: boolean } | undefined {
  const [, nodeId, rest] = OF_NODE.exec(routedPath(target)) ?? [];
  if (nodeId === undefined || rest === undefined) return undefined;
  const query = target.indexOf("?");
  return {
    nodeId,
    target: `/shoal/v1${rest}${query === -1 ? "" : target.slice(query)}`,
    isExchange: rest === "/program/exchange",
  };
}
