import { describe, expect, test } from "bun:test";
import { createLeaderWatch } from "../../../agent/manager/leader-watch.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";

const status = (leaderId?: string): RaftStatus => ({
  term: 3,
  ...(leaderId === undefined ? {} : { leaderId }),
  isLeader: leaderId === "n1",
  commitIndex: 9,
  appliedIndex: 9,
  members: [1, 2, 3].map((i) => ({
    nodeId: `n${i}`,
    addr: `192.0.2.${i}:2377`,
    isLearner: false,
  })),
});

function watch() {
  const clock = { nowMs: 1_000 };
  const made = createLeaderWatch({
    nodeId: "n1",
    nameOf: (id) => (id === "n3" ? "host3" : undefined),
    nowMs: () => clock.nowMs,
  });
  return { clock, made };
}

describe("leader watch", () => {
  test("counts from startup, stops when there is a leader and restarts when it is lost", () => {
    const { clock, made } = watch();
    clock.nowMs += 500;
    expect(made.lostMs()).toBe(500);
    made.observe(status());
    clock.nowMs += 500;
    expect(made.lostMs()).toBe(1_000);
    made.observe(status("n2"));
    clock.nowMs += 500;
    expect(made.lostMs()).toBeUndefined();
    made.observe(status());
    clock.nowMs += 70;
    made.observe(status());
    expect(made.lostMs()).toBe(70);
  });

  test("names the unreachable managers and the quorum size", () => {
    const { clock, made } = watch();
    made.observe(status());
    made.recordMessage("n2");
    expect(made.error().message).toContain(
      "2 of 3 are needed, 2 reachable; missing: host3 (n3) at 192.0.2.3:2377, not seen since this agent started. Start them again",
    );
    clock.nowMs += 12_000;
    const { message, code } = made.error();
    expect(code).toBe("no-quorum");
    expect(message).toStartWith("The swarm does not have a leader.");
    expect(message).toContain(
      "1 reachable; missing: n2 at 192.0.2.2:2377, last seen 12 s ago; host3",
    );
    expect(message).toContain("docker swarm init --force-new-cluster");
  });

  test("tracks only current Raft members", () => {
    const { made } = watch();
    made.recordMessage("stranger");
    made.observe(status());
    made.recordMessage("n2");
    expect([
      made.isReachable("n1"),
      made.isReachable("n2"),
      made.isReachable("n3"),
      made.isReachable("stranger"),
    ]).toEqual([true, true, false, false]);
    const { members, ...rest } = status();
    made.observe({ ...rest, members: members.slice(0, 1) });
    made.observe(status());
    expect(made.isReachable("n2")).toBe(false);
  });
});
