/** Reads and replaces the mounts of a service spec. */
import { posix } from "node:path";
import type { Mount } from "../../../core/objects/local-data.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";

export const pathOf = (target = "") => posix.resolve("/", target);

export const mountsOf = ({ TaskTemplate }: Pick<ServiceSpec, "TaskTemplate">): Mount[] =>
  TaskTemplate.ContainerSpec.Mounts ?? [];

export function withMounts(spec: ServiceSpec, Mounts: Mount[]): ServiceSpec {
  const ContainerSpec = { ...spec.TaskTemplate.ContainerSpec, Mounts };
  return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } };
}

export function targetsOf(spec: Pick<ServiceSpec, "TaskTemplate">): string[] {
  const { Configs = [], Secrets = [] } = spec.TaskTemplate.ContainerSpec;
  // The cast is safe because the request schema has checked the references.
  const nameOf = ({ File }: Record<string, unknown>) =>
    (File as { Name?: string } | undefined)?.Name ?? "";
  return [
    ...mountsOf(spec).map(({ Target = "" }) => Target),
    ...Configs.map((config) => pathOf(nameOf(config))),
    ...Secrets.map((secret) => posix.resolve("/run/secrets", nameOf(secret))),
  ];
}
