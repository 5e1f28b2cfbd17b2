/**
 * Compares shoal's DNS server with dnsmasq, serving the same names over UDP in one network namespace, with client and
 * server on one CPU each. Docker's resolver is not the reference because it cannot be given 10,000 services and only
 * answers inside containers.
 *
 * Throughput is measured with 64 queries in flight. The p99 latency is measured at 1,000 queries per second, a quiet
 * node's load, and again during 1,000 endpoint changes per second, with and without a mesh that also programs nftables.
 */
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { RunCommand } from "../../net/mesh/backends/backend.ts";
import { setThreadNice } from "../../net/dns/priority.ts";
import { bridgeName, DNS_SERVER_PORT } from "../../net/mesh/plan/names.ts";
import { formatIpv4, parseIpv4 } from "../../core/ipv4.ts";
import { networkDraft } from "../../test/core/store/objects.ts";
import { waitAtMost } from "../lab/command.ts";
import { countOf, countsOf, parseFlags } from "./flags.ts";
import { type BenchRow, combine, costRow, inTurn, note, rateRow, type Report } from "./rows.ts";
import { inNamespace, inWorkDir, type OnEnd } from "./workplace.ts";

const SIZES = [100, 10_000];
const TASKS = 5;
const MANY_TASKS = 50;
const UNDER_WAY = 64;
const PACE_PER_S = 1_000;
const ROUNDS = 3;
const MEASURE_MS = 800;
const WARM_UP_MS = 200;
const CHANGES_PER_S = 1_000;
const SERVER_TIMEOUT_MS = 20_000;

const NETWORK = "benchnetwork";
const GATEWAY = "10.0.0.1";
const ASKER = "10.0.0.2";
const UNDERLAY = "192.0.2.1";
const FIRST = parseIpv4("10.1.0.0") ?? 0;

type Service = { name: string; virtualIp: string; tasks: string[] };

function servicesOf(size: number): Service[] {
  let next = FIRST;
  const address = () => formatIpv4(next++);
  return Array.from({ length: size }, (_, place) => ({
    name: `service${place}`,
    virtualIp: address(),
    tasks: Array.from({ length: place === 0 ? MANY_TASKS : TASKS }, address),
  }));
}

/** Returns the contents of the mesh's table file in the agent's format. */
function tableText(services: Service[]): string {
  const meta = { version: 1, createdAtMs: 0, updatedAtMs: 0 };
  const place = { subnet: "10.0.0.0/12", gateway: GATEWAY };
  const network = networkDraft(NETWORK, { Name: "shop" }, place);
  const settings = {
    nodeId: "node1",
    clusterId: "bench",
    role: "worker",
    managers: [],
    caCertificatePem: "",
    heartbeatPeriodMs: 1_000,
    dataPathPort: 4_789,
    hostname: "h1",
  };
  const peers = [1, 2].map((index) => ({
    nodeId: `node${index}`,
    hostname: `h${index}`,
    index,
    dataPathAddr: `192.0.2.${index}`,
    meshAddress: `10.255.255.${index}`,
  }));
  const legs = (address: string) => [{ networkId: NETWORK, address }];
  const items = [
    { key: "settings/node1", kind: "settings", body: settings },
    ...peers.map((body) => ({ key: `peer/${body.nodeId}`, kind: "peer", body })),
    {
      key: `network/${NETWORK}`,
      kind: "network",
      body: { ...meta, ...network },
    },
    ...services.map(({ name, virtualIp }) => {
      const virtualIps = legs(virtualIp);
      const body = { serviceId: name, name, mode: "vip", virtualIps, ports: [], aliases: [] };
      return { key: `service/${name}`, kind: "service", body };
    }),
    ...services.flatMap(({ name, tasks }) =>
      tasks.map((address, place) => {
        const taskId = `${name}x${place}`;
        const body = {
          taskId,
          serviceId: name,
          name: `${name}.${place + 1}.${taskId}`,
          nodeId: "node2",
          addresses: legs(address),
          isReady: true,
        };
        return { key: `endpoint/${taskId}`, kind: "endpoint", body };
      }),
    ),
  ];
  return JSON.stringify({ format: 1, items });
}

