/**
 * Maps failed Docker Engine calls to two error codes. `unavailable` means that the call's outcome is unknown, so the
 * caller should check again later. `docker` means that the engine rejected the call; `details.status` is the HTTP
 * status.
 */
import { ClusterError, reasonOf } from "../../../core/errors.ts";

/** Builds the error for a failed connection or a timeout. `cause` is an error or a description. */
export function engineUnreachable(socketPath: string, cause: unknown): ClusterError {
  if (cause instanceof ClusterError) return cause;
  const isText = typeof cause === "string";
  // Bun adds advice about URLs and ports, which a Unix socket does not have.
  const { code } = Object(cause) as { code?: unknown };
  const isRefused = code === "ECONNREFUSED" || code === "ENOENT";
  const text = code === "ECONNRESET" ? "the connection was closed" : reasonOf(cause);
  const reason = isRefused ? "nothing is listening" : text.replace(/\.$/, "");
  return new ClusterError(
    "unavailable",
    `Cannot connect to the Docker Engine at unix://${socketPath}: ${reason}. Is dockerd running on this node?`,
    isText ? {} : { cause },
  );
}

/** Builds the error for a response with an error status. */
export function engineRejected(status: number, message: string, cause?: unknown): ClusterError {
  return new ClusterError("docker", message, {
    details: { status },
    ...(cause === undefined ? {} : { cause }),
  });
}

/** Returns true if the engine could not be reached or did not respond in time. */
export function isEngineUnavailable(error: unknown): boolean {
  return error instanceof ClusterError && error.code === "unavailable";
}

/** Returns true if a single dockerode call timed out. The engine may still respond to other calls. */
export function isEngineSlow(error: unknown): boolean {
  return isEngineUnavailable(error) && (error as ClusterError).details["isSlow"] === true;
}

/** Returns the call's result, or `undefined` if the engine rejected it with one of `statuses`. */
export async function unlessStatus<T>(
  statuses: number[],
  run: () => Promise<T>,
): Promise<T | undefined> {
  try {
    return await run();
  } catch (error) {
    if (error instanceof ClusterError && statuses.includes(Number(error.details["status"]))) {
      return undefined;
    }
    throw error;
  }
}
