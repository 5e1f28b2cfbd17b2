/**
 * Who asks, on the way from the front, which knows the connection, to the handlers behind it: as a field of the request
 * that only the front can write, and from there beside the handlers, which need not know.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import {
  ACCESSES,
  type Caller,
  isLimited,
  isOfStacks,
  refusalFor,
  scopeRefusalFor,
} from "../../specs/access.ts";

export const CALLER_HEADER = "shoal-caller";
const OWN_FIELD = /^shoal-caller[ \t]*:/i;

const callerSchema = z.strictObject({
  name: z.string(),
  access: z.enum(ACCESSES),
  stacks: z.array(z.string()).exactOptional(),
});

/** The head with who asks in it, in place of what the client may have written there itself. */
export function withCaller(head: Uint8Array, caller: Caller | undefined): Uint8Array {
  const lines = Buffer.from(head.buffer, head.byteOffset, head.length)
    .toString("latin1")
    .split("\r\n");
  const [request = "", ...fields] = lines;
  const own = caller ? [`${CALLER_HEADER}: ${encodeURIComponent(JSON.stringify(caller))}`] : [];
  const kept = fields.filter((line) => !OWN_FIELD.test(line));
  return Buffer.from([request, ...own, ...kept].join("\r\n"), "latin1");
}

const scope = new AsyncLocalStorage<Caller | undefined>();

/** Runs a request for whoever the front says; without its word for the node itself, which may do everything. */
export function runForCaller<T>(field: string | undefined, run: () => T): T {
  return scope.run(field === undefined ? undefined : readCaller(field), run);
}

/** Undefined while the node itself asks. */
export function currentCaller(): Caller | undefined {
  return scope.getStore();
}

/** For what is done outside of the cluster's state. @throws {ClusterError} forbidden */
export function refuseLimited(what: string): void {
  const caller = currentCaller();
  if (!caller || !isLimited(caller)) return;
  throw new ClusterError("forbidden", refusalFor(caller, what, "all"));
}

/** Whether who asks may see the objects of this stack. */
export function isOwnStack(stack: string | undefined): boolean {
  return isOfStacks(stack, currentCaller()?.stacks);
}

/** @throws {ClusterError} forbidden if the stack is outside the caller's scope. */
export function requireOwnStack(stack: string | undefined): void {
  const caller = currentCaller();
  if (!caller || isOwnStack(stack)) return;
  throw new ClusterError("forbidden", scopeRefusalFor(caller, `you cannot access stack ${stack}`));
}

function readCaller(field: string): Caller {
  try {
    return callerSchema.parse(JSON.parse(decodeURIComponent(field)));
  } catch (cause) {
    // Of another program on this host that talks to the inner socket: nobody is let in by guessing.
    throw new ClusterError("forbidden", "Cannot read who asks", { cause });
  }
}
