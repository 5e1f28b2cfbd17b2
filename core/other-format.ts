/**
 * Creates the error for a data file whose format belongs to another version of shoal. The file is left untouched, and
 * the agent responds to API requests with this message.
 */
import { ClusterError } from "./errors.ts";

export function unsupportedFormatError(message: string): ClusterError {
  return new ClusterError("failed-precondition", message, { details: { isOtherFormat: true } });
}

/** Recognizes the errors of `unsupportedFormatError`, including those received from another thread. */
export function isUnsupportedFormatError(error: unknown): error is ClusterError {
  return error instanceof ClusterError && error.details["isOtherFormat"] === true;
}
