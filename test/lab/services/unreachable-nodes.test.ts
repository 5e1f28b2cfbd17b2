/**
 * Network outages and agent restarts must not replace healthy containers. Uses one manager and three workers, one of
 * which finally does fail. Containers are listed directly from the engines. SHOAL_SILENCE=long runs more and longer
 * outages.
 */
import { beforeAll, describe, expect, test } from "bun:test";
import { run } from "../../../scripts/lab/command.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { heartbeatMs, scaledDetectionMs } from "../support/swarm.ts";

const HOSTS = [1, 2, 3, 4] as const;
const WORKERS = [2, 3, 4] as const;
const PORT = 8_080;
const IS_LONG = process.env["SHOAL_SILENCE"] === "long";
/** Outage durations that are long enough to be detected, but too short to trigger rescheduling. */
const OUTAGES_S = IS_LONG ? [5, 12, 25] : [12];
/** How long the manager postpones rescheduling after a mass disconnect, minus a margin for detection. */
const HELD_MS = 45_000;
/** An outage that is longer than HELD_MS. */
const LONG_OUTAGE_S = IS_LONG ? 240 : 80;
const SERVICES = { web: 9, once: 3 };

let lab: Lab;
const docker = (line: string) => lab.host(1).docker(...line.split(" "));
const linesOf = (text: string) => text.split("\n").filter((line) => line !== "");
const containersOn = async (host: number) =>
  linesOf(await lab.host(host).engine("ps", "-q", "--no-trunc", "--filter", "label=shoal.task.id"));
/** Returns the sorted container IDs on each host, so that any replaced container shows up as a difference. */
const running = async () => {
  const lists = await Promise.all(HOSTS.map(containersOn));
  return lists.map((ids) => ids.sort());
};
const nodeStates = async () =>
  linesOf(await docker("node ls --format {{.Hostname}}={{.Status}}"))
    .map((line) => line.split("=")[1] ?? "")
    .sort();
const areReady = async () => (await nodeStates()).every((state) => state === "Ready");
const replicas = async () =>
  linesOf(await docker("service ls --format {{.Name}}={{.Replicas}}")).sort();
const areAllThere = async () =>
  (await replicas()).join() ===
  `once=${SERVICES.once}/${SERVICES.once},web=${SERVICES.web}/${SERVICES.web}`;

/** Sends requests to the manager's published port. The returned function stops and returns the longest gap in ms. */
function startTraffic(): () => Promise<number> {
  let isOver = false;
  let longestMs = 0;
  const ask = async () => {
    let answeredAtMs = performance.now();
    while (!isOver) {
      // Send several in parallel, so that a request routed to an unreachable node does not delay the others.
      const asked = Array.from({ length: 6 }, () =>
        lab.client.curl(`http://${lab.host(1).address}:${PORT}/`, "--max-time", "1").then(
          () => {
            longestMs = Math.max(longestMs, performance.now() - answeredAtMs);
            answeredAtMs = performance.now();
          },
          () => undefined,
        ),
      );
      await Promise.all(asked);
      // Without a pause, starting curl would keep a core busy.
      await Bun.sleep(200);
    }
    longestMs = Math.max(longestMs, performance.now() - answeredAtMs);
  };
  const asking = ask();
  return async () => {
    isOver = true;
    await asking;
    return Math.round(longestMs);
  };
}

