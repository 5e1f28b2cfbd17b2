import { expect, test } from "bun:test";
import { portsSeen } from "../../../../agent/runtime/reconciler/listening.ts";
import { createPortWatch } from "../../../../agent/runtime/reconciler/port-watch.ts";
import type { PortSeen } from "../../../../core/objects/task.ts";
import { aContainer, aTask } from "./wanted.ts";

test("a route's port that closes later counts as closed, unless that is brief", () => {
  const task = {
    ...aTask("t1"),
    routeTargets: [
      { host: "a.test", path: "/", port: 80, protocol: "http" as const, tls: "off" as const },
    ],
  };
  const containers = new Map([[task.id, aContainer({ startedAtMs: 0 })]]);
  let [nowMs, open] = [0, ["80/tcp"]];
  let seen: PortSeen[] | undefined;
  const watch = createPortWatch(() => open);
  /** Returns the states that the port has been reported in. */
  const run = (seconds: number, ports: string[]) => {
    const states = new Set<boolean | undefined>();
    open = ports;
    for (const endMs = nowMs + seconds * 1_000; nowMs < endMs; ) {
      const status = {
        ...task.status,
        state: "running" as const,
        ...(seen && { portsSeen: seen }),
      };
      const polled = watch.poll(
        containers,
        new Map([[task.id, { ...task, status }]]),
        new Map(),
        nowMs,
      );
      seen = portsSeen(task, polled.containers.get(task.id) ?? expect.unreachable(), nowMs, seen);
      states.add(seen?.[0]?.isOpen);
      nowMs = polled.wakeAtMs ?? expect.unreachable();
    }
    return [...states];
  };
  expect([run(600, ["80/tcp"]), run(8, []), run(20, ["80/tcp"])]).toEqual([[true], [true], [true]]);
  expect([run(30, []), run(5, ["80/tcp"])]).toEqual([[true, false], [true]]);
});
