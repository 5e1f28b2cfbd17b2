import { expect, test } from "bun:test";
import {
  dependenciesOf,
  dependencyProblem,
  dependsOnText,
} from "../../../core/objects/start-order.ts";
import { aServiceSpec, type ServiceOptions } from "../../fixtures/cluster.ts";

const LABEL = "shoal.depends-on";
const waiting = (name: string, text: string, wish: ServiceOptions = {}) =>
  aServiceSpec(name, { replicas: 1, ...wish, labels: { [LABEL]: text } });
const problemOf = (text: string, others = [aServiceSpec("db", { replicas: 1 })]) =>
  dependencyProblem(waiting("web", text), others);

test("the label names services and conditions", () => {
  const found = dependenciesOf({ [LABEL]: "db:healthy, migrate:completed,cache" });
  expect(found).toEqual([
    { serviceName: "db", condition: "healthy" },
    { serviceName: "migrate", condition: "completed" },
    { serviceName: "cache", condition: "started" },
  ]);
  expect(dependenciesOf({ [LABEL]: dependsOnText(found) })).toEqual(found);
  expect(dependenciesOf({})).toEqual([]);
  expect(dependenciesOf({ [LABEL]: "db:soon" })).toEqual([]);
});

test.each([
  [
    "",
    '"" is not a valid dependency: use a comma-separated list of <service> or <service>:<condition>',
  ],
  ["db,,a", '"" is not a valid dependency'],
  ["db:healthy:now", '"db:healthy:now" is not a valid dependency'],
  ["db:soon", '"soon" is not a valid condition: use started, healthy, completed'],
  ["db,db:healthy", "db is listed twice: remove the duplicate"],
  [
    Array.from({ length: 51 }, (_, n) => `s${n}`).join(","),
    "the label lists 51 services, but the limit is 50",
  ],
  ["db:completed", "db is not a job, so it never completes: make it a job (mode replicated-job)"],
  ["web", "web waits for web, so none of them would ever start"],
])("%j is refused", (text, problem) => {
  expect(problemOf(text)).toContain(problem);
});

test("a dependency on a job cannot use the condition healthy", () => {
  const job = aServiceSpec("migrate", { job: { total: 1, max: 1 } });
  expect(problemOf("migrate:completed", [job])).toBeUndefined();
  expect(problemOf("migrate", [job])).toBeUndefined();
  expect(problemOf("migrate:healthy", [job])).toBe(
    "migrate is a job, so it never becomes healthy: use the condition completed",
  );
});

test("a dependency may name a service that does not exist yet", () => {
  expect(problemOf("later:healthy")).toBeUndefined();
});

test("a dependency cycle is refused, and the error lists it", () => {
  const others = [waiting("a", "b,x"), waiting("b", "x,c"), waiting("c", "web"), waiting("x", "y")];
  expect(problemOf("a", others)).toBe(
    "web waits for a waits for b waits for c waits for web, so none of them would ever start: remove one of these dependencies",
  );
  expect(problemOf("x", others)).toBeUndefined();
  // A cycle among other services is not an error of this service.
  expect(problemOf("p", [waiting("p", "q"), waiting("q", "p")])).toBeUndefined();
});
