import { expect, test } from "bun:test";
import { nextRunAfter, scheduleProblem } from "../../../core/objects/job-schedule.ts";
import { aServiceSpec } from "../../fixtures/cluster.ts";

const job = (labels: Record<string, string>) =>
  aServiceSpec("job", { job: { total: 1, max: 1 }, labels });

test.each([
  [{ "shoal.schedule": "0 3 * * *" }],
  [{ "shoal.schedule": "@daily", "shoal.schedule.timezone": "Europe/Berlin" }],
  [{ "shoal.schedule": "0 3 * * *", "shoal.schedule.overlap": "replace" }],
  [{}],
])("%j is accepted", (labels) => {
  expect(scheduleProblem(job(labels))).toBeUndefined();
  expect(nextRunAfter(job(labels), 0) !== undefined).toBe("shoal.schedule" in labels);
});

test.each([
  [{ "shoal.schedule": "soon" }, "label shoal.schedule: the cron expression has 1 fields"],
  [{ "shoal.schedule": "0 0 30 2 *" }, '"0 0 30 2 *" never matches'],
  [
    { "shoal.schedule": "@daily", "shoal.schedule.timezone": "Berlin" },
    '"Berlin" is not a time zone: use a name such as UTC or Europe/Berlin',
  ],
  [
    { "shoal.schedule": "@daily", "shoal.schedule.overlap": "wait" },
    '"wait" is not valid: use skip or replace',
  ],
  [
    { "shoal.schedule.timezone": "UTC" },
    "label shoal.schedule.timezone applies only to cron jobs: add shoal.schedule",
  ],
])("%j is refused", (labels, problem) => {
  expect(scheduleProblem(job(labels))).toContain(problem);
  expect(nextRunAfter(job(labels), 0)).toBeUndefined();
});

test("only a job can have a schedule", () => {
  const spec = aServiceSpec("web", { replicas: 1, labels: { "shoal.schedule": "@daily" } });
  expect(scheduleProblem(spec)).toBe(
    "label shoal.schedule: a replicated service cannot have a schedule: use mode replicated-job or global-job, or remove the label",
  );
  expect(nextRunAfter(spec, 0)).toBeUndefined();
});
