/** A worker with live-restore shuts down while its leader cannot coordinate the shutdown. */
import { beforeAll, expect, test } from "bun:test";
import { copyFileSync } from "node:fs";
import { buildCommit, releaseCommit } from "../../../scripts/build-commit.ts";
import { waitFor } from "../support/lab.ts";
import { describeSystemdLab } from "../support/systemd-lab.ts";
import {
  createDatabase,
  createWebService,
  databaseLog,
  formSystemdSwarm,
  untilNodesReady,
  untilRunning,
  withoutLostRequests,
} from "../support/systemd-swarm.ts";

const options = {
  hosts: 3,
  agents: true,
  isFullOnly: true,
  engineConfig: { "live-restore": true },
};

describeSystemdLab("two workers with a manager of 0.2.0", options, (lab) => {
  const host = (index: number) => lab().host(index);

  beforeAll(async () => {
    const h1 = host(1);
    await h1.run(["systemctl", "stop", "shoal"]);
    await h1.run(["rm", "/usr/local/bin/shoal"]);
    copyFileSync(await buildCommit(releaseCommit("0.2.0")), h1.pathOf("/usr/local/bin/shoal"));
    await h1.run(["systemctl", "start", "shoal"]);
    await formSystemdSwarm(lab(), "worker");
    await createWebService(
      h1,
      "web",
      8080,
      "--mode",
      "global",
      "--constraint",
      "node.role==worker",
    );
    await createDatabase(h1, "db", "--constraint", "node.hostname==h2");
    await untilRunning(h1, "web", 2);
  });

  test("a reboot loses no request, and stops tasks with their own signal", async () => {
    const before = await untilRunning(host(1), "db", 1);
    await withoutLostRequests(lab(), { through: [host(1), host(3)], ports: [8080] }, async () => {
      await host(2).reboot();
      await untilNodesReady(host(1));
      await untilRunning(host(1), "db", 1, before);
      await untilRunning(host(1), "web", 2);
    });
    expect(await databaseLog(host(2), "db")).toEqual(["started", "stopped", "started"]);
  });

  test("so does a reboot while the manager is off, and the tasks restart without it", async () => {
    await host(1).shutDown();
    await withoutLostRequests(lab(), { through: [host(3)], ports: [8080] }, async () => {
      await host(2).reboot();
      await waitFor("db to restart", async () => (await databaseLog(host(2), "db")).length === 5);
    });
    expect((await databaseLog(host(2), "db")).slice(3)).toEqual(["stopped", "started"]);
  });
});
