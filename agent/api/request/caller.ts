/**
 * Carries the caller's identity from the proxy to the handlers. The proxy sets a header that clients cannot forge, and
 * the router keeps its value in async-local storage.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import {
  ACCESSES,
  type Caller,
  isLimited,
  isInStackScope,
  roleDeniedMessage,
  scopeDeniedMessage,
} from "../../specs/access.ts";

export const CALLER_HEADER = "shoal-caller";
/** Identifies the client's connection, in the requests by which `docker stack deploy` is recognized. */
export const CONNECTION_HEADER = "shoal-connection";

const callerSchema = z.strictObject({
  name: z.string(),
  access: z.enum(ACCESSES),
  stacks: z.array(z.string()).exactOptional(),
});

/** Adds the header with the caller's identity to a request, and removes any such header that the client sent itself. */
export function withCaller(head: Uint8Array, caller: Caller | undefined): Uint8Array {
  return withHeader(head, CALLER_HEADER, caller && encodeURIComponent(JSON.stringify(caller)));
}

/** Replaces a request's headers of that name, which must be in lower case. */
export function withHeader(head: Uint8Array, name: string, value: string | undefined): Uint8Array {
  const lines = Buffer.from(head.buffer, head.byteOffset, head.length)
    .toString("latin1")
    .split("\r\n");
  const [request = "", ...fields] = lines;
  const added = value === undefined ? [] : [`${name}: ${value}`];
  const sameName = new RegExp(`^${name}[ \\t]*:`, "i");
  const others = fields.filter((line) => !sameName.test(line));
  return Buffer.from([request, ...added, ...others].join("\r\n"), "latin1");
}

const scope = new AsyncLocalStorage<Caller | undefined>();

/**
 * Runs `run` on behalf of the user named in the caller header. A request without the header comes from this node itself
 * and has full access.
 */
export function runForCaller<T>(headerValue: string | undefined, run: () => T): T {
  return scope.run(headerValue === undefined ? undefined : readCaller(headerValue), run);
}

/** Returns the user who made the current request, or undefined if the request comes from this node itself. */
export function currentCaller(): Caller | undefined {
  return scope.getStore();
}

/**
 * Checks that the caller has the admin role. Use this for actions that do not change the cluster state, because
 * agent/specs/policy/write-policy.ts checks only state changes.
 * @throws {ClusterError} with code `forbidden` if the caller is not an admin.
 */
export function requireAdmin(action: string): void {
  const caller = currentCaller();
  if (!caller || !isLimited(caller)) return;
  throw new ClusterError("forbidden", roleDeniedMessage(caller, action, "all"));
}

/** Returns whether the caller may see the objects of this stack. */
export function isStackInScope(stack: string | undefined): boolean {
  return isInStackScope(stack, currentCaller()?.stacks);
}

/**
 * Checks that the caller may access this stack.
 * @throws {ClusterError} with code `forbidden` if the caller is restricted to other stacks.
 */
export function requireStackInScope(stack: string | undefined): void {
  const caller = currentCaller();
  if (!caller || isStackInScope(stack)) return;
  throw new ClusterError(
    "forbidden",
    scopeDeniedMessage(caller, `you cannot access stack ${stack}`),
  );
}

function readCaller(headerValue: string): Caller {
  try {
    return callerSchema.parse(JSON.parse(decodeURIComponent(headerValue)));
  } catch (cause) {
    // Deny the request. The proxy never sends a malformed header, so this request came from another local process that
    // connected to the private socket.
    throw new ClusterError(
      "forbidden",
      `Permission denied: the ${CALLER_HEADER} header, which shoal sets internally to identify the user, is malformed`,
      { cause },
    );
  }
}
