/**
 * Tracks which tasks of selected services can receive traffic on other hosts. A task counts as ready only once its own
 * host reports that (peer-health.ts). The managers' last update is not trusted, because it may date from before a power
 * failure.
 */
import type { NodeId } from "../../../core/ids.ts";
import { type ReadinessReport, readReport } from "../../../net/endpoints/serving.ts";
import type { MeshTable } from "../../../net/endpoints/table.ts";
import type { RemoteTask } from "../../runtime/reconciler/start-order.ts";

export type RemoteTasks = {
  /**
   * Sets the services to watch. The `tell` callback receives the tasks that these services have on other hosts. It is
   * called now and after every health report.
   */
  ask(serviceNames: readonly string[]): Promise<void>;
  take(word: ReadinessReport): Promise<void>;
};

export function createRemoteTasks(ports: {
  table(): Promise<Pick<MeshTable, "settings" | "services" | "endpoints">>;
  tell(tasks: RemoteTask[]): void;
}): RemoteTasks {
  const reports = new Map<NodeId, ReturnType<typeof readReport>>();
  let asked: readonly string[] = [];
  const answer = async () => {
    // Avoid reading the service endpoints from disk when no service is watched.
    if (asked.length === 0) return;
    const { settings, services, endpoints } = await ports.table();
    const names = new Map([...services.values()].map(({ serviceId, name }) => [serviceId, name]));
    const tasks = [...endpoints.values()].flatMap((endpoint) => {
      const { nodeId, serviceId } = endpoint;
      const serviceName = names.get(serviceId) ?? "";
      if (nodeId === settings?.nodeId || !asked.includes(serviceName)) return [];
      const state = reports.get(nodeId)?.(endpoint);
      // An older node cannot say which of its unnamed tasks are ready, so any ready task on that node counts.
      return [{ serviceName, isServing: state === "ready" || state === "unknown" }];
    });
    ports.tell(tasks);
  };
  return {
    ask: (serviceNames) => {
      asked = serviceNames;
      return answer();
    },
    take: (report) => {
      if (report.taskIds === "silent") reports.delete(report.nodeId);
      else reports.set(report.nodeId, readReport(report));
      return answer();
    },
  };
}
