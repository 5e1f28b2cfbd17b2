/** API versions of clients: `/v1.41/…`, between our least and the engine's own. */
import { ClusterError } from "../../../core/errors.ts";
import { isOlder } from "../../engine/api-version.ts";

/** The oldest API version that is served. Source: moby, the least version that any daemon has served since 2017. */
export const API_VERSION_MIN = "1.24";

/** @throws {ClusterError} invalid-argument with Docker's words outside of [min, max]. */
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
