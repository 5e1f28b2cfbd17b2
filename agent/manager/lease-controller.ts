/** Grants, revokes and expires the leases of tasks. See core/leases/DESIGN.md. */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId, ServiceId } from "../../core/ids.ts";
import type { LeaseWaits } from "../../core/leases/decide.ts";
import type { LeaseRequest, LeaseVerdict } from "../../core/leases/request.ts";
import { leaseMsOf } from "../../core/objects/lease.ts";
import type { Service } from "../../core/objects/service.ts";
import { isTaskDead, type Task } from "../../core/objects/task.ts";
import type { ClusterView } from "../../core/store/view.ts";
import { within } from "../../net/wait.ts";
import type { Controller } from "./controller.ts";
import type { Manager } from "./manager.ts";

/** Changes of tasks do not wake the controller, so it finds a lease that was armed as its node went down this late. */
const PERIOD_MS = 5_000;
/** A task's status reports conflict with the confirmation of its lease. */
const CONFIRM_ATTEMPTS_MAX = 3;
/** A slow write for one task must not cost the node's other tasks their renewal. */
const CONFIRM_TIMEOUT_MS = 1_000;
const ACTIONS_MAX = 500;

type LeaseManager = Pick<Manager, "read" | "readLocal" | "propose">;

const load = () => import("../../core/leases/decide.ts");
const wantsLeases = ({ spec }: Service) => leaseMsOf(spec) !== undefined;
const isLeased = ({ lease, status }: Task) => lease !== undefined && !isTaskDead(status.state);

/** Answers a node's request for its leases. Only a confirmation or another change of a lease is written to Raft. */
export async function renewLeases(
  manager: LeaseManager,
  nodeId: NodeId,
  requests: readonly LeaseRequest[],
): Promise<LeaseVerdict[]> {
  const { decideRenewal } = await load();
  for (let attempt = 1; ; attempt++) {
    const { verdicts, actions } = await manager.read((view) =>
      decideRenewal(view, nodeId, requests),
    );
    if (actions.length === 0 || attempt > CONFIRM_ATTEMPTS_MAX) return verdicts;
    const written = manager.propose(actions.slice(0, ACTIONS_MAX), "each").catch((error) => {
      if (!(error instanceof ClusterError)) throw error;
    });
    if (!(await within(written, CONFIRM_TIMEOUT_MS))) return verdicts;
  }
}

export function leaseController(options: {
  manager: LeaseManager;
  monotonicMs(): number;
}): Controller {
  const { manager, monotonicMs } = options;
  /** The services that want leases, and those whose tasks may still have one. */
  let serviceIds = new Set<ServiceId>();
  const isLeft = (view: ClusterView, id: ServiceId) => {
    const service = view.service(id);
    return (service && wantsLeases(service)) || view.tasksByService(id).some(isLeased);
  };
  return {
    name: "leases",
    runsOn: "leader",
    failure: "Failed to update the leases of tasks; will retry",
    retryMsMax: PERIOD_MS,
    isNeeded: (view) => view.cluster()?.hasLeases ?? view.services().some(wantsLeases),
    wakesOn: ({ table, id, object }) => {
      if (table === "service") return serviceIds.has(id) || wantsLeases(object);
      return table === "cluster" || (table === "node" && serviceIds.size > 0);
    },
    handlers: {
      "renew-leases": async ({ leases }, { peer }) => ({
        verdicts: await renewLeases(manager, peer.nodeId ?? "", leases),
      }),
    },
    start: async ({ onChanges }) => {
      const { planLeases, sharingServiceIds } = await load();
      let waits: LeaseWaits = new Map();
      const ids = manager.readLocal(
        (view) =>
          new Set([
            ...view.services().flatMap((service) => (wantsLeases(service) ? service.id : [])),
            ...view.tasks().flatMap((task) => (isLeased(task) ? task.serviceId : [])),
          ]),
      );
      serviceIds = ids;
      onChanges((changes) => {
        for (const { table, id, object } of changes)
          if (table === "service" && wantsLeases(object)) ids.add(id);
      });
      return async () => {
        const plan = manager.readLocal((view) => {
          for (const id of ids) if (!isLeft(view, id)) ids.delete(id);
          for (const id of sharingServiceIds(view)) ids.add(id);
          return planLeases(view, ids, waits, monotonicMs());
        });
        ({ waits } = plan);
        if (plan.actions.length === 0)
          return ids.size > 0 ? Math.min(plan.dueInMs, PERIOD_MS) : undefined;
        await manager.propose(plan.actions.slice(0, ACTIONS_MAX), "each");
        return 0;
      };
    },
  };
}
