/** Gives the services of a stack's rollback the labels that users have added if they suit, and their protections. */
import { formerLabels, hasSameRoutes } from "../../../core/ingress/former-labels.ts";
import { withProtections } from "../../../core/ingress/kept-protections.ts";
import { declaredRoutes, routeName } from "../../../core/ingress/labels.ts";
import { isProtected } from "../../../core/ingress/rules.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { Service, ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL, type Stack } from "../../../core/objects/stack.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import { listText } from "../../../core/text.ts";
import { hasDrifted } from "./drift.ts";
import type { Draft } from "./plan-draft.ts";

const NAMES_SHOWN_MAX = 5;
/** A route can return to another service, so all of them are worked out together. */
const planned = new WeakMap<Draft, Map<string, ServiceSpec>>();

/** Must run after the removals have been planned. */
export function restoredLabels(draft: Draft, stack: Stack, restored: ServiceSpec): Labels {
  const spec =
    planned.getOrInsertComputed(draft, () => restoredSpecs(draft, stack)).get(restored.Name) ??
    restored;
  const { Name, Labels = {} } = spec;
  const service = presentService(draft, Name);
  const dropped = Object.keys(service ? manualLabels(stack, service) : {}).filter(
    (key) => !(key in Labels),
  );
  if (dropped.length > 0)
    draft.warnings.push(
      `service ${Name} loses the labels ${listText(dropped, NAMES_SHOWN_MAX)}, which could open or break the restored version's routes: check "shoal ingress ls", and add those that suit it`,
    );
  const closed = protectedNames(spec).difference(protectedNames(restored));
  if (closed.size > 0)
    draft.warnings.push(
      `service ${Name} keeps protections that the restored revision lacks, on ${listText([...closed], NAMES_SHOWN_MAX)}: add them to the files, or the next deployment ends them`,
    );
  return Labels;
}

const protectedNames = (spec: ServiceSpec) =>
  new Set(declaredRoutes(spec).routes.filter(isProtected).map(routeName));

function presentService({ view, stack }: Draft, name: string): Service | undefined {
  const service = view.serviceByName(name);
  return service?.spec.Labels?.[STACK_LABEL] === stack ? service : undefined;
}

function restoredSpecs(draft: Draft, stack: Stack): Map<string, ServiceSpec> {
  const { view, scratch, deployment, retiring } = draft;
  const { model, supervision: { ran } = {} } = stack.revisions.at(-1) ?? {};
  const revision = stack.revisions.find(({ number }) => number === deployment.repeats);
  const deployed = new Map(model?.services.map((it) => [it.Name, it]));
  const hasChanges = deployment.restoresChanges && ran?.revision === deployment.repeats;
  const specs = deployment.model.services.map((declared) => {
    const changes = hasChanges ? ran?.services[declared.Name]?.changes : undefined;
    const spec = { ...declared, ...changes };
    const service = presentService(draft, spec.Name);
    if (!service) return spec;
    const manual = manualLabels(stack, service);
    const merged = { ...spec, Labels: { ...manual, ...spec.Labels } };
    const undone = { ...service.spec, Labels: { ...manual, ...deployed.get(spec.Name)?.Labels } };
    const isUntouched =
      !changes && revision && !hasDrifted(view, revision, service) && hasSameRoutes(merged, undone);
    return isUntouched ? merged : { ...spec, Labels: formerLabels(spec, merged.Labels) };
  });
  const names = new Set(specs.map(({ Name }) => Name));
  const others = () =>
    scratch.view
      .services()
      .flatMap(({ id, spec }) => (names.has(spec.Name) || retiring.includes(id) ? [] : spec));
  const after = servicesOfStack(view, draft.stack).map(({ spec }) => spec);
  const change = { before: [...deployed.values()], after };
  return new Map(withProtections(specs, change, others).map((it) => [it.Name, it]));
}

/** Returns the service's labels that no stored revision sets. */
function manualLabels(stack: Stack, service: Service): Record<string, string> {
  const labels = { ...service.spec.Labels };
  for (const { model } of stack.revisions) {
    const spec = model.services.find(({ Name }) => Name === service.spec.Name);
    for (const key of Object.keys(spec?.Labels ?? {})) delete labels[key];
  }
  return labels;
}
