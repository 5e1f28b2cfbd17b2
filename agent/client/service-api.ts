/** The changes to services that the CLI and the web console share. */
import { ClusterError, refusal } from "../../core/errors.ts";
import type { ServiceSpec } from "../../core/objects/service.ts";
import { scaleRiskOf } from "../../core/objects/stateful.ts";
import { OUT_OF_SEQUENCE } from "../specs/request/problem.ts";
import type { ClusterApi } from "./api-client.ts";
import { increment } from "../../core/objects/int64.ts";

/**
 * Changes a service's spec. The API keeps the stored registry credentials. With `version`, the update fails if the spec
 * has changed since that version.
 */
export async function updateService(
  api: ClusterApi,
  { service, version }: { service: string; version?: number | undefined },
  change: (spec: ServiceSpec) => void,
  query = "",
): Promise<{ warnings?: string[] }> {
  const { Version, Spec } = (await api.json(`/services/${encodeURIComponent(service)}`)) as {
    Version: { Index: number };
    Spec: ServiceSpec;
  };
  change(Spec);
  const path = `/services/${encodeURIComponent(service)}/update?version=${version ?? Version.Index}${query}`;
  try {
    const response = await api.json(path, { method: "POST", body: Spec });
    const { Warnings } = response as { Warnings?: string[] | null };
    return Warnings?.length ? { warnings: Warnings } : {};
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    // Swarm's wording is for programs that match on it.
    const message =
      error.message === OUT_OF_SEQUENCE
        ? `Nothing was changed, because someone else has updated ${Spec.Name} in the meantime. Review its current configuration and try again`
        : error.message.replace(/^rpc error: code = \w+ desc = /, "");
    throw new ClusterError(error.code, message, { cause: error });
  }
}

/** `override` tells the user how to accept the risk. @throws {ClusterError} with code `failed-precondition`. */
export function requireSafeScale(spec: ServiceSpec, replicas: number, override: string): void {
  const risk = scaleRiskOf(spec, replicas);
  if (risk)
    throw refusal(
      `Cannot scale ${spec.Name} to ${replicas}: ${risk}. If the application supports that, ${override}`,
    );
}

export const scaleTo =
  (replicas: number) =>
  ({ Mode }: ServiceSpec) => {
    if (!Mode.Replicated)
      throw new ClusterError("invalid-argument", "Only replicated services can be scaled");
    Mode.Replicated.Replicas = replicas;
  };

/** This also starts a run of a job. */
export function forceUpdate({ TaskTemplate }: ServiceSpec): void {
  TaskTemplate.ForceUpdate = increment(TaskTemplate.ForceUpdate);
}
