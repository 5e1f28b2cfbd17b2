/**
 * Hosts with Debian's firewalld in its default configuration, and the newest engine. The commands that `install.sh
 * --check` and `shoal net doctor` print are run as they are, and must be enough.
 */
import { beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import type { Host } from "../../../scripts/lab/host.ts";
import {
  createWeb,
  untilProblems,
  untilServedThrough,
  untilServedWithin,
} from "../support/coexistence/common.ts";
import { startFirewalld, unpackFirewalld } from "../support/coexistence/firewalld.ts";
import { describeLab, formSwarm, type Lab } from "../support/lab.ts";
import { newestEngine } from "../support/newest-engine.ts";

const INSTALLER = join(import.meta.dir, "../../../scripts/install.sh");

/** Runs the `firewall-cmd` commands that the text suggests. */
async function follow(host: Host, advice: string): Promise<void> {
  const commands = advice.match(/(?<=run: )firewall-cmd .*/g) ?? [];
  expect(commands).not.toEqual([]);
  for (const command of commands) await host.run(["sh", "-c", command]);
}

describeLab(
  "hosts with firewalld",
  { hosts: 2, agents: true, isFullOnly: true, tools: ["dbus-daemon"], ...(await newestEngine()) },
  (made) => {
    let lab: Lab;
    const untilServed = async () => {
      for (const host of lab.hosts) {
        await untilServedThrough(lab, host);
        await untilServedWithin(lab, host);
      }
    };

    beforeAll(async () => {
      lab = made();
      const root = await unpackFirewalld(lab);
      await Promise.all(
        lab.hosts.map(async (host) => {
          // Docker registers with firewalld only if firewalld is running when Docker starts.
          await host.stopDockerd();
          await startFirewalld(lab, host, root);
          await host.startDockerd();
        }),
      );
    });

    test("the commands of install.sh --check let the cluster work", async () => {
      await Promise.all(
        lab.hosts.map(async (host) => {
          expect(await host.run(["firewall-cmd", "--get-policies"])).toContain("docker-forwarding");
          const { stdout } = await host.tryRun(["sh", INSTALLER, "--check"]);
          await follow(host, stdout);
        }),
      );
      await formSwarm(lab, "worker");
      await createWeb(lab);
      await untilServed();
      await untilProblems(lab, []);
    });

    test("the doctor names the zone that rejects shoal's internal ports, and its command works", async () => {
      const host = lab.host(2);
      await host.run(["firewall-cmd", "--zone=trusted", "--remove-interface=shmesh"]);
      const [finding] = await untilProblems(lab, ["h2 error firewall firewalld"]);
      expect(finding?.seen).toContain("zone public rejects 2378/tcp and 2374/tcp on shmesh");
      const connect = async () =>
        (await lab.host(1).tryRun(["bash", "-c", ": </dev/tcp/10.255.0.2/2378"])).stderr;
      expect(await connect()).toContain("No route to host");
      await follow(host, finding?.fix ?? "");
      await untilProblems(lab, []);
      // Nothing listens while a manager is reachable, so the kernel itself now refuses.
      expect(await connect()).toContain("Connection refused");
      await untilServed();
    });

    test("the doctor names the zone that rejects VXLAN, and its command works", async () => {
      const host = lab.host(2);
      await lab.host(1).docker("service", "update", "-d", "--publish-rm", "80", "web");
      await host.run(["firewall-cmd", "--remove-port=4789/udp"]);
      await host.run(["firewall-cmd", "--permanent", "--remove-port=4789/udp"]);
      const problems = await untilProblems(lab, [
        "h1 error tunnel h2",
        "h2 error firewall firewalld",
        "h2 error tunnel h1",
      ]);
      const finding = problems.find(({ about }) => about === "firewalld");
      expect(finding?.seen).toContain("zone public rejects 4789/udp on eth0");
      await follow(host, finding?.fix ?? "");
      await untilProblems(lab, []);
    });
  },
);
