/**
 * A user's machine in a systemd lab: the lab's client, with an unpacked release, an SSH key and an SSH configuration of
 * its own. It has no Docker. Each host runs Debian's sshd, with its default settings and its own host key.
 */
import { appendFileSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { type CommandOptions, type CommandResult, run, tryRun } from "./command.ts";
import type { SystemdHost } from "./systemd-host.ts";
import type { SystemdLab } from "./systemd-lab.ts";

export type Workstation = {
  home: string;
  sshConfigPath: string;
  knownHostsPath: string;
  /** Every line is the argument list of one run of ssh. */
  sshLogPath: string;
  publicKey: string;
  /** Returns a command line that runs `command` on the workstation, where `shoal` and `ssh` are the only commands. */
  enter(command: readonly string[], cwd?: string): string[];
  shoal(
    args: readonly string[],
    options?: CommandOptions & { cwd?: string },
  ): Promise<CommandResult>;
};

/** Unpacks `archive` on the client, and lets it log in as root to every host by the host's name. */
export async function createWorkstation(lab: SystemdLab, archive: string): Promise<Workstation> {
  const home = join(lab.dir, "workstation");
  const [binDir, key] = [join(home, "bin"), join(home, "id_ed25519")];
  const sshConfigPath = join(home, "ssh_config");
  const knownHostsPath = join(home, "known_hosts");
  const sshLogPath = join(home, "ssh.log");
  mkdirSync(binDir, { recursive: true });
  await run(["tar", "-C", home, "-xzf", archive]);
  await run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key]);
  const publicKey = readFileSync(`${key}.pub`, "utf8");

  const settings = [
    ...lab.hosts.map(({ name, address }) => `Host ${name}\n  HostName ${address}`),
    `Host *\n  IdentityFile ${key}\n  IdentitiesOnly yes`,
    `  UserKnownHostsFile ${knownHostsPath}\n  GlobalKnownHostsFile none\n`,
  ];
  writeFileSync(sshConfigPath, settings.join("\n"));
  // ssh finds its configuration through the password file, not through HOME.
  const wrapper = `#!/bin/sh\necho "$*" >>'${sshLogPath}'\nexec ${Bun.which("ssh")} -F '${sshConfigPath}' "$@"\n`;
  writeFileSync(join(binDir, "ssh"), wrapper, { mode: 0o755 });
  await Promise.all(
    lab.hosts.map(async (host) => {
      appendFileSync(knownHostsPath, `${host.address} ${await startSshd(host, publicKey)}\n`);
    }),
  );

  const searchPath = `${binDir}:${join(home, basename(archive, ".tar.gz"))}`;
  const environment = [`HOME=${home}`, `TMPDIR=${home}`, `PATH=${searchPath}`, "SHELL=/bin/sh"];
  const enter: Workstation["enter"] = (command, cwd = home) =>
    lab.client.enter(["env", "-i", "-C", cwd, ...environment, ...command]);
  return {
    home,
    sshConfigPath,
    knownHostsPath,
    sshLogPath,
    publicKey,
    enter,
    shoal: (args, { cwd, ...options } = {}) => tryRun(enter(["shoal", ...args], cwd), options),
  };
}

/** Returns the public host key. */
async function startSshd(host: SystemdHost, authorizedKey: string): Promise<string> {
  const hostKey = "/etc/ssh/ssh_host_ed25519_key";
  host.writeFile("/root/.ssh/authorized_keys", authorizedKey);
  await host.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", hostKey]);
  await host.run(["systemctl", "enable", "--now", "ssh"]);
  return host.run(["cat", `${hostKey}.pub`]);
}
