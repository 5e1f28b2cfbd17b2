/**
 * A cron job at a site of three workers that has lost its only manager. The job has never run, and needs a secret and
 * an overlay network. Its schedule has just two times, a minute apart.
 */
import { beforeAll, expect, test } from "bun:test";
import { scaledForLoad } from "../../fixtures/pace.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const SITE = [2, 3, 4];
const MINUTE_MS = 60_000;
/** Longer than a standby task or the leader waits before it starts a missed run. */
const CATCH_UP_MS = 18_000;

describeLab("a cron job without managers", { hosts: 4, agents: true, isFullOnly: true }, (made) => {
  let lab: Lab;
  let firstMs = 0;
  let firstHost = 0;
  const docker = (line: string, ...more: string[]) =>
    lab.host(1).docker(...line.split(" "), ...more);
  const why = () => lab.host(1).run(["shoal", "why", "job"]);
  const sleepUntil = (atMs: number) => Bun.sleep(Math.max(0, atMs - Date.now()));
  /** Returns one entry for each run in the logs of the hosts' containers. */
  const runsOn = async (hosts: readonly number[]) => {
    const show =
      "for id in $(docker ps -aq --filter label=com.docker.swarm.service.name=job); do docker logs $id; done";
    const runs = hosts.map(async (host) => {
      const text = await lab.host(host).run(["sh", "-c", show], { engine: true });
      return [...text.matchAll(/^hush (\d+)$/gm)].map(([, at]) => ({
        host,
        atMs: Number(at) * 1_000,
      }));
    });
    return (await Promise.all(runs)).flat();
  };

  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker", "worker");
    await docker("network create --driver overlay inner");
    await lab.host(1).run(["sh", "-c", "printf hush | docker secret create word -"]);
    const create =
      "service create --no-resolve-image --constraint node.role==worker --network inner";
    await docker(`${create} --quiet --update-monitor 100ms --name web --mode global lab:latest`);
    firstMs = Math.ceil((Date.now() + scaledForLoad(15_000)) / MINUTE_MS) * MINUTE_MS;
    const minutes = [firstMs, firstMs + MINUTE_MS].map((ms) => new Date(ms).getUTCMinutes());
    await docker(
      `${create} -d --name job --mode replicated-job --secret word --restart-delay 1s --label`,
      `shoal.schedule=${minutes.join()} * * * *`,
      ..."lab:latest sh -c".split(" "),
      'timeout 10 wget -qO /dev/null http://web/ && echo "$(cat /run/secrets/word) $(date +%s)"',
    );
    await waitFor("the standby tasks", async () => (await why()).includes("h2, h3, h4"));
  });

  test("a job that has never run is idle, and runs once at its first time", async () => {
    expect(await why()).toContain("Cron job job is idle and has not run yet");
    expect(await docker("service ps -q job")).toBe("");
    await lab.host(1).cutOff();
    await sleepUntil(firstMs);
    await waitFor("the first run", async () => (await runsOn(SITE)).length > 0);
    await Bun.sleep(5_000);
    const runs = await runsOn(SITE);
    expect(runs).toHaveLength(1);
    expect(runs[0]?.atMs).toBeGreaterThanOrEqual(firstMs - 1_000);
    firstHost = runs[0]?.host ?? 0;
  });

  test("another node performs the next run if the first node is dead", async () => {
    await lab.host(firstHost).powerOff();
    const others = SITE.filter((host) => host !== firstHost);
    await sleepUntil(firstMs + MINUTE_MS);
    const [run] = await waitFor("the second run", async () => {
      const runs = await runsOn(others);
      return runs.length > 0 ? runs : undefined;
    });
    expect(run?.atMs).toBeGreaterThanOrEqual(firstMs + MINUTE_MS - 1_000);
  });

  test("neither the returning node nor the returning manager repeats a run", async () => {
    const host = lab.host(firstHost);
    const outages = () => host.agentLog().split("exchanging task health with peers").length;
    const seen = outages();
    await host.powerOn();
    await host.startDockerd();
    await host.startAgent();
    await waitFor("offline mode", async () => outages() > seen);
    await Bun.sleep(CATCH_UP_MS / 2);
    await lab.host(1).reconnect();
    await waitFor("the nodes", async () =>
      (await docker("node ls --format {{.Status}}")).split("\n").every((text) => text === "Ready"),
    );
    await Bun.sleep(CATCH_UP_MS);
    expect(await runsOn(SITE)).toHaveLength(2);
    expect(await docker("service ps -q job")).toBe("");
    expect((await docker("service logs job")).match(/hush/g)).toHaveLength(2);
    expect(await why()).toContain("Cron job job is idle; its last run started at");
  });

  test("removing the job removes its standby tasks", async () => {
    await docker("service rm job");
    const filter = "label=com.docker.swarm.service.name=job";
    for (const host of SITE) {
      await waitFor(
        "no container",
        async () => !(await lab.host(host).engine("ps", "-aq", "-f", filter)),
      );
    }
  });
});
