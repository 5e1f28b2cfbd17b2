/** Gives the services of a stack's rollback the labels that users have added if they suit, and their protections. */
import {
  changedProtections,
  formerLabels,
  hasSameRoutes,
} from "../../../core/ingress/former-labels.ts";
import {
  openedRoutes,
  type Predecessor,
  withProtections,
} from "../../../core/ingress/kept-protections.ts";
import {
  declaredRoutes,
  hasRouteLabels,
  routeGroupsOf,
  routeName,
} from "../../../core/ingress/labels.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { Service, ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL, type Stack } from "../../../core/objects/stack.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { listText } from "../../../core/text.ts";
import { parseImageName } from "../images/image-name.ts";
import { builtImageName } from "./compose/names.ts";
import { hasDrifted } from "./drift.ts";
import type { Draft } from "./plan-draft.ts";

const NAMES_SHOWN_MAX = 5;

/**
 * Returns the labels by service name, for a rollback whose removals have been planned. A route can return to another
 * service, so all of them are worked out together.
 */
export function planRestoredLabels(draft: Draft, view: ClusterView): Map<string, Labels> {
  const { model, repeats, restoresChanges } = draft.deployment;
  const stack = view.stackByName(draft.stack);
  if (!stack || repeats === undefined) return new Map();
  const { ran } = stack.revisions.at(-1)?.supervision ?? {};
  const revision = stack.revisions.find(({ number }) => number === repeats);
  const changesOf = (name: string) =>
    restoresChanges && ran?.revision === repeats ? ran.services[name]?.changes : undefined;
  const restored = new Map(model.services.map((it) => [it.Name, { ...it, ...changesOf(it.Name) }]));
  const owners = new Map(
    [...restored].flatMap(([name, it]) =>
      declaredRoutes(it).routes.map((route) => [routeName(route), name]),
    ),
  );
  const present = new Map(
    servicesOfStack(view, draft.stack).map((it) => [it.spec.Name, historyOf(view, stack, it)]),
  );

  const specs = [...restored].map(([name, spec]) => {
    const { service, deployed, manual } = present.get(name) ?? {};
    if (!service) return spec;
    const added = withoutRoutesOfOthers({ ...spec, Labels: { ...manual, ...spec.Labels } }, owners);
    const undone = { ...service.spec, Labels: { ...manual, ...deployed?.Labels } };
    const Labels = { ...added, ...spec.Labels };
    const keepsTasks = !changesOf(name) && revision && !hasDrifted(view, revision, service);
    const isUntouched = keepsTasks && hasSameRoutes({ ...spec, Labels }, undone);
    return { ...spec, Labels: isUntouched ? Labels : formerLabels(spec, Labels) };
  });
  const before = [...present.values()].flatMap(({ deployed }) => deployed ?? []);
  const predecessors = predecessorsOf(model.services, stack.revisions.at(-1)?.model.services ?? []);
  const after = [...present.values()]
    .map(({ service }) => service)
    .sort((a, b) => a.specVersion - b.specVersion)
    .map(({ spec }) => ({ ...spec, predecessor: predecessors.get(spec.Name) }));
  const others = () =>
    draft.scratch.view.services().flatMap(({ spec }) => (restored.has(spec.Name) ? [] : spec));
  const result = withProtections(specs, { before, after }, others);
  for (const spec of result)
    draft.warnings.push(
      ...warningsOf(spec, restored.get(spec.Name) ?? spec, present.get(spec.Name)?.manual),
    );
  const staying = servicesOfStack(draft.scratch.view, draft.stack).flatMap(({ spec }) =>
    restored.has(spec.Name) ? [] : spec,
  );
  draft.warnings.push(...endedWarnings(openedRoutes(after, [...staying, ...result])));
  return new Map(result.map(({ Name, Labels = {} }) => [Name, Labels]));
}

const endedWarnings = (names: readonly string[]) =>
  names.length === 0
    ? []
    : [
        `the rollback admits other clients or passwords to ${listText(names, NAMES_SHOWN_MAX)} than the undone version does: check the labels with "docker service inspect"`,
      ];

/** Names the protections that an automatic rollback has undone, because nobody has seen its plan. */
export function undoneProtections(view: ClusterView, { spec, revisions }: Stack): string[] {
  const { rollbackOf, model, supervision } = revisions.at(-1) ?? {};
  const failed = revisions.find(({ number }) => number === rollbackOf)?.model.services;
  // The details are polled until the rollback has ended.
  if (!failed || !model || supervision) return [];
  const undone = new Set(openedRoutes(failed, model.services));
  const present = servicesOfStack(view, spec.Name).map((it) => it.spec);
  return undone.size > 0
    ? endedWarnings(openedRoutes(failed, present).filter((it) => undone.has(it)))
    : [];
}

