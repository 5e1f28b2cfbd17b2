/**
 * A virtual-time stand-in for the consensus thread (core/raft/worker.ts). It runs the real Raft code and host loop over
 * a fake disk. An fsync delays the next turn, and the process can crash between any two steps of a turn.
 */
import { assert } from "../../../core/assert.ts";
import type { RaftIndex } from "../../../core/ids.ts";
import type {
  ConsensusResponse,
  ConsensusInput,
  ConsensusOutput,
  ConsensusToState,
  StateToConsensus,
} from "../../../core/threads/protocol.ts";
import type { Host } from "../../../core/raft/host.ts";
import { type ConsensusLoop, startConsensusLoop } from "../../../core/raft/loop.ts";
import { raftStatus } from "../../../core/raft/raft.ts";
import type { Random } from "../../../core/random.ts";
import { seededRandom } from "../../fixtures/random.ts";
import type { Disk } from "../disk.ts";
import type { ClusterFaults } from "./faults.ts";
import type { CrashPoints } from "./crash-points.ts";
import { createThread, type ThreadChannel, type Thread } from "./threads.ts";
import type { Process, VirtualTime } from "./virtual-time.ts";

export type ConsensusThread = {
  thread: Thread<ConsensusOutput>;
  /** Receives a message from the state thread. */
  fromState(message: StateToConsensus): void;
  host(): Host | undefined;
};

export function startConsensusThread(options: {
  time: VirtualTime;
  process: Process;
  random: Random;
  faults: ClusterFaults;
  disk: Disk;
  crashes: CrashPoints;
  toState: ThreadChannel<ConsensusToState>;
}): ConsensusThread {
  const { time, process, random, faults, disk, crashes, toState } = options;
  let init: Extract<ConsensusInput, { type: "init" }> | undefined;
  let loop: ConsensusLoop | undefined;
  let appliedIndex: RaftIndex | undefined;
  let onReady: (() => void) | undefined;
  let busyUntilMs = 0;
  let turnMs = 0;
  let lastTickMs = 0;

  const open = () => {
    if (!init || appliedIndex === undefined || loop) return;
    loop = startConsensusLoop({
      options: {
        nodeId: init.nodeId,
        electionTicks: init.electionTicks,
        heartbeatTicks: 1,
        random: seededRandom(Math.floor(random.next() * 0x1_0000_0000)),
        snapshotEntries: faults.snapshotEntries,
        tailEntries: faults.tailEntries,
        snapshotPieceBytes: 4_000,
      },
      stored: disk.read(),
      appliedIndex,
      storage: {
        persist: (batch) => {
          crashes.pass("before-persist");
          disk.persist(batch);
          turnMs += random.next() * faults.fsyncMsMax;
          busyUntilMs = time.world.nowMs + turnMs;
          crashes.pass("after-persist");
        },
        stageSnapshotPiece: (index, piece, data) => disk.stageSnapshotPiece(index, piece, data),
        readSnapshotPiece: (index, piece) => disk.readSnapshotPiece(index, piece),
      },
      send: (to, data) => {
        if (random.next() < 0.5) crashes.pass("amid-sends");
        thread.notify({ type: "send", to, data });
      },
      toMain: (output) => thread.notify(output),
      toState: (message) => {
        if (message.type === "apply") crashes.pass("before-apply");
        toState(message);
      },
      soon: (run) => {
        time.post(process, Math.max(0.01, busyUntilMs - time.world.nowMs), () => {
          turnMs = 0;
          run();
        });
      },
      after: (delayMs, run) => {
        const timer = setTimeout(run, delayMs);
        return () => clearTimeout(timer);
      },
    });
    lastTickMs = time.monotonicMs(process);
    setTimeout(tick, init.tickMs);
    onReady?.();
  };

  const tick = () => {
    const tickMs = init?.tickMs ?? 100;
    const nowMs = time.monotonicMs(process);
    const lateMs = ((init?.electionTicks ?? 10) * tickMs) / 2;
    const isLate = nowMs - lastTickMs - tickMs > lateMs;
    lastTickMs = nowMs;
    loop?.push(isLate ? { type: "tick", isLate } : { type: "tick" });
    setTimeout(tick, tickMs);
  };

  const handle = (
    input: ConsensusInput,
  ): Promise<ConsensusResponse> | ConsensusResponse | undefined => {
    if (input.type === "init") {
      init = input;
      return new Promise((resolve) => {
        onReady = () => {
          assert(loop, "Opened");
          resolve({ type: "ready", status: raftStatus(loop.host.raft) });
        };
        open();
      });
    }
    if (input.type === "stop") {
      loop?.stop();
      loop = undefined;
      thread.exit();
      return { type: "done" };
    }
    // Keep the simulator's small thresholds, so that logs are compacted often.
    if (input.type === "set-compaction") return undefined;
    // Simulated managers have no direct Raft connections; the main thread sends all messages.
    if (input.type === "lines" || input.type === "accept" || input.type === "disconnect")
      return undefined;
    return loop?.fromMain(input);
  };

  const thread: Thread<ConsensusOutput> = createThread<
    ConsensusInput,
    ConsensusResponse,
    ConsensusOutput
  >({ time, process, random, delayMsMax: () => faults.threadDelayMsMax }, handle);

  return {
    thread,
    host: () => loop?.host,
    fromState: (message) => {
      if (message.type !== "opened") {
        loop?.fromState(message);
        return;
      }
      ({ appliedIndex } = message);
      open();
    },
  };
}
