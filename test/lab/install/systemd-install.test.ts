/** install.sh and `shoal upgrade` on a host with systemd: rollback, units, logs and uninstallation. */
import { beforeAll, expect, test } from "bun:test";
import { copyFileSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { buildCommit, commitObstacle, RELEASES } from "../../../scripts/build-commit.ts";
import { run } from "../../../scripts/lab/command.ts";
import { fullTest } from "../../fixtures/full.ts";
import { waitFor } from "../support/lab.ts";
import { installDockerUser, takeResults, useContext } from "../support/systemd-docker-user.ts";
import { describeSystemdLab, type SystemdHost } from "../support/systemd-lab.ts";

const CHECKOUT = join(import.meta.dir, "../../..");
const SCRIPT = join(CHECKOUT, "scripts/install.sh");

/** Fake binaries that pass the installer's `--version` check, by what their agent does. */
const BROKEN_AGENTS = {
  "fails to start": "echo cannot open the database >&2; exit 1",
  // The agent itself must send the notification, so systemd-notify replaces the shell.
  "exits after starting": "exec systemd-notify --ready --exec ';' sleep 2",
};

function installBroken(host: SystemdHost, kind: keyof typeof BROKEN_AGENTS) {
  host.writeFile(
    "/root/broken",
    `#!/bin/sh\n[ $1 = agent ] || exec echo 9.9.9\n${BROKEN_AGENTS[kind]}\n`,
  );
  return host.tryRun([SCRIPT, "--binary", "/root/broken"]);
}

/** Lists the installed binaries, units and links, with their checksums. */
function installedFiles(host: SystemdHost): Promise<string> {
  const find = "find /usr/local /etc/systemd -path '*shoal*' ! -type d -exec cksum {} + | sort";
  return host.run(["sh", "-c", find]);
}

const nodeNames = (host: SystemdHost) => host.docker("node", "ls", "--format={{.Hostname}}");

describeSystemdLab("install.sh with systemd", { hosts: 1 }, (lab) => {
  const host = () => lab().host(1);

  test("a first installation whose agent fails is removed again", async () => {
    const result = await installBroken(host(), "fails to start");
    expect(result.code).toBe(1);
    expect(result.stderr).toMatch(/cannot open the database.*removed the new binary and units/s);
    expect(await installedFiles(host())).toBe("");
    expect((await host().tryRun(["systemctl", "is-active", "shoal"])).stdout).toBe("inactive\n");
  });

  test("installs units that systemd accepts", async () => {
    await host().install();
    const units = ["shoal.service", "shoal-standby.socket", "shoal-stop-order.service"];
    const verify = ["systemd-analyze", "verify", "--man=no", ...units];
    expect(await host().tryRun(verify)).toMatchObject({ code: 0, stderr: "" });
    await host().docker("swarm", "init", "--advertise-addr", host().address);
    await host().docker("service", "create", "--detach", "--name=web", "lab");
    await waitFor("the task", async () => (await host().docker("ps", "--quiet")) !== "");
  });

  test.each(["fails to start", "exits after starting"] as const)(
    "an upgrade is rolled back if the agent %s",
    async (kind) => {
      await host().run(["sh", "-c", "echo '# previous' >> /etc/systemd/system/shoal.service"]);
      const before = [await installedFiles(host()), await host().docker("ps", "--quiet")];
      const result = await installBroken(host(), kind);
      expect(result.code).toBe(1);
      expect(result.stderr).toContain(
        kind === "fails to start" ? "failed to start" : "exited after",
      );
      expect(result.stderr).toContain("the previous agent is running");
      expect([await installedFiles(host()), await host().docker("ps", "--quiet")]).toEqual(before);
      expect(await nodeNames(host())).toBe("h1");
    },
  );

  test("a user outside the docker group is told to join it", async () => {
    const asNobody = ["setpriv", "--reuid=65534", "--regid=65534", "env", "HOME=/nonexistent"];
    const status = ["shoal", "status"];
    const outsider = await host().tryRun(asNobody.toSpliced(1, 0, "--clear-groups").concat(status));
    expect(outsider.stderr).toContain("add your user to the docker group");
    await host().run(["systemctl", "stop", "shoal"]);
    const member = await host().tryRun(asNobody.toSpliced(1, 0, "--groups=docker").concat(status));
    expect(member.stderr).toContain("the shoal agent is not running");
    await host().run(["systemctl", "start", "shoal"]);
  });

  test("the engine stays stopped, and the journal has the agent's warning by its priority", async () => {
    await host().run(["systemctl", "stop", "docker.socket", "docker"]);
    const entries = async (priority: string) => {
      const lines = await host().journal(
        "--identifier=shoal",
        "--output=cat",
        `--priority=${priority}`,
      );
      return lines.split("\n").filter((line) => line.startsWith("{"));
    };
    await waitFor("a warning", async () => /engine/i.test((await entries("warning")).join()));
    expect((await entries("warning")).join()).not.toContain('"level":"info"');
    // Parsing drops duplicate keys, so a line that has one would change.
    const all = await entries("debug");
    expect(all.map((line) => JSON.stringify(JSON.parse(line)))).toEqual(all);
    expect((await host().tryRun(["systemctl", "is-active", "docker"])).stdout).toBe("inactive\n");
    await host().run(["systemctl", "start", "docker"]);
  });

  fullTest("a working upgrade is kept, and the previous binary is removed", async () => {
    await host().install();
    expect(await host().run(["ls", "/usr/local/bin"])).toBe("shoal");
  });

  test("--uninstall leaves no file and no socket", async () => {
    await host().run([SCRIPT, "--uninstall", "--force"]);
    expect(await installedFiles(host())).toBe("");
    expect(await host().run(["systemctl", "list-sockets"])).not.toContain("shoal");
    expect(await host().run(["ls", "/run"])).not.toContain("shoal");
  });
});

// 0.2.0 is the last release without the standby socket.
for (const { version, commit } of RELEASES.slice(1)) {
  const obstacle = await commitObstacle(commit);

  describeSystemdLab(
    `hosts that ${version} installed`,
    { hosts: 2, isFullOnly: true, ...(obstacle ? { obstacle } : {}) },
    (lab) => {
      // Hosts see the lab's bin directory. h1 uses the Docker context, and h2 the default socket.
      const pathOf = (name: string) => join(lab().dir, "bin", name);
      const onBoth = (action: (host: SystemdHost) => Promise<unknown>) =>
        Promise.all(lab().hosts.map(action));
      const versionOf = (host: SystemdHost) => host.run(["shoal", "--version"]);
      const expectWorkingReboot = async (host: SystemdHost) => {
        await host.reboot();
        expect(takeResults(host)).toEqual(["stop ok", "start ok"]);
      };

      beforeAll(async () => {
        mkdirSync(pathOf("released"));
        copyFileSync(await buildCommit(commit), pathOf("released/shoal"));
        const script = `${commit}:scripts/install.sh`;
        writeFileSync(
          pathOf("released/install.sh"),
          await run(["git", "-C", CHECKOUT, "show", script]),
        );
        await onBoth(async (host) => {
          const flags = host.index === 2 ? ["--default-socket"] : [];
          await host.run(["sh", pathOf("released/install.sh"), ...flags]);
          if (host.index === 1) await useContext(host);
          await host.docker("swarm", "init", "--advertise-addr", host.address);
          await installDockerUser(host, { usesCluster: true });
        });
      });

      test("a failed upgrade by install.sh restores the released binary and unit", async () => {
        const host = lab().host(1);
        const before = await installedFiles(host);
        // The current binary, with an agent that fails: it writes its units, which must be removed again.
        const wrapper = `#!/bin/sh\n[ $1 != agent ] && exec ${pathOf("shoal")} "$@"\n`;
        host.writeFile("/root/broken", wrapper);
        const result = await host.tryRun([SCRIPT, "--binary", "/root/broken"]);
        if (version === "0.2.0") expect(result.stdout).toContain("shoal-standby.socket");
        expect(result.stderr).toContain("the previous agent is running");
        expect(await installedFiles(host)).toBe(before);
        expect(await nodeNames(host)).toBe("h1");
      });

      test("after shoal upgrade, the process keeps its name and the next reboot harms no unit", async () => {
        await onBoth(async (host) => {
          await host.run(["shoal", "upgrade", "--to", pathOf("shoal")]);
          const pid = await host.run([
            "systemctl",
            "show",
            "--value",
            "--property=MainPID",
            "shoal",
          ]);
          expect(await host.run(["pgrep", "-x", "shoal"])).toContain(pid);
          await waitFor("the units", () =>
            host.run(["systemctl", "is-active", "shoal-standby.socket"]),
          );
          await expectWorkingReboot(host);
        });
      });

      test("a downgrade works with shoal upgrade and with the released installer, also after a reboot", async () => {
        await onBoth(async (host) => {
          if (host.index === 1)
            await host.run(["shoal", "upgrade", "--to", pathOf("released/shoal")]);
          else await host.run(["sh", pathOf("released/install.sh")]);
          expect(await versionOf(host)).toContain(commit);
          await host.reboot();
          takeResults(host);
          expect(await waitFor("the agent", () => nodeNames(host))).toBe(host.name);
        });
      });

      test("after an upgrade by install.sh, the next reboot harms no unit", async () => {
        await onBoth(async (host) => {
          await host.install();
          await host.run(["systemctl", "start", "app"]);
          takeResults(host);
          await expectWorkingReboot(host);
        });
      });
    },
  );
}
