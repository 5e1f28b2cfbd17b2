/**
 * Looks up the declarations of RPCs by name. methods.ts is loaded on first use, and the `raft` note does not need it,
 * so the consensus thread never builds the schemas. They cost a third of its startup time and 2 MB.
 */
import { RAFT_ROLE, type RpcRole } from "./declare.ts";
import { PARAMS_BYTES_MAX } from "./limits.ts";
import type * as Methods from "./methods.ts";

let loaded: typeof Methods | undefined;

function tables(): typeof Methods {
  // Not import(), because messages are handled synchronously to keep their order.
  loaded ??= require("./methods.ts") as typeof Methods;
  return loaded;
}

export function isRpcMethod(name: string): name is Methods.RpcMethod {
  return Object.hasOwn(tables().METHODS, name);
}

export function methodDeclaration<M extends Methods.RpcMethod>(
  method: M,
): (typeof Methods.METHODS)[M] {
  return tables().METHODS[method];
}

export function paramsBytesMax(method: string): number {
  return (
    (isRpcMethod(method) ? methodDeclaration(method).paramsBytesMax : undefined) ?? PARAMS_BYTES_MAX
  );
}

export function isRpcNote(name: string): name is Methods.RpcNote {
  return name === "raft" || Object.hasOwn(tables().NOTES, name);
}

export function isBulkNote(name: string): boolean {
  return name !== "raft" && isRpcNote(name) && tables().NOTES[name].isBulk === true;
}

export function noteRole(note: Methods.RpcNote): RpcRole {
  return note === "raft" ? RAFT_ROLE : tables().NOTES[note].role;
}

/** Returns the validated body of a note, or undefined if it is invalid. */
export function parseNote(note: Methods.RpcNote, body: unknown): unknown {
  if (note !== "raft") return tables().NOTES[note].body.safeParse(body).data;
  // Raft validates the bytes itself.
  const hasBytes =
    typeof body === "object" && body !== null && "data" in body && body.data instanceof Uint8Array;
  return hasBytes ? body : undefined;
}
