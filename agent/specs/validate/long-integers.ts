import { LONG_INTEGERS_LEVEL, requireLevel } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { hasLongInteger } from "../../platform/host/exact-json.ts";

/** @throws {ClusterError} with code `failed-precondition` if an older manager would return an integer as a string. */
export function requireLongIntegers(view: ClusterView, spec: object): void {
  if (hasLongInteger(spec)) requireLevel(view, LONG_INTEGERS_LEVEL, "an integer above 2^53");
}
