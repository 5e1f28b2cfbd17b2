import { describe, expect, test } from "bun:test";
import { PLANNERS } from "../../../core/leader/planners.ts";
import type { ServiceSpec, UpdateConfig } from "../../../core/objects/service.ts";
import {
  aCluster,
  aNode,
  anAgent,
  aService,
  aState,
  runningTasks,
  runToQuiet,
  scaleTo,
  setImage,
  START_MS,
  updateSpec,
} from "../../fixtures/cluster.ts";

/** `crash:N` images exit after N seconds, and `sick` ones never pass their health check. */
const agent = anAgent(({ spec, status }, nowMs) => {
  const [name, seconds] = spec.ContainerSpec.Image.split(":");
  if (name === "sick") return nowMs - status.atMs >= 20_000 ? "failed" : "ready";
  const isDue = status.state === "running" && nowMs - status.atMs >= Number(seconds) * 1_000;
  return name === "crash" && isDue ? "failed" : undefined;
});

function start(options: {
  image?: string;
  replicas?: number;
  update?: UpdateConfig;
  level?: number;
}) {
  const { image = "good:1", replicas = 2, level } = options;
  const update = { FailureAction: "rollback", ...options.update } as const;
  const web = aService("web", { replicas, image, update, labels: { team: "a", old: "1" } });
  const cluster = aState({
    cluster: aCluster(level === undefined ? {} : { level }),
    nodes: [aNode({ id: "n1" }), aNode({ id: "n2" })],
    services: [level === undefined ? { ...web, lastConverged: "none" } : web],
  });
  let nowMs = START_MS;
  const service = () => cluster.view.service("web") ?? expect.unreachable();
  const run = (seconds: number) => {
    for (const endMs = nowMs + seconds * 1_000; nowMs < endMs; nowMs += 500) {
      // Drop the reports that change nothing, so that each step ends.
      const quiet: typeof agent = (task, atMs) => {
        const status = agent(task, atMs);
        return status?.state === task.status.state ? undefined : status;
      };
      runToQuiet(cluster, { planners: PLANNERS, agent: quiet, nowMs, untilMs: nowMs });
    }
  };
  const change = (edit: (spec: ServiceSpec) => ServiceSpec) =>
    updateSpec(cluster, "web", edit, nowMs);
  run(30);
  return {
    service,
    run,
    change,
    deploy: (next: string) => change((spec) => setImage(spec, next)),
    images: () => runningTasks(cluster.view, "web").map(({ spec }) => spec.ContainerSpec.Image),
    image: () => service().spec.TaskTemplate.ContainerSpec.Image,
  };
}

describe("an automatic rollback", () => {
  for (const Order of ["stop-first", "start-first"] as const) {
    test.each(["sick", "crash:3"])(
      `keeps the scale and labels set during a ${Order} update to %s`,
      (bad) => {
        const web = start({ update: { Order } });
        web.change((spec) => setImage({ ...spec, Labels: { ...spec.Labels, release: "2" } }, bad));
        web.run(1);
        web.change((spec) => scaleTo(spec, 3));
        web.change((spec) => ({ ...spec, Labels: { team: "b", release: "2" } }));
        expect(web.service().previousSpec?.TaskTemplate.ContainerSpec.Image).toBe(bad);
        web.run(60);
        expect(web.service().updateStatus?.state).toBe("rollback_completed");
        expect(web.images()).toEqual(["good:1", "good:1", "good:1"]);
        expect(web.service().spec.Labels).toEqual({ team: "b" });
      },
    );
  }

  test("happens although the only replica was updated before the service was labelled", () => {
    const web = start({ replicas: 1 });
    web.deploy("crash:3");
    web.run(1);
    web.change((spec) => ({ ...spec, Labels: { team: "b" } }));
    web.run(3);
    expect(web.image()).toBe("good:1");
  });

  test("skips an earlier bad update that was still in progress", () => {
    const web = start({});
    web.deploy("sick");
    web.run(5);
    web.deploy("crash:1");
    web.run(60);
    expect(web.images()).toEqual(["good:1", "good:1"]);
  });

  test("skips an update that completed and then went into a crash loop", () => {
    const web = start({});
    web.deploy("crash:8");
    web.run(60);
    expect(web.service().updateStatus?.state).toBe("completed");
    web.deploy("crash:1");
    web.run(60);
    expect(web.images()).toEqual(["good:1", "good:1"]);
  });

  test.each([6, 60])("returns to a good update that started %d s earlier", (seconds) => {
    const web = start({});
    web.deploy("good:2");
    web.run(seconds);
    web.deploy("crash:1");
    web.run(60);
    expect(web.images()).toEqual(["good:2", "good:2"]);
  });

  test("does not return to a first version that is in a crash loop", () => {
    const web = start({ image: "crash:3" });
    web.deploy("crash:1");
    web.run(30);
    expect(web.image()).toBe("crash:1");
    expect(web.service().updateStatus).toMatchObject({
      state: "paused",
      message: expect.stringContaining("no earlier version has converged"),
    });
  });

  test("returns to the previous spec in a cluster with older managers", () => {
    const web = start({ level: 2 });
    web.deploy("crash:1");
    expect(web.service().lastConverged).toBeUndefined();
    web.run(60);
    expect(web.images()).toEqual(["good:1", "good:1"]);
  });
});

test("scaling leaves a failed update paused, and an unchanged spec retries it", () => {
  const web = start({ replicas: 3, update: { FailureAction: "pause", Delay: 10e9 } });
  web.deploy("crash:1");
  web.run(30);
  const good = () => web.images().filter((image) => image === "good:1");
  web.change((spec) => scaleTo(spec, 4));
  web.run(30);
  expect([web.service().updateStatus?.state, good().length]).toEqual(["paused", 2]);
  web.change((spec) => spec);
  web.run(30);
  expect([web.service().updateStatus?.state, good().length]).toEqual(["paused", 1]);
});

test("a third spec is stored only while the previous one is not the rollback target", () => {
  const web = start({});
  expect(web.service().lastConverged).toBeUndefined();
  web.change((spec) => scaleTo(spec, 3));
  expect(web.service().lastConverged).toBeUndefined();
  const { specVersion } = web.service();
  web.deploy("good:2");
  expect(web.service().lastConverged).toEqual({ specVersion });
  web.change((spec) => scaleTo(spec, 4));
  expect(web.service().lastConverged).toMatchObject({ specVersion, spec: { Name: "web" } });
  web.run(60);
  expect(web.service().lastConverged).toBeUndefined();
});
