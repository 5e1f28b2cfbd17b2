/** The probes of the tunnels, against a fake network and clock. This node is n1. */
import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { MESH_CONFIRM_MS } from "../../../agent/features/monitoring/health/check.ts";
import type {
  AssignmentItem,
  NodeSettings,
  Peer,
  ServiceEntry,
} from "../../../core/dispatcher/assignment.ts";
import type { BrokenTunnel } from "../../../core/objects/node.ts";
import { applyAssignments, emptyTable } from "../../../net/endpoints/table.ts";
import type { RunCommand } from "../../../net/mesh/backends/backend.ts";
import { neededTunnels } from "../../../net/mesh/plan/needed-tunnels.ts";
import { startTunnelWatch } from "../../../net/mesh/tunnel-watch.ts";
import { aNetwork } from "../../fixtures/cluster.ts";

const peer = (index: number, more: Partial<Peer> = {}): AssignmentItem => ({
  key: `peer/n${index}`,
  kind: "peer",
  body: {
    nodeId: `n${index}`,
    hostname: `h${index}`,
    index,
    dataPathAddr: `192.168.0.${index}`,
    meshAddress: `10.255.0.${index}`,
    ...more,
  },
});
const task = (index: number, networkId = "back"): AssignmentItem => ({
  key: `endpoint/t${index}`,
  kind: "endpoint",
  body: {
    taskId: `t${index}`,
    serviceId: "web",
    name: "web",
    nodeId: `n${index}`,
    addresses: [{ networkId, address: `10.0.1.${index}` }],
    isReady: true,
  },
});
const network = (id: string, Options = {}): AssignmentItem => {
  const body = aNetwork(id, { id });
  return {
    key: `network/${id}`,
    kind: "network",
    body: { ...body, spec: { ...body.spec, Options } },
  };
};
const published = (more = {}): AssignmentItem => {
  const ports = [{ protocol: "tcp", targetPort: 80, publishedPort: 80, ...more }];
  return { key: "service/web", kind: "service", body: { ports } as ServiceEntry };
};
const settings = { nodeId: "n1", dataPathPort: 4_789 } as NodeSettings;
const BASE: AssignmentItem[] = [
  { key: "settings/n1", kind: "settings", body: settings },
  network("back"),
  network("other"),
  network("secret", { encrypted: "" }),
  peer(1),
  peer(2),
  task(1),
  task(2),
];
const BROKEN = [{ nodeId: "n2", port: 4_789 }];

function tableOf(items: AssignmentItem[]) {
  const table = emptyTable();
  applyAssignments(table, { isComplete: true, put: [...BASE, ...items], removed: [] });
  return table;
}

const KEYS = { encryption: { generations: [], keyIds: [] } };
const SECRET = [task(1, "secret"), task(2, "secret")];
test.each<[string, AssignmentItem[], string[]]>([
  ["a shared network", [], ["n2/4789"]],
  ["separate networks", [task(2, "other")], []],
  ["a published port", [task(2, "other"), published()], ["n2/4789"]],
  ["a local port", [task(2, "other"), published({ publish: "local" })], []],
  ["NAT on one side", [peer(1, { behind: "" }), peer(2, { behind: "198.51.100.2" })], ["n2/4792"]],
  ["two sites behind NAT", [1, 2].map((it) => peer(it, { behind: `198.51.100.${it}` })), []],
  ["an encrypted network", [...SECRET, peer(1, KEYS), peer(2, KEYS)], ["n2/esp"]],
  ["a peer that cannot encrypt", [...SECRET, peer(1, KEYS)], []],
])("the tunnels that are needed with %s", (_title, items, keys) => {
  expect([...neededTunnels(tableOf(items)).keys()]).toEqual(keys);
});

let dir = "";
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "tunnels-"));
  jest.useFakeTimers();
});
afterEach(() => {
  jest.useRealTimers();
  rmSync(dir, { recursive: true, force: true });
});

async function pass(seconds: number) {
  for (let step = 0; step < seconds * 10; step++) {
    jest.advanceTimersByTime(100);
    for (let turn = 0; turn < 10; turn++) await Promise.resolve();
  }
}

/** A host whose tunnel has an MTU of 1450, and whose network has one of 1400. */
const host =
  (pingBytesMax: number, stderr = ""): RunCommand =>
  async (argv) => {
    const devices = Object.entries({ eth0: 1_280, shmesh: 1_450, sh1: 1_400 });
    const stdout = JSON.stringify(devices.map(([ifname, mtu]) => ({ ifname, mtu })));
    const isLost = argv[0] === "ping" && Number(argv.at(-2)) + 28 > pingBytesMax;
    return { code: isLost ? 1 : 0, stdout, stderr };
  };

/** A peer whose firewall admits one ping a second. A ping that it drops takes that second. */
function limitedHost(): RunCommand {
  let isAdmitted = false;
  return (argv) => {
    if (argv[0] === "ping") isAdmitted = !isAdmitted;
    return host(isAdmitted ? 1_450 : 0)(argv);
  };
}

