/**
 * A site of three workers reconnects to the only manager under traffic. The workers reconnect one by one, and until
 * they all have, the manager's view of their tasks is outdated.
 *
 * SHOAL_TEST_OFFLINE_S sets the minimum duration of each outage.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { bunMounts } from "../support/traffic/bun-container.ts";
import { type Load, LOAD_COMMAND, startLoad } from "../support/traffic/start-load.ts";

const SITE = [2, 3, 4] as const;
const [WEB_PORT, SINGLE_PORT] = [8080, 8081];
const OFFLINE_MS = Number(process.env["SHOAL_TEST_OFFLINE_S"] ?? 0) * 1_000;

describeLab("a site that reconnects", { hosts: 4, agents: true }, (made) => {
  let lab: Lab;
  let load: Load | undefined;
  const docker = (line: string) => lab.host(1).docker(...line.split(" "));
  const webOn = (host: number) =>
    lab.host(host).engine("ps", "-q", "--filter", "label=com.docker.swarm.service.name=web");
  const targets = () =>
    SITE.flatMap((host) =>
      [WEB_PORT, SINGLE_PORT].map((port) => ({ host: lab.host(host).address, port })),
    );
  const isServing = async () => {
    const urls = targets().map(({ host, port }) => `http://${host}:${port}/`);
    await lab.client.run(["curl", "-fsS", "--fail-early", "-m", "2", ...urls, ...urls, ...urls]);
    return true;
  };
  const outagesSeenBy = (host: number) =>
    lab.host(host).agentLog().split("exchanging task health with peers").length;
  const readyCount = async () =>
    (await docker("node ls --filter role=worker --format {{.Status}}")).split("Ready").length - 1;
  const isSettled = async () => {
    const states = await docker(
      "service ps --filter desired-state=running --format {{.CurrentState}} web single",
    );
    const lines = states.split("\n");
    return lines.length === 4 && lines.every((line) => line.startsWith("Running"));
  };

  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker", "worker");
    const create = (flags: string) =>
      lab
        .host(1)
        .docker(
          ...`service create -d --no-resolve-image --restart-delay 1s ${flags}`.split(" "),
          ...bunMounts(),
          ..."lab:latest /bin/bun /traffic/server.ts".split(" "),
        );
    await create(
      `--name web --replicas 3 --replicas-max-per-node 1 --constraint node.role==worker --publish ${WEB_PORT}:80`,
    );
    await create(`--name single --constraint node.hostname==h4 --publish ${SINGLE_PORT}:80`);
    await waitFor("all tasks", isSettled);
    await waitFor("the load balancers", isServing);
  });
  afterAll(() => load?.kill());

  /** Cuts off the manager, and kills a container that its node then restarts. */
  const restartOffline = async (victim: number) => {
    const seen = SITE.map(outagesSeenBy);
    await lab.host(1).cutOff();
    const outage = Bun.sleep(OFFLINE_MS);
    await waitFor("offline mode", async () =>
      SITE.every((host, index) => outagesSeenBy(host) > (seen[index] ?? 0)),
    );
    await lab.host(victim).engine("kill", await webOn(victim));
    await waitFor("the local restart", () => webOn(victim));
    await waitFor("the load balancers", isServing);
    await waitFor("the heartbeat timeout", async () => (await readyCount()) === 0);
    await outage;
  };

  /**
   * Reconnects under traffic and returns the failed requests. If `meanwhile` is given, h4 reaches the manager only after
   * the other workers have reconnected and `meanwhile` has finished.
   */
  const reconnect = async (meanwhile?: () => Promise<unknown>) => {
    const config = { targets: targets(), users: 4, pauseMs: 10, requestsMin: 0 };
    const running = startLoad(lab.client.enter(LOAD_COMMAND), { ...config, requestsMax: 100_000 });
    load = running;
    const moreTraffic = async () => {
      const { requestCount } = await running.soFar();
      await waitFor(
        "traffic",
        async () => (await running.soFar()).requestCount > requestCount + 300,
      );
    };
    const rule = ["INPUT", "-s", lab.host(4).address, "-j", "DROP"];
    if (meanwhile) await lab.host(1).run(["iptables", "-I", ...rule]);
    await moreTraffic();
    await lab.host(1).reconnect();
    if (meanwhile) {
      await waitFor("two workers", async () => (await readyCount()) === 2);
      await meanwhile();
      await moreTraffic();
      await lab.host(1).run(["iptables", "-D", ...rule]);
    }
    await waitFor("all workers", async () => (await readyCount()) === SITE.length);
    await waitFor("all tasks", isSettled);
    await moreTraffic();
    const { failures, requestCount, failureCount } = await running.stop();
    console.log(`${failureCount} of ${requestCount} requests failed`);
    return failures;
  };

  test.each(IS_FULL ? [1, 2, 3, 4, 5] : [1])(
    "reconnection %d, after a task was restarted offline, loses no request",
    async (round) => {
      await restartOffline(2 + (round % SITE.length));
      const isOneLate = round % 2 === 1;
      expect(await reconnect(isOneLate ? () => Promise.resolve() : undefined)).toEqual([]);
    },
  );

  fullTest("a worker that is still disconnected avoids a task that the manager stops", async () => {
    await restartOffline(2);
    const failures = await reconnect(async () => {
      await docker("node update --availability drain h3");
      await waitFor("the task on h3 to stop", async () => (await webOn(3)) === "");
      await docker("node update --availability active h3");
    });
    expect(failures).toEqual([]);
  });
});
