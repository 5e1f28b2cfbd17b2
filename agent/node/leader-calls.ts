/** A manager's requests to the leader, which may be that manager itself. */
import { ClusterError } from "../../core/errors.ts";
import type { RaftStatus } from "../../core/threads/protocol.ts";
import type { ManagerMethod, RpcMethods } from "../../net/rpc/methods.ts";
import type { Manager } from "../manager/manager.ts";
import type { ManagerMethods, Member } from "./lifecycle/state.ts";
import { waitUntil } from "../../net/wait.ts";

const QUERY_TIMEOUT_MS = 2_000;
const ELECTION_WAIT_MS = 5_000;

/** Returns the leader's Raft status, or this manager's own if the leader is unreachable. */
export async function clusterStatus(member: Member, manager: Manager): Promise<RaftStatus> {
  const status = await manager.freshStatus();
  if (status.isLeader) return status;
  const leader = status.members.find((candidate) => candidate.nodeId === status.leaderId);
  // There is no leader to ask, so return this manager's own view of which managers are reachable.
  if (!leader) return manager.status();
  try {
    const { nodeId, addr } = leader;
    const limits = { timeoutMs: QUERY_TIMEOUT_MS };
    return (await member.pool.request(nodeId, addr, "cluster-status", {}, limits)).status;
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return status;
  }
}

export async function callOnLeader<M extends ManagerMethod>(
  {
    member,
    manager,
    methods,
  }: { member: Member; manager: Manager; methods: ManagerMethods | undefined },
  method: M,
  params: RpcMethods[M]["params"],
  limits?: { timeoutMs?: number },
): Promise<RpcMethods[M]["result"]> {
  // A call that may take long does not fail for an election, as just after a start.
  const timeoutMs = Math.min((limits?.timeoutMs ?? 0) / 4, ELECTION_WAIT_MS);
  if (timeoutMs > QUERY_TIMEOUT_MS)
    await waitUntil({ periodMs: 100, timeoutMs }, () => manager.status().leaderId !== undefined);
  const { isLeader, leaderId, members } = manager.status();
  if (isLeader && methods) return methods[method](params);
  const leader = members.find((candidate) => candidate.nodeId === leaderId);
  if (!leader) throw new ClusterError("unavailable", "The cluster has no leader at the moment");
  try {
    return await member.pool.request(leader.nodeId, leader.addr, method, params, limits);
  } catch (error) {
    if (!(error instanceof ClusterError) || error.code !== "not-implemented") throw error;
    throw new ClusterError(
      "failed-precondition",
      "The leader runs an older shoal version that does not support this request; upgrade the leader",
    );
  }
}
