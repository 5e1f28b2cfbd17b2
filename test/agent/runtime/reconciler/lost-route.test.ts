import { expect, test } from "bun:test";
import { portsSeen } from "../../../../agent/runtime/reconciler/listening.ts";
import { createPortWatch } from "../../../../agent/runtime/reconciler/port-watch.ts";
import type { PortSeen, Task } from "../../../../core/objects/task.ts";
import { aContainer, aTask } from "./wanted.ts";

/** Returns a function that lets time pass, and lists the states in which the first port has been reported. */
function watching(task: Task) {
  const containers = new Map([[task.id, aContainer({ startedAtMs: 0 })]]);
  let [nowMs, open] = [0, ["80/tcp"]];
  let seen: PortSeen[] | undefined;
  const watch = createPortWatch(() => open);
  return (seconds: number, ports: string[]) => {
    const states = new Set<boolean | "lost" | "on demand" | undefined>();
    open = ports;
    for (const endMs = nowMs + seconds * 1_000; nowMs < endMs;) {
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
      const { isOpen, wasOpen, isOnDemand } = seen?.find(({ port }) => port !== "90/tcp") ?? {};
      states.add(isOnDemand ? "on demand" : wasOpen ? "lost" : isOpen);
      nowMs = polled.wakeAtMs ?? (task.routeTargets ? expect.unreachable() : nowMs + 10_000);
    }
    return [...states];
  };
}

const publishing = (...ports: number[]) =>
  aTask("t1", {
    ports: ports.map((TargetPort) => ({
      Protocol: "tcp",
      TargetPort,
      PublishedPort: TargetPort,
      PublishMode: "ingress",
    })),
  });

test("a route's port that closes later counts as closed, unless that is brief", () => {
  const run = watching({
    ...aTask("t1"),
    routeTargets: [{ host: "a.test", path: "/", port: 80, protocol: "http", tls: "off" }],
  });
  expect([run(600, ["80/tcp"]), run(8, []), run(20, ["80/tcp"])]).toEqual([[true], [true], [true]]);
  expect([run(30, []), run(5, ["80/tcp"])]).toEqual([[true, false], [true]]);
});

test.each<[string, Task, string[]]>([
  ["a published port", publishing(80), []],
  ["one of two published ports", publishing(80, 90), ["90/tcp"]],
  ["the port of a backend", aTask("t1"), []],
])("%s that closes later counts as lost, unless that is brief", (_title, task, others) => {
  const run = watching(task);
  const all = ["80/tcp", ...others];
  expect([run(600, all), run(40, others), run(60, all)]).toEqual([[true], [true], [true]]);
  expect([run(100, others), run(600, others)]).toEqual([[true, "lost"], ["lost"]]);
  expect(run(40, all).at(-1)).toBeTrue();
});

test("a port that opens on demand is marked as such", () => {
  const run = watching(publishing(80, 90));
  run(600, ["90/tcp"]);
  run(600, ["80/tcp", "90/tcp"]);
  expect(run(600, ["90/tcp"])).toEqual(["on demand"]);
});
