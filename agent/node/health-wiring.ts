/** Connects the health monitor (../features/monitoring/health) to a running manager. */
import { ClusterError } from "../../core/errors.ts";
import type { HealthMonitor } from "../features/monitoring/health/monitor.ts";
import type { Manager } from "../manager/manager.ts";
import { currentReadMark } from "../manager/stale.ts";
import { reportBug } from "./report-bug.ts";
import { callOnLeader, clusterStatus } from "./leader-calls.ts";
import type { Lifecycle } from "./lifecycle/context.ts";
import { IS_PREPARING } from "./lifecycle/errors.ts";
import { collectManagerReports, managerStatus, statusOf } from "./lifecycle/manager-status.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import type { ManagerMethods, Member } from "./lifecycle/state.ts";

/** Returns a function that loads the monitor on its first call, so that an idle manager does not pay for it. */
export function lazyHealthMonitor(
  life: Lifecycle,
  host: NodeHost,
  member: Member,
  { manager, methods }: { manager: Manager; methods: ManagerMethods },
): () => Promise<HealthMonitor> {
  const localNode = () => statusOf(life, host);
  const load = async () => {
    const { createHealthMonitor } = await import("../features/monitoring/health/monitor.ts");
    return createHealthMonitor({
      read: (read) => {
        // The monitor must work without a leader, even if no HTTP request has allowed a stale read.
        const mark = currentReadMark() ?? {};
        return manager.read(
          (view) => {
            if (!view.cluster()) throw new ClusterError("unavailable", IS_PREPARING);
            return read(view);
          },
          (staleness) => {
            mark.stale = staleness;
          },
        );
      },
      onChanges: (handler) => {
        host.changeListeners.add(handler);
        return () => void host.changeListeners.delete(handler);
      },
      localNode,
      clusterStatus: () => clusterStatus(member, manager),
      managers: () =>
        collectManagerReports(member, manager.status().members, managerStatus(host, localNode())),
      use: async (params) =>
        (await callOnLeader({ member, manager, methods }, "use", params)).nodes,
      standbys: async () =>
        (await callOnLeader({ member, manager, methods }, "standbys", {}, { timeoutMs: 5_000 }))
          .standbys,
      pools: async () => (await callOnLeader({ member, manager, methods }, "pools", {})).nodes,
      reportBug: (where, error) => reportBug(host, where, error),
      nowMs: host.clock.nowMs,
    });
  };
  let monitor: Promise<HealthMonitor> | undefined;
  return () => (monitor ??= load());
}
