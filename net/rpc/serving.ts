/**
 * What the peer of one connection asks and tells: whether it may, whether it can be read, and who here serves it. The
 * number of requests served at once is bounded. Nothing that a peer sends throws out of here.
 */
import { AssertionError } from "../../core/assert.ts";
import { ClusterError, type ErrorBody, toErrorBody } from "../../core/errors.ts";
import type { NodeRole } from "../../core/objects/node.ts";
import { crash } from "../../core/threads/crash.ts";
import { type RpcMessage, encodeMessage } from "./codec.ts";
import type { RpcRole } from "./declare.ts";
import { FRAME_BYTES_MAX } from "./frame.ts";
import {
  isRpcMethod,
  isRpcNote,
  METHODS,
  NOTES,
  type RpcMethod,
  type RpcMethods,
  type RpcNote,
  type RpcNotes,
} from "./methods.ts";
import type { PeerIdentity, RpcConnection } from "./peer.ts";

/** Answers of this end. A method without handler is answered not-implemented. */
export type RpcHandlers = {
  [M in RpcMethod]?: (
    params: RpcMethods[M]["params"],
    connection: RpcConnection,
  ) => Promise<RpcMethods[M]["result"]>;
};
export type RpcNoteHandlers = {
  [N in RpcNote]?: (body: RpcNotes[N]["body"], connection: RpcConnection) => void;
};

/** What a peer is to be admitted to: a method's role, or for a hello what the least of the nodes may. */
export type Call = {
  /** What the peer's program understands (core/store/levels.ts). */
  level: number;
  role: NodeRole;
};
export type Admit = (peer: PeerIdentity, call: Call) => void;

/** All that a node with an expired certificate may ask. */
const METHOD_OF_EXPIRED: RpcMethod = "renew-certificate";
/** The peer's requests being served; more are answered busy. Without certificate: a few. */
const SERVING_MAX = 1_000;
const SERVING_UNAUTHENTICATED_MAX = 4;

export type ServingOptions = {
  handlers?: RpcHandlers | undefined;
  notes?: RpcNoteHandlers | undefined;
  /** Asked before each request and note of a certified peer; throws the refusal. */
  admit?: Admit | undefined;
  /** Failures that are no refusals: bugs in handlers. */
  onHandlerError?: ((method: string, error: unknown) => void) | undefined;
  /** Takes the message that answers a request. */
  answer(payload: Uint8Array): void;
};

export type Serving = {
  request(message: Extract<RpcMessage, { kind: "request" }>): void;
  note(message: Extract<RpcMessage, { kind: "note" }>): void;
  onNote: RpcConnection["onNote"];
};

/** The peer is that of the connection, which handlers are given too. */
export function createServing(connection: RpcConnection, options: ServingOptions): Serving {
  const { peer } = connection;
  const { handlers = {}, notes = {}, answer } = options;
  /** Each is of its note, whose schema the body has passed. */
  const noteHandlers = new Map<RpcNote, ((body: unknown) => void)[]>();
  let servingCount = 0;

  const check = (name: string, role: RpcRole) => {
    if (role === "any") return;
    checkCertificate(peer, name, role);
    if (peer.nodeId !== undefined) options.admit?.(peer, { level: connection.level, role });
  };

  const call = async <M extends RpcMethod>(method: M, params: unknown) => {
    check(method, METHODS[method].role);
    const handler = handlers[method];
    if (!handler) {
      throw new ClusterError("not-implemented", `"${method}" is not served here`);
    }
    const parsed = METHODS[method].params.safeParse(params);
    if (!parsed.success) {
      const [issue] = parsed.error.issues;
      throw new ClusterError(
        "invalid-argument",
        `Cannot read the parameters of "${method}": ${issue?.path.join(".") ?? ""}: ${issue?.message ?? "invalid"}`,
      );
    }
    return handler(parsed.data, connection);
  };

  const serve = async (id: number, method: string, params: unknown) => {
    let payload: Uint8Array;
    try {
      if (!isRpcMethod(method)) {
        throw new ClusterError("not-implemented", `"${method.slice(0, 64)}" is no method`);
      }
      payload = encodeMessage({ kind: "answer", id, result: await call(method, params) });
      if (payload.length > FRAME_BYTES_MAX) {
        throw new ClusterError("internal", `The answer has ${payload.length} bytes, too many`);
      }
    } catch (error) {
      if (!(error instanceof ClusterError)) options.onHandlerError?.(method, error);
      payload = encodeError(id, toErrorBody(error));
      // A broken invariant is for nobody to catch.
      if (error instanceof AssertionError) crash(error);
    } finally {
      servingCount--;
    }
    answer(payload);
  };

  const onNote: RpcConnection["onNote"] = (note, handler) => {
    // The body's type is the note's: it is checked by the note's schema.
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
      const most = peer.nodeId === undefined ? SERVING_UNAUTHENTICATED_MAX : SERVING_MAX;
      if (servingCount >= most) {
        const message = `This connection has ${servingCount} requests under way, at most ${most} are allowed`;
        answer(encodeError(id, { code: "busy", message }));
        return;
      }
      servingCount++;
      serve(id, method, params).catch(crash);
    },
    note: ({ note, body }) => {
      if (!isRpcNote(note)) return;
      try {
        check(note, NOTES[note].role);
      } catch (error) {
        // One-way: there is nobody to tell. It is dropped.
        if (error instanceof ClusterError) return;
        throw error;
      }
      // Consensus sends thousands a second, and checks the bytes itself.
      const parsed = isRaftBody(note, body) ? { data: body } : NOTES[note].body.safeParse(body);
      if (!parsed.data) return;
      for (const handler of noteHandlers.get(note) ?? []) handler(parsed.data);
    },
    onNote,
  };
}

/** An error as the message that answers request `id`. */
export function encodeError(id: number, error: ErrorBody): Uint8Array {
  return encodeMessage({ kind: "error", id, error });
}

/** @throws {ClusterError} unauthenticated, forbidden: the certificate is not one for this. */
function checkCertificate(peer: PeerIdentity, name: string, role: NodeRole): void {
  if (peer.nodeId === undefined) {
    const isExpired = peer.expiredNodeId !== undefined;
    if (isExpired && name === METHOD_OF_EXPIRED) return;
    const needed = isExpired ? "a certificate that has not expired" : "a node certificate";
    throw new ClusterError("unauthenticated", `"${name}" needs ${needed}`);
  }
  if (role === "manager" && peer.role !== "manager") {
    throw new ClusterError(
      "forbidden",
      `"${name}" needs a manager's certificate, node ${peer.nodeId} has a ${peer.role}'s`,
    );
  }
}

function isRaftBody(note: RpcNote, body: unknown): body is RpcNotes["raft"]["body"] {
  return (
    note === "raft" &&
    typeof body === "object" &&
    body !== null &&
    "data" in body &&
    body.data instanceof Uint8Array
  );
}
