/**
 * What the only manager of a cluster that begins, or begins anew, has to write before anything else. node.json says
 * that it is due until it is done, so a crash on the way is made up for at the next start.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { Manager } from "../../manager/manager.ts";
import { type Life, updateIdentity } from "./context.ts";
import type { Member } from "./state.ts";

const LEADER_TIMEOUT_MS = 10_000;

/** Resolves once this manager leads. @throws {ClusterError} why it does not within LEADER_TIMEOUT_MS. */
export async function waitToLead(manager: Manager): Promise<void> {
  const deadlineMs = performance.now() + LEADER_TIMEOUT_MS;
  while (!manager.status().isLeader) {
    if (performance.now() > deadlineMs) {
      const text = `No leader within ${LEADER_TIMEOUT_MS} ms`;
      throw manager.leaderLost()?.error ?? new ClusterError("unavailable", text);
    }
    await Bun.sleep(10);
  }
}

/** The founder's first proposal, unless it was applied already. */
export async function finishInit(life: Life, member: Member, manager: Manager): Promise<void> {
  const { pendingInit } = member.identity;
  if (!pendingInit) return;
  await waitToLead(manager);
  if (!manager.readLocal((view) => view.cluster())) await manager.proposeRaw(pendingInit);
  const { pendingInit: _, ...identity } = member.identity;
  updateIdentity(life, member, identity);
}

/** After --force-new-cluster: the other managers' nodes stay, as workers, to be joined again or removed. */
export async function finishForce(life: Life, member: Member, manager: Manager): Promise<void> {
  const { nodeId, advertiseAddr, dataPathAddr } = member.identity;
  await waitToLead(manager);
  const nodes = manager.readLocal((view) => view.nodes());
  const others = nodes.filter((node) => node.id !== nodeId && node.role === "manager");
  await manager.propose([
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
  updateIdentity(life, member, identity);
}
