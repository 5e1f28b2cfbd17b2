/** Host shutdowns and Docker restarts in a cluster of one manager and one worker, with Docker's default settings. */
import { beforeAll, expect, test } from "bun:test";
import { fullTest } from "../../fixtures/full.ts";
import { scaledForLoad } from "../../fixtures/pace.ts";
import { waitFor } from "../support/lab.ts";
import { describeSystemdLab, type SystemdHost } from "../support/systemd-lab.ts";
import {
  createDatabase,
  createService,
  createWebService,
  databaseLog,
  formSystemdSwarm,
  type TaskRow,
  tasksOf,
  untilNodesReady,
  untilRunning,
  withoutLostRequests,
} from "../support/systemd-swarm.ts";

/** Exits with 0 on SIGTERM, as most servers do. */
const POLITE = ["lab:latest", "sh", "-c", "trap 'exit 0' TERM; sleep 9999 & wait"];
const ON_H1 = ["--constraint", "node.hostname==h1"];
const ON_FAILURE = ["--restart-condition", "on-failure", "--restart-max-attempts", "1"];

/** Runs `create` while the other node takes no tasks, so that the tasks start on `host` without a constraint. */
async function startOn(manager: SystemdHost, host: string, create: () => Promise<unknown>) {
  const other = host === "h1" ? "h2" : "h1";
  await manager.docker("node", "update", "--availability", "pause", other);
  await create();
  await manager.docker("node", "update", "--availability", "active", other);
}

