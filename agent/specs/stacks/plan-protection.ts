/** Plans what a deployment does to the protections of routes, besides changing their labels. */
import { declaredRoutes, routeName } from "../../../core/ingress/labels.ts";
import { isProtected } from "../../../core/ingress/rules.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { listText } from "../../../core/text.ts";
import { type Draft, propose } from "./plan-draft.ts";

const protectedNames = (service: Service | undefined) =>
  new Set(service && declaredRoutes(service.spec).routes.filter(isProtected).map(routeName));

/** Must run after the services have been planned. */
export function planProtections(draft: Draft, before: ClusterView): void {
  for (const change of draft.changes.filter(({ kind }) => kind === "service")) {
    const [service, next] = [before, draft.scratch.view].map((it) => it.serviceByName(change.name));
    if (change.action !== "keep" && !protectedNames(service).isSubsetOf(protectedNames(next)))
      change.dropsProtection = true;
    const { id = "", version = 0, protection, routing } = service ?? {};
    // A repeated revision keeps its number, so it would not end them (core/allocator/held-protection.ts).
    if (!protection?.revision || next?.id !== id) continue;
    const set = { protection: { ...protection, revision: 0 } };
    const update = draft.actions.findLast((it) => it.type === "update" && it.id === id);
    const held = routing?.former?.find(({ specVersions }) => specVersions.length === 0)?.shields;
    if (update?.type === "update") Object.assign(update.set, set);
    else if (held) {
      propose(draft, { type: "update", table: "service", id, ifVersion: version, set });
      change.action = "update";
      change.effect = `ends the former protection of ${listText(held.map(routeName), 5)}`;
    }
  }
}
