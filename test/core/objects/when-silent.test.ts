import { expect, test } from "bun:test";
import { whenSilentProblem } from "../../../core/objects/when-silent.ts";
import { aService } from "../../fixtures/cluster.ts";

const problem = (value: string, wish = {}) =>
  whenSilentProblem(aService("web", { ...wish, labels: { "shoal.when-silent": value } }).spec);

test("the label accepts replace, stay, or stop with a duration within limits", () => {
  for (const good of ["replace", "stay", "stop:10s", "stop:1h30m"]) {
    expect(problem(good)).toBeUndefined();
  }
  for (const bad of ["", "stop", "stop:", "stop:5s", "stop:25h", "stop:soon", "Stay"]) {
    expect(problem(bad)).toBe(
      `label shoal.when-silent: "${bad}" is not valid: use replace, stay, or stop:<duration> from 10s to 24h, such as stop:1m`,
    );
  }
});

test("the label is refused for jobs and stateful services", () => {
  expect(problem("stay", { job: { total: 1 } })).toContain("does not apply to jobs");
  const labels = { "shoal.when-silent": "stay", "shoal.stateful": "true" };
  expect(whenSilentProblem(aService("db", { replicas: 1, labels }).spec)).toContain(
    "stateful services",
  );
});
