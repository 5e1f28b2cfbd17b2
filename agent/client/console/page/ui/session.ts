/** The cluster and the user that the console was started for. */
import { type Access, isAtLeast } from "../../../../specs/access.ts";
import type { Session } from "../../messages/cluster.ts";

export const session = JSON.parse(document.documentElement.dataset["session"] ?? "") as Session;

/** Returns true if the user has at least the `needed` role. This only hides controls; the cluster enforces the role. */
export function may(needed: Access): boolean {
  return isAtLeast(session.isReadOnly ? "look" : session.access, needed);
}
