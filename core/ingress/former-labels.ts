/** Decides which route labels a rollback keeps, of those that have changed during the update. */
import type { Labels } from "../objects/object-meta.ts";
import { hasRouteLabels, isRouteLabel } from "./labels.ts";

const PROTECTIONS = ["allow", "basic-auth"];
/** These fields have no effect on which pages a client can reach. */
const NEUTRAL = ["tls", "headers"];

const fieldOf = (label: string) => label.slice(label.lastIndexOf(".") + 1);
/** Reports whether the route to which `label` belongs has one of the fields. */
const has = (labels: Labels, label: string, fields: readonly string[]) =>
  fields.some((field) => label.replace(/[^.]+$/, field) in labels);
const hasRoute = (labels: Labels, label: string) => has(labels, label, ["host"]);

/**
 * Returns a function that reports whether a label's change from `before` to `after` also suits `former`, the labels of
 * another version. The change is meant for the new version's pages. If the former one has a protection, or a port is
 * corrected, it therefore loses no protection, and no open route leads to other pages.
 */
export function suitsFormerVersion(former: Labels, before: Labels, after: Labels) {
  const correctsPort = (label: string) =>
    ["port", "protocol"].includes(fieldOf(label)) &&
    before[label] !== after[label] &&
    hasRoute(after, label);
  const mayOpenPages = Object.keys({ ...former, ...before, ...after }).some(
    (label) =>
      isRouteLabel(label) &&
      hasRoute(former, label) &&
      (has(former, label, PROTECTIONS) || correctsPort(label)),
  );
  const keepsRoutes = hasRouteLabels(after);
  return (label: string): boolean => {
    if (!isRouteLabel(label)) return true;
    const isFormer = hasRoute(former, label);
    // One label of a route that only the new version has would be invalid without the others.
    if (!isFormer && hasRoute(before, label)) return false;
    if (!mayOpenPages || !keepsRoutes) return true;
    if (!isFormer) return has(after, label, PROTECTIONS);
    // Without its own route, a protected path would pass to the one above it.
    if (!hasRoute(after, label)) return !has(former, label, PROTECTIONS);
    const field = fieldOf(label);
    return NEUTRAL.includes(field) || (PROTECTIONS.includes(field) && label in after);
  };
}
