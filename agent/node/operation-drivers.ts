/** Connects each kind of operation to its driver. A driver's code is imported when it is first needed. */
import { volumeId } from "../../core/objects/volume.ts";
import { maintenanceDrivers } from "../features/maintenance/drivers.ts";
import { askNode } from "../manager/ask-nodes.ts";
import type { Drivers } from "../manager/operation-runner.ts";
import { backupDrivers } from "./backup-wiring.ts";
import type { Lifecycle } from "./lifecycle/context.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import type { ManagerComponents, Member } from "./lifecycle/state.ts";
import { queryHandlers } from "./query-handlers.ts";

export function operationDrivers(
  life: Lifecycle,
  host: NodeHost,
  member: Member,
  parts: Pick<ManagerComponents, "manager" | "rpc">,
): Drivers {
  return {
    ...maintenanceDrivers(
      {
        random: life.random,
        nowMs: host.clock.nowMs,
        imageRefusals: host.images.refusals,
        auditImages: async () => (await host.images.get()).manager().audit(),
      },
      parts.manager,
    ),
    move: async (run) =>
      (await import("./volume-moves.ts")).runMove(host, member, run, life.random),
    ...backupDrivers(host, member, parts),
    removal: async (run) => {
      const { driveRemoval } = await import("../features/volumes/inventory/removal-driver.ts");
      const { id: operationId, details } = run.operation;
      const local = queryHandlers(host, member);
      const nodes = { selfId: member.identity.nodeId, local, sessionOf: parts.rpc.sessionOf };
      const isMoved = run.read((view) => view.volume(volumeId(details))?.stale?.reason === "moved");
      const params = {
        name: details.name,
        operationId,
        isSpare: isMoved && details.successorId !== undefined,
      };
      await driveRemoval(
        run,
        () => askNode(nodes, details.nodeId, "volume-remove", params),
        (nodeId) => askNode(nodes, nodeId, "volumes-here", { name: details.name, hasMarker: true }),
      );
    },
  };
}
