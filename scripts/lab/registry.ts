/**
 * An image registry for a lab: Debian's docker-registry with basic authentication. It runs in the router's network
 * namespace, so a disconnected host cannot reach it. The engines accept it without TLS (host.ts). It uses the lab's
 * cgroup and directory, so it is removed with the lab.
 */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { namespacePath, ROUTER_ADDRESS } from "./fabric.ts";
import type { Lab } from "./lab.ts";
import { end, launch, makeControlGroup, readProcessId, untilReady } from "./processes.ts";

export type Registry = {
  /** `address:port`, the prefix of image names in this registry. */
  address: string;
  user: string;
  password: string;
  /** Restarts the registry after `stop`, with its images intact. */
  start(): Promise<void>;
  stop(): Promise<void>;
};

const PORT = 5000;

/** Starts the registry. A lab can have only one. `moreUsers` maps additional user names to their passwords. */
export async function startRegistry(
  lab: Pick<Lab, "name" | "dir">,
  moreUsers: Record<string, string> = {},
): Promise<Registry> {
  const [user, password] = ["lab", "registry-password-77"];
  const dir = join(lab.dir, "registry");
  mkdirSync(join(dir, "data"), { recursive: true });
  const entries = Object.entries({ [user]: password, ...moreUsers }).map(
    ([name, secret]) =>
      `${name}:${Bun.password.hashSync(secret, { algorithm: "bcrypt", cost: 4 })}\n`,
  );
  writeFileSync(join(dir, "htpasswd"), entries.join(""));
  const config = {
    version: "0.1",
    log: { level: "warn" },
    storage: { filesystem: { rootdirectory: join(dir, "data") }, delete: { enabled: true } },
    http: { addr: `${ROUTER_ADDRESS}:${PORT}`, secret: "of no use with one instance" },
    auth: { htpasswd: { realm: "lab", path: join(dir, "htpasswd") } },
  };
  // JSON is valid YAML.
  writeFileSync(join(dir, "config.yml"), JSON.stringify(config));
  const pidPath = join(dir, "registry.pid");
  const registry: Registry = {
    address: `${ROUTER_ADDRESS}:${PORT}`,
    user,
    password,
    start: async () => {
      const inRouter = ["nsenter", `--net=${namespacePath(lab.name, "rtr")}`];
      const id = await launch({
        command: [...inRouter, "docker-registry", "serve", join(dir, "config.yml")],
        pidPath,
        logPath: join(dir, "registry.log"),
        controlGroup: await makeControlGroup(`${lab.name}-lab/registry`),
      });
      const probe = ["bash", "-c", `exec 3<>/dev/tcp/${ROUTER_ADDRESS}/${PORT}`];
      await untilReady(
        "the registry",
        id,
        join(dir, "registry.log"),
        () => Bun.spawnSync([...inRouter, ...probe]).exitCode === 0,
      );
    },
    stop: () => end(readProcessId(pidPath), 5_000),
  };
  await registry.start();
  return registry;
}
