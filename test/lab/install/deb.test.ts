/** The Debian package on hosts with systemd, and how it works with install.sh and `shoal upgrade`. */
import { beforeAll, expect, test } from "bun:test";
import { appendFileSync, copyFileSync, mkdtempSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { VERSION } from "../../../agent/platform/host/version.ts";
import {
  buildCommit,
  commitObstacle,
  LATEST_RELEASE,
  releaseCommit,
} from "../../../scripts/build-commit.ts";
import { run } from "../../../scripts/lab/command.ts";
import { packDeb } from "../../../scripts/release/deb.ts";
import { OWN_PLATFORM } from "../../../scripts/release/platforms.ts";
import { fullTest } from "../../fixtures/full.ts";
import { waitFor } from "../support/lab.ts";
import { describeSystemdLab, type SystemdHost, type SystemdLab } from "../support/systemd-lab.ts";

const CHECKOUT = join(import.meta.dir, "../../..");
const SCRIPT = join(CHECKOUT, "scripts/install.sh");

/** Hosts see the lab's bin directory. */
const sharedPath = (lab: SystemdLab, name: string) => join(lab.dir, "bin", name);

function packageOf(lab: SystemdLab, binary: string, version?: string): Promise<string> {
  const workDir = mkdtempSync(sharedPath(lab, "deb-"));
  return packDeb(OWN_PLATFORM, { binary, workDir, date: new Date(1.7e12) }, version);
}

/** Returns a binary that reports `version`, and whose agent fails to start. */
function brokenBinary(lab: SystemdLab, version: string): string {
  const path = sharedPath(lab, `broken-${version}`);
  writeFileSync(
    path,
    `#!/bin/sh\n[ $1 = agent ] || exec echo ${version}\necho no database; exit 1\n`,
  );
  return path;
}

async function apt(host: SystemdHost, ...args: string[]): Promise<{ code: number; text: string }> {
  const flags = ["--yes", "--no-install-recommends", "--allow-downgrades"];
  const { code, stdout, stderr } = await host.tryRun(["apt-get", ...flags, ...args]);
  return { code, text: stdout + stderr };
}
const succeeded = { code: 0, text: expect.any(String) };
const failedWith = (pattern: RegExp) => ({ code: 100, text: expect.stringMatching(pattern) });

const sh = (host: SystemdHost, script: string) => host.run(["sh", "-ec", script]);
/** apt would spend seconds of every run on the lists of a mirror that the lab cannot reach. */
const dropPackageLists = (host: SystemdHost) => sh(host, "rm -f /var/lib/apt/lists/*Packages*");
const agentBinary = (host: SystemdHost) =>
  sh(host, "readlink /proc/$(systemctl show --value --property=MainPID shoal)/exe");
const shoalFiles = (host: SystemdHost, dirs: string) =>
  sh(host, `find ${dirs} -name '*shoal*' | sort`);
const containers = (host: SystemdHost) =>
  sh(host, "docker inspect --format '{{.Id}} {{.State.StartedAt}}' $(docker ps --quiet)");

/** Creates a cluster with a published service, and returns the state of its container. */
async function startService(lab: SystemdLab, host: SystemdHost): Promise<string> {
  await host.docker("swarm", "init", "--advertise-addr", host.address);
  await host.docker("service", "create", "--detach", "--name=web", "--publish=8080:80", "lab");
  await waitFor("the service", () => lab.client.curl(`http://${host.address}:8080/`));
  return containers(host);
}

async function expectUndisturbed(lab: SystemdLab, host: SystemdHost, before: string) {
  const replicas = () => host.docker("service", "ls", "--format={{.Replicas}}");
  await waitFor("the agent", async () => (await replicas()) === "1/1");
  expect(await containers(host)).toBe(before);
  expect(await lab.client.curl(`http://${host.address}:8080/`)).toContain("version=1");
}

describeSystemdLab("the Debian package", { hosts: 1 }, (lab) => {
  const host = () => lab().host(1);
  let deb = "";
  let container = "";
  beforeAll(async () => {
    await dropPackageLists(host());
    deb = await packageOf(lab(), sharedPath(lab(), "shoal"));
  });

  test("installs, and starts an agent whose units name the package's binary", async () => {
    expect(await apt(host(), "install", deb)).toEqual(succeeded);
    expect(await agentBinary(host())).toBe("/usr/bin/shoal");
    expect(await sh(host(), "systemctl is-enabled shoal")).toBe("enabled");
    const units = "shoal shoal-socket shoal-standby.service shoal-stop-order";
    expect(await sh(host(), `systemctl cat ${units}`)).not.toContain("/usr/local/bin");
    container = await startService(lab(), host());
  });

  test("install.sh uses the package, and neither replaces nor removes it", async () => {
    expect(await host().install("--default-socket")).toContain("from the Debian package");
    expect(await sh(host(), "docker node ls --format {{.Hostname}}")).toBe("h1");
    const other = await host().tryRun([SCRIPT, "--binary", brokenBinary(lab(), "9.9.9")]);
    expect(other.stderr).toMatch(/Debian package.*version 9\.9\.9; nothing was changed/);
    const uninstall = await host().tryRun([SCRIPT, "--uninstall", "--force"]);
    expect(uninstall.stderr).toContain("apt purge shoal");
    expect([other.code, uninstall.code]).toEqual([1, 1]);
    expect(await shoalFiles(host(), "/usr/local/bin /usr/bin")).toBe("/usr/bin/shoal");
    expect(await sh(host(), "dpkg --verify shoal")).toBe("");
  });

  test("an upgrade whose agent fails is rolled back", async () => {
    const broken = await packageOf(lab(), brokenBinary(lab(), "9.9.9"), "9.9.9");
    expect(await apt(host(), "install", broken)).toEqual(
      failedWith(/no database.*the previous agent is running/s),
    );
    expect(await sh(host(), "shoal --version")).toStartWith(VERSION.version);
    await expectUndisturbed(lab(), host(), container);
  });

  test("another version restarts the agent, and keeps the container and the default socket", async () => {
    const pid = () => sh(host(), "systemctl show --value --property=MainPID shoal");
    const before = await pid();
    expect(await apt(host(), "install", deb)).toEqual(succeeded);
    expect(await pid()).not.toBe(before);
    expect(await agentBinary(host())).toBe("/usr/bin/shoal");
    expect(await shoalFiles(host(), "/usr/bin")).toBe("/usr/bin/shoal");
    expect(await sh(host(), "docker node ls --format {{.Hostname}}")).toBe("h1");
    await expectUndisturbed(lab(), host(), container);
  });

  test("remove and purge keep a cluster member's container, state and settings", async () => {
    host().writeFile("/etc/shoal/agent.env", "SHOAL_LOG_LEVEL=info\n");
    expect((await apt(host(), "remove", "shoal")).text).toContain("still in a cluster");
    expect((await host().tryRun(["systemctl", "is-active", "shoal"])).stdout).toBe("inactive\n");
    expect(await containers(host())).toBe(container);
    expect((await apt(host(), "purge", "shoal")).text).toContain("Kept /var/lib/shoal");
    expect(await shoalFiles(host(), "/usr /etc")).toBe("/etc/shoal");
    expect(await apt(host(), "install", deb)).toEqual(succeeded);
    await expectUndisturbed(lab(), host(), container);
  });

  test("after the node has left, purge leaves nothing", async () => {
    await host().docker("swarm", "leave", "--force");
    expect(await apt(host(), "purge", "shoal")).toEqual(succeeded);
    expect(await shoalFiles(host(), "/usr /etc /var/lib/dpkg")).toBe("");
    expect(await sh(host(), "ls /run /var/lib; ip link")).not.toMatch(/shoal|shmesh/);
  });

  fullTest("an older or failing package leaves an installation by install.sh running", async () => {
    await host().install();
    const older = await packageOf(lab(), brokenBinary(lab(), "0.2.10"), "0.2.10");
    expect(await apt(host(), "install", older)).toEqual(failedWith(/newer than this package/));
    const broken = await packageOf(lab(), brokenBinary(lab(), "0.10.0"), "0.10.0");
    expect(await apt(host(), "install", broken)).toEqual(failedWith(/previous agent is running/));
    expect(await apt(host(), "purge", "shoal")).toEqual(succeeded);
    expect(await agentBinary(host())).toBe("/usr/local/bin/shoal");
    expect(await sh(host(), "systemctl is-enabled shoal; ls -d /var/lib/shoal")).toBe(
      "enabled\n/var/lib/shoal",
    );
  });
});

const obstacle = await commitObstacle(releaseCommit("0.1.0"));

describeSystemdLab(
  "the Debian package on hosts that a release installed",
  { hosts: 4, isFullOnly: true, ...(obstacle ? { obstacle } : {}) },
  (lab) => {
    let deb = "";
    beforeAll(async () => {
      await Promise.all(lab().hosts.map(dropPackageLists));
      deb = await packageOf(lab(), sharedPath(lab(), "shoal"));
    });

    test.each([
      [1, releaseCommit("0.1.0"), []],
      [2, releaseCommit("0.2.0"), ["--default-socket"]],
      [4, LATEST_RELEASE.commit, []],
    ])("takes over h%d from %s, also after a reboot", async (index, commit, flags) => {
      const host = lab().host(index);
      const [binary, script] = [sharedPath(lab(), commit), "/root/install.sh"];
      copyFileSync(await buildCommit(commit), binary);
      host.writeFile(
        script,
        await run(["git", "-C", CHECKOUT, "show", `${commit}:scripts/install.sh`]),
      );
      await host.run(["sh", script, "--binary", binary, ...flags]);
      const container = await startService(lab(), host);

      expect(await apt(host, "install", deb)).toEqual(succeeded);
      expect(await agentBinary(host)).toBe("/usr/bin/shoal");
      expect(await sh(host, "readlink /usr/local/bin/shoal")).toBe("/usr/bin/shoal");
      expect(await sh(host, "find /etc/systemd/system -name 'shoal*' -type f")).toBe("");
      await expectUndisturbed(lab(), host, container);

      await host.reboot();
      await waitFor("the service", () => lab().client.curl(`http://${host.address}:8080/`));
      expect((await host.tryRun(["docker", "node", "ls"])).code === 0).toBe(flags.length > 0);
    });

    test("shoal upgrade replaces the package's binary, and the next package replaces it again", async () => {
      const host = lab().host(2);
      const container = await containers(host);
      const changed = sharedPath(lab(), "changed");
      copyFileSync(sharedPath(lab(), "shoal"), changed);
      appendFileSync(changed, "\n");
      await host.run(["shoal", "upgrade", "--to", changed]);
      await host.run(["cmp", changed, "/usr/bin/shoal"]);
      expect(await apt(host, "reinstall", deb)).toEqual(succeeded);
      expect(await sh(host, "dpkg --verify shoal")).toBe("");
      expect(await shoalFiles(host, "/usr/bin")).toBe("/usr/bin/shoal");
      await expectUndisturbed(lab(), host, container);
    });

    test("does not start the agent against the policy, on an unfit host, or in an upgrade", async () => {
      const host = lab().host(3);
      const state = async () =>
        (await host.tryRun(["sh", "-c", "systemctl is-active shoal; systemctl is-enabled shoal"]))
          .stdout;
      await sh(host, "printf '#!/bin/sh\\nexit 101\\n' | install /dev/stdin /usr/sbin/policy-rc.d");
      expect(await apt(host, "install", deb)).toEqual(succeeded);
      expect(await state()).toBe("inactive\nenabled\n");
      await sh(host, "rm /usr/sbin/policy-rc.d; dpkg --purge shoal; systemctl mask shoal");
      expect(await apt(host, "install", deb)).toEqual(succeeded);
      expect(await state()).toBe("inactive\nmasked\n");
      await sh(host, "dpkg --purge shoal; systemctl unmask shoal");

      await host.run(["docker", "swarm", "init", "--advertise-addr", host.address]);
      expect(await apt(host, "install", deb)).toEqual({
        code: 0,
        text: expect.stringMatching(/--beside-swarm.*The agent was not started/s),
      });
      expect(await apt(host, "reinstall", deb)).toEqual(succeeded);
      expect(await state()).toBe("inactive\ndisabled\n");
      await host.run(["/usr/share/shoal/install.sh", "--beside-swarm"]);
      expect(await state()).toBe("active\nenabled\n");
    });
  },
);
