/** Tests the reconciler against a real dockerd, started by engine.ts. */
import { afterAll, afterEach, beforeAll, describe, expect, test } from "bun:test";
import { existsSync, mkdtempSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Worker } from "node:worker_threads";
import type { AssignmentItem } from "../../../../core/dispatcher/assignment.ts";
import type { NodeDescription } from "../../../../core/objects/node.ts";
import type { RestartPolicy, Task, TaskStatus } from "../../../../core/objects/task.ts";
import { taskName } from "../../../../core/objects/task.ts";
import { createDocker } from "../../../../agent/runtime/reconciler/docker.ts";
import { createImages } from "../../../../agent/runtime/reconciler/image.ts";
import { openLocalStore } from "../../../../agent/runtime/reconciler/local-store.ts";
import { createLivenessProbes } from "../../../../agent/runtime/reconciler/liveness-probes.ts";
import { createDockerNetworks } from "../../../../agent/runtime/reconciler/networks.ts";
import { readOpenPorts } from "../../../../agent/runtime/reconciler/open-ports.ts";
import type {
  ReconcilerResponse,
  ReconcilerInput,
  ReconcilerOutput,
} from "../../../../agent/runtime/reconciler/protocol.ts";
import {
  type Reconciler,
  startReconciler,
} from "../../../../agent/runtime/reconciler/reconciler.ts";
import { createTaskFiles } from "../../../../agent/runtime/reconciler/task-files.ts";
import { workerClient } from "../../../../agent/platform/host/worker-client.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { engineUnavailable, startEngine, TEST_IMAGE, type TestEngine } from "./engine.ts";
import { aNetwork, aSecret, aSettings, aTask, items } from "./wanted.ts";

const reason = engineUnavailable();
if (reason) console.log(`SKIP reconciler.test.ts: ${reason}`);

