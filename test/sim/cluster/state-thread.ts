/** Connects the real state loop (core/leader/state-loop.ts) to the simulator's threads, clocks and store. */
import { assert } from "../../../core/assert.ts";
import { PLANNERS } from "../../../core/leader/planners.ts";
import { type StateLoop, startStateLoop } from "../../../core/leader/state-loop.ts";
import type { LeaderTime } from "../../../core/leader/worker-leader.ts";
import type { Random } from "../../../core/random.ts";
import { FIRST_LEVEL, nodeLevel } from "../../../core/store/levels.ts";
import type { MemoryRows } from "../../../core/store/memory-rows.ts";
import type {
  ConsensusToState,
  StateResponse,
  StateInput,
  StateOutput,
  StateToConsensus,
} from "../../../core/threads/protocol.ts";
import { checkedAgainstScratch } from "../../fixtures/checked-planners.ts";
import type { CrashPoints } from "./crash-points.ts";
import type { ClusterFaults } from "./faults.ts";
import { openSimStateStore, type StateFile, type StateObserver } from "./state-store.ts";
import { createThread, type ThreadChannel, type Thread } from "./threads.ts";
import type { Process, VirtualTime } from "./virtual-time.ts";

export type StateThread = {
  thread: Thread<StateOutput>;
  fromConsensus(message: ConsensusToState): void;
  rows: MemoryRows;
  /** The persisted rows, which the main thread reads. They may lag behind `rows`. */
  fileRows: MemoryRows;
  /** Saves the persisted rows in the `StateFile` when the process exits. */
  closeFile(): void;
};

/** Uses the globals, which virtual-time.ts replaces with the simulated process's clocks and timers. */
const VIRTUAL_TIME: LeaderTime = {
  wallMs: () => Date.now(),
  monotonicMs: () => performance.now(),
  after: (delayMs, run) => {
    const timer = setTimeout(run, delayMs);
    return () => clearTimeout(timer);
  },
};

export function startStateThread(options: {
  time: VirtualTime;
  process: Process;
  random: Random;
  /** The feature level of the simulated binary. */
  ownLevel: number;
  faults: ClusterFaults;
  file: StateFile;
  crashes: CrashPoints;
  observer: StateObserver;
  toConsensus: ThreadChannel<StateToConsensus>;
}): StateThread {
  const { time, process, random, ownLevel, faults, file, crashes, observer, toConsensus } = options;
  // The first release has no feature levels: it accepts any cluster level, and does not record the levels of nodes.
  const isFirstRelease = ownLevel === FIRST_LEVEL;
  const levelMax = isFirstRelease ? Number.POSITIVE_INFINITY : ownLevel;
  const store = openSimStateStore({ file, levelMax, crashes, observer });
  let loop: StateLoop | undefined;
  const started = () => {
    assert(loop, "The state thread received a message before init");
    return loop;
  };

  const init = (): StateResponse => {
    loop = startStateLoop({
      store,
      levelMax,
      planners: checkedAgainstScratch(PLANNERS),
      random,
      time: VIRTUAL_TIME,
      toMain: (output) => {
        thread.notify(output);
        if (output.type === "applied") crashes.pass("after-state-commit");
      },
      toConsensus,
      exit: () => thread.exit(),
      onLeadershipChange: (isLeader) => observer.leads(isLeader),
    });
    return { type: "ready", appliedIndex: store.appliedIndex };
  };

  const thread: Thread<StateOutput> = createThread<StateInput, StateResponse, StateOutput>(
    { time, process, random, delayMsMax: () => faults.threadDelayMsMax },
    (input) => {
      if (input.type === "init") return init();
      if (input.type !== "session-open" || !isFirstRelease) return started().fromMain(input);
      const node = store.rows.node(input.nodeId);
      return started().fromMain(node ? { ...input, level: nodeLevel(node) } : input);
    },
  );
  const { rows, fileRows, closeFile } = store;
  const fromConsensus = (message: ConsensusToState) => started().fromConsensus(message);
  return { thread, fromConsensus, rows, fileRows, closeFile };
}
