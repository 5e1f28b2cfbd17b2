import { expect, test } from "bun:test";
import { remedyOf } from "../../../../../agent/features/monitoring/health/alert.ts";
import { serviceSubject } from "../../../../../agent/features/monitoring/health/check.ts";
import { createPoller, evaluate, node, NOW, service, task } from "./fixtures.ts";

test("a node's remedy starts with the backups of the services that the user may see", () => {
  const names = ["bank", "shop", "wiki"];
  const situation = {
    nodes: [node("h1", { state: "down" })],
    services: names.map((name) => service(name, { stack: name, running: 0, wanted: 1 })),
    tasks: names.map((name) => task(`${name}.1`, "running", { nodeId: "h1" })),
    stranded: names.map((name) => ({ serviceId: name, userNames: [], advice: `Restore ${name}` })),
  };
  const remedies = (stacks?: string[]) => createPoller()(situation, 0, stacks).alerts.map(remedyOf);
  expect(remedies(["shop"])).toEqual([expect.stringMatching(/^Restore shop\. Check the host/)]);
  expect(remedies()[0]).toMatch(/^Restore bank\. Restore shop\. For 1 more, .*docker node rm/);
});

test("a failed check is one alert for each stack that uses the repository", () => {
  const failedCheck = { repository: "/backups", atMs: NOW, message: "pack is missing" };
  const backups = ["a_db", "a_files", "b_db"].map((name) => ({
    subject: serviceSubject({ id: name, name, stack: name[0] }),
    isRunning: false,
    failedCheck,
  }));
  expect(
    evaluate({ backups }).alerts.map(({ kind, subject }) => `${kind} ${subject.name}`),
  ).toEqual(["repository-check a_db", "repository-check b_db"]);
});
