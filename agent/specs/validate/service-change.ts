/**
 * Builds the store actions that create and update services, and handles their registry credentials. Used by both the
 * /services routes and stack deployments.
 */
import { isReturning } from "../../../core/placement/client-returns.ts";
import { markRolledBack } from "../../../core/orchestrator/directory-records.ts";
import { editVolumes } from "../../../core/volumes/edits.ts";
import { markUnmounted } from "../../../core/volumes/unmounted.ts";
import { ClusterError, invalid, refusal } from "../../../core/errors.ts";
import type { ServiceId, UnixMs } from "../../../core/ids.ts";
import { protectionAfterRollback } from "../../../core/allocator/held-protection.ts";
import { isSameSchedule, isScheduled } from "../../../core/objects/job-schedule.ts";
import { isJob, modeOf, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { canaryProblem } from "../../../core/orchestrator/canary.ts";
import { specChange, tracksConvergence } from "../../../core/orchestrator/spec-change.ts";
import { archiveLatestRun } from "../../../core/placement/job-runs.ts";
import {
  withoutSender,
  type TakeoverFields,
  withSentVersion,
} from "../../../core/scheduler/takeover.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { openRegistryAuth, sealRegistryAuth, type Vault } from "../../platform/sealing/vault.ts";
import { controlError } from "../request/problem.ts";
import { canonicalRegistryAuth } from "../request/registry-auth.ts";
import { validateRollback } from "./validate.ts";
import { rejectProxyChange } from "./routes.ts";

/** Returns the action that creates a service. */
export function createServiceAction(
  view: ClusterView,
  id: ServiceId,
  spec: ServiceSpec,
  nowMs: UnixMs,
  waits: TakeoverFields = {},
): StoreAction {
  const job = isJob(spec) ? { jobStatus: { iteration: 0, lastExecutionAtMs: nowMs } } : {};
  const first = tracksConvergence(view, spec) ? { lastConverged: "none" as const } : {};
  return { type: "create", table: "service", object: { id, spec, ...job, ...first, ...waits } };
}

export function rejectImmutableChanges(current: ServiceSpec, next: ServiceSpec, remedy = ""): void {
  rejectProxyChange(current);
  if (current.Name !== next.Name) {
    throw controlError("not-implemented", "renaming services is not supported");
  }
  if (modeOf(current) !== modeOf(next)) {
    throw controlError("not-implemented", `service mode change is not allowed${remedy}`);
  }
}

/**
 * Returns a job's status after an update. Any update reruns the job, even if the spec is unchanged, but a cron job is
 * rerun only by a forced update.
 */
export function nextRun(
  service: Service,
  spec: ServiceSpec,
  nowMs: number,
): Pick<Service, "jobStatus"> {
  if (!isJob(service.spec)) return {};
  const isForced =
    (spec.TaskTemplate.ForceUpdate ?? 0) !== (service.spec.TaskTemplate.ForceUpdate ?? 0);
  const { iteration } = service.jobStatus ?? { iteration: 0 };
  if (isScheduled(spec) && !isForced) {
    // If the schedule has changed, reset the last execution time to now, so that the new schedule's past run times do
    // not count as missed.
    if (isSameSchedule(spec, service.spec)) return {};
    return { jobStatus: { iteration, lastExecutionAtMs: nowMs } };
  }
  return { jobStatus: { iteration: iteration + 1, lastExecutionAtMs: nowMs } };
}

export type ServiceUpdate = Extract<StoreAction, { type: "update"; table: "service" }>;

/**
 * Returns the action that gives a service a new spec. `version` is the service's version as the client knows it.
 * @throws {ClusterError} if the version is outdated, or if the change cannot be limited to a canary.
 */
export function updateAction(
  view: ClusterView,
  service: Service,
  spec: ServiceSpec,
  options: {
    version: number;
    nowMs: UnixMs;
    canaryTasks?: number | "all";
    isAutomatic?: boolean;
    waits?: TakeoverFields;
  },
): ServiceUpdate {
  const ifVersion = checkServiceVersion(service, options.version);
  const { set, unset } = specChange(view, service, spec, options);
  const problem = set.canary && canaryProblem(view, { ...service, ...set });
  if (problem !== undefined) {
    const remedy = service.canary
      ? "promote or roll back the current canary first"
      : "deploy that change without --canary first";
    throw refusal(`Cannot limit the update to a canary: ${problem}; ${remedy}`);
  }
  const run = nextRun(service, spec, options.nowMs);
  const isNewRun = run.jobStatus && run.jobStatus.iteration !== service.jobStatus?.iteration;
  const sent = options.isAutomatic ? withSentVersion(view, service) : options.waits;
  const isSentAgain = sent?.sentSpecVersion === undefined && service.sentSpecVersion !== undefined;
  return {
    type: "update",
    table: "service",
    id: service.id,
    ifVersion,
    set: {
      ...set,
      ...run,
      ...withoutSender(service, spec),
      ...sent,
      ...(isNewRun ? archiveLatestRun(view, service, options.nowMs) : {}),
    },
    unset: [
      ...unset,
      ...(isSentAgain ? (["sentSpecVersion"] as const) : []),
      ...(service.mayReturn && !isReturning(view, spec) ? (["mayReturn"] as const) : []),
    ],
  };
}

/** Tells a user who updates a service during a canary that most tasks keep their version. */
export function canaryWarnings(service: Service, { set }: ServiceUpdate): string[] {
  if (!set.canary) return [];
  const stack = service.spec.Labels?.[STACK_LABEL] ?? "STACK";
  return [
    `service ${service.spec.Name} has a canary: all other tasks, including added ones, keep the old version until you run "shoal stack promote ${stack}"`,
  ];
}

/**
 * Returns the action of a manual rollback. It swaps the current and previous specs, so a second rollback undoes the
 * first. A job simply runs again with the previous spec, and a canary that continues keeps its update status.
 */
export function rollbackAction(
  view: ClusterView,
  service: Service,
  options: { version: number; nowMs: UnixMs; waits?: TakeoverFields },
): ServiceUpdate {
  rejectProxyChange(service.spec);
  const { previousSpec } = service;
  if (!previousSpec) {
    throw controlError(
      "failed-precondition",
      `service ${service.id} does not have a previous spec`,
    );
  }
  validateRollback(view, service, previousSpec);
  const action = updateAction(view, service, previousSpec, options);
  Object.assign(action.set, protectionAfterRollback(view, service, previousSpec));
  if (isJob(service.spec) || action.set.canary) return action;
  const updateStatus = {
    state: "rollback_started",
    startedAtMs: options.nowMs,
    message: "manually requested rollback",
    isManual: true,
  } as const;
  const unset = action.unset?.filter((field) => field !== "updateStatus") ?? [];
  return { ...action, set: { ...action.set, updateStatus }, unset };
}

/**
 * Checks the version that a client sent with an update, and returns the service's current version. An outdated version
 * is accepted if the service's spec has not changed since that version.
 * @throws {ClusterError} with code `version-conflict` if the version is not accepted.
 */
export function checkServiceVersion(service: Service, version: number): number {
  if (version >= service.specVersion && version <= service.version) return service.version;
  throw new ClusterError("version-conflict", `service ${service.id} has changed`);
}

export function sealedAuth(vault: Vault, auth: string | undefined): string | undefined {
  return auth === undefined ? undefined : sealRegistryAuth(vault, auth);
}

/**
 * Returns the service's stored (encrypted) registry credentials if they decrypt to `auth`. Encrypting `auth` again
 * would produce different ciphertext and so change the spec. Every `stack deploy` would then replace the tasks that are
 * still pulling their image.
 */
export function sameAuth(
  vault: Vault,
  service: Service,
  auth: string | undefined,
): string | undefined {
  const stored = service.spec.TaskTemplate.ContainerSpec.PullOptions?.RegistryAuth;
  if (auth === undefined || stored === undefined) return undefined;
  try {
    const decrypted = canonicalRegistryAuth(openRegistryAuth(vault, stored));
    return decrypted === canonicalRegistryAuth(auth) ? stored : undefined;
  } catch (error) {
    // The stored credentials cannot be decrypted, because their key is not available. The caller then stores the new
    // credentials instead.
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}

export function withAuth(spec: ServiceSpec, auth: string | undefined): ServiceSpec {
  if (auth === undefined) return spec;
  const template = spec.TaskTemplate;
  const container = { ...template.ContainerSpec, PullOptions: { RegistryAuth: auth } };
  return { ...spec, TaskTemplate: { ...template, ContainerSpec: container } };
}

/**
 * Returns the stored registry credentials that an update should keep. Clients cannot resend them, because the API never
 * returns them.
 */
export function keptAuth(service: Service, from: string): string | undefined {
  const authOf = (spec: ServiceSpec) => spec.TaskTemplate.ContainerSpec.PullOptions?.RegistryAuth;
  if (from === "spec") return authOf(service.spec);
  if (from !== "previous-spec") {
    throw invalid(`unsupported registryAuthFrom value: ${from}`);
  }
  if (!service.previousSpec) {
    throw invalid("service does not have a previous spec");
  }
  return authOf(service.previousSpec);
}

/** Returns the actions that raise an alert if a manual rollback takes a volume away. Swarm does not refuse that. */
export function leftVolumeActions(view: ClusterView, service: Service): StoreAction[] {
  const { previousSpec: to } = service;
  if (!to) return [];
  const edits = editVolumes(view);
  markUnmounted(view, edits, service, to);
  return [...edits.actions(), ...markRolledBack(view, new Map([[service.spec.Name, to]]))];
}
