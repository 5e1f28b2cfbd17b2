/** Reboots three managers one after another under traffic, as a kernel update does. */
import { beforeAll, expect, test } from "bun:test";
import { waitFor } from "../support/lab.ts";
import { describeSystemdLab } from "../support/systemd-lab.ts";
import {
  createDatabase,
  createService,
  createWebService,
  databaseLog,
  formSystemdSwarm,
  tasksOf,
  untilNodesReady,
  untilRunning,
  withoutLostRequests,
} from "../support/systemd-swarm.ts";

/** systemd waits this long for a container that nothing has stopped. */
const FINAL_KILL_MS = 90_000;

for (const hasLiveRestore of [false, true]) {
  const title = `three managers ${hasLiveRestore ? "with" : "without"} live-restore`;
  const engine = hasLiveRestore ? { engineConfig: { "live-restore": true } } : {};
  describeSystemdLab(title, { hosts: 3, agents: true, isFullOnly: true, ...engine }, (lab) => {
    beforeAll(async () => {
      await formSystemdSwarm(lab(), "manager");
      const h1 = lab().host(1);
      await createWebService(h1, "web", 8080, "--replicas", "3");
      await createWebService(h1, "single", 8081, "--update-order", "start-first");
      await createDatabase(h1, "db");
      // Its volume has a holder, which must not delay the shutdown.
      await createDatabase(h1, "held", "--label", "shoal.stateful=true");
      const ignoresSignals = ["--stop-grace-period", "3s", "lab:latest", "sleep", "9999"];
      await createService(h1, "stubborn", "--mode", "global", ...ignoresSignals);
    });

    test("rolling reboots lose no request, and the database stays with its volume", async () => {
      const h1 = lab().host(1);
      const [db] = await untilRunning(h1, "db", 1);
      const waiting = new Set(lab().hosts);
      let singleMoves = 0;
      while (waiting.size > 0) {
        await untilRunning(h1, "web", 3);
        await untilRunning(h1, "stubborn", 3);
        const [single] = await untilRunning(h1, "single", 1);
        // Reboot the host of the single replica as often as possible.
        const [host = h1] = [...waiting].toSorted(
          (a, b) => Number(b.name === single?.node) - Number(a.name === single?.node),
        );
        waiting.delete(host);
        if (host.name === single?.node) singleMoves += 1;
        const through = lab().hosts.filter((other) => other !== host);
        await withoutLostRequests(lab(), { through, ports: [8080, 8081] }, async () => {
          const shutdownMs = await host.reboot();
          console.log(`${host.name} shut down in ${Math.round(shutdownMs)} ms`);
          expect(shutdownMs).toBeLessThan(FINAL_KILL_MS);
          await untilNodesReady(host);
          await untilRunning(host, "web", 3);
        });
      }
      expect(singleMoves).toBeGreaterThanOrEqual(2);

      // A host that needs more than 5 s to reach the managers restarts the same task by itself.
      const home = lab().host(Number(db?.node.slice(1)));
      await waitFor("db to start again", async () => (await databaseLog(home, "db")).length > 2);
      await untilRunning(h1, "db", 1);
      const nodes = new Set((await tasksOf(h1, "db")).map(({ node }) => node));
      expect([...nodes]).toEqual([db?.node ?? ""]);
      expect(await databaseLog(home, "db")).toEqual(["started", "stopped", "started"]);
    });
  });
}