describeLab("unreachable hosts", { hosts: 4, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker", "worker");
    const create = "service create -d --no-resolve-image --name";
    await docker(`${create} web --replicas ${SERVICES.web} --publish ${PORT}:80 lab:latest`);
    await docker(`${create} once --replicas ${SERVICES.once} --restart-condition none lab:latest`);
    await waitFor("all tasks", areAllThere);
  });

  describe("all workers at once", () => {
    for (const seconds of OUTAGES_S) {
      test(`for ${seconds} s: no container is replaced`, async () => {
        const before = await running();
        await Promise.all(WORKERS.map((i) => lab.host(i).cutOff()));
        await Bun.sleep(Math.min(scaledDetectionMs(seconds * 1_000), HELD_MS));
        if (seconds > 8) {
          expect(await nodeStates()).toEqual([...WORKERS.map(() => "Disconnected"), "Ready"]);
          const info = await lab.host(1).tryRun(["docker", "info"]);
          expect(`${info.stdout}${info.stderr}`).toContain(
            "3 of 4 nodes became unreachable at the same",
          );
          const metrics = await run([
            "curl",
            "-sS",
            "--unix-socket",
            lab.host(1).agentSocket(),
            "http://d/shoal/v1/metrics",
          ]);
          expect(metrics).toContain("shoal_cluster_nodes_silent_at_once 3\n");
          expect(lab.host(1).agentLog()).toContain("Node is disconnected");
        }
        await Promise.all(WORKERS.map((i) => lab.host(i).reconnect()));
        await waitFor("all nodes", areReady);
        await waitFor("all tasks", areAllThere);
        expect(await running()).toEqual(before);
      });
    }

    fullTest(
      `for ${LONG_OUTAGE_S} s: the service stays available, and every node keeps its containers`,
      async () => {
        const before = await running();
        const stopAsking = startTraffic();
        await Promise.all(WORKERS.map((i) => lab.host(i).cutOff()));
        // Detection takes four heartbeats, so extend the outage if this machine uses a longer heartbeat than 1 s.
        await Bun.sleep(LONG_OUTAGE_S * 1_000 + 4 * (heartbeatMs() - 1_000));
        await waitFor("web on the manager", async () => (await replicas()).includes("web=9/9"));
        await Promise.all(WORKERS.map((i) => lab.host(i).reconnect()));
        await waitFor("all nodes", areReady);
        const count = before.flat().length;
        await waitFor(
          "no container too many",
          async () => (await running()).flat().length === count,
        );
        const longestMs = await stopAsking();
        expect(await running()).toEqual(before);
        expect(await areAllThere()).toBe(true);
        console.log(`silent for ${LONG_OUTAGE_S} s: at most ${longestMs} ms without an answer`);
        // The gap is usually 4 s: the time until the manager stops routing to the unreachable nodes.
        expect(longestMs).toBeLessThan(scaledDetectionMs(LONG_OUTAGE_S * 250));
      },
    );
  });

  test("stopping a worker's or the manager's agent for ten seconds moves no task", async () => {
    const before = await running();
    for (const i of [2, 1]) {
      await lab.host(i).killAgent("SIGTERM");
      await Bun.sleep(10_000); // About as long as an upgrade takes.
      if (i === 2) expect(await nodeStates()).toEqual(["Ready", "Ready", "Ready", "Unknown"]);
      await lab.host(i).startAgent();
      await waitFor("all nodes", areReady);
      await waitFor("all tasks", areAllThere);
      expect(await running()).toEqual(before);
    }
  });

  test("a failed host's tasks are rescheduled within seconds, with no duplicates when it returns", async () => {
    const others = [1, 2, 3];
    const count = async () => (await Promise.all(others.map(containersOn))).flat().length;
    const lost = (await containersOn(4)).length;
    expect(lost).toBeGreaterThan(0);
    const left = await count();
    const lostOfOnce = Number(
      await lab
        .host(4)
        .run(["sh", "-c", "docker ps -q --filter name=^once | wc -l"], { engine: true }),
    );
    const startMs = performance.now();
    await lab.host(4).powerOff();
    await waitFor("its tasks elsewhere", async () => (await count()) === left + lost - lostOfOnce);
    console.log(
      `host died: its tasks run elsewhere after ${Math.round(performance.now() - startMs)} ms`,
    );
    await lab.host(4).powerOn();
    await lab.host(4).startDockerd();
    await lab.host(4).startAgent();
    await waitFor("all nodes", areReady);
    await waitFor("web", async () => (await replicas()).includes("web=9/9"));
    expect(await count()).toBe(left + lost - lostOfOnce);
  });
});
