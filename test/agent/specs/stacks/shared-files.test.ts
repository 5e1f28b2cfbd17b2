import { refuseSharedFiles } from "../../../../agent/specs/stacks/shared-files.ts";
import { expect, test } from "bun:test";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { createScenario, service } from "../../features/deploy/scenario.ts";

const labelsOf = (version: number) => ({
  "shoal.project.path": "./code",
  "shoal.project.files": `shoal.internal/any/files/code@sha256:${`${version}`.repeat(64)}`,
});

function mounting(spec: ServiceSpec, version: number, more = {}): ServiceSpec {
  const mount = {
    Type: "volume",
    Source: "s_code",
    Target: "/code",
    VolumeOptions: { Labels: labelsOf(version), ...more },
  };
  spec.TaskTemplate.ContainerSpec.Mounts = [mount];
  return spec;
}
const web = (version: number, more = {}) => mounting(service("web", "ok:1"), version, more);

test("a service that would be kept with other files is refused, and so is a change of type", () => {
  const s = createScenario();
  s.deploy([web(1), mounting(service("worker", "ok:1"), 1)]);
  s.settle();
  expect(() => s.deploy([web(2)], {}, { prune: false })).toThrow("worker would be kept");
  expect(() => s.deploy([web(2, { Subpath: "file" })])).toThrow("no longer a directory");
  expect(s.deploy([web(2)]).isChange).toBe(true);
});

test("a canary cannot change the files that other replicas use", () => {
  const s = createScenario();
  const replicas = (version: number) => [
    mounting(service("web", "ok:1", { replicas: 2 }), version),
  ];
  s.deploy(replicas(1));
  s.settle();
  expect(() => s.deploy(replicas(2), {}, { canaryTasks: 1 })).toThrow("files in a volume");
});

test("a rollback restarts a service whose volume only a removed one has changed", () => {
  const s = createScenario();
  s.deploy([web(1)]);
  s.settle();
  s.deploy([web(1), mounting(service("added", "crash:1"), 2)], { onFailure: "rollback" });
  s.settle();
  expect(s.started.filter((image) => image === "ok:1")).toHaveLength(2);
});

test("one service is not rolled back to other files than those that another shares", () => {
  const s = createScenario();
  const rollBack = () => refuseSharedFiles(s.view, s.live("web"), web(1));
  s.deploy([web(2)]);
  rollBack();
  s.deploy([web(2), mounting(service("worker", "ok:1"), 2)]);
  expect(rollBack).toThrow("which service worker also uses");
});

test("the plan says that a return to the previous files keeps a service's changes", () => {
  const s = createScenario();
  const warns = (spec: ServiceSpec) => {
    const { warnings } = s.deploy([spec]);
    s.settle();
    return warnings.some((it) => it.includes("./code returns to its previous files"));
  };
  const warned = [1, 2, 1, 1, 2, 3].map((version) => warns(web(version)));
  expect(warned).toEqual([false, false, true, false, false, false]);
  const Labels = { ...labelsOf(2), "shoal.project.on-conflict": "keep" };
  expect(warns(web(2, { Labels }))).toBe(false);
});
