/**
 * Builds the store actions that create and update services, and handles their registry credentials. Used by both the
 * /services routes and stack deployments.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { ServiceId, UnixMs } from "../../../core/ids.ts";
import { isSameSchedule, isScheduled } from "../../../core/objects/job-schedule.ts";
import { isJob, modeOf, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { openRegistryAuth, sealRegistryAuth, type Vault } from "../../sealing/vault.ts";
import { controlError } from "../request/problem.ts";
import { canonicalRegistryAuth } from "../request/registry-auth.ts";

/** Returns the action that creates a service. */
export function createServiceAction(id: ServiceId, spec: ServiceSpec, nowMs: UnixMs): StoreAction {
  const job = isJob(spec) ? { jobStatus: { iteration: 0, lastExecutionAtMs: nowMs } } : {};
  return { type: "create", table: "service", object: { id, spec, ...job } };
}

export function rejectImmutableChanges(current: ServiceSpec, next: ServiceSpec): void {
  if (current.Name !== next.Name) {
    throw controlError("not-implemented", "renaming services is not supported");
  }
  if (modeOf(current) !== modeOf(next)) {
    throw controlError("not-implemented", "service mode change is not allowed");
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

export function updateAction(
  service: Service,
  version: number,
  spec: ServiceSpec,
  nowMs: number,
): StoreAction {
  return {
    type: "update",
    table: "service",
    id: service.id,
    ifVersion: checkServiceVersion(service, version),
    set: {
      spec,
      previousSpec: service.spec,
      previousSpecVersion: service.specVersion,
      ...nextRun(service, spec, nowMs),
    },
    unset: ["updateStatus"],
  };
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
    throw new ClusterError("invalid-argument", `unsupported registryAuthFrom value: ${from}`);
  }
  if (!service.previousSpec) {
    throw new ClusterError("invalid-argument", "service does not have a previous spec");
  }
  return authOf(service.previousSpec);
}
