/**
 * A process of simulated hosts. Each joins with the token, keeps a real session with the managers over mutual TLS, and
 * reports every task as running at once. Every host receives every message, and decodes its own. A shared update is the
 * same for all hosts, so this process decodes it once. SAMPLES_MAX hosts track the ready endpoints, so that the
 * benchmark can tell when hosts know of all tasks.
 */
import { startSession } from "../../agent/node/session/session.ts";
import { systemRandom } from "../../agent/platform/host/random.ts";
import type { AssignmentItem, AssignmentsMessage } from "../../core/dispatcher/assignment.ts";
import type { PeerIds } from "../../core/dispatcher/unnamed-endpoints.ts";
import { ClusterError } from "../../core/errors.ts";
import { type UnpackedUpdate, unpackUpdate } from "../../core/leader/worker-update.ts";
import type { TaskState, TaskStatus } from "../../core/objects/task.ts";
import { createKeyAndCsr } from "../../net/pki/issue.ts";
import type { TlsIdentity } from "../../net/pki/identity.ts";
import { connectRpc, fetchRootCa } from "../../net/rpc/client.ts";
import type { ManagerAddress } from "../../net/rpc/methods.ts";
import { applyAssignments, emptyTable } from "../../net/endpoints/table.ts";
import { type BalanceInput, balanceInputOf } from "./scale-balance.ts";

/** With `isDirect`, hosts connect to the leader itself rather than through another manager. */
export type AgentsStart = { addr: string; token: string; count: number; isDirect?: boolean };
export type AgentsReport = {
  joined: number;
  connected: number;
  /** The number of sessions that have closed. */
  lost: number;
  /** The total bytes received by all hosts. */
  bytes: number;
  /** The number of ready endpoints per service: the minimum over the sampled hosts. */
  ready: Record<string, number>;
  /** Counts the join and session failures by message, with IDs removed. */
  reasons: Record<string, number>;
  /** Set once, in response to the message `{ balanceOf: serviceId }`. */
  balance?: BalanceInput;
};

/** A manager rejects joins beyond its concurrency limit. */
const JOINS_AT_ONCE = 32;
const JOIN_ATTEMPTS_MAX = 100;
const JOIN_RETRY_MS = 200;
const REPORT_MS = 200;
const SAMPLES_MAX = 5;
const TIMEOUT_MS = 30_000;

const report: AgentsReport = {
  joined: 0,
  connected: 0,
  lost: 0,
  bytes: 0,
  ready: {},
  reasons: {},
};
/** The service of each ready endpoint by its key, and the number of ready endpoints of each service. */
type Sample = { serviceIds: Map<string, string>; counts: Map<string, number> };
const samples: Sample[] = [];
/** The first host's endpoint table, from which the evenness of load is computed. */
const table = emptyTable();

function countReason(reason: string): void {
  const kind = reason
    .replace(/\b[a-z0-9]{25}\b/g, "ID")
    .replace(/\d+/g, "N")
    .slice(0, 160);
  report.reasons[kind] = (report.reasons[kind] ?? 0) + 1;
}

async function join(start: AgentsStart, caCertificatePem: string, at: number) {
  const dataPathAddr = `10.99.${at >> 8}.${at & 255}`;
  for (let attempt = 1; ; attempt++) {
    const { keyPem, csrPem } = await createKeyAndCsr();
    try {
      const connection = await connectRpc({
        addr: start.addr,
        caCertificatePem,
        timeoutMs: TIMEOUT_MS,
      });
      try {
        const answer = await connection.request(
          "issue-certificate",
          {
            csrPem,
            token: start.token,
            availability: "active",
            hostname: hostname(at),
            dataPathAddr,
          },
          { timeoutMs: TIMEOUT_MS },
        );
        report.joined += 1;
        const tls: TlsIdentity = { ...answer, keyPem };
        return { tls, managers: answer.managers, dataPathAddr, at };
      } finally {
        connection.close();
      }
    } catch (error) {
      if (!(error instanceof ClusterError) || attempt === JOIN_ATTEMPTS_MAX) throw error;
      countReason(`join: ${error.message}`);
      await Bun.sleep(JOIN_RETRY_MS * (1 + Math.random()));
    }
  }
}

/** All hosts receive the same shared updates, so this process decodes each only once. */
const unpacked = new Map<string, UnpackedUpdate | undefined>();
const UNPACKED_MAX = 100;
function unpackOnce(step: Uint8Array, peerIds: PeerIds): UnpackedUpdate | undefined {
  const key = `${step.length} ${Bun.hash(step)}`;
  const known = unpacked.get(key) ?? unpackUpdate(step, peerIds);
  unpacked.set(key, known);
  for (const oldest of unpacked.keys()) {
    if (unpacked.size <= UNPACKED_MAX) break;
    unpacked.delete(oldest);
  }
  return known;
}

const hostname = (at: number) => `host${at}`;

