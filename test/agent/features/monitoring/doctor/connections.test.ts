import { expect, test } from "bun:test";
import { connectionsOf } from "../../../../../agent/features/monitoring/doctor/connections.ts";
import type { EndpointEntry, ServiceEntry } from "../../../../../core/dispatcher/assignment.ts";
import { addressDigits } from "../../../../../net/mesh/plan/family.ts";

const TCP = 6;
const service: ServiceEntry = {
  serviceId: "s",
  name: "web",
  mode: "vip",
  virtualIps: [{ networkId: "n", address: "10.0.1.2" }],
  ports: [{ protocol: "tcp", targetPort: 80, publishedPort: 8080 }],
  aliases: [],
};
const endpoint = (taskId: string, address: string): EndpointEntry => ({
  taskId,
  serviceId: "s",
  name: `web.1.${taskId}`,
  nodeId: "n1",
  addresses: [{ networkId: "n", address }],
  isReady: true,
});
const flow = (destination: string, destinationPort: number, source: string, isClosed = false) => ({
  family: "ipv4" as const,
  destination: addressDigits("ipv4", destination),
  destinationPort,
  replySource: addressDigits("ipv4", source),
  protocol: TCP,
  isTranslated: destination !== source,
  isClosed,
});

test("counts open connections to published ports by task", () => {
  const table = {
    services: new Map([["s", service]]),
    endpoints: new Map([
      ["a", endpoint("a", "10.0.1.3")],
      ["b", endpoint("b", "10.0.1.4")],
    ]),
  };
  const host = "192.0.2.1";
  const flows = [
    flow(host, 8080, "10.0.1.4"),
    flow(host, 8080, "10.0.1.3"),
    flow(host, 8080, "10.0.1.4"),
    flow(host, 8080, "10.0.1.3", true),
    // Not counted: flows to the virtual IP, to another port, directly to a task, and to an unknown address.
    flow("10.0.1.2", 8080, "10.0.1.3"),
    flow(host, 9090, "10.0.1.3"),
    flow("10.0.1.3", 8080, "10.0.1.3"),
    flow(host, 8080, "10.0.9.9"),
  ];
  expect(connectionsOf(table, flows)).toEqual([
    { port: 8080, protocol: "tcp", taskId: "b", count: 2 },
    { port: 8080, protocol: "tcp", taskId: "a", count: 1 },
  ]);
});
