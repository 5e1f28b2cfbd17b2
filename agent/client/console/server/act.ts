/** Dispatches the actions of the console and of `shoal top`. They send the same API requests as the Docker CLI. */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import type { ClusterApi } from "../../api-client.ts";
import { ALERTS } from "./alerts.ts";
import { type ActionHandler, nameField, parseBody } from "./area.ts";
import { NODES } from "./nodes.ts";
import { RESOURCES } from "./resources.ts";
import { SERVICES } from "./services.ts";
import { STACKS } from "./stacks.ts";

export const AREAS = [ALERTS, NODES, RESOURCES, SERVICES, STACKS];

const HANDLERS = new Map(AREAS.flatMap(({ actions }) => Object.entries<ActionHandler>(actions)));

/** @throws {ClusterError} if the body is not a valid action, or the cluster rejects the action. */
export async function act(api: ClusterApi, body: unknown): Promise<object> {
  const name = parseBody(z.object({ do: nameField }), body).do;
  const handler = HANDLERS.get(name);
  if (!handler)
    throw new ClusterError("invalid-argument", `Invalid request: unknown action "${name}"`);
  return (await handler(api, body)) ?? {};
}
