/** Loads and runs the notifier while the cluster has destinations or silences. */
import type { Controller } from "../../../manager/controller.ts";
import type { NotifierDeps } from "./notifier.ts";

/** On the leader it sends the alerts. On every manager it stands by to report the loss of quorum. */
export function notificationController(
  runsOn: Controller["runsOn"],
  deps: Omit<NotifierDeps, "log">,
): Controller {
  return {
    name: "notifications",
    runsOn,
    failure: "Failed to process notifications",
    isNeeded: (view) => view.destinations().length > 0 || view.silences().length > 0,
    wakesOn: ({ table, kind }) =>
      kind !== "update" && (table === "destination" || table === "silence"),
    start: async ({ signal, log }) =>
      (await import("./notifier.ts")).startNotifier(runsOn, { ...deps, log }, signal),
  };
}
