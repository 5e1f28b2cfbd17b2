/** A pass replans until no report is left, and ends the agent if that takes too many rounds. */
import { expect, test } from "bun:test";
import * as fc from "fast-check";
import type { TaskRecord } from "../../../../agent/runtime/reconciler/local-store.ts";
import type { ObservedContainer } from "../../../../agent/runtime/reconciler/observed.ts";
import { stepTask } from "../../../../agent/runtime/reconciler/task-step.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { IS_FULL } from "../../../fixtures/full.ts";
import { aContainer, aTask } from "./wanted.ts";

const NOW_MS = 1_000_000;
const ROUNDS_MAX = 5;
const PORT = { Protocol: "tcp", TargetPort: 80, PublishedPort: 80, PublishMode: "host" } as const;

/** Returns the record once it needs no further report. */
function settle(task: Task, first: TaskRecord, container: ObservedContainer): TaskRecord {
  const networks = { wantedDockerNetworks: ["net"], missingDockerNetworks: [] };
  let record = first;
  for (let round = 0; round < ROUNDS_MAX; round++) {
    const { step } = stepTask(task.id, { task, record, container, nowMs: NOW_MS, ...networks });
    if (step?.type !== "report") return record;
    ({ record } = step);
  }
  throw new Error(`The status does not settle: ${JSON.stringify(record.status)}`);
}

const recordIn = (state: "starting" | "running"): TaskRecord => ({
  status: { state, atMs: 0, message: state },
});
const running = (more: Partial<ObservedContainer>) =>
  aContainer({ startedAtMs: 0, openPorts: [], dockerNetworks: ["net"], ...more });

test.each<[string, Partial<ObservedContainer>, Partial<ObservedContainer>]>([
  ["is restarted, and has never listened", {}, { pid: 7, startedAtMs: NOW_MS }],
  ["loses its network", { openPorts: ["80/tcp"] }, { dockerNetworks: [] }],
  ["loses its host ports", { hostPorts: [PORT] }, {}],
])("the status settles if a container %s", (_name, before, after) => {
  const task = aTask("t1");
  const record = settle(task, recordIn("running"), running(before));
  expect(settle(task, record, running(after)).status.state).toBe("running");
});

const some = <T>(...values: T[]) => fc.constantFrom(...values);
const tasks = fc
  .record(
    {
      ports: some([], [PORT]),
      serviceLabels: fc
        .subarray([
          [STACK_LABEL, "s"],
          ["shoal.ingress.host", "a.test"],
        ] as const)
        .map((entries) => Object.fromEntries(entries)),
      portsSeenBefore: some([{ port: "80/tcp", isOpen: true }], [{ port: "any", isOpen: false }]),
      mustListen: some(true as const),
      probeId: some("p1", "p2"),
    },
    { requiredKeys: [] },
  )
  .map((set) => aTask("t1", set));
const containers = fc
  .record(
    {
      pid: some(1, 2),
      state: some("running" as const, "running" as const, "exited" as const),
      startedAtMs: some(0, NOW_MS),
      isPaused: some(true as const),
      health: some("starting" as const, "healthy" as const),
      hostname: some("a", "b"),
      dockerNetworks: some([], ["net"], ["bridge"]),
      hostPorts: some([], [PORT]),
      openPorts: fc.subarray(["80/tcp", "81/tcp", "80/loopback", "53/udp"]),
      listensOn: fc.subarray([80, 81]),
      udpPorts: fc.subarray([53]),
      hasUnknownPorts: some(true as const),
      lostPorts: fc.subarray(["80/tcp", "any"]),
      checkedFor: some("p1", "p2"),
      answers: fc
        .record(
          {
            isPassed: fc.boolean(),
            isNew: fc.boolean(),
            fault: fc.record({ status: some(undefined, 502), forMs: some(0, NOW_MS) }),
          },
          { requiredKeys: ["isPassed"] },
        )
        .map((answer) => ({ "80/http": answer })),
    },
    { requiredKeys: [] },
  )
  .map(running);

test("the status settles after any change of the container or the task", async () => {
  const changes = fc.array(fc.tuple(tasks, containers), { minLength: 2, maxLength: 4 });
  await fc.assert(
    fc.property(some("starting" as const, "running" as const), changes, (state, all) => {
      let record = recordIn(state);
      for (const [task, container] of all) {
        record = settle(task, record, container);
        expect(settle(task, record, container)).toBe(record);
      }
    }),
    { numRuns: IS_FULL ? 100_000 : 2_000 },
  );
});