async function start(
  passes: (address: string) => boolean,
  items: AssignmentItem[] = [],
  run = host(1_450),
) {
  const table = tableOf(items);
  const reports: BrokenTunnel[][] = [];
  const probed: string[] = [];
  const routes = [...table.peers.values()]
    .flatMap(({ index }) => [`10.255.0.${index}`, `10.0.1.${index}`])
    .map((address) => ({ destination: `${address}/32`, table: "main", via: "192.168.0.2" }));
  const watch = await startTunnelWatch({
    table,
    dir,
    run,
    routes: () => routes,
    probe: async (address) => {
      probed.push(address);
      return { type: passes(address) ? "refused" : "silent", ms: 1 };
    },
    notify: (output) => output.type === "broken-tunnels" && reports.push(output.tunnels),
  });
  const change = (put: AssignmentItem[], removed: string[] = []) => {
    applyAssignments(table, { isComplete: false, put, removed });
    watch.changed({ isComplete: false, put, removed });
  };
  return { reports, probed, change, routes, checkNow: watch.checkNow };
}

test("a working tunnel costs two probes a minute, and each change of its state one report", async () => {
  let isOpen = true;
  const { reports, probed } = await start(() => isOpen);
  await pass(60);
  expect([probed.length, reports]).toEqual([2, []]);
  isOpen = false;
  await pass(120);
  expect(reports).toEqual([BROKEN]);
  isOpen = true;
  await pass(15);
  expect(reports).toEqual([BROKEN, []]);
});

test("a new task has its tunnel checked within a deployment's stability period", async () => {
  let isOpen = true;
  const { reports, change } = await start(() => isOpen);
  await pass(6);
  isOpen = false;
  change([task(2)]);
  await pass(4);
  expect(reports).toEqual([BROKEN]);
  change([], ["endpoint/t2"]);
  await pass(30);
  expect(reports).toEqual([BROKEN]);
  await pass(40);
  expect(reports).toEqual([BROKEN, []]);
});

test("packet loss, a firewall on the peer's own address and a peer that dies are not reported", async () => {
  let count = 0;
  const lossy = await start(() => ++count % 5 === 0);
  const guarded = await start((address) => address === "10.0.1.2");
  const dead = await start(() => false);
  const metered = await start(() => false, [peer(2, { isMetered: true })]);
  await pass(12);
  dead.change([peer(2, { isDown: true })]);
  await pass(160);
  expect([lossy, guarded, dead, metered].flatMap(({ reports }) => reports)).toEqual([]);
});

test("a metered peer is rarely probed, and a large cluster in turns", async () => {
  const metered = await start(() => true, [peer(2, { isMetered: true })]);
  const many = Array.from({ length: 200 }, (_, at) => [peer(at + 2), task(at + 2)]).flat();
  const large = await start(() => true, many);
  await pass(6);
  expect(large.probed).toHaveLength(16);
  await pass(120);
  expect([metered.probed.length, new Set(large.probed).size]).toEqual([1, 200]);
});

test("a restarted agent keeps its report until the tunnel works", async () => {
  await Bun.write(join(dir, "broken-tunnels.json"), JSON.stringify(BROKEN));
  const { reports } = await start(() => true);
  expect(reports).toEqual([BROKEN]);
  await pass(6);
  expect(reports).toEqual([BROKEN, []]);
});

test("a check ends without a result when its route is removed", async () => {
  const { reports, probed, routes } = await start(() => false);
  await pass(6);
  const sent = probed.length;
  routes.length = 0;
  await pass(30);
  expect([probed.length, reports]).toEqual([sent, []]);
});

test("a short check's result ends before it raises an alert, if its task has gone", async () => {
  const { reports, change } = await start(() => false);
  change([task(2)]);
  await pass(4);
  change([], ["endpoint/t2"]);
  await pass(MESH_CONFIRM_MS / 1_000 - 2);
  expect(reports).toEqual([BROKEN, []]);
});

test("tunnels without a route do not use up the turns of the others", async () => {
  const many = Array.from({ length: 20 }, (_, at) => [peer(at + 2), task(at + 2)]).flat();
  const { probed, routes } = await start(() => true, many);
  routes.splice(0, routes.length - 2);
  await pass(6);
  expect(probed).toEqual(["10.255.0.21"]);
});

test.each<[string, boolean, AssignmentItem[], RunCommand, object[]]>([
  ["a path that suits the network's MTU", true, [], host(1_400), []],
  ["a block", false, [], host(0), BROKEN],
  ["a metered peer", false, [peer(2, { isMetered: true })], host(0), BROKEN],
  ["a path that drops large packets", true, [], host(1_300), [{ ...BROKEN[0], lostBytes: 1_400 }]],
  ["a path that reports its MTU", true, [], host(1_300, "message too long"), []],
  ["a peer that limits the rate of pings", true, [], limitedHost(), []],
  ["a peer that drops all pings", true, [], host(0), []],
])("a check on request with %s", async (_title, isOpen, items, run, broken) => {
  const { checkNow } = await start(() => isOpen, items, run);
  const result: Promise<object> = checkNow(["n2"]);
  await pass(5);
  expect(await result).toEqual({ mtu: 1_400, broken });
});

test("concurrent checks on request share their processes, and a later one starts its own", async () => {
  const run = jest.fn(host(1_300));
  const { checkNow } = await start(() => true, [], run);
  const processesOf = async (count: number) => {
    run.mockClear();
    const results = Promise.all(Array.from({ length: count }, async () => checkNow(["n2"])));
    await pass(5);
    for (const { broken } of await results) expect(broken).toHaveLength(1);
    return run.mock.calls.length;
  };
  expect([await processesOf(1), await processesOf(20)]).toEqual([4, 4]);
});
