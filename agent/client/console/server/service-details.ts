/** Reads the details of services and tasks that the cluster overview omits. */
import { ClusterError } from "../../../../core/errors.ts";
import type { JobRun } from "../../../../core/objects/job-run.ts";
import type { PortConfig, ServiceSpec } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { isTaskDead, type TaskState } from "../../../../core/objects/task.ts";
import type { IngressStatus } from "../../../specs/ingress.ts";
import type { ClusterApi } from "../../api-client.ts";
import type {
  EndedTasks,
  JobRuns,
  ServiceDetails,
  ServiceRoutes,
  TaskHistories,
  TaskRecord,
} from "../messages/services.ts";
import { specChanges } from "./spec-changes.ts";

const ENDED_TASKS_MAX = 500;

export type ApiService = {
  Version: { Index: number };
  CreatedAt: string;
  UpdatedAt: string;
  Spec: ServiceSpec;
  PreviousSpec?: ServiceSpec;
  Endpoint?: { Ports?: PortConfig[] };
};

type ApiTask = {
  ID: string;
  ServiceID: string;
  NodeID?: string;
  Slot?: number;
  JobIteration?: object;
  CreatedAt: string;
  DesiredState: string;
  Spec: { ContainerSpec?: { Image: string } };
  Status: {
    Timestamp: string;
    State: TaskState;
    Message?: string;
    Err?: string;
    ContainerStatus?: { ContainerID: string; ExitCode: number };
  };
  NetworksAttachments?: { Network: { Spec: { Name: string } }; Addresses?: string[] }[];
};

export async function readService(api: ClusterApi, id: string, query = ""): Promise<ApiService> {
  return (await api.json(`/services/${encodeURIComponent(id)}${query}`)) as ApiService;
}

export async function readServiceDetails(api: ClusterApi, id: string): Promise<ServiceDetails> {
  const [service, effective] = await Promise.all([
    readService(api, id),
    readService(api, id, "?insertDefaults=true"),
  ]);
  const { Spec, PreviousSpec } = service;
  const networkIds = [Spec, PreviousSpec].flatMap(
    (spec) => spec?.TaskTemplate.Networks?.map(({ Target }) => Target) ?? [],
  );
  const names = await Promise.all(
    [...new Set(networkIds)].map(async (networkId) => {
      const network = await readIfVisible(api, `/networks/${encodeURIComponent(networkId)}`);
      return network ? [[networkId, (network as { Name: string }).Name] as const] : [];
    }),
  );
  const networkNames = Object.fromEntries(names.flat());
  return {
    version: service.Version.Index,
    createdAtMs: Date.parse(service.CreatedAt),
    updatedAtMs: Date.parse(service.UpdatedAt),
    spec: Spec,
    effectiveSpec: effective.Spec,
    ...(PreviousSpec ? { changes: specChanges(PreviousSpec, Spec, networkNames) } : {}),
    ports: service.Endpoint?.Ports ?? [],
    networkNames,
  };
}

export async function readServiceRoutes(api: ClusterApi, id: string): Promise<ServiceRoutes> {
  const { Name, Labels } = (await readService(api, id)).Spec;
  const stack = encodeURIComponent(Labels?.[STACK_LABEL] ?? "");
  const status = (await readIfVisible(api, `/shoal/v1/ingress?stack=${stack}`)) as
    | IngressStatus
    | undefined;
  const routes = (status?.Routes ?? []).filter(({ Service }) => Service === Name);
  return {
    isEnabled: status?.Enabled ?? false,
    routes: routes.map(({ URL, Port, IsActive, Problems }) => ({
      url: URL,
      port: Port,
      isActive: IsActive,
      problems: Problems,
    })),
  };
}

export async function readEndedTasks(api: ClusterApi, id: string): Promise<EndedTasks> {
  // The filter keeps the running tasks of a large service out of the response.
  const filters = JSON.stringify({
    service: [id],
    "desired-state": ["shutdown", "complete", "remove"],
  });
  const all = (await api.json(`/tasks?filters=${encodeURIComponent(filters)}`)) as ApiTask[];
  const tasks = all
    .filter(({ Status }) => isTaskDead(Status.State))
    .map(recordOf)
    .toSorted((a, b) => b.sinceMs - a.sinceMs);
  return { tasks: tasks.slice(0, ENDED_TASKS_MAX), total: tasks.length };
}

export async function readTask(api: ClusterApi, id: string): Promise<{ task?: TaskRecord }> {
  const task = await readIfVisible(api, `/tasks/${encodeURIComponent(id)}`);
  return task ? { task: recordOf(task as ApiTask) } : {};
}

export async function readJobRuns(api: ClusterApi, id: string): Promise<JobRuns> {
  const runs = await readIfVisible(api, `/shoal/v1/services/${encodeURIComponent(id)}/runs`);
  return runs ? { runs: runs as JobRun[] } : {};
}

export async function readTaskHistories(api: ClusterApi, ids: string[]): Promise<TaskHistories> {
  const histories = ids.map(async (id) => {
    const usage = await readIfVisible(api, `/shoal/v1/tasks/${encodeURIComponent(id)}/use`);
    return [id, usage ?? { past: [], problem: "the task no longer exists" }] as const;
  });
  return Object.fromEntries(await Promise.all(histories)) as TaskHistories;
}

function recordOf(task: ApiTask): TaskRecord {
  const { NodeID, Slot, JobIteration, Status } = task;
  const { ContainerID = "", ExitCode = 0 } = Status.ContainerStatus ?? {};
  // The API also reports exit code 0 for a task whose container never ran, or whose exit no node has seen.
  const hasExited =
    Status.State === "complete" || (isTaskDead(Status.State) && ContainerID !== "" && ExitCode > 0);
  // The API omits slot 0, which is the first slot of a replicated job.
  const slot = Slot ?? (JobIteration ? 0 : undefined);
  return {
    id: task.ID,
    serviceId: task.ServiceID,
    ...(NodeID === undefined ? {} : { nodeId: NodeID }),
    ...(slot === undefined ? {} : { slot }),
    state: Status.State,
    desired: task.DesiredState,
    sinceMs: Date.parse(Status.Timestamp),
    message: Status.Err ?? Status.Message ?? "",
    ...(ContainerID === "" ? {} : { container: ContainerID }),
    image: task.Spec.ContainerSpec?.Image ?? "",
    createdAtMs: Date.parse(task.CreatedAt),
    ...(hasExited ? { exitCode: ExitCode } : {}),
    addresses: (task.NetworksAttachments ?? []).flatMap(({ Network, Addresses = [] }) =>
      Addresses.map((address) => ({ network: Network.Spec.Name, address })),
    ),
  };
}

/** Returns undefined if the object does not exist or is hidden from the user, or if the manager lacks the route. */
async function readIfVisible(api: ClusterApi, path: string): Promise<unknown> {
  try {
    return await api.json(path);
  } catch (error) {
    const status = error instanceof ClusterError ? error.details?.["status"] : undefined;
    if (status === 403 || status === 404) return undefined;
    throw error;
  }
}
