/** Helpers for the tests that run shoal and Docker Swarm on the same hosts. */
import { BESIDE_SWARM, BESIDE_SWARM_FLAGS } from "../../../../agent/platform/host/beside-swarm.ts";
import type { Host } from "../../../../scripts/lab/host.ts";
import { allowSwarm } from "../../../../scripts/lab/stock-swarm.ts";
import { type Lab, waitFor } from "../lab.ts";

/** Runs the docker CLI against one of the two clusters: `host.engine` for Swarm, and `host.docker` for shoal. */
export type Cli = (...args: string[]) => Promise<string>;

/** Nodes must not be marked down in an emulated kernel or on a busy machine. */
const HEARTBEAT = ["--dispatcher-heartbeat", "10s"];

/** Forms a Swarm with its default settings. Host 1 is its manager, and the other hosts are workers. */
export async function formStockSwarm(lab: Lab): Promise<void> {
  await allowSwarm(lab);
  const first = lab.host(1);
  await first.engine("swarm", "init", "--advertise-addr", first.address, ...HEARTBEAT);
  const token = await first.engine("swarm", "join-token", "-q", "worker");
  for (const host of lab.hosts.slice(1))
    await host.engine("swarm", "join", "--token", token, `${first.address}:2377`);
}

/** Forms a shoal cluster beside the Swarm, with `first` as its manager and the other hosts as workers. */
export async function formBesideSwarm(lab: Lab, first: Host): Promise<void> {
  await first.docker("swarm", "init", ...BESIDE_SWARM_FLAGS, ...HEARTBEAT);
  const token = await first.docker("swarm", "join-token", "-q", "worker");
  const address = `${first.address}:${BESIDE_SWARM.controlPort}`;
  for (const host of lab.hosts.filter((other) => other !== first))
    await host.docker("swarm", "join", "--token", token, address);
}

/** Creates a service that responds with `task=OWNER`, without waiting for its tasks. */
export function createService(cli: Cli, owner: string, flags: string): Promise<string> {
  const common = `service create --detach --no-resolve-image --env TASK=${owner}`;
  return cli(...`${common} ${flags} lab:latest`.split(" "));
}

/** Waits until the service has `count` tasks whose `STATE ERROR` line matches. */
export function untilTasks(cli: Cli, service: string, pattern: RegExp, count = 1): Promise<true> {
  return waitFor(`${count} tasks of ${service} to match ${pattern}`, async () => {
    const format = "{{.CurrentState}} {{.Error}}";
    const flags = ["--no-trunc", "--filter", "desired-state=running", "--format", format];
    const text = await cli("service", "ps", ...flags, service);
    if (text.split("\n").filter((line) => pattern.test(line)).length === count) return true;
    throw new Error(text);
  });
}

/** Matches a running task without an error in `untilTasks`. */
export const RUNNING = /^Running .* ago ?$/;

/** Waits until the service of `owner` responds to the external client on the host's port. */
export function untilServedBy(lab: Lab, host: Host, port: number, owner: string): Promise<true> {
  return waitFor(`${owner} on ${host.name}:${port}`, async () => {
    const line = await lab.client.curl(`http://${host.address}:${port}/`, "--max-time", "5");
    return line.includes(`task=${owner} `);
  });
}
