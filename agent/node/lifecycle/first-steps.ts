/**
 * The first Raft proposals after `swarm init` or `--force-new-cluster`. node.json marks them as pending until they are
 * applied, so they are repeated after a crash. The only manager also makes one each time it starts.
 */
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import { distrustActions, doubtActions } from "../../../core/inventory/outdated-state.ts";
import { waitUntil, within } from "../../../net/wait.ts";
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

/** Call when the only manager has started. It must also start on a full disk, so a failure is only logged. */
export async function awaitMarkers({ log }: Lifecycle, manager: Manager): Promise<void> {
  const propose = async () => {
    await waitForLeadership(manager);
    const actions = await manager.read((view) => doubtActions(view, Date.now()));
    if (actions.length > 0) await manager.propose(actions);
  };
  const done = propose().catch((error: unknown) =>
    log.warn({ err: reasonOf(error) }, "Failed to hold back tasks until the nodes have reported"),
  );
  await within(done, LEADER_TIMEOUT_MS);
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
