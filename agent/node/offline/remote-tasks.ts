/**
 * Which tasks of some services run on other hosts, by the word of those hosts (peer-health.ts). Of one that has said
 * nothing yet none does: what the managers told last was before the power cut.
 */
import type { NodeId } from "../../../core/ids.ts";
import type { ServingWord } from "../../../net/endpoints/serving.ts";
import type { MeshTable } from "../../../net/endpoints/table.ts";
import type { TaskElsewhere } from "../../reconciler/start-order.ts";

export type Elsewhere = {
  /** These are asked for from now on; each answer is told as it changes. */
  ask(serviceNames: readonly string[]): Promise<void>;
  take(word: ServingWord): Promise<void>;
};

export function createElsewhere(ports: {
  table(): Promise<Pick<MeshTable, "settings" | "services" | "endpoints">>;
  tell(tasks: TaskElsewhere[]): void;
}): Elsewhere {
  const words = new Map<NodeId, ServingWord["taskIds"]>();
  let asked: readonly string[] = [];
  const answer = async () => {
    // The table is read from disk, for nothing where no service waits for another.
    if (asked.length === 0) return;
    const { settings, services, endpoints } = await ports.table();
    const names = new Map([...services.values()].map(({ serviceId, name }) => [serviceId, name]));
    const tasks = [...endpoints.values()].flatMap(({ nodeId, serviceId, taskId }) => {
      const serviceName = names.get(serviceId) ?? "";
      if (nodeId === settings?.nodeId || !asked.includes(serviceName)) return [];
      return [{ serviceName, isServing: words.get(nodeId)?.includes(taskId) ?? false }];
    });
    ports.tell(tasks);
  };
  return {
    ask: (serviceNames) => {
      asked = serviceNames;
      return answer();
    },
    take: ({ nodeId, taskIds }) => {
      words.set(nodeId, taskIds);
      return answer();
    },
  };
}
