/**
 * Detects managers whose copy of the cluster state has diverged. The leader periodically proposes a check entry. Every
 * manager hashes its state when it applies that entry, and the leader compares the hashes. A manager with a different
 * hash withdraws from Raft until it has been rebuilt from the other managers.
 *
 * The state that the majority has is taken as correct. If there is no majority, the leader's state is used, because
 * users have seen that state. Managers on version 0.1.0 compute no hashes and are skipped.
 */
import { ClusterError } from "../../core/errors.ts";
import { newId, type NodeId, type RaftIndex } from "../../core/ids.ts";
import type { StateOutput } from "../../core/threads/protocol.ts";
import type { Random } from "../../core/random.ts";
import type { RpcMethods } from "../../net/rpc/methods.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { Controller } from "./controller.ts";
import type { Manager } from "./manager.ts";

/**
 * The interval between comparisons of the managers' states. A comparison is skipped if the state has not changed since
 * the previous one, so that an idle cluster makes no writes.
 */
const PERIOD_MS = 10 * 60_000;
const FIRST_AFTER_MS = 60_000;
/**
 * When the leader asks for this manager's state hash at a Raft index, the manager waits up to this long to reach that
 * index and hash its state.
 */
const DIGEST_WAIT_MS = 30_000;
/** Number of recent state hashes that are kept, in case the leader asks for one late. */
const DIGESTS_MAX = 4;

export type StateCheckOptions = {
  manager: Pick<Manager, "status" | "readLocal" | "proposeRaw" | "transferLeadership">;
  nodeId: NodeId;
  random: Random;
  ask<M extends "state-digest" | "state-differs">(
    peer: { nodeId: NodeId; addr: string },
    method: M,
    params: RpcMethods[M]["params"],
  ): Promise<RpcMethods[M]["result"]>;
  /** Called when this manager's state has diverged and must be rebuilt. */
  onDiffers(index: RaftIndex): void;
  log: Logger;
};

export type StateCheck = {
  handlers: Pick<RpcHandlers, "state-digest" | "state-differs">;
  take(output: StateOutput): void;
  /**
   * Compares the managers' copies of the cluster state now, and returns the managers whose copy differs.
   * @throws {ClusterError} with code `not-leader` if this manager is not the leader. Errors from `proposeRaw` are
   * passed on.
   */
  compare(): Promise<{ index: RaftIndex; compared: NodeId[]; differing: NodeId[] }>;
  controller: Controller;
};

export function createStateCheck(options: StateCheckOptions): StateCheck {
  const { manager, nodeId, log } = options;
  const digests = new Map<RaftIndex, string>();
  const waiters = new Set<() => void>();
  let checkedIndex = 0;

  const digestAt = async (index: RaftIndex): Promise<string> => {
    const deadlineMs = performance.now() + DIGEST_WAIT_MS;
    for (;;) {
      const digest = digests.get(index);
      if (digest !== undefined) return digest;
      const leftMs = deadlineMs - performance.now();
      if (leftMs <= 0) {
        const text = `Timed out waiting for this manager to compute the hash of its cluster state at Raft index ${index}`;
        throw new ClusterError("deadline", text);
      }
      const { promise, resolve } = Promise.withResolvers<void>();
      const timer = setTimeout(resolve, leftMs);
      waiters.add(resolve);
      await promise;
      waiters.delete(resolve);
      clearTimeout(timer);
    }
  };

  const compare = async () => {
    const status = manager.status();
    if (!status.isLeader) throw new ClusterError("not-leader", "This manager is not the leader");
    const { index } = await manager.proposeRaw({
      id: newId(options.random),
      atMs: Date.now(),
      mode: "each",
      actions: [],
      isCheck: true,
    });
    const ownDigest = await digestAt(index);
    checkedIndex = index;
    const others = status.members.filter((m) => !m.isLearner && m.nodeId !== nodeId);
    const responses = await Promise.all(
      others.map(async (peer) => {
        try {
          return { peer, ...(await options.ask(peer, "state-digest", { index })) };
        } catch (error) {
          // Skip a manager that returns no hash: it is offline, lagging or runs version 0.1.0.
          if (!(error instanceof ClusterError)) throw error;
          return undefined;
        }
      }),
    );
    const peerDigests = responses.filter((response) => response !== undefined);
    const correctDigest = majorityDigest(ownDigest, [
      ownDigest,
      ...peerDigests.map(({ digest }) => digest),
    ]);
    const diverged = peerDigests.filter(({ digest }) => digest !== correctDigest);
    for (const { peer } of diverged) {
      log.error(
        { manager: peer.nodeId, index },
        "A manager's copy of the cluster state has diverged from the other managers; asking it to rebuild its state",
      );
      await options
        .ask(peer, "state-differs", { index, digest: correctDigest })
        .catch(ignoreClusterError);
    }
    const differing = diverged.map(({ peer }) => peer.nodeId);
    if (ownDigest !== correctDigest) {
      differing.push(nodeId);
      await manager.transferLeadership().catch(ignoreClusterError);
      options.onDiffers(index);
    }
    return { index, compared: [nodeId, ...peerDigests.map(({ peer }) => peer.nodeId)], differing };
  };

  const compareIfChanged = async () => {
    if (manager.status().members.length < 2) return;
    if (manager.readLocal((view) => view.index) !== checkedIndex) await compare();
  };

  const requireLeaderCaller = (connection: RpcConnection) => {
    if (connection.peer.nodeId === manager.status().leaderId) return;
    throw new ClusterError(
      "forbidden",
      "Request rejected: only the leader may report that a manager's cluster state has diverged",
    );
  };
  return {
    handlers: {
      "state-digest": async ({ index }) => ({ digest: await digestAt(index) }),
      "state-differs": async ({ index, digest }, connection) => {
        requireLeaderCaller(connection);
        const ownDigest = digests.get(index);
        if (ownDigest !== undefined && ownDigest !== digest) options.onDiffers(index);
        return {};
      },
    },
    take: (output) => {
      if (output.type !== "digest") return;
      digests.set(output.index, output.digest);
      for (const index of digests.keys()) {
        if (digests.size <= DIGESTS_MAX) break;
        digests.delete(index);
      }
      for (const wake of waiters) wake();
    },
    compare,
    controller: {
      name: "state-check",
      runsOn: "leader",
      failure: "Failed to compare the managers' copies of the cluster state; will retry",
      periodMs: PERIOD_MS,
      firstAfterMs: FIRST_AFTER_MS,
      start: () => compareIfChanged,
    },
  };
}

/** Returns the state hash that a majority of the managers reported, or the leader's hash if there is no majority. */
function majorityDigest(leaderDigest: string, all: readonly string[]): string {
  const winner = all.find((digest) => all.filter((it) => it === digest).length > all.length / 2);
  return winner ?? leaderDigest;
}

/**
 * Ignores a ClusterError. This is safe because the next comparison of the managers' states finds the same difference
 * and retries.
 */
function ignoreClusterError(error: unknown): void {
  if (!(error instanceof ClusterError)) throw error;
}
