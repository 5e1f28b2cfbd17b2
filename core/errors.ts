/** Classifies the errors that a caller can act on. The code determines the HTTP status of an API response. */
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
 * A more specific cause than `ErrorCode`, sent in `details.reason`. Callers should
 * check it instead of the message text. Older shoal versions send no reason, so their errors are recognized by the
 * message fragments in frozen.ts.
 */
export type ErrorReason =
  /**
   * The managers are reachable but reject this node, because it was removed, runs too old a version, or uses another
   * node's address.
   */
  | "node-rejected"
  /** The peer sent nothing, not even keepalives, until the connection timed out. */
  | "keepalive-timeout"
  /** An image registry has responded with status 429, and pulls from it are paused. */
  | "rate-limited"
  /** The cluster or the files have changed since the plan whose token a deployment names. */
  | "plan-outdated"
  /** A task that is stopping, or another command, still has the data that a one-off command needs. */
  | "data-in-use";

export const reasonDetails = (reason: ErrorReason) => ({ reason });

export function hasReason(error: ClusterError | undefined, reason: ErrorReason): boolean {
  return error?.details["reason"] === reason;
}

export type ClusterErrorOptions = {
  details?: Record<string, unknown>;
  cause?: unknown;
};

/** The serializable form of an error, for sending to another thread or over the network. */
export type ErrorBody = { code: ErrorCode; message: string; details?: Record<string, unknown> };

export class ClusterError extends Error {
  override name = "ClusterError";
  readonly code: ErrorCode;
  readonly details: Record<string, unknown>;

  constructor(code: ErrorCode, message: string, options: ClusterErrorOptions = {}) {
    super(message, options.cause === undefined ? undefined : { cause: options.cause });
    this.code = code;
    this.details = options.details ?? {};
  }
}

export const invalid = (message: string) => new ClusterError("invalid-argument", message);
export const cannotUse = (subject: string, reason: string) =>
  invalid(`Cannot use ${subject}: ${reason}`);
export const refusal = (message: string) => new ClusterError("failed-precondition", message);

/** Reports whether the error comes from the operating system (it has an `errno`), as opposed to a bug. */
export function isSystemError(error: unknown): error is Error {
  return error instanceof Error && "errno" in error;
}

/** Returns the message of any thrown value. */
export function reasonOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** Converts any thrown value to its serializable form. Values other than a ClusterError get the code `internal`. */
export function toErrorBody(error: unknown): ErrorBody {
  if (error instanceof ClusterError) {
    return { code: error.code, message: error.message, details: error.details };
  }
  return { code: "internal", message: reasonOf(error) };
}

export function fromErrorBody(body: ErrorBody): ClusterError {
  return new ClusterError(body.code, body.message, body.details ? { details: body.details } : {});
}

/** Reports whether the Raft log was rejected as corrupt. */
export function isLogDamaged(error: unknown): error is ClusterError {
  return error instanceof ClusterError && error.details["isDamaged"] === true;
}
