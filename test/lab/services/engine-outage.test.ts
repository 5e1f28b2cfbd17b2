/** A worker's Docker Engine is stopped, killed and frozen while requests arrive through the manager. */
import { beforeAll, expect, test } from "bun:test";
import { allowSwarm } from "../../../scripts/lab/stock-swarm.ts";
import { scaledForLoad } from "../../fixtures/pace.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const PORT = 8_080;
/** The manual's bound on the time for which a dead task receives requests. */
const WITHDRAWN_MS = 2_000;
const REQUEST_PAUSE_MS = 40;
const REQUESTS_MAX = 5_000;
const NO_LIVE_RESTORE = { "live-restore": false };

let lab: Lab;
const worker = () => lab.host(2);
const docker = (line: string, ...more: string[]) => lab.host(1).docker(...line.split(" "), ...more);
const shoal = async (line: string) => {
  const { stdout, stderr } = await lab.host(1).tryRun(["shoal", ...line.split(" ")]);
  return `${stdout}${stderr}`;
};
const linesOf = (text: string) => text.split("\n").filter((line) => line !== "");
const create = (name: string, flags: string, ...command: string[]) =>
  docker(
    `service create -d --no-resolve-image --restart-delay 0s --name ${name} ${flags} lab:latest`,
    ...command,
  );

type ApiTask = {
  ID: string;
  NodeID?: string;
  DesiredState: string;
  Status: { State: string; Err?: string; ContainerStatus?: { ContainerID: string; PID: number } };
};
let workerId = "";
async function get<T>(path: string): Promise<T> {
  const response = await fetch(`http://shoal${path}`, { unix: lab.host(1).agentSocket() });
  return (await response.json()) as T;
}
const tasksOf = (service: string) =>
  get<ApiTask[]>(`/tasks?filters=${encodeURIComponent(JSON.stringify({ service: [service] }))}`);
const runningOf = async (service: string) =>
  (await tasksOf(service)).filter(
    ({ DesiredState, Status }) => DesiredState === "running" && Status.State === "running",
  );
const isOnWorker = ({ NodeID }: ApiTask) => NodeID === workerId;
const onWorker = async (service: string) => (await runningOf(service)).filter(isOnWorker);
const untilRunning = (service: string, count: number, countOnWorker: number) =>
  waitFor(`${count} tasks of ${service}, ${countOnWorker} of them on the worker`, async () => {
    const running = await runningOf(service);
    return running.length === count && running.filter(isOnWorker).length === countOnWorker;
  });
const untilWorkerIs = (state: string, message = "") =>
  waitFor(`the worker to be ${state} ${message}`, async () => {
    const { Status } = await get<{ Status: { State: string; Message?: string } }>(
      `/nodes/${workerId}`,
    );
    return Status.State === state && (Status.Message ?? "").includes(message);
  });
function pidOf(task: ApiTask | undefined): number {
  const pid = task?.Status.ContainerStatus?.PID ?? 0;
  expect(pid).toBeGreaterThan(1);
  return pid;
}
/** Signals a process by the PID that it has on the worker. */
const signalOnWorker = (signal: string, task: ApiTask | undefined) =>
  worker().run(["kill", `-${signal}`, String(pidOf(task))]);

/** Sends one request at a time. `stop` returns the start times of the failed requests and the last response bodies. */
function startTraffic() {
  const failedAtMs: number[] = [];
  const bodies: string[] = [];
  let countMax = REQUESTS_MAX;
  const sentCount = () => failedAtMs.length + bodies.length;
  const send = async () => {
    while (sentCount() < countMax) {
      const atMs = performance.now();
      await lab.client
        .curl(
          `http://${lab.host(1).address}:${PORT}/`,
          "--max-time",
          String(scaledForLoad(1_000) / 1_000),
        )
        .then(
          (body) => bodies.push(body),
          () => failedAtMs.push(atMs),
        );
      await Bun.sleep(REQUEST_PAUSE_MS);
    }
  };
  const sending = send();
  return {
    /** Resolves after 20 successful requests in a row, counted from now. */
    untilSteady: () => {
      let [failedCount, okCount] = [failedAtMs.length, bodies.length];
      return waitFor("20 successful requests in a row", () => {
        if (failedAtMs.length > failedCount)
          [failedCount, okCount] = [failedAtMs.length, bodies.length];
        return bodies.length - okCount >= 20;
      });
    },
    /** Sends 20 more requests, which reach every task that is in the load balancer. */
    stop: async () => {
      countMax = sentCount() + 20;
      await sending;
      return { failedAtMs, lastBodies: bodies.slice(-20) };
    },
  };
}

