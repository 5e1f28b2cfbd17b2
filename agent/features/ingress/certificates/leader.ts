/** Runs the certificate duties while this manager leads a cluster with ingress enabled. It loads them on first use. */
import { ClusterError } from "../../../../core/errors.ts";
import type { Controller } from "../../../manager/controller.ts";
import type { CertificatesHandler, LeaderDeps } from "./leader-deps.ts";
import { createStepAside, type StepAsideDeps } from "./step-aside.ts";

export function certificateController(
  deps: Omit<LeaderDeps, "log" | "onChanges" | "stepAside"> & StepAsideDeps,
): Controller & { handlers: { "proxy-certificates": CertificatesHandler } } {
  const stepAside = createStepAside(deps);
  let running: { signal: AbortSignal; duties: Promise<{ serve: CertificatesHandler }> } | undefined;
  return {
    name: "certificates",
    runsOn: "leader",
    failure: "Failed to manage the ingress certificates; retrying",
    isNeeded: (view) => view.cluster()?.ingress !== undefined,
    wakesOn: ({ table }) => table === "cluster",
    handlers: {
      "proxy-certificates": async (params, connection) => {
        if (running?.signal.aborted === false)
          return (await running.duties).serve(params, connection);
        throw new ClusterError(
          "unavailable",
          "This manager is not the leader, or ingress is disabled",
        );
      },
    },
    start: async ({ signal, log, onChanges, wake }) => {
      const duties = import("./duties.ts").then(({ startDuties }) =>
        startDuties({ ...deps, log, onChanges, stepAside: () => stepAside(log) }, signal, wake),
      );
      running = { signal, duties };
      return (await duties).pass;
    },
  };
}
