/**
 * Rules for Raft membership changes. Members change one at a time (Raft thesis §4.1), so that majorities of the old and
 * new configurations always overlap. New members start as learners (§4.2.1).
 *
 * raft.ts checks two more rules, which depend on the log: only one change may be in flight, and the leader must have
 * committed an entry in its own term (the correction to §4.1).
 */
import { unreachable } from "../assert.ts";
import type { ErrorCode } from "../errors.ts";
import type { NodeId, RaftIndex } from "../ids.ts";
import type { MembershipChange } from "../threads/protocol.ts";
import { configurationOf, findMember, votersOf } from "./configuration.ts";
import type { Configuration, ConfigurationMember } from "./messages.ts";
import { majority } from "./quorum.ts";

/** The reason why a request was rejected, in the shape of a ClusterError. */
export type Refusal = { code: ErrorCode; message: string; details?: Record<string, unknown> };

/** The leader's current knowledge about the members. */
export type LeaderMemberState = {
  /** Reports whether the member has responded within the last election timeout. */
  isActive(nodeId: NodeId): boolean;
  /** Returns the last index known to be replicated to the member, or undefined if replication is not active. */
  matchIndex(nodeId: NodeId): RaftIndex | undefined;
  /** The leader's last log index. The configuration entry would be appended after it. */
  lastIndex: RaftIndex;
};

/** The maximum number of Raft members. Docker recommends at most 7 managers. */
export const MEMBERS_MAX = 31;
/**
 * A learner counts as caught up, and may be promoted to voter, once it is at most this many entries behind the leader.
 * Under load, this is less than one round trip's worth of entries.
 */
export const PROMOTE_LAG_ENTRIES_MAX = 500;

/**
 * Computes the configuration that results from a change, or rejects the change. A repeated request returns `unchanged`.
 * The quorum rule for removals comes from CanRemoveMember in SwarmKit's manager/state/raft.
 */
export function planMembership(
  configuration: Configuration,
  change: MembershipChange,
  leaderState: LeaderMemberState,
): { type: "changed"; configuration: Configuration } | { type: "unchanged" } | Refused {
  const { members } = configuration;
  const member = findMember(configuration, change.nodeId);
  switch (change.type) {
    case "add-learner":
      if (member) return replaceAddr(members, member, change.addr);
      if (members.length >= MEMBERS_MAX) {
        return refuse(
          `Cannot add "${change.nodeId}": the cluster already has the maximum of ${members.length} managers`,
        );
      }
      return changed([
        ...members,
        {
          nodeId: change.nodeId,
          addr: change.addr,
          isLearner: true,
          addedAtIndex: leaderState.lastIndex + 1,
        },
      ]);
    case "promote": {
      if (!member)
        return refuse(
          `Cannot promote "${change.nodeId}": it is not a member of the managers' Raft group, add it first`,
        );
      if (!member.isLearner) return { type: "unchanged" };
      const match = leaderState.matchIndex(change.nodeId);
      const lag = leaderState.lastIndex - (match ?? 0);
      // Wait until the learner has the entry that added it, because a member does not vote before then (see
      // `HardState.joinedIndex`).
      const hasJoined = match !== undefined && match >= member.addedAtIndex;
      if (!hasJoined || lag > PROMOTE_LAG_ENTRIES_MAX) {
        const state = match === undefined ? "is not reachable yet" : `is ${lag} entries behind`;
        return refuse(
          `Cannot promote "${change.nodeId}" to a voting manager: it ${state}; try again later`,
        );
      }
      return changed(
        members.map((m) => (m.nodeId === change.nodeId ? { ...m, isLearner: false } : m)),
      );
    }
    case "remove": {
      if (!member) return { type: "unchanged" };
      const remaining = configurationOf(members.filter((m) => m.nodeId !== change.nodeId));
      if (member.isLearner) return { type: "changed", configuration: remaining };
      const voters = votersOf(remaining);
      if (voters.length === 0) {
        return refuse(`Cannot remove "${change.nodeId}": it is the last manager of the cluster`);
      }
      const activeCount = voters.filter((voter) => leaderState.isActive(voter)).length;
      if (activeCount < majority(voters.length)) {
        return refuse(
          `Cannot remove "${change.nodeId}": only ${activeCount} of the ${voters.length} remaining managers are reachable, so quorum would be lost; bring a manager back first`,
        );
      }
      return { type: "changed", configuration: remaining };
    }
    case "set-addr":
      if (!member) {
        return refuse(
          `Cannot set the address of "${change.nodeId}": it is not a member of the managers' Raft group`,
        );
      }
      return replaceAddr(members, member, change.addr);
    default:
      return unreachable(change);
  }
}

type Refused = { type: "refused"; refusal: Refusal };

function refuse(message: string): Refused {
  return { type: "refused", refusal: { code: "failed-precondition", message } };
}

function changed(members: readonly ConfigurationMember[]) {
  return { type: "changed", configuration: configurationOf(members) } as const;
}

function replaceAddr(
  members: readonly ConfigurationMember[],
  member: ConfigurationMember,
  addr: string,
) {
  if (member.addr === addr) return { type: "unchanged" } as const;
  return changed(members.map((m) => (m.nodeId === member.nodeId ? { ...m, addr } : m)));
}
