/** Forms a cluster of systemd hosts, and provides the services and checks that the shutdown tests share. */
import { expect } from "bun:test";
import { waitFor } from "./lab.ts";
import { heartbeatFlags } from "./swarm.ts";
import type { SystemdHost, SystemdLab } from "./systemd-lab.ts";
import { bunMounts } from "./traffic/bun-container.ts";
import { LOAD_COMMAND, startLoad } from "./traffic/start-load.ts";

export type TaskRow = { id: string; node: string; desired: string; state: string; error: string };

/** Initialises a cluster on host 1 and joins the other hosts with `role`. */
export async function formSystemdSwarm(lab: SystemdLab, role: "manager" | "worker"): Promise<void> {
  const first = lab.host(1);
  await first.docker("swarm", "init", "--advertise-addr", first.address, ...heartbeatFlags());
  const token = await first.docker("swarm", "join-token", "-q", role);
  for (const host of lab.hosts.slice(1)) {
    await host.docker("swarm", "join", "--token", token, `${first.address}:2377`);
  }
  await untilNodesReady(first);
}

export function untilNodesReady(manager: SystemdHost): Promise<unknown> {
  return waitFor("all nodes to be ready", async () => {
    const nodes = await manager.docker("node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}");
    return nodes.split("\n").every((line) => /^Ready( Leader| Reachable)? ?$/.test(line));
  });
}

/** Creates a service without waiting for it. `args` are flags, the image and the command. */
export function createService(
  manager: SystemdHost,
  name: string,
  ...args: string[]
): Promise<string> {
  return manager.docker("service", "create", "-d", "--no-resolve-image", "--name", name, ...args);
}

/** Creates a service of web servers that shut down gracefully, published on `port`. */
export function createWebService(
  manager: SystemdHost,
  name: string,
  port: number,
  ...flags: string[]
): Promise<string> {
  const server = ["lab:latest", "/bin/bun", "/traffic/server.ts"];
  return createService(manager, name, "-p", `${port}:80`, ...flags, ...bunMounts(), ...server);
}

/**
 * Creates a service that logs its starts and stops to the volume `name`. It needs SIGUSR1 and two seconds to stop, and
 * ignores SIGTERM.
 */
export function createDatabase(
  manager: SystemdHost,
  name: string,
  ...extra: string[]
): Promise<string> {
  const script = `echo started >> /data/log
    trap 'sleep 2; echo stopped >> /data/log; exit 0' USR1
    sleep 9999 & wait`;
  const flags = ["--stop-signal", "USR1", "--mount", `source=${name},target=/data`, ...extra];
  return createService(manager, name, ...flags, "lab:latest", "sh", "-c", script);
}

export async function databaseLog(host: SystemdHost, name: string): Promise<string[]> {
  return (await host.run(["cat", `/var/lib/docker/volumes/${name}/_data/log`])).split("\n");
}

/** Returns a service's tasks, newest first within each slot. */
export async function tasksOf(manager: SystemdHost, service: string): Promise<TaskRow[]> {
  const format = "{{.ID}}|{{.Node}}|{{.DesiredState}}|{{.CurrentState}}|{{.Error}}";
  const listed = await manager.docker("service", "ps", "--no-trunc", "--format", format, service);
  return listed.split("\n").map((line) => {
    const [id = "", node = "", desired = "", current = "", error = ""] = line.split("|");
    return { id, node, desired, state: current.split(" ")[0] ?? "", error };
  });
}

/** Waits until exactly `count` tasks of the service run, not counting the `former` tasks, and returns them. */
export function untilRunning(
  manager: SystemdHost,
  service: string,
  count: number,
  former: readonly TaskRow[] = [],
): Promise<TaskRow[]> {
  return waitFor(`${count} running tasks of ${service}`, async () => {
    const running = (await tasksOf(manager, service)).filter(
      ({ id, desired, state }) =>
        desired !== "Shutdown" && state === "Running" && !former.some((task) => task.id === id),
    );
    return running.length === count && running;
  });
}

/** Runs `body` while a client sends requests to `ports` of the hosts `through`, and asserts that none fails. */
export async function withoutLostRequests<T>(
  lab: SystemdLab,
  { through, ports }: { through: readonly SystemdHost[]; ports: readonly number[] },
  body: () => Promise<T>,
): Promise<T> {
  const targets = through.flatMap(({ address }) => ports.map((port) => ({ host: address, port })));
  for (const { host, port } of targets) {
    await waitFor(`${host}:${port} to respond`, () => lab.client.curl(`http://${host}:${port}/`));
  }
  const load = startLoad(lab.client.enter(LOAD_COMMAND), {
    targets,
    users: 2 * targets.length + 1,
    requestsMin: 100,
    requestsMax: 200_000,
    pauseMs: 40,
  });
  try {
    await waitFor("the first requests", async () => (await load.soFar()).requestCount > 20);
    const result = await body();
    const { failures, requestCount } = await load.stop();
    console.log(`${requestCount} requests, ${failures.length} failed`);
    expect(failures).toEqual([]);
    return result;
  } finally {
    load.kill();
  }
}
