/**
 * The consensus thread's message loop. It turns messages from the other threads into inputs for host.ts, and decides
 * when an iteration runs. Storage, timers and ports are injected, so worker.ts and the cluster simulator share it.
 *
 * Waking a thread costs more than handling an entry, so this work is batched unless a request waits for it:
 * 1. While earlier entries are being committed, new proposals wait and then share one fsync (group commit).
 * 2. A new commit index travels with the next append instead of in a message of its own.
 * 3. A follower passes committed entries to the state worker in batches.
 */
import { assert, unreachable } from "../assert.ts";
import { type ErrorBody, fromErrorBody } from "../errors.ts";
import type { NodeId, RaftIndex } from "../ids.ts";
import type { Entry } from "../store/action.ts";
import { unpackEntries } from "../threads/packed-entries.ts";
import type {
  ConsensusInput,
  ConsensusOutput,
  ConsensusResponse,
  ConsensusToState,
  StateToConsensus,
} from "../threads/protocol.ts";
import {
  createHost,
  hasWork,
  type Host,
  type HostInput,
  type HostOptions,
  type LogStorage,
  pushInput,
  runIteration,
  type StatePort,
} from "./host.ts";
import { lastIndex } from "./log.ts";
import { NO_BYTES } from "./messages.ts";
import { needsCommitNotice, type RaftResponse, raftStatus, type StoredRaft } from "./raft.ts";

/** The longest that a proposal waits for earlier entries to commit. It bounds the added latency on a slow link. */
const GROUP_COMMIT_MS = 5;
/** How long the leader waits for an append to carry a commit index that no follower is waiting for. */
const COMMIT_NOTICE_MS = 20;
/** A follower holds committed entries for this long, or until it has APPLY_ENTRIES of them. */
const APPLY_DELAY_MS = 40;
const APPLY_ENTRIES = 1_000;

export type ConsensusLoopDeps = {
  options: HostOptions;
  stored: StoredRaft;
  appliedIndex: RaftIndex;
  storage: LogStorage;
  send(to: NodeId, frame: Uint8Array): void;
  toMain(output: ConsensusOutput): void;
  toState(message: ConsensusToState): void;
  /** Calls `run` once the messages that have already arrived are queued, so that they all share one iteration. */
  soon(run: () => void): void;
  /** Calls `run` once after the delay, and returns a function that cancels the call. */
  after(delayMs: number, run: () => void): () => void;
};

/** The inputs that do not concern the thread's files or sockets. */
export type LoopInput = Exclude<
  ConsensusInput,
  { type: "init" | "stop" | "lines" | "accept" | "disconnect" }
>;

export type ConsensusLoop = {
  host: Host;
  push(input: HostInput): void;
  fromMain(input: LoopInput): Promise<ConsensusResponse> | ConsensusResponse | undefined;
  fromState(message: StateToConsensus): void;
  /** Cancels all scheduled work. Call it before closing the storage. */
  stop(): void;
};

type Settle = (response: RaftResponse) => void;

/** Starts the loop over the stored Raft state. The caller supplies the ticks with `push`. */
export function startConsensusLoop(deps: ConsensusLoopDeps): ConsensusLoop {
  const { toMain, toState } = deps;
  const waiters = new Map<number, Settle>();
  let nextRequestId = 1;
  let isAwaited = false;
  /** The index of the last entry that was committed for a request, which may have come from a follower. */
  let requestedIndex = 0;

  const state = batchApplies(deps, () => isAwaited || host.raft.role === "leader");
  const host: Host = createHost(
    deps.options,
    deps.stored,
    {
      storage: deps.storage,
      send: deps.send,
      state,
      respond: (response) => {
        const settle = waiters.get(response.requestId);
        assert(settle, `Request ${response.requestId} already has a response`);
        waiters.delete(response.requestId);
        settle(response);
      },
      statusChanged: (status) => toMain({ type: "status-changed", status }),
      removed: () => toMain({ type: "removed" }),
      rejected: ({ from, fault }) =>
        toMain({ type: "rejected", nodeId: from, ...(fault === undefined ? {} : { fault }) }),
    },
    deps.appliedIndex,
  );
  const { push, stop } = scheduleIterations(deps, host, () => requestedIndex);

  const register = (settle: Settle): number => {
    waiters.set(nextRequestId, settle);
    return nextRequestId++;
  };
  const request = (inputOf: (requestId: number) => HostInput) =>
    new Promise<ConsensusResponse>((resolve, reject) => {
      const settle: Settle = (response) => {
        if (response.type === "committed") requestedIndex = response.index;
        if (response.type === "refused") reject(fromErrorBody(response.refusal));
        else if (response.type === "done") resolve({ type: "done" });
        else resolve({ type: response.type, index: response.index });
      };
      push(inputOf(register(settle)));
    });
  /** Appends a proposal whose sender learns of its success from the state worker. */
  const append = (
    data: Uint8Array,
    term: number | undefined,
    refuse: (error: ErrorBody) => void,
  ) => {
    const requestId = register((response) => {
      if (response.type === "refused") refuse(response.refusal);
    });
    push({ type: "proposal", requestId, data, term });
  };

  const fromMain: ConsensusLoop["fromMain"] = (input) => {
    switch (input.type) {
      case "propose":
        return request((requestId) => ({ ...input, type: "proposal", requestId }));
      case "read-index":
        return request((requestId) => ({ type: "read-index", requestId }));
      case "change-membership":
        return request((requestId) => ({ type: "conf-change", requestId, change: input.change }));
      case "transfer-leadership":
        return request((requestId) => ({ ...input, type: "transfer", requestId }));
      case "status":
        return { type: "status", status: raftStatus(host.raft) };
      case "append":
        for (const { index: ticket, term, data } of unpackEntries(input.packed)) {
          append(data, term, (error) => toMain({ type: "append-failed", ticket, error }));
        }
        break;
      case "awaited":
        ({ isAwaited } = input);
        if (isAwaited) state.flush();
        break;
      case "peer-message":
        push({ type: "peer-frame", from: input.from, frame: input.data });
        break;
      case "set-compaction":
        host.options.snapshotEntries = Math.max(1, input.snapshotEntries);
        host.options.tailEntries = Math.max(0, input.tailEntries);
        break;
      case "peer-unreachable":
      case "named":
      case "lowest-epoch":
        push(input);
        break;
      default:
        unreachable(input);
    }
    return undefined;
  };

  const fromState = (message: StateToConsensus) => {
    switch (message.type) {
      case "opened":
        assert(false, 'The state worker sent the "opened" message twice');
        break;
      case "applied":
        push({ type: "state-applied", index: message.index });
        break;
      case "propose": {
        const { id, data, term } = message;
        append(data, term, (error) => toState({ type: "proposal-refused", id, error }));
        break;
      }
      case "snapshot":
        push({ type: "state-snapshot", index: message.index, data: message.data });
        break;
      default:
        unreachable(message);
    }
  };

  return {
    host,
    push,
    fromMain,
    fromState,
    stop: () => {
      stop();
      state.discard();
    },
  };
}

