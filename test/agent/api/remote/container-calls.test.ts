import { describe, expect, test } from "bun:test";
import {
  containerCall,
  targetOf,
  withTarget,
} from "../../../../agent/api/remote/container-calls.ts";
import { findById, findByName } from "../../../../agent/api/remote/find-container.ts";
import { clampApiVersion } from "../../../../agent/api/remote/serve-stream.ts";
import type { TaskState } from "../../../../core/objects/task.ts";
import { aNode, aService, aState, aTask } from "../../../fixtures/cluster.ts";

describe("container requests", () => {
  test("are forwarded only if they read from or enter a container", () => {
    const path = (call: string) => {
      const [method = "", target = ""] = call.split(" ");
      return containerCall(method, target)?.ref;
    };
    for (const call of [
      "GET /v1.41/containers/web.2/json?size=1",
      "GET /containers/web.2/logs?follow=1",
      "POST //containers/web%2E2/exec",
      "PUT /containers/web.2/archive?path=/",
    ]) {
      expect(path(call)).toBe("web.2");
    }
    expect(path("POST /exec/abc/start")).toBe("abc");
    for (const call of [
      "DELETE /containers/web.2",
      "POST /containers/web.2/kill",
      "POST /containers/web.2/update",
      "GET /containers/json",
      "GET /images/web.2/json",
      "POST /containers/web.2/exec/start",
    ]) {
      expect(path(call)).toBeUndefined();
    }
  });

  test("can be rewritten to another container and version, leaving the rest unchanged", () => {
    const target = "/v1.41/containers/web.2/logs?tail=1&x=%20";
    const call = containerCall("GET", target);
    if (!call) throw new Error("It is a call");
    const next = targetOf({ ...call, ref: "c0ffee" }, target, "1.40");
    expect(next).toBe("/v1.40/containers/c0ffee/logs?tail=1&x=%20");
    const head = Buffer.from(`GET ${target} HTTP/1.1\r\nX: a b\r\n\r\n`);
    expect(Buffer.from(withTarget(head, next)).toString()).toBe(
      `GET ${next} HTTP/1.1\r\nX: a b\r\n\r\n`,
    );
  });

  test("use an API version that the target engine supports", () => {
    const engine = { ApiVersion: "1.43", MinAPIVersion: "1.24" };
    expect(clampApiVersion("1.52", engine)).toBe("1.43");
    expect(clampApiVersion("1.9", engine)).toBe("1.24");
    expect(clampApiVersion("1.41", engine)).toBe("1.41");
    expect(clampApiVersion(undefined, engine)).toBeUndefined();
    expect(clampApiVersion("1.52", undefined)).toBe("1.52");
  });
});

describe("container lookup", () => {
  const container = (id: string) => ({ id, pid: 1, exitCode: 0 });
  const web = aService("web");
  const agent = aService("agent");
  const nodes = [aNode({ id: "h1" }), aNode({ id: "h2" })];
  const [h1, h2] = nodes;
  const status = (state: "running" | "failed" | "pending", id?: string) => ({
    state,
    atMs: 5,
    message: state,
    ...(id ? { container: container(id) } : {}),
  });
  const tasks = [
    { ...aTask(web, { slot: 1 }), nodeId: h1?.id ?? "", status: status("running", "aaaa1111") },
    {
      ...aTask(web, { slot: 2 }),
      nodeId: h1?.id ?? "",
      createdAtMs: 9,
      status: status("failed", "bbbb1111"),
    },
    {
      ...aTask(web, { slot: 2 }),
      nodeId: h2?.id ?? "",
      createdAtMs: 3,
      status: status("running", "bbbb2222"),
    },
    { ...aTask(web, { slot: 3 }), status: status("pending") },
    { ...aTask(agent, { slot: 0 }), nodeId: h2?.id ?? "", status: status("running", "cccc1111") },
  ].map((task, index) => ({ ...task, id: `task${index}`, desiredState: "running" as const }));
  // Reverse the tasks to check that hints do not depend on their stored order.
  const view = aState({ nodes, services: [web, agent], tasks: tasks.toReversed() }).view;
  const idOf = (ref: string) => {
    const finding = findByName(view, ref);
    return finding && "found" in finding ? finding.found.containerId : finding?.hint;
  };

  test("finds the slot's running task, or the named task", () => {
    expect(idOf("web.1")).toBe("aaaa1111");
    expect(idOf("web.2")).toBe("bbbb2222");
    expect(idOf("web.2.task1")).toBe("bbbb1111");
    expect(idOf("agent.host-h2")).toBe("cccc1111");
  });

  test("finds the last container that ran while its replacement waits for the restart delay", () => {
    const inSlot = (states: TaskState[]) => {
      const history = states.map((state, index) => ({
        ...aTask(web, { id: `task${index}`, nodeId: "h1", createdAtMs: index }),
        status: { state, atMs: index, message: "", container: container(`c${index}`) },
      }));
      return findByName(aState({ nodes, services: [web], tasks: history }).view, "web.1");
    };
    expect(inSlot(["failed", "failed", "ready"])).toMatchObject({ found: { containerId: "c1" } });
    expect(inSlot(["failed", "starting"])).toMatchObject({ found: { containerId: "c1" } });
    expect(inSlot(["ready"])).toMatchObject({ found: { containerId: "c0" } });
  });

  test("explains why there is no container", () => {
    expect(idOf("web")).toBe("this is a service with the tasks web.1, web.2, web.3");
    expect(idOf("web.3")).toContain("no container yet; its state is pending");
    expect(idOf("web.9")).toBe("service web has no task 9");
    expect(idOf("task0")).toBe("this is a task ID; use web.1 instead");
    expect(idOf("nothing")).toBeUndefined();
  });

  test("finds a container by a unique ID prefix", () => {
    expect(findById(view, "cccc")).toMatchObject({
      found: { name: "agent.host-h2", nodeName: "host-h2" },
    });
    expect(findById(view, "bbbb")).toMatchObject({ hint: expect.stringContaining("several") });
    expect(findById(view, "dddd")).toBeUndefined();
  });
});
