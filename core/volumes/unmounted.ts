/** Describes the volumes that slots have lost through an automatic rollback, or a restore of the cluster's state. */
import type { Service } from "../objects/service.ts";
import type { Volume, VolumeUser } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";
import { acceptCommand } from "./loss.ts";
import { isMounting } from "./task-volumes.ts";

type View = Pick<ClusterView, "node" | "serviceByName">;
export type Unmounted = {
  copy: Volume;
  user: VolumeUser;
  service: Service;
  text: string;
  fix: string;
};

export function findUnmounted(view: View, volumes: readonly Volume[]): Unmounted[] {
  return volumes.flatMap((copy) =>
    copy.users.flatMap((user) => {
      const { serviceName, slot, unmountedBy, hasLeft } = user;
      const service = unmountedBy && view.serviceByName(serviceName);
      if (!service || hasLeft || copy.stale || isMounting(view, user, copy)) return [];
      const current = volumes.find(
        (it) =>
          !it.stale &&
          view.node(it.nodeId) &&
          it.users.some(
            (own) => !own.hasLeft && own.serviceName === serviceName && own.slot === slot,
          ) &&
          isMounting(view, user, it),
      );
      const { name, hostname } = copy;
      const cause = unmountedBy === "restore" ? "the restored state" : "an automatic rollback";
      const without = current
        ? acceptCommand(current)
        : `shoal volume rm ${name} --node ${hostname} --force`;
      return {
        copy,
        user,
        service,
        text: `${serviceName}.${slot} has written to volume ${name} on ${hostname}, but ${cause} has taken that mount away`,
        fix: `deploy the service with that volume again, or continue without it with "${without}"`,
      };
    }),
  );
}
