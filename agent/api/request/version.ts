/** Checks the API version that a client requests, such as `/v1.41/`. */
import { ClusterError } from "../../../core/errors.ts";
import { isOlder } from "../../platform/engine/api-version.ts";

/** The oldest supported API version. Every Docker daemon since 2017 has served it. Source: moby. */
export const API_VERSION_MIN = "1.24";

/**
 * Checks that the client's API version is supported.
 * @throws {ClusterError} with code `invalid-argument` and Docker's message if it is not.
 */
export function checkVersion(version: string, max: string): void {
  if (isOlder(version, API_VERSION_MIN)) {
    throw new ClusterError(
      "invalid-argument",
      `client version ${version} is too old. Minimum supported API version is ${API_VERSION_MIN}, please upgrade your client to a newer version`,
    );
  }
  if (isOlder(max, version)) {
    throw new ClusterError(
      "invalid-argument",
      `client version ${version} is too new. Maximum supported API version is ${max}`,
    );
  }
}
