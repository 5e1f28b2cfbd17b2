import { expect, test } from "bun:test";
import { authorizeActions } from "../../../agent/specs/policy/write-policy.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { Task } from "../../../core/objects/task.ts";
import { aService, aState, aTask } from "../../fixtures/cluster.ts";

test("a user who is limited to a stack can suspend its tasks, and change no task otherwise", () => {
  const service = aService("app_db", { replicas: 1, labels: { [STACK_LABEL]: "app" } });
  const task = aTask(service);
  const { view } = aState({ services: [service], tasks: [task] });
  const change = (stack: string, set: Partial<Task>) => () =>
    authorizeActions(view, [{ type: "update", table: "task", id: task.id, set }], {
      name: "bob",
      access: "steer",
      stacks: [stack],
    });
  const suspension = { desiredState: "shutdown", isSuspended: true } as const;
  expect(change("app", suspension)).not.toThrow();
  expect(change("other", suspension)).toThrow("not in your stacks");
  expect(change("app", { ...suspension, nodeId: "n9" })).toThrow("unavailable");
});
