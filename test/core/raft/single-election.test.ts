/** Tests that the death of a leader causes one election, even if the other managers are slow to read their messages. */
import { expect, test } from "bun:test";
import { configurationOf, encodeConfiguration } from "../../../core/raft/configuration.ts";
import type { Message } from "../../../core/raft/messages.ts";
import { createRaft, type Raft, step, takeReady } from "../../../core/raft/raft.ts";
import { seededRandom } from "../../fixtures/random.ts";

const TICK_MS = 100;
const STEP_MS = 10;
const RUN_MS = 10_000;
const DEAD_LEADER = "z";
const SEEDS = Array.from({ length: 100 }, (_, seed) => seed);

/** Returns a follower whose connection to the leader of term 1 has just broken. */
function follower(nodeId: string, voters: readonly string[], seed: number): Raft {
  const members = voters.map((id) => ({ nodeId: id, addr: id, isLearner: false, addedAtIndex: 1 }));
  const data = encodeConfiguration(configurationOf(members));
  const raft = createRaft(
    { nodeId, electionTicks: 10, heartbeatTicks: 1, random: seededRandom(seed) },
    {
      hardState: { term: 1, votedFor: undefined, commitIndex: 1, joinedIndex: 1 },
      base: { index: 0, term: 0, configuration: configurationOf([]) },
      entries: [{ index: 1, term: 1, type: "configuration", data }],
      snapshot: undefined,
    },
    1,
  );
  const beat = { term: 1, epoch: 1, commitIndex: 1, readId: 0, removedAtIndex: 0 };
  step(raft, { type: "message", from: DEAD_LEADER, message: { type: "heartbeat", ...beat } });
  step(raft, { type: "peer-unreachable", nodeId: DEAD_LEADER });
  return raft;
}

/** Runs the survivors, whose clocks tick out of phase, and returns the number of terms that began. */
function countElections(options: {
  managerCount: number;
  survivors: string[];
  delayMs: number;
  seed: number;
  isCut?(from: string, to: string): boolean;
}): number {
  const { survivors, delayMs, seed, isCut } = options;
  const random = seededRandom(seed);
  const voters = [...survivors, DEAD_LEADER, "y"].slice(0, options.managerCount);
  const members = survivors.map((nodeId) => ({
    raft: follower(nodeId, voters, Math.floor(random.next() * 2 ** 31)),
    phaseMs: STEP_MS * Math.floor((random.next() * TICK_MS) / STEP_MS),
    inbox: [] as { atMs: number; from: string; message: Message }[],
  }));
  for (let nowMs = 0; nowMs < RUN_MS; nowMs += STEP_MS) {
    for (const { raft, phaseMs, inbox } of members) {
      const dueCount = inbox.filter(({ atMs }) => atMs <= nowMs).length;
      for (const { from, message } of inbox.splice(0, dueCount))
        step(raft, { type: "message", from, message });
      if (nowMs % TICK_MS === phaseMs) step(raft, { type: "tick" });
      for (let ready = takeReady(raft); ready; ready = takeReady(raft)) {
        if (ready.persist) step(raft, { type: "persisted" });
        for (const { to, message } of [...ready.messagesBefore, ...ready.messagesAfter]) {
          if (isCut?.(raft.nodeId, to)) continue;
          const receiver = members.find((member) => member.raft.nodeId === to);
          receiver?.inbox.push({ atMs: nowMs + delayMs, from: raft.nodeId, message });
        }
      }
    }
  }
  expect(members.filter(({ raft }) => raft.role === "leader")).toHaveLength(1);
  return Math.max(...members.map(({ raft }) => raft.term)) - 1;
}

test.each([
  [3, 10],
  [3, 50],
  [3, 200],
  [3, 400],
  [5, 10],
  [5, 200],
])("%d managers hold one election if messages take %d ms", (managerCount, delayMs) => {
  const survivors = ["a", "b", "c", "d"].slice(0, managerCount - 1);
  const repeated = SEEDS.filter(
    (seed) => countElections({ managerCount, survivors, delayMs, seed }) !== 1,
  );
  expect(repeated.length).toBe(0);
});

test("a preferred manager that cannot reach a majority does not keep another from being elected", () => {
  // Only b reaches both of the other survivors, and it needs both of their votes.
  const isCut = (from: string, to: string) => from !== "b" && to !== "b";
  for (const seed of SEEDS) {
    expect(
      countElections({ managerCount: 5, survivors: ["a", "b", "c"], delayMs: 50, seed, isCut }),
    ).toBe(1);
  }
});
