/** Deploys the Swarm that import.test.ts moves. */
import { copyFileSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { isJob, type ServiceSpec } from "../../../../core/objects/service.ts";
import { run } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import { startRegistry } from "../../../../scripts/lab/registry.ts";
import { IS_FULL } from "../../../fixtures/full.ts";
import { buildArtifact, importImage } from "../apps/images.ts";
import {
  type Cli,
  formBesideSwarm,
  formStockSwarm,
  RUNNING,
  untilTasks,
} from "../coexistence/swarm.ts";
import type { Lab } from "../lab.ts";

/** By service, the number of tasks. */
export const SERVICES: Record<string, number> = {
  queue_worker: 3,
  vault_files: 1,
  ...(IS_FULL ? { db_postgres: 1, api_client: 1, edge_web: 3 } : {}),
};
export const STACKS = Object.keys(SERVICES).map((name) => name.replace(/_.*/, ""));

const randomBytes = (count: number) => Buffer.from(crypto.getRandomValues(new Uint8Array(count)));
/** Every byte value, and a final line feed that a shell would strip. */
export const KEY = Buffer.from([...Array.from({ length: 256 }, (_, byte) => byte), 10, 10]);
export const MOTD = randomBytes(300);
/** No service mounts this secret. It is close to the size limit. */
export const SPARE = Buffer.concat(Array.from({ length: 8 }, () => randomBytes(62_000)));

export type Project = {
  dir: string;
  /** The variables for the stack files. */
  env: Record<string, string>;
};

/** Swarm's manager is host 1 and shoal's is host 2, so the import has to reach Swarm through another node. */
export async function deploySwarm(lab: Lab): Promise<Project> {
  const dir = join(lab.dir, "project");
  mkdirSync(join(dir, "bare"), { recursive: true });
  for (const stack of STACKS)
    copyFileSync(join(import.meta.dir, `${stack}.yaml`), join(dir, `${stack}.yaml`));
  copyFileSync(join(import.meta.dir, "../apps/guestbook/start-db.sh"), join(dir, "start-db.sh"));
  for (const [name, data] of Object.entries({ key: KEY, motd: MOTD, spare: SPARE }))
    writeFileSync(join(dir, `${name}.bin`), data);
  copyFileSync("/bin/busybox", join(dir, "bare/httpd"));
  await run(["tar", "-C", join(dir, "bare"), "-cf", join(dir, "bare.tar"), "."]);
  for (const host of lab.hosts) await host.engine("tag", "lab:latest", "localhost/lab:1");
  await importImage(lab.host(2), join(dir, "bare.tar"), ["bare"]);

  await formStockSwarm(lab);
  const manager = lab.host(1);
  const project: Project = { dir, env: {} };
  await manager.engine("node", "update", "--label-add", "zone=b", "h2");
  await manager.engine("secret", "create", "spare", join(dir, "spare.bin"));
  if (IS_FULL) await prepareLongForm(lab, project);
  for (const stack of STACKS) await deployStack(manager, project, stack, { engine: true });
  await formBesideSwarm(lab, lab.host(2));
  for (const [service, count] of Object.entries(SERVICES))
    await untilTasks(manager.engine, service, RUNNING, count);
  // Empty copies, as an earlier failover leaves them, must not attract the tasks.
  for (const host of lab.hosts) {
    for (const name of ["queue-1", "queue-2", "queue-3", "db_data"])
      await host.engine("volume", "create", name);
  }
  return project;
}

async function prepareLongForm(lab: Lab, { env }: Project): Promise<void> {
  const manager = lab.host(1);
  const { path } = await buildArtifact("debian");
  await Promise.all(lab.hosts.map((host) => importImage(host, path, ["postgres"])));
  await manager.engine("network", "create", "--driver", "overlay", "backend");
  const docker = (args: string[], stdin = "") =>
    manager.run(["docker", ...args], { engine: true, stdin });
  await docker(["secret", "create", "db-password", "-"], "correct-horse");
  const { address, user, password } = await startRegistry(lab);
  env["REGISTRY"] = address;
  const login = ["docker", "login", "--username", user, "--password-stdin", address];
  for (const host of lab.hosts) await host.run(login, { engine: true, stdin: password });
  await docker(["tag", "lab:latest", `${address}/edge:1`]);
  await docker(["push", `${address}/edge:1`]);
}

/** Runs `docker stack deploy` against Swarm or, without `engine`, against shoal. */
export function deployStack(
  host: Host,
  { dir, env }: Project,
  stack: string,
  { engine = false } = {},
): Promise<string> {
  const flags = ["--resolve-image", "never", "--with-registry-auth"];
  const file = join(dir, `${stack}.yaml`);
  return host.run(["docker", "stack", "deploy", ...flags, "-c", file, stack], { engine, env });
}

/** Returns the services' specs by name, without the IDs of secrets, configs and networks. */
export async function specsOf(cli: Cli, services: string[]): Promise<Record<string, unknown>> {
  const text = await cli("service", "inspect", "-f", "{{json .Spec}}", ...services);
  const names = new Map<unknown, string>();
  for (const [, id = ""] of text.matchAll(/"Target":"([\da-z]{25})"/g))
    names.set(id, await cli("network", "inspect", "-f", "{{.Name}}", id));
  const withoutIds = (key: string, value: unknown) =>
    /^(?:Secret|Config)ID$/.test(key) ? undefined : (names.get(value) ?? value);
  const specs = text.split("\n").map((line) => JSON.parse(line, withoutIds) as ServiceSpec);
  // Swarm shows default update settings even for a job, which cannot have any.
  for (const spec of specs.filter(isJob)) {
    delete spec.UpdateConfig;
    delete spec.RollbackConfig;
  }
  return Object.fromEntries(specs.map((spec) => [spec.Name, spec]));
}
