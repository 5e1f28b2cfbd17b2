/**
 * Every refusal and failure that a caller may act on. `code` decides the HTTP status
 * (`agent/specs/request/problem.ts`), `retry` whether trying again can help.
 */
export type ErrorCode =
  | "invalid-argument"
  | "failed-precondition"
  | "unauthenticated"
  | "forbidden"
  | "not-found"
  | "name-conflict"
  | "in-use"
  | "version-conflict"
  | "not-leader"
  | "no-quorum"
  | "proposal-dropped"
  | "busy"
  | "deadline"
  | "unavailable"
  | "not-implemented"
  | "docker"
  | "internal";

/**
 * A cause that is more specific than `ErrorCode`, carried in `details.reason`. Branch on it rather than on the message.
 * Released versions do not send these; frozen.ts has the message fragments that identify their errors.
 */
export type ErrorReason =
  /** The managers are reachable and refuse this node: it was removed, is too old, or has another node's address. */
  | "node-rejected"
  /** The peer sent nothing, not even keepalives, until the connection timed out. */
  | "keepalive-timeout";

export const reasonDetails = (reason: ErrorReason) => ({ reason });

export function hasReason(error: ClusterError | undefined, reason: ErrorReason): boolean {
  return error?.details["reason"] === reason;
}

export type Retry = "never" | "later" | { afterMs: number };

export type ClusterErrorOptions = {
  details?: Record<string, unknown>;
  retry?: Retry;
  cause?: unknown;
};

/** The plain form in which an error crosses a thread or the network. */
export type ErrorBody = { code: ErrorCode; message: string; details?: Record<string, unknown> };

export class ClusterError extends Error {
  override name = "ClusterError";
  readonly code: ErrorCode;
  readonly details: Record<string, unknown>;
  readonly retry: Retry;

  constructor(code: ErrorCode, message: string, options: ClusterErrorOptions = {}) {
    super(message, options.cause === undefined ? undefined : { cause: options.cause });
    this.code = code;
    this.details = options.details ?? {};
    this.retry = options.retry ?? "never";
  }
}

/** Whether the host has refused something (a file, a socket, room on its disk), as against a fault of the program. */
export function isSystemError(error: unknown): error is Error {
  return error instanceof Error && "errno" in error;
}

/** What a thrown value says, whatever it is. */
export function reasonOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** Any thrown value as the plain form; unknown kinds become `internal`. */
export function toErrorBody(error: unknown): ErrorBody {
  if (error instanceof ClusterError) {
    return { code: error.code, message: error.message, details: error.details };
  }
  return { code: "internal", message: reasonOf(error) };
}

export function fromErrorBody(body: ErrorBody): ClusterError {
  return new ClusterError(body.code, body.message, body.details ? { details: body.details } : {});
}
