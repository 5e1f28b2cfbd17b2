/**
 * Serves the requests and one-way messages (notes) that arrive on one connection: checks the peer's role, validates the
 * parameters and calls the handler. Concurrent requests are bounded, and no input from the peer causes an uncaught
 * exception.
 */
import { AssertionError } from "../../core/assert.ts";
import { ClusterError, type ErrorBody, toErrorBody } from "../../core/errors.ts";
import type { NodeRole } from "../../core/objects/node.ts";
import { crash } from "../../core/threads/crash.ts";
import { type RpcMessage, encodeMessage } from "./codec.ts";
import type { RpcRole } from "./declare.ts";
import { FRAME_BYTES_MAX } from "./frame.ts";
import { isRpcMethod, isRpcNote, methodDeclaration, noteRole, parseNote } from "./lookup.ts";
import type { RpcMethod, RpcMethods, RpcNote, RpcNotes } from "./methods.ts";
import type { PeerIdentity, RpcConnection } from "./peer.ts";

/** The request handlers of this end. A method without a handler fails with not-implemented. */
export type RpcHandlers = {
  [M in RpcMethod]?: (
    params: RpcMethods[M]["params"],
    connection: RpcConnection,
  ) => Promise<RpcMethods[M]["result"]>;
};
export type RpcNoteHandlers = {
  [N in RpcNote]?: (body: RpcNotes[N]["body"], connection: RpcConnection) => void;
};

/**
 * Describes a peer's call for authorization. `role` is the role that the called method requires, or `worker` for the
 * opening `hello` message.
 */
export type Call = {
  /**
   * The peer's feature level, a number that identifies which cluster features its version supports
   * (core/store/levels.ts).
   */
  level: number;
  role: NodeRole;
};
export type Admit = (peer: PeerIdentity, call: Call) => void;

/** The only method that a node with an expired certificate may call. */
const EXPIRED_PEER_METHOD: RpcMethod = "renew-certificate";
/** The limit on concurrently served requests per connection. Further requests fail with `busy`. */
const SERVING_MAX = 1_000;
const SERVING_UNAUTHENTICATED_MAX = 4;

export type ServingOptions = {
  handlers?: RpcHandlers | undefined;
  notes?: RpcNoteHandlers | undefined;
  /** Authorizes an authenticated peer. Called before each request and one-way message, and throws to reject it. */
  admit?: Admit | undefined;
  /** Called when a handler throws anything but a ClusterError, which indicates a bug. */
  onHandlerError?: ((method: string, error: unknown) => void) | undefined;
  /** Sends an encoded response. */
  respond(payload: Uint8Array): void;
};

export type Serving = {
  request(message: Extract<RpcMessage, { kind: "request" }>): void;
  note(message: Extract<RpcMessage, { kind: "note" }>): void;
  onNote: RpcConnection["onNote"];
};

/** Creates the server side of a connection. Handlers receive `connection` to identify the caller. */
export function createServing(connection: RpcConnection, options: ServingOptions): Serving {
  const { peer } = connection;
  const { handlers = {}, notes = {}, respond } = options;
  /**
   * The handlers for each kind of one-way message (note). They receive only bodies that passed that message's schema.
   */
  const noteHandlers = new Map<RpcNote, ((body: unknown) => void)[]>();
  let servingCount = 0;

  const check = (name: string, role: RpcRole) => {
    if (role === "any") return;
    checkCertificate(peer, name, role);
    if (peer.nodeId !== undefined) options.admit?.(peer, { level: connection.level, role });
  };

  const call = async <M extends RpcMethod>(method: M, params: unknown) => {
    const declaration = methodDeclaration(method);
    check(method, declaration.role);
    const handler = handlers[method];
    if (!handler) {
      throw new ClusterError(
        "not-implemented",
        `This node does not serve the RPC method "${method}"`,
      );
    }
    const parsed = declaration.params.safeParse(params);
    if (!parsed.success) {
      const [issue] = parsed.error.issues;
      throw new ClusterError(
        "invalid-argument",
        `Invalid parameters for "${method}": ${issue?.path.join(".") ?? ""}: ${issue?.message ?? "invalid"}`,
      );
    }
    return handler(parsed.data, connection);
  };

  const serve = async (id: number, method: string, params: unknown) => {
    let payload: Uint8Array;
    try {
      if (!isRpcMethod(method)) {
        throw new ClusterError("not-implemented", `Unknown RPC method "${method.slice(0, 64)}"`);
      }
      payload = encodeMessage({ kind: "answer", id, result: await call(method, params) });
      if (payload.length > FRAME_BYTES_MAX) {
        throw new ClusterError(
          "internal",
          `The RPC response is too large to send (${payload.length} bytes)`,
        );
      }
    } catch (error) {
      if (!(error instanceof ClusterError)) options.onHandlerError?.(method, error);
      payload = encodeError(id, toErrorBody(error));
      // A failed assertion means that the state is corrupt, so the process must exit.
      if (error instanceof AssertionError) crash(error);
    } finally {
      servingCount--;
    }
    respond(payload);
  };

  const onNote: RpcConnection["onNote"] = (note, handler) => {
    // The cast is safe because the message's schema validates the body before the handler runs.
    const anyBody = handler as (body: unknown) => void;
    noteHandlers.set(note, [...(noteHandlers.get(note) ?? []), anyBody]);
  };
  const serveNote = <N extends RpcNote>(note: N) => {
    const handler = notes[note];
    if (handler) onNote(note, (body) => handler(body, connection));
  };
  for (const note of Object.keys(notes)) if (isRpcNote(note)) serveNote(note);

  return {
    request: ({ id, method, params }) => {
      const limit = peer.nodeId === undefined ? SERVING_UNAUTHENTICATED_MAX : SERVING_MAX;
      if (servingCount >= limit) {
        const message = `This connection has reached its limit of ${limit} concurrent requests`;
        respond(encodeError(id, { code: "busy", message }));
        return;
      }
      servingCount++;
      serve(id, method, params).catch(crash);
    },
    note: ({ note, body }) => {
      if (!isRpcNote(note)) return;
      try {
        check(note, noteRole(note));
      } catch (error) {
        // One-way messages have no response that could carry the error, so a rejected message is dropped silently.
        if (error instanceof ClusterError) return;
        throw error;
      }
      const parsed = parseNote(note, body);
      if (!parsed) return;
      for (const handler of noteHandlers.get(note) ?? []) handler(parsed);
    },
    onNote,
  };
}

/** Encodes an error response to request `id`. */
export function encodeError(id: number, error: ErrorBody): Uint8Array {
  return encodeMessage({ kind: "error", id, error });
}

/**
 * Checks that the peer's certificate has the required role.
 * @throws {ClusterError} with code `unauthenticated` or `forbidden` if it does not.
 */
function checkCertificate(peer: PeerIdentity, name: string, role: NodeRole): void {
  if (peer.nodeId === undefined) {
    const isExpired = peer.expiredNodeId !== undefined;
    if (isExpired && name === EXPIRED_PEER_METHOD) return;
    const needed = isExpired ? "a certificate that has not expired" : "a node certificate";
    throw new ClusterError("unauthenticated", `RPC "${name}" requires ${needed}`);
  }
  if (role === "manager" && peer.role !== "manager") {
    throw new ClusterError(
      "forbidden",
      `RPC "${name}" requires a manager certificate, but node ${peer.nodeId} has a ${peer.role} certificate`,
    );
  }
}
