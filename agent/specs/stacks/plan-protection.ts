/** Plans what a deployment does to the protections of routes, besides changing their labels. */
import { changedProtections } from "../../../core/ingress/former-labels.ts";
import { openedRoutes } from "../../../core/ingress/kept-protections.ts";
import { declaredRoutes, routeName } from "../../../core/ingress/labels.ts";
import { isProtected } from "../../../core/ingress/rules.ts";
import type { Route } from "../../../core/objects/ingress.ts";
import type { Service, ServiceSpec } from "../../../core/objects/service.ts";
import { sinceConverged, type Stack, type StackRevision } from "../../../core/objects/stack.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { listText } from "../../../core/text.ts";
import { type Draft, propose } from "./plan-draft.ts";

const protectedNames = (service: Service | undefined) =>
  new Set(service && declaredRoutes(service.spec).routes.filter(isProtected).map(routeName));

/** Returns the protections that the service held while it ran as in the revision. */
function heldIn(stack: Stack | undefined, number: number | undefined, name: string): Route[] {
  const revision = stack?.revisions.find((it) => it.number === number);
  if (!revision) return [];
  const { ran } = stack?.revisions.at(-1)?.supervision ?? {};
  const { held } = (ran?.revision === number ? ran?.services : revision.lastRan)?.[name] ?? {};
  // Nothing is recorded for a rollback that has not converged.
  return held ?? (revision.outcome === "converged" ? [] : heldIn(stack, revision.repeats, name));
}

/** A rollback's own model includes the manual changes that it has restored. */
function filesOf(stack: Stack, { model, repeats }: StackRevision): readonly ServiceSpec[] {
  const original = stack.revisions.find(({ number }) => number === repeats);
  return original ? filesOf(stack, original) : model.services;
}

/** The files replace a user's lists and secrets. If the service is renamed, not even its changed labels show that. */
function warnOfUndoneEdits(draft: Draft, before: ClusterView, stack: Stack): void {
  const specsIn = (view: ClusterView) => servicesOfStack(view, draft.stack).map(({ spec }) => spec);
  const present = specsIn(before);
  const opened = openedRoutes(present, specsIn(draft.scratch.view));
  if (opened.length === 0) return;
  const editsOf = (spec: ServiceSpec) => {
    const isOwn = ({ Name }: ServiceSpec) => Name === spec.Name;
    const listing = stack.revisions.filter(({ model }) => model.services.some(isOwn));
    const deployed = sinceConverged(listing).flatMap((it) => filesOf(stack, it).filter(isOwn));
    if (deployed.length === 0) return [];
    const last = deployed.slice(-1);
    const widened = new Set(openedRoutes(last, [spec])).difference(
      new Set(openedRoutes([spec], last)),
    );
    return changedProtections(deployed, spec).filter((it) => !widened.has(it));
  };
  const edited = new Set(present.flatMap(editsOf));
  const names = opened.filter((it) => edited.has(it));
  if (names.length > 0)
    draft.warnings.push(
      `the deployment ends the allow list or password that another command has set on ${listText(names, 5)}: to keep it, add it to the files`,
    );
}

/** Must run after the services have been planned. */
export function planProtections(draft: Draft, before: ClusterView): void {
  const stack = before.stackByName(draft.stack);
  const last = stack?.revisions.at(-1)?.number ?? 0;
  if (stack && last > 0 && draft.deployment.repeats === undefined)
    warnOfUndoneEdits(draft, before, stack);
  for (const change of draft.changes.filter(({ kind }) => kind === "service")) {
    const [service, next] = [before, draft.scratch.view].map((it) => it.serviceByName(change.name));
    if (change.action !== "keep" && !protectedNames(service).isSubsetOf(protectedNames(next)))
      change.dropsProtection = true;
    if (!next) continue;
    const { id, version, protection, routing } = next.id === service?.id ? service : next;
    const restored = heldIn(stack, draft.deployment.repeats, change.name);
    const isRestored = restored.length > 0;
    if (!isRestored && !protection?.revision) continue;
    // A repeated revision keeps its number, so it would not end them (core/allocator/held-protection.ts).
    const fields = isRestored ? { held: restored, revision: last + 1 } : { revision: 0 };
    const set = { protection: { ...protection, ...fields } };
    const action = draft.actions.findLast(
      (it) =>
        (it.type === "update" && it.id === id) || (it.type === "create" && it.object.id === id),
    );
    const held = routing?.former?.find(({ specVersions }) => specVersions.length === 0)?.shields;
    const changed = isRestored ? restored : held;
    if (action?.type === "update") Object.assign(action.set, set);
    else if (action?.type === "create") Object.assign(action.object, set);
    else if (changed) {
      propose(draft, { type: "update", table: "service", id, ifVersion: version, set });
      change.action = "update";
      change.effect = `${isRestored ? "keeps" : "ends"} the former protection of ${listText(changed.map(routeName), 5)}`;
    }
  }
}
