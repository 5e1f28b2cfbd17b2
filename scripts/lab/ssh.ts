/** A real sshd on a lab host, with its own keys and none of the machine's SSH configuration. */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { run, waitFor } from "./command.ts";
import type { Host } from "./host.ts";

export type SshServer = {
  /** The ssh command that logs in as root, without the address. */
  ssh: string[];
  /** A directory for PATH whose `ssh` runs that command, for programs that start ssh themselves. */
  binDir: string;
  stop(): void;
};

/** Starts sshd on `server`, and waits until `client` can log in. The files go into `dir`. */
export async function startSshServer(
  dir: string,
  { client, server }: { client: Host; server: Host },
): Promise<SshServer> {
  const key = join(dir, "key");
  const binDir = join(dir, "bin");
  mkdirSync(binDir, { recursive: true });
  await run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key]);
  await server.run(["mkdir", "-p", "/run/sshd"]);
  const asOptions = (options: string[]) => options.map((option) => `-o${option}`);
  const serverOptions = asOptions([
    `ListenAddress=${server.address}`,
    `AuthorizedKeysFile=${key}.pub`,
    "StrictModes=no",
    "PidFile=none",
    // The machine's own .bashrc can take longer than a request may.
    `SetEnv=HOME=${dir}`,
    "PasswordAuthentication=no",
  ]);
  const command = ["/usr/sbin/sshd", "-D", "-f", "/dev/null", "-h", key, ...serverOptions];
  const sshd = Bun.spawn(server.enter(command), { stdio: ["ignore", "ignore", "inherit"] });
  const clientOptions = asOptions([
    "BatchMode=yes",
    "StrictHostKeyChecking=accept-new",
    `UserKnownHostsFile=${dir}/known_hosts`,
  ]);
  const ssh = [Bun.which("ssh") ?? "ssh", "-F", "/dev/null", "-i", key, ...clientOptions];
  writeFileSync(join(binDir, "ssh"), `#!/bin/sh\nexec ${ssh.map(Bun.$.escape).join(" ")} "$@"\n`, {
    mode: 0o755,
  });
  try {
    await waitFor("sshd", () => client.run([...ssh, server.address, "echo", "ready"]));
  } catch (error) {
    sshd.kill();
    throw error;
  }
  return { ssh, binDir, stop: () => sshd.kill() };
}