/** Returns the image's repository. That of a built image is named after its service, and so says nothing. */
function programOf({ Name, Labels, TaskTemplate }: ServiceSpec): string | undefined {
  const stack = Labels?.[STACK_LABEL] ?? "";
  const { repository } = parseImageName(TaskTemplate.ContainerSpec.Image) ?? {};
  return repository?.endsWith(`/${builtImageName(stack, Name.slice(stack.length + 1))}`)
    ? ""
    : repository;
}

/** Pairs each routed service that `undone` has added with a dropped one, by route, by hostname, or as the only one. */
function predecessorsOf(restored: readonly ServiceSpec[], undone: readonly ServiceSpec[]) {
  const onlyIn = (specs: readonly ServiceSpec[], others: readonly ServiceSpec[]) => {
    const names = new Set(others.map(({ Name }) => Name));
    return specs.filter(({ Name, Labels }) => !names.has(Name) && hasRouteLabels(Labels));
  };
  const [dropped, added] = [onlyIn(restored, undone), onlyIn(undone, restored)];
  const former = dropped.flatMap((it) =>
    declaredRoutes(it).routes.map((route) => ({ ...route, name: it.Name })),
  );
  const byName = new Map(former.map((it) => [routeName(it), it.name]));
  const byHost = new Map(former.map((it) => [it.host, it.name]));
  const only = dropped.length === 1 && added.length === 1 ? dropped[0]?.Name : undefined;
  const formerOf = (spec: ServiceSpec): Predecessor | undefined => {
    const { routes } = declaredRoutes(spec);
    const known = routes.map((it) => byName.get(routeName(it))).find(Boolean);
    const name = known ?? routes.map((it) => byHost.get(it.host)).find(Boolean) ?? only;
    const isSameProgram =
      only !== undefined && dropped.every((it) => programOf(it) === programOf(spec));
    return name === undefined
      ? undefined
      : { name, isGuess: known === undefined && !isSameProgram };
  };
  return new Map(added.map((it) => [it.Name, formerOf(it)]));
}

/** Returns the spec that the service's files gave it, and its labels that no stored revision sets. */
function historyOf(view: ClusterView, { revisions }: Stack, service: Service) {
  const { spec, previousSpec } = service;
  const versions = revisions.flatMap((revision) =>
    revision.model.services.flatMap((it) => (it.Name === spec.Name ? { revision, spec: it } : [])),
  );
  const manual = { ...spec.Labels };
  for (const it of versions) for (const key in it.spec.Labels) delete manual[key];
  const last = versions.at(-1);
  const adds = (known: ServiceSpec | undefined) =>
    changedProtections([known ?? {}], spec).length > 0;
  // The service may have been rolled back alone. Setting its image back leaves it with the later labels.
  const hasLastLabels = last?.revision.hasConverged && !adds(last.spec) && !adds(previousSpec);
  const { spec: deployed } =
    (hasLastLabels
      ? last
      : versions.findLast(({ revision }) => !hasDrifted(view, revision, service))) ??
    last ??
    {};
  return { service, deployed, manual };
}

/** `withProtections` passes the protection of such a route on to its service. */
function withoutRoutesOfOthers(spec: ServiceSpec, owners: ReadonlyMap<string, string>): Labels {
  const labels = { ...spec.Labels };
  for (const { prefix, values, routes } of routeGroupsOf(spec)) {
    if (routes.every((it) => (owners.get(routeName(it)) ?? spec.Name) === spec.Name)) continue;
    for (const field in values) delete labels[prefix + field];
  }
  return labels;
}

function warningsOf(spec: ServiceSpec, restored: ServiceSpec, manual: Labels = {}): string[] {
  const { Name, Labels = {} } = spec;
  const kept = changedProtections([restored], spec);
  const dropped = Object.keys(manual).filter((key) => !(key in Labels));
  return [
    dropped.length > 0 &&
      `service ${Name} loses the labels ${listText(dropped, NAMES_SHOWN_MAX)}, which could open or break the restored version's routes: check "shoal ingress ls", and add those that suit it`,
    kept.length > 0 &&
      `service ${Name} keeps protections that the restored revision lacks, on ${listText(kept, NAMES_SHOWN_MAX)}: add them to the files, or the next deployment ends them`,
  ].filter((it) => it !== false);
}
