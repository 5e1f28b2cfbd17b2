import { expect, test } from "bun:test";
import { admit } from "../../../agent/manager/peer-admission.ts";

const manager = { nodeId: "m2", role: "manager", address: "192.0.2.2" } as const;
const worker = { nodeId: "w1", role: "worker", address: "192.0.2.3" } as const;

test("a manager below the cluster's level may make worker calls but not manager calls", () => {
  const facts = { level: 3, wasRemoved: false };
  expect(() => admit(manager, { level: 2, role: "worker" }, facts)).not.toThrow();
  expect(() => admit(manager, { level: 2, role: "manager" }, facts)).toThrow(
    "Install the cluster's version of shoal on this host",
  );
  expect(() => admit(manager, { level: 3, role: "manager" }, facts)).not.toThrow();
  expect(() => admit(worker, { level: 1, role: "worker" }, facts)).not.toThrow();
});

test("a 0.1.0 manager is rejected entirely, with the text that its docker info shows", () => {
  expect(() =>
    admit(manager, { level: 1, role: "worker" }, { level: 2, wasRemoved: false }),
  ).toThrow("is not part of this cluster any more");
  expect(() =>
    admit(manager, { level: 1, role: "worker" }, { level: 1, wasRemoved: false }),
  ).not.toThrow();
});

test("a removed node is rejected regardless of its version", () => {
  for (const peer of [manager, worker]) {
    expect(() => admit(peer, { level: 3, role: "worker" }, { level: 2, wasRemoved: true })).toThrow(
      "is not part of this cluster any more: it was removed",
    );
  }
});
