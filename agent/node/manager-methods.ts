/**
 * The handlers for `MANAGER_METHODS` in net/rpc/methods.ts. Other managers call them by RPC, and the leader's own API
 * routes call them directly.
 */
import { standbyStatuses } from "../features/volumes/standby/controller.ts";
import { fanOutHandlers } from "../manager/ask-nodes.ts";
import type { Lifecycle } from "./lifecycle/context.ts";
import { managerStatus, statusOf } from "./lifecycle/manager-status.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import type { ManagerMethods, ManagerComponents, Member } from "./lifecycle/state.ts";
import { queryHandlers } from "./query-handlers.ts";

export function managerMethods(
  life: Lifecycle,
  host: NodeHost,
  member: Member,
  { manager, rpc }: Pick<ManagerComponents, "manager" | "rpc">,
): ManagerMethods {
  return {
    "manager-status": async () => managerStatus(host, statusOf(life, host)),
    standbys: async () => ({ standbys: standbyStatuses(manager) }),
    ...fanOutHandlers({
      selfId: member.identity.nodeId,
      local: queryHandlers(host, member),
      sessionOf: rpc.sessionOf,
      nodeIds: () => manager.readLocal((view) => view.nodes().map(({ id }) => id)),
      monotonicMs: () => performance.now(),
    }),
  };
}