function startHost(
  host: Awaited<ReturnType<typeof join>>,
  { sample, isDirect }: { sample: Sample | undefined; isDirect: boolean | undefined },
): void {
  let managers: ManagerAddress[] = host.managers;
  const told = new Map<string, TaskState>();
  const session = startSession({
    managers: () => managers,
    connect: (addr) =>
      connectRpc({
        addr,
        tls: host.tls,
        timeoutMs: TIMEOUT_MS,
        onBytes: (count) => {
          report.bytes += count;
        },
      }),
    description: () =>
      Promise.resolve({
        Hostname: hostname(host.at),
        Platform: { Architecture: "x86_64", OS: "linux" },
        Resources: { NanoCPUs: 64e9, MemoryBytes: 256e9 },
        Engine: { EngineVersion: "28.5.2", Plugins: [] },
      }),
    dataPathAddr: host.dataPathAddr,
    onAssignments: (message, applied) => {
      if (sample) keep(sample, message);
      if (host.at === 0) {
        const { type, put, removed } = message;
        applyAssignments(table, { isComplete: type === "complete", put, removed });
      }
      // A real host also acknowledges only on request.
      if (message.isAckWanted) applied();
      const statuses = tasksIn(message).flatMap((item) => statusOf(item, told));
      if (statuses.length > 0) session.reportStatuses(statuses);
    },
    unpack: unpackOnce,
    onManagers: (told) => {
      managers = told;
    },
    onState: (state, reason) => {
      if (state === "connected") {
        connected.add(host.at);
        // Report that all statuses are sent. A simulated host has none pending, even after a leader change.
        session.reportStatuses([], true);
        return;
      }
      if (connected.delete(host.at)) report.lost += 1;
      countReason(`session: ${reason ?? ""}`);
    },
    onStatusRefused: (_taskId, reason) => countReason(`status: ${reason}`),
    mayBeRelayed: isDirect !== true,
    random: systemRandom,
  });
}

/** Hosts share the array of a shared update, so its tasks are filtered once and cached. */
const taskLists = new WeakMap<readonly AssignmentItem[], AssignmentItem[]>();
function tasksIn({ put }: AssignmentsMessage): AssignmentItem[] {
  const tasks = taskLists.get(put) ?? put.filter(({ kind }) => kind === "task");
  taskLists.set(put, tasks);
  return tasks;
}

const connected = new Set<number>();

/** Returns the status report for a newly received task. `told` holds the last reported state of each live task. */
function statusOf(
  item: AssignmentItem,
  told: Map<string, TaskState>,
): { taskId: string; status: TaskStatus }[] {
  if (item.kind !== "task") return [];
  const { id, desiredState } = item.body;
  const isLiving = desiredState === "ready" || desiredState === "running";
  const state = isLiving ? desiredState : "shutdown";
  if (told.get(id) === state || (!isLiving && !told.has(id))) return [];
  if (isLiving) told.set(id, state);
  else told.delete(id);
  const container = { id, pid: 1, exitCode: 0 };
  return [{ taskId: id, status: { state, atMs: Date.now(), message: state, container } }];
}

function keep({ serviceIds, counts }: Sample, message: AssignmentsMessage): void {
  const count = (serviceId: string | undefined, step: number) => {
    if (serviceId !== undefined) counts.set(serviceId, (counts.get(serviceId) ?? 0) + step);
  };
  const remove = (key: string) => {
    count(serviceIds.get(key), -1);
    serviceIds.delete(key);
  };
  for (const key of message.type === "complete" ? serviceIds.keys() : message.removed) remove(key);
  for (const { key, kind, body } of message.put) {
    remove(key);
    if (kind !== "endpoint" || !body.isReady) continue;
    serviceIds.set(key, body.serviceId);
    count(body.serviceId, 1);
  }
}

function leastReady(): Record<string, number> {
  const least = (id: string) => Math.min(...samples.map(({ counts }) => counts.get(id) ?? 0));
  const serviceIds = [...(samples[0]?.counts.keys() ?? [])];
  return Object.fromEntries(serviceIds.map((id) => [id, least(id)]));
}

async function main(start: AgentsStart): Promise<void> {
  const { addr, token, count } = start;
  const caCertificatePem = await fetchRootCa({ addr, token, timeoutMs: TIMEOUT_MS });
  const everyNth = Math.max(1, Math.floor(count / SAMPLES_MAX));
  let next = 0;
  const worker = async () => {
    for (let at = next++; at < count; at = next++) {
      const host = await join(start, caCertificatePem, at);
      const isSample = at % everyNth === 0 && samples.length < SAMPLES_MAX;
      if (isSample) samples.push({ serviceIds: new Map(), counts: new Map() });
      startHost(host, { sample: isSample ? samples.at(-1) : undefined, isDirect: start.isDirect });
    }
  };
  await Promise.all(Array.from({ length: JOINS_AT_ONCE }, worker));
}

if (import.meta.main) {
  // Exit when the parent process does, even if it was killed.
  process.on("disconnect", () => process.exit(0));
  process.on("message", (message: AgentsStart | { balanceOf: string }) => {
    if ("balanceOf" in message) {
      const balance = balanceInputOf(table, message.balanceOf);
      process.send?.({ ...report, balance });
      return;
    }
    main(message).catch((error: unknown) => {
      console.error(error);
      process.exit(1);
    });
  });
  setInterval(() => {
    report.ready = leastReady();
    report.connected = connected.size;
    process.send?.(report);
  }, REPORT_MS);
}
