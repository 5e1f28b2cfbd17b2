import { expect, test } from "bun:test";
import {
  layoutChangeOf,
  savedLayoutOf,
} from "../../../../../agent/features/volumes/backups/layout.ts";
import { aBackedUpService } from "../../../../fixtures/backups.ts";
import { aNode, aState, aTask } from "../../../../fixtures/cluster.ts";

const labels = { "shoal.stateful": "true" };

/** Returns a database with that image, and a task if the image's directory is given. */
function scene(Image: string, directory?: string) {
  const service = aBackedUpService({ labels });
  const { ContainerSpec } = service.spec.TaskTemplate;
  ContainerSpec.Image = Image;
  const task = aTask(service, { nodeId: "n1", state: "running" });
  task.serviceLabels = labels;
  task.status.dataPaths = [`${String(ContainerSpec.Mounts?.[0]?.["Target"])}/${directory}`];
  const tasks = directory === undefined ? [] : [task];
  const { view } = aState({ nodes: [aNode({ id: "n1" })], services: [service], tasks });
  return [view, service] as const;
}

test.each([
  ["pg:18", undefined, undefined],
  ["pg:18.1", "18", undefined],
  ["pg:19", "19", "has the data directory in 18, but db now has it in 19"],
  [
    "pg:19",
    undefined,
    "has the data directory in 18, but db now has another image, which has not run yet",
  ],
])("the files of pg:18 are compared with %s, which has run in %p", (image, directory, change) => {
  const saved = savedLayoutOf(...scene("pg:18", "18"), 1);
  expect<string | undefined>(layoutChangeOf(...scene(image, directory), saved)).toBe(change);
});

test("files that are saved while a new image is being rejected keep their directory", () => {
  const service = aBackedUpService({ labels });
  const tasks = [aTask(service, { nodeId: "n1", state: "rejected" })];
  const cluster = aState({ nodes: [aNode({ id: "n1" })], services: [service], tasks });
  const innerPaths = [{ service: "db", path: "/18" }];
  const object = { id: "n1.data", nodeId: "n1", name: "data", hostname: "", users: [], innerPaths };
  cluster.apply([{ type: "create", table: "volume", object }], 1);
  const saved = savedLayoutOf(cluster.view, service, 1);
  expect(layoutChangeOf(cluster.view, service, saved)).toContain("has the data directory in 18");
});
