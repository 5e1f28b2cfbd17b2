/** Checks the API version that a client requests, such as `/v1.41/`. */
import { ClusterError } from "../../../core/errors.ts";
import { isOlder } from "../../engine/api-version.ts";

/** The oldest supported API version. Source: moby, the lowest version that every daemon since 2017 has served. */
export const API_VERSION_MIN = "1.24";

/** @throws {ClusterError} invalid-argument, with Docker's message, if the version is outside the supported range. */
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
