/** Which calls of the Docker API reach containers of the cluster's tasks on other nodes. Pure. */
import { findProxyRoute, routedPath, splitVersion } from "../request/paths.ts";

/**
 * By name or id of a container, or by the id of an exec. `rest` begins with a slash. `forward` is shoal's own: a
 * connection to a port of the container.
 */
export type ContainerCall = { kind: Kind; ref: string; rest: string };
type Kind = "containers" | "exec" | "forward";

const ROOTS: Record<Kind, string> = {
  containers: "/containers",
  exec: "/exec",
  forward: "/shoal/v1/forward",
};

/** Undefined for all other calls. */
export function containerCall(method: string, target: string): ContainerCall | undefined {
  const match = /^(\/containers|\/exec|\/shoal\/v1\/forward)\/([^/]+)(\/.+)$/.exec(
    routedPath(target),
  );
  if (!match) return undefined;
  const [, root, ref = "", rest = ""] = match;
  const kind = root === "/exec" ? "exec" : root === "/containers" ? "containers" : "forward";
  const scope = findProxyRoute(method, target)?.scope;
  const isCall =
    kind === "forward"
      ? method === "POST" && /^\/\d{1,5}$/.test(rest)
      : scope === "container" || scope === "exec";
  return isCall ? { kind, ref, rest } : undefined;
}

/**
 * Inspections pass through shoal's own server, which replaces the IDs of overlay networks (routes/container-list.ts).
 */
export function localUpstreamOf({ kind, rest }: ContainerCall): "engine" | "inner" {
  return kind === "containers" && rest === "/json" ? "inner" : "engine";
}

/** The same call of a container by its id; in another version of the API where one is given. */
export function targetOf(call: ContainerCall, target: string, version?: string): string {
  const asked = version ?? splitVersion(target).version;
  const query = target.indexOf("?");
  return `${asked === undefined ? "" : `/v${asked}`}${ROOTS[call.kind]}/${call.ref}${call.rest}${query === -1 ? "" : target.slice(query)}`;
}

/** The head of a request with another target; all else stays as it came. */
export function withTarget(head: Uint8Array, target: string): Uint8Array {
  const line = Buffer.from(head.buffer, head.byteOffset, head.length);
  const from = line.indexOf(" ") + 1;
  return Buffer.concat([
    line.subarray(0, from),
    Buffer.from(target),
    line.subarray(line.indexOf(" ", from)),
  ]);
}
