/** Tests when the consensus loop batches work, with three members and a network that the test controls. */
import { expect, test } from "bun:test";
import { configurationOf, encodeConfiguration } from "../../../core/raft/configuration.ts";
import { startConsensusLoop } from "../../../core/raft/loop.ts";
import { packEntries } from "../../../core/threads/packed-entries.ts";
import type { ConsensusOutput } from "../../../core/threads/protocol.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { createDisk } from "../../sim/disk.ts";
import { manualTime } from "../manual-time.ts";

const IDS = ["a", "b", "c"];

function startCluster() {
  const time = manualTime();
  const inFlight: (() => void)[] = [];
  const members = IDS.map((nodeId) => ({
    nodeId,
    addr: nodeId,
    isLearner: false,
    addedAtIndex: 1,
  }));
  const startMember = (nodeId: string, seed: number) => {
    const disk = createDisk();
    const data = encodeConfiguration(configurationOf(members));
    disk.persist({
      hardState: { term: 1, votedFor: undefined, commitIndex: 1, joinedIndex: 1 },
      isLogCleared: false,
      entries: [{ index: 1, term: 1, type: "configuration", data }],
    });
    const applied: number[][] = [];
    const outputs: ConsensusOutput[] = [];
    const loop = startConsensusLoop({
      options: { nodeId, electionTicks: 10, heartbeatTicks: 1, random: seededRandom(seed) },
      stored: disk.read(),
      appliedIndex: 1,
      storage: disk,
      send: (to, frame) => {
        inFlight.push(() =>
          all[IDS.indexOf(to)]?.loop.push({ type: "peer-frame", from: nodeId, frame }),
        );
      },
      toMain: (output) => outputs.push(output),
      toState: (message) => {
        const values =
          message.type === "apply" ? message.entries.flatMap((entry) => [...entry.data]) : [];
        if (values.length > 0) applied.push(values);
      },
      soon: (run) => void time.after(0, run),
      after: time.after,
    });
    const append = (value: number, term = loop.host.raft.term) => {
      const packed = packEntries([{ index: value, term, data: Uint8Array.of(value) }]);
      void loop.fromMain({ type: "append", packed });
      time.advance(0);
    };
    return { loop, disk, applied, outputs, append };
  };
  const all: ReturnType<typeof startMember>[] = IDS.map(startMember);
  /** Delivers messages until none is left, without letting time pass. */
  const settle = () => {
    for (time.advance(0); inFlight.length > 0; time.advance(0)) {
      for (const deliver of inFlight.splice(0)) deliver();
    }
  };
  const findLeader = () => all.find(({ loop }) => loop.host.raft.role === "leader");
  for (let tick = 0; tick < 100 && !findLeader(); tick++) {
    for (const { loop } of all) loop.push({ type: "tick" });
    settle();
  }
  for (let round = 0; round < 2; round++) {
    time.advance(100);
    settle();
  }
  const leader = findLeader();
  const follower = all.find((member) => member !== leader);
  if (!leader || !follower) throw new Error("No leader was elected");
  return { time, settle, leader, follower };
}

test("proposals that arrive while an entry is being committed share one fsync", () => {
  const { settle, leader } = startCluster();
  const before = leader.disk.persistCount;
  for (const value of [1, 2, 3, 4]) leader.append(value);
  expect(leader.disk.persistCount - before).toBe(1);
  settle();
  expect(leader.disk.persistCount - before).toBe(2);
  expect(leader.applied).toEqual([[1], [2, 3, 4]]);
});

test("on a slow link, a proposal waits only briefly for earlier entries", () => {
  const { time, leader } = startCluster();
  const before = leader.disk.persistCount;
  for (const value of [1, 2]) leader.append(value);
  time.advance(5);
  expect(leader.disk.persistCount - before).toBe(2);
});

test("a follower applies the leader's writes in a batch, without a tick", () => {
  const { time, settle, leader, follower } = startCluster();
  for (const value of [1, 2, 3]) {
    leader.append(value);
    settle();
  }
  expect(follower.applied).toEqual([]);
  for (let elapsedMs = 0; elapsedMs < 100; elapsedMs += 10) {
    time.advance(10);
    settle();
  }
  expect(follower.applied.flat()).toEqual([1, 2, 3]);
  expect(follower.applied.length).toBeLessThan(3);
});

test("a follower's write and a follower's read wait for no timer", () => {
  const { settle, leader, follower } = startCluster();
  leader.append(1);
  settle();
  void follower.loop.fromMain({ type: "read-index" });
  settle();
  void follower.loop.fromMain({ type: "awaited", isAwaited: true });
  expect(follower.applied.flat()).toEqual([1]);
  void leader.loop.fromMain({ type: "propose", data: Uint8Array.of(2) });
  settle();
  expect(follower.applied.flat()).toEqual([1, 2]);
});

test("a rejected proposal is reported with its ticket, and a committed proposal is not", () => {
  const { settle, leader, follower } = startCluster();
  leader.append(1);
  leader.append(2, 1);
  follower.append(3);
  settle();
  const failures = [leader, follower].flatMap(({ outputs }) =>
    outputs.flatMap((output) =>
      output.type === "append-failed" ? [`${output.ticket} ${output.error.code}`] : [],
    ),
  );
  expect(failures).toEqual(["2 not-leader", "3 not-leader"]);
});
