import { expect, test } from "bun:test";
import { pino } from "pino";
import { createRaftMember, type RaftMemberDeps } from "../../../agent/manager/raft-member.ts";
import { ClusterError } from "../../../core/errors.ts";

type Parts = Parameters<ReturnType<typeof createRaftMember>["keep"]>[0];

/** Builds only the dependencies that a manager needs up to fetching its keys. */
const portsOf = (learn: () => Promise<void>) =>
  ({ keys: { fetchKeys: learn }, log: pino({ level: "silent" }) }) as unknown as RaftMemberDeps;

test("a node that leaves while fetching keys ignores the resulting errors", async () => {
  let isCurrent = true;
  const member = createRaftMember(
    portsOf(async () => {
      isCurrent = false;
      throw new TypeError("what it asked with is gone");
    }),
  );
  await member.keep({} as Parts, () => isCurrent);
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
  await member.keep({} as Parts, () => triedCount < 2);
  expect(triedCount).toBe(2);
});