describeSystemdLab("one manager and one worker", { hosts: 2, agents: true }, (lab) => {
  const h1 = () => lab().host(1);
  const h2 = () => lab().host(2);
  /** Services on h1 that must come back after each interruption, however often it happens. */
  const RETURNING = ["any", "on-failure", "job", "db"];
  const returningTasks = (former: TaskRow[] = []) =>
    Promise.all(RETURNING.map((name) => untilRunning(h1(), name, 1, former))).then((rows) =>
      rows.flat(),
    );

  beforeAll(async () => {
    await formSystemdSwarm(lab(), "worker");
    await startOn(h1(), "h1", async () => {
      await createWebService(h1(), "single", 8081, "--update-order", "start-first");
      await createDatabase(h1(), "db");
      await untilRunning(h1(), "single", 1);
      await untilRunning(h1(), "db", 1);
    });
    await createWebService(h1(), "global", 8080, "--mode", "global");
    await createService(h1(), "any", ...ON_H1, ...POLITE);
    await createService(h1(), "on-failure", ...ON_H1, ...ON_FAILURE, ...POLITE);
    await createService(h1(), "none", ...ON_H1, "--restart-condition", "none", ...POLITE);
    await createService(h1(), "job", ...ON_H1, "--mode", "replicated-job", ...POLITE);
    await untilRunning(h1(), "global", 2);
    await untilRunning(h1(), "none", 1);
  });

  test("a reboot of the only manager loses no request, and its services come back", async () => {
    const before = await returningTasks();
    await withoutLostRequests(lab(), { through: [h2()], ports: [8080, 8081] }, async () => {
      await h1().reboot();
      await untilNodesReady(h1());
      await untilRunning(h1(), "global", 2);
    });
    const after = await returningTasks(before);
    expect(after.map(({ node }) => node)).toEqual(RETURNING.map(() => "h1"));
    expect(await untilRunning(h1(), "single", 1)).toMatchObject([{ node: "h2" }]);
    expect(await databaseLog(h1(), "db")).toEqual(["started", "stopped", "started"]);
    expect(await tasksOf(h1(), "none")).toMatchObject([
      { state: "Failed", error: '"container stopped because its host shut down"' },
    ]);
    // A service that fits on no other node must not make the host wait.
    expect(await h1().journal("--unit=shoal", "--output=cat")).not.toContain("in time");
  });

  fullTest(
    "after a Docker restart, the services come back without using up restart attempts",
    async () => {
      const before = await returningTasks();
      await h1().run(["systemctl", "restart", "docker"]);
      const after = await returningTasks(before);
      expect(after.map(({ node }) => node)).toEqual(RETURNING.map(() => "h1"));
      expect((await databaseLog(h1(), "db")).slice(-2)).toEqual(["stopped", "started"]);
    },
  );

  fullTest("a restart of the agent stops and moves nothing", async () => {
    const before = await returningTasks();
    await h1().run(["systemctl", "restart", "shoal"]);
    await untilNodesReady(h1());
    expect(await returningTasks()).toEqual(before);
  });

  fullTest(
    "a locked manager restarts its tasks after a reboot, before it is unlocked",
    async () => {
      await returningTasks();
      await h1().docker("swarm", "update", "--autolock");
      const key = await h1().docker("swarm", "unlock-key", "-q");
      await h1().reboot();
      await waitFor("the tasks to restart without a manager", async () => {
        const names = (await h1().run(["docker", "ps", "--format", "{{.Names}}"])).split("\n");
        return RETURNING.every((service) => names.some((name) => name.startsWith(`${service}.`)));
      });
      const unlock = ["docker", "-H", "unix:///run/shoal/docker.sock", "swarm", "unlock"];
      await h1().run(unlock, { stdin: key });
      await untilNodesReady(h1());
      await returningTasks();
      await h1().docker("swarm", "update", "--autolock=false");
    },
  );

  fullTest(
    "a poweroff waits a bounded time, and leaves tasks with data until the node is drained",
    async () => {
      const WAIT_MS = 5_000;
      // Longer than the unit's TimeoutStopSec.
      const GRACE_MS = 35_000;
      await h1().docker("node", "update", "--label-add", `shoal.shutdown-wait=${WAIT_MS}ms`, "h2");
      await startOn(h1(), "h2", async () => {
        await createDatabase(h1(), "db2");
        await createService(h1(), "stay", "--label", "shoal.when-silent=stay", ...POLITE);
        const slow = ["--stop-grace-period", `${GRACE_MS}ms`, "--update-order", "start-first"];
        // The replacement on h1 never becomes healthy.
        const health = ["--health-cmd", '[ "$NODE" = h2 ]', "--health-interval", "1s"];
        const flags = [...slow, ...health, "--health-start-period", "10m"];
        const env = ["-e", "NODE={{.Node.Hostname}}"];
        await createService(h1(), "picky", ...flags, ...env, "lab:latest", "sleep", "9999");
        for (const name of ["db2", "stay", "picky"]) await untilRunning(h1(), name, 1);
      });

      const idsOf = (tasks: TaskRow[]) => tasks.map(({ id }) => id).sort();
      const before = [await tasksOf(h1(), "db2"), await tasksOf(h1(), "stay")].map(idsOf);
      const shutdownMs = await h2().shutDown();
      expect(shutdownMs).toBeGreaterThan(WAIT_MS + GRACE_MS);
      expect(shutdownMs).toBeLessThan(WAIT_MS + GRACE_MS + scaledForLoad(15_000));
      const log = await h2().journal("--unit=shoal", "--output=cat");
      expect(log).toMatch(/"services":\[[^\]]*"picky".*were not running in time/);
      expect(log).toContain("Stopped this node's tasks for the host shutdown");

      await untilRunning(h1(), "single", 1);
      expect(await h1().docker("node", "inspect", "-f", "{{.Status.Message}}", "h2")).toBe(
        "its host was shut down",
      );
      expect([await tasksOf(h1(), "db2"), await tasksOf(h1(), "stay")].map(idsOf)).toEqual(before);
      const why = await h1().tryRun(["shoal", "why", "db2"]);
      expect(why.stdout).toContain("docker node update --availability drain h2");
      await h1().docker("node", "update", "--availability", "drain", "h2");
      expect(await untilRunning(h1(), "db2", 1)).toMatchObject([{ node: "h1" }]);
    },
  );
});
