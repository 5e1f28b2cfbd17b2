import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { pino } from "pino";
import { createRaftMember, type RaftMemberDeps } from "../../../agent/manager/raft-member.ts";
import { ClusterError } from "../../../core/errors.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { advance, runController } from "./run-controller.ts";

beforeEach(() => void jest.useFakeTimers());
afterEach(() => void jest.useRealTimers());

type Parts = Parameters<ReturnType<typeof createRaftMember>["keep"]>[0];

/** Builds only the dependencies that a manager needs up to fetching its keys. */
const portsOf = (learn: () => Promise<void>) =>
  ({ keys: { fetchKeys: learn }, log: pino({ level: "silent" }) }) as unknown as RaftMemberDeps;

/** Runs the member's controller for some seconds. */
async function keep(member: ReturnType<typeof createRaftMember>, isCurrent?: () => boolean) {
  const runner = runController(member.controller, {
    status: () => ({ term: 1, isLeader: false, commitIndex: 1, appliedIndex: 1, members: [] }),
    readLocal: (read) => read(createMemoryRows()),
  });
  await advance(10);
  if (isCurrent) member.keep({} as Parts, isCurrent);
  await advance(2_000);
  runner.stop();
}

test("the controller does nothing until the node has finished entering the cluster", async () => {
  const fetchKeys = jest.fn(async () => {});
  await keep(createRaftMember(portsOf(fetchKeys)));
  expect(fetchKeys).not.toHaveBeenCalled();
});

test("a node that leaves while fetching keys ignores the resulting errors", async () => {
  let isCurrent = true;
  const member = createRaftMember(
    portsOf(async () => {
      isCurrent = false;
      throw new TypeError("what it asked with is gone");
    }),
  );
  await keep(member, () => isCurrent);
  expect(isCurrent).toBe(false);
});

test("a manager that cannot get its keys tries again", async () => {
  let triedCount = 0;
  const member = createRaftMember(
    portsOf(async () => {
      triedCount += 1;
      throw new ClusterError("unavailable", "The connection is closed");
    }),
  );
  await keep(member, () => triedCount < 2);
  expect(triedCount).toBe(2);
});
