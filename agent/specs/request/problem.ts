/**
 * Maps errors to Docker API responses: an HTTP status and `{"message"}`. Messages from Swarm's control API start with
 * `rpc error: code = … desc = `. Clients match on that prefix, so shoal adds it too.
 *
 * Source: moby daemon/server/httpstatus/status.go; gRPC status codes.
 */
import { ClusterError, type ErrorCode, hasReason, reasonOf } from "../../../core/errors.ts";

export type Problem = { status: ProblemStatus; message: string; reason?: string };
export type ProblemStatus = 400 | 401 | 403 | 404 | 409 | 500 | 501 | 503;

const STATUS_OF: Record<ErrorCode, ProblemStatus> = {
  "invalid-argument": 400,
  "failed-precondition": 400,
  "in-use": 400,
  unauthenticated: 401,
  forbidden: 403,
  "not-found": 404,
  "name-conflict": 409,
  "not-implemented": 501,
  unavailable: 503,
  "no-quorum": 503,
  "not-leader": 503,
  "proposal-dropped": 503,
  busy: 503,
  // Swarm returns 500 for a version conflict, and docker-py and Ansible match on its message.
  "version-conflict": 500,
  deadline: 500,
  docker: 500,
  internal: 500,
};

/** Swarm's message for every version conflict. */
export const OUT_OF_SEQUENCE = "rpc error: code = Unknown desc = update out of sequence";

/** The gRPC code names that Swarm's control API uses for these errors. */
const GRPC_CODE: Partial<Record<ErrorCode, string>> = {
  "invalid-argument": "InvalidArgument",
  "failed-precondition": "FailedPrecondition",
  "in-use": "FailedPrecondition",
  "name-conflict": "AlreadyExists",
  "not-found": "NotFound",
  forbidden: "PermissionDenied",
  "not-implemented": "Unimplemented",
};

/** Creates an error with the `rpc error:` prefix of Swarm's control API. */
export function controlError(code: ErrorCode, message: string): ClusterError {
  const grpc = GRPC_CODE[code];
  return new ClusterError(code, grpc ? `rpc error: code = ${grpc} desc = ${message}` : message);
}

export function refuse(message: string): never {
  throw controlError("invalid-argument", message);
}

/** Adds the `rpc error:` prefix to an existing error, if its code has a gRPC equivalent. */
export function asControlError(error: unknown): unknown {
  if (!(error instanceof ClusterError) || error.message.startsWith("rpc error:")) return error;
  const grpc = GRPC_CODE[error.code];
  if (!grpc) return error;
  return new ClusterError(error.code, `rpc error: code = ${grpc} desc = ${error.message}`, {
    details: error.details,
    cause: error,
  });
}

/**
 * Returns the HTTP status and message for any thrown value. The message of an unexpected error is not hidden, because
 * API clients are trusted.
 */
export function renderProblem(error: unknown): Problem {
  if (error instanceof ClusterError) {
    const message = error.code === "version-conflict" ? OUT_OF_SEQUENCE : error.message;
    // A reason is a released name once it is sent, so the others stay internal.
    const reason = (["plan-outdated", "data-in-use"] as const).find((it) => hasReason(error, it));
    return { status: STATUS_OF[error.code], message, ...(reason && { reason }) };
  }
  return { status: 500, message: reasonOf(error) };
}