function hostsText(services: Service[]): string {
  const lines = services.flatMap(({ name, virtualIp, tasks }) => [
    `${virtualIp} ${name}`,
    ...tasks.map((task) => `${task} tasks.${name}`),
  ]);
  return `${lines.join("\n")}\n`;
}

type Question = { type: "A" | "PTR"; name(turn: number): string };

function questionsOf(services: Service[]): Record<string, Question> {
  const some = (turn: number) => services[1 + (turn % (services.length - 1))];
  const reversed = (address = "") => address.split(".").reverse().join(".");
  return {
    "service address": { type: "A", name: (turn) => some(turn)?.name ?? "" },
    "5 tasks": { type: "A", name: (turn) => `tasks.${some(turn)?.name}` },
    "50 tasks": { type: "A", name: () => "tasks.service0" },
    // A name without a dot would also be forwarded to the host's resolvers, and this namespace has none.
    "unknown name": { type: "A", name: (turn) => `tasks.nothing${turn % 1_000}` },
    PTR: { type: "PTR", name: (turn) => `${reversed(some(turn)?.virtualIp)}.in-addr.arpa` },
  };
}

/** Encodes a query with EDNS, so that an answer of fifty addresses fits. */
function encodeQuestion(id: number, { type, name }: Question): Buffer {
  const labels = name(id)
    .split(".")
    .flatMap((label) => [Buffer.from([label.length]), Buffer.from(label)]);
  const head = Buffer.alloc(12);
  head.writeUInt16BE(id, 0);
  head.writeUInt16BE(0x0100, 2);
  head.writeUInt16BE(1, 4);
  head.writeUInt16BE(1, 10);
  const tail = Buffer.from([0, 0, type === "A" ? 1 : 12, 0, 1]);
  const edns = Buffer.from([0, 0, 41, 1_232 >> 8, 1_232 & 0xff, 0, 0, 0, 0, 0, 0]);
  return Buffer.concat([head, ...labels, tail, edns]);
}

type Load = { answersPerS: number; p99Ms: number; maxMs: number };

/** Keeps a fixed number of queries in flight, or sends `pacePerS` queries per second. */
async function load(question: Question, pacePerS?: number): Promise<Load> {
  const bytes = Array.from({ length: 1_024 }, (_, id) => encodeQuestion(id, question));
  const sentAtMs = new Float64Array(bytes.length);
  let next = 0;
  let answers = 0;
  let isMeasuring = false;
  const times: number[] = [];
  const socket = await Bun.udpSocket({
    hostname: ASKER,
    connect: { hostname: GATEWAY, port: DNS_SERVER_PORT },
    socket: {
      data: (_socket, answer) => {
        const id = answer.readUInt16BE(0);
        if (isMeasuring) {
          answers += 1;
          times.push(performance.now() - (sentAtMs[id] ?? 0));
        }
        if (pacePerS === undefined) ask();
      },
    },
  });
  const ask = () => {
    const id = next++ % bytes.length;
    sentAtMs[id] = performance.now();
    socket.send(bytes[id] ?? Buffer.alloc(0));
  };
  const startMs = performance.now();
  // Replace lost queries, or the number in flight would shrink.
  const timer = setInterval(
    () => {
      if (pacePerS === undefined) {
        if (performance.now() - startMs > WARM_UP_MS + MEASURE_MS) return;
        if (times.length === 0) ask();
        return;
      }
      while (next < ((performance.now() - startMs) * pacePerS) / 1_000) ask();
    },
    pacePerS === undefined ? 100 : 1,
  );
  if (pacePerS === undefined) for (let turn = 0; turn < UNDER_WAY; turn += 1) ask();
  await Bun.sleep(WARM_UP_MS);
  isMeasuring = true;
  const fromMs = performance.now();
  await Bun.sleep(MEASURE_MS);
  isMeasuring = false;
  const seconds = (performance.now() - fromMs) / 1_000;
  clearInterval(timer);
  socket.close();
  if (answers === 0) throw new Error(`No answer to queries such as ${question.name(0)}`);
  times.sort((a, b) => a - b);
  const at = (share: number) => times[Math.floor(times.length * share)] ?? Number.NaN;
  return {
    answersPerS: Math.round(answers / seconds),
    p99Ms: Math.round(at(0.99) * 100) / 100,
    maxMs: Math.round((times.at(-1) ?? Number.NaN) * 100) / 100,
  };
}

