import { expect, test } from "bun:test";
import {
  filterForMesh,
  filterForReconciler,
} from "../../../../agent/node/session/assignment-filter.ts";
import type { AssignmentItem, EndpointEntry } from "../../../../core/dispatcher/assignment.ts";
import { aService, aTask } from "../../../fixtures/cluster.ts";

const endpoint = (id: string, entry: Partial<EndpointEntry>): AssignmentItem => ({
  key: `endpoint/${id}`,
  kind: "endpoint",
  body: {
    taskId: id,
    serviceId: "s",
    name: id,
    nodeId: "n1",
    addresses: [],
    isReady: true,
    ...entry,
  },
});
const task = (id: string, nameservers: string[]): AssignmentItem => {
  const body = aTask(aService("web"), { id });
  const { ContainerSpec } = body.spec;
  const containerSpec = {
    ...ContainerSpec,
    Env: ["PASSWORD=hidden"],
    PullOptions: { RegistryAuth: "hidden" },
    DNSConfig: { Nameservers: nameservers },
  };
  return {
    key: `task/${id}`,
    kind: "task",
    body: { ...body, spec: { ...body.spec, ContainerSpec: containerSpec } },
  };
};
const ITEMS: AssignmentItem[] = [
  endpoint("of-a-service", {}),
  endpoint("own-container", { serviceId: "" }),
  endpoint("other-container", { serviceId: "", nodeId: "n2" }),
  task("plain", []),
  task("asks-elsewhere", ["9.9.9.9"]),
  { key: "mesh-keys/cluster", kind: "mesh-keys", body: { keys: [{ id: "k", secret: "hidden" }] } },
];

test("the reconciler gets tasks and the endpoints of this node's standalone containers", () => {
  expect(filterForReconciler(ITEMS, "n1").map(({ key }) => key)).toEqual([
    "endpoint/own-container",
    "task/plain",
    "task/asks-elsewhere",
  ]);
});

test("the mesh gets no task secrets, and only tasks with custom DNS servers", () => {
  const share = filterForMesh(ITEMS);
  expect(share.map(({ key }) => key)).toEqual([
    "endpoint/of-a-service",
    "endpoint/own-container",
    "endpoint/other-container",
    "task/asks-elsewhere",
    "mesh-keys/cluster",
  ]);
  const tasks = share.filter(({ kind }) => kind === "task");
  expect(JSON.stringify(tasks)).toContain("9.9.9.9");
  expect(JSON.stringify(tasks)).not.toContain("hidden");
});
