/** Tests the observer against an engine that responds late, not at all, or with stale data. */
import { describe, expect, spyOn, test } from "bun:test";
import * as fs from "node:fs";
import {
  CLUSTER_ID_LABEL,
  TASK_ID_LABEL,
  TASK_NAME_LABEL,
} from "../../../../agent/platform/host/engine-labels.ts";
import type { ContainerDetails, Docker } from "../../../../agent/runtime/reconciler/docker.ts";
import { createObserver, observedContainer } from "../../../../agent/runtime/reconciler/observe.ts";
import { ClusterError } from "../../../../core/errors.ts";

const NEVER = "0001-01-01T00:00:00Z";
const STARTED = "2026-01-01T00:00:00Z";

type Container = { State?: object; Config?: object; Name?: string };

/** Returns the engine's inspection of the container of task `t<id>`. */
function details(id: string, { State, Config, Name = `/web.t${id}` }: Container = {}) {
  const Labels = {
    [CLUSTER_ID_LABEL]: "cluster1",
    [TASK_ID_LABEL]: `t${id}`,
    [TASK_NAME_LABEL]: `web.t${id}`,
  };
  return {
    Id: id,
    Name,
    State: {
      Status: "running",
      Running: true,
      Pid: 7,
      ExitCode: 0,
      StartedAt: STARTED,
      FinishedAt: NEVER,
      ...State,
    },
    Config: { Labels, ...Config },
    NetworkSettings: { Networks: {}, Ports: {} },
  } as unknown as ContainerDetails; // only the fields that the observer reads
}

/** A mock engine with containers a, b and c, whose inspections can be replaced by ID. */
function anEngine() {
  const answers = new Map<string, () => Promise<ContainerDetails | undefined>>();
  const ids = ["a", "b", "c"];
  const listed = new Set(ids);
  for (const id of ids) answers.set(id, async () => details(id));
  let lateCount = 0;
  const docker = {
    listContainers: async () =>
      [...listed].map((id) => ({ id, labels: { [TASK_ID_LABEL]: `t${id}` } })),
    listNetworks: async () => [],
    inspectContainer: async (id: string) => answers.get(id)?.(),
  } as unknown as Docker; // only the calls that the observer makes
  const observer = createObserver({
    docker,
    isKnown: () => false,
    onLateAnswer: () => {
      lateCount += 1;
    },
  });
  const observe = async () => {
    const { containers, unansweredTaskIds } = await observer.observe("cluster1");
    return { tasks: [...containers.keys()].sort(), unanswered: [...unansweredTaskIds], containers };
  };
  return { answers, listed, observer, observe, lateCount: () => lateCount };
}

const refuse =
  (code: "docker" | "unavailable", set: object = {}) =>
  async () => {
    throw new ClusterError(code, "layer does not exist", { details: { status: 500, ...set } });
  };

describe("observer", () => {
  test("a failed inspection affects only that container", async () => {
    const { answers, observe, observer } = anEngine();
    answers.set("b", refuse("docker"));
    expect(await observe()).toMatchObject({ tasks: ["ta", "tc"], unanswered: ["tb"] });
    answers.set("b", async () => details("b"));
    observer.markAllStale();
    expect(await observe()).toMatchObject({ tasks: ["ta", "tb", "tc"], unanswered: [] });
  });

  test("a known container keeps its state while its inspection times out", async () => {
    const { answers, observe, observer } = anEngine();
    await observe();
    answers.set("b", refuse("unavailable", { isSlow: true }));
    observer.markStale("b");
    expect(await observe()).toMatchObject({ tasks: ["ta", "tb", "tc"], unanswered: ["tb"] });
  });

  test("a slow inspection does not block the others, and its result is used later", async () => {
    const { answers, observe, lateCount } = anEngine();
    const slow = Promise.withResolvers<ContainerDetails>();
    answers.set("b", () => slow.promise);
    expect(await observe()).toMatchObject({ tasks: ["ta", "tc"], unanswered: ["tb"] });
    expect(await observe()).toMatchObject({ tasks: ["ta", "tc"], unanswered: ["tb"] });
    slow.resolve(details("b"));
    while (lateCount() === 0) await Bun.sleep(1);
    expect(await observe()).toMatchObject({ tasks: ["ta", "tb", "tc"], unanswered: [] });
  });

  test("an unreachable engine is an error, and everything is inspected again", async () => {
    const { answers, observe } = anEngine();
    answers.set("b", refuse("unavailable"));
    await expect(observe()).rejects.toThrow("layer does not exist");
    answers.set("b", async () => details("b"));
    expect(await observe()).toMatchObject({ tasks: ["ta", "tb", "tc"], unanswered: [] });
  });

  test("a container is not dropped because of an incomplete list or an unknown name", async () => {
    const { listed, observe, observer } = anEngine();
    await observe();
    listed.delete("b");
    observer.markAllStale();
    observer.markStale("web.tb");
    expect((await observe()).tasks).toEqual(["ta", "tb", "tc"]);
  });

  test("a removed container keeps the exit code from the engine's event", async () => {
    const { answers, listed, observe, observer } = anEngine();
    await observe();
    for (const id of ["a", "b"]) {
      answers.set(id, async () => undefined);
      listed.delete(id);
    }
    observer.noteEnd("a", { exitCode: 3, finishedAtMs: 5 });
    observer.markAllStale();
    const { containers } = await observe();
    expect([...containers.keys()].sort()).toEqual(["ta", "tc"]);
    expect(containers.get("ta")).toMatchObject({ state: "exited", exitCode: 3, finishedAtMs: 5 });
    observer.markAllStale();
    expect((await observe()).tasks).toEqual(["tc"]);
  });
});

describe("observedContainer()", () => {
  const health = (State: object, Healthcheck: object = { Test: ["CMD", "true"] }) =>
    observedContainer(details("a", { State, Config: { Healthcheck } }), "ta").health;
  const unhealthy = (FailingStreak: number) => ({ Health: { Status: "unhealthy", FailingStreak } });

  test("only a host directory that is not on a local file system is reported as remote", () => {
    using _ = spyOn(fs, "readFileSync").mockReturnValue(
      [
        "1 0 8:1 /srv /local rw - ext4 /dev/sda1 rw",
        "2 0 0:40 /db /on\\040nas rw shared:1 - nfs4 nas:/ rw",
      ].join("\n"),
    );
    const Mounts = ["/local", "/on nas"].map((it) => ({ Type: "bind", RW: true, Destination: it }));
    const running = { ...details("a", { State: { Running: true } }), Mounts } as ContainerDetails;
    expect(observedContainer(running, "ta").remoteTargets).toEqual(["/on nas"]);
  });

  test("a container is unhealthy only after enough failed checks", () => {
    expect(health(unhealthy(3))).toBe("unhealthy");
    expect(health(unhealthy(2))).toBe("starting");
    expect(health(unhealthy(0))).toBe("starting");
    expect(health(unhealthy(1), { Retries: 1 })).toBe("unhealthy");
    expect(health({ ...unhealthy(3), Paused: true })).toBe("starting");
  });
});