type Server = { stop(): Promise<string> };

type Mode = "none" | "names" | "mesh";

async function startOurs(dir: string, mode: Mode): Promise<Server> {
  const program = join(import.meta.dir, "dns-node.ts");
  const child = Bun.spawn([process.execPath, program, dir, String(CHANGES_PER_S), mode], {
    stdin: "pipe",
    stdout: "pipe",
    stderr: "inherit",
  });
  const reader = child.stdout.getReader();
  const { value } = await reader.read();
  if (!new TextDecoder().decode(value).startsWith("serves"))
    throw new Error("The DNS thread failed to start");
  await untilAnswering("shoal");
  return {
    stop: async () => {
      await child.stdin.end();
      const last = await reader.read();
      await child.exited;
      return new TextDecoder().decode(last.value);
    },
  };
}

async function startPeer(dir: string, onEnd: OnEnd): Promise<Server> {
  const child = Bun.spawn(
    [
      "dnsmasq",
      "--keep-in-foreground",
      "--conf-file=/dev/null",
      "--no-resolv",
      "--no-hosts",
      `--addn-hosts=${join(dir, "hosts")}`,
      "--local=//",
      "--local=/in-addr.arpa/",
      `--listen-address=${GATEWAY}`,
      `--port=${DNS_SERVER_PORT}`,
      "--bind-interfaces",
      "--user=root",
      "--pid-file=",
      "--log-facility=-",
      "--local-ttl=3",
    ],
    { stdin: "ignore", stdout: "ignore", stderr: "ignore" },
  );
  const stop = async () => {
    child.kill();
    await child.exited;
    return "";
  };
  onEnd(stop);
  await untilAnswering("dnsmasq");
  return { stop };
}

async function untilAnswering(server: string): Promise<void> {
  const question: Question = { type: "A", name: () => "service1" };
  await waitAtMost(SERVER_TIMEOUT_MS, `an answer from ${server}`, () => isAnswered(question));
}

async function isAnswered(question: Question): Promise<boolean> {
  const { promise, resolve } = Promise.withResolvers<true>();
  const socket = await Bun.udpSocket({
    hostname: ASKER,
    connect: { hostname: GATEWAY, port: DNS_SERVER_PORT },
    socket: { data: () => resolve(true), error: () => undefined },
  });
  socket.send(encodeQuestion(1, question));
  const isHere = await Promise.race([promise, Bun.sleep(100)]);
  socket.close();
  return isHere === true;
}

