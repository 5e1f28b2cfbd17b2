/**
 * The first Raft proposals after `swarm init` or `--force-new-cluster`. node.json marks them as pending until they are
 * applied, so they are repeated after a crash.
 */
import { ClusterError } from "../../../core/errors.ts";
import { distrustActions } from "../../../core/inventory/outdated-state.ts";
import { waitUntil } from "../../../net/wait.ts";
import type { Manager } from "../../manager/manager.ts";
import { type Lifecycle, updateIdentity } from "./context.ts";
import type { Member } from "./state.ts";

const LEADER_TIMEOUT_MS = 10_000;

/**
 * Resolves once this manager is the leader.
 * @throws {ClusterError} if that does not happen within LEADER_TIMEOUT_MS.
 */
export async function waitForLeadership(manager: Manager): Promise<void> {
  const wait = { periodMs: 10, timeoutMs: LEADER_TIMEOUT_MS };
  if (await waitUntil(wait, () => manager.status().isLeader)) return;
  const text = `This manager did not become the leader within ${LEADER_TIMEOUT_MS} ms`;
  throw manager.leaderLost()?.error ?? new ClusterError("unavailable", text);
}

/** Proposes the initial cluster objects, unless they already exist. */
export async function finishInit(
  lifecycle: Lifecycle,
  member: Member,
  manager: Manager,
): Promise<void> {
  const { pendingInit } = member.identity;
  if (!pendingInit) return;
  await waitForLeadership(manager);
  if (!manager.readLocal((view) => view.cluster())) await manager.proposeRaw(pendingInit);
  const { pendingInit: _, ...identity } = member.identity;
  updateIdentity(lifecycle, member, identity);
}

/** Completes `--force-new-cluster` by demoting the other managers' nodes to workers. */
export async function finishForce(
  lifecycle: Lifecycle,
  member: Member,
  manager: Manager,
): Promise<void> {
  const { nodeId, advertiseAddr, dataPathAddr } = member.identity;
  await waitForLeadership(manager);
  const nodes = manager.readLocal((view) => view.nodes());
  const others = nodes.filter((node) => node.id !== nodeId && node.role === "manager");
  const reason = "the cluster was forced from a manager that may have missed its end";
  await manager.propose([
    ...(await manager.read((view) => distrustActions(view, reason, Date.now()))),
    ...others.map(({ id, spec }) => ({
      type: "update" as const,
      table: "node" as const,
      id,
      set: { role: "worker" as const, spec: { ...spec, Role: "worker" as const } },
      unset: ["managerAddr"],
    })),
    {
      type: "update",
      table: "node",
      id: nodeId,
      set: { managerAddr: advertiseAddr, dataPathAddr },
    },
  ]);
  const { isForcePending: _, ...identity } = member.identity;
  updateIdentity(lifecycle, member, identity);
}
