import { expect, test } from "bun:test";
import { nextRun } from "../../../../agent/specs/validate/service-change.ts";
import { nextRunAtMs } from "../../../../core/orchestrator/scheduled-runs.ts";
import { aNode, aService, aState, START_MS } from "../../../fixtures/cluster.ts";

const DAY_MS = 86_400_000;

test("adding or changing a job's schedule does not run the job", () => {
  const [lastMs, nowMs] = [START_MS - 5 * DAY_MS, START_MS];
  const jobStatus = { iteration: 3, lastExecutionAtMs: lastMs };
  for (const before of [{}, { "shoal.schedule": "@monthly" }]) {
    const job = { ...aService("job", { job: { total: 1, max: 1 }, labels: before }), jobStatus };
    const labels = { "shoal.schedule": "0 3 * * *" };
    const spec = { ...job.spec, Labels: labels };
    const changed = { ...job, spec, ...nextRun(job, spec, nowMs) };
    expect(changed.jobStatus.iteration).toBe(3);
    const { view } = aState({ nodes: [aNode({ id: "n1" })], services: [changed] });
    expect(nextRunAtMs(view, changed, nowMs)).toBeGreaterThan(nowMs);
    // Other changes do not affect the schedule.
    expect(nextRun(changed, { ...spec, Labels: { ...labels, a: "b" } }, nowMs)).toEqual({});
  }
});
