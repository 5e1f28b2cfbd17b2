import { expect, test } from "bun:test";
import { createRemoteTasks } from "../../../../agent/node/offline/remote-tasks.ts";
import type { RemoteTask } from "../../../../agent/runtime/reconciler/start-order.ts";
import type { EndpointEntry, ServiceEntry } from "../../../../core/dispatcher/assignment.ts";
import { aSettings } from "../../runtime/reconciler/wanted.ts";

test("reports the watched services from the reports of the hosts that run them", async () => {
  const endpoint = (taskId: string, serviceId: string, nodeId: string) => {
    const entry: EndpointEntry = {
      taskId,
      serviceId,
      name: `web.1.${taskId}`,
      nodeId,
      addresses: [],
      isReady: true,
    };
    return [taskId, entry] as const;
  };
  const service = (serviceId: string, name: string) => {
    const entry: ServiceEntry = {
      serviceId,
      name,
      mode: "vip",
      virtualIps: [],
      ports: [],
      aliases: [],
    };
    return [serviceId, entry] as const;
  };
  const told: RemoteTask[][] = [];
  let reads = 0;
  const elsewhere = createRemoteTasks({
    table: async () => {
      reads += 1;
      return {
        settings: aSettings({ nodeId: "n1" }),
        services: new Map([service("s1", "db"), service("s2", "web")]),
        endpoints: new Map([
          endpoint("own", "s1", "n1"),
          endpoint("db1", "s1", "n2"),
          endpoint("web1", "s2", "n2"),
        ]),
      };
    },
    tell: (tasks) => void told.push(tasks),
  });
  // No service is watched yet.
  await elsewhere.take({ nodeId: "n3", taskIds: ["x"] });
  expect(reads).toBe(0);
  await elsewhere.ask(["db"]);
  await elsewhere.take({ nodeId: "n2", taskIds: ["db1"] });
  await elsewhere.take({ nodeId: "n2", taskIds: "silent" });
  expect(told).toEqual([false, true, false].map((isServing) => [{ serviceName: "db", isServing }]));
});
