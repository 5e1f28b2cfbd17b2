/**
 * Measures how long each back-end takes to program the mesh, at 100, 1,000 and 10,000 services of 5 tasks. The rows are
 * a full load (cold), one endpoint becoming unready (change), and one read of all connection counters (counted). Times
 * cover the back-end's `apply`, including rendering and comparing. It runs in its own network namespace. If this kernel
 * lacks IPVS, those rows run in User-Mode Linux, which is several times slower, and are labelled so.
 *
 * The `plan` rows measure the work common to all back-ends: planning from scratch (cold), replanning and comparing
 * routes after one task leaves or returns (change), and the same including the nftables update text (to nft).
 */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import type { BackendName, RunCommand } from "../../net/mesh/backends/backend.ts";
import { changedRouting, diffRouting } from "../../net/mesh/kernel/diff.ts";
import { formatIpv4, parseIpv4 } from "../../core/ipv4.ts";
import { nftPlanChange } from "../../net/mesh/backends/nft-change.ts";
import type { MeshPlan } from "../../net/mesh/plan/plan.ts";
import { chooseBackend, createBackend } from "../../net/mesh/backends/probe.ts";
import { applyAssignments, emptyTable, type MeshTable } from "../../net/endpoints/table.ts";
import { createPlanMemory, type PlanMemory, planMesh } from "../../net/mesh/plan/planner.ts";
import { networkDraft } from "../../test/core/store/objects.ts";
import { countOf, countsOf, parseFlags } from "./flags.ts";
import { median } from "./median.ts";
import { measureMeshTraffic } from "./mesh-traffic.ts";
import { type BenchRow, costRow, note, repeat, type Report } from "./rows.ts";
import { inNamespace } from "./workplace.ts";
import { runInUml, umlObstacle } from "../uml.ts";

const SIZES = [100, 1_000, 10_000];
const QUICK_SIZES = [100, 1_000];
/** Many short rounds spread background load evenly over the paths. */
const TRAFFIC_ROUNDS = 15;
const TASKS = 5;
const CHANGES = 11;
const COMMANDS_MAX = 1_000;
const SERVICES_PER_NETWORK = 40;
const UML_TIMEOUT_MS = 400_000;
const BASE = parseIpv4("10.0.0.0") ?? 0;

type Bench = { sizes: readonly number[]; report: Report };

const META = { version: 1, createdAtMs: 0, updatedAtMs: 0 };
const NODES = [1, 2, 3];

/** Builds the table of a three-node cluster. Every service has a virtual IP, and one in ten a published port. */
function benchTable(services: number): MeshTable {
  const table = emptyTable();
  const nodeId = (index: number) => `node${index}`;
  const put: AssignmentItem[] = [];
  put.push({
    key: "settings/node1",
    kind: "settings",
    body: {
      nodeId: nodeId(1),
      clusterId: "bench",
      role: "worker",
      managers: [],
      caCertificatePem: "",
      heartbeatPeriodMs: 1_000,
      dataPathPort: 4_789,
      hostname: "h1",
    },
  });
  for (const index of NODES) {
    put.push({
      key: `peer/${nodeId(index)}`,
      kind: "peer",
      body: {
        nodeId: nodeId(index),
        hostname: `h${index}`,
        index,
        dataPathAddr: `192.0.2.${index}`,
        meshAddress: `10.255.255.${index}`,
      },
    });
  }
  for (let network = 0; network * SERVICES_PER_NETWORK < services; network += 1) {
    const first = BASE + network * 256;
    const id = `network${network}`;
    put.push({
      key: `network/${id}`,
      kind: "network",
      body: {
        ...META,
        ...networkDraft(
          id,
          {},
          { subnet: `${formatIpv4(first)}/24`, gateway: formatIpv4(first + 1) },
        ),
      },
    });
  }
  for (let service = 0; service < services; service += 1) {
    const network = Math.floor(service / SERVICES_PER_NETWORK);
    const place = service % SERVICES_PER_NETWORK;
    const address = (offset: number) => formatIpv4(BASE + network * 256 + offset);
    const serviceId = `service${service}`;
    const networkId = `network${network}`;
    put.push({
      key: `service/${serviceId}`,
      kind: "service",
      body: {
        serviceId,
        name: serviceId,
        mode: "vip",
        virtualIps: [{ networkId, address: address(2 + place) }],
        ports:
          service % 10 === 9
            ? [
                {
                  protocol: "tcp",
                  publishedPort: 30_000 + Math.floor(service / 10),
                  targetPort: 80,
                },
              ]
            : [],
        aliases: [],
      },
    });
    for (let task = 0; task < TASKS; task += 1) {
      const taskId = `task${service}x${task}`;
      put.push({
        key: `endpoint/${taskId}`,
        kind: "endpoint",
        body: {
          taskId,
          serviceId,
          name: taskId,
          nodeId: nodeId(1 + ((service + task) % NODES.length)),
          addresses: [
            { networkId, address: address(2 + SERVICES_PER_NETWORK + place * TASKS + task) },
          ],
          isReady: true,
        },
      });
    }
  }
  applyAssignments(table, { isComplete: true, put, removed: [] });
  return table;
}

function planOf(table: MeshTable, memory: PlanMemory): MeshPlan {
  const options = { underlayMtu: 1_500, balance: "random", hasBrNetfilter: true } as const;
  const plan = planMesh(table, new Set(), options, memory);
  if (!plan) throw new Error("The table makes no plan");
  return plan;
}

/** Toggles the readiness of one task. */
function turnTask(table: MeshTable, turn: number): void {
  const place = ((turn >> 1) * 370 + 10) % table.services.size;
  const service = place - (place % 10);
  const key = `endpoint/task${service}x0`;
  const endpoint = table.endpoints.get(key);
  if (endpoint) table.endpoints.set(key, { ...endpoint, isReady: !endpoint.isReady });
}

