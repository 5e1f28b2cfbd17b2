/**
 * Updates, scaling, drains and rebalancing under load must lose no request. SHOAL_LOAD_REQUESTS sets the minimum number
 * of requests; a higher value also adds rounds of updates.
 */
import { beforeAll, expect, test } from "bun:test";
import { IS_FULL } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";
import { bunMounts } from "../support/traffic/bun-container.ts";
import { LOAD_COMMAND, startLoad } from "../support/traffic/start-load.ts";

const REQUESTS_MIN = Number(process.env["SHOAL_LOAD_REQUESTS"] ?? 10_000);
const ROUNDS_MAX = 40;
const PORT = 8_080;
let lab: Lab;

/** Runs docker on h1 with `line` split at spaces, followed by `more` unsplit. */
const docker = (line: string, ...more: string[]) => lab.host(1).docker(...line.split(" "), ...more);

const rebalance = (flag: string) =>
  lab.host(1).tryRun(["shoal", "rebalance", "web", flag].filter(Boolean));

/** Returns `NODE STATE` of each task that should run. Two listings could show different moments of a drain. */
const wantedTasks = async () => {
  const listing = "service ps --filter desired-state=running web --format";
  return (await docker(listing, "{{.Node}} {{.CurrentState}}")).split("\n");
};
const isRunning = (task: string) => task.includes(" Running");

describeLab("change under load", { hosts: 3, agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker");
    await docker("network create -d overlay shop");
    await docker(
      `service create --name web --network shop --replicas 10 --publish ${PORT}:80 --env VERSION=1` +
        " --update-parallelism 2 --update-delay 0s --update-monitor 100ms",
      ...bunMounts(),
      "lab:latest",
      "/bin/bun",
      "/traffic/server.ts",
    );
  });

  test("a rolling update, scaling, a drained node and rebalancing lose no request", async () => {
    const load = startLoad(lab.client.enter(LOAD_COMMAND), {
      targets: lab.hosts.map(({ address }) => ({ host: address, port: PORT })),
      users: 16,
      // Without a pause, the load takes the CPU from the updates, which then last much longer.
      pauseMs: IS_FULL ? 0 : 10,
      requestsMin: REQUESTS_MIN,
      requestsMax: 10 * REQUESTS_MIN + 1_000_000,
    });
    const rounds = Math.min(ROUNDS_MAX, Math.max(1, Math.ceil(REQUESTS_MIN / 20_000)));
    for (let round = 1; round <= rounds; round++) {
      const order = round % 2 === 1 ? "stop-first" : "start-first";
      const version = `VERSION=${round + 1}`;
      await docker(`service update --update-order ${order} --env-add ${version} web`);
    }
    await docker("service scale web=4");
    await docker("service scale web=10");
    await docker(`node update --availability drain ${lab.host(3).name}`);
    const emptied = lab.host(3).name;
    const isOnEmptied = (task: string) => task.startsWith(`${emptied} `);
    let fewest = 10;
    await waitFor("10 tasks on two nodes", async () => {
      const tasks = await wantedTasks();
      const count = tasks.filter(isRunning).length;
      fewest = Math.min(fewest, count);
      return count === 10 && !tasks.some(isOnEmptied);
    });
    // A drain follows the service's update config, so it moves at most two tasks at a time.
    expect(fewest).toBeGreaterThanOrEqual(8);
    await docker(`node update --availability active ${lab.host(3).name}`);
    // Rebalancing starts each replacement first, although the service's update order is stop-first.
    await docker("service update --detach --update-order stop-first web");
    const unconfirmed = await rebalance("");
    expect(unconfirmed).toMatchObject({ code: 1, stderr: expect.stringContaining("--yes") });
    expect(unconfirmed.stdout.match(/^web\.\d+ +h[12] +h3$/gm)?.length).toBe(3);
    expect((await rebalance("--yes")).stdout).toContain("Moved 3 tasks");
    const tasks = await wantedTasks();
    expect(tasks).toEqual(Array.from({ length: 10 }, () => expect.stringContaining(" Running")));
    expect(tasks.filter(isOnEmptied)).toHaveLength(3);
    expect((await rebalance("")).stdout).toContain("No task has to move");
    const result = await load.stop();
    console.log(
      `${result.requestCount} requests over ${result.connectionCount} connections, ${result.failureCount} failed, ${rounds} updates`,
    );
    expect(result.failures).toEqual([]);
    expect(result.requestCount).toBeGreaterThanOrEqual(REQUESTS_MIN);
    const texts = Object.keys(result.answers);
    // Every version responded, and every task saw the client's real address.
    expect(new Set(texts.map((text) => text.split(" ")[0])).size).toBe(rounds + 1);
    expect(new Set(texts.map((text) => text.split(" ")[1]))).toEqual(new Set([lab.client.address]));
  });
});
