/** Serves the run history of a job. */
import { latestRunOf } from "../../../../core/placement/job-runs.ts";
import { findScopedService } from "../../authz/stack-scope.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

export const JOB_RUNS_ROUTE = route({
  method: "GET",
  path: "/shoal/v1/services/:id/runs",
  role: "look",
  scope: "object",
  openapi: {
    operationId: "listJobRuns",
    summary: "List the latest runs of a job",
    responses: {
      200: json(
        "Runs, newest first: iteration, result (running, succeeded, failed or stopped), startedAtMs, endedAtMs, completedTasks, failedTasks and error (of the latest failed task). Empty if the service is not a job.",
        { type: "array" },
      ),
    },
  },
  handler: async (c, { deps }) => {
    const runs = await deps.read((view) => {
      const job = findScopedService(view, c.req.param("id"));
      const latest = latestRunOf(view, job);
      return [...(latest ? [latest] : []), ...(job.earlierRuns ?? [])];
    });
    return c.json(runs);
  },
});