async function expectWithdrawn(traffic: ReturnType<typeof startTraffic>, exitedAtMs: number) {
  await traffic.untilSteady();
  const { failedAtMs } = await traffic.stop();
  const lastMs = Math.round(Math.max(exitedAtMs, ...failedAtMs) - exitedAtMs);
  console.log(`${failedAtMs.length} requests failed, the last ${lastMs} ms after the exit`);
  expect(lastMs).toBeLessThan(scaledForLoad(WITHDRAWN_MS));
}

/** Gives `web` two tasks on each host again. */
async function spreadWeb(): Promise<void> {
  await docker("service scale -d web=0");
  await untilRunning("web", 0, 0);
  await docker("service scale -d web=4");
  await untilRunning("web", 4, 2);
}

describeLab("a node whose engine is down", { hosts: 2, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker");
    workerId = await docker("node inspect -f {{.ID}} h2");
    await docker("node update --availability pause h1");
    const grace = "--stop-grace-period 1s";
    const exitsOnSignal = ["sh", "-c", "trap 'exit 0' TERM; sleep 9999 & wait"];
    await create("db", `${grace} --label shoal.stateful=true`, ...exitsOnSignal);
    await create("stay", `${grace} --label shoal.when-silent=stay`, ...exitsOnSignal);
    await create("onfailure", `${grace} --restart-condition on-failure`, ...exitsOnSignal);
    await create("once", `${grace} --restart-condition none`, ...exitsOnSignal);
    await create("job", "--mode replicated-job", ...exitsOnSignal);
    for (const name of ["db", "stay", "onfailure", "once"]) await untilRunning(name, 1, 1);
    await waitFor("the job", async () => (await tasksOf("job"))[0]?.Status.State === "running");
    await docker("node update --availability active h1");
    await create("everywhere", `${grace} --mode global`, ...exitsOnSignal);
    await create("web", `${grace} --replicas 4 --publish ${PORT}:80`);
    await untilRunning("everywhere", 2, 1);
    await untilRunning("web", 4, 2);
    // A node's load balancer learns of a task shortly after the API lists it as running.
    const bodies = new Set<string>();
    const ask = () => lab.client.curl(`http://${lab.host(1).address}:${PORT}/`, "--max-time", "2");
    await waitFor("an answer from each task", async () => bodies.add(await ask()).size === 4);
  });

  test("with live-restore, containers keep their traffic, also across a restart of the agent", async () => {
    const before = await runningOf("web");
    const traffic = startTraffic();
    await worker().stopDockerd();
    await untilWorkerIs("unknown", "Docker Engine is unreachable");
    expect(await docker("node ls --format {{.Hostname}}={{.Status}}")).toContain("h2=Unknown");
    await create("late", "--replicas 3 --stop-grace-period 0s");
    await untilRunning("late", 3, 0);
    await docker("service rm late");

    expect(await shoal("why web")).toContain("On h2, the Docker Engine is unreachable");
    expect(await shoal("events")).toContain("engine unreachable");
    expect(worker().agentLog()).toContain("this node accepts no tasks");
    const doctor = await shoal("net doctor");
    expect(doctor).toContain("start or restart Docker on h2");
    expect(doctor).not.toContain("0.0.0.0");
    expect((await lab.host(1).tryRun(["docker", "node", "rm", "h2"])).stderr).toContain(
      "is not down",
    );

    await worker().killAgent();
    await untilWorkerIs("unknown", "restart");
    await worker().startAgent();
    await untilWorkerIs("unknown", "Docker Engine is unreachable");
    const { failedAtMs, lastBodies } = await traffic.stop();
    expect(failedAtMs).toEqual([]);
    expect(new Set(lastBodies).size).toBeGreaterThan(2);
    expect(await runningOf("web")).toEqual(before);
  });

  test("a container that dies meanwhile is withdrawn and replaced, and a job waits for its exit code", async () => {
    const traffic = startTraffic();
    const [victim, survivor] = await onWorker("web");
    const [job] = await tasksOf("job");
    await signalOnWorker("TERM", job);
    await signalOnWorker("KILL", victim);
    await expectWithdrawn(traffic, performance.now());
    await untilRunning("web", 4, 1);

    await worker().startDockerd();
    await untilWorkerIs("ready");
    expect(await onWorker("web")).toEqual(survivor ? [survivor] : []);
    const ended = await waitFor("the job's end", async () =>
      (await tasksOf("job")).find(({ ID, Status }) => ID === job?.ID && Status.State !== "running"),
    );
    // Engine 28 loses the exit code when its containerd restarts with it, and reports 255.
    const containerId = job?.Status.ContainerStatus?.ContainerID ?? "";
    const code = await worker().engine("inspect", "-f", "{{.State.ExitCode}}", containerId);
    expect(ended.Status).toMatchObject(
      code === "0" ? { State: "complete" } : { Err: `task: non-zero exit (${code})` },
    );
  });

  fullTest("a killed engine that restarts at once changes no task", async () => {
    const before = await runningOf("web");
    const traffic = startTraffic();
    await worker().killDockerd();
    await worker().startDockerd();
    await untilWorkerIs("ready");
    expect((await traffic.stop()).failedAtMs).toEqual([]);
    expect(await runningOf("web")).toEqual(before);
  });

  fullTest(
    "container exits are detected while the engine hangs, and unstarted tasks are rescheduled",
    async () => {
      const dockerd = worker().pid("dockerd");
      if (dockerd === undefined) throw new Error("The worker's dockerd is not running");
      const traffic = startTraffic();
      process.kill(dockerd, "SIGSTOP");
      try {
        await create("fresh", "--replicas 2 --stop-grace-period 0s");
        await signalOnWorker("KILL", (await onWorker("web"))[0]);
        await expectWithdrawn(traffic, performance.now());
        await untilWorkerIs("unknown", "Docker Engine is unresponsive");
        await untilRunning("fresh", 2, 0);
        await untilRunning("web", 4, 0);
        const [givenUp] = (await tasksOf("fresh")).filter(isOnWorker);
        expect(givenUp?.Status).toMatchObject({
          State: "shutdown",
          Err: expect.stringContaining("the Docker Engine is down"),
        });
      } finally {
        process.kill(dockerd, "SIGCONT");
      }
      await untilWorkerIs("ready");
      expect(await worker().engine("ps", "-q", "--filter", "name=fresh")).toBe("");
      await docker("service rm fresh");
    },
  );

  fullTest(
    "without live-restore, tasks are replaced according to their policies, and pinned tasks restart with the engine",
    async () => {
      // Turns live-restore off by a reload, which keeps the containers running.
      await allowSwarm(lab);
      await spreadWeb();
      const pids = (await onWorker("web")).map(pidOf);
      const traffic = startTraffic();
      const stopped = worker().stopDockerd();
      const isGone = async (pid: number) =>
        (await worker().tryRun(["kill", "-0", String(pid)])).code !== 0;
      await waitFor("the containers' exit", async () =>
        (await Promise.all(pids.map(isGone))).every(Boolean),
      );
      await expectWithdrawn(traffic, performance.now());
      await stopped;
      await untilRunning("web", 4, 0);
      await untilRunning("onfailure", 1, 0);
      await untilRunning("everywhere", 1, 0);
      for (const name of ["db", "stay", "once"]) await untilRunning(name, 0, 0);
      expect(await tasksOf("stay")).toHaveLength(1);
      expect(await shoal("why stay")).toContain("not rescheduled");
      expect(await shoal("why db")).toContain("has no working Docker Engine");

      await worker().startDockerd(NO_LIVE_RESTORE);
      await untilRunning("everywhere", 2, 1);
      await untilRunning("db", 1, 1);
      await waitFor("the task of stay", async () => (await runningOf("stay")).length === 1);
      expect(linesOf(await worker().engine("ps", "-q", "--filter", "name=db"))).toHaveLength(1);
      expect(await tasksOf("once")).toHaveLength(1);
    },
  );
});
