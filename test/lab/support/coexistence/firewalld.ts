/** Runs Debian's firewalld inside a lab host, on that host's own D-Bus. Nothing is installed on the machine. */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { LONG_HANG_MS, run } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import { launch, makeControlGroup } from "../../../../scripts/lab/processes.ts";
import { type Lab, waitFor } from "../lab.ts";

/** The host has its own /run, so only its processes can reach this bus. */
const BUS_CONFIG = `<busconfig>
  <type>system</type>
  <listen>unix:path=/run/dbus/system_bus_socket</listen>
  <auth>EXTERNAL</auth>
  <policy user="root">
    <allow own="*"/>
    <allow send_destination="*"/>
    <allow receive_sender="*"/>
  </policy>
</busconfig>`;

/** Unpacks firewalld into the lab's directory and returns that root. scripts/setup.sh installs its dependencies. */
export async function unpackFirewalld(lab: Lab): Promise<string> {
  const root = join(lab.dir, "firewalld");
  mkdirSync(root);
  const script = `cd "$0"
    apt-get -qq -o APT::Sandbox::User=root -o Acquire::Retries=3 download firewalld python3-firewall
    for package in *.deb; do dpkg-deb -x "$package" .; done`;
  await run(["sh", "-ec", script, root], { timeoutMs: LONG_HANG_MS });
  return root;
}

/** Starts firewalld with its default configuration, and puts `firewall-cmd` on the host's PATH. */
export async function startFirewalld(lab: Lab, host: Host, root: string): Promise<void> {
  const dir = join(lab.dir, host.name);
  const python = `PYTHONPATH=${root}/usr/lib/python3/dist-packages`;
  mkdirSync(join(dir, "bin"), { recursive: true });
  const wrapper = `#!/bin/sh\n${python} exec ${root}/usr/bin/firewall-cmd "$@"\n`;
  writeFileSync(join(dir, "bin/firewall-cmd"), wrapper, { mode: 0o755 });
  writeFileSync(join(dir, "bus.conf"), BUS_CONFIG);
  await run(["cp", "-r", join(root, "etc/firewalld"), join(dir, "firewalld")]);
  const start = async (name: string, command: string[]) =>
    launch({
      command: host.enter(command),
      pidPath: join(dir, `${name}.pid`),
      logPath: join(dir, `${name}.log`),
      controlGroup: await makeControlGroup(`${lab.name}-lab/${host.name}/daemons`),
    });
  await host.run(["mkdir", "-p", "/run/dbus"]);
  await start("dbus", ["dbus-daemon", "--nofork", `--config-file=${join(dir, "bus.conf")}`]);
  await waitFor("D-Bus", () => host.run(["ls", "/run/dbus/system_bus_socket"]));
  await start("firewalld", [
    "env",
    python,
    `${root}/usr/sbin/firewalld`,
    "--nofork",
    "--nopid",
    "--log-target=console",
    `--system-config=${join(dir, "firewalld")}`,
    `--default-config=${root}/usr/lib/firewalld`,
  ]);
  await waitFor(`firewalld on ${host.name}`, () => host.run(["firewall-cmd", "--state"]));
}
