/** A lab whose hosts boot systemd (systemd-host.ts). The network, client and removal are those of any other lab. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { LONG_HANG_MS, run } from "./command.ts";
import { storageDriver } from "./host.ts";
import { makeImageTar } from "./image.ts";
import { createLabNetwork, type Lab, type LabOptions } from "./lab.ts";
import { makeSystemdHost, type SystemdHost } from "./systemd-host.ts";

export type SystemdLabOptions = Pick<LabOptions, "hosts" | "name" | "binary"> & {
  /** The contents of /etc/docker/daemon.json. Without it, Docker runs with its defaults. */
  engineConfig?: Record<string, unknown>;
  /** Run install.sh on every host. @default false */
  agents?: boolean;
};

export type SystemdLab = Pick<Lab, "name" | "dir" | "client" | "down"> & {
  hosts: SystemdHost[];
  /** Returns a host by its number, counting from 1. */
  host(index: number): SystemdHost;
};

const CHECKOUT = join(import.meta.dir, "../..");
const ROOT_SCRIPT = join(CHECKOUT, "scripts/systemd-root.sh");
/** The name depends on the script, so a changed script builds a new root and running labs keep theirs. */
const ROOT_VERSION = Bun.SHA256.hash(readFileSync(ROOT_SCRIPT), "hex").slice(0, 12);
const ROOT_DIR = join(CHECKOUT, `.tools/systemd-root-${ROOT_VERSION}`);

export const makeSystemdRoot = () => run([ROOT_SCRIPT, ROOT_DIR], { timeoutMs: LONG_HANG_MS });

/**
 * Boots the hosts and loads the lab's images. The first call in a checkout also builds the hosts' root file system,
 * which takes about two minutes.
 * @throws {Error} when a step fails. A partly created lab is removed.
 */
export async function createSystemdLab(options: SystemdLabOptions = {}): Promise<SystemdLab> {
  await makeSystemdRoot();
  return createLabNetwork(options, async (lab) => {
    const place = { name: lab.name, dir: lab.dir, hostCount: lab.hosts.length };
    const hosts = lab.hosts.map(({ index }) =>
      makeSystemdHost(place, index, { root: ROOT_DIR, engineConfig: options.engineConfig }),
    );
    await storageDriver(lab.dir);
    const tarPath = await makeImageTar(lab.dir);
    await Promise.all(
      hosts.map(async (host) => {
        await host.boot();
        await host.run(["docker", "load", "--quiet"], { stdin: Bun.file(tarPath) });
        if (options.agents === true) await host.install();
      }),
    );
    return {
      name: lab.name,
      dir: lab.dir,
      client: lab.client,
      down: () => lab.down(),
      hosts,
      host: (index) => {
        const host = hosts[index - 1];
        if (!host) throw new Error(`Cannot find host ${index}: the lab has 1 to ${hosts.length}`);
        return host;
      },
    };
  });
}
