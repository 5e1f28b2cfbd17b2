/** Ingress during an upgrade from 0.2.0. h1 is the manager, and the worker h2 is upgraded last. */
import { beforeAll, expect, test } from "bun:test";
import { buildCommit, commitObstacle, releaseCommit } from "../../../scripts/build-commit.ts";
import { waitAtMost } from "../../../scripts/lab/command.ts";
import type { Host } from "../../../scripts/lab/host.ts";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { loadProxyImage, PROXY_IMAGE } from "../../../scripts/lab/proxy-image.ts";
import { describeLab, formSwarm, type Lab, waitFor } from "../support/lab.ts";

const ENABLE = ["ingress", "enable", "--image", PROXY_IMAGE];
let lab: Lab;

async function upgrade(host: Host): Promise<void> {
  await host.killAgent("SIGTERM");
  await host.install(DEFAULT_BINARY);
  await host.startAgent();
}

const waitForRoute = ({ address }: Host) =>
  waitFor(`the route on ${address}`, async () => {
    const curl = ["curl", "-sm5", "-H", "Host: web.test", `http://${address}/`];
    return (await lab.client.tryRun(curl)).stdout.includes("task=routed");
  });

const obstacle = await commitObstacle(releaseCommit("0.2.0"));
describeLab(
  "ingress with 0.2.0",
  { hosts: 2, isFullOnly: true, ...(obstacle ? { obstacle } : {}) },
  (made) => {
    beforeAll(async () => {
      lab = made();
      const released = await buildCommit(releaseCommit("0.2.0"));
      for (const host of lab.hosts) {
        await host.install(released);
        await host.startAgent();
      }
      await Promise.all([formSwarm(lab, "worker"), loadProxyImage(lab.hosts)]);
    });

    test("a new client tells the user to upgrade an old manager", async () => {
      const { stderr } = await lab.host(1).tryRun([DEFAULT_BINARY, ...ENABLE]);
      expect(stderr).toContain("too old for HTTP ingress");
    });

    test("an old worker gets no proxy, but its tasks get requests", async () => {
      const manager = lab.host(1);
      await upgrade(manager);
      // The leader raises the level a minute after the upgrade.
      const output = await waitAtMost(300_000, "feature level 3", () =>
        manager.run(["shoal", ...ENABLE]),
      );
      expect(output).toContain("on h2: the node's shoal is too old");
      await manager.docker(
        ..."service create -d --name web -e TASK=routed --constraint node.hostname==h2".split(" "),
        ..."-l shoal.ingress.host=web.test -l shoal.ingress.tls=off lab:latest".split(" "),
      );
      await waitForRoute(manager);
      expect(await lab.host(2).engine("ps", "-aq", "-f", "name=shoal-ingress")).toBe("");
    });

    test("the worker serves the route once it is upgraded", async () => {
      await upgrade(lab.host(2));
      await waitForRoute(lab.host(2));
    });
  },
);