describe.skipIf(reason !== undefined)("reconciler", () => {
  let engine: TestEngine;
  let node: TestNode;
  beforeAll(async () => {
    engine = await startEngine();
    node = startNode(engine);
  });
  afterAll(async () => {
    await node.reconciler.stop();
    await engine.stop();
  });
  afterEach(async () => {
    node.assign([], { isComplete: true });
    await waitFor("all containers are gone", () => engine.docker("ps", "-aq") === "");
  });

  test("a task goes through all states to running, and to shutdown when asked", async () => {
    const task = aTask("t1", { container: { Env: ["WHO={{.Service.Name}}-{{.Task.Slot}}"] } });
    node.assign([items.task(task)]);
    const running = await node.untilState("t1", "running");
    expect(node.sequence("t1")).toEqual([
      "accepted accepted",
      "preparing preparing",
      "ready prepared",
      "starting starting",
      "running started",
    ]);
    expect(running.container?.pid).toBeGreaterThan(0);
    const name = taskName(task);
    expect(engine.docker("inspect", "-f", "{{.Id}}", name)).toBe(running.container?.id ?? "");
    expect(engine.docker("inspect", "-f", "{{.Config.Env}}", name)).toContain("WHO=web-1");
    node.assign([items.task({ ...task, desiredState: "shutdown" })]);
    const shutdown = await node.untilState("t1", "shutdown");
    expect(shutdown.message).toBe("shutdown");
    // The container is kept while the task is assigned, so that its logs stay available.
    expect(engine.docker("inspect", "-f", "{{.State.Status}}", name)).toBe("exited");
    await waitFor("the status is reported", () => node.sent.get("t1")?.state === "shutdown");
  });

  test("exit codes decide between complete and failed", async () => {
    node.assign([
      items.task(aTask("ok", { container: { Command: ["true"] } })),
      items.task(aTask("bad", { slot: 2, container: { Command: ["sh", "-c", "exit 3"] } })),
    ]);
    const ok = await node.untilState("ok", "complete");
    expect(ok).toMatchObject({ message: "finished", container: { exitCode: 0 } });
    expect(node.sequence("ok")).toContain("running started");
    const bad = await node.untilState("bad", "failed");
    expect(bad).toMatchObject({
      message: "started",
      err: "task: non-zero exit (3)",
      container: { exitCode: 3 },
    });
  });

  test("a task stays ready until its desired state is running", async () => {
    const task = aTask("held", { desiredState: "ready" });
    node.assign([items.task(task)]);
    await node.untilState("held", "ready");
    expect(engine.docker("inspect", "-f", "{{.State.Status}}", taskName(task))).toBe("created");
    node.assign([items.task({ ...task, desiredState: "running" })]);
    await node.untilState("held", "running");
  });

  test("a missing image rejects the task with the engine's message", async () => {
    node.assign([items.task(aTask("noimg", { container: { Image: "127.0.0.1:1/none" } }))]);
    const status = await node.untilState("noimg", "rejected");
    expect(status.message).toBe("preparing");
    expect(status.err).toStartWith("No such image: 127.0.0.1:1/none:latest");
  });

  test("a hostname change is reported", async () => {
    const clock = { aheadMs: 0 };
    const host = { name: "before" };
    await node.reconciler.stop();
    node = startNode(engine, node.sent, clock, host);
    node.assign([]);
    await waitFor("the first hostname is reported", () => node.hostname() === "before");
    host.name = "after";
    // No event reports the change, so advance the clock to the next refresh.
    clock.aheadMs = 60_000;
    node.assign([]);
    await waitFor("the new hostname is reported", () => node.hostname() === "after");
    clock.aheadMs = 0;
  });

  test("a config-only network with hidden IPAM settings is read through a temporary network", async () => {
    const range = ["--subnet", "10.7.0.0/24", "--ip-range", "10.7.0.64/28"];
    engine.docker("network", "create", "--config-only", ...range, "cfg");
    const docker = createDocker(engine.socket);
    const silent = {
      ...docker,
      // Hide the IPAM settings, as Engine 29 does.
      inspectNetwork: async (ref: string) => {
        const found = await docker.inspectNetwork(ref);
        return found?.ConfigOnly ? { ...found, IPAM: { Config: null } } : found;
      },
    };
    const network = aNetwork("netm", { name: "made", driver: "bridge" });
    network.spec.ConfigFrom = "cfg";
    // A running reconciler removes the network, because no task uses it.
    await node.reconciler.stop();
    try {
      await createDockerNetworks(silent, 1_500).ensure(network, "cluster1");
      const format = "{{range .IPAM.Config}}{{.Subnet}} {{.IPRange}}{{end}}";
      expect(engine.docker("network", "inspect", "made", "-f", format)).toBe(
        "10.7.0.0/24 10.7.0.64/28",
      );
      expect(engine.docker("network", "ls", "-qf", "name=shoal-config")).toBe("");
      engine.docker("network", "rm", "made", "cfg");
    } finally {
      node = startNode(engine, node.sent);
    }
  });

  test("a volume with other options than the service's is used, with a warning", async () => {
    const volume = (Name: string, Options: Record<string, string>) => ({
      Mounts: [
        {
          Type: "volume",
          Source: "vol1",
          Target: "/data",
          VolumeOptions: { DriverConfig: { Name, Options } },
        },
      ],
    });
    const options = { type: "tmpfs", device: "tmpfs" };
    node.assign([items.task(aTask("v1", { container: volume("local", options) }))]);
    expect(await node.untilState("v1", "running")).not.toHaveProperty("err");
    const other = volume("local", { ...options, o: "size=1m" });
    node.assign([items.task(aTask("v2", { slot: 2, container: other }))]);
    const { err } = await node.untilState("v2", "running");
    expect(err).toContain("its driver options (o) differ from the service's");
    node.assign([items.task(aTask("v3", { slot: 3, container: volume("nfs", {}) }))]);
    expect((await node.untilState("v3", "rejected")).err).toContain("vol1");
    node.assign([], { isComplete: true });
    await waitFor("the volume is free", () => engine.docker("ps", "-aq") === "");
    engine.docker("volume", "rm", "vol1");
  });

  test("a command that cannot be started fails the task with the engine's message", async () => {
    node.assign([items.task(aTask("nocmd", { container: { Command: ["/nowhere"] } }))]);
    const status = await node.untilState("nocmd", "failed");
    expect(status.message).toBe("starting");
    expect(status.err).toContain("/nowhere");
    expect(status.hasNotRun).toBe(true);
  });

  test("a health check gates the running state, and an unhealthy container fails the task", async () => {
    const container = {
      Command: ["sh", "-c", "sleep 600 & wait"],
      Healthcheck: {
        Test: ["CMD", "test", "-e", "/tmp/healthy"],
        Interval: 100_000_000,
        Timeout: 2_000_000_000,
        Retries: 1,
        StartPeriod: 60_000_000_000,
      },
    };
    const task = aTask("health", { container });
    const bad = aTask("sick", {
      slot: 2,
      container: { ...container, Healthcheck: { ...container.Healthcheck, StartPeriod: 0 } },
    });
    node.assign([items.task(task), items.task(bad)]);
    const sick = await node.untilState("sick", "failed");
    expect(sick.err).toBe("task: non-zero exit (137): dockerexec: unhealthy container");
    expect(node.sequence("sick")).not.toContain("running started");
    expect(node.last("health")?.state).toBe("starting");
    engine.docker("exec", taskName(task), "touch", "/tmp/healthy");
    await node.untilState("health", "running");
  });

  test("a task with a published port runs once a program in its container listens there", async () => {
    const port = { Protocol: "tcp", TargetPort: 80, PublishedPort: 8_080, PublishMode: "ingress" };
    const portsSeenBefore = [{ port: "80/tcp", isOpen: true }];
    // Listen on loopback first, which must not count, then on the IPv6 wildcard address from a child process.
    const serve =
      "busybox httpd -f -p 127.0.0.1:80 & until test -e /tmp/go; do sleep 0.1; done; kill $!; wait; busybox httpd -p '[::]:80'; sleep 600";
    const container = { Command: ["sh", "-c", serve] };
    const task = aTask("listens", { ports: [port], portsSeenBefore, container });
    node.assign([items.task(task)]);
    await waitFor("the awaited port is reported", () => node.last("listens")?.err);
    expect(node.last("listens")).toMatchObject({
      state: "starting",
      err: "not listening on 80/tcp yet",
    });
    engine.docker("exec", taskName(task), "touch", "/tmp/go");
    const status = await node.untilState("listens", "running");
    expect(status.portsSeen).toEqual([{ port: "80/tcp", isOpen: true }]);
    expect(status.err).toBeUndefined();
  });

  test("a container that is killed or removed manually fails its task", async () => {
    const [killed, removed] = [aTask("killed"), aTask("removed", { slot: 2 })];
    node.assign([items.task(killed), items.task(removed)]);
    await node.untilState("killed", "running");
    await node.untilState("removed", "running");
    engine.docker("kill", taskName(killed));
    engine.docker("rm", "-f", taskName(removed));
    expect(await node.untilState("killed", "failed")).toMatchObject({
      err: "task: non-zero exit (137)",
    });
    expect(await node.untilState("removed", "failed")).toMatchObject({
      err: "task: non-zero exit (137)",
    });
  });

  test("a container that is paused, committed or renamed keeps its task running, even with a health check", async () => {
    const Healthcheck = { Test: ["CMD", "true"], Interval: 1_000_000_000, Retries: 2 };
    const Command = ["sh", "-c", "sleep 600 & wait"];
    const tasks = ["paused", "committed", "moved"].map((id, slot) =>
      aTask(id, { slot: slot + 1, container: { Command, Healthcheck } }),
    );
    node.assign(tasks.map(items.task));
    for (const { id } of tasks) await node.untilState(id, "running");
    const [paused = "", committed = "", moved = ""] = tasks.map(taskName);
    const health = (name: string) =>
      engine.docker("inspect", "-f", "{{.State.Health.Status}}", name);
    engine.docker("pause", paused);
    engine.docker("commit", committed, "snapshot");
    engine.docker("rename", moved, "elsewhere");
    // The engine reports this status while checks are suspended.
    expect(health(paused)).toBe("unhealthy");
    await waitFor(
      "the next check of the committed container",
      () => health(committed) === "healthy",
    );
    engine.docker("unpause", paused);
    await waitFor("the next check of the paused container", () => health(paused) === "healthy");
    for (const { id } of tasks) expect(node.last(id)?.state).toBe("running");
    expect(engine.docker("ps", "-q").split("\n")).toHaveLength(tasks.length);
  });

  test("a paused container is stopped when its task is shut down", async () => {
    const task = aTask("frozen");
    node.assign([items.task(task)]);
    await node.untilState("frozen", "running");
    engine.docker("pause", taskName(task));
    node.assign([items.task({ ...task, desiredState: "shutdown" })]);
    await node.untilState("frozen", "shutdown");
  });

  test("after a prune, an unstarted container is recreated and a finished job is complete", async () => {
    const held = aTask("waits", { desiredState: "ready" });
    const job = aTask("job", {
      slot: 2,
      desiredState: "complete",
      jobIteration: 1,
      container: { Command: ["sh", "-c", "until test -e /tmp/go; do sleep 0.1; done"] },
    });
    node.assign([items.task(held), items.task(job), items.task(aTask("serves", { slot: 3 }))]);
    await node.untilState("waits", "ready");
    await node.untilState("job", "running");
    await node.untilState("serves", "running");
    const before = engine.docker("inspect", "-f", "{{.Id}}", taskName(held));
    engine.docker("exec", taskName(job), "touch", "/tmp/go");
    await waitFor("both are pruned", () => {
      engine.docker("container", "prune", "-f");
      return (
        !engine.docker("ps", "-aq", "--no-trunc").includes(before) &&
        node.last("job")?.state !== "running"
      );
    });
    expect(node.last("job")).toMatchObject({ state: "complete", container: { exitCode: 0 } });
    node.assign([items.task({ ...held, desiredState: "running" })]);
    await node.untilState("waits", "running");
    expect(node.last("serves")?.state).toBe("running");
  });

  test("an unstarted task survives a prune of its network", async () => {
    const alpha = aNetwork("netalpha0001", { name: "alpha" });
    const networks = [{ networkId: alpha.id, address: "10.77.1.9", aliases: [] }];
    const held = aTask("lacks", { desiredState: "ready", networks });
    node.assign([items.network(alpha), items.task(held)]);
    await node.untilState("lacks", "ready");
    expect(engine.docker("network", "prune", "-f")).toContain("alpha");
    node.assign([items.task({ ...held, desiredState: "running" })]);
    await node.untilState("lacks", "running");
    expect(engine.docker("exec", taskName(held), "ip", "-4", "addr")).toContain("10.77.1.9/24");
  });

  test("a restarted reconciler adopts running containers and reports the exits that it missed", async () => {
    const [stays, ends] = [aTask("stays"), aTask("ends", { slot: 2 })];
    node.assign([items.task(stays), items.task(ends)]);
    const before = await node.untilState("stays", "running");
    await node.untilState("ends", "running");
    await node.reconciler.stop();
    engine.docker("stop", "-t", "0", taskName(ends));
    const finishedAt = engine.docker("inspect", "-f", "{{.State.FinishedAt}}", taskName(ends));
    node = startNode(engine, node.sent);
    // Simulate a new manager session.
    node.reconciler.reportAll();
    const ended = await node.untilState("ends", "failed");
    expect(ended.err).toBe("task: non-zero exit (137)");
    expect(ended.atMs).toBe(Date.parse(finishedAt));
    // No assignments are sent again, so the reconciler resumes from node.db.
    await waitFor("reported again", () => node.sent.get("stays")?.state === "running");
    expect(engine.docker("inspect", "-f", "{{.Id}}", taskName(stays))).toBe(
      before.container?.id ?? "",
    );
    expect(node.sequence("stays")).toEqual([]);
  });

  test("tasks that exit while no manager is reachable are restarted under their restart policy", async () => {
    const withPolicy = (task: Task, policy: RestartPolicy): Task => ({
      ...task,
      spec: { ...task.spec, RestartPolicy: { Delay: 0, ...policy } },
    });
    const lost = withPolicy(aTask("lost"), {});
    const limited = withPolicy(aTask("limited", { slot: 2 }), {
      Condition: "on-failure",
      MaxAttempts: 1,
    });
    const once = withPolicy(aTask("once", { slot: 3 }), { Condition: "none" });
    const tasks = [lost, limited, once];
    node.assign(tasks.map((task) => items.task(task)));
    for (const { id } of tasks) await node.untilState(id, "running");
    const id = engine.docker("inspect", "-f", "{{.Id}}", taskName(lost));
    // Simulate a power failure, after which no manager is reachable.
    await node.reconciler.stop();
    for (const task of tasks) engine.docker("stop", "-t", "0", taskName(task));
    const clock = { aheadMs: 0 };
    node = startNode(engine, node.sent, clock);
    for (const task of tasks) await node.untilState(task.id, "failed");
    const isRunning = (task: Task) =>
      engine.docker("inspect", "-f", "{{.State.Running}}", taskName(task)) === "true";
    // Nothing restarts yet, because a manager may still become reachable.
    expect(tasks.map(isRunning)).toEqual([false, false, false]);
    clock.aheadMs = 10_000;
    const again = await node.untilState("lost", "running");
    await node.untilState("limited", "running");
    expect(again.container?.id).toBe(id);
    expect(again.startedAgain).toMatchObject({
      count: 1,
      why: "the task exited (task: non-zero exit (137))",
    });
    expect(node.last("once")?.state).toBe("failed");
    // `limited` has used its only attempt, while `lost` has no limit.
    for (const task of [lost, limited]) engine.docker("kill", taskName(task));
    await waitFor("the second start", () => node.last("lost")?.startedAgain?.count === 2);
    await node.untilState("lost", "running");
    await node.untilState("limited", "failed");
    // Once a manager is reachable, the node no longer restarts tasks.
    node.reconciler.reportAll();
    engine.docker("kill", taskName(lost));
    expect((await node.untilState("lost", "failed")).err).toBe("task: non-zero exit (137)");
    clock.aheadMs = 60_000;
    node.reconciler.reportAll();
    await waitFor("all statuses are reported", () => node.sent.get("lost")?.state === "failed");
    expect(tasks.map(isRunning)).toEqual([false, false, false]);
    // Local restarts resume when contact is lost again.
    node.reconciler.managersLost();
    clock.aheadMs = 70_000;
    expect((await node.untilState("lost", "running")).startedAgain?.count).toBe(3);
    expect(isRunning(limited)).toBe(false);
  });

  test("a removed node restarts no task, and stops a stateful one on storage that others may reach", async () => {
    const Options = {
      type: "none",
      o: "bind",
      device: mkdtempSync(join(tmpdir(), "shoal-device-")),
    };
    const VolumeOptions = { DriverConfig: { Name: "local", Options } };
    const shared = aTask("shared", {
      serviceLabels: { "shoal.stateful": "true" },
      container: { Mounts: [{ Type: "volume", Source: "nas", Target: "/data", VolumeOptions }] },
    });
    const [kept, ended] = [aTask("kept", { slot: 2 }), aTask("ended", { slot: 3 })];
    const tasks = [shared, kept, ended];
    node.assign(tasks.map((task) => items.task(task)));
    for (const { id } of tasks) await node.untilState(id, "running");
    await node.reconciler.stop();
    engine.docker("stop", "-t", "0", taskName(ended));
    const clock = { aheadMs: 0 };
    node = startNode(engine, node.sent, clock);
    await node.untilState("ended", "failed");
    node.reconciler.nodeRemoved();
    await node.reconciler.stop();
    node = startNode(engine, node.sent, clock);
    clock.aheadMs = 60_000;
    await node.untilState("shared", "shutdown");
    rmSync(Options.device, { recursive: true });
    node.reconciler.managersLost();
    await Bun.sleep(1_000);
    expect(engine.docker("ps", "--format={{.Names}}")).toBe(taskName(kept));
    // A manager accepts the node again, and is lost later.
    node.reconciler.reportAll();
    node.reconciler.managersLost();
    clock.aheadMs = 120_000;
    await node.untilState("ended", "running");
    node.assign([], { isComplete: true });
    await waitFor("all containers are gone", () => engine.docker("ps", "-aq") === "");
    engine.docker("volume", "rm", "nas");
  });

  test("after a power failure, tasks restart without delay and in dependency order", async () => {
    const patient = (task: Task): Task => ({
      ...task,
      spec: { ...task.spec, RestartPolicy: { Delay: 3_600_000_000_000 } },
    });
    const base = patient(
      aTask("base", {
        serviceName: "base",
        container: {
          Command: ["sh", "-c", "rm -f /tmp/up; sleep 2; touch /tmp/up; sleep 600"],
          Healthcheck: {
            Test: ["CMD", "test", "-e", "/tmp/up"],
            Interval: 200_000_000,
            Retries: 99,
          },
        },
      }),
    );
    const labels = { "shoal.depends-on": "base:healthy" };
    const shop = patient(aTask("shop", { serviceName: "shop", serviceLabels: labels }));
    const tasks = [shop, base];
    node.assign(tasks.map((task) => items.task(task)));
    for (const { id } of tasks) await node.untilState(id, "running");
    await node.reconciler.stop();
    for (const task of tasks) engine.docker("stop", "-t", "0", taskName(task));
    const host = { name: "host1", isFirstSinceBoot: true };
    node = startNode(engine, node.sent, { aheadMs: 0 }, host);
    for (const { id } of tasks) await node.untilState(id, "failed");
    await waitFor("the question for others", () => node.awaited().join() === "base");
    node.reconciler.runsElsewhere([]);
    const { startedAgain } = await node.untilState("shop", "running");
    expect(startedAgain).toMatchObject({ count: 1, why: "the host rebooted" });
    const startedMs = (task: Task) =>
      Date.parse(engine.docker("inspect", "-f", "{{.State.StartedAt}}", taskName(task)));
    expect(startedMs(shop) - startedMs(base)).toBeGreaterThan(2_000);
  });

  test.each([
    ["right", 0],
    ["at 1970, and known to be later than some hours ago", -Date.now()],
  ])("a cron job runs on schedule without managers, with a clock that is %s", async (_, offMs) => {
    const due = aTask(`due${offMs}`, {
      jobIteration: 1,
      desiredState: "complete",
      createdAtMs: Date.now(),
      serviceLabels: { "shoal.schedule": "@hourly" },
      container: { Command: ["sh", "-c", "date; sleep 1"] },
    });
    const once = { ...due, id: `once${offMs}`, slot: 2 };
    const tasks = [
      due,
      { ...once, spec: { ...due.spec, RestartPolicy: { Condition: "none" as const } } },
    ];
    node.assign(tasks.map((task) => items.task(task)));
    for (const { id } of tasks) await node.untilState(id, "complete");
    const first = node.last(due.id);
    await node.reconciler.stop();
    const clock = { aheadMs: offMs + 10_000 };
    node = startNode(engine, node.sent, clock);
    const error = { aheadMs: offMs + 20_000_000, isGuess: true };
    if (offMs !== 0) node.reconciler.followClock(error);
    await node.untilState(due.id, "complete");
    clock.aheadMs = offMs + 3_610_000;
    node.reconciler.managersLost();
    // The managers see the previous run's status until the local run has finished.
    await waitFor("the second run", () => node.last(due.id)?.state === "running");
    await waitFor(
      "the status of the second run",
      () => node.sent.get(due.id)?.message === "finished; the next run has started",
    );
    expect(node.sent.get(due.id)?.state).toBe("complete");
    await waitFor("its end", () => node.last(due.id)?.state === "complete");
    const second = node.last(due.id);
    expect(second?.startedAgain).toMatchObject({ count: 1, why: "the scheduled run was due" });
    expect(second?.container?.id).toBe(first?.container?.id ?? "");
    expect(engine.docker("logs", taskName(due)).split("\n")).toHaveLength(2);
    expect(node.last(once.id)?.startedAgain).toBeUndefined();
  });

  test("a task with shoal.when-silent=stop stops on time, even across an agent restart", async () => {
    const task = aTask("alone", { serviceLabels: { "shoal.when-silent": "stop:1m" } });
    node.assign([items.task(task)]);
    await node.untilState("alone", "running");
    node.reconciler.managersLost();
    await node.reconciler.stop();
    const clock = { aheadMs: 50_000 };
    node = startNode(engine, node.sent, clock);
    await waitFor("a look at it", () => node.networks() !== undefined);
    node.reconciler.managersLost();
    expect(node.last("alone")?.state).toBe("running");
    clock.aheadMs = 61_000;
    const { err } = await node.untilState("alone", "failed");
    expect(err).toBe("stopped by the node because no manager was reachable");
    expect(engine.docker("ps", "-q")).toBe("");
    clock.aheadMs = 600_000;
    node.reconciler.managersLost();
    await Bun.sleep(1_000);
    expect(node.last("alone")?.state).toBe("failed");
  });

  test("an engine restart does not affect tasks", async () => {
    const task = aTask("lasting");
    node.assign([items.task(task)]);
    const before = await node.untilState("lasting", "running");
    await engine.halt();
    const late = aTask("late", { slot: 2 });
    node.assign([items.task(late)]);
    await engine.resume();
    await node.untilState("late", "running");
    expect(node.last("lasting")).toEqual(before);
    expect(engine.docker("inspect", "-f", "{{.Id}}", taskName(task))).toBe(
      before.container?.id ?? "",
    );
  });

  test("a task gets its overlay addresses and tmpfs secrets, which are removed with it", async () => {
    const alpha = aNetwork("netalpha0001", { name: "alpha" });
    const beta = aNetwork("netbeta00002", {
      name: "beta",
      subnet: "10.77.2.0/24",
      gateway: "10.77.2.1",
    });
    const task = aTask("net", {
      networks: [
        { networkId: beta.id, address: "10.77.2.9", aliases: ["web"] },
        { networkId: alpha.id, address: "10.77.1.9", aliases: ["web"] },
      ],
      container: {
        Secrets: [
          {
            File: { Name: "pass", UID: "7", GID: "8", Mode: 0o440 },
            SecretID: "s1",
            SecretName: "pass",
          },
        ],
        Mounts: [{ Type: "volume", Target: "/data" }],
      },
    });
    node.assign([
      items.network(alpha),
      items.network(beta),
      items.secret(aSecret("s1", "pass", "xyzzy")),
      items.task(task),
    ]);
    await node.untilState("net", "running");
    const name = taskName(task);
    const exec = (...args: string[]) => engine.docker("exec", name, ...args);
    expect(exec("cat", "/run/secrets/pass")).toBe("xyzzy");
    expect(exec("stat", "-c", "%a %u %g", "/run/secrets/pass")).toBe("440 7 8");
    expect(exec("ip", "-4", "addr")).toContain("10.77.1.9/24");
    expect(exec("ip", "-4", "addr")).toContain("10.77.2.9/24");
    expect(exec("ip", "route")).toContain("default via 10.77.1.1");
    expect(engine.docker("inspect", "-f", "{{.HostConfig.Dns}}", name)).toBe("[10.77.1.1]");
    expect(node.networks()).toEqual([alpha.id, beta.id]);
    const dir = join(engine.dir, "tasks", task.id);
    expect(statSync(dir).mode & 0o777).toBe(0o700);
    expect(engine.docker("volume", "ls", "-q")).not.toBe("");
    node.assign([], { removed: ["task/net"] });
    await waitFor("the container is gone", () => engine.docker("ps", "-aq") === "");
    expect(existsSync(dir)).toBe(false);
    expect(engine.docker("volume", "ls", "-q")).toBe("");
    await waitFor("it is forgotten", () => node.journal.records().size === 0);
    // Networks that were removed manually are created again.
    engine.docker("network", "rm", "alpha", "beta");
    node.assign([items.task({ ...task, id: "net2" })]);
    await node.untilState("net2", "running");
    expect(engine.docker("network", "ls", "--format", "{{.Name}}")).toContain("beta");
  });

  test("a network is kept once a standalone container's attachment is assigned", async () => {
    const network = aNetwork("netkept00001", { name: "kept" });
    const body = {
      taskId: "attachment1",
      serviceId: "",
      name: "",
      nodeId: aSettings().nodeId,
      addresses: [{ networkId: network.id, address: "10.77.1.77" }],
      isReady: true,
    };
    const key = "endpoint/attachment1";
    expect(node.reconciler.keepsNetworkOf("attachment1")).toBe(false);
    node.assign([items.network(network), { key, kind: "endpoint", body }]);
    await waitFor("the network is kept", () => {
      return node.reconciler.keepsNetworkOf("attachment1") && node.networks().includes(network.id);
    });
    node.assign([], { removed: [key] });
    expect(node.reconciler.keepsNetworkOf("attachment1")).toBe(false);
  });

  test("a host-mode port is bound and reported", async () => {
    const port = { Protocol: "tcp", TargetPort: 80, PublishedPort: 0, PublishMode: "host" };
    node.assign([items.task(aTask("port", { ports: [port] }))]);
    const { ports } = await node.untilState("port", "running");
    expect(ports).toEqual([{ ...port, PublishMode: "host", PublishedPort: expect.any(Number) }]);
    expect(ports?.[0]?.PublishedPort).toBeGreaterThan(0);
  });

  test("containers that shoal did not create are never touched", async () => {
    const labels = (cluster: string) =>
      [
        `shoal.cluster.id=${cluster}`,
        "shoal.task.id=gone",
        "com.docker.swarm.task.name=web.1.gone",
      ].flatMap((label) => ["--label", label]);
    engine.docker("create", "--name", "other", ...labels("cluster2"), TEST_IMAGE, "true");
    // Like a container from a committed task image, this has shoal's labels but another name.
    engine.docker("create", "--name", "copy", ...labels("cluster1"), TEST_IMAGE, "true");
    engine.docker("create", "--name", "web.1.gone", ...labels("cluster1"), TEST_IMAGE, "true");
    node.assign([]);
    await waitFor("the unassigned container is removed", () => {
      return engine.docker("ps", "-a", "--format", "{{.Names}}") === "copy\nother";
    });
    engine.docker("rm", "copy", "other");
  });

  test("a renamed container still belongs to its task", async () => {
    node.assign([items.task(aTask("renamed"))]);
    const { container } = await node.untilState("renamed", "running");
    engine.docker("rename", container?.id ?? "", "anything");
    await node.reconciler.stop();
    node = startNode(engine, node.sent);
    node.reconciler.reportAll();
    await waitFor(
      "the status is reported again",
      () => node.sent.get("renamed")?.state === "running",
    );
    expect(engine.docker("ps", "-a", "--format", "{{.Names}}")).toBe("anything");
    node.assign([], { isComplete: true });
    await waitFor("it is gone", () => engine.docker("ps", "-aq") === "");
  });

  test("the worker thread implements the protocol", async () => {
    const worker = new Worker(new URL("../../../../agent/reconciler-worker.ts", import.meta.url));
    const client = workerClient<ReconcilerInput, ReconcilerResponse, ReconcilerOutput>(
      worker,
      "reconciler",
    );
    const exited = new Promise<{ code: number }>((resolve) => client.onExit(resolve));
    const dir = join(engine.dir, "worker-node");
    expect(await client.request({ type: "init", engineSocket: engine.socket, dir })).toEqual({
      type: "ready",
    });
    const answer = await client.request({ type: "describe" });
    expect(answer).toMatchObject({
      description: { Platform: { OS: "linux" }, Engine: { EngineVersion: expect.any(String) } },
    });
    expect(statSync(join(dir, "node.db")).mode & 0o777).toBe(0o600);
    expect(await client.request({ type: "wipe" })).toEqual({ type: "done" });
    expect(await client.request({ type: "stop" })).toEqual({ type: "done" });
    expect((await exited).code).toBe(0);
  });

  test("wipe removes containers, networks and records", async () => {
    const alpha = aNetwork("netalpha0001", { name: "alpha" });
    const networks = [{ networkId: alpha.id, address: "10.77.1.9", aliases: [] }];
    node.assign([items.network(alpha), items.task(aTask("wiped", { networks }))]);
    await node.untilState("wiped", "running");
    await node.reconciler.wipe();
    expect(engine.docker("ps", "-aq")).toBe("");
    expect(engine.docker("network", "ls", "-q", "--filter", "label=shoal.network.id")).toBe("");
    expect(node.journal.assignments()).toEqual([]);
  });
});

