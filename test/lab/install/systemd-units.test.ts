/** Other systemd units that run `docker` must work at boot and shutdown, however the CLI is connected to shoal. */
import { beforeAll, expect, test } from "bun:test";
import { fullTest, IS_FULL } from "../../fixtures/full.ts";
import { installDockerUser, takeResults, useContext } from "../support/systemd-docker-user.ts";
import { waitFor } from "../support/lab.ts";
import { describeSystemdLab, type SystemdHost } from "../support/systemd-lab.ts";

const REBOOTS = IS_FULL ? 10 : 1;
/** The setups of the manual. Each has its own host. The default context does not involve shoal's sockets. */
const SETUPS = ["context", "default socket", ...(IS_FULL ? ["default context"] : [])];

describeSystemdLab("units that use Docker", { hosts: SETUPS.length }, (lab) => {
  /** Runs `action` on all hosts at once, and expects the results that the unit logged meanwhile. */
  const expectResults = async (
    expected: string[],
    action: (host: SystemdHost) => Promise<unknown>,
  ) => {
    const results = await Promise.all(
      lab().hosts.map(async (host) => {
        await action(host);
        return [SETUPS[host.index - 1], takeResults(host)];
      }),
    );
    expect(results).toEqual(SETUPS.map((setup) => [setup, expected]));
  };

  beforeAll(async () => {
    await Promise.all(
      lab().hosts.map(async (host) => {
        const setup = SETUPS[host.index - 1];
        await host.install(...(setup === "default socket" ? ["--default-socket"] : []));
        if (setup === "context") await useContext(host);
        await host.docker("swarm", "init", "--advertise-addr", host.address);
        await installDockerUser(host, { usesCluster: setup !== "default context" });
      }),
    );
  });

  test(`start and stop commands reach the engine and the cluster in ${REBOOTS} of ${REBOOTS} reboots`, async () => {
    for (let round = 0; round < REBOOTS; round += 1)
      await expectResults(["stop ok", "start ok"], (host) => host.reboot());
  });

  test("they work when Docker restarts", async () => {
    await expectResults(["stop ok", "start ok"], async (host) => {
      await host.run(["systemctl", "restart", "docker"]);
      // Waits for the restart that Requires=docker.service has queued.
      await host.run(["systemctl", "start", "app"]);
    });
  });

  test("a stopped agent leaves the engine reachable, and cluster requests fail without waiting", async () => {
    const host = lab().host(1);
    await host.run(["systemctl", "stop", "shoal"]);
    expect(await host.run(["docker", "ps", "--format={{.Names}}"])).toBe("plain");
    const init = await host.tryRun(["timeout", "20", "docker", "swarm", "init"]);
    expect(init.stderr).toContain("the shoal agent is not running on this host");
    await host.run(["systemctl", "start", "shoal"]);
    expect(await host.run(["docker", "node", "ls", "--format={{.Hostname}}"])).toBe("h1");
  });

  test("an agent that crashes and then fails to start leaves the engine reachable", async () => {
    const host = lab().host(1);
    host.writeFile("/etc/shoal/agent.env", "SHOAL_MESH_BACKEND=invalid\n");
    await host.run(["systemctl", "kill", "--signal=KILL", "--kill-whom=main", "shoal"]);
    const restarts = ["systemctl", "show", "--value", "--property=NRestarts", "shoal"];
    await waitFor("a restart", async () => Number(await host.run(restarts)) > 0);
    expect(await host.run(["docker", "ps", "--format={{.Names}}"])).toBe("plain");
    host.writeFile("/etc/shoal/agent.env", "");
    // The request waits for the next restart.
    expect(await host.run(["docker", "node", "ls", "--format={{.Hostname}}"])).toBe("h1");
  });

  fullTest(
    "a standalone container that mounts shoal's socket reaches the cluster after a reboot",
    async () => {
      const host = lab().host(1);
      const mount = "--volume=/run/shoal/docker.sock:/docker.sock";
      await host.docker("run", "--detach", "--name=tool", "--restart=always", mount, "lab");
      await host.reboot();
      const pid = await host.docker("inspect", "--format={{.State.Pid}}", "tool");
      const socket = `--host=unix:///proc/${pid}/root/docker.sock`;
      expect(await host.run(["docker", socket, "node", "ls", "--format={{.Hostname}}"])).toBe("h1");
      await host.docker("rm", "--force", "tool");
      takeResults(host);
    },
  );

  fullTest("a unit that must stop after the agent does not hold up the shutdown", async () => {
    const host = lab().host(1);
    const dropIn = "/etc/systemd/system/app.service.d/order.conf";
    host.writeFile(
      dropIn,
      "[Unit]\nBefore=shoal.service\n[Service]\nEnvironment=USES_CLUSTER=false\n",
    );
    await host.run(["systemctl", "daemon-reload"]);
    expect(await host.reboot()).toBeLessThan(60_000);
    expect(takeResults(host)).toEqual(["stop ok", "start ok"]);
    await host.run(["rm", dropIn]);
  });

  test("engine commands work across a reboot with a broken shoal binary", async () => {
    await expectResults(["stop ok", "start ok", "stop ok"], async (host) => {
      host.writeFile("/etc/app.env", "USES_CLUSTER=false\n");
      const binary = "/usr/local/bin/shoal";
      const truncate = `head -c 1000000 ${binary} > /root/cut && install /root/cut ${binary}`;
      await host.run(["sh", "-c", truncate]);
      await host.reboot();
      await host.run(["systemctl", "stop", "app"]);
    });
  });
});