async function measureSize(
  { size, rounds }: { size: number; rounds: number },
  dir: string,
  onEnd: OnEnd,
): Promise<BenchRow[]> {
  const services = servicesOf(size);
  mkdirSync(dir, { recursive: true });
  writeFileSync(join(dir, "mesh-table.json"), tableText(services));
  writeFileSync(join(dir, "hosts"), hostsText(services));
  const kinds = Object.entries(questionsOf(services));
  const figures = new Map<string, number[]>();
  const record = (name: string, figure: number) => {
    figures.set(name, [...(figures.get(name) ?? []), figure]);
  };
  // Alternate between the servers, so that background load affects all of them equally.
  for (let round = 0; round < rounds; round += 1) {
    for (const side of inTurn(["peer", "none", "names", "mesh"] as const, round)) {
      if (side === "peer" && !hasPeer()) continue;
      const server = await (side === "peer" ? startPeer(dir, onEnd) : startOurs(dir, side));
      for (const [name, question] of kinds) {
        if (side === "peer" || side === "none")
          record(`${side} ${name}`, (await load(question)).answersPerS);
        record(`${side} ${name} p99`, (await load(question, PACE_PER_S)).p99Ms);
      }
      await server.stop();
    }
  }
  const row = (name: string, unit: string, ours: string, peer = "") => {
    const rowOf = unit === "ms" ? costRow : rateRow;
    const rows = (figures.get(ours) ?? []).map((own, round) =>
      rowOf(`${size} services, ${name}`, unit, own, figures.get(peer)?.[round]),
    );
    return combine(rows);
  };
  return [
    ...kinds.map(([name]) => row(name, "answers/s", `none ${name}`, `peer ${name}`)),
    ...kinds.map(([name]) => row(`${name}, p99`, "ms", `none ${name} p99`, `peer ${name} p99`)),
    ...kinds.flatMap(([name]) => [
      row(`${name}, p99 while changing`, "ms", `names ${name} p99`),
      row(`${name}, p99 with the mesh`, "ms", `mesh ${name} p99`),
    ]),
  ];
}

const hasPeer = () => Bun.which("dnsmasq") !== null;

/** Flags: `--sizes 100,10000`. `--inside` is internal: the benchmark re-runs itself with it in a network namespace. */
export async function measureDns(flags: readonly string[], report: Report): Promise<void> {
  const values = parseFlags(flags, { sizes: { type: "string" }, inside: { type: "boolean" } });
  const sizes = countsOf("sizes", values.sizes, SIZES);
  const rounds = countOf("rounds", values.rounds, values.quick ? 1 : ROUNDS);
  if (values.inside) {
    // Raise the client's priority, so that its own scheduling delay is not counted as latency.
    setThreadNice(-20);
    return inWorkDir(async (dir, onEnd) => {
      for (const size of sizes) {
        const rows = await measureSize({ size, rounds }, join(dir, String(size)), onEnd);
        for (const row of rows) process.send?.(row);
      }
    });
  }
  if (!hasPeer()) note("dnsmasq is skipped: install Debian's dnsmasq-base");
  return inNamespace(async (path, run, onEnd) => {
    await makeNetwork(run);
    const script = join(import.meta.dir, "../bench.ts");
    const inside = ["dns", "--inside", ...flags];
    const child = Bun.spawn(["nsenter", `--net=${path}`, process.execPath, script, ...inside], {
      stdin: "ignore",
      stdout: "ignore",
      stderr: "inherit",
      ipc: (row: BenchRow) => report(row),
    });
    onEnd(() => {
      child.kill();
      return child.exited;
    });
    if ((await child.exited) !== 0) throw new Error("The benchmark inside of the namespace failed");
  });
}

/** Sets up the network's bridge and gateway in the namespace, and a task address to send queries from. */
async function makeNetwork(run: RunCommand): Promise<void> {
  const bridge = bridgeName(NETWORK);
  for (const command of [
    "ip link add underlay0 type veth peer name underlay1",
    `ip addr add ${UNDERLAY}/24 dev underlay0`,
    "ip link set underlay0 up",
    "ip link set underlay1 up",
    `ip addr add ${ASKER}/32 dev lo`,
    `ip link add ${bridge} type bridge`,
    `ip addr add ${GATEWAY}/12 dev ${bridge}`,
    `ip link set ${bridge} up`,
  ]) {
    const result = await run(command.split(" "));
    if (result.code !== 0) throw new Error(`${command}: ${result.stderr}`);
  }
}
