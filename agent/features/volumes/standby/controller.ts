/** The leader's controller of standby copies. Its code is loaded once a node has a pool or a service asks for one. */
import { ClusterError } from "../../../../core/errors.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { STANDBY_INTERVAL_LABEL } from "../../../../core/objects/standby-copy.ts";
import type { StandbyStatus } from "../../../../core/objects/standby-status.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Controller } from "../../../manager/controller.ts";
import type { DutyDeps } from "./duties.ts";

type Deps = Omit<DutyDeps, "nodes" | "standby"> & {
  connect(term: number): Promise<Pick<DutyDeps, "nodes" | "standby">>;
};

const running = new WeakMap<object, { signal: AbortSignal; statuses(): StandbyStatus[] }>();

const asksForStandby = ({ spec }: Service) => spec.Labels?.[STANDBY_INTERVAL_LABEL] !== undefined;
const isNeeded = (view: ClusterView) =>
  view.services().some(asksForStandby) || view.nodes().some(({ hasPool }) => hasPool);

export function standbyController({ connect, ...deps }: Deps): Controller {
  return {
    name: "standby",
    runsOn: "leader",
    failure: "Failed to manage the standby copies; retrying",
    isNeeded,
    wakesOn: (change) =>
      (change.table === "node" && change.object.hasPool === true) ||
      (change.table === "service" && asksForStandby(change.object)),
    start: async (context) => {
      const [{ startDuties }, nodes] = await Promise.all([
        import("./duties.ts"),
        connect(context.term),
      ]);
      const { pass, statuses } = startDuties({ ...deps, ...nodes }, context);
      running.set(deps.manager, { signal: context.signal, statuses });
      return pass;
    },
  };
}

/** @throws {ClusterError} with code `unavailable` while this manager does not know the state of the copies. */
export function standbyStatuses(manager: DutyDeps["manager"]): StandbyStatus[] {
  const duties = running.get(manager);
  if (duties && !duties.signal.aborted) return duties.statuses();
  if (!manager.readLocal((view) => view.services().some(asksForStandby))) return [];
  throw new ClusterError("unavailable", "The leader has not examined the standby copies yet");
}
