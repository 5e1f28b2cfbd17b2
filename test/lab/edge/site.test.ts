/**
 * A site of three workers that loses its WAN link to the only manager. Running tasks continue, failed tasks restart,
 * and no traffic goes to dead tasks. After a power cut the hosts' clocks read 1970, as without an RTC battery.
 */
import { beforeAll, expect, test } from "bun:test";
import { findFaketime } from "../../../scripts/lab/host.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const SITE = [2, 3, 4] as const;
/** Published ports of `web` and of `patient`, whose restart delay is longer than any test waits. */
const [PORT, PATIENT_PORT] = [8080, 8081];

/** The clock offset to 1970, where a host without an RTC battery starts. */
const EPOCH = `-${Math.floor(Date.now() / 86_400_000)}d`;

describeLab("a site without managers", { hosts: 4, agents: true }, (made) => {
  let lab: Lab;
  const docker = (line: string) => lab.host(1).docker(...line.split(" "));
  const containersOn = async (host: number, service: string) => {
    const filter = `label=com.docker.swarm.service.name=${service}`;
    const list = await lab.host(host).engine("ps", "-q", "--no-trunc", "--filter", filter);
    return list.split("\n").filter((id) => id !== "");
  };
  const running = async (service: string) =>
    (await Promise.all(SITE.map((host) => containersOn(host, service)))).flat().sort();
  const startedMs = async (service: string, host: number) => {
    const [id = ""] = await containersOn(host, service);
    return Date.parse(await lab.host(host).engine("inspect", "-f", "{{.State.StartedAt}}", id));
  };
  const answers = (host: number, port: number) =>
    lab.client.curl(`http://${lab.host(host).address}:${port}/`, "--max-time", "2").then(
      () => true,
      () => false,
    );
  /** Returns true if `count` requests through each host all succeed. Choose a count high enough to hit every task. */
  const areAllAnswered = async (hosts: readonly number[], count: number, port = PORT) => {
    for (let n = 0; n < count; n++) {
      const all = await Promise.all(hosts.map((host) => answers(host, port)));
      if (all.includes(false)) return false;
    }
    return true;
  };

  /** Waits for a round of requests that succeeds through every site host, and returns when that round began. */
  const answeredFromMs = (port: number) =>
    waitFor(`every host to answer at ${port}`, async () => {
      const fromMs = performance.now();
      return (await areAllAnswered(SITE, 10, port)) ? fromMs : undefined;
    });

  /** Returns the cron job's run times in Unix seconds, from the logs of its remaining containers. */
  const runs = async () => {
    const show =
      "for id in $(docker ps -aq --filter label=com.docker.swarm.service.name=due); do docker logs $id; done";
    const all = await Promise.all(
      SITE.map((host) => lab.host(host).run(["sh", "-c", show], { engine: true })),
    );
    const lines = all.flatMap((text) => text.split("\n")).filter((line) => line !== "");
    return lines.map(Number).sort((one, other) => one - other);
  };

  /**
   * Returns the IDs of the tasks with desired state running, which excludes replacements that the manager has
   * cancelled.
   */
  const tasksOf = async (service: string) =>
    (await docker(`service ps -q --filter desired-state=running ${service}`)).split("\n").sort();
  let tasks: string[];

  const there = "--constraint node.role==worker --no-resolve-image -d";

  async function createLongFormServices(): Promise<void> {
    await docker(
      `service create ${there} --name patient --restart-delay 1h --publish ${PATIENT_PORT}:80 lab:latest`,
    );
    await docker(
      `service create ${there} --name once --replicas 1 --restart-condition none lab:latest`,
    );
    // `base` becomes healthy three seconds after it starts. `shop`, on another host, depends on it.
    await docker("network create --driver overlay inner");
    const base = "rm -f /tmp/up; sleep 3; touch /tmp/up; sleep 3600";
    const health = "--health-cmd=test -e /tmp/up";
    const often = ["--health-interval", "500ms", "--health-retries", "1000"];
    const inner = "service create -d --no-resolve-image --network inner".split(" ");
    const on = (host: number) => ["--constraint", `node.hostname==h${host}`];
    const first = [...on(2), health, ...often, "--name", "base", "lab:latest", "sh", "-c", base];
    const second = [...on(3), "--label", "shoal.depends-on=base:healthy", "--name", "shop"];
    await lab.host(1).docker(...inner, ...first);
    await lab.host(1).docker(...inner, ...second, "lab:latest");
    const due = [
      ..."service create -d --no-resolve-image --name due".split(" "),
      "--mode",
      "replicated-job",
    ];
    const times = ["--label", "shoal.schedule=* * * * *", "--constraint", "node.role==worker"];
    await lab.host(1).docker(...due, ...times, "lab:latest", "date", "+%s");
    await waitFor("the patient one", () => areAllAnswered(SITE, 1, PATIENT_PORT));
    await waitFor("the shop", async () => (await running("shop")).length === 1);
  }

  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "worker", "worker", "worker");
    await docker(
      `service create ${there} --name web --replicas 3 --replicas-max-per-node 1 --restart-delay 10s --publish ${PORT}:80 lab:latest`,
    );
    if (IS_FULL) await createLongFormServices();
    await waitFor("all tasks", async () => (await running("web")).length === 3);
    await waitFor("the tables", () => areAllAnswered(SITE, 10));
    tasks = await tasksOf("web");
    expect(tasks).toHaveLength(3);
  });

  test("a dead task is removed from load balancing on every host, and restarted", async () => {
    const before = await running("web");
    await lab.host(1).cutOff();
    await waitFor("the hosts to be on their own", async () =>
      SITE.every((host) => lab.host(host).agentLog().includes("exchanging task health with peers")),
    );
    expect(await areAllAnswered(SITE, 10)).toBe(true);
    const [victim = ""] = await containersOn(2, "web");
    await lab.host(2).engine("kill", victim);
    // The task is down for its 10 s restart delay, during which the other tasks serve all requests.
    await waitFor("nobody calls it", () => areAllAnswered(SITE, 10));
    expect(await running("web")).toEqual(before.filter((id) => id !== victim));
    await waitFor("it runs again", async () => (await running("web")).length === 3);
    expect(await running("web")).toEqual(before);
    await waitFor("it serves again", async () => {
      const body = await lab.client.curl(`http://${lab.host(3).address}:${PORT}/`);
      return body.includes(victim.slice(0, 12));
    });
  });

  fullTest("all hosts lose power, and serve again without a manager", async () => {
    const before = await running("web");
    await Promise.all(SITE.map((host) => lab.host(host).powerOff()));
    const readyMs = await Promise.all(
      SITE.map(async (host) => {
        await lab.host(host).powerOn();
        await lab.host(host).startDockerd();
        const engineMs = performance.now();
        if (findFaketime()) lab.host(host).setClock(EPOCH);
        await lab.host(host).startAgent();
        return engineMs;
      }),
    );
    // A task stopped by a power cut has not failed, so it restarts without waiting for its restart delay.
    const fromMs = await Promise.all([PORT, PATIENT_PORT].map(answeredFromMs));
    const tookMs = Math.round(Math.max(...fromMs) - Math.max(...readyMs));
    console.log(`every service answers ${tookMs} ms after the last engine was ready`);
    expect(await running("web")).toEqual(before);
    expect(await running("once")).toEqual([]);
    await waitFor("the shop", async () => (await running("shop")).length === 1);
    expect((await startedMs("shop", 3)) - (await startedMs("base", 2))).toBeGreaterThan(3_000);
  });

  fullTest("a cron job runs on schedule, once per site", async () => {
    const before = await runs();
    await waitFor("two more runs", async () => (await runs()).length >= before.length + 2);
    const times = await runs();
    const pauses = times.slice(1).map((time, index) => time - (times[index] ?? 0));
    // Runs are a minute apart, but a slow start can shorten one interval.
    expect(Math.min(...pauses)).toBeGreaterThan(30);
  });

  test("when the WAN link returns, no container is replaced and the event log shows the local restarts", async () => {
    const before = await running("web");
    await lab.host(1).reconnect();
    await waitFor("the nodes", async () => {
      const states = await docker("node ls --format {{.Status}}");
      return states.split("\n").every((state) => state === "Ready");
    });
    await waitFor(
      "the replicas",
      async () =>
        (await docker("service ls --filter name=web --format {{.Replicas}}")) ===
        "3/3 (max 1 per node)",
    );
    expect(await running("web")).toEqual(before);
    await waitFor("the tasks of before", async () => Bun.deepEquals(await tasksOf("web"), tasks));
    const events = await lab.host(1).run([DEFAULT_BINARY, "events", "--since", "1h"]);
    expect(events).toContain("by its node while no manager was reachable");
    expect(await areAllAnswered([1, ...SITE], 10)).toBe(true);
  });
});
