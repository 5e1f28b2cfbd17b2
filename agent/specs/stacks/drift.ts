/** Compares a stack's services with its revisions, which other commands than a deployment can make differ. */
import { unplannedProtections } from "../../../core/allocator/held-protection.ts";
import { ClusterError } from "../../../core/errors.ts";
import {
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import {
  lastGoodRevision,
  type RanService,
  STACK_LABEL,
  type Stack,
  type StackRevision,
  type Supervision,
} from "../../../core/objects/stack.ts";
import { asItRan, dataInUse } from "../../../core/orchestrator/spec-change.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { isTaskAlive, type TaskSpec } from "../../../core/objects/task.ts";
import { isObject } from "../../../core/parse-json.ts";
import { isRegression } from "../../../core/ingress/ports.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import { probedRoutesOf } from "../../../core/placement/route-health.ts";
import { hasSamePorts, isSameTemplate } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { desiredSpec } from "./plan-services.ts";
import { stackStatus } from "./status.ts";
import { isSettled, judgeService } from "../service-verdict.ts";

/** A task that keeps crashing also runs for a moment each time. */
export const STEADY_MS = 60_000;
/** The lists whose order has a meaning. The Docker CLI sorts others even if it only labels a service. */
const ORDERED = new Set(["Command", "Args", "Test", "Preferences"]);

function sorted(value: unknown, key = ""): unknown {
  if (Array.isArray(value) && !ORDERED.has(key)) {
    const items = value.map((item) => sorted(item));
    return items.sort((a, b) => (JSON.stringify(a) < JSON.stringify(b) ? -1 : 1));
  }
  if (!isObject(value)) return value;
  const names = Object.keys(value).sort();
  return Object.fromEntries(names.map((name) => [name, sorted(value[name], name)]));
}

/** Returns the template without what shoal derives or seals, so that it can be deployed again. */
function ownFields({ ForceUpdate: _count, ...template }: TaskSpec): TaskSpec {
  const { PullOptions: _auth, EngineOptions: _derived, ...ContainerSpec } = template.ContainerSpec;
  return { ...template, ContainerSpec };
}

function comparable(template: TaskSpec): TaskSpec {
  const { ContainerSpec, Placement: { Platforms: _resolved, ...Placement } = {} } =
    ownFields(template);
  const Image = ContainerSpec.Image.replace(/:latest(?=@|$)/, "");
  // The cast is safe because sorting keeps the shape.
  return sorted({
    ...ownFields(template),
    Placement,
    ContainerSpec: { ...ContainerSpec, Image },
  }) as TaskSpec;
}

/** Returns the spec that the revision gives the service, unless a network, secret or config of it is gone. */
function specIn(view: ClusterView, { model, images }: StackRevision, service: Service) {
  const { Name } = service.spec;
  const declared = model.services.find((spec) => spec.Name === Name);
  try {
    return declared && desiredSpec(view, declared, images[Name], service);
  } catch (error) {
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}

const hasTemplate = ({ spec }: Service, other: ServiceSpec | undefined) =>
  other !== undefined &&
  isSameTemplate(comparable(other.TaskTemplate), comparable(spec.TaskTemplate));

/** Reports whether the service's task template is not that of the revision. */
export function hasDrifted(view: ClusterView, revision: StackRevision, service: Service): boolean {
  return !hasTemplate(service, specIn(view, revision, service));
}

function changesOf(
  view: ClusterView,
  revision: StackRevision,
  service: Service,
): RanService["changes"] {
  const { spec } = service;
  const desired = specIn(view, revision, service);
  const hasLabels = Bun.deepEquals(desired?.Labels ?? {}, spec.Labels ?? {});
  if (desired && hasLabels && hasSamePorts(desired, spec) && hasTemplate(service, desired))
    return undefined;
  const { Labels = {}, EndpointSpec = {} } = spec;
  const hasEndpoint = spec.EndpointSpec ?? desired?.EndpointSpec;
  return {
    TaskTemplate: ownFields(spec.TaskTemplate),
    Labels,
    ...(hasEndpoint && { EndpointSpec }),
  };
}

/** Reports whether the current revision works, although its deployment has failed. `services` lacks the jobs. */
function hasComeUp(view: ClusterView, stack: Stack, services: Service[], nowMs: UnixMs): boolean {
  const { model, workingRoutes = {} } = stack.revisions.at(-1) ?? {};
  const verdict = stackStatus(view, stack);
  // A service that a user has scaled to 0 may never have run.
  const needsNoTask = ({ id, spec }: Service) =>
    verdict.services.some((it) => it.id === id && it.state === "completed") ||
    model?.services.some((it) => it.Name === spec.Name && replicasOf(it) === 0) === true;
  const isSteady = (service: Service) => {
    const alive = view.tasksByService(service.id).filter(isTaskAlive);
    if (alive.length === 0) return needsNoTask(service);
    return alive.every(({ status }) => nowMs - status.atMs >= STEADY_MS);
  };
  // The verdict excuses server errors behind a passing health check, because some routes always have them.
  const hasBrokenRoute = (service: Service) =>
    probedRoutesOf(view, service).some((it) => isRegression(workingRoutes, it.route, it.status));
  return isSettled(verdict.state) && services.every((it) => isSteady(it) && !hasBrokenRoute(it));
}

/** Records what runs before a deployment. The record of an unfinished deployment still holds, except for the data. */
export function recordRunning(
  view: ClusterView,
  stack: Stack | undefined,
  nowMs: UnixMs,
  next: readonly ServiceSpec[] = [],
): Supervision["ran"] {
  const current = stack?.revisions.at(-1);
  if (!stack || !current) return undefined;
  const servicesOf = (specs: readonly ServiceSpec[]) =>
    specs
      .flatMap(({ Name }) => view.serviceByName(Name) ?? [])
      // Another stack may have taken the name of a service that was removed.
      .filter(({ spec }) => !isJob(spec) && spec.Labels?.[STACK_LABEL] === stack.spec.Name);
  const services = servicesOf(current.model.services);
  // Docker's commands may have created a service that the next revision takes over, as in a rename.
  const adopted = servicesOf(next);
  const data = Object.fromEntries(
    [...services, ...adopted]
      .map((service) => [service.spec.Name, dataInUse(view, service)] as const)
      .filter(([, names]) => names.length > 0),
  );
  if (current.supervision?.ran) return { ...current.supervision.ran, data };
  const isProved =
    current.outcome === "converged" ||
    current === lastGoodRevision(stack) ||
    (!current.supervision && hasComeUp(view, stack, services, nowMs));
  const entries = services.map((service) => {
    const replicas = replicasOf(service.spec);
    // The exit of a one-off service can pause its update, so that it has completed without having converged.
    const isCompleted = judgeService(view, service).state === "completed";
    const ran = isCompleted ? service : asItRan(view, service);
    const changes = isProved ? changesOf(view, current, ran) : undefined;
    const held = unplannedProtections(view, service);
    const facts: RanService = {
      ...(replicas !== undefined && { replicas }),
      ...(changes && { changes }),
      ...(held.length > 0 && { held }),
    };
    return [service.spec.Name, facts] as const;
  });
  const undeclared = servicesOfStack(view, stack.spec.Name)
    .filter(({ spec }) => !current.model.services.some(({ Name }) => Name === spec.Name))
    .map(({ spec }) => [spec.Name, {}] as const);
  return {
    ...(isProved && { revision: current.number }),
    services: Object.fromEntries([...undeclared, ...entries]),
    data,
  };
}

/** Returns, by task ID, the newest revision that gives the task's service this template. Placement may differ. */
export function taskRevisions(
  view: ClusterView,
  { spec, revisions }: Stack,
): Map<string, StackRevision> {
  const withoutPlacement = (template: TaskSpec) => comparable({ ...template, Placement: {} });
  const found = new Map<string, StackRevision>();
  for (const service of servicesOfStack(view, spec.Name)) {
    const versions = revisions.flatMap((revision) => {
      const template = specIn(view, revision, service)?.TaskTemplate;
      return template ? { revision, template: withoutPlacement(template) } : [];
    });
    // The tasks of one version share their spec.
    for (const [own, tasks] of Map.groupBy(view.tasksByService(service.id), (task) => task.spec)) {
      const template = withoutPlacement(own);
      const match = versions.findLast((it) => isSameTemplate(it.template, template));
      if (match) for (const { id } of tasks) found.set(id, match.revision);
    }
  }
  return found;
}