/** Measures the work that precedes every back-end: planning and comparing routes. */
function measurePlan({ sizes, report }: Bench): void {
  for (const size of sizes) {
    const table = benchTable(size);
    const memory = createPlanMemory();
    const coldMs = performance.now();
    let plan = planOf(table, memory);
    const cold = performance.now() - coldMs;
    const times: number[] = [];
    const wholeTimes: number[] = [];
    for (let turn = 0; turn < CHANGES; turn += 1) {
      turnTask(table, turn);
      const startMs = performance.now();
      const next = planOf(table, memory);
      const step = changedRouting(plan, next);
      diffRouting(step.plan, step.found);
      times.push(performance.now() - startMs);
      nftPlanChange(plan.filter, next.filter, COMMANDS_MAX);
      wholeTimes.push(performance.now() - startMs);
      plan = next;
    }
    report(costRow(`plan ${size} services cold`, "ms", cold));
    report(costRow(`plan ${size} services change`, "ms", median(times)));
    report(costRow(`plan ${size} services change to nft`, "ms", median(wholeTimes)));
  }
}

/** Measures one back-end, which programs an empty namespace through `run`. */
async function measureBackend(
  label: string,
  name: BackendName,
  run: RunCommand,
  namespacePath: string,
  { sizes, report }: Bench,
): Promise<void> {
  const make = () => createBackend(name, run, namespacePath);
  for (const size of sizes) {
    const backend = await chooseBackend(name, make, { hasBrNetfilter: true });
    const table = benchTable(size);
    const memory = createPlanMemory();
    const plan = planOf(table, memory);
    const cold = await timed(() => backend.apply(plan.filter));
    const times: number[] = [];
    for (let turn = 0; turn < CHANGES; turn += 1) {
      turnTask(table, turn);
      const next = planOf(table, memory);
      times.push(await timed(() => backend.apply(next.filter)));
    }
    const reading = await timed(() => backend.readConnections());
    await backend.wipe();
    report(costRow(`${label} ${size} services cold`, "ms", cold));
    report(costRow(`${label} ${size} services change`, "ms", median(times)));
    report(costRow(`${label} ${size} services counted`, "ms", reading));
  }
}

async function timed(act: () => Promise<unknown>): Promise<number> {
  const startMs = performance.now();
  await act();
  return performance.now() - startMs;
}

/** Wraps `run` so that iptables commands use the given variant. */
const withIptables =
  (variant: "legacy" | "nft", run: RunCommand): RunCommand =>
  ([tool = "", ...rest], stdin) =>
    run([tool.replace(/^iptables/, `iptables-${variant}`), ...rest], stdin);

/** Measures only IPVS, on the current kernel. User-Mode Linux runs it through `bench.ts mesh --ipvs-only`. */
const measureIpvs = (label: string, bench: Bench) =>
  inNamespace((path, run) =>
    measureBackend(label, "ipvs", withIptables("legacy", run), path, bench),
  );

async function measureIpvsInUml({ sizes, report }: Bench): Promise<void> {
  const obstacle = umlObstacle();
  if (obstacle !== undefined) {
    note(`IPVS is skipped: this kernel lacks it, and User-Mode Linux ${obstacle}`);
    return;
  }
  const uml = await runInUml({
    argv: [
      "bash",
      "-c",
      `"$0" scripts/bench.ts mesh --ipvs-only --sizes=${sizes.join(",")} --json > "$UML_OUT/rows.json"`,
      process.execPath,
    ],
    timeoutMs: UML_TIMEOUT_MS,
  });
  const text = uml.read("rows.json");
  uml.remove();
  if (uml.code !== 0 || text === undefined) {
    note(`The IPVS benchmark failed: ${uml.output.slice(-2_000)}`);
    return;
  }
  // The guest runs this same script.
  for (const row of (JSON.parse(text) as { rows: BenchRow[] }).rows) report(row);
}

async function measureBackends(bench: Bench): Promise<void> {
  measurePlan(bench);
  await inNamespace(async (path, run) => {
    const [nft, legacy] = [withIptables("nft", run), withIptables("legacy", run)];
    await measureBackend("nft", "nftables", run, path, bench);
    await measureBackend("iptables (nft)", "iptables", nft, path, bench);
    await measureBackend("iptables (legacy)", "iptables", legacy, path, bench);
  });
  await measureIpvs("ipvs", bench).catch(() => measureIpvsInUml(bench));
}

/** Flags: `--sizes 100,1000,10000`, and one of `--plan-only`, `--ipvs-only` and `--traffic-only`. */
export async function measureMesh(flags: readonly string[], report: Report): Promise<void> {
  const values = parseFlags(flags, {
    sizes: { type: "string" },
    "ipvs-only": { type: "boolean" },
    "plan-only": { type: "boolean" },
    "traffic-only": { type: "boolean" },
  });
  const sizes = countsOf("sizes", values.sizes, values.quick ? QUICK_SIZES : SIZES);
  const repeated = (measure: (bench: Bench) => Promise<void> | void) =>
    repeat({ rounds: countOf("rounds", values.rounds, 1), report }, async (report) =>
      measure({ sizes, report }),
    );
  if (values["ipvs-only"])
    return repeated((bench) => measureIpvs("ipvs in User-Mode Linux", bench));
  if (values["plan-only"]) return repeated(measurePlan);
  if (!values["traffic-only"]) await repeated(measureBackends);
  await measureMeshTraffic(
    countOf("rounds", values.rounds, values.quick ? 3 : TRAFFIC_ROUNDS),
    report,
  );
}
