/** Chooses where a project's service may run and how it is updated, unless the Compose file says so. */
import { dataBindPaths, localVolumeMounts } from "../../../../core/objects/local-data.ts";
import { MAX_UNAVAILABLE_LABEL } from "../../../../core/objects/max-unavailable.ts";
import { isJob, type ServiceSpec, type UpdateConfig } from "../../../../core/objects/service.ts";
import {
  ON_NODE_REMOVAL_LABEL,
  slotNameProblem,
  STATEFUL_LABEL,
  statefulProblem,
} from "../../../../core/objects/stateful.ts";
import type { TaskSpec } from "../../../../core/objects/task.ts";
import { stopsAfterMs, WHEN_SILENT_LABEL } from "../../../../core/objects/when-silent.ts";
import { sortKeys } from "./order.ts";
import type { Report } from "./report.ts";

export function withClusterDefaults(
  report: Report,
  spec: ServiceSpec,
  all: readonly ServiceSpec[],
): ServiceSpec {
  if (isJob(spec)) return spec;
  const task = withResolvedBinds(spec.TaskTemplate);
  const written = [
    ...localVolumeMounts(task).flatMap(({ name, isWritable }) => (isWritable ? [name] : [])),
    ...dataBindPaths(task),
  ];
  const [data] = written;
  const common = written.find((it) => !/\{\{[^}]*\.Task\./.test(it));
  const replicas = spec.Mode.Replicated && (spec.Mode.Replicated.Replicas ?? 1);
  if (
    common !== undefined &&
    replicas !== undefined &&
    replicas > 1 &&
    !spec.Labels?.[STATEFUL_LABEL]
  ) {
    report.warnings.add(
      `service ${spec.Name}: replicas on different nodes do not share ${common}, because each node has its own copy, and those on one node write to it at once (see shoal help volumes)`,
    );
  }
  const staysWithData = data !== undefined && replicas !== undefined && replicas <= 1;
  // Without a VIP, clients keep a task's own address, which its successor can get only after it has stopped.
  const keepsAddress = spec.EndpointSpec?.Mode === "dnsrr" && replicas !== undefined;
  const Order =
    data === undefined && canOverlap(spec) && !keepsAddress ? "start-first" : "stop-first";
  const withOrder = (
    config: UpdateConfig | undefined,
    order: UpdateConfig["Order"],
  ): UpdateConfig => ({
    Parallelism: 1,
    MaxFailureRatio: 0,
    ...config,
    Order: config?.Order ?? order ?? Order,
  });
  const ordered = {
    ...spec,
    UpdateConfig: withOrder(spec.UpdateConfig, undefined),
    RollbackConfig: withOrder(spec.RollbackConfig, spec.UpdateConfig?.Order),
  };
  return staysWithData ? pinned(ordered, all, report) : ordered;
}

/** Corrects the defaults of a service that has gained a writable volume since its conversion. */
export function withOwnData(spec: ServiceSpec, all: readonly ServiceSpec[]): ServiceSpec {
  const { UpdateConfig, RollbackConfig, Mode } = spec;
  const ordered: ServiceSpec = {
    ...spec,
    ...(UpdateConfig && { UpdateConfig: { ...UpdateConfig, Order: "stop-first" } }),
    ...(RollbackConfig && { RollbackConfig: { ...RollbackConfig, Order: "stop-first" } }),
  };
  return Mode.Replicated && (Mode.Replicated.Replicas ?? 1) <= 1 ? pinned(ordered, all) : ordered;
}

/** The manager copies `Shoal` to `EngineOptions` later, and core reads only the latter. */
function withResolvedBinds(task: TaskSpec): TaskSpec {
  const { Binds } = task.ContainerSpec.Shoal ?? {};
  return Binds
    ? { ...task, ContainerSpec: { ...task.ContainerSpec, EngineOptions: { Binds } } }
    : task;
}

/** Reports whether the old and the new task can run at the same time. */
export function canOverlap({ Labels = {}, TaskTemplate, EndpointSpec }: ServiceSpec): boolean {
  const { Mounts = [], Shoal = {} } = TaskTemplate.ContainerSpec;
  const exclusive = [
    Shoal.Addresses,
    Shoal.MacAddress,
    Shoal.Devices,
    Shoal.DeviceRequests,
    Shoal.VolumesFrom,
  ];
  return !(
    Mounts.some(({ Type, Source, ReadOnly }) => Type === "volume" && Source && !ReadOnly) ||
    exclusive.some((value) => value !== undefined) ||
    Shoal.NetworkMode === "host" ||
    TaskTemplate.Networks?.some(({ Target }) => Target === "host") ||
    EndpointSpec?.Ports?.some(({ PublishMode }) => PublishMode === "host") ||
    STATEFUL_LABEL in Labels ||
    MAX_UNAVAILABLE_LABEL in Labels ||
    stopsAfterMs(Labels) !== undefined
  );
}

/**
 * Pins the service to the node that has its data. Only a stateful service also waits for a node that is drained or
 * removed, so `shoal.when-silent=stay` is used only for a service that cannot be stateful.
 */
function pinned(spec: ServiceSpec, all: readonly ServiceSpec[], report?: Report): ServiceSpec {
  const { Labels = {} } = spec;
  if (WHEN_SILENT_LABEL in Labels || STATEFUL_LABEL in Labels) return spec;
  const withLabels = (labels: Record<string, string>) => ({
    ...spec,
    Labels: sortKeys({ ...labels, ...Labels }),
  });
  const stateful = withLabels({ [STATEFUL_LABEL]: "true", [ON_NODE_REMOVAL_LABEL]: "wait" });
  const problem = statefulProblem(stateful) ?? slotNameProblem(stateful, all);
  if (problem === undefined) return stateful;
  report?.warnings.add(
    `service ${spec.Name} cannot be stateful, so it starts without its data if its node is drained or its disk is missing: ${problem}`,
  );
  return withLabels({ [WHEN_SILENT_LABEL]: "stay" });
}
