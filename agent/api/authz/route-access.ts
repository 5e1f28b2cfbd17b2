/**
 * Which access each call of the API takes: the one table of it. A call that is not in here is for who may do
 * everything, so that one that somebody adds later, or that the engine has, is no hole; a test wants each of shoal's
 * own to be here.
 *
 * This is the first question. What a change means (to scale a service, or to give it the host's files) its body
 * decides: write-policy.ts. In whose containers somebody may work: enforce.ts.
 */
import type { RequestHead } from "../../../net/http/framing.ts";
import type { Access } from "../../specs/access.ts";
import { routedPath } from "../request/paths.ts";

/**
 * Who may only look sees services with their environment variables, logs and hosts, and nothing by which more could be
 * had: no join tokens, configs, files of containers or backups.
 */
export const ROUTE_ACCESS: Readonly<Record<string, Access>> = {
  "GET /_ping": "look",
  "GET /version": "look",
  "GET /info": "look",
  "GET /events": "look",

  "GET /swarm": "all",
  "GET /swarm/unlockkey": "all",
  "POST /swarm/init": "all",
  "POST /swarm/join": "all",
  "POST /swarm/leave": "all",
  "POST /swarm/unlock": "all",
  "POST /swarm/update": "all",

  "GET /nodes": "look",
  "GET /nodes/:id": "look",
  "POST /nodes/:id/update": "steer",
  "DELETE /nodes/:id": "steer",

  "GET /services": "look",
  "GET /services/:id": "look",
  "GET /services/:id/logs": "look",
  "POST /services/create": "steer",
  "POST /services/:id/update": "run",
  "DELETE /services/:id": "steer",
  "GET /tasks": "look",
  "GET /tasks/:id": "look",
  "GET /tasks/:id/logs": "look",

  "GET /networks": "look",
  "GET /networks/:id": "look",
  "POST /networks/create": "steer",
  "DELETE /networks/:id": "steer",
  "POST /networks/prune": "all",
  "POST /networks/:id/connect": "all",
  "POST /networks/:id/disconnect": "all",

  "GET /secrets": "steer",
  "GET /secrets/:id": "steer",
  "POST /secrets/create": "steer",
  "POST /secrets/:id/update": "steer",
  "DELETE /secrets/:id": "steer",
  "GET /configs": "steer",
  "GET /configs/:id": "steer",
  "POST /configs/create": "steer",
  "POST /configs/:id/update": "steer",
  "DELETE /configs/:id": "steer",

  "GET /shoal/v1/access": "look",
  "GET /shoal/v1/status": "look",
  "GET /shoal/v1/managers": "look",
  "GET /shoal/v1/metrics": "look",
  "GET /shoal/v1/openapi.json": "look",
  "GET /shoal/v1/picture": "look",
  "GET /shoal/v1/journal": "look",
  "GET /shoal/v1/journal/at/:time": "look",
  "GET /shoal/v1/use": "look",
  "GET /shoal/v1/nodes/:id/use": "look",
  "GET /shoal/v1/tasks/:id/use": "look",
  "GET /shoal/v1/why/:ref": "look",
  "GET /shoal/v1/net/doctor": "look",
  "GET /shoal/v1/net/use": "look",
  "GET /shoal/v1/stacks": "look",
  "GET /shoal/v1/stacks/:name": "steer",
  "GET /shoal/v1/stacks/:name/revisions/:number": "steer",
  "POST /shoal/v1/stacks/:name/plan": "steer",
  "PUT /shoal/v1/stacks/:name": "steer",
  "POST /shoal/v1/stacks/:name/rollback": "steer",
  "DELETE /shoal/v1/stacks/:name": "steer",
  "GET /shoal/v1/services/:id/slots": "look",
  "POST /shoal/v1/services/:id/slots/:slot": "steer",
  "DELETE /shoal/v1/services/:id/slots/:slot": "steer",
  "GET /shoal/v1/backup": "all",
  "POST /shoal/v1/restore": "all",
  "GET /shoal/v1/program": "all",
  "POST /shoal/v1/program/exchange": "all",
  "POST /shoal/v1/program/patches/:id": "all",
  "GET /shoal/v1/nodes/:id/program": "all",
  "GET /shoal/v1/vault": "all",
  "POST /shoal/v1/vault/rotate": "all",

  "POST /volumes/create": "all",
  "POST /containers/create": "all",
  "GET /containers/json": "look",
  // The engines', of containers of the cluster's tasks on any host.
  "GET /containers/:id/json": "look",
  "GET /containers/:id/logs": "look",
  "GET /containers/:id/top": "look",
  "GET /containers/:id/stats": "look",
  "GET /containers/:id/changes": "steer",
  "GET /containers/:id/archive": "steer",
  "PUT /containers/:id/archive": "steer",
  "POST /containers/:id/attach": "steer",
  "POST /containers/:id/exec": "steer",
  "POST /containers/:id/resize": "steer",
  "POST /containers/:id/wait": "steer",
  "GET /exec/:id/json": "steer",
  "POST /exec/:id/start": "steer",
  "POST /exec/:id/resize": "steer",
  "POST /shoal/v1/forward/:ref/:port": "steer",

  // What docker service create and update ask first: the digest of an image.
  "GET /distribution/:name/json": "steer",
};

const PATTERNS = Object.entries(ROUTE_ACCESS).map(([route, access]) => {
  const [method = "", path = ""] = route.split(" ");
  // Names of images have slashes.
  const segment = path.startsWith("/distribution/") ? ".+" : "[^/]+";
  return { method, access, path: new RegExp(`^${path.replace(/:\w+/g, segment)}$`) };
});

/** The least access that may try it. */
export function accessNeeded({
  method,
  target,
  wantsUpgrade,
}: Pick<RequestHead, "method" | "target" | "wantsUpgrade">): Access {
  const path = routedPath(target);
  const asked = method === "HEAD" ? "GET" : method;
  const exact = ROUTE_ACCESS[`${asked} ${path}`];
  const access =
    exact ?? PATTERNS.find((one) => one.method === asked && one.path.test(path))?.access ?? "all";
  // A connection that becomes a stream of bytes is no look, whatever the path says.
  return wantsUpgrade && (access === "look" || access === "run") ? "all" : access;
}
