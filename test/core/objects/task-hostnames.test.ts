import { expect, test } from "bun:test";
import { hostnamePatternsOf } from "../../../core/objects/task-hostnames.ts";
import { aService, aServiceSpec } from "../../fixtures/cluster.ts";

function specWith(Hostname: string) {
  const spec = aServiceSpec("Web");
  const ContainerSpec = { ...spec.TaskTemplate.ContainerSpec, Hostname };
  return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } };
}

test.each([
  ["", []],
  ["DB", ["db"]],
  ["{{.Service.Name}}-{{.Task.Slot}}.shop.test", ["web-*.shop.test"]],
  ["a {{- .Node.Hostname -}} b", ["a*b"]],
  ["a".repeat(513), ["*"]],
])("hostname %# has the expected pattern", (hostname, patterns) => {
  expect(hostnamePatternsOf({ ...aService("Web"), spec: specWith(hostname) })).toEqual(patterns);
});

test("the previous hostname keeps its pattern during an update", () => {
  const service = { ...aService("Web"), spec: specWith("new"), previousSpec: specWith("old") };
  expect(hostnamePatternsOf(service)).toEqual(["new", "old"]);
});
