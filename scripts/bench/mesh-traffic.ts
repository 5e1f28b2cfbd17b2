/**
 * Measures the mesh's overhead per request in a lab with real engines. Requests go to a virtual IP or a published port,
 * with the task on the same host or another. The references are the task's own address and a port published by `docker
 * run -p`. The paths alternate within one run and each result is the median of the rounds, so that background load
 * affects all paths equally.
 */
import { join } from "node:path";
import { bunMounts } from "../../test/lab/support/traffic/bun-container.ts";
import { waitFor } from "../lab/command.ts";
import type { Lab } from "../lab/lab.ts";
import { createBenchLab } from "./checkout.ts";
import { combine, costRow, inTurn, rateRow, type Report } from "./rows.ts";
import type { TrafficLoad, TrafficResult } from "./traffic-client.ts";

const USERS = 8;
const DURATION_MS = 400;
const REQUESTS_MAX = 100_000;
const BARE_PORT = 8_090;
const HERE_PORT = 8_091;
const THERE_PORT = 8_092;

type Way = {
  name: string;
  /** The name of the reference path. */
  peer?: string;
  host: string;
  port: number;
  enter(command: readonly string[]): string[];
};

export async function measureMeshTraffic(rounds: number, report: Report): Promise<void> {
  const lab = await createBenchLab({ hosts: 2, agents: true });
  try {
    const ways = await prepare(lab);
    await compare(ways, rounds, report);
  } finally {
    await lab.down();
  }
}

async function prepare(lab: Lab): Promise<Way[]> {
  const [first, second] = [lab.host(1), lab.host(2)];
  await first.docker("swarm", "init");
  const token = await first.docker("swarm", "join-token", "-q", "worker");
  await second.docker("swarm", "join", "--token", token, `${first.address}:2377`);
  await first.docker("network", "create", "-d", "overlay", "bench");
  const server = [...bunMounts(), ..."lab:latest /bin/bun /traffic/server.ts".split(" ")];
  const create = async (name: string, host: string, ...more: string[]) =>
    first.docker(
      ..."service create -d --no-resolve-image --network bench".split(" "),
      "--name",
      name,
      "--constraint",
      `node.hostname==${host}`,
      ...more,
    );
  await create("here", "h1", "-p", `${HERE_PORT}:80`, "--env", "VERSION=1", ...server);
  await create("there", "h2", "-p", `${THERE_PORT}:80`, "--env", "VERSION=1", ...server);
  await create("asks", "h1", "lab:latest");
  await first.engine("run", "-d", "-p", `${BARE_PORT}:80`, "--env", "VERSION=1", ...server);
  for (const port of [BARE_PORT, HERE_PORT, THERE_PORT]) {
    await waitFor(`port ${port}`, () => lab.client.curl(`http://${first.address}:${port}/`));
  }

  const inspectContainer = async (service: string, host: typeof first, format: string) => {
    const label = `label=com.docker.swarm.service.name=${service}`;
    const id = await waitFor(`the container of ${service}`, async () => {
      const found = await host.engine("ps", "-q", "--filter", label);
      return found === "" ? undefined : found;
    });
    return host.engine("inspect", "-f", format, id);
  };
  const address = "{{.NetworkSettings.Networks.bench.IPAddress}}";
  const addressHere = await inspectContainer("here", first, address);
  const addressThere = await inspectContainer("there", second, address);
  const pid = await inspectContainer("asks", first, "{{.State.Pid}}");
  const virtualIp = async (service: string) => {
    const format = "{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}";
    const listed = await first.docker("service", "inspect", "-f", format, service);
    return listed.split("/")[0] ?? "";
  };
  const container = (command: readonly string[]) => [
    "nsenter",
    `--net=/proc/${pid}/ns/net`,
    ...command,
  ];
  const outside = (command: readonly string[]) => lab.client.enter(command);
  // With one connection per request, the default settings would exhaust the local ports.
  for (const enter of [container, outside]) {
    const settings = ["net.ipv4.ip_local_port_range=1024 65535", "net.ipv4.tcp_tw_reuse=1"];
    await runChecked(enter(["sysctl", "-qw", ...settings]));
  }
  return [
    { name: "direct, here", host: addressHere, port: 80, enter: container },
    {
      name: "service address, task here",
      peer: "direct, here",
      host: await virtualIp("here"),
      port: 80,
      enter: container,
    },
    { name: "direct, there", host: addressThere, port: 80, enter: container },
    {
      name: "service address, task on another host",
      peer: "direct, there",
      host: await virtualIp("there"),
      port: 80,
      enter: container,
    },
    { name: "bare engine's port", host: first.address, port: BARE_PORT, enter: outside },
    {
      name: "mesh port, task here",
      peer: "bare engine's port",
      host: first.address,
      port: HERE_PORT,
      enter: outside,
    },
    {
      name: "mesh port, task on another host",
      peer: "bare engine's port",
      host: first.address,
      port: THERE_PORT,
      enter: outside,
    },
    // Both paths lead from the same host to the same container, which isolates the cost of the published port.
    {
      name: "direct from the host, there",
      host: addressThere,
      port: 80,
      enter: (command) => first.enter(command),
    },
    {
      name: "mesh port from the host, task there",
      peer: "direct from the host, there",
      host: first.address,
      port: THERE_PORT,
      enter: (command) => first.enter(command),
    },
  ];
}

async function compare(ways: Way[], rounds: number, report: Report): Promise<void> {
  for (const isKept of [true, false]) {
    const results = new Map<string, TrafficResult[]>(ways.map(({ name }) => [name, []]));
    for (let round = 0; round < rounds; round++) {
      for (const way of inTurn(ways, round))
        results.get(way.name)?.push(await measure(way, isKept));
    }
    const kind = isKept ? "keep-alive" : "connection per request";
    for (const [name, list] of results) {
      const errors = list.reduce((sum, result) => sum + result.errors, 0);
      if (errors > 0) console.error(`${name}, ${kind}: ${errors} requests failed`);
    }
    for (const { name, peer } of ways) {
      if (peer === undefined) continue;
      const title = `${name}, ${kind} (peer: ${peer})`;
      for (const [field, unit, rowOf] of [
        ["perSecond", "req/s", rateRow],
        ["p99Ms", "ms p99", costRow],
      ] as const) {
        const rows = (results.get(name) ?? []).map((own, round) =>
          rowOf(title, unit, own[field], results.get(peer)?.[round]?.[field]),
        );
        report(combine(rows));
      }
    }
  }
}

async function measure(way: Way, isKept: boolean): Promise<TrafficResult> {
  const load: TrafficLoad = {
    host: way.host,
    port: way.port,
    isKept,
    users: USERS,
    durationMs: DURATION_MS,
    requestsMax: REQUESTS_MAX,
  };
  const client = join(import.meta.dir, "traffic-client.ts");
  const output = await runChecked(way.enter([process.execPath, client, JSON.stringify(load)]));
  // Printed by traffic-client.ts.
  return JSON.parse(output) as TrafficResult;
}

async function runChecked(command: string[]): Promise<string> {
  const child = Bun.spawn(command, { stdout: "pipe", stderr: "inherit" });
  const output = await new Response(child.stdout).text();
  if ((await child.exited) !== 0) throw new Error(`Cannot run "${command.join(" ")}"`);
  return output;
}
