/** Reads tasks through Docker's API, which every version and every role has. */
import type { TaskSpec, TaskState } from "../../../../core/objects/task.ts";
import type { ClusterApi } from "../../api-client.ts";
import { withFilters } from "../../project/names.ts";

export type ListedTask = {
  ID: string;
  ServiceID: string;
  NodeID?: string;
  Slot?: number;
  CreatedAt: string;
  DesiredState: TaskState;
  Spec: TaskSpec;
  Status: {
    State: TaskState;
    Timestamp: string;
    Message: string;
    Err?: string;
    ContainerStatus?: { ContainerID: string };
  };
};

/** Returns the tasks by slot, and within a slot the newest first. */
export async function readTasks(api: ClusterApi, filters: Record<string, string[]>) {
  const tasks = (await api.json(withFilters("/tasks", filters))) as ListedTask[];
  return tasks.sort(
    (a, b) => (a.Slot ?? 0) - (b.Slot ?? 0) || Date.parse(b.CreatedAt) - Date.parse(a.CreatedAt),
  );
}
