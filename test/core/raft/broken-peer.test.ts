/** Tests that arbitrary messages from a faulty or malicious manager cannot crash the other members. */
import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { decodeFrame, encodeFrame } from "../../../core/raft/codec.ts";
import { configurationOf, encodeConfiguration } from "../../../core/raft/configuration.ts";
import { createHost, hasWork, pushInput, runIteration } from "../../../core/raft/host.ts";
import type { Entry, Message } from "../../../core/raft/messages.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { createDisk } from "../../sim/disk.ts";

/** Keep numbers small, so that they often match the receiver's terms and indexes. */
const number = fc.nat(7);
const isYes = fc.boolean();
const members = (ids: string) =>
  configurationOf(
    ids
      .split("")
      .map((nodeId) => ({ nodeId, addr: `${nodeId}:1`, isLearner: false, addedAtIndex: 1 })),
  );
const configuration = fc.constantFrom("", "a", "ab", "abc", "bc", "bcd").map(members);
const entry = fc.oneof(
  fc.record({ term: number, type: fc.constant("normal" as const), data: fc.uint8Array() }),
  fc.record({
    term: number,
    type: fc.constant("configuration" as const),
    data: configuration.map(encodeConfiguration),
  }),
);
const of = <T extends Message["type"]>(type: T) => ({ type: fc.constant(type), term: number });
const message: fc.Arbitrary<Message> = fc.oneof(
  fc.record({ ...of("pre-vote"), lastIndex: number, lastTerm: number }),
  fc.record({ ...of("pre-vote-response"), isGranted: isYes }),
  fc.record({ ...of("vote"), lastIndex: number, lastTerm: number, isForced: isYes }),
  fc.record({ ...of("vote-response"), isGranted: isYes }),
  fc
    .record({
      ...of("append"),
      epoch: number,
      previousIndex: number,
      previousTerm: number,
      commitIndex: number,
      parts: fc.array(entry, { maxLength: 4 }),
    })
    .map(({ parts, ...rest }) => ({
      ...rest,
      entries: parts.map((part, at): Entry => ({ index: rest.previousIndex + 1 + at, ...part })),
    })),
  fc.record({ ...of("append-response"), epoch: number, index: number }),
  fc.record({
    ...of("append-reject"),
    epoch: number,
    previousIndex: number,
    hintIndex: number,
    hintTerm: number,
  }),
  fc.record({
    ...of("heartbeat"),
    epoch: number,
    commitIndex: number,
    readId: number,
    removedAtIndex: number,
  }),
  fc.record({ ...of("heartbeat-response"), epoch: number, commitIndex: number, readId: number }),
  fc.record({
    ...of("snapshot-piece"),
    epoch: number,
    snapshot: fc.record({
      index: number,
      term: number,
      configuration,
      pieceCount: fc.nat(2),
      sizeBytes: fc.nat(2),
    }),
    piece: fc.nat(2),
    data: fc.uint8Array({ maxLength: 2 }),
  }),
  fc.record({ ...of("snapshot-ack"), epoch: number, snapshotIndex: number, nextPiece: number }),
  fc.record(of("timeout-now")),
  fc.record({ ...of("read-index"), readId: number }),
  fc.record({ ...of("read-index-response"), readId: number, index: number }),
);
const step = fc.oneof(
  { weight: 6, arbitrary: fc.tuple(fc.constantFrom("b", "c"), message) },
  { weight: 1, arbitrary: fc.constantFrom("tick", "propose", "add", "read") },
);

/** Starts member `a` of three, with a simulated disk and a state machine that accepts every entry. */
function member() {
  const disk = createDisk();
  disk.persist({
    hardState: { term: 1, votedFor: undefined, commitIndex: 1, joinedIndex: 1 },
    isLogCleared: false,
    entries: [
      { index: 1, term: 1, type: "configuration", data: encodeConfiguration(members("abc")) },
    ],
  });
  const nothing = () => undefined;
  return createHost(
    { nodeId: "a", electionTicks: 3, heartbeatTicks: 1, random: seededRandom(1) },
    disk.read(),
    {
      storage: disk,
      send: nothing,
      state: { apply: nothing, restore: nothing, leadership: nothing, takeSnapshot: nothing },
      respond: nothing,
      statusChanged: nothing,
      removed: nothing,
      rejected: nothing,
    },
    1,
  );
}

test("a member survives any sequence of messages from a peer", async () => {
  const roles = new Set<string>();
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 60 }), (steps) => {
      const host = member();
      for (const [at, what] of steps.entries()) {
        if (typeof what !== "string") {
          const frame = encodeFrame([what[1]]);
          pushInput(host, { type: "peer-frame", from: what[0], frame });
        } else if (what === "tick") {
          for (let count = 0; count < 5; count++) pushInput(host, { type: "tick" });
        } else if (what === "propose") {
          pushInput(host, { type: "proposal", data: new Uint8Array(1) });
        } else if (what === "read") {
          pushInput(host, { type: "read-index", requestId: at });
        } else {
          const change = { type: "add-learner", nodeId: "d", addr: "d:1" } as const;
          pushInput(host, { type: "conf-change", requestId: at, change });
        }
        for (let turns = 0; turns < 10 && hasWork(host); turns++) runIteration(host);
        roles.add(host.raft.role);
      }
    }),
    { numRuns: 3_000 },
  );
  expect(roles.size).toBeGreaterThan(2);
});

test("a configuration that lists a member twice is rejected", () => {
  const twice = new TextEncoder().encode('[["b","b:1",false,1],["b","b:2",false,1]]');
  const frame = encodeFrame([
    {
      type: "append",
      term: 1,
      epoch: 1,
      previousIndex: 1,
      previousTerm: 1,
      commitIndex: 1,
      entries: [{ index: 2, term: 1, type: "configuration", data: twice }],
    },
  ]);
  expect(decodeFrame(frame)).toEqual({ messages: [], damagedCount: 1 });
});