type TestNode = ReturnType<typeof startNode>;

function startNode(
  engine: TestEngine,
  sent = new Map<string, TaskStatus>(),
  clock = { aheadMs: 0 },
  host: { name: string; isFirstSinceBoot?: boolean } = { name: "host1" },
) {
  const real = createDocker(engine.socket);
  const docker = { ...real, info: async () => ({ ...(await real.info()), name: host.name }) };
  const descriptions: NodeDescription[] = [];
  const journal = openLocalStore(join(engine.dir, "node"));
  const reported: { taskId: string; status: TaskStatus }[] = [];
  const last = new Map([...journal.records()].map(([id, record]) => [id, record.status]));
  let networkIds: string[] = [];
  let awaited: string[] = [];
  const output = (output: ReconcilerOutput) => {
    if (output.type === "networks-present") networkIds = output.networkIds;
    if (output.type === "awaited") awaited = output.serviceNames;
    if (output.type === "description-changed") descriptions.push(output.description);
    if (output.type !== "statuses") return;
    for (const { taskId, status } of output.statuses) sent.set(taskId, status);
  };
  const reconciler: Reconciler = startReconciler({
    docker,
    images: createImages(docker),
    networks: createDockerNetworks(docker, 1_500),
    files: createTaskFiles(join(engine.dir, "tasks")),
    // Record statuses from the store, which sees them all. The output has only the latest status of each batch.
    store: {
      ...journal,
      putRecord: (taskId, record) => {
        journal.putRecord(taskId, record);
        if (record.status !== last.get(taskId)) reported.push({ taskId, status: record.status });
        last.set(taskId, record.status);
      },
    },
    isFirstSinceBoot: host.isFirstSinceBoot === true,
    nowMs: () => Date.now() + clock.aheadMs,
    probes: createLivenessProbes(engine.socket),
    readOpenPorts,
    output,
  });
  return {
    reconciler,
    journal,
    sent,
    networks: () => networkIds,
    awaited: () => awaited,
    hostname: () => descriptions.at(-1)?.Hostname,
    last: (taskId: string) => last.get(taskId),
    sequence: (taskId: string) =>
      reported
        .filter((item) => item.taskId === taskId)
        .map(({ status }) => `${status.state} ${status.message}`),
    assign: (put: AssignmentItem[], { isComplete = false, removed = [] as string[] } = {}) =>
      reconciler.assignments({
        isComplete: isComplete || !journal.hasCompleteSet(),
        put: [items.settings(aSettings()), ...put],
        removed,
      }),
    untilState: (taskId: Task["id"], state: TaskStatus["state"]) =>
      waitFor(`${taskId} is ${state}`, () => {
        const status = last.get(taskId);
        return status?.state === state ? status : undefined;
      }),
  };
}
