/** Parses and rewrites the container requests that a manager can forward to other nodes. No I/O. */
import { findProxyRoute, routedPath, splitVersion } from "../request/paths.ts";

/**
 * A request for a container (`ref` is its name or ID), an exec instance, or a forwarded container port. `rest` is the
 * path after `ref`, starting with a slash.
 */
export type ContainerCall = { kind: Kind; ref: string; rest: string };
type Kind = "containers" | "exec" | "forward";

const ROOTS: Record<Kind, string> = {
  containers: "/containers",
  exec: "/exec",
  forward: "/shoal/v1/forward",
};

/** Parses a request that can be forwarded to another node. Returns undefined for any other request. */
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
 * Returns the local server for a container request. A container inspection goes to shoal's own API server (`inner`),
 * which replaces the engine's network IDs with the cluster's (routes/docker/container-list.ts). Everything else goes to
 * the engine.
 */
export function localUpstreamOf({ kind, rest }: ContainerCall): "engine" | "inner" {
  return kind === "containers" && rest === "/json" ? "inner" : "engine";
}

/**
 * Builds the URL path and query for `call`. The query is copied from `target`, the original request URL. So is the API
 * version, unless `version` overrides it.
 */
export function targetOf(call: ContainerCall, target: string, version?: string): string {
  const apiVersion = version ?? splitVersion(target).version;
  const query = target.indexOf("?");
  return `${apiVersion === undefined ? "" : `/v${apiVersion}`}${ROOTS[call.kind]}/${call.ref}${call.rest}${query === -1 ? "" : target.slice(query)}`;
}

/** Replaces the target in a request line, and leaves the headers unchanged. */
export function withTarget(head: Uint8Array, target: string): Uint8Array {
  const bytes = Buffer.from(head.buffer, head.byteOffset, head.length);
  const from = bytes.indexOf(" ") + 1;
  return Buffer.concat([
    bytes.subarray(0, from),
    Buffer.from(target),
    bytes.subarray(bytes.indexOf(" ", from)),
  ]);
}
