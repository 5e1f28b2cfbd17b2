/** Deletes the oldest finished operations. The event log keeps their outcomes for longer. */
import { failedProofsOf } from "./failed-proofs.ts";
import type { Operation } from "../objects/operation.ts";
import type { StoreAction } from "../store/action.ts";
import type { Planner } from "../store/plan.ts";

/** The limit applies to each kind, so that frequent backups do not displace the other operations. */
export const FINISHED_OPERATIONS_MAX = 100;

export const planOperationReaping: Planner = ({ view }) => {
  const finished = view.operations().filter(({ state }) => state !== "running");
  const byKind = Map.groupBy(finished, ({ details }) => details.kind);
  // A schedule needs its failed run to retry it.
  const isLatestRun = (id: string) =>
    [view.cluster(), ...view.services()].some((owner) => owner?.backupTimer?.run?.id === id);
  // The coverage report needs a service's last backup and verification if they have failed.
  const serviceOf = ({ details }: Operation) =>
    details.kind === "backup" || details.kind === "verify" ? details.serviceId : "";
  const actions = [...byKind.values()].flatMap((operations) => {
    operations.sort((a, b) => b.version - a.version);
    const byService = Map.groupBy(operations, serviceOf);
    const isLast = (it: Operation) =>
      byService.get(serviceOf(it))?.[0] === it && view.service(serviceOf(it));
    const isLastOpenProof = (it: Operation) => {
      const service = it.details.kind === "verify" && view.service(serviceOf(it));
      const open = service ? failedProofsOf(view, service) : [];
      return open.toSorted((a, b) => b.version - a.version)[0]?.id === it.id;
    };
    return operations
      .slice(FINISHED_OPERATIONS_MAX)
      .filter(
        (it) => it.state !== "failed" || !(isLatestRun(it.id) || isLast(it) || isLastOpenProof(it)),
      )
      .map(({ id }): StoreAction => ({ type: "remove", table: "operation", id }));
  });
  return { actions, reasons: [] };
};