/** Runs an iteration after each input, apart from proposals that can join a later batch, and sends commit notices. */
function scheduleIterations(deps: ConsensusLoopDeps, host: Host, requestedIndex: () => RaftIndex) {
  const { raft } = host;
  let isScheduled = false;
  let isStopped = false;
  let cancelGroup: (() => void) | undefined;
  let cancelNotice: (() => void) | undefined;

  const iterate = () => {
    isScheduled = false;
    if (isStopped) return;
    cancelGroup?.();
    cancelGroup = undefined;
    runIteration(host);
    planCommitNotice();
    if (hasWork(host)) schedule();
  };
  const schedule = () => {
    if (isScheduled || isStopped) return;
    isScheduled = true;
    deps.soon(iterate);
  };
  const push = (input: HostInput) => {
    pushInput(host, input);
    const isCommitting = raft.role === "leader" && raft.log.commitIndex < lastIndex(raft.log);
    // The followers' acknowledgements start the next iteration.
    if (input.type === "proposal" && isCommitting) {
      cancelGroup ??= deps.after(GROUP_COMMIT_MS, schedule);
    } else schedule();
  };
  const planCommitNotice = () => {
    const { commitIndex } = raft.log;
    const awaitedIndex = Math.max(requestedIndex(), raft.remoteReadIndex);
    if (needsCommitNotice(raft, Math.min(awaitedIndex, commitIndex))) {
      push({ type: "commit-notice" });
    } else if (!cancelNotice && needsCommitNotice(raft, commitIndex)) {
      cancelNotice = deps.after(COMMIT_NOTICE_MS, () => {
        cancelNotice = undefined;
        if (needsCommitNotice(raft, commitIndex)) push({ type: "commit-notice" });
        else planCommitNotice();
      });
    }
  };
  schedule();
  return {
    push,
    stop: () => {
      isStopped = true;
      cancelGroup?.();
      cancelNotice?.();
    },
  };
}

/** Connects Raft to the state worker. Held entries are sent before any other message, so the order never changes. */
function batchApplies(
  { toState, after }: ConsensusLoopDeps,
  isUrgent: () => boolean,
): StatePort & { flush(): void; discard(): void } {
  let held: Entry[] = [];
  let cancelFlush: (() => void) | undefined;
  const discard = () => {
    cancelFlush?.();
    cancelFlush = undefined;
    held = [];
  };
  const flush = () => {
    const entries = held;
    discard();
    if (entries.length > 0) toState({ type: "apply", entries });
  };
  const send = (message: ConsensusToState) => {
    flush();
    toState(message);
  };
  return {
    flush,
    discard,
    apply: (entries) => {
      for (const entry of entries) {
        // Configuration entries concern only Raft, so the state machine receives them as no-ops.
        held.push(entry.type === "normal" ? entry : { ...entry, data: NO_BYTES });
      }
      if (isUrgent() || held.length >= APPLY_ENTRIES) flush();
      else cancelFlush ??= after(APPLY_DELAY_MS, flush);
    },
    restore: (snapshot) => send({ type: "restore", ...snapshot }),
    leadership: ({ isLeader, term, leaderId }) =>
      send({ type: "leadership", isLeader, term, ...(leaderId === undefined ? {} : { leaderId }) }),
    takeSnapshot: () => send({ type: "take-snapshot" }),
  };
}
